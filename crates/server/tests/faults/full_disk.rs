//! One node's disk is temporarily full.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, SmallDisk, copy_tree, is_ci, wait_until};

use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, create_topic, ensure_no_anomalies, start_with_dedicated_controllers};

const TIMEOUT: Duration = Duration::from_secs(60);

const SMALL_DISK_NODE: u64 = 2;

/// Appears in the node's log once the disk is full, whether a record or a metadata write failed.
const DISK_FULL_MESSAGE: &str = "No space left on device";

/// Moves a node's data to a small disk; `None` if mounting is not possible here.
fn move_data_to_small_disk(cluster: &Cluster) -> Result<Option<SmallDisk>> {
    let dir = PathBuf::from(
        cluster.node_info(SMALL_DISK_NODE)["folder"].as_str().context("no node directory")?,
    );
    let (data, before) = (dir.join("data"), dir.join("before"));
    cluster.stop_node(SMALL_DISK_NODE)?;
    std::fs::rename(&data, &before)?;
    std::fs::create_dir(&data)?;
    let disk = SmallDisk::mount(&data, 64);
    copy_tree(&before, &data)?;
    cluster.start_node(SMALL_DISK_NODE)?;
    Ok(disk)
}

/// Consumes all free space, and returns the ballast file.
fn fill(disk: &SmallDisk) -> Result<PathBuf> {
    let ballast = disk.path().join("ballast");
    let filled = std::io::copy(&mut std::io::repeat(1), &mut File::create(&ballast)?);
    ensure!(filled.is_err(), "the disk did not fill up");
    Ok(ballast)
}

/// The other replicas take over from a node with a full disk. The node rejoins without a restart, and no record is
/// lost.
#[test]
fn node_with_full_disk_resigns_leadership_and_rejoins() -> Result<()> {
    let cluster = start_with_dedicated_controllers(3, 1)?;
    create_topic(&cluster, 3, 3)?;
    let Some(disk) = move_data_to_small_disk(&cluster)? else {
        eprintln!(
            "SKIPPED node with a full disk: a tmpfs cannot be mounted here (CI: {})",
            is_ci()
        );
        return cluster.stop();
    };
    cluster.wait_ready()?;
    cluster.wait_in_sync(TOPIC)?;
    // Restore the preferred leaders, so that the node leads one partition and follows the other two.
    cluster.run_ottla(&["partition", "elect", TOPIC], "")?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 3 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    workload.wait_progress(60)?;
    let ballast = fill(&disk)?;
    let log = PathBuf::from(
        cluster.node_info(SMALL_DISK_NODE)["folder"].as_str().context("no node directory")?,
    )
    .join("log");
    wait_until("the node to run out of space", TIMEOUT, || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains(DISK_FULL_MESSAGE))
    })?;
    wait_until("the other replicas to take over", TIMEOUT, || {
        let partitions = cluster.partitions(TOPIC).unwrap_or_default();
        partitions.len() == 3
            && partitions.iter().all(|it| it.leader.is_some() && !it.isr.contains(&SMALL_DISK_NODE))
    })?;
    workload.wait_progress(200)?;
    std::fs::remove_file(&ballast)?;
    cluster.wait_in_sync(TOPIC)?;
    workload.wait_progress(60)?;
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}

/// Below `min.insync.replicas` the high watermark does not advance, so the leader cannot use it to tell whether the
/// follower has caught up. It must still hand over leadership.
#[test]
fn leader_with_full_disk_resigns_below_min_insync_replicas() -> Result<()> {
    simulated!();

    let cluster = start_with_dedicated_controllers(3, 1)?;
    let Some(disk) = move_data_to_small_disk(&cluster)? else {
        eprintln!(
            "SKIPPED leader with a full disk: a tmpfs cannot be mounted here (CI: {})",
            is_ci()
        );
        return cluster.stop();
    };
    cluster.wait_ready()?;
    cluster.run_ottla(&["topic", "create", TOPIC, "-r", "3", "-c", "min.insync.replicas=3"], "")?;
    cluster.wait_in_sync(TOPIC)?;
    cluster.run_ottla(&["partition", "move", TOPIC, "--to", "2,1,3"], "")?;
    let state = || cluster.partitions(TOPIC).ok()?.pop();
    wait_until("the node to lead", TIMEOUT, || {
        cluster.run_ottla(&["partition", "elect", TOPIC], "").is_ok()
            && state().is_some_and(|it| it.leader == Some(SMALL_DISK_NODE))
    })?;
    cluster.stop_node(3)?;
    wait_until("the ISR to shrink", TIMEOUT, || state().is_some_and(|it| it.isr.len() == 2))?;
    let produce = ["--timeout", "2", "produce", TOPIC, "--acks", "1"];
    wait_until("a record to be acknowledged", TIMEOUT, || {
        cluster.run_ottla(&produce, "uncommitted").is_ok()
    })?;
    fill(&disk)?;
    wait_until("the follower to take over", TIMEOUT, || {
        cluster.run_ottla(&produce, &"x".repeat(100_000)).is_ok()
            && state().is_some_and(|it| it.leader == Some(1))
    })?;
    cluster.stop()
}
