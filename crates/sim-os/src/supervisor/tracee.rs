//! A stopped thread of a guest: its registers and memory, and the ptrace requests that run it.

use std::ffi::OsString;
use std::io::{IoSlice, IoSliceMut};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::ptrace::{self, Options};
use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use syscalls::Sysno;

/// A thread id. That of a process's first thread is also its pid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Tid(pub(super) i32);

/// A range of a guest's memory, as its address and length.
pub(super) type Buffer = (u64, usize);

impl Tid {
    pub(super) fn raw(self) -> Pid {
        Pid::from_raw(self.0)
    }

    pub(super) fn wait(self) -> Result<WaitStatus> {
        waitpid(self.raw(), Some(WaitPidFlag::__WALL)).context("waitpid")
    }

    /// The options are inherited by all descendants.
    pub(super) fn trace_descendants(self) -> Result<()> {
        let options = Options::PTRACE_O_TRACESECCOMP
            | Options::PTRACE_O_TRACESYSGOOD
            | Options::PTRACE_O_TRACECLONE
            | Options::PTRACE_O_TRACEFORK
            | Options::PTRACE_O_TRACEVFORK
            | Options::PTRACE_O_TRACEEXEC
            | Options::PTRACE_O_EXITKILL;

        Ok(ptrace::setoptions(self.raw(), options)?)
    }

    pub(super) fn proc_path(self, name: impl std::fmt::Display) -> PathBuf {
        format!("/proc/{}/{name}", self.0).into()
    }

    pub(super) fn name(self) -> String {
        std::fs::read_to_string(self.proc_path("comm")).unwrap_or_default().trim_end().to_owned()
    }

    pub(super) fn read(self, address: u64, len: usize) -> Result<Vec<u8>> {
        self.gather(&[(address, len)], len)
    }

    /// Reads at most `limit` bytes from the start of the buffers.
    pub(super) fn gather(self, buffers: &[Buffer], limit: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; total_len(buffers).min(limit)];
        let read =
            process_vm_readv(self.raw(), &mut [IoSliceMut::new(&mut bytes)], &remote(buffers));

        ensure!(read == Ok(bytes.len()), "failed to read the guest's memory: {read:?}");
        Ok(bytes)
    }

    pub(super) fn write(self, address: u64, bytes: &[u8]) -> Result<()> {
        self.scatter(&[(address, bytes.len())], bytes)
    }

    pub(super) fn scatter(self, buffers: &[Buffer], bytes: &[u8]) -> Result<()> {
        let written = process_vm_writev(self.raw(), &[IoSlice::new(bytes)], &remote(buffers));

        ensure!(written == Ok(bytes.len()), "failed to write the guest's memory: {written:?}");
        Ok(())
    }

    pub(super) fn read_u32(self, address: u64) -> Result<u32> {
        Ok(u32::from_ne_bytes(self.read(address, 4)?.as_chunks().0[0]))
    }

    pub(super) fn read_words(self, address: u64, count: usize) -> Result<Vec<u64>> {
        let bytes = self.read(address, 8 * count)?;
        Ok(bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect())
    }

    pub(super) fn write_words(self, address: u64, words: &[u64]) -> Result<()> {
        self.write(address, &Vec::from_iter(words.iter().flat_map(|word| word.to_ne_bytes())))
    }

    pub(super) fn read_iovecs(self, address: u64, count: u64) -> Result<Vec<Buffer>> {
        let words = self.read_words(address, 2 * count as usize)?;
        Ok(words.chunks(2).map(|iovec| (iovec[0], iovec[1] as usize)).collect())
    }

    pub(super) fn read_path(self, mut address: u64) -> Result<PathBuf> {
        // An aligned chunk never reaches into the next page, which may be unmapped.
        const CHUNK: u64 = 512;
        let mut path = Vec::new();

        while address != 0 && !path.contains(&0) {
            let len = CHUNK - address % CHUNK;
            path.extend(self.read(address, len as usize)?);
            address += len;
        }

        path.truncate(path.iter().position(|byte| *byte == 0).unwrap_or(0));
        Ok(OsString::from_vec(path).into())
    }
}

pub(super) fn total_len(buffers: &[Buffer]) -> usize {
    buffers.iter().map(|(_, len)| len).sum()
}

fn remote(buffers: &[Buffer]) -> Vec<RemoteIoVec> {
    buffers.iter().map(|&(base, len)| RemoteIoVec { base: base as usize, len }).collect()
}

/// A system call at whose entry a thread has stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) tid: Tid,
    pub(super) pid: Tid,
    pub(super) kind: Sysno,
    pub(super) args: [u64; 6],
    registers: libc::user_regs_struct,
}

impl Call {
    pub(super) fn read(tid: Tid, pid: Tid) -> Result<Self> {
        let registers = ptrace::getregs(tid.raw())?;
        let libc::user_regs_struct { orig_rax, rdi, rsi, rdx, r10, r8, r9, .. } = registers;
        let kind = Sysno::new(orig_rax as usize)
            .with_context(|| format!("unknown system call {orig_rax}"))?;

        Ok(Self { tid, pid, kind, args: [rdi, rsi, rdx, r10, r8, r9], registers })
    }

    /// An argument of C's type `int`.
    pub(super) fn int(&self, index: usize) -> i32 {
        self.args[index] as i32
    }

    /// Makes the call return `result`. The real kernel skips it, unless it has been executed already.
    pub(super) fn set_result(&self, result: i64) -> Result<()> {
        let registers =
            libc::user_regs_struct { orig_rax: u64::MAX, rax: result as u64, ..self.registers };
        Ok(ptrace::setregs(self.tid.raw(), registers)?)
    }

    /// Lets the real kernel execute the call, which must not block. That is possible only once.
    pub(super) fn execute(&self) -> Result<i64> {
        ptrace::syscall(self.tid.raw(), None)?;

        match self.tid.wait()? {
            WaitStatus::PtraceSyscall(_) => Ok(ptrace::getregs(self.tid.raw())?.rax as i64),
            other => bail!("unexpected stop: {other:?}"),
        }
    }

    /// Executes another call in place of this one. [`Self::set_result`] restores the registers.
    pub(super) fn execute_instead(&self, kind: Sysno, [rdi, rsi]: [u64; 2]) -> Result<i64> {
        let registers =
            libc::user_regs_struct { orig_rax: kind.id() as u64, rdi, rsi, ..self.registers };
        ptrace::setregs(self.tid.raw(), registers)?;

        self.execute()
    }
}
