//! Kafka's six share group record types.

use bytes::Bytes;
use ottla_codec::{DecodeError, Reader};

use super::Change;
use crate::api::Record;
use crate::records::{decode_copied_value, encode_key, encode_value};
use crate::types::{GroupId, MemberId};

pub(crate) const MEMBER: i16 = 10;
const METADATA: i16 = 11;
const TARGET_EPOCH: i16 = 12;
const TARGET: i16 = 13;
const CURRENT: i16 = 14;
pub(crate) const PARTITIONS: i16 = 15;

pub(super) fn write(group: &GroupId, change: &Change) -> Record {
    let (id, member, value) = match change {
        Change::Metadata(new) => (METADATA, None, new.as_ref().map(encode_value)),
        Change::TargetEpoch(new) => (TARGET_EPOCH, None, new.as_ref().map(encode_value)),
        Change::Partitions(new) => (PARTITIONS, None, new.as_ref().map(encode_value)),
        Change::Member(member, new) => (MEMBER, Some(member), new.as_ref().map(encode_value)),
        Change::Target(member, new) => (TARGET, Some(member), new.as_ref().map(encode_value)),
        Change::Current(member, new) => (CURRENT, Some(member), new.as_ref().map(encode_value)),
    };
    Record { key: encode_key(id, group, member), value }
}

/// Decodes a record whose id is between [`MEMBER`] and [`PARTITIONS`]. `key` must be positioned after the id.
pub(crate) fn read(
    id: i16,
    key: &mut Reader,
    value: Option<&Bytes>,
) -> Result<(GroupId, Change), DecodeError> {
    let group = GroupId::from(&*key.string("group")?);
    let mut member = || key.string("member").map(|member| MemberId::from(&*member));
    let change = match id {
        METADATA => Change::Metadata(decode_copied_value(value)?),
        TARGET_EPOCH => Change::TargetEpoch(decode_copied_value(value)?),
        MEMBER => Change::Member(member()?, decode_copied_value(value)?),
        TARGET => Change::Target(member()?, decode_copied_value(value)?),
        CURRENT => Change::Current(member()?, decode_copied_value(value)?),
        _ => Change::Partitions(decode_copied_value(value)?),
    };
    Ok((group, change))
}
