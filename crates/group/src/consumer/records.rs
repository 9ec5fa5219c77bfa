//! Consumer group records: ids 3 to 8 and 16, in the format of Kafka 4.3.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{DecodeError, Message, Reader, Str};
use ottla_types::{PartitionIndex, TopicId};

use super::member::{
    AssignedPartitions, ClassicMetadata, CurrentAssignment, MemberState, Partitions, Subscription,
};
use super::partitions::{PartitionMap, PartitionSet};
use super::{Change, ResolvedRegex};
use crate::api::Record;
use crate::generated::consumer_group_current_member_assignment_value::TopicPartitions;
use crate::generated::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol,
};
use crate::generated::consumer_group_target_assignment_member_value::TopicPartition;
use crate::generated::{
    ConsumerGroupCurrentMemberAssignmentKey, ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataKey, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataKey,
    ConsumerGroupMetadataValue, ConsumerGroupPartitionMetadataKey,
    ConsumerGroupPartitionMetadataValue, ConsumerGroupRegularExpressionKey,
    ConsumerGroupRegularExpressionValue, ConsumerGroupTargetAssignmentMemberKey,
    ConsumerGroupTargetAssignmentMemberValue, ConsumerGroupTargetAssignmentMetadataKey,
    ConsumerGroupTargetAssignmentMetadataValue,
};
use crate::records::{encode_versioned, read_versioned, to_wire_str};
use crate::types::{Epoch, GroupId, InstanceId, MemberId, Topic};

const METADATA: i16 = 3;
const PARTITION_METADATA: i16 = 4;
const MEMBER: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const REGEX: i16 = 16;

pub(crate) fn is_consumer_record(id: i16) -> bool {
    matches!(id, METADATA..=CURRENT | REGEX)
}

pub(crate) fn write(group: &GroupId, change: &Change) -> Record {
    let group_id = to_wire_str(group);
    let (key, value) = match change {
        Change::Epoch(epoch, hash) => {
            let value = ConsumerGroupMetadataValue { epoch: epoch.0, metadata_hash: *hash };
            (
                encode_versioned(METADATA, &ConsumerGroupMetadataKey { group_id }),
                Some(encode_versioned(0, &value)),
            )
        }
        Change::GroupTombstone => {
            (encode_versioned(METADATA, &ConsumerGroupMetadataKey { group_id }), None)
        }
        Change::LegacyMetadata(_) => (
            encode_versioned(PARTITION_METADATA, &ConsumerGroupPartitionMetadataKey { group_id }),
            None,
        ),
        Change::Subscription(member, subscription) => {
            let key = ConsumerGroupMemberMetadataKey { group_id, member_id: to_wire_str(member) };
            let value =
                subscription.as_ref().map(|value| encode_versioned(0, &write_member(value)));
            (encode_versioned(MEMBER, &key), value)
        }
        Change::TargetEpoch(epoch_and_timestamp) => {
            let key = ConsumerGroupTargetAssignmentMetadataKey { group_id };
            let value =
                epoch_and_timestamp.map(|(epoch, at)| ConsumerGroupTargetAssignmentMetadataValue {
                    assignment_epoch: epoch.0,
                    assignment_timestamp: at,
                });
            (encode_versioned(TARGET_EPOCH, &key), value.map(|value| encode_versioned(0, &value)))
        }
        Change::Target(member, target) => {
            let key =
                ConsumerGroupTargetAssignmentMemberKey { group_id, member_id: to_wire_str(member) };
            let value = target.as_ref().map(|target| ConsumerGroupTargetAssignmentMemberValue {
                topic_partitions: target
                    .iter()
                    .map(|(topic, partitions)| write_target(topic, partitions))
                    .collect(),
            });
            (encode_versioned(TARGET, &key), value.map(|value| encode_versioned(0, &value)))
        }
        Change::Current(member, current) => {
            let key = ConsumerGroupCurrentMemberAssignmentKey {
                group_id,
                member_id: to_wire_str(member),
            };
            let value =
                current.as_ref().map(|value| encode_versioned(0, &write_current_assignment(value)));
            (encode_versioned(CURRENT, &key), value)
        }
        Change::Regex(regex, resolved) => {
            let regular_expression = Str::from(&**regex);
            let key = ConsumerGroupRegularExpressionKey { group_id, regular_expression };
            let value = resolved.as_ref().map(|resolved| ConsumerGroupRegularExpressionValue {
                topics: resolved.topics.iter().map(|topic| to_wire_str(topic)).collect(),
                version: resolved.version,
                timestamp: resolved.timestamp,
            });
            (encode_versioned(REGEX, &key), value.map(|value| encode_versioned(0, &value)))
        }
    };

    Record { key, value }
}

/// Re-encodes the null `ClassicMemberMetadata` that ends a member record, so that Ottla 0.1.1 can read it too.
///
/// Kafka ignores the tag's size and expects a varint 0. Ottla 0.1.1 expects one negative byte, and ignores the bytes
/// after the message. The two-byte varint `80 00` with a tag size of 1 satisfies both.
pub(crate) fn pad_null_marker(value: &[u8]) -> Bytes {
    let rest = value.strip_suffix(&[0]).expect("the record must end with a null marker");
    [rest, &[0x80, 0]].concat().into()
}

fn write_member(subscription: &Subscription) -> ConsumerGroupMemberMetadataValue {
    let Subscription { instance, rack, client_id, client_host, topics, regex, assignor, .. } =
        subscription;
    let classic = subscription.classic.as_ref().map(|classic| ClassicMemberMetadata {
        session_timeout_ms: classic.session_timeout_ms,
        supported_protocols: classic
            .protocols
            .iter()
            .map(|(name, metadata)| ClassicProtocol {
                name: to_wire_str(name),
                metadata: metadata.clone(),
            })
            .collect(),
    });
    ConsumerGroupMemberMetadataValue {
        instance_id: instance.as_deref().map(to_wire_str),
        rack_id: rack.as_deref().map(to_wire_str),
        client_id: to_wire_str(client_id),
        client_host: to_wire_str(client_host),
        subscribed_topic_names: topics.iter().map(|topic| to_wire_str(topic)).collect(),
        subscribed_topic_regex: regex.as_deref().map(to_wire_str),
        rebalance_timeout_ms: subscription.rebalance_timeout_ms,
        server_assignor: assignor.as_deref().map(to_wire_str),
        classic_member_metadata: classic,
    }
}

fn write_target(topic: &TopicId, partitions: &PartitionSet) -> TopicPartition {
    let partitions = partitions.iter().map(|index| index.to_wire()).collect();
    TopicPartition { topic_id: topic.0, partitions }
}

fn write_current_assignment(
    current: &CurrentAssignment,
) -> ConsumerGroupCurrentMemberAssignmentValue {
    let held = |held: &AssignedPartitions| {
        let topic = |(topic, partitions): (&TopicId, &PartitionMap<Epoch>)| TopicPartitions {
            topic_id: topic.0,
            partitions: partitions.keys().map(|index| index.to_wire()).collect(),
            assignment_epochs: Some(partitions.iter().map(|(_, epoch)| epoch.0).collect()),
        };
        held.iter().map(topic).collect()
    };
    ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch.0,
        previous_member_epoch: current.previous_epoch.0,
        state: current.state.to_wire(),
        assigned_partitions: held(&current.assigned),
        partitions_pending_revocation: held(&current.revoking),
    }
}

/// Decodes a record whose id satisfies [`is_consumer_record`]. The reader must be positioned after the id.
///
/// # Errors
/// Fails if the record is corrupt or has an unknown version.
pub(crate) fn read(
    id: i16,
    reader: &mut Reader,
    value: Option<&Bytes>,
) -> Result<(GroupId, Change), DecodeError> {
    Ok(match id {
        PARTITION_METADATA => {
            let key = ConsumerGroupPartitionMetadataKey::decode(reader, 0)?;
            // The value is unused, and is decoded only to detect corruption.
            value.map(read_versioned::<ConsumerGroupPartitionMetadataValue>).transpose()?;
            (to_group_id(&key.group_id), Change::LegacyMetadata(value.is_some()))
        }
        MEMBER => {
            let key = ConsumerGroupMemberMetadataKey::decode(reader, 0)?;
            let value =
                value.map(read_versioned::<ConsumerGroupMemberMetadataValue>).transpose()?;
            let change = Change::Subscription(to_member_id(&key.member_id), value.map(read_member));
            (to_group_id(&key.group_id), change)
        }
        TARGET_EPOCH => {
            let key = ConsumerGroupTargetAssignmentMetadataKey::decode(reader, 0)?;
            let value = value
                .map(read_versioned::<ConsumerGroupTargetAssignmentMetadataValue>)
                .transpose()?;
            let epoch_and_timestamp =
                value.map(|value| (Epoch(value.assignment_epoch), value.assignment_timestamp));
            (to_group_id(&key.group_id), Change::TargetEpoch(epoch_and_timestamp))
        }
        TARGET => {
            let key = ConsumerGroupTargetAssignmentMemberKey::decode(reader, 0)?;
            let value = value
                .map(read_versioned::<ConsumerGroupTargetAssignmentMemberValue>)
                .transpose()?;
            let change = Change::Target(to_member_id(&key.member_id), value.map(read_target));
            (to_group_id(&key.group_id), change)
        }
        CURRENT => {
            let key = ConsumerGroupCurrentMemberAssignmentKey::decode(reader, 0)?;
            let value = value
                .map(read_versioned::<ConsumerGroupCurrentMemberAssignmentValue>)
                .transpose()?;
            let change =
                Change::Current(to_member_id(&key.member_id), value.map(read_current_assignment));
            (to_group_id(&key.group_id), change)
        }
        REGEX => {
            let key = ConsumerGroupRegularExpressionKey::decode(reader, 0)?;
            let value =
                value.map(read_versioned::<ConsumerGroupRegularExpressionValue>).transpose()?;
            let resolved = value.map(|value| ResolvedRegex {
                topics: value.topics.iter().map(|topic| Topic::from(&**topic)).collect(),
                version: value.version,
                timestamp: value.timestamp,
            });
            (
                to_group_id(&key.group_id),
                Change::Regex(Arc::from(&*key.regular_expression), resolved),
            )
        }
        // `METADATA`, the only other id of a consumer record.
        _ => {
            let key = ConsumerGroupMetadataKey::decode(reader, 0)?;
            let value = value.map(read_versioned::<ConsumerGroupMetadataValue>).transpose()?;
            let change = value.map_or(Change::GroupTombstone, |value| {
                Change::Epoch(Epoch(value.epoch), value.metadata_hash)
            });
            (to_group_id(&key.group_id), change)
        }
    })
}

fn to_group_id(name: &str) -> GroupId {
    GroupId::from(name)
}

fn to_member_id(name: &str) -> MemberId {
    MemberId::from(name)
}

fn read_member(value: ConsumerGroupMemberMetadataValue) -> Subscription {
    let to_string = |text: Str| text.to_string();
    // A classic member has at least one protocol. Ottla 0.1.1 and earlier omit the tag of other members, and an omitted
    // tag decodes as an empty struct.
    let classic = value.classic_member_metadata.filter(|it| !it.supported_protocols.is_empty());
    let classic = classic.map(|classic| ClassicMetadata {
        session_timeout_ms: classic.session_timeout_ms,
        protocols: classic
            .supported_protocols
            .iter()
            .map(|protocol| (protocol.name.to_string(), Bytes::copy_from_slice(&protocol.metadata)))
            .collect(),
    });
    Subscription {
        instance: value.instance_id.as_deref().map(InstanceId::from),
        rack: value.rack_id.map(to_string),
        client_id: to_string(value.client_id),
        client_host: to_string(value.client_host),
        topics: value.subscribed_topic_names.iter().map(|topic| Topic::from(&**topic)).collect(),
        regex: value.subscribed_topic_regex.as_deref().map(Arc::from),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        assignor: value.server_assignor.map(to_string),
        classic,
    }
}

fn read_target(value: ConsumerGroupTargetAssignmentMemberValue) -> Partitions {
    let mut target = Partitions::new();
    for topic in value.topic_partitions {
        let partitions: PartitionSet =
            topic.partitions.into_iter().filter_map(PartitionIndex::from_wire).collect();
        if !partitions.is_empty() {
            target.entry(TopicId(topic.topic_id)).or_default().extend(partitions.iter());
        }
    }
    target
}

fn read_current_assignment(value: ConsumerGroupCurrentMemberAssignmentValue) -> CurrentAssignment {
    // Records written before Kafka 4.2 do not contain per-partition assignment epochs.
    let default = Epoch(value.member_epoch.max(0));
    let held = |topics: Vec<TopicPartitions>| {
        let mut held = AssignedPartitions::new();
        for topic in topics {
            let epochs = topic.assignment_epochs.unwrap_or_default();
            let has_all_epochs = epochs.len() == topic.partitions.len();
            for (at, raw) in topic.partitions.iter().enumerate() {
                let Some(index) = PartitionIndex::from_wire(*raw) else { continue };
                let stored_epoch = if has_all_epochs { epochs.get(at) } else { None };
                let since = stored_epoch.map_or(default, |epoch| Epoch(*epoch));
                held.entry(TopicId(topic.topic_id)).or_default().insert(index, since);
            }
        }
        held
    };

    CurrentAssignment {
        epoch: Epoch(value.member_epoch),
        previous_epoch: Epoch(value.previous_member_epoch),
        state: MemberState::from_wire(value.state),
        assigned: held(value.assigned_partitions),
        revoking: held(value.partitions_pending_revocation),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_of_a_null_classic_member_is_read() {
        let member = ConsumerGroupMemberMetadataValue {
            classic_member_metadata: None,
            ..Default::default()
        };
        let kafka = encode_versioned(0, &member);
        let fields = kafka.strip_suffix(&[1, 0, 1, 0]).unwrap();
        for value in [pad_null_marker(&kafka), [fields, &[0]].concat().into(), kafka.clone()] {
            assert!(read_member(read_versioned(&value).unwrap()).classic.is_none(), "{value:?}");
        }
    }
}
