//! Raft's view of the log: the untrimmed entries, their offsets, and the newest snapshot.
//!
//! This is an in-memory copy of the write-ahead log. Entries are added when they are submitted for writing, as raft's
//! asynchronous mode expects; raft itself tracks which are on disk. [`Storage::snapshot`] never blocks: if there is no
//! suitable snapshot, it returns an error and flags that one is needed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_types::Offset;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::entry::LogEntry;
use crate::ids::RaftId;
use crate::snapshot::SnapshotId;
use crate::state_file::LogPoint;

/// A snapshot on disk, as raft sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredSnapshot {
    pub(crate) point: LogPoint,
    pub(crate) id: SnapshotId,
    /// Voters at the end of the snapshot.
    pub(crate) voters: Vec<RaftId>,
}

#[derive(Debug, Default)]
pub(crate) struct RaftStore {
    trimmed: LogPoint,
    entries: VecDeque<LogEntry>,
    initial: (HardState, Vec<RaftId>),
    snapshot: Option<StoredSnapshot>,
    snapshot_needed: AtomicBool,
}

impl RaftStore {
    pub(crate) fn new(
        trimmed: LogPoint,
        entries: Vec<LogEntry>,
        hard_state: HardState,
        voters: Vec<RaftId>,
    ) -> Self {
        let initial = (hard_state, voters);
        Self { trimmed, entries: entries.into(), initial, ..Self::default() }
    }

    pub(crate) fn trim_point(&self) -> LogPoint {
        self.trimmed
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.trimmed.index + u64::try_from(self.entries.len()).expect("the entry count fits in u64")
    }

    /// The log end offset after the last entry, committed or not.
    pub(crate) fn end(&self) -> Offset {
        self.entries.back().map_or(self.trimmed.end, |entry| entry.end)
    }

    pub(crate) fn entry(&self, index: u64) -> Option<&LogEntry> {
        let at = index.checked_sub(self.trimmed.index)?.checked_sub(1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// The log end offset after an entry; `None` if the entry is unknown.
    pub(crate) fn end_offset_after(&self, index: u64) -> Option<Offset> {
        if index == self.trimmed.index {
            return Some(self.trimmed.end);
        }
        self.entry(index).map(|entry| entry.end)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &LogEntry> {
        self.entries.iter()
    }

    /// Appends an entry after its predecessor, replacing any entries at or after its index.
    pub(crate) fn append_entry(&mut self, entry: LogEntry) {
        assert!(entry.index > self.trimmed.index, "the entry was already trimmed");
        while self.last_index() >= entry.index {
            self.entries.pop_back();
        }
        assert!(entry.index == self.last_index() + 1, "entry indexes have a gap");
        assert!(entry.base == self.end(), "entry offsets have a gap");
        self.entries.push_back(entry);
    }

    /// The raft index, term, end offset and last batch epoch as of an entry; `None` if the entry is unknown.
    pub(crate) fn log_point_at(&self, index: u64) -> Option<LogPoint> {
        if index == self.trimmed.index {
            return Some(self.trimmed);
        }
        let entry = self.entry(index)?;
        let until = usize::try_from(index - self.trimmed.index).ok()?;
        let mut batches = self.entries.iter().take(until).rev().filter(|e| !e.batch.is_empty());
        let epoch = batches.next().map(LogEntry::epoch).or(self.trimmed.epoch);
        Some(LogPoint { index, term: entry.term, end: entry.end, epoch })
    }

    /// Like [`Self::log_point_at`], but finds the entry by the end offset of its batch.
    pub(crate) fn point_ending_at(&self, end: Offset) -> Option<LogPoint> {
        if end == self.trimmed.end {
            return Some(self.trimmed);
        }
        let found = self.entries.iter().find(|entry| entry.end == end && !entry.batch.is_empty());
        found.and_then(|entry| self.log_point_at(entry.index))
    }

    /// Removes the entries up to `index`.
    pub(crate) fn trim(&mut self, index: u64) {
        let point = self.log_point_at(index).expect("only known entries are trimmed");
        while self.trimmed.index < index {
            self.entries.pop_front();
            self.trimmed.index += 1;
        }
        self.trimmed = point;
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.point.index < index) {
            // The snapshot is useless to peers now, because entries that follow it have been trimmed.
            self.snapshot = None;
        }
    }

    /// Resets the log to the end of an installed snapshot.
    pub(crate) fn install(&mut self, snapshot: StoredSnapshot) {
        assert!(
            snapshot.point.index > self.trimmed.index,
            "the snapshot to install is not newer than the trim point"
        );
        self.entries.clear();
        self.trimmed = snapshot.point;
        self.snapshot = Some(snapshot);
    }

    /// Registers a locally written snapshot; returns whether raft can use it.
    pub(crate) fn register_snapshot(&mut self, snapshot: StoredSnapshot) -> bool {
        let usable = snapshot.point.index >= self.trimmed.index && snapshot.point.index > 0;
        let newer = self.snapshot.as_ref().is_none_or(|old| old.point.index < snapshot.point.index);
        if usable && newer {
            self.snapshot = Some(snapshot);
        }
        usable
    }

    /// The stored snapshot, if it is the one with this index.
    pub(crate) fn snapshot_at(&self, index: u64) -> Option<SnapshotId> {
        let stored = self.snapshot.as_ref().filter(|stored| stored.point.index == index);
        stored.map(|stored| stored.id)
    }

    /// Whether raft has asked for a snapshot that does not exist yet; clears the flag.
    pub(crate) fn take_snapshot_needed(&self) -> bool {
        self.snapshot_needed.swap(false, Ordering::Relaxed)
    }
}

impl Storage for RaftStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let (hard_state, voters) = &self.initial;
        let voters: Vec<u64> = voters.iter().map(|id| id.to_wire()).collect();
        Ok(RaftState::new(hard_state.clone(), ConfState::from((voters, Vec::new()))))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.trimmed.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last_index() + 1, "raft requested entries beyond the end of the log");
        let limit = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0_u64;
        let entries = (low..high).map_while(|index| {
            let entry = self.entry(index)?;
            let first = size == 0;
            size += u64::try_from(entry.batch.len()).expect("the batch length fits in u64") + 32;
            (first || size <= limit).then(|| entry.to_raft())
        });
        Ok(entries.collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.trimmed.index {
            return Ok(self.trimmed.term);
        }
        if index < self.trimmed.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let entry = self.entry(index);
        entry.map(|entry| entry.term).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.trimmed.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let stored = self.snapshot.as_ref().filter(|s| s.point.index >= request_index);
        let Some(stored) = stored else {
            self.snapshot_needed.store(true, Ordering::Relaxed);
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };

        let voters: Vec<u64> = stored.voters.iter().map(|id| id.to_wire()).collect();
        // Raft rejects a snapshot whose members do not include the receiver, so list a non-voter as a learner.
        let receiver = (!voters.contains(&to)).then_some(to);

        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = stored.point.index;
        metadata.term = stored.point.term;
        metadata
            .set_conf_state(ConfState::from((voters, receiver.into_iter().collect::<Vec<_>>())));
        Ok(snapshot)
    }
}
