//! Sends messages to other controllers over one connection to each, opened when there is a message.
//!
//! Sending never blocks and the queues are bounded, so a message may be lost; raft repeats what matters. These
//! connections carry no answers: a peer sends its messages over its own connection.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{ClientError, Connection, ConnectionOptions, HostPort};
use ottla_codec::{EncodeError, Message as _, Part, Parts, Str, Writer};
use ottla_links::{Controllers, NodeContext};
use ottla_net::{CallError, ConnectError, Outbound};
use ottla_protocol::RequestHeader;
use ottla_types::NodeId;
use tokio::sync::mpsc;

use crate::quorum::{Command, Latencies};

/// The private API between controllers of Ottla; never advertised, and offered to controllers only.
pub const PEER_API: i16 = 20_000;
/// Version of its request header: correlation id and client id, no tags.
pub const PEER_HEADER_VERSION: i16 = 1;
/// Version of this API for messages of raft.
pub const MESSAGE: i16 = 0;
/// Version of this API for the greeting of a controller that hears no leader.
pub const GREETING: i16 = 1;
/// Most messages in the queue of a peer.
const QUEUED_MAX: usize = 256;
/// Pause after a failed connection, and the longest one.
const BACKOFF: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Attempts to reach a peer whose connection has ended.
const LOOKS: u32 = 5;
/// How long a peer may take to accept a connection, or to acknowledge bytes, before it is connected to again. A shorter
/// time would lose elections, a longer one would delay them.
const PATIENCE: Duration = Duration::from_secs(1);

/// Sends to the other controllers.
pub(crate) struct Peers {
    contact: Contact,
    runtime: tokio::runtime::Handle,
    queues: HashMap<NodeId, mpsc::Sender<Bytes>>,
}

/// What the task of each peer uses.
#[derive(Clone)]
struct Contact {
    node: Arc<NodeContext>,
    controllers: Arc<Controllers>,
    latencies: Arc<Latencies>,
    commands: Sender<Command>,
}

impl Peers {
    /// Must be called inside a tokio runtime.
    pub(crate) fn new(
        node: &Arc<NodeContext>,
        controllers: &Arc<Controllers>,
        latencies: Arc<Latencies>,
        commands: Sender<Command>,
    ) -> Self {
        let (node, controllers) = (node.clone(), controllers.clone());
        Self {
            contact: Contact { node, controllers, latencies, commands },
            runtime: tokio::runtime::Handle::current(),
            queues: HashMap::new(),
        }
    }

    /// Sends a message, or drops it if the queue of the peer is full.
    pub(crate) fn send(&mut self, to: NodeId, message: Bytes) {
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (queue, waiting) = mpsc::channel(QUEUED_MAX);
            self.runtime.spawn(self.contact.clone().talk(to, waiting));
            queue
        });
        // A full queue drops the message.
        let _ = queue.try_send(message);
    }

    /// Runs a task on the tokio runtime, beside the caller's thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }
}

impl Contact {
    async fn talk(self, to: NodeId, mut waiting: mpsc::Receiver<Bytes>) {
        let mut connection: Option<Outbound> = None;
        let mut pause = BACKOFF;
        loop {
            let message = match &connection {
                None => waiting.recv().await,
                Some(open) => tokio::select! {
                    // Checked first, so that a waiting message does not hide the end of the connection.
                    biased;
                    () = open.closed() => {
                        connection = self.look_after(to).await;
                        if connection.is_some() {
                            // If the new connection ends unused too, the next attempt comes later.
                            tokio::time::sleep(pause).await;
                            pause = (pause * 2).min(BACKOFF_MAX);
                        }
                        continue;
                    }
                    message = waiting.recv() => message,
                },
            };
            let Some(message) = message else { return };
            let open = match connection.take() {
                Some(open) => open,
                None => {
                    let Some(address) = self.controllers.address_of_other(&self.node, to) else {
                        continue;
                    };
                    match connect(&self.node, &address).await {
                        Ok(open) => {
                            tracing::debug!(%to, %address, "connected to another controller");
                            open
                        }
                        Err(error) => {
                            tracing::debug!(%to, %error, "another controller cannot be reached");
                            self.controllers.forget_address(to);
                            tokio::time::sleep(pause).await;
                            pause = (pause * 2).min(BACKOFF_MAX);
                            // Messages that were queued during the pause are out of date.
                            while waiting.try_recv().is_ok() {}
                            continue;
                        }
                    }
                }
            };
            let bytes = message.len();
            match open.send_only(|correlation| frame(correlation, MESSAGE, message)).await {
                Ok(()) => {
                    connection = Some(open);
                    pause = BACKOFF;
                    self.latencies.channel.sent(bytes);
                }
                Err(error) => {
                    tracing::debug!(%to, %error, "the connection to a controller ended");
                    connection = self.look_after(to).await;
                }
            }
        }
    }

    /// Checks on a peer whose connection has ended. If its address refuses connections, its process has ended too, and the
    /// quorum need not wait until it has been silent for long enough.
    ///
    /// A process that is being killed may accept connections for a moment longer, and a proxy in front of it goes on
    /// accepting them. So a peer that accepts connections only to close them counts as ended as well. On a busy machine
    /// that moment is long: a connection that stays open is returned, to be watched like the last one.
    async fn look_after(&self, peer: NodeId) -> Option<Outbound> {
        for _ in 0..LOOKS {
            let address = self.controllers.address_of_other(&self.node, peer);
            match connect(&self.node, &address?).await {
                Ok(open) if tokio::time::timeout(BACKOFF, open.closed()).await.is_err() => {
                    return Some(open);
                }
                Ok(_) => {}
                Err(ClientError::Connect(ConnectError::Refused { source, .. })) => {
                    match source.kind() {
                        io::ErrorKind::ConnectionRefused => break,
                        // The peer ended while the connection was being made.
                        io::ErrorKind::ConnectionReset => {}
                        _ => return None,
                    }
                }
                Err(_) => return None,
            }
            tokio::time::sleep(BACKOFF).await;
        }
        // Fails only if this node is stopping.
        let _ = self.commands.send(Command::Ended(peer));
        None
    }
}

async fn connect(node: &NodeContext, address: &HostPort) -> Result<Outbound, ClientError> {
    let mut options = ConnectionOptions::default();
    node.outgoing.load().controllers.apply(&mut options);
    options.outbound.connect_timeout = PATIENCE;
    options.outbound.unacknowledged_max = Some(PATIENCE);
    if options.login.is_none() {
        return Ok(Outbound::connect(&address.host, address.port, &options.outbound).await?);
    }
    options.request_timeout = PATIENCE;
    Ok(Connection::open(address.clone(), &options).await?.outbound().clone())
}

/// Why a greeting was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GreetError {
    #[error(transparent)]
    Connect(#[from] ClientError),
    #[error(transparent)]
    Send(#[from] CallError),
}

/// Greets a controller that was named as the leader. It does not answer here, but begins to send messages over its own
/// connection. The returned connection must stay open until the greeting is sent.
pub(crate) async fn greet(
    node: &NodeContext,
    address: &HostPort,
    greeting: Bytes,
) -> Result<Outbound, GreetError> {
    let open = connect(node, address).await?;
    open.send_only(|correlation| frame(correlation, GREETING, greeting)).await?;
    Ok(open)
}

fn frame(correlation_id: i32, version: i16, message: Bytes) -> Result<Parts, EncodeError> {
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
