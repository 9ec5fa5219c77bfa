//! Requests to other brokers.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use ottla_client::{ClientError, Connection, HostPort, Request};
use ottla_types::NodeId;

use crate::{Link, LinkTimeouts, NodeContext};

/// A connection to one broker, at the address in the cluster metadata.
#[derive(Debug)]
pub struct BrokerLink {
    broker_id: NodeId,
    link: Link,
}

impl BrokerLink {
    /// Creates an unconnected link that identifies itself with `client_id`.
    pub fn new(broker_id: NodeId, client_id: String) -> Self {
        Self { broker_id, link: Link::new(client_id) }
    }

    /// The broker's address, if the link has been opened.
    pub fn address(&self) -> Option<&HostPort> {
        self.link.address()
    }

    /// Closes the connection; the next request reconnects.
    pub fn close(&mut self) {
        self.link.close();
    }

    /// Returns a connection to the broker's current address.
    ///
    /// # Errors
    /// Fails if the broker is not registered or is unreachable.
    pub async fn connect(
        &mut self,
        node: &NodeContext,
        request_timeout: Duration,
    ) -> Result<Connection, ClientError> {
        let config = node.config.load_full();
        let endpoint =
            node.image.load().endpoint(self.broker_id, &config.listeners.inter_broker).cloned();
        // For an unregistered broker, use an empty address so that connecting fails until its metadata arrives.
        let address = endpoint.map_or_else(
            || HostPort::new(String::new(), 0),
            |endpoint| HostPort::new(endpoint.host, endpoint.port),
        );
        let timeouts =
            LinkTimeouts { connect: config.network.setup_timeout, request: request_timeout };
        self.link.connect(&address, timeouts, &node.outgoing.load_full().brokers).await
    }
}

/// Links to all brokers, for concurrent requests.
#[derive(Debug)]
pub struct BrokerLinks {
    node: Arc<NodeContext>,
    purpose: &'static str,
    links: DashMap<NodeId, Arc<tokio::sync::Mutex<BrokerLink>>>,
}

impl BrokerLinks {
    /// Creates links that use the client id `broker-<node.id>-<purpose>`.
    pub fn new(node: Arc<NodeContext>, purpose: &'static str) -> Self {
        Self { node, purpose, links: DashMap::new() }
    }

    /// Sends a request to a broker once, and cancels it if that broker is fenced. Otherwise a request to a hung broker
    /// would block until it times out, even after its partitions have new leaders.
    ///
    /// # Errors
    /// Fails on a connection error or timeout; the broker may still have executed the request.
    pub async fn send<Q: Request>(
        &self,
        broker_id: NodeId,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        let client_id = || format!("broker-{}-{}", self.node.id(), self.purpose);
        let new_link = || Arc::new(BrokerLink::new(broker_id, client_id()).into());
        let link = self.links.entry(broker_id).or_insert_with(new_link).clone();
        let timeout = self.node.config.load().network.request_timeout;
        let connection = link.lock().await.connect(&self.node, timeout).await?;
        let sent = tokio::select! {
            sent = connection.send(request) => sent,
            () = wait_until_fenced(&self.node, broker_id) => {
                Err(ClientError::TimedOut { what: format!("a request to broker {broker_id}"), last: None })
            }
        };
        if sent.is_err() {
            link.lock().await.close();
        }
        sent
    }
}

/// Completes when the metadata shows that a broker is fenced or shutting down, and so leads no partitions.
async fn wait_until_fenced(node: &NodeContext, broker: NodeId) {
    let mut published = node.published.subscribe();
    while node.image.load().is_active(broker) {
        if published.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
