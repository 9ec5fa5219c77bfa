//! Restarts a tiered log after a remote segment, so that a follower need not fetch the records before it.

use std::io;

use bytes::Bytes;
use ottla_types::{LeaderEpoch, Offset, ProducerId, WallTime};

use super::PartitionLog;
use crate::epochs::LeaderEpochs;
use crate::error::LogError;
use crate::format::{LOG_SUFFIX, SNAPSHOT_SUFFIX, file_name};
use crate::producer::{ProducerStateManager, decode, encode};
use crate::recovery::{remove_segment, replay_segment};
use crate::segment::Segment;
use crate::storage::{Storage, sync_dir_entries};

/// What a log derives from all records before an offset: leader epochs and producer state.
#[derive(Clone, Debug)]
pub struct RestartState {
    offset: Offset,
    epochs: LeaderEpochs,
    producers: ProducerStateManager,
    snapshot: Bytes,
}

impl RestartState {
    /// Parses the leader epoch checkpoint and the producer snapshot of a segment that ends before `offset`.
    ///
    /// # Errors
    /// Returns the reason why one of them is corrupt.
    pub fn parse(offset: Offset, leader_epochs: &[u8], snapshot: Bytes) -> Result<Self, String> {
        let mut epochs = LeaderEpochs::parse(&String::from_utf8_lossy(leader_epochs))
            .map_err(|reason| format!("corrupt leader epoch checkpoint: {reason}"))?;
        epochs.truncate_from_end(offset);
        let producers = decode(snapshot.clone())
            .map_err(|error| format!("corrupt producer snapshot: {error}"))?;
        Ok(Self { offset, epochs, producers, snapshot })
    }

    /// The state of a log that has no records before `offset`.
    pub fn empty(offset: Offset) -> Self {
        let producers = ProducerStateManager::default();
        Self { offset, epochs: LeaderEpochs::default(), snapshot: encode(&producers), producers }
    }

    /// Converts the state of another cluster's log. All its records get the leader epoch `epoch`. Its producer ids mean
    /// nothing here, so only its open transactions remain, as [ownerless](PartitionLog::ownerless_transactions) ones.
    #[must_use]
    pub fn into_imported(self, epoch: LeaderEpoch) -> Self {
        let producers = ProducerStateManager::with_ownerless_transactions(
            self.producers.open_transactions().collect(),
        );
        let mut epochs = LeaderEpochs::default();
        epochs.assign(epoch, Offset::ZERO);
        Self { offset: self.offset, epochs, snapshot: encode(&producers), producers }
    }

    /// The leader epochs and their start offsets, in ascending order.
    pub fn leader_epochs(&self) -> &[(LeaderEpoch, Offset)] {
        self.epochs.entries()
    }

    /// The offset at which the log restarts.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// The first offset of the oldest transaction that is open at [`Self::offset`].
    pub fn first_open_transaction(&self) -> Option<Offset> {
        self.producers.first_open_transaction_offset()
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Deletes all local records, and durably restarts the log with `state`. The offsets from `log_start` up to there
    /// are in remote storage. The caller must first set any checkpointed recovery point to 0.
    ///
    /// After a crash during the call, the log is a part of the old one, is empty at `log_start`, or is complete. It
    /// never starts at the new offset without its leader epochs and producer state.
    ///
    /// # Errors
    /// As for [`PartitionLog::truncate_fully`].
    ///
    /// # Panics
    /// If the log is not tiered, or `log_start` is not below the offset of `state`.
    pub fn restart_after_remote(
        &mut self,
        log_start: Offset,
        state: RestartState,
        now: WallTime,
    ) -> Result<(), LogError> {
        assert!(self.is_tiered(), "only a tiered log has remote records");
        assert!(log_start < state.offset, "no record would be in remote storage");
        self.truncate_fully(log_start, now)?;
        self.health.begin_truncation();
        let installed = self.install(log_start, state, now);
        self.end_installation(installed)
    }

    /// Moves the end of a log without local records forward to the offset of `state`. The offsets from `log_start` up to
    /// there are in remote storage. After a crash during the call, the log has its old end or the new one.
    ///
    /// # Errors
    /// As for [`PartitionLog::truncate_fully`].
    ///
    /// # Panics
    /// Unless the log [can skip](Self::can_skip_to) to that offset, and `log_start` is between its start and there.
    pub fn skip_remote_records(
        &mut self,
        log_start: Offset,
        state: RestartState,
        now: WallTime,
    ) -> Result<(), LogError> {
        assert!(self.can_skip_to(state.offset), "the log cannot skip to {}", state.offset);
        assert!(
            (self.requested_start..=state.offset).contains(&log_start),
            "wrong log start offset {log_start}"
        );

        self.reject_if_failed()?;
        self.begin_truncation()?;

        // A move to another directory must start over.
        self.truncations += 1;
        self.last_full_truncation = self.truncations;
        self.cursors.clear();
        self.closed_at = None;
        self.epochs_valid_to = None;
        self.end_unverified = false;

        let installed = self.install(log_start, state, now);
        self.end_installation(installed)
    }

    /// Whether the log is tiered, has no local records and ends before `offset`.
    pub fn can_skip_to(&self, offset: Offset) -> bool {
        self.is_tiered()
            && self.segments.len() == 1
            && self.active_segment_base() == self.end
            && self.end < offset
    }

    /// The producers of open transactions that no coordinator will end. The leader must abort them, with producer epoch
    /// 0, before it appends anything else.
    pub fn ownerless_transactions(&self) -> impl Iterator<Item = ProducerId> {
        self.producers.ownerless_transactions()
    }

    fn end_installation(&mut self, installed: io::Result<()>) -> Result<(), LogError> {
        self.health.end_truncation(installed.is_ok());
        installed?;
        self.check_invariants();
        self.flush().map(drop).inspect_err(|_| self.health.fail())
    }

    /// Moves an empty log to the offset of `state`. Recovery discards a snapshot and epochs beyond the log end offset,
    /// so nothing takes effect until the segment is renamed.
    fn install(&mut self, log_start: Offset, state: RestartState, now: WallTime) -> io::Result<()> {
        let RestartState { offset, mut epochs, producers, snapshot } = state;
        epochs.truncate_from_start(log_start);

        // The replica that has written the state may have lost its earlier epochs.
        if log_start < offset && epochs.epoch_at(log_start).is_none() {
            self.set_lost_epochs(true)?;
        }

        let storage = &*self.location.storage;
        let dir = &self.location.dir;
        storage.replace_small(&dir.join(file_name(offset, SNAPSHOT_SUFFIX)), &snapshot)?;
        storage.replace_small(&self.epochs_path(), epochs.render().as_bytes())?;
        let empty = self.active_segment_base();
        let path = |base| dir.join(file_name(base, LOG_SUFFIX));
        storage.rename(&path(empty), &path(offset))?;
        sync_dir_entries(storage, dir)?;
        remove_segment(&self.location, empty)?;

        self.segments = vec![Segment::create(&self.location, offset, now)?];
        self.log_start = offset;
        self.end = offset;
        self.flushed = offset;
        self.requested_start = log_start;
        self.remove_snapshots(|at| at != offset)?;

        epochs.set_checkpoint_stale(false);
        self.checkpointed_epoch = epochs.latest();
        self.epochs = epochs;
        self.producers = producers;
        self.snapshots = vec![offset];
        self.journal_state.reset(offset);
        self.dir_unsynced = true;
        Ok(())
    }

    /// The state at `start`, the first local batch, if earlier records are in remote storage. Deleted ones count while
    /// their transaction is open there: they return if the leader loses its log start offset in a crash.
    pub(super) fn state_at_local_start(
        &mut self,
        start: Offset,
    ) -> Result<Option<RestartState>, LogError> {
        if !self.is_tiered() || start == Offset::ZERO {
            return Ok(None);
        }

        let index = self.segment_index_of(start);
        let mut producers = decode(self.snapshot_at_segment(index)?).map_err(io::Error::other)?;

        // DeleteRecords, or a leader with other segments, has put the start inside the segment.
        let segment = &mut self.segments[index];
        if segment.base() < start {
            let limits = &self.config.decompress_limits;
            replay_segment(
                &self.location,
                segment,
                Offset::ZERO..start,
                &mut producers,
                false,
                limits,
                self.first_own_epoch,
            )?;
        }

        let state = RestartState::parse(start, self.epochs.render().as_bytes(), encode(&producers))
            .map_err(io::Error::other)?;
        let has_remote_records = self.log_start_offset() < start;

        Ok((has_remote_records || state.first_open_transaction().is_some()).then_some(state))
    }
}
