//! One replica of a partition: its log, role and high watermark, which change together.
//!
//! Each mutating method is one state transition. It returns what has changed, so that the caller can complete the
//! requests waiting for it. The caller owns the lock, the clock and the disk, and communicates with other brokers and
//! the controller.

mod following;
mod leading;
mod mirroring;

use std::io;
use std::sync::Arc;

use ottla_log::{FlushJob, JournalAppend, LogConfig, LogError, PartitionLog, Storage};
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset};

use crate::role::{LogBounds, Replication, Role, RoleChange, diverges};
use crate::{Durability, EpochEnd, IsrRules, Leader};

pub use following::{FollowError, LeaderFetchResponse, TruncateError, TruncationOutcome};
pub use leading::NotEnoughReplicas;

const UNKNOWN_START: Offset = Offset(u64::MAX);

/// The settings that determine when a replica's records are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Settings that govern ISR membership.
    pub rules: IsrRules,
    /// When a record is considered durable.
    pub durability: Durability,
    /// `flush.messages`: the number of unsynced records that triggers a sync; `None` means no limit.
    pub flush_messages: Option<u64>,
}

/// The effects of a [`Replica`] state transition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use = "requests may be waiting for these changes"]
pub struct Changes {
    /// Whether records were appended.
    pub grown: bool,
    /// The new high watermark, if it has advanced.
    pub committed: Option<Offset>,
    /// The offset up to which records are durable on this replica; `None` if this transition did not compute it.
    pub durable: Option<Offset>,
    /// The new log start offset, if deletions on the leader have advanced it.
    pub log_start: Option<Offset>,
    /// Whether a follower's log start offset has advanced.
    pub followers_start: bool,
    /// Whether the ISR change in [`Replica::isr_request`] must be sent to the controller.
    pub isr_wanted: bool,
}

/// The result of validating a reader's position against the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionCheck {
    /// The position is valid: the log continues from the reader's last record.
    Within,
    /// The reader has records that the log lacks. Holds the log's largest epoch at or below the reader's last epoch,
    /// and that epoch's end offset.
    Diverging(EpochEnd),
    /// The log does not contain the offset, or no longer has the reader's last epoch.
    Outside,
}

/// One replica of a partition. See the module documentation.
///
/// Invariant: the high watermark is between the log start offset and the log end offset. It is below the local log start
/// offset only if the earlier records were [imported](Self::skip_remote_records).
#[derive(Debug)]
pub struct Replica<S: Storage> {
    log: PartitionLog<S>,
    role: Role,
    high_watermark: Offset,
    settings: Settings,
    /// Whether the log is about to be truncated, in which case its recovery point must not be trusted.
    truncation_pending: bool,
    /// Whether this sole replica has just lost leadership, and the sync in progress will still commit its last records.
    final_commit_pending: bool,
    /// The current leader's last reported log start offset; [`UNKNOWN_START`] if there is none. On a mirror's leader, it
    /// is the source's, until the high watermark has reached it.
    leader_log_start: Offset,
}

impl<S: Storage> Replica<S> {
    /// Takes ownership of a recovered log. `checkpoint` is the high watermark checkpointed by an earlier process. If
    /// there is no other replica, all durable records are committed.
    pub fn new(
        mut log: PartitionLog<S>,
        replication: &Replication,
        settings: Settings,
        checkpoint: Option<Offset>,
        now: MonoTime,
    ) -> Self {
        let role = Role::new(replication, log.end_offset(), now);
        if let Role::Leader(leader) = &role {
            log.start_epoch(leader.epoch());
        }

        let checkpointed = checkpoint.unwrap_or_default();
        let high_watermark = checkpointed.clamp(known_committed_to(&log), log.end_offset());
        let mut replica = Self {
            log,
            role,
            high_watermark,
            settings,
            truncation_pending: false,
            final_commit_pending: false,
            leader_log_start: UNKNOWN_START,
        };

        if replica.role.is_sole_replica() {
            replica.high_watermark = replica.durable_to();
        }

        replica.assert_invariants();
        replica
    }

    /// The log.
    pub fn log(&self) -> &PartitionLog<S> {
        &self.log
    }

    /// The log, for reads and file maintenance. Records must be appended, truncated and deleted only through the
    /// replica, because the high watermark depends on them.
    pub fn log_mut(&mut self) -> &mut PartitionLog<S> {
        &mut self.log
    }

    /// Consumes the replica and returns its log, for deletion.
    pub fn into_log(self) -> PartitionLog<S> {
        self.log
    }

    /// The settings that determine when records are committed.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// This broker's role.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// The leader state, if this broker is the leader.
    pub fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower { .. } => None,
        }
    }

    /// The first offset that is not committed, as far as this replica knows.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The first offset that is not visible to `read_committed` readers.
    pub fn last_stable_offset(&mut self) -> Offset {
        let unstable = self.log.first_unstable_offset(self.high_watermark);
        unstable.map_or(self.high_watermark, |unstable| unstable.min(self.high_watermark))
    }

    /// Whether the high watermark is at least that of all previous leaders. A new leader cannot be sure of this until
    /// it has committed up to the start of its epoch (KIP-207).
    pub fn knows_high_watermark(&self) -> bool {
        self.leader().is_none_or(|leader| leader.epoch_start() <= self.high_watermark)
    }

    /// The offset up to which records are durable on this replica.
    pub fn durable_to(&self) -> Offset {
        let flushed = self.log.flushed_to();
        let end = self.log.end_offset();
        if self.has_too_many_unsynced() {
            flushed
        } else {
            self.settings.durability.durable_end(flushed, end)
        }
    }

    /// Whether appended records must be synced immediately.
    pub fn must_sync_immediately(&self) -> bool {
        self.settings.durability == Durability::Fsync || self.has_too_many_unsynced()
    }

    fn has_too_many_unsynced(&self) -> bool {
        let unsynced = self.log.end_offset().since(self.log.flushed_to());
        self.settings.flush_messages.is_some_and(|limit| limit <= unsynced)
    }

    /// The offset from which recovery after a crash must check the log.
    pub fn recovery_point(&self) -> Offset {
        if self.truncation_pending { Offset::ZERO } else { self.log.recovery_point() }
    }

    /// Whether the high watermark may still reach the log end offset, so that a producer can wait for it: either this
    /// broker is the leader, or the sync in progress will commit the last records that it appended as leader.
    pub fn may_commit(&self) -> bool {
        (self.leader().is_some() || self.final_commit_pending) && !self.log.is_failed()
    }

    /// Validates a reader's fetch offset and, if given, the epoch of its last record against the log.
    pub fn check_fetch_position(&self, offset: Offset, last: Option<LeaderEpoch>) -> PositionCheck {
        if let Some(last) = last {
            match self.end_of_epoch(last) {
                None => return PositionCheck::Outside,
                Some(epoch_end) if diverges(last, offset, epoch_end) => {
                    return PositionCheck::Diverging(epoch_end);
                }
                Some(_) => {}
            }
        }
        let log = self.log.log_start_offset()..=self.log.end_offset();
        if log.contains(&offset) { PositionCheck::Within } else { PositionCheck::Outside }
    }

    /// The log's largest epoch at or below `requested`, and its end offset, if there is one.
    pub fn end_of_epoch(&self, requested: LeaderEpoch) -> Option<EpochEnd> {
        let found = self.log.end_offset_for_epoch(requested)?;
        Some(EpochEnd { epoch: found.epoch, end: found.end_offset })
    }

    /// Applies a changed configuration.
    pub fn set_settings(&mut self, settings: Settings, log: Arc<LogConfig>) -> Changes {
        self.log.set_config(log);
        self.settings = settings;
        // If tiering was just enabled, the leader copies records that this replica may not have.
        if self.leader().is_none() {
            self.log.lower_log_start_offset(self.leader_log_start);
        }
        // Disabling tiered storage drops the imported records, even those that were not committed yet.
        let raised = self.raise_high_watermark(self.log.log_start_offset());
        let changes = self.advance_high_watermark();
        Changes { committed: changes.committed.or(raised), ..changes }
    }

    /// Applies newer metadata.
    ///
    /// # Panics
    /// If the leader epoch is older than the current one.
    pub fn apply_metadata(&mut self, new: &Replication, now: MonoTime) -> (RoleChange, Changes) {
        self.apply_metadata_with_joining(new, &[], now)
    }

    /// Like [`Self::apply_metadata`]. `joining` are the replicas that a reassignment is adding and that are in neither the
    /// ISR nor the ELR. They do not raise the minimum ISR of a partition with fewer replicas than `min.insync.replicas`.
    ///
    /// # Panics
    /// If the leader epoch is older than the current one.
    pub fn apply_metadata_with_joining(
        &mut self,
        new: &Replication,
        joining: &[NodeId],
        now: MonoTime,
    ) -> (RoleChange, Changes) {
        let epoch = new.assignment.leader_epoch;
        assert!(
            self.role.epoch() <= epoch,
            "leader epoch {epoch} is older than the current epoch {}",
            self.role.epoch()
        );
        if self.role.epoch() != epoch {
            self.leader_log_start = UNKNOWN_START;
        }

        let end = self.log.end_offset();
        let transition = self.role.apply_metadata(new, end, now);
        debug_assert_eq!(self.role.epoch(), epoch, "the role must have the new leader epoch");
        if let Role::Leader(leader) = &mut self.role {
            leader.set_joining(new.assignment.partition_epoch, joining);
        }

        match transition {
            RoleChange::LeadsOn => {}
            RoleChange::Leads => self.log.start_epoch(epoch),
            RoleChange::Follows { led } => {
                self.final_commit_pending = led
                    && self.role.is_sole_replica()
                    && !self.log.is_failed()
                    && self.high_watermark < end;
                return (transition, Changes::default());
            }
        }
        (transition, self.advance_and_expand_isr())
    }

    /// Recomputes the high watermark and raises it if possible. The other methods do this themselves; call it only
    /// after syncing or moving the log's files directly.
    pub fn advance_high_watermark(&mut self) -> Changes {
        let durable = self.durable_to();
        // Never lower the high watermark: a sync that started before a truncation may cover fewer records.
        let committed = self.role.local_high_watermark(durable, &self.settings.rules);
        let committed = committed.and_then(|to| self.raise_high_watermark(to));
        Changes { committed, durable: Some(durable), ..Changes::default() }
    }

    /// Returns the new high watermark if it has advanced.
    fn raise_high_watermark(&mut self, to: Offset) -> Option<Offset> {
        if to <= self.high_watermark {
            return None;
        }
        self.high_watermark = to;
        self.apply_pending_log_start();
        self.assert_invariants();
        Some(to)
    }

    /// Advances the high watermark, and proposes adding the followers that have reached it to the ISR.
    fn advance_and_expand_isr(&mut self) -> Changes {
        let changes = self.advance_high_watermark();
        let isr_wanted = match &mut self.role {
            Role::Leader(leader) => leader.expand(self.high_watermark),
            Role::Follower { .. } => false,
        };
        Changes { isr_wanted, ..changes }
    }

    /// Handles the result of a sync.
    ///
    /// # Errors
    /// Fails if this or an earlier sync failed. The log then rejects all further changes.
    pub fn complete_flush(
        &mut self,
        job: FlushJob<S>,
        outcome: io::Result<()>,
    ) -> Result<Changes, LogError> {
        self.log.complete_flush(job, outcome)?;
        Ok(self.advance_high_watermark())
    }

    /// Handles the journal's commit of the append `share`. Returns `None` if the commit did not make its records
    /// durable, for example because the log was truncated or moved; the log's files must then be synced.
    pub fn complete_journal_append(&mut self, share: &JournalAppend<S::File>) -> Option<Changes> {
        let durable = self.log.complete_journal_append(share).is_ok_and(|to| share.end() <= to);
        durable.then(|| self.advance_high_watermark())
    }

    /// Syncs and closes the log for a clean shutdown.
    ///
    /// # Errors
    /// Fails if the disk fails or has failed earlier.
    pub fn close(&mut self) -> Result<Changes, LogError> {
        self.log.close()?;
        Ok(self.advance_high_watermark())
    }

    /// Installs the recovered log after a resource shortage made the old one fail; see
    /// [`PartitionLog::prepare_recovery`]. The new log is shorter if a truncation was interrupted.
    pub fn replace_log(&mut self, recovered: PartitionLog<S>) -> Changes {
        self.log.replace_with(recovered);

        let start = known_committed_to(&self.log);
        let end = self.log.end_offset();
        self.high_watermark = self.high_watermark.clamp(start, end);
        if let Role::Leader(leader) = &mut self.role {
            leader.limit_epoch_start(end);
            self.log.start_epoch(leader.epoch());
        }

        self.assert_invariants();
        self.advance_high_watermark()
    }

    /// Returns the log end offset if this broker is the leader and only its own sync keeps the high watermark below
    /// that offset. Kafka, which does not wait for a sync, would already have committed these records.
    pub fn unsynced_end(&self) -> Option<Offset> {
        let end = self.log.end_offset();
        let with_sync = self.leader()?.high_watermark(end, &self.settings.rules);
        (self.high_watermark < end && with_sync == Some(end) && !self.log.is_failed())
            .then_some(end)
    }

    /// Deletes the records before a committed offset, and returns the new log start offset.
    ///
    /// # Errors
    /// Fails if the offset is above the high watermark or the log has failed.
    pub fn delete_records(&mut self, before: Offset) -> Result<Offset, LogError> {
        let start = self.log.delete_records(before, self.high_watermark)?;
        self.assert_invariants();
        Ok(start)
    }

    /// Rebuilds the leader epoch cache from the batches.
    ///
    /// # Errors
    /// Fails on a disk error or a corrupt batch header.
    pub fn rebuild_leader_epochs(&mut self) -> Result<(), LogError> {
        let rebuilt = self.log.rebuild_leader_epochs();
        if let Role::Leader(leader) = &self.role {
            self.log.start_epoch(leader.epoch());
        }
        rebuilt
    }

    fn log_bounds(&self) -> LogBounds {
        let log = &self.log;
        let start = log.log_start_offset();
        let end = log.end_offset();
        LogBounds { start, end, last_epoch: log.latest_epoch() }
    }

    fn assert_invariants(&self) {
        let start = self.log.log_start_offset();
        let end = self.log.end_offset();
        let high_watermark = self.high_watermark;
        assert!(
            start <= high_watermark && high_watermark <= end,
            "high watermark {high_watermark} is outside the log range {start} to {end}"
        );
    }
}

/// The offset below which records must have been committed. A log deletes or copies only committed records, but imported
/// ones, which have leader epoch 0, are never local.
fn known_committed_to<S: Storage>(log: &PartitionLog<S>) -> Offset {
    let last_epoch = log.end_offset().0.checked_sub(1).and_then(|last| log.epoch_at(Offset(last)));
    let may_be_imported = log.can_skip_to(Offset(u64::MAX)) && last_epoch == Some(LeaderEpoch(0));
    if may_be_imported { log.log_start_offset() } else { log.local_log_start_offset() }
}
