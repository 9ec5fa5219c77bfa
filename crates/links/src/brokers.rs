//! Requests to other brokers.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use ottla_client::{ClientError, Connection, HostPort, Request};
use ottla_types::NodeId;

use crate::{Link, NodeContext, Patience};

/// The link to one broker, at the address that the metadata has for it.
#[derive(Debug)]
pub struct BrokerLink {
    to: NodeId,
    link: Link,
}

impl BrokerLink {
    /// A link that is not open yet; the other broker sees this client id.
    pub fn new(to: NodeId, client_id: String) -> Self {
        Self { to, link: Link::new(client_id) }
    }

    /// The address of the other broker, if the link was opened.
    pub fn address(&self) -> Option<&HostPort> {
        self.link.address()
    }

    /// Closes the connection; the next request opens another.
    pub fn close(&mut self) {
        self.link.close();
    }

    /// A connection to the address that the broker has now.
    ///
    /// # Errors
    /// The broker is not registered, or cannot be reached.
    pub async fn connect(
        &mut self,
        node: &NodeContext,
        request_timeout: Duration,
    ) -> Result<Connection, ClientError> {
        let config = node.config.load_full();
        let endpoint = node.image.load().endpoint(self.to, &config.listeners.inter_broker).cloned();
        // A broker without an address is not registered, so the connection fails. Newer metadata is on its way.
        let address = endpoint.map_or_else(
            || HostPort::new(String::new(), 0),
            |endpoint| HostPort::new(endpoint.host, endpoint.port),
        );
        let patience = Patience { connect: config.network.setup_timeout, answer: request_timeout };
        self.link.connect(&address, patience, &node.outgoing.load_full().brokers).await
    }
}

/// Links to all brokers, for requests that are sent concurrently.
#[derive(Debug)]
pub struct BrokerLinks {
    node: Arc<NodeContext>,
    purpose: &'static str,
    links: DashMap<NodeId, Arc<tokio::sync::Mutex<BrokerLink>>>,
}

impl BrokerLinks {
    /// Links that the other brokers see as `broker-N-purpose`.
    pub fn new(node: Arc<NodeContext>, purpose: &'static str) -> Self {
        Self { node, purpose, links: DashMap::new() }
    }

    /// Sends a request to a broker once, and gives up when that broker is fenced: a broker that hangs would hold the
    /// request until the timeout, although other brokers lead its partitions by then.
    ///
    /// # Errors
    /// The exchange failed; the broker may have executed the request.
    pub async fn send<Q: Request>(
        &self,
        to: NodeId,
        request: &Q,
    ) -> Result<Q::Response, ClientError> {
        let name = || format!("broker-{}-{}", self.node.id(), self.purpose);
        let new = || Arc::new(BrokerLink::new(to, name()).into());
        let link = self.links.entry(to).or_insert_with(new).clone();
        let timeout = self.node.config.load().network.request_timeout;
        let connection = link.lock().await.connect(&self.node, timeout).await?;
        let sent = tokio::select! {
            sent = connection.send(request) => sent,
            () = fenced(&self.node, to) => {
                Err(ClientError::TimedOut { what: format!("a request to broker {to}"), last: None })
            }
        };
        if sent.is_err() {
            link.lock().await.close();
        }
        sent
    }
}

/// Completes when the metadata says that a broker is fenced or shutting down: it then leads no partition.
async fn fenced(node: &NodeContext, broker: NodeId) {
    let mut published = node.published.subscribe();
    while node.image.load().is_active(broker) {
        if published.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
