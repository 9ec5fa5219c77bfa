//! Writes transaction commit and abort markers to partitions that this broker leads.
//!
//! For `__consumer_offsets` the group coordinator writes the marker, because the marker makes the transaction's offsets
//! take effect.

use std::sync::Arc;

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

/// Writes markers and waits until they are committed; returns the results in request order.
pub async fn write_markers(
    replicas: &ReplicaManager,
    groups: &GroupHandle,
    markers: Vec<WritableTxnMarker>,
) -> Vec<WritableTxnMarkerResult> {
    let timeout = replicas.node.config.load().network.request_timeout;
    let deadline = tokio::time::Instant::now() + timeout;
    // Append all markers before waiting for any of them.
    let mut started = Vec::with_capacity(markers.len());
    for marker in markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            let write =
                |index: &i32| (*index, start_write(replicas, groups, &marker, &topic.name, *index));
            let writes: Vec<_> = topic.partition_indexes.iter().map(write).collect();
            topics.push((topic.name.detached(), writes));
        }
        started.push((marker.producer_id, topics));
    }
    let mut results = Vec::with_capacity(started.len());
    for (producer_id, topics) in started {
        let mut topic_results = Vec::with_capacity(topics.len());
        for (name, writes) in topics {
            let mut partitions = Vec::with_capacity(writes.len());
            for (partition_index, write) in writes {
                let code = tokio::time::timeout_at(deadline, finish_write(write)).await;
                let error_code = code.unwrap_or(ErrorCode::RequestTimedOut).code();
                partitions.push(WritableTxnMarkerPartitionResult { partition_index, error_code });
            }
            topic_results.push(WritableTxnMarkerTopicResult { name, partitions });
        }
        results.push(WritableTxnMarkerResult { producer_id, topics: topic_results });
    }
    results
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
    let (committed, coordinator_epoch) = (marker.transaction_result, marker.coordinator_epoch);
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
