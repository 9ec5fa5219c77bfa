//! The nodes and the network between them. One task on the main thread owns them: it starts and stops nodes, and
//! executes control commands.

use std::io;
use std::path::Path;
use std::time::Duration;

use ottla_cli::{DevArgs, DevFormat, Exit, Failure, Table};
use ottla_sys::Notice;
use ottla_types::NodeId;
use serde_json::{Value, json};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use crate::failed;
use crate::network::{Network, Route};
use crate::order::{Action, Order};
use crate::plan::{self, Ports, Size};
use crate::ports::FreePorts;
use crate::process::Running;

/// Interval between readiness checks during startup.
const PAUSE: Duration = Duration::from_millis(50);

/// Timeout for all nodes to shut down.
const PATIENCE: Duration = Duration::from_secs(40);

/// The nodes, and the network between them.
pub(crate) struct Cluster {
    id: String,
    nodes: Vec<Running>,
    network: Network,
    /// SIGCHLD, which signals that a child process may have exited.
    children: Signal,
    /// Keeps the ports of stopped nodes reserved against other clusters.
    _ports: FreePorts,
}

/// Allocates free ports, and opens the proxy ports used for network fault injection.
pub(crate) struct LocalPorts<'a>(pub(crate) FreePorts, pub(crate) &'a Network);

impl Ports for LocalPorts<'_> {
    fn free(&mut self) -> io::Result<u16> {
        self.0.take()
    }

    fn proxy(&mut self, node: NodeId, own: u16) -> io::Result<u16> {
        self.1.open_proxy(node, own)
    }
}

impl Cluster {
    /// Plans the nodes, writes their properties files, and formats their directories with `format`.
    pub(crate) fn prepare(
        args: &DevArgs,
        data: &Path,
        format: impl Fn(&Path, Option<&str>) -> Result<String, Failure>,
    ) -> Result<Self, Failure> {
        let children = signal(SignalKind::child())
            .map_err(|error| failed("failed to install the SIGCHLD handler", &error))?;
        let network = Network::default();
        let size = Size { brokers: args.nodes, controllers: args.controllers };
        let port = (args.port != 0).then_some(args.port);
        let mut ports = LocalPorts(FreePorts::default(), &network);
        let members = plan::lay_out(size, port, data, &mut ports)
            .map_err(|error| failed("failed to allocate ports", &error))?;
        let overrides = args.overrides.iter().map(|text| {
            let (key, value) = text.split_once('=').ok_or_else(|| {
                Failure::usage(format!("invalid override {text:?}: expected KEY=VALUE"))
            })?;
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        });
        let overrides = overrides.collect::<Result<Vec<_>, Failure>>()?;
        let mut id: Option<String> = None;
        for member in &members {
            let text = plan::properties(member, &members, &overrides).map_err(Failure::usage)?;
            std::fs::create_dir_all(&member.folder)
                .and_then(|()| std::fs::write(member.properties_file(), text))
                .map_err(|error| failed(&member.folder.display().to_string(), &error))?;
            id = Some(format(&member.properties_file(), id.as_deref())?);
        }
        let nodes = members.into_iter().map(Running::new).collect();
        let LocalPorts(ports, _) = ports;
        Ok(Self { id: id.unwrap_or_default(), nodes, network, children, _ports: ports })
    }

    /// Starts all nodes.
    pub(crate) fn start_all(&mut self) -> Result<(), Failure> {
        let mut all = 0..self.nodes.len();
        all.try_for_each(|at| self.start(at))
            .map_err(|error| failed("failed to start a node", &error))
    }

    fn start(&mut self, at: usize) -> io::Result<()> {
        let Some(node) = self.nodes.get_mut(at) else { return Err(io::ErrorKind::NotFound.into()) };
        self.network.start_node(node.member.id, || node.start())
    }

    /// Waits until all nodes report that they are ready.
    pub(crate) async fn ready(&mut self) -> Result<(), Failure> {
        for at in 0..self.nodes.len() {
            loop {
                for node in &mut self.nodes {
                    if let Some(status) = node.ended() {
                        let (id, tail) = (node.member.id, node.tail());
                        let text = format!("node {id} exited with {status}:\n{tail}");
                        return Err(Failure::new(Exit::Failed, text));
                    }
                }
                match self.nodes.get(at) {
                    Some(node) if !node.is_ready().await => tokio::time::sleep(PAUSE).await,
                    _ => break,
                }
            }
        }
        Ok(())
    }

    /// Waits until a child process may have exited.
    pub(crate) async fn child_ended(&mut self) {
        self.children.recv().await;
    }

    /// Reaps and reports nodes that have exited.
    pub(crate) fn reap(&mut self) {
        for node in &mut self.nodes {
            if let Some(status) = node.ended() {
                let (id, log) = (node.member.id, node.member.log_file());
                eprintln!("node {id} exited with {status}; see {}", log.display());
            }
        }
    }

    /// Executes a control command, or returns why it was rejected.
    pub(crate) fn carry_out(&mut self, order: Order) -> Result<(), String> {
        match order {
            Order::Show => Ok(()),
            Order::Routes(between, change) => {
                let nodes: Vec<NodeId> = self.nodes.iter().map(|node| node.member.id).collect();
                let pairs = between.pairs(&nodes);
                if pairs.is_empty() {
                    return Err("no matching nodes".to_owned());
                }
                self.network.change(&pairs, |route| change.apply(route));
                Ok(())
            }
            Order::Node(id, action) => {
                let at = self.nodes.iter().position(|node| node.member.id == id);
                let at = at.ok_or_else(|| format!("unknown node {id}"))?;
                self.act_on(at, action).map_err(|error| format!("node {id}: {error}"))
            }
        }
    }

    fn act_on(&mut self, at: usize, action: Action) -> io::Result<()> {
        let Some(node) = self.nodes.get_mut(at) else { return Err(io::ErrorKind::NotFound.into()) };
        match action {
            Action::Start => self.start(at),
            Action::Kill => node.kill(),
            Action::Stop => node.notify(Notice::Terminate),
            Action::Pause => node.notify(Notice::Pause),
            Action::Continue => node.notify(Notice::Continue),
            Action::Slow(delay) => node.slow(delay),
        }
    }

    /// Stops all nodes concurrently, so that each can still reach the others during its controlled shutdown. Another
    /// message on `stops` cancels the wait.
    pub(crate) async fn stop(mut self, mut stops: mpsc::Receiver<()>) -> Exit {
        let changed: Vec<_> = self.network.changed().into_keys().collect();
        self.network.change(&changed, |route| *route = Route::default());
        for node in &mut self.nodes {
            // Fails for nodes that are not running, which need no signal.
            let _ = node.notify(Notice::Continue).and_then(|()| node.notify(Notice::Terminate));
        }
        let all = async {
            while self.nodes.iter_mut().any(|node| node.ended().is_none() && node.pid().is_some()) {
                self.children.recv().await;
            }
        };
        tokio::select! {
            () = all => return Exit::Ok,
            () = tokio::time::sleep(PATIENCE) => {
                eprintln!("warning: some nodes did not shut down in time; killing them");
            }
            Some(()) = stops.recv() => {}
        }
        Exit::Interrupted
    }

    fn bootstrap(&self) -> String {
        let ports = self.nodes.iter().filter_map(|node| node.member.clients);
        ports.map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
    }

    /// The cluster's state as JSON.
    pub(crate) fn describe(&self) -> Value {
        let at = |port: Option<u16>| port.map(|port| format!("127.0.0.1:{port}"));
        let node = |node: &Running| {
            let member = &node.member;
            json!({
                "id": member.id.0,
                "roles": member.roles,
                "state": node.state(),
                "sync_delay_ms": u64::try_from(node.sync_delay.as_millis()).unwrap_or(u64::MAX),
                "bootstrap": at(member.clients),
                "controller": at(member.controller.map(|listener| listener.own)),
                "http": at(Some(member.http)),
                "pid": node.pid(),
                "folder": member.folder.display().to_string(),
            })
        };
        let route = |((from, to), route): (&(NodeId, NodeId), &Route)| {
            let state = format!("{:?}", route.state).to_lowercase();
            let delay = u64::try_from(route.delay.as_millis()).unwrap_or(u64::MAX);
            json!({ "from": from.0, "to": to.0, "state": state, "delay_ms": delay })
        };
        json!({
            "bootstrap": self.bootstrap(),
            "cluster_id": self.id,
            "nodes": self.nodes.iter().map(node).collect::<Vec<_>>(),
            "network": self.network.changed().iter().map(route).collect::<Vec<_>>(),
        })
    }

    /// Prints the cluster's addresses; `faults` is the address of the fault injection endpoint.
    pub(crate) fn announce(&self, format: DevFormat, data: &Path, faults: &str) {
        if format == DevFormat::Json {
            let mut line = self.describe();
            if let Value::Object(line) = &mut line {
                line.insert("faults".to_owned(), json!(faults));
                line.insert("data".to_owned(), json!(data.display().to_string()));
                line.insert("pid".to_owned(), json!(std::process::id()));
            }
            println!("{line}");
            return;
        }
        let mut table = Table::new(&["node", "roles", "clients", "metrics", "pid"]);
        for node in &self.nodes {
            let port = |port: Option<u16>| {
                port.map_or_else(|| "-".to_owned(), |port| format!("127.0.0.1:{port}"))
            };
            table.row([
                node.member.id.to_string(),
                node.member.roles.to_owned(),
                port(node.member.clients),
                format!("http://127.0.0.1:{}/metrics", node.member.http),
                node.pid().map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            ]);
        }
        println!("Ottla is ready: a cluster of {} nodes.", self.nodes.len());
        print!("{}", table.render(true));
        println!("  bootstrap.servers  {}", self.bootstrap());
        println!("  faults             curl http://{faults}/help");
        println!("  data               {}", data.display());
        println!("Press Ctrl-C to stop.");
    }
}
