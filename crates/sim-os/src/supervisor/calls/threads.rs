//! The calls that start, signal and end threads and processes.

use anyhow::{Context as _, Result};
use nix::sys::ptrace;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::WaitStatus;
use syscalls::Sysno;

use super::{CallResult, Outcome, SUCCESS, count, unsupported};
use crate::supervisor::kernel::Kernel;
use crate::supervisor::process::{Process, is_fatal};
use crate::supervisor::scheduler::WaitKey;
use crate::supervisor::tracee::{Call, Tid};

/// Every host has two CPUs.
const CPU_MASK: u64 = 0b11;

pub(super) fn sched_getaffinity(call: &Call) -> CallResult {
    call.tid.write_words(call.args[2], &[CPU_MASK])?;
    count(size_of_val(&CPU_MASK))
}

impl Kernel {
    pub(super) fn clone_thread_or_process(&mut self, call: &Call) -> CallResult {
        self.thread_mut(call.tid).pending = None;
        ptrace::syscall(call.tid.raw(), None).context("PTRACE_SYSCALL")?;

        // Without an event, the call has failed or will be restarted after a signal.
        if let WaitStatus::PtraceEvent(..) = call.tid.wait()? {
            self.add_child(call)?;
        }
        Ok(Outcome::Handled)
    }

    fn add_child(&mut self, call: &Call) -> Result<()> {
        let has_flag = |flag| call.int(0) & flag != 0;
        let child = Tid(ptrace::getevent(call.tid.raw())? as i32);
        child.wait()?;

        if has_flag(libc::CLONE_THREAD) {
            self.add_thread(
                child,
                call.pid,
                has_flag(libc::CLONE_CHILD_CLEARTID).then_some(call.args[3]),
            );
            return Ok(());
        }

        let mut process = Process::new(child, self.threads[&call.tid].host_of_children)?;
        process.parent = Some(call.pid);
        process.clocks = self.processes[&call.pid].clocks;
        process.descriptors = self.processes[&call.pid].descriptors.clone();
        process.descriptors.values().for_each(|id| self.objects.add_reference(*id));

        self.processes.insert(child, process);
        self.add_thread(child, child, None);

        if has_flag(libc::CLONE_VFORK) {
            self.scheduler.block(call.tid, vec![WaitKey::Child(child)], None);
        }
        Ok(())
    }

    pub(super) fn exit(&mut self, call: &Call) -> CallResult {
        if call.kind == Sysno::exit && call.tid == call.pid {
            return unsupported("a process without its first thread");
        }

        let exit_futex = self.threads[&call.tid].exit_futex;
        ptrace::cont(call.tid.raw(), None).context("PTRACE_CONT")?;

        if call.kind == Sysno::exit_group {
            self.reap_process(call.pid)?;
            return Ok(Outcome::Handled);
        }

        self.reap_thread(call.tid)?;
        if let Some(address) = exit_futex {
            self.wake_futex(WaitKey::Futex(call.pid, address), 1)?;
        }
        Ok(Outcome::Handled)
    }

    pub(super) fn wait4(&mut self, call: &Call) -> CallResult {
        let child = Tid(call.int(0));
        if child.0 <= 0 || call.args[3] != 0 {
            return unsupported("waiting for any child, or for resource usage");
        }

        if call.int(2) & libc::WNOHANG == 0 && self.processes.contains_key(&child) {
            self.wait(call, vec![WaitKey::Child(child)], None)?;
        }
        Ok(Outcome::Native)
    }

    pub(super) fn kill(&mut self, call: &Call) -> CallResult {
        let target = Tid(call.int(0));
        if target.0 <= 0 || target == call.pid {
            return unsupported("a signal to the caller or to a process group");
        }
        if call.int(1) == 0 || !self.processes.contains_key(&target) {
            return Ok(Outcome::Native);
        }

        match Signal::try_from(call.int(1)).context("unknown signal")? {
            Signal::SIGKILL => self.kill_process(target)?,
            Signal::SIGSTOP => self.process_mut(target).is_paused = true,
            Signal::SIGCONT => {
                self.process_mut(target).is_paused = false;
                self.scheduler.wake_all(WaitKey::Continue(target));
            }
            signal => self.send_signal(target, signal)?,
        }
        SUCCESS
    }

    fn send_signal(&mut self, pid: Tid, signal: Signal) -> Result<()> {
        let is_fatal = is_fatal(pid, signal)?;

        kill(pid.raw(), signal)?;
        self.interrupt_wait(pid, is_fatal)
    }
}
