//! Tests the values at a path in a JSON document, without building the document in memory.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Field(String),
    Index(usize),
}

/// Whether `test` accepts the text of any scalar at or below `path`. Without an index, all elements of an array are
/// searched. Anything that is not JSON has no values.
pub(super) fn any_value(json: &[u8], path: &[Step], test: &dyn Fn(&[u8]) -> bool) -> bool {
    Search { path, test }
        .deserialize(&mut serde_json::Deserializer::from_slice(json))
        .unwrap_or(false)
}

/// Replaces JSON's escape sequences with their characters, and keeps invalid ones; `None` if there is no backslash.
pub(super) fn unescape(mut json: &[u8]) -> Option<Vec<u8>> {
    if !json.contains(&b'\\') {
        return None;
    }

    let mut text = Vec::with_capacity(json.len());
    while let Some(at) = json.iter().position(|byte| *byte == b'\\') {
        let (plain, escape) = json.split_at(at);
        let (character, length) = read_escape(escape).unwrap_or(('\\', 1));

        text.extend_from_slice(plain);
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        json = escape.split_at(length).1;
    }

    text.extend_from_slice(json);
    Some(text)
}

/// The character of the escape sequence at the start of `bytes`, and the sequence's length.
fn read_escape(bytes: &[u8]) -> Option<(char, usize)> {
    const UNIT_BYTES: usize = 6;

    let character = match bytes.get(1)? {
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        same @ (b'"' | b'/' | b'\\') => char::from(*same),
        _ => {
            let units = bytes.chunks_exact(UNIT_BYTES).take(2).map_while(|unit| {
                u16::from_str_radix(std::str::from_utf8(unit.strip_prefix(b"\\u")?).ok()?, 16).ok()
            });

            let character = char::decode_utf16(units).next()?.ok()?;
            return Some((character, UNIT_BYTES * character.len_utf16()));
        }
    };
    Some((character, 2))
}

#[derive(Clone, Copy)]
struct Search<'a> {
    path: &'a [Step],
    test: &'a dyn Fn(&[u8]) -> bool,
}

impl Search<'_> {
    fn scalar<E>(self, value: impl fmt::Display) -> Result<bool, E> {
        Ok(self.path.is_empty() && (self.test)(value.to_string().as_bytes()))
    }
}

impl<'de> DeserializeSeed<'de> for Search<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<bool, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Search<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<bool, E> {
        self.scalar("null")
    }

    fn visit_bool<E>(self, value: bool) -> Result<bool, E> {
        self.scalar(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<bool, E> {
        self.scalar(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<bool, E> {
        self.scalar(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<bool, E> {
        self.scalar(value)
    }

    fn visit_str<E>(self, value: &str) -> Result<bool, E> {
        self.scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<bool, A::Error> {
        let mut found = false;
        for at in 0.. {
            let next = match self.path.split_first() {
                Some((Step::Index(index), path)) if *index == at => {
                    elements.next_element_seed(Search { path, ..self })?
                }
                Some((Step::Index(_), _)) => elements.next_element::<IgnoredAny>()?.map(|_| false),
                _ => elements.next_element_seed(self)?,
            };
            let Some(matches) = next else { break };
            found |= matches;
        }
        Ok(found)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<bool, A::Error> {
        let mut found = false;
        while let Some(key) = fields.next_key::<String>()? {
            found |= match self.path.split_first() {
                None => fields.next_value_seed(self)?,
                Some((Step::Field(name), path)) if *name == key => {
                    fields.next_value_seed(Search { path, ..self })?
                }
                Some(_) => fields.next_value::<IgnoredAny>().map(|_| false)?,
            };
        }
        Ok(found)
    }
}
