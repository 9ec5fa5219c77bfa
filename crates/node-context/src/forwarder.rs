//! Sends requests to the active controller: this node's own requests, and client requests wrapped in an Envelope.
//!
//! A forwarder has one connection, which is opened lazily and reopened after an error. Responses arrive in request
//! order, so requests that must not wait for others, such as heartbeats, need [`Forwarder::with_own_connection`]. A
//! node with both roles also reaches its own controller this way, through the controller listener.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ottla_client::{ClientError, Connection};
use ottla_protocol::api_versions_response::ApiVersion;
use ottla_protocol::{AllocateProducerIdsRequest, EnvelopeRequest};
use ottla_types::{BoxFuture, ErrorCode, NodeId};

use crate::{ControllerView, Downgrade, Link, LinkTimeouts, NodeContext, send_downgraded};

/// Timeout for forwarding a client request, including retries. It is below the clients' default `request.timeout.ms` of
/// 30 s, so that they receive the error.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(25);
/// How long one attempt waits for the quorum to elect a leader.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a response may wait for this broker to apply the metadata change that its request caused.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF: Duration = Duration::from_millis(50);

/// Why a request to the controller failed.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// The quorum has no leader, or the leader's address is not known.
    #[error("the active controller is unknown")]
    NoController,
    /// A connection or protocol error.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The controller rejected the request.
    #[error("the controller rejected the request: {0}")]
    Rejected(ErrorCode),
    /// The controller did not respond in time. Holds the last error, if an attempt failed.
    #[error("timed out waiting for the active controller{}", .0.as_ref().map(|it| format!(": {it}")).unwrap_or_default())]
    TimedOut(Option<Box<Self>>),
    /// A message could not be encoded or decoded, or its content is invalid.
    #[error("failed to forward a message: {0}")]
    Codec(String),
}

#[derive(Debug)]
struct Inner {
    node: Arc<NodeContext>,
    controllers: Arc<ControllerView>,
    link: tokio::sync::Mutex<Link>,
    /// The controller that the link was last connected to.
    leader: parking_lot::Mutex<Option<NodeId>>,
    /// API versions supported by the most recently connected controller.
    api_versions: Arc<ArcSwapOption<Vec<ApiVersion>>>,
}

/// Sends requests to the active controller. Clones are cheap and share the connection.
#[derive(Clone, Debug)]
pub struct Forwarder(Arc<Inner>);

impl Forwarder {
    /// Creates a forwarder that is not connected yet.
    pub fn new(node: Arc<NodeContext>, controllers: Arc<ControllerView>) -> Self {
        let link = Link::new(format!("broker-{}-to-controller", node.id())).into();
        let (leader, api_versions) = Default::default();
        Self(Arc::new(Inner { node, controllers, link, leader, api_versions }))
    }

    /// Creates a forwarder with a separate connection, whose client id ends in `purpose`.
    #[must_use]
    pub fn with_own_connection(&self, purpose: &str) -> Self {
        let Inner { node, controllers, api_versions, .. } = &*self.0;
        Self(Arc::new(Inner {
            node: node.clone(),
            controllers: controllers.clone(),
            link: Link::new(format!("broker-{}-to-controller-{purpose}", node.id())).into(),
            leader: Default::default(),
            api_versions: api_versions.clone(),
        }))
    }

    /// Sends one of this node's own requests, without retries.
    ///
    /// # Errors
    /// Fails if there is no active controller or the request fails; the caller decides when to retry.
    pub async fn send<Q: Downgrade>(&self, request: &Q) -> Result<Q::Response, ForwardError> {
        self.send_until(request, std::future::pending()).await
    }

    /// Like [`Self::send`], but closes the connection if the response takes longer than `timeout`.
    ///
    /// # Errors
    /// Fails like [`Self::send`], or with [`ForwardError::TimedOut`].
    pub async fn send_with_timeout<Q: Downgrade>(
        &self,
        request: &Q,
        timeout: Duration,
    ) -> Result<Q::Response, ForwardError> {
        // The async block starts the timer only once the connection is open.
        self.send_until(request, async { tokio::time::sleep(timeout).await }).await
    }

    async fn send_until<Q: Downgrade>(
        &self,
        request: &Q,
        timed_out: impl Future<Output = ()>,
    ) -> Result<Q::Response, ForwardError> {
        let (leader, connection) = self.connect_to_leader().await?;
        let sent = tokio::select! {
            biased;
            sent = send_downgraded(&connection, request) => sent.map_err(ForwardError::from),
            () = timed_out => Err(ForwardError::TimedOut(None)),
            // Cancel once another controller is the leader; otherwise a hung controller would block the request until
            // the timeout.
            () = self.0.controllers.wait_for_other_leader(leader) => Err(ForwardError::NoController),
        };
        if sent.is_err() {
            self.disconnect().await;
        }
        sent
    }

    /// The APIs and versions that the active controller supports; `None` before the first connection.
    pub fn api_versions(&self) -> Option<Arc<Vec<ApiVersion>>> {
        self.0.api_versions.load_full()
    }

    /// Closes the connection; the next request reconnects.
    pub async fn disconnect(&self) {
        self.0.link.lock().await.close();
    }

    /// Completes when the connection has closed, or when another controller is the leader.
    pub async fn wait_until_disconnected(&self) {
        let Inner { controllers, link, leader, .. } = &*self.0;
        let connection = link.lock().await.connection().map(|it| it.outbound().clone());
        let leader = *leader.lock();
        let Some((connection, leader)) = connection.zip(leader) else { return };
        tokio::select! {
            () = connection.closed() => {}
            () = controllers.wait_for_other_leader(leader) => {}
        }
    }

    /// Returns the quorum leader and a connection to it.
    fn connect_to_leader(&self) -> BoxFuture<'_, Result<(NodeId, Connection), ForwardError>> {
        Box::pin(async move {
            let Inner { node, controllers, link, api_versions, .. } = &*self.0;
            let leader =
                tokio::time::timeout(LEADER_WAIT_TIMEOUT, controllers.wait_for_leader()).await;
            let leader = leader.map_err(|_| ForwardError::NoController)?;
            let address = controllers.address(node, leader).ok_or(ForwardError::NoController)?;

            let mut link = link.lock().await;
            let is_open = link.is_open_to(&address);
            let network = node.config.load().network.clone();
            let timeouts = LinkTimeouts {
                connect: network.setup_timeout,
                request: network.controller_timeout,
            };
            let outgoing = node.outgoing.load_full();
            let opened = tokio::select! {
                opened = link.connect(&address, timeouts, &outgoing.controllers) => opened,
                () = controllers.wait_for_other_leader(leader) => return Err(ForwardError::NoController),
            };
            let connection = opened.inspect_err(|_| controllers.forget_address(leader))?;

            if !is_open {
                api_versions.store(Some(Arc::new(connection.api_versions().api_keys.clone())));
            }
            *self.0.leader.lock() = Some(leader);
            Ok((leader, connection))
        })
    }

    /// Waits briefly for this broker to apply the committed metadata, so that a client's next request to it sees the
    /// change.
    pub async fn wait_for_committed_metadata(&self) {
        let committed = *self.0.controllers.watch_committed_offset().borrow();
        let mut published = self.0.node.published.subscribe();
        // A timeout is ignored: a broker that lags behind still sends the response.
        let caught_up = published.wait_for(|end| *end >= committed);
        let _ = tokio::time::timeout(PUBLISH_TIMEOUT, caught_up).await;
    }

    /// Forwards a client request, retrying across controller changes.
    ///
    /// # Errors
    /// Fails if the controller rejects the envelope, or with [`ForwardError::TimedOut`].
    pub async fn forward(&self, envelope: &EnvelopeRequest) -> Result<Bytes, ForwardError> {
        self.forward_with_timeout(envelope, FORWARD_TIMEOUT).await
    }

    /// Like [`Self::forward`], for a request that the controller may hold for a long time. It gets its own connection,
    /// so that it does not delay other clients' requests.
    ///
    /// # Errors
    /// Fails like [`Self::forward`].
    pub async fn forward_slow(&self, envelope: &EnvelopeRequest) -> Result<Bytes, ForwardError> {
        let timeout = self.0.node.config.load().network.controller_timeout.max(FORWARD_TIMEOUT);
        self.with_own_connection("slow").forward_with_timeout(envelope, timeout).await
    }

    /// Retries until `timeout` while the controller is unreachable or not active.
    async fn forward_with_timeout(
        &self,
        envelope: &EnvelopeRequest,
        timeout: Duration,
    ) -> Result<Bytes, ForwardError> {
        let mut last_error = None;
        let attempts = async {
            loop {
                let error = match self.send(envelope).await {
                    Ok(response) => {
                        let code = ErrorCode::from_code(response.error_code)
                            .unwrap_or(ErrorCode::UnknownServerError);
                        match code {
                            ErrorCode::None => {
                                return Ok(response.response_data.unwrap_or_default());
                            }
                            ErrorCode::NotController => ForwardError::Rejected(code),
                            _ => return Err(ForwardError::Rejected(code)),
                        }
                    }
                    Err(error) => error,
                };
                last_error = Some(Box::new(error));
                tokio::time::sleep(BACKOFF).await;
            }
        };

        if let Ok(result) = tokio::time::timeout(timeout, attempts).await {
            return result;
        }

        // The connection may be dead. If the link is locked, it is being reopened anyway.
        if let Ok(mut link) = self.0.link.try_lock() {
            link.close();
        }
        Err(ForwardError::TimedOut(last_error))
    }

    /// Allocates a block of producer ids; returns the first id and the count.
    ///
    /// # Errors
    /// Fails like [`Forwarder::send`], or with the controller's error.
    pub async fn allocate_producer_ids(
        &self,
        broker: NodeId,
        epoch: i64,
    ) -> Result<(i64, i32), ForwardError> {
        let request =
            AllocateProducerIdsRequest { broker_id: broker.to_wire(), broker_epoch: epoch };
        let response = self.send(&request).await?;
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => Ok((response.producer_id_start, response.producer_id_len)),
            other => Err(ForwardError::Rejected(other.unwrap_or(ErrorCode::UnknownServerError))),
        }
    }
}
