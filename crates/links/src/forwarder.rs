//! Requests to the active controller: this node's own, and those of clients, wrapped in an Envelope.
//!
//! They share one connection, which is opened when it is needed and again after an error. A combined node uses the
//! controller listener of its own controller in the same way.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use ottla_client::{ClientError, Connection};
use ottla_protocol::api_versions_response::ApiVersion;
use ottla_protocol::{AllocateProducerIdsRequest, EnvelopeRequest};
use ottla_types::{ErrorCode, NodeId};

use crate::{Controllers, Fitted, Link, NodeContext, Patience, send_fitted};

/// Time limit of a client's request, retries included.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long one attempt waits for the quorum to have a leader.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);
/// How long an answer waits until this broker has applied the change.
const EFFECTIVE_PATIENCE: Duration = Duration::from_secs(1);
/// Pause between two attempts.
const BACKOFF: Duration = Duration::from_millis(50);

/// Why a request did not reach the controller.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// The quorum has no leader, or the leader's address is not known.
    #[error("the active controller is not known")]
    NoController,
    /// The exchange failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The controller refused the request.
    #[error("the controller refused the request: {0}")]
    Refused(ErrorCode),
    /// A message could not be written or read.
    #[error("a message could not be passed on: {0}")]
    Codec(String),
}

#[derive(Debug)]
struct Inner {
    node: Arc<NodeContext>,
    controllers: Arc<Controllers>,
    link: tokio::sync::Mutex<Link>,
    /// API versions of the controller that was last connected to.
    offered: ArcSwapOption<Vec<ApiVersion>>,
}

/// Sends requests to the active controller. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Forwarder(Arc<Inner>);

impl Forwarder {
    /// A forwarder that is not connected yet.
    pub fn new(node: Arc<NodeContext>, controllers: Arc<Controllers>) -> Self {
        let link = Link::new(format!("broker-{}-to-controller", node.id())).into();
        Self(Arc::new(Inner { node, controllers, link, offered: ArcSwapOption::empty() }))
    }

    /// Sends one of this node's own requests, without retries.
    ///
    /// # Errors
    /// There is no controller, or the exchange failed; the caller decides when to try again.
    pub async fn send<Q: Fitted>(&self, request: &Q) -> Result<Q::Response, ForwardError> {
        let (leader, connection) = self.connection().await?;
        let sent = tokio::select! {
            sent = send_fitted(&connection, request) => sent.map_err(ForwardError::from),
            // Gives up once another controller leads: one that hangs would hold up the request until the time limit.
            () = self.0.controllers.wait_for_another(leader) => Err(ForwardError::NoController),
        };
        if sent.is_err() {
            self.forget().await;
        }
        sent
    }

    /// APIs and versions of the active controller; none before the first connection.
    pub fn offered(&self) -> Option<Arc<Vec<ApiVersion>>> {
        self.0.offered.load_full()
    }

    /// Drops the connection; the next request opens another.
    pub async fn forget(&self) {
        self.0.link.lock().await.close();
    }

    /// A connection to the leader of the quorum.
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

    /// Waits a moment until this broker has applied what is committed, so that a client's next request here sees its
    /// change.
    pub async fn until_effective(&self) {
        let committed = *self.0.controllers.committed().borrow();
        let mut published = self.0.node.published.subscribe();
        // A broker that is slow to apply it answers anyway.
        let effective = published.wait_for(|end| *end >= committed);
        let _ = tokio::time::timeout(EFFECTIVE_PATIENCE, effective).await;
    }

    /// Passes on a client's request; if the controller changes, it is sent again until the time limit.
    ///
    /// # Errors
    /// The last attempt failed, or the controller refused the envelope.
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

    /// Allocates a block of producer ids: the first id and the count.
    ///
    /// # Errors
    /// As [`Forwarder::send`], or the controller's error.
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
