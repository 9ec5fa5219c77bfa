//! What the active controller remembers for the next election of a partition, beyond the metadata. A new controller
//! starts without it, and then elects by the reported logs alone.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{BrokerEpoch, DirectoryId, LeaderEpoch, MonoTime, NodeId, PartitionIndex, Uuid};

use super::op::ControllerOperation;
use super::recovery::{LIVE_REPLICAS_TIMEOUT, PartitionKey, leaderless_state};
use crate::image::{ClusterImage, LeaderRecovery, PartitionState};

#[derive(Debug, Default)]
pub(super) struct ElectionHints {
    /// Replicas that only an unclean shutdown has made ineligible. Nothing has been committed since.
    formerly_eligible: BTreeMap<PartitionKey, Vec<NodeId>>,
    /// Members of an offline partition's ELR before it was reduced to one. They have all committed records for as long as
    /// that leader epoch lasts.
    dropped_elr_members: BTreeMap<(PartitionKey, NodeId), LeaderEpoch>,
    /// Brokers that were fenced as crashed, and when their sessions would have expired.
    crash_verdicts: BTreeMap<NodeId, (BrokerEpoch, MonoTime)>,
    /// Replicas on a disk from before their broker's previous registration. Until they are in sync again, their logs only
    /// seem intact.
    restored: BTreeSet<(PartitionKey, NodeId)>,
    /// Brokers that have sent this controller a heartbeat, and with it any log reports.
    pub(super) heartbeat_senders: BTreeSet<NodeId>,
    /// Until when each unclean election waits.
    deferred: BTreeMap<PartitionKey, MonoTime>,
    next_deadline: Option<MonoTime>,
}

impl ElectionHints {
    pub(super) fn formerly_eligible(&self, key: PartitionKey) -> &[NodeId] {
        self.formerly_eligible.get(&key).map(Vec::as_slice).unwrap_or_default()
    }

    pub(super) fn partitions_with_formerly_eligible(&self, node: NodeId) -> Vec<PartitionKey> {
        let entries = self.formerly_eligible.iter().filter(|(_, nodes)| nodes.contains(&node));
        entries.map(|(key, _)| *key).collect()
    }

    /// Call this when a replica turns out to have lost records.
    pub(super) fn forget_formerly_eligible(&mut self, key: PartitionKey, node: NodeId) {
        self.dropped_elr_members.remove(&(key, node));
        self.remove_formerly_eligible(key, node);
    }

    fn remove_formerly_eligible(&mut self, key: PartitionKey, node: NodeId) {
        if let Some(nodes) = self.formerly_eligible.get_mut(&key) {
            nodes.retain(|it| *it != node);
        }
    }

    pub(super) fn record_dropped_elr(&mut self, key: PartitionKey, state: &PartitionState) {
        // Kafka's controller leaves removed replicas in the ELR.
        let members = state.elr.iter().filter(|node| state.replicas.contains(node));
        self.dropped_elr_members.extend(members.map(|node| ((key, *node), state.leader_epoch)));
    }

    pub(super) fn is_dropped_elr_member(
        &self,
        key: PartitionKey,
        node: NodeId,
        epoch: LeaderEpoch,
    ) -> bool {
        self.dropped_elr_members.get(&(key, node)) == Some(&epoch)
    }

    pub(super) fn record_restored(&mut self, key: PartitionKey, node: NodeId) {
        self.restored.insert((key, node));
        self.forget_formerly_eligible(key, node);
    }

    pub(super) fn is_restored(&self, key: PartitionKey, node: NodeId) -> bool {
        self.restored.contains(&(key, node))
    }

    /// Call this after each change of a partition.
    pub(super) fn update_restored(&mut self, key: PartitionKey, state: &PartitionState) {
        if state.leader.is_some() {
            for node in &state.isr {
                self.restored.remove(&(key, *node));
            }
        }
    }

    /// Call this when `min.insync.replicas` of a topic may have changed; an empty name means all topics. A partition
    /// without a leader commits nothing in any case.
    pub(super) fn clear_formerly_eligible(&mut self, image: &ClusterImage, name: &str) {
        let is_leaderless = |key: &PartitionKey| image.indexes().leaderless().contains(key);

        if name.is_empty() {
            self.formerly_eligible.retain(|key, _| is_leaderless(key));
        } else if let Some(topic) = image.topic(name) {
            let partitions = (topic.id, PartitionIndex(0))..=(topic.id, PartitionIndex(u32::MAX));
            self.formerly_eligible
                .extract_if(partitions, |key, _| !is_leaderless(key))
                .for_each(drop);
        }
    }

    pub(super) fn record_crash_verdict(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        session_end: MonoTime,
    ) {
        self.crash_verdicts.insert(node, (epoch, session_end));
    }

    pub(super) fn defer(&mut self, key: PartitionKey, until: MonoTime) {
        self.deferred.insert(key, until);
        self.next_deadline = self.next_deadline.into_iter().chain([until]).min();
    }

    pub(super) fn is_deferred(&self, key: PartitionKey) -> bool {
        self.deferred.contains_key(&key)
    }

    /// When the next deferred election is due.
    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.next_deadline
    }

    /// Drops what has expired or concerns deleted topics.
    pub(super) fn prune(&mut self, image: &ClusterImage, now: MonoTime) {
        self.formerly_eligible.retain(|(topic, _), _| image.topic_by_id(*topic).is_some());
        self.restored.retain(|((topic, _), _)| image.topic_by_id(*topic).is_some());
        self.dropped_elr_members.retain(|(key, _), _| image.indexes().leaderless().contains(key));
        self.crash_verdicts.retain(|_, (_, until)| now < *until);
        self.deferred.retain(|_, until| now < *until);
        self.next_deadline = self.deferred.values().copied().min();
    }
}

impl ControllerOperation<'_> {
    /// Until when a replica that was fenced as crashed may turn out to be running. An unclean election would then
    /// discard its records for nothing.
    pub(super) fn crash_unconfirmed_until(&self, state: &PartitionState) -> Option<MonoTime> {
        let verdicts = state.replicas.iter().filter_map(|node| {
            let (epoch, until) = self.hints.crash_verdicts.get(node)?;
            (self.image.broker(*node)?.epoch == *epoch && self.now < *until).then_some(*until)
        });

        verdicts.max()
    }

    /// Until when an automatic unclean election must wait, for a crash to be confirmed or for the logs to be compared.
    pub(super) fn unclean_election_delay(
        &self,
        key: PartitionKey,
        state: &PartitionState,
        leaving: Option<NodeId>,
    ) -> Option<MonoTime> {
        let is_live = |node: NodeId| {
            let broker = self.image.broker(node);
            broker.is_some_and(|it| {
                it.is_active() || self.sessions.is_valid(node, it.epoch, self.now)
            })
        };
        let is_candidate = |node: &&NodeId| Some(**node) != leaving && is_live(**node);
        let has_choice = state.replicas.iter().filter(is_candidate).count() > 1;
        let reports_due = has_choice.then(|| self.now.after(LIVE_REPLICAS_TIMEOUT));

        let earlier = self.hints.deferred.get(&key).copied().filter(|it| self.now < *it);
        reports_due.max(earlier).max(self.crash_unconfirmed_until(state))
    }

    /// Call this before an unclean shutdown removes `node` from the ISR or ELR of a partition, and again at each later
    /// registration. `directories` are those that the broker has now.
    pub(super) fn record_formerly_eligible(
        &mut self,
        key: PartitionKey,
        node: NodeId,
        directories: &[DirectoryId],
    ) {
        self.hints.remove_formerly_eligible(key, node);

        if self.is_assigned_to_any(key, node, directories) && !self.hints.is_restored(key, node) {
            self.hints.formerly_eligible.entry(key).or_default().push(node);
        }
    }

    /// Call this when a broker registers. It does not know that it was dropped from an ELR, so it would replace a missing
    /// log without reporting a loss.
    pub(super) fn update_dropped_elr_member(
        &mut self,
        node: NodeId,
        directories: &[DirectoryId],
        was_clean_shutdown: bool,
    ) {
        let hints = self.hints.dropped_elr_members.extract_if(.., |(_, it), _| *it == node);

        for ((key, _), epoch) in Vec::from_iter(hints) {
            let is_current = leaderless_state(&self.image, key, epoch).is_some();
            if !is_current || !self.is_assigned_to_any(key, node, directories) {
                continue;
            }

            if was_clean_shutdown {
                self.hints.dropped_elr_members.insert((key, node), epoch);
            } else if self.image.elr_enabled() {
                self.record_formerly_eligible(key, node, directories);
            }
        }
    }

    fn is_assigned_to_any(
        &self,
        key: PartitionKey,
        node: NodeId,
        directories: &[DirectoryId],
    ) -> bool {
        let state = self.image.topic_by_id(key.0).and_then(|topic| topic.partitions.get(&key.1));
        let Some(id) = state.and_then(|it| it.directory(node)) else { return false };

        // A replica that cannot write is assigned to the inverted id of its directory.
        let inverted = DirectoryId(Uuid(id.0.bytes().map(|byte| !byte)));
        directories.contains(&id) || directories.contains(&inverted)
    }

    /// Forgets the formerly eligible replicas of a partition that can commit records without them.
    pub(super) fn update_formerly_eligible(&mut self, key: PartitionKey, state: &PartitionState) {
        if self.hints.formerly_eligible(key).is_empty() {
            return;
        }

        let is_unclean = state.leader.is_some() && state.recovery == LeaderRecovery::Recovering;
        let needed =
            self.min_isr(key.0).min(state.replicas.len().saturating_sub(state.adding.len()));
        if is_unclean || needed <= state.isr.len() {
            self.hints.formerly_eligible.remove(&key);
        }
    }
}
