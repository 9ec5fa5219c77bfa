//! Produce (0): appends record batches to partitions this broker leads.
//!
//! The checks run in the same order as in Kafka: acks, authorization, topic, the batch rules of the request version,
//! then schema validation and log validation. With acks=0 there is no response (an error closes the connection). With acks=1 the response is
//! sent after the write, and with acks=all once the high watermark has passed it. While crash detection
//! may have deposed this broker without its knowledge, acks=1 waits for the high watermark too.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::{InlineVec, Str};
use ottla_log::Admission;
use ottla_node_context::NodeContext;
use ottla_partitions::{
    Acks, AppendResult, ClientBatch, Partition, Rejection, ReplicaManager, RequestWaiter, SyncStart,
};
use ottla_partitions::{expected_end_offset, is_internal};
use ottla_protocol::produce_request::{ProduceRequest, TopicProduceData};
use ottla_protocol::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    ProduceResponse, TopicProduceResponse,
};
use ottla_telemetry::{ExpiredOperation, Telemetry};
use ottla_types::{ErrorCode, Offset, TopicId, TopicName};

mod order;
mod schemas;
mod transaction;

use crate::parts::{NodeParts, broker_endpoints};
use crate::request::{Reply, RequestContext};
pub(crate) use order::ProduceOrder;
use schemas::Validation;
use transaction::Verification;

/// Client id that Kafka's own tools use to write to internal topics.
const ADMIN_CLIENT: &str = "__admin_client";
/// First version whose responses include the current leader (KIP-951).
const LEADER_HINTS_VERSION: i16 = 10;
/// First version that identifies topics by id (KIP-516).
const TOPIC_IDS_VERSION: i16 = 13;
/// Half of the Java producer's default `batch.size`.
pub(crate) const FULL_BATCH_BYTES_MIN: usize = 8 << 10;
/// The most small batches that wait for each other's appends before a sync. A longer queue would delay the syncs of
/// other clients, which must include it.
const DEFERRED_SMALL_BATCHES_MAX: usize = 16;
/// Appends of this many bytes fill a journal commit, so it starts without the rest, unless a disk is saturated.
const DEFERRED_BYTES_MAX: usize = 1 << 20;
/// A larger request has a buffer of its own in crate `net`. A smaller one can share the connection's, which must be reused.
const OWN_BUFFER_REQUEST_BYTES: u64 = 256 << 10;

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ProduceRequest,
) -> Reply<ProduceResponse> {
    let mut replies = handle_pipelined(parts, InlineVec::from_buf([(ctx, request)]));
    replies.pop().unwrap_or(Reply::Nothing)
}

/// Handles requests that arrived together on one connection and returns one reply each. Batches for the same partition
/// are written together.
pub(crate) fn handle_pipelined(
    parts: &Arc<NodeParts>,
    requests: InlineVec<(&RequestContext, ProduceRequest)>,
) -> InlineVec<Reply<ProduceResponse>> {
    let topics = requests.iter().flat_map(|(_, request)| &request.topic_data);
    let bytes: u64 = requests.iter().map(|(ctx, _)| ctx.bytes).sum();
    let partitions = topics.map(|topic| topic.partition_data.len()).sum();
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    crate::long_request::prepare(partitions, bytes);
    let shares_one_sync =
        partitions <= DEFERRED_SMALL_BATCHES_MAX || bytes / partitions >= FULL_BATCH_BYTES_MIN;

    let mut appends = InlineVec::with_capacity(partitions);
    let mut states: InlineVec<ProduceState> = requests
        .into_iter()
        .enumerate()
        .map(|(request_index, (ctx, request))| {
            ProduceState::validate_and_queue(parts, ctx, request_index, request, &mut appends)
        })
        .collect();

    let syncer = choose_syncer(&appends, shares_one_sync, bytes);
    append_all(parts, &mut appends, syncer, &mut states);

    // One round covers all requests. A second one would only delay them for other clients' appends.
    let is_waiting =
        |state: &&mut ProduceState| state.acks == Some(Acks::All) && !state.pending_acks.is_empty();
    if syncer == Syncer::CurrentThread
        && let Some(first) = states.iter_mut().find(is_waiting)
    {
        first.syncs_on_current_thread = true;
    }

    states.into_iter().map(|state| state.validate_then_reply(parts)).collect()
}

/// Such a request must be handled alone, so that no later one is written after it has closed the connection.
pub(crate) fn may_close_connection(request: &ProduceRequest) -> bool {
    request.acks == 0 || has_null_records(request)
}

fn has_null_records(request: &ProduceRequest) -> bool {
    let mut partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    partitions.any(|partition| partition.records.is_none())
}

/// The thread that syncs the batches of requests that arrived together.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syncer {
    /// The flusher, which starts after the first partition's append.
    FlusherAtOnce,
    /// The flusher, which starts after the appends that fit one commit.
    FlusherAfterAppends,
    /// The connection's dedicated thread, after all appends.
    CurrentThread,
}

fn choose_syncer(appends: &[PendingAppend], shares_one_sync: bool, bytes: usize) -> Syncer {
    // The flushers of several directories work in parallel.
    let is_in_one_directory =
        || appends.chunk_by(|a, b| a.partition.is_in_same_directory(&b.partition)).count() == 1;

    if !shares_one_sync {
        Syncer::FlusherAtOnce
    } else if ottla_net::may_block() && bytes <= DEFERRED_BYTES_MAX && is_in_one_directory() {
        Syncer::CurrentThread
    } else {
        Syncer::FlusherAfterAppends
    }
}

/// Appends batches, and records each result in the state of its request.
fn append_all(
    parts: &NodeParts,
    appends: &mut [PendingAppend],
    syncer: Syncer,
    states: &mut [ProduceState],
) {
    // The sort is stable, so a partition's batches keep their order.
    appends.sort_by_key(|append: &PendingAppend| Arc::as_ptr(&append.partition));

    let mut runs = appends.chunk_by(|a, b| Arc::ptr_eq(&a.partition, &b.partition)).peekable();
    let mut deferred_bytes = 0;
    while let Some(run) = runs.next() {
        deferred_bytes += run.iter().map(|append| append.batch.records.len()).sum::<usize>();
        let fills_a_commit =
            deferred_bytes > DEFERRED_BYTES_MAX && !parts.replicas.directories.is_any_saturated();
        if fills_a_commit {
            deferred_bytes = 0;
        }

        let is_deferred = match syncer {
            Syncer::FlusherAtOnce => false,
            Syncer::FlusherAfterAppends => runs.peek().is_some() && !fills_a_commit,
            Syncer::CurrentThread => true,
        };
        let sync_start = if is_deferred { SyncStart::WhenAwaited } else { SyncStart::Immediate };
        append_to_partition(parts, run, sync_start, states);
    }
}

/// A batch waiting to be appended to a partition.
struct PendingAppend {
    partition: Arc<Partition>,
    batch: ClientBatch,
    /// Index of the request among those handled together.
    request: usize,
    position: ResponsePosition,
}

/// An append that cannot be acknowledged until the high watermark has passed it.
struct PendingAck {
    partition: Arc<Partition>,
    position: ResponsePosition,
    appended: AppendResult,
}

/// The indexes of a partition's result in a response.
#[derive(Clone, Copy)]
struct ResponsePosition {
    topic: usize,
    partition: usize,
}

/// A Produce request in progress.
struct ProduceState {
    /// Index among the requests that are handled together.
    request_index: usize,
    version: i16,
    listener: Arc<str>,
    acks: Option<Acks>,
    timeout: Duration,
    response: ProduceResponse,
    pending_acks: InlineVec<PendingAck>,
    failed: Option<ErrorCode>,
    has_null_records: bool,
    /// Whether this request runs the sync for all that arrived with it; see [`Syncer::CurrentThread`].
    syncs_on_current_thread: bool,
    /// Set if the batches must wait for schema validation first.
    validation: Option<Box<schemas::PendingValidation>>,
    /// Set if the transaction coordinator must verify the partitions first.
    verification: Option<Box<transaction::PendingVerification>>,
}

impl ProduceState {
    /// Runs the checks that precede the append, and adds the batches that pass to `appends`.
    fn validate_and_queue(
        parts: &Arc<NodeParts>,
        ctx: &RequestContext,
        request_index: usize,
        request: ProduceRequest,
        appends: &mut InlineVec<PendingAppend>,
    ) -> Self {
        let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or_default());
        let mut state = Self {
            request_index,
            version: ctx.version,
            listener: ctx.listener.clone(),
            acks: Acks::from_wire(request.acks),
            timeout,
            response: ProduceResponse::default(),
            pending_acks: InlineVec::new(),
            failed: None,
            has_null_records: has_null_records(&request),
            syncs_on_current_thread: false,
            validation: None,
            verification: None,
        };
        if state.has_null_records {
            return state;
        }

        let id = request.transactional_id;
        // Transactional records require a transactional id that the client is authorized to use.
        let txn_authorized = id.as_ref().is_some_and(|id| ctx.check_transactional_id(id).is_ok());
        let txn_denied =
            !txn_authorized && transaction::has_transactional_batch(&request.topic_data);

        // The batches are held back until it is clear whether they must wait for validation or verification.
        let checks_schemas = schemas::is_needed(parts);
        let mut held = InlineVec::new();
        let target = if id.is_some() || checks_schemas { &mut held } else { &mut *appends };
        for topic in request.topic_data.into_iter().filter(|topic| !topic.partition_data.is_empty())
        {
            state.validate_and_queue_topic(parts, ctx, txn_denied, topic, target);
        }

        if checks_schemas {
            match schemas::begin_validation(parts, ctx, &mut state, held, id.as_ref()) {
                Validation::Done(valid) => held = valid,
                Validation::Pending(validation) => {
                    state.validation = Some(validation);
                    return state;
                }
            }
        }

        if !held.is_empty() {
            appends.extend(state.admit_or_verify(parts, id.as_ref(), held));
        }
        state
    }

    /// Returns the batches if they can be appended now. Otherwise queues them for the verification of their transaction.
    fn admit_or_verify(
        &mut self,
        parts: &NodeParts,
        transactional_id: Option<&Str>,
        appends: InlineVec<PendingAppend>,
    ) -> InlineVec<PendingAppend> {
        let Some(id) = transactional_id else { return appends };

        match transaction::begin_verification(
            &parts.node,
            &parts.coordinators,
            self.version,
            id,
            appends,
        ) {
            Verification::NotNeeded(appends) => appends,
            Verification::Pending(verification) => {
                self.verification = Some(verification);
                InlineVec::new()
            }
        }
    }

    fn validate_and_queue_topic(
        &mut self,
        parts: &NodeParts,
        ctx: &RequestContext,
        txn_denied: bool,
        topic: TopicProduceData,
        appends: &mut InlineVec<PendingAppend>,
    ) {
        let acks = self.acks;
        let replicas = &parts.replicas;
        let topic_index = self.response.responses.len();
        let id = (ctx.version >= TOPIC_IDS_VERSION).then_some(TopicId(topic.topic_id));
        let found = replicas.partitions.find(id, &topic.name);
        let authorized = match txn_denied {
            true => Err(ErrorCode::TransactionalIdAuthorizationFailed),
            false => ctx.check_topic_by_id_or_name(&parts.node, id, &topic.name),
        };

        let validate = |index: i32, records: Option<Bytes>| -> Result<_, Rejection> {
            let acks = acks.ok_or_else(|| Rejection::new(ErrorCode::InvalidRequiredAcks))?;
            authorized?;
            let partition = replicas.partition_or_error(found.as_ref(), id, &topic.name, index)?;
            // Only coordinators may write to internal topics.
            if is_internal(partition.topic()) && ctx.client_id_or_empty() != ADMIN_CLIENT {
                return Err(ErrorCode::InvalidTopicException.into());
            }

            let batch = client_batch(ctx, acks, records)?;
            let is_for_brokers = match partition.topic().as_str() {
                ottla_registry_service::TOPIC => expected_end_offset(&batch.records).is_some(),
                // Its records decide which ACLs a mirror deletes.
                ottla_partitions::MIRROR_STATE_TOPIC => true,
                _ => false,
            };
            if is_for_brokers && !ctx.permissions.allows_on_cluster(Operation::ClusterAction) {
                return Err(ErrorCode::ClusterAuthorizationFailed.into());
            }
            Ok((partition, batch))
        };

        let mut entries = InlineVec::with_capacity(topic.partition_data.len());
        for data in topic.partition_data {
            let size = data.records.as_ref().map_or(0, ottla_codec::RecordData::len);
            let records = data.records.and_then(|records| records.as_bytes().cloned());
            let target = validate(data.index, records);

            let mut entry = PartitionProduceResponse { index: data.index, ..Default::default() };
            match target {
                Ok((partition, batch)) => {
                    let position =
                        ResponsePosition { topic: topic_index, partition: entries.len() };
                    appends.push(PendingAppend {
                        partition,
                        batch,
                        request: self.request_index,
                        position,
                    });
                }
                Err(rejection) => {
                    let local =
                        found.as_ref().and_then(|topic| topic.partition_from_wire(data.index));
                    let name = local.as_ref().map(|partition| partition.topic());
                    self.failed =
                        Some(reject_partition(replicas, name, &mut entry, rejection, size));
                }
            }
            entries.push(entry);
        }

        self.response.responses.push(TopicProduceResponse {
            name: if id.is_none() { topic.name.detached() } else { Str::default() },
            topic_id: topic.topic_id,
            partition_responses: entries,
        });
    }

    fn reject_append(&mut self, parts: &NodeParts, append: &PendingAppend, rejection: Rejection) {
        let size = append.batch.records.len();
        self.record_result(
            &parts.replicas,
            &append.partition,
            append.position,
            size,
            Err(rejection),
        );
    }

    /// Writes the result of one partition into the response.
    fn record_result(
        &mut self,
        replicas: &ReplicaManager,
        partition: &Arc<Partition>,
        position: ResponsePosition,
        size: usize,
        outcome: Result<AppendResult, Rejection>,
    ) {
        let Some(entry) = result_at(&mut self.response, position) else { return };

        match outcome {
            Ok(appended) => {
                set_offsets(entry, &appended);

                // If the controller may have taken this broker for crashed before its session has expired, acks=1 waits
                // for the commit too.
                let must_commit =
                    self.acks == Some(Acks::All) || replicas.node.may_be_fenced_early();
                if must_commit && !is_committed(partition, &appended) {
                    self.pending_acks.push(PendingAck {
                        partition: partition.clone(),
                        position,
                        appended,
                    });
                }
            }
            Err(rejection) => {
                let topic = Some(partition.topic());
                self.failed = Some(reject_partition(replicas, topic, entry, rejection, size));
            }
        }
    }

    fn validate_then_reply(mut self, parts: &Arc<NodeParts>) -> Reply<ProduceResponse> {
        let Some(validation) = self.validation.take() else { return self.verify_then_reply(parts) };

        // With acks=0, a producer may disconnect as soon as it has sent its last request.
        let is_unacknowledged = self.acks == Some(Acks::None);
        let memory = is_unacknowledged
            .then(|| parts.schemas.reserve_detached(validation.request_bytes))
            .flatten();
        let outlives_connection = memory.is_some();

        let parts = parts.clone();
        let reply = Reply::Later(Box::pin(async move {
            validation.validate_and_append(&parts, &mut self).await;
            drop(memory);
            match self.verify_then_reply(&parts) {
                Reply::Later(wait) => wait.await,
                ready => ready,
            }
        }));

        if outlives_connection { reply.complete_on_drop() } else { reply }
    }

    fn verify_then_reply(mut self, parts: &Arc<NodeParts>) -> Reply<ProduceResponse> {
        if self.has_null_records {
            return Reply::Close("Produce request has a partition with null records".into());
        }
        let Some(verification) = self.verification.take() else {
            return self.reply_after_appends(parts);
        };
        let parts = parts.clone();
        Reply::Later(Box::pin(async move {
            verification.verify_and_append(&parts, &mut self).await;
            match self.reply_after_appends(&parts) {
                Reply::Later(wait) => wait.await,
                ready => ready,
            }
        }))
    }

    /// Builds the reply after all appends.
    fn reply_after_appends(self, parts: &Arc<NodeParts>) -> Reply<ProduceResponse> {
        let Self { version, listener, acks, timeout, mut response, pending_acks, failed, .. } =
            self;
        let syncs_on_current_thread = self.syncs_on_current_thread;

        if acks == Some(Acks::None) {
            // The producer reads no response, so as in Kafka it learns of the error when the connection closes
            // (KAFKA-1113).
            return match failed {
                None => Reply::Nothing,
                Some(error) => {
                    let reason = format!("produce with acks=0 failed: {error}");
                    Reply::CloseWithErrors(response, reason.into())
                }
            };
        }

        if pending_acks.is_empty() {
            add_leader_hints(&parts.node, &parts.replicas, version, &listener, &mut response);
            return Reply::Now(response);
        }

        let parts = parts.clone();
        // Without `Reply::later`, and with the response borrowed, the future holds only one copy of its state.
        Reply::Later(Box::pin(async move {
            if acks == Some(Acks::All) {
                // Not during the append, because `request_percentage` would count the wait for the disk.
                if syncs_on_current_thread
                    && ottla_net::may_block()
                    && let Some(ack) = pending_acks.first()
                {
                    ack.partition.sync_on_current_thread();
                }

                wait_for_high_watermark(
                    &parts.node,
                    &parts.telemetry,
                    &mut response,
                    &pending_acks,
                    timeout,
                )
                .await;
            } else {
                Box::pin(wait_while_leadership_is_in_doubt(
                    &parts.node,
                    &mut response,
                    &pending_acks,
                    timeout,
                ))
                .await;
            }

            // This broker may have lost leadership while the request waited.
            add_leader_hints(&parts.node, &parts.replicas, version, &listener, &mut response);
            Reply::Now(response)
        }))
    }
}

/// Appends the batches of one partition.
fn append_to_partition(
    parts: &NodeParts,
    run: &[PendingAppend],
    sync_start: SyncStart,
    states: &mut [ProduceState],
) {
    let Some(PendingAppend { partition, .. }) = run.first() else { return };
    let batches = run.iter().map(|append| append.batch.clone());
    let outcomes = partition.append_from_client(batches, sync_start, parts.node.clock.wall());

    let appended = run
        .iter()
        .zip(&outcomes)
        .filter_map(|(append, outcome)| Some((outcome.as_ref().ok()?, append.batch.records.len())));
    parts.replicas.stats.record_produce(partition.topic(), appended);

    for (append, outcome) in run.iter().zip(outcomes) {
        if let Some(state) = states.get_mut(append.request) {
            let size = append.batch.records.len();
            state.record_result(&parts.replicas, partition, append.position, size, outcome);
        }
    }
}

/// Takes the partition's lock only if the high watermark has passed the append.
fn is_committed(partition: &Partition, appended: &AppendResult) -> bool {
    appended.last_offset < partition.high_watermark() && partition.check_committed(appended).is_ok()
}

fn result_at(
    response: &mut ProduceResponse,
    position: ResponsePosition,
) -> Option<&mut PartitionProduceResponse> {
    response.responses.get_mut(position.topic)?.partition_responses.get_mut(position.partition)
}

/// Wraps one partition's records for the append; fails if there are none.
fn client_batch(
    ctx: &RequestContext,
    acks: Acks,
    records: Option<Bytes>,
) -> Result<ClientBatch, Rejection> {
    let records = records.unwrap_or_default();
    if records.is_empty() {
        let text = format!(
            "Produce requests with version {} must have at least one record batch per partition",
            ctx.version
        );
        return Err(Rejection::with_message(ErrorCode::InvalidRecord, text));
    }
    let admission = Admission::default();
    // A connection that may block expects no request before these have their responses.
    let may_keep_buffer = ctx.bytes > OWN_BUFFER_REQUEST_BYTES || ottla_net::may_block();
    Ok(ClientBatch { records, version: ctx.version, acks, admission, may_keep_buffer })
}

fn set_offsets(entry: &mut PartitionProduceResponse, appended: &AppendResult) {
    entry.base_offset = appended.base_offset.to_wire();
    entry.log_append_time_ms = appended.log_append_time.0;
    entry.log_start_offset = appended.log_start_offset.to_wire();
}

/// Counts the rejection, writes it into the response, and returns its error code.
fn reject_partition(
    replicas: &ReplicaManager,
    topic: Option<&TopicName>,
    entry: &mut PartitionProduceResponse,
    rejection: Rejection,
    size: usize,
) -> ErrorCode {
    let code = rejection.code;
    replicas.stats.record_failed_produce(topic, &rejection, size);
    set_error(entry, rejection);
    code
}

fn set_error(entry: &mut PartitionProduceResponse, rejection: Rejection) {
    entry.error_code = rejection.code.code();
    entry.base_offset = -1;
    entry.log_start_offset = rejection.log_start_offset.map_or(-1, Offset::to_wire);
    entry.error_message = rejection.message().map(Str::from);
    entry.record_errors = rejection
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
    response: &mut ProduceResponse,
    pending_acks: &[PendingAck],
    timeout: Duration,
) {
    if pending_acks.iter().all(|ack| is_committed(&ack.partition, &ack.appended)) {
        return;
    }

    let wait = watch_high_watermarks(pending_acks);
    // A timeout is a normal outcome: the result of each partition is checked below.
    if tokio::time::timeout(timeout, wait.wait_for_all_events()).await.is_err() {
        telemetry.requests.record_expired(ExpiredOperation::Produce);
    }
    for PendingAck { partition, position, appended } in pending_acks {
        let Some(entry) = result_at(response, *position) else { continue };
        if let Err(code) = partition.check_committed(appended) {
            // Kafka clients do not look for a new leader after a timeout. If this broker has lost contact with the
            // controller, another broker may be the leader, so return an error that triggers a metadata refresh.
            let may_be_stale_leader = code == ErrorCode::RequestTimedOut && node.may_be_fenced();
            let code = if may_be_stale_leader { ErrorCode::NotLeaderOrFollower } else { code };
            entry.error_code = code.code();
        }
    }
}

/// Completes an acks=1 response once its appends are committed, the controller has confirmed this broker, or the session
/// has expired. After that, a Kafka broker could lose the records too.
async fn wait_while_leadership_is_in_doubt(
    node: &NodeContext,
    response: &mut ProduceResponse,
    pending_acks: &[PendingAck],
    timeout: Duration,
) {
    const CHECK_INTERVAL: Duration = Duration::from_millis(20);

    let wait = watch_high_watermarks(pending_acks);
    let doubt_ended = async {
        while node.may_be_fenced_early() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    let has_timed_out = tokio::select! {
        () = wait.wait_until_done() => false,
        () = doubt_ended => false,
        () = tokio::time::sleep(timeout) => true,
    };

    for PendingAck { partition, position, appended } in pending_acks {
        let Some(entry) = result_at(response, *position) else { continue };
        match partition.check_committed(appended) {
            Ok(()) => {}
            Err(ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend)
                if !has_timed_out => {}
            Err(code) => entry.error_code = code.code(),
        }
    }
}

fn watch_high_watermarks(pending_acks: &[PendingAck]) -> Arc<RequestWaiter> {
    let wait = RequestWaiter::new(pending_acks.len());
    for pending in pending_acks {
        pending.partition.wake_at_high_watermark(pending.appended.last_offset.next(), &wait);
    }

    wait
}

/// Adds the current leader to NOT_LEADER_OR_FOLLOWER errors (KIP-951).
fn add_leader_hints(
    node: &NodeContext,
    replicas: &ReplicaManager,
    version: i16,
    listener: &str,
    response: &mut ProduceResponse,
) {
    if version < LEADER_HINTS_VERSION {
        return;
    }
    let not_leader = ErrorCode::NotLeaderOrFollower.code();
    let mut leaders = Vec::new();
    for topic in &mut response.responses {
        for entry in
            topic.partition_responses.iter_mut().filter(|entry| entry.error_code == not_leader)
        {
            let id = (version >= TOPIC_IDS_VERSION).then_some(TopicId(topic.topic_id));
            if let Some((leader, epoch)) = replicas.current_leader(id, &topic.name, entry.index) {
                entry.current_leader = LeaderIdAndEpoch { leader_id: leader, leader_epoch: epoch };
                leaders.push(leader);
            }
        }
    }
    if leaders.is_empty() {
        return;
    }

    response.node_endpoints = broker_endpoints(&node.image.load(), &leaders, listener)
        .into_iter()
        .map(|node| NodeEndpoint {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: node.rack,
        })
        .collect();
}
