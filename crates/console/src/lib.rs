//! The web console's server: static assets and a JSON API, as routes for an HTTP listener.
//!
//! The console is an ordinary Kafka client. Each session has its own connections with its user's credentials, so the
//! brokers authorize, throttle and audit whatever it does. Changes run as `ottla` commands, in this process. Everything
//! runs on one thread, which starts with the first API request, except that a child process converts records with schemas.
//!
//! The front end's sources are in `ui`; `cargo xtask console` builds them into `assets`.

mod api;
mod assets;
mod guard;
mod records;
mod registry;
mod routes;
mod session;
mod sign_in;
mod worker;

use std::sync::Arc;

use ottla_config::ConsoleMode;
use ottla_transcoder::SchemaRegistry;
use ottla_types::Secret;

pub use ottla_client::ClientOptions;
pub use registry::open_registry;
pub use routes::{routes, serve};

/// How a console behaves.
pub struct Settings {
    /// What the console may do.
    pub mode: ConsoleMode,
    /// Host names under which browsers may reach the console, besides `localhost` and IP addresses.
    pub allowed_hosts: Vec<String>,
    /// Whether the HTTP listener is bound to a loopback address.
    pub is_loopback: bool,
    /// Whether the console runs inside a broker of its cluster.
    pub is_in_broker: bool,
    /// Whether browsers connect with TLS.
    pub is_encrypted: bool,
    /// A code that users must enter, if they do not sign in with Kafka credentials.
    pub access_code: Option<Secret>,
    /// A name that tells this cluster from others.
    pub cluster_name: Option<String>,
    /// The schema registry that all users share. Without one, each user has their own access to the cluster's registry.
    pub schema_registry: Option<Arc<SchemaRegistry>>,
    /// The cluster.
    pub cluster: Box<dyn ClusterAccess>,
}

/// How a console connects to its cluster.
pub trait ClusterAccess: Send + Sync {
    /// Returns at least one listener that a new session can use, the most reliably reachable first. Each has its client
    /// options, and the SASL mechanisms that a user may sign in with; none if the options are complete.
    ///
    /// # Errors
    /// Returns a message for the user if no session is possible.
    fn listeners(&self) -> Result<Vec<(ClientOptions, Vec<String>)>, String>;

    /// Whether the listeners have SASL mechanisms. This is called for every request, so it must be cheap.
    fn requires_sign_in(&self) -> bool;

    /// Whether authorization depends on the client's address. Brokers see the console's address instead of the
    /// browser's, so the console then serves only browsers on its own machine.
    fn has_host_acls(&self) -> bool;
}
