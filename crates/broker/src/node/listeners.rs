//! A node's listeners: ports, advertised addresses and connection limits.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::HostPort;
use ottla_config::{BrokerConfig, Listener};
use ottla_metadata_service::lifecycle::AdvertisedListener;
use ottla_net::{
    BindError, BoundListener, ConnectionLimits, ListenerOptions, ListenersHandle, MemoryBudget,
    Server, ServerOptions,
};
use ottla_node_context::NodeContext;
use ottla_tls::ServerTls;

use super::Certificates;
use super::runtimes::ControlPlane;
use crate::dispatch::Dispatcher;
use crate::parts::NodeParts;
use crate::quotas::Quotas;

/// The listen backlog if `socket.listen.backlog.size` is not set. After a restart all clients connect at once, and a
/// client that finds the backlog full retries only after a second.
const DEFAULT_BACKLOG: u32 = 1024;
/// Request memory for all connections if `queued.max.request.bytes` sets no limit; capped at a quarter of the available
/// memory.
const DEFAULT_REQUEST_MEMORY: u64 = 512 << 20;
const REQUEST_MEMORY_DIVISOR: u64 = 4;

pub(super) fn bind(
    config: &BrokerConfig,
    certificates: &Certificates,
    control_plane: &ControlPlane,
) -> Result<Vec<BoundListener>, BindError> {
    let bind = |listener: &Listener| {
        let _entered =
            config.listeners.is_controller(&listener.name).then(|| control_plane.enter());
        bind_one(config, listener, certificates.get(&listener.name).cloned())
    };
    config.listeners.all.iter().map(bind).collect()
}

pub(super) fn bind_one(
    config: &BrokerConfig,
    listener: &Listener,
    tls: Option<Arc<ServerTls>>,
) -> Result<BoundListener, BindError> {
    let host = listener.host.clone().unwrap_or_default();
    let mut options = ListenerOptions::new(listener.name.clone(), host, listener.port);
    options.backlog = config.network.listen_backlog.unwrap_or(DEFAULT_BACKLOG);
    options.receive_buffer = config.network.receive_buffer_bytes.map(to_usize);
    options.send_buffer = config.network.send_buffer_bytes.map(to_usize);
    // Controller listeners count against a separate connection limit. A dedicated inter-broker listener is exempt from
    // the limit, so that other brokers can still connect after clients have exhausted it.
    let listeners = &config.listeners;
    options.group = u8::from(listeners.is_controller(&listener.name));
    options.protected = listeners.broker().count() > 1 && listeners.inter_broker == listener.name;
    // Two listeners may have the same port if one is for IPv4 and one for IPv6.
    let same_port = |other: &&Listener| other.port == listener.port && other.port != 0;
    options.one_family = listeners.all.iter().filter(same_port).count() > 1;
    options.tls = tls;
    // Clients that have used up the request memory must not delay Raft messages and ISR changes.
    options.budget = listeners.is_controller(&listener.name).then(|| request_memory(config));
    BoundListener::bind(options)
}

/// The listeners' names and bound addresses.
pub(super) fn addresses(bound: &[BoundListener]) -> Vec<(Arc<str>, SocketAddr)> {
    bound.iter().map(|bound| (bound.name().into(), bound.address())).collect()
}

/// The addresses to advertise, with port 0 replaced by the port that the OS assigned.
pub(super) fn with_bound_ports(
    listeners: &[Listener],
    bound: &[(Arc<str>, SocketAddr)],
) -> Vec<AdvertisedListener> {
    listeners
        .iter()
        .map(|listener| {
            let actual = bound.iter().find(|(name, _)| **name == listener.name);
            let port = match (listener.port, actual) {
                (0, Some((_, actual))) => actual.port(),
                (port, _) => port,
            };
            let host = crate::storage::advertised_host(listener);
            AdvertisedListener {
                name: listener.name.clone(),
                host,
                port,
                protocol: listener.protocol,
            }
        })
        .collect()
}

/// Address at which this node's broker reaches its own controller.
pub(super) fn local_controller_address(
    config: &BrokerConfig,
    bound: &[BoundListener],
) -> Option<HostPort> {
    let name = config.listeners.controller_names.first()?;
    let listener = bound.iter().find(|bound| bound.name() == name)?;
    let address = listener.address();

    // Certificates usually name a host, not an IP address. So a secured listener is reached by the name that its peers use.
    if config.security.listeners.contains_key(name) {
        let advertised = config
            .listeners
            .advertised_controller
            .iter()
            .find(|it| it.name == *name)
            .and_then(|it| it.host.clone());
        let voter = config.quorum.voters.iter().find(|it| it.id == config.node_id);

        // Prefer the advertised host, unless only the voter's address has a host name.
        let is_host_name = |host: &str| host.parse::<IpAddr>().is_err();
        if let Some(voter) = voter
            && is_host_name(&voter.address.host)
            && !advertised.as_deref().is_some_and(is_host_name)
        {
            return Some(voter.address.clone());
        }
        if let Some(host) = advertised {
            return Some(HostPort::new(host, address.port()));
        }
    }

    let host = match address.ip() {
        ip if ip.is_unspecified() => "127.0.0.1".to_owned(),
        ip => ip.to_string(),
    };
    Some(HostPort::new(host, address.port()))
}

/// The connection limits for the `net` crate.
pub(super) fn connection_limits(config: &BrokerConfig, quotas: &Quotas) -> ConnectionLimits {
    let network = &config.network;
    let count = |count: u32| usize::try_from(count).unwrap_or(usize::MAX);
    let mut limits = ConnectionLimits::default();
    limits.total_max = count(network.connections_max);
    limits.per_ip_max = count(network.connections_per_ip_max);
    limits.rate_max = network.connection_rate_max;
    (limits.ip_rates, limits.ip_rate_default) = quotas.connection_rate_limits();

    let window = config.quotas.clients;
    limits.rate_window = window.sample_length * window.samples.saturating_sub(1).max(1);

    for (host, max) in &network.connections_per_ip_overrides {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        match (host, 0).to_socket_addrs() {
            Ok(found) => {
                let found = found.map(|address| (address.ip().to_canonical(), count(*max)));
                limits.per_ip_overrides.extend(found);
            }
            Err(error) => {
                tracing::warn!(host, %error, "failed to resolve a host in max.connections.per.ip.overrides");
            }
        }
    }

    // Listener names in config keys are case-insensitive.
    let canonical_name = |name: &str| {
        let mut all = config.listeners.all.iter().map(|listener| listener.name.as_str());
        all.find(|listener| listener.eq_ignore_ascii_case(name)).unwrap_or(name).to_owned()
    };
    for (name, max) in &network.listener_connections_max {
        limits.listeners.entry(canonical_name(name)).or_default().connections_max = count(*max);
    }
    for (name, max) in &network.listener_connection_rate_max {
        limits.listeners.entry(canonical_name(name)).or_default().rate_max = *max;
    }

    limits
}

/// Applies the current configuration's connection limits.
pub(crate) fn apply_connection_limits(parts: &NodeParts) {
    parts.connections.set(connection_limits(&parts.node.config.load(), &parts.quotas));
}

/// A memory budget for requests. The broker listeners share one, and each controller listener has its own.
pub(super) fn request_memory(config: &BrokerConfig) -> MemoryBudget {
    let default_size = || {
        let available = ottla_sys::memory_max().unwrap_or(u64::MAX);
        DEFAULT_REQUEST_MEMORY.min(available / REQUEST_MEMORY_DIVISOR)
    };
    MemoryBudget::new(to_usize(config.network.queued_bytes_max.unwrap_or_else(default_size)))
}

pub(super) fn serve(parts: &Arc<NodeParts>, listeners: Vec<BoundListener>) -> Server {
    let network = parts.node.config.load().network.clone();
    let mut options = ServerOptions::default();
    options.frame_size_max = to_usize(network.request_bytes_max);
    options.idle_max = network.idle_max.unwrap_or(Duration::MAX);
    options.budget = parts.telemetry.requests.budget.clone();
    options.stats = parts.telemetry.requests.net.clone();
    let dispatcher = Arc::new(Dispatcher::new(parts.clone()));
    Server::start_with_limits(listeners, dispatcher, options, &parts.connections)
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Disconnects all clients whenever the metadata becomes stale. Their pending requests could otherwise wait for the
/// whole hang, because this broker does not learn that it has lost its leaderships.
pub(super) async fn close_connections_on_stall(node: Arc<NodeContext>, listeners: ListenersHandle) {
    loop {
        node.registration.metadata_stalled.notified().await;
        let config = node.config.load();
        for (name, _) in listeners.addresses() {
            if !config.listeners.is_controller(&name) {
                listeners.close_connections(&name);
            }
        }
    }
}
