//! Replication with compaction, reassignment, corruption and crash detection.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_client::{Admin, Client, ClientOptions, TopicPartition};
use ottla_record::Batches;
use ottla_testkit::{
    DiskFiller, Node, Signal, SmallDisk, TempDir, matching_files, wait_for, wait_until,
};
use ottla_types::{NodeId, PartitionIndex};

use super::isolation::begin_transaction;
use super::{TIMEOUT, has_directory_of, options, start_cluster, wait_for_state};
use crate::brokers::{start_broker, start_brokers, start_controllers};
use crate::support::{create_assigned_topic, run_json, run_kafka_tool, run_line, running_node};

#[test]
fn deleted_key_stays_deleted_on_a_follower_that_was_down() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let configs =
        "cleanup.policy=compact delete.retention.ms=1 segment.ms=1 min.cleanable.dirty.ratio=0";
    create_assigned_topic(brokers[0].bootstrap(), "t", "11:12", configs)?;
    brokers[0].ottla("produce t -k deleted", "old\n")?;

    brokers[1].stop()?;
    brokers[0].ottla("produce t -k deleted --null", "\n")?;
    for pass in 1..=4 {
        brokers[0].ottla("produce t -k other", "new\n")?;
        brokers[0].wait_for_log("compacted", pass)?;
    }

    brokers[1].restart()?;
    wait_for_state(&brokers[0], "Isr: 11,12")?;
    brokers[0].stop()?;
    wait_for_state(&brokers[1], "Leader: 12")?;

    let values = brokers[1].consume("t")?;
    let last = values.lines().rfind(|it| *it != "new");
    ensure!(values.contains("new") && last != Some("old"), "{values:?}");

    // The leader has kept the tombstone, so the follower has kept its log.
    ensure!(!brokers[1].process()?.output().contains("replicating it again"));
    Ok(())
}

#[test]
fn copy_of_a_compacted_log_has_the_leader_epochs_of_the_original() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options("ottla.durability=os"))?;
    let [leader, copy] = brokers.as_mut_slice() else { unreachable!() };
    let configs = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0";
    create_assigned_topic(leader.bootstrap(), "t", "11", configs)?;

    for _ in 0..3 {
        leader.stop()?;
        leader.restart()?;
        for _ in 0..3 {
            leader.ottla("produce t -k key -X enable.idempotence=false", "a\n")?;
        }
    }
    wait_until("compaction", TIMEOUT, || leader.consume("t").is_ok_and(|it| it == "a\na\n"))?;

    leader.ottla("partition move t --to 11,12", "")?;
    copy.kill9()?;
    copy.restart()?;
    copy.stop()?;
    leader.stop()?;

    let read =
        |node: &Node| std::fs::read_to_string(node.data_dir().join("t-0/leader-epoch-checkpoint"));
    assert_eq!(read(copy)?, read(leader)?);
    Ok(())
}

#[test]
fn abort_marker_outlives_its_retention_while_a_follower_is_down() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    let configs =
        "cleanup.policy=compact delete.retention.ms=1 segment.ms=1 min.cleanable.dirty.ratio=0";
    create_assigned_topic(leader.bootstrap(), "t", "11:12", configs)?;
    create_assigned_topic(leader.bootstrap(), "__transaction_state", "11", "")?;

    let runtime = tokio::runtime::Runtime::new()?;
    let mut aborted = runtime.block_on(begin_transaction(leader, "t"))?;
    follower.stop()?;
    runtime.block_on(aborted.abort())?;
    for pass in 1..=5 {
        leader.ottla("produce t -k other", "new\n")?;
        leader.wait_for_log("compacted partition=t-0", pass)?;
    }

    let mut committed = runtime.block_on(begin_transaction(leader, "t"))?;
    runtime.block_on(committed.commit())?;
    follower.restart()?;
    leader.ottla("partition move t --to 12", "")?;

    let line = "consume t --from-beginning --exit-at-end -X isolation.level=read_committed";
    let values = wait_for("the committed record", TIMEOUT, || {
        follower.ottla(line, "").ok().filter(|it| it.ends_with("a\n"))
    })?;
    ensure!(values.starts_with("new"), "{values:?}");
    Ok(())
}

#[test]
fn move_between_the_disks_of_a_follower_does_not_stall_producers() -> Result<()> {
    simulated!();

    let (controller, brokers) = start_cluster(1, &options(""))?;
    let leader = &brokers[0];
    let disks = TempDir::new("disks")?;
    let [one, two] = ["one", "two"].map(|name| disks.path().join(name));
    let long_polls = options("replica.fetch.wait.max.ms=25000")
        .with_property("log.dirs", &format!("{},{}", one.display(), two.display()));
    let _follower = start_broker(12, &controller, long_polls)?;

    // Each disk has a fetcher, which waits for records of its own partition.
    create_assigned_topic(leader.bootstrap(), "t", "11:12,11:12", "")?;
    for partition in 0..2 {
        leader.ottla(&format!("produce t --partition {partition}"), "a\n")?;
    }

    let target = if one.join("t-0").exists() { &two } else { &one };
    let moves = [(TopicPartition::new("t", PartitionIndex(0)), target.display().to_string())];
    tokio::runtime::Runtime::new()?.block_on(async {
        let admin = Admin::new(Client::new(ClientOptions::new(vec![leader.bootstrap().parse()?])));
        admin.move_replicas_to_dirs(NodeId(12), &moves).await?;
        anyhow::Ok(())
    })?;
    wait_until("the move", TIMEOUT, || target.join("t-0").exists())?;

    for _ in 0..2 {
        leader.ottla("--timeout 12 produce t --partition 0", "b\n")?;
    }
    Ok(())
}

#[test]
fn recovery_point_passes_closed_segments_without_fsync() -> Result<()> {
    simulated!();

    let node = running_node(options("ottla.durability=os"))?;
    node.ottla("topic create t -p 1 -c segment.ms=1", "")?;

    let checkpoint = node.data_dir().join("recovery-point-offset-checkpoint");
    wait_until("the recovery point to advance", TIMEOUT, || {
        let text = std::fs::read_to_string(&checkpoint).unwrap_or_default();
        node.ottla("produce t", "a\n").is_ok()
            && text.lines().any(|it| it.starts_with("t 0 ") && it != "t 0 0")
    })
}

#[test]
fn intact_follower_is_elected_if_the_last_leader_is_corrupt() -> Result<()> {
    simulated!();

    let (controller, mut brokers) = start_cluster(2, &options(""))?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11:12", "min.insync.replicas=2")?;
    for value in ["a\n", "b\n"] {
        brokers[0].ottla("produce t", value)?;
    }

    for (fenced, broker) in brokers.iter_mut().rev().enumerate() {
        broker.kill9()?;
        controller.wait_for_log("fencing a", fenced + 1)?;
    }

    // The journal could restore the byte.
    let data = brokers[0].data_dir();
    ottla_log::storage::if_exists(std::fs::remove_dir_all(data.join("ottla-journal")))?;
    let segment =
        std::fs::File::options().write(true).open(data.join("t-0/00000000000000000000.log"))?;
    segment.write_all_at(b"?", 65)?;

    brokers.start_all()?;
    wait_for_state(&brokers[1], "Leader: 12")?;
    wait_until("the records", TIMEOUT, || brokers[1].consume("t").is_ok_and(|it| it == "a\nb\n"))
}

#[test]
fn follower_that_lost_power_is_not_trusted_until_it_has_caught_up() -> Result<()> {
    simulated!();

    let settings = "ottla.durability=os broker.session.timeout.ms=60000 \
                    replica.high.watermark.checkpoint.interval.ms=600000";
    let (controller, mut brokers) = start_cluster(4, &options(settings))?;
    let [leader, follower, ..] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "t", "11:12", "min.insync.replicas=2")?;

    let segment = |node: &Node| node.data_dir().join("t-0/00000000000000000000.log");
    leader.ottla("produce t", "a\n")?;
    let first_batch = std::fs::read(segment(follower))?;
    leader.ottla("produce t", "b\n")?;

    follower.kill9()?;
    controller.wait_for_log("fencing a", 1)?;
    std::fs::write(segment(follower), first_batch)?;
    std::fs::write(follower.data_dir().join("ottla-boot-id"), "an earlier boot")?;

    // The follower sees a leader, but cannot fetch from it.
    leader.process()?.signal(Signal::STOP)?;
    follower.restart()?;
    leader.kill9()?;
    controller.wait_for_log("fencing a", 2)?;

    let intact = std::fs::read(segment(leader))?;
    std::fs::File::options().write(true).open(segment(leader))?.write_all_at(b"?", 65)?;
    leader.restart()?;
    let read = follower.ottla("--timeout 10 consume t --from-beginning --exit-at-end", "");
    ensure!(read.is_err(), "the follower was elected with {read:?}");

    leader.stop()?;
    std::fs::write(segment(leader), intact)?;
    leader.restart()?;
    wait_until("the records", TIMEOUT, || follower.consume("t").is_ok_and(|it| it == "a\nb\n"))
}

#[test]
fn single_replica_accepts_writes_while_it_moves() -> Result<()> {
    simulated!();

    let (_controller, brokers) = start_cluster(2, &options(""))?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11", "min.insync.replicas=2")?;

    // A file in its place keeps the new replica from being created.
    std::fs::write(brokers[1].data_dir().join("t-0"), "")?;
    brokers[0].ottla("partition move t --to 12 --no-wait", "")?;
    brokers[1].wait_for_log("the partition is offline", 1)?;
    wait_for_state(&brokers[0], "Replicas: 12,11")?;

    brokers[0].ottla("produce t", "a\n")?;
    ensure!(brokers[0].consume("t")? == "a\n");
    Ok(())
}

#[test]
fn cancelled_move_elects_the_original_replica_with_the_longest_log() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(4, &options(""))?;
    let [short, long, added, blocked] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(short.bootstrap(), "t", "11:12", "")?;

    // A file in its place keeps the last replica from being created.
    std::fs::write(blocked.data_dir().join("t-0"), "")?;
    short.ottla("partition move t --to 13,14 --no-wait", "")?;
    wait_for_state(blocked, "Isr: 11,12,13")?;

    short.stop()?;
    blocked.ottla("produce t", "a\n")?;
    long.stop()?;
    added.stop()?;
    short.restart()?;
    long.restart()?;

    // The cancellation comes before the heartbeat that would start an unclean election.
    tokio::runtime::Runtime::new()?.block_on(async {
        let admin = Admin::new(Client::new(ClientOptions::new(vec![long.bootstrap().parse()?])));
        long.ottla("config alter topic t -s unclean.leader.election.enable=true", "")?;
        let cancel = (TopicPartition::new("t", PartitionIndex(0)), None);
        admin.alter_reassignments(&[cancel], true).await?;
        anyhow::Ok(())
    })?;

    wait_for_state(long, "Replicas: 11,12\t")?;
    ensure!(long.consume("t")? == "a\n");
    Ok(())
}

#[test]
fn redirected_move_blocks_the_way_back_to_kafka() -> Result<()> {
    simulated!();

    let (_controller, brokers) = start_cluster(3, &options(""))?;
    let leader = &brokers[0];
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;
    std::fs::write(brokers[2].data_dir().join("t-0"), "")?;

    for (target, is_blocked) in [("12,13", false), ("13", true)] {
        leader.ottla(&format!("partition move t --to {target} --no-wait"), "")?;
        wait_for_state(leader, "Isr: 11,12")?;

        let status = leader.ottla("migrate status --json", "")?;
        ensure!(status.contains("redirected_reassignment") == is_blocked, "{status}");
    }
    Ok(())
}

#[test]
fn disconnected_leader_acknowledges_only_replicated_records() -> Result<()> {
    simulated!();

    let (mut controller, mut brokers) =
        start_cluster(2, &options("broker.session.timeout.ms=600000"))?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11:12", "")?;
    brokers[0].ottla("produce t", "a\n")?;

    let leader = brokers[0].bootstrap().to_owned();
    let produce = "produce t --acks 1 --timeout 2 -X delivery.timeout.ms=3000";
    let is_acknowledged = || run_line(&leader, produce, "b\n").is_ok_and(|it| it.code == Some(0));

    controller.kill9()?;
    wait_until("a replicated write", TIMEOUT, is_acknowledged)?;

    brokers[1].kill9()?;
    ensure!(!is_acknowledged(), "the controller may have elected the follower");

    controller.restart()?;
    wait_until("a write under the controller's lease", TIMEOUT, is_acknowledged)
}

#[test]
fn brokers_that_disconnect_together_are_fenced_only_by_their_sessions() -> Result<()> {
    simulated!();

    let (mut controller, mut brokers) = start_cluster(3, &options(""))?;

    controller.process()?.signal(Signal::STOP)?;
    for broker in brokers.iter_mut() {
        broker.kill9()?;
    }
    controller.process()?.signal(Signal::CONT)?;

    controller.wait_for_log("sent no heartbeat", 2)
}

#[test]
fn automatically_created_topic_has_the_defaults_of_the_controller() -> Result<()> {
    simulated!();

    let controllers =
        start_controllers(1, &options("default.replication.factor=2 num.partitions=3"))?;
    let brokers =
        start_brokers(2, &controllers[0], &options("default.replication.factor= num.partitions="))?;

    let produce = "--topic t --max-messages 1";
    run_kafka_tool("kafka-verifiable-producer.sh", brokers[0].bootstrap(), produce)?;
    wait_for_state(&brokers[0], "PartitionCount: 3\tReplicationFactor: 2")
}

#[test]
fn health_names_a_broker_with_replicas_that_moved_while_it_was_down() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11:12", "")?;
    brokers[0].ottla("produce t", "a\n")?;
    ensure!(!brokers[0].ottla("cluster health", "")?.contains("stray"));

    brokers[1].stop()?;
    brokers[0].ottla("partition move t --to 11", "")?;
    brokers[1].restart()?;

    wait_until("the warning", TIMEOUT, || {
        brokers[0].ottla("cluster health", "").is_ok_and(|it| it.contains("stray directories: 12"))
    })
}

#[test]
fn full_disk_does_not_end_a_raised_retention_delay() -> Result<()> {
    simulated!();

    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here");
        return Ok(());
    };

    let data = disk.path().join("data");
    let delayed = options("log.initial.task.delay.ms=3600000 log.segment.delete.delay.ms=3600000");
    let node = running_node(delayed.with_property("log.dirs", &data.display().to_string()))?;
    for topic in ["t", "first", "second"] {
        create_assigned_topic(node.bootstrap(), topic, "1", "retention.ms=1")?;
        node.ottla(&format!("produce {topic}"), "a\n")?;
    }

    let filler = DiskFiller::create(disk.path())?;
    filler.fill_until_free(0)?;

    // The pass that removes the first topic has ended when the next one removes the second.
    for topic in ["first", "second"] {
        node.ottla(&format!("topic delete {topic} --yes"), "")?;
        wait_until("the space to be reclaimed", TIMEOUT, || !has_directory_of(&data, topic))?;
    }

    ensure!(node.consume("t")? == "a\n");
    Ok(())
}

#[test]
fn crash_between_deleting_and_recreating_a_topic_reports_no_loss() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11", "")?;
    brokers[0].ottla("produce t", "a\n")?;
    brokers[0].stop()?;

    // The broker has renamed the log, but not yet rewritten its checkpoints.
    let data = brokers[0].data_dir();
    std::fs::rename(data.join("t-0"), data.join(format!("t-0.{:032}-delete", 1)))?;
    std::fs::remove_file(data.join(".kafka_cleanshutdown"))?;

    brokers[1].ottla("topic delete t --yes", "")?;
    create_assigned_topic(brokers[1].bootstrap(), "t", "12:11", "")?;
    brokers[0].restart()?;
    wait_for_state(&brokers[0], "Isr: 12,11")?;

    let log = brokers[0].process()?.output();
    ensure!(!log.contains("log is missing"), "{log}");
    Ok(())
}

fn has_in_log(node: &Node, value: &str) -> bool {
    let segments = matching_files(&node.data_dir().join("t-0"), ".log").unwrap_or_default();
    segments
        .iter()
        .flat_map(std::fs::read)
        .any(|bytes| String::from_utf8_lossy(&bytes).contains(value))
}

#[test]
fn intact_replica_wins_against_a_stale_one_with_a_newer_epoch() -> Result<()> {
    simulated!();

    let patient = options("broker.session.timeout.ms=60000 replica.lag.time.max.ms=60000");
    let (controller, mut brokers) = start_cluster(3, &patient)?;
    let [intact, stale, wiped] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(intact.bootstrap(), "t", "11:12:13", "min.insync.replicas=2")?;
    intact.ottla("produce t", "a\n")?;

    // The pending fetch of the paused broker gets only the first of these records.
    stale.process()?.signal(Signal::STOP)?;
    for value in ["b\n", "committed\n"] {
        intact.ottla("produce t --acks 1", value)?;
    }
    wait_until("the replication", TIMEOUT, || has_in_log(wiped, "committed"))?;

    wiped.process()?.signal(Signal::STOP)?;
    intact.kill9()?;
    stale.process()?.signal(Signal::CONT)?;
    stale.ottla("produce t --acks 1", "never replicated\n")?;
    ensure!(!has_in_log(stale, "committed"));
    stale.kill9()?;

    // The record is committed in an epoch in which nothing is written.
    wiped.process()?.signal(Signal::CONT)?;
    intact.restart()?;
    let has_record = |node: &Node| node.consume("t").is_ok_and(|it| it == "a\nb\ncommitted\n");
    wait_until("the commit", TIMEOUT, || has_record(wiped))?;

    intact.kill9()?;
    controller.wait_for_log("fencing a", 3)?;
    wiped.kill9()?;
    controller.wait_for_log("fencing a", 4)?;
    std::fs::remove_dir_all(wiped.data_dir().join("t-0"))?;

    brokers.start_all()?;
    wait_until("the committed record", TIMEOUT, || has_record(&brokers[0]))
}

#[test]
fn crash_does_not_reopen_a_transaction_whose_marker_was_compacted() -> Result<()> {
    simulated!();

    let mut node = running_node(options(
        "producer.id.expiration.ms=1000 log.flush.offset.checkpoint.interval.ms=3600000",
    ))?;
    let configs = "cleanup.policy=compact segment.bytes=1048576 delete.retention.ms=1 min.cleanable.dirty.ratio=0";
    create_assigned_topic(node.bootstrap(), "t", "1", configs)?;

    // The transaction is open in the snapshot between two segments that are too large to be merged.
    let large = "x".repeat(700_000) + "\n";
    let runtime = tokio::runtime::Runtime::new()?;
    node.ottla("produce t -k first", &large)?;
    let mut producer = runtime.block_on(begin_transaction(&node, "t"))?;
    node.ottla("produce t -k second", &large)?;
    runtime.block_on(producer.abort())?;

    node.ottla("config alter topic t -s segment.ms=1", "")?;
    let segment = node.data_dir().join("t-0/00000000000000000002.log");
    wait_until("the removal of the marker", TIMEOUT, || {
        node.ottla("produce t -k other", "traffic\n").is_ok()
            && std::fs::read(&segment).is_ok_and(|bytes| {
                Batches::new(bytes.into())
                    .flatten()
                    .all(|batch| !batch.header().attributes.is_control())
            })
    })?;

    // Only the first periodic checkpoint after a start is written. Recovery checks the segment that ends there.
    node.stop()?;
    let checkpoint = node.data_dir().join("recovery-point-offset-checkpoint");
    let at_shutdown = std::fs::read(&checkpoint)?;

    node.restart()?;
    node.ottla("produce t -k other", "checkpointed\n")?;
    wait_until("the checkpoint", TIMEOUT, || {
        std::fs::read(&checkpoint).is_ok_and(|it| it != at_shutdown)
    })?;

    node.ottla("produce t -k other", "last\n")?;
    wait_until("the compaction", TIMEOUT, || !has_in_log(&node, "traffic"))?;

    node.kill9()?;
    node.restart()?;
    let values = node
        .ottla("consume t --from-beginning --exit-at-end -X isolation.level=read_committed", "")?;
    ensure!(
        values.ends_with("last\n"),
        "the consumer stops after {} records",
        values.lines().count()
    );
    Ok(())
}

#[test]
fn repaired_replica_stays_offline_until_it_has_its_records_again() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options("ottla.scrub.interval.ms=2000"))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    let configs = "segment.ms=1 follower.replication.throttled.replicas=*";
    create_assigned_topic(leader.bootstrap(), "t", "11:12", configs)?;
    for _ in 0..6 {
        leader.ottla("produce t", "a\n")?;
    }
    leader.ottla("config alter broker 12 -s follower.replication.throttled.rate=1", "")?;

    let directory = follower.data_dir().join("t-0");
    let segment =
        std::fs::File::options().write(true).open(directory.join("00000000000000000000.log"))?;
    segment.write_all_at(b"corrupt", 61)?;
    wait_until("the truncation", TIMEOUT, || {
        matching_files(&directory, ".quarantine").is_ok_and(|files| !files.is_empty())
    })?;

    let is_online = || {
        run_json(&["-b", leader.bootstrap(), "topic", "describe", "t"])
            .is_ok_and(|topic| topic.to_string().contains("\"offline\":[]"))
    };
    ensure!(wait_until("an early end of the repair", Duration::from_secs(5), is_online).is_err());

    leader.ottla("config alter broker 12 -s follower.replication.throttled.rate=1000000", "")?;
    wait_until("the repair", TIMEOUT, is_online)
}
