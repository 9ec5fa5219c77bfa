//! Decodes just enough of an x86-64 instruction to recognize calls, system calls and atomic operations.

use nix::libc::user_regs_struct as Registers;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    /// A read-modify-write of this address. Every lock acquisition is one.
    Atomic(u64),
    Call,
    SystemCall,
    Other,
}

const LOCK: u8 = 0xF0;
const FS_SEGMENT: u8 = 0x64;
const OPERAND_SIZE: u8 = 0x66;

/// Decodes the instruction at the start of `code`, which is about to run with these registers.
pub(crate) fn decode(code: &[u8], registers: &Registers) -> Instruction {
    let is_prefix = |byte: &&u8| [LOCK, FS_SEGMENT, OPERAND_SIZE, 0x2E, 0x3E, 0x67].contains(byte);
    let (prefixes, rest) = code.split_at(code.iter().take_while(is_prefix).count());
    let (rex, rest) = if rest[0] & 0xF0 == 0x40 { (rest[0], &rest[1..]) } else { (0, rest) };
    let (opcode, operand) = rest.split_at(if rest[0] == 0x0F { 2 } else { 1 });
    let immediate_len = match opcode {
        [0x0F, 0x05] => return Instruction::SystemCall,
        [0xE8] => return Instruction::Call,
        [0xFF] if operand[0] >> 3 & 7 == 2 => return Instruction::Call,
        // An exchange with memory is atomic even without the prefix.
        [0x86 | 0x87] if operand[0] >> 6 != 3 => 0,
        _ if !prefixes.contains(&LOCK) => return Instruction::Other,
        [0x80 | 0x83] | [0x0F, 0xBA] => 1,
        [0x81] if prefixes.contains(&OPERAND_SIZE) => 2,
        [0x81] => 4,
        _ => 0,
    };
    // A relative operand has five bytes, and counts from the end of the instruction.
    let end = registers.rip + (code.len() - operand.len() + 5 + immediate_len) as u64;
    let segment = if prefixes.contains(&FS_SEGMENT) { registers.fs_base } else { 0 };
    Instruction::Atomic(segment.wrapping_add(operand_address(operand, rex, end, registers)))
}

/// The address that a ModRM byte and the bytes after it select.
fn operand_address(operand: &[u8], rex: u8, end: u64, r: &Registers) -> u64 {
    let low = [r.rax, r.rcx, r.rdx, r.rbx, r.rsp, r.rbp, r.rsi, r.rdi];
    let high = [r.r8, r.r9, r.r10, r.r11, r.r12, r.r13, r.r14, r.r15];
    let register = |number: u8, rex_bit: u8| match rex & rex_bit {
        0 => low[usize::from(number)],
        _ => high[usize::from(number)],
    };
    let (mode, has_index_byte) = (operand[0] >> 6, operand[0] & 7 == 4);
    let (base, scaled_index, displacement) = if has_index_byte {
        let (scale, index) = (operand[1] >> 6, operand[1] >> 3 & 7);
        let has_index = index != 4 || rex & 2 != 0;
        (operand[1] & 7, if has_index { register(index, 2) << scale } else { 0 }, &operand[2..])
    } else {
        (operand[0] & 7, 0, &operand[1..])
    };
    let long = || i32::from_le_bytes(*displacement.first_chunk().unwrap());
    let (base, displacement) = match (mode, base) {
        (0, 5) => (if has_index_byte { 0 } else { end }, long()),
        (0, _) => (register(base, 1), 0),
        (1, _) => (register(base, 1), displacement[0].cast_signed().into()),
        _ => (register(base, 1), long()),
    };
    base.wrapping_add(scaled_index).wrapping_add_signed(displacement.into())
}
