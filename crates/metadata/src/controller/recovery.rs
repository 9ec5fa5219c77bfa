//! Elects the replica with the longest log when no replica is eligible to lead (unclean recovery, KIP-966).
//!
//! Brokers report their logs of such partitions with their heartbeats. Reports are soft state: a
//! new controller gets them with the next heartbeats. Kafka's brokers send none, and for them the
//! last known leader is elected, as in Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_types::{
    BrokerEpoch, DirectoryId, LeaderEpoch, MonoTime, NodeId, Offset, PartitionIndex, TopicId,
};

use super::change::{Acceptable, Change};
use super::op::Op;
use crate::image::{ClusterImage, LeaderRecovery, PartitionState};

/// What a broker knows about the records that its replica had before its last stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogCondition {
    /// It has all that it had stored.
    Intact,
    /// The machine went down with records that only its operating system had.
    Uncertain,
    /// The log is missing, or ends before its own checkpoints.
    Incomplete,
}

/// A broker's log of a partition without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLog {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The partition's leader epoch when the broker looked at the log.
    pub leader_epoch: LeaderEpoch,
    /// The log directory in which the replica would lead.
    pub directory: DirectoryId,
    /// Whether records may be missing.
    pub condition: LogCondition,
    /// Offset of the next record.
    pub end: Offset,
    /// The latest leader epochs that have records, newest first, each with its end offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl ReplicaLog {
    /// An intact log without records.
    pub fn new(
        topic: TopicId,
        partition: PartitionIndex,
        leader_epoch: LeaderEpoch,
        directory: DirectoryId,
    ) -> Self {
        let (condition, end, epochs) = (LogCondition::Intact, Offset::ZERO, Vec::new());
        Self { topic, partition, leader_epoch, directory, condition, end, epochs }
    }

    /// Orders logs as KIP-966 does.
    fn length(&self) -> (Option<LeaderEpoch>, Offset) {
        (self.epochs.first().map(|(epoch, _)| *epoch), self.end)
    }

    /// Whether this log certainly has all records of the other one. A later last epoch does not
    /// prove that: a leader commits records of earlier epochs without writing one of its own.
    fn contains(&self, other: &Self) -> bool {
        match other.epochs.first() {
            Some((last, end)) => self.epochs.iter().any(|own| own.0 == *last && *end <= own.1),
            None => other.end == Offset::ZERO,
        }
    }
}

type Key = (TopicId, PartitionIndex);

/// The reports for all partitions that are being recovered.
#[derive(Debug, Default)]
pub(super) struct Recoveries {
    partitions: BTreeMap<Key, Reports>,
    /// Partitions with a report that no heartbeat has followed yet.
    pending: Vec<Key>,
}

#[derive(Debug)]
struct Reports {
    leader_epoch: LeaderEpoch,
    /// When the wait for the others began: at the first one, or the last one while a replica was eligible.
    since: MonoTime,
    logs: BTreeMap<NodeId, (BrokerEpoch, ReplicaLog)>,
}

/// How long an intact last leader waits for the reports of other live replicas. It has all committed
/// records; theirs may add some that were acknowledged with `acks=1`.
const LIVE_REPLICAS_TIMEOUT: Duration = Duration::from_secs(3);
/// After a power cut, replicas that are down are awaited for this many session timeouts.
const SESSIONS_AWAITED: u32 = 3;

impl Recoveries {
    /// Stores the reports that are about the current state of their partitions.
    pub(super) fn note(
        &mut self,
        image: &ClusterImage,
        now: MonoTime,
        (node, epoch): (NodeId, BrokerEpoch),
        logs: Vec<ReplicaLog>,
    ) {
        if image.broker(node).is_none_or(|broker| broker.epoch != epoch) {
            return;
        }
        for log in logs {
            let (key, leader_epoch) = ((log.topic, log.partition), log.leader_epoch);
            let state =
                leaderless(image, key, leader_epoch).filter(|it| it.replicas.contains(&node));
            let Some(state) = state else { continue };
            let new = || Reports { leader_epoch, since: now, logs: BTreeMap::new() };
            let reports = self.partitions.entry(key).or_insert_with(new);
            if reports.leader_epoch != leader_epoch {
                *reports = new();
            }
            if state.has_eligible_replica() {
                reports.since = now;
            }
            reports.logs.insert(node, (epoch, log));
            self.pending.push(key);
        }
    }

    /// Forgets the partitions that have got a leader, or are deleted.
    pub(super) fn prune(&mut self, image: &ClusterImage) {
        self.partitions.retain(|key, it| leaderless(image, *key, it.leader_epoch).is_some());
    }

    /// The report of a replica, unless its broker has restarted since.
    pub(super) fn log_of(
        &self,
        image: &ClusterImage,
        (key, state): (Key, &PartitionState),
        node: NodeId,
    ) -> Option<&ReplicaLog> {
        let reports = self.partitions.get(&key).filter(|it| it.leader_epoch == state.leader_epoch);
        let (epoch, log) = reports?.logs.get(&node)?;
        (image.broker(node)?.epoch == *epoch).then_some(log)
    }
}

fn leaderless(image: &ClusterImage, key: Key, epoch: LeaderEpoch) -> Option<&PartitionState> {
    let state = image.topic_by_id(key.0)?.partitions.get(&key.1)?;
    (state.leader.is_none() && state.leader_epoch == epoch).then_some(state)
}

/// The replica to elect.
struct Choice {
    node: NodeId,
    directory: DirectoryId,
    recovery: LeaderRecovery,
}

impl Op<'_> {
    /// Elects leaders for the partitions that were just reported, where enough is known.
    pub(super) fn recover_reported(&mut self) {
        for key in std::mem::take(&mut self.recoveries.pending) {
            if let Some(choice) = self.choose(key) {
                self.elect_reported(key, &choice);
            }
        }
    }

    /// Elects the longest log that a live broker has reported, without waiting for others; returns
    /// whether there is one.
    pub(super) fn elect_longest(&mut self, key: Key) -> bool {
        let state = self.image.topic_by_id(key.0).and_then(|topic| topic.partitions.get(&key.1));
        let choice = state.and_then(|state| self.longest(key, state, |_| true));
        choice.is_some_and(|choice| self.elect_reported(key, &choice))
    }

    fn choose(&self, key: Key) -> Option<Choice> {
        let reports = self.recoveries.partitions.get(&key)?;
        let state = leaderless(&self.image, key, reports.leader_epoch)?;
        let waited = self.now.since(reports.since);
        let log = |node: &NodeId| self.recoveries.log_of(&self.image, (key, state), *node);
        let is_ready = |node: &NodeId| log(node).is_some() && self.image.is_active(*node);
        let is_live = |node: &NodeId| {
            let broker = self.image.broker(*node);
            broker.is_some_and(|broker| self.sessions.is_valid(*node, broker.epoch, self.now))
        };
        let live_are_ready = LIVE_REPLICAS_TIMEOUT <= waited
            || state.replicas.iter().all(|node| is_ready(node) || !is_live(node));
        let unclean = self.unclean_election_enabled(&self.image.topic_by_id(key.0)?.name);
        if state.has_eligible_replica() && !unclean {
            return None;
        }
        let last_leader = state.last_known_elr.first().filter(|_| !state.has_eligible_replica());
        let may_elect = match last_leader.and_then(log) {
            Some(intact) if intact.condition == LogCondition::Intact => {
                let complete = |other: &ReplicaLog| {
                    other.condition != LogCondition::Incomplete
                        && (std::ptr::eq(other, intact) || other.contains(intact))
                };
                let choice = self.longest(key, state, complete).filter(|_| live_are_ready)?;
                return Some(Choice { recovery: LeaderRecovery::Recovered, ..choice });
            }
            Some(log) if log.condition == LogCondition::Uncertain => {
                self.config.session_timeout * SESSIONS_AWAITED <= waited
            }
            _ => false,
        };
        let may_elect =
            may_elect || state.replicas.iter().all(is_ready) || unclean && live_are_ready;
        self.longest(key, state, |_| true).filter(|_| may_elect)
    }

    /// The active replica with the longest acceptable log; of equal ones an intact one, and then the
    /// first in the assignment.
    fn longest(
        &self,
        key: Key,
        state: &PartitionState,
        accept: impl Fn(&ReplicaLog) -> bool,
    ) -> Option<Choice> {
        let reported = state.replicas.iter().rev().filter_map(|node| {
            let log = self.recoveries.log_of(&self.image, (key, state), *node)?;
            let broker = self.image.broker(*node)?;
            (broker.is_active() && broker.has_online_dir(log.directory)).then_some((*node, log))
        });
        // Kafka's brokers do not report. An unclean election of one is better than that of a log that is known to be short.
        let is_silent = |node: &NodeId| {
            let dir = state.directory(*node).unwrap_or(DirectoryId::UNASSIGNED);
            self.recoveries.log_of(&self.image, (key, state), *node).is_none()
                && self
                    .image
                    .broker(*node)
                    .is_some_and(|it| it.is_active() && it.has_online_dir(dir))
        };
        let has_silent = state.replicas.iter().any(is_silent);
        let accept = |log: &ReplicaLog| {
            accept(log) && !(has_silent && log.condition == LogCondition::Incomplete)
        };
        let rank = |log: &ReplicaLog| (log.length(), log.condition == LogCondition::Intact);
        let accepted = Vec::from_iter(reported.filter(|(_, log)| accept(log)));
        // A log whose records were all deleted has no epochs, but everything before its end was committed.
        let emptied = accepted.iter().filter(|(_, log)| log.epochs.is_empty());
        let deleted_to = emptied.map(|(_, log)| log.end).max().unwrap_or_default();
        let is_current = |log: &ReplicaLog| log.epochs.is_empty() || deleted_to < log.end;
        let current = accepted.into_iter().filter(|(_, log)| is_current(log));
        let (node, log) = current.max_by_key(|(_, log)| rank(log))?;
        Some(Choice { node, directory: log.directory, recovery: LeaderRecovery::Recovering })
    }

    fn elect_reported(&mut self, key: Key, choice: &Choice) -> bool {
        let Some(topic) = self.image.topic_by_id(key.0).cloned() else { return false };
        let Some(state) = topic.partitions.get(&key.1) else { return false };
        let mut change = Change::new(state, key.0, key.1);
        change.restart_with(choice.node, choice.recovery);
        // An online directory may have been assigned since the report, for a move that the broker now completes.
        let assigned = self.image.broker(choice.node).zip(state.directory(choice.node));
        if !assigned.is_some_and(|(broker, id)| id.is_real() && broker.has_online_dir(id)) {
            change.directory = Some((choice.node, choice.directory));
        }
        let Some(record) = change.build(self, Acceptable::default()) else { return false };
        self.push(record);
        self.recoveries.partitions.remove(&key);
        true
    }
}
