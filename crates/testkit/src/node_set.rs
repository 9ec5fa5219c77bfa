//! Several [`Node`]s of one cluster, each with its own config and program. For network faults, use [`crate::Cluster`].

use std::ops::{Deref, DerefMut, Range};
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::cluster::run_ottla_at;
use crate::node::{BOOTSTRAP_SERVERS, Node, NodeKind, NodeOptions, VOTERS};

/// A node's `process.roles`.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    /// Only a broker.
    Broker,
    /// A dedicated controller.
    Controller,
    /// Both a broker and a controller.
    Combined,
}

/// Describes a cluster. By default, it runs Ottla and its controllers form a static quorum.
#[derive(Debug, Default)]
#[must_use]
pub struct NodeSetBuilder {
    nodes: Vec<NodeOptions>,
    is_dynamic: bool,
    program: Option<(NodeKind, Option<PathBuf>)>,
}

impl NodeSetBuilder {
    /// Adds `count` nodes. Ids start at 1, in the order in which nodes are added.
    pub fn nodes(mut self, count: u32, role: Role, options: &NodeOptions) -> Self {
        let roles = match role {
            Role::Broker => "broker",
            Role::Controller => "controller",
            Role::Combined => "broker,controller",
        };

        for _ in 0..count {
            let id = (self.nodes.len() + 1).to_string();
            let identity = [("process.roles", roles), ("node.id", &id), (VOTERS, "")];
            self.nodes.push(options.clone().with_properties(&identity));
        }
        self
    }

    /// Lists the controllers as bootstrap servers instead of static voters.
    pub fn dynamic_quorum(self) -> Self {
        Self { is_dynamic: true, ..self }
    }

    /// Selects the program that formats and runs the nodes; `path` is as for [`Node::use_program`].
    pub fn program(self, kind: NodeKind, path: Option<PathBuf>) -> Self {
        Self { program: Some((kind, path)), ..self }
    }

    /// Writes the configs; nothing is formatted or started.
    pub fn prepare(self) -> Result<NodeSet> {
        let mut nodes = self.nodes.into_iter().map(Node::prepare).collect::<Result<NodeSet>>()?;
        let (key, value) = if self.is_dynamic {
            (BOOTSTRAP_SERVERS, nodes.controller_addresses())
        } else {
            (VOTERS, nodes.voters())
        };

        for node in nodes.iter_mut() {
            node.properties.remove(BOOTSTRAP_SERVERS);
            node.set_property(key, &value)?;
            if let Some((kind, path)) = &self.program {
                node.kind = *kind;
                node.use_program(path.clone());
            }
        }
        Ok(nodes)
    }

    /// Prepares and formats the nodes.
    pub fn format(self) -> Result<NodeSet> {
        let nodes = self.prepare()?;
        nodes.format_all()?;
        Ok(nodes)
    }

    /// Prepares, formats and starts the nodes.
    pub fn start(self) -> Result<NodeSet> {
        let mut nodes = self.format()?;
        nodes.start_all()?;
        Ok(nodes)
    }
}

/// A list of nodes, with operations on all of them.
#[derive(Debug, Default)]
pub struct NodeSet(Vec<Node>);

impl NodeSet {
    /// Describes a cluster, beginning with these nodes.
    pub fn builder(count: u32, role: Role, options: &NodeOptions) -> NodeSetBuilder {
        NodeSetBuilder::default().nodes(count, role, options)
    }

    /// Formats the nodes. In a dynamic quorum, all controllers are initial voters.
    pub fn format_all(&self) -> Result<()> {
        for node in self.iter() {
            if node.has_role("controller") && node.property(VOTERS).is_empty() {
                node.format_with(&["--initial-controllers", &self.initial_controllers()])?;
            } else {
                node.format_with(&[])?;
            }
        }
        Ok(())
    }

    /// Starts the nodes concurrently, because none responds until a majority of the quorum is running.
    pub fn start_all(&mut self) -> Result<()> {
        self.start_range(0..self.len())
    }

    /// Like [`Self::start_all`], for the nodes at these indexes.
    pub fn start_range(&mut self, indexes: Range<usize>) -> Result<()> {
        run_concurrently(&mut self[indexes], Node::restart)
    }

    /// Stops the nodes one after the other.
    pub fn stop_all(&mut self) -> Result<()> {
        self.iter_mut().try_for_each(|node| node.stop().map(drop))
    }

    /// Runs `action` on each node in a thread of its own.
    pub fn for_each_concurrently<T>(
        &mut self,
        action: impl Fn(&mut Node) -> Result<T> + Sync,
    ) -> Result<()> {
        run_concurrently(self, action)
    }

    /// Like [`Node::ottla`], with all brokers as bootstrap servers.
    pub fn ottla(&self, line: &str, stdin: &str) -> Result<String> {
        run_ottla_at(&self.bootstrap_servers(), &Vec::from_iter(line.split(' ')), stdin)
    }

    /// The end of each running node's output, for assertion messages.
    pub fn log_tails(&self) -> String {
        self.iter().map(Node::output_tail).collect()
    }

    /// The addresses of all brokers.
    pub fn bootstrap_servers(&self) -> String {
        self.list("broker", |node| node.bootstrap().to_owned())
    }

    /// The value for `controller.quorum.bootstrap.servers`.
    pub fn controller_addresses(&self) -> String {
        self.list("controller", |node| node.controller_address().to_owned())
    }

    /// The value for `controller.quorum.voters`.
    pub fn voters(&self) -> String {
        self.list("controller", voter)
    }

    /// The value for `--initial-controllers`.
    pub fn initial_controllers(&self) -> String {
        self.list("controller", |node| format!("{}:{}", voter(node), node.initial_directory_id()))
    }

    fn list(&self, role: &str, item: impl Fn(&Node) -> String) -> String {
        Vec::from_iter(self.iter().filter(|node| node.has_role(role)).map(item)).join(",")
    }
}

impl FromIterator<Node> for NodeSet {
    fn from_iter<I: IntoIterator<Item = Node>>(nodes: I) -> Self {
        Self(Vec::from_iter(nodes))
    }
}

impl Deref for NodeSet {
    type Target = Vec<Node>;

    fn deref(&self) -> &Vec<Node> {
        &self.0
    }
}

impl DerefMut for NodeSet {
    fn deref_mut(&mut self) -> &mut Vec<Node> {
        &mut self.0
    }
}

fn voter(node: &Node) -> String {
    format!("{}@{}", node.property("node.id"), node.controller_address())
}

fn run_concurrently<T>(
    nodes: &mut [Node],
    action: impl Fn(&mut Node) -> Result<T> + Sync,
) -> Result<()> {
    std::thread::scope(|scope| {
        let threads =
            Vec::from_iter(nodes.iter_mut().map(|node| scope.spawn(|| action(node).map(drop))));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().ok().context("a thread panicked")?)
    })
}
