//! Tiered storage with full disks, quorum recovery, restarts and elections.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Client, ClientOptions};
use ottla_testkit::{
    DiskCall, DiskFiller, HungDisk, Node, NodeOptions, SmallDisk, TempDir, copy_tree, files_below,
    is_ci, wait_until,
};

use super::{
    TIMEOUT, has_directory_of, options, recover_quorum, restore_backup, start_cluster,
    stop_and_back_up, wait_for_state,
};
use crate::support::{
    create_assigned_topic, properties_path, run_json, run_kafka_tool, run_line, running_node,
};

pub(crate) const TIERED: &str = "remote.storage.enable=true local.retention.ms=1 retention.ms=-1";
const ENABLE: &str = "config alter topic t -s remote.storage.enable=true -s local.retention.ms=1";

pub(crate) fn tiering_options(store: &TempDir, settings: &str) -> NodeOptions {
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

pub(crate) fn wait_until_remote(node: &Node, topic: &str) -> Result<()> {
    let is_remote = || {
        let end = list_offset(node, topic, "latest");
        end.is_some() && end == list_offset(node, topic, "earliest-local")
    };

    wait_until("local retention", TIMEOUT, is_remote).with_context(|| node.output_tail())
}

/// Writes one record, and waits until only the store has it.
pub(super) fn write_remote(node: &Node, topic: &str) -> Result<()> {
    node.ottla(&format!("produce {topic}"), "a\n")?;
    wait_until_remote(node, topic)
}

/// The objects whose names match `pattern`, which has one `*`. Fails if there are none.
pub(super) fn find_objects(store: &TempDir, pattern: &str) -> Result<Vec<PathBuf>> {
    let (prefix, suffix) = pattern.split_once('*').context("no wildcard")?;
    let objects = Vec::from_iter(files_below(store.path()).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(prefix) && name.ends_with(suffix)
    }));

    ensure!(!objects.is_empty(), "no object matches {pattern}");
    Ok(objects)
}

fn delete_objects(store: &TempDir, pattern: &str) -> Result<()> {
    for object in find_objects(store, pattern)? {
        // The running broker may have renamed or deleted it.
        ottla_log::storage::if_exists(std::fs::remove_file(object))?;
    }
    Ok(())
}

fn has_objects(store: &TempDir, topic: &str) -> bool {
    has_directory_of(store.path(), topic)
}

#[test]
fn quorum_recovery_deletes_no_remote_segment() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) = start_cluster(1, &tiering_options(&store, ""))?;
    let broker = &mut brokers[0];
    create_assigned_topic(broker.bootstrap(), "t", "11", "")?;
    create_assigned_topic(broker.bootstrap(), "deleted", "11", TIERED)?;
    write_remote(broker, "deleted")?;

    let copy = stop_and_back_up(&mut controller)?;
    controller.restart()?;

    create_assigned_topic(broker.bootstrap(), "lost", "11", TIERED)?;
    broker.ottla(ENABLE, "")?;
    write_remote(broker, "lost")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;

    // This takes longer than a deletion of the other two would.
    write_remote(broker, "deleted")?;
    broker.ottla("topic delete deleted --yes", "")?;
    wait_until("the requested deletion", TIMEOUT, || !has_objects(&store, "deleted"))?;
    ensure!(has_objects(&store, "lost") && has_objects(&store, "t"));

    broker.ottla(ENABLE, "")?;
    wait_until("the remote record", TIMEOUT, || broker.consume("t").is_ok_and(|it| it == "a\n"))
}

#[test]
fn remote_records_outlive_the_default_and_a_delayed_retention() -> Result<()> {
    simulated!();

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
    node.ottla("config alter topic t -s retention.ms=1", "")?;

    // The plan that copies a segment has also applied retention.
    for value in ["b\n", "c\n"] {
        node.ottla("produce t", value)?;
    }
    node.wait_for_log("copied a segment", 1)?;
    ensure!(node.consume("t")? == "a\na\nb\nc\n");
    Ok(())
}

#[test]
fn broker_copies_and_deletes_nothing_in_a_store_without_the_segments_of_its_cluster() -> Result<()>
{
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, "ottla.tier.backup.interval.ms=1000"))?;
    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;

    let empty = TempDir::new("store")?;
    node.stop()?;
    node.set_property("ottla.tier.url", &format!("file://{}", empty.path().display()))?;
    node.restart()?;

    node.wait_for_log("failed to save all topics", 1)?;
    node.ottla("produce t", "b\n")?;
    node.wait_for_log("failed to copy a segment", 1)?;
    ensure!(node.output_tail().contains("the store lacks this cluster's segments"));
    ensure!(!has_objects(&empty, "t"));

    node.ottla("topic delete t --yes", "")?;
    node.wait_for_log("failed to delete remote segments", 1)?;
    node.stop()?;
    node.set_property("ottla.tier.url", &format!("file://{}", store.path().display()))?;
    node.restart()?;
    wait_until("the deletion", TIMEOUT, || !has_objects(&store, "t"))
}

#[test]
fn tiering_resumes_in_an_empty_store_once_the_lost_records_are_trimmed() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;

    node.stop()?;
    delete_objects(&store, "*")?;
    node.restart()?;

    node.ottla("topic trim t --before 1 --yes", "")?;
    write_remote(&node, "t")?;
    node.wait_for_log("deleted remote segments", 1)
}

#[test]
fn segments_are_copied_from_a_full_disk() -> Result<()> {
    simulated!();

    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here (CI: {})", is_ci());
        return Ok(());
    };

    let store = TempDir::new("store")?;
    let data = disk.path().join("data").display().to_string();
    let node = running_node(tiering_options(&store, "").with_property("log.dirs", &data))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "segment.ms=1")?;
    for value in ["a\n", "b\n"] {
        node.ottla("produce t", value)?;
    }

    let filler = DiskFiller::create(disk.path())?;
    filler.fill_until_free(0)?;
    node.ottla(ENABLE, "")?;
    node.wait_for_log("copied a segment", 1)
}

#[test]
fn election_keeps_the_log_start_after_tiering_was_disabled_and_enabled() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "follower.fetch.last.tiered.offset.enable=true");
    let (_controller, mut brokers) = start_cluster(2, &options)?;
    let leader = &mut brokers[0];
    create_assigned_topic(leader.bootstrap(), "t", "11", &format!("{TIERED} segment.ms=1"))?;
    write_remote(leader, "t")?;

    leader.ottla("config alter topic t -s local.retention.ms=-2", "")?;
    for value in ["b\n", "c\n"] {
        leader.ottla("produce t", value)?;
    }
    leader.wait_for_log("copied a segment", 2)?;
    leader.ottla("partition move t --to 11,12", "")?;

    let disable = "-s remote.storage.enable=false -s remote.log.delete.on.disable=true";
    leader.ottla(&format!("config alter topic t {disable}"), "")?;
    wait_until("the deletion", TIMEOUT, || !has_objects(&store, "t"))?;
    leader.ottla("config alter topic t -s remote.storage.enable=true", "")?;
    leader.wait_for_log("copied a segment", 3)?;

    leader.ottla("partition move t --to 12", "")?;
    wait_for_state(&brokers[1], "Leader: 12")?;
    ensure!(brokers[1].consume("t")? == "b\nc\n");
    Ok(())
}

#[test]
fn restore_skips_the_records_that_a_rollback_has_discarded() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut node = running_node(options.clone())?;
    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;

    let backup = stop_and_back_up(&mut node)?;
    node.restart()?;
    node.ottla("produce t", "discarded\ndiscarded\ndiscarded\ndiscarded\n")?;
    wait_until_remote(&node, "t")?;

    node.stop()?;
    restore_backup(&backup, &node.data_dir())?;
    node.restart()?;
    write_remote(&node, "t")?;
    write_remote(&node, "t")?;
    node.stop()?;

    let new = running_node(options)?;
    new.ottla(&format!("tier restore {} --yes", properties_path(&new)), "")?;
    ensure!(new.consume("t")? == "a\na\na\n");
    Ok(())
}

#[test]
fn future_timestamp_does_not_keep_a_copied_segment_on_the_disk() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let node = running_node(tiering_options(&store, ""))?;
    let configs = format!("{TIERED} segment.ms=1 message.timestamp.after.max.ms={}", i64::MAX);
    create_assigned_topic(node.bootstrap(), "t", "1", &configs)?;

    for timestamp in [9_000_000_000_000_u64, 9_000_000_001_000] {
        node.ottla("produce t -i json", &format!(r#"{{"value":"a","timestamp_ms":{timestamp}}}"#))?;
    }

    wait_until("local retention", TIMEOUT, || Some(0) < list_offset(&node, "t", "earliest-local"))
}

#[test]
fn new_replica_skips_a_remote_segment_without_indexes() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(2, &tiering_options(&store, ""))?;
    let leader = &mut brokers[0];
    create_assigned_topic(leader.bootstrap(), "t", "11", &format!("{TIERED} segment.ms=1"))?;
    write_remote(leader, "t")?;

    delete_objects(&store, "*.indexes")?;

    leader.ottla("config alter topic t -s local.retention.ms=-2", "")?;
    for value in ["b\n", "c\n"] {
        leader.ottla("produce t", value)?;
    }
    leader.wait_for_log("copied a segment", 2)?;

    leader.ottla("partition move t --to 11,12 --no-wait", "")?;
    wait_for_state(leader, "Isr: 11,12")
}

#[test]
fn restored_topic_keeps_the_retention_that_it_inherited() -> Result<()> {
    simulated!();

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
    new.ottla(&format!("tier restore {} --yes", properties_path(&new)), "")?;
    ensure!(new.ottla("migrate status --json", "")?.contains(r#""restored_topic""#));
    wait_for_state(&new, "retention.ms=3600000")?;
    wait_for_state(&new, "retention.bytes=-1")?;

    write_remote(&new, "t")?;
    ensure!(new.consume("t")? == "a\na\na\n");
    Ok(())
}

#[test]
fn former_follower_takes_back_remote_records_after_a_lost_config() -> Result<()> {
    simulated!();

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

    let copy = stop_and_back_up(&mut controller)?;
    controller.restart()?;
    brokers[0].ottla(ENABLE, "")?;
    write_remote(&brokers[0], "t")?;

    for node in brokers.iter_mut().chain([&mut controller]) {
        node.stop()?;
    }
    recover_quorum(&mut controller, Some(&copy))?;
    brokers[1].set_property("log.initial.task.delay.ms", "0")?;
    brokers.start_all()?;

    wait_until("the first broker to lead", TIMEOUT, || {
        drop(brokers[0].ottla("partition elect", ""));
        list_offset(&brokers[0], "t", "earliest") == Some(1)
    })?;
    brokers[0].ottla("produce t", "b\n")?;
    brokers[0].ottla("partition move t --to 12", "")?;
    write_remote(&brokers[1], "other")?;

    brokers[1].ottla(ENABLE, "")?;
    wait_until("the remote record", TIMEOUT, || {
        brokers[1].consume("t").is_ok_and(|it| it == "a\nb\n")
    })
}

#[test]
fn follower_keeps_segments_that_its_leader_has_copied_to_another_store() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let (_controller, mut brokers) = start_cluster(2, &tiering_options(&store, ""))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };

    let wrong = TempDir::new("store")?;
    leader.stop()?;
    leader.set_property("ottla.tier.url", &format!("file://{}", wrong.path().display()))?;
    leader.restart()?;

    create_assigned_topic(leader.bootstrap(), "t", "11:12", TIERED)?;
    write_remote(leader, "t")?;
    follower.wait_for_log("copy is not in this broker's store", 1)?;
    write_remote(leader, "t")?;
    leader.ottla("partition move t --to 12", "")?;
    ensure!(follower.consume("t")? == "a\na\n");

    copy_tree(wrong.path(), store.path())?;
    wait_until_remote(follower, "t")
}

#[test]
fn local_segment_whose_copy_is_lost_is_kept_despite_later_copies() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n", "c\n"] {
        node.ottla("produce t", value)?;
    }
    node.wait_for_log("copied a segment", 2)?;

    node.stop()?;
    delete_objects(&store, &format!("{:020}-*.log", 0))?;
    node.restart()?;
    node.ottla(ENABLE, "")?;
    node.wait_for_log("copy is not in this broker's store", 1)?;

    create_assigned_topic(node.bootstrap(), "other", "1", TIERED)?;
    write_remote(&node, "other")?;
    ensure!(node.consume("t")? == "a\nb\nc\n");

    node.ottla("topic trim t --before 1 --yes", "")?;
    wait_until_remote(&node, "t")
}

#[test]
fn topic_that_the_store_rejects_does_not_stall_another() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let node = running_node(tiering_options(
        &store,
        "remote.log.manager.task.retry.backoff.max.ms=30000",
    ))?;

    // With its id, the name is too long for a directory.
    let rejected = "r".repeat(240);
    create_assigned_topic(node.bootstrap(), &rejected, &["1"; 24].join(","), TIERED)?;
    for partition in 0..24 {
        node.ottla(&format!("produce {rejected} --partition {partition}"), "a\n")?;
    }
    node.wait_for_log("File name too long", 1)?;

    create_assigned_topic(node.bootstrap(), "t", "1", TIERED)?;
    write_remote(&node, "t")?;
    write_remote(&node, "t")
}

#[test]
fn client_does_not_create_the_metadata_topic_automatically() -> Result<()> {
    simulated!();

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
    simulated!();

    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) = start_cluster(1, &tiering_options(&store, ""))?;
    let broker = &mut brokers[0];
    create_assigned_topic(broker.bootstrap(), "t", "11", "remote.log.delete.on.disable=true")?;
    create_assigned_topic(broker.bootstrap(), "other", "11", TIERED)?;
    write_remote(broker, "other")?;

    let copy = stop_and_back_up(&mut controller)?;
    controller.restart()?;
    broker.ottla(ENABLE, "")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;

    // This takes longer than a deletion would.
    write_remote(broker, "other")?;
    write_remote(broker, "other")?;
    broker.ottla(ENABLE, "")?;
    wait_until("the remote record", TIMEOUT, || broker.consume("t").is_ok_and(|it| it == "a\n"))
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
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n"] {
        node.ottla("produce t", value)?;
    }
    wait_until("the copy", TIMEOUT, || list_offset(&node, "t", "latest-tiered") == Some(0))?;

    trim_metadata(&node)?;
    node.ottla(&format!("tier rebuild {}", properties_path(&node)), "")?;
    node.ottla(ENABLE, "")?;
    wait_until_remote(&node, "t")?;

    node.stop()?;
    node.restart()?;
    ensure!(node.consume("t")? == "a\nb\n");
    Ok(())
}

#[test]
fn rebuild_finds_the_source_after_a_restart_and_skips_a_corrupt_manifest() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut old = running_node(options.clone())?;
    create_assigned_topic(old.bootstrap(), "t", "1", TIERED)?;
    write_remote(&old, "t")?;
    write_remote(&old, "t")?;
    old.stop()?;

    let mut node = running_node(options)?;
    let file = properties_path(&node);
    node.ottla(&format!("tier restore {file} --yes"), "")?;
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

    for manifest in find_objects(&store, &format!("{:020}-*.rsm-manifest", 3))? {
        std::fs::File::options().write(true).open(manifest)?.set_len(1)?;
    }

    let rebuilt = run_line(node.bootstrap(), &format!("tier rebuild {file}"), "")?;
    ensure!(
        rebuilt.code != Some(0) && rebuilt.stdout.contains("Added 3 "),
        "{}{}",
        rebuilt.stdout,
        rebuilt.stderr
    );
    ensure!(node.ottla("consume t --from-beginning --count 3", "")? == "a\na\na\n");
    Ok(())
}

#[test]
fn deleted_metadata_of_own_and_restored_segments_is_rebuilt() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "ottla.tier.backup.interval.ms=200");
    let mut old = running_node(options.clone())?;
    create_assigned_topic(old.bootstrap(), "t", "1", TIERED)?;
    write_remote(&old, "t")?;
    write_remote(&old, "t")?;
    old.stop()?;

    let node = running_node(options)?;
    let file = properties_path(&node);
    node.ottla(&format!("tier restore {file} --yes"), "")?;
    write_remote(&node, "t")?;

    run_kafka_tool("kafka-topics.sh", node.bootstrap(), "--delete --topic __remote_log_metadata")?;
    node.wait_for_log("until you run `ottla tier rebuild`", 1)?;
    write_remote(&node, "t")?;

    for (flags, expected) in [(" --dry-run", "Would add 3 "), ("", "Added 3 "), ("", "Added 0 ")] {
        let output = node.ottla(&format!("tier rebuild {file}{flags}"), "")?;
        ensure!(output.contains(expected), "{output}");
    }

    ensure!(node.consume("t")? == "a\na\na\na\n");
    node.ottla(&format!("tier check {file} --checksums"), "").map(drop)
}

#[test]
fn topic_that_a_recovery_makes_read_only_again_keeps_its_own_records() -> Result<()> {
    simulated!();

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
    broker.ottla(&format!("{restore} --read-only"), "")?;
    let report = run_line(broker.bootstrap(), "doctor", "")?.stdout;
    ensure!(report.contains("these topics reject writes"), "{report}");

    let copy = stop_and_back_up(&mut controller)?;
    controller.restart()?;
    broker.ottla(&restore, "")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;
    broker.wait_for_log("has records of its own", 1)?;
    ensure!(broker.ottla(&restore, "").is_err());

    broker.ottla("config alter topic t --delete ottla.tier.source", "")?;
    ensure!(broker.consume("t")? == "a\n");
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
    let node = running_node(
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
        node.ottla(&format!("produce {topic}"), "a\n")?;
    }
    ensure!(has_directory_of(&bad, "t") && has_directory_of(&good, "other"));

    let hang = HungDisk::start(node.pid()?, &bad.join("t-0"), calls)?;
    node.ottla("config alter topic t -s remote.log.copy.disable=false", "")?;
    wait_until("a blocked copy", TIMEOUT, || hang.blocked_threads() > 0)?;
    if calls.contains(&DiskCall::Write) {
        ensure!(node.ottla("--timeout 2 produce t", "a\n").is_err());
        node.wait_for_log("the log directory is hung", 1)?;
    }

    node.ottla("produce other", "b\n")?;
    node.wait_for_log("copied a segment", 1)?;
    check_tiering_threads_have_normal_priority(node.pid()?)
}

#[test]
fn segments_are_copied_and_deleted_locally_without_a_controller() -> Result<()> {
    simulated!();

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
    simulated!();

    let store = TempDir::new("store")?;
    let (mut controller, mut brokers) = start_cluster(1, &tiering_options(&store, ""))?;
    let broker = &mut brokers[0];
    create_assigned_topic(broker.bootstrap(), "t", "11", "")?;

    let copy = stop_and_back_up(&mut controller)?;
    controller.restart()?;
    broker.ottla(ENABLE, "")?;
    write_remote(broker, "t")?;

    broker.stop()?;
    controller.stop()?;
    recover_quorum(&mut controller, Some(&copy))?;
    broker.restart()?;
    broker.ottla(ENABLE, "")?;
    write_remote(broker, "t")?;

    let mut names =
        std::fs::read_dir(store.path())?.filter_map(|it| it.ok()?.file_name().into_string().ok());
    let source = names.find(|name| name.starts_with("t-")).context("no objects")?;
    let configs = format!("remote.storage.enable=true ottla.tier.source={source}");
    create_assigned_topic(broker.bootstrap(), "recovered", "11", &configs)?;

    wait_until("both records", TIMEOUT, || {
        broker.consume("recovered").is_ok_and(|it| it == "a\na\n")
    })
}

#[test]
fn follower_that_restarts_after_a_remote_segment_learns_the_high_watermark() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let options = tiering_options(&store, "replica.high.watermark.checkpoint.interval.ms=200");
    let (_controller, mut brokers) = start_cluster(2, &options)?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__remote_log_metadata", "11", "")?;

    // The idle partition keeps the fetch session open.
    create_assigned_topic(leader.bootstrap(), "t", &["11:12"; 9].join(","), TIERED)?;
    follower.stop()?;
    for partition in 0..8 {
        leader.ottla(&format!("produce t --partition {partition}"), "a\n")?;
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
    simulated!();

    let store = TempDir::new("store")?;
    let node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "segment.bytes=1048576")?;

    // The cleaner cannot merge segments of this size.
    for _ in 0..3 {
        node.ottla("produce t -k key -X enable.idempotence=false", &"a".repeat(600_000))?;
    }
    node.ottla("config alter topic t -s cleanup.policy=compact", "")?;
    let first = node.data_dir().join("t-0/00000000000000000000.log");
    wait_until("an empty segment", TIMEOUT, || first.metadata().is_ok_and(|it| it.len() == 0))?;

    node.ottla("config alter topic t -s cleanup.policy=delete", "")?;
    node.ottla(ENABLE, "")?;
    wait_until_remote(&node, "t")
}

#[test]
fn segments_whose_metadata_is_lost_are_not_marked_as_superseded() -> Result<()> {
    simulated!();

    let store = TempDir::new("store")?;
    let mut node = running_node(tiering_options(&store, ""))?;
    create_assigned_topic(node.bootstrap(), "t", "1", "remote.storage.enable=true segment.ms=1")?;
    for value in ["a\n", "b\n", "c\n"] {
        node.ottla("produce t", value)?;
    }
    node.wait_for_log("copied a segment", 2)?;

    trim_metadata(&node)?;
    node.stop()?;
    node.restart()?;
    node.wait_for_log("copied a segment", 4)?;

    let log = node.process()?.output();
    ensure!(!log.contains("rollback"), "{log}");
    Ok(())
}
