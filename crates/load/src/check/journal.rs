//! Tracks the state of every record of a run, using 16 bytes per record.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use ottla_history::Outcome;
use ottla_types::{Offset, PartitionIndex};

use super::Mark;

/// A partition, as an index into the journal's `logs`, and an offset in that partition.
pub(crate) type Place = (PartitionIndex, Option<Offset>);

#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(super) writers: Vec<Writer>,
    pub(super) logs: Vec<Log>,
    numbers: HashMap<(Arc<str>, PartitionIndex), PartitionIndex>,
    kept: u64,
    /// Number of records that are not tracked because they exceed `MAX_TRACKED_RECORDS`.
    pub(super) unkept: u64,
}

/// The records of one producer.
#[derive(Debug, Default)]
pub(super) struct Writer {
    pub(super) scenario: usize,
    pub(super) entries: Vec<Entry>,
    /// Position of the second occurrence of each duplicated record.
    pub(super) again: BTreeMap<u32, (PartitionIndex, Offset)>,
    pub(super) transactions: Vec<Range<usize>>,
}

/// The state of one partition.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) topic: Arc<str>,
    pub(super) index: PartitionIndex,
    /// One past the highest acknowledged offset.
    pub(super) told_end: Offset,
    pub(super) read_end: Offset,
    /// Records below this offset may legitimately be missing: because of retention or compaction, or because the log
    /// could not be read.
    pub(super) complete_from: Offset,
    /// The scenario that copies this partition, and its group's committed offset.
    pub(super) copied: Option<(usize, Offset)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    /// The acknowledged offset; replaced by the actual offset when the record is read back.
    offset: u64,
    pub(super) log: PartitionIndex,
    pub(super) outcome: Outcome,
    pub(super) sight: Sight,
    /// The record was seen at different offsets, or was read after a higher offset.
    pub(super) has_moved: bool,
    pub(super) copies: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sight {
    None,
    /// A `read_committed` consumer received the record during the load.
    Consumed,
    ReadBack,
}

const _: () = assert!(size_of::<Entry>() == 16);

/// Limits the journal to 1.6 GB.
pub(super) const RECORDS_MAX: u64 = 100_000_000;

impl Entry {
    const NEW: Self = Self {
        offset: u64::MAX,
        log: PartitionIndex(0),
        outcome: Outcome::Unknown,
        sight: Sight::None,
        has_moved: false,
        copies: 0,
    };

    pub(super) fn offset(&self) -> Option<Offset> {
        (self.offset != u64::MAX).then_some(Offset(self.offset))
    }

    fn place(&mut self, (log, offset): Place) {
        if let Some(offset) = offset {
            self.has_moved |= self.offset().is_some_and(|known| (self.log, known) != (log, offset));
            self.offset = offset.0;
        }
        self.log = log;
    }
}

impl Journal {
    pub(crate) fn new_writer(&mut self, scenario: usize) -> u32 {
        self.writers.push(Writer { scenario, ..Writer::default() });
        self.writers.len() as u32 - 1
    }

    pub(crate) fn log(&mut self, topic: &Arc<str>, index: PartitionIndex) -> PartitionIndex {
        *self.numbers.entry((Arc::clone(topic), index)).or_insert_with(|| {
            self.logs.push(Log { topic: Arc::clone(topic), index, ..Log::default() });
            PartitionIndex(self.logs.len() as u32 - 1)
        })
    }

    /// Adds entries for a writer's next records before they are sent.
    pub(crate) fn announce(&mut self, writer: u32, records: u64) {
        let Some(writer) = self.writers.get_mut(writer as usize) else { return };
        let kept = records.min(RECORDS_MAX - self.kept);
        writer.entries.resize(writer.entries.len() + kept as usize, Entry::NEW);
        self.kept += kept;
        self.unkept += records - kept;
    }

    /// Records the produce result of a batch.
    pub(crate) fn answered(
        &mut self,
        writer: u32,
        numbers: &[u64],
        (log, base): Place,
        outcome: Outcome,
    ) {
        for (number, at) in numbers.iter().zip(0..) {
            let Some(entry) = self.entry(writer, *number) else { break };
            entry.place((log, base.map(|base| base.plus(at))));
            entry.outcome = outcome;
        }
        if let Some((log, base)) = self.logs.get_mut(log.0 as usize).zip(base) {
            log.told_end = log.told_end.max(base.plus(numbers.len() as u64));
        }
    }

    /// Records the outcome of a transaction. Must be called after the results of its batches are recorded.
    pub(crate) fn ended(&mut self, writer: u32, numbers: Range<u64>, outcome: Outcome) {
        let Some(writer) = self.writers.get_mut(writer as usize) else { return };
        let numbers = numbers.start as usize..numbers.end as usize;
        if let Some(entries) = writer.entries.get_mut(numbers.clone()) {
            entries.iter_mut().for_each(|entry| entry.outcome = outcome);
            writer.transactions.push(numbers);
        }
    }

    pub(crate) fn consumed(&mut self, mark: Mark) {
        if let Some(entry) = self.entry(mark.writer, mark.number.into()).filter(|_| !mark.is_copy) {
            entry.sight = entry.sight.max(Sight::Consumed);
        }
    }

    pub(super) fn read_back(&mut self, mark: Mark, log: PartitionIndex, offset: Offset) {
        let before = self
            .logs
            .get_mut(log.0 as usize)
            .map(|log| std::mem::replace(&mut log.read_end, offset.next()));
        let Some(writer) = self.writers.get_mut(mark.writer as usize) else { return };
        let Some(entry) = writer.entries.get_mut(mark.number as usize) else { return };
        if mark.is_copy {
            entry.copies = entry.copies.saturating_add(1);
        } else if entry.sight == Sight::ReadBack {
            writer.again.insert(mark.number, (log, offset));
        } else {
            entry.sight = Sight::ReadBack;
            entry.place((log, Some(offset)));
        }
        entry.has_moved |= before.is_some_and(|before| offset < before);
    }

    fn entry(&mut self, writer: u32, number: u64) -> Option<&mut Entry> {
        self.writers.get_mut(writer as usize)?.entries.get_mut(number as usize)
    }
}
