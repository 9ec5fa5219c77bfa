//! The subscriptions and assignments that consumers embed in JoinGroup and SyncGroup (Kafka's `ConsumerProtocol`). They
//! are fully parsed and written only during migration between the classic and consumer protocols (KIP-848).

use bytes::{BufMut, Bytes, BytesMut};
use ottla_codec::{DecodeError, Reader};
use ottla_types::PartitionIndex;

use crate::types::Topic;

/// The newest version with fields that the coordinator uses; later versions only append fields.
const VERSION_MAX: i16 = 3;

pub(crate) type TopicPartitions = (Topic, Vec<PartitionIndex>);

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ConsumerSubscription {
    pub(crate) topics: Vec<Topic>,
    /// The partitions that the consumer owns.
    pub(crate) owned: Vec<TopicPartitions>,
    pub(crate) rack: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ConsumerAssignment {
    pub(crate) partitions: Vec<TopicPartitions>,
    /// Whether a client-side assignor has added user data.
    pub(crate) has_user_data: bool,
}

/// Reads a subscription; `None` if it is malformed.
pub(crate) fn parse_subscription(metadata: &Bytes) -> Option<ConsumerSubscription> {
    let mut reader = Reader::new(metadata.clone());
    let version = read_version(&mut reader)?;
    read_subscription(&mut reader, version).ok()
}

/// Reads an assignment; `None` if it is malformed.
pub(crate) fn parse_assignment(bytes: &Bytes) -> Option<ConsumerAssignment> {
    let mut reader = Reader::new(bytes.clone());
    read_version(&mut reader)?;
    let partitions = read_partitions(&mut reader).ok()?;
    let user_data = reader.nullable_bytes("user data").ok()?;
    let has_user_data = user_data.is_some_and(|data| !data.is_empty());
    Some(ConsumerAssignment { partitions, has_user_data })
}

/// Encodes an assignment with the same version as the member's metadata.
pub(crate) fn write_assignment(partitions: &[TopicPartitions], metadata: &Bytes) -> Bytes {
    let mut reader = Reader::new(metadata.clone());
    let version = read_version(&mut reader).unwrap_or_default();
    let mut bytes = BytesMut::new();
    bytes.put_i16(version);
    bytes.put_u32(wire_len(partitions.len()));
    for (topic, partitions) in partitions {
        // The length of an existing topic's name always fits in 16 bits.
        bytes.put_u16(u16::try_from(topic.len()).unwrap_or_default());
        bytes.put_slice(topic.as_bytes());
        bytes.put_u32(wire_len(partitions.len()));
        for index in partitions {
            bytes.put_i32(index.to_wire());
        }
    }
    bytes.put_i32(-1);
    bytes.freeze()
}

fn wire_len(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

fn read_version(reader: &mut Reader) -> Option<i16> {
    let version = reader.i16("version").ok()?;
    (version >= 0).then(|| version.min(VERSION_MAX))
}

fn read_subscription(
    reader: &mut Reader,
    version: i16,
) -> Result<ConsumerSubscription, DecodeError> {
    // Each name takes at least two bytes, for its length prefix.
    let len = reader.array_len("topics", 2)?;
    let mut parsed = ConsumerSubscription::default();
    for _ in 0..len {
        parsed.topics.push(Topic::from(&*reader.string("topic")?));
    }
    reader.nullable_bytes("user data")?;
    if version >= 1 {
        parsed.owned = read_partitions(reader)?;
    }
    if version >= 2 {
        reader.i32("generation")?;
    }
    if version >= 3 {
        parsed.rack = reader.nullable_string("rack")?.map(|rack| rack.to_string());
    }
    Ok(parsed)
}

fn read_partitions(reader: &mut Reader) -> Result<Vec<TopicPartitions>, DecodeError> {
    // Each topic takes at least six bytes: the name length and the partition count.
    let len = reader.array_len("topics", 6)?;
    let mut all = Vec::with_capacity(len);
    for _ in 0..len {
        let topic = Topic::from(&*reader.string("topic")?);
        let len = reader.array_len("partitions", 4)?;
        let mut partitions = Vec::with_capacity(len);
        for _ in 0..len {
            partitions.extend(PartitionIndex::from_wire(reader.i32("partition")?));
        }
        all.push((topic, partitions));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_each_version_and_rejects_malformed_metadata() {
        let parse = |bytes: &'static [u8]| parse_subscription(&Bytes::from_static(bytes));
        let v0 = b"\0\0\0\0\0\x01\0\x01a\xff\xff\xff\xff";
        assert_eq!(parse(v0).map(|s| s.topics), Some(vec!["a".into()]));
        let v3 =
            b"\0\x03\0\0\0\0\xff\xff\xff\xff\0\0\0\x01\0\x01b\0\0\0\x01\0\0\0\x07\0\0\0\x02\0\x01r";
        let parsed = parse(v3).unwrap_or_default();
        assert_eq!(parsed.owned, [("b".into(), vec![PartitionIndex(7)])]);
        assert_eq!(parsed.rack.as_deref(), Some("r"));
        assert_eq!(parse(b"\0\x01\0\0\0\0\xff\xff\xff\xff"), None);
        assert_eq!(parse(b"\xff\xff\0\0\0\0\xff\xff\xff\xff"), None);
    }

    #[test]
    fn assignment_round_trips() {
        let all = vec![("t".into(), vec![PartitionIndex(0), PartitionIndex(2)])];
        let bytes = write_assignment(&all, &Bytes::from_static(b"\0\x01"));
        assert_eq!(bytes.get(..2), Some(&b"\0\x01"[..]));
        let expected = ConsumerAssignment { partitions: all, has_user_data: false };
        assert_eq!(parse_assignment(&bytes), Some(expected));
    }
}
