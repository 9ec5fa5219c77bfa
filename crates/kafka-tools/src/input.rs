//! Reads lines from stdin, which is often a redirected file. Line terminators are those of Java's `BufferedReader`.

use std::io::{BufRead, Error, Result};

use crate::output::print_error;

/// The lines of UTF-8 input, without a byte order mark. UTF-16 is an error.
pub(crate) struct Lines<R> {
    input: R,
    count: u64,
    /// Whether the last line ended with a CR, so that an LF after it is not another line.
    is_after_cr: bool,
    has_warned: bool,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input, count: 0, is_after_cr: false, has_warned: false }
    }

    /// The next line without its terminator, or `None` at the end of the input.
    fn read_line(&mut self) -> Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        loop {
            let buffer = match self.input.fill_buf() {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                result => result?,
            };
            if buffer.is_empty() {
                return Ok((!line.is_empty()).then_some(line));
            }

            let completes_crlf = self.is_after_cr && buffer.starts_with(b"\n");
            self.is_after_cr = false;
            if completes_crlf {
                self.input.consume(1);
                continue;
            }

            let part =
                buffer.split(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap_or_default();
            let terminator = buffer.get(part.len()).copied();
            if line.len() + part.len() > LINE_BYTES_MAX {
                let number = self.count + 1;
                return Err(Error::other(format!("input line {number} is longer than 256 MiB")));
            }

            line.extend_from_slice(part);
            let consumed = part.len() + usize::from(terminator.is_some());
            self.input.consume(consumed);
            if let Some(terminator) = terminator {
                self.is_after_cr = terminator == b'\r';
                return Ok(Some(line));
            }
        }
    }

    fn decode(&mut self, mut line: Vec<u8>) -> Result<String> {
        self.count += 1;
        if self.count == 1 {
            if line.starts_with(UTF8_BOM) {
                line.drain(..UTF8_BOM.len());
            } else if is_utf16(&line) {
                return Err(Error::other("the input is UTF-16; save it as UTF-8"));
            }
        }
        Ok(String::from_utf8(line).unwrap_or_else(|error| {
            // Kafka's tools also replace invalid bytes, but silently.
            if !std::mem::replace(&mut self.has_warned, true) {
                print_error(&format!(
                    "WARN input line {} is not UTF-8, so invalid bytes are replaced with U+FFFD from here on; save the input as UTF-8",
                    self.count
                ));
            }
            String::from_utf8_lossy(error.as_bytes()).into_owned()
        }))
    }
}

/// Well above the largest request that a broker accepts by default, 100 MiB.
const LINE_BYTES_MAX: usize = 256 << 20;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Without a byte order mark, UTF-16 is recognized by its ASCII characters, in which every other byte is zero.
fn is_utf16(line: &[u8]) -> bool {
    match line {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        [1..=255, 0]
        | [0, 1..=255, 0]
        | [1..=255, 0, 1..=255, 0, ..]
        | [0, 1..=255, 0, 1..=255, ..] => {
            // UTF-8 with NUL separators can start in the same way, but has few zeros.
            let zeros = line.iter().filter(|byte| **byte == 0).count();
            line.len() <= zeros * 3 || std::str::from_utf8(line).is_err()
        }
        _ => false,
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.read_line().transpose()?.and_then(|line| self.decode(line)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> String {
        // A small buffer splits line terminators and characters.
        let lines: Result<Vec<_>> =
            Lines::new(std::io::BufReader::with_capacity(2, bytes)).collect();
        lines.map_or_else(|error| error.to_string(), |lines| lines.join("|"))
    }

    #[test]
    fn line_endings_and_byte_order_mark_do_not_change_the_lines() {
        for text in ["a\n\nü", "a\r\n\r\nü\r\n", "a\r\rü\r", "\u{feff}a\n\r\nü\n"] {
            assert_eq!(read(text.as_bytes()), "a||ü", "{text:?}");
        }
        assert_eq!(read(b"a\xfc\n"), "a\u{fffd}");
    }

    #[test]
    fn utf8_with_nul_bytes_is_unchanged() {
        for text in ["k\0v", "h\0k\0value", "\0a\0bcdef", "\0\0\0\0\u{1}{}"] {
            assert_eq!(read(text.as_bytes()), text);
        }
    }

    #[test]
    fn utf16_is_rejected() {
        for text in ["\u{feff}one\n", "one\n", "1\r\n2", "id,日本語の名前\n"] {
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert!(
                    read(&Vec::from_iter(text.encode_utf16().flat_map(unit))).contains("UTF-16"),
                    "{text:?}"
                );
            }
        }
    }
}
