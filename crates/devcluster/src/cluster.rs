//! A running dev cluster: its nodes and the network between them. One task on the main thread owns the cluster, starts
//! and stops its nodes, and executes control commands.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use ottla_cli::{DevArgs, DevFormat, Exit, Failure, Table};
use ottla_sys::ProcessSignal;
use ottla_types::NodeId;
use serde_json::{Value, json};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::control_command::{ControlCommand, NodeAction};
use crate::network::{Network, Route};
use crate::plan::{self, ClusterSize, PortAllocator};
use crate::ports::FreePorts;
use crate::process::NodeProcess;
use crate::{failure, registry};

/// Interval between readiness checks during startup.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for all nodes to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(40);

pub(crate) struct Cluster {
    id: String,
    nodes: Vec<NodeProcess>,
    network: Network,
    /// SIGCHLD, which signals that a child process may have exited.
    child_exits: Signal,
    /// Keeps the port blocks reserved, so that another cluster cannot take the ports of a stopped node.
    _ports: FreePorts,
}

/// Allocates free ports, and opens the proxy ports used for network fault injection.
pub(crate) struct LocalPorts<'a>(pub(crate) FreePorts, pub(crate) Option<&'a Network>);

impl PortAllocator for LocalPorts<'_> {
    fn allocate_port(&mut self) -> io::Result<u16> {
        self.0.take()
    }

    fn open_proxy(&mut self, node: NodeId, target: u16) -> io::Result<u16> {
        self.1.map_or(Ok(target), |network| network.open_proxy(node, target))
    }
}

impl Cluster {
    /// Plans the nodes, writes their properties files, and formats their directories with `format`.
    pub(crate) fn prepare(
        args: &DevArgs,
        data: &Path,
        format: impl Fn(&Path, Option<&str>) -> Result<String, Failure>,
    ) -> Result<Self, Failure> {
        let child_exits = signal(SignalKind::child())
            .map_err(|error| failure("failed to install the SIGCHLD handler", &error))?;

        let network = Network::default();
        let size = ClusterSize { brokers: args.nodes, controllers: args.controllers };
        let port = (args.port != 0).then_some(args.port);
        let mut ports = LocalPorts(FreePorts::default(), Some(&network));
        let mut specs = plan::plan_nodes(size, port, data, &mut ports)
            .map_err(|error| failure("failed to allocate ports", &error))?;

        let overrides = args.overrides.iter().map(|text| {
            let (key, value) = text.split_once('=').ok_or_else(|| {
                Failure::usage(format!("invalid override {text:?}: expected KEY=VALUE"))
            })?;
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        });
        let overrides = overrides.collect::<Result<Vec<_>, Failure>>()?;

        let LocalPorts(mut ports, _) = ports;
        registry::assign_addresses(&mut specs, &overrides, &mut ports)
            .map_err(|error| failure("failed to allocate ports", &error))?;

        // Formatting the first node yields the cluster ID for the others.
        let mut id: Option<String> = None;
        for spec in &specs {
            let text = plan::render_properties(spec, &specs, &overrides).map_err(Failure::usage)?;
            std::fs::create_dir_all(&spec.dir)
                .and_then(|()| std::fs::write(spec.properties_file(), text))
                .map_err(|error| failure(&spec.dir.display().to_string(), &error))?;
            id = Some(format(&spec.properties_file(), id.as_deref())?);
        }

        let nodes = specs.into_iter().map(NodeProcess::new).collect();
        Ok(Self { id: id.unwrap_or_default(), nodes, network, child_exits, _ports: ports })
    }

    pub(crate) fn start_all(&mut self) -> Result<(), Failure> {
        let mut all = 0..self.nodes.len();
        all.try_for_each(|at| self.start(at))
            .map_err(|error| failure("failed to start a node", &error))
    }

    fn start(&mut self, at: usize) -> io::Result<()> {
        let Some(node) = self.nodes.get_mut(at) else { return Err(io::ErrorKind::NotFound.into()) };
        self.network.start_node(node.spec.id, || node.start())
    }

    /// Waits until all nodes report that they are ready.
    pub(crate) async fn wait_until_ready(&mut self) -> Result<(), Failure> {
        for at in 0..self.nodes.len() {
            loop {
                for node in &mut self.nodes {
                    if let Some(status) = node.take_exit_status() {
                        let id = node.spec.id;
                        let tail = node.log_tail();
                        let text = format!("node {id} exited with {status}:\n{tail}");
                        return Err(Failure::new(Exit::Failed, text));
                    }
                }
                match self.nodes.get(at) {
                    Some(node) if !node.is_ready().await => {
                        tokio::time::sleep(READY_POLL_INTERVAL).await
                    }
                    _ => break,
                }
            }
        }
        Ok(())
    }

    /// Waits until a child process may have exited.
    pub(crate) async fn wait_for_child_exit(&mut self) {
        self.child_exits.recv().await;
    }

    /// Reaps and reports nodes that have exited.
    pub(crate) fn reap(&mut self) {
        for node in &mut self.nodes {
            if let Some(status) = node.take_exit_status() {
                let id = node.spec.id;
                let log = node.spec.log_file();
                ottla_cli::write_stderr(&format!(
                    "node {id} exited with {status}; see {}\n",
                    log.display()
                ));
            }
        }
    }

    /// Executes a control command, or returns why it was rejected.
    pub(crate) fn execute(&mut self, command: ControlCommand) -> Result<(), String> {
        match command {
            ControlCommand::Show => Ok(()),
            ControlCommand::Routes(selector, change) => {
                let nodes: Vec<NodeId> = self.nodes.iter().map(|node| node.spec.id).collect();
                let pairs = selector.pairs(&nodes);
                if pairs.is_empty() {
                    return Err("no matching nodes".to_owned());
                }
                self.network.change_routes(&pairs, |route| change.apply(route));
                Ok(())
            }
            ControlCommand::Node(id, action) => {
                let at = self.nodes.iter().position(|node| node.spec.id == id);
                let at = at.ok_or_else(|| format!("unknown node {id}"))?;
                self.apply_action(at, action).map_err(|error| format!("node {id}: {error}"))
            }
        }
    }

    fn apply_action(&mut self, at: usize, action: NodeAction) -> io::Result<()> {
        let Some(node) = self.nodes.get_mut(at) else { return Err(io::ErrorKind::NotFound.into()) };
        match action {
            NodeAction::Start => self.start(at),
            NodeAction::Kill => node.kill(),
            NodeAction::Stop => node.send_signal(ProcessSignal::Terminate),
            NodeAction::Pause => node.send_signal(ProcessSignal::Pause),
            NodeAction::Continue => node.send_signal(ProcessSignal::Continue),
            NodeAction::Slow(delay) => node.set_sync_delay(delay),
        }
    }

    /// Removes network faults and stops all nodes concurrently, so that each can still reach the others during its
    /// controlled shutdown. On timeout or another message on `stops`, the remaining nodes are killed.
    pub(crate) async fn stop(mut self, mut stops: mpsc::Receiver<()>) -> Exit {
        let faulty: Vec<_> = self.network.faulty_routes().into_keys().collect();
        self.network.change_routes(&faulty, |route| *route = Route::default());

        for node in &mut self.nodes {
            // Ignore errors: signalling fails for a node that is not running, which is already stopped.
            let _ = node
                .send_signal(ProcessSignal::Continue)
                .and_then(|()| node.send_signal(ProcessSignal::Terminate));
        }

        let all_exited = async {
            while self
                .nodes
                .iter_mut()
                .any(|node| node.take_exit_status().is_none() && node.pid().is_some())
            {
                self.child_exits.recv().await;
            }
        };
        tokio::select! {
            () = all_exited => return Exit::Ok,
            () = tokio::time::sleep(SHUTDOWN_TIMEOUT) => {
                ottla_cli::write_stderr("warning: some nodes did not shut down in time; killing them\n");
            }
            Some(()) = stops.recv() => {}
        }
        Exit::Interrupted
    }

    fn bootstrap_servers(&self) -> String {
        let ports = self.nodes.iter().filter_map(|node| node.spec.client_port);
        ports.map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }

    /// The cluster's state as JSON.
    pub(crate) fn describe(&self) -> Value {
        let at = |port: Option<u16>| port.map(|port| format!("127.0.0.1:{port}"));
        let node = |node: &NodeProcess| {
            let spec = &node.spec;
            json!({
                "id": spec.id.0,
                "roles": spec.roles,
                "state": node.state(),
                "sync_delay_ms": u64::try_from(node.sync_delay.as_millis()).unwrap_or(u64::MAX),
                "bootstrap": at(spec.client_port),
                "controller": at(spec.controller.map(|listener| listener.port)),
                "http": at(Some(spec.http_port)),
                "schema_registry": registry::url(spec),
                "pid": node.pid(),
                "folder": spec.dir.display().to_string(),
            })
        };
        let route = |((from, to), route): (&(NodeId, NodeId), &Route)| {
            let state = format!("{:?}", route.state).to_lowercase();
            let delay = u64::try_from(route.delay.as_millis()).unwrap_or(u64::MAX);
            json!({ "from": from.0, "to": to.0, "state": state, "delay_ms": delay })
        };
        json!({
            "bootstrap": self.bootstrap_servers(),
            "cluster_id": self.id,
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
            "network": self.network.faulty_routes().iter().map(route).collect::<Vec<_>>(),
        })
    }

    /// Prints the cluster's addresses; `faults` is the address of the fault injection endpoint.
    pub(crate) fn print_addresses(&self, format: DevFormat, data: &Path, faults: &str) {
        if format == DevFormat::Json {
            let mut line = self.describe();
            if let Value::Object(line) = &mut line {
                line.insert("console".to_owned(), json!(self.console_url()));
                line.insert("schema_registry".to_owned(), json!(self.registry_url()));
                line.insert("faults".to_owned(), json!(faults));
                line.insert("data".to_owned(), json!(data.display().to_string()));
                line.insert("pid".to_owned(), json!(std::process::id()));
            }
            return write_stdout(&format!("{line}\n"));
        }

        let mut table = Table::new(&["node", "roles", "clients", "metrics", "pid"]);
        for node in &self.nodes {
            let port = |port: Option<u16>| {
                port.map_or_else(|| "-".to_owned(), |port| format!("127.0.0.1:{port}"))
            };
            table.row([
                node.spec.id.to_string(),
                node.spec.roles.to_owned(),
                port(node.spec.client_port),
                format!("http://127.0.0.1:{}/metrics", node.spec.http_port),
                node.pid().map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            ]);
        }

        let registry = self.registry_url().map(|url| format!("  schema registry    {url}\n"));
        write_stdout(&format!(
            "Ottla is ready: a cluster of {} nodes.\n{}  bootstrap.servers  {}\n  console            {}\n{}  \
             faults             curl http://{faults}/help\n  data               {}\nPress Ctrl-C to stop.\n",
            self.nodes.len(),
            table.render(true),
            self.bootstrap_servers(),
            self.console_url(),
            registry.unwrap_or_default(),
            data.display()
        ));
    }

    /// Every broker serves the console; this is the first one's.
    fn console_url(&self) -> String {
        let broker = self.nodes.iter().find(|node| node.spec.client_port.is_some());
        format!("http://127.0.0.1:{}/console/", broker.map_or(0, |node| node.spec.http_port))
    }

    /// Every broker serves the schema registry, or none does; this is the first one's.
    fn registry_url(&self) -> Option<String> {
        self.nodes.iter().find_map(|node| registry::url(&node.spec))
    }
}

/// The cluster keeps running if stdout is closed or full.
fn write_stdout(text: &str) {
    if let Err(error) = io::stdout().write_all(text.as_bytes()) {
        ottla_cli::write_stderr(&format!("warning: failed to write to standard output: {error}\n"));
    }
}
