//! Plans a throwaway cluster: nodes, roles, ports and properties.
//!
//! Does no I/O itself: the caller supplies the free ports and writes the files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ottla_types::{HostPort, NodeId};

use crate::registry;

/// The replication factor of internal and new topics, if there are enough brokers. Kafka's default for internal topics.
const MAX_REPLICATION_FACTOR: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    pub(crate) brokers: u32,
    /// Number of dedicated controllers; if 0, each broker is also a controller.
    pub(crate) controllers: u32,
}

/// A node's ID, roles, ports and directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeSpec {
    pub(crate) id: NodeId,
    /// Value of `process.roles`.
    pub(crate) roles: &'static str,
    /// Port of the client listener.
    pub(crate) client_port: Option<u16>,
    /// The inter-broker listener.
    pub(crate) broker: Option<Listener>,
    pub(crate) controller: Option<Listener>,
    /// Port for metrics and health checks.
    pub(crate) http_port: u16,
    /// Address of the schema registry.
    pub(crate) registry: Option<HostPort>,
    /// Directory for the node's properties file, log and data.
    pub(crate) dir: PathBuf,
}

/// An inter-node listener, and the proxy in front of it that injects network faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    /// The port that the node binds.
    pub(crate) port: u16,
    /// The proxy port that other nodes connect to.
    pub(crate) proxy: u16,
}

pub(crate) trait PortAllocator {
    /// Returns a free port for a node's listener.
    fn allocate_port(&mut self) -> io::Result<u16>;
    /// Returns a proxy port that forwards to the node's port `target`.
    fn open_proxy(&mut self, node: NodeId, target: u16) -> io::Result<u16>;
}

impl NodeSpec {
    /// Path of the node's `server.properties`.
    pub(crate) fn properties_file(&self) -> PathBuf {
        self.dir.join("server.properties")
    }

    /// Path of the file that collects the node's output.
    pub(crate) fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }
}

/// Plans the nodes. Brokers get the lowest IDs, and consecutive client ports starting at `port`, or any free ports if
/// it is `None`.
pub(crate) fn plan_nodes(
    size: ClusterSize,
    port: Option<u16>,
    data: &Path,
    ports: &mut impl PortAllocator,
) -> io::Result<Vec<NodeSpec>> {
    let mut specs = Vec::new();
    for number in 1..=size.brokers + size.controllers {
        let id = NodeId(number);
        let is_broker = number <= size.brokers;
        // Without dedicated controllers, every broker is one too.
        let is_controller = !is_broker || size.controllers == 0;

        let broker = if is_broker { Some(open_listener(ports, id)?) } else { None };
        let controller = if is_controller { Some(open_listener(ports, id)?) } else { None };
        let client_port = if is_broker { Some(choose_client_port(ports, id, port)?) } else { None };

        specs.push(NodeSpec {
            id,
            roles: match (is_broker, is_controller) {
                (true, true) => "broker,controller",
                (true, false) => "broker",
                (false, _) => "controller",
            },
            client_port,
            broker,
            controller,
            http_port: ports.allocate_port()?,
            registry: None,
            dir: data.join(format!("node-{id}")),
        });
    }
    Ok(specs)
}

/// Allocates the port of an inter-node listener, and opens the proxy in front of it.
fn open_listener(ports: &mut impl PortAllocator, node: NodeId) -> io::Result<Listener> {
    let port = ports.allocate_port()?;
    let proxy = ports.open_proxy(node, port)?;
    Ok(Listener { port, proxy })
}

/// Counts up from `first_port`, which belongs to broker 1. Without it, allocates a free port.
fn choose_client_port(
    ports: &mut impl PortAllocator,
    broker: NodeId,
    first_port: Option<u16>,
) -> io::Result<u16> {
    let Some(first_port) = first_port else { return ports.allocate_port() };

    let port = u16::try_from(broker.0 - 1).ok().and_then(|offset| first_port.checked_add(offset));
    port.ok_or_else(|| io::Error::other("--port is too high for this number of nodes"))
}

/// Renders one node's properties. `overrides`, from the command line, replace the defaults.
///
/// # Errors
/// Fails if an override sets a per-node property, such as `node.id`.
pub(crate) fn render_properties(
    spec: &NodeSpec,
    all: &[NodeSpec],
    overrides: &[(String, String)],
) -> Result<String, String> {
    let mut properties = default_properties(all);
    properties.extend(overrides.iter().cloned());
    for (key, value) in node_properties(spec, all) {
        if overrides.iter().any(|(name, _)| name == key) {
            return Err(format!("cannot --override {key}: it is set separately for each node"));
        }
        properties.insert(key.to_owned(), value);
    }

    if let Some(address) = &spec.registry {
        properties.insert(registry::LISTENER_KEY.to_owned(), address.to_string());
        // Otherwise a broker with an authorizer would refuse to start, because no listener authenticates.
        let key = "ottla.schema.registry.security.listener.name";
        properties.entry(key.to_owned()).or_insert_with(|| "PLAINTEXT".to_owned());
    }
    Ok(properties.iter().map(|(key, value)| format!("{key}={value}\n")).collect())
}

fn default_properties(all: &[NodeSpec]) -> BTreeMap<String, String> {
    let brokers = all.iter().filter(|spec| spec.broker.is_some()).count();
    let replicas = u32::try_from(brokers)
        .map_or(MAX_REPLICATION_FACTOR, |count| count.min(MAX_REPLICATION_FACTOR));
    let min_isr = replicas.saturating_sub(1).max(1);
    let pairs = [
        ("default.replication.factor", replicas),
        ("offsets.topic.replication.factor", replicas),
        ("transaction.state.log.replication.factor", replicas),
        ("transaction.state.log.min.isr", min_isr),
        ("share.coordinator.state.topic.replication.factor", replicas),
        ("share.coordinator.state.topic.min.isr", min_isr),
        ("group.initial.rebalance.delay.ms", 0),
    ];
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_string())).collect()
}

fn node_properties(spec: &NodeSpec, all: &[NodeSpec]) -> Vec<(&'static str, String)> {
    let at = |name: &str, port: u16| format!("{name}://127.0.0.1:{port}");
    let mut listeners = Vec::new();
    let mut advertised = Vec::new();
    if let Some(port) = spec.client_port {
        listeners.push(at("PLAINTEXT", port));
        advertised.push(at("PLAINTEXT", port));
    }
    for (name, listener) in [("INTERNAL", spec.broker), ("CONTROLLER", spec.controller)] {
        if let Some(listener) = listener {
            listeners.push(at(name, listener.port));
            advertised.push(at(name, listener.proxy));
        }
    }

    let voter = |voter: &NodeSpec| {
        voter.controller.map(|listener| format!("{}@127.0.0.1:{}", voter.id, listener.proxy))
    };
    let voters: Vec<_> = all.iter().filter_map(voter).collect();

    let mut properties = vec![
        ("process.roles", spec.roles.to_owned()),
        ("node.id", spec.id.to_string()),
        ("controller.quorum.voters", voters.join(",")),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("listeners", listeners.join(",")),
        ("advertised.listeners", advertised.join(",")),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned(),
        ),
        ("log.dirs", spec.dir.join("data").display().to_string()),
        ("ottla.http.listener", format!("127.0.0.1:{}", spec.http_port)),
    ];
    if spec.broker.is_some() {
        properties.push(("inter.broker.listener.name", "INTERNAL".to_owned()));
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allocates ascending ports; a proxy port is its target plus 1000.
    struct SequentialPorts(u16);

    impl PortAllocator for SequentialPorts {
        fn allocate_port(&mut self) -> io::Result<u16> {
            self.0 += 1;
            Ok(self.0)
        }

        fn open_proxy(&mut self, _node: NodeId, target: u16) -> io::Result<u16> {
            Ok(target + 1000)
        }
    }

    fn planned_nodes(brokers: u32, controllers: u32, port: Option<u16>) -> Vec<NodeSpec> {
        let size = ClusterSize { brokers, controllers };
        plan_nodes(size, port, Path::new("/data"), &mut SequentialPorts(0)).unwrap()
    }

    #[test]
    fn nodes_bind_own_ports_and_advertise_proxies() {
        let specs = planned_nodes(2, 0, Some(9092));
        let text = render_properties(&specs[1], &specs, &[("a".into(), "b".into())]).unwrap();
        for line in [
            "a=b",
            "process.roles=broker,controller",
            "node.id=2",
            "controller.quorum.voters=1@127.0.0.1:1002,2@127.0.0.1:1005",
            "listeners=PLAINTEXT://127.0.0.1:9093,INTERNAL://127.0.0.1:4,CONTROLLER://127.0.0.1:5",
            "advertised.listeners=PLAINTEXT://127.0.0.1:9093,INTERNAL://127.0.0.1:1004,CONTROLLER://127.0.0.1:1005",
            "log.dirs=/data/node-2/data",
        ] {
            assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
        }
        assert!(render_properties(&specs[1], &specs, &[("node.id".into(), "7".into())]).is_err());
    }

    #[test]
    fn dedicated_controllers_have_no_broker_role() {
        let specs = planned_nodes(2, 1, None);
        let roles: Vec<_> = specs.iter().map(|spec| spec.roles).collect();
        assert_eq!(roles, ["broker", "broker", "controller"]);
        assert!(specs[0].controller.is_none() && specs[2].client_port.is_none());
        let text = render_properties(&specs[2], &specs, &[]).unwrap();
        assert!(!text.contains("INTERNAL://") && text.contains("controller.quorum.voters=3@"));
    }

    #[test]
    fn client_port_overflow_is_rejected() {
        let size = ClusterSize { brokers: 3, controllers: 0 };
        assert!(plan_nodes(size, Some(65_534), Path::new("/"), &mut SequentialPorts(0)).is_err());
    }
}
