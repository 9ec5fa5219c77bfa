//! Request dispatch: decodes the header, calls the handler and encodes the response.
//!
//! `api::route` maps each API to its handler; [`crate::api`] lists the APIs that each listener supports. As in Kafka, a
//! request that cannot be decoded closes its connection and logs one line. Only an ApiVersions request with an
//! unsupported version gets a response (KIP-511).

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::{DecodeError, ErrorTally, Message, Reader, Sink, Writer};
use ottla_config::CoalescingConfig;
use ottla_metadata_service::{
    HELLO_VERSION, INQUIRY_VERSION, PEER_API, PEER_HEADER_VERSION, RAFT_MESSAGE_VERSION,
};
use ottla_net::{ConnectionContext, Handled, Service, ServiceResponse};
use ottla_node_context::BrokerPhase;
use ottla_partitions::ReadAheadPositions;
use ottla_protocol::{ApiKey, ProduceRequest, RequestHeader, ResponseHeader};
use ottla_telemetry::{ClientConnection, RequestSender};
use ottla_types::MonoTime;
use parking_lot::Mutex;

use crate::api;
use crate::authentication::{AuthOutcome, AuthState, is_allowed_before_auth};
use crate::authorization::Authorization;
use crate::backlog;
use crate::cpu_load::CpuLoad;
use crate::node::wait_until_listener_may_open;
use crate::parts::{Handler, NodeParts};
use crate::request::{ListenerKind, Reply, RequestContext};
use crate::request_timer::RequestTimer;

/// The dispatcher's per-connection state.
#[derive(Clone, Debug)]
pub(crate) struct ClientSession {
    /// Whether the connection is on a broker or a controller listener.
    kind: ListenerKind,
    parts: Arc<NodeParts>,
    authorization: Authorization,
    pub(crate) client: Arc<ClientConnection>,
    /// Shared with requests that complete asynchronously.
    pub(crate) auth_state: Arc<Mutex<AuthState>>,
    /// When the client last started a re-authentication.
    pub(crate) last_reauth: Option<MonoTime>,
    /// Maximum request size before authentication.
    receive_max: usize,
}

/// The service that handles requests on all of a node's listeners.
pub(crate) struct Dispatcher {
    parts: Arc<NodeParts>,
    coalescing: CoalescingConfig,
    cpu_load: CpuLoad,
}

impl Service for Dispatcher {
    type Session = ClientSession;

    fn open(&self, connection: &Arc<ConnectionContext>) -> ClientSession {
        let config = self.parts.node.config.load();
        let kind = match config.listeners.is_controller(&connection.listener) {
            true => ListenerKind::Controller,
            false => ListenerKind::Broker,
        };

        let client = self.parts.telemetry.clients.add(connection, self.parts.node.clock.now());
        let auth_state = self.parts.authentication.initial_state(connection);
        match auth_state {
            AuthState::Authenticated { .. } => {
                AuthOutcome::Succeeded.record(&self.parts.node.metrics, &connection.listener)
            }
            AuthState::Failed(_) => self.handshake_failed(&connection.listener),
            AuthState::AwaitingHandshake | AuthState::Exchanging { .. } => {}
        }

        let receive_max = self.parts.authentication.max_receive_size(&connection.listener);
        ClientSession {
            kind,
            parts: self.parts.for_connection(),
            authorization: self.parts.authorization.for_connection(),
            client,
            auth_state: Arc::new(Mutex::new(auth_state)),
            last_reauth: None,
            receive_max,
        }
    }

    /// Completes when the listener may accept clients. As in Kafka, a broker waits until it is unfenced, because with
    /// stale metadata it would report topics as missing or accept credentials that have since been replaced.
    fn ready(self: Arc<Self>, listener: &str) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let node = &self.parts.node;
        let is_controller = node.config.load().listeners.is_controller(listener);
        let starts_early = is_controller && node.layers.load().is_early_start_listener(listener);
        let listener = listener.to_owned();
        Box::pin(async move {
            let ready = async {
                if !is_controller {
                    let mut phase = self.parts.node.registration.phase.subscribe();
                    // This cannot fail: the node owns the sender.
                    let _ = phase.wait_for(|phase| *phase == BrokerPhase::Running).await;
                }
                self.parts.authorization.wait_until_loaded().await;
            };
            if !starts_early {
                wait_until_listener_may_open(&self.parts, &listener, ready).await;
            }
            self.parts.opened_listeners.lock().insert(listener);
        })
    }

    /// Unauthenticated clients have a lower request size limit.
    fn frame_size_max(&self, session: &ClientSession, configured: usize) -> usize {
        match &*session.auth_state.lock() {
            AuthState::Authenticated { .. } => configured,
            _ => configured.min(session.receive_max),
        }
    }

    fn handshake_failed(&self, listener: &str) {
        AuthOutcome::Failed.record(&self.parts.node.metrics, listener);
    }

    fn closed(&self, session: ClientSession, connection: &Arc<ConnectionContext>) {
        self.parts.coordinators.shares.partitions.on_disconnect(connection.id);
        self.parts.telemetry.clients.remove(&session.client);
        if let (ListenerKind::Controller, Some(controller)) = (session.kind, &self.parts.controller)
        {
            controller.report_closed_connection(connection.id);
        }
    }

    fn call(
        &self,
        session: &mut ClientSession,
        connection: &Arc<ConnectionContext>,
        frame: Bytes,
    ) -> Handled {
        if let Some(handled) = api::sasl::handle_raw_frame(&self.parts, session, connection, &frame)
        {
            return handled;
        }

        if session.kind == ListenerKind::Controller && is_raft_message(&frame) {
            return self
                .handle_raft_message(session, frame)
                .unwrap_or_else(|reason| Handled::Now(ServiceResponse::Close(reason)));
        }

        let received = self.parts.node.clock.now();
        match self.read_header(session, connection, &frame, received) {
            Ok(ParsedHeader::Request(ctx, body))
                if ctx.permissions.is_waiting_for_acls() && !is_allowed_before_auth(ctx.api) =>
            {
                route_after_acls_load(self.parts.clone(), ctx, body)
            }
            Ok(ParsedHeader::Request(ctx, body)) => handle(session, ctx, body),
            Ok(ParsedHeader::Response(response)) => Handled::Now(response),
            Err(reason) => Handled::Now(ServiceResponse::Close(reason)),
        }
    }

    fn gathers(&self, session: &ClientSession) -> bool {
        session.kind == ListenerKind::Broker
            && matches!(&*session.auth_state.lock(), AuthState::Authenticated { .. })
    }

    /// A producer with a backlog sends full batches. Large requests wait only for a disk at its limit; otherwise it
    /// gains more to receive one while the previous is synced.
    fn coalesces(&self, frame: &Bytes) -> bool {
        self.coalescing.is_enabled
            && is_produce(frame)
            && frame.len() >= api::produce::FULL_BATCH_BYTES_MIN
            && (frame.len() <= LARGE_REQUEST_BYTES
                || self.parts.replicas.directories.is_any_saturated())
    }

    /// Thread wakeups are a large part of the cost only if the group is small.
    fn wants_dedicated_thread(&self, frame: &Bytes) -> bool {
        frame.len() <= LARGE_REQUEST_BYTES
    }

    /// The producer stops while its window is handled. That costs no throughput if other work needs the CPUs.
    fn coalesces_backlog(&self, frame: &Bytes) -> bool {
        self.coalescing.is_enabled
            && backlog::FULL_REQUEST_BYTES.contains(&frame.len())
            && is_produce(frame)
            && self.cpu_load.is_saturated(self.parts.node.clock.now())
            && backlog::gains_from_a_group(frame)
    }

    /// Batches consecutive Produce requests that arrived together.
    fn call_run(
        &self,
        session: &mut ClientSession,
        connection: &Arc<ConnectionContext>,
        frames: Vec<Bytes>,
    ) -> Vec<Handled> {
        let mut handled = Vec::with_capacity(frames.len());
        for run in frames.chunk_by(|first, second| is_produce(first) && is_produce(second)) {
            if let Some(batched) = self.try_produce_together(session, connection, run) {
                handled.extend(batched);
                continue;
            }
            for frame in run {
                handled.push(self.call(session, connection, frame.clone()));
                if handled.last().is_some_and(Handled::is_last) {
                    return handled;
                }
            }
        }
        handled
    }
}

/// A larger Produce request is worth a sync of its own.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

fn is_produce(frame: &Bytes) -> bool {
    frame.first_chunk().is_some_and(|key| i16::from_be_bytes(*key) == ApiKey::Produce.key())
}

fn is_raft_message(frame: &Bytes) -> bool {
    frame.first_chunk().is_some_and(|key| i16::from_be_bytes(*key) == PEER_API)
}

/// Result of decoding a header.
enum ParsedHeader {
    Request(RequestContext, Reader),
    Response(ServiceResponse),
}

fn handle(session: &mut ClientSession, ctx: RequestContext, body: Reader) -> Handled {
    let parts = &session.parts.clone();
    match ctx.api {
        ApiKey::ApiVersions => api::api_versions::handle_frame(parts, session, ctx, body),
        ApiKey::SaslHandshake => api::sasl::handshake(parts, session, ctx, body),
        ApiKey::SaslAuthenticate => api::sasl::authenticate(parts, session, ctx, body),
        ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry => {
            api::client_telemetry::handle_frame(parts, session, ctx, body)
        }
        _ => api::route(parts, ctx, body),
    }
}

/// How long a request to a controller waits for the ACLs to load before it is denied. In a normal startup they load
/// sooner.
const ACL_LOADING_TIMEOUT: Duration = Duration::from_secs(3);

fn route_after_acls_load(parts: Arc<NodeParts>, mut ctx: RequestContext, body: Reader) -> Handled {
    Handled::later(async move {
        let _ = tokio::time::timeout(ACL_LOADING_TIMEOUT, parts.authorization.wait_until_loaded())
            .await;
        ctx.started = parts.node.clock.now();
        api::route(&parts, ctx, body).answer().await
    })
}

impl Dispatcher {
    /// Creates the service for this node's listeners.
    pub(crate) fn new(parts: Arc<NodeParts>) -> Self {
        AuthOutcome::register(&parts.node.metrics, &parts.node.config.load().listeners.all);
        let coalescing = CoalescingConfig::read(parts.node.layers.load().texts());
        Self { parts, coalescing, cpu_load: CpuLoad::default() }
    }

    /// Passes another controller's Raft message to the quorum. The error is the reason to close the connection.
    fn handle_raft_message(
        &self,
        session: &ClientSession,
        frame: Bytes,
    ) -> Result<Handled, Cow<'static, str>> {
        let now = self.parts.node.clock.now();
        let identity = session.auth_state.lock().valid_identity("a Raft message", now)?;
        let permissions = self.parts.authorization.permissions(identity, "Raft", now);
        if permissions.is_waiting_for_acls() {
            let obstacle = "it rejects the other controllers' messages, because super.users lacks their principal";
            self.parts.node.registration.set_obstacle(Some(obstacle.to_owned()));

            let principal = &permissions.identity.principal;
            let text = format!(
                "{principal} sent a Raft message, which only super users may do until this controller has \
                 loaded its ACLs: add the controllers' principal to super.users"
            );
            return Err(text.into());
        }
        if !permissions.allows_on_cluster(Operation::ClusterAction) {
            return Err("Raft messages require the ClusterAction permission on the cluster".into());
        }

        let mut body = Reader::new(frame);
        let header = RequestHeader::decode(&mut body, PEER_HEADER_VERSION)
            .map_err(|error| header_error(&error))?;
        match header.request_api_version {
            HELLO_VERSION => self.parts.quorum.deliver_peer_hello(body.rest()),
            RAFT_MESSAGE_VERSION => self.parts.quorum.deliver_peer_message(body.rest()),
            INQUIRY_VERSION => return self.handle_inquiry(header.correlation_id, body.rest()),
            newer => {
                let text = format!(
                    "a controller sent a Raft message of version {newer}, but this release supports only \
                     versions up to {INQUIRY_VERSION}: upgrade this node"
                );
                return Err(text.into());
            }
        }

        Ok(Handled::Now(ServiceResponse::Nothing))
    }

    fn handle_inquiry(
        &self,
        correlation_id: i32,
        body: Bytes,
    ) -> Result<Handled, Cow<'static, str>> {
        let inquiry = ottla_quorum::Inquiry::parse(body, self.parts.node.cluster_id());
        let inquiry = inquiry.map_err(|error| error.to_string())?;
        let quorum = self.parts.quorum.clone();
        Ok(Handled::later(async move {
            let Some(response) = quorum.inquire(inquiry).await else {
                return ServiceResponse::Close("this controller is stopping".into());
            };
            let mut writer = Writer::default();
            writer.put(&correlation_id.to_be_bytes());
            writer.put(&response.encode());
            ServiceResponse::Send(writer.into_parts())
        }))
    }

    /// Handles several Produce requests together. If they must be handled one by one, handles none and returns `None`.
    fn try_produce_together(
        &self,
        session: &ClientSession,
        connection: &Arc<ConnectionContext>,
        frames: &[Bytes],
    ) -> Option<Vec<Handled>> {
        if frames.len() < 2 {
            return None;
        }
        let received = self.parts.node.clock.now();
        let mut contexts = Vec::with_capacity(frames.len());
        let mut requests = Vec::with_capacity(frames.len());

        for frame in frames {
            let parsed = self.read_header(session, connection, frame, received).ok()?;
            let ParsedHeader::Request(ctx, mut body) = parsed else { return None };
            let request = ProduceRequest::decode(&mut body, ctx.version).ok()?;
            if api::produce::may_close_connection(&request) {
                return None;
            }
            contexts.push(ctx);
            requests.push(request);
        }
        let parts = &session.parts;
        let timers: Vec<_> = contexts
            .iter()
            .map(|ctx| RequestTimer::start(parts, ctx, RequestSender::Client))
            .collect();
        let replies =
            api::produce::handle_pipelined(parts, contexts.iter().zip(requests).collect());

        // Otherwise `request_percentage` would charge each request for the whole group.
        let count = u32::try_from(frames.len()).unwrap_or(u32::MAX);
        let share = parts.node.clock.now().since(received) / count;

        let handled = contexts.into_iter().zip(replies).zip(timers);
        let handled = handled.map(|((ctx, reply), mut timer)| {
            timer.limit_local_time_to(share);
            reply_to_handled(ctx, reply, timer)
        });
        Some(handled.collect())
    }

    fn read_header(
        &self,
        session: &ClientSession,
        connection: &Arc<ConnectionContext>,
        frame: &Bytes,
        received: MonoTime,
    ) -> Result<ParsedHeader, Cow<'static, str>> {
        // A closed connection makes every client ask another broker for the current leaders.
        let has_stale_metadata = &self.parts.node.registration.has_stale_metadata;
        if session.kind == ListenerKind::Broker && has_stale_metadata.load(Ordering::Relaxed) {
            return Err("this broker's metadata is stale because of a hung disk".into());
        }

        // The API and its version determine the format of the header, so read them before decoding all of it.
        let mut peek = Reader::new(frame.clone());
        let key = peek.i16("request_api_key").map_err(|error| header_error(&error))?;
        let version = peek.i16("request_api_version").map_err(|error| header_error(&error))?;
        let correlation_id = peek.i32("correlation_id").map_err(|error| header_error(&error))?;
        let api = ApiKey::from_key(key).ok_or_else(|| format!("unknown API key {key}"))?;

        if !api::is_supported(session.kind, api, version) {
            if api == ApiKey::ApiVersions {
                return Ok(ParsedHeader::Response(
                    api::api_versions::unsupported_version_response(correlation_id),
                ));
            }
            let name = api.name();
            return Err(
                format!("{name} version {version} is not supported on this listener").into()
            );
        }

        let identity = session.auth_state.lock().identity_for_api(api, received)?;
        let mut body = Reader::with_budget(frame.clone(), decode_budget(frame.len()));
        let header = RequestHeader::decode(&mut body, api.request_header_version(version))
            .map_err(|error| header_error(&error))?;
        let fetch_header_tags = match api {
            ApiKey::Fetch => ReadAheadPositions::header_tags(frame, body.position()),
            _ => None,
        };

        session.client.record_request(api, version, header.client_id.as_ref());
        if !is_allowed_before_auth(api) {
            session.client.set_principal(identity.principal.as_str());
        }

        // The frame arrived before this call, if it waited to be handled together with others.
        let waited_nanos = u64::try_from(connection.coalescing_time().as_nanos()).unwrap_or(0);
        let arrived = MonoTime::from_nanos(received.as_nanos().saturating_sub(waited_nanos));
        let ctx = RequestContext {
            api,
            version,
            correlation_id,
            client_id: header.client_id,
            listener: connection.listener.clone(),
            kind: session.kind,
            peer: connection.peer,
            connection: connection.clone(),
            bytes: u64::try_from(frame.len()).unwrap_or(u64::MAX),
            received: arrived,
            started: received,
            forwarded: false,
            fetch_header_tags,
            permissions: session.authorization.permissions(identity, api.name(), received),
        };
        Ok(ParsedHeader::Request(ctx, body))
    }
}

/// Decodes the body, calls `handler`, and encodes its response; used by every route.
pub(crate) fn serve<'a, Uses, Q, R>(
    parts: &'a Arc<NodeParts>,
    ctx: RequestContext,
    body: Reader,
    handler: impl Handler<'a, Uses, Q, R>,
) -> Handled
where
    Q: Message,
    R: Message + Send + 'static,
{
    serve_with_sender(parts, ctx, body, |_, _| RequestSender::Client, handler)
}

/// Like [`serve`], for APIs whose metrics distinguish clients from followers.
pub(crate) fn serve_with_sender<'a, Uses, Q, R>(
    parts: &'a Arc<NodeParts>,
    ctx: RequestContext,
    mut body: Reader,
    sender: impl FnOnce(&RequestContext, &Q) -> RequestSender,
    handler: impl Handler<'a, Uses, Q, R>,
) -> Handled
where
    Q: Message,
    R: Message + Send + 'static,
{
    let request = match Q::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => {
            let text =
                format!("failed to decode {} version {}: {error}", ctx.api.name(), ctx.version);
            return Handled::Now(ServiceResponse::Close(text.into()));
        }
    };
    drop(body);
    let timer = RequestTimer::start(parts, &ctx, sender(&ctx, &request));
    let reply = handler.call(parts, &ctx, request);
    reply_to_handled(ctx, reply, timer)
}

fn reply_to_handled<R>(ctx: RequestContext, reply: Reply<R>, mut timer: RequestTimer) -> Handled
where
    R: Message + Send + 'static,
{
    match reply {
        Reply::Later(wait) => {
            timer.end_local_time();
            let mut request = WaitingRequest { ctx, timer: Some(timer) };

            Handled::later(async move {
                let reply = wait.await;
                request.finish(reply)
            })
        }
        reply => Handled::Now(encode_ready_reply(&ctx, reply, timer)),
    }
}

/// A request whose reply is deferred. It is dropped unfinished if its connection closes.
struct WaitingRequest {
    ctx: RequestContext,
    /// `None` once the request has finished.
    timer: Option<RequestTimer>,
}

impl WaitingRequest {
    fn finish<R: Message>(&mut self, reply: Reply<R>) -> ServiceResponse {
        let timer = self.timer.take().expect("a request has only one reply");
        encode_ready_reply(&self.ctx, reply, timer)
    }
}

impl Drop for WaitingRequest {
    fn drop(&mut self) {
        // The records stay in the log, so they count against the producer's quota.
        if self.ctx.api == ApiKey::Produce
            && let Some(timer) = self.timer.take()
        {
            finish_without_response(&self.ctx, timer, None);
        }
    }
}

fn encode_ready_reply<R: Message>(
    ctx: &RequestContext,
    reply: Reply<R>,
    timer: RequestTimer,
) -> ServiceResponse {
    match reply {
        Reply::Now(response) => encode_response(ctx, response, timer),
        Reply::Nothing => {
            finish_without_response(ctx, timer, None);
            ServiceResponse::Nothing
        }
        Reply::Close(reason) => {
            finish_without_response(ctx, timer, None);
            ServiceResponse::Close(reason)
        }
        Reply::CloseWithErrors(response, reason) => {
            // Encoding is what tallies the error codes.
            let mut writer = Writer::default();
            let is_tallied = response.encode(ctx.version, &mut writer).is_ok();

            finish_without_response(ctx, timer, is_tallied.then(|| writer.errors()));
            ServiceResponse::Close(reason)
        }
        Reply::Later(_) => ServiceResponse::Close(Cow::Borrowed(
            "internal error: a deferred reply was deferred again",
        )),
    }
}

/// Charges a request that gets no response, and records its metrics.
fn finish_without_response(
    ctx: &RequestContext,
    mut timer: RequestTimer,
    errors: Option<&ErrorTally>,
) {
    timer.set_throttle_time(apply_quotas(ctx, &timer, None));
    timer.finish(errors);
}

/// Charges a request to the client's quotas, and mutes the connection if they are exceeded. Writes the throttle time to
/// the response's `throttle_time_ms`, unless the handler or the controller has already set a longer one.
fn apply_quotas(
    ctx: &RequestContext,
    timer: &RequestTimer,
    throttle_time_ms: Option<&mut i32>,
) -> Duration {
    let parts = timer.parts();
    let existing_ms = throttle_time_ms.as_ref().map_or(0, |throttle_time_ms| **throttle_time_ms);
    if existing_ms == 0 && !parts.quotas.has_client_quotas() {
        return Duration::ZERO;
    }

    let now = parts.node.clock.now();
    let exempt = timer.sender() == RequestSender::Follower || ctx.api == ApiKey::WriteTxnMarkers;
    let config = &parts.node.config.load().quotas;
    let charged = parts.quotas.charge_request(
        ctx,
        timer.local_time(now),
        exempt,
        throttle_time_ms.is_some(),
        config,
        now,
    );

    let wait = charged.max(Duration::from_millis(u64::try_from(existing_ms).unwrap_or(0)));
    if let Some(throttle_time_ms) = throttle_time_ms {
        *throttle_time_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    }

    // Do not mute the forwarding broker's connection; that broker throttles the client itself.
    if ctx.forwarded {
        return Duration::ZERO;
    }
    ctx.connection.pause(wait);
    wait
}

/// Encodes a response's header and body, and records the request and error metrics.
pub(crate) fn encode_response<R: Message>(
    ctx: &RequestContext,
    mut response: R,
    mut timer: RequestTimer,
) -> ServiceResponse {
    timer.set_throttle_time(apply_quotas(ctx, &timer, response.throttle_time_ms()));
    let header_version = ctx.api.response_header_version(ctx.version);
    let header = ResponseHeader { correlation_id: ctx.correlation_id };
    let mut writer = Writer::with_capacity(RESPONSE_CAPACITY);
    let encoded = header
        .encode(header_version, &mut writer)
        .and_then(|()| response.encode(ctx.version, &mut writer));
    timer.finish(Some(writer.errors()));
    match encoded {
        Ok(()) if writer.len() <= MAX_RESPONSE_SIZE => ServiceResponse::Send(writer.into_parts()),
        Ok(()) => {
            ServiceResponse::Close(Cow::Borrowed("the response exceeds the maximum frame size"))
        }
        Err(error) => {
            ServiceResponse::Close(format!("failed to encode {}: {error}", R::NAME).into())
        }
    }
}

// The memory that decoding a request of `frame` bytes may allocate. Well-formed requests stay far below it; the limit
// stops a malicious frame from allocating many times its size.
pub(crate) fn decode_budget(frame: usize) -> usize {
    (frame.saturating_mul(8)).min(MAX_DECODE_MEMORY).saturating_add(512 << 10)
}

const MAX_DECODE_MEMORY: usize = 64 << 20;

// Initial capacity of the response buffer. Most responses fit, excluding file ranges.
const RESPONSE_CAPACITY: usize = 256;

// Maximum size of a response, because a frame's size field is an int32.
const MAX_RESPONSE_SIZE: usize = 0x7fff_ffff;

fn header_error(error: &DecodeError) -> Cow<'static, str> {
    format!("failed to decode the request header: {error}").into()
}
