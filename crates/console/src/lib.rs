//! The web console's server: static assets and a JSON API, as routes for an HTTP listener.
//!
//! The console is an ordinary Kafka client. Each session has its own connections with its user's credentials, so the
//! brokers authorize, throttle and audit whatever it does. Changes run as `ottla` commands, in this process. Everything
//! runs on one thread, which starts with the first API request.
//!
//! The front end's sources are in `ui`; `cargo xtask console` builds them into `assets`.

mod api;
mod assets;
mod guard;
mod records;
mod routes;
mod session;
mod sign_in;
mod worker;

use std::sync::Arc;

use ottla_config::ConsoleMode;
use ottla_types::Secret;

pub use ottla_client::ClientOptions;
pub use records::SchemaRegistry;
pub use routes::{routes, serve};

/// How a console behaves.
pub struct Settings {
    /// What the console may do.
    pub mode: ConsoleMode,
    /// Host names under which browsers may reach the console, besides `localhost` and IP addresses.
    pub allowed_hosts: Vec<String>,
    /// Whether the HTTP listener is bound to a loopback address.
    pub is_loopback: bool,
    /// Whether browsers connect with TLS.
    pub is_encrypted: bool,
    /// A code that users must enter, if they do not sign in with Kafka credentials.
    pub access_code: Option<Secret>,
    /// The registry for decoding records.
    pub schema_registry: Option<Arc<SchemaRegistry>>,
    /// The cluster.
    pub cluster: Box<dyn ClusterAccess>,
}

/// How a console connects to its cluster.
pub trait ClusterAccess: Send + Sync {
    /// Returns a new session's client options, and the SASL mechanisms that its user may sign in with; none if the
    /// options are complete.
    ///
    /// # Errors
    /// Returns a message for the user if no session is possible.
    fn client_options(&self) -> Result<(ClientOptions, Vec<String>), String>;

    /// Whether authorization depends on the client's address. Brokers see the console's address instead of the
    /// browser's, so the console then serves only browsers on its own machine.
    fn has_host_acls(&self) -> bool;
}
