//! Finds the schema id and the payload in a key or value that a Confluent serializer has written.

use ottla_registry::{Guid, SchemaId, SchemaKey};
use ottla_serdes::limits::DEPTH_MAX;

/// The first byte of a prefix or header with a 4-byte id.
const ID_MAGIC: u8 = 0;
/// The first byte of a prefix or header with a 16-byte GUID.
const GUID_MAGIC: u8 = 1;

pub(super) struct Framed<'a> {
    pub(super) schema: SchemaKey,
    /// What follows the id: Protobuf's message indexes, and the payload unless the id is in a header.
    after_id: &'a [u8],
    /// The whole key or value, if the id is in a header.
    separate_payload: Option<&'a [u8]>,
}

impl<'a> Framed<'a> {
    /// Returns `None` if there is no schema id. A header takes precedence over a prefix.
    pub(super) fn parse(header: Option<&'a [u8]>, data: &'a [u8]) -> Option<Self> {
        let (schema, after_id) = match header.unwrap_or(data).split_first()? {
            (&ID_MAGIC, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                (SchemaKey::Id(SchemaId(i32::from_be_bytes(*id))), rest)
            }
            (&GUID_MAGIC, rest) => {
                let (guid, rest) = rest.split_first_chunk()?;
                (SchemaKey::Guid(Guid(*guid)), rest)
            }
            _ => return None,
        };
        Some(Self { schema, after_id, separate_payload: header.is_some().then_some(data) })
    }

    /// The payload of Avro or JSON.
    pub(super) fn payload(&self) -> &'a [u8] {
        self.separate_payload.unwrap_or(self.after_id)
    }

    /// The payload of Protobuf. Stores the path to its message type in `indexes`; empty means the first message.
    pub(super) fn protobuf_payload(&self, indexes: &mut Vec<u32>) -> Option<&'a [u8]> {
        let mut rest = self.after_id;
        let count = read_zigzag(&mut rest).filter(|count| *count as usize <= DEPTH_MAX)?;

        indexes.clear();
        for _ in 0..count {
            indexes.push(read_zigzag(&mut rest)?);
        }
        Some(self.separate_payload.unwrap_or(rest))
    }
}

/// Reads a 32-bit zigzag varint that must not be negative.
fn read_zigzag(bytes: &mut &[u8]) -> Option<u32> {
    let mut encoded = 0_u64;

    for shift in [0, 7, 14, 21, 28] {
        let byte = *bytes.split_off_first()?;
        encoded |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return u32::try_from(encoded).ok().filter(|it| it % 2 == 0).map(|it| it / 2);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_takes_precedence_over_the_prefix() {
        let prefixed = b"\0\0\0\0\x07payload";
        let framed = Framed::parse(None, prefixed).unwrap();
        assert_eq!(
            (framed.schema, framed.payload()),
            (SchemaKey::Id(SchemaId(7)), &b"payload"[..])
        );

        let framed = Framed::parse(Some(&[1; 17]), prefixed).unwrap();
        assert_eq!(
            (framed.schema, framed.payload()),
            (SchemaKey::Guid(Guid([1; 16])), &prefixed[..])
        );

        for header in [&b""[..], b"\0\0\0\0", &[1; 16], &[2; 17]] {
            assert!(Framed::parse(Some(header), prefixed).is_none());
        }
    }

    #[test]
    fn message_indexes_follow_the_id() {
        let parse = |after_id: &[u8]| {
            let data = [b"\0\0\0\0\x01", after_id].concat();
            let mut indexes = vec![9];
            let payload = Framed::parse(None, &data)?.protobuf_payload(&mut indexes)?;
            Some((indexes, payload.to_vec()))
        };

        assert_eq!(parse(b"\0x"), Some((vec![], b"x".to_vec())));
        assert_eq!(parse(b"\x04\x02\x80\x01x"), Some((vec![1, 64], b"x".to_vec())));
        for invalid in
            [&b""[..], b"\x01", b"\x04\x02", b"\xfe\xff\xff\xff\x0f", b"\x02\x80\x80\x80\x80\x80\0"]
        {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
    }
}
