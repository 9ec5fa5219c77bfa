//! The `simple` assignor: every partition is assigned to the same number of members, the minimum needed for every
//! member to get a partition.
//!
//! Topics with the same subscribers are assigned together. Members keep their partitions where possible.

use std::collections::{BTreeMap, VecDeque};

use ottla_types::{PartitionIndex, TopicId};

use crate::api::PartitionSet;

/// Returns each member's partitions. `topics` yields each topic's partitions and its subscribers, which are indexes
/// into `before`.
pub(super) fn assign(
    topics: impl Iterator<Item = (Vec<(TopicId, PartitionIndex)>, Vec<usize>)>,
    before: &[PartitionSet],
) -> Vec<PartitionSet> {
    let mut classes: BTreeMap<Vec<usize>, Vec<_>> = BTreeMap::new();
    topics.for_each(|(partitions, members)| classes.entry(members).or_default().extend(partitions));
    let mut after = vec![PartitionSet::new(); before.len()];
    for (members, partitions) in classes.iter().filter(|it| !it.0.is_empty() && !it.1.is_empty()) {
        let sharing = members.len().div_ceil(partitions.len());
        let slots = sharing * partitions.len();
        let mut room: BTreeMap<_, _> = partitions.iter().map(|it| (*it, sharing)).collect();
        let mut lacking = Vec::new();
        for (place, member) in members.iter().enumerate() {
            let (Some(had), Some(has)) = (before.get(*member), after.get_mut(*member)) else {
                continue;
            };
            let mut left = slots / members.len() + usize::from(place < slots % members.len());
            for key in had.iter().flat_map(|(id, all)| all.iter().map(|index| (*id, *index))) {
                if let Some(room) = room.get_mut(&key).filter(|room| 0 < **room && 0 < left) {
                    (*room, left) = (*room - 1, left - 1);
                    has.entry(key.0).or_default().insert(key.1);
                }
            }
            lacking.push((*member, left));
        }
        let rounds = (0..sharing).flat_map(|round| room.iter().filter(move |it| round < *it.1));
        let mut free: VecDeque<_> = rounds.map(|(key, _)| *key).collect();
        for (member, left) in lacking {
            let Some(has) = after.get_mut(member) else { continue };
            for _ in 0..left {
                let is_new = |key: &(_, _)| has.get(&key.0).is_none_or(|all| !all.contains(&key.1));
                let Some((id, index)) = free.iter().position(is_new).and_then(|at| free.remove(at))
                else {
                    break;
                };
                has.entry(id).or_default().insert(index);
            }
        }
    }
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_are_served_evenly_and_nothing_moves_without_a_reason() {
        for count in 1..=12 {
            let partitions =
                Vec::from_iter((0..count).map(|it| (TopicId::default(), PartitionIndex(it))));
            let mut has = Vec::new();
            for members in (1..=30).chain((1..30).rev()) {
                has.resize(members, PartitionSet::new());
                let topics = || [(partitions.clone(), Vec::from_iter(0..members))].into_iter();
                has = assign(topics(), &has);
                let sizes = has.iter().map(|all| all.values().flatten().count());
                let (least, most) = (sizes.clone().min().unwrap(), sizes.max().unwrap());
                assert!(
                    0 < least && most <= least + 1,
                    "unbalanced assignment of {count} partitions to {members} members: {has:?}"
                );
                for (id, index) in &partitions {
                    let readers = has.iter().filter(|all| all[id].contains(index)).count();
                    assert!(0 < readers && readers <= members.div_ceil(partitions.len()));
                }
                assert_eq!(assign(topics(), &has), has);
            }
        }
    }
}
