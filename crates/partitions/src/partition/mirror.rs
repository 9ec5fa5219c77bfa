//! A partition that mirrors another cluster's: the leader's appends, the cut, and the end of a promotion. Crate
//! `mirroring` fetches the batches.

use std::sync::Arc;

use bytes::Bytes;
use ottla_log::{AbortedTransaction, AppendError, NO_OWN_EPOCH, Storage};
use ottla_metadata::mirror::MirrorTopic;
use ottla_record::{Batch, BatchBuilder, BatchHeader, Compression, write_empty_batch};
use ottla_replica::{Replica, TruncateError};
use ottla_types::{ErrorCode, LeaderEpoch, Offset, ProducerId, WallTime};

use super::append::notify_followers;
use super::{ANY_EPOCH, FollowError, Partition, PartitionConfig, leader_replica};
use crate::rejection::Rejection;

/// Each takes memory, and the source decides how many there are.
const OPEN_TRANSACTIONS_MAX: usize = 100_000;

/// The log of a partition that is or was a mirror, as its leader sees it.
#[derive(Clone, Debug)]
pub struct MirrorLogState {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The last stable offset.
    pub last_stable: Offset,
    /// The producers and first offsets of the source's open transactions.
    pub open_transactions: Vec<(ProducerId, Offset)>,
    /// Why no batches may be appended for now.
    pub obstacle: Option<&'static str>,
}

/// Where a promoted partition's own records begin, and the source's transactions that were aborted there.
pub type Promotion = (Offset, Vec<AbortedTransaction>);

impl PartitionConfig {
    pub(super) fn is_mirror(&self) -> bool {
        self.mirror.as_ref().is_some_and(|it| !it.is_promoted())
    }

    /// The first leader epoch whose batches are not mirrored.
    pub(crate) fn first_own_epoch(&self) -> LeaderEpoch {
        self.mirror.as_ref().map_or(LeaderEpoch::ZERO, |it| it.own_epoch.unwrap_or(NO_OWN_EPOCH))
    }
}

/// The error for a producer.
pub(super) fn mirror_rejection(topic: &MirrorTopic) -> Rejection {
    let mirror = &topic.link.mirror;

    if topic.holds_producers {
        let text =
            format!("the topic is a mirror until `ottla mirror promote {mirror}` has finished");
        return Rejection::with_message(ErrorCode::NotEnoughReplicas, text);
    }
    let text = format!(
        "the topic is a read-only mirror; `ottla mirror promote {mirror}` makes it writable"
    );
    Rejection::with_message(ErrorCode::PolicyViolation, text)
}

impl<S: Storage> Partition<S> {
    /// Whether the topic is a mirror that has not been promoted.
    pub fn is_mirror(&self) -> bool {
        self.config.load().is_mirror()
    }

    /// Whether the topic is or was a mirror, so that even its uncommitted batches may have gaps.
    pub(crate) fn has_mirrored_batches(&self) -> bool {
        self.config.load().mirror.is_some()
    }

    /// The state of the log, if this broker is the leader in `epoch`.
    pub fn mirror_log_state(&self, epoch: LeaderEpoch) -> Result<MirrorLogState, ErrorCode> {
        let is_full = !self.admits_records(false);
        let local_limit = self.config.load().tiering.and_then(|it| it.local.bytes);

        let mut state = self.lock_for_read()?;
        let replica = leader_replica(&mut state.replica, epoch.to_wire())?;
        let last_stable = replica.last_stable_offset();
        let log = replica.log();

        // A segment with an open transaction is not copied before its marker has been mirrored.
        let obstacle = if self.is_hung() {
            Some("the log directory is hung")
        } else if is_full {
            Some("the disk is full")
        } else if replica.check_min_isr().is_err() {
            Some("fewer replicas than min.insync.replicas are in sync")
        } else if local_limit.is_some_and(|limit| limit < log.uncopied_bytes(last_stable)) {
            Some("more than local.retention.bytes wait for their copy to tiered storage")
        } else if log.open_transactions().nth(OPEN_TRANSACTIONS_MAX).is_some() {
            Some("the source has more than 100,000 open transactions in the partition")
        } else {
            None
        };

        Ok(MirrorLogState {
            start: log.log_start_offset(),
            end: log.end_offset(),
            high_watermark: replica.high_watermark(),
            last_stable,
            open_transactions: log.open_transactions().collect(),
            obstacle,
        })
    }

    /// The last batch on the leader's disk; `None` if retention has deleted it. Blocks on disk I/O.
    pub fn last_mirrored_batch(&self, epoch: LeaderEpoch) -> Result<Option<Batch>, ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let log = leader_replica(&mut state.replica, epoch.to_wire())?.log_mut();
        let end = log.end_offset();
        if log.local_log_start_offset() == end {
            return Ok(None);
        }

        let bytes = log
            .read_bytes(Offset(end.0 - 1), 1, end)
            .map_err(|error| self.handle_read_error(&error))?;
        let batch = ottla_record::Batches::new(bytes).next().transpose();
        batch.map_err(|_| ErrorCode::KafkaStorageError)
    }

    /// Appends the source's batches, if this broker still leads the mirror in `epoch` and the log still ends at `end`.
    /// Then moves the log start offset to `log_start`, as soon as that is committed. Blocks on disk I/O.
    pub fn append_mirrored(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        end: Offset,
        batches: &[Batch],
        log_start: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        if !batches.is_empty() && !self.admits_records(false) {
            return Err(FollowError::Refused(Self::disk_full_error(end)));
        }

        let mut state = self.lock_unless_hung().map_err(|_| FollowError::Failed)?;
        let replica = state.replica.as_mut().ok_or(FollowError::Moved)?;
        if replica.log().end_offset() != end || self.is_before_cut(epoch) {
            return Err(FollowError::Moved);
        }

        let changes = match replica.append_mirrored(batches, log_start, epoch, now) {
            Ok(changes) => changes,
            Err(error) => {
                if let FollowError::Refused(error) = &error {
                    self.handle_append_error(&mut state, error);
                }
                return Err(error);
            }
        };
        let must_sync = changes.grown && replica.must_sync_immediately();

        self.notify_waiters(&mut state.waiting, &changes);
        if changes.grown {
            notify_followers(&mut state, end);
        }
        if changes.log_start.is_some() {
            state.waiting.wake_fetches();
            state.waiting.replicas.mark_changed();
        }

        self.unlock_and_track_files(state, changes.grown);
        if must_sync {
            self.request_flush(true);
        }
        Ok(())
    }

    /// A cut's config arrives just before its leader epoch.
    fn is_before_cut(&self, epoch: LeaderEpoch) -> bool {
        let index = self.topic_partition.partition;
        self.config.load().mirror.as_ref().is_some_and(|it| epoch < it.cut_epoch(index))
    }

    /// Deletes all records of a mirror's leader, and continues at `start`.
    pub(crate) fn restart_mirror(
        &self,
        epoch: LeaderEpoch,
        end: Offset,
        start: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        self.apply_truncation(|replica| {
            if replica.log().end_offset() != end || self.is_before_cut(epoch) {
                replica.cancel_truncation();
                return Err(TruncateError::Moved);
            }
            replica.restart_mirror(start, epoch, now)
        })?;

        let mut state = self.state.lock();
        state.waiting.wake_all();
        state.waiting.replicas.mark_changed();
        Ok(())
    }

    /// The offset at which this replica must still be cut.
    pub(crate) fn pending_cut(&self) -> Option<Offset> {
        let config = self.config.load();
        let cuts = &config.mirror.as_ref()?.cuts;
        let index = self.topic_partition.partition;

        let (offset, start) = self.with_replica(|replica| {
            let pending = cuts
                .iter()
                .filter(|it| it.applies_to(index) && replica.needs_cut(it.offset, it.epoch));
            let offset = pending.map(|cut| cut.offset).min()?;
            (!replica.log().is_failed()).then(|| (offset, replica.log().local_log_start_offset()))
        })??;

        // No record is left, also in a tiered log. The source's log may start anywhere before, and the log start offset
        // may be inside one of its batches.
        Some(if offset < start { Offset::ZERO } else { offset })
    }

    pub(crate) fn cut(&self, offset: Offset) -> Result<(), FollowError> {
        self.apply_truncation(|replica| replica.cut(offset).map_err(TruncateError::Log))
    }

    /// Keeps a replica that could not be cut from leading or following, until its log is recovered.
    pub(crate) fn fail_until_recovered(&self) {
        let mut state = self.state.lock();
        if let Some(log) = state.healthy_log() {
            log.fail();
            state.needs_recovery = true;
            state.waiting.wake_all();
        }
    }

    /// On the leader of a promoted partition, skips `ottla.mirror.gap` offsets unless it has own records.
    pub(super) fn append_promotion_gap(
        replica: &mut Replica<S>,
        config: &PartitionConfig,
        now: WallTime,
    ) -> Result<Option<ottla_replica::Changes>, AppendError> {
        let gap = config.mirror.as_ref().map_or(0, |it| it.gap);
        let log = replica.log();
        let end = log.end_offset();
        let has_own_records =
            log.log_start_offset() < end && log.last_record_epoch() >= Some(log.first_own_epoch());
        let has_appended = replica.leader().is_some_and(|leader| leader.epoch_start() < end);

        if gap == 0 || has_own_records || has_appended {
            return Ok(None);
        }
        replica.append_gap(gap_batch(end, gap, now), now)
    }

    /// Completes a promotion on the leader. The result is `None` if the log no longer shows where it took place. Blocks
    /// on disk I/O.
    pub fn finish_promotion(
        self: &Arc<Self>,
        now: WallTime,
    ) -> Result<Option<Promotion>, ErrorCode> {
        self.abort_ownerless_transactions(now)?;

        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;
        let leader = replica.leader().ok_or(ErrorCode::NotLeaderOrFollower)?;
        let offset = if leader.epoch() == replica.log().first_own_epoch() {
            Some(leader.epoch_start())
        } else {
            replica.log().own_start_offset()
        };
        let Some(offset) = offset else { return Ok(None) };

        let log = replica.log_mut();
        let aborted =
            log.aborted_between(offset.max(log.local_log_start_offset()), log.end_offset());
        let mut aborted = aborted.map_err(|error| self.handle_read_error(&error))?;
        aborted.retain(|it| it.first_offset < offset);
        Ok(Some((offset, aborted)))
    }
}

/// An empty batch that spans `count` offsets.
fn gap_batch(base: Offset, count: u32, now: WallTime) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None).base_offset(base);
    builder.push_pair(now.timestamp(), None, None);
    let template = builder.build().expect("one empty record fits in a batch");
    let header = BatchHeader::parse(&template).expect("the batch was just built");

    let mut bytes = Vec::new();
    write_empty_batch(&BatchHeader { last_offset_delta: count - 1, ..header }, &mut bytes);
    Batch::parse(Bytes::from(bytes)).expect("the batch was just built")
}
