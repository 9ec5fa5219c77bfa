//! Request dispatch: decodes the header, calls the handler and encodes the response.
//!
//! `api::route` maps each API to its handler; [`crate::api`] lists the APIs that each listener supports. As in Kafka, a
//! request that cannot be decoded closes its connection and logs one line. Only an ApiVersions request with an
//! unsupported version gets a response (KIP-511).

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_auth::Operation;
use ottla_codec::{DecodeError, Message, Reader, Sink, Writer};
use ottla_controller::{GREETING, MESSAGE, PEER_API, PEER_HEADER_VERSION};
use ottla_links::Phase;
use ottla_net::{Answer, ConnectionContext, Handled, Service};
use ottla_protocol::{ApiKey, ProduceRequest, RequestHeader, ResponseHeader};
use ottla_telemetry::{Client, Sender};
use ottla_types::MonoTime;
use parking_lot::Mutex;

use crate::api;
use crate::authentication::{Access, Outcome, is_of_access};
use crate::node::until_listener_may_open;
use crate::parts::{Parts, Uses};
use crate::request::{ListenerKind, Reply, RequestContext};
use crate::request_timer::RequestTimer;

/// The dispatcher's per-connection state.
#[derive(Clone, Debug)]
pub(crate) struct ClientSession {
    /// Whether the connection is on a broker or a controller listener.
    kind: ListenerKind,
    pub(crate) client: Arc<Client>,
    /// Shared with requests that complete asynchronously.
    pub(crate) access: Arc<Mutex<Access>>,
    /// When the client last started a re-authentication.
    pub(crate) renewed: Option<MonoTime>,
    /// Maximum request size before authentication.
    receive_max: usize,
}

/// The service that handles requests on all of a node's listeners.
pub(crate) struct Dispatcher {
    parts: Arc<Parts>,
}

impl Service for Dispatcher {
    type Session = ClientSession;

    fn open(&self, connection: &Arc<ConnectionContext>) -> ClientSession {
        let config = self.parts.node.config.load();
        let kind = match config.listeners.is_controller(&connection.listener) {
            true => ListenerKind::Controller,
            false => ListenerKind::Broker,
        };
        let client = self.parts.telemetry.clients.opened(connection, self.parts.node.clock.now());
        let access = self.parts.authentication.first(connection);
        match access {
            Access::Granted { .. } => {
                Outcome::Succeeded.count(&self.parts.node.metrics, &connection.listener)
            }
            Access::Refused(_) => self.handshake_failed(&connection.listener),
            Access::Expected | Access::Exchanging { .. } => {}
        }
        let receive_max = self.parts.authentication.receive_max(&connection.listener);
        ClientSession {
            kind,
            client,
            access: Arc::new(Mutex::new(access)),
            renewed: None,
            receive_max,
        }
    }

    /// As in Kafka, a broker accepts clients only once it is unfenced. So a broker with stale metadata never reports
    /// topics as missing, or authenticates clients against credentials or trust stores that have since been replaced.
    fn ready(self: Arc<Self>, listener: &str) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let node = &self.parts.node;
        let is_controller = node.config.load().listeners.is_controller(listener);
        let is_early = is_controller && node.layers.load().starts_early(listener);
        let listener = listener.to_owned();
        Box::pin(async move {
            let ready = async {
                if !is_controller {
                    let mut phase = self.parts.node.registration.phase.subscribe();
                    // This cannot fail: the node owns the sender.
                    let _ = phase.wait_for(|phase| *phase == Phase::Running).await;
                }
                self.parts.authorization.loaded().await;
            };
            if !is_early {
                until_listener_may_open(&self.parts, &listener, ready).await;
            }
            self.parts.opened_listeners.lock().insert(listener);
        })
    }

    /// Unauthenticated clients have a lower request size limit.
    fn frame_size_max(&self, session: &ClientSession, configured: usize) -> usize {
        match &*session.access.lock() {
            Access::Granted { .. } => configured,
            _ => configured.min(session.receive_max),
        }
    }

    fn handshake_failed(&self, listener: &str) {
        Outcome::Failed.count(&self.parts.node.metrics, listener);
    }

    fn closed(&self, session: ClientSession, connection: &Arc<ConnectionContext>) {
        self.parts.coordinators.shares.queues.disconnected(connection.id);
        self.parts.telemetry.clients.closed(&session.client);
    }

    fn call(
        &self,
        session: &mut ClientSession,
        connection: &Arc<ConnectionContext>,
        frame: Bytes,
    ) -> Handled {
        if let Some(handled) = api::sasl::bare(&self.parts, session, connection, &frame) {
            return handled;
        }
        if session.kind == ListenerKind::Controller && is_of_peer(&frame) {
            return Handled::Now(self.peer_message(session, frame));
        }
        let received = self.parts.node.clock.now();
        match self.read_header(session, connection, &frame, received) {
            Ok(Parsed::Request(ctx, body))
                if ctx.rights.awaits_acls() && !is_of_access(ctx.api) =>
            {
                route_when_loaded(self.parts.clone(), ctx, body)
            }
            Ok(Parsed::Request(ctx, body)) => handle(&self.parts, session, ctx, body),
            Ok(Parsed::Answered(answer)) => Handled::Now(answer),
            Err(reason) => Handled::Now(Answer::Close(reason)),
        }
    }

    fn gathers(&self, session: &ClientSession) -> bool {
        session.kind == ListenerKind::Broker
            && matches!(&*session.access.lock(), Access::Granted { .. })
    }

    /// Batches consecutive Produce requests that arrived together.
    fn call_run(
        &self,
        session: &mut ClientSession,
        connection: &Arc<ConnectionContext>,
        frames: Vec<Bytes>,
    ) -> Vec<Handled> {
        let mut handled = Vec::with_capacity(frames.len());
        let mut frames = frames.into_iter().peekable();
        while let Some(first) = frames.next() {
            let mut run = vec![first];
            while run.last().is_some_and(is_produce)
                && let Some(next) = frames.next_if(is_produce)
            {
                run.push(next);
            }
            if let Some(together) = self.produce_run(session, connection, &run) {
                handled.extend(together);
                continue;
            }
            for frame in run {
                handled.push(self.call(session, connection, frame));
                if handled.last().is_some_and(Handled::is_last) {
                    return handled;
                }
            }
        }
        handled
    }
}

fn is_produce(frame: &Bytes) -> bool {
    frame.first_chunk().is_some_and(|key| i16::from_be_bytes(*key) == ApiKey::Produce.key())
}

fn is_of_peer(frame: &Bytes) -> bool {
    frame.first_chunk().is_some_and(|key| i16::from_be_bytes(*key) == PEER_API)
}

/// Result of decoding a header.
enum Parsed {
    Request(RequestContext, Reader),
    Answered(Answer),
}

fn handle(
    parts: &Arc<Parts>,
    session: &mut ClientSession,
    ctx: RequestContext,
    body: Reader,
) -> Handled {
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

/// How long a request to a controller waits for the ACLs to load before it is denied. A normal startup is faster.
const ACL_LOADING_TIMEOUT: Duration = Duration::from_secs(3);

fn route_when_loaded(parts: Arc<Parts>, mut ctx: RequestContext, body: Reader) -> Handled {
    Handled::later(async move {
        let _ = tokio::time::timeout(ACL_LOADING_TIMEOUT, parts.authorization.loaded()).await;
        ctx.begun = parts.node.clock.now();
        api::route(&parts, ctx, body).answer().await
    })
}

impl Dispatcher {
    /// Creates the service for this node's listeners.
    pub(crate) fn new(parts: Arc<Parts>) -> Self {
        Outcome::register(&parts.node.metrics, &parts.node.config.load().listeners.all);
        Self { parts }
    }

    /// Passes another controller's Raft message to the quorum; there is no response.
    fn peer_message(&self, session: &ClientSession, frame: Bytes) -> Answer {
        let now = self.parts.node.clock.now();
        let identity = match session.access.lock().authenticated("a Raft message", now) {
            Ok(identity) => identity,
            Err(reason) => return Answer::Close(reason),
        };
        let rights = self.parts.authorization.rights(identity, "Raft", now);
        if rights.awaits_acls() {
            let principal = &rights.identity.principal;
            let text = format!(
                "{principal} sent a Raft message, which only super users may do until this controller has \
                 loaded its ACLs: add the controllers' principal to super.users"
            );
            return Answer::Close(text.into());
        }
        if !rights.allow_cluster(Operation::ClusterAction) {
            return Answer::Close(
                "Raft messages require the ClusterAction permission on the cluster".into(),
            );
        }
        let mut body = Reader::new(frame);
        let header = match RequestHeader::decode(&mut body, PEER_HEADER_VERSION) {
            Ok(header) => header,
            Err(error) => return Answer::Close(unreadable(&error)),
        };
        match header.request_api_version {
            GREETING => self.parts.quorum.greeting(body.rest()),
            MESSAGE => self.parts.quorum.peer_message(body.rest()),
            newer => {
                let text = format!(
                    "a controller sent a Raft message of version {newer}, but this release supports only \
                     versions up to {GREETING}: upgrade this node"
                );
                return Answer::Close(text.into());
            }
        }
        Answer::Nothing
    }

    /// Handles several Produce requests together; `None` if one of them must be handled alone.
    fn produce_run(
        &self,
        session: &ClientSession,
        connection: &Arc<ConnectionContext>,
        frames: &[Bytes],
    ) -> Option<Vec<Handled>> {
        if frames.len() < 2 {
            return None;
        }
        let received = self.parts.node.clock.now();
        let (mut contexts, mut requests) = (Vec::new(), Vec::new());
        for frame in frames {
            let parsed = self.read_header(session, connection, frame, received).ok()?;
            let Parsed::Request(ctx, mut body) = parsed else { return None };
            let request = ProduceRequest::decode(&mut body, ctx.version).ok()?;
            // With acks=0, an error must close the connection before the next request is handled.
            if request.acks == 0 {
                return None;
            }
            contexts.push(ctx);
            requests.push(request);
        }
        let parts = &self.parts;
        let timers: Vec<_> =
            contexts.iter().map(|ctx| RequestTimer::start(parts, ctx, Sender::Client)).collect();
        let replies = api::produce::handle_run(parts, contexts.iter().zip(requests).collect());
        let handled = contexts.into_iter().zip(replies).zip(timers);
        Some(handled.map(|((ctx, reply), timer)| settle(ctx, reply, timer)).collect())
    }

    fn read_header(
        &self,
        session: &ClientSession,
        connection: &Arc<ConnectionContext>,
        frame: &Bytes,
        received: MonoTime,
    ) -> Result<Parsed, Cow<'static, str>> {
        let mut peek = Reader::new(frame.clone());
        let key = peek.i16("request_api_key").map_err(|error| unreadable(&error))?;
        let version = peek.i16("request_api_version").map_err(|error| unreadable(&error))?;
        let correlation_id = peek.i32("correlation_id").map_err(|error| unreadable(&error))?;
        let api = ApiKey::from_key(key).ok_or_else(|| format!("unknown API key {key}"))?;
        if !api::offers(session.kind, api, version) {
            if api == ApiKey::ApiVersions {
                return Ok(Parsed::Answered(api::api_versions::unsupported(correlation_id)));
            }
            let name = api.name();
            return Err(
                format!("{name} version {version} is not supported on this listener").into()
            );
        }
        let identity = session.access.lock().admit(api, received)?;
        let mut body = Reader::with_budget(frame.clone(), decode_budget(frame.len()));
        let header = RequestHeader::decode(&mut body, api.request_header_version(version))
            .map_err(|error| unreadable(&error))?;
        session.client.uses(api, version, header.client_id.as_ref());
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
            received,
            begun: received,
            forwarded: false,
            rights: self.parts.authorization.rights(identity, api.name(), received),
        };
        Ok(Parsed::Request(ctx, body))
    }
}

/// Decodes the body, calls `handler`, and encodes its response; used by every route.
pub(crate) fn serve<'a, P, Q, R>(
    parts: &'a Arc<Parts>,
    ctx: RequestContext,
    body: Reader,
    handler: impl FnOnce(P, &RequestContext, Q) -> Reply<R>,
) -> Handled
where
    P: Uses<'a>,
    Q: Message,
    R: Message + Send + 'static,
{
    serve_from(parts, ctx, body, |_, _| Sender::Client, handler)
}

/// Like [`serve`], for APIs whose metrics distinguish clients from followers.
pub(crate) fn serve_from<'a, P, Q, R>(
    parts: &'a Arc<Parts>,
    ctx: RequestContext,
    mut body: Reader,
    sender: impl FnOnce(&RequestContext, &Q) -> Sender,
    handler: impl FnOnce(P, &RequestContext, Q) -> Reply<R>,
) -> Handled
where
    P: Uses<'a>,
    Q: Message,
    R: Message + Send + 'static,
{
    let request = match Q::decode(&mut body, ctx.version) {
        Ok(request) => request,
        Err(error) => {
            let text =
                format!("failed to decode {} version {}: {error}", ctx.api.name(), ctx.version);
            return Handled::Now(Answer::Close(text.into()));
        }
    };
    drop(body);
    let timer = RequestTimer::start(parts, &ctx, sender(&ctx, &request));
    let reply = handler(P::of(parts), &ctx, request);
    settle(ctx, reply, timer)
}

fn settle<R>(ctx: RequestContext, reply: Reply<R>, mut timer: RequestTimer) -> Handled
where
    R: Message + Send + 'static,
{
    match reply {
        Reply::Later(wait) => {
            timer.waits();
            Handled::later(async move {
                let reply = wait.await;
                finish(&ctx, reply, timer)
            })
        }
        reply => Handled::Now(finish(&ctx, reply, timer)),
    }
}

fn finish<R: Message>(ctx: &RequestContext, reply: Reply<R>, mut timer: RequestTimer) -> Answer {
    match reply {
        Reply::Now(response) => answer(ctx, response, timer),
        Reply::Nothing => {
            timer.throttled(hold_back(ctx, &timer, None));
            timer.answered(None);
            Answer::Nothing
        }
        Reply::Close(reason) => Answer::Close(reason),
        Reply::Later(_) => {
            Answer::Close(Cow::Borrowed("internal error: a deferred reply was deferred again"))
        }
    }
}

/// Charges a request to the client's quotas, and mutes the connection if they are exceeded. `throttle_time_ms` is the
/// response field; if the handler or the controller has already set it, the longer time wins.
fn hold_back(ctx: &RequestContext, timer: &RequestTimer, said: Option<&mut i32>) -> Duration {
    let parts = timer.parts();
    let wanted = said.as_ref().map_or(0, |said| **said);
    if wanted == 0 && !parts.quotas.are_there() {
        return Duration::ZERO;
    }
    let now = parts.node.clock.now();
    let exempt = timer.sender() == Sender::Follower || ctx.api == ApiKey::WriteTxnMarkers;
    let config = &parts.node.config.load().quotas;
    let charged = parts.quotas.settle(ctx, timer.worked(now), exempt, said.is_some(), config, now);
    let wait = charged.max(Duration::from_millis(u64::try_from(wanted).unwrap_or(0)));
    if let Some(said) = said {
        *said = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
    }
    // The forwarding broker throttles the client.
    if ctx.forwarded {
        return Duration::ZERO;
    }
    ctx.connection.pause(wait);
    wait
}

/// Encodes a response's header and body, and records the request and error metrics.
pub(crate) fn answer<R: Message>(
    ctx: &RequestContext,
    mut response: R,
    mut timer: RequestTimer,
) -> Answer {
    timer.throttled(hold_back(ctx, &timer, response.throttle_time_ms()));
    let header_version = ctx.api.response_header_version(ctx.version);
    let header = ResponseHeader { correlation_id: ctx.correlation_id };
    let mut writer = Writer::with_capacity(RESPONSE);
    let written = header
        .encode(header_version, &mut writer)
        .and_then(|()| response.encode(ctx.version, &mut writer));
    timer.answered(Some(writer.errors()));
    match written {
        Ok(()) if writer.len() <= MAX_RESPONSE => Answer::Send(writer.into_parts()),
        Ok(()) => Answer::Close(Cow::Borrowed("the response exceeds the maximum frame size")),
        Err(error) => Answer::Close(format!("failed to encode {}: {error}", R::NAME).into()),
    }
}

// The memory budget for decoding one request. Well-formed messages stay far below it, and a large malicious frame gets
// little more than its own size.
fn decode_budget(frame: usize) -> usize {
    (frame.saturating_mul(8)).min(DECODE_MEMORY).saturating_add(512 << 10)
}

const DECODE_MEMORY: usize = 64 << 20;

// Initial capacity of the response buffer. Most responses fit, excluding file ranges.
const RESPONSE: usize = 256;

// A frame's size is an int32.
const MAX_RESPONSE: usize = 0x7fff_ffff;

fn unreadable(error: &DecodeError) -> Cow<'static, str> {
    format!("failed to decode the request header: {error}").into()
}
