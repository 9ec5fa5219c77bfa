//! What the broker provides to secure the registry's listener.

use std::net::SocketAddr;
use std::sync::Arc;

use ottla_net::TlsPeer;
use ottla_registry::Access;
use ottla_tls::ServerTls;
use ottla_types::{BoxFuture, Secret};

/// The broker's certificates, users and ACLs.
pub trait Security: Send + Sync {
    /// Completes when the credentials and ACLs are current.
    fn wait_until_ready(&self) -> BoxFuture<'_, ()>;

    /// The certificate for a new connection; `None` for plain HTTP.
    ///
    /// # Errors
    /// Returns the reason if no connection may be accepted now.
    fn tls(&self) -> Result<Option<Arc<ServerTls>>, String>;

    /// Identifies the sender of a request.
    fn authenticate<'a>(
        &'a self,
        client: ClientCredentials<'a>,
    ) -> BoxFuture<'a, Result<Arc<dyn Caller>, AuthenticationError>>;
}

/// All that is known about the sender of a request.
#[derive(Debug)]
#[non_exhaustive]
pub struct ClientCredentials<'a> {
    /// Its address.
    pub peer: SocketAddr,
    /// Its TLS session, with any certificate.
    pub tls: Option<&'a TlsPeer>,
    /// The content of the `Authorization` header.
    pub credentials: Credentials,
}

/// The content of an `Authorization` header.
#[derive(Debug, PartialEq, Eq)]
pub enum Credentials {
    /// The header is absent or malformed, or has another scheme.
    None,
    /// HTTP Basic.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: Secret,
    },
    /// A bearer token.
    Token(Secret),
}

/// Why a request has no caller. Each holds the message for the client.
#[derive(Debug)]
pub enum AuthenticationError {
    /// The credentials are missing or wrong.
    Rejected(String),
    /// The broker cannot check them now.
    Unavailable(String),
}

/// An authenticated client and its permissions.
pub trait Caller: Access + Send + Sync {
    /// Writes a committed change to the audit log.
    fn log_change(&self, change: &str);

    /// Whether the client has not proved an identity.
    fn is_anonymous(&self) -> bool;
}
