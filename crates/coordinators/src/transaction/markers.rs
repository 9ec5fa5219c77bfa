//! Completes transactions by sending markers to the leaders of their partitions. Each broker has at most one request in
//! flight, and markers are retried until every partition has written its marker.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_codec::Str;
use ottla_links::{BrokerLinks, NodeContext};
use ottla_partitions::ReplicaManager;
use ottla_protocol::WriteTxnMarkersRequest;
use ottla_protocol::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ottla_protocol::write_txn_markers_response::WritableTxnMarkerResult;
use ottla_txn::{Markers, Outcome};
use ottla_types::{ErrorCode, NodeId, TopicName, TopicPartition};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::kind::Transactions;
use crate::coordinator::Shard;
use crate::group::GroupHandle;
use crate::write_markers::write_markers;

/// Backoff before resending a marker that the leader did not write.
const PAUSE: Duration = Duration::from_millis(20);

/// Markers that a shard needs written.
pub(super) struct Due {
    pub(super) shard: Weak<Shard<Transactions>>,
    pub(super) markers: Markers,
}

impl Due {
    /// Reports the completed partitions to the shard.
    fn done(&self, partitions: &BTreeSet<TopicPartition>) {
        if let Some(shard) = self.shard.upgrade().filter(|_| !partitions.is_empty()) {
            let Markers { id, producer, .. } = &self.markers;
            shard.tell(|transactions, now| {
                transactions.marked(now, id, *producer, partitions);
            });
        }
    }

    /// The same markers for a subset of the partitions.
    fn with(&self, partitions: BTreeSet<TopicPartition>) -> Self {
        let markers = Markers { partitions, ..self.markers.clone() };
        Self { shard: self.shard.clone(), markers }
    }
}

/// The destination broker; `None` while the partitions have no leader.
type Target = Option<NodeId>;

/// Sends markers to local and remote partition leaders.
pub(super) struct Delivery {
    pub(super) replicas: Arc<ReplicaManager>,
    pub(super) groups: GroupHandle,
    pub(super) links: Arc<BrokerLinks>,
}

/// Sends markers for as long as the coordinator exists.
pub(super) async fn run(
    delivery: Weak<Delivery>,
    mut inbox: mpsc::UnboundedReceiver<Due>,
    without_leader: Arc<AtomicUsize>,
) {
    let mut waiting: BTreeMap<Target, Vec<Due>> = BTreeMap::new();
    let mut busy: BTreeSet<Target> = BTreeSet::new();
    let mut deliveries: JoinSet<(Target, Vec<Due>)> = JoinSet::new();
    loop {
        let fresh = tokio::select! {
            due = inbox.recv() => match due {
                Some(due) => vec![due],
                None => return,
            },
            Some(delivered) = deliveries.join_next() => match delivered {
                Ok((target, again)) => {
                    busy.remove(&target);
                    again
                }
                Err(error) => {
                    tracing::error!(%error, "the marker send task failed");
                    return;
                }
            },
        };
        let Some(delivery) = delivery.upgrade() else { return };
        for due in fresh {
            sort(&delivery.replicas.node, &due, &mut waiting);
        }
        let homeless = waiting.get(&None).map_or(0, Vec::len);
        without_leader.store(homeless, Ordering::Relaxed);
        for (target, due) in std::mem::take(&mut waiting) {
            if busy.insert(target) {
                let delivery = delivery.clone();
                deliveries.spawn(async move { (target, delivery.deliver(target, due).await) });
            } else {
                waiting.insert(target, due);
            }
        }
    }
}

/// Groups markers by partition leader. Deleted partitions need no marker.
fn sort(node: &NodeContext, due: &Due, waiting: &mut BTreeMap<Target, Vec<Due>>) {
    let image = node.image.load();
    let mut by_leader: BTreeMap<Target, BTreeSet<TopicPartition>> = BTreeMap::new();
    let mut gone = BTreeSet::new();
    for partition in &due.markers.partitions {
        let topic = image.topic(&partition.topic);
        match topic.and_then(|topic| topic.partitions.get(&partition.partition)) {
            Some(state) => {
                let leader = state.leader.filter(|leader| image.is_active(*leader));
                by_leader.entry(leader).or_default().insert(partition.clone());
            }
            None => {
                gone.insert(partition.clone());
            }
        }
    }
    due.done(&gone);
    for (leader, partitions) in by_leader {
        waiting.entry(leader).or_default().push(due.with(partitions));
    }
}

/// One broker's results, by producer id. A transaction has two results if the broker became the leader of another of
/// its partitions in the meantime.
type Results = HashMap<i64, Vec<WritableTxnMarkerResult>>;

impl Delivery {
    /// Sends markers to a broker; returns those that must be retried.
    async fn deliver(&self, target: Target, mut due: Vec<Due>) -> Vec<Due> {
        let mut markers = Vec::new();
        // A closed shard has lost its partition, so the new coordinator writes its markers.
        due.retain(|due| {
            let epoch = due.shard.upgrade().and_then(|shard| shard.epoch());
            markers.extend(epoch.map(|epoch| wire(&due.markers, epoch.to_wire())));
            epoch.is_some()
        });
        if due.is_empty() {
            return due;
        }
        let written = match target {
            None => None,
            Some(node) if node == self.replicas.node.id() => {
                Some(write_markers(&self.replicas, &self.groups, markers).await)
            }
            Some(node) => {
                let request = WriteTxnMarkersRequest { markers };
                let sent = self.links.send(node, &request).await;
                sent.inspect_err(
                    |error| tracing::debug!(%node, %error, "failed to send transaction markers"),
                )
                .map(|response| response.markers)
                .ok()
            }
        };
        let mut results = Results::new();
        for result in written.into_iter().flatten() {
            results.entry(result.producer_id).or_default().push(result);
        }
        let again: Vec<Due> = due.into_iter().filter_map(|due| settle(due, &results)).collect();
        if !again.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
        again
    }
}

/// Reports the completed partitions to the shard; returns the remaining markers.
fn settle(mut due: Due, results: &Results) -> Option<Due> {
    let (id, producer) = (due.markers.id.clone(), due.markers.producer);
    let of_producer = results.get(&producer.0.to_wire()).map_or(&[][..], Vec::as_slice);
    let mut done = BTreeSet::new();
    due.markers.partitions.retain(|partition| {
        match of_producer.iter().find_map(|result| code_of(result, partition)) {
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
    due.done(&done);
    (!due.markers.partitions.is_empty()).then_some(due)
}

fn code_of(result: &WritableTxnMarkerResult, partition: &TopicPartition) -> Option<ErrorCode> {
    let topic = result.topics.iter().find(|topic| *topic.name == *partition.topic)?;
    let index = partition.partition.to_wire();
    let found = topic.partitions.iter().find(|found| found.partition_index == index)?;
    ErrorCode::from_code(found.error_code)
}

fn wire(markers: &Markers, coordinator_epoch: i32) -> WritableTxnMarker {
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

    fn due(partitions: &[i32]) -> Due {
        let topic = TopicName::parse("t").unwrap();
        let place = |index: &i32| {
            TopicPartition::new(topic.clone(), PartitionIndex::from_wire(*index).unwrap())
        };
        let markers = Markers {
            id: TransactionalId::from("id"),
            producer: (ProducerId(7), ProducerEpoch(1)),
            outcome: Outcome::Commit,
            version: TransactionVersion::V2,
            partitions: partitions.iter().map(place).collect(),
        };
        Due { shard: Weak::new(), markers }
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
    fn each_part_of_a_transaction_finds_its_own_result() {
        // Partition 2 had a different leader when the markers were first queued.
        let lost = ErrorCode::NotLeaderOrFollower;
        let written =
            vec![result(&[(0, ErrorCode::None), (1, lost)]), result(&[(2, ErrorCode::None)])];
        let results = Results::from([(7, written)]);
        let left = |partitions: &[i32]| {
            let again = settle(due(partitions), &results)?;
            Some(again.markers.partitions.iter().map(|p| p.partition.to_wire()).collect::<Vec<_>>())
        };
        assert_eq!(left(&[0, 1]), Some(vec![1]));
        assert_eq!(left(&[2]), None);
        assert_eq!(left(&[3]), Some(vec![3]), "a partition without a result is retried");
    }
}
