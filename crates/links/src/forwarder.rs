//! Sends requests to the active controller: this node's own requests, and client requests wrapped in an Envelope.
//!
//! All requests share one connection, which is opened lazily and reopened after an error. A combined node connects to
//! its local controller's listener in the same way.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ottla_client::{ClientError, Connection};
use ottla_protocol::api_versions_response::ApiVersion;
use ottla_protocol::{AllocateProducerIdsRequest, EnvelopeRequest};
use ottla_types::{ErrorCode, NodeId};

use crate::{Controllers, Fitted, Link, NodeContext, Patience, send_fitted};

/// Timeout for forwarding a client request, including retries.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long one attempt waits for the quorum to elect a leader.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);
/// Maximum time a response is delayed while this broker applies the change.
const EFFECTIVE_PATIENCE: Duration = Duration::from_secs(1);
/// Backoff between attempts.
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
    Refused(ErrorCode),
    /// A message could not be encoded or decoded.
    #[error("failed to forward a message: {0}")]
    Codec(String),
}

#[derive(Debug)]
struct Inner {
    node: Arc<NodeContext>,
    controllers: Arc<Controllers>,
    link: tokio::sync::Mutex<Link>,
    /// API versions supported by the most recently connected controller.
    offered: ArcSwapOption<Vec<ApiVersion>>,
}

/// Sends requests to the active controller. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Forwarder(Arc<Inner>);

impl Forwarder {
    /// Creates a forwarder that is not connected yet.
    pub fn new(node: Arc<NodeContext>, controllers: Arc<Controllers>) -> Self {
        let link = Link::new(format!("broker-{}-to-controller", node.id())).into();
        Self(Arc::new(Inner { node, controllers, link, offered: ArcSwapOption::empty() }))
    }

    /// Sends one of this node's own requests, without retries.
    ///
    /// # Errors
    /// Fails if there is no active controller or the request fails; the caller decides when to retry.
    pub async fn send<Q: Fitted>(&self, request: &Q) -> Result<Q::Response, ForwardError> {
        let (leader, connection) = self.connection().await?;
        let sent = tokio::select! {
            sent = send_fitted(&connection, request) => sent.map_err(ForwardError::from),
            // Cancel once another controller is the leader; otherwise a hung controller would block the request until
            // the timeout.
            () = self.0.controllers.wait_for_another(leader) => Err(ForwardError::NoController),
        };
        if sent.is_err() {
            self.forget().await;
        }
        sent
    }

    /// The APIs and versions that the active controller supports; `None` before the first connection.
    pub fn offered(&self) -> Option<Arc<Vec<ApiVersion>>> {
        self.0.offered.load_full()
    }

    /// Closes the connection; the next request reconnects.
    pub async fn forget(&self) {
        self.0.link.lock().await.close();
    }

    /// Returns the quorum leader and a connection to it.
    async fn connection(&self) -> Result<(NodeId, Connection), ForwardError> {
        let Inner { node, controllers, link, offered } = &*self.0;
        let leader = tokio::time::timeout(LEADER_PATIENCE, controllers.wait_for_leader()).await;
        let leader = leader.map_err(|_| ForwardError::NoController)?;
        let address = controllers.address(node, leader).ok_or(ForwardError::NoController)?;
        let mut link = link.lock().await;
        let is_open = link.is_open_to(&address);
        let network = node.config.load().network.clone();
        let patience =
            Patience { connect: network.setup_timeout, answer: network.controller_timeout };
        let outgoing = node.outgoing.load_full();
        let opened = tokio::select! {
            opened = link.connect(&address, patience, &outgoing.controllers) => opened,
            () = controllers.wait_for_another(leader) => return Err(ForwardError::NoController),
        };
        let connection = opened.inspect_err(|_| controllers.forget_address(leader))?;
        if !is_open {
            offered.store(Some(Arc::new(connection.offered().api_keys.clone())));
        }
        Ok((leader, connection))
    }

    /// Waits briefly for this broker to apply the committed metadata, so that a client's next request to it sees the
    /// change.
    pub async fn until_effective(&self) {
        let committed = *self.0.controllers.committed().borrow();
        let mut published = self.0.node.published.subscribe();
        // On timeout, a slow broker responds anyway.
        let effective = published.wait_for(|end| *end >= committed);
        let _ = tokio::time::timeout(EFFECTIVE_PATIENCE, effective).await;
    }

    /// Forwards a client request, retrying across controller changes until the timeout.
    ///
    /// # Errors
    /// Fails if the last attempt fails or the controller rejects the envelope.
    pub async fn exchange(&self, envelope: &EnvelopeRequest) -> Result<Bytes, ForwardError> {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let outcome = match self.send(envelope).await {
                Ok(response) => match ErrorCode::from_code(response.error_code) {
                    Some(ErrorCode::None) => return Ok(response.response_data.unwrap_or_default()),
                    Some(ErrorCode::NotController) => {
                        Err(ForwardError::Refused(ErrorCode::NotController))
                    }
                    other => {
                        let code = other.unwrap_or(ErrorCode::UnknownServerError);
                        return Err(ForwardError::Refused(code));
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
            other => Err(ForwardError::Refused(other.unwrap_or(ErrorCode::UnknownServerError))),
        }
    }
}
