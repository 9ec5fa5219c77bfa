//! Stops every thread of a running program at each system call, with ptrace.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;

use anyhow::{Context as _, Result, bail};
use nix::errno::Errno;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// Traces one process. Use it on a dedicated thread: tracing ends, and stopped threads continue, when that thread exits.
pub(crate) struct Tracer {
    pid: u32,
    /// For each traced thread, whether it is inside a system call.
    threads: BTreeMap<Pid, bool>,
}

/// A thread that stays stopped until [`Self::resume`].
pub(crate) struct Stop {
    pub(crate) thread: Pid,
    pub(crate) reason: StopReason,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopReason {
    SyscallEntry,
    SyscallExit,
    PtraceEvent,
    Signal(Signal),
}

impl Tracer {
    pub(crate) fn attach(pid: u32) -> Result<Self> {
        let mut tracer = Self { pid, threads: BTreeMap::new() };
        // Repeat, because new threads may start while the list is read. Threads spawned by a traced thread are traced
        // automatically.
        while tracer.attach_new_threads()? {}
        Ok(tracer)
    }

    /// Waits until a thread changes its state. Returns `None` if it has not stopped, as when it has exited.
    ///
    /// # Errors
    /// The process has exited.
    pub(crate) fn wait(&mut self) -> Result<Option<Stop>> {
        // `__WNOTHREAD` leaves the child processes of other test threads alone.
        let stop = match waitpid(None, Some(WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD))? {
            WaitStatus::PtraceSyscall(thread) => {
                let in_syscall = self.threads.entry(thread).or_insert(false);
                *in_syscall = !*in_syscall;
                let reason =
                    if *in_syscall { StopReason::SyscallEntry } else { StopReason::SyscallExit };
                Stop { thread, reason }
            }
            WaitStatus::PtraceEvent(thread, ..) => Stop { thread, reason: StopReason::PtraceEvent },
            WaitStatus::Stopped(thread, signal) => {
                Stop { thread, reason: StopReason::Signal(signal) }
            }
            WaitStatus::Exited(thread, _) | WaitStatus::Signaled(thread, ..) => {
                self.threads.remove(&thread);
                if u32::try_from(thread.as_raw()) == Ok(self.pid) {
                    bail!("the traced process exited");
                }
                return Ok(None);
            }
            _ => return Ok(None),
        };
        Ok(Some(stop))
    }

    /// Attaches to the threads that are not traced yet; true if there were any.
    fn attach_new_threads(&mut self) -> Result<bool> {
        let mut attached_any = false;
        for entry in fs::read_dir(format!("/proc/{}/task", self.pid))? {
            let raw = entry?.file_name().to_string_lossy().parse().context("invalid thread id")?;
            let thread = Pid::from_raw(raw);
            let Entry::Vacant(slot) = self.threads.entry(thread) else { continue };
            match ptrace::seize(
                thread,
                Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_TRACECLONE,
            ) {
                // Stop the thread, because PTRACE_SYSCALL can be applied only to a stopped thread.
                Ok(()) => ptrace::interrupt(thread).context("PTRACE_INTERRUPT")?,
                // The thread has exited, or is already traced because its parent thread is.
                Err(Errno::ESRCH | Errno::EPERM) if raw > 0 && attached_any => {}
                Err(error) => return Err(error).context("PTRACE_SEIZE"),
            }
            slot.insert(false);
            attached_any = true;
        }
        Ok(attached_any)
    }
}

impl Stop {
    /// Lets the thread run until it next enters or leaves a system call. Delivers the signal that stopped it, if any.
    pub(crate) fn resume(self) -> Result<()> {
        let signal = match self.reason {
            StopReason::Signal(signal) => Some(signal),
            _ => None,
        };

        match ptrace::syscall(self.thread, signal) {
            // ESRCH means that the thread has exited; a later `waitpid` reports that.
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error).context("PTRACE_SYSCALL"),
        }
    }
}
