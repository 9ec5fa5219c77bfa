//! Character classes. RE2 has POSIX names inside them, whereas Java has nested classes and intersections.

use crate::escape::{self, Escape, NOTHING};
use crate::scanner::Scanner;
use crate::{NESTING_MAX, PatternError};

const POSIX_NAMES: &str =
    "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";

const ASCII_CASE_BIT: u32 = 0x20;

const UNCLOSED: PatternError = PatternError("missing closing ]");

/// Translates what follows a `[`.
pub(crate) fn translate(scanner: &mut Scanner<'_>, depth: usize) -> Result<String, PatternError> {
    if depth > NESTING_MAX {
        return Err(PatternError::TOO_DEEP);
    }

    let mut class = String::from(if scanner.skip("^") { "[^" } else { "[" });
    let mut is_first = true;

    while is_first || !scanner.skip("]") {
        if scanner.is_java() && scanner.skip("&&") {
            if is_first || scanner.rest.starts_with(['&', ']']) {
                return Err(PatternError("&& with an empty operand is not supported"));
            }
            class += "&&";
        } else {
            class += &translate_member(scanner, depth)?;
        }
        is_first = false;
    }

    Ok(class + "]")
}

fn translate_member(scanner: &mut Scanner<'_>, depth: usize) -> Result<String, PatternError> {
    if scanner.is_java() {
        if scanner.skip("[") {
            return translate(scanner, depth + 1);
        }
    } else if let Some(class) = translate_posix_name(scanner)? {
        return Ok(class);
    }

    // A dash after a set such as `\w` is the next member.
    let first = match parse_character(scanner)? {
        Escape::Class(class) => return Ok(class),
        Escape::CodePoint(first) => first,
    };

    let is_dash_literal =
        scanner.rest.starts_with("-]") || (scanner.is_java() && scanner.rest.starts_with("-["));
    if is_dash_literal || !scanner.skip("-") {
        return Ok(translate_range(scanner, first, first));
    }

    match parse_character(scanner)? {
        Escape::CodePoint(last) if last >= first => Ok(translate_range(scanner, first, last)),
        Escape::CodePoint(_) => Err(PatternError::CLASS_RANGE),
        Escape::Class(_) => Err(PatternError::ESCAPE),
    }
}

fn translate_range(scanner: &Scanner<'_>, first: u32, last: u32) -> String {
    // `fancy-regex` removes escapes before it passes a class on, so single colons could form a POSIX name.
    if first == u32::from(':') && last == first {
        return r"\x{3A}-\x{3A}".to_owned();
    }

    range(first, last) + &other_ascii_case(scanner, first, last)
}

/// The ASCII letters of a range in their other case, as class members. Empty unless only their case is ignored.
pub(crate) fn other_ascii_case(scanner: &Scanner<'_>, first: u32, last: u32) -> String {
    let mut members = String::new();
    if !scanner.ignores_ascii_case_only() {
        return members;
    }

    for (a, z) in [('A', 'Z'), ('a', 'z')] {
        let first_letter = first.max(a.into());
        let last_letter = last.min(z.into());

        if first_letter <= last_letter {
            members += &range(first_letter ^ ASCII_CASE_BIT, last_letter ^ ASCII_CASE_BIT);
        }
    }
    members
}

fn translate_posix_name(scanner: &mut Scanner<'_>) -> Result<Option<String>, PatternError> {
    let mut ahead = *scanner;
    if !ahead.may_have_posix_name || !ahead.rest.starts_with("[:") {
        return Ok(None);
    }
    let Some(opened) = ahead.take_until(":]") else {
        scanner.may_have_posix_name = false;
        return Ok(None);
    };

    let name = opened.strip_prefix("[:").unwrap_or_default();
    let positive_name = name.strip_prefix('^').unwrap_or(name);
    if !POSIX_NAMES.split(' ').any(|known| known == positive_name) {
        return Err(PatternError::CLASS_RANGE);
    }

    *scanner = ahead;
    Ok(Some(format!("[[:{name}:]]")))
}

fn parse_character(scanner: &mut Scanner<'_>) -> Result<Escape, PatternError> {
    match scanner.next_char().ok_or(UNCLOSED)? {
        '\\' => escape::parse(scanner),
        literal => Ok(Escape::CodePoint(literal.into())),
    }
}

/// A range of code points as a class member, without the surrogates at its ends. A single one is also valid on its own.
pub(crate) fn range(first: u32, last: u32) -> String {
    let first = char::from_u32(first).map_or(0xE000, u32::from);
    let last = char::from_u32(last).map_or(0xD7FF, u32::from);

    match first.cmp(&last) {
        std::cmp::Ordering::Less => format!(r"\x{{{first:X}}}-\x{{{last:X}}}"),
        std::cmp::Ordering::Equal => format!(r"\x{{{first:X}}}"),
        std::cmp::Ordering::Greater => NOTHING.to_owned(),
    }
}
