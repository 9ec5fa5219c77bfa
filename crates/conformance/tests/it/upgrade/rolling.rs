//! Rolling upgrades under load. By default, each test rolls its cluster once, to the current binary.
//! `cargo xtask upgrade` sets the starting program and the number of upgrade and downgrade rounds, and checks
//! [`MAX_GAP_MS`].
#![allow(clippy::print_stderr, reason = "a long run reports its progress")]

use anyhow::{Context, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_testkit::NodeKind;

use super::nodes::{CURRENT, NodeProgram, UpgradeCluster, options};
use super::workload::Workload;

const MAX_GAP_MS: u64 = 3_000;

fn previous_program(kind: NodeKind) -> NodeProgram {
    NodeProgram(kind, std::env::var_os("OTTLA_UPGRADE_FROM").map(Into::into))
}

#[test]
fn ottla_combined_nodes_roll_under_load() -> Result<()> {
    ensure_java!();
    check_roll_under_load(
        UpgradeCluster::prepare(0, &options())?,
        &previous_program(NodeKind::Ottla),
    )
}

#[test]
fn ottla_brokers_and_controllers_roll_under_load() -> Result<()> {
    ensure_java!();
    check_roll_under_load(
        UpgradeCluster::prepare(3, &options())?,
        &previous_program(NodeKind::Ottla),
    )
}

/// Kafka's controller is not rolled; `ottla migrate` does that.
#[test]
fn kafka_brokers_roll_to_ottla_under_load() -> Result<()> {
    ensure_java!();
    check_roll_under_load(
        UpgradeCluster::prepare(1, &options())?,
        &previous_program(NodeKind::Kafka),
    )
}

fn check_roll_under_load(mut nodes: UpgradeCluster, previous: &NodeProgram) -> Result<()> {
    let rounds: Option<usize> =
        std::env::var("OTTLA_UPGRADE_ROUNDS").ok().map(|text| text.parse()).transpose()?;
    let rolls = rounds.map_or(1, |rounds| 2 * rounds);
    let is_from_kafka = previous.0 == NodeKind::Kafka;
    nodes.start(previous)?;
    let mut workload = Workload::start(&nodes, 200)?;
    for (roll, to) in (1..=rolls).zip([&CURRENT, previous].into_iter().cycle()) {
        if is_from_kafka {
            nodes.mark_node_rolled(1)?;
        }
        let order = nodes.roll(to, if is_from_kafka { &["--allow-downtime"] } else { &[] })?;
        assert_eq!(order.len(), nodes.all.len() - usize::from(is_from_kafka));
        workload.wait_for_progress(&nodes).with_context(|| nodes.all.log_tails())?;
        let status = nodes.ottla_json("cluster upgrade status")?;
        let software = &status["nodes"][nodes.all.len() - 1]["software"];
        assert_eq!(software == "Apache Kafka", to.0 == NodeKind::Kafka, "{status}");
        eprintln!(
            "roll {roll} of {rolls} to {software}, nodes {order:?}: longest gap {} ms",
            workload.state()?["longest_gap_ms"]
        );
    }
    let state = workload.finish(&nodes)?;
    eprintln!("{state}");
    // No transaction may abort, unless the roll started from an earlier Kafka release: before 4.3 (KIP-1251), Kafka
    // rejects offset commits from a member whose epoch it has just bumped.
    ensure!(state["others"]["aborted"] == 0 || is_from_kafka && previous.1.is_some(), "{state}");
    let gap = state["longest_gap_ms"].as_u64().context("gap")?;
    ensure!(
        rounds.is_none() || is_from_kafka || gap <= MAX_GAP_MS,
        "a partition accepted no writes for {gap} ms"
    );
    Ok(())
}
