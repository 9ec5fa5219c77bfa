//! A stalled or crashed Ottla controller in a mixed quorum. Kafka must not gain a majority with a controller whose latest
//! records are only in Ottla's write-ahead log.

use anyhow::{Context, Result, ensure};
use ottla_conformance::{RawClient, ensure_java};
use ottla_protocol::{ApiKey, DescribeClusterRequest, DescribeClusterResponse};
use ottla_testkit::{
    DiskCall, HungDisk, Node, NodeKind, NodeOptions, NodeSet, Role, run_ottla_at, wait_for,
    wait_until,
};
use serde_json::Value;

use super::nodes::TIMEOUT;

/// Waits until a leader has committed a record at `offset` or later, and returns its high watermark.
fn wait_for_commit(node: &Node, offset: u64) -> Result<u64> {
    let high_watermark = || {
        let arguments = ["quorum", "describe", "--json", "--timeout", "2"];
        let text = run_ottla_at(node.controller_address(), &arguments, "").ok()?;
        serde_json::from_str::<Value>(&text).ok()?["high_watermark"]
            .as_u64()
            .filter(|it| offset < *it)
    };
    wait_for("a commit", TIMEOUT, high_watermark).with_context(|| node.output_tail())
}

#[test]
fn kafka_refuses_a_crashed_voter_until_ottla_has_shut_down_cleanly() -> Result<()> {
    ensure_java!();
    let mut nodes = NodeSet::builder(3, Role::Controller, &NodeOptions::default()).format()?;
    let [first, second, third] = nodes.as_mut_slice() else { unreachable!() };
    first.start_as(NodeKind::Kafka)?;
    second.start_as(NodeKind::Kafka)?;
    third.start_as(NodeKind::Ottla)?;
    let committed = wait_for_commit(first, 0)?;
    check_stalled_standby_names_no_controller(third)?;
    second.stop()?;
    second.start_as(NodeKind::Ottla)?;
    let committed = wait_for_commit(second, committed)?;
    first.kill9()?;
    let committed = wait_for_commit(second, committed)?;
    second.kill9()?;
    let error = second.start_as(NodeKind::Kafka).err().context("Kafka has started")?;
    ensure!(format!("{error:#}").contains("ottla-must-run-first"), "{error:#}");
    // This process never sees the voter that runs Kafka, and must export all the same.
    second.start_as(NodeKind::Ottla)?;
    let committed = wait_for_commit(second, committed)?;
    second.stop()?;
    third.kill9()?;
    second.start_as(NodeKind::Kafka)?;
    ensure!(committed <= metadata_log_end(second)?, "the metadata log ends before {committed}");
    first.start_as(NodeKind::Kafka)?;
    wait_for_commit(second, committed).map(drop)
}

#[test]
fn controller_exits_once_if_kafka_has_lost_committed_records() -> Result<()> {
    ensure_java!();
    let mut nodes = NodeSet::builder(3, Role::Controller, &NodeOptions::default()).start()?;
    let segment =
        |node: &Node| node.data_dir().join("__cluster_metadata-0/00000000000000000000.log");
    let size = |node: &Node| segment(node).metadata().map_or(0, |it| it.len());
    wait_until("a commit", TIMEOUT, || nodes.iter().all(|node| 0 < size(node)))?;
    let kept = size(&nodes[0]).max(size(&nodes[1]));
    wait_until("another commit", TIMEOUT, || nodes.iter().all(|node| kept < size(node)))?;
    let (majority, [third]) = nodes.split_at_mut(2) else { unreachable!() };
    // A follower's metadata log lacks the last commits, if they were only in its write-ahead log.
    for node in &mut *majority {
        node.kill9()?;
        std::fs::File::options().write(true).open(segment(node))?.set_len(kept)?;
    }
    // Kafka would fetch the missing records from a leader.
    third.kill9()?;
    third.start_as(NodeKind::Ottla)?;
    for node in majority {
        node.start_as(NodeKind::Kafka)?;
    }
    wait_until("the controller to exit", TIMEOUT, || {
        third.process().is_ok_and(|it| it.exit_status().is_some())
    })
    .with_context(|| third.output_tail())?;
    ensure!(third.output_tail().contains("is lost, because Kafka"), "{}", third.output_tail());
    third.kill9()?;
    third.start_as(NodeKind::Ottla)?;
    wait_for_standby(third, "the standby to catch up", true)
}

/// `ottla migrate` would otherwise stop a Kafka voter that the standby cannot replace.
fn check_stalled_standby_names_no_controller(standby: &Node) -> Result<()> {
    wait_for_standby(standby, "the standby to catch up", true)?;
    let hang = HungDisk::start(standby.pid()?, &standby.data_dir(), &DiskCall::ALL)?;
    wait_for_standby(standby, "the standby to report its stall", false)?;
    hang.end()?;
    wait_for_standby(standby, "the standby to recover", true)
}

fn wait_for_standby(standby: &Node, what: &str, is_caught_up: bool) -> Result<()> {
    let names_controller = || -> Result<bool> {
        let request = DescribeClusterRequest { endpoint_type: 2, ..Default::default() };
        let response: DescribeClusterResponse = RawClient::connect(standby.controller_address())?
            .call(ApiKey::DescribeCluster, 1, &request)?;
        Ok(0 <= response.controller_id)
    };
    wait_until(what, TIMEOUT, || names_controller().ok() == Some(is_caught_up))
}

fn metadata_log_end(node: &Node) -> Result<u64> {
    let directory = node.data_dir().display().to_string();
    let text = run_ottla_at(node.bootstrap(), &["migrate", "rehearse", "--json", &directory], "")?;
    serde_json::from_str::<Value>(&text)?["metadata_end_offset"].as_u64().context(text)
}
