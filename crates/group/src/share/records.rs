//! Kafka's six records of a share group.

use bytes::Bytes;
use ottla_codec::{DecodeError, Message, Reader};

use super::Change;
use crate::api::Record;
use crate::generated::{ShareGroupMemberMetadataKey, ShareGroupMetadataKey};
use crate::names::{GroupId, MemberId};
use crate::records::{read_versioned, text, versioned};

pub(crate) const MEMBER: i16 = 10;
const METADATA: i16 = 11;
const TARGET_EPOCH: i16 = 12;
const TARGET: i16 = 13;
const CURRENT: i16 = 14;
pub(crate) const PARTITIONS: i16 = 15;

pub(super) fn write(group: &GroupId, change: &Change) -> Record {
    fn value(value: Option<&impl Message>) -> Option<Bytes> {
        value.map(|value| versioned(0, value))
    }
    let (id, member, value) = match change {
        Change::Metadata(new) => (METADATA, None, value(new.as_ref())),
        Change::TargetEpoch(new) => (TARGET_EPOCH, None, value(new.as_ref())),
        Change::Partitions(new) => (PARTITIONS, None, value(new.as_ref())),
        Change::Member(member, new) => (MEMBER, Some(member), value(new.as_ref())),
        Change::Target(member, new) => (TARGET, Some(member), value(new.as_ref())),
        Change::Current(member, new) => (CURRENT, Some(member), value(new.as_ref())),
    };
    // The keys have only two sets of fields.
    let group_id = text(group);
    let key = match member {
        Some(member) => {
            versioned(id, &ShareGroupMemberMetadataKey { group_id, member_id: text(member) })
        }
        None => versioned(id, &ShareGroupMetadataKey { group_id }),
    };
    Record { key, value }
}

/// Reads a record whose id is from [`MEMBER`] to [`PARTITIONS`]; `key` is after the id.
pub(crate) fn read(
    id: i16,
    key: &mut Reader,
    value: Option<&Bytes>,
) -> Result<(GroupId, Change), DecodeError> {
    // Copied, so that the value's texts do not keep all that was read with it.
    fn own<M: Message>(value: Option<&Bytes>) -> Result<Option<M>, DecodeError> {
        value.map(|value| read_versioned(&Bytes::copy_from_slice(value))).transpose()
    }
    let group = GroupId::from(&*key.string("group")?);
    let mut member = || key.string("member").map(|member| MemberId::from(&*member));
    let change = match id {
        METADATA => Change::Metadata(own(value)?),
        TARGET_EPOCH => Change::TargetEpoch(own(value)?),
        MEMBER => Change::Member(member()?, own(value)?),
        TARGET => Change::Target(member()?, own(value)?),
        CURRENT => Change::Current(member()?, own(value)?),
        _ => Change::Partitions(own(value)?),
    };
    Ok((group, change))
}

impl Change {
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(
            self,
            Self::Metadata(None)
                | Self::TargetEpoch(None)
                | Self::Partitions(None)
                | Self::Member(_, None)
                | Self::Target(_, None)
                | Self::Current(_, None)
        )
    }
}
