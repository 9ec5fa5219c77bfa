//! A log that holds another cluster's batches at their original offsets.
//!
//! Mirrored batches get this cluster's leader epochs, and all of them are below the log's first own epoch. Their producer
//! ids mean nothing here, so they leave no producer state except their open transactions, which are
//! [ownerless](PartitionLog::ownerless_transactions).

use ottla_record::Batch;
use ottla_types::{LeaderEpoch, Offset, ProducerId, WallTime};

use super::{AppendInfo, PartitionLog};
use crate::error::AppendError;
use crate::storage::Storage;

/// The first own epoch of a log that is still a mirror. No leader epoch reaches it.
pub const NO_OWN_EPOCH: LeaderEpoch = LeaderEpoch(u32::MAX);

impl<S: Storage> PartitionLog<S> {
    /// The first leader epoch with this cluster's own records: 0 unless the log is or was a mirror.
    pub fn first_own_epoch(&self) -> LeaderEpoch {
        self.first_own_epoch
    }

    /// Declares that the batches with a leader epoch below `epoch` are mirrored. It must be set before a batch with that
    /// epoch is appended, and also [for recovery](crate::UnrecoveredLog::first_own_epoch).
    pub fn set_first_own_epoch(&mut self, epoch: LeaderEpoch) {
        self.first_own_epoch = epoch;

        // A tool that lacks the topic's configs may have rebuilt the state from mirrored batches.
        if epoch == NO_OWN_EPOCH {
            self.producers.disown_before(self.end, self.end);
        } else if let Some(own_start) = self.own_start_offset() {
            self.producers.disown_before(own_start, self.end);
        }
    }

    /// The offset at which this cluster's own records begin. `None` unless the log still has mirrored records.
    pub fn own_start_offset(&self) -> Option<Offset> {
        let epochs = self.epochs.entries();
        let mirrored = epochs.partition_point(|(epoch, _)| *epoch < self.first_own_epoch);

        (mirrored > 0).then(|| epochs.get(mirrored).map_or(self.end, |(_, start)| *start))
    }

    /// The producers and first offsets of the open transactions, oldest first.
    pub fn open_transactions(&self) -> impl Iterator<Item = (ProducerId, Offset)> {
        self.producers.open_transactions()
    }

    /// The leader epoch of the last record, or the latest epoch if the log has no records.
    pub fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        if self.log_start_offset() < self.end {
            self.epochs.epoch_at(Offset(self.end.0 - 1))
        } else {
            self.epochs.latest()
        }
    }

    /// Appends another cluster's batches at their offsets, with their leader epoch replaced by `epoch`. Every byte under
    /// the checksum stays, and the caller must have verified it. Offsets may have gaps.
    ///
    /// Returns `None` if there is no batch.
    ///
    /// # Errors
    /// A marker is corrupt, offsets are below the log end offset, or the disk failed.
    pub fn append_mirrored(
        &mut self,
        batches: &[Batch],
        epoch: LeaderEpoch,
        now: WallTime,
    ) -> Result<Option<AppendInfo>, AppendError> {
        self.verify_log_end()?;

        let mut replicated = Vec::with_capacity(batches.len());
        let mut expected = self.end;
        for batch in batches {
            replicated.push(self.check_replicated(batch.clone(), expected)?.with_epoch(epoch));
            expected = batch.header().next_offset();
        }

        self.append_replicated(&replicated, now)
    }
}
