//! Property tests of the assignors on random groups, and an example test of `range`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{PartitionIndex, TopicId, Uuid};
use proptest::prelude::*;

use super::{Assignor, GroupSpec, MemberSpec};
use crate::consumer::member::Partitions;
use crate::consumer::partitions::PartitionSet;
use crate::types::MemberId;

fn topic(number: u64) -> TopicId {
    TopicId(Uuid::from_parts(0, number))
}

fn spec(topics: &[u32], subscriptions: &[Vec<bool>]) -> GroupSpec {
    let number = |at: usize| u64::try_from(at).unwrap();
    let partitions: BTreeMap<TopicId, u32> =
        topics.iter().enumerate().map(|(at, count)| (topic(number(at)), *count)).collect();
    let member = |(at, subscription): (usize, &Vec<bool>)| {
        let ids = subscription.iter().enumerate().filter(|(_, subscribed)| **subscribed);
        let topics: BTreeSet<TopicId> = ids.map(|(at, _)| topic(number(at))).collect();
        let id = MemberId::from(format!("m{at:03}"));
        (id, MemberSpec { instance: None, topics, previous_target: Partitions::new() })
    };
    let members: BTreeMap<MemberId, MemberSpec> =
        subscriptions.iter().enumerate().map(member).collect();
    let mut sets = members.values().map(|member| &member.topics);
    let first = sets.next().cloned();
    let homogeneous = sets.all(|topics| Some(topics) == first.as_ref());
    let subscribed: BTreeSet<TopicId> =
        members.values().flat_map(|member| member.topics.iter().copied()).collect();
    let partitions = partitions.into_iter().filter(|(id, _)| subscribed.contains(id)).collect();
    GroupSpec { members, partitions, homogeneous }
}

fn set_previous_assignment(spec: &mut GroupSpec, assigned: &BTreeMap<MemberId, Partitions>) {
    for (id, member) in &mut spec.members {
        member.previous_target = assigned.get(id).cloned().unwrap_or_default();
    }
}

fn assert_complete_assignment(spec: &GroupSpec, assigned: &BTreeMap<MemberId, Partitions>) {
    let mut owners: BTreeMap<(TopicId, PartitionIndex), &MemberId> = BTreeMap::new();
    for (id, partitions) in assigned {
        for (topic, all) in partitions {
            assert!(!all.is_empty(), "an assigned topic has no partitions");
            assert!(
                spec.members[id].topics.contains(topic),
                "a member was assigned a topic that it does not subscribe to"
            );
            for index in all.iter() {
                assert!(
                    owners.insert((*topic, index), id).is_none(),
                    "a partition has more than one owner"
                );
            }
        }
    }
    let all: u32 = spec.partitions.values().sum();
    assert_eq!(owners.len(), usize::try_from(all).unwrap(), "every partition must be assigned");
}

fn sizes(assigned: &BTreeMap<MemberId, Partitions>) -> Vec<usize> {
    assigned.values().map(|topics| topics.values().map(|all| all.iter().len()).sum()).collect()
}

fn count_moved(
    before: &BTreeMap<MemberId, Partitions>,
    after: &BTreeMap<MemberId, Partitions>,
) -> usize {
    let lost = |(id, topics): (&MemberId, &Partitions)| -> usize {
        let now = after.get(id).cloned().unwrap_or_default();
        let count_lost = |(topic, all): (&TopicId, &PartitionSet)| {
            let now = now.get(topic);
            all.iter().filter(|index| now.is_none_or(|now| !now.as_map().contains(*index))).count()
        };
        topics.iter().map(count_lost).sum()
    };
    before.iter().filter(|(id, _)| after.contains_key(*id)).map(lost).sum()
}

proptest! {
    #[test]
    fn each_partition_is_assigned_to_exactly_one_subscriber(
        topics in prop::collection::vec(1..30u32, 1..6),
        subscriptions in prop::collection::vec(prop::collection::vec(any::<bool>(), 5), 1..12),
        uniform in any::<bool>(),
    ) {
        let assignor = if uniform { Assignor::Uniform } else { Assignor::Range };
        let subscriptions: Vec<Vec<bool>> =
            subscriptions.iter().map(|subscription| subscription[..topics.len()].to_vec()).collect();
        let mut spec = spec(&topics, &subscriptions);
        let first = assignor.assign(&spec);
        assert_complete_assignment(&spec, &first);
        // If the group is unchanged, no partition moves.
        set_previous_assignment(&mut spec, &first);
        let second = assignor.assign(&spec);
        prop_assert_eq!(count_moved(&first, &second), 0);
        // When a member dies only its partitions move, and every partition has an owner again.
        let dead = spec.members.keys().next().cloned().unwrap();
        let removed = spec.members.remove(&dead).unwrap();
        let remaining_topics: BTreeSet<TopicId> =
            spec.members.values().flat_map(|member| member.topics.iter().copied()).collect();
        spec.partitions.retain(|id, _| remaining_topics.contains(id));
        spec.homogeneous &= !removed.topics.is_empty();
        let third = assignor.assign(&spec);
        assert_complete_assignment(&spec, &third);
    }

    #[test]
    fn uniform_is_balanced_and_minimizes_movement(
        topics in prop::collection::vec(1..30u32, 1..6),
        members in 2..12usize,
    ) {
        let subscriptions = vec![vec![true; topics.len()]; members + 1];
        let mut all = spec(&topics, &subscriptions);
        let (new_member, joining) = all.members.pop_last().unwrap();
        let first = Assignor::Uniform.assign(&all);
        let even = |assigned: &BTreeMap<MemberId, Partitions>| {
            let sizes = sizes(assigned);
            sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1
        };
        prop_assert!(even(&first));
        set_previous_assignment(&mut all, &first);
        all.members.insert(new_member.clone(), joining);
        let second = Assignor::Uniform.assign(&all);
        prop_assert!(even(&second));
        let received: usize = second[&new_member].values().map(|all| all.iter().len()).sum();
        prop_assert_eq!(count_moved(&first, &second), received);
        set_previous_assignment(&mut all, &second);
        all.members.remove(&new_member);
        let third = Assignor::Uniform.assign(&all);
        prop_assert!(even(&third));
        prop_assert_eq!(count_moved(&second, &third), 0);
    }
}

#[test]
fn range_copartitions_topics_and_puts_static_members_first() {
    let mut spec = spec(&[3, 3], &[vec![true, true], vec![true, true]]);
    spec.members.get_mut("m001").unwrap().instance = Some("i".into());
    let assigned = Assignor::Range.assign(&spec);
    let counts = |id: &str| -> Vec<Vec<u32>> {
        let topics = assigned[id].values();
        topics.map(|all| all.iter().map(|index| index.0).collect()).collect()
    };
    assert_eq!(counts("m001"), [[0, 1], [0, 1]]);
    assert_eq!(counts("m000"), [[2], [2]]);
}
