//! Asks a partition's leader whether it serves the partition, before a corrupt replica truncates its log to follow it.
//!
//! The metadata alone is not enough: it may name a leader that has died, or one that cannot open its own log. The
//! corrupt replica may then hold the only copy of the intact records after the corruption.

use std::collections::BTreeMap;

use ottla_log::Storage;
use ottla_metadata::PartitionState;
use ottla_node_context::BrokerLinks;
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_sys::threads::Mutex;
use ottla_types::{LeaderEpoch, NodeId, TopicPartition};
use tokio::sync::Notify;

use super::LogDirectories;
use super::offline::is_replaceable;
use crate::partitions::PartitionId;

/// A question to a broker: does it serve this partition as leader in this epoch?
#[derive(Clone, Debug)]
pub struct LeaderCheck {
    /// The partition.
    pub id: PartitionId,
    /// The leader according to the metadata.
    pub leader: NodeId,
    /// Its leader epoch.
    pub epoch: LeaderEpoch,
    name: TopicPartition,
}

#[derive(Debug, Default)]
pub(super) struct LeaderChecks {
    pending: Mutex<BTreeMap<PartitionId, LeaderCheck>>,
    ready: Notify,
    /// The epochs that leaders have confirmed. Each confirmation is used at most once.
    confirmed: Mutex<BTreeMap<PartitionId, LeaderEpoch>>,
}

impl<S: Storage> LogDirectories<S> {
    /// Whether a corrupt replica may truncate its log now. If only the leader's confirmation is missing, this queues a
    /// check, after which the partition is retried.
    pub(super) fn may_truncate_corrupt(
        &self,
        id: PartitionId,
        name: &TopicPartition,
        state: &PartitionState,
    ) -> bool {
        let (checks, epoch) = (&self.leader_checks, state.leader_epoch);
        let confirmed = checks.confirmed.lock().remove(&id);
        let leader = state.leader.filter(|_| is_replaceable(state, self.node.id()));
        let Some(leader) = leader else { return false };
        if confirmed != Some(epoch) {
            checks.pending.lock().insert(id, LeaderCheck { id, leader, epoch, name: name.clone() });
            checks.ready.notify_one();
        }
        confirmed == Some(epoch)
    }

    /// Discards an unused confirmation.
    pub(super) fn forget_leader_check(&self, id: PartitionId) {
        self.leader_checks.confirmed.lock().remove(&id);
    }

    /// Waits for queued checks, and dequeues them. Each must be passed to [`Self::finish_leader_check`].
    pub async fn next_leader_checks(&self) -> Vec<LeaderCheck> {
        self.leader_checks.ready.notified().await;
        std::mem::take(&mut *self.leader_checks.pending.lock()).into_values().collect()
    }

    /// Records the result of a check. The partition is retried within a second, which bounds the rate of checks.
    pub fn finish_leader_check(&self, check: &LeaderCheck, is_served: bool) {
        if is_served {
            self.leader_checks.confirmed.lock().insert(check.id, check.epoch);
        }
        self.retry.lock().insert(check.id);
    }

    /// Sends the queued checks as OffsetForLeaderEpoch requests, one per leader. Never returns.
    pub async fn send_leader_checks(&self) {
        let links = BrokerLinks::new(self.node.clone(), "leader-check");
        loop {
            let mut checks = self.next_leader_checks().await;
            checks.sort_by_key(|check| check.leader);
            for same_leader in checks.chunk_by(|check, next| check.leader == next.leader) {
                let Some(leader) = same_leader.first().map(|check| check.leader) else { continue };
                let response = links.send(leader, &request(self.node.id(), same_leader)).await;
                let response = response.inspect_err(|error| {
                    tracing::debug!(%leader, %error, "failed to ask the leader of a corrupt replica");
                });
                let topics = response.iter().flat_map(|response| &response.topics);
                let errors: BTreeMap<(&str, i32), i16> = topics
                    .flat_map(|topic| {
                        topic
                            .partitions
                            .iter()
                            .map(|it| ((&*topic.topic, it.partition), it.error_code))
                    })
                    .collect();
                for check in same_leader {
                    let key = (check.name.topic.as_str(), check.name.partition.to_wire());
                    self.finish_leader_check(check, errors.get(&key) == Some(&0));
                }
            }
        }
    }
}

/// Builds the request. Partitions of one topic are adjacent in `checks`.
fn request(replica: NodeId, checks: &[LeaderCheck]) -> OffsetForLeaderEpochRequest {
    let partition = |check: &LeaderCheck| OffsetForLeaderPartition {
        partition: check.name.partition.to_wire(),
        current_leader_epoch: check.epoch.to_wire(),
        leader_epoch: check.epoch.to_wire(),
    };
    let topics = checks.chunk_by(|check, next| check.id.0 == next.id.0).filter_map(|same_topic| {
        Some(OffsetForLeaderTopic {
            topic: same_topic.first()?.name.topic.as_str().into(),
            partitions: same_topic.iter().map(partition).collect(),
        })
    });
    OffsetForLeaderEpochRequest { replica_id: replica.to_wire(), topics: topics.collect() }
}
