//! The `range` assignor: splits each topic into one range per subscriber. Static members come first, sorted by instance
//! id.

use std::collections::BTreeMap;

use ottla_types::{PartitionIndex, TopicId};

use super::{GroupSpec, MemberSpec};
use crate::consumer::member::Partitions;
use crate::types::MemberId;

struct TopicRanges {
    partitions: u32,
    quota: u32,
    extra: u32,
    next: u32,
}

pub(super) fn assign(group: &GroupSpec) -> BTreeMap<MemberId, Partitions> {
    let mut members: Vec<(&MemberId, &MemberSpec)> = group.members.iter().collect();
    // Static members come first, by instance id, so that their ranges do not depend on their member ids.
    members.sort_by_key(|(id, member)| (member.instance.is_none(), member.instance.clone(), *id));

    let mut subscribers: BTreeMap<TopicId, u32> = BTreeMap::new();
    for topic in members.iter().flat_map(|(_, member)| &member.topics) {
        *subscribers.entry(*topic).or_default() += 1;
    }

    let mut topics: BTreeMap<TopicId, TopicRanges> = BTreeMap::new();
    for (id, subscribers) in subscribers {
        let partitions = group.partitions.get(&id).copied().unwrap_or(0);
        let quota = partitions / subscribers;
        let extra = partitions % subscribers;
        topics.insert(id, TopicRanges { partitions, quota, extra, next: 0 });
    }

    let mut assignment = BTreeMap::new();
    for (id, member) in members {
        let mut member_partitions = Partitions::new();
        for topic_id in &member.topics {
            let Some(topic) = topics.get_mut(topic_id) else { continue };
            let start = topic.next;
            let one_more = u32::from(topic.extra > 0);
            topic.extra -= one_more;
            topic.next = (start + topic.quota + one_more).min(topic.partitions);
            if start < topic.next {
                let range = (start..topic.next).map(PartitionIndex);
                member_partitions.insert(*topic_id, range.collect());
            }
        }
        assignment.insert(id.clone(), member_partitions);
    }

    debug_assert!(
        topics.values().all(|topic| topic.next == topic.partitions),
        "the ranges must cover all partitions of a topic"
    );
    assignment
}
