//! Sends messages to other controllers over one lazily opened connection per peer.
//!
//! Sending never blocks and the queues are bounded, so messages may be dropped; Raft retransmits as needed. These
//! connections carry no responses: a peer sends its messages over its own connection.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{ClientError, Connection, ConnectionOptions, HostPort};
use ottla_codec::{EncodeError, Message as _, Part, Parts, Str, Writer};
use ottla_net::{CallError, ConnectError, Outbound};
use ottla_node_context::{ControllerView, NodeContext};
use ottla_protocol::RequestHeader;
use ottla_sys::essential;
use ottla_types::NodeId;
use tokio::sync::mpsc;

use crate::quorum::{Command, QuorumMetrics};

/// Key of Ottla's private controller-to-controller API. Only controller listeners have it.
pub const PEER_API: i16 = 20_000;
/// Request header version of this API: correlation id and client id, no tagged fields.
pub const PEER_HEADER_VERSION: i16 = 1;
/// API version that carries Raft messages.
pub const RAFT_MESSAGE_VERSION: i16 = 0;
/// API version that carries the hello message of a controller that has no contact with a leader.
pub const HELLO_VERSION: i16 = 1;
/// API version that carries an [inquiry](ottla_quorum::Inquiry), the only request with a response.
pub const INQUIRY_VERSION: i16 = 2;
/// Capacity of each peer's send queue, in messages.
const QUEUE_CAPACITY: usize = 256;
/// Initial and maximum backoff after a failed connection attempt.
const BACKOFF: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Number of times a peer is probed after its connection closes.
const PROBE_ATTEMPTS: u32 = 5;
/// How long a peer may take to accept a connection or acknowledge sent bytes before this node reconnects. A shorter
/// timeout would drop slow connections and fail elections; a longer one would delay elections.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Peers {
    context: PeerContext,
    runtime: tokio::runtime::Handle,
    queues: HashMap<NodeId, mpsc::Sender<Bytes>>,
    /// Each peer's address when its last message was queued.
    addresses: HashMap<NodeId, Option<HostPort>>,
}

/// Shared context of the per-peer tasks.
#[derive(Clone)]
struct PeerContext {
    node: Arc<NodeContext>,
    controllers: Arc<ControllerView>,
    metrics: Arc<QuorumMetrics>,
    commands: Sender<Command>,
}

impl Peers {
    pub(crate) fn new(
        node: &Arc<NodeContext>,
        controllers: &Arc<ControllerView>,
        metrics: Arc<QuorumMetrics>,
        commands: Sender<Command>,
        runtime: tokio::runtime::Handle,
    ) -> Self {
        let node = node.clone();
        let controllers = controllers.clone();
        Self {
            context: PeerContext { node, controllers, metrics, commands },
            runtime,
            queues: HashMap::new(),
            addresses: HashMap::new(),
        }
    }

    /// Queues a message, or drops it if the peer's queue is full.
    pub(crate) fn send(&mut self, to: NodeId, message: Bytes) {
        let address = self.context.controllers.remote_address(&self.context.node, to);
        if self.addresses.get(&to) != Some(&address) {
            // Reconnect: another controller may have the old address now, and would keep the connection open.
            self.addresses.insert(to, address);
            self.queues.remove(&to);
        }
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (queue, receiver) = mpsc::channel(QUEUE_CAPACITY);
            self.runtime.spawn(essential::task(
                "Raft sender",
                self.context.clone().send_loop(to, receiver),
            ));
            queue
        });
        let _ = queue.try_send(message);
    }

    /// Spawns a task on the tokio runtime, off the caller's thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(essential::task("quorum request", task));
    }
}

impl PeerContext {
    /// Sends messages to a peer, and connects on demand. A message that cannot be sent is dropped.
    async fn send_loop(self, to: NodeId, mut receiver: mpsc::Receiver<Bytes>) {
        let mut connection: Option<PeerConnection> = None;
        let mut backoff = BACKOFF;
        loop {
            // Watch the connection while waiting, to notice at once if the peer exits.
            let message = match &connection {
                None => receiver.recv().await,
                Some(open) => tokio::select! {
                    // Poll this branch first, so that a queued message does not mask a closed connection.
                    biased;
                    () = open.outbound.closed() => {
                        connection = self.reconnect_or_report_exit(to).await;
                        if connection.is_some() {
                            // Back off, so that a peer that keeps closing idle connections causes no busy loop.
                            back_off(&mut backoff).await;
                        }
                        continue;
                    }
                    message = receiver.recv() => message,
                },
            };
            let Some(message) = message else { return };

            let open = match connection.take().filter(|open| !open.is_expiring()) {
                Some(open) => open,
                None => {
                    let Some(address) = self.controllers.remote_address(&self.node, to) else {
                        continue;
                    };
                    match connect(&self.node, &address).await {
                        Ok(open) => {
                            tracing::debug!(%to, %address, "connected to peer controller");
                            open
                        }
                        Err(error) => {
                            connection = self.handle_connect_error(to, &error, backoff).await;
                            back_off(&mut backoff).await;
                            // Messages queued during the backoff are stale.
                            while receiver.try_recv().is_ok() {}
                            continue;
                        }
                    }
                }
            };

            let bytes = message.len();
            let frame = |correlation| encode_frame(correlation, RAFT_MESSAGE_VERSION, message);
            match open.outbound.send_only(frame).await {
                Ok(()) => {
                    connection = Some(open);
                    backoff = BACKOFF;
                    self.metrics.channel.record_sent(bytes);
                }
                Err(error) => {
                    tracing::debug!(%to, %error, "lost the connection to peer controller");
                    connection = self.reconnect_or_report_exit(to).await;
                }
            }
        }
    }

    /// Reports the peer's exit if the error shows it. Returns a connection if a second attempt succeeds.
    async fn handle_connect_error(
        &self,
        to: NodeId,
        error: &ClientError,
        backoff: Duration,
    ) -> Option<PeerConnection> {
        tracing::debug!(%to, %error, "failed to connect to peer controller");
        self.controllers.forget_address(to);

        // A late message of a leader that has exited makes this node follow it again.
        let is_refused = connect_error_kind(error) == Some(io::ErrorKind::ConnectionRefused);
        if is_refused && backoff < BACKOFF_MAX {
            let _ = self.commands.send(Command::PeerExited(to));
            return None;
        }

        // If the peer is exiting, there may be no further message to find that out.
        if backoff == BACKOFF { self.reconnect_or_report_exit(to).await } else { None }
    }

    /// Reconnects to a peer whose connection has closed. If connections are refused, reports to the quorum that the
    /// peer's process has exited, so that the quorum need not wait for a timeout.
    ///
    /// A peer that accepts every connection but closes it immediately is also reported: that is how a process behaves
    /// while it is being killed, and how a proxy in front of a dead one behaves. A connection that stays open is
    /// returned, and the caller must keep watching it, because on a busy machine a killed process can be slow to exit.
    async fn reconnect_or_report_exit(&self, peer: NodeId) -> Option<PeerConnection> {
        for attempt in 1..=PROBE_ATTEMPTS {
            let address = self.controllers.remote_address(&self.node, peer);
            let started = self.node.clock.now();
            match connect(&self.node, &address?).await {
                Ok(open)
                    if tokio::time::timeout(BACKOFF, open.outbound.closed()).await.is_err() =>
                {
                    return Some(open);
                }
                Ok(_) => {}
                Err(error) => match connect_error_kind(&error) {
                    Some(io::ErrorKind::ConnectionRefused) => break,
                    // The peer exited while the connection was being established.
                    Some(io::ErrorKind::ConnectionReset) => {}
                    // It may also have exited during the TLS or SASL handshake, which the next attempt shows.
                    _ if attempt < PROBE_ATTEMPTS
                        && self.node.clock.now().since(started) < PEER_TIMEOUT => {}
                    _ => return None,
                },
            }
            tokio::time::sleep(BACKOFF).await;
        }

        // Fails only if this node is stopping.
        let _ = self.commands.send(Command::PeerExited(peer));
        None
    }
}

/// Sleeps for `backoff`, and doubles it for the next time.
async fn back_off(backoff: &mut Duration) {
    tokio::time::sleep(*backoff).await;
    *backoff = (*backoff * 2).min(BACKOFF_MAX);
}

/// Why the TCP connection could not be opened; `None` for other errors.
fn connect_error_kind(error: &ClientError) -> Option<io::ErrorKind> {
    match error {
        ClientError::Connect(ConnectError::Refused { source, .. }) => Some(source.kind()),
        _ => None,
    }
}

/// A connection to another controller.
pub(crate) struct PeerConnection {
    outbound: Outbound,
    /// The same connection, if it is authenticated with SASL.
    session: Option<Connection>,
}

impl PeerConnection {
    /// Whether the peer may drop the next message because the SASL session has expired. Between two followers, that
    /// would be every vote request.
    fn is_expiring(&self) -> bool {
        self.session.as_ref().is_some_and(Connection::is_closed)
    }
}

pub(crate) async fn connect(
    node: &NodeContext,
    address: &HostPort,
) -> Result<PeerConnection, ClientError> {
    let mut options = ConnectionOptions::default();
    node.outgoing.load().controllers.apply(&mut options);
    options.outbound.connect_timeout = PEER_TIMEOUT;
    options.outbound.unacknowledged_max = Some(PEER_TIMEOUT);
    if options.login.is_none() {
        let outbound = Outbound::connect(&address.host, address.port, &options.outbound).await?;
        return Ok(PeerConnection { outbound, session: None });
    }
    options.request_timeout = PEER_TIMEOUT;
    let session = Connection::open(address.clone(), &options).await?;
    Ok(PeerConnection { outbound: session.outbound().clone(), session: Some(session) })
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SendHelloError {
    #[error(transparent)]
    Connect(#[from] ClientError),
    #[error(transparent)]
    Send(#[from] CallError),
}

/// Sends a hello message to the presumed leader, which does not respond but starts replicating over its own connection.
/// Keep the returned connection open until the message has been sent.
pub(crate) async fn send_hello(
    node: &NodeContext,
    address: &HostPort,
    message: Bytes,
) -> Result<Outbound, SendHelloError> {
    let open = connect(node, address).await?.outbound;
    open.send_only(|correlation| encode_frame(correlation, HELLO_VERSION, message)).await?;
    Ok(open)
}

pub(crate) fn encode_frame(
    correlation_id: i32,
    version: i16,
    message: Bytes,
) -> Result<Parts, EncodeError> {
    let header = RequestHeader {
        request_api_key: PEER_API,
        request_api_version: version,
        correlation_id,
        client_id: Some(Str::from_static("controller")),
    };
    let mut writer = Writer::default();
    header.encode(PEER_HEADER_VERSION, &mut writer)?;
    let mut parts = writer.into_parts();
    parts.push(Part::Bytes(message));
    Ok(parts)
}
