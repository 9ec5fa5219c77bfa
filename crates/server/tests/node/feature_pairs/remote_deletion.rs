//! When a segment of a tiered topic may be deleted, locally or in the store.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ottla_log::storage::if_exists;
use ottla_sim_os::Control;
use ottla_testkit::{Signal, TempDir, wait_until};

use super::tiering::{TIERED, find_objects, tiering_options, wait_until_remote, write_remote};
use super::{TIMEOUT, options, start_cluster};
use crate::support::{
    check_failure, create_assigned_topic, formatted_node, properties_path, run_ottla, running_node,
};

const LOG_STARTS_FILE: &str = "log-start-offset-checkpoint";

/// No broker is fenced or leaves the ISR for a week.
const NO_TIMEOUTS: &str = "broker.session.timeout.ms=604800000 replica.lag.time.max.ms=604800000";

#[test]
fn segment_in_a_gap_between_copies_is_copied_again() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n", "c\n"] {
        node.ottla("produce t", value)?;
    }
    node.wait_for_log("copied a segment", 2)?;

    // Removes the start and the end of the first copy. A broker would reject DeleteRecords.
    node.stop()?;
    std::fs::write(node.data_dir().join(LOG_STARTS_FILE), "0\n1\n__remote_log_metadata 0 2\n")?;
    node.restart()?;

    node.ottla("config alter topic t -s local.retention.ms=1", "")?;
    wait_until_remote(&node, "t")?;
    ensure!(node.consume("t")? == "a\nb\nc\n");
    Ok(())
}

#[test]
fn expired_segment_stays_until_the_isr_has_the_new_log_start() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(2, &tiering_options(&store, NO_TIMEOUTS))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__remote_log_metadata", "11", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11:12", TIERED)?;
    create_assigned_topic(leader.bootstrap(), "single", "11", TIERED)?;

    write_remote(leader, "t")?;
    let segment = find_objects(&store, "*.log")?.remove(0);
    write_remote(leader, "single")?;

    // The second deletion starts later, so it would also end later.
    follower.process()?.signal(Signal::STOP)?;
    for topic in ["t", "single"] {
        leader.ottla(&format!("config alter topic {topic} -s retention.ms=1"), "")?;
    }
    leader.wait_for_log("deleted remote segments", 1)?;
    ensure!(segment.exists());

    follower.process()?.signal(Signal::CONT)?;
    wait_until("the deletion", TIMEOUT, || !segment.exists())
}

#[test]
fn segment_that_an_election_has_discarded_is_deleted_after_a_day() -> Result<()> {
    simulated!(only);

    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(3, &tiering_options(&store, NO_TIMEOUTS))?;
    let [deposed, elected, _] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(deposed.bootstrap(), "__remote_log_metadata", "13", "")?;
    create_assigned_topic(deposed.bootstrap(), "t", "11:12", TIERED)?;

    elected.stop()?;
    write_remote(deposed, "t")?;
    let discarded = find_objects(&store, "*.log")?.remove(0);
    deposed.stop()?;

    elected.restart()?;
    elected.ottla("partition elect t --unclean --yes", "")?;
    elected.ottla("produce t", "b\n")?;
    elected.ottla("partition move t --to 12", "")?;
    wait_until_remote(elected, "t")?;

    for hours in [23, 25, 25] {
        Control::SkipTime(Duration::from_secs(hours * 3600)).apply()?;

        if wait_until("the deletion", Duration::from_secs(5), || !discarded.exists()).is_ok() {
            ensure!(hours > 24 && elected.consume("t")? == "b\n");
            return Ok(());
        }
    }
    bail!("{discarded:?} is kept: {}", elected.output_tail())
}

#[test]
fn records_that_kafka_has_tiered_are_not_checkpointed_as_deleted() -> Result<()> {
    simulated!();

    let mut node = running_node(options(""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "segment.ms=1")?;
    for value in ["a\n", "b\n"] {
        node.ottla("produce t", value)?;
    }
    node.stop()?;

    // Kafka's local retention leaves the log start offset unchanged.
    for suffix in ["log", "index", "timeindex"] {
        std::fs::remove_file(node.data_dir().join(format!("t-0/00000000000000000000.{suffix}")))?;
    }
    std::fs::remove_file(node.data_dir().join("ottla-log-sizes"))?;

    node.restart()?;
    ensure!(node.consume("t")? == "b\n");
    node.stop()?;

    let checkpoint = if_exists(std::fs::read_to_string(node.data_dir().join(LOG_STARTS_FILE)))?;
    ensure!(checkpoint.is_none_or(|text| !text.contains("t 0 1")));
    Ok(())
}

#[test]
fn broker_rejects_remote_log_metadata_in_another_cluster() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = formatted_node(tiering_options(&store, ""))?;
    node.set_property(
        "rlmm.config.remote.log.metadata.common.client.bootstrap.servers",
        "localhost:1",
    )?;

    let result = run_ottla(&["server", &properties_path(&node)])?;
    check_failure("the start", &result, 2, &["it names no listener of this broker"])
}
