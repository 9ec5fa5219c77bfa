//! The offsets of all groups, in two views: the newest view, which the coordinator acts on, and the committed view,
//! which clients read. Here "committed" means that the offset's record is below the high watermark.
//!
//! Writes are committed or undone in log order, so a queue of uncommitted versions per offset is sufficient.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use ottla_types::{Offset, PartitionIndex, ProducerId};

use crate::api::{CommittedOffset, OffsetValue};
use crate::types::{GroupId, Topic};

/// A stored offset and the position of its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    pub(crate) value: OffsetValue,
    /// The record's sequence number in write order: its log offset if it was replayed, and counting up from there for
    /// new writes. If several transactions commit an offset for the same partition, the highest position wins,
    /// regardless of the order of their markers.
    pub(crate) position: Offset,
}

pub(crate) type GroupOffsets = BTreeMap<Topic, BTreeMap<PartitionIndex, OffsetEntry>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadIsolation {
    /// All writes, committed or not.
    Newest,
    /// Writes below the high watermark.
    Committed,
}

#[derive(Debug, Default)]
struct OffsetVersions {
    committed: Option<OffsetEntry>,
    /// The uncommitted writes with their positions, oldest first; `None` is a tombstone. The newest view shows the last
    /// entry. This `OffsetVersions` is dropped when the queue becomes empty.
    uncommitted: VecDeque<(Offset, Option<OffsetEntry>)>,
}

pub(crate) type OffsetKey = (GroupId, Topic, PartitionIndex);

/// The pending offsets of an open transaction.
type PendingOffsets = BTreeMap<OffsetKey, OffsetEntry>;

/// All offsets of a shard.
#[derive(Debug, Default)]
pub(crate) struct Offsets {
    newest: HashMap<GroupId, GroupOffsets>,
    /// The groups that have offsets of each topic in the newest view.
    groups_by_topic: BTreeSet<(Topic, GroupId)>,
    versions: HashMap<GroupId, BTreeMap<(Topic, PartitionIndex), OffsetVersions>>,
    transactions: BTreeMap<ProducerId, PendingOffsets>,
    /// Number of open transactions that have written each offset.
    pending_counts: BTreeMap<OffsetKey, usize>,
    /// Position of the newest record.
    last_position: Offset,
    count: usize,
}

impl Offsets {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// All offsets in the newest view.
    pub(crate) fn all(
        &self,
    ) -> impl Iterator<Item = (&GroupId, &Topic, PartitionIndex, CommittedOffset)> {
        self.newest.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                partitions.iter().map(move |(index, it)| (group, topic, *index, it.value.offset))
            })
        })
    }

    pub(crate) fn get(
        &self,
        view: ReadIsolation,
        group: &str,
        topic: &Topic,
        partition: PartitionIndex,
    ) -> Option<&OffsetValue> {
        if view == ReadIsolation::Committed
            && let Some(versions) = self.versions.get(group)
            && let Some(versions) = versions.get(&(topic.clone(), partition))
        {
            return versions.committed.as_ref().map(|entry| &entry.value);
        }
        let entry = self.newest.get(group)?.get(topic)?.get(&partition)?;
        Some(&entry.value)
    }

    pub(crate) fn group_offsets(
        &self,
        view: ReadIsolation,
        group: &str,
    ) -> BTreeMap<Topic, BTreeMap<PartitionIndex, &OffsetValue>> {
        let mut all: BTreeMap<Topic, BTreeMap<PartitionIndex, &OffsetValue>> = BTreeMap::new();
        for (topic, partitions) in self.newest.get(group).into_iter().flatten() {
            let partitions = partitions.iter().map(|(index, entry)| (*index, &entry.value));
            all.insert(topic.clone(), partitions.collect());
        }

        if view == ReadIsolation::Newest {
            return all;
        }

        for ((topic, partition), versions) in self.versions.get(group).into_iter().flatten() {
            let topic_offsets = all.entry(topic.clone()).or_default();
            match &versions.committed {
                Some(entry) => topic_offsets.insert(*partition, &entry.value),
                None => topic_offsets.remove(partition),
            };
            if topic_offsets.is_empty() {
                all.remove(topic);
            }
        }
        all
    }

    pub(crate) fn newest_group_offsets(&self, group: &str) -> Option<&GroupOffsets> {
        self.newest.get(group)
    }

    /// The offsets of a topic in the newest view, without visiting the groups that have none.
    pub(crate) fn of_topic(
        &self,
        topic: &Topic,
    ) -> impl Iterator<Item = (&GroupId, PartitionIndex, &OffsetValue)> {
        let from_first = self.groups_by_topic.range((topic.clone(), GroupId::default())..);
        from_first.take_while(move |(other, _)| other == topic).flat_map(|(topic, group)| {
            let offsets = self.newest.get(group).and_then(|topics| topics.get(topic));
            offsets.into_iter().flatten().map(move |(index, entry)| (group, *index, &entry.value))
        })
    }

    /// Sets or removes an offset; the write is committed or undone later.
    pub(crate) fn write(
        &mut self,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
        value: Option<OffsetValue>,
    ) {
        let at = self.next_position();
        let entry = value.map(|value| OffsetEntry { value, position: at });
        let old = self.set_newest(group, topic, partition, entry.clone());

        let versions = self.versions.entry(group.clone()).or_default();
        let versions = versions
            .entry((topic.clone(), partition))
            .or_insert_with(|| OffsetVersions { committed: old, uncommitted: VecDeque::new() });
        debug_assert!(
            versions.uncommitted.back().is_none_or(|(last, _)| *last < at),
            "uncommitted writes must be ordered by position"
        );
        versions.uncommitted.push_back((at, entry));
    }

    /// Commits the oldest uncommitted write of this offset.
    pub(crate) fn commit(&mut self, group: &GroupId, topic: &Topic, partition: PartitionIndex) {
        let mut removed = None;
        self.update_versions(group, topic, partition, |versions| {
            let oldest = versions.uncommitted.pop_front();
            let (at, entry) = oldest.expect("there must be an uncommitted write to commit");
            removed = entry.is_none().then_some(at);
            versions.committed = entry;
        });
        if let Some(at) = removed {
            self.drop_pending_before((group.clone(), topic.clone(), partition), at);
        }
    }

    /// Undoes the newest write of this offset.
    pub(crate) fn undo(&mut self, group: &GroupId, topic: &Topic, partition: PartitionIndex) {
        let mut before = None;
        self.update_versions(group, topic, partition, |versions| {
            let newest = versions.uncommitted.pop_back();
            assert!(newest.is_some(), "there must be an uncommitted write to undo");
            let newest = versions.uncommitted.back().map(|(_, entry)| entry);
            before = newest.unwrap_or(&versions.committed).clone();
        });
        self.set_newest(group, topic, partition, before);
    }

    fn update_versions(
        &mut self,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
        change: impl FnOnce(&mut OffsetVersions),
    ) {
        let group_versions =
            self.versions.get_mut(group).expect("the group must have uncommitted writes");
        let key = (topic.clone(), partition);
        let versions =
            group_versions.get_mut(&key).expect("the partition must have uncommitted writes");
        change(versions);
        if versions.uncommitted.is_empty() {
            group_versions.remove(&key);
        }
        if group_versions.is_empty() {
            self.versions.remove(group);
        }
    }

    /// Stores or removes the newest offset of a partition, and returns the previous one.
    fn set_newest(
        &mut self,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
        entry: Option<OffsetEntry>,
    ) -> Option<OffsetEntry> {
        let Some(entry) = entry else { return self.remove_newest(group, topic, partition) };

        let topics = self.newest.entry(group.clone()).or_default();
        let partitions = topics.entry(topic.clone()).or_default();
        if partitions.is_empty() {
            self.groups_by_topic.insert((topic.clone(), group.clone()));
        }

        let old = partitions.insert(partition, entry);
        self.count += usize::from(old.is_none());
        old
    }

    /// Removes and returns the newest offset of a partition, and drops the maps that become empty.
    fn remove_newest(
        &mut self,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
    ) -> Option<OffsetEntry> {
        let topics = self.newest.get_mut(group)?;
        let partitions = topics.get_mut(topic)?;
        let old = partitions.remove(&partition);
        self.count -= usize::from(old.is_some());

        if partitions.is_empty() {
            topics.remove(topic);
            self.groups_by_topic.remove(&(topic.clone(), group.clone()));
        }
        if topics.is_empty() {
            self.newest.remove(group);
        }
        old
    }
}

/// Log replay.
impl Offsets {
    /// Applies an offset from the log; `producer` is set if it belongs to a transaction.
    pub(crate) fn replay(
        &mut self,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
        value: Option<OffsetValue>,
        at: Offset,
        producer: Option<ProducerId>,
    ) {
        assert!(self.versions.is_empty(), "replay must finish before any write");
        self.last_position = at;
        let Some(value) = value else {
            self.set_newest(group, topic, partition, None);
            // A tombstone also removes the offset from open transactions.
            self.drop_pending_before((group.clone(), topic.clone(), partition), at);
            return;
        };
        let entry = OffsetEntry { value, position: at };
        match producer {
            None => {
                self.set_newest(group, topic, partition, Some(entry));
            }
            Some(producer) => {
                self.set_pending(producer, (group.clone(), topic.clone(), partition), Some(entry));
            }
        }
    }
}

/// Transactional offset commits.
impl Offsets {
    /// Writes a pending offset, which takes effect when the transaction commits. Returns what the same transaction had
    /// written for this key, for [`Self::undo_pending`].
    pub(crate) fn write_pending(
        &mut self,
        producer: ProducerId,
        key: OffsetKey,
        value: OffsetValue,
    ) -> Option<OffsetEntry> {
        let at = self.next_position();
        self.set_pending(producer, key, Some(OffsetEntry { value, position: at }))
    }

    /// Undoes a transaction's last write of an offset.
    pub(crate) fn undo_pending(
        &mut self,
        producer: ProducerId,
        key: OffsetKey,
        before: Option<OffsetEntry>,
    ) {
        self.set_pending(producer, key, before);
    }

    fn set_pending(
        &mut self,
        producer: ProducerId,
        key: OffsetKey,
        entry: Option<OffsetEntry>,
    ) -> Option<OffsetEntry> {
        let txn_offsets = self.transactions.entry(producer).or_default();
        let (is_set, old) = match entry {
            Some(entry) => (true, txn_offsets.insert(key.clone(), entry)),
            None => (false, txn_offsets.remove(&key)),
        };
        if txn_offsets.is_empty() {
            self.transactions.remove(&producer);
        }
        match (old.is_some(), is_set) {
            (false, true) => *self.pending_counts.entry(key).or_default() += 1,
            (true, false) => self.decrement_pending(&key),
            _ => {}
        }
        old
    }

    fn decrement_pending(&mut self, key: &OffsetKey) {
        let pending_count =
            self.pending_counts.get_mut(key).expect("the offset must have a pending count");
        *pending_count -= 1;
        if *pending_count == 0 {
            self.pending_counts.remove(key);
        }
    }

    /// Drops the pending transactional writes of an offset that are older than its tombstone at `removed_at`.
    fn drop_pending_before(&mut self, key: OffsetKey, removed_at: Offset) {
        if !self.pending_counts.contains_key(&key) {
            return;
        }
        let older = |txn_offsets: &PendingOffsets| {
            txn_offsets.get(&key).is_some_and(|entry| entry.position < removed_at)
        };
        let producers = self.transactions.iter().filter(|(_, txn_offsets)| older(txn_offsets));
        let producers: Vec<_> = producers.map(|(producer, _)| *producer).collect();
        for producer in producers {
            self.set_pending(producer, key.clone(), None);
        }
    }

    /// Allocates the position of a new marker, for [`Self::end_transaction`].
    pub(crate) fn next_marker_position(&mut self) -> Offset {
        self.next_position()
    }

    /// Completes a transaction whose marker is committed, and returns the groups whose offsets were updated.
    ///
    /// Writes after the marker belong to the producer's next transaction. A marker may be written more than once, and
    /// the producer may continue as soon as the first marker is committed.
    pub(crate) fn end_transaction(
        &mut self,
        producer: ProducerId,
        commit: bool,
        marked_at: Offset,
    ) -> Vec<GroupId> {
        let mut groups = BTreeSet::new();
        let txn_offsets = self.transactions.remove(&producer).unwrap_or_default();
        let (ended, next): (PendingOffsets, PendingOffsets) =
            txn_offsets.into_iter().partition(|(_, entry)| entry.position < marked_at);
        if !next.is_empty() {
            self.transactions.insert(producer, next);
        }
        for (key, entry) in ended {
            self.decrement_pending(&key);
            if commit && self.apply_transactional_commit(&key, entry) {
                groups.insert(key.0);
            }
        }
        groups.into_iter().collect()
    }

    /// Stores an offset of a committed transaction, unless a later record has replaced it. Returns true if stored.
    fn apply_transactional_commit(&mut self, key: &OffsetKey, entry: OffsetEntry) -> bool {
        let (group, topic, partition) = key;
        let versions = self.versions.get_mut(group);
        if let Some(versions) = versions.and_then(|all| all.get_mut(&(topic.clone(), *partition))) {
            // Uncommitted writes are newer than this entry, so the newest view is unchanged.
            let stored = &mut versions.committed;
            let is_newer = stored.as_ref().is_none_or(|stored| stored.position < entry.position);
            if is_newer {
                *stored = Some(entry);
            }
            return is_newer;
        }

        let stored = self.newest.get(group).and_then(|topics| topics.get(topic));
        let stored = stored.and_then(|partitions| partitions.get(partition));
        // A later non-transactional commit wins over an earlier transactional commit, even if the marker comes last.
        let is_newer = stored.is_none_or(|stored| stored.position < entry.position);
        if is_newer {
            self.set_newest(group, topic, *partition, Some(entry));
        }
        is_newer
    }

    /// All offsets in open transactions.
    pub(crate) fn pending(&self) -> impl Iterator<Item = (&OffsetKey, &OffsetValue)> {
        self.transactions.values().flatten().map(|(key, entry)| (key, &entry.value))
    }

    /// Whether an open transaction has written this offset.
    pub(crate) fn is_pending(
        &self,
        group: &GroupId,
        topic: &Topic,
        partition: PartitionIndex,
    ) -> bool {
        !self.pending_counts.is_empty()
            && self.pending_counts.contains_key(&(group.clone(), topic.clone(), partition))
    }

    /// Whether an open transaction has written any offset of the group.
    pub(crate) fn has_pending(&self, group: &GroupId) -> bool {
        self.pending_partitions(group).next().is_some()
    }

    fn pending_partitions(
        &self,
        group: &GroupId,
    ) -> impl Iterator<Item = (&Topic, PartitionIndex)> {
        let first = (group.clone(), Topic::default(), PartitionIndex::ZERO);
        let keys = self.pending_counts.range(first..).map(|(key, _)| key);
        let group = group.clone();
        keys.take_while(move |key| key.0 == group).map(|(_, topic, partition)| (topic, *partition))
    }

    /// Offsets of the group that exist only in open transactions.
    pub(crate) fn pending_only_partitions(
        &self,
        group: &GroupId,
    ) -> BTreeSet<(Topic, PartitionIndex)> {
        self.pending_partitions(group)
            .filter(|(topic, partition)| {
                self.get(ReadIsolation::Newest, group, topic, *partition).is_none()
            })
            .map(|(topic, partition)| (topic.clone(), partition))
            .collect()
    }

    fn next_position(&mut self) -> Offset {
        self.last_position = self.last_position.next();
        self.last_position
    }
}
