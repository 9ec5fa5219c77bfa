//! Helpers for tests that edit the configs of a quorum's nodes.

use std::io::Write as _;

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, NodeOptions, NodeSetBuilder, Role};

use crate::support::node_set;

pub(super) const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";

/// Describes a dynamic quorum of `voters` nodes with this role, followed by broker-only nodes.
pub(super) fn cluster(voters: u32, role: Role, brokers: u32) -> NodeSetBuilder {
    let options = NodeOptions::default().with_property("broker.heartbeat.interval.ms", "200");
    node_set(voters, role, &options).nodes(brokers, Role::Broker, &options).dynamic_quorum()
}

/// Overrides a property for the node's next start.
pub(super) fn set(node: &Node, key: &str, value: &str) -> Result<()> {
    let mut file = std::fs::OpenOptions::new().append(true).open(node.properties_file())?;
    Ok(writeln!(file, "{key}={value}")?)
}

/// As [`Node::ottla`], with the end of the node's log in the error.
pub(super) fn run_on(node: &Node, line: &str, stdin: &str) -> Result<String> {
    node.ottla(line, stdin).with_context(|| node.output_tail())
}
