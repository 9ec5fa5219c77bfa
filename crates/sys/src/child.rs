//! Sends signals to other processes, and ties a process's lifetime to its parent.
//!
//! This module starts no processes, and signals only the process that it is given.

use std::io;

use rustix::process::{Pid, Signal, kill_process};

/// A signal to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProcessSignal {
    /// Terminate gracefully (SIGTERM).
    Terminate,
    /// Terminate immediately (SIGKILL).
    Kill,
    /// Stop until continued (SIGSTOP).
    Pause,
    /// Continue (SIGCONT).
    Continue,
}

/// Sends a signal to one process.
///
/// # Errors
/// There is no such process, or it belongs to another user.
pub fn send_signal(pid: u32, signal: ProcessSignal) -> io::Result<()> {
    // Zero and negative pids address process groups, which is never intended here.
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    let signal = match signal {
        ProcessSignal::Terminate => Signal::TERM,
        ProcessSignal::Kill => Signal::KILL,
        ProcessSignal::Pause => Signal::STOP,
        ProcessSignal::Continue => Signal::CONT,
    };
    Ok(kill_process(pid, signal)?)
}

/// Makes the kernel kill this process when the thread that started it exits. `parent` is the pid of that thread's
/// process. It is an error if the parent has already exited, because the kernel would then never kill this process.
///
/// # Errors
/// `parent` is not this process's parent, or the operating system does not support this.
pub fn kill_on_parent_exit(parent: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    let current_parent = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get());
    if current_parent.and_then(|pid| u32::try_from(pid).ok()) != Some(parent) {
        return Err(io::Error::other(format!("parent process {parent} has exited")));
    }
    if cfg!(target_os = "linux") { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn process_is_paused_continued_and_terminated() {
        let mut child = Command::new("tail").args(["-f", "/dev/null"]).spawn().unwrap();
        for signal in [ProcessSignal::Pause, ProcessSignal::Continue, ProcessSignal::Terminate] {
            send_signal(child.id(), signal).unwrap();
        }
        assert!(!child.wait().unwrap().success());
    }

    #[test]
    fn invalid_pids_are_rejected() {
        assert!(send_signal(0, ProcessSignal::Kill).is_err());
        assert!(send_signal(u32::MAX, ProcessSignal::Kill).is_err());
        assert!(kill_on_parent_exit(u32::MAX).is_err());
    }
}
