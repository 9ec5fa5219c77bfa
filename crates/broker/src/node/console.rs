//! How a web console in this process reaches the cluster: as an ordinary client of one of the node's listeners, without
//! the node's own credentials.

use std::sync::Arc;

use ottla_client::{ClientOptions, HostPort};
use ottla_config::{BrokerConfig, ClientAuth, ConsoleConfig, Listener, RevocationConfig};
use ottla_node_context::tls_settings;
use ottla_telemetry::{ConsoleMount, HttpRoutes, Telemetry};
use ottla_tls::{ClientTls, TlsError};

/// Builds the console's routes for the HTTP listener.
pub type ConsoleRoutes = Arc<dyn Fn(ConsoleAccess) -> HttpRoutes + Send + Sync>;

/// What a console needs to know about the node that serves it.
#[derive(Clone)]
pub struct ConsoleAccess {
    telemetry: Arc<Telemetry>,
    /// `ottla.console.listener.name`.
    listener: Option<String>,
}

/// The SASL mechanisms that take a user name and a password.
const PASSWORD_MECHANISMS: [&str; 3] = ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"];

impl ConsoleAccess {
    pub(super) fn mount(telemetry: &Arc<Telemetry>, routes: &ConsoleRoutes) -> ConsoleMount {
        let node = &telemetry.node;
        let listener =
            ConsoleConfig::read(&node.config.load(), node.layers.load().texts()).listener;
        let access = Self { telemetry: telemetry.clone(), listener };

        ConsoleMount {
            routes: routes(access.clone()),
            requires_sign_in: Arc::new(move || access.requires_sign_in() == Ok(true)),
        }
    }

    /// Returns each listener that the console can use: the options for connecting to it, and the SASL mechanisms that
    /// users may sign in with; none if clients are not authenticated. The inter-broker listener comes first, because
    /// its advertised addresses are reachable from a broker.
    ///
    /// # Errors
    /// Returns a message for the user if the console cannot use any listener.
    pub fn listeners(&self) -> Result<Vec<(ClientOptions, Vec<String>)>, String> {
        let config = self.telemetry.node.config.load();
        let selected = select_listeners(&config, self.listener.as_deref())?;
        if let Some(reason) = self.telemetry.describe_startup_wait() {
            return Err(format!("this broker is not ready: {reason}"));
        }

        let (usable, failed): (Vec<_>, Vec<_>) = selected
            .iter()
            .map(|it| self.client_options(&config, &it.name))
            .partition(Result::is_ok);
        if usable.is_empty() { failed.into_iter().collect() } else { usable.into_iter().collect() }
    }

    /// Whether users must sign in with a password that the brokers check.
    ///
    /// # Errors
    /// Returns a message for the user if the console cannot use any listener.
    pub fn requires_sign_in(&self) -> Result<bool, String> {
        let config = self.telemetry.node.config.load();
        let selected = select_listeners(&config, self.listener.as_deref())?;

        Ok(selected.iter().all(|it| !password_mechanisms(&config, &it.name).is_empty()))
    }

    fn client_options(
        &self,
        config: &BrokerConfig,
        name: &str,
    ) -> Result<(ClientOptions, Vec<String>), String> {
        let image = self.telemetry.node.image.load();
        let endpoint = image.endpoint(self.telemetry.node.id(), name).ok_or_else(|| {
            format!("this broker has not registered listener {name} yet; wait until it is ready")
        })?;

        let mut options = ClientOptions::new(vec![HostPort::new(&endpoint.host, endpoint.port)]);
        let security = config.security.listeners.get(name);
        if let Some(security) = security.filter(|it| it.protocol.has_tls()) {
            let revocation =
                RevocationConfig::of_listener(self.telemetry.node.layers.load().texts(), name);
            let without_key = || -> Result<ClientTls, TlsError> {
                // With the node's certificate, a user would have the node's permissions.
                let mut settings = tls_settings(&security.tls, &revocation)?;
                settings.key_store = None;
                settings.key_store_password = None;
                settings.key = None;
                settings.key_password = None;
                settings.certificate_chain = None;
                ClientTls::client(settings)
            };
            let tls = without_key().map_err(|error| format!("listener {name}: {error}"))?;
            options.connection.outbound.tls = Some(Arc::new(tls));
        }

        Ok((options, password_mechanisms(config, name)))
    }

    /// Whether the authorizer has an ACL that applies only to some client addresses.
    pub fn has_host_acls(&self) -> bool {
        self.telemetry.node.config.load().security.authorizer.is_some()
            && self
                .telemetry
                .node
                .image
                .load()
                .acls()
                .values()
                .any(|acl| acl.host != ottla_auth::WILDCARD)
    }
}

/// The listeners that the console may use, best first. `configured` restricts the choice to one listener.
///
/// If any client listener authenticates, so must the console: an internal PLAINTEXT listener is often a super user.
fn select_listeners<'a>(
    config: &'a BrokerConfig,
    configured: Option<&str>,
) -> Result<Vec<&'a Listener>, String> {
    let mut listeners =
        if config.roles.broker { Vec::from_iter(config.listeners.broker()) } else { Vec::new() };
    if listeners.is_empty() {
        return Err("this node is a dedicated controller; open the console on a broker".to_owned());
    }

    if let Some(name) = configured {
        listeners.retain(|it| it.name == name);
        if listeners.is_empty() {
            return Err(format!("ottla.console.listener.name: this broker has no listener {name}"));
        }
    }

    // Prefer the inter-broker listener, and then those with TLS.
    listeners.sort_by_key(|it| (it.name != config.listeners.inter_broker, !it.protocol.has_tls()));

    let client_auth = |listener: &Listener| {
        let security = config.security.listeners.get(&listener.name);
        let security = security.filter(|it| it.protocol.has_tls());
        security.map_or(ClientAuth::None, |it| it.tls.client_auth)
    };
    let needs_sign_in = listeners.iter().any(|listener| {
        let asks_for_certificate = client_auth(listener) != ClientAuth::None;
        listener.protocol.has_sasl() || (configured.is_none() && asks_for_certificate)
    });
    listeners.retain(|listener| client_auth(listener) != ClientAuth::Required);
    if needs_sign_in {
        listeners.retain(|listener| !password_mechanisms(config, &listener.name).is_empty());
    }

    if listeners.is_empty() {
        return Err("signing in needs a listener with PLAIN or SCRAM that does not require a client certificate; with other \
            credentials, run `ottla console -b HOST:PORT -F client.properties`"
            .to_owned());
    }
    Ok(listeners)
}

fn password_mechanisms(config: &BrokerConfig, listener: &str) -> Vec<String> {
    let security = config.security.listeners.get(listener).filter(|it| it.protocol.has_sasl());
    let enabled = security.into_iter().flat_map(|it| &it.sasl.mechanisms);
    enabled.filter(|it| PASSWORD_MECHANISMS.contains(&it.as_str())).cloned().collect()
}
