//! The `uniform` assignor for homogeneous subscriptions. Partition counts differ by at most one. Members keep their
//! partitions up to their quota; the rest go to members that are below quota.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{PartitionIndex, TopicId};

use super::GroupSpec;
use crate::consumer::member::Partitions;
use crate::consumer::partitions::PartitionSet;
use crate::types::MemberId;

pub(super) fn assign(group: &GroupSpec) -> BTreeMap<MemberId, Partitions> {
    let Some(first) = group.members.values().next() else { return BTreeMap::new() };
    let subscribed = &first.topics;
    if subscribed.is_empty() {
        return BTreeMap::new();
    }

    let (mut free, total) = unassigned_partitions(group);
    let count = group.members.len();
    let min_quota = total / count;
    let mut extra = total % count;

    let mut assignment: BTreeMap<MemberId, Partitions> = BTreeMap::new();
    let mut unfilled: Vec<(&MemberId, usize)> = Vec::new();
    for (position, (id, member)) in group.members.iter().enumerate() {
        let may_have_extra = extra > 0;
        let max_quota = min_quota + usize::from(may_have_extra);
        let (member_partitions, mut missing) =
            retain_partitions(group, &member.previous_target, subscribed, max_quota, &mut free);

        // A member that has not filled its extra slot (one partition above `min_quota`) passes it on, if enough members
        // remain to take all extra slots: one of them may be able to keep a partition that it already owns.
        if may_have_extra {
            let later_members = count - position - 1;
            if missing > 0 && later_members >= extra {
                missing -= 1;
            } else {
                extra -= 1;
            }
        }

        if missing > 0 {
            unfilled.push((id, missing));
        }
        assignment.insert(id.clone(), member_partitions);
    }

    // Fill the remaining slots with the free partitions.
    let mut free = free.into_iter();
    for (id, missing) in unfilled {
        let Some(member_partitions) = assignment.get_mut(id) else { continue };
        let mut added: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        for (topic, index) in free.by_ref().take(missing) {
            added.entry(topic).or_default().push(index);
        }
        for (topic, partitions) in added {
            member_partitions.entry(topic).or_default().extend(partitions);
        }
    }

    assert!(free.next().is_none(), "the quotas must add up to the partition count");
    assignment
}

/// Keeps up to `quota` of the `previous` partitions that still exist and are subscribed, and adds the excess to `free`.
/// Returns the kept partitions and the unused quota.
fn retain_partitions(
    group: &GroupSpec,
    previous: &Partitions,
    subscribed: &BTreeSet<TopicId>,
    mut quota: usize,
    free: &mut Vec<(TopicId, PartitionIndex)>,
) -> (Partitions, usize) {
    let mut member_partitions = Partitions::new();
    for (topic, partitions) in previous {
        if !subscribed.contains(topic) {
            continue;
        }

        let partition_count = group.partitions.get(topic).copied().unwrap_or(0);
        let mut retained = PartitionSet::default();
        for index in partitions.iter().filter(|index| index.0 < partition_count) {
            if quota > 0 {
                quota -= 1;
                retained.insert(index);
            } else {
                free.push((*topic, index));
            }
        }
        if !retained.is_empty() {
            member_partitions.insert(*topic, retained);
        }
    }

    (member_partitions, quota)
}

/// Returns the unassigned partitions and the total partition count.
fn unassigned_partitions(group: &GroupSpec) -> (Vec<(TopicId, PartitionIndex)>, usize) {
    let mut free = Vec::new();
    let mut total = 0;
    for (topic, count) in &group.partitions {
        let count = usize::try_from(*count).unwrap_or(usize::MAX);
        total += count;
        let mut unowned = vec![true; count];
        let before = group.members.values().filter_map(|member| member.previous_target.get(topic));
        for index in before.flat_map(PartitionSet::iter) {
            let slot = usize::try_from(index.0).ok().and_then(|at| unowned.get_mut(at));
            slot.into_iter().for_each(|unowned| *unowned = false);
        }
        let all = (0..).map(PartitionIndex).zip(unowned);
        free.extend(all.filter(|(_, unowned)| *unowned).map(|(index, _)| (*topic, index)));
    }
    (free, total)
}
