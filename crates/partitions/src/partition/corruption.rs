//! Detects and repairs corruption in one log: truncates corrupt records for re-replication, and rebuilds indexes.

use std::sync::atomic::Ordering;

use ottla_log::{LogError, ReadError, Storage, VerificationReport};
use ottla_record::{Batch, Batches};
use ottla_replica::TruncationOutcome;
use ottla_types::{MonoTime, Offset, WallTime};

use super::{Partition, usable_replica};

/// Bytes to check at a stuck follower's offset. This matches the default `replica.fetch.max.bytes`, because a follower
/// rejects the whole fetch if any batch is corrupt.
const CHECK_BYTES: usize = 1 << 20;

impl<S: Storage> Partition<S> {
    /// The offset at which a follower is stuck, if this leader's log is corrupt there.
    pub(crate) fn corrupt_offset_blocking_follower(&self, now: MonoTime) -> Option<Offset> {
        let mut state = self.state.lock();
        let replica = usable_replica(&mut state.replica).ok()?;
        let at = replica.detect_stuck_follower(now)?;
        let log = replica.log_mut();
        let end = log.end_offset();
        let is_corrupt = match log.read_bytes(at, CHECK_BYTES, end) {
            Ok(bytes) => Batches::new(bytes).any(|batch| {
                batch.and_then(|batch| Batch::parse_checked(batch.into_bytes())).is_err()
            }),
            Err(error) => matches!(error, ReadError::Corrupt { .. }),
        };
        is_corrupt.then_some(at)
    }

    /// Rebuilds the indexes and leader epochs that a scrub found to be inconsistent with the batches.
    pub(crate) fn repair_indexes_and_epochs(&self, verified: &VerificationReport) {
        let partition = &self.topic_partition;
        match self.with_log(|log| log.rebuild_indexes(verified)) {
            None | Some(Ok(0) | Err(LogError::Failed)) => {}
            Some(Ok(segments)) => tracing::info!(%partition, segments, "rebuilt indexes"),
            Some(Err(error)) => self.handle_log_error(&mut self.state.lock(), &error),
        }
        if verified.has_wrong_epochs() {
            self.rebuild_epochs();
        }
    }

    /// Rebuilds the leader epoch cache from the batches.
    pub(crate) fn rebuild_epochs(&self) {
        let mut state = self.state.lock();
        let Ok(replica) = usable_replica(&mut state.replica) else { return };
        let rebuilt = replica.rebuild_leader_epochs();
        drop(state);
        let partition = &self.topic_partition;
        match rebuilt {
            Ok(()) => {
                tracing::warn!(%partition, "the leader epoch cache was wrong; rebuilt it from the log")
            }
            Err(error) => {
                tracing::error!(%partition, %error, "failed to rebuild the leader epoch cache");
                self.handle_log_error(&mut self.state.lock(), &error);
            }
        }
    }

    /// Truncates a follower's log before the segment that starts at `from`, so that the rest is re-replicated. Call
    /// [`Partition::prepare_truncation`] first. On failure, returns the `from` offset for the next attempt.
    pub(crate) fn truncate_corrupt_tail(&self, from: Offset, now: WallTime) -> Result<(), Offset> {
        let mut state = self.state.lock();
        let limits = state.truncating_to.take();
        state.truncations += 1;

        let Some(replica) = &mut state.replica else { return Ok(()) };
        let TruncationOutcome { end, before, .. } = match replica.truncate_corrupt_tail(from, now) {
            Ok(truncated) => truncated,
            // The corruption begins before `from`.
            Err(LogError::Read(ReadError::Corrupt { segment, .. })) if segment < from => {
                return Err(segment);
            }
            Err(error) => {
                state.keep_limits_of_failed_log(limits);
                self.handle_log_error(&mut state, &error);
                return Err(from);
            }
        };
        self.high_watermark.store(replica.high_watermark().0, Ordering::Release);
        self.lower_cleaned_offset(end);
        self.set_uncleanable(false);
        state.has_wrong_end = false;
        state.waiting.on_truncated(end);
        let partition = &self.topic_partition;
        tracing::warn!(%partition, new_end_offset = %end, old_end_offset = %before, "truncated corrupt records and kept them in .quarantine files; re-replicating from the leader");
        Ok(())
    }
}
