//! Annotated hex dumps for the examples in `docs/formats`.
//!
//! In a page, each dump is between `<!-- NAME: begin` and `<!-- NAME: end -->`. Tests encode the same data with
//! production code, and compare its dump with the page's.

use std::fmt::Write as _;
use std::path::Path;

/// How a field is encoded. Integers are signed and big-endian.
#[derive(Clone, Copy, Debug)]
pub enum FieldEncoding {
    /// An integer of this many bytes, at most eight.
    Int(usize),
    /// A zigzag varint: seven bits per byte, least significant first.
    Varint,
    /// An unsigned varint.
    Uvarint,
    /// This many raw bytes, which the dump does not decode.
    Bytes(usize),
    /// Text of this many bytes.
    Text(usize),
    /// A string with a two-byte length prefix.
    String,
    /// A string prefixed with its length plus one, as an unsigned varint.
    CompactString,
}

const BYTES_PER_ROW: usize = 8;

/// Formats an annotated hex dump of `bytes`, which must consist of exactly these fields.
pub fn hex_dump(bytes: &[u8], fields: &[(&str, FieldEncoding)]) -> String {
    let mut text = String::new();
    let mut at = 0;
    for (name, encoding) in fields {
        let (len, value) = decode_field(*encoding, &bytes[at..]);
        for (row, part) in bytes[at..at + len].chunks(BYTES_PER_ROW).enumerate() {
            let hex: Vec<String> = part.iter().map(|byte| format!("{byte:02x}")).collect();
            let label = if row == 0 { format!("  {name}{value}") } else { String::new() };
            let line = format!("{:>4}  {:<23}{label}", at + row * BYTES_PER_ROW, hex.join(" "));
            writeln!(text, "{}", line.trim_end()).expect("text");
        }
        at += len;
    }
    assert_eq!(at, bytes.len(), "bytes remain after the last field:\n{text}");
    text
}

/// Returns the length of the first field in `bytes`, and its formatted value with a leading space.
fn decode_field(encoding: FieldEncoding, bytes: &[u8]) -> (usize, String) {
    let text = |from: usize, len: usize| {
        (from + len, format!(" \"{}\"", String::from_utf8_lossy(&bytes[from..from + len])))
    };
    match encoding {
        FieldEncoding::Int(len) => {
            let first = if bytes[0] < 0x80 { 0 } else { -1 };
            let number = bytes[..len].iter().fold(first, |sum, byte| sum << 8 | i64::from(*byte));
            (len, format!(" {number}"))
        }
        FieldEncoding::Varint => {
            let (len, raw) = decode_uvarint(bytes);
            (len, format!(" {}", (raw >> 1).cast_signed() ^ -(raw & 1).cast_signed()))
        }
        FieldEncoding::Uvarint => {
            let (len, raw) = decode_uvarint(bytes);
            (len, format!(" {raw}"))
        }
        FieldEncoding::Bytes(len) => (len, String::new()),
        FieldEncoding::Text(len) => text(0, len),
        FieldEncoding::String => text(2, usize::from(u16::from_be_bytes([bytes[0], bytes[1]]))),
        FieldEncoding::CompactString => {
            let (from, len) = decode_uvarint(bytes);
            text(from, usize::try_from(len).expect("length fits in usize") - 1)
        }
    }
}

fn decode_uvarint(bytes: &[u8]) -> (usize, u64) {
    let len = 1 + bytes.iter().take_while(|byte| **byte >= 0x80).count();
    let parts = bytes[..len].iter().rev();
    (len, parts.fold(0, |sum, byte| sum << 7 | u64::from(byte & 0x7f)))
}

/// Compares `dump` with the named example in a page of `docs/formats`; `UPDATE_EXPECT=1` updates the page instead.
pub fn check_example(page: &str, name: &str, dump: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/formats").join(page);
    let old = std::fs::read_to_string(&path).expect("the page exists");
    let begin = format!("<!-- {name}: begin");
    let end = format!("<!-- {name}: end -->");
    let (before, rest) = old.split_once(&begin).expect("the page has the begin comment");
    let (first, rest) = rest.split_once('\n').expect("a newline follows the begin comment");
    let (_, after) = rest.split_once(&end).expect("the page has the end comment");
    let new = format!("{before}{begin}{first}\n\n```text\n{dump}```\n\n{end}{after}");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, new).expect("the page is writable");
    } else {
        assert!(
            old == new,
            "docs/formats/{page} is out of date; run with UPDATE_EXPECT=1 to update it. The current dump is\n{dump}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_shows_offset_name_and_value_of_each_field() {
        let bytes =
            [0xff, 0xfe, 0x01, 0xac, 0x02, 0, 2, b'h', b'i', 2, b'x', 1, 2, 3, 4, 5, 6, 7, 8, 9];
        let fields = [
            ("int", FieldEncoding::Int(2)),
            ("varint", FieldEncoding::Varint),
            ("uvarint", FieldEncoding::Uvarint),
            ("string", FieldEncoding::String),
            ("compact", FieldEncoding::CompactString),
            ("bytes", FieldEncoding::Bytes(9)),
        ];
        let expected = "   0  ff fe                    int -2
   2  01                       varint -1
   3  ac 02                    uvarint 300
   5  00 02 68 69              string \"hi\"
   9  02 78                    compact \"x\"
  11  01 02 03 04 05 06 07 08  bytes
  19  09
";
        assert_eq!(hex_dump(&bytes, &fields), expected);
    }
}
