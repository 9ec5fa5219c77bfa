//! Single-steps the worker thread that serves a request with ptrace, and records its atomic operations.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use nix::libc::{self, user_regs_struct as Registers};
use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::instruction::{Instruction, decode};

/// The atomic operations on each address.
pub(crate) type Atomics = BTreeMap<u64, Operations>;

#[derive(Debug)]
pub(crate) struct Operations {
    count: usize,
    /// Where the first operation happened, innermost frame first.
    stack: Vec<u64>,
}

/// Calls `send`, and records the worker that receives the request until it sends the response or goes to sleep.
pub(crate) fn trace(pid: u32, send: impl FnOnce() + Send) -> Atomics {
    // Tracing stops when this thread exits. That is safe only at a system call: a pending step would kill the node.
    let run = move || {
        interrupt_threads(pid, "tokio-");
        send();
        let memory = File::open(format!("/proc/{pid}/mem")).unwrap();
        let receiver = wait_for_receiver();
        // Not earlier: a paused thread may hold a lock that a worker needs before it can receive.
        pause_control_plane(pid);
        record(receiver, &memory)
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

/// Stops the hang monitor until tracing ends. A single-stepped request holds its partition's lock for seconds, which
/// the monitor would take for a slow disk, and the request would then hand its disk calls to another thread.
fn pause_control_plane(pid: u32) {
    for thread in interrupt_threads(pid, "control-plane") {
        waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap();
    }
}

/// Starts tracing the threads whose names have this prefix, and asks them to stop.
fn interrupt_threads(pid: u32, name_prefix: &str) -> Vec<Pid> {
    let mut threads = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten() {
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        let thread = Pid::from_raw(entry.file_name().to_string_lossy().parse().unwrap());
        // Idle threads of a blocking pool have the name of the workers, and may exit at any time.
        let is_attached = name.starts_with(name_prefix)
            && ptrace::seize(thread, Options::PTRACE_O_TRACESYSGOOD).is_ok()
            && ptrace::interrupt(thread).is_ok();
        threads.extend(is_attached.then_some(thread));
    }

    assert!(!threads.is_empty(), "failed to trace any {name_prefix} thread of process {pid}");
    threads
}

/// Returns the first thread that receives bytes, stopped at the end of that call.
fn wait_for_receiver() -> Pid {
    loop {
        let WaitStatus::PtraceSyscall(thread) = next_stop(None) else { continue };
        let Registers { orig_rax: number, rax: result, .. } = registers(thread);
        if number.cast_signed() == libc::SYS_recvfrom && 0 < result.cast_signed() {
            return thread;
        }
        ptrace::syscall(thread, None).unwrap();
    }
}

/// Waits for a step or a system call of `thread`, or of any thread. All other stops are resumed.
fn next_stop(thread: Option<Pid>) -> WaitStatus {
    loop {
        let status = waitpid(None, Some(WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD)).unwrap();
        match status {
            WaitStatus::PtraceSyscall(stopped) | WaitStatus::Stopped(stopped, _)
                if thread.is_none_or(|thread| thread == stopped) =>
            {
                return status;
            }
            WaitStatus::PtraceSyscall(other) | WaitStatus::PtraceEvent(other, ..) => {
                ptrace::syscall(other, None).unwrap();
            }
            WaitStatus::Exited(..) => {}
            _ => panic!("unexpected status {status:?}"),
        }
    }
}

fn record(thread: Pid, memory: &File) -> Atomics {
    let (mut atomics, mut code_cache) = (Atomics::new(), HashMap::new());
    // The stack pointer and the address of each call that has not returned.
    let mut calls: Vec<(u64, u64)> = Vec::new();
    loop {
        let registers = registers(thread);
        while calls.pop_if(|(stack_pointer, _)| *stack_pointer <= registers.rsp).is_some() {}
        let code = code_cache.entry(registers.rip).or_insert_with(|| {
            let mut code = [0; 16];
            assert!(0 < memory.read_at(&mut code, registers.rip).unwrap());
            code
        });
        match decode(code, &registers) {
            Instruction::SystemCall if is_send_or_sleep(&registers) => {
                ptrace::syscall(thread, None).unwrap();
                next_stop(Some(thread));
                return atomics;
            }
            Instruction::Call => calls.push((registers.rsp, registers.rip)),
            Instruction::Atomic(address) => {
                let callers = calls.iter().rev().map(|(_, address)| *address);
                let stack = [registers.rip].into_iter().chain(callers).collect();
                atomics.entry(address).or_insert(Operations { count: 0, stack }).count += 1;
            }
            Instruction::SystemCall | Instruction::Other => {}
        }
        ptrace::step(thread, None).unwrap();
        next_stop(Some(thread));
    }
}

fn registers(thread: Pid) -> Registers {
    ptrace::getregs(thread).unwrap()
}

/// Classifies the system call that a thread is about to make.
fn is_send_or_sleep(registers: &Registers) -> bool {
    match registers.rax.cast_signed() {
        libc::SYS_futex => [libc::FUTEX_WAIT, libc::FUTEX_WAIT_BITSET]
            .map(i64::from)
            .contains(&(registers.rsi.cast_signed() & 0x7F)),
        libc::SYS_sendmsg | libc::SYS_sendto | libc::SYS_epoll_wait | libc::SYS_epoll_pwait => true,
        _ => false,
    }
}

/// One line for each address: the number of operations, and the innermost functions if `addr2line` is installed.
pub(crate) fn describe(pid: u32, atomics: &Atomics) -> String {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let base = u64::from_str_radix(maps.split('-').next().unwrap(), 16).unwrap();
    let frames = atomics.values().flat_map(|operations| &operations.stack);
    let mut command = Command::new("addr2line");
    command.args(["--functions", "--demangle", &format!("--exe=/proc/{pid}/exe")]);
    let output = command.args(frames.map(|address| format!("{:x}", address - base))).output();
    let text = String::from_utf8(output.map(|it| it.stdout).unwrap_or_default()).unwrap();
    let mut functions = text.lines().step_by(2);
    let line = |(address, Operations { count, stack }): (&u64, &Operations)| {
        let names = Vec::from_iter(functions.by_ref().take(stack.len()));
        let names = names.into_iter().filter(|name| !name.starts_with("core::")).take(4);
        format!("{count} on {address:x} in {}\n", Vec::from_iter(names).join(" < "))
    };
    atomics.iter().map(line).collect()
}
