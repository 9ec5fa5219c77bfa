//! Tracks the state of every record of a run, using 16 bytes per record.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use ottla_history::Outcome;
use ottla_types::{Offset, PartitionIndex};

use super::RecordStamp;
use crate::payload::KeySequence;
use crate::range_set::RangeSet;

/// Where a record is.
#[derive(Clone, Copy)]
pub(crate) struct RecordPosition {
    /// An index into `Journal::logs`, not a Kafka partition number.
    pub(crate) log: PartitionIndex,
    pub(crate) offset: Option<Offset>,
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(super) writers: Vec<WriterState>,
    pub(super) logs: Vec<PartitionState>,
    log_indexes: HashMap<(Arc<str>, PartitionIndex), PartitionIndex>,
    tracked: u64,
    /// Number of records that are not tracked because they exceed `MAX_TRACKED_RECORDS`.
    pub(super) untracked: u64,
}

/// The records of one producer.
#[derive(Debug, Default)]
pub(super) struct WriterState {
    pub(super) scenario: usize,
    pub(super) keys: Option<KeySequence>,
    pub(super) entries: Vec<RecordEntry>,
    /// The records that were read with another key, value or timestamp.
    pub(super) changed: RangeSet,
    /// For each duplicated record, by record number: the position at which its last duplicate was read.
    pub(super) duplicates: BTreeMap<u32, (PartitionIndex, Offset)>,
    pub(super) transactions: Vec<Range<usize>>,
}

#[derive(Debug, Default)]
pub(super) struct PartitionState {
    pub(super) topic: Arc<str>,
    pub(super) index: PartitionIndex,
    /// One past the highest acknowledged offset.
    pub(super) acked_end: Offset,
    pub(super) read_end: Offset,
    /// Records below this offset may legitimately be missing: because of retention or compaction, or because the log
    /// could not be read.
    pub(super) verifiable_from: Offset,
    /// If the topic is compacted: the highest offset at which each generated key was read back.
    pub(super) last_offsets: Option<HashMap<u64, Offset>>,
    /// If a `txn` scenario copies from this partition: the scenario's index and its group's committed offset.
    pub(super) copied_by: Option<(usize, Offset)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RecordEntry {
    /// The acknowledged offset; replaced by the actual offset when the record is read back.
    offset: u64,
    pub(super) log: PartitionIndex,
    pub(super) outcome: Outcome,
    pub(super) observation: ReadStatus,
    /// The record was seen at different offsets, or was read after a higher offset.
    pub(super) has_wrong_offset: bool,
    pub(super) copies: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadStatus {
    None,
    /// A `read_committed` consumer received the record during the load.
    Consumed,
    ReadBack,
}

const _: () = assert!(size_of::<RecordEntry>() == 16);

/// Maximum number of records that the journal tracks. At 16 bytes each, they take 1.6 GB.
pub(super) const MAX_TRACKED_RECORDS: u64 = 100_000_000;

impl RecordEntry {
    const NEW: Self = Self {
        offset: u64::MAX,
        log: PartitionIndex(0),
        outcome: Outcome::Unknown,
        observation: ReadStatus::None,
        has_wrong_offset: false,
        copies: 0,
    };

    pub(super) fn offset(&self) -> Option<Offset> {
        (self.offset != u64::MAX).then_some(Offset(self.offset))
    }

    pub(super) fn position(&self) -> RecordPosition {
        RecordPosition { log: self.log, offset: self.offset() }
    }

    fn set_position(&mut self, log: PartitionIndex, offset: Option<Offset>) {
        if let Some(offset) = offset {
            self.has_wrong_offset |=
                self.offset().is_some_and(|previous| (self.log, previous) != (log, offset));
            self.offset = offset.0;
        }
        self.log = log;
    }
}

impl Journal {
    /// The id that [`Self::add_writer`] returns next.
    pub(crate) fn next_writer(&self) -> u32 {
        self.writers.len() as u32
    }

    pub(crate) fn add_writer(&mut self, scenario: usize, keys: Option<KeySequence>) -> u32 {
        self.writers.push(WriterState { scenario, keys, ..WriterState::default() });
        self.writers.len() as u32 - 1
    }

    pub(crate) fn get_or_add_partition(
        &mut self,
        topic: &Arc<str>,
        index: PartitionIndex,
    ) -> PartitionIndex {
        *self.log_indexes.entry((Arc::clone(topic), index)).or_insert_with(|| {
            self.logs.push(PartitionState {
                topic: Arc::clone(topic),
                index,
                ..PartitionState::default()
            });
            PartitionIndex(self.logs.len() as u32 - 1)
        })
    }

    /// Adds entries for a writer's next records before they are sent.
    pub(crate) fn track_records(&mut self, writer: u32, records: u64) {
        let Some(writer) = self.writers.get_mut(writer as usize) else { return };
        let tracked = records.min(MAX_TRACKED_RECORDS - self.tracked);
        writer.entries.resize(writer.entries.len() + tracked as usize, RecordEntry::NEW);
        self.tracked += tracked;
        self.untracked += records - tracked;
    }

    /// Records the produce result of a batch.
    pub(crate) fn record_batch_result(
        &mut self,
        writer: u32,
        numbers: &[u64],
        first: RecordPosition,
        outcome: Outcome,
    ) {
        let RecordPosition { log, offset: base } = first;
        for (number, at) in numbers.iter().zip(0..) {
            let Some(entry) = self.entry(writer, *number) else { break };
            entry.set_position(log, base.map(|base| base.plus(at)));
            entry.outcome = outcome;
        }
        if let Some((log, base)) = self.logs.get_mut(log.0 as usize).zip(base) {
            log.acked_end = log.acked_end.max(base.plus(numbers.len() as u64));
        }
    }

    /// Records the outcome of a transaction. Must be called after the results of its batches are recorded.
    pub(crate) fn record_transaction(
        &mut self,
        writer: u32,
        numbers: Range<u64>,
        outcome: Outcome,
    ) {
        let Some(writer) = self.writers.get_mut(writer as usize) else { return };
        let numbers = numbers.start as usize..numbers.end as usize;
        if let Some(entries) = writer.entries.get_mut(numbers.clone()) {
            entries.iter_mut().for_each(|entry| entry.outcome = outcome);
            writer.transactions.push(numbers);
        }
    }

    pub(crate) fn record_consumed(&mut self, stamp: RecordStamp) {
        if let Some(entry) = self.entry(stamp.writer, stamp.number.into())
            && !stamp.is_copy
        {
            entry.observation = entry.observation.max(ReadStatus::Consumed);
        }
    }

    pub(crate) fn record_changed(&mut self, stamp: RecordStamp) {
        if let Some(writer) = self.writers.get_mut(stamp.writer as usize) {
            writer.changed.insert(stamp.number.into()..u64::from(stamp.number) + 1);
        }
    }

    pub(super) fn record_read_back(
        &mut self,
        stamp: RecordStamp,
        log: PartitionIndex,
        offset: Offset,
    ) {
        let previous_end = self
            .logs
            .get_mut(log.0 as usize)
            .map(|log| std::mem::replace(&mut log.read_end, offset.next()));
        let Some(writer) = self.writers.get_mut(stamp.writer as usize) else { return };
        let Some(entry) = writer.entries.get_mut(stamp.number as usize) else { return };
        if stamp.is_copy {
            entry.copies = entry.copies.saturating_add(1);
        } else if entry.observation == ReadStatus::ReadBack {
            writer.duplicates.insert(stamp.number, (log, offset));
        } else {
            entry.observation = ReadStatus::ReadBack;
            entry.set_position(log, Some(offset));
        }
        entry.has_wrong_offset |= previous_end.is_some_and(|previous_end| offset < previous_end);
    }

    fn entry(&mut self, writer: u32, number: u64) -> Option<&mut RecordEntry> {
        self.writers.get_mut(writer as usize)?.entries.get_mut(number as usize)
    }
}
