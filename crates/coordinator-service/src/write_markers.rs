//! Writes transaction commit and abort markers to partitions that this broker leads.
//!
//! For `__consumer_offsets` the group coordinator writes the marker, because the marker makes the transaction's offsets
//! take effect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_group::{EndTransaction, GroupError, Request, Response, TransactionProducer};
use ottla_log::{Admission, AppendOrigin};
use ottla_partitions::{AppendResult, CoordinatorBatch, Partition, ReplicaManager};
use ottla_protocol::write_txn_markers_request::WritableTxnMarker;
use ottla_protocol::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use ottla_record::TransactionMarker;
use ottla_txn::TransactionVersion;
use ottla_types::{ErrorCode, PartitionIndex, ProducerEpoch, ProducerId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::coordinator::CoordinatorResponse;
use crate::error_code::group_error_code;
use crate::group::{GroupHandle, OFFSETS_TOPIC};

enum MarkerWrite {
    /// Finished, with this error code.
    Done(ErrorCode),
    /// Appended; waiting for the high watermark to pass the marker.
    Appended(Arc<Partition>, AppendResult),
    /// Delegated to the group coordinator; waiting for its response.
    ByCoordinator(CoordinatorResponse<Response>),
}

/// How long a request may take to append its markers. The others fail, so that a hung disk does not hold up the sender.
/// They must not be appended later either: the sender retries, and before transaction version 2, a late duplicate would
/// end the producer's next transaction.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes markers and waits until they are committed; returns one result for each producer.
pub async fn write_markers(
    replicas: &Arc<ReplicaManager>,
    groups: &GroupHandle,
    markers: Vec<WritableTxnMarker>,
) -> Vec<WritableTxnMarkerResult> {
    let now = Instant::now();
    let timeout = replicas.node.config.load().network.request_timeout;
    let markers = Arc::<[_]>::from(markers);
    let replicas = replicas.clone();
    let groups = groups.clone();
    let append = move |marker: &WritableTxnMarker, topic: &str, index| {
        start_write(&replicas, &groups, marker, topic, index)
    };
    let started = append_all(markers.clone(), now + APPEND_TIMEOUT.min(timeout / 2), append).await;
    let mut codes = Vec::with_capacity(started.len());
    for write in started {
        let code = tokio::time::timeout_at(now + timeout, finish_write(write)).await;
        codes.push(code.unwrap_or(ErrorCode::RequestTimedOut));
    }
    merge_results(&markers, codes)
}

/// Each marker with each of its partitions, in request order.
fn marker_partitions(
    markers: &[WritableTxnMarker],
) -> impl Iterator<Item = (&WritableTxnMarker, &str, i32)> {
    markers.iter().flat_map(|marker| {
        marker.topics.iter().flat_map(move |topic| {
            topic.partition_indexes.iter().map(move |index| (marker, topic.name.as_str(), *index))
        })
    })
}

/// Calls `append` for each partition until the deadline, in a task of its own because it may block.
async fn append_all<T: Send + 'static>(
    markers: Arc<[WritableTxnMarker]>,
    deadline: Instant,
    append: impl Fn(&WritableTxnMarker, &str, i32) -> T + Send + 'static,
) -> Vec<T> {
    let started = Arc::new(Mutex::new(Vec::new()));
    let results = started.clone();
    let task = tokio::spawn(async move {
        for (marker, topic, index) in marker_partitions(&markers) {
            if deadline <= Instant::now() {
                break;
            }
            let write = append(marker, topic, index);
            results.lock().push(write);
        }
    });
    if let Ok(Err(error)) = tokio::time::timeout_at(deadline, task).await
        && error.is_panic()
    {
        std::panic::resume_unwind(error.into_panic());
    }
    std::mem::take(&mut *started.lock())
}

/// Builds the results from the codes of [`marker_partitions`]; a partition without a code has timed out. A request can
/// have several entries for one producer, but Kafka's coordinator reads only one result for each.
fn merge_results(
    markers: &[WritableTxnMarker],
    codes: Vec<ErrorCode>,
) -> Vec<WritableTxnMarkerResult> {
    let mut producers: BTreeMap<i64, BTreeMap<&str, Vec<_>>> =
        markers.iter().map(|marker| (marker.producer_id, BTreeMap::new())).collect();
    let codes = codes.into_iter().chain(std::iter::repeat(ErrorCode::RequestTimedOut));
    for ((marker, topic, partition_index), code) in marker_partitions(markers).zip(codes) {
        let result = WritableTxnMarkerPartitionResult { partition_index, error_code: code.code() };
        producers.entry(marker.producer_id).or_default().entry(topic).or_default().push(result);
    }
    let topic_result = |(name, partitions): (&str, _)| WritableTxnMarkerTopicResult {
        name: name.into(),
        partitions,
    };
    let result = |(producer_id, topics): (i64, BTreeMap<_, _>)| WritableTxnMarkerResult {
        producer_id,
        topics: topics.into_iter().map(topic_result).collect(),
    };
    producers.into_iter().map(result).collect()
}

fn start_write(
    replicas: &ReplicaManager,
    groups: &GroupHandle,
    marker: &WritableTxnMarker,
    topic: &str,
    index: i32,
) -> MarkerWrite {
    let hosted = replicas.partitions.find(None, topic);
    let index = PartitionIndex::from_wire(index);
    let Some(partition) = hosted.zip(index).and_then(|(topic, index)| topic.partition(index))
    else {
        return MarkerWrite::Done(ErrorCode::UnknownTopicOrPartition);
    };

    let producer = ProducerId::from_wire(marker.producer_id);
    let Some((id, epoch)) = producer.zip(ProducerEpoch::from_wire(marker.producer_epoch)) else {
        return MarkerWrite::Done(ErrorCode::InvalidRequest);
    };

    let bumps_epochs =
        TransactionVersion::from_level(marker.transaction_version.into()).bumps_epochs();
    let committed = marker.transaction_result;
    let coordinator_epoch = marker.coordinator_epoch;

    if topic == OFFSETS_TOPIC {
        let producer = TransactionProducer { id, epoch };
        let end = EndTransaction { producer, committed, coordinator_epoch, bumps_epochs };
        let index = partition.topic_partition().partition;
        return MarkerWrite::ByCoordinator(
            groups.submit_to_partition(index, Request::EndTransaction(end)),
        );
    }

    let marker = TransactionMarker { producer: id, epoch, committed, coordinator_epoch };
    let now = replicas.node.clock.wall();
    let records = match marker.batch(now.timestamp()) {
        Ok(records) => records,
        Err(error) => {
            tracing::error!(%error, "failed to build a transaction marker");
            return MarkerWrite::Done(ErrorCode::UnknownServerError);
        }
    };

    let origin = AppendOrigin::Marker { bumps_epochs };
    let batch = CoordinatorBatch { records, origin, admission: Admission::default() };
    match partition.append_from_coordinator(batch, now) {
        Ok(appended) => MarkerWrite::Appended(partition, appended),
        Err(rejection) => MarkerWrite::Done(rejection.code),
    }
}

async fn finish_write(write: MarkerWrite) -> ErrorCode {
    match write {
        MarkerWrite::Done(code) => code,
        MarkerWrite::Appended(partition, appended) => loop {
            match partition.wait_until_committed(&appended).await {
                Ok(()) => return ErrorCode::None,
                // Woken before the marker was committed, so keep waiting. The caller enforces the timeout.
                Err(ErrorCode::RequestTimedOut) => {}
                Err(code) => return code,
            }
        },
        MarkerWrite::ByCoordinator(pending) => match pending.wait().await {
            Some(Response::EndTransaction(Ok(()))) => ErrorCode::None,
            // NOT_LEADER_OR_FOLLOWER makes the transaction coordinator retry with the partition's current leader.
            None
            | Some(Response::EndTransaction(Err(
                GroupError::NotCoordinator
                | GroupError::CoordinatorNotAvailable
                | GroupError::CoordinatorLoadInProgress,
            ))) => ErrorCode::NotLeaderOrFollower,
            Some(Response::EndTransaction(Err(error))) => group_error_code(error),
            Some(_) => unreachable!("unexpected response to EndTransaction"),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use ottla_protocol::write_txn_markers_request::WritableTxnMarkerTopic;

    use super::*;

    fn marker(producer_id: i64, partitions: &[i32]) -> WritableTxnMarker {
        let topic =
            WritableTxnMarkerTopic { name: "t".into(), partition_indexes: partitions.to_vec() };
        WritableTxnMarker { producer_id, topics: vec![topic], ..Default::default() }
    }

    #[test]
    fn entries_of_one_producer_get_one_result() {
        let markers = [marker(7, &[0]), marker(8, &[0]), marker(7, &[1, 2])];
        let codes = vec![ErrorCode::None, ErrorCode::None, ErrorCode::NotLeaderOrFollower];
        let results = merge_results(&markers, codes).into_iter().map(|result| {
            assert_eq!(result.topics.len(), 1);
            let partitions = result.topics[0].partitions.iter();
            (result.producer_id, partitions.map(|it| (it.partition_index, it.error_code)).collect())
        });
        let expected = [(7, vec![(0, 0), (1, 6), (2, 7)]), (8, vec![(0, 0)])];
        assert_eq!(Vec::<(i64, Vec<_>)>::from_iter(results), expected);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn markers_after_a_blocked_append_fail_and_are_never_appended() {
        let ((thaw, blocked), (appending, appended)) = (mpsc::channel::<()>(), mpsc::channel());
        let append = move |_: &WritableTxnMarker, _: &str, index| {
            appending.send(index).unwrap();
            if index == 1 {
                tokio::task::block_in_place(|| blocked.recv().unwrap());
            }
            index
        };
        let deadline = Instant::now() + Duration::from_secs(1);
        assert_eq!(append_all([marker(7, &[0, 1, 2])].into(), deadline, append).await, [0]);
        thaw.send(()).unwrap();
        assert_eq!(Vec::from_iter(appended), [0, 1]);
    }
}
