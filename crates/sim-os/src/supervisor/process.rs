//! The lifetime of the guests' processes and threads.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::WaitStatus;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use syscalls::Sysno;

use super::allocations::Allocator;
use super::disk::ChangeNumber;
use super::kernel::Kernel;
use super::objects::ObjectId;
use super::scheduler::WaitKey;
use super::tracee::{Call, Tid};
use super::vdso::{self, ClockData};
use crate::HostId;

pub(super) struct Process {
    pub(super) host: HostId,
    /// `None` for the guest.
    pub(super) parent: Option<Tid>,
    pub(super) is_paused: bool,
    /// The simulated descriptors. Each is also open in the real kernel, which assigns the numbers and enforces the limit.
    pub(super) descriptors: BTreeMap<i32, ObjectId>,
    /// `None` only until the first program has started.
    pub(super) clocks: Option<ClockData>,
    /// Located when it is first needed.
    pub(super) allocator: Option<Allocator>,
    pidfd: OwnedFd,
}

pub(super) struct Thread {
    pub(super) pid: Tid,
    /// `None` if the thread's next step is to run its own code.
    pub(super) pending: Option<PendingCall>,
    pub(super) host_of_children: HostId,
    /// The futex on which `pthread_join` waits.
    pub(super) exit_futex: Option<u64>,
    /// The address and descriptor of its last shared mapping from the start of a simulated file.
    pub(super) last_mapping: Option<(u64, i32)>,
}

/// A call, and the state that it keeps between attempts.
pub(super) struct PendingCall {
    pub(super) call: Call,
    pub(super) deadline: Option<Duration>,
    /// The last change that a sync covers.
    pub(super) sync_point: Option<ChangeNumber>,
}

impl PendingCall {
    pub(super) fn new(call: Call) -> Self {
        Self { call, deadline: None, sync_point: None }
    }
}

impl Process {
    pub(super) fn new(pid: Tid, host: HostId) -> Result<Self> {
        let pidfd = pidfd_open(Pid::from_raw(pid.0).context("invalid pid")?, PidfdFlags::empty())?;
        Ok(Self {
            host,
            parent: None,
            is_paused: false,
            descriptors: BTreeMap::new(),
            clocks: None,
            allocator: None,
            pidfd,
        })
    }

    /// The duplicate shares its position and flags with the guest's descriptor.
    pub(super) fn duplicate(&self, descriptor: i32) -> Result<File> {
        let duplicate = pidfd_getfd(&self.pidfd, descriptor, PidfdGetfdFlags::empty());
        Ok(duplicate.context("pidfd_getfd")?.into())
    }
}

impl Kernel {
    pub(super) fn thread_mut(&mut self, tid: Tid) -> &mut Thread {
        self.threads.get_mut(&tid).expect("the thread is alive")
    }

    pub(super) fn process_mut(&mut self, pid: Tid) -> &mut Process {
        self.processes.get_mut(&pid).expect("the process is alive")
    }

    pub(super) fn pending_mut(&mut self, call: &Call) -> &mut PendingCall {
        self.thread_mut(call.tid).pending.as_mut().expect("the call is pending")
    }

    pub(super) fn host_of(&self, call: &Call) -> HostId {
        self.processes[&call.pid].host
    }

    pub(super) fn add_thread(&mut self, tid: Tid, pid: Tid, exit_futex: Option<u64>) {
        let host_of_children = self.processes[&pid].host;

        let thread =
            Thread { pid, pending: None, host_of_children, exit_futex, last_mapping: None };
        self.threads.insert(tid, thread);
        self.scheduler.add(tid);
    }

    /// Called after a successful `execve`.
    pub(super) fn start_program(&mut self, pid: Tid) -> Result<()> {
        self.process_mut(pid).clocks = Some(vdso::install(pid, &self.random_bytes(16))?);
        self.process_mut(pid).allocator = None;

        for descriptor in Vec::from_iter(self.processes[&pid].descriptors.keys().copied()) {
            if !pid.proc_path(format!("fd/{descriptor}")).is_symlink() {
                self.close_descriptor(pid, descriptor);
            }
        }

        self.scheduler.wake_all(WaitKey::Child(pid));
        Ok(())
    }

    pub(super) fn kill_process(&mut self, pid: Tid) -> Result<()> {
        kill(pid.raw(), Signal::SIGKILL)?;
        self.reap_process(pid)
    }

    /// Waits until a dying process is gone, so that no later step races with its exit.
    pub(super) fn reap_process(&mut self, pid: Tid) -> Result<()> {
        // The first thread is reported only after all others.
        let others = self.threads.iter().filter(|(tid, thread)| thread.pid == pid && **tid != pid);
        for tid in Vec::from_iter(others.map(|(tid, _)| *tid)) {
            self.reap_thread(tid)?;
        }

        let exit_code = self.reap_thread(pid)?;
        if pid == self.guest {
            self.guest_exit_code = Some(exit_code);
        }

        for object in std::mem::take(&mut self.process_mut(pid).descriptors).into_values() {
            self.release(object);
        }
        let parent = self.processes.remove(&pid).and_then(|process| process.parent);
        self.scheduler.wake_all(WaitKey::Child(pid));

        // The real kernel has sent the signal.
        if let Some(parent) = parent.filter(|parent| self.processes.contains_key(parent))
            && is_in_signal_set(parent, Signal::SIGCHLD, &["SigCgt"])?
        {
            self.interrupt_wait(parent, false)?;
        }
        Ok(())
    }

    /// The next thread of a process that runs gets its pending signal, so one that waits is interrupted.
    pub(super) fn interrupt_wait(&mut self, pid: Tid, is_fatal: bool) -> Result<()> {
        let is_interruptible = |call: &Call| {
            is_fatal
                || matches!(
                    call.kind,
                    Sysno::futex | Sysno::epoll_wait | Sysno::poll | Sysno::ppoll
                )
        };
        let mut calls =
            self.threads.values().filter_map(|thread| Some(thread.pending.as_ref()?.call));

        if let Some(call) = calls.find(|call| call.pid == pid && is_interruptible(call)) {
            self.complete(&call, (-libc::EINTR).into())?;
            self.scheduler.wake(call.tid);
        }
        Ok(())
    }

    /// Returns the exit code, as a shell reports it.
    pub(super) fn reap_thread(&mut self, tid: Tid) -> Result<i32> {
        self.threads.remove(&tid);
        self.scheduler.remove(tid);

        match tid.wait()? {
            WaitStatus::Exited(_, code) => Ok(code),
            WaitStatus::Signaled(_, signal, _) => Ok(128 + signal as i32),
            other => bail!("unexpected stop of an exiting thread: {other:?}"),
        }
    }
}

/// Whether a signal ends the process, because it is neither caught nor ignored.
pub(super) fn is_fatal(pid: Tid, signal: Signal) -> Result<bool> {
    if matches!(signal, Signal::SIGCHLD | Signal::SIGURG | Signal::SIGWINCH) {
        return Ok(false);
    }

    Ok(!is_in_signal_set(pid, signal, &["SigIgn", "SigCgt"])?)
}

/// `sets` are fields of `/proc/PID/status`.
fn is_in_signal_set(pid: Tid, signal: Signal, sets: &[&str]) -> Result<bool> {
    let mut signals = 0;
    for line in std::fs::read_to_string(pid.proc_path("status"))?.lines() {
        if let Some((name, mask)) = line.split_once(":\t")
            && sets.contains(&name)
        {
            signals |= u64::from_str_radix(mask, 16)?;
        }
    }

    Ok(signals & (1 << (signal as u32 - 1)) != 0)
}
