//! WriteTxnMarkers (27): a transaction coordinator writes its markers to partitions that this broker leads.

use std::sync::Arc;

use ottla_coordinator_service::{Coordinators, write_markers};
use ottla_partitions::ReplicaManager;
use ottla_protocol::write_txn_markers_request::{WritableTxnMarker, WriteTxnMarkersRequest};
use ottla_protocol::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
};
use ottla_types::ErrorCode;

use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    coordinators: &Arc<Coordinators>,
    ctx: &RequestContext,
    request: WriteTxnMarkersRequest,
) -> Reply<WriteTxnMarkersResponse> {
    if let Err(code) = ctx.check_cluster() {
        let markers = request.markers.iter().map(|marker| marker_error(marker, code)).collect();
        return Reply::Now(WriteTxnMarkersResponse { markers });
    }

    let replicas = replicas.clone();
    let groups = coordinators.groups.clone();
    Reply::later(async move {
        let markers = write_markers(&replicas, &groups, request.markers).await;
        WriteTxnMarkersResponse { markers }
    })
}

fn marker_error(marker: &WritableTxnMarker, code: ErrorCode) -> WritableTxnMarkerResult {
    let error_code = code.code();
    let partition =
        |&partition_index: &i32| WritableTxnMarkerPartitionResult { partition_index, error_code };
    let topics = marker.topics.iter().map(|topic| WritableTxnMarkerTopicResult {
        name: topic.name.detached(),
        partitions: topic.partition_indexes.iter().map(partition).collect(),
    });
    WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect() }
}
