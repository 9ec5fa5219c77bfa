//! Replaces the functions of a new program's vDSO, through which it would read the real clocks without a system call.
//!
//! Four of five calls of a node read a clock. So the new `clock_gettime` copies the time from the guest's own memory,
//! and stops in the supervisor only when a budget of reads is used up.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use elf::ElfBytes;
use elf::endian::NativeEndian;
use nix::sys::ptrace;
use syscalls::Sysno;

use super::tracee::Tid;

/// Two `timespec`s and the budget, rounded up to the alignment of the stack.
const CLOCK_DATA_BYTES: u64 = 48;

/// The address of a process's copy of the clocks.
#[derive(Clone, Copy)]
pub(super) struct ClockData(u64);

impl ClockData {
    pub(super) fn update(
        self,
        tid: Tid,
        wall: Duration,
        monotonic: Duration,
        budget: u64,
    ) -> Result<()> {
        let nanoseconds = |time: Duration| time.subsec_nanos().into();

        tid.write_words(
            self.0,
            &[
                wall.as_secs(),
                nanoseconds(wall),
                monotonic.as_secs(),
                nanoseconds(monotonic),
                budget,
            ],
        )
    }
}

/// Prepares a program that has not executed an instruction yet. `random` replaces the kernel's 16 random bytes.
pub(super) fn install(pid: Tid, random: &[u8]) -> Result<ClockData> {
    let mut registers = ptrace::getregs(pid.raw())?;
    let word = |address| anyhow::Ok(pid.read_words(address, 1)?[0]);

    // The stack has the argument count, the arguments, the environment and the auxiliary vector.
    let mut end = registers.rsp + 8 * (word(registers.rsp)? + 2);
    while word(end)? != 0 {
        end += 8;
    }
    end += 8;

    let mut vdso = None;
    while word(end)? != libc::AT_NULL {
        match word(end)? {
            libc::AT_SYSINFO_EHDR => vdso = Some(word(end + 8)?),
            libc::AT_RANDOM => pid.write(word(end + 8)?, random)?,
            _ => {}
        }
        end += 16;
    }
    end += 16;

    // Moving them down frees the space for the clocks.
    let vectors = pid.read(registers.rsp, (end - registers.rsp) as usize)?;
    registers.rsp -= CLOCK_DATA_BYTES;
    pid.write(registers.rsp, &vectors)?;
    ptrace::setregs(pid.raw(), registers)?;

    let clocks = ClockData(end - CLOCK_DATA_BYTES);
    replace_functions(pid, vdso.context("the kernel provides no vDSO")?, clocks)?;
    Ok(clocks)
}

/// Some functions have space only for a jump, so the new code overwrites the section headers, which no loader reads.
fn replace_functions(pid: Tid, base: u64, clocks: ClockData) -> Result<()> {
    let header_field = |offset: usize| anyhow::Ok(pid.read_words(base + offset as u64, 1)?[0]);
    let mut free = header_field(std::mem::offset_of!(libc::Elf64_Ehdr, e_shoff))?;
    let sections = header_field(std::mem::offset_of!(libc::Elf64_Ehdr, e_shnum))? as u16;

    let image =
        pid.read(base, free as usize + usize::from(sections) * size_of::<libc::Elf64_Shdr>())?;
    let parsed = ElfBytes::<NativeEndian>::minimal_parse(&image)?;
    let (symbols, names) = parsed.dynamic_symbol_table()?.context("the vDSO has no symbols")?;

    // Unlike `process_vm_writev`, this file can change read-only pages.
    let memory = File::options().write(true).open(pid.proc_path("mem"))?;
    for symbol in symbols {
        let code = match names.get(symbol.st_name as usize)? {
            "__vdso_clock_gettime" => clock_gettime(clocks),
            "__vdso_gettimeofday" => system_call(Sysno::gettimeofday),
            "__vdso_time" => system_call(Sysno::time),
            "__vdso_getcpu" | "__vdso_getrandom" => return_enosys(),
            _ => continue,
        };
        ensure!(free as usize + code.len() <= image.len(), "the vDSO has no space for new code");

        memory.write_all_at(&code, base + free)?;
        memory.write_all_at(&jump(symbol.st_value, free), base + symbol.st_value)?;
        free += code.len() as u64;
    }
    Ok(())
}

/// `CLOCK_REALTIME` is 0 and `CLOCK_MONOTONIC` is 1.
fn clock_gettime(ClockData(address): ClockData) -> Vec<u8> {
    [
        &[0x83, 0xff, 0x01][..],   // cmp edi, 1
        &[0x77, 29],               // ja system_call
        &[0x48, 0xb8],             // mov rax, address
        &address.to_ne_bytes(),    //
        &[0x48, 0xff, 0x48, 32],   // dec qword [rax + 32]
        &[0x78, 13],               // js system_call
        &[0xc1, 0xe7, 0x04],       // shl edi, 4
        &[0x0f, 0x10, 0x04, 0x38], // movups xmm0, [rax + rdi]
        &[0x0f, 0x11, 0x06],       // movups [rsi], xmm0
        &[0x31, 0xc0, 0xc3],       // xor eax, eax; ret
        &system_call(Sysno::clock_gettime),
    ]
    .concat()
}

/// `mov eax, number; syscall; ret`
fn system_call(kind: Sysno) -> Vec<u8> {
    [&[0xb8][..], &kind.id().to_ne_bytes(), &[0x0f, 0x05, 0xc3]].concat()
}

/// `mov rax, -ENOSYS; ret`
fn return_enosys() -> Vec<u8> {
    [&[0x48, 0xc7, 0xc0][..], &(-libc::ENOSYS).to_ne_bytes(), &[0xc3]].concat()
}

/// `jmp to`, whose operand is relative to the end of its five bytes.
fn jump(from: u64, to: u64) -> Vec<u8> {
    [&[0xe9][..], &((to - from - 5) as u32).to_ne_bytes()].concat()
}
