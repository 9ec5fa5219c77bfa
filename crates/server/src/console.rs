//! Connects the web console to a node's HTTP listener, or serves it alone for `ottla console`.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use ottla_broker::{ConsoleAccess, ConsoleRoutes};
use ottla_cli::{
    ConnectionArgs, ConsoleArgs, ConsoleClient, Exit, Failure, Render, Terminal, Text,
};
use ottla_config::{ConsoleConfig, ConsoleMode, Loaded};
use ottla_console::{ClientOptions, ClusterAccess, Settings, open_registry};
use serde::Serialize;

use crate::signals::ShutdownSignals;

/// The cluster of the node that serves the console.
struct OwnCluster(ConsoleAccess);

impl ClusterAccess for OwnCluster {
    fn listeners(&self) -> Result<Vec<(ClientOptions, Vec<String>)>, String> {
        self.0.listeners()
    }

    fn requires_sign_in(&self) -> bool {
        // If no listener can be used any longer, the anonymous session must end too.
        self.0.requires_sign_in().unwrap_or(true)
    }

    fn has_host_acls(&self) -> bool {
        self.0.has_host_acls()
    }
}

impl ClusterAccess for RemoteCluster {
    fn listeners(&self) -> Result<Vec<(ClientOptions, Vec<String>)>, String> {
        Ok(vec![(self.0.options.clone(), self.0.mechanisms.clone())])
    }

    fn requires_sign_in(&self) -> bool {
        !self.0.mechanisms.is_empty()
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
    let schema_registry = config.schema_registry.as_ref().map(open_registry).transpose()?;
    let address = loaded.config.http_listener.clone().unwrap_or_default();
    let is_encrypted = loaded.config.http.tls.is_some();
    Ok(Arc::new(move |node| {
        ottla_console::routes(Settings {
            mode: config.mode,
            allowed_hosts: config.allowed_hosts.iter().chain([&address.host]).cloned().collect(),
            is_loopback: ottla_config::is_loopback(&address.to_string()),
            is_in_broker: true,
            is_encrypted,
            access_code: None,
            cluster_name: config.cluster_name.clone(),
            schema_registry: schema_registry.clone(),
            cluster: Box::new(OwnCluster(node)),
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

/// Runs the child process that converts records for the console and the commands, if this process was started as that.
pub(crate) fn run_decoder_if_requested() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != ottla_transcoder::SANDBOX_ARGUMENT {
        return None;
    }

    let parent = arguments.next()?.to_str()?.parse().ok()?;
    Some(if ottla_transcoder::run_child(parent).is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Runs `ottla console` until it receives a shutdown signal.
pub(crate) async fn run(
    args: ConsoleArgs,
    connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut signals = ShutdownSignals::new()?;
    crate::logging::init(
        ottla_cli::LogFormat::Text,
        "off,ottla_console=info",
        terminal.colors_stderr(),
    );

    let cluster_name = args.name.clone();
    let client = connection.into_console_client(terminal)?;
    let schema_registry = args.schema_registry()?.as_ref().map(open_registry).transpose()?;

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
        is_in_broker: false,
        is_encrypted: false,
        access_code: access_code.map(Into::into),
        cluster_name,
        schema_registry,
        cluster: Box::new(RemoteCluster(client)),
    };

    tokio::select! {
        result = ottla_console::serve(listener, settings) => result?,
        () = signals.wait_for_first_signal() => {}
    }
    Ok(Exit::Ok)
}
