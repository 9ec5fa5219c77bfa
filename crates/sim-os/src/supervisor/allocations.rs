//! Stops a thread between two system calls, with a breakpoint in `malloc` or `free`. Otherwise no other thread could run
//! between two uncontended locks.

use std::sync::LazyLock;

use anyhow::Result;
use nix::sys::ptrace::{self, AddressType};
use nix::sys::signal::Signal;
use nix::sys::wait::WaitStatus;

use super::tracee::Tid;

/// The instruction `int3`.
const BREAKPOINT: i64 = 0xcc;

/// The addresses of `malloc` and `free` in a guest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allocator([u64; 2]);

impl Allocator {
    /// `None` unless the process has loaded the same C library as the supervisor.
    pub(super) fn locate(pid: Tid) -> Result<Option<Self>> {
        static OWN_MAPS: LazyLock<String> = LazyLock::new(|| {
            std::fs::read_to_string("/proc/self/maps").expect("the supervisor has mounted /proc")
        });

        let maps = std::fs::read_to_string(pid.proc_path("maps"))?;
        let functions = [libc::malloc as *const (), libc::free as *const ()];

        Ok(match (find_c_library(&OWN_MAPS), find_c_library(&maps)) {
            (Some((own_path, own_base)), Some((path, base))) if path == own_path => {
                Some(Self(functions.map(|function| function as u64 - own_base + base)))
            }
            _ => None,
        })
    }

    /// Runs a thread until it has called `malloc` and `free` in turn this many times. Returns the reason if it stops
    /// earlier. The two alternate, so that the thread never has to step over a breakpoint.
    pub(super) fn run_for_calls(self, tid: Tid, calls: usize) -> Result<Option<WaitStatus>> {
        for function in self.0.into_iter().cycle().take(calls) {
            let address = function as AddressType;
            let code = ptrace::read(tid.raw(), address)?;

            ptrace::write(tid.raw(), address, code & !0xff | BREAKPOINT)?;
            ptrace::cont(tid.raw(), None)?;
            let status = tid.wait()?;
            ptrace::write(tid.raw(), address, code)?;

            let registers = ptrace::getregs(tid.raw())?;
            if status != WaitStatus::Stopped(tid.raw(), Signal::SIGTRAP)
                || registers.rip != function + 1
            {
                return Ok(Some(status));
            }
            ptrace::setregs(tid.raw(), libc::user_regs_struct { rip: function, ..registers })?;
        }

        Ok(None)
    }
}

/// Returns the library's path and base address.
fn find_c_library(maps: &str) -> Option<(&str, u64)> {
    let line = maps.lines().find(|line| line.ends_with("/libc.so.6"))?;
    let (start, _) = line.split_once('-')?;

    Some((line.rsplit(' ').next()?, u64::from_str_radix(start, 16).ok()?))
}
