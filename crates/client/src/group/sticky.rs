//! The `sticky` and `cooperative-sticky` assignors, which balance the group while moving few partitions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla_types::PartitionIndex;

use super::assign::{MemberAssignment, Subscription};

struct Balancer<'a> {
    members: &'a BTreeMap<String, Subscription>,
    assignments: BTreeMap<&'a String, MemberAssignment>,
    /// Members ordered by partition count.
    loads: BTreeSet<(usize, &'a String)>,
}

/// A partition that must move is first left unassigned; its owner revokes it and rejoins, and the next rebalance
/// assigns it (KIP-429).
pub(super) fn cooperative_assign(
    members: &BTreeMap<String, Subscription>,
    partition_counts: &BTreeMap<String, u32>,
) -> BTreeMap<String, MemberAssignment> {
    let owners = owners(members);
    let mut assignments = sticky_assign(members, partition_counts);
    for (id, assignment) in &mut assignments {
        assignment.retain(|topic, all| {
            all.retain(|index| {
                owners.get(&(topic.as_str(), *index)).is_none_or(|owner| *owner == id)
            });
            !all.is_empty()
        });
    }
    assignments
}

/// If two members claim a partition, the later generation wins.
fn owners(members: &BTreeMap<String, Subscription>) -> BTreeMap<(&str, PartitionIndex), &String> {
    let mut newest_first: Vec<_> = members.iter().collect();
    newest_first.sort_by_key(|(_, it)| Reverse(it.generation));
    let mut owners = BTreeMap::new();
    for (id, subscription) in newest_first {
        for (topic, index) in &subscription.owned {
            owners.entry((topic.as_str(), *index)).or_insert(id);
        }
    }
    owners
}

pub(super) fn sticky_assign(
    members: &BTreeMap<String, Subscription>,
    partition_counts: &BTreeMap<String, u32>,
) -> BTreeMap<String, MemberAssignment> {
    let owners = owners(members);
    let assignments = members.keys().map(|id| (id, MemberAssignment::new())).collect();
    let loads = members.keys().map(|id| (0, id)).collect();
    let mut balancer = Balancer { members, assignments, loads };

    // A partition stays with its owner, if that is still subscribed.
    let mut unassigned = Vec::new();
    for (topic, count) in partition_counts {
        for index in (0..*count).map(PartitionIndex) {
            match owners.get(&(topic.as_str(), index)) {
                Some(owner) if balancer.is_subscribed(owner, topic) => {
                    balancer.update_assignment(owner, topic, |indexes| indexes.push(index));
                }
                _ => unassigned.push((topic, index)),
            }
        }
    }

    for (topic, index) in unassigned {
        if let Some((_, least_loaded)) = balancer.least_loaded_subscriber(topic) {
            balancer.update_assignment(least_loaded, topic, |indexes| indexes.push(index));
        }
    }

    // Each move lowers the sum of the squared loads, so the loop terminates.
    while let Some((from, topic, to)) = balancer.next_move() {
        let index = balancer.update_assignment(from, &topic, Vec::pop);
        balancer.update_assignment(to, &topic, |indexes| indexes.extend(index));
    }

    for assignment in balancer.assignments.values_mut() {
        assignment.retain(|_, indexes| !indexes.is_empty());
    }
    balancer.assignments.into_iter().map(|(id, assignment)| (id.clone(), assignment)).collect()
}

impl<'a> Balancer<'a> {
    fn is_subscribed(&self, id: &str, topic: &str) -> bool {
        self.members.get(id).is_some_and(|it| it.topics.contains(topic))
    }

    fn least_loaded_subscriber(&self, topic: &str) -> Option<(usize, &'a String)> {
        self.loads.iter().copied().find(|(_, id)| self.is_subscribed(id, topic))
    }

    fn next_move(&self) -> Option<(&'a String, String, &'a String)> {
        self.loads.iter().rev().find_map(|(load, from)| {
            self.assignments.get(from)?.iter().filter(|(_, all)| !all.is_empty()).find_map(
                |(topic, _)| {
                    let (_, to) = self
                        .least_loaded_subscriber(topic)
                        .filter(|(least, _)| least + 1 < *load)?;
                    Some((*from, topic.clone(), to))
                },
            )
        })
    }

    fn update_assignment<T>(
        &mut self,
        id: &'a String,
        topic: &str,
        update: impl FnOnce(&mut Vec<PartitionIndex>) -> T,
    ) -> T {
        let load = |assignment: &MemberAssignment| assignment.values().map(Vec::len).sum();
        let assignment = self.assignments.entry(id).or_default();
        self.loads.remove(&(load(assignment), id));
        let result = update(assignment.entry(topic.to_owned()).or_default());
        self.loads.insert((load(assignment), id));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::super::assign::flatten_assignment;
    use super::*;

    #[test]
    fn sticky_assignment_moves_only_the_new_members_share_in_one_round() {
        let partition_counts: BTreeMap<String, u32> = [("t".into(), 12)].into();
        let subscription = Subscription { topics: ["t".into()].into(), ..Default::default() };
        let mut members = BTreeMap::new();
        for (id, share) in [("d", 12), ("c", 6), ("b", 4), ("a", 3)] {
            members.insert(id.to_owned(), subscription.clone());
            for (member, assignment) in sticky_assign(&members, &partition_counts) {
                let owned = flatten_assignment(assignment);
                assert_eq!(owned.len(), share);
                assert!(member == id || owned.is_subset(&members[&member].owned));
                members.get_mut(&member).unwrap().owned = owned;
            }
        }
    }

    #[test]
    fn balances_in_two_rounds_and_revokes_before_reassigning() {
        let mut rng = fastrand::Rng::with_seed(1);
        let partition_counts: BTreeMap<String, u32> = [("s".into(), 17), ("t".into(), 6)].into();
        let subscription = Subscription {
            topics: partition_counts.keys().cloned().collect(),
            ..Default::default()
        };
        let mut members = BTreeMap::from([("stays".to_owned(), subscription.clone())]);
        for _ in 0..200 {
            let id = rng.u32(..8).to_string();
            let joins = members.remove(&id).is_none();
            members.extend(joins.then(|| (id, subscription.clone())));
            let mut revoked = 0;
            for _ in 0..2 {
                let before = members.clone();
                for (id, assignment) in cooperative_assign(&before, &partition_counts) {
                    let owned = flatten_assignment(assignment);
                    assert!(
                        before
                            .iter()
                            .all(|(other, it)| *other == id || it.owned.is_disjoint(&owned))
                    );
                    revoked += before[&id].owned.difference(&owned).count();
                    members.get_mut(&id).unwrap().owned = owned;
                }
            }
            let least = 23 / members.len();
            assert!(members.values().all(|it| (least..=least + 1).contains(&it.owned.len())));
            assert_eq!(members.values().map(|it| it.owned.len()).sum::<usize>(), 23);
            assert!(revoked <= if joins { least } else { 0 }, "{revoked}");
        }
    }
}
