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
pub(super) type Share = BTreeMap<String, Vec<PartitionIndex>>;

/// Kafka's `RangeAssignor` without rack awareness. The subscribers of each topic, sorted by id, get contiguous ranges
/// of partitions; if the partitions do not divide evenly, the first members get one more.
pub(super) fn range_assign(
    members: &BTreeMap<String, BTreeSet<String>>,
    partitions: &BTreeMap<String, u32>,
) -> BTreeMap<String, Share> {
    let mut shares: BTreeMap<String, Share> =
        members.keys().map(|member| (member.clone(), Share::new())).collect();
    for (topic, count) in partitions {
        let readers: Vec<&String> = members
            .iter()
            .filter_map(|(member, topics)| topics.contains(topic).then_some(member))
            .collect();
        let Ok(among) = u32::try_from(readers.len()) else { continue };
        let mut next = 0;
        for (reader, place) in readers.into_iter().zip(0_u32..) {
            let extra = u32::from(place < count % among);
            let end = next + count / among + extra;
            if next < end {
                let run = (next..end).map(PartitionIndex).collect();
                shares.entry(reader.clone()).or_default().insert(topic.clone(), run);
            }
            next = end;
        }
    }
    shares
}

pub(super) fn encode_assignment(member: &str, topics: Share) -> SyncGroupRequestAssignment {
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
        assignment: blob(&assignment, ASSIGNMENT_VERSION),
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
        let read = ConsumerProtocolSubscription::decode(&mut reader, version).ok()?;
        let owned = read.owned_partitions.iter().flat_map(|it| {
            let all = it.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
            all.map(|index| (it.topic.as_str().to_owned(), index))
        });
        let topics = read.topics.iter().map(|topic| topic.as_str().to_owned()).collect();
        Some(Self { topics, owned: owned.collect(), generation: read.generation_id })
    }

    pub(super) fn encode(&self) -> Bytes {
        let owned = grouped(&self.owned).into_iter().map(|(topic, all)| {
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
        blob(&subscription, SUBSCRIPTION_VERSION)
    }
}

pub(super) fn grouped(partitions: &Partitions) -> Share {
    let mut share = Share::new();
    partitions
        .iter()
        .for_each(|(topic, index)| share.entry(topic.clone()).or_default().push(*index));
    share
}

pub(super) fn flat(share: Share) -> Partitions {
    share
        .into_iter()
        .flat_map(|(topic, all)| all.into_iter().map(move |index| (topic.clone(), index)))
        .collect()
}

/// Encodes a consumer protocol message: a version followed by the message.
fn blob<M: Message>(message: &M, version: i16) -> Bytes {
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
        let shares = range_assign(&members.collect(), &partitions.collect());
        let share = |(member, topics): (String, Share)| {
            let topics = topics.iter().map(|(topic, run)| {
                let run: Vec<String> = run.iter().map(ToString::to_string).collect();
                format!(" {topic}:{}", run.join(","))
            });
            format!("{member}{}", topics.collect::<String>())
        };
        shares.into_iter().map(share).collect()
    }

    #[test]
    fn ranges_are_those_of_kafkas_assignor() {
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
    fn a_subscription_comes_back_from_its_blob() {
        let topics = ["b", "a"].map(str::to_owned).into();
        let said = Subscription {
            topics,
            owned: [("a".to_owned(), PartitionIndex(3))].into(),
            generation: 4,
        };
        assert_eq!(&said.encode()[..8], [0, 2, 0, 0, 0, 2, 0, 1]);
        assert_eq!(Subscription::decode(&said.encode()), Some(said));
        assert_eq!(Subscription::decode(&Bytes::from_static(b"\0")), None);
    }
}
