//! Helpers for tests that edit the configs of a quorum's nodes.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, NodeKind, NodeOptions, Process, wait_until};

use super::{TIMEOUT, dynamic_quorum_options};
use crate::controllers::CLUSTER_ID;
use crate::support::{command, properties_path, run_ok};

pub(super) const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";

/// Prepares one node per role, numbered from 1. Each lists the first `voters` nodes as its bootstrap servers.
pub(super) fn prepare(roles: &[&str], voters: usize) -> Result<Vec<Node>> {
    let options = |(id, roles): (u32, &&str)| -> NodeOptions {
        dynamic_quorum_options()
            .with_property("process.roles", roles)
            .with_property("node.id", &id.to_string())
            .with_property("broker.heartbeat.interval.ms", "200")
    };
    let nodes = (1..).zip(roles).map(options).map(Node::prepare).collect::<Result<Vec<_>>>()?;
    let servers: Vec<_> = nodes[..voters].iter().map(Node::controller_address).collect();
    nodes.iter().try_for_each(|node| set(node, BOOTSTRAP_SERVERS, &servers.join(",")))?;
    Ok(nodes)
}

/// Formats the first `voters` nodes as the initial voters, and the others as brokers.
pub(super) fn format_quorum(nodes: &[Node], voters: usize) -> Result<()> {
    let voter = |(id, node): (u32, &Node)| {
        format!("{id}@{}:BBBBBBBBBBBBBBBBBBBB{id}A", node.controller_address())
    };
    let initial = (1..).zip(&nodes[..voters]).map(voter).collect::<Vec<_>>().join(",");
    nodes[..voters]
        .iter()
        .try_for_each(|node| format(node, &["--initial-controllers", &initial]))?;
    nodes[voters..].iter().try_for_each(|node| node.format(NodeKind::Ottla))
}

pub(super) fn format(node: &Node, flags: &[&str]) -> Result<()> {
    run_ok(
        &[&["storage", "format", "-t", CLUSTER_ID, "-c", &properties_path(node)], flags].concat(),
        "",
    )
    .map(drop)
}

/// Overrides a property for the node's next start.
pub(super) fn set(node: &Node, key: &str, value: &str) -> Result<()> {
    let mut file = std::fs::OpenOptions::new().append(true).open(node.properties_file())?;
    Ok(writeln!(file, "{key}={value}")?)
}

/// Starts a node without waiting for it, with its output in a new file `log`.
pub(super) fn launch(node: &Node, log: &str) -> Result<Process> {
    Process::start(&mut command(&["server", &properties_path(node)]), &node.dir().join(log))
}

pub(super) fn wait_for_output(process: &Process, text: &str) -> Result<()> {
    wait_until(text, TIMEOUT, || process.output().contains(text))
        .with_context(|| process.output_tail())
}

/// Runs a command, given as one line, against a node.
pub(super) fn run_on(node: &Node, line: &str, stdin: &str) -> Result<String> {
    let arguments: Vec<_> = ["-b", node.bootstrap()].into_iter().chain(line.split(' ')).collect();
    run_ok(&arguments, stdin).with_context(|| node.output_tail())
}
