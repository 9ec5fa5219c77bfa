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
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, TopicPartition};
use tokio::sync::Notify;

use super::LogDirectories;
use super::offline::can_refetch_from_leader;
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
    /// The epochs that leaders have confirmed, with their log end offsets. Each confirmation is used at most once.
    confirmed: Mutex<BTreeMap<PartitionId, (LeaderEpoch, Offset)>>,
}

impl<S: Storage> LogDirectories<S> {
    /// Consumes the leader's confirmation and returns the leader's log end offset. The corrupt replica may truncate
    /// only if this returns `Some`. If the replica could refetch from the leader but has no confirmation yet, queues a
    /// leader check; the partition is retried after that check.
    pub(super) fn take_confirmed_leader_end(
        &self,
        id: PartitionId,
        name: &TopicPartition,
        state: &PartitionState,
    ) -> Option<Offset> {
        let checks = &self.leader_checks;
        let epoch = state.leader_epoch;
        let confirmed =
            checks.confirmed.lock().remove(&id).filter(|(confirmed_in, _)| *confirmed_in == epoch);

        let leader = state.leader?;
        if !can_refetch_from_leader(state, self.node.id()) {
            return None;
        }

        if confirmed.is_none() {
            checks.pending.lock().insert(id, LeaderCheck { id, leader, epoch, name: name.clone() });
            checks.ready.notify_one();
        }
        confirmed.map(|(_, leader_end)| leader_end)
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

    /// Records the result of a check: `leader_end` is the leader's log end offset, or `None` if it did not confirm. The
    /// partition is retried on the next housekeeping tick, so it is checked about once per second.
    pub fn finish_leader_check(&self, check: &LeaderCheck, leader_end: Option<Offset>) {
        if let Some(end) = leader_end {
            self.leader_checks.confirmed.lock().insert(check.id, (check.epoch, end));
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
                let response =
                    links.send(leader, &build_request(self.node.id(), same_leader)).await;
                let failures = self.finish_leader_checks(same_leader, response.as_ref());
                let Some((partition, error)) = failures.first() else { continue };
                let now = self.node.clock.now();
                if warned_at.get(&leader).is_none_or(|at| now.since(*at) >= WARNING_INTERVAL) {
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
        let mut results = BTreeMap::new();
        for topic in response.iter().flat_map(|response| &response.topics) {
            results.extend(topic.partitions.iter().map(|it| ((&*topic.topic, it.partition), it)));
        }
        let mut failures = Vec::new();
        for check in checks {
            let result = results.get(&(check.name.topic.as_str(), check.name.partition.to_wire()));
            let leader_end = match (response, result) {
                (Err(error), _) => Err(error.to_string()),
                (Ok(_), None) => Err("the response omits the partition".to_owned()),
                (Ok(_), Some(result)) => match ErrorCode::from_code(result.error_code) {
                    Some(ErrorCode::None) => Offset::from_wire(result.end_offset)
                        .ok_or_else(|| "the leader has no end offset for its epoch".to_owned()),
                    Some(code) => Err(code.to_string()),
                    None => Err(format!("error code {}", result.error_code)),
                },
            };
            self.finish_leader_check(check, leader_end.as_ref().ok().copied());
            failures.extend(leader_end.err().map(|error| (&check.name, error)));
        }
        failures
    }
}

/// Builds the request. Partitions of one topic are adjacent in `checks`.
fn build_request(replica: NodeId, checks: &[LeaderCheck]) -> OffsetForLeaderEpochRequest {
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
