//! Format strings for `ottla consume`, with percent specifiers as in kcat and rpk. A format is parsed once.
//!
//! `%t` topic, `%p` partition, `%o` offset, `%k` key, `%v` or `%s` value, `%h` headers, `%T` timestamp in milliseconds,
//! `%K` and `%V` key and value length in bytes (-1 for null), `%%` a percent sign; `\n`, `\r`, `\t`, `\\` and `\xHH` as
//! in C.

use ottla_admin::Failure;
use ottla_client::ConsumedRecord;

/// A parsed format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordFormat(Vec<FormatPiece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum FormatPiece {
    Literal(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Key,
    Value,
    Headers,
    Timestamp,
    KeyLen,
    ValueLen,
}

impl RecordFormat {
    /// Parses a format string; the failure names the invalid specifier or escape.
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let mut pieces = Vec::new();
        let mut literal = Vec::new();
        let mut chars = text.chars();
        while let Some(next) = chars.next() {
            match next {
                '%' => match parse_specifier(chars.next())? {
                    FormatPiece::Literal(bytes) => literal.extend(bytes),
                    piece => {
                        if !literal.is_empty() {
                            pieces.push(FormatPiece::Literal(std::mem::take(&mut literal)));
                        }
                        pieces.push(piece);
                    }
                },
                '\\' => literal.push(parse_escape(&mut chars)?),
                plain => literal.extend(plain.to_string().into_bytes()),
            }
        }

        if !literal.is_empty() {
            pieces.push(FormatPiece::Literal(literal));
        }
        Ok(Self(pieces))
    }

    pub(crate) fn write(&self, record: &ConsumedRecord, out: &mut Vec<u8>) {
        for piece in &self.0 {
            match piece {
                FormatPiece::Literal(bytes) => out.extend_from_slice(bytes),
                FormatPiece::Topic => out.extend_from_slice(record.topic.as_bytes()),
                FormatPiece::Partition => {
                    out.extend_from_slice(record.partition.to_string().as_bytes())
                }
                FormatPiece::Offset => out.extend_from_slice(record.offset.to_string().as_bytes()),
                FormatPiece::Key => {
                    out.extend_from_slice(record.key.as_deref().unwrap_or_default())
                }
                FormatPiece::Value => {
                    out.extend_from_slice(record.value.as_deref().unwrap_or_default())
                }
                FormatPiece::Headers => write_headers(record, out),
                FormatPiece::Timestamp => {
                    out.extend_from_slice(record.timestamp.0.to_string().as_bytes())
                }
                FormatPiece::KeyLen => write_len(record.key.as_deref(), out),
                FormatPiece::ValueLen => write_len(record.value.as_deref(), out),
            }
        }
    }
}

fn parse_specifier(letter: Option<char>) -> Result<FormatPiece, Failure> {
    Ok(match letter {
        Some('t') => FormatPiece::Topic,
        Some('p') => FormatPiece::Partition,
        Some('o') => FormatPiece::Offset,
        Some('k') => FormatPiece::Key,
        Some('v' | 's') => FormatPiece::Value,
        Some('h') => FormatPiece::Headers,
        Some('T' | 'd') => FormatPiece::Timestamp,
        Some('K') => FormatPiece::KeyLen,
        Some('V' | 'S') => FormatPiece::ValueLen,
        Some('%') => FormatPiece::Literal(b"%".to_vec()),
        other => {
            let specifier = other.map(String::from).unwrap_or_default();
            return Err(Failure::usage(format!("unknown format specifier %{specifier}"))
                .with_hint(
                    "Valid specifiers: %t %p %o %k %v %h %T %K %V %%; escapes: \\n \\t \\xHH.",
                ));
        }
    })
}

fn parse_escape(chars: &mut std::str::Chars<'_>) -> Result<u8, Failure> {
    match chars.next() {
        Some('n') => Ok(b'\n'),
        Some('r') => Ok(b'\r'),
        Some('t') => Ok(b'\t'),
        Some('0') => Ok(0),
        Some('\\') => Ok(b'\\'),
        Some('x') => {
            let digits: String = chars.by_ref().take(2).collect();
            u8::from_str_radix(&digits, 16)
                .map_err(|_| Failure::usage(format!("invalid hex escape \\x{digits} in format")))
        }
        other => {
            let letter = other.map(String::from).unwrap_or_default();
            Err(Failure::usage(format!("unknown escape \\{letter} in format")))
        }
    }
}

/// Replaces the escapes in a separator. Any other backslash is an ordinary character.
pub(crate) fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut chars = text.chars();
    while let Some(next) = chars.next() {
        let mut after_escape = chars.clone();
        match (next == '\\').then(|| parse_escape(&mut after_escape)) {
            Some(Ok(byte)) => {
                bytes.push(byte);
                chars = after_escape;
            }
            _ => bytes.extend(next.to_string().into_bytes()),
        }
    }
    bytes
}

fn write_headers(record: &ConsumedRecord, out: &mut Vec<u8>) {
    for (at, (key, value)) in record.headers.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        out.extend_from_slice(key);
        out.push(b'=');
        out.extend_from_slice(value.as_deref().unwrap_or_default());
    }
}

fn write_len(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    let len = bytes.map_or_else(|| "-1".to_owned(), |bytes| bytes.len().to_string());
    out.extend_from_slice(len.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ottla_client::ConsumedRecord;
    use ottla_types::{Offset, PartitionIndex, Timestamp};

    fn record() -> ConsumedRecord {
        let mut record = ConsumedRecord::new("orders", PartitionIndex(3), Offset(41));
        record.timestamp = Timestamp(1_000);
        record.key = Some(Bytes::from_static(b"k"));
        record.value = Some(Bytes::from_static("v\u{e9}".as_bytes()));
        record.headers = vec![
            (Bytes::from_static(b"a"), Some(Bytes::from_static(b"1"))),
            (Bytes::from_static(b"b"), None),
        ];
        record
    }

    fn render(format: &str, record: &ConsumedRecord) -> String {
        let mut out = Vec::new();
        RecordFormat::parse(format).unwrap().write(record, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn expands_specifiers_and_escapes() {
        assert_eq!(
            render("%t-%p@%o %k=%v [%h] %T %K/%V 100%%\\n\\x41", &record()),
            "orders-3@41 k=v\u{e9} [a=1,b=] 1000 1/3 100%\nA"
        );
        let empty = ConsumedRecord::new("t", PartitionIndex(0), Offset(0));
        assert_eq!(render("%k|%v|%h|%K|%V", &empty), "|||-1|-1");
    }

    #[test]
    fn error_names_invalid_specifier_or_escape() {
        let message = |format| RecordFormat::parse(format).unwrap_err().message;
        assert_eq!(message("%z"), "unknown format specifier %z");
        assert_eq!(message("%"), "unknown format specifier %");
        assert_eq!(message("\\q"), "unknown escape \\q in format");
        assert_eq!(message("\\xg0"), "invalid hex escape \\xg0 in format");
    }
}
