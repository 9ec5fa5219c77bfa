//! DescribeProducers (61): the active idempotent producers of a partition (KIP-664).

use std::sync::Arc;

use ottla_codec::Str;
use ottla_log::ProducerView;
use ottla_partitions::{Refusal, ReplicaManager};
use ottla_protocol::describe_producers_request::DescribeProducersRequest;
use ottla_protocol::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use ottla_types::{Offset, Sequence, TopicName};

use crate::request::{Reply, RequestContext};

/// Handles one request.
pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: DescribeProducersRequest,
) -> Reply<DescribeProducersResponse> {
    let topics = request
        .topics
        .iter()
        .map(|topic| {
            let hosted = replicas.partitions.find(None, &topic.name);
            let right = TopicName::parse(&topic.name)
                .map_err(|why| Refusal::invalid_topic(&topic.name, &why))
                .and_then(|_| ctx.check_topic(&topic.name).map_err(Refusal::from));
            let partitions = topic.partition_indexes.iter().map(|&partition_index| {
                let mut answer = PartitionResponse { partition_index, ..Default::default() };
                let found = right.clone().and_then(|()| {
                    replicas.leader(hosted.as_ref(), None, &topic.name, partition_index)
                });
                match found {
                    Ok(leader) => {
                        answer.active_producers = leader.producers().iter().map(state).collect();
                    }
                    Err(refusal) => {
                        answer.error_code = refusal.code.code();
                        answer.error_message = Some(Str::from(
                            refusal.text().unwrap_or_else(|| refusal.code.message()),
                        ));
                    }
                }
                answer
            });
            TopicResponse { name: topic.name.detached(), partitions: partitions.collect() }
        })
        .collect();
    Reply::Now(DescribeProducersResponse { topics, ..Default::default() })
}

fn state(view: &ProducerView) -> ProducerState {
    ProducerState {
        producer_id: view.producer_id.to_wire(),
        producer_epoch: view.epoch.map_or(-1, |epoch| epoch.to_wire().into()),
        last_sequence: Sequence::option_to_wire(view.last_sequence),
        last_timestamp: view.last_timestamp.0,
        coordinator_epoch: view
            .coordinator_epoch
            .map_or(-1, |epoch| i32::try_from(epoch).unwrap_or(i32::MAX)),
        current_txn_start_offset: Offset::option_to_wire(view.transaction_start),
    }
}
