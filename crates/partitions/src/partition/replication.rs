//! Partition replication: the leader and follower roles, and the high watermark.
//!
//! The `replica` crate makes the decisions and modifies the log; this file wakes the requests that are waiting for the
//! results. Communication with other brokers is left to `fetcher` and `alter_partition`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_log::{AppendError, Priority, Storage};
use ottla_metadata::ClusterImage;
use ottla_replica::{
    Changes, CutError, EpochEnd, IsrAnswer, IsrRequest, Position, Replica, Replication, Truncated,
    Turn,
};
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use super::{FollowError, FromLeader, Partition, State};
use crate::config::is_internal;
use crate::purgatory::{Wait, Waiting};
use crate::throttles::End;

impl<S: Storage> Partition<S> {
    /// Applies a newer partition state from the metadata. Returns true if an ISR change must be requested.
    pub(crate) fn set_replication(&self, new: &Replication, now: MonoTime) -> bool {
        let mut state = self.state.lock();
        let State { replica: Some(replica), waiting, .. } = &mut *state else { return false };
        waiting.replicas.mark();
        let (turn, changes) = replica.follow(new, now);
        self.tell(waiting, &changes);
        match turn {
            Turn::LeadsOn => {}
            Turn::Leads => waiting.changed(),
            // The sync in progress still commits the last records, so their producers get a normal response.
            Turn::Follows { .. } if replica.may_commit() => {
                waiting.changed();
                drop(state);
                self.directory.load().hurry();
            }
            Turn::Follows { .. } => waiting.abandon(),
        }
        changes.isr_wanted
    }

    /// Sets the followers that cannot write, which this leader must keep out of the ISR.
    pub(crate) fn set_starved_followers(&self, followers: Box<[NodeId]>) {
        let mut state = self.state.lock();
        let State { replica: Some(replica), waiting, starved_followers, .. } = &mut *state else {
            return;
        };
        for node in followers.iter().filter(|node| !starved_followers.contains(node)) {
            self.tell(waiting, &replica.broker_left(*node));
        }
        *starved_followers = followers;
    }

    /// Applies `change` to the replica and wakes the affected requests. Returns true if an ISR change must be
    /// requested.
    fn change(&self, change: impl FnOnce(&mut Replica<S>, &mut Waiting) -> Changes) -> bool {
        let mut state = self.state.lock();
        let State { replica: Some(replica), waiting, .. } = &mut *state else { return false };
        let changes = change(replica, waiting);
        self.tell(waiting, &changes);
        changes.isr_wanted
    }

    /// Whether the replication quota for this side (leader or follower) applies to this broker's replica.
    pub fn is_throttled(&self, end: End, own: NodeId) -> bool {
        let config = self.config.load();
        let replicas = match end {
            End::Leader => &config.leader_throttled,
            End::Follower => &config.follower_throttled,
        };
        replicas.contains(self.topic_partition.partition, own)
    }

    /// Whether a reassignment is adding a replica on `node`.
    pub fn is_joining(&self, image: &ClusterImage, node: NodeId) -> bool {
        let topic = image.topic_by_id(self.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(&self.topic_partition.partition));
        state.is_some_and(|state| state.adding.contains(&node))
    }

    /// Whether a follower may be throttled. An in-sync follower never is, because it would drop out of the ISR.
    pub fn may_hold_up(&self, follower: NodeId) -> bool {
        self.look(|replica| replica.role().may_hold_up(follower)).unwrap_or_default()
    }

    /// The preferred read replica for a consumer: the in-sync follower with the most records among those that `is_near`
    /// accepts.
    pub fn preferred_reader(
        &self,
        offset: Offset,
        near: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        self.look(|replica| {
            let found = replica.leader()?.readable(offset).filter(|(node, _)| near(*node));
            found.max_by_key(|(_, end)| *end).map(|(node, _)| node)
        })?
    }

    /// How long the slowest follower has been lagging, if this broker is the leader.
    pub fn replica_lag(&self, now: MonoTime) -> Option<Duration> {
        self.look(|replica| Some(replica.leader()?.lag_time(replica.log().end_offset(), now)))?
    }

    /// Checks for lagging followers. Returns true if an ISR change must be requested.
    pub(crate) fn check_followers(&self, now: MonoTime) -> bool {
        self.change(|replica, _| replica.check_followers(now))
    }

    /// Handles a broker that was fenced or unregistered, or is shutting down.
    pub(crate) fn broker_left(&self, node: NodeId) {
        self.change(|replica, waiting| {
            waiting.replicas.mark();
            replica.broker_left(node)
        });
    }

    /// The ISR change to request from the controller, if any.
    pub fn isr_request(&self) -> Option<IsrRequest> {
        self.look(Replica::isr_request)?
    }

    /// Applies the controller's response to an ISR change. Returns true if another change must be requested.
    pub fn isr_answered(&self, request: &IsrRequest, answer: IsrAnswer) -> bool {
        self.change(|replica, waiting| {
            waiting.replicas.mark();
            replica.isr_answered(request, answer)
        })
    }

    /// The leader and leader epoch, unless this broker is the leader.
    pub(crate) fn leader_elsewhere(&self) -> Option<(Option<NodeId>, LeaderEpoch)> {
        self.look(|replica| replica.role().leader_elsewhere())?
    }

    /// This replica's fetch position, or `None` if it is not following `leader`.
    pub fn position(&self, leader: NodeId) -> Option<Position> {
        self.look(|replica| replica.position(leader))?
    }

    /// Appends records fetched from the leader, and returns whether the log has grown. On a full disk the records are
    /// rejected, but the leader's log start offset is still applied, because that frees space.
    pub fn append_from_leader(
        self: &Arc<Self>,
        sent: &Position,
        mut fetched: FromLeader,
        now: WallTime,
    ) -> Result<bool, FollowError> {
        let internal = is_internal(self.topic());
        let full = !fetched.records.is_empty() && !self.admits_records(internal);
        if full {
            fetched.records.clear();
        }
        let mut state = self.state.lock();
        let replica = state.replica.as_mut().ok_or(FollowError::Moved)?;
        let mut attempt = 0;
        let appended = loop {
            match replica.append_from_leader(sent, fetched.clone(), now) {
                Err(FollowError::Refused(error))
                    if internal && self.release_for(&error, Priority::InternalTopic, attempt) => {}
                appended => break appended,
            }
            attempt += 1;
        };
        let error = match appended {
            Ok(changes) => {
                self.tell(&mut state.waiting, &changes);
                if !full {
                    self.note_use(state, changes.grown);
                    return Ok(changes.grown);
                }
                Self::disk_full(sent.offset)
            }
            Err(FollowError::Refused(error)) => error,
            Err(error) => return Err(error),
        };
        self.note_failed_append(&mut state, &error);
        Err(match error {
            AppendError::Disk { .. } | AppendError::Failed => FollowError::Failed,
            other => FollowError::Refused(other),
        })
    }

    /// Wakes `wait` once the log is durable up to its end offset, as defined by `ottla.durability`. Returns false if it
    /// already is.
    pub fn wake_when_durable(self: &Arc<Self>, wait: &Arc<Wait>) -> bool {
        let mut state = self.state.lock();
        let Some(replica) = &state.replica else { return false };
        let end = replica.log().end_offset();
        if replica.log().is_failed() || end <= replica.durable_to() {
            return false;
        }
        state.waiting.until_durable(end, wait);
        drop(state);
        self.request_flush(true);
        true
    }

    /// The offset that this follower must truncate to after its leader has reported a diverging epoch.
    pub fn truncation_point(&self, leaders: EpochEnd) -> Option<Offset> {
        self.look(|replica| replica.truncation_point(leaders))
    }

    /// Truncates a follower's log to `to`. If that is below the log start offset, the log is emptied.
    pub(crate) fn truncate(
        &self,
        sent: &Position,
        to: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        self.cut(|replica| replica.truncate(sent, to, now))
    }

    /// Fully truncates a follower's log and restarts it at `start`.
    pub(crate) fn start_over(
        &self,
        sent: &Position,
        start: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        self.cut(|replica| replica.start_over(sent, start, now))
    }

    fn cut(
        &self,
        cut: impl FnOnce(&mut Replica<S>) -> Result<Truncated, CutError>,
    ) -> Result<(), FollowError> {
        let mut state = self.state.lock();
        let State { replica, waiting, truncating_to, truncations, .. } = &mut *state;
        let replica = replica.as_mut().ok_or(FollowError::Moved)?;
        (*truncating_to, *truncations) = (None, *truncations + 1);
        let Truncated { end, before, removed, lost, .. } = match cut(replica) {
            Ok(truncated) => truncated,
            Err(CutError::Moved) => return Err(FollowError::Moved),
            Err(CutError::Log(error)) => {
                // The next attempt may need reserved space to create an empty segment before it frees the others.
                self.release_for(&error, Priority::Housekeeping, 0);
                self.note_failure(&mut state, &error);
                return Err(FollowError::Failed);
            }
        };
        self.lower_cleaned_to(end);
        // The fetcher for a previous leader may be waiting for records that no longer exist.
        waiting.shortened_to(end);
        self.high_watermark.store(replica.high_watermark().0, Ordering::Release);
        let partition = &self.topic_partition;
        if removed && lost > 0 {
            tracing::warn!(%partition, %end, %before, lost, "truncated committed records after an unclean leader election");
        } else if removed {
            tracing::info!(%partition, %end, %before, "truncated uncommitted records");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_log::{FsStorage, LogConfig, PartitionLog};
    use ottla_record::{BatchBuilder, Compression};
    use ottla_testkit::Folder;
    use ottla_types::{LeaderEpoch, Timestamp, TopicPartition};

    use super::*;
    use crate::directory::Directory;
    use crate::partition::Durability;
    use crate::testing::{partition_config, single};

    const NOW: WallTime = WallTime::from_millis(1);

    fn follower_from(folder: &Folder, start: Offset) -> Arc<Partition> {
        let path = folder.path().display().to_string();
        let directory = Arc::new(Directory::start(0, path, Arc::default(), 2).unwrap());
        let name = TopicPartition::parse("t-0").unwrap();
        let (storage, config) = (Arc::new(FsStorage::default()), Arc::new(LogConfig::default()));
        let log = PartitionLog::create(storage, folder.path(), name, None, start, config, NOW);
        let mut follows = single(true);
        follows.leader = Some(NodeId(1));
        let config = Arc::new(partition_config(Durability::Os));
        let now = MonoTime::ZERO;
        Arc::new(Partition::new(log.unwrap(), directory, config, &follows, None, now))
    }

    #[test]
    fn a_log_that_must_start_over_is_not_cut_before_its_recovery_point_is() {
        let folder = Folder::new("within-a-batch").unwrap();
        let partition = follower_from(&folder, Offset(2));
        let mut builder = BatchBuilder::new(Compression::None).leader_epoch(LeaderEpoch(0));
        (0..4).for_each(|_| builder.push_pair(Timestamp(1), None, Some(b"x")));
        let high_watermark = Some(Offset(4));
        let records = builder.build().unwrap();
        let fetched = FromLeader { high_watermark, log_start: Some(Offset(2)), records };
        let at = || partition.position(NodeId(1)).unwrap();

        let answer = partition.append_from_leader(&at(), fetched.clone(), NOW);
        assert!(matches!(answer, Err(FollowError::Begins(Offset(0)))), "{answer:?}");
        assert_eq!(at().offset, Offset(2), "the recovery point still covers these records");
        let early = partition.start_over(&at(), Offset(0), NOW);
        assert!(matches!(early, Err(FollowError::Moved)), "{early:?}");

        partition.announce_truncation(Offset(0), true);
        partition.start_over(&at(), Offset(0), NOW).unwrap();
        assert!(partition.append_from_leader(&at(), fetched, NOW).unwrap());
        let now = at();
        assert_eq!((now.log_start, now.offset), (Offset(2), Offset(4)));
        assert_eq!(partition.high_watermark(), Offset(4));

        // The next leader has deleted all of these records and no longer has their epochs.
        let mut follows = single(true);
        follows.leader = Some(NodeId(1));
        follows.assignment.leader_epoch = LeaderEpoch(1);
        partition.set_replication(&follows, MonoTime::ZERO);
        let (log_start, records) = (Some(Offset(4)), Bytes::new());
        let fetched = FromLeader { high_watermark, log_start, records };
        let answer = partition.append_from_leader(&at(), fetched.clone(), NOW);
        assert!(matches!(answer, Err(FollowError::Begins(Offset(4)))), "{answer:?}");
        partition.announce_truncation(Offset(4), true);
        partition.start_over(&at(), Offset(4), NOW).unwrap();
        assert!(!partition.append_from_leader(&at(), fetched, NOW).unwrap());
        assert_eq!(at().log_start, Offset(4));
    }
}
