//! A tiered log (KIP-405): its older records are only in remote storage, so it has two start offsets.
//!
//! The log never accesses remote storage. The caller [exports](PartitionLog::prepare_export) closed segments and
//! [reports](PartitionLog::set_copied) which offsets have a remote copy. Leader epochs are kept back to the log start
//! offset, because they decide which remote segments belong to this log.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_types::{LeaderEpoch, Offset, WallTime};

use super::{DeletedFiles, Expired, ExpiryReason, PartitionLog, sync_if_exists};
use crate::error::{AppendError, LogError};
use crate::format::{LOST_EPOCHS_FILE, SNAPSHOT_SUFFIX, file_name};
use crate::storage::{Storage, if_exists, sync_dir_entries};

/// How long a tiered log keeps its segments on the local disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalRetention {
    /// `local.retention.ms`; `None` for no limit.
    pub age: Option<Duration>,
    /// `local.retention.bytes`; `None` for no limit.
    pub bytes: Option<u64>,
    /// `remote.log.copy.disable`: no more segments are copied, so `retention.ms` and `retention.bytes` apply instead,
    /// also to segments without a copy.
    pub is_copy_disabled: bool,
}

/// A closed segment on the local disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClosedSegment {
    /// From the segment's base offset to that of the next segment.
    pub offsets: Range<Offset>,
    /// The size of the segment file.
    pub bytes: u64,
    /// The time of the last write.
    pub modified: WallTime,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tiering {
    retention: LocalRetention,
    /// All local records before this offset have a remote copy.
    copied_to: Offset,
    /// The requested log start offset before tiering was enabled, and the one that this raised it to.
    raised_start: Option<(Offset, Offset)>,
    has_lost_epochs: bool,
}

impl Tiering {
    pub(super) fn new(retention: LocalRetention, has_lost_epochs: bool) -> Box<Self> {
        Box::new(Self { retention, copied_to: Offset::ZERO, raised_start: None, has_lost_epochs })
    }
}

impl<S: Storage> PartitionLog<S> {
    /// Whether older records may be in remote storage.
    pub fn is_tiered(&self) -> bool {
        self.tiering.is_some()
    }

    /// Enables tiering or changes its settings. `None` disables it, which raises the log start offset to the local log
    /// start offset. A log that was tiered when it was closed must be recovered as
    /// [`tiered`](crate::UnrecoveredLog::tiered), or it forgets its remote records.
    pub fn set_tiering(&mut self, retention: Option<LocalRetention>) {
        match (&mut self.tiering, retention) {
            (None, None) => {}
            (Some(tiering), Some(retention)) => tiering.retention = retention,
            (_, retention) => {
                self.tiering = retention.map(|retention| Tiering::new(retention, false));
                if let Some(tiering) = &mut self.tiering {
                    tiering.raised_start = Some((self.requested_start, self.log_start));
                }

                self.requested_start = self.log_start;
                self.epochs.truncate_from_start(self.log_start);
            }
        }
    }

    /// Lowers the log start offset of a tiered log, whose earlier records turn out to be in remote storage. The caller
    /// must [restore](Self::prepend_leader_epochs) their leader epochs.
    pub fn lower_log_start_offset(&mut self, start: Offset) {
        if self.is_tiered() {
            self.requested_start = self.requested_start.min(start);
        }
    }

    /// Takes back the records from `remote_start` on that enabling tiering has skipped, although they were never deleted:
    /// the log had been tiered before, and was recovered without that config. Returns whether there were any.
    ///
    /// A follower adopts the local log start offset of such a leader as if it were a deletion. `overrides_deletion` takes
    /// the records back in that case too.
    pub fn restore_start_before_tiering(
        &mut self,
        remote_start: Offset,
        overrides_deletion: bool,
    ) -> bool {
        let current = self.requested_start;
        let raised = self.tiering.as_mut().and_then(|it| it.raised_start.take());
        if let Some((before, _)) = raised.filter(|(_, after)| *after == current) {
            let floor = if overrides_deletion && before == current { Offset::ZERO } else { before };
            self.lower_log_start_offset(floor.max(remote_start));
        }

        self.requested_start < current
    }

    /// Tiering is enabled for each new future log, but that skips no records which `source` has not skipped.
    pub(super) fn inherit_raised_start(&mut self, source: &Self) {
        if let Some(tiering) = &mut self.tiering {
            tiering.raised_start = source.tiering.as_ref().and_then(|it| it.raised_start);
        }
    }

    pub(super) fn local_retention(&self) -> Option<LocalRetention> {
        self.tiering.as_ref().map(|tiering| tiering.retention)
    }

    /// The first offset that can be read from the local disk.
    pub fn local_log_start_offset(&self) -> Offset {
        self.log_start
    }

    /// The leader epochs and their start offsets, in ascending order.
    pub fn leader_epochs(&self) -> &[(LeaderEpoch, Offset)] {
        self.epochs.entries()
    }

    /// Whether a tiered log was recovered without the leader epochs of its remote records. Otherwise the records before its
    /// first epoch were deleted on purpose.
    pub fn has_lost_leader_epochs(&self) -> bool {
        self.tiering.as_ref().is_some_and(|tiering| tiering.has_lost_epochs)
    }

    pub(super) fn set_lost_epochs(&mut self, are_lost: bool) -> io::Result<()> {
        let Some(tiering) = self.tiering.as_mut().filter(|it| it.has_lost_epochs != are_lost)
        else {
            return Ok(());
        };

        let marker = self.location.dir.join(LOST_EPOCHS_FILE);
        if are_lost {
            self.location.storage.replace_small(&marker, &[])?;
        } else {
            if_exists(self.location.storage.remove_file(&marker))?;
        }

        tiering.has_lost_epochs = are_lost;
        Ok(())
    }

    /// Restores leader epochs that were lost with their checkpoint file. Entries that do not precede the known ones are
    /// ignored.
    pub fn prepend_leader_epochs(&mut self, earlier: &[(LeaderEpoch, Offset)]) {
        self.epochs.prepend(earlier);
        self.epochs.truncate_from_end(self.end.next());
        self.epochs.truncate_from_start(self.log_start_offset());
    }

    /// The closed segments, oldest first.
    pub fn closed_segments(&self) -> impl Iterator<Item = ClosedSegment> {
        self.segments.windows(2).map(|pair| ClosedSegment {
            offsets: pair[0].base()..pair[1].base(),
            bytes: pair[0].size(),
            modified: pair[0].modified(),
        })
    }

    /// The size of the closed segments that wait for their remote copy, among those that end at or before `end`.
    pub fn uncopied_bytes(&self, end: Offset) -> u64 {
        let Some(tiering) = &self.tiering else { return 0 };
        let is_waiting =
            |it: &ClosedSegment| tiering.copied_to < it.offsets.end && it.offsets.end <= end;

        self.closed_segments().filter(is_waiting).map(|it| it.bytes).sum()
    }

    /// Records that `offsets` have a remote copy, whose last record has leader epoch `last_epoch`. This replaces the
    /// previous report. A range that does not match the log, which may have been truncated since the caller read it,
    /// counts as no copy.
    pub fn set_copied(&mut self, offsets: Range<Offset>, last_epoch: Option<LeaderEpoch>) {
        let last = offsets.end.0.checked_sub(1).and_then(|last| self.epochs.epoch_at(Offset(last)));
        let matches =
            offsets.start <= self.log_start && offsets.end <= self.end && last == last_epoch;
        if let Some(tiering) = &mut self.tiering {
            tiering.copied_to = if matches { offsets.end } else { Offset::ZERO };
        }
    }

    /// After a truncation to `end`, later offsets get other records.
    pub(super) fn forget_copies_from(&mut self, end: Offset) {
        if let Some(tiering) = &mut self.tiering {
            tiering.copied_to = tiering.copied_to.min(end);
        }
    }

    /// Applies local retention to the oldest segment of a tiered log; call it until it returns `None`. The segment is
    /// deleted if it has expired and has a remote copy. An expired active segment is rolled, so that it can be copied.
    ///
    /// Unlike [`PartitionLog::expire`], this needs no checkpoint: segments are deleted durably, one at a time.
    ///
    /// # Errors
    /// The disk failed: the log rejects all later changes. After a [`Shortage`](crate::Shortage) the call can be
    /// retried.
    pub fn delete_local_segment(
        &mut self,
        now: WallTime,
        high_watermark: Offset,
    ) -> Result<Option<DeletedFiles<S>>, LogError> {
        self.reject_if_failed()?;
        let Some(&Tiering { retention, copied_to, .. }) = self.tiering.as_deref() else {
            return Ok(None);
        };

        let base = self.segments[0].base();
        let bytes = self.segments[0].size();
        let end = self.segments.get(1).map_or(self.end, |next| next.base());
        if high_watermark < end || base == end || self.is_compacting() {
            return Ok(None);
        }
        let Some(reason) = self.local_expiry_reason(retention, end, now)? else { return Ok(None) };

        if self.segments.len() == 1 {
            self.roll(now).map_err(|error| match error {
                AppendError::NoSpace { source, .. } | AppendError::Disk { source, .. } => source,
                other => io::Error::other(other),
            })?;
        }

        // A segment is needed if it has records that were neither copied nor deleted. Unless copying is disabled, it
        // waits for its copy; otherwise its records leave the log.
        let is_needed = copied_to < end && self.requested_start < end;
        if is_needed && !retention.is_copy_disabled {
            return Ok(None);
        }
        if is_needed {
            self.set_log_start(end);
        }

        self.secure_state_at_second_segment()
            .inspect_err(|error| self.health.fail_unless_shortage(error))?;
        self.segments.remove(0);
        self.log_start = self.log_start.max(end);
        self.cursors.clear();
        self.dir_unsynced = true;
        let paths = self.mark_deleted_durably(base).inspect_err(|_| self.health.fail())?;
        self.check_invariants();

        let expired = vec![Expired { base_offset: base, bytes, reason }];
        Ok(Some(DeletedFiles::new(Arc::clone(&self.location.storage), paths, expired)))
    }

    /// Why the first segment, which ends at `end`, need not stay on the local disk.
    fn local_expiry_reason(
        &mut self,
        local: LocalRetention,
        end: Offset,
        now: WallTime,
    ) -> io::Result<Option<ExpiryReason>> {
        if end <= self.requested_start {
            return Ok(Some(ExpiryReason::BeforeStart));
        }

        // With copying disabled, a deletion may lose the records, so the topic's own retention applies.
        let (age_max, bytes_max) = if !local.is_copy_disabled {
            (local.age, local.bytes)
        } else if self.config.delete {
            (self.config.retention, self.config.retention_bytes)
        } else {
            (None, None)
        };

        let size = self.size();
        let interval = self.config.index_interval_bytes;
        let first = &mut self.segments[0];
        if let Some(oldest) = age_max.map(|age| now.minus(age).as_millis())
            && first.largest_timestamp(&self.location, oldest, interval)? < oldest
        {
            return Ok(Some(ExpiryReason::Age));
        }

        // With a timestamp in the future, use the file's modification time instead: a producer's clock must not keep
        // copied segments on the disk (KAFKA-20609).
        let future = now.as_millis().saturating_add(1);
        if !local.is_copy_disabled
            && age_max.is_some_and(|age| first.modified() < now.minus(age))
            && future <= first.largest_timestamp(&self.location, future, interval)?
        {
            return Ok(Some(ExpiryReason::Age));
        }

        let is_excess = |limit| limit < size && limit <= size - first.size();
        Ok(bytes_max.is_some_and(is_excess).then_some(ExpiryReason::Size))
    }

    /// Makes durable what recovery could otherwise derive from the first segment: its leader epochs, and the producer
    /// state at its end. The first epoch also shows where the log starts, if its checkpoint is outdated.
    fn secure_state_at_second_segment(&mut self) -> Result<(), LogError> {
        let base = self.segments[1].base();
        let is_being_written = self.flushing.iter().any(|work| work.writes_epochs());
        if is_being_written || self.epochs.is_checkpoint_stale_before(base) {
            self.write_epochs_now()?;
        }

        let path = self.location.dir.join(file_name(base, SNAPSHOT_SUFFIX));
        if self.read_valid_snapshot(base)?.is_some() {
            sync_if_exists(&*self.location.storage, &path)?;
        } else {
            let snapshot = self.snapshot_at_segment(1)?;
            self.location.storage.replace_small(&path, &snapshot)?;
            if let Err(at) = self.snapshots.binary_search(&base) {
                self.snapshots.insert(at, base);
            }
        }

        Ok(sync_dir_entries(&*self.location.storage, &self.location.dir)?)
    }
}
