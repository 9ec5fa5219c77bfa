//! Chooses the address at which each broker of a dev cluster serves the schema registry.

use std::io;

use ottla_types::HostPort;

use crate::plan::NodeSpec;
use crate::ports::FreePorts;

pub(crate) const LISTENER_KEY: &str = "ottla.schema.registry.listener";

/// The port that Confluent's clients and examples assume.
const DEFAULT_PORT: u16 = 8081;
const LOOPBACK: &str = "127.0.0.1";

/// Gives the first broker the address in `overrides`, or else the default port if it is free. The other brokers get
/// free ports, and so does the first for port 0: unlike an ephemeral port, these remain the same after a restart.
pub(crate) fn assign_addresses(
    specs: &mut [NodeSpec],
    overrides: &[(String, String)],
    ports: &mut FreePorts,
) -> io::Result<()> {
    let first = match overrides.iter().rfind(|(key, _)| key == LISTENER_KEY) {
        Some((_, text)) => parse_address(text),
        None if ports.try_reserve(DEFAULT_PORT) => Some(HostPort::new(LOOPBACK, DEFAULT_PORT)),
        None => Some(HostPort::new(LOOPBACK, 0)),
    };
    // Any other value reaches the nodes unchanged. They accept `none`, and reject the rest.
    let Some(first) = first else { return Ok(()) };

    let brokers = specs.iter_mut().filter(|spec| spec.broker.is_some());
    for (index, spec) in brokers.enumerate() {
        let port = if index == 0 && first.port != 0 { first.port } else { ports.take()? };
        spec.registry = Some(HostPort::new(first.host.clone(), port));
    }
    Ok(())
}

/// The URL for clients on this machine, if the node serves the registry.
pub(crate) fn url(spec: &NodeSpec) -> Option<String> {
    let address = spec.registry.as_ref()?;
    let host = match address.host.as_str() {
        "0.0.0.0" => LOOPBACK,
        "::" => "::1",
        host => host,
    };
    Some(format!("http://{}", HostPort::new(host, address.port)))
}

/// Unlike `HostPort::from_str`, accepts port 0.
fn parse_address(text: &str) -> Option<HostPort> {
    let (host, port) = text.rsplit_once(':')?;
    Some(HostPort::new(host.trim_matches(['[', ']']), port.parse().ok()?))
}
