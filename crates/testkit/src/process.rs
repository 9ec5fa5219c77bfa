//! A child process whose output is captured in a file, and which is killed on drop.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::usage::{ResourceUsage, exact_cpu_time};
use crate::wait::{wait_for, wait_until};

/// Number of bytes from the end of the output to include in an error message.
const TAIL_BYTES: usize = 6000;

/// A running program.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts a program with stdout and stderr appended to the file `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        Self::spawn(command.stdin(Stdio::null()), log)
    }

    /// Like [`Self::start`], with a piped stdin that the caller writes to.
    pub fn start_with_stdin(command: &mut Command, log: &Path) -> Result<(Self, ChildStdin)> {
        let mut process = Self::spawn(command.stdin(Stdio::piped()), log)?;
        let input = process.child.stdin.take().context("stdin is not piped")?;
        Ok((process, input))
    }

    fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let out = File::options().create(true).append(true).open(log)?;
        let child = command
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()
            .with_context(|| format!("failed to start {}", command.get_program().display()))?;
        Ok(Self { child, log: log.to_path_buf() })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Kills the process (SIGKILL) and waits for it to exit.
    pub fn kill9(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends a signal, for example STOP or CONT to suspend or resume the process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        send_signal(self.pid(), signal)
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self, timeout: Duration) -> Result<ExitStatus> {
        let waited = wait_for("the process to exit", timeout, || self.exit_status());
        waited.with_context(|| self.output_tail())
    }

    /// Waits until the process has printed `text`.
    pub fn wait_for_output(&self, text: &str, timeout: Duration) -> Result<()> {
        wait_until(text, timeout, || self.output().contains(text))
            .with_context(|| self.output_tail())
    }

    /// The memory and CPU time that the process has used so far.
    pub fn usage(&self) -> Result<ResourceUsage> {
        ResourceUsage::of(self.pid())
    }

    /// The CPU time that the process has used so far, to the nanosecond.
    pub fn cpu_time(&self) -> Result<Duration> {
        exact_cpu_time(self.pid())
    }

    /// Waits for the process to exit, and returns its total CPU time. [`Self::wait`] still gets the exit status.
    pub fn cpu_time_at_exit(&self, timeout: Duration) -> Result<Duration> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_exited =
            || !matches!(waitid(WaitId::Pid(Pid::from_child(&self.child)), options), Ok(None));
        wait_until("the process to exit", timeout, has_exited)
            .with_context(|| self.output_tail())?;
        self.cpu_time()
    }

    /// Everything that the process has printed.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The end of the output, for an error message.
    pub fn output_tail(&self) -> String {
        let output = self.output();
        let from = output.len().saturating_sub(TAIL_BYTES);
        let from =
            (from..output.len()).find(|at| output.is_char_boundary(*at)).unwrap_or(output.len());
        format!("--- {}\n{}", self.log.display(), &output[from..])
    }
}

/// Sends a signal to a process that belongs to the test.
pub fn send_signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("invalid process id")?;
    kill_process(pid, signal)?;
    Ok(())
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.exit_status().is_none() {
            self.kill9().ok();
        }
        if std::thread::panicking() {
            eprintln!("{}", self.output_tail());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dir::TempDir;

    #[test]
    fn terminated_process_exits_with_failure() {
        let dir = TempDir::new("process").unwrap();
        let mut process =
            Process::start(Command::new("tail").args(["-f", "/dev/null"]), &dir.path().join("log"))
                .unwrap();
        assert!(process.exit_status().is_none());
        process.terminate().unwrap();
        let status = process.wait(Duration::from_secs(10)).unwrap();
        assert!(!status.success());
    }

    #[test]
    fn output_is_captured() {
        let dir = TempDir::new("process").unwrap();
        let mut process =
            Process::start(Command::new("echo").arg("hello"), &dir.path().join("log")).unwrap();
        assert!(Duration::ZERO < process.cpu_time_at_exit(Duration::from_secs(10)).unwrap());
        assert!(process.wait(Duration::from_secs(10)).unwrap().success());
        assert_eq!(process.output(), "hello\n");
    }
}
