//! The `cooperative-sticky` assignor (KIP-429): balances while moving few partitions, and never assigns a partition
//! that another member still owns. The owner revokes the partition and rejoins.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ottla_types::PartitionIndex;

use super::assign::{Share, Subscription};

struct Table<'a> {
    members: &'a BTreeMap<String, Subscription>,
    shares: BTreeMap<&'a String, Share>,
    /// Members ordered by partition count.
    loads: BTreeSet<(usize, &'a String)>,
}

pub(super) fn cooperative_assign(
    members: &BTreeMap<String, Subscription>,
    counts: &BTreeMap<String, u32>,
) -> BTreeMap<String, Share> {
    // If two members claim a partition, the later generation wins.
    let mut newest_first: Vec<_> = members.iter().collect();
    newest_first.sort_by_key(|(_, it)| Reverse(it.generation));
    let mut owners = BTreeMap::new();
    for (id, subscription) in newest_first {
        for (topic, index) in &subscription.owned {
            owners.entry((topic.as_str(), *index)).or_insert(id);
        }
    }
    let shares = members.keys().map(|id| (id, Share::new())).collect();
    let mut table = Table { members, shares, loads: members.keys().map(|id| (0, id)).collect() };
    let mut free = Vec::new();
    for (topic, count) in counts {
        for index in (0..*count).map(PartitionIndex) {
            match owners.get(&(topic.as_str(), index)).filter(|owner| table.reads(owner, topic)) {
                Some(owner) => table.change(owner, topic, |all| all.push(index)),
                None => free.push((topic, index)),
            }
        }
    }
    for (topic, index) in free {
        if let Some((_, idlest)) = table.idlest(topic) {
            table.change(idlest, topic, |all| all.push(index));
        }
    }
    // Each move lowers the sum of the squared loads, so the loop terminates.
    while let Some((from, topic, to)) = table.next_move() {
        let index = table.change(from, &topic, Vec::pop);
        table.change(to, &topic, |all| all.extend(index));
    }
    for (id, share) in &mut table.shares {
        share.retain(|topic, all| {
            all.retain(|index| {
                owners.get(&(topic.as_str(), *index)).is_none_or(|owner| owner == id)
            });
            !all.is_empty()
        });
    }
    table.shares.into_iter().map(|(id, share)| (id.clone(), share)).collect()
}

impl<'a> Table<'a> {
    fn reads(&self, id: &str, topic: &str) -> bool {
        self.members.get(id).is_some_and(|it| it.topics.contains(topic))
    }

    fn idlest(&self, topic: &str) -> Option<(usize, &'a String)> {
        self.loads.iter().copied().find(|(_, id)| self.reads(id, topic))
    }

    fn next_move(&self) -> Option<(&'a String, String, &'a String)> {
        self.loads.iter().rev().find_map(|(load, from)| {
            self.shares.get(from)?.iter().filter(|(_, all)| !all.is_empty()).find_map(
                |(topic, _)| {
                    let (_, to) = self.idlest(topic).filter(|(least, _)| least + 1 < *load)?;
                    Some((*from, topic.clone(), to))
                },
            )
        })
    }

    fn change<T>(
        &mut self,
        id: &'a String,
        topic: &str,
        change: impl FnOnce(&mut Vec<PartitionIndex>) -> T,
    ) -> T {
        let load = |share: &Share| share.values().map(Vec::len).sum();
        let share = self.shares.entry(id).or_default();
        self.loads.remove(&(load(share), id));
        let result = change(share.entry(topic.to_owned()).or_default());
        self.loads.insert((load(share), id));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::super::assign::flat;
    use super::*;

    #[test]
    fn two_rounds_balance_and_no_partition_changes_hands_in_one() {
        let mut random = fastrand::Rng::with_seed(1);
        let counts: BTreeMap<String, u32> = [("s".into(), 17), ("t".into(), 6)].into();
        let fresh = Subscription { topics: counts.keys().cloned().collect(), ..Default::default() };
        let mut members = BTreeMap::from([("stays".to_owned(), fresh.clone())]);
        for _ in 0..200 {
            let id = random.u32(..8).to_string();
            let joins = members.remove(&id).is_none();
            members.extend(joins.then(|| (id, fresh.clone())));
            let mut revoked = 0;
            for _ in 0..2 {
                let before = members.clone();
                for (id, share) in cooperative_assign(&before, &counts) {
                    let owned = flat(share);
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
