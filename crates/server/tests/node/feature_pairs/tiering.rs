//! Tiered storage with full disks, quorum recovery, restarts and elections.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Client, ClientOptions};
use ottla_testkit::{
    DiskCall, DiskFiller, HungDisk, Node, NodeOptions, SmallDisk, TempDir, is_ci, wait_until,
};

use super::{
    TIMEOUT, consume, copy_directory, has_directory_of, options, ottla, recover_quorum,
    start_cluster, wait_for_log, wait_for_state,
};
use crate::brokers::start_all;
use crate::support::{
    create_assigned_topic, properties_path, run_json, run_kafka_tool, run_line, running_node,
};

const TIERED: &str = "remote.storage.enable=true local.retention.ms=1 retention.ms=-1";
const ENABLE: &str = "config alter topic t -s remote.storage.enable=true -s local.retention.ms=1";

fn tiering_options(store: &TempDir, settings: &str) -> NodeOptions {
    let tiering = "remote.log.manager.task.interval.ms=200 remote.log.manager.task.retry.backoff.max.ms=1000 \
                   ottla.tier.upload.timeout.ms=1000 rlmm.config.remote.log.metadata.topic.num.partitions=1 \
                   rlmm.config.remote.log.metadata.topic.replication.factor=1";

    options(&format!("{tiering} {settings}"))
        .with_property("ottla.tier.url", &format!("file://{}", store.path().display()))
}

fn list_offset(node: &Node, topic: &str, time: &str) -> Option<u64> {
    let found = run_kafka_tool(
        "kafka-get-offsets.sh",
        node.bootstrap(),
        &format!("--topic {topic} --time {time}"),
    )
    .ok()?;
    found.trim().rsplit(':').next()?.parse().ok()
}

fn wait_until_remote(node: &Node, topic: &str) -> Result<()> {
    let is_remote = || {
        let end = list_offset(node, topic, "latest");
        end.is_some() && end == list_offset(node, topic, "earliest-local")
    };

    wait_until("local retention", TIMEOUT, is_remote).with_context(|| node.output_tail())
}

/// Writes one record, and waits until only the store has it.
fn write_remote(node: &Node, topic: &str) -> Result<()> {
    ottla(node, &format!("produce {topic}"), "a\n")?;
    wait_until_remote(node, topic)
}

fn delete_objects(store: &TempDir, pattern: &str) -> Result<()> {
    let remove = ["-type", "f", "-name", pattern, "-print", "-delete"];
    ensure!(!Command::new("find").arg(store.path()).args(remove).output()?.stdout.is_empty());
    Ok(())
}

fn has_objects(store: &TempDir, topic: &str) -> bool {
    has_directory_of(store.path(), topic)
}

#[test]
fn quorum_recovery_deletes_no_remote_segment() -> Result<()> {
    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) = start_cluster(1, &tiering_options(&store, ""))?;
    let broker = &mut brokers[0];
    create_assigned_topic(broker.bootstrap(), "t", "11", "")?;
    create_assigned_topic(broker.bootstrap(), "deleted", "11", TIERED)?;
    write_remote(broker, "deleted")?;

    controller.stop()?;
    let copy = controller.dir().join("copy");
    copy_directory(&controller.data_dir(), &copy)?;
    controller.restart()?;

    create_assigned_topic(broker.bootstrap(), "lost", "11", TIERED)?;
    ottla(broker, ENABLE, "")?;
    write_remote(broker, "lost")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;

    // This takes longer than a deletion of the other two would.
    write_remote(broker, "deleted")?;
    ottla(broker, "topic delete deleted --yes", "")?;
    wait_until("the requested deletion", TIMEOUT, || !has_objects(&store, "deleted"))?;
    ensure!(has_objects(&store, "lost") && has_objects(&store, "t"));

    ottla(broker, ENABLE, "")?;
    wait_until("the remote record", TIMEOUT, || consume(broker, "t").is_ok_and(|it| it == "a\n"))
}

#[test]
fn remote_records_outlive_the_default_and_a_delayed_retention() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, "log.retention.ms=1"))?;
    create_assigned_topic(node.bootstrap(), "__remote_log_metadata", "1", "")?;
    create_assigned_topic(node.bootstrap(), "t", "1", &format!("{TIERED} segment.ms=1"))?;
    write_remote(&node, "t")?;
    write_remote(&node, "t")?;
    ensure!(list_offset(&node, "t", "max-timestamp") == Some(1));

    node.stop()?;
    node.set_property("log.initial.task.delay.ms", "3600000")?;
    node.restart()?;
    ottla(&node, "config alter topic t -s retention.ms=1", "")?;

    // The plan that copies a segment has also applied retention.
    for value in ["b\n", "c\n"] {
        ottla(&node, "produce t", value)?;
    }
    wait_for_log(&mut node, "copied a segment", 1)?;
    ensure!(consume(&node, "t")? == "a\na\nb\nc\n");
    Ok(())
}

#[test]
fn broker_copies_and_deletes_nothing_in_a_store_without_the_segments_of_its_cluster() -> Result<()>
{
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, "ottla.tier.backup.interval.ms=1000"))?;
    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;

    let empty = TempDir::new("store")?;
    node.stop()?;
    node.set_property("ottla.tier.url", &format!("file://{}", empty.path().display()))?;
    node.restart()?;

    wait_for_log(&mut node, "failed to save all topics", 1)?;
    ottla(&node, "produce t", "b\n")?;
    wait_for_log(&mut node, "failed to copy a segment", 1)?;
    ensure!(node.output_tail().contains("the store lacks this cluster's segments"));
    ensure!(!has_objects(&empty, "t"));

    ottla(&node, "topic delete t --yes", "")?;
    wait_for_log(&mut node, "failed to delete remote segments", 1)?;
    node.stop()?;
    node.set_property("ottla.tier.url", &format!("file://{}", store.path().display()))?;
    node.restart()?;
    wait_until("the deletion", TIMEOUT, || !has_objects(&store, "t"))
}

#[test]
fn tiering_resumes_in_an_empty_store_once_the_lost_records_are_trimmed() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;

    node.stop()?;
    delete_objects(&store, "*")?;
    node.restart()?;

    ottla(&node, "topic trim t --before 1 --yes", "")?;
    write_remote(&node, "t")?;
    wait_for_log(&mut node, "deleted remote segments", 1)
}

#[test]
fn segments_are_copied_from_a_full_disk() -> Result<()> {
    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return Ok(());
    };

    let store = TempDir::new("store")?;
    let data = disk.path().join("data").display().to_string();
    let mut node = running_node(tiering_options(&store, "").with_property("log.dirs", &data))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "segment.ms=1")?;
    for value in ["a\n", "b\n"] {
        ottla(&node, "produce t", value)?;
    }

    let filler = DiskFiller::create(disk.path())?;
    filler.fill_until_free(0)?;
    ottla(&node, ENABLE, "")?;
    wait_for_log(&mut node, "copied a segment", 1)
}

#[test]
fn election_keeps_the_log_start_after_tiering_was_disabled_and_enabled() -> Result<()> {
    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "follower.fetch.last.tiered.offset.enable=true");
    let (_controller, mut brokers) = start_cluster(2, &options)?;
    let leader = &mut brokers[0];
    create_assigned_topic(leader.bootstrap(), "t", "11", &format!("{TIERED} segment.ms=1"))?;
    write_remote(leader, "t")?;

    ottla(leader, "config alter topic t -s local.retention.ms=-2", "")?;
    for value in ["b\n", "c\n"] {
        ottla(leader, "produce t", value)?;
    }
    wait_for_log(leader, "copied a segment", 2)?;
    ottla(leader, "partition move t --to 11,12", "")?;

    let disable = "-s remote.storage.enable=false -s remote.log.delete.on.disable=true";
    ottla(leader, &format!("config alter topic t {disable}"), "")?;
    wait_until("the deletion", TIMEOUT, || !has_objects(&store, "t"))?;
    ottla(leader, "config alter topic t -s remote.storage.enable=true", "")?;
    wait_for_log(leader, "copied a segment", 3)?;

    ottla(leader, "partition move t --to 12", "")?;
    wait_for_state(&brokers[1], "Leader: 12")?;
    ensure!(consume(&brokers[1], "t")? == "b\nc\n");
    Ok(())
}

#[test]
fn restore_skips_the_records_that_a_rollback_has_discarded() -> Result<()> {
    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut node = running_node(options.clone())?;
    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;

    node.stop()?;
    let backup = node.dir().join("backup");
    copy_directory(&node.data_dir(), &backup)?;
    node.restart()?;
    ottla(&node, "produce t", "discarded\ndiscarded\ndiscarded\ndiscarded\n")?;
    wait_until_remote(&node, "t")?;

    node.stop()?;
    std::fs::remove_dir_all(node.data_dir())?;
    copy_directory(&backup, &node.data_dir())?;
    node.restart()?;
    write_remote(&node, "t")?;
    write_remote(&node, "t")?;
    node.stop()?;

    let new = running_node(options)?;
    ottla(&new, &format!("tier restore {} --yes", properties_path(&new)), "")?;
    ensure!(consume(&new, "t")? == "a\na\na\n");
    Ok(())
}

#[test]
fn future_timestamp_does_not_keep_a_copied_segment_on_the_disk() -> Result<()> {
    let store = TempDir::new("store")?;
    let node = running_node(tiering_options(&store, ""))?;
    let configs = format!("{TIERED} segment.ms=1 message.timestamp.after.max.ms={}", i64::MAX);
    create_assigned_topic(node.bootstrap(), "t", "1", &configs)?;

    for timestamp in [9_000_000_000_000_u64, 9_000_000_001_000] {
        ottla(
            &node,
            "produce t -i json",
            &format!(r#"{{"value":"a","timestamp_ms":{timestamp}}}"#),
        )?;
    }

    wait_until("local retention", TIMEOUT, || Some(0) < list_offset(&node, "t", "earliest-local"))
}

#[test]
fn new_replica_skips_a_remote_segment_without_indexes() -> Result<()> {
    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(2, &tiering_options(&store, ""))?;
    let leader = &mut brokers[0];
    create_assigned_topic(leader.bootstrap(), "t", "11", &format!("{TIERED} segment.ms=1"))?;
    write_remote(leader, "t")?;

    delete_objects(&store, "*.indexes")?;

    ottla(leader, "config alter topic t -s local.retention.ms=-2", "")?;
    for value in ["b\n", "c\n"] {
        ottla(leader, "produce t", value)?;
    }
    wait_for_log(leader, "copied a segment", 2)?;

    ottla(leader, "partition move t --to 11,12 --no-wait", "")?;
    wait_for_state(leader, "Isr: 11,12")
}

#[test]
fn restored_topic_keeps_the_retention_that_it_inherited() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut old = running_node(tiering_options(
        &store,
        "ottla.tier.backup.interval.ms=200 log.retention.hours=1",
    ))?;
    create_assigned_topic(
        old.bootstrap(),
        "t",
        "1",
        "remote.storage.enable=true local.retention.ms=1",
    )?;
    write_remote(&old, "t")?;
    write_remote(&old, "t")?;
    old.stop()?;

    let new = running_node(tiering_options(&store, "log.retention.ms=1 log.retention.bytes=1"))?;
    ottla(&new, &format!("tier restore {} --yes", properties_path(&new)), "")?;
    ensure!(ottla(&new, "migrate status --json", "")?.contains(r#""restored_topic""#));
    wait_for_state(&new, "retention.ms=3600000")?;
    wait_for_state(&new, "retention.bytes=-1")?;

    write_remote(&new, "t")?;
    ensure!(consume(&new, "t")? == "a\na\na\n");
    Ok(())
}

#[test]
fn former_follower_takes_back_remote_records_after_a_lost_config() -> Result<()> {
    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) =
        start_cluster(2, &tiering_options(&store, "auto.leader.rebalance.enable=false"))?;
    create_assigned_topic(brokers[0].bootstrap(), "t", "11:12", "")?;
    create_assigned_topic(brokers[0].bootstrap(), "other", "12", TIERED)?;
    write_remote(&brokers[1], "other")?;

    // Only the leader applies local retention, so that the two local logs start at different offsets.
    brokers[1].stop()?;
    brokers[1].set_property("log.initial.task.delay.ms", "3600000")?;
    brokers[1].restart()?;
    wait_for_state(&brokers[0], "Isr: 11,12")?;

    controller.stop()?;
    let copy = controller.dir().join("copy");
    copy_directory(&controller.data_dir(), &copy)?;
    controller.restart()?;
    ottla(&brokers[0], ENABLE, "")?;
    write_remote(&brokers[0], "t")?;

    for node in brokers.iter_mut().chain([&mut controller]) {
        node.stop()?;
    }
    recover_quorum(&mut controller, Some(&copy))?;
    brokers[1].set_property("log.initial.task.delay.ms", "0")?;
    start_all(&mut brokers)?;

    wait_until("the first broker to lead", TIMEOUT, || {
        drop(ottla(&brokers[0], "partition elect", ""));
        list_offset(&brokers[0], "t", "earliest") == Some(1)
    })?;
    ottla(&brokers[0], "produce t", "b\n")?;
    ottla(&brokers[0], "partition move t --to 12", "")?;
    write_remote(&brokers[1], "other")?;

    ottla(&brokers[1], ENABLE, "")?;
    wait_until("the remote record", TIMEOUT, || {
        consume(&brokers[1], "t").is_ok_and(|it| it == "a\nb\n")
    })
}

#[test]
fn follower_keeps_segments_that_its_leader_has_copied_to_another_store() -> Result<()> {
    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(2, &tiering_options(&store, ""))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };

    let wrong = TempDir::new("store")?;
    leader.stop()?;
    leader.set_property("ottla.tier.url", &format!("file://{}", wrong.path().display()))?;
    leader.restart()?;

    create_assigned_topic(leader.bootstrap(), "t", "11:12", TIERED)?;
    write_remote(leader, "t")?;
    wait_for_log(follower, "copy is not in this broker's store", 1)?;
    write_remote(leader, "t")?;
    ottla(leader, "partition move t --to 12", "")?;
    ensure!(consume(follower, "t")? == "a\na\n");

    copy_directory(&wrong.path().join("."), store.path())?;
    wait_until_remote(follower, "t")
}

#[test]
fn local_segment_whose_copy_is_lost_is_kept_despite_later_copies() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n", "c\n"] {
        ottla(&node, "produce t", value)?;
    }
    wait_for_log(&mut node, "copied a segment", 2)?;

    node.stop()?;
    delete_objects(&store, &format!("{:020}-*.log", 0))?;
    node.restart()?;
    ottla(&node, ENABLE, "")?;
    wait_for_log(&mut node, "copy is not in this broker's store", 1)?;

    create_assigned_topic(node.bootstrap(), "other", "1", TIERED)?;
    write_remote(&node, "other")?;
    ensure!(consume(&node, "t")? == "a\nb\nc\n");

    ottla(&node, "topic trim t --before 1 --yes", "")?;
    wait_until_remote(&node, "t")
}

#[test]
fn topic_that_the_store_rejects_does_not_stall_another() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(
        &store,
        "remote.log.manager.task.retry.backoff.max.ms=30000",
    ))?;

    // With its id, the name is too long for a directory.
    let rejected = "r".repeat(240);
    create_assigned_topic(node.bootstrap(), &rejected, &["1"; 24].join(","), TIERED)?;
    for partition in 0..24 {
        ottla(&node, &format!("produce {rejected} --partition {partition}"), "a\n")?;
    }
    wait_for_log(&mut node, "File name too long", 1)?;

    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;
    write_remote(&node, "t")
}

#[test]
fn client_does_not_create_the_metadata_topic_automatically() -> Result<()> {
    let store = TempDir::new("store")?;
    let node = running_node(tiering_options(&store, ""))?;

    let client = Client::new(ClientOptions::new(vec![node.bootstrap().parse()?]));
    let runtime = tokio::runtime::Runtime::new()?;
    for topic in ["__remote_log_metadata", "t"] {
        runtime.block_on(client.metadata(Some(&[topic]), true))?;
    }

    wait_for_state(&node, "PartitionCount")?;
    ensure!(run_kafka_tool("kafka-topics.sh", node.bootstrap(), "--list")? == "t\n");
    Ok(())
}

#[test]
fn lost_config_deletes_no_segment_of_a_topic_that_deletes_on_disable() -> Result<()> {
    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) = start_cluster(1, &tiering_options(&store, ""))?;
    let broker = &mut brokers[0];
    create_assigned_topic(broker.bootstrap(), "t", "11", "remote.log.delete.on.disable=true")?;
    create_assigned_topic(broker.bootstrap(), "other", "11", TIERED)?;
    write_remote(broker, "other")?;

    controller.stop()?;
    let copy = controller.dir().join("copy");
    copy_directory(&controller.data_dir(), &copy)?;
    controller.restart()?;
    ottla(broker, ENABLE, "")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;

    // This takes longer than a deletion would.
    write_remote(broker, "other")?;
    write_remote(broker, "other")?;
    ottla(broker, ENABLE, "")?;
    wait_until("the remote record", TIMEOUT, || consume(broker, "t").is_ok_and(|it| it == "a\n"))
}

/// Deletes all records of the metadata topic, which the running brokers do not notice.
fn trim_metadata(node: &Node) -> Result<()> {
    let file = node.dir().join("offsets.json");
    let partition = r#"{"topic":"__remote_log_metadata","partition":0,"offset":-1}"#;
    std::fs::write(&file, format!(r#"{{"version":1,"partitions":[{partition}]}}"#))?;

    let line = format!("--offset-json-file {}", file.display());
    run_kafka_tool("kafka-delete-records.sh", node.bootstrap(), &line).map(drop)
}

#[test]
fn rebuild_adds_the_copies_of_segments_that_are_still_local() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n"] {
        ottla(&node, "produce t", value)?;
    }
    wait_until("the copy", TIMEOUT, || list_offset(&node, "t", "latest-tiered") == Some(0))?;

    trim_metadata(&node)?;
    ottla(&node, &format!("tier rebuild {}", properties_path(&node)), "")?;
    ottla(&node, ENABLE, "")?;
    wait_until_remote(&node, "t")?;

    node.stop()?;
    node.restart()?;
    ensure!(consume(&node, "t")? == "a\nb\n");
    Ok(())
}

#[test]
fn rebuild_finds_the_source_after_a_restart_and_skips_a_corrupt_manifest() -> Result<()> {
    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut old = running_node(options.clone())?;
    create_assigned_topic(old.bootstrap(), "t", "1", TIERED)?;
    write_remote(&old, "t")?;
    write_remote(&old, "t")?;
    old.stop()?;

    let mut node = running_node(options)?;
    let file = properties_path(&node);
    ottla(&node, &format!("tier restore {file} --yes"), "")?;
    write_remote(&node, "t")?;
    write_remote(&node, "t")?;

    trim_metadata(&node)?;
    node.stop()?;
    node.restart()?;
    create_assigned_topic(node.bootstrap(), "new", "1", TIERED)?;
    write_remote(&node, "new")?;
    wait_until("a new backup", TIMEOUT, || {
        let checked = run_line(node.bootstrap(), &format!("tier check {file}"), "");
        checked.is_ok_and(|it| it.stdout.contains("backup has 2 topics"))
    })?;

    let status = run_json(&["-b", node.bootstrap(), "tier", "status"])?;
    ensure!(status[1]["topic"] == "t" && status[1]["missing_offsets"] == 4, "{status}");

    let last_manifest = format!("{:020}-*.rsm-manifest", 3);
    let corrupt = ["-name", &last_manifest, "-exec", "truncate", "-s", "1", "{}", "+"];
    ensure!(Command::new("find").arg(store.path()).args(corrupt).status()?.success());

    let rebuilt = run_line(node.bootstrap(), &format!("tier rebuild {file}"), "")?;
    ensure!(
        rebuilt.code != Some(0) && rebuilt.stdout.contains("Added 3 "),
        "{}{}",
        rebuilt.stdout,
        rebuilt.stderr
    );
    ensure!(ottla(&node, "consume t --from-beginning --count 3", "")? == "a\na\na\n");
    Ok(())
}

#[test]
fn deleted_metadata_of_own_and_restored_segments_is_rebuilt() -> Result<()> {
    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut old = running_node(options.clone())?;
    create_assigned_topic(old.bootstrap(), "t", "1", TIERED)?;
    write_remote(&old, "t")?;
    write_remote(&old, "t")?;
    old.stop()?;

    let mut node = running_node(options)?;
    let file = properties_path(&node);
    ottla(&node, &format!("tier restore {file} --yes"), "")?;
    write_remote(&node, "t")?;

    run_kafka_tool("kafka-topics.sh", node.bootstrap(), "--delete --topic __remote_log_metadata")?;
    wait_for_log(&mut node, "until you run `ottla tier rebuild`", 1)?;
    write_remote(&node, "t")?;

    for (flags, expected) in [(" --dry-run", "Would add 3 "), ("", "Added 3 "), ("", "Added 0 ")] {
        let output = ottla(&node, &format!("tier rebuild {file}{flags}"), "")?;
        ensure!(output.contains(expected), "{output}");
    }

    ensure!(consume(&node, "t")? == "a\na\na\na\n");
    ottla(&node, &format!("tier check {file} --checksums"), "").map(drop)
}

#[test]
fn topic_that_a_recovery_makes_read_only_again_keeps_its_own_records() -> Result<()> {
    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut old = running_node(options.clone())?;
    for topic in ["t", "other"] {
        create_assigned_topic(old.bootstrap(), topic, "1", TIERED)?;
    }
    write_remote(&old, "other")?;
    old.stop()?;

    let (mut controller, mut brokers) = start_cluster(1, &options)?;
    let broker = &mut brokers[0];
    let restore = format!("tier restore {} --yes", properties_path(broker));
    ottla(broker, &format!("{restore} --read-only"), "")?;

    controller.stop()?;
    let copy = controller.dir().join("copy");
    copy_directory(&controller.data_dir(), &copy)?;
    controller.restart()?;
    ottla(broker, &restore, "")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;
    wait_for_log(broker, "has records of its own", 1)?;
    ensure!(ottla(broker, &restore, "").is_err());

    ottla(broker, "config alter topic t --delete ottla.tier.source", "")?;
    ensure!(consume(broker, "t")? == "a\n");
    Ok(())
}

#[test]
fn segments_are_copied_beside_a_disk_that_cannot_open_a_file() -> Result<()> {
    copy_beside_a_blocked_copy(&[DiskCall::Open], "")
}

#[test]
fn copy_that_is_blocked_in_a_read_gives_up_its_slot() -> Result<()> {
    let one_slot =
        "remote.log.manager.copier.thread.pool.size=1 ottla.log.dir.hang.timeout.ms=2000";
    copy_beside_a_blocked_copy(&[DiskCall::Read, DiskCall::Write], one_slot)
}

/// They take the locks of partitions, unlike the threads that transfer segments.
fn check_tiering_threads_have_normal_priority(pid: u32) -> Result<()> {
    let nice = |stat: &str| Some(stat.rsplit_once(") ")?.1.split(' ').nth(16)?.to_owned());
    let normal = nice(&std::fs::read_to_string(format!("/proc/{pid}/stat"))?);

    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        // An idle thread may just have ended.
        let stat = std::fs::read_to_string(thread?.path().join("stat")).unwrap_or_default();
        ensure!(!stat.contains("(tiering)") || nice(&stat) == normal, "{stat}");
    }
    Ok(())
}

fn copy_beside_a_blocked_copy(calls: &'static [DiskCall], settings: &str) -> Result<()> {
    let store = TempDir::new("store")?;
    let disks = TempDir::new("disks")?;
    let [good, bad] = ["good", "bad"].map(|name| disks.path().join(name));
    let mut node = running_node(
        tiering_options(&store, settings)
            .with_property("log.dirs", &format!("{},{}", good.display(), bad.display())),
    )?;

    create_assigned_topic(node.bootstrap(), "__remote_log_metadata", "1", "")?;
    create_assigned_topic(
        node.bootstrap(),
        "t",
        "1",
        "segment.ms=1 remote.storage.enable=true remote.log.copy.disable=true",
    )?;
    create_assigned_topic(
        node.bootstrap(),
        "other",
        "1",
        "segment.ms=1 remote.storage.enable=true",
    )?;
    for topic in ["t", "t", "other"] {
        ottla(&node, &format!("produce {topic}"), "a\n")?;
    }
    ensure!(has_directory_of(&bad, "t") && has_directory_of(&good, "other"));

    let hang = HungDisk::start(node.pid()?, &bad.join("t-0"), calls)?;
    ottla(&node, "config alter topic t -s remote.log.copy.disable=false", "")?;
    wait_until("a blocked copy", TIMEOUT, || hang.blocked_threads() > 0)?;
    if calls.contains(&DiskCall::Write) {
        ensure!(ottla(&node, "--timeout 2 produce t", "a\n").is_err());
        wait_for_log(&mut node, "the log directory is hung", 1)?;
    }

    ottla(&node, "produce other", "b\n")?;
    wait_for_log(&mut node, "copied a segment", 1)?;
    check_tiering_threads_have_normal_priority(node.pid()?)
}

#[test]
fn segments_are_copied_and_deleted_locally_without_a_controller() -> Result<()> {
    let store = TempDir::new("store")?;
    let (mut controller, brokers) = start_cluster(2, &tiering_options(&store, ""))?;
    let leader = &brokers[0];
    create_assigned_topic(leader.bootstrap(), "t", "11:12", TIERED)?;
    write_remote(leader, "t")?;

    // Longer than `broker.session.timeout.ms`.
    controller.kill9()?;
    let killed = Instant::now();
    while killed.elapsed() < Duration::from_secs(10) {
        write_remote(leader, "t")?;
    }

    write_remote(leader, "t")
}

#[test]
fn read_only_topic_has_the_records_that_a_recovery_has_lost_with_their_metadata() -> Result<()> {
    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) = start_cluster(1, &tiering_options(&store, ""))?;
    let broker = &mut brokers[0];
    create_assigned_topic(broker.bootstrap(), "t", "11", "")?;

    controller.stop()?;
    let copy = controller.dir().join("copy");
    copy_directory(&controller.data_dir(), &copy)?;
    controller.restart()?;
    ottla(broker, ENABLE, "")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;
    ottla(broker, ENABLE, "")?;
    write_remote(broker, "t")?;

    let mut names =
        std::fs::read_dir(store.path())?.filter_map(|it| it.ok()?.file_name().into_string().ok());
    let source = names.find(|name| name.starts_with("t-")).context("no objects")?;
    let configs = format!("remote.storage.enable=true ottla.tier.source={source}");
    create_assigned_topic(broker.bootstrap(), "recovered", "11", &configs)?;

    wait_until("both records", TIMEOUT, || {
        consume(broker, "recovered").is_ok_and(|it| it == "a\na\n")
    })
}

#[test]
fn follower_that_restarts_after_a_remote_segment_learns_the_high_watermark() -> Result<()> {
    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "replica.high.watermark.checkpoint.interval.ms=200");
    let (_controller, mut brokers) = start_cluster(2, &options)?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__remote_log_metadata", "11", "")?;

    // The idle partition keeps the fetch session open.
    create_assigned_topic(leader.bootstrap(), "t", &["11:12"; 9].join(","), TIERED)?;
    follower.stop()?;
    for partition in 0..8 {
        ottla(leader, &format!("produce t --partition {partition}"), "a\n")?;
    }
    wait_until("local retention", TIMEOUT, || {
        run_kafka_tool(
            "kafka-get-offsets.sh",
            leader.bootstrap(),
            "--topic t --time earliest-local",
        )
        .is_ok_and(|it| it.matches(":1\n").count() == 8)
    })?;

    follower.restart()?;
    let checkpoint = follower.data_dir().join("replication-offset-checkpoint");
    wait_until("the high watermarks", TIMEOUT, || {
        std::fs::read_to_string(&checkpoint).is_ok_and(|it| it.matches(" 1\n").count() == 8)
    })
}

#[test]
fn segment_that_compaction_has_emptied_is_copied_and_deleted() -> Result<()> {
    let store = TempDir::new("store")?;
    let node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "segment.bytes=1048576")?;

    // The cleaner cannot merge segments of this size.
    for _ in 0..3 {
        ottla(&node, "produce t -k key -X enable.idempotence=false", &"a".repeat(600_000))?;
    }
    ottla(&node, "config alter topic t -s cleanup.policy=compact", "")?;
    let first = node.data_dir().join("t-0/00000000000000000000.log");
    wait_until("an empty segment", TIMEOUT, || first.metadata().is_ok_and(|it| it.len() == 0))?;

    ottla(&node, "config alter topic t -s cleanup.policy=delete", "")?;
    ottla(&node, ENABLE, "")?;
    wait_until_remote(&node, "t")
}

#[test]
fn segments_whose_metadata_is_lost_are_not_marked_as_superseded() -> Result<()> {
    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n", "c\n"] {
        ottla(&node, "produce t", value)?;
    }
    wait_for_log(&mut node, "copied a segment", 2)?;

    trim_metadata(&node)?;
    node.stop()?;
    node.restart()?;
    wait_for_log(&mut node, "copied a segment", 4)?;

    let log = node.process()?.output();
    ensure!(!log.contains("rollback"), "{log}");
    Ok(())
}
