//! The `range` and `roundrobin` assignors for the leader of a classic group, and the encoding of subscriptions and
//! assignments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_codec::{Message, Reader, Sink, Str, Writer, wire};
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

/// Kafka's `RoundRobinAssignor`. The partitions, sorted by topic, go to the members in turn, sorted by key; a member
/// that does not subscribe to the topic loses its turn.
pub(super) fn round_robin_assign<K: Clone + Ord>(
    members: &BTreeMap<K, BTreeSet<String>>,
    partitions: &BTreeMap<String, u32>,
) -> BTreeMap<K, MemberAssignment> {
    let mut assignments = vec![MemberAssignment::new(); members.len()];
    let mut next = 0;
    for (topic, count) in partitions {
        let subscribed = members.values().enumerate().filter(|(_, topics)| topics.contains(topic));
        let mut subscribers = Vec::from_iter(subscribed.map(|(position, _)| position));
        let passed = subscribers.partition_point(|position| *position < next);
        subscribers.rotate_left(passed);
        for (index, position) in (0..*count).zip(subscribers.into_iter().cycle()) {
            let Some(assignment) = assignments.get_mut(position) else { continue };
            assignment.entry(topic.clone()).or_default().push(PartitionIndex(index));
            next = position + 1;
        }
    }
    members.keys().cloned().zip(assignments).collect()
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
    pub(super) user_data: Option<Bytes>,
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
        Some(Self {
            topics,
            owned: owned.collect(),
            generation: decoded.generation_id,
            user_data: decoded.user_data,
        })
    }

    /// Takes `owned` and `generation` from the user data of the `sticky` assignor, whose members own nothing when they
    /// join. As in Kafka, unreadable user data counts as no previous assignment.
    pub(super) fn apply_sticky_user_data(&mut self) {
        let mut reader = Reader::new(self.user_data.clone().unwrap_or_default());
        let topics: Result<Vec<(Str, Vec<i32>)>, _> =
            wire::array(&mut reader, "previous_assignment", false, 6, |r| {
                let topic = r.string("topic")?;
                Ok((topic, wire::array(r, "partitions", false, 4, |r| r.i32("partitions"))?))
            });
        let owned = topics.unwrap_or_default().into_iter().flat_map(|(topic, all)| {
            let all = all.into_iter().filter_map(PartitionIndex::from_wire);
            all.map(move |index| (topic.as_str().to_owned(), index))
        });
        self.owned = owned.collect();
        // Version 0 has no generation.
        self.generation = reader.i32("generation").unwrap_or(-1);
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
            user_data: self.user_data.clone(),
            ..ConsumerProtocolSubscription::default()
        };
        encode_versioned(&subscription, SUBSCRIPTION_VERSION)
    }
}

/// Encodes an assignment as version 1 of the user data of Kafka's `StickyAssignor`.
pub(super) fn encode_sticky_user_data(assigned: &Partitions, generation: i32) -> Option<Bytes> {
    let mut writer = Writer::default();
    let topics = Vec::from_iter(group_by_topic(assigned));
    wire::put_array(&mut writer, "previous_assignment", false, &topics, |writer, (topic, all)| {
        wire::put_string(writer, "topic", false, &Str::from(topic.as_str()))?;
        let all = Vec::from_iter(all.iter().copied().map(PartitionIndex::to_wire));
        wire::put_i32s(writer, "partitions", false, &all)
    })
    .ok()?;
    writer.put_i32(generation);
    Some(writer.into_bytes())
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

    type Members<'a> = &'a [(&'a str, &'a [&'a str])];
    type Assignor = fn(
        &BTreeMap<String, BTreeSet<String>>,
        &BTreeMap<String, u32>,
    ) -> BTreeMap<String, MemberAssignment>;

    fn assign(members: Members<'_>, partitions: &[(&str, u32)]) -> Vec<String> {
        assign_with(range_assign, members, partitions)
    }

    fn assign_with(
        assignor: Assignor,
        members: Members<'_>,
        partitions: &[(&str, u32)],
    ) -> Vec<String> {
        let members = members.iter().map(|(member, topics)| {
            ((*member).to_owned(), topics.iter().map(|topic| (*topic).to_owned()).collect())
        });
        let partitions = partitions.iter().map(|(topic, count)| ((*topic).to_owned(), *count));
        let assignments = assignor(&members.collect(), &partitions.collect());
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
    fn round_robin_assignment_matches_kafka() {
        let assign = |members, partitions| assign_with(round_robin_assign, members, partitions);
        // The two examples in the documentation of Kafka's RoundRobinAssignor.
        assert_eq!(
            assign(&[("b", &["s", "t"]), ("a", &["s", "t"])], &[("s", 3), ("t", 3)]),
            ["a s:0,2 t:1", "b s:1 t:0,2"]
        );
        assert_eq!(
            assign(
                &[("a", &["s"]), ("b", &["s", "t"]), ("c", &["s", "t", "u"])],
                &[("s", 1), ("t", 2), ("u", 3)]
            ),
            ["a s:0", "b t:0", "c t:1 u:0,1,2"]
        );
        // A topic without subscribers.
        assert_eq!(assign(&[("a", &["t"])], &[("s", 2), ("t", 1)]), ["a t:0"]);
    }

    #[test]
    fn sticky_user_data_has_kafkas_layout_in_both_versions() {
        let owned: Partitions = [("t".to_owned(), PartitionIndex(3))].into();
        let encoded = encode_sticky_user_data(&owned, 7).unwrap();
        assert_eq!(*encoded, *b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x03\0\0\0\x07");
        let apply = |user_data| {
            let mut subscription = Subscription { user_data, ..Subscription::default() };
            subscription.apply_sticky_user_data();
            (subscription.owned, subscription.generation)
        };
        assert_eq!(apply(Some(encoded.clone())), (owned.clone(), 7));
        assert_eq!(apply(Some(encoded.slice(..15))), (owned, -1));
        assert_eq!(apply(Some(encoded.slice(..13))).0, Partitions::new());
        assert_eq!(apply(None), (Partitions::new(), -1));
    }

    #[test]
    fn subscription_round_trips() {
        let topics = ["b", "a"].map(str::to_owned).into();
        let subscription = Subscription {
            topics,
            owned: [("a".to_owned(), PartitionIndex(3))].into(),
            generation: 4,
            user_data: Some(Bytes::from_static(b"x")),
        };
        assert_eq!(&subscription.encode()[..8], [0, 2, 0, 0, 0, 2, 0, 1]);
        assert_eq!(Subscription::decode(&subscription.encode()), Some(subscription));
        assert_eq!(Subscription::decode(&Bytes::from_static(b"\0")), None);
    }
}
