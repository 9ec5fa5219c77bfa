//! Reads text files written by users or other programs, handling byte order marks and any line endings.
//!
//! UTF-16 files are decoded. Otherwise, invalid UTF-8 is an error with a line number, since guessing the encoding could
//! change names. Not used for properties files, which have their own encoding, nor for records, whose bytes must be
//! preserved.

use std::fmt;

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

/// Reads a text file. On failure, returns the reason as a suffix for the file name, or an empty string if the file does
/// not exist.
pub fn read_text(path: &str) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => String::new(),
        _ => format!(": {error}"),
    })?;
    decode_text(&bytes).map_err(|cause| format!(", {cause}"))
}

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
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let byte = rest.first().copied().unwrap_or_default();
        LineError::new(line, format!("the byte 0x{byte:02x} is not UTF-8; save the file as UTF-8"))
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, LineError> {
    let (pairs, _) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    for ch in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        let line = || 1 + text.matches('\n').count();
        let message = "incomplete UTF-16 character; save the file as UTF-8";
        text.push(ch.map_err(|_| LineError::new(line(), message))?);
    }
    Ok(text)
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
    }
}
