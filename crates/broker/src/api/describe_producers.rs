//! DescribeProducers (61): the active idempotent producers of a partition (KIP-664).

use std::sync::Arc;

use ottla_codec::Str;
use ottla_log::ProducerView;
use ottla_partitions::{Rejection, ReplicaManager};
use ottla_protocol::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use ottla_protocol::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use ottla_types::{Offset, Sequence, TopicName};

use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: DescribeProducersRequest,
) -> Reply<DescribeProducersResponse> {
    let topics = request.topics.iter().map(|topic| describe_topic(replicas, ctx, topic)).collect();
    Reply::Now(DescribeProducersResponse { topics, ..Default::default() })
}

fn describe_topic(
    replicas: &ReplicaManager,
    ctx: &RequestContext,
    topic: &TopicRequest,
) -> TopicResponse {
    let hosted = replicas.partitions.find(None, &topic.name);
    let authorized = match TopicName::parse(&topic.name) {
        Ok(_) => ctx.check_topic(&topic.name).map_err(Rejection::from),
        Err(error) => Err(Rejection::invalid_topic(&topic.name, &error)),
    };

    let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
    for &partition_index in &topic.partition_indexes {
        let found = authorized.clone().and_then(|()| {
            replicas.partition_or_error(hosted.as_ref(), None, &topic.name, partition_index)
        });

        let mut response = PartitionResponse { partition_index, ..Default::default() };
        match found {
            Ok(leader) => {
                response.active_producers = leader.producers().iter().map(producer_state).collect();
            }
            Err(rejection) => {
                let message = rejection.message().unwrap_or_else(|| rejection.code.message());
                response.error_code = rejection.code.code();
                response.error_message = Some(Str::from(message));
            }
        }
        partitions.push(response);
    }

    TopicResponse { name: topic.name.detached(), partitions }
}

fn producer_state(view: &ProducerView) -> ProducerState {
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
