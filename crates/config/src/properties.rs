//! A parser for Java's properties format, the syntax of `server.properties`.
//!
//! As in `java.util.Properties`, comments start with `#` or `!`, keys end at `=`, `:` or whitespace, backslashes escape
//! characters, and a trailing backslash continues a line. Unlike in Java, the input may be UTF-8, UTF-16 or ISO 8859-1,
//! and every entry records its line number. Duplicate keys are all returned; the last one takes effect.

use std::iter::Peekable;
use std::str::Chars;

use crate::encoding::BYTE_ORDER_MARK;

pub use crate::encoding::decode;

/// One entry of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// The unescaped key.
    pub key: String,
    /// The unescaped value.
    pub value: String,
    /// The 1-based line number where the entry starts.
    pub line: usize,
}

/// A `\u` escape that is not four hexadecimal digits, or is an unpaired surrogate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: a \\u escape must have four hexadecimal digits and encode a valid character")]
pub struct SyntaxError {
    /// The 1-based line number where the entry starts.
    pub line: usize,
}

/// Decodes and parses the raw bytes of a file, returning its entries in order.
///
/// # Errors
/// Fails at the first malformed line.
pub fn read(bytes: &[u8]) -> Result<Vec<Property>, SyntaxError> {
    parse(&decode(bytes))
}

/// Parses `text`, returning its entries in order.
///
/// # Errors
/// Fails at the first malformed line.
pub fn parse(text: &str) -> Result<Vec<Property>, SyntaxError> {
    parse_entries(text).collect()
}

/// Iterates over the entries, yielding an error for each malformed one.
pub(crate) fn parse_entries(text: &str) -> impl Iterator<Item = Result<Property, SyntaxError>> {
    logical_lines(text).into_iter().map(|(line, logical)| {
        let (key, value) = split_key_value(&logical);
        let unescape = |part: &str| unescape(part).ok_or(SyntaxError { line });
        Ok(Property { key: unescape(key)?, value: unescape(value)?, line })
    })
}

/// Formats one entry so that [`parse`] reads it back.
pub fn format_entry(key: &str, value: &str) -> String {
    format!("{}={}", escape(key, true), escape(value, false))
}

/// Lines with their continuations joined, without comments and blank lines.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::new();
    let mut continued: Option<(usize, String)> = None;
    for (at, raw) in physical_lines(text).into_iter().enumerate() {
        let content = raw.trim_start_matches(BYTE_ORDER_MARK).trim_start_matches(WHITESPACE);
        let (number, mut joined) = match continued.take() {
            Some(pending) => pending,
            None if content.is_empty() || content.starts_with(['#', '!']) => continue,
            None => (at + 1, String::new()),
        };
        match without_continuation(content) {
            Some(part) => {
                joined.push_str(part);
                continued = Some((number, joined));
            }
            None => {
                joined.push_str(content);
                lines.push((number, joined));
            }
        }
    }

    lines.extend(continued);
    lines.retain(|(_, line)| !line.is_empty());
    lines
}

fn physical_lines(text: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut rest = text;
    while let Some(end) = rest.find(['\n', '\r']) {
        let (line, after) = rest.split_at(end);
        lines.push(line);
        rest = after.strip_prefix("\r\n").or_else(|| after.get(1..)).unwrap_or("");
    }
    lines.push(rest);
    lines
}

/// Strips the line continuation backslash, or returns `None` if there is none.
fn without_continuation(line: &str) -> Option<&str> {
    let slashes = line.bytes().rev().take_while(|byte| *byte == b'\\').count();
    if slashes % 2 == 1 { line.strip_suffix('\\') } else { None }
}

/// Splits a logical line into its raw key and raw value.
fn split_key_value(line: &str) -> (&str, &str) {
    let mut escaped = false;
    for (at, char) in line.char_indices() {
        if escaped {
            escaped = false;
        } else if char == '\\' {
            escaped = true;
        } else if char == '=' || char == ':' || WHITESPACE.contains(&char) {
            let (key, rest) = line.split_at(at);
            let rest = rest.trim_start_matches(WHITESPACE);
            let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
            return (key, rest.trim_start_matches(WHITESPACE));
        }
    }
    (line, "")
}

fn unescape(raw: &str) -> Option<String> {
    let mut out = String::with_capacity(raw.len());
    let mut chars = raw.chars().peekable();
    while let Some(char) = chars.next() {
        if char != '\\' {
            out.push(char);
            continue;
        }
        match chars.next() {
            Some('t') => out.push('\t'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('f') => out.push('\u{c}'),
            Some('u') => out.push(read_unicode_escape(&mut chars)?),
            Some(other) => out.push(other),
            None => {}
        }
    }
    Some(out)
}

/// Decodes a `\uXXXX` escape, or two that form a surrogate pair.
fn read_unicode_escape(chars: &mut Peekable<Chars<'_>>) -> Option<char> {
    let first = read_four_hex_digits(chars)?;
    if !(0xD800..0xDC00).contains(&first) {
        return char::from_u32(first);
    }
    let second = match (chars.next(), chars.next()) {
        (Some('\\'), Some('u')) => read_four_hex_digits(chars)?,
        _ => return None,
    };
    let low = second.checked_sub(0xDC00).filter(|low| *low < 0x400)?;
    char::from_u32(0x10000 + ((first - 0xD800) << 10) + low)
}

fn read_four_hex_digits(chars: &mut Peekable<Chars<'_>>) -> Option<u32> {
    (0..4).try_fold(0, |number, _| Some(number * 16 + chars.next()?.to_digit(16)?))
}

fn escape(text: &str, is_key: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, char) in text.chars().enumerate() {
        match char {
            '\\' => out.push_str("\\\\"),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\u{c}' => out.push_str("\\f"),
            // Escape it, or the parser would strip it as a byte-order mark.
            BYTE_ORDER_MARK => out.push_str("\\ufeff"),
            ' ' if is_key || at == 0 => out.push_str("\\ "),
            '=' | ':' if is_key || at == 0 => {
                out.push('\\');
                out.push(char);
            }
            '#' | '!' if is_key && at == 0 => {
                out.push('\\');
                out.push(char);
            }
            other => out.push(other),
        }
    }
    out
}

const WHITESPACE: [char; 3] = [' ', '\t', '\u{c}'];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse_to_text(text: &str) -> String {
        match parse(text) {
            Ok(entries) => entries
                .iter()
                .map(|entry| format!("{}: {:?} = {:?}\n", entry.line, entry.key, entry.value))
                .collect(),
            Err(error) => format!("! {error}\n"),
        }
    }

    #[test]
    fn separators_comments_and_continuations_are_parsed() {
        let parsed = parse_to_text(
            "\
# comment
  ! comment \\
a=1
b : 2
c\t3
d
e = x = y
f = one, \\
    two, \\
    # three
g=back\\\\
h=\\
key\\ with\\ blanks\\=1 = v \r\n\
\u{c}last=end\\",
        );
        assert_eq!(
            parsed,
            r#"3: "a" = "1"
4: "b" = "2"
5: "c" = "3"
6: "d" = ""
7: "e" = "x = y"
8: "f" = "one, two, # three"
11: "g" = "back\\"
12: "h" = "key with blanks=1 = v "
14: "last" = "end"
"#
        );
    }

    #[test]
    fn escapes_are_decoded() {
        assert_eq!(
            parse_to_text(r"a=\t\n\r\f\q\u00e9\ud83d\ude00"),
            "1: \"a\" = \"\\t\\n\\r\\u{c}qé😀\"\n"
        );
        for invalid in [r"a=\u12", r"a=\u12g4", r"a=\ud83d", r"a=\ud83d\u0041", r"a=\udc00"] {
            assert!(parse_to_text(invalid).starts_with("! line 1:"), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn formatted_entries_round_trip(entries in prop::collection::vec((".+", ".*"), 0..8)) {
            let mut text = String::new();
            for (key, value) in &entries {
                text.push_str(&format_entry(key, value));
                text.push('\n');
            }
            let parsed = parse(&text).unwrap();
            let parsed: Vec<_> = parsed.into_iter().map(|entry| (entry.key, entry.value)).collect();
            prop_assert_eq!(parsed, entries);
        }

        #[test]
        fn arbitrary_text_never_panics(text in "[ab\\\\u0-9=: \t\r\n#!]{0,64}") {
            if let Ok(entries) = parse(&text) {
                prop_assert!(entries.len() <= text.len());
                prop_assert!(entries.is_sorted_by_key(|entry| entry.line));
            }
        }
    }
}
