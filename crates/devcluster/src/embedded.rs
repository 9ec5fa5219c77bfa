//! The nodes and the network of a development cluster, driven directly by the calling process.
//!
//! Unlike `ottla dev`, this runs any `ottla` binary, supports a single node, and reports exit statuses. It does not
//! wait for nodes to be ready. Before the first start, the caller edits each `server.properties` and formats the
//! directories.
//!
//! Only the combined fault tests use it. It is in this crate because it is built from the private `plan`, `ports`,
//! `process` and `network` modules. The `ottla` binary does not call it.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use ottla_sys::{ProcessSignal, send_signal};
use ottla_types::NodeId;
use tokio::runtime::Runtime;

use crate::cluster::LocalPorts;
use crate::network::{Network, RouteState};
use crate::plan::{self, ClusterSize};
use crate::ports::FreePorts;
use crate::process::NodeProcess;

/// State of the network from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Data passes.
    Open,
    /// Data is held back without an error, and arrives once the link is open again.
    Held,
    /// Connections are reset, including new ones.
    Reset,
}

/// A cluster of child processes. Nodes are killed when it is dropped, or when the thread that started them exits.
///
/// Every method that takes a node ID panics if the cluster has no such node.
#[derive(Debug)]
pub struct EmbeddedCluster {
    program: PathBuf,
    nodes: Vec<NodeProcess>,
    network: Network,
    /// Runs the proxies between the nodes.
    runtime: Runtime,
    /// Reserves the ports of nodes that are down.
    _ports: FreePorts,
}

impl EmbeddedCluster {
    /// Allocates ports and writes each node's `server.properties` under `data`. Broker IDs start at 1, followed by the
    /// dedicated controllers; if there are none, each broker is also a controller. [`Self::set_link`] needs the proxies.
    ///
    /// # Errors
    /// Fails if there are no free ports or a file cannot be written.
    pub fn prepare(
        program: &Path,
        brokers: u32,
        controllers: u32,
        data: &Path,
        has_proxies: bool,
    ) -> io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let network = Network::default();
        let mut ports = LocalPorts(FreePorts::default(), has_proxies.then_some(&network));
        let specs = {
            let _entered = runtime.enter();
            plan::plan_nodes(ClusterSize { brokers, controllers }, None, data, &mut ports)?
        };
        for spec in &specs {
            let text = plan::render_properties(spec, &specs, &[]).map_err(io::Error::other)?;
            std::fs::create_dir_all(&spec.dir)?;
            std::fs::write(spec.properties_file(), text)?;
        }
        let nodes = specs.into_iter().map(NodeProcess::new).collect();
        let LocalPorts(ports, _) = ports;
        Ok(Self { program: program.to_owned(), nodes, network, runtime, _ports: ports })
    }

    /// Path of a node's `server.properties`.
    pub fn properties_file(&self, node: NodeId) -> PathBuf {
        self.node(node).spec.properties_file()
    }

    /// Path of the file that collects a node's output across restarts.
    pub fn log_file(&self, node: NodeId) -> PathBuf {
        self.node(node).spec.log_file()
    }

    /// Loopback port of a node's client listener; `None` for a dedicated controller.
    pub fn client_port(&self, node: NodeId) -> Option<u16> {
        self.node(node).spec.client_port
    }

    /// Process ID of a node that has been started and not yet reaped.
    pub fn pid(&self, node: NodeId) -> Option<u32> {
        self.node(node).pid()
    }

    /// Whether a node's readiness check succeeds. Must not be called from asynchronous code.
    pub fn is_ready(&self, node: NodeId) -> bool {
        self.runtime.block_on(self.node(node).is_ready())
    }

    /// Starts a node without waiting for it.
    ///
    /// # Errors
    /// Fails if the node is already running or the binary cannot be executed.
    pub fn start(&mut self, node: NodeId) -> io::Result<()> {
        let network = self.network.clone();
        let program = self.program.clone();
        network.start_node(node, || self.node_mut(node).start_program(&program))
    }

    /// Sends SIGKILL to a node and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn kill(&mut self, node: NodeId) -> io::Result<()> {
        self.node_mut(node).kill()
    }

    /// Sends a signal to a node.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn signal(&self, node: NodeId, notice: ProcessSignal) -> io::Result<()> {
        send_signal(self.pid(node).ok_or_else(|| io::Error::other("not running"))?, notice)
    }

    /// Reaps a node and returns its exit status; `None` if it is still running or has already been reaped.
    pub fn take_exit_status(&mut self, node: NodeId) -> Option<ExitStatus> {
        self.node_mut(node).take_exit_status()
    }

    /// Adds a delay to each of a node's fsyncs. The setting persists across restarts.
    ///
    /// # Errors
    /// Fails if the node has just exited.
    pub fn set_sync_delay(&mut self, node: NodeId, delay: Duration) -> io::Result<()> {
        self.node_mut(node).set_sync_delay(delay)
    }

    /// Sets the state of the link from node `from` to node `to`. Clients are not affected.
    pub fn set_link(&self, from: NodeId, to: NodeId, state: LinkState) {
        let state = match state {
            LinkState::Open => RouteState::Open,
            LinkState::Held => RouteState::Held,
            LinkState::Reset => RouteState::Broken,
        };
        self.network.change_routes(&[(from, to)], |route| route.state = state);
    }

    fn node(&self, id: NodeId) -> &NodeProcess {
        self.nodes
            .iter()
            .find(|node| node.spec.id == id)
            .expect("node ID must belong to this cluster")
    }

    fn node_mut(&mut self, id: NodeId) -> &mut NodeProcess {
        self.nodes
            .iter_mut()
            .find(|node| node.spec.id == id)
            .expect("node ID must belong to this cluster")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_the_given_binary_and_reports_its_exit_status_once() {
        let data = std::env::temp_dir().join(format!("ottla-embedded-{}", std::process::id()));
        let mut cluster = EmbeddedCluster::prepare(Path::new("false"), 1, 1, &data, true).unwrap();
        let (broker, controller) = (NodeId(1), NodeId(2));
        assert!(cluster.client_port(broker).is_some() && cluster.client_port(controller).is_none());
        assert!(cluster.properties_file(controller).is_file());
        cluster.start(broker).unwrap();
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        let status = std::iter::repeat_with(|| cluster.take_exit_status(broker))
            .take_while(|_| std::time::Instant::now() < deadline)
            .find_map(|status| status);
        assert_eq!(status.and_then(|status| status.code()), Some(1));
        assert!(cluster.take_exit_status(broker).is_none() && cluster.pid(broker).is_none());
        std::fs::remove_dir_all(data).unwrap();
    }
}
