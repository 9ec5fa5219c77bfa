//! How a record names its schema: in a header, or else in a prefix of its key or value.

use std::fmt;

use bytes::Bytes;

const ID_MAGIC: u8 = 0;
const GUID_MAGIC: u8 = 1;
const PREFIX_BYTES: usize = 5;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordPart {
    /// The key.
    Key,
    /// The value.
    Value,
}

/// What identifies a schema in a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// The id, which counts from 1.
    Number(u32),
    /// The digest of the schema, which only headers use.
    Guid(u128),
}

/// A key or a value that names its schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaggedPayload {
    /// The schema.
    pub id: SchemaId,
    /// What follows the id in a header; `None` if the id is a prefix.
    header_rest: Option<Bytes>,
    payload: Bytes,
}

impl RecordPart {
    /// `key` or `value`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The name of the header with this part's schema id.
    pub fn header(self) -> &'static str {
        match self {
            Self::Key => "__key_schema_id",
            Self::Value => "__value_schema_id",
        }
    }
}

impl SchemaId {
    /// A number, or a GUID as a string.
    pub fn to_json(self) -> serde_json::Value {
        match self {
            Self::Number(id) => id.into(),
            Self::Guid(_) => self.to_string().into(),
        }
    }

    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (&ID_MAGIC, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                Some((Self::Number(u32::from_be_bytes(*id)), rest))
            }
            (&GUID_MAGIC, rest) => {
                let (guid, rest) = rest.split_first_chunk()?;
                Some((Self::Guid(u128::from_be_bytes(*guid)), rest))
            }
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(id) => write!(f, "{id}"),
            Self::Guid(guid) => write!(f, "{}", apache_avro::Uuid::from_u128(*guid).hyphenated()),
        }
    }
}

impl TaggedPayload {
    /// Finds the schema id of `bytes`, which are this part of a record with these headers. `None` if it has none.
    ///
    /// # Errors
    /// Returns a message if the header is malformed.
    pub fn find(
        part: RecordPart,
        bytes: &Bytes,
        headers: &[(Bytes, Option<Bytes>)],
    ) -> Result<Option<Self>, String> {
        let last = headers.iter().rfind(|(name, _)| name == part.header());

        if let Some((_, Some(header))) = last {
            let (id, rest) = SchemaId::split(header)
                .ok_or_else(|| format!("the header {} is not a schema id", part.header()))?;
            let header_rest = Some(header.slice_ref(rest));
            return Ok(Some(Self { id, header_rest, payload: bytes.clone() }));
        }

        // No schema has the id 0, but small binary integers start like it.
        Ok(match SchemaId::split(bytes) {
            Some((id @ SchemaId::Number(1..), _)) => {
                Some(Self { id, header_rest: None, payload: bytes.slice(PREFIX_BYTES..) })
            }
            _ => None,
        })
    }

    /// The data of an Avro or a JSON schema.
    pub(crate) fn payload(&self) -> Bytes {
        self.payload.clone()
    }

    /// The message indexes and the data of a Protobuf schema.
    pub(crate) fn indexed_payload(&self) -> Bytes {
        let indexes = match self.header_rest.as_deref() {
            None => return self.payload(),
            Some([]) => &[0],
            Some(indexes) => indexes,
        };
        [indexes, &self.payload].concat().into()
    }
}

/// Puts the schema id before a payload.
pub(crate) fn with_prefix(id: u32, payload: &[u8]) -> Bytes {
    [&[ID_MAGIC][..], &id.to_be_bytes(), payload].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(value: &'static [u8], headers: &[Option<&'static [u8]>]) -> String {
        let header = |it: &Option<_>| ("__value_schema_id".into(), it.map(Bytes::from_static));
        let headers = Vec::from_iter(headers.iter().map(header));

        match TaggedPayload::find(RecordPart::Value, &value.into(), &headers) {
            Ok(Some(it)) => format!("{} {}", it.id, it.indexed_payload().escape_ascii()),
            Ok(None) => "none".to_owned(),
            Err(message) => message,
        }
    }

    #[test]
    fn the_last_header_takes_precedence_over_the_prefix() {
        let guid = b"\x01\x00\x11\x22\x33\x44\x55\x66\x77\x88\x99\xaa\xbb\xcc\xdd\xee\xff\x02\x04";

        assert_eq!(describe(b"\0\0\0\0\x07ab", &[]), "7 ab");
        assert_eq!(describe(b"\0\0\0\0\x07ab", &[Some(guid), None]), "7 ab");
        assert_eq!(describe(b"ab", &[Some(guid), Some(b"\0\0\0\0\x09")]), r"9 \x00ab");
        assert_eq!(
            describe(b"\0\0\0\0\x07", &[Some(guid)]),
            r"00112233-4455-6677-8899-aabbccddeeff \x02\x04\x00\x00\x00\x00\x07"
        );
        assert_eq!(
            describe(b"ab", &[Some(b"\x01short")]),
            "the header __value_schema_id is not a schema id"
        );

        for plain in [&b""[..], b"\0\0\0\x01", b"\0\0\0\0\0\0\0\x07", guid] {
            assert_eq!(describe(plain, &[]), "none");
        }
    }
}
