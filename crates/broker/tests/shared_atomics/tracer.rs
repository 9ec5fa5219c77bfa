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

/// The result of tracing one request.
pub(crate) enum Trace {
    Complete(Atomics),
    /// The worker went to sleep before the response, as it does for a lock that a paused thread holds.
    Incomplete,
    /// Nothing was recorded, because the worker is that of the last trace. Its thread-local data would look shared.
    SameWorker,
}

/// Calls `send`, and records the worker that receives the request until it sends the response.
pub(crate) fn trace(pid: u32, last_worker: &mut Option<Pid>, send: impl FnOnce() + Send) -> Trace {
    // Tracing stops when this thread exits. That is safe only at a system call: a pending step would kill the node.
    let run = move || {
        interrupt_threads(pid, "tokio-");
        send();
        let memory = File::open(format!("/proc/{pid}/mem")).unwrap();
        let receiver = wait_for_receiver();
        if last_worker.replace(receiver) == Some(receiver) {
            return Trace::SameWorker;
        }

        // Not earlier: a paused thread may hold a lock that a worker needs before it can receive.
        pause_other_threads(pid);
        record(receiver, &memory)
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

/// Stops the threads that are not traced yet; the other workers stop at their next system call. A single-stepped request
/// takes seconds, so periodic work would change its path. For example, the hang monitor would see a slow disk, and the
/// request would be left to free a metadata image that was replaced.
fn pause_other_threads(pid: u32) {
    for thread in interrupt_threads(pid, "") {
        waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap();
    }
}

/// Starts tracing the threads whose names have this prefix, and asks them to stop. Omits those that are already traced.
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

    assert!(!threads.is_empty(), "failed to trace any `{name_prefix}*` thread of process {pid}");
    threads
}

/// Returns the first thread that receives bytes, stopped at the end of that call.
fn wait_for_receiver() -> Pid {
    loop {
        match waitpid(None, Some(WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD)).unwrap() {
            WaitStatus::PtraceSyscall(thread) if has_received(&registers(thread)) => return thread,
            WaitStatus::PtraceSyscall(thread) | WaitStatus::PtraceEvent(thread, ..) => {
                ptrace::syscall(thread, None).unwrap();
            }
            WaitStatus::Exited(..) => {}
            status => panic!("unexpected status {status:?}"),
        }
    }
}

fn has_received(registers: &Registers) -> bool {
    registers.orig_rax.cast_signed() == libc::SYS_recvfrom && 0 < registers.rax.cast_signed()
}

/// Waits for a step or a system call of `thread`.
fn wait_for_stop(thread: Pid) {
    let status = waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap();
    assert!(
        matches!(status, WaitStatus::PtraceSyscall(_) | WaitStatus::Stopped(..)),
        "unexpected status {status:?}"
    );
}

fn record(thread: Pid, memory: &File) -> Trace {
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
            Instruction::SystemCall if is_send(&registers) || is_sleep(&registers) => {
                ptrace::syscall(thread, None).unwrap();
                wait_for_stop(thread);
                return if is_send(&registers) {
                    Trace::Complete(atomics)
                } else {
                    Trace::Incomplete
                };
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
        wait_for_stop(thread);
    }
}

fn registers(thread: Pid) -> Registers {
    ptrace::getregs(thread).unwrap()
}

/// Whether the system call that a thread is about to make writes to a socket.
fn is_send(registers: &Registers) -> bool {
    [libc::SYS_sendmsg, libc::SYS_sendto].contains(&registers.rax.cast_signed())
}

/// Whether the system call that a thread is about to make waits for another thread or for a socket.
fn is_sleep(registers: &Registers) -> bool {
    match registers.rax.cast_signed() {
        libc::SYS_futex => [libc::FUTEX_WAIT, libc::FUTEX_WAIT_BITSET]
            .map(i64::from)
            .contains(&(registers.rsi.cast_signed() & 0x7F)),
        libc::SYS_epoll_wait | libc::SYS_epoll_pwait | libc::SYS_sched_yield => true,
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
