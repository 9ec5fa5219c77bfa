//! Extra columns of the record list: JSON fields and headers.

use std::cell::RefCell;

use ottla_client::ConsumedRecord;

use super::decode::Decoded;
use super::filter::parse_path;
use super::json_path::{Step, any_value};

const COLUMNS_MAX: usize = 8;
const PATH_BYTES_MAX: usize = 200;
const CELL_BYTES_MAX: usize = 120;
/// Each column parses the payload again.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) enum Column {
    Key(Vec<Step>),
    Value(Vec<Step>),
    Header(String),
}

impl Column {
    /// Parses paths as in a filter. One that names no part of the record is a path in the value.
    pub(crate) fn parse_all(paths: &[String]) -> Result<Vec<Self>, String> {
        if paths.len() > COLUMNS_MAX || paths.iter().any(|it| it.len() > PATH_BYTES_MAX) {
            return Err(format!(
                "the list can show {COLUMNS_MAX} columns, each with a path of {PATH_BYTES_MAX} bytes"
            ));
        }

        let columns = paths.iter().map(|path| Self::parse(path));
        columns.collect::<Result<_, _>>().map_err(|reason| format!("invalid column: {reason}"))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let (root, path) = text.split_at(text.find(['.', '[']).unwrap_or(text.len()));

        Ok(match root {
            _ if path.is_empty() => Self::Value(vec![Step::Field(root.to_owned())]),
            "key" => Self::Key(parse_path(path)?),
            "value" | "$" | "" => Self::Value(parse_path(path)?),
            "header" | "headers" => {
                Self::Header(path.trim_matches(['.', '[', '"', ']']).to_owned())
            }
            _ => Self::Value(parse_path(&format!(".{text}"))?),
        })
    }

    /// The scalars at or below the path, separated by commas; `None` if there is none.
    pub(super) fn cell(&self, record: &ConsumedRecord, decoded: &Decoded) -> Option<String> {
        let (payload, path) = match self {
            Self::Key(path) => (&decoded.key, path),
            Self::Value(path) => (&decoded.value, path),
            Self::Header(wanted) => {
                let mut cell = None;
                for (_, value) in
                    record.headers.iter().filter(|(name, _)| name == wanted.as_bytes())
                {
                    append(&mut cell, value.as_deref().unwrap_or(b"null"));
                }
                return cell;
            }
        };

        let json = payload.content.as_ref()?;
        if json.len() > PAYLOAD_BYTES_MAX {
            return Some("(too large)".to_owned());
        }

        // A parsed document can take over a hundred times the memory of its text, so it is only streamed.
        let cell = RefCell::new(None);
        let add = |value: &[u8]| {
            append(&mut cell.borrow_mut(), value);
            true
        };

        let is_found = any_value(&quote_numbers(json), path, &add);
        if is_found { cell.into_inner() } else { None }
    }
}

/// Turns the numbers into strings, because the parser would round those with many digits.
fn quote_numbers(json: &[u8]) -> Vec<u8> {
    #[derive(Clone, Copy, PartialEq)]
    enum State {
        Outside,
        Number,
        String,
        Escape,
    }

    let mut quoted = Vec::with_capacity(json.len());
    let mut state = State::Outside;

    for byte in json {
        let next = match (state, byte) {
            (State::String, b'\\') => State::Escape,
            (State::String, b'"') => State::Outside,
            (State::String | State::Escape, _) | (_, b'"') => State::String,
            (_, b'0'..=b'9' | b'-') | (State::Number, b'.' | b'e' | b'E' | b'+') => State::Number,
            _ => State::Outside,
        };

        if (state == State::Number) != (next == State::Number) {
            quoted.push(b'"');
        }
        quoted.push(*byte);
        state = next;
    }
    quoted
}

fn append(cell: &mut Option<String>, value: &[u8]) {
    if cell.as_ref().is_some_and(|text| text.len() >= CELL_BYTES_MAX) {
        return;
    }

    let separator = if cell.is_some() { ", " } else { "" };
    let text = cell.get_or_insert_default();
    text.push_str(separator);
    text.push_str(&String::from_utf8_lossy(value.get(..CELL_BYTES_MAX + 4).unwrap_or(value)));

    if text.len() >= CELL_BYTES_MAX {
        text.truncate(text.floor_char_boundary(CELL_BYTES_MAX));
        text.push('…');
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_types::{Offset, PartitionIndex};

    use super::*;
    use crate::records::decode::Payload;

    #[test]
    fn cells_show_the_values_at_a_path() {
        let mut record = ConsumedRecord::new("t", PartitionIndex(0), Offset(0));
        record.headers = vec![(Bytes::from("trace.id"), Some(Bytes::from("abc")))];

        let value = format!(
            r#"{{"key":1,"exact":[-1.50e+3,"\"7",true,12345678901234567890123],"user":{{"name":"Zo\u00eb"}},"items":[{{"n":1}},{{"n":2}}],"long":"{}"}}"#,
            "é".repeat(999)
        );
        let decoded = Decoded {
            key: Payload::raw(Some(Bytes::from(r#"{"id":7}"#))),
            value: Payload::raw(Some(value.into())),
        };
        let long = "é".repeat(60) + "…";

        for (path, expected) in [
            ("key.id", Some("7")),
            ("key", Some("1")),
            ("exact", Some("-1.50e+3, \"7, true, 12345678901234567890123")),
            ("value.user.name", Some("Zoë")),
            ("user", Some("Zoë")),
            ("items.n", Some("1, 2")),
            ("items[1].n", Some("2")),
            ("header.trace.id", Some("abc")),
            ("long", Some(long.as_str())),
            ("missing", None),
        ] {
            assert_eq!(
                Column::parse(path).unwrap().cell(&record, &decoded).as_deref(),
                expected,
                "{path}"
            );
        }
    }
}
