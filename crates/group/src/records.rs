//! Encodes and decodes `__consumer_offsets` records. They are listed in `docs/formats/group.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{DecodeError, Message, Reader, Str, encode_with_prefix};
use ottla_coordinator::SkipReason;
use ottla_types::{Generation, LeaderEpoch, PartitionIndex, Timestamp, TopicId, WallTime};

use crate::api::{CommittedOffset, OffsetValue, Record};
use crate::classic::{ClassicGroup, Member, RestoredMember};
use crate::consumer::{Change, records as consumer};
use crate::generated::{
    GroupMetadataKey, GroupMetadataValue, LegacyOffsetCommitKey, LegacyOffsetCommitValue,
    OffsetCommitKey, OffsetCommitValue, ShareGroupMemberMetadataKey, ShareGroupMetadataKey,
    group_metadata_value::MemberMetadata,
};
use crate::types::{GroupId, InstanceId, MemberId, ProtocolName, ProtocolType, Topic};
use crate::{share, streams};

/// Record type ids, stored in the first two bytes of a key. Ids 0 and 1 are both offset commits, because this field was
/// originally the key's version.
const LEGACY_OFFSET_COMMIT: i16 = 0;
const OFFSET_COMMIT: i16 = 1;
const GROUP_METADATA: i16 = 2;

/// Value versions that Kafka writes at metadata level 30 (4.3-IV0).
const GROUP_METADATA_VERSION: i16 = 3;
const OFFSET_COMMIT_VERSION: i16 = 4;
/// The only version with a field for the expiry time.
const OFFSET_COMMIT_EXPIRING_VERSION: i16 = 1;

/// The metadata record of a classic group. `assignments` is passed separately because a new assignment is written
/// before it is applied to the members.
pub(crate) fn group_metadata(
    group: &ClassicGroup,
    assignments: &BTreeMap<MemberId, Bytes>,
) -> Record {
    let member = |member: &Member| MemberMetadata {
        member_id: to_wire_str(&member.id),
        group_instance_id: member.instance.as_ref().map(|id| to_wire_str(id)),
        client_id: to_wire_str(&member.client_id),
        client_host: to_wire_str(&member.client_host),
        rebalance_timeout: to_wire_millis(member.rebalance_timeout),
        session_timeout: to_wire_millis(member.session_timeout),
        subscription: member.metadata(group.protocol_name.as_ref()),
        assignment: assignments.get(&member.id).cloned().unwrap_or_default(),
    };
    let value = GroupMetadataValue {
        protocol_type: group.protocol_type.as_deref().map(to_wire_str).unwrap_or_default(),
        generation: group.generation.to_wire(),
        protocol: group.protocol_name.as_deref().map(to_wire_str),
        leader: group.leader.as_deref().map(to_wire_str),
        current_state_timestamp: group.state_since.map_or(-1, WallTime::as_millis),
        members: group.members().map(member).collect(),
    };
    let value = Some(encode_versioned(GROUP_METADATA_VERSION, &value));
    Record { key: group_key(&group.id), value }
}

/// The group metadata record of a new group. It always describes an empty group, even if members are already joining.
pub(crate) fn empty_group_metadata(group: &ClassicGroup) -> Record {
    let since = group.state_since.map_or(-1, WallTime::as_millis);
    let value = GroupMetadataValue {
        current_state_timestamp: since,
        protocol: None,
        leader: None,
        ..GroupMetadataValue::default()
    };
    let value = Some(encode_versioned(GROUP_METADATA_VERSION, &value));
    Record { key: group_key(&group.id), value }
}

pub(crate) fn group_tombstone(group: &GroupId) -> Record {
    Record { key: group_key(group), value: None }
}

pub(crate) fn offset_commit(
    group: &GroupId,
    topic: &Topic,
    partition: PartitionIndex,
    value: &OffsetValue,
) -> Record {
    let message = OffsetCommitValue {
        offset: value.offset.0,
        leader_epoch: LeaderEpoch::option_to_wire(value.leader_epoch),
        metadata: to_wire_str(&value.metadata),
        commit_timestamp: value.committed_at.0,
        expire_timestamp: value.expires_at.unwrap_or_default().0,
        topic_id: value.topic_id.0,
    };
    let version = match value.expires_at {
        Some(_) => OFFSET_COMMIT_EXPIRING_VERSION,
        None => OFFSET_COMMIT_VERSION,
    };
    let key = offset_key(group, topic, partition);
    Record { key, value: Some(encode_versioned(version, &message)) }
}

pub(crate) fn offset_tombstone(
    group: &GroupId,
    topic: &Topic,
    partition: PartitionIndex,
) -> Record {
    Record { key: offset_key(group, topic, partition), value: None }
}

fn group_key(group: &GroupId) -> Bytes {
    encode_versioned(GROUP_METADATA, &GroupMetadataKey { group: to_wire_str(group) })
}

fn offset_key(group: &GroupId, topic: &Topic, partition: PartitionIndex) -> Bytes {
    let group = to_wire_str(group);
    let topic = to_wire_str(topic);
    let partition = partition.to_wire();
    encode_versioned(OFFSET_COMMIT, &OffsetCommitKey { group, topic, partition })
}

/// Encodes a message with a two-byte prefix. For a key, the prefix is the record id and the version is always 0; for a
/// value, the prefix is the version.
pub(crate) fn encode_versioned<M: Message>(prefix: i16, message: &M) -> Bytes {
    let version = if M::NAME.ends_with("Key") { 0 } else { prefix };
    encode_with_prefix(prefix, message, version).expect("strings must fit their length fields")
}

/// Encodes the key of any share or streams group record: the group id, optionally followed by a member id.
pub(crate) fn encode_key(id: i16, group: &GroupId, member: Option<&MemberId>) -> Bytes {
    let group_id = to_wire_str(group);
    match member.map(|member| to_wire_str(member)) {
        Some(member_id) => {
            encode_versioned(id, &ShareGroupMemberMetadataKey { group_id, member_id })
        }
        None => encode_versioned(id, &ShareGroupMetadataKey { group_id }),
    }
}

/// Encodes a value whose only version is 0.
pub(crate) fn encode_value(value: &impl Message) -> Bytes {
    encode_versioned(0, value)
}

/// Decodes a copy of the value, so that its strings do not keep the entire read buffer alive.
pub(crate) fn decode_copied_value<M: Message>(
    value: Option<&Bytes>,
) -> Result<Option<M>, DecodeError> {
    value.map(|value| read_versioned(&Bytes::copy_from_slice(value))).transpose()
}

/// Inserts a member's value, or removes it for a tombstone. Returns the previous value.
pub(crate) fn replace_member_value<V>(
    all: &mut BTreeMap<MemberId, V>,
    id: &MemberId,
    new: Option<V>,
) -> Option<V> {
    match new {
        Some(value) => all.insert(id.clone(), value),
        None => all.remove(id),
    }
}

pub(crate) fn to_wire_str(text: &str) -> Str {
    Str::from(text)
}

fn to_wire_millis(timeout: Duration) -> i32 {
    i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX)
}

#[derive(Debug)]
pub(crate) enum ReplayedRecord {
    /// An offset or its tombstone.
    Offset { group: GroupId, topic: Topic, partition: PartitionIndex, value: Option<OffsetValue> },
    /// A classic group.
    Group(Box<ClassicGroup>),
    /// The tombstone of a classic group.
    GroupTombstone(GroupId),
    /// A consumer group record.
    Consumer { group: GroupId, change: Change },
    /// A share group record.
    Share { group: GroupId, change: share::Change },
    /// A streams group record.
    Streams { group: GroupId, change: streams::Change },
}

/// Checks that a record of the coordinator's topic can be loaded.
///
/// # Errors
/// Returns the reason why a load would skip it.
pub fn check_record(key: Option<&Bytes>, value: Option<&Bytes>) -> Result<(), SkipReason> {
    read(key, value).map(drop)
}

/// Decodes a record.
pub(crate) fn read(
    key: Option<&Bytes>,
    value: Option<&Bytes>,
) -> Result<ReplayedRecord, SkipReason> {
    decode(key.ok_or_else(SkipReason::null_key)?, value).map_err(SkipReason::undecodable)?
}

/// The outer error means that the bytes are malformed; the inner one, that a well-formed record has to be skipped.
fn decode(
    key: &Bytes,
    value: Option<&Bytes>,
) -> Result<Result<ReplayedRecord, SkipReason>, DecodeError> {
    let mut reader = Reader::new(key.clone());
    let id = reader.i16("record id")?;

    let replayed = match id {
        LEGACY_OFFSET_COMMIT => {
            let key = LegacyOffsetCommitKey::decode(&mut reader, 0)?;
            let value = value.map(read_versioned::<LegacyOffsetCommitValue>).transpose()?;
            let value = value.map(|value| OffsetCommitValue {
                offset: value.offset,
                metadata: value.metadata,
                commit_timestamp: value.commit_timestamp,
                ..OffsetCommitValue::default()
            });
            read_offset(&key.group, &key.topic, key.partition, value)
        }
        OFFSET_COMMIT => {
            let key = OffsetCommitKey::decode(&mut reader, 0)?;
            let value = value.map(read_versioned::<OffsetCommitValue>).transpose()?;
            read_offset(&key.group, &key.topic, key.partition, value)
        }
        GROUP_METADATA => {
            let group = GroupId::from(&*GroupMetadataKey::decode(&mut reader, 0)?.group);
            Ok(match value.map(read_versioned::<GroupMetadataValue>).transpose()? {
                None => ReplayedRecord::GroupTombstone(group),
                Some(value) => ReplayedRecord::Group(Box::new(read_group(group, value))),
            })
        }
        id if consumer::is_consumer_record(id) => {
            let (group, change) = consumer::read(id, &mut reader, value)?;
            Ok(ReplayedRecord::Consumer { group, change })
        }
        share::records::MEMBER..=share::records::PARTITIONS => {
            let (group, change) = share::records::read(id, &mut reader, value)?;
            Ok(ReplayedRecord::Share { group, change })
        }
        streams::records::METADATA | streams::records::MEMBER..=streams::records::TOPOLOGY => {
            let (group, change) = streams::records::read(id, &mut reader, value)?;
            Ok(ReplayedRecord::Streams { group, change })
        }
        _ => Err(SkipReason::UnknownType(id)),
    };

    Ok(replayed)
}

pub(crate) fn read_versioned<M: Message>(value: &Bytes) -> Result<M, DecodeError> {
    // No memory budget: a record that was written must load, and the batch size already bounds it.
    let mut reader = Reader::with_budget(value.clone(), usize::MAX);
    let version = reader.i16("value version")?;
    M::decode(&mut reader, version)
}

fn read_offset(
    group: &str,
    topic: &str,
    partition: i32,
    value: Option<OffsetCommitValue>,
) -> Result<ReplayedRecord, SkipReason> {
    let expires = |value: &OffsetCommitValue| match value.expire_timestamp {
        -1 => None,
        at => Some(Timestamp(at)),
    };
    let value = value.map(|value| OffsetValue {
        offset: CommittedOffset(value.offset),
        leader_epoch: LeaderEpoch::from_wire(value.leader_epoch),
        metadata: Arc::from(&*value.metadata),
        committed_at: Timestamp(value.commit_timestamp),
        expires_at: expires(&value),
        topic_id: TopicId(value.topic_id),
    });
    Ok(ReplayedRecord::Offset {
        group: group.into(),
        topic: topic.into(),
        partition: PartitionIndex::from_wire(partition)
            .ok_or(SkipReason::Inapplicable("negative partition index"))?,
        value,
    })
}

fn read_group(id: GroupId, value: GroupMetadataValue) -> ClassicGroup {
    let since = match value.current_state_timestamp {
        -1 => None,
        at => Some(WallTime::from_millis(at)),
    };
    let mut group = ClassicGroup::from_record(id, since);
    group.generation = Generation::from_wire(value.generation).unwrap_or_default();

    let protocol_type = ProtocolType::from(&*value.protocol_type);
    let protocol = value.protocol.as_deref().map(ProtocolName::from);
    for member in value.members {
        if group.member(&member.member_id).is_none() {
            let mut member = read_member(member, protocol.as_ref());
            // Instance ids are unique in a valid record, but a corrupt record must not abort loading.
            member.instance = member.instance.filter(|id| !group.has_instance(id));
            group.add_member(member, &protocol_type);
        }
    }

    if group.members().len() > 0 {
        group.restore_as_stable();
    }

    group.protocol_type = (!protocol_type.is_empty()).then_some(protocol_type);
    group.protocol_name = protocol;

    // In a corrupt record the leader may not be a member; the first member is then the leader.
    let leader = value.leader.as_deref().filter(|leader| group.member(leader).is_some());
    if let Some(leader) = leader {
        group.leader = Some(leader.into());
    }

    group.update_subscribed_topics();
    group
}

fn read_member(member: MemberMetadata, protocol: Option<&ProtocolName>) -> Member {
    let timeout = |millis: i32| Duration::from_millis(u64::try_from(millis).unwrap_or(0));
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    let session_timeout = timeout(member.session_timeout);
    // Version 0 has no rebalance timeout.
    let rebalance_timeout = if member.rebalance_timeout == -1 {
        session_timeout
    } else {
        timeout(member.rebalance_timeout)
    };
    let protocols = protocol.map(|name| (name.clone(), copy(&member.subscription)));

    Member::from_record(RestoredMember {
        id: MemberId::from(&*member.member_id),
        instance: member.group_instance_id.as_deref().map(InstanceId::from),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        session_timeout,
        rebalance_timeout,
        protocols: protocols.into_iter().collect(),
        assignment: copy(&member.assignment),
    })
}
