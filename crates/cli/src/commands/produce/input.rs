//! Splits the input of `ottla produce` into lines, with bounded memory.
//!
//! Records may be binary, so bytes are changed only on clear evidence: a byte order mark, or carriage returns in input
//! that has no line feed. Anything doubtful is sent unchanged, with a warning.

use std::io::{self, ErrorKind, Read};
use std::ops::Range;

use bytes::Bytes;

/// What the reader found, in input order.
#[derive(Debug)]
pub(super) enum Item {
    /// A line without its delimiter.
    Line(Bytes),
    Warning(&'static str),
    /// The next line exceeds the limit; nothing follows.
    TooLarge,
    /// The next line cannot be read; nothing follows.
    Error(io::Error),
}

/// What ends a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Delimiter {
    /// LF or CRLF, or CR if the input has no LF.
    Detect,
    /// LF or CRLF.
    LineFeed,
    /// These bytes, which are not empty.
    Bytes(Vec<u8>),
    /// Only the end of the input.
    None,
}

impl Delimiter {
    /// The bytes to search for; empty if there are none, or they are not known yet.
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Detect | Self::None => b"",
            Self::LineFeed => b"\n",
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// Passes the lines of each read to `on_items`, until the input ends, an error occurs or `on_items` returns false.
pub(super) fn read_lines(
    mut input: impl Read,
    delimiter: Delimiter,
    limit: usize,
    mut on_items: impl FnMut(Vec<Item>) -> bool,
) {
    let encoding = if delimiter == Delimiter::None { Encoding::Bytes } else { Encoding::Unknown };
    let may_be_binary = matches!(delimiter, Delimiter::Bytes(_));
    let mut decoder = Decoder { encoding, may_be_binary, undecoded: Vec::new() };
    let mut splitter = Splitter { delimiter, limit, buffer: Vec::new(), searched: 0 };
    let mut chunk = vec![0; CHUNK_BYTES];

    loop {
        let mut items = Vec::new();
        let read = match input.read(&mut chunk) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read,
        };

        let is_end = matches!(read, Ok(0));
        let decoded = read.and_then(|len| {
            decoder.decode(chunk.get(..len).unwrap_or_default(), &mut splitter.buffer, &mut items)
        });
        splitter.split(is_end && decoded.is_ok(), &mut items);
        items.extend(decoded.err().map(Item::Error));

        let has_failed = items.iter().any(|it| matches!(it, Item::TooLarge | Item::Error(_)));
        if (!items.is_empty() && !on_items(items)) || is_end || has_failed {
            return;
        }
    }
}

#[derive(Clone, Copy)]
enum Encoding {
    Unknown,
    Bytes,
    Utf16(fn([u8; 2]) -> u16),
}

/// Removes a byte order mark, and converts UTF-16 to UTF-8.
struct Decoder {
    encoding: Encoding,
    /// Whether what looks like a byte order mark may be the start of a binary record.
    may_be_binary: bool,
    /// The start of a byte order mark or of a UTF-16 character.
    undecoded: Vec<u8>,
}

impl Decoder {
    /// Appends the decoded `chunk` to `out`. An empty chunk marks the end of the input.
    fn decode(&mut self, chunk: &[u8], out: &mut Vec<u8>, items: &mut Vec<Item>) -> io::Result<()> {
        self.undecoded.extend_from_slice(chunk);
        if matches!(self.encoding, Encoding::Unknown) {
            self.detect(chunk.is_empty(), items)?;
        }
        match self.encoding {
            Encoding::Unknown => {}
            Encoding::Bytes => out.append(&mut self.undecoded),
            Encoding::Utf16(unit) => {
                let invalid =
                    || io::Error::other("incomplete UTF-16 character; save the file as UTF-8");
                let mut pairs = self.undecoded.as_chunks::<2>().0;
                if let [complete @ .., last] = pairs
                    && HIGH_SURROGATES.contains(&unit(*last))
                {
                    pairs = complete;
                }
                for next in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
                    out.extend(next.map_err(|_| invalid())?.encode_utf8(&mut [0; 4]).as_bytes());
                }
                let used = pairs.len() * 2;
                self.undecoded.drain(..used);
                if chunk.is_empty() && !self.undecoded.is_empty() {
                    return Err(invalid());
                }
            }
        }
        Ok(())
    }

    fn detect(&mut self, is_end: bool, items: &mut Vec<Item>) -> io::Result<()> {
        let start = self.undecoded.as_slice();
        let is_incomplete = |mark: &[u8]| start.len() < mark.len() && mark.starts_with(start);
        let marks: [&[u8]; 4] = [b"\xef\xbb\xbf", b"\xfe\xff", b"\xff\xfe\0\0", b"\0\0\xfe\xff"];
        if !is_end && marks.into_iter().any(is_incomplete) {
            return Ok(());
        }

        let (encoding, mark_len) = match start {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                return Err(io::Error::other("the input is UTF-32; save the file as UTF-8"));
            }
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Bytes, 3),
            [0xff, 0xfe, ..] => (Encoding::Utf16(u16::from_le_bytes), 2),
            [0xfe, 0xff, ..] => (Encoding::Utf16(u16::from_be_bytes), 2),
            [1..=127, 0, 1..=255, 0, ..] | [0, 1..=127, 0, 1..=255, ..] => {
                items.push(Item::Warning(UNMARKED_UTF16));
                (Encoding::Bytes, 0)
            }
            _ => (Encoding::Bytes, 0),
        };
        if self.may_be_binary && matches!(encoding, Encoding::Utf16(_)) {
            items.push(Item::Warning(CONVERTED_UTF16));
        }

        self.encoding = encoding;
        self.undecoded.drain(..mark_len);
        Ok(())
    }
}

struct Splitter {
    delimiter: Delimiter,
    limit: usize,
    /// The bytes after the last complete line.
    buffer: Vec<u8>,
    /// No delimiter starts before this index of `buffer`.
    searched: usize,
}

/// The complete lines at the start of a [`Splitter`]'s buffer.
struct CompleteLines {
    /// Each line, without its delimiter.
    ranges: Vec<Range<usize>>,
    /// Where the rest of the buffer starts.
    end: usize,
}

impl Splitter {
    /// Moves the complete lines from the buffer to `items`.
    fn split(&mut self, is_end: bool, items: &mut Vec<Item>) {
        if self.delimiter == Delimiter::Detect {
            self.detect(is_end, items);
        }

        let complete = self.find_complete_lines(is_end);
        if complete.end > 0 {
            let rest = self.buffer.split_off(complete.end);
            let lines = Bytes::from(std::mem::replace(&mut self.buffer, rest));
            for range in complete.ranges {
                if range.len() > self.limit {
                    return items.push(Item::TooLarge);
                }
                items.push(Item::Line(lines.slice(range)));
            }
        }

        // The buffer may end with the first part of a delimiter, or with the CR of a CRLF.
        let delimiter = self.delimiter.bytes();
        let next_line_min_len = self.buffer.len().saturating_sub(delimiter.len().max(1));
        if next_line_min_len > self.limit {
            items.push(Item::TooLarge);
        }

        // A delimiter that is detected later may be anywhere in the buffer.
        self.searched = if delimiter.is_empty() { 0 } else { next_line_min_len };
    }

    /// At the end of the input, the last line needs no delimiter.
    fn find_complete_lines(&self, is_end: bool) -> CompleteLines {
        let delimiter = self.delimiter.bytes();
        let mut ranges = Vec::new();
        let mut line_start = 0;
        let mut search_from = self.searched;

        while !delimiter.is_empty()
            && let Some(at) = find(self.buffer.get(search_from..).unwrap_or_default(), delimiter)
        {
            let line_end = search_from + at;
            let is_crlf = self.delimiter == Delimiter::LineFeed
                && self.buffer.get(line_start..line_end).is_some_and(|line| line.ends_with(b"\r"));
            ranges.push(line_start..line_end - usize::from(is_crlf));

            line_start = line_end + delimiter.len();
            search_from = line_start;
        }

        if is_end && line_start < self.buffer.len() {
            ranges.push(line_start..self.buffer.len());
            return CompleteLines { ranges, end: self.buffer.len() };
        }
        CompleteLines { ranges, end: line_start }
    }

    fn detect(&mut self, is_end: bool, items: &mut Vec<Item>) {
        if self.buffer.contains(&b'\n') {
            self.delimiter = Delimiter::LineFeed;
        } else if is_end || DETECTION_BYTES.min(self.limit.saturating_add(1)) < self.buffer.len() {
            self.delimiter = Delimiter::LineFeed;
            if self.buffer.contains(&b'\r') {
                self.delimiter = Delimiter::Bytes(b"\r".to_vec());
                items.push(Item::Warning(CR_LINE_ENDINGS));
            }
        }
    }
}

/// The index of the first occurrence of `needle`.
pub(super) fn find(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    match needle {
        [only] => memchr::memchr(*only, bytes),
        _ => memchr::memmem::find(bytes, needle),
    }
}

const CHUNK_BYTES: usize = 64 << 10;

/// How much input without a line feed is read before carriage returns count as line endings.
const DETECTION_BYTES: usize = 1 << 20;

const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;

const CR_LINE_ENDINGS: &str = "the input has carriage returns but no line feed, so each carriage return \
     ends a record; to keep them in the record, use --delimiter '\\n'";

const CONVERTED_UTF16: &str = "the input starts with a UTF-16 byte order mark, and is converted to \
     UTF-8; to send binary records unchanged, use --whole or --input json";

const UNMARKED_UTF16: &str = "the input looks like UTF-16 without a byte order mark, but is sent \
     unchanged; if it is text, save it as UTF-8";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns at most `step` bytes per read.
    struct Pieces<'a> {
        rest: &'a [u8],
        step: usize,
    }

    impl Read for Pieces<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let len = self.step.min(buffer.len());
            self.rest.read(buffer.split_at_mut(len).0)
        }
    }

    fn describe(input: impl Read, delimiter: &Delimiter, limit: usize) -> String {
        let mut all = Vec::new();
        read_lines(input, delimiter.clone(), limit, |items| {
            all.extend(items.into_iter().map(|item| match item {
                Item::Line(line) => String::from_utf8_lossy(&line).into_owned(),
                Item::Warning(_) => "WARNING".to_owned(),
                Item::TooLarge => "TOO LARGE".to_owned(),
                Item::Error(_) => "ERROR".to_owned(),
            }));
            true
        });
        all.join("|")
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn lines_do_not_depend_on_how_the_input_arrives() {
        let (detect, custom) = (Delimiter::Detect, Delimiter::Bytes(b";;".to_vec()));
        let cases: [(&[u8], &Delimiter, &str); 13] = [
            (b"", &detect, ""),
            (b"\xef\xbb\xbfa\r\nb\n\nc", &detect, "a|b||c"),
            (b"a\rb\r", &detect, "WARNING|a|b"),
            (b"a\rb\nc\n", &detect, "a\rb|c"),
            (b"\xef", &detect, "\u{fffd}"),
            (&utf16("\u{feff}ä😀\r\nb\r\n", u16::to_le_bytes), &detect, "ä😀|b"),
            (&utf16("\u{feff}ä😀\rb", u16::to_be_bytes), &detect, "WARNING|ä😀|b"),
            (b"\xff\xfea\0\n\0b", &detect, "a|ERROR"),
            (b"\xff\xfe\0\0a\0\0\0", &detect, "ERROR"),
            (b"a\r\n;;b;c;;", &custom, "a\r\n|b;c"),
            (b"\xef\xbb\xbfa\r\n", &Delimiter::None, "\u{feff}a\r\n"),
            (b"12345678\r\n123456789\nc\n", &detect, "12345678|TOO LARGE"),
            (b"123456789", &Delimiter::None, "TOO LARGE"),
        ];
        for (input, delimiter, expected) in cases {
            for step in [1, 2, 3, 100] {
                let actual = describe(Pieces { rest: input, step }, delimiter, 8);
                assert_eq!(actual, expected, "{input:?} in reads of {step}");
            }
        }
    }

    #[test]
    fn utf16_without_a_byte_order_mark_gets_a_warning() {
        let input = utf16("ab", u16::to_le_bytes);
        assert_eq!(describe(input.as_slice(), &Delimiter::Detect, 8), "WARNING|a\0b\0");
    }

    #[test]
    fn endless_line_is_rejected_at_the_limit() {
        for delimiter in [Delimiter::Detect, Delimiter::None] {
            assert_eq!(describe(io::repeat(b'x'), &delimiter, 2 << 20), "TOO LARGE");
        }
        let utf16 = b"\xff\xfe".chain(io::repeat(b'x'));
        assert_eq!(describe(utf16, &Delimiter::Detect, 1000), "TOO LARGE");
    }
}
