//! The `simple` assignor: every partition is assigned to the same number of members, the minimum needed for every
//! member to get a partition.
//!
//! Topics with the same subscribers are assigned together. Members keep their partitions where possible.

use std::collections::{BTreeMap, VecDeque};

use ottla_types::{PartitionIndex, TopicId};

use crate::api::PartitionSet;

/// Returns each member's new partitions, in the order of `before`, the previous assignment. `topics` yields each
/// topic's partitions and its subscribers, as indexes into `before`.
pub(super) fn assign(
    topics: impl Iterator<Item = (Vec<(TopicId, PartitionIndex)>, Vec<usize>)>,
    before: &[PartitionSet],
) -> Vec<PartitionSet> {
    let mut by_subscribers: BTreeMap<Vec<usize>, Vec<_>> = BTreeMap::new();
    for (partitions, members) in topics {
        by_subscribers.entry(members).or_default().extend(partitions);
    }

    let mut after = vec![PartitionSet::new(); before.len()];
    for (members, partitions) in &by_subscribers {
        if !members.is_empty() && !partitions.is_empty() {
            assign_to_subscribers(partitions, members, before, &mut after);
        }
    }
    after
}

/// Distributes `partitions` over `members`, which are indexes into `before` and `after`.
fn assign_to_subscribers(
    partitions: &[(TopicId, PartitionIndex)],
    members: &[usize],
    before: &[PartitionSet],
    after: &mut [PartitionSet],
) {
    // With more members than partitions, each partition has several slots, so that every member gets one.
    let members_per_partition = members.len().div_ceil(partitions.len());
    let slots = members_per_partition * partitions.len();
    let mut capacity: BTreeMap<_, _> =
        partitions.iter().map(|key| (*key, members_per_partition)).collect();

    // Each member first keeps its previous partitions, up to its quota.
    let mut unfilled = Vec::new();
    for (position, member) in members.iter().enumerate() {
        let (Some(previous), Some(assigned)) = (before.get(*member), after.get_mut(*member)) else {
            continue;
        };
        let mut quota = slots / members.len() + usize::from(position < slots % members.len());
        for (topic, indexes) in previous {
            for index in indexes {
                if let Some(remaining) = capacity.get_mut(&(*topic, *index))
                    && *remaining > 0
                    && quota > 0
                {
                    *remaining -= 1;
                    quota -= 1;
                    assigned.entry(*topic).or_default().insert(*index);
                }
            }
        }
        unfilled.push((*member, quota));
    }

    // List each partition once per free slot: first all that have one, then all that have a second, and so on.
    let mut free = VecDeque::new();
    for round in 0..members_per_partition {
        let with_capacity = capacity.iter().filter(|(_, remaining)| round < **remaining);
        free.extend(with_capacity.map(|(key, _)| *key));
    }

    // Fill each remaining quota with partitions that the member does not have yet.
    for (member, quota) in unfilled {
        let Some(assigned) = after.get_mut(member) else { continue };
        for _ in 0..quota {
            let first_new = free.iter().position(|(topic, index)| {
                assigned.get(topic).is_none_or(|indexes| !indexes.contains(index))
            });
            let Some((topic, index)) = first_new.and_then(|at| free.remove(at)) else { break };
            assigned.entry(topic).or_default().insert(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignment_is_complete_balanced_and_sticky() {
        for count in 1..=12 {
            let partitions =
                Vec::from_iter((0..count).map(|it| (TopicId::default(), PartitionIndex(it))));
            let mut assigned = Vec::new();
            for members in (1..=30).chain((1..30).rev()) {
                assigned.resize(members, PartitionSet::new());
                let topics = || [(partitions.clone(), Vec::from_iter(0..members))].into_iter();
                assigned = assign(topics(), &assigned);
                let sizes = assigned.iter().map(|all| all.values().flatten().count());
                let (min_size, max_size) = (sizes.clone().min().unwrap(), sizes.max().unwrap());
                assert!(
                    0 < min_size && max_size <= min_size + 1,
                    "unbalanced assignment of {count} partitions to {members} members: {assigned:?}"
                );
                for (id, index) in &partitions {
                    let owner_count = assigned.iter().filter(|all| all[id].contains(index)).count();
                    assert!(0 < owner_count && owner_count <= members.div_ceil(partitions.len()));
                }
                assert_eq!(assign(topics(), &assigned), assigned);
            }
        }
    }
}
