//! The in-flight Produce requests to one broker, and the per-batch results in their responses.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::{RecordData, Str};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::produce_response::PartitionProduceResponse;
use ottla_protocol::{ProduceRequest, ProduceResponse};
use ottla_types::{ErrorCode, NodeId, Offset};

use super::partition_queue::{BatchResult, PartitionQueue, RecordErrors};
use crate::connection::Connection;
use crate::error::{BrokerError, ClientError};
use crate::permission::{Requires as _, Resource};

/// The result of a Produce request; `Ok(None)` with acks=0, which has no response.
type ProduceOutcome = Result<Option<ProduceResponse>, Arc<ClientError>>;

#[derive(Default)]
pub(super) struct BrokerChannel {
    pub(super) connection: Option<Connection>,
    pub(super) is_connecting: bool,
    /// Indexes of the partition queues that have a batch for the next request, even if that batch is still lingering.
    pub(super) candidates: Vec<usize>,
    /// Whether a batch in one of the `candidates` must be sent now.
    pub(super) is_due: bool,
    /// The last queue in the previous request. The next request starts after it, so that no partition starves.
    pub(super) last_queue: usize,
    requests: VecDeque<InFlightRequest>,
}

pub(super) struct InFlightRequest {
    pub(super) id: u64,
    pub(super) queues: Vec<usize>,
    call: Pin<Box<dyn Future<Output = ProduceOutcome> + Send>>,
    outcome: Option<ProduceOutcome>,
}

impl BrokerChannel {
    pub(super) fn in_flight(&self) -> usize {
        self.requests.len()
    }

    /// Adds a request to the channel; it is sent on the next poll. `queues` lists the queues whose batches it carries.
    pub(super) fn send(
        &mut self,
        id: u64,
        queues: Vec<usize>,
        request: ProduceRequest,
        version_max: i16,
    ) {
        let connection =
            self.connection.clone().expect("batches are taken only for a connected channel");
        let call = Box::pin(async move {
            if request.acks == 0 {
                connection.send_without_response(&request, version_max).await?;
                return Ok(None);
            }
            let timeout = Duration::from_millis(request.timeout_ms.unsigned_abs().into());
            let version = connection.version_of::<ProduceRequest>(version_max)?;
            Ok(Some(connection.exchange(&request, version, timeout).await?))
        });
        self.requests.push_back(InFlightRequest { id, queues, call, outcome: None });
    }

    /// Polls the requests, oldest first; returns whether the oldest has completed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> bool {
        for in_flight in self.requests.iter_mut().filter(|in_flight| in_flight.outcome.is_none()) {
            if let Poll::Ready(outcome) = in_flight.call.as_mut().poll(context) {
                in_flight.outcome = Some(outcome);
            }
        }
        self.requests.front().is_some_and(|in_flight| in_flight.outcome.is_some())
    }

    /// Removes the oldest request, if it has completed.
    pub(super) fn pop_completed(&mut self) -> Option<InFlightRequest> {
        let mut in_flight = self.requests.pop_front_if(|in_flight| in_flight.outcome.is_some())?;
        if let Some(Ok(Some(response))) = &mut in_flight.outcome {
            response.responses.sort_unstable_by(|one, other| one.name.as_str().cmp(&other.name));
            response
                .responses
                .iter_mut()
                .for_each(|topic| topic.partition_responses.sort_unstable_by_key(|it| it.index));
        }
        Some(in_flight)
    }
}

impl InFlightRequest {
    /// The errors of the records for which the broker has rejected a queue's batch, by their index in it.
    pub(super) fn record_errors(
        &self,
        queue: &PartitionQueue,
        error: &ClientError,
    ) -> RecordErrors {
        let (Some(Ok(Some(response))), ClientError::Refused(rejection)) = (&self.outcome, error)
        else {
            return RecordErrors::new();
        };

        let rejected = find_partition_response(response, queue).into_iter();
        let errors = rejected.flat_map(|found| &found.record_errors).filter_map(|record| {
            let error = rejection.for_record(record.batch_index_error_message.as_deref());
            Some((usize::try_from(record.batch_index).ok()?, Arc::new(error.into())))
        });
        errors.collect()
    }

    /// The result for a queue's batch, and the new leader if the broker names one (KIP-951).
    pub(super) fn batch_result(&self, queue: &PartitionQueue) -> (BatchResult, Option<NodeId>) {
        let what = || format!("{}-{}", queue.topic, queue.partition);
        let response = match &self.outcome {
            Some(Ok(Some(response))) => response,
            Some(Err(error)) => return (Err(Arc::clone(error)), None),
            Some(Ok(None)) | None => return (Ok(None), None),
        };

        let Some(found) = find_partition_response(response, queue) else {
            let message = Some("missing from the broker's response".to_owned());
            return (
                Err(Arc::new(
                    BrokerError { what: what(), code: ErrorCode::UnknownServerError, message }
                        .into(),
                )),
                None,
            );
        };

        match BrokerError::check(found.error_code, found.error_message.as_deref(), what)
            .requires(Operation::Write, Resource::Topic(&queue.topic))
        {
            Ok(()) => (Ok(Offset::from_wire(found.base_offset)), None),
            Err(rejection) => {
                (Err(Arc::new(rejection.into())), NodeId::from_wire(found.current_leader.leader_id))
            }
        }
    }
}

fn find_partition_response<'a>(
    response: &'a ProduceResponse,
    queue: &PartitionQueue,
) -> Option<&'a PartitionProduceResponse> {
    let topic =
        response.responses.binary_search_by(|topic| topic.name.as_str().cmp(&queue.topic)).ok()?;
    let all = &response.responses.get(topic)?.partition_responses;
    all.get(all.binary_search_by_key(&queue.partition.to_wire(), |it| it.index).ok()?)
}

/// Adds a queue's batch to a request, keeping the topics sorted.
pub(super) fn add_batch(request: &mut ProduceRequest, queue: &PartitionQueue, batch: Bytes) {
    let topics = &mut request.topic_data;
    let at = topics.binary_search_by(|topic| topic.name.as_str().cmp(&queue.topic)).unwrap_or_else(
        |at| {
            topics.insert(
                at,
                TopicProduceData { name: Str::from(&*queue.topic), ..Default::default() },
            );
            at
        },
    );
    if let Some(topic) = topics.get_mut(at) {
        let records = Some(RecordData::Bytes(batch));
        topic
            .partition_data
            .push(PartitionProduceData { index: queue.partition.to_wire(), records });
    }
}
