//! Plans a throwaway cluster: nodes, roles, ports and properties.
//!
//! Does no I/O itself: the caller supplies the free ports and writes the files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ottla_types::NodeId;

/// Maximum replication factor for internal and new topics, matching Kafka's default for internal topics.
const REPLICAS_MAX: u32 = 3;

/// Size of the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Number of brokers.
    pub(crate) brokers: u32,
    /// Number of dedicated controllers; if 0, each broker is also a controller.
    pub(crate) controllers: u32,
}

/// A node's ID, roles, ports and directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// Value of `process.roles`.
    pub(crate) roles: &'static str,
    /// Port of the client listener.
    pub(crate) clients: Option<u16>,
    /// The inter-broker listener.
    pub(crate) broker: Option<Listener>,
    /// The controller listener.
    pub(crate) controller: Option<Listener>,
    /// Port for metrics and health checks.
    pub(crate) http: u16,
    /// Directory for the node's properties file, log and data.
    pub(crate) folder: PathBuf,
}

/// An inter-node listener, with the proxy port used for network fault injection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    /// The port that the node binds.
    pub(crate) own: u16,
    /// The proxy port that other nodes connect to.
    pub(crate) proxy: u16,
}

/// Allocates ports.
pub(crate) trait Ports {
    /// Returns a free port for a node's listener.
    fn free(&mut self) -> io::Result<u16>;
    /// Returns a proxy port that forwards to the node's port `own`.
    fn proxy(&mut self, node: NodeId, own: u16) -> io::Result<u16>;
}

impl Member {
    /// Path of the node's `server.properties`.
    pub(crate) fn properties_file(&self) -> PathBuf {
        self.folder.join("server.properties")
    }

    /// Path of the file that collects the node's output.
    pub(crate) fn log_file(&self) -> PathBuf {
        self.folder.join("log")
    }
}

/// Plans the nodes. Brokers get the lowest IDs, and consecutive client ports starting at `port`, or any free ports if
/// it is `None`.
pub(crate) fn lay_out(
    size: Size,
    port: Option<u16>,
    data: &Path,
    ports: &mut impl Ports,
) -> io::Result<Vec<Member>> {
    let mut members = Vec::new();
    for number in 1..=size.brokers + size.controllers {
        let id = NodeId(number);
        let is_broker = number <= size.brokers;
        let is_controller = !is_broker || size.controllers == 0;
        let mut listener = |wanted: bool| {
            let open = |ports: &mut _| {
                let own = Ports::free(ports)?;
                Ok::<_, io::Error>(Listener { own, proxy: Ports::proxy(ports, id, own)? })
            };
            wanted.then(|| open(ports)).transpose()
        };
        let (broker, controller) = (listener(is_broker)?, listener(is_controller)?);
        let clients = match port {
            _ if !is_broker => None,
            None => Some(ports.free()?),
            Some(first) => {
                let past = || io::Error::other("--port is too high for this number of nodes");
                let next = u16::try_from(number - 1).ok().and_then(|n| first.checked_add(n));
                Some(next.ok_or_else(past)?)
            }
        };
        members.push(Member {
            id,
            roles: match (is_broker, is_controller) {
                (true, true) => "broker,controller",
                (true, false) => "broker",
                (false, _) => "controller",
            },
            clients,
            broker,
            controller,
            http: ports.free()?,
            folder: data.join(format!("node-{id}")),
        });
    }
    Ok(members)
}

/// Renders one node's properties. `overrides`, from the command line, replace the defaults.
///
/// # Errors
/// Fails if an override sets a per-node property, such as `node.id`.
pub(crate) fn properties(
    member: &Member,
    all: &[Member],
    overrides: &[(String, String)],
) -> Result<String, String> {
    let mut properties = usual(all);
    properties.extend(overrides.iter().cloned());
    for (key, value) in own(member, all) {
        if overrides.iter().any(|(given, _)| given == key) {
            return Err(format!("cannot --override {key}: it is set separately for each node"));
        }
        properties.insert(key.to_owned(), value);
    }
    Ok(properties.iter().map(|(key, value)| format!("{key}={value}\n")).collect())
}

fn usual(all: &[Member]) -> BTreeMap<String, String> {
    let brokers = all.iter().filter(|member| member.broker.is_some()).count();
    let replicas = u32::try_from(brokers).map_or(REPLICAS_MAX, |count| count.min(REPLICAS_MAX));
    let in_sync = replicas.saturating_sub(1).max(1);
    let pairs = [
        ("default.replication.factor", replicas),
        ("offsets.topic.replication.factor", replicas),
        ("transaction.state.log.replication.factor", replicas),
        ("transaction.state.log.min.isr", in_sync),
        ("share.coordinator.state.topic.replication.factor", replicas),
        ("share.coordinator.state.topic.min.isr", in_sync),
        ("group.initial.rebalance.delay.ms", 0),
    ];
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_string())).collect()
}

fn own(member: &Member, all: &[Member]) -> Vec<(&'static str, String)> {
    let at = |name: &str, port: u16| format!("{name}://127.0.0.1:{port}");
    let mut listeners = Vec::new();
    let mut advertised = Vec::new();
    if let Some(port) = member.clients {
        listeners.push(at("PLAINTEXT", port));
        advertised.push(at("PLAINTEXT", port));
    }
    for (name, listener) in [("INTERNAL", member.broker), ("CONTROLLER", member.controller)] {
        if let Some(listener) = listener {
            listeners.push(at(name, listener.own));
            advertised.push(at(name, listener.proxy));
        }
    }
    let voter = |voter: &Member| {
        voter.controller.map(|listener| format!("{}@127.0.0.1:{}", voter.id, listener.proxy))
    };
    let voters: Vec<_> = all.iter().filter_map(voter).collect();
    let mut properties = vec![
        ("process.roles", member.roles.to_owned()),
        ("node.id", member.id.to_string()),
        ("controller.quorum.voters", voters.join(",")),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("listeners", listeners.join(",")),
        ("advertised.listeners", advertised.join(",")),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned(),
        ),
        ("log.dirs", member.folder.join("data").display().to_string()),
        ("ottla.http.listener", format!("127.0.0.1:{}", member.http)),
    ];
    if member.broker.is_some() {
        properties.push(("inter.broker.listener.name", "INTERNAL".to_owned()));
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allocates ascending ports; a proxy port is its target plus 1000.
    struct Counted(u16);

    impl Ports for Counted {
        fn free(&mut self) -> io::Result<u16> {
            self.0 += 1;
            Ok(self.0)
        }

        fn proxy(&mut self, _node: NodeId, own: u16) -> io::Result<u16> {
            Ok(own + 1000)
        }
    }

    fn laid_out(brokers: u32, controllers: u32, port: Option<u16>) -> Vec<Member> {
        let size = Size { brokers, controllers };
        lay_out(size, port, Path::new("/data"), &mut Counted(0)).unwrap()
    }

    #[test]
    fn each_node_has_its_own_ports_and_knows_the_proxies_of_the_others() {
        let members = laid_out(2, 0, Some(9092));
        let text = properties(&members[1], &members, &[("a".into(), "b".into())]).unwrap();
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
        assert!(properties(&members[1], &members, &[("node.id".into(), "7".into())]).is_err());
    }

    #[test]
    fn controllers_stand_apart_if_there_are_any() {
        let members = laid_out(2, 1, None);
        let roles: Vec<_> = members.iter().map(|member| member.roles).collect();
        assert_eq!(roles, ["broker", "broker", "controller"]);
        assert!(members[0].controller.is_none() && members[2].clients.is_none());
        let text = properties(&members[2], &members, &[]).unwrap();
        assert!(!text.contains("INTERNAL://") && text.contains("controller.quorum.voters=3@"));
    }

    #[test]
    fn ports_end() {
        let size = Size { brokers: 3, controllers: 0 };
        assert!(lay_out(size, Some(65_534), Path::new("/"), &mut Counted(0)).is_err());
    }
}
