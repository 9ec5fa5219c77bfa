//! The five inter-broker requests to this broker's share coordinators: InitializeShareGroupState (83) to
//! ReadShareGroupStateSummary (87).

use std::sync::Arc;

use ottla_partitions::Rejection;
use ottla_protocol::*;
use ottla_share::{PersistedState, ShareKey, StateBatch, StateEpoch, StateRequest, Update};
use ottla_types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use super::error_fields;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// Defines a handler. `$call` builds the coordinator request from a partition's `$data`. `$stored` is the state that
/// the coordinator returns, and the `$field: $value` pairs copy it into the partition's result. The macro fills in the
/// error fields.
macro_rules! handler {
    ($name:ident, $request:ident => $response:ident, $module:ident::$topic:ident,
     |$data:pat_param| $call:expr, |$stored:pat_param| { $($field:ident: $value:expr),* }) => {
        pub(crate) fn $name(parts: &Arc<NodeParts>, ctx: &RequestContext, request: $request) -> Reply<$response> {
            let allowed = ctx.check_cluster();
            let mut pending = Vec::new();
            for topic in &request.topics {
                let partitions = topic.partitions.iter().map(|data| {
                    let index = data.partition;
                    let $data = data;
                    (index, call_share_coordinator(parts, allowed, &request.group_id, topic.topic_id, index, $call))
                });
                pending.push((topic.topic_id, Vec::from_iter(partitions)));
            }

            Reply::later(async move {
                let mut results = Vec::new();
                for (topic_id, responses) in pending {
                    let mut partitions = Vec::new();
                    for (partition, response) in responses {
                        let result = response.await;
                        let (error_code, error_message) = error_fields(&result);
                        let $stored = result.unwrap_or_default();
                        partitions.push($module::PartitionResult { partition, error_code, error_message, $($field: $value),* });
                    }
                    results.push($module::$topic { topic_id, partitions });
                }
                $response { results }
            })
        }
    };
}

fn call_share_coordinator(
    parts: &NodeParts,
    authorized: Result<(), ErrorCode>,
    group: &str,
    topic: Uuid,
    index: i32,
    request: StateRequest,
) -> impl Future<Output = Result<PersistedState, Rejection>> + use<> {
    let partition = if group.is_empty() { None } else { PartitionIndex::from_wire(index) };
    let pending =
        authorized.and_then(|()| partition.ok_or(ErrorCode::InvalidRequest)).map(|partition| {
            let key = ShareKey { group: group.into(), topic: TopicId(topic), partition };
            parts.coordinators.shares.store.call_local(key, request)
        });
    async move { pending?.await }
}

handler! {
    initialize, InitializeShareGroupStateRequest => InitializeShareGroupStateResponse,
    initialize_share_group_state_response::InitializeStateResult,
    |data| StateRequest::Initialize(StateEpoch::from_wire(data.state_epoch), Offset::from_wire(data.start_offset)),
    |_| {}
}

handler! {
    read, ReadShareGroupStateRequest => ReadShareGroupStateResponse,
    read_share_group_state_response::ReadStateResult,
    |data| StateRequest::Read(LeaderEpoch::from_wire(data.leader_epoch)),
    |stored| {
        state_epoch: stored.state_epoch.0,
        start_offset: stored.records.to_wire().0,
        state_batches: stored.records.batches.iter().map(state_batch_to_wire).collect()
    }
}

handler! {
    write, WriteShareGroupStateRequest => WriteShareGroupStateResponse,
    write_share_group_state_response::WriteStateResult,
    |data| StateRequest::Write(StateEpoch::from_wire(data.state_epoch), LeaderEpoch::from_wire(data.leader_epoch), update_from_wire(data)),
    |_| {}
}

handler! {
    delete, DeleteShareGroupStateRequest => DeleteShareGroupStateResponse,
    delete_share_group_state_response::DeleteStateResult,
    |_| StateRequest::Delete,
    |_| {}
}

handler! {
    summarize, ReadShareGroupStateSummaryRequest => ReadShareGroupStateSummaryResponse,
    read_share_group_state_summary_response::ReadStateSummaryResult,
    |_| StateRequest::Summarize,
    |stored| {
        state_epoch: stored.state_epoch.0,
        leader_epoch: stored.leader_epoch.to_wire(),
        start_offset: stored.records.to_wire().0,
        delivery_complete_count: stored.records.to_wire().1
    }
}

fn state_batch_to_wire(state_batch: &StateBatch) -> read_share_group_state_response::StateBatch {
    let (first_offset, last_offset, delivery_state, delivery_count) = state_batch.to_wire();
    read_share_group_state_response::StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count,
    }
}

fn update_from_wire(data: &write_share_group_state_request::PartitionData) -> Update {
    let all = data.state_batches.iter();
    let all = all.map(|it| (it.first_offset, it.last_offset, it.delivery_state, it.delivery_count));
    Update::from_wire(data.start_offset, data.delivery_complete_count, all)
}
