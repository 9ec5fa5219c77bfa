//! Injects a disk error into a running program: one system call returns an error and has no effect.
//!
//! The program, which may be any descendant of the test, is traced with ptrace until the call has failed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use nix::libc;
#[cfg(target_arch = "x86_64")]
use nix::sys::ptrace;
use nix::unistd::Pid;

use crate::tracer::{StopReason, Tracer};

/// A kind of disk access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCall {
    /// Write to a file.
    Write,
    /// Sync a file or a directory.
    Sync,
    /// Change the length of a file.
    Resize,
    /// Open or create a file.
    Open,
    /// Rename a file or directory.
    Rename,
    /// Delete a file.
    Remove,
    /// Read from a segment's `.log` file.
    Read,
}

impl DiskCall {
    /// All variants but [`Self::Read`], which the page cache usually serves.
    pub const ALL: [Self; 6] =
        [Self::Write, Self::Sync, Self::Resize, Self::Open, Self::Rename, Self::Remove];

    /// The system call numbers, each with the index of its path argument. With `None`, the first argument is a file
    /// descriptor.
    pub fn syscall_numbers(self) -> &'static [(i64, Option<usize>)] {
        match self {
            Self::Write => &[
                (libc::SYS_write, None),
                (libc::SYS_pwrite64, None),
                (libc::SYS_pwritev, None),
                (libc::SYS_pwritev2, None),
            ],
            Self::Sync => &[(libc::SYS_fsync, None), (libc::SYS_fdatasync, None)],
            Self::Resize => &[(libc::SYS_ftruncate, None), (libc::SYS_fallocate, None)],
            Self::Read => &[(libc::SYS_pread64, None)],
            Self::Open => &[(libc::SYS_openat, Some(1))],
            Self::Rename => &[
                (libc::SYS_renameat2, Some(1)),
                #[cfg(target_arch = "x86_64")]
                (libc::SYS_rename, Some(0)),
            ],
            Self::Remove => &[
                (libc::SYS_unlinkat, Some(1)),
                #[cfg(target_arch = "x86_64")]
                (libc::SYS_unlink, Some(0)),
            ],
        }
    }
}

/// The system call that [`fail_disk_call`] fails, and how.
#[derive(Debug)]
pub struct DiskFault {
    /// The kind of call.
    pub call: DiskCall,
    /// How many matching calls succeed first.
    pub skipped: u64,
    /// The OS error that the call returns.
    pub error: io::Error,
}

/// Injects `fault` into one system call of process `pid` on a path under `dir`. Returns the path of the failed call, or
/// `None` if there was none within `timeout`.
///
/// # Errors
/// The process cannot be traced, or has exited.
pub fn fail_disk_call(
    pid: u32,
    fault: DiskFault,
    dir: &Path,
    timeout: Duration,
) -> Result<Option<PathBuf>> {
    let DiskFault { call, skipped, error } = fault;
    let code = error.raw_os_error().context("the error must be an OS error")?;

    // Use a dedicated thread, because tracing stops when that thread exits.
    std::thread::scope(|scope| {
        let tracer = scope.spawn(|| trace_and_fail(pid, call, skipped, code, dir, timeout));
        tracer.join().unwrap_or_else(|_| bail!("the tracer panicked"))
    })
}

fn trace_and_fail(
    pid: u32,
    call: DiskCall,
    mut skipped: u64,
    code: i32,
    dir: &Path,
    timeout: Duration,
) -> Result<Option<PathBuf>> {
    let deadline = Instant::now() + timeout;
    let mut tracer = Tracer::attach(pid)?;
    let mut failing: Option<(Pid, PathBuf)> = None;
    loop {
        let Some(stop) = tracer.wait()? else { continue };
        match (&failing, stop.reason) {
            (None, StopReason::SyscallEntry) => {
                if let Some(path) = matching_path(pid, stop.thread, call, dir)? {
                    if skipped == 0 {
                        skip_syscall(stop.thread)?;
                        failing = Some((stop.thread, path));
                    }
                    skipped = skipped.saturating_sub(1);
                }
            }
            (Some((caller, path)), StopReason::SyscallExit) if *caller == stop.thread => {
                set_syscall_error(stop.thread, code)?;
                return Ok(Some(path.clone()));
            }
            _ => {}
        }

        stop.resume()?;
        if failing.is_none() && deadline < Instant::now() {
            return Ok(None);
        }
    }
}

/// The path in a stopped thread's current system call, if the call is of kind `call` and the path is under `dir`.
pub(crate) fn matching_path(
    pid: u32,
    thread: Pid,
    call: DiskCall,
    dir: &Path,
) -> Result<Option<PathBuf>> {
    let line = fs::read_to_string(format!("/proc/{pid}/task/{thread}/syscall"))?;
    let mut fields = line.split_whitespace();
    let number: Option<i64> = fields.next().and_then(|field| field.parse().ok());
    let found = call.syscall_numbers().iter().find(|(candidate, _)| Some(*candidate) == number);
    let Some((_, argument)) = found else { return Ok(None) };
    let field = fields.nth(argument.unwrap_or_default()).context("arguments")?;
    let value = u64::from_str_radix(field.trim_start_matches("0x"), 16)?;
    let path = match argument {
        // Empty if the file was closed in the meantime.
        None => fs::read_link(format!("/proc/{pid}/fd/{value}")).unwrap_or_default(),
        Some(_) => read_path(pid, value)?,
    };

    if call == DiskCall::Read && path.extension().is_none_or(|it| it != "log") {
        return Ok(None);
    }
    Ok(path.starts_with(dir).then_some(path))
}

/// Reads a NUL-terminated path from the memory of a stopped process.
fn read_path(pid: u32, address: u64) -> Result<PathBuf> {
    let memory = File::open(format!("/proc/{pid}/mem"))?;
    let mut text = Vec::new();
    let mut byte = [0];
    while text.len() < 4096 && memory.read_at(&mut byte, address + text.len() as u64)? == 1 {
        if byte == [0] {
            break;
        }
        text.extend(byte);
    }
    Ok(String::from_utf8_lossy(&text).into_owned().into())
}

/// Skips the system call that is about to start, by giving it an invalid number.
#[cfg(target_arch = "x86_64")]
fn skip_syscall(thread: Pid) -> Result<()> {
    let mut registers = ptrace::getregs(thread)?;
    registers.orig_rax = u64::MAX;
    Ok(ptrace::setregs(thread, registers)?)
}

/// Makes the system call that just finished return the error `code`.
#[cfg(target_arch = "x86_64")]
fn set_syscall_error(thread: Pid, code: i32) -> Result<()> {
    let mut registers = ptrace::getregs(thread)?;
    registers.rax = i64::from(-code).cast_unsigned();
    Ok(ptrace::setregs(thread, registers)?)
}

#[cfg(not(target_arch = "x86_64"))]
fn skip_syscall(_: Pid) -> Result<()> {
    bail!("system call injection is not supported on this CPU architecture")
}

#[cfg(not(target_arch = "x86_64"))]
fn set_syscall_error(_: Pid, _: i32) -> Result<()> {
    bail!("system call injection is not supported on this CPU architecture")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::process::Process;
    use crate::temp_dir::TempDir;
    use crate::wait::wait_until;

    #[test]
    fn injected_error_fails_only_one_call() {
        let dir = TempDir::new("failing-calls").unwrap();
        let file = dir.path().join("file");
        let script = "while :; do echo x >> \"$0\"; done";
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(&file);
        let process = Process::start(&mut shell, &dir.path().join("log")).unwrap();
        wait_until("the first line", Duration::from_secs(10), || file.exists()).unwrap();
        let full = io::Error::from_raw_os_error(libc::ENOSPC);
        let timeout = Duration::from_secs(10);
        let fault = DiskFault { call: DiskCall::Write, skipped: 3, error: full };
        let failed = fail_disk_call(process.pid(), fault, &file, timeout);
        assert_eq!(failed.unwrap(), Some(file.clone()));
        // The disk-full message differs between shells.
        wait_until("an error message", timeout, || process.output().contains("error")).unwrap();
        let before = file.metadata().unwrap().len();
        wait_until("more lines", timeout, || before + 2 < file.metadata().unwrap().len()).unwrap();
        assert_eq!(process.output().lines().count(), 1, "{}", process.output());
    }
}
