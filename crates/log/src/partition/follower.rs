//! Appends batches whose offsets and epochs are already assigned, as a follower receives them from its leader. The
//! producer state is updated but not validated, because the leader has done that.

use bytes::Bytes;
use ottla_record::format::HEADER_LEN;
use ottla_record::{Batch, BatchHeader, Batches, Patch};
use ottla_types::{LeaderEpoch, Offset, WallTime};

use super::PartitionLog;
use super::append::{AppendInfo, max_timestamp, read_marker};
use crate::error::{AppendError, LogError};
use crate::producer::TransactionMarker;
use crate::segment::OutgoingBatch;
use crate::storage::Storage;

/// A complete batch with a verified checksum.
pub(super) struct ReplicatedBatch {
    batch: Batch,
    /// The header to write, if it differs from that in `batch`.
    patched_header: Option<[u8; HEADER_LEN]>,
    /// The header with the actual maximum timestamp, because an old leader may have stored a wrong one.
    header: BatchHeader,
    /// The parsed marker, if the batch is a transaction marker.
    marker: Option<TransactionMarker>,
}

impl ReplicatedBatch {
    /// Replaces the leader epoch, which the checksum does not cover.
    pub(super) fn with_epoch(mut self, epoch: LeaderEpoch) -> Self {
        let mut bytes = *self.batch.bytes().first_chunk().expect("a batch has a header");
        Patch::set_offset_and_epoch(&mut bytes, self.header.base_offset, epoch);

        self.header.leader_epoch = Some(epoch);
        self.patched_header = Some(bytes);
        self
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Writes the leader's epochs to the checkpoint before the batches that follow their gaps are appended. Recovery cannot
    /// derive them from those batches, and drops the ones beyond the log's end.
    ///
    /// # Errors
    /// The disk failed.
    pub fn checkpoint_compacted_epochs(
        &mut self,
        epochs: &[(LeaderEpoch, Offset)],
    ) -> Result<(), LogError> {
        self.reject_if_failed()?;
        let mut expected = self.epochs.clone();
        if !expected.merge(epochs.iter().copied()) {
            return Ok(());
        }

        let current = std::mem::replace(&mut self.epochs, expected);
        let written = self.write_epochs_now();
        self.epochs = current;
        self.epochs.set_checkpoint_stale(true);
        self.checkpointed_epoch = self.checkpointed_epoch.min(self.epochs.latest());

        Ok(written.inspect_err(|error| self.health.fail_unless_shortage(error))?)
    }

    /// Adds the leader's epochs that start where compaction has removed the batches, once the next batch is appended.
    /// Returns false if they contradict this log.
    #[must_use]
    pub fn add_compacted_epochs(&mut self, epochs: &[(LeaderEpoch, Offset)]) -> bool {
        let latest = self.epochs.latest();
        let appended =
            epochs.iter().filter(|(epoch, start)| Some(*epoch) <= latest && *start < self.end);

        let is_consistent = self.epochs.merge(appended.copied());
        self.epochs.truncate_from_start(self.log_start_offset());
        is_consistent
    }

    /// Like [`PartitionLog::append_with_offsets`], but ignores the first batch with a leader epoch above `epoch`, and
    /// all after it. A delayed fetch response may contain records from after the next election, and the follower must
    /// reconcile its log with the new leader before appending those (KAFKA-18723).
    ///
    /// # Errors
    /// See [`PartitionLog::append_with_offsets`].
    pub fn append_as_follower(
        &mut self,
        records: Bytes,
        epoch: LeaderEpoch,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.validate_and_append_replicated(records, Some(epoch), now)
    }

    /// Appends batches with their existing offsets and epochs, from a committed log or from this log's copy in another
    /// directory. Checksums are verified, and an incomplete last batch is ignored. Offsets may have gaps but must not
    /// decrease.
    ///
    /// Returns `None` if there is no complete batch.
    ///
    /// # Errors
    /// A batch is corrupt, its offsets are below the log end offset, or the disk failed.
    pub fn append_with_offsets(
        &mut self,
        records: Bytes,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.validate_and_append_replicated(records, None, now)
    }

    fn validate_and_append_replicated(
        &mut self,
        records: Bytes,
        max_epoch: Option<LeaderEpoch>,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.verify_log_end()?;

        // Validate all batches before writing anything.
        let replicated = self.validate_replicated(records, max_epoch)?;
        self.append_replicated(&replicated, now)
    }

    pub(super) fn append_replicated(
        &mut self,
        replicated: &[ReplicatedBatch],
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        let (Some(first), Some(last)) = (replicated.first(), replicated.last()) else {
            return Ok(None);
        };

        let info = AppendInfo {
            base_offset: first.header.base_offset,
            last_offset: last.header.last_offset(),
            max_timestamp: max_timestamp(replicated.iter().map(|replicated| &replicated.header)),
            log_append_time: None,
            log_start_offset: self.log_start_offset(),
            bytes: replicated.iter().map(|replicated| replicated.batch.bytes().len()).sum(),
            duplicate: false,
        };

        let mut rest = replicated;
        while !rest.is_empty() {
            let (together, remaining) = rest.split_at(single_segment_batch_count(rest));
            self.write_replicated(together, now)?;
            rest = remaining;
        }

        debug_assert_eq!(
            self.end,
            info.last_offset.next(),
            "the log must end after the last replicated batch"
        );
        Ok(Some(info))
    }

    fn validate_replicated(
        &self,
        records: Bytes,
        max_epoch: Option<LeaderEpoch>,
    ) -> Result<Vec<ReplicatedBatch>, AppendError> {
        let mut replicated = Vec::new();
        let mut expected = self.end;
        for batch in Batches::new(records) {
            let batch = batch?;
            if max_epoch.is_some_and(|max_epoch| Some(max_epoch) < batch.header().leader_epoch) {
                break;
            }
            let batch = Batch::parse_checked(batch.into_bytes())?;
            let next = batch.header().next_offset();
            replicated.push(self.check_replicated(batch, expected)?);
            expected = next;
        }
        Ok(replicated)
    }

    /// `expected` is the lowest offset that the batch may have.
    pub(super) fn check_replicated(
        &self,
        batch: Batch,
        expected: Offset,
    ) -> Result<ReplicatedBatch, AppendError> {
        let first = batch.header().base_offset;
        if first < expected {
            return Err(AppendError::UnexpectedOffset { first, end: expected });
        }

        let limits = &self.config.decompress_limits;
        let marker = read_marker(&batch, limits)?;
        let header = batch.header().with_corrected_max_timestamp(batch.bytes(), limits);
        Ok(ReplicatedBatch { batch, patched_header: None, header, marker })
    }

    fn write_replicated(
        &mut self,
        replicated: &[ReplicatedBatch],
        now: WallTime,
    ) -> Result<(), AppendError> {
        let outgoing: Vec<_> = replicated.iter().map(to_outgoing_batch).collect();
        self.write(&outgoing, now)?;
        for ReplicatedBatch { header, marker, .. } in replicated {
            if let Some(epoch) = header.leader_epoch {
                self.epochs.assign(epoch, header.base_offset);
            }
            self.update_producer_state(header, *marker);
        }
        Ok(())
    }
}

/// The number of leading batches, at least one, whose offsets are within `i32::MAX` of the first: the range that one
/// segment's indexes can hold.
fn single_segment_batch_count(replicated: &[ReplicatedBatch]) -> usize {
    let Some(first) = replicated.first() else { return 0 };
    let base = first.header.base_offset;
    let in_index_range = |replicated: &&ReplicatedBatch| {
        replicated.header.last_offset().since(base) <= i32::MAX.unsigned_abs().into()
    };
    replicated.iter().take_while(in_index_range).count().max(1)
}

fn to_outgoing_batch(replicated: &ReplicatedBatch) -> OutgoingBatch<'_> {
    let (head, body) = replicated.batch.bytes().split_at(HEADER_LEN);
    let header_bytes = replicated.patched_header.as_ref().map_or(head, |patched| patched);
    OutgoingBatch { header: replicated.header, header_bytes, body }
}
