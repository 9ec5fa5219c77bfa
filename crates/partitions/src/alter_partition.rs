//! Requests ISR changes from the controller (AlterPartition).
//!
//! Each partition that this broker leads computes its proposed ISR. The proposal is read again before every attempt, so
//! a request always carries the latest one. AlterPartition also tells the controller that a leader has recovered from
//! an unclean election (KIP-966), which in Ottla is the case as soon as the leader has opened its log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_log::{FsStorage, Storage};
use ottla_node_context::{ForwardError, Forwarder, NodeContext};
use ottla_protocol::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_protocol::alter_partition_response::{self as wire, AlterPartitionResponse};
use ottla_replica::{IsrRequest, IsrResponse, UpdatedIsrState};
use ottla_sys::essential;
use ottla_types::{
    BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::partition::Partition;
use crate::partitions::Partitions;
use crate::stats::BrokerTopicStats;

/// Backoff after a failed request.
const BACKOFF: Duration = Duration::from_millis(50);
/// Maximum number of partitions per request.
const MAX_PARTITIONS_PER_REQUEST: usize = 1_000;

type Key = (TopicId, PartitionIndex);

/// Queue of partitions with a pending ISR change.
pub struct IsrChangeQueue<S: Storage = FsStorage> {
    node: Arc<NodeContext>,
    partitions: Arc<Partitions<S>>,
    stats: Arc<BrokerTopicStats>,
    pending: Mutex<BTreeSet<Key>>,
    /// Partitions whose lock was stuck.
    deferred: Mutex<BTreeSet<Key>>,
    ready: Notify,
}

impl<S: Storage> IsrChangeQueue<S> {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        partitions: Arc<Partitions<S>>,
        stats: Arc<BrokerTopicStats>,
    ) -> Self {
        let (pending, deferred) = Default::default();
        Self { node, partitions, stats, pending, deferred, ready: Notify::new() }
    }

    /// Spawns the task that sends AlterPartition requests. Abort the handle to stop it.
    pub fn start(self: &Arc<Self>, forwarder: &Forwarder) -> JoinHandle<()> {
        tokio::spawn(essential::task("ISR changes", run(self.clone(), forwarder.clone())))
    }

    /// Queues the partition for the next AlterPartition request.
    pub fn enqueue(&self, partition: &Partition<S>) {
        let key = (partition.topic_id(), partition.topic_partition().partition);
        self.pending.lock().insert(key);
        self.ready.notify_one();
    }

    /// Waits for pending ISR changes and dequeues as many as fit in one request.
    pub async fn next_batch(&self) -> Vec<IsrChange<S>> {
        loop {
            let batch: Vec<_> = self
                .take_pending_keys()
                .into_iter()
                .filter_map(|key| self.proposed_change(key))
                .collect();
            if !batch.is_empty() {
                return batch;
            }
            if self.pending.lock().is_empty() {
                self.ready.notified().await;
            }
        }
    }

    fn take_pending_keys(&self) -> Vec<Key> {
        let mut partitions = self.pending.lock();
        let mut taken = Vec::new();
        while taken.len() < MAX_PARTITIONS_PER_REQUEST
            && let Some(key) = partitions.pop_first()
        {
            taken.push(key);
        }
        taken
    }

    fn requeue(&self, keys: impl IntoIterator<Item = Key>) {
        self.pending.lock().extend(keys);
    }

    /// Returns whether the partition's lock is stuck, in which case its request is sent, or sent again, later.
    fn defer_if_stuck(&self, partition: &Partition<S>) -> bool {
        let is_stuck = partition.is_stuck();
        if is_stuck {
            self.deferred.lock().insert(partition.id());
        }
        is_stuck
    }

    pub(crate) fn retry_deferred(&self) {
        let deferred = std::mem::take(&mut *self.deferred.lock());
        if !deferred.is_empty() {
            self.requeue(deferred);
            self.ready.notify_one();
        }
    }

    fn proposed_change(&self, key: Key) -> Option<IsrChange<S>> {
        let partition = self.partitions.by_id(key).filter(|it| !self.defer_if_stuck(it))?;
        let request = partition.isr_request()?;
        Some((key, partition, request))
    }

    /// Passes each partition its result. Returns false if any must be retried after a backoff.
    fn handle_response(&self, batch: &[IsrChange<S>], response: &AlterPartitionResponse) -> bool {
        let mut responses: BTreeMap<Key, &wire::PartitionData> = BTreeMap::new();
        for topic in &response.topics {
            for partition in &topic.partitions {
                if let Some(index) = PartitionIndex::from_wire(partition.partition_index) {
                    responses.insert((TopicId(topic.topic_id), index), partition);
                }
            }
        }

        let mut all_handled = true;
        for (key, partition, request) in batch {
            let result = responses.get(key).and_then(|result| parse_partition_response(result));
            let Some(result) = result else {
                self.stats.record_failed_isr_change();
                self.requeue([*key]);
                all_handled = false;
                continue;
            };

            // A request that only reports the leader's recovery leaves the ISR unchanged, so log nothing.
            if let IsrResponse::Changed(changed) = &result
                && changed.isr.len() != request.before
            {
                let partition = partition.topic_partition();
                let isr: Vec<u32> = changed.isr.iter().map(|node| node.0).collect();
                tracing::info!(%partition, ?isr, "ISR updated");
                self.stats.record_isr_change(request.before, isr.len());
            }

            if !self.defer_if_stuck(partition) && partition.on_isr_response(request, result) {
                self.enqueue(partition);
            }
        }

        all_handled
    }
}

async fn run<S: Storage>(changes: Arc<IsrChangeQueue<S>>, forwarder: Forwarder) {
    loop {
        let batch = changes.next_batch().await;
        match send(&forwarder, &build_request(&changes.node, &batch)).await {
            Ok(response) => {
                if !changes.handle_response(&batch, &response) {
                    tokio::time::sleep(BACKOFF).await;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "failed to send AlterPartition request");
                changes.requeue(batch.iter().map(|(key, ..)| *key));
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }
}

/// A partition and its proposed ISR.
pub(crate) type IsrChange<S> = (Key, Arc<Partition<S>>, IsrRequest);

async fn send(
    forwarder: &Forwarder,
    request: &AlterPartitionRequest,
) -> Result<AlterPartitionResponse, ForwardError> {
    let response = forwarder.send(request).await?;
    match ErrorCode::from_code(response.error_code) {
        Some(ErrorCode::None) => Ok(response),
        other => {
            if other == Some(ErrorCode::NotController) {
                forwarder.disconnect().await;
            }
            Err(ForwardError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError)))
        }
    }
}

fn build_request<S: Storage>(node: &NodeContext, batch: &[IsrChange<S>]) -> AlterPartitionRequest {
    let node_id = node.id();
    let node_epoch = node.registration.raw_epoch();
    let mut topics: Vec<TopicData> = Vec::new();

    for ((topic, partition), _, proposal) in batch {
        let member = |(node, epoch): &(NodeId, Option<BrokerEpoch>)| BrokerState {
            broker_id: node.to_wire(),
            // The controller skips the broker epoch check for an epoch of -1.
            broker_epoch: match *node == node_id {
                true => node_epoch,
                false => BrokerEpoch::option_to_wire(*epoch),
            },
        };
        let data = PartitionData {
            partition_index: partition.to_wire(),
            leader_epoch: LeaderEpoch::to_wire(proposal.leader_epoch),
            new_isr_with_epochs: proposal.isr.iter().map(member).collect(),
            leader_recovery_state: ottla_metadata::LeaderRecovery::Recovered.code(),
            partition_epoch: proposal.partition_epoch.to_wire(),
            ..Default::default()
        };

        match topics.last_mut().filter(|last| last.topic_id == topic.0) {
            Some(last) => last.partitions.push(data),
            None => topics.push(TopicData { topic_id: topic.0, partitions: vec![data] }),
        }
    }

    AlterPartitionRequest { broker_id: node_id.to_wire(), broker_epoch: node_epoch, topics }
}

/// Parses the controller's response for one partition. Returns `None` if the request must be retried.
fn parse_partition_response(response: &wire::PartitionData) -> Option<IsrResponse> {
    match ErrorCode::from_code(response.error_code)? {
        ErrorCode::None => {
            let isr = response.isr.iter().map(|node| NodeId::from_wire(*node));
            Some(IsrResponse::Changed(UpdatedIsrState {
                leader_epoch: LeaderEpoch::from_wire(response.leader_epoch)?,
                partition_epoch: PartitionEpoch::from_wire(response.partition_epoch)?,
                isr: isr.collect::<Option<_>>()?,
                recovering: response.leader_recovery_state != 0,
            }))
        }
        code => IsrResponse::of_error(code),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_map_to_rejected_stale_or_retry() {
        let parse = |code: ErrorCode| {
            parse_partition_response(&wire::PartitionData {
                error_code: code.code(),
                ..Default::default()
            })
        };
        assert!(matches!(parse(ErrorCode::None), Some(IsrResponse::Changed(_))));
        assert_eq!(parse(ErrorCode::IneligibleReplica), Some(IsrResponse::Refused));
        assert_eq!(parse(ErrorCode::InvalidUpdateVersion), Some(IsrResponse::Stale));
        assert_eq!(parse(ErrorCode::RequestTimedOut), None);
    }
}
