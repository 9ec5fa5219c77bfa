//! Completes transactions by sending markers to the leaders of their partitions. Markers are retried until every partition
//! has written its marker.
//!
//! One request is in flight to each broker, and its response waits for replication. While it is overdue, further markers
//! use spare channels, chosen by the ISR, because partitions with the same ISR wait for the same follower.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_codec::Str;
use ottla_node_context::{BrokerLinks, NodeContext};
use ottla_partitions::ReplicaManager;
use ottla_protocol::WriteTxnMarkersRequest;
use ottla_protocol::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ottla_protocol::write_txn_markers_response::WritableTxnMarkerResult;
use ottla_txn::{Markers, Outcome};
use ottla_types::{ErrorCode, NodeId, TopicName, TopicPartition};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use super::kind::TransactionContext;
use crate::coordinator::Shard;
use crate::group::GroupHandle;
use crate::write_markers::write_markers;

/// Backoff before resending a marker that the leader did not write.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// The age at which a request no longer delays other markers.
const OVERDUE_AFTER: Duration = Duration::from_millis(500);

/// Each channel has its own connection to a broker, opened on first use. All but the main one are spare.
const CHANNELS: usize = 18;
const MAIN_CHANNEL: usize = 0;

/// One transaction's unwritten markers, and the shard to notify once they are written.
pub(super) struct PendingMarkers {
    pub(super) shard: Weak<Shard<TransactionContext>>,
    pub(super) markers: Markers,
}

impl PendingMarkers {
    /// Reports the completed partitions to the shard. That may append, so a hung disk must block only a task of its own.
    fn report_done(&self, partitions: &BTreeSet<TopicPartition>) {
        if let Some(shard) = self.shard.upgrade()
            && !partitions.is_empty()
        {
            let Markers { id, producer, .. } = &self.markers;
            let id = id.clone();
            let producer = *producer;
            let partitions = partitions.clone();
            shard.clone().spawn(async move {
                shard.deliver_event(|transactions, now| {
                    transactions.on_markers_written(now, &id, producer, &partitions);
                });
            });
        }
    }

    /// The same markers for a subset of the partitions.
    fn for_partitions(&self, partitions: BTreeSet<TopicPartition>) -> Self {
        let markers = Markers { partitions, ..self.markers.clone() };
        Self { shard: self.shard.clone(), markers }
    }
}

/// The destination broker; `None` while the partitions have no leader.
type TargetBroker = Option<NodeId>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Channel {
    target: TargetBroker,
    index: usize,
}

/// Sends markers to local and remote partition leaders.
pub(super) struct MarkerSender {
    replicas: Arc<ReplicaManager>,
    groups: GroupHandle,
    links: [BrokerLinks; CHANNELS],
}

/// Sends markers for as long as the coordinator exists.
pub(super) async fn run(
    sender: Weak<MarkerSender>,
    mut inbox: mpsc::UnboundedReceiver<PendingMarkers>,
    without_leader: Arc<AtomicUsize>,
) {
    let mut dispatcher = Dispatcher::default();
    let mut overdue_checks = tokio::time::interval(OVERDUE_AFTER);
    overdue_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let incoming = tokio::select! {
            pending = inbox.recv() => match pending {
                Some(pending) => vec![pending],
                None => return,
            },
            // Queued markers may use a spare channel by now.
            _ = overdue_checks.tick(), if !dispatcher.queued.is_empty() => Vec::new(),
            Some(delivered) = dispatcher.deliveries.join_next() => match delivered {
                Ok((channel, retries)) => {
                    dispatcher.in_flight.remove(&channel);
                    retries
                }
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime is shutting down.
                Err(_) => return,
            },
        };

        let Some(sender) = sender.upgrade() else { return };
        for pending in incoming {
            group_by_leader(&sender.replicas.node, &pending, &mut dispatcher.queued);
        }
        let leaderless = dispatcher.queued.get(&None).map_or(0, Vec::len);
        without_leader.store(leaderless, Ordering::Relaxed);

        dispatcher.send_queued(&sender);
    }
}

/// Assigns markers to channels, with at most one request in flight on each.
#[derive(Default)]
struct Dispatcher {
    /// Each task returns its channel and the markers to retry.
    deliveries: JoinSet<(Channel, Vec<PendingMarkers>)>,
    /// When the request on each busy channel was sent.
    in_flight: BTreeMap<Channel, Instant>,
    queued: BTreeMap<TargetBroker, Vec<PendingMarkers>>,
}

impl Dispatcher {
    /// Sends each broker's markers on its main channel if that is idle, or on spare channels if it is overdue.
    fn send_queued(&mut self, sender: &Arc<MarkerSender>) {
        for (target, pending) in std::mem::take(&mut self.queued) {
            let main = Channel { target, index: MAIN_CHANNEL };
            match self.in_flight.get(&main) {
                None => self.send_or_queue(sender, main, pending),
                Some(sent) if sent.elapsed() >= OVERDUE_AFTER => {
                    for (index, pending) in group_by_spare_channel(&sender.replicas.node, &pending)
                    {
                        self.send_or_queue(sender, Channel { target, index }, pending);
                    }
                }
                Some(_) => {
                    self.queued.insert(target, pending);
                }
            }
        }
    }

    fn send_or_queue(
        &mut self,
        sender: &Arc<MarkerSender>,
        channel: Channel,
        pending: Vec<PendingMarkers>,
    ) {
        if let Entry::Vacant(idle) = self.in_flight.entry(channel) {
            idle.insert(Instant::now());
            let sender = sender.clone();
            self.deliveries.spawn(async move { (channel, sender.deliver(channel, pending).await) });
        } else {
            self.queued.entry(channel.target).or_default().extend(pending);
        }
    }
}

fn group_by_spare_channel(
    node: &NodeContext,
    pending: &[PendingMarkers],
) -> BTreeMap<usize, Vec<PendingMarkers>> {
    let image = node.image.load();
    let mut grouped: BTreeMap<usize, Vec<_>> = BTreeMap::new();

    for markers in pending {
        let mut by_channel: BTreeMap<usize, BTreeSet<_>> = BTreeMap::new();
        for partition in &markers.markers.partitions {
            let state = image
                .topic(&partition.topic)
                .and_then(|topic| topic.partitions.get(&partition.partition));
            let sum: usize = state
                .iter()
                .flat_map(|state| state.isr.iter())
                .map(|node| node.0 as usize + 1)
                .sum();
            by_channel.entry(1 + sum % (CHANNELS - 1)).or_default().insert(partition.clone());
        }
        for (index, partitions) in by_channel {
            grouped.entry(index).or_default().push(markers.for_partitions(partitions));
        }
    }

    grouped
}

/// Groups markers by partition leader. Deleted partitions need no marker.
fn group_by_leader(
    node: &NodeContext,
    pending: &PendingMarkers,
    queued: &mut BTreeMap<TargetBroker, Vec<PendingMarkers>>,
) {
    let image = node.image.load();
    let mut by_leader: BTreeMap<TargetBroker, BTreeSet<TopicPartition>> = BTreeMap::new();
    let mut deleted = BTreeSet::new();

    for partition in &pending.markers.partitions {
        let topic = image.topic(&partition.topic);
        match topic.and_then(|topic| topic.partitions.get(&partition.partition)) {
            Some(state) => {
                let leader = state.leader.filter(|leader| image.is_active(*leader));
                by_leader.entry(leader).or_default().insert(partition.clone());
            }
            None => {
                deleted.insert(partition.clone());
            }
        }
    }

    pending.report_done(&deleted);
    for (leader, partitions) in by_leader {
        queued.entry(leader).or_default().push(pending.for_partitions(partitions));
    }
}

/// The results of one WriteTxnMarkers request, by producer id. If another partition of a transaction moves to this
/// leader while the markers are queued, the request has two entries for it, and release 0.1.1 returns two results.
type ResultsByProducer = HashMap<i64, Vec<WritableTxnMarkerResult>>;

impl MarkerSender {
    pub(super) fn new(replicas: Arc<ReplicaManager>, groups: GroupHandle) -> Self {
        let links =
            std::array::from_fn(|_| BrokerLinks::new(replicas.node.clone(), "transactions"));
        Self { replicas, groups, links }
    }

    /// Sends markers to a broker; returns those that must be retried.
    async fn deliver(
        &self,
        channel: Channel,
        mut pending: Vec<PendingMarkers>,
    ) -> Vec<PendingMarkers> {
        let mut retries = take_markers_of_blocked_shards(&mut pending);

        let mut markers = Vec::new();
        // Drop the markers of closed shards: the new coordinator of their transactions writes them.
        pending.retain(|pending| {
            let Some(epoch) = pending.shard.upgrade().and_then(|shard| shard.epoch()) else {
                return false;
            };
            markers.push(to_wire_marker(&pending.markers, epoch.to_wire()));
            true
        });

        let mut results = ResultsByProducer::new();
        for result in self.write(channel, markers).await {
            results.entry(result.producer_id).or_default().push(result);
        }
        retries.extend(pending.into_iter().filter_map(|pending| apply_results(pending, &results)));

        if !retries.is_empty() {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        retries
    }

    /// Has the channel's broker write the markers. Returns no results if there is no broker or the request fails.
    async fn write(
        &self,
        channel: Channel,
        markers: Vec<WritableTxnMarker>,
    ) -> Vec<WritableTxnMarkerResult> {
        let Some(node) = channel.target else { return Vec::new() };
        if markers.is_empty() {
            return Vec::new();
        }
        if node == self.replicas.node.id() {
            return write_markers(&self.replicas, &self.groups, markers).await;
        }

        let request = WriteTxnMarkersRequest { markers };
        let links = self.links.get(channel.index).expect("each channel has links");
        match links.send(node, &request).await {
            Ok(response) => response.markers,
            Err(error) => {
                tracing::debug!(%node, %error, "failed to send transaction markers");
                Vec::new()
            }
        }
    }
}

fn take_markers_of_blocked_shards(pending: &mut Vec<PendingMarkers>) -> Vec<PendingMarkers> {
    let mut is_blocked = BTreeMap::new();
    let has_blocked_shard = |pending: &mut PendingMarkers| {
        let Some(shard) = pending.shard.upgrade() else { return false };
        *is_blocked.entry(shard.index()).or_insert_with(|| shard.is_blocked())
    };
    pending.extract_if(.., has_blocked_shard).collect()
}

/// Reports the completed partitions to the shard; returns the remaining markers.
fn apply_results(
    mut pending: PendingMarkers,
    results: &ResultsByProducer,
) -> Option<PendingMarkers> {
    let id = pending.markers.id.clone();
    let producer = pending.markers.producer;
    let producer_results = results.get(&producer.0.to_wire()).map_or(&[][..], Vec::as_slice);

    let mut done = BTreeSet::new();
    pending.markers.partitions.retain(|partition| {
        match producer_results.iter().find_map(|result| error_code_for(result, partition)) {
            // `InvalidProducerEpoch` means that a newer epoch has written to the partition, so this transaction's
            // marker is already there.
            Some(
                ErrorCode::None
                | ErrorCode::InvalidProducerEpoch
                | ErrorCode::UnsupportedForMessageFormat
                | ErrorCode::UnsupportedVersion,
            ) => {
                done.insert(partition.clone());
                false
            }
            Some(ErrorCode::TransactionCoordinatorFenced) => {
                tracing::warn!(%id, %partition, "coordinator fenced; a newer coordinator will complete this transaction");
                false
            }
            other => {
                tracing::debug!(%id, %partition, ?other, "retrying transaction marker");
                true
            }
        }
    });

    pending.report_done(&done);
    (!pending.markers.partitions.is_empty()).then_some(pending)
}

fn error_code_for(
    result: &WritableTxnMarkerResult,
    partition: &TopicPartition,
) -> Option<ErrorCode> {
    let topic = result.topics.iter().find(|topic| *topic.name == *partition.topic)?;
    let index = partition.partition.to_wire();
    let found = topic.partitions.iter().find(|found| found.partition_index == index)?;
    ErrorCode::from_code(found.error_code)
}

fn to_wire_marker(markers: &Markers, coordinator_epoch: i32) -> WritableTxnMarker {
    let mut topics: BTreeMap<&TopicName, Vec<i32>> = BTreeMap::new();
    for partition in &markers.partitions {
        topics.entry(&partition.topic).or_default().push(partition.partition.to_wire());
    }
    let (producer, epoch) = markers.producer;
    WritableTxnMarker {
        producer_id: producer.to_wire(),
        producer_epoch: epoch.to_wire(),
        transaction_result: markers.outcome == Outcome::Commit,
        topics: topics
            .into_iter()
            .map(|(name, partition_indexes)| WritableTxnMarkerTopic {
                name: Str::from(name.as_str()),
                partition_indexes,
            })
            .collect(),
        coordinator_epoch,
        transaction_version: i8::try_from(markers.version.level()).unwrap_or(i8::MAX),
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::write_txn_markers_response::{
        WritableTxnMarkerPartitionResult, WritableTxnMarkerTopicResult,
    };
    use ottla_txn::{TransactionVersion, TransactionalId};
    use ottla_types::{PartitionIndex, ProducerEpoch, ProducerId};

    use super::*;

    fn pending_markers(partitions: &[i32]) -> PendingMarkers {
        let topic = TopicName::parse("t").unwrap();
        let to_partition = |index: &i32| {
            TopicPartition::new(topic.clone(), PartitionIndex::from_wire(*index).unwrap())
        };
        let markers = Markers {
            id: TransactionalId::from("id"),
            producer: (ProducerId(7), ProducerEpoch(1)),
            outcome: Outcome::Commit,
            version: TransactionVersion::V2,
            partitions: partitions.iter().map(to_partition).collect(),
        };
        PendingMarkers { shard: Weak::new(), markers }
    }

    fn result(partitions: &[(i32, ErrorCode)]) -> WritableTxnMarkerResult {
        let partitions = partitions.iter().map(|(partition_index, error)| {
            let (partition_index, error_code) = (*partition_index, error.code());
            WritableTxnMarkerPartitionResult { partition_index, error_code }
        });
        let partitions = partitions.collect();
        let topic = WritableTxnMarkerTopicResult { name: "t".into(), partitions };
        WritableTxnMarkerResult { producer_id: 7, topics: vec![topic] }
    }

    #[test]
    fn results_are_matched_per_partition() {
        // Partition 2 had a different leader when the markers were first queued.
        let not_leader = ErrorCode::NotLeaderOrFollower;
        let written =
            vec![result(&[(0, ErrorCode::None), (1, not_leader)]), result(&[(2, ErrorCode::None)])];
        let results = ResultsByProducer::from([(7, written)]);
        let remaining = |partitions: &[i32]| {
            let retries = apply_results(pending_markers(partitions), &results)?;
            Some(
                retries
                    .markers
                    .partitions
                    .iter()
                    .map(|p| p.partition.to_wire())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(remaining(&[0, 1]), Some(vec![1]));
        assert_eq!(remaining(&[2]), None);
        assert_eq!(remaining(&[3]), Some(vec![3]), "a partition without a result is retried");
    }
}
