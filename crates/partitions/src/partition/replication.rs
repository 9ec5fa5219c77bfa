//! Replication of a partition: leading, following, and the high watermark.
//!
//! Crate `replica` decides and changes the log; this file wakes the requests that wait for that. It talks to no other
//! broker: the drivers `fetcher` and `alter_partition` do.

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
    /// Applies a newer state of the partition from the metadata; true if the controller must be asked to change the
    /// ISR.
    pub(crate) fn set_replication(&self, new: &Replication, now: MonoTime) -> bool {
        let mut state = self.state.lock();
        let State { replica: Some(replica), waiting, .. } = &mut *state else { return false };
        waiting.replicas.mark();
        let (turn, changes) = replica.follow(new, now);
        self.tell(waiting, &changes);
        match turn {
            Turn::LeadsOn => {}
            Turn::Leads => waiting.changed(),
            // The running sync still commits the last records, and their producers get a regular answer.
            Turn::Follows { .. } if replica.may_commit() => {
                waiting.changed();
                drop(state);
                self.directory.load().hurry();
            }
            Turn::Follows { .. } => waiting.abandon(),
        }
        changes.isr_wanted
    }

    /// Names the followers that cannot write, which this leader must keep out of the ISR.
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

    /// Changes the replica and wakes the requests that wait for that; true if the controller must be asked to change
    /// the ISR.
    fn change(&self, change: impl FnOnce(&mut Replica<S>, &mut Waiting) -> Changes) -> bool {
        let mut state = self.state.lock();
        let State { replica: Some(replica), waiting, .. } = &mut *state else { return false };
        let changes = change(replica, waiting);
        self.tell(waiting, &changes);
        changes.isr_wanted
    }

    /// Whether the replication quota of this end applies to this broker's replica.
    pub fn is_throttled(&self, end: End, own: NodeId) -> bool {
        let config = self.config.load();
        let replicas = match end {
            End::Leader => &config.leader_throttled,
            End::Follower => &config.follower_throttled,
        };
        replicas.contains(self.topic_partition.partition, own)
    }

    /// Whether a broker's replica is on its way there.
    pub fn is_joining(&self, image: &ClusterImage, node: NodeId) -> bool {
        let topic = image.topic_by_id(self.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(&self.topic_partition.partition));
        state.is_some_and(|state| state.adding.contains(&node))
    }

    /// Whether a follower may be throttled: one that is in sync never is, because it would drop out of the ISR.
    pub fn may_hold_up(&self, follower: NodeId) -> bool {
        self.look(|replica| replica.role().may_hold_up(follower)).unwrap_or_default()
    }

    /// The follower that a consumer should read from: in sync, accepted by `near`, and with the most records.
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

    /// How long the slowest follower has been behind, if this broker leads.
    pub fn replica_lag(&self, now: MonoTime) -> Option<Duration> {
        self.look(|replica| Some(replica.leader()?.lag_time(replica.log().end_offset(), now)))?
    }

    /// Checks for followers that have fallen behind; true if the controller must be asked to change the ISR.
    pub(crate) fn check_followers(&self, now: MonoTime) -> bool {
        self.change(|replica, _| replica.check_followers(now))
    }

    /// Takes a broker into account that was fenced or unregistered, or shuts down.
    pub(crate) fn broker_left(&self, node: NodeId) {
        self.change(|replica, waiting| {
            waiting.replicas.mark();
            replica.broker_left(node)
        });
    }

    /// The change of the ISR that the controller must be asked for.
    pub fn isr_request(&self) -> Option<IsrRequest> {
        self.look(Replica::isr_request)?
    }

    /// Applies the controller's answer to a change of the ISR; true if another change must be asked for.
    pub fn isr_answered(&self, request: &IsrRequest, answer: IsrAnswer) -> bool {
        self.change(|replica, waiting| {
            waiting.replicas.mark();
            replica.isr_answered(request, answer)
        })
    }

    /// Leader and leader epoch, unless this broker leads.
    pub(crate) fn leader_elsewhere(&self) -> Option<(Option<NodeId>, LeaderEpoch)> {
        self.look(|replica| replica.role().leader_elsewhere())?
    }

    /// The fetch position of this broker as a follower of `leader`; none if it does not follow it.
    pub fn position(&self, leader: NodeId) -> Option<Position> {
        self.look(|replica| replica.position(leader))?
    }

    /// Appends the leader's records; returns whether the log has grown. On a full disk the records are rejected, but
    /// the leader's log start offset is applied, because that is what frees space.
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

    /// Wakes `wait` once everything up to the log's end is as durable as `ottla.durability` demands; false if it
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

    /// The offset to truncate to before this follower fetches on, after its leader has reported that the logs diverge.
    pub fn truncation_point(&self, leaders: EpochEnd) -> Option<Offset> {
        self.look(|replica| replica.truncation_point(leaders))
    }

    /// Truncates a follower's log to `to`; if that is before its start, the log is emptied.
    pub(crate) fn truncate(
        &self,
        sent: &Position,
        to: Offset,
        now: WallTime,
    ) -> Result<(), FollowError> {
        self.cut(|replica| replica.truncate(sent, to, now))
    }

    /// Empties a follower's log, which then continues at `start`.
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
                // The next attempt may need it for an empty segment, before it frees the others.
                self.release_for(&error, Priority::Housekeeping, 0);
                self.note_failure(&mut state, &error);
                return Err(FollowError::Failed);
            }
        };
        self.lower_cleaned_to(end);
        // The fetcher for an earlier leader may wait for records that are gone now.
        waiting.shortened_to(end);
        self.high_watermark.store(replica.high_watermark().0, Ordering::Release);
        let partition = &self.topic_partition;
        if removed && lost > 0 {
            tracing::warn!(%partition, %end, %before, lost, "committed records are given up: the leader was elected uncleanly");
        } else if removed {
            tracing::info!(%partition, %end, %before, "records that were not committed are given up");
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

        // The next leader has deleted all of these records, and no longer knows their epochs.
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
