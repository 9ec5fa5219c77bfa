//! Partition replication: the leader and follower roles, and the high watermark.
//!
//! The `replica` crate makes the decisions and modifies the log; this file wakes the requests that are waiting for the
//! results. Communication with other brokers is left to `fetcher` and `alter_partition`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_log::{AppendError, LogError, Priority, Shortage, Storage};
use ottla_metadata::ClusterImage;
use ottla_node_context::Clock;
use ottla_replica::{
    Changes, EpochEnd, IsrRequest, IsrResponse, Position, Replica, Replication, RoleChange,
    TruncateError, TruncationOutcome,
};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use super::{FollowError, LeaderFetchResponse, Partition, PartitionInner};
use crate::config::may_use_reserve;
use crate::purgatory::{Purgatory, RequestWaiter};
use crate::throttles::QuotaSide;

impl<S: Storage> Partition<S> {
    /// Applies a newer partition state from the metadata. Returns true if an ISR change must be requested.
    pub fn set_replication(&self, new: &Replication, joining: &[NodeId], now: MonoTime) -> bool {
        let mut state = self.state.lock();
        let PartitionInner { replica: Some(replica), waiting, rollbacks, .. } = &mut *state else {
            return false;
        };
        if new.assignment.isr.contains(&new.own) {
            self.tombstones.forget_trusted_leader();
        }

        waiting.replicas.mark_changed();
        let (transition, changes) = replica.apply_metadata_with_joining(new, joining, now);
        self.notify_waiters(waiting, &changes);
        match transition {
            RoleChange::LeadsOn => {}
            RoleChange::Leads => {
                record_rollback(rollbacks, new, replica.log().end_offset());
                waiting.wake_fetches();
            }
            // This broker is no longer the leader, but as the sole replica it still commits its last records with the
            // pending sync. So their producers keep waiting.
            RoleChange::Follows { .. } if replica.may_commit() => {
                waiting.wake_fetches();
                drop(state);
                self.directory.load().expedite_flush();
            }
            RoleChange::Follows { .. } => waiting.wake_all(),
        }
        changes.isr_wanted
    }

    /// Sets the followers that are lost or cannot write, which this leader must keep out of the ISR.
    pub(crate) fn set_ineligible_followers(&self, followers: Box<[NodeId]>) {
        let mut state = self.state.lock();
        let PartitionInner { replica: Some(replica), waiting, ineligible_followers, .. } =
            &mut *state
        else {
            return;
        };
        for node in followers.iter().filter(|node| !ineligible_followers.contains(node)) {
            self.notify_waiters(waiting, &replica.on_broker_inactive(*node));
        }
        *ineligible_followers = followers;
    }

    /// Applies `change` to the replica and wakes the affected requests. Returns true if an ISR change must be
    /// requested.
    fn update_replica(
        &self,
        change: impl FnOnce(&mut Replica<S>, &mut Purgatory) -> Changes,
    ) -> bool {
        let mut state = self.state.lock();
        let PartitionInner { replica: Some(replica), waiting, .. } = &mut *state else {
            return false;
        };
        let changes = change(replica, waiting);
        self.notify_waiters(waiting, &changes);
        changes.isr_wanted
    }

    /// Whether the replication quota for this side (leader or follower) applies to this broker's replica.
    pub fn is_throttled(&self, side: QuotaSide, local_node: NodeId) -> bool {
        let config = self.config.load();
        let replicas = match side {
            QuotaSide::Leader => &config.leader_throttled,
            QuotaSide::Follower => &config.follower_throttled,
        };
        replicas.contains(self.topic_partition.partition, local_node)
    }

    /// Whether a reassignment is adding a replica on `node`.
    pub fn is_adding_replica(&self, image: &ClusterImage, node: NodeId) -> bool {
        let topic = image.topic_by_id(self.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(&self.topic_partition.partition));
        state.is_some_and(|state| state.adding.contains(&node))
    }

    /// Whether a follower may be throttled. An in-sync follower never is, because it would drop out of the ISR.
    pub fn may_throttle(&self, follower: NodeId) -> bool {
        self.with_replica_unless_stuck(|replica| replica.role().may_throttle(follower))
            .unwrap_or_default()
    }

    /// The preferred read replica for a consumer: the in-sync follower with the most records among those that `is_near`
    /// accepts.
    pub fn preferred_read_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        self.with_replica_unless_stuck(|replica| {
            let found =
                replica.leader()?.readable_followers(offset).filter(|(node, _)| is_near(*node));
            found.max_by_key(|(_, end)| *end).map(|(node, _)| node)
        })?
    }

    /// How long the slowest follower has been lagging, if this broker is the leader.
    pub fn replica_lag(&self, now: MonoTime) -> Option<Duration> {
        self.with_replica_unless_stuck(|replica| {
            Some(replica.leader()?.lag_time(replica.log().end_offset(), now))
        })?
    }

    /// Waits for proof, without the controller, that no other broker had taken over when this was called. Returns false
    /// if this broker is not the leader.
    pub async fn confirm_leadership(&self, clock: Clock) -> bool {
        const CHECK_INTERVAL: Duration = Duration::from_millis(20);

        // A follower's first fetch may have been sent earlier. It sends the second only after the response.
        for _ in 0..2 {
            let start = clock.now();
            loop {
                match self.is_followed_since(start) {
                    Some(true) => break,
                    Some(false) => tokio::time::sleep(CHECK_INTERVAL).await,
                    None => return false,
                }
            }
        }

        true
    }

    /// Whether all followers that could be elected have fetched since `time`; `None` unless this broker is the leader.
    /// The next fetches of idle followers count too.
    pub fn is_followed_since(&self, time: MonoTime) -> Option<bool> {
        let mut state = self.lock_for_read().ok()?;
        state.forced_follower_reads = u8::MAX;
        state.waiting.replicas.mark_changed();

        let replica = state.replica.as_ref()?;
        Some(replica.leader()?.is_followed_since(time, &replica.settings().rules))
    }

    /// Checks for lagging followers, unless the lock is stuck. Returns true if an ISR change must be requested.
    pub(crate) fn check_lagging_followers(&self, now: MonoTime) -> bool {
        let Ok(mut state) = self.lock_for_read() else { return false };
        let PartitionInner { replica: Some(replica), waiting, .. } = &mut *state else {
            return false;
        };
        let changes = replica.check_followers(now);
        self.notify_waiters(waiting, &changes);
        changes.isr_wanted
    }

    /// Handles a broker that was fenced or unregistered, or is shutting down.
    pub(crate) fn on_broker_inactive(&self, node: NodeId) {
        self.update_replica(|replica, waiting| {
            waiting.replicas.mark_changed();
            replica.on_broker_inactive(node)
        });
    }

    /// The leader epoch of each unclean election that this replica has won, and the first offset that it may have reused.
    /// Returns none once the share group has handled them.
    pub fn rollbacks(&self, group: &str) -> Result<Vec<(LeaderEpoch, Offset)>, ErrorCode> {
        let state = self.lock_for_read()?;
        let pending = state.rollbacks.as_deref().filter(|it| !it.rewound_groups.contains(group));

        Ok(pending.map(|it| it.elections.clone()).unwrap_or_default())
    }

    /// Records that a share group was rewound. Kafka's coordinator forgets the leader epoch that would show it.
    pub fn record_rewind(&self, group: &str) -> Result<(), ErrorCode> {
        if let Some(rollbacks) = &mut self.lock_for_read()?.rollbacks {
            rollbacks.rewound_groups.insert(group.to_owned());
        }
        Ok(())
    }

    /// The ISR change to request from the controller, if any.
    pub fn isr_request(&self) -> Option<IsrRequest> {
        self.with_replica(Replica::isr_request)?
    }

    /// Applies the controller's response to an ISR change. Returns true if another change must be requested.
    pub fn on_isr_response(&self, request: &IsrRequest, response: IsrResponse) -> bool {
        self.update_replica(|replica, waiting| {
            waiting.replicas.mark_changed();
            replica.on_isr_response(request, response)
        })
    }

    /// The leader and leader epoch, unless this broker is the leader.
    pub(crate) fn remote_leader(&self) -> Option<(Option<NodeId>, LeaderEpoch)> {
        self.with_replica_unless_stuck(|replica| replica.role().remote_leader())?
    }

    /// This replica's fetch position, or `None` if it is not following `leader`.
    pub fn fetch_position(&self, leader: NodeId) -> Option<Position> {
        self.with_replica(|replica| replica.position(leader))?
    }

    /// Like [`Self::fetch_position`], with the offset up to which the log is durable.
    pub(crate) fn fetch_progress(&self, leader: NodeId) -> Option<(Position, Offset)> {
        self.with_replica(|replica| Some((replica.position(leader)?, replica.durable_to())))?
    }

    /// The typical duration of a sync in this partition's log directory.
    pub(crate) fn sync_time(&self) -> Duration {
        self.directory.load().recent_sync_time()
    }

    /// Starts making the log durable, without waiting. Returns false if it is durable already.
    pub(crate) fn start_sync(self: &Arc<Self>) -> bool {
        let is_unsynced = |replica: &Replica<S>| replica.durable_to() < replica.log().end_offset();
        let is_unsynced = self.with_replica(is_unsynced).unwrap_or_default();
        if is_unsynced {
            self.request_flush(true);
        }
        is_unsynced
    }

    /// Appends records fetched from the leader, and returns whether the log has grown. On a full disk the records are
    /// rejected, but the leader's log start offset is still applied, because that frees space.
    pub fn append_from_leader(
        self: &Arc<Self>,
        fetch_position: &Position,
        fetched: LeaderFetchResponse,
        now: WallTime,
    ) -> Result<bool, FollowError> {
        self.append_with_gap_epochs(fetch_position, fetched, &[], now)
    }

    /// Like [`Self::append_from_leader`], with the leader epochs that start in the gaps of the batches. They are stored
    /// under the same lock, or a flush could replace their checkpoint.
    pub(crate) fn append_with_gap_epochs(
        self: &Arc<Self>,
        fetch_position: &Position,
        mut fetched: LeaderFetchResponse,
        gap_epochs: &[(LeaderEpoch, Offset)],
        now: WallTime,
    ) -> Result<bool, FollowError> {
        // On a full disk, apply the response without its records, and report the error afterwards.
        let internal = may_use_reserve(self.topic());
        let full = !fetched.records.is_empty() && !self.admits_records(internal);
        if full {
            fetched.records.clear();
        }

        let mut state = self.state.lock();
        let replica = state.replica.as_mut().ok_or(FollowError::Moved)?;
        let gap_epochs_to_store = if full { &[] } else { gap_epochs };

        // An internal topic tries again for as long as reserved space can be released.
        let mut attempt = 0;
        let appended = loop {
            let appended = checkpoint_gap_epochs(replica, fetch_position, gap_epochs_to_store)
                .and_then(|()| replica.append_from_leader(fetch_position, fetched.clone(), now));
            if internal
                && let Err(FollowError::Refused(error)) = &appended
                && self.release_reserve_for(error, Priority::InternalTopic, attempt)
            {
                attempt += 1;
                continue;
            }
            break appended;
        };

        let error = match appended {
            Ok(changes) => {
                if changes.grown && !gap_epochs.is_empty() {
                    let are_added = replica.log_mut().add_compacted_epochs(gap_epochs);
                    if !are_added {
                        tracing::warn!(partition = %self.topic_partition, ?gap_epochs, "ignoring the leader's epochs, which contradict its batches");
                    }
                }

                self.notify_waiters(&mut state.waiting, &changes);
                if !full {
                    self.unlock_and_track_files(state, changes.grown);
                    return Ok(changes.grown);
                }
                Self::disk_full_error(fetch_position.offset)
            }
            Err(FollowError::Refused(error)) => error,
            Err(error) => return Err(error),
        };

        self.handle_append_error(&mut state, &error);
        Err(match error {
            AppendError::Disk { .. } | AppendError::Failed => FollowError::Failed,
            other => FollowError::Refused(other),
        })
    }

    /// Wakes `wait` once the log is durable up to its end offset, as defined by `ottla.durability`. Returns false,
    /// without registering `wait`, if the log is already durable, has failed or is deleted.
    pub fn wake_when_durable(self: &Arc<Self>, wait: &Arc<RequestWaiter>) -> bool {
        self.wake_when_durable_to(Offset(u64::MAX), wait)
    }

    /// Like [`Self::wake_when_durable`], for the records before `offset`.
    pub(crate) fn wake_when_durable_to(
        self: &Arc<Self>,
        offset: Offset,
        wait: &Arc<RequestWaiter>,
    ) -> bool {
        let mut state = self.state.lock();
        let Some(replica) = &state.replica else { return false };
        let end = replica.log().end_offset().min(offset);
        if replica.log().is_failed() || end <= replica.durable_to() {
            return false;
        }
        state.waiting.wake_when_durable(end, wait);
        drop(state);
        self.request_flush(true);
        true
    }

    /// The offset that this follower must truncate to after its leader has reported a diverging epoch.
    pub fn truncation_point(&self, leader_epoch_end: EpochEnd) -> Option<Offset> {
        self.with_replica(|replica| replica.truncation_point(leader_epoch_end))
    }

    /// Truncates a follower's log to `to`. If that is below the log start offset, the log is emptied.
    pub(crate) fn truncate(
        &self,
        fetch_position: &Position,
        to: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        self.apply_truncation(|replica| replica.truncate(fetch_position, to, now))
    }

    /// Fully truncates a follower's log and restarts it at `start`.
    pub(crate) fn truncate_fully_and_start_at(
        &self,
        fetch_position: &Position,
        start: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        self.apply_truncation(|replica| {
            replica.truncate_fully_and_start_at(fetch_position, start, now)
        })
    }

    pub(crate) fn apply_truncation(
        &self,
        truncate: impl FnOnce(&mut Replica<S>) -> Result<TruncationOutcome, TruncateError>,
    ) -> Result<(), FollowError> {
        let mut state = self.state.lock();
        let PartitionInner { replica, waiting, truncating_to, truncations, .. } = &mut *state;
        let replica = replica.as_mut().ok_or(FollowError::Moved)?;
        let limits = truncating_to.take();
        *truncations += 1;

        let TruncationOutcome { end, before, removed, lost, .. } = match truncate(replica) {
            Ok(truncated) => truncated,
            Err(TruncateError::Moved) => {
                state.keep_limits_if_interrupted(limits);
                return Err(FollowError::Moved);
            }
            Err(TruncateError::Log(error)) => {
                state.keep_limits_of_failed_log(limits);
                // Release reserved space: the next attempt may have to create an empty segment before deleting any.
                self.release_reserve_for(&error, Priority::Housekeeping, 0);
                self.handle_log_error(&mut state, &error);
                return Err(FollowError::Failed);
            }
        };
        self.lower_cleaned_offset(end);
        // The fetcher for a previous leader may be waiting for records that no longer exist.
        waiting.on_truncated(end);
        self.high_watermark.store(replica.high_watermark().0, Ordering::Release);
        let partition = &self.topic_partition;
        if removed && lost > 0 && !self.is_mirror() {
            tracing::warn!(%partition, %end, %before, lost, "truncated committed records, after an unclean leader election or to replicate a compacted log again");
        } else if removed && lost > 0 {
            tracing::info!(%partition, %end, %before, "truncated mirrored records");
        } else if removed {
            tracing::info!(%partition, %end, %before, "truncated uncommitted records");
        }
        Ok(())
    }
}

/// See [`Partition::rollbacks`].
#[derive(Debug, Default)]
pub(super) struct Rollbacks {
    elections: Vec<(LeaderEpoch, Offset)>,
    /// The share groups that were rewound since the last election.
    rewound_groups: BTreeSet<String>,
}

/// Call this when the replica gets its role. `end` is the log end offset.
pub(super) fn record_rollback(
    rollbacks: &mut Option<Box<Rollbacks>>,
    replication: &Replication,
    end: Offset,
) {
    let assignment = &replication.assignment;
    if replication.leads() && assignment.recovering {
        let rollbacks = rollbacks.get_or_insert_default();
        rollbacks.elections.push((assignment.leader_epoch, end));
        rollbacks.rewound_groups.clear();
    }
}

fn checkpoint_gap_epochs<S: Storage>(
    replica: &mut Replica<S>,
    sent: &Position,
    epochs: &[(LeaderEpoch, Offset)],
) -> Result<(), FollowError> {
    if epochs.is_empty() || !replica.role().is_fetch_current(sent, replica.log().end_offset()) {
        return Ok(());
    }

    let at = sent.offset;
    replica.log_mut().checkpoint_compacted_epochs(epochs).map_err(|error| match error {
        LogError::Disk(source) if Shortage::of(&source).is_some() => {
            FollowError::Refused(AppendError::NoSpace { at, source })
        }
        LogError::Disk(source) => FollowError::Refused(AppendError::Disk { at, source }),
        _ => FollowError::Failed,
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_log::{FsStorage, LogConfig, PartitionLog};
    use ottla_record::{BatchBuilder, Compression};
    use ottla_testkit::TempDir;
    use ottla_types::{LeaderEpoch, Timestamp, TopicPartition};

    use super::*;
    use crate::directory::DirectoryHandle;
    use crate::partition::Durability;
    use crate::testing::{partition_config, single_replica};

    const NOW: WallTime = WallTime::from_millis(1);

    fn follower_from(dir: &TempDir, start: Offset) -> Arc<Partition> {
        let path = dir.path().display().to_string();
        let directory = Arc::new(DirectoryHandle::start(0, path, Arc::default(), 2).unwrap());
        let name = TopicPartition::parse("t-0").unwrap();
        let (storage, config) = (Arc::new(FsStorage::default()), Arc::new(LogConfig::default()));
        let log = PartitionLog::create(storage, dir.path(), name, None, start, config, NOW);
        let mut replication = single_replica(true);
        replication.leader = Some(NodeId(1));
        let config = Arc::new(partition_config(Durability::Os));
        let now = MonoTime::ZERO;
        Arc::new(Partition::new(log.unwrap(), directory, config, &replication, None, now))
    }

    #[test]
    fn full_truncation_requires_lowering_the_recovery_point_first() {
        let dir = TempDir::new("within-a-batch").unwrap();
        let partition = follower_from(&dir, Offset(2));
        let mut builder = BatchBuilder::new(Compression::None).leader_epoch(LeaderEpoch(0));
        (0..4).for_each(|_| builder.push_pair(Timestamp(1), None, Some(b"x")));
        let high_watermark = Some(Offset(4));
        let records = builder.build().unwrap();
        let fetched = LeaderFetchResponse { high_watermark, log_start: Some(Offset(2)), records };
        let at = || partition.fetch_position(NodeId(1)).unwrap();

        let result = partition.append_from_leader(&at(), fetched.clone(), NOW);
        assert!(matches!(result, Err(FollowError::Begins(Offset(0)))), "{result:?}");
        assert_eq!(at().offset, Offset(2), "the recovery point still covers these records");
        let early = partition.truncate_fully_and_start_at(&at(), Offset(0), NOW);
        assert!(matches!(early, Err(FollowError::Moved)), "{early:?}");

        partition.prepare_truncation(Offset(0), true);
        partition.truncate_fully_and_start_at(&at(), Offset(0), NOW).unwrap();
        assert!(partition.append_from_leader(&at(), fetched, NOW).unwrap());
        let now = at();
        assert_eq!((now.log_start, now.offset), (Offset(2), Offset(4)));
        assert_eq!(partition.high_watermark(), Offset(4));

        // The next leader has deleted all of these records and no longer has their epochs.
        let mut replication = single_replica(true);
        replication.leader = Some(NodeId(1));
        replication.assignment.leader_epoch = LeaderEpoch(1);
        partition.set_replication(&replication, &[], MonoTime::ZERO);
        let (log_start, records) = (Some(Offset(4)), Bytes::new());
        let fetched = LeaderFetchResponse { high_watermark, log_start, records };
        let result = partition.append_from_leader(&at(), fetched.clone(), NOW);
        assert!(matches!(result, Err(FollowError::Begins(Offset(4)))), "{result:?}");
        partition.prepare_truncation(Offset(4), true);
        partition.truncate_fully_and_start_at(&at(), Offset(4), NOW).unwrap();
        assert!(!partition.append_from_leader(&at(), fetched, NOW).unwrap());
        assert_eq!(at().log_start, Offset(4));
    }

    /// A response with one record, at this offset and in leader epoch 5.
    fn record_at(offset: u64) -> LeaderFetchResponse {
        let mut builder = BatchBuilder::new(Compression::None)
            .leader_epoch(LeaderEpoch(5))
            .base_offset(Offset(offset));
        builder.push_pair(Timestamp(1), Some(b"k"), Some(b"x"));

        LeaderFetchResponse {
            high_watermark: Some(Offset(100)),
            log_start: None,
            records: builder.build().unwrap(),
        }
    }

    fn follow(partition: &Partition, epoch: u32, is_in_sync: bool) -> Position {
        let mut replication = single_replica(is_in_sync);
        replication.leader = Some(NodeId(1));
        replication.assignment.leader_epoch = LeaderEpoch(epoch);
        partition.set_replication(&replication, &[], MonoTime::ZERO);

        partition.fetch_position(NodeId(1)).unwrap()
    }

    #[test]
    fn failed_truncation_does_not_raise_the_recovery_point_again() {
        let dir = TempDir::new("failed-truncation").unwrap();
        let partition = follower_from(&dir, Offset(2));
        let recovery_point = || partition.checkpoint_offset(ottla_log::Checkpoint::RecoveryPoints);
        assert_eq!(recovery_point(), Some(Offset(2)));

        let sent = follow(&partition, 5, false);
        partition.prepare_truncation(Offset(9), true);
        std::fs::remove_dir_all(dir.path().join("t-0")).unwrap();

        for _attempt in 0..2 {
            assert!(partition.truncate_fully_and_start_at(&sent, Offset(9), NOW).is_err());
            partition.cancel_truncation();
            assert_eq!(recovery_point(), Some(Offset::ZERO));
        }
    }

    #[test]
    fn recovery_cancels_a_prepared_truncation_and_lowers_the_cleaned_offset() {
        let dir = TempDir::new("recovered-truncation").unwrap();
        let partition = follower_from(&dir, Offset(2));
        let sent = follow(&partition, 5, false);
        partition.set_cleaned_offset(Offset(7));

        partition.take_offline();
        partition.prepare_truncation(Offset(9), true);
        partition.cancel_truncation();
        assert_eq!(
            partition.checkpoint_offset(ottla_log::Checkpoint::RecoveryPoints),
            Some(Offset(2))
        );

        partition.prepare_truncation(Offset(9), true);
        assert!(partition.recover(NOW).unwrap());

        assert_eq!(partition.cleaned_offset(), Some(Offset(2)));
        let result = partition.truncate_fully_and_start_at(&sent, Offset(9), NOW);
        assert!(matches!(result, Err(FollowError::Moved)), "{result:?}");
    }

    #[test]
    fn gap_epochs_are_on_disk_once_their_batch_is_appended() {
        let dir = TempDir::new("gap-epochs").unwrap();
        let partition = follower_from(&dir, Offset(0));
        let epochs = [(LeaderEpoch(2), Offset(0)), (LeaderEpoch(5), Offset(4))];

        let sent = follow(&partition, 5, false);
        assert!(partition.append_with_gap_epochs(&sent, record_at(9), &epochs, NOW).unwrap());

        let stored = std::fs::read_to_string(dir.path().join("t-0/leader-epoch-checkpoint"));
        assert_eq!(stored.unwrap(), "0\n2\n2 0\n5 4\n");
    }

    #[test]
    fn trust_in_a_leader_lasts_from_an_empty_log_until_another_leader_or_the_isr() {
        let dir = TempDir::new("trust").unwrap();
        let partition = follower_from(&dir, Offset(2));
        let mut config = partition_config(Durability::Os);
        Arc::make_mut(&mut config.log).compact = true;
        partition.config.store(Arc::new(config));

        // Earlier records are in the remote store.
        let empty = Position { log_start: Offset(0), ..follow(&partition, 5, false) };
        assert!(!partition.needs_tombstone_check(NodeId(1), &empty, &record_at(2)));
        partition.append_from_leader(&empty, record_at(2), NOW).unwrap();

        let sent = follow(&partition, 5, false);
        let checks_gap = || partition.needs_tombstone_check(NodeId(1), &sent, &record_at(9));
        assert!(!checks_gap());

        assert!(!partition.needs_tombstone_check(NodeId(2), &sent, &record_at(3)));
        assert!(checks_gap());

        partition.confirm_tombstones(NodeId(1));
        follow(&partition, 5, true);
        assert!(checks_gap());
    }
}
