//! Asks a partition's leader whether it serves the partition, before a corrupt replica truncates its log to follow it.
//!
//! The metadata alone is not enough: it may name a leader that has died, or one that cannot open its own log. The
//! corrupt replica may then hold the only copy of the intact records after the corruption.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::ClientError;
use ottla_log::Storage;
use ottla_metadata::PartitionState;
use ottla_node_context::BrokerLinks;
use ottla_protocol::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::offset_for_leader_epoch_response::OffsetForLeaderEpochResponse;
use ottla_sys::threads::Mutex;
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, TopicPartition};
use tokio::sync::Notify;

use super::LogDirectories;
use super::offline::is_replaceable;
use crate::partitions::PartitionId;

/// Minimum time between two warnings about the same leader.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A pending check that a broker serves a partition as leader in an epoch.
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
        let mut warned_at = BTreeMap::<NodeId, MonoTime>::new();
        loop {
            let mut checks = self.next_leader_checks().await;
            checks.sort_by_key(|check| check.leader);
            for same_leader in checks.chunk_by(|check, next| check.leader == next.leader) {
                let Some(leader) = same_leader.first().map(|check| check.leader) else { continue };
                let response = links.send(leader, &request(self.node.id(), same_leader)).await;
                let failures = self.finish_leader_checks(same_leader, response.as_ref());
                let Some((partition, error)) = failures.first() else { continue };
                let now = self.node.clock.now();
                if warned_at.get(&leader).is_none_or(|at| WARNING_INTERVAL <= now.since(*at)) {
                    warned_at.insert(leader, now);
                    tracing::warn!(
                        %leader, %partition, partitions = failures.len(), %error,
                        "the repair of a corrupt replica is waiting for the leader to confirm that it serves the partition"
                    );
                }
            }
        }
    }

    /// Records the results of one request. Returns the unconfirmed partitions, each with the reason.
    fn finish_leader_checks<'a>(
        &self,
        checks: &'a [LeaderCheck],
        response: Result<&OffsetForLeaderEpochResponse, &ClientError>,
    ) -> Vec<(&'a TopicPartition, String)> {
        let mut codes = BTreeMap::new();
        for topic in response.iter().flat_map(|response| &response.topics) {
            let results = topic.partitions.iter();
            codes.extend(results.map(|it| ((&*topic.topic, it.partition), it.error_code)));
        }
        let mut failures = Vec::new();
        for check in checks {
            let code = codes.get(&(check.name.topic.as_str(), check.name.partition.to_wire()));
            let error = match (response, code.copied()) {
                (Err(error), _) => Some(error.to_string()),
                (Ok(_), None) => Some("the response omits the partition".to_owned()),
                (Ok(_), Some(0)) => None,
                (Ok(_), Some(code)) => Some(
                    ErrorCode::from_code(code)
                        .map_or_else(|| format!("error code {code}"), |it| it.to_string()),
                ),
            };
            self.finish_leader_check(check, error.is_none());
            failures.extend(error.map(|error| (&check.name, error)));
        }
        failures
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
