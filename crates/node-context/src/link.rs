//! A connection to another node that reconnects after errors and address changes.

use std::time::Duration;

use ottla_client::{ClientError, Connection, ConnectionOptions, HostPort, Security};

/// Timeouts for a connection to another node.
#[derive(Clone, Copy, Debug)]
pub struct LinkTimeouts {
    /// Connection timeout.
    pub connect: Duration,
    /// Request timeout.
    pub request: Duration,
}

/// A connection that is opened lazily and reopened after an error or an address change.
#[derive(Debug)]
pub struct Link {
    client_id: String,
    connection: Option<Connection>,
}

impl Link {
    /// Creates an unconnected link that identifies itself with `client_id`.
    pub fn new(client_id: String) -> Self {
        Self { client_id, connection: None }
    }

    /// The other node's address, if the link has been opened.
    pub fn address(&self) -> Option<&HostPort> {
        self.connection.as_ref().map(Connection::address)
    }

    /// Whether the link is connected to `address`.
    pub fn is_open_to(&self, address: &HostPort) -> bool {
        self.connection.as_ref().is_some_and(|open| open.address() == address && !open.is_closed())
    }

    /// The connection, if the link has been opened.
    pub fn connection(&self) -> Option<&Connection> {
        self.connection.as_ref()
    }

    /// Closes the connection; the next request reconnects.
    pub fn close(&mut self) {
        self.connection = None;
    }

    /// Returns a connection to `address`, opening one if necessary.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub async fn connect(
        &mut self,
        address: &HostPort,
        timeouts: LinkTimeouts,
        security: &Security,
    ) -> Result<Connection, ClientError> {
        if let Some(open) = &self.connection
            && self.is_open_to(address)
        {
            return Ok(open.clone());
        }

        let mut options = ConnectionOptions::default();
        options.client_id.clone_from(&self.client_id);
        options.request_timeout = timeouts.request;
        options.outbound.connect_timeout = timeouts.connect;
        security.apply(&mut options);

        let connection = Connection::open(address.clone(), &options).await?;
        self.connection = Some(connection.clone());
        Ok(connection)
    }
}
