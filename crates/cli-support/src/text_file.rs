//! Reads text files written by users or other programs, handling byte order marks and any line endings.
//!
//! UTF-16 files are decoded. Otherwise, invalid UTF-8 is an error with a line number, since guessing the encoding could
//! change names; only properties files may also be in ISO 8859-1, as in Java. Not used for records, whose bytes must be
//! preserved.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Maximum size of a properties file.
const MAX_PROPERTIES_BYTES: u64 = 16 << 20;

/// Maximum size of a file that lists partitions, such as a reassignment or saved offsets.
const MAX_PARTITION_LIST_BYTES: u64 = 64 << 20;

/// Maximum size of any other text file, such as the payloads of a performance test.
const MAX_TEXT_BYTES: u64 = 256 << 20;

/// An error in a text file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineError {
    /// Line number, starting at 1.
    pub line: usize,
    /// The error message, without a full stop.
    pub message: String,
}

impl LineError {
    /// Creates an error for the given line.
    pub fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

/// Reads a text file of at most 256 MiB. On failure, returns the reason as a suffix for the file name, or an empty
/// string if the file does not exist.
pub fn read_text(path: &str) -> Result<String, String> {
    read_text_up_to(path, MAX_TEXT_BYTES)
}

/// Like [`read_text`], for a file that lists partitions; it may have at most 64 MiB.
pub fn read_partition_list(path: &str) -> Result<String, String> {
    read_text_up_to(path, MAX_PARTITION_LIST_BYTES)
}

/// Reads the file in which a command keeps its progress.
///
/// # Errors
/// Fails if the file cannot be read, or has more than 16 MiB.
pub fn read_state_file(path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(path, MAX_PROPERTIES_BYTES)
}

/// Reads a properties file, or a file that a config refers to, in any encoding that a node accepts.
///
/// # Errors
/// Fails if the file cannot be read, has more than 16 MiB, or is not text.
pub fn read_properties(path: &Path) -> io::Result<String> {
    let text = ottla_config::properties::decode(&read_up_to(path, MAX_PROPERTIES_BYTES)?);
    if is_binary(&text) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, NOT_TEXT));
    }
    Ok(text)
}

/// Reads a file of passwords or keys. Unlike [`read_properties`], does not fall back to ISO 8859-1, which could change
/// a password; unlike [`read_text`], shows no byte of the file in an error.
///
/// # Errors
/// Fails if the file cannot be read, has more than 16 MiB, or is neither UTF-8 nor UTF-16.
pub fn read_secrets(path: &Path) -> io::Result<String> {
    let not_text = |line| {
        let message = format!("line {line} is not UTF-8 or UTF-16 text; save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    let text =
        decode_text(&read_up_to(path, MAX_PROPERTIES_BYTES)?).map_err(|it| not_text(it.line))?;
    if is_binary(&text) { Err(not_text(1)) } else { Ok(text) }
}

fn read_text_up_to(path: &str, limit: u64) -> Result<String, String> {
    let bytes = read_up_to(path.as_ref(), limit).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => String::new(),
        _ => format!(": {error}"),
    })?;
    decode_text(&bytes).map_err(|cause| format!(", {cause}"))
}

fn read_up_to(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::new();
    // A pipe or device has no length, so the read is limited too.
    if limit < file.metadata()?.len()
        || limit < file.take(limit.saturating_add(1)).read_to_end(&mut bytes)? as u64
    {
        let message = format!("the file is too large: the limit is {} MiB", limit >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// UTF-32 has a NUL among its first characters, whether it is decoded as UTF-8 or as UTF-16.
fn is_binary(text: &str) -> bool {
    text.chars().take(4).any(|next| next == '\0')
}

const NOT_TEXT: &str = "the file is UTF-32 or binary; save it as UTF-8";

/// Decodes a file's bytes, removing the byte order mark and normalising line endings to `\n`.
///
/// # Errors
/// Fails if the bytes are neither UTF-8 nor UTF-16.
pub fn decode_text(bytes: &[u8]) -> Result<String, LineError> {
    let text = match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => decode_utf8(rest)?,
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        // UTF-16 without a byte order mark: the first character is ASCII, so one of its two bytes is zero.
        [first, 0, ..] if *first != 0 => decode_utf16(bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second != 0 => decode_utf16(bytes, u16::from_be_bytes)?,
        _ => decode_utf8(bytes)?,
    };
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text })
}

fn decode_utf8(bytes: &[u8]) -> Result<String, LineError> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let (before, rest) = bytes.split_at(error.valid_up_to());
        let line = last_line_number(&String::from_utf8_lossy(before));
        let byte = rest.first().copied().unwrap_or_default();
        LineError::new(line, format!("the byte 0x{byte:02x} is not UTF-8; save the file as UTF-8"))
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, LineError> {
    let incomplete = |before: &str| {
        LineError::new(
            last_line_number(before),
            "incomplete UTF-16 character; save the file as UTF-8",
        )
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    for ch in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.push(ch.map_err(|_| incomplete(&text))?);
    }
    if is_binary(&text) {
        return Err(LineError::new(1, NOT_TEXT));
    }
    // Unix tools append a one-byte line feed.
    if matches!(rest, [] | [b'\n']) { Ok(text) } else { Err(incomplete(&text)) }
}

fn last_line_number(text: &str) -> usize {
    1 + text.matches(['\n', '\r']).count() - text.matches("\r\n").count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_utf16_and_all_line_endings() {
        let utf16_bytes = |bom: &[u8], unit: fn(u16) -> [u8; 2]| {
            let text = "a,ü\r\nb".encode_utf16().flat_map(unit);
            bom.iter().copied().chain(text).collect::<Vec<u8>>()
        };
        for bytes in [
            "a,ü\nb".as_bytes().to_vec(),
            "\u{feff}a,ü\r\nb".as_bytes().to_vec(),
            "a,ü\rb".as_bytes().to_vec(),
            utf16_bytes(&[0xff, 0xfe], u16::to_le_bytes),
            utf16_bytes(&[0xfe, 0xff], u16::to_be_bytes),
            utf16_bytes(&[], u16::to_le_bytes),
            utf16_bytes(&[], u16::to_be_bytes),
        ] {
            assert_eq!(decode_text(&bytes).unwrap(), "a,ü\nb", "{bytes:?}");
        }
        assert_eq!(decode_text(b"").unwrap(), "");
    }

    #[test]
    fn invalid_encoding_reports_line_number() {
        let cause = decode_text(b"one\ntwo\xfc\n").unwrap_err();
        assert_eq!(cause.to_string(), "line 2: the byte 0xfc is not UTF-8; save the file as UTF-8");
        assert_eq!(decode_text(&[0xff, 0xfe, b'\n', 0, 0, 0xd8]).unwrap_err().line, 2);
        assert_eq!(decode_text(b"one\rtwo\r\n\xfc").unwrap_err().line, 3);
        assert_eq!(decode_text(b"\xff\xfea\0\r\0b").unwrap_err().line, 2);
        assert_eq!(decode_text(b"\xff\xfe\0\0a\0\0\0").unwrap_err().message, NOT_TEXT);
    }

    #[test]
    fn endless_file_is_rejected_at_the_limit() {
        let error = read_properties("/dev/zero".as_ref()).unwrap_err();
        assert_eq!(error.to_string(), "the file is too large: the limit is 16 MiB");
        assert!(read_partition_list("/dev/zero").unwrap_err().ends_with("the limit is 64 MiB"));
        assert!(read_text("/dev/zero").unwrap_err().ends_with("the limit is 256 MiB"));

        let error = read_state_file("/dev/zero".as_ref()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
