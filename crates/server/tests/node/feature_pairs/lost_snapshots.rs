//! A tiered replica that has lost both records of where its transactions began: its snapshots and its indexes.

use anyhow::{Result, ensure};
use ottla_testkit::{Node, TempDir, matching_files, wait_until};

use super::isolation::begin_transaction;
use super::tiering::tiering_options;
use super::{TIMEOUT, start_cluster, wait_for_state};
use crate::support::{create_assigned_topic, run_ottla, running_node};

/// Each batch gets its own segment, and the last two stay local.
const TOPIC_CONFIG: &str =
    "remote.storage.enable=true segment.ms=1 local.retention.bytes=100 retention.ms=-1";
const CONSUME_COMMITTED: &str = "consume t --from-beginning --exit-at-end --read-committed";
const REJECTION: &str = "no producer snapshot precedes it";

/// Writes the aborted record `a`, its marker, and the record `b`.
fn write_aborted_record(node: &Node) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let mut producer = runtime.block_on(begin_transaction(node, "t"))?;
    runtime.block_on(producer.abort())?;

    let has_marker =
        || matching_files(&node.data_dir().join("t-0"), ".log").is_ok_and(|it| it.len() == 2);
    wait_until("the marker's segment", TIMEOUT, has_marker)?;

    node.ottla("produce t", "b\n").map(drop)
}

/// Stops the node once the aborted record is only in the store, and deletes the partition's snapshots and indexes.
fn lose_transaction_starts(node: &mut Node) -> Result<()> {
    let dir = node.data_dir().join("t-0");
    wait_until("local retention", TIMEOUT, || !dir.join("00000000000000000000.log").exists())?;
    node.stop()?;

    for file in [matching_files(&dir, ".snapshot")?, matching_files(&dir, "index")?].concat() {
        std::fs::remove_file(file)?;
    }
    Ok(())
}

#[test]
fn replica_is_replicated_again_and_keeps_the_remote_aborts() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(2, &tiering_options(&store, ""))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__transaction_state", "11", "")?;
    create_assigned_topic(leader.bootstrap(), "__remote_log_metadata", "11:12", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11:12", TOPIC_CONFIG)?;
    write_aborted_record(leader)?;

    lose_transaction_starts(follower)?;
    follower.restart()?;
    follower.wait_for_log(REJECTION, 1)?;
    wait_for_state(follower, "Isr: 11,12")?;

    leader.stop()?;
    wait_for_state(follower, "Leader: 12")?;
    ensure!(follower.ottla(CONSUME_COMMITTED, "")? == "b\n");
    ensure!(follower.consume("t")? == "a\nb\n");
    Ok(())
}

#[test]
fn only_replica_stays_offline_until_the_risk_is_accepted() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "__transaction_state", "1", "")?;
    create_assigned_topic(node.bootstrap(), "t", "1", TOPIC_CONFIG)?;
    write_aborted_record(&node)?;

    lose_transaction_starts(&mut node)?;
    node.restart()?;
    node.wait_for_log(REJECTION, 1)?;
    node.stop()?;

    let dir = node.data_dir().join("t-0").display().to_string();
    let rejected = run_ottla(&["log", "repair", &dir])?;
    ensure!(rejected.code != Some(0) && rejected.stderr.contains(REJECTION), "{rejected:?}");

    let accepted = run_ottla(&["log", "repair", &dir, "--accept-damage"])?;
    ensure!(accepted.code == Some(0) && accepted.stderr.contains("aborted"), "{accepted:?}");

    node.restart()?;
    ensure!(node.consume("t")? == "a\nb\n");
    Ok(())
}
