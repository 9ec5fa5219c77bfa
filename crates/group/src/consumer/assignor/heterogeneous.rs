//! The `uniform` assignor for heterogeneous subscriptions. Members keep the partitions they still subscribe to, and
//! unassigned partitions go to the least loaded subscriber. Partitions then move from the most loaded to the least
//! loaded subscribers until the balance stops improving.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ottla_types::{PartitionIndex, TopicId};

use super::GroupSpec;
use crate::consumer::member::Partitions;
use crate::types::MemberId;

/// The maximum number of balancing passes over all topics.
const ROUNDS_MAX: usize = 16;

pub(super) fn assign(group: &GroupSpec) -> BTreeMap<MemberId, Partitions> {
    let mut builder = AssignmentBuilder::new(group);
    if builder.subscribers.is_empty() {
        return BTreeMap::new();
    }
    builder.assign_free_partitions();
    builder.balance();
    builder.build()
}

struct AssignmentBuilder<'a> {
    group: &'a GroupSpec,
    members: Vec<&'a MemberId>,
    /// The subscribers of each topic, as indexes into `members`.
    subscribers: BTreeMap<TopicId, Vec<usize>>,
    /// The new owner of each partition, as an index into `members`.
    owners: BTreeMap<TopicId, Vec<Option<usize>>>,
    /// The number of partitions assigned to each member.
    sizes: Vec<usize>,
}

impl<'a> AssignmentBuilder<'a> {
    fn new(group: &'a GroupSpec) -> Self {
        let members: Vec<&MemberId> = group.members.keys().collect();
        let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
        for (position, member) in group.members.values().enumerate() {
            for topic in &member.topics {
                subscribers.entry(*topic).or_default().push(position);
            }
        }

        let unowned_slots = |topic: &TopicId| {
            let count = group.partitions.get(topic).copied().unwrap_or(0);
            vec![None; usize::try_from(count).unwrap_or(0)]
        };
        let mut owners: BTreeMap<TopicId, Vec<Option<usize>>> =
            subscribers.keys().map(|topic| (*topic, unowned_slots(topic))).collect();
        let mut sizes = vec![0; members.len()];

        // Each member keeps its previous partitions of the topics that it still subscribes to.
        for (position, member) in group.members.values().enumerate() {
            for (topic, partitions) in &member.previous_target {
                if !member.topics.contains(topic) {
                    continue;
                }
                for index in partitions.iter() {
                    let slot = owners.get_mut(topic).and_then(|owners| owner_slot(owners, index));
                    if let Some(slot) = slot.filter(|slot| slot.is_none()) {
                        *slot = Some(position);
                        increment_size(&mut sizes, position);
                    }
                }
            }
        }

        Self { group, members, subscribers, owners, sizes }
    }

    /// Sorts topics by partitions per subscriber (descending), then by subscriber count (ascending), then by topic id
    /// in Java's order.
    fn sort_topics(&self, topics: impl Iterator<Item = TopicId>) -> Vec<TopicId> {
        let shape = |topic: &TopicId| {
            let partitions = self.owners.get(topic).map_or(0, Vec::len);
            (partitions, self.subscribers.get(topic).map_or(1, Vec::len))
        };
        let mut topics: Vec<TopicId> = topics.collect();
        topics.sort_by(|one, other| {
            let (p1, s1) = shape(one);
            let (p2, s2) = shape(other);
            // Compares p2 / s2 with p1 / s1 by cross-multiplying.
            let ratio: Ordering = (p2 * s1).cmp(&(p1 * s2));
            ratio.then(s1.cmp(&s2)).then(java_sort_key(*one).cmp(&java_sort_key(*other)))
        });
        topics
    }

    fn assign_free_partitions(&mut self) {
        let has_free = |owners: &Vec<Option<usize>>| owners.iter().any(Option::is_none);
        let incomplete = self.owners.iter().filter(|(_, owners)| has_free(owners));
        for topic in self.sort_topics(incomplete.map(|(topic, _)| *topic)) {
            let Some(mut balancer) = self.load_balancer(topic) else { continue };
            for slot in 0..self.owners.get(&topic).map_or(0, Vec::len) {
                if self.owner(topic, slot).is_none() {
                    let member = balancer.next_least_loaded(&self.sizes);
                    self.assign_partition(topic, slot, member);
                }
            }
        }
    }

    fn balance(&mut self) {
        let shared = self.subscribers.iter().filter(|(_, members)| members.len() >= 2);
        let topics = self.sort_topics(shared.map(|(topic, _)| *topic));
        // `last` is the position of the last topic in which a partition moved. Stop when the loop comes back to that
        // topic without another move.
        let mut last = None;
        for _ in 0..ROUNDS_MAX {
            for (position, topic) in topics.iter().enumerate() {
                if last == Some(position) {
                    return;
                }
                if self.balance_topic(*topic) || last.is_none() {
                    last = Some(position);
                }
            }
        }
    }

    /// Balances one topic; returns whether a partition moved.
    fn balance_topic(&mut self, topic: TopicId) -> bool {
        let Some(mut balancer) = self.load_balancer(topic) else { return false };
        if balancer.load_spread(&self.sizes) <= 1 {
            return false;
        }

        let mut owned: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (slot, owner) in self.owners.get(&topic).into_iter().flatten().enumerate() {
            if let Some(owner) = owner {
                owned.entry(*owner).or_default().push(slot);
            }
        }

        let mut moved = false;
        while !balancer.is_balanced() {
            // Find the most loaded member that has a partition of this topic to give.
            let from = loop {
                match balancer.next_most_loaded(&self.sizes) {
                    None => return moved,
                    Some(member) if owned.get(&member).is_none_or(Vec::is_empty) => {
                        balancer.exclude_most_loaded();
                    }
                    Some(member) => break member,
                }
            };
            let Some(slot) = owned.get_mut(&from).and_then(Vec::pop) else { return moved };
            let to = balancer.next_least_loaded(&self.sizes);

            // Picking the two members may have narrowed the range of loads, so the move may no longer help.
            if balancer.is_balanced() {
                return moved;
            }

            self.assign_partition(topic, slot, to);
            moved = true;
        }

        moved
    }

    fn load_balancer(&self, topic: TopicId) -> Option<LoadBalancer> {
        let members = self.subscribers.get(&topic)?;
        LoadBalancer::new(members, &self.sizes)
    }

    fn owner(&self, topic: TopicId, slot: usize) -> Option<usize> {
        self.owners.get(&topic).and_then(|owners| owners.get(slot).copied().flatten())
    }

    fn assign_partition(&mut self, topic: TopicId, slot: usize, member: usize) {
        if let Some(before) = self.owner(topic, slot)
            && let Some(size) = self.sizes.get_mut(before)
        {
            assert!(*size > 0, "an owner must have at least one partition");
            *size -= 1;
        }
        increment_size(&mut self.sizes, member);
        if let Some(owner) = self.owners.get_mut(&topic).and_then(|owners| owners.get_mut(slot)) {
            *owner = Some(member);
        }
    }

    fn build(self) -> BTreeMap<MemberId, Partitions> {
        let mut all: BTreeMap<MemberId, Partitions> =
            self.group.members.keys().map(|id| (id.clone(), Partitions::new())).collect();
        for (topic, owners) in self.owners {
            for (index, owner) in (0..).map(PartitionIndex).zip(owners) {
                let member = owner.and_then(|owner| self.members.get(owner).copied());
                if let Some(member_partitions) = member.and_then(|member| all.get_mut(member)) {
                    member_partitions.entry(topic).or_default().insert(index);
                }
            }
        }
        all
    }
}

fn owner_slot(owners: &mut [Option<usize>], index: PartitionIndex) -> Option<&mut Option<usize>> {
    owners.get_mut(usize::try_from(index.0).ok()?)
}

fn increment_size(sizes: &mut [usize], member: usize) {
    if let Some(size) = sizes.get_mut(member) {
        *size += 1;
    }
}

fn java_sort_key(id: TopicId) -> (i64, i64) {
    let bits = u128::from_be_bytes(id.0.0);
    let half = |part: u128| u64::try_from(part & u128::from(u64::MAX)).unwrap_or(0).cast_signed();
    (half(bits >> 64), half(bits))
}

/// A topic's subscribers, sorted by their total number of partitions. Members in `low` (the least loaded) receive
/// partitions and members in `high` (the most loaded) give them up; both ranges grow towards the middle.
struct LoadBalancer {
    sorted: Vec<usize>,
    low: LoadRange,
    high: LoadRange,
}

struct LoadRange {
    /// The partition count of every member in this range.
    size: isize,
    start: usize,
    end: usize,
    next: Option<usize>,
}

impl LoadBalancer {
    fn new(members: &[usize], sizes: &[usize]) -> Option<Self> {
        let mut sorted = members.to_vec();
        sorted.sort_by_key(|member| (load_of(sizes, *member), *member));
        let first = *sorted.first()?;
        let last = *sorted.last()?;
        let low = LoadRange { size: load_of(sizes, first) - 1, start: 0, end: 0, next: Some(0) };
        let high = LoadRange {
            size: load_of(sizes, last) + 1,
            start: sorted.len(),
            end: sorted.len(),
            next: sorted.len().checked_sub(1),
        };
        Some(Self { sorted, low, high })
    }

    fn load_spread(&self, sizes: &[usize]) -> isize {
        let size = |member: Option<&usize>| member.map_or(0, |member| load_of(sizes, *member));
        size(self.sorted.last()) - size(self.sorted.first())
    }

    fn is_balanced(&self) -> bool {
        self.high.size - self.low.size <= 1
    }

    fn size_at(&self, position: usize, sizes: &[usize]) -> Option<isize> {
        self.sorted.get(position).map(|member| load_of(sizes, *member))
    }

    fn next_least_loaded(&mut self, sizes: &[usize]) -> usize {
        let mut next = self.low.next.unwrap_or(0);
        if self.low.end <= next {
            self.low.size += 1;
            while self.size_at(self.low.end, sizes) == Some(self.low.size) {
                self.low.end += 1;
            }
            next = 0;
        }
        self.low.next = Some(next + 1);
        self.sorted.get(next).copied().expect("the least loaded range must not be empty")
    }

    fn next_most_loaded(&mut self, sizes: &[usize]) -> Option<usize> {
        if self.high.next.is_none_or(|next| next < self.high.start) {
            let below = self.high.start.checked_sub(1);
            match below.and_then(|below| self.size_at(below, sizes)) {
                // All members in the range were excluded: continue with the next lower partition count.
                Some(size) if self.high.end <= self.high.start => self.high.size = size,
                _ => self.high.size -= 1,
            }
            while let Some(below) = self.high.start.checked_sub(1)
                && self.size_at(below, sizes) == Some(self.high.size)
            {
                self.high.start = below;
            }
            self.high.next = self.high.end.checked_sub(1);
        }
        let next = self.high.next?;
        self.high.next = next.checked_sub(1);
        self.sorted.get(next).copied()
    }

    /// Drops the member last returned by `next_most_loaded` from `high`, because it owns no partition of this topic.
    fn exclude_most_loaded(&mut self) {
        let position = self.high.next.map_or(0, |next| next + 1);
        let Some(last) = self.high.end.checked_sub(1) else { return };
        self.sorted.swap(position, last);
        self.high.end = last;
    }
}

fn load_of(sizes: &[usize], member: usize) -> isize {
    sizes.get(member).and_then(|size| isize::try_from(*size).ok()).unwrap_or(0)
}
