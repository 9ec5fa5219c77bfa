//! Produce (0): appends record batches to partitions this broker leads.
//!
//! The checks run in the same order as in Kafka: acks, authorization, topic, the batch rules of the request version,
//! then log validation. With acks=0 there is no response (an error closes the connection). With acks=1 the response is
//! sent after the write, and with acks=all once the high watermark has passed it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_codec::{Few, Str};
use ottla_links::NodeContext;
use ottla_log::Admission;
use ottla_partitions::is_internal;
use ottla_partitions::{Acks, Appended, FromClient, Partition, Refusal, ReplicaManager, Wait};
use ottla_protocol::produce_request::{ProduceRequest, TopicProduceData};
use ottla_protocol::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    ProduceResponse, TopicProduceResponse,
};
use ottla_telemetry::{Expired, Telemetry};
use ottla_types::{ErrorCode, Offset, TopicId, TopicName};

mod transaction;

use crate::parts::{Parts, endpoints_of};
use crate::request::{Reply, RequestContext};

/// Client id that Kafka's own tools use to write to internal topics.
const ADMIN_CLIENT: &str = "__admin_client";
/// First version whose responses include the current leader (KIP-951).
const LEADER_HINTS: i16 = 10;

/// Handles one request.
pub(crate) fn handle(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: ProduceRequest,
) -> Reply<ProduceResponse> {
    let mut replies = handle_run(parts, Few::from_buf([(ctx, request)]));
    replies.pop().unwrap_or(Reply::Nothing)
}

/// Handles requests that arrived together on one connection and returns one reply each. Batches for the same partition
/// are written together.
pub(crate) fn handle_run(
    parts: &Arc<Parts>,
    requests: Few<(&RequestContext, ProduceRequest)>,
) -> Few<Reply<ProduceResponse>> {
    let mut appends = Few::new();
    let mut works: Few<Work> = requests
        .into_iter()
        .enumerate()
        .map(|(number, (ctx, request))| Work::begin(parts, ctx, number, request, &mut appends))
        .collect();
    // The sort is stable, so a partition's batches keep their order.
    appends.sort_by_key(|append: &Append| Arc::as_ptr(&append.partition));
    let mut appends = appends.into_iter().peekable();
    while let Some(first) = appends.next() {
        let partition = first.partition.clone();
        let mut run = Few::from_buf([first]);
        while let Some(next) = appends.next_if(|next| Arc::ptr_eq(&next.partition, &partition)) {
            run.push(next);
        }
        append_run(&parts.node, &parts.replicas, &partition, run, &mut works);
    }
    works.into_iter().map(|work| work.reply(parts)).collect()
}

/// A batch waiting to be appended to a partition.
struct Append {
    partition: Arc<Partition>,
    batch: FromClient,
    /// Index of the request, and position of the result in its response.
    request: usize,
    at: (usize, usize),
}

/// A partition whose result waits for the high watermark.
struct Waiter {
    partition: Arc<Partition>,
    /// Position of the result in the response.
    at: (usize, usize),
    appended: Appended,
}

/// A Produce request in progress.
struct Work {
    /// Index among the requests that are handled together.
    number: usize,
    version: i16,
    listener: Arc<str>,
    acks: Option<Acks>,
    timeout: Duration,
    response: ProduceResponse,
    waits: Vec<Waiter>,
    failed: Option<ErrorCode>,
    malformed: bool,
    /// Set if the transaction coordinator must verify the partitions first.
    entering: Option<Box<transaction::Entering>>,
}

impl Work {
    /// Runs the checks that precede the append, and adds the batches that pass to `appends`.
    fn begin(
        parts: &Arc<Parts>,
        ctx: &RequestContext,
        number: usize,
        request: ProduceRequest,
        appends: &mut Few<Append>,
    ) -> Self {
        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or_default());
        let mut partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
        let mut work = Self {
            number,
            version: ctx.version,
            listener: ctx.listener.clone(),
            acks: Acks::from_wire(request.acks),
            timeout,
            response: ProduceResponse::default(),
            waits: Vec::new(),
            failed: None,
            malformed: partitions.any(|partition| partition.records.is_none()),
            entering: None,
        };
        if work.malformed {
            return work;
        }
        let id = request.transactional_id;
        // Transactional records require a transactional id that the client is authorized to use.
        let may_use = id.as_ref().is_some_and(|id| ctx.check_transactional_id(id).is_ok());
        let barred = !may_use && transaction::is_any_of_one(&request.topic_data);
        let topics = request.topic_data.into_iter();
        let mut own = Few::new();
        let target = if id.is_some() { &mut own } else { &mut *appends };
        for topic in topics.filter(|topic| !topic.partition_data.is_empty()) {
            work.begin_topic(parts, ctx, barred, topic, target);
        }
        if let Some(id) = id {
            match transaction::enter(&parts.node, &parts.coordinators, ctx.version, &id, own) {
                Ok(own) => appends.extend(own),
                Err(entering) => work.entering = Some(entering),
            }
        }
        work
    }

    fn begin_topic(
        &mut self,
        parts: &Parts,
        ctx: &RequestContext,
        barred: bool,
        topic: TopicProduceData,
        appends: &mut Few<Append>,
    ) {
        let (acks, replicas) = (self.acks, &parts.replicas);
        let topic_at = self.response.responses.len();
        let id = (ctx.version >= 13).then_some(TopicId(topic.topic_id));
        let found = replicas.partitions.find(id, &topic.name);
        let right = match barred {
            true => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            false => ctx.check_topic_at(&parts.node, id, &topic.name),
        };
        let mut answers = Few::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            let size = data.records.as_ref().map_or(0, ottla_codec::RecordData::len);
            let records = data.records.and_then(|records| records.as_bytes().cloned());
            let target =
                acks.ok_or_else(|| Refusal::new(ErrorCode::InvalidRequiredAcks)).and_then(|acks| {
                    right?;
                    let partition = replicas.leader(found.as_ref(), id, &topic.name, data.index)?;
                    // Only coordinators may write to internal topics.
                    if is_internal(partition.topic()) && ctx.client() != ADMIN_CLIENT {
                        return Err(ErrorCode::InvalidTopicException.into());
                    }
                    Ok((partition, batch(ctx, acks, records)?))
                });
            let mut answer = PartitionProduceResponse { index: data.index, ..Default::default() };
            match target {
                Ok((partition, batch)) => {
                    let at = (topic_at, answers.len());
                    appends.push(Append { partition, batch, request: self.number, at });
                }
                Err(refusal) => {
                    let here = found.as_ref().and_then(|topic| topic.at(data.index));
                    let name = here.as_ref().map(|partition| partition.topic());
                    self.refuse(replicas, name, &mut answer, refusal, size);
                }
            }
            answers.push(answer);
        }
        self.response.responses.push(TopicProduceResponse {
            name: if id.is_none() { topic.name.detached() } else { Str::default() },
            topic_id: topic.topic_id,
            partition_responses: answers,
        });
    }

    fn refuse(
        &mut self,
        replicas: &ReplicaManager,
        topic: Option<&TopicName>,
        answer: &mut PartitionProduceResponse,
        refusal: Refusal,
        size: usize,
    ) {
        replicas.stats.produce_failed(topic, &refusal, size);
        self.failed = Some(refusal.code);
        refuse(answer, refusal);
    }

    /// Writes the result of one partition into the response.
    fn settle(
        &mut self,
        replicas: &ReplicaManager,
        partition: &Arc<Partition>,
        at: (usize, usize),
        size: usize,
        outcome: Result<Appended, Refusal>,
    ) {
        let Some(place) = answer_at(&mut self.response, at) else { return };
        let mut answer = std::mem::take(place);
        match outcome {
            Ok(appended) => {
                replicas.stats.produced(partition.topic(), &appended, size);
                fill(&mut answer, &appended);
                let is_committed = || {
                    appended.last_offset < partition.high_watermark()
                        && partition.check_committed(&appended).is_ok()
                };
                if self.acks == Some(Acks::All) && !is_committed() {
                    self.waits.push(Waiter { partition: partition.clone(), at, appended });
                }
            }
            Err(refusal) => {
                self.refuse(replicas, Some(partition.topic()), &mut answer, refusal, size);
            }
        }
        if let Some(place) = answer_at(&mut self.response, at) {
            *place = answer;
        }
    }

    fn reply(mut self, parts: &Arc<Parts>) -> Reply<ProduceResponse> {
        if self.malformed {
            return Reply::Close("Produce request has null records".into());
        }
        let Some(entering) = self.entering.take() else { return self.answer(parts) };
        let parts = parts.clone();
        Reply::Later(Box::pin(async move {
            entering.append(&parts, &mut self).await;
            match self.answer(&parts) {
                Reply::Later(wait) => wait.await,
                ready => ready,
            }
        }))
    }

    /// Builds the reply after all appends.
    fn answer(self, parts: &Arc<Parts>) -> Reply<ProduceResponse> {
        let Self { version, listener, acks, timeout, mut response, waits, failed, .. } = self;
        if acks == Some(Acks::None) {
            // The producer reads no response, so as in Kafka it learns of the error when the connection closes
            // (KAFKA-1113).
            return match failed {
                None => Reply::Nothing,
                Some(error) => Reply::Close(format!("produce with acks=0 failed: {error}").into()),
            };
        }
        if waits.is_empty() {
            fill_hints(&parts.node, &parts.replicas, version, &listener, &mut response);
            return Reply::Now(response);
        }
        let parts = parts.clone();
        Reply::later(async move {
            let mut response =
                wait_for_high_watermark(&parts.node, &parts.telemetry, response, waits, timeout)
                    .await;
            // This broker may have lost leadership while the request waited.
            fill_hints(&parts.node, &parts.replicas, version, &listener, &mut response);
            response
        })
    }
}

/// Appends the batches of one partition.
fn append_run(
    node: &NodeContext,
    replicas: &ReplicaManager,
    partition: &Arc<Partition>,
    run: Few<Append>,
    works: &mut [Work],
) {
    let places = run.iter().map(|one| (one.request, one.at, one.batch.records.len()));
    let places: Few<_> = places.collect();
    let batches = run.into_iter().map(|one| one.batch);
    let outcomes = partition.append_from_client(batches, node.clock.wall());
    for ((request, at, size), outcome) in places.into_iter().zip(outcomes) {
        if let Some(work) = works.get_mut(request) {
            work.settle(replicas, partition, at, size, outcome);
        }
    }
}

fn answer_at(
    response: &mut ProduceResponse,
    (topic, place): (usize, usize),
) -> Option<&mut PartitionProduceResponse> {
    response.responses.get_mut(topic)?.partition_responses.get_mut(place)
}

/// Wraps one partition's records for the append; fails if there are none.
fn batch(ctx: &RequestContext, acks: Acks, records: Option<Bytes>) -> Result<FromClient, Refusal> {
    let records = records.unwrap_or_default();
    if records.is_empty() {
        let text = format!(
            "Produce requests with version {} must have at least one record batch per partition",
            ctx.version
        );
        return Err(Refusal::with_string(ErrorCode::InvalidRecord, text));
    }
    let admission = Admission::default();
    Ok(FromClient { records, version: ctx.version, acks, admission })
}

fn fill(answer: &mut PartitionProduceResponse, appended: &Appended) {
    answer.base_offset = appended.base_offset.to_wire();
    answer.log_append_time_ms = appended.log_append_time.0;
    answer.log_start_offset = appended.log_start_offset.to_wire();
}

fn refuse(answer: &mut PartitionProduceResponse, refusal: Refusal) {
    answer.error_code = refusal.code.code();
    answer.base_offset = -1;
    answer.log_start_offset = refusal.log_start_offset.map_or(-1, Offset::to_wire);
    answer.error_message = refusal.text().map(Str::from);
    answer.record_errors = refusal
        .record_errors
        .into_iter()
        .map(|(batch_index, text)| BatchIndexAndErrorMessage {
            batch_index,
            batch_index_error_message: Some(Str::from(text)),
        })
        .collect();
}

/// Completes the response once every partition's high watermark has passed its append.
async fn wait_for_high_watermark(
    node: &NodeContext,
    telemetry: &Telemetry,
    mut response: ProduceResponse,
    waits: Vec<Waiter>,
    timeout: Duration,
) -> ProduceResponse {
    let wait = Wait::new(waits.len());
    for waiter in &waits {
        waiter.partition.wake_at_high_watermark(waiter.appended.last_offset.next(), &wait);
    }
    // A timeout is a normal outcome: the result of each partition is checked below.
    if tokio::time::timeout(timeout, wait.done()).await.is_err() {
        telemetry.requests.expired(Expired::Produce);
    }
    for Waiter { partition, at, appended } in waits {
        let Some(answer) = answer_at(&mut response, at) else { continue };
        if let Err(code) = partition.check_committed(&appended) {
            // Kafka clients do not look for a new leader after a timeout. If this broker has lost contact with the
            // controller, another broker may be the leader, so return an error that triggers a metadata refresh.
            let replaced = code == ErrorCode::RequestTimedOut && node.is_out_of_touch();
            let code = if replaced { ErrorCode::NotLeaderOrFollower } else { code };
            answer.error_code = code.code();
        }
    }
    response
}

/// Adds the current leader to NOT_LEADER_OR_FOLLOWER errors (KIP-951).
fn fill_hints(
    node: &NodeContext,
    replicas: &ReplicaManager,
    version: i16,
    listener: &str,
    response: &mut ProduceResponse,
) {
    if version < LEADER_HINTS {
        return;
    }
    let moved = ErrorCode::NotLeaderOrFollower.code();
    let mut leaders = Vec::new();
    for topic in &mut response.responses {
        for answer in topic.partition_responses.iter_mut().filter(|a| a.error_code == moved) {
            let id = (version >= 13).then_some(TopicId(topic.topic_id));
            if let Some((leader, epoch)) = replicas.current_leader(id, &topic.name, answer.index) {
                answer.current_leader = LeaderIdAndEpoch { leader_id: leader, leader_epoch: epoch };
                leaders.push(leader);
            }
        }
    }
    response.node_endpoints = endpoints_of(&node.image.load(), &leaders, listener)
        .into_iter()
        .map(|node| NodeEndpoint {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: node.rack,
        })
        .collect();
}
