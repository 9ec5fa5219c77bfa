//! The spelling of identifiers, numbers and strings.

use std::iter::Peekable;

/// The escapes of one letter, and the bytes that they stand for.
const ESCAPES: [(u8, u8); 10] = [
    (b'a', 7),
    (b'b', 8),
    (b't', b'\t'),
    (b'n', b'\n'),
    (b'v', 11),
    (b'f', 12),
    (b'r', b'\r'),
    (b'\\', b'\\'),
    (b'\'', b'\''),
    (b'"', b'"'),
];

pub(super) fn is_identifier(text: &str) -> bool {
    text.starts_with(|it: char| !it.is_ascii_digit())
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
}

/// A decimal, octal or hexadecimal integer, possibly negative.
pub(super) fn integer(word: &str) -> Option<i128> {
    let magnitude = word.strip_prefix('-').unwrap_or(word);
    let (digits, radix) =
        match magnitude.strip_prefix("0x").or_else(|| magnitude.strip_prefix("0X")) {
            Some(digits) => (digits, 16),
            None if magnitude.starts_with('0') => (magnitude, 8),
            None => (magnitude, 10),
        };

    let value = i128::from(u64::from_str_radix(digits, radix).ok()?);
    Some(if word.starts_with('-') { -value } else { value })
}

/// The plain decimal spelling of a finite number, or `None` for any other word.
pub(super) fn decimal(word: &str) -> Option<String> {
    // Zero is left to the floats, which keep its sign.
    if let Some(value) = integer(word)
        && (value != 0 || word.contains(['x', 'X']))
    {
        return Some(value.to_string());
    }

    let value: f64 = word.strip_suffix(['f', 'F']).unwrap_or(word).parse().ok()?;
    value.is_finite().then(|| value.to_string())
}

/// The bytes of a string literal, given without its quotes. `None` if an escape is invalid.
pub(super) fn unescape(literal: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(literal.len());
    let mut rest = literal.iter().copied().peekable();

    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            bytes.push(byte);
        } else if matches!(rest.peek(), Some(b'0'..=b'7')) {
            bytes.push(u8::try_from(digits(&mut rest, 8, 3)?).ok()?);
        } else {
            match rest.next()? {
                b'x' | b'X' => bytes.push(u8::try_from(digits(&mut rest, 16, 2)?).ok()?),
                letter @ (b'u' | b'U') => {
                    let code = digits(&mut rest, 16, if letter == b'u' { 4 } else { 8 })?;
                    bytes.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
                }
                letter => {
                    bytes.push(ESCAPES.iter().find(|it| it.0 == letter).map_or(letter, |it| it.1))
                }
            }
        }
    }
    Some(bytes)
}

/// Reads from one to `count_max` digits.
fn digits(
    rest: &mut Peekable<impl Iterator<Item = u8>>,
    radix: u32,
    count_max: usize,
) -> Option<u32> {
    let mut value = None;
    for _ in 0..count_max {
        let Some(digit) = rest.peek().and_then(|&it| char::from(it).to_digit(radix)) else { break };
        rest.next();
        value = Some(value.unwrap_or(0) * radix + digit);
    }
    value
}

/// A string literal without its quotes. Like Confluent, it leaves all other characters as they are.
pub(super) fn escape_text(bytes: &[u8]) -> String {
    let Ok(text) = str::from_utf8(bytes) else { return escape_bytes(bytes) };

    let mut literal = String::with_capacity(text.len());
    for character in text.chars() {
        match ESCAPES.iter().find(|it| char::from(it.1) == character) {
            Some(&(letter, _)) => literal.extend(['\\', char::from(letter)]),
            None => literal.push(character),
        }
    }
    literal
}

/// A string literal in ASCII without its quotes, as a descriptor holds the default of a `bytes` field.
pub(super) fn escape_bytes(bytes: &[u8]) -> String {
    let mut literal = String::with_capacity(bytes.len());
    for &byte in bytes {
        match byte {
            b'\\' | b'\'' | b'"' => literal.extend(['\\', char::from(byte)]),
            b'\n' => literal += "\\n",
            b'\r' => literal += "\\r",
            b'\t' => literal += "\\t",
            b' '..=b'~' => literal.push(char::from(byte)),
            _ => literal += &format!("\\{byte:03o}"),
        }
    }
    literal
}
