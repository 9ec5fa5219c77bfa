//! Connects the web console to a node's HTTP listener, or serves it alone for `ottla console`.

use std::net::SocketAddr;
use std::sync::Arc;

use ottla_broker::{ConsoleAccess, ConsoleRoutes};
use ottla_cli::{
    ConnectionArgs, ConsoleArgs, ConsoleClient, Exit, Failure, Render, Terminal, Text,
};
use ottla_config::{ConsoleConfig, ConsoleMode, Loaded, SchemaRegistryConfig};
use ottla_console::{ClientOptions, ClusterAccess, SchemaRegistry, Settings};
use serde::Serialize;

use crate::signals::ShutdownSignals;

/// The cluster of the node that serves the console.
struct OwnCluster {
    node: ConsoleAccess,
    listener: Option<String>,
}

impl ClusterAccess for OwnCluster {
    fn client_options(&self) -> Result<(ClientOptions, Vec<String>), String> {
        self.node.client_options(self.listener.as_deref())
    }

    fn has_host_acls(&self) -> bool {
        self.node.has_host_acls()
    }
}

impl ClusterAccess for RemoteCluster {
    fn client_options(&self) -> Result<(ClientOptions, Vec<String>), String> {
        Ok((self.0.options.clone(), self.0.mechanisms.clone()))
    }

    /// A client cannot know; `ottla console` warns when it starts.
    fn has_host_acls(&self) -> bool {
        false
    }
}

/// The cluster of `ottla console`.
struct RemoteCluster(ConsoleClient);

/// The routes of a node's console.
pub(crate) fn node_routes(loaded: &Loaded) -> Result<ConsoleRoutes, Failure> {
    let config = ConsoleConfig::read(&loaded.config, &loaded.settings.texts());
    let schema_registry = open_registry(config.schema_registry.as_ref())?;
    let address = loaded.config.http_listener.clone().unwrap_or_default();
    let is_encrypted = loaded.config.http.tls.is_some();
    Ok(Arc::new(move |node| {
        ottla_console::routes(Settings {
            mode: config.mode,
            allowed_hosts: config.allowed_hosts.iter().chain([&address.host]).cloned().collect(),
            is_loopback: ottla_config::is_loopback(&address.to_string()),
            is_encrypted,
            access_code: None,
            schema_registry: schema_registry.clone(),
            cluster: Box::new(OwnCluster { node, listener: config.listener.clone() }),
        })
    }))
}

/// The URL scheme of a node's console; `None` if it is off or the node is a dedicated controller.
pub(crate) fn node_scheme(loaded: &Loaded) -> Option<&'static str> {
    let mode = ConsoleConfig::read(&loaded.config, &loaded.settings.texts()).mode;
    (mode != ConsoleMode::Off && loaded.config.roles.broker).then(|| http_scheme(loaded))
}

pub(crate) fn http_scheme(loaded: &Loaded) -> &'static str {
    if loaded.config.http.tls.is_some() { "https" } else { "http" }
}

pub(crate) fn url(scheme: &str, address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => format!("{scheme}://localhost:{}/console/", address.port()),
        false => format!("{scheme}://{address}/console/"),
    }
}

fn open_registry(
    config: Option<&SchemaRegistryConfig>,
) -> Result<Option<Arc<SchemaRegistry>>, Failure> {
    config
        .map(|config| SchemaRegistry::new(config).map(Arc::new).map_err(Failure::usage))
        .transpose()
}

#[derive(Serialize)]
struct Started {
    url: String,
    access_code: Option<String>,
}

impl Render for Started {
    fn text(&self, text: &mut Text) {
        text.field("console", &self.url);
        self.access_code.iter().for_each(|code| text.field("access code", code));
    }
}

/// Runs `ottla console` until it receives a shutdown signal.
pub(crate) async fn run(
    args: ConsoleArgs,
    connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut signals = ShutdownSignals::new()?;
    let client = connection.into_console_client(terminal)?;
    let schema_registry = open_registry(args.schema_registry()?.as_ref())?;
    let listener =
        tokio::net::TcpListener::bind((args.listen.host.as_str(), args.listen.port)).await;
    let listener = listener.map_err(|error| {
        Failure::new(Exit::Failed, format!("failed to listen on {}: {error}", args.listen))
            .with_hint("Choose another address with --listen.")
    })?;
    let address = listener.local_addr()?;
    let is_loopback = address.ip().is_loopback();
    if !is_loopback {
        terminal.warn(format!(
            "{address} is reachable from other machines without TLS, and host ACLs see this machine's address instead \
             of the user's"
        ));
    }
    // Other users of this machine can connect to loopback too, and must not act with these credentials.
    let needs_code = client.mechanisms.is_empty() && (client.has_credentials || !is_loopback);
    let access_code = needs_code
        .then(|| String::from_iter(ottla_sys::random_bytes::<12>().map(|it| format!("{it:02x}"))));
    terminal.print(&Started { url: url("http", address), access_code: access_code.clone() })?;
    terminal.info("Press Ctrl-C to stop.");
    let settings = Settings {
        mode: if args.read_only { ConsoleMode::ReadOnly } else { ConsoleMode::ReadWrite },
        allowed_hosts: args.allowed_hosts.into_iter().chain([args.listen.host]).collect(),
        is_loopback,
        is_encrypted: false,
        access_code: access_code.map(Into::into),
        schema_registry,
        cluster: Box::new(RemoteCluster(client)),
    };
    tokio::select! {
        result = ottla_console::serve(listener, settings) => result?,
        () = signals.wait_for_first_signal() => {}
    }
    Ok(Exit::Ok)
}
