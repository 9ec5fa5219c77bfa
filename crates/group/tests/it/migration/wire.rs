//! Subscriptions and assignments as kafka-clients encode them in classic requests.

use bytes::{BufMut, Bytes, BytesMut};
use ottla_codec::Reader;

use super::{OwnedPartitions, TOPIC};

/// Encodes a version 1 subscription with the member's owned partitions.
pub(super) fn encode_subscription(owned: &OwnedPartitions) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(1);
    bytes.put_i32(1);
    put_topic(&mut bytes);
    bytes.put_i32(-1);
    put_partitions(&mut bytes, owned);
    bytes.freeze()
}

pub(super) fn encode_assignment(share: &OwnedPartitions) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(1);
    put_partitions(&mut bytes, share);
    bytes.put_i32(-1);
    bytes.freeze()
}

fn put_topic(bytes: &mut BytesMut) {
    bytes.put_i16(i16::try_from(TOPIC.len()).unwrap());
    bytes.put_slice(TOPIC.as_bytes());
}

fn put_partitions(bytes: &mut BytesMut, partitions: &OwnedPartitions) {
    bytes.put_i32(1);
    put_topic(bytes);
    bytes.put_i32(i32::try_from(partitions.len()).unwrap());
    for index in partitions {
        bytes.put_u32(*index);
    }
}

/// The partitions that a member's metadata reports as owned.
pub(super) fn decode_owned_partitions(metadata: &Bytes) -> OwnedPartitions {
    let mut reader = Reader::new(metadata.clone());
    reader.i16("version").unwrap();
    assert_eq!(reader.i32("topics").unwrap(), 1);
    reader.string("topic").unwrap();
    reader.i32("user data").unwrap();
    read_partitions(&mut reader)
}

pub(super) fn decode_assignment(assignment: &Bytes) -> OwnedPartitions {
    if assignment.is_empty() {
        return OwnedPartitions::new();
    }
    let mut reader = Reader::new(assignment.clone());
    reader.i16("version").unwrap();
    read_partitions(&mut reader)
}

fn read_partitions(reader: &mut Reader) -> OwnedPartitions {
    let mut all = OwnedPartitions::new();
    for _ in 0..reader.i32("topics").unwrap() {
        assert_eq!(&*reader.string("topic").unwrap(), TOPIC);
        for _ in 0..reader.i32("partitions").unwrap() {
            all.insert(u32::try_from(reader.i32("partition").unwrap()).unwrap());
        }
    }
    all
}
