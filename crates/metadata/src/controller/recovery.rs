//! Elects the replica with the longest log when no replica is eligible to lead (unclean recovery, KIP-966).
//!
//! Brokers report the state of their logs for such partitions in their heartbeats. Reports are kept only in memory; a
//! new controller receives them with the next heartbeats. Apache Kafka brokers send no reports, so their partitions
//! elect the last known leader, as in Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_types::{
    BrokerEpoch, DirectoryId, LeaderEpoch, MonoTime, NodeId, Offset, PartitionIndex, TopicId,
};

use super::op::ControllerOperation;
use super::partition_change::{LeaderFilter, PartitionChangeBuilder};
use crate::image::{ClusterImage, LeaderRecovery, PartitionState};

/// Whether a replica still has the records that it had before its broker last stopped, as far as the broker can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogCondition {
    /// No stored record was lost.
    Intact,
    /// The machine went down while some records were only in the page cache.
    Uncertain,
    /// The log is missing, or ends before its own checkpoints.
    Incomplete,
}

/// A broker's report on its log of a leaderless partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLog {
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
    /// The partition's leader epoch when the broker inspected the log.
    pub leader_epoch: LeaderEpoch,
    /// The log directory that would hold the replica if it were elected. [`DirectoryId::LOST`] if the log cannot be
    /// opened; `end` is then the offset up to which it is known to have had committed records, or `i64::MAX` if that
    /// is unknown.
    pub directory: DirectoryId,
    /// Whether records may be missing.
    pub condition: LogCondition,
    /// The log end offset.
    pub end: Offset,
    /// The latest leader epochs that have records, newest first, each with its end offset.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl ReplicaLog {
    /// Creates a report of an empty, intact log.
    pub fn new(
        topic: TopicId,
        partition: PartitionIndex,
        leader_epoch: LeaderEpoch,
        directory: DirectoryId,
    ) -> Self {
        let condition = LogCondition::Intact;
        let end = Offset::ZERO;
        let epochs = Vec::new();
        Self { topic, partition, leader_epoch, directory, condition, end, epochs }
    }

    /// The key by which KIP-966 orders logs: last epoch, then log end offset.
    fn sort_key(&self) -> (Option<LeaderEpoch>, Offset) {
        (self.epochs.first().map(|(epoch, _)| *epoch), self.end)
    }

    /// Whether this log is guaranteed to contain every record of `other`. A higher last epoch does not prove that,
    /// because another leader can commit more records of an earlier epoch without writing any in its own epoch.
    fn contains(&self, other: &Self) -> bool {
        match other.epochs.first() {
            Some((last, end)) => {
                self.epochs.iter().any(|entry| entry.0 == *last && *end <= entry.1)
            }
            None => other.end == Offset::ZERO,
        }
    }

    /// Like [`Self::contains`], but also true for a log that is many epochs ahead. A report has only the latest epochs,
    /// so it cannot rule that one out.
    fn covers(&self, other: &Self) -> bool {
        let is_far_ahead =
            self.epochs.len() >= REPORTED_EPOCHS_MAX && self.epochs.last() > other.epochs.first();
        is_far_ahead || self.contains(other)
    }

    /// An empty log is no evidence, because it may have been created in place of a deleted one.
    fn has_intact_records(&self) -> bool {
        self.condition == LogCondition::Intact && !self.epochs.is_empty()
    }
}

pub(super) type PartitionKey = (TopicId, PartitionIndex);

/// The reports for all partitions that are being recovered.
#[derive(Debug, Default)]
pub(super) struct UncleanRecoveries {
    partitions: BTreeMap<PartitionKey, PartitionReports>,
    /// Partitions with a new report, to be evaluated when the next heartbeat is handled.
    pending: Vec<PartitionKey>,
}

#[derive(Debug)]
struct PartitionReports {
    leader_epoch: LeaderEpoch,
    /// When the wait for other replicas' reports began. As long as the partition has an eligible replica, each report
    /// resets this time.
    waiting_since: MonoTime,
    logs: BTreeMap<NodeId, (BrokerEpoch, ReplicaLog)>,
}

/// How long to wait for reports from other live replicas if the last leader's log is intact. That log has all committed
/// records; the others may add records that were acknowledged with `acks=1`.
pub(super) const LIVE_REPLICAS_TIMEOUT: Duration = Duration::from_secs(3);
/// How many leader epochs a broker reports at most.
const REPORTED_EPOCHS_MAX: usize = 4;

/// How many session timeouts to wait for offline replicas if the last leader's machine lost power.
const POWER_LOSS_WAIT_SESSIONS: u32 = 3;

impl UncleanRecoveries {
    /// Stores the reports that match the current state of their partitions.
    pub(super) fn add_reports(
        &mut self,
        image: &ClusterImage,
        now: MonoTime,
        node: NodeId,
        epoch: BrokerEpoch,
        logs: Vec<ReplicaLog>,
    ) {
        if image.broker(node).is_none_or(|broker| broker.epoch != epoch) {
            return;
        }

        for log in logs {
            let key = (log.topic, log.partition);
            let leader_epoch = log.leader_epoch;
            let state =
                leaderless_state(image, key, leader_epoch).filter(|it| it.replicas.contains(&node));
            let Some(state) = state else { continue };

            let new =
                || PartitionReports { leader_epoch, waiting_since: now, logs: BTreeMap::new() };
            let reports = self.partitions.entry(key).or_insert_with(new);
            if reports.leader_epoch != leader_epoch {
                *reports = new();
            }
            if state.has_eligible_replica() {
                reports.waiting_since = now;
            }

            reports.logs.insert(node, (epoch, log));
            self.pending.push(key);
        }
    }

    /// Drops the reports of partitions that now have a leader or were deleted.
    pub(super) fn prune(&mut self, image: &ClusterImage) {
        self.partitions.retain(|key, it| leaderless_state(image, *key, it.leader_epoch).is_some());
    }

    /// A replica's report, unless its broker has restarted since sending it.
    pub(super) fn reported_log(
        &self,
        image: &ClusterImage,
        key: PartitionKey,
        state: &PartitionState,
        node: NodeId,
    ) -> Option<&ReplicaLog> {
        let reports = self.partitions.get(&key).filter(|it| it.leader_epoch == state.leader_epoch);
        let (epoch, log) = reports?.logs.get(&node)?;
        (image.broker(node)?.epoch == *epoch).then_some(log)
    }
}

pub(super) fn leaderless_state(
    image: &ClusterImage,
    key: PartitionKey,
    epoch: LeaderEpoch,
) -> Option<&PartitionState> {
    let state = image.topic_by_id(key.0)?.partitions.get(&key.1)?;
    (state.leader.is_none() && state.leader_epoch == epoch).then_some(state)
}

/// The replica to elect.
struct RecoveryCandidate {
    node: NodeId,
    directory: DirectoryId,
    recovery: LeaderRecovery,
}

impl ControllerOperation<'_> {
    /// Elects leaders for newly reported partitions that have enough reports.
    pub(super) fn run_unclean_recovery(&mut self) {
        for key in std::mem::take(&mut self.recoveries.pending) {
            if let Some(candidate) = self.choose_leader(key) {
                self.elect_candidate(key, &candidate);
            }
        }
    }

    /// Elects the live replica with the longest reported log, without waiting for other reports; returns whether one
    /// was elected.
    pub(super) fn elect_longest_log(&mut self, key: PartitionKey) -> bool {
        let state = self.image.topic_by_id(key.0).and_then(|topic| topic.partitions.get(&key.1));
        let candidate = state.and_then(|state| {
            self.longest_complete_log(key, state, Offset::ZERO)
                .or_else(|| self.longest_log(key, state, |_| true))
        });
        candidate.is_some_and(|candidate| self.elect_candidate(key, &candidate))
    }

    pub(super) fn have_active_replicas_reported(
        &self,
        key: PartitionKey,
        state: &PartitionState,
    ) -> bool {
        let mut active = state.replicas.iter().filter(|node| self.image.is_active(**node));
        active.all(|node| self.recoveries.reported_log(&self.image, key, state, *node).is_some())
    }

    /// Chooses a leader for a leaderless partition from the reported logs; `None` if it has to keep waiting.
    fn choose_leader(&self, key: PartitionKey) -> Option<RecoveryCandidate> {
        let reports = self.recoveries.partitions.get(&key)?;
        let state = leaderless_state(&self.image, key, reports.leader_epoch)?;
        if let Some(candidate) = self.intact_dropped_elr_member(key, state) {
            return Some(candidate);
        }

        let topic = self.image.topic_by_id(key.0)?;
        let allows_unclean = self.allows_unclean_election(&topic.name, state)
            && self.crash_unconfirmed_until(state).is_none();
        if state.has_eligible_replica() && !allows_unclean {
            return None;
        }

        let waited = self.now.since(reports.waiting_since);
        let live_wait_over =
            waited >= LIVE_REPLICAS_TIMEOUT || self.are_live_replicas_ready(key, state);

        let last_leader_log = self.last_leader_log(key, state);

        // The last leader's intact log has all committed records, and so does any log that contains it.
        if let Some(intact) = last_leader_log
            && intact.condition == LogCondition::Intact
        {
            if !live_wait_over {
                return None;
            }
            let is_complete = |other: &ReplicaLog| {
                other.condition != LogCondition::Incomplete
                    && (std::ptr::eq(other, intact) || other.contains(intact))
            };
            let candidate = self.longest_log(key, state, is_complete)?;
            return Some(RecoveryCandidate { recovery: LeaderRecovery::Recovered, ..candidate });
        }

        let all_ready = state.replicas.iter().all(|it| self.is_replica_ready(key, state, *it));

        // The ids of lost schemas would be assigned again, so only the operator may accept a loss.
        if self.is_managed_schemas_topic(&topic.name) {
            if !all_ready {
                return None;
            }

            let (committed, _) = self.unreadable_ends(key, state);
            let complete = self.longest_complete_log(key, state, committed);
            return complete.or_else(|| self.complete_log_after_quorum_recovery(key, state));
        }

        let lost_power = last_leader_log.is_some_and(|it| it.condition == LogCondition::Uncertain);
        let power_loss_wait_over =
            lost_power && waited >= self.config.session_timeout * POWER_LOSS_WAIT_SESSIONS;
        let may_elect = power_loss_wait_over || all_ready || (allows_unclean && live_wait_over);
        if !may_elect {
            return None;
        }

        // After a power loss, not even a replica that is down is waited for.
        let accepts_loss = allows_unclean || lost_power;
        self.longest_log_covering_unreadable(key, state, accepts_loss)
    }

    /// After a quorum recovery, no replica is known to have been eligible. But if fewer than the min ISR may have lost
    /// records, each acknowledged record is in an intact log, and so in a log that contains them all.
    fn complete_log_after_quorum_recovery(
        &self,
        key: PartitionKey,
        state: &PartitionState,
    ) -> Option<RecoveryCandidate> {
        let not_restored =
            state.replicas.iter().filter(|node| !self.hints.is_restored(key, **node));
        let reported = not_restored
            .filter_map(|node| self.recoveries.reported_log(&self.image, key, state, *node));
        let intact = Vec::from_iter(reported.filter(|log| log.has_intact_records()));

        let doubtful = state.replicas.len() - intact.len();
        if !self.image.awaits_replicas_after_recovery(state) || doubtful >= self.min_isr(key.0) {
            return None;
        }
        self.longest_log(key, state, |log| intact.iter().all(|other| log.covers(other)))
    }

    /// Whether the replica has reported its log, and its broker is active.
    fn is_replica_ready(&self, key: PartitionKey, state: &PartitionState, node: NodeId) -> bool {
        self.recoveries.reported_log(&self.image, key, state, node).is_some()
            && self.image.is_active(node)
    }

    /// Whether every replica whose broker has a valid session is ready.
    fn are_live_replicas_ready(&self, key: PartitionKey, state: &PartitionState) -> bool {
        let is_live = |node: NodeId| {
            let broker = self.image.broker(node);
            broker.is_some_and(|broker| self.sessions.is_valid(node, broker.epoch, self.now))
        };
        state
            .replicas
            .iter()
            .all(|node| self.is_replica_ready(key, state, *node) || !is_live(*node))
    }

    /// The log that the last leader has reported. It counts only if no replica is eligible, and if it is not on a
    /// restored disk, where it would only seem intact.
    fn last_leader_log(&self, key: PartitionKey, state: &PartitionState) -> Option<&ReplicaLog> {
        let last_leader = *state.last_known_elr.first()?;
        if state.has_eligible_replica() || self.hints.is_restored(key, last_leader) {
            return None;
        }
        self.recoveries.reported_log(&self.image, key, state, last_leader)
    }

    /// The longest log that covers the committed records of the logs that cannot be opened. A repair may still save
    /// records that only such a log has, so discarding them requires `accepts_loss`.
    fn longest_log_covering_unreadable(
        &self,
        key: PartitionKey,
        state: &PartitionState,
        accepts_loss: bool,
    ) -> Option<RecoveryCandidate> {
        let (known_committed, possibly_committed) = self.unreadable_ends(key, state);

        self.longest_complete_log(key, state, known_committed).or_else(|| {
            self.longest_log(key, state, |log| accepts_loss || possibly_committed <= log.end)
        })
    }

    /// The offsets up to which the logs that cannot be opened certainly, and possibly, had committed records.
    fn unreadable_ends(&self, key: PartitionKey, state: &PartitionState) -> (Offset, Offset) {
        let ends = state
            .replicas
            .iter()
            .filter_map(|node| self.recoveries.reported_log(&self.image, key, state, *node))
            .filter(|log| log.directory == DirectoryId::LOST)
            .map(|log| log.end);

        // An end of `i64::MAX` means that it is unknown.
        let known = ends.clone().filter(|end| end.to_wire() < i64::MAX);
        (known.max().unwrap_or_default(), ends.max().unwrap_or_default())
    }

    fn intact_dropped_elr_member(
        &self,
        key: PartitionKey,
        state: &PartitionState,
    ) -> Option<RecoveryCandidate> {
        state.replicas.iter().copied().find_map(|node| {
            let log = self.recoveries.reported_log(&self.image, key, state, node)?;
            let broker = self.image.broker(node)?;

            // An empty log may have been created in place of a deleted one.
            let may_lead = self.hints.is_dropped_elr_member(key, node, state.leader_epoch)
                && log.condition == LogCondition::Intact
                && log.end > Offset::ZERO
                && broker.is_active()
                && broker.has_online_dir(state.directory(node)?);
            may_lead.then_some(RecoveryCandidate {
                node,
                directory: log.directory,
                recovery: state.recovery,
            })
        })
    }

    /// The longest log that contains the intact log of a formerly eligible replica, and so all committed records.
    fn longest_complete_log(
        &self,
        key: PartitionKey,
        state: &PartitionState,
        committed: Offset,
    ) -> Option<RecoveryCandidate> {
        let reported = self
            .hints
            .formerly_eligible(key)
            .iter()
            .filter_map(|node| self.recoveries.reported_log(&self.image, key, state, *node));
        let intact = reported.filter(|it| it.has_intact_records());
        let complete = intact.filter(|it| committed <= it.end).max_by_key(|it| it.sort_key())?;

        self.longest_log(key, state, |it| it.covers(complete))
    }

    /// The active replica with the longest log that passes `accept`. Ties go to an intact log, then to the first
    /// replica in the assignment.
    fn longest_log(
        &self,
        key: PartitionKey,
        state: &PartitionState,
        accept: impl Fn(&ReplicaLog) -> bool,
    ) -> Option<RecoveryCandidate> {
        // Reversed, because `max_by_key` returns the last of several equal elements.
        let reported = state.replicas.iter().rev().filter_map(|node| {
            let log = self.recoveries.reported_log(&self.image, key, state, *node)?;
            let broker = self.image.broker(*node)?;
            (broker.is_active() && broker.has_online_dir(log.directory)).then_some((*node, log))
        });

        // Skip incomplete logs if an active replica has not reported (Apache Kafka brokers never do), because that
        // replica is the better choice.
        let has_unreported =
            state.replicas.iter().any(|node| self.is_usable_but_unreported(key, state, *node));
        let is_skipped =
            |log: &ReplicaLog| has_unreported && log.condition == LogCondition::Incomplete;
        let accepted = Vec::from_iter(reported.filter(|(_, log)| accept(log) && !is_skipped(log)));

        // A log whose records were all deleted has no epochs, but everything below its end offset was committed. A
        // non-empty log that does not extend past that offset has nothing newer, so skip it.
        let emptied = accepted.iter().filter(|(_, log)| log.epochs.is_empty());
        let deleted_to = emptied.map(|(_, log)| log.end).max().unwrap_or_default();
        let is_current = |log: &ReplicaLog| log.epochs.is_empty() || deleted_to < log.end;
        let current = accepted.into_iter().filter(|(_, log)| is_current(log));

        let rank = |log: &ReplicaLog| (log.sort_key(), log.condition == LogCondition::Intact);
        let (node, log) = current.max_by_key(|(_, log)| rank(log))?;
        Some(RecoveryCandidate {
            node,
            directory: log.directory,
            recovery: LeaderRecovery::Recovering,
        })
    }

    /// Whether the replica is in an online directory of an active broker, but has not reported its log.
    fn is_usable_but_unreported(
        &self,
        key: PartitionKey,
        state: &PartitionState,
        node: NodeId,
    ) -> bool {
        let dir = state.directory(node).unwrap_or(DirectoryId::UNASSIGNED);
        self.recoveries.reported_log(&self.image, key, state, node).is_none()
            && self
                .image
                .broker(node)
                .is_some_and(|broker| broker.is_active() && broker.has_online_dir(dir))
    }

    fn elect_candidate(&mut self, key: PartitionKey, candidate: &RecoveryCandidate) -> bool {
        let Some(topic) = self.image.topic_by_id(key.0).cloned() else { return false };
        let Some(state) = topic.partitions.get(&key.1) else { return false };
        let mut change = PartitionChangeBuilder::new(state, key.0, key.1);
        change.reset_isr_to(candidate.node, candidate.recovery);
        // Keep an online directory that is already assigned: it may be newer than the report, if the broker is
        // completing a move between log directories.
        let assigned = self.image.broker(candidate.node).zip(state.directory(candidate.node));
        if !assigned.is_some_and(|(broker, id)| id.is_real() && broker.has_online_dir(id)) {
            change.directory = Some((candidate.node, candidate.directory));
        }
        let Some(record) = change.build(self, LeaderFilter::default()) else { return false };
        self.push(record);
        self.recoveries.partitions.remove(&key);
        true
    }
}
