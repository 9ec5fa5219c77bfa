//! Filters the records of each batch (Kafka's `Cleaner.cleanInto` and `MemoryRecords.filterTo`).

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_record::{
    Batch, BatchError, BatchHeader, BuildError, ControlType, DecompressLimits, RawRecord,
    RawRecords, delete_horizon, raw_body, write_empty_batch, write_retained_records,
};
use ottla_types::{Offset, ProducerEpoch, ProducerId, Timestamp, WallTime};

use super::map::OffsetMap;
use super::transactions::OngoingTransactions;
use crate::txn_index::AbortedTransaction;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerLastRecord {
    /// The producer's last data offset; `None` if only a transaction marker is known.
    pub(crate) offset: Option<Offset>,
    pub(crate) epoch: Option<ProducerEpoch>,
}

/// Parameters that are fixed for one compaction pass.
#[derive(Debug)]
pub(crate) struct CleaningParams {
    pub(crate) producers: HashMap<ProducerId, ProducerLastRecord>,
    /// The end of the compacted range. The batch that ends here is retained, even if empty, to preserve this offset.
    pub(crate) until: Offset,
    pub(crate) now: WallTime,
    pub(crate) delete_retention: Duration,
    /// Whether tombstones and transaction markers are retained even after their delete horizon.
    pub(crate) retains_tombstones: bool,
    pub(crate) limits: DecompressLimits,
}

impl CleaningParams {
    fn is_past_horizon(&self, header: &BatchHeader) -> bool {
        !self.retains_tombstones
            && delete_horizon(header).is_some_and(|horizon| horizon <= self.now.timestamp())
    }

    /// Whether a batch is retained even if it has no records left.
    pub(crate) fn keeps_empty(&self, header: &BatchHeader) -> bool {
        let last_of_producer = header
            .producer_id
            .and_then(|id| self.producers.get(&id))
            .is_some_and(|last| match last.offset {
                Some(offset) => header.last_offset() == offset,
                None => header.attributes.is_control() && header.producer_epoch == last.epoch,
            });
        last_of_producer || header.next_offset() == self.until
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FilterOutcome {
    Removed,
    Unchanged,
    /// The batch is rewritten; [`BatchFilter::written`] returns the new batch.
    Rewritten,
}

/// Record counters for one pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordCounts {
    pub(crate) read: u64,
    pub(crate) kept: u64,
    /// Records without a key.
    pub(crate) invalid: u64,
}

#[derive(Debug)]
pub(crate) enum FilterError {
    Batch(BatchError),
    Build(BuildError),
}

/// Filters batches one at a time, in log order.
#[derive(Debug, Default)]
pub(crate) struct BatchFilter {
    pub(crate) transactions: OngoingTransactions,
    pub(crate) counts: RecordCounts,
    /// For each record of the current batch, whether it is retained.
    keep: Vec<bool>,
    /// The last rewritten batch.
    written: Vec<u8>,
}

/// The decisions that can be made about a batch before its records are read.
#[derive(Clone, Copy, Debug)]
struct BatchRetention {
    /// All records are discarded.
    discard: bool,
    /// The batch is retained even if it has no records left.
    keep_empty: bool,
    /// The batch is the marker of a transaction that has no data left.
    lone_marker: bool,
}

impl BatchFilter {
    /// Decides whether a batch is removed, unchanged or rewritten; its checksum must have been verified. For an abort
    /// marker whose transaction still has data, also returns the entry for the new transaction index.
    pub(crate) fn filter_batch(
        &mut self,
        params: &CleaningParams,
        map: &OffsetMap,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(FilterOutcome, Option<AbortedTransaction>), FilterError> {
        let (retention, aborted) =
            self.batch_retention(params, header, bytes).map_err(FilterError::Batch)?;
        if retention.discard && !retention.keep_empty {
            return Ok((FilterOutcome::Removed, aborted));
        }
        // The records need not be decompressed or parsed.
        if !retention.keep_empty
            && map.are_all_superseded(&(header.base_offset..header.next_offset()))
        {
            self.counts.read += u64::from(header.record_count);
            return Ok((FilterOutcome::Removed, aborted));
        }
        self.filter_records(params, map, header, bytes, retention).map(|outcome| (outcome, aborted))
    }

    /// The batch that was written for the most recent [`FilterOutcome::Rewritten`].
    pub(crate) fn rewritten_batch(&self) -> &[u8] {
        &self.written
    }

    fn batch_retention(
        &mut self,
        params: &CleaningParams,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(BatchRetention, Option<AbortedTransaction>), BatchError> {
        let control = header.attributes.is_control();
        let (discardable, aborted) = if control {
            let kind = control_type(header, bytes, &params.limits)?;
            self.transactions.on_control(header, kind)
        } else {
            (self.transactions.on_data(header), None)
        };

        let retention = BatchRetention {
            discard: discardable && (!control || params.is_past_horizon(header)),
            keep_empty: params.keeps_empty(header),
            lone_marker: discardable && control,
        };
        Ok((retention, aborted))
    }

    /// Decides on each record of a batch. If the batch changes, its new bytes are left in `self.written`.
    fn filter_records(
        &mut self,
        params: &CleaningParams,
        map: &OffsetMap,
        header: &BatchHeader,
        bytes: &[u8],
        retention: BatchRetention,
    ) -> Result<FilterOutcome, FilterError> {
        let mut scratch = Bytes::new();
        let body = raw_body(header, bytes, &params.limits, &mut scratch);
        let body = body.map_err(FilterError::Batch)?;

        self.keep.clear();
        let mut kept = 0_u64;
        let mut keeps_tombstone = false;
        for record in RawRecords::new(header, body) {
            let record = record.map_err(FilterError::Batch)?;
            let keep = !retention.discard
                && (header.attributes.is_control()
                    || self.should_retain_record(params, map, header, &record));
            kept += u64::from(keep);
            keeps_tombstone |= keep && !record.has_value;
            self.keep.push(keep);
        }

        self.counts.read += self.keep.len() as u64;
        self.counts.kept += kept;

        self.written.clear();
        if kept == 0 {
            if !retention.keep_empty {
                return Ok(FilterOutcome::Removed);
            }
            write_empty_batch(header, &mut self.written);
            return Ok(FilterOutcome::Rewritten);
        }

        // The first pass that keeps a tombstone or a lone marker sets the time after which it may be removed.
        let sets_horizon =
            (keeps_tombstone || retention.lone_marker) && delete_horizon(header).is_none();
        let keeps_all = kept == self.keep.len() as u64;
        if keeps_all && !sets_horizon {
            return Ok(FilterOutcome::Unchanged);
        }

        let horizon: Timestamp = params.now.plus(params.delete_retention).timestamp();
        let keep = |index: usize| self.keep.get(index).copied().unwrap_or(false);
        let new_horizon = sets_horizon.then_some(horizon);
        let built = write_retained_records(header, body, keep, new_horizon, &mut self.written)
            .map_err(FilterError::Batch)?;
        built.map_err(FilterError::Build)?;
        Ok(FilterOutcome::Rewritten)
    }

    fn should_retain_record(
        &mut self,
        params: &CleaningParams,
        map: &OffsetMap,
        header: &BatchHeader,
        record: &RawRecord<'_>,
    ) -> bool {
        if map.latest_offset().is_none_or(|latest| latest < record.offset) {
            return true;
        }
        let Some(key) = record.key else {
            self.counts.invalid += 1;
            return false;
        };
        let newest = match map.is_superseded(record.offset) {
            Some(superseded) if record.offset <= header.last_offset() => !superseded,
            _ => map.get(key).is_none_or(|newest| newest <= record.offset),
        };

        newest && (record.has_value || !params.is_past_horizon(header))
    }
}

/// The type of a control batch; `None` if compaction has removed its record.
pub(crate) fn control_type(
    header: &BatchHeader,
    bytes: &[u8],
    limits: &DecompressLimits,
) -> Result<Option<ControlType>, BatchError> {
    if header.record_count == 0 {
        return Ok(None);
    }
    // Copying is cheap: a marker is small, and there is only one per transaction.
    let batch = Batch::parse(Bytes::copy_from_slice(bytes))?;
    let record = batch.records(limits)?.next().transpose()?;
    record.map(|record| ControlType::of(&record)).transpose()
}
