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
use ottla_types::{ErrorCode, NodeId};

use crate::{ControllerView, Downgrade, Link, LinkTimeouts, NodeContext, send_downgraded};

/// Timeout for forwarding a client request, including retries.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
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
    /// A message could not be encoded or decoded, or its content is invalid.
    #[error("failed to forward a message: {0}")]
    Codec(String),
}

#[derive(Debug)]
struct Inner {
    node: Arc<NodeContext>,
    controllers: Arc<ControllerView>,
    link: tokio::sync::Mutex<Link>,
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
        Self(Arc::new(Inner { node, controllers, link, api_versions: Arc::default() }))
    }

    /// Creates a forwarder with a separate connection, whose client id ends in `purpose`.
    #[must_use]
    pub fn with_own_connection(&self, purpose: &str) -> Self {
        let Inner { node, controllers, api_versions, .. } = &*self.0;
        Self(Arc::new(Inner {
            node: node.clone(),
            controllers: controllers.clone(),
            link: Link::new(format!("broker-{}-to-controller-{purpose}", node.id())).into(),
            api_versions: api_versions.clone(),
        }))
    }

    /// Sends one of this node's own requests, without retries.
    ///
    /// # Errors
    /// Fails if there is no active controller or the request fails; the caller decides when to retry.
    pub async fn send<Q: Downgrade>(&self, request: &Q) -> Result<Q::Response, ForwardError> {
        let (leader, connection) = self.connect_to_leader().await?;
        let sent = tokio::select! {
            sent = send_downgraded(&connection, request) => sent.map_err(ForwardError::from),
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

    /// Returns the quorum leader and a connection to it.
    async fn connect_to_leader(&self) -> Result<(NodeId, Connection), ForwardError> {
        let Inner { node, controllers, link, api_versions } = &*self.0;
        let leader = tokio::time::timeout(LEADER_WAIT_TIMEOUT, controllers.wait_for_leader()).await;
        let leader = leader.map_err(|_| ForwardError::NoController)?;
        let address = controllers.address(node, leader).ok_or(ForwardError::NoController)?;
        let mut link = link.lock().await;
        let is_open = link.is_open_to(&address);
        let network = node.config.load().network.clone();
        let timeouts =
            LinkTimeouts { connect: network.setup_timeout, request: network.controller_timeout };
        let outgoing = node.outgoing.load_full();
        let opened = tokio::select! {
            opened = link.connect(&address, timeouts, &outgoing.controllers) => opened,
            () = controllers.wait_for_other_leader(leader) => return Err(ForwardError::NoController),
        };
        let connection = opened.inspect_err(|_| controllers.forget_address(leader))?;
        if !is_open {
            api_versions.store(Some(Arc::new(connection.api_versions().api_keys.clone())));
        }
        Ok((leader, connection))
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

    /// Forwards a client request, retrying across controller changes until the timeout.
    ///
    /// # Errors
    /// Fails if the last attempt fails or the controller rejects the envelope.
    pub async fn forward(&self, envelope: &EnvelopeRequest) -> Result<Bytes, ForwardError> {
        let deadline = tokio::time::Instant::now() + FORWARD_TIMEOUT;
        loop {
            let outcome = match self.send(envelope).await {
                Ok(response) => match ErrorCode::from_code(response.error_code) {
                    Some(ErrorCode::None) => return Ok(response.response_data.unwrap_or_default()),
                    Some(ErrorCode::NotController) => {
                        Err(ForwardError::Rejected(ErrorCode::NotController))
                    }
                    other => {
                        let code = other.unwrap_or(ErrorCode::UnknownServerError);
                        return Err(ForwardError::Rejected(code));
                    }
                },
                Err(error) => Err(error),
            };
            if tokio::time::Instant::now() + BACKOFF >= deadline {
                return outcome;
            }
            tokio::time::sleep(BACKOFF).await;
        }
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
