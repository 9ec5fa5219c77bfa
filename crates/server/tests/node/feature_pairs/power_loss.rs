//! What a power loss can leave of the metadata log, and how a node catches up, also on a full disk.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use ottla_testkit::{
    DiskFiller, Node, NodeKind, PowerCutDisk, PowerCutFileSystem, SmallDisk, TempDir, wait_until,
};

use super::quorum::add_second_controller;
use super::{TIMEOUT, options, start_cluster};
use crate::brokers::{start_broker, start_controllers};
use crate::support::{create_assigned_topic, properties_path, run_ottla, running_node};

fn metadata_file(node: &Node, name: &str) -> PathBuf {
    node.data_dir().join("__cluster_metadata-0").join(name)
}

/// Kills the node, and zeroes some bytes that intact batches follow. Returns the segment and its new content.
fn leave_gap_in_metadata_log(node: &mut Node) -> Result<(PathBuf, Vec<u8>)> {
    node.kill9()?;

    let segment = metadata_file(node, "00000000000000000000.log");
    let mut content = std::fs::read(&segment)?;
    let middle = content.len() / 2;
    content[middle..middle + 100].fill(0);

    std::fs::write(&segment, &content)?;
    Ok((segment, content))
}

#[test]
fn gap_in_the_unsynced_metadata_log_is_repaired_unless_kafka_may_have_written_it() -> Result<()> {
    simulated!();

    let (mut controller, mut brokers) =
        start_cluster(1, &options("broker.session.timeout.ms=4000"))?;
    let broker = &mut brokers[0];
    for topic in ["a", "b", "c", "d"] {
        broker.ottla(&format!("topic create {topic} --partitions 4"), "")?;
    }
    broker.ottla("produce d", "kept\n")?;

    leave_gap_in_metadata_log(broker)?;
    let (segment, content) = leave_gap_in_metadata_log(&mut controller)?;

    // An election that Ottla's own files do not know.
    let state_file = metadata_file(&controller, "quorum-state");
    let state = std::fs::read_to_string(&state_file)?;
    std::fs::write(&state_file, state.replace("\"leaderEpoch\":", "\"leaderEpoch\":9"))?;
    ensure!(controller.restart().is_err() && std::fs::read(segment)? == content);

    std::fs::write(state_file, state)?;
    controller.restart()?;
    broker.restart()?;

    ensure!(broker.consume("d")? == "kept\n");
    Ok(())
}

/// Adds about 30 KB to the metadata log in each round.
fn write_metadata(node: &Node, rounds: u32) -> Result<()> {
    for round in 0..rounds {
        let replicas = Vec::from_iter((1000..5000).map(|index| format!("{index}:{}", round % 9)));
        let config = format!("leader.replication.throttled.replicas={}", replicas.join(","));

        node.ottla(&format!("config alter topic t -s {config}"), "")?;
    }
    Ok(())
}

#[test]
fn gap_in_the_metadata_log_is_repaired_on_a_full_disk() -> Result<()> {
    simulated!();

    let mut node = Node::prepare(options(""))?;
    std::fs::create_dir_all(node.data_dir())?;
    let Some(disk) = SmallDisk::mount(&node.data_dir(), 32) else {
        eprintln!("SKIPPED small disk: a tmpfs cannot be mounted here");
        return Ok(());
    };

    node.format(NodeKind::Ottla)?;
    node.start_as(NodeKind::Ottla)?;
    node.ottla("produce t", "kept\n")?;

    // The half after the gap is larger than the reserve of 1 MiB.
    write_metadata(&node, 100)?;
    leave_gap_in_metadata_log(&mut node)?;
    let ballast = DiskFiller::create(disk.path())?;
    ballast.fill_until_free(0)?;

    node.restart()?;
    ensure!(node.consume("t")? == "kept\n");
    node.kill9()
}

#[test]
fn broker_keeps_a_metadata_log_that_is_corrupt_before_its_snapshot() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) =
        start_cluster(1, &options("metadata.log.max.record.bytes.between.snapshots=100000"))?;
    let broker = &mut brokers[0];
    broker.ottla("topic create t", "")?;

    // The log is recovered from its oldest snapshot on.
    write_metadata(broker, 14)?;
    wait_until("three snapshots", TIMEOUT, || broker.metadata_snapshots().len() >= 3)?;

    let (segment, content) = leave_gap_in_metadata_log(broker)?;
    ensure!(broker.restart().is_err() && std::fs::read(segment)? == content);
    Ok(())
}

#[test]
fn removal_of_a_voter_survives_a_power_loss() -> Result<()> {
    let Ok(disk) = PowerCutDisk::create(PowerCutFileSystem::Xfs) else {
        eprintln!("SKIPPED power cut: XFS cannot be mounted here");
        return Ok(());
    };

    let log_dir = disk.path().join("data").display().to_string();
    let mut controllers = start_controllers(1, &options("").with_property("log.dirs", &log_dir))?;
    let broker = start_broker(11, &controllers[0], options(""))?;
    wait_until("a dynamic quorum", TIMEOUT, || {
        broker.ottla("cluster features --upgrade kraft.version=1", "").is_ok()
    })?;

    let mut second = add_second_controller(&controllers[0], &broker)?;
    disk.sync()?;
    broker.ottla("quorum remove 2", "")?;
    second.kill9()?;

    controllers[0].kill9()?;
    disk.cut_power()?;
    disk.restore_power()?;
    controllers[0].restart()?;

    broker.ottla("topic create t", "").map(drop)
}

#[test]
fn broker_with_a_full_disk_catches_up_from_a_snapshot() -> Result<()> {
    simulated!();

    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED small disk: a tmpfs cannot be mounted here");
        return Ok(());
    };

    let trimming = options(
        "metadata.log.max.record.bytes.between.snapshots=100000 metadata.max.retention.ms=1",
    );
    let controllers = start_controllers(1, &trimming)?;
    let other = start_broker(11, &controllers[0], options(""))?;

    let log_dir = disk.path().join("data").display().to_string();
    let mut broker =
        start_broker(12, &controllers[0], options("").with_property("log.dirs", &log_dir))?;
    broker.stop()?;

    // The snapshot is larger than the part of the reserve that the start releases.
    for index in 0..10 {
        let replicas =
            Vec::from_iter((1000..5000).map(|partition| format!("{partition}:1"))).join(",");
        other.ottla(
            &format!("topic create t{index} -c leader.replication.throttled.replicas={replicas}"),
            "",
        )?;
    }
    controllers[0].wait_for_log("deleted old metadata snapshot", 1)?;

    let ballast = DiskFiller::create(disk.path())?;
    ballast.fill_until_free(0)?;

    broker.restart()?;
    broker.wait_for_log("installed a metadata snapshot", 1)
}

#[test]
fn standby_repairs_a_gap_in_its_metadata_log() -> Result<()> {
    simulated!();

    let mut controllers = start_controllers(3, &options(""))?;
    let broker = start_broker(11, &controllers[0], options(""))?;
    broker.ottla("topic create t", "")?;
    write_metadata(&broker, 6)?;

    let standby = &mut controllers[0];
    leave_gap_in_metadata_log(standby)?;
    for name in ["ottla-quorum.state", "ottla-quorum.wal"] {
        std::fs::remove_file(standby.data_dir().join(name))?;
    }
    std::fs::write(metadata_file(standby, "ottla-role"), "standby\n")?;

    let checked = run_ottla(&["config", "check", &properties_path(standby)])?;
    ensure!((checked.stdout + &checked.stderr).contains("is unreadable from offset"));

    standby.restart()?;
    wait_until("the standby to become a voter", TIMEOUT, || {
        std::fs::read(metadata_file(standby, "ottla-role")).is_ok_and(|role| role == b"voter\n")
    })
}

#[test]
fn failure_to_open_the_metadata_log_names_its_cause() -> Result<()> {
    simulated!();

    let mut node = running_node(options(""))?;
    node.kill9()?;

    let file = metadata_file(&node, "partition.metadata");
    std::fs::remove_file(&file)?;
    std::fs::create_dir(&file)?;

    let error = format!("{:?}", node.restart().err());
    ensure!(error.contains("Is a directory"), "{error}");
    Ok(())
}

#[test]
fn deleted_records_that_a_crash_brings_back_have_their_leader_epochs() -> Result<()> {
    simulated!();

    let mut node = running_node(options(""))?;
    node.ottla("topic create t -p 1 -c segment.ms=1", "")?;
    for value in ["a\n", "b\n", "c\n"] {
        node.ottla("produce t", value)?;
    }
    node.stop()?;

    // DeleteRecords has trimmed the epochs, and the crash has preceded the checkpoint of the log start offset.
    let epochs = node.data_dir().join("t-0/leader-epoch-checkpoint");
    std::fs::write(&epochs, "0\n1\n0 2\n")?;
    std::fs::remove_file(node.data_dir().join(".kafka_cleanshutdown"))?;

    node.restart()?;
    node.stop()?;
    ensure!(std::fs::read_to_string(epochs)?.lines().nth(2) == Some("0 0"));
    Ok(())
}

#[test]
fn replica_that_a_power_loss_has_emptied_leaves_no_second_directory() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let [first, second] = ["a", "b"].map(|name| root.path().join(name));
    let log_dirs = format!("log.dirs={},{}", first.display(), second.display());

    let (controller, mut brokers) = start_cluster(1, &options(""))?;
    let mut broker = start_broker(12, &controller, options(&log_dirs))?;
    create_assigned_topic(broker.bootstrap(), "t", "12:11", "")?;
    wait_until("the log", TIMEOUT, || first.join("t-0").exists())?;

    brokers[0].stop()?;
    broker.kill9()?;
    std::fs::remove_dir_all(first.join("t-0"))?;
    std::fs::create_dir(second.join("t-0"))?;

    // The replica stays offline until the other one has reported its log.
    broker.restart()?;
    brokers[0].restart()?;
    wait_until("the new log", TIMEOUT, || first.join("t-0").exists())?;

    broker.stop()?;
    ensure!(!second.join("t-0").exists());
    Ok(())
}
