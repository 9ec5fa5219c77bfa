//! Reports the process and protocol at an address that does not respond as a Kafka broker.

use std::net::SocketAddr;

use ottla_client::HostPort;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;

use super::{Report, Verdict};
pub(super) use crate::diagnosis::service::connect;
use crate::diagnosis::service::{PROBE_TIMEOUT, Service, identify, identify_mismatch};

/// Adds a finding about the service that listens at an address.
pub(super) async fn check(address: &HostPort, is_tls_failure: bool, report: &mut Report) {
    let Some(stream) = connect(address).await else {
        if is_loopback(address) {
            explain_failed_connection(address, report);
        }
        return;
    };
    let local = is_local(&stream);
    drop(stream);

    let Some(service) = identify_mismatch(address, is_tls_failure).await else { return };

    let (description, advice) = service.describe();
    let owner =
        if local { format!("{} ", describe_port_owner(address.port)) } else { String::new() };
    report.add_with_advice(
        "port",
        Verdict::Failed,
        format!("{address} {description}"),
        format!("{owner}{advice}"),
    );
}

fn explain_failed_connection(address: &HostPort, report: &mut Report) {
    let port = address.port;

    if let Ok(Some(_)) = ottla_sys::port_holder(port) {
        let advice = format!(
            "{} It listens on another address, its queue of new connections is full, or a firewall is in the way; \
             check its `listeners` config and its log.",
            describe_port_owner(port)
        );
        let detail = format!("{address} accepts no connections");
        return report.add_with_advice("port", Verdict::Failed, detail, advice);
    }

    let detail = format!("nothing is listening on port {port} of this machine");
    let advice = "Start a node with `ottla server FILE`, or a throwaway one with `ottla dev`; the `listeners` config \
         sets its port. If the node has exited, the end of its log says why.";
    report.add_with_advice("port", Verdict::Failed, detail, advice);
}

/// A sentence that names the process listening on a local port.
pub fn describe_port_owner(port: u16) -> String {
    let Ok(Some(holder)) = ottla_sys::port_holder(port) else {
        return format!("Port {port} is in use by another process.");
    };
    match holder.process {
        Some((pid, name)) => format!("Process {pid} ({name}) is listening on port {port}."),
        None => format!(
            "A process of user {} is listening on port {port}; run `ss -ltnp` as that user or root to identify it.",
            holder.user
        ),
    }
}

/// Whether connecting to `address` reaches this machine. False if the connection fails or goes through NAT.
pub(super) async fn is_local_address(address: &HostPort) -> bool {
    connect(address).await.is_some_and(|stream| is_local(&stream))
}

/// Whether the host has an IP address of this machine, even if it accepts no connections. Only those can be bound.
pub(super) async fn is_own_host(address: &HostPort) -> bool {
    let lookup = timeout(PROBE_TIMEOUT, lookup_host((address.host.as_str(), 0)));
    let Ok(Ok(mut resolved)) = lookup.await else { return false };

    resolved.any(|local| {
        let socket = if local.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        socket.and_then(|socket| socket.bind(local)).is_ok()
    })
}

/// Whether a process accepts a connection at the address, and then sends something or closes it.
pub(super) async fn responds(address: &HostPort) -> bool {
    identify(address).await != Service::Silent
}

/// Whether the peer is this machine, that is, the local and remote IP addresses are equal.
fn is_local(stream: &TcpStream) -> bool {
    let ip = |address: std::io::Result<SocketAddr>| address.ok().map(|address| address.ip());
    let peer = ip(stream.peer_addr());
    peer.is_some() && ip(stream.local_addr()) == peer
}

fn is_loopback(address: &HostPort) -> bool {
    let ip = address.host.parse::<std::net::IpAddr>();
    address.host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}
