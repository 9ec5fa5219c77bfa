//! Range assignment for the leader of a classic group, and the encoding of subscriptions and assignments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_codec::{Message, Reader, Sink, Str, Writer};
use ottla_protocol::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, consumer_protocol_assignment,
    consumer_protocol_subscription, sync_group_request::SyncGroupRequestAssignment,
};
use ottla_types::PartitionIndex;

use super::member::Partitions;

/// The partitions assigned to one member, by topic.
pub(super) type MemberAssignment = BTreeMap<String, Vec<PartitionIndex>>;

/// Kafka's `RangeAssignor` without rack awareness. The subscribers of each topic, sorted by key, get contiguous ranges
/// of partitions; if the partitions do not divide evenly, the first members get one more.
pub(super) fn range_assign<K: Clone + Ord>(
    members: &BTreeMap<K, BTreeSet<String>>,
    partitions: &BTreeMap<String, u32>,
) -> BTreeMap<K, MemberAssignment> {
    let mut assignments: BTreeMap<K, MemberAssignment> =
        members.keys().map(|member| (member.clone(), MemberAssignment::new())).collect();
    for (topic, count) in partitions {
        let subscribers: Vec<&K> = members
            .iter()
            .filter_map(|(member, topics)| topics.contains(topic).then_some(member))
            .collect();
        let Ok(subscriber_count) = u32::try_from(subscribers.len()) else { continue };
        let mut next = 0;
        for (subscriber, index) in subscribers.into_iter().zip(0_u32..) {
            let extra = u32::from(index < count % subscriber_count);
            let end = next + count / subscriber_count + extra;
            if next < end {
                let range = (next..end).map(PartitionIndex).collect();
                assignments.entry(subscriber.clone()).or_default().insert(topic.clone(), range);
            }
            next = end;
        }
    }
    assignments
}

pub(super) fn encode_assignment(
    member: &str,
    topics: MemberAssignment,
) -> SyncGroupRequestAssignment {
    let assigned = topics.into_iter().map(|(topic, partitions)| {
        consumer_protocol_assignment::TopicPartition {
            topic: Str::from(topic.as_str()),
            partitions: partitions.into_iter().map(PartitionIndex::to_wire).collect(),
        }
    });
    let assignment = ConsumerProtocolAssignment {
        assigned_partitions: assigned.collect(),
        ..ConsumerProtocolAssignment::default()
    };
    SyncGroupRequestAssignment {
        member_id: Str::from(member),
        assignment: encode_versioned(&assignment, ASSIGNMENT_VERSION),
    }
}

/// The subscription that a member sends when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Subscription {
    pub(super) topics: BTreeSet<String>,
    /// The partitions that the member still owns; `generation` is the generation that assigned them.
    pub(super) owned: Partitions,
    pub(super) generation: i32,
}

impl Subscription {
    pub(super) fn decode(blob: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(blob.clone());
        let version = reader.i16("version").ok()?;
        let version = version.min(ConsumerProtocolSubscription::VERSIONS.1);
        let decoded = ConsumerProtocolSubscription::decode(&mut reader, version).ok()?;
        let owned = decoded.owned_partitions.iter().flat_map(|it| {
            let all = it.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
            all.map(|index| (it.topic.as_str().to_owned(), index))
        });
        let topics = decoded.topics.iter().map(|topic| topic.as_str().to_owned()).collect();
        Some(Self { topics, owned: owned.collect(), generation: decoded.generation_id })
    }

    pub(super) fn encode(&self) -> Bytes {
        let owned = group_by_topic(&self.owned).into_iter().map(|(topic, all)| {
            consumer_protocol_subscription::TopicPartition {
                topic: Str::from(topic.as_str()),
                partitions: all.into_iter().map(PartitionIndex::to_wire).collect(),
            }
        });
        let subscription = ConsumerProtocolSubscription {
            topics: self.topics.iter().map(|topic| Str::from(topic.as_str())).collect(),
            owned_partitions: owned.collect(),
            generation_id: self.generation,
            ..ConsumerProtocolSubscription::default()
        };
        encode_versioned(&subscription, SUBSCRIPTION_VERSION)
    }
}

pub(super) fn group_by_topic(partitions: &Partitions) -> MemberAssignment {
    let mut assignment = MemberAssignment::new();
    partitions
        .iter()
        .for_each(|(topic, index)| assignment.entry(topic.clone()).or_default().push(*index));
    assignment
}

pub(super) fn flatten_assignment(assignment: MemberAssignment) -> Partitions {
    assignment
        .into_iter()
        .flat_map(|(topic, all)| all.into_iter().map(move |index| (topic.clone(), index)))
        .collect()
}

/// Encodes a subscription or an assignment, prefixed with its 16-bit version.
fn encode_versioned<M: Message>(message: &M, version: i16) -> Bytes {
    let mut writer = Writer::default();
    writer.put_i16(version);
    // This cannot fail, because names and numbers are within the limits of the format.
    match message.encode(version, &mut writer) {
        Ok(()) => writer.into_bytes(),
        Err(_) => Bytes::new(),
    }
}

const SUBSCRIPTION_VERSION: i16 = 2;
const ASSIGNMENT_VERSION: i16 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(members: &[(&str, &[&str])], partitions: &[(&str, u32)]) -> Vec<String> {
        let members = members.iter().map(|(member, topics)| {
            ((*member).to_owned(), topics.iter().map(|topic| (*topic).to_owned()).collect())
        });
        let partitions = partitions.iter().map(|(topic, count)| ((*topic).to_owned(), *count));
        let assignments = range_assign(&members.collect(), &partitions.collect());
        let describe = |(member, topics): (String, MemberAssignment)| {
            let topics = topics.iter().map(|(topic, range)| {
                let range: Vec<String> = range.iter().map(ToString::to_string).collect();
                format!(" {topic}:{}", range.join(","))
            });
            format!("{member}{}", topics.collect::<String>())
        };
        assignments.into_iter().map(describe).collect()
    }

    #[test]
    fn range_assignment_matches_kafka() {
        // From Kafka's RangeAssignorTest: two consumers, and two topics with three partitions each.
        assert_eq!(
            assign(&[("b", &["s", "t"]), ("a", &["s", "t"])], &[("s", 3), ("t", 3)]),
            ["a s:0,1 t:0,1", "b s:2 t:2"]
        );
        // A topic is assigned only to its subscribers.
        assert_eq!(
            assign(&[("a", &["s"]), ("b", &["s", "t"]), ("c", &["s"])], &[("s", 3), ("t", 2)]),
            ["a s:0", "b s:1 t:0,1", "c s:2"]
        );
        // More members than partitions, and a topic without partitions.
        assert_eq!(
            assign(&[("a", &["s"]), ("b", &["s", "t"])], &[("s", 1), ("t", 0)]),
            ["a s:0", "b"]
        );
    }

    #[test]
    fn subscription_round_trips() {
        let topics = ["b", "a"].map(str::to_owned).into();
        let subscription = Subscription {
            topics,
            owned: [("a".to_owned(), PartitionIndex(3))].into(),
            generation: 4,
        };
        assert_eq!(&subscription.encode()[..8], [0, 2, 0, 0, 0, 2, 0, 1]);
        assert_eq!(Subscription::decode(&subscription.encode()), Some(subscription));
        assert_eq!(Subscription::decode(&Bytes::from_static(b"\0")), None);
    }
}
