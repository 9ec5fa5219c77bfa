//! Counts the system calls of a running program. Every thread is traced with ptrace and stops at each call, so this is
//! suitable for counts, never for timings.
//!
//! Tracing a child process needs no privileges or external tools, even in containers.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, bail};
use nix::unistd::Pid;

use crate::tracer::{StopReason, Tracer};

/// Number of calls by name.
pub type SystemCalls = BTreeMap<String, u64>;

/// Counts the system calls of the child process `pid` while `request` runs `times` times, after the same number of
/// warm-up runs.
///
/// # Errors
/// The process cannot be traced, or has exited.
pub fn count_system_calls(pid: u32, times: u64, mut request: impl FnMut()) -> Result<SystemCalls> {
    let counting = AtomicBool::new(false);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Use a dedicated thread, because tracing stops when that thread exits.
        let tracer = scope.spawn(|| trace(pid, &counting, &done));
        (0..times).for_each(|_| request());
        counting.store(true, Ordering::SeqCst);
        (0..times).for_each(|_| request());
        done.store(true, Ordering::SeqCst);
        // The tracer checks `done` only when the process makes a system call, so keep sending requests until it exits.
        while !tracer.is_finished() {
            request();
        }
        tracer.join().unwrap_or_else(|_| bail!("the tracer panicked"))
    })
}

fn trace(pid: u32, counting: &AtomicBool, done: &AtomicBool) -> Result<SystemCalls> {
    let mut tracer = Tracer::attach(pid)?;
    let mut calls = SystemCalls::new();
    loop {
        // Once the count is complete, it is no error that the process exits.
        let waited = tracer.wait();
        if done.load(Ordering::SeqCst) {
            return Ok(calls);
        }

        let Some(stop) = waited? else { continue };
        if stop.reason == StopReason::SyscallEntry && counting.load(Ordering::SeqCst) {
            *calls.entry(syscall_name(pid, stop.thread)?).or_default() += 1;
        }
        stop.resume()?;
    }
}

/// The name of the system call that a stopped thread is making, or its number if the name is unknown.
fn syscall_name(pid: u32, thread: Pid) -> Result<String> {
    let line = fs::read_to_string(format!("/proc/{pid}/task/{thread}/syscall"))?;
    let number =
        line.split_whitespace().next().context("the thread's syscall file in /proc is empty")?;
    let known = number
        .parse::<i64>()
        .ok()
        .and_then(|n| SYSCALL_NAMES.iter().find(|(known, _)| *known == n));
    Ok(known
        .map_or_else(|| format!("call {number}"), |(_, syscall_name)| (*syscall_name).to_owned()))
}

/// The system calls that a server commonly makes.
const SYSCALL_NAMES: &[(i64, &str)] = &[
    (nix::libc::SYS_read, "read"),
    (nix::libc::SYS_write, "write"),
    (nix::libc::SYS_recvfrom, "recvfrom"),
    (nix::libc::SYS_sendto, "sendto"),
    (nix::libc::SYS_sendmsg, "sendmsg"),
    (nix::libc::SYS_writev, "writev"),
    (nix::libc::SYS_sendfile, "sendfile"),
    (nix::libc::SYS_pread64, "pread64"),
    (nix::libc::SYS_pwritev, "pwritev"),
    (nix::libc::SYS_pwritev2, "pwritev2"),
    (nix::libc::SYS_preadv2, "preadv2"),
    (nix::libc::SYS_futex, "futex"),
    (nix::libc::SYS_epoll_pwait, "epoll_pwait"),
    #[cfg(target_arch = "x86_64")]
    (nix::libc::SYS_epoll_wait, "epoll_wait"),
    (nix::libc::SYS_madvise, "madvise"),
    (nix::libc::SYS_mmap, "mmap"),
    (nix::libc::SYS_munmap, "munmap"),
    (nix::libc::SYS_brk, "brk"),
    (nix::libc::SYS_fsync, "fsync"),
    (nix::libc::SYS_fdatasync, "fdatasync"),
];
