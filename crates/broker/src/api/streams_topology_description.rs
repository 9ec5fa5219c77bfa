//! StreamsGroupTopologyDescriptionUpdate (93): a member sends its processor graph, which StreamsGroupDescribe returns
//! (KIP-1331). The coordinator stores the encoded request.

use std::sync::Arc;

use bytes::Bytes;
use ottla_codec::{DecodeError, Message, Reader, encode_to_bytes};
use ottla_group::StreamsRequest;
use ottla_partitions::Rejection;
use ottla_protocol::streams_group_topology_description_update_request::TopologyDescriptionNode;
use ottla_protocol::{
    StreamsGroupTopologyDescriptionUpdateRequest as UpdateRequest,
    StreamsGroupTopologyDescriptionUpdateResponse as UpdateResponse,
    streams_group_describe_response as described,
};
use ottla_types::ErrorCode;

use super::response_fields::error_response;
use super::streams_group_heartbeat::check_group;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// Node types.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: UpdateRequest,
) -> Reply<UpdateResponse> {
    let checked = check_group(parts, ctx, &request.group_id);
    let description = match checked.and_then(|()| validate_and_encode(&request)) {
        Ok(description) => description,
        Err(rejection) => return Reply::Now(error_response!(UpdateResponse, rejection)),
    };
    let update = StreamsRequest::UpdateTopologyDescription {
        member: request.member_id.as_str().into(),
        topology_epoch: request.topology_epoch,
        description,
    };
    let pending =
        parts.coordinators.groups.submit_streams(&request.group_id.as_str().into(), update);
    Reply::later(async move {
        match pending.await {
            Ok(_) => UpdateResponse::default(),
            Err(rejection) => error_response!(UpdateResponse, rejection),
        }
    })
}

fn validate_and_encode(request: &UpdateRequest) -> Result<Bytes, Rejection> {
    let invalid = |text| Rejection::with_message(ErrorCode::InvalidRequest, text);
    let mut nodes = request.topology_description.subtopologies.iter().flat_map(|it| &it.nodes);
    let mut stores = request.topology_description.global_stores.iter();
    let problem = if request.member_id.trim().is_empty() {
        "MemberId can't be empty."
    } else if request.group_id.trim().is_empty() {
        "GroupId can't be empty."
    } else if nodes.any(|it| !(SOURCE..=SINK).contains(&it.node_type)) {
        "A topology node has an unknown type."
    } else if stores.any(|it| (it.source.node_type, it.processor.node_type) != (SOURCE, PROCESSOR))
    {
        "A global store needs a source node and a processor node."
    } else {
        return encode_to_bytes(request, 0).map_err(|error| invalid(error.to_string()));
    };
    Err(invalid(problem.to_owned()))
}

/// Converts a stored description for a StreamsGroupDescribe response.
pub(super) fn decode_description(
    stored: Bytes,
) -> Result<described::TopologyDescription, DecodeError> {
    let description = UpdateRequest::decode(&mut Reader::new(stored), 0)?.topology_description;
    let node = |it: TopologyDescriptionNode| described::TopologyDescriptionNode {
        name: it.name,
        node_type: it.node_type,
        source_topics: it.source_topics,
        sink_topic: it.sink_topic,
        stores: it.stores,
        successors: it.successors,
    };

    let subtopologies =
        description.subtopologies.into_iter().map(|it| described::TopologyDescriptionSubtopology {
            subtopology_id: it.subtopology_id,
            nodes: it.nodes.into_iter().map(node).collect(),
        });
    let stores =
        description.global_stores.into_iter().map(|it| described::TopologyDescriptionGlobalStore {
            source: node(it.source),
            processor: node(it.processor),
        });

    Ok(described::TopologyDescription {
        subtopologies: subtopologies.collect(),
        global_stores: stores.collect(),
    })
}
