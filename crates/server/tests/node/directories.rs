//! Log directory failures, at startup and at runtime.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Admin, Client, ClientOptions, TopicPartition};
use ottla_testkit::{
    DiskCall, DiskFault, Node, NodeOptions, NodeSet, TempDir, copy_tree, fail_disk_call,
    free_address, http_get, matching_files, wait_until,
};
use ottla_types::{NodeId, PartitionIndex};
use serde_json::Value;

use crate::brokers::{formatted_broker, start_controllers};
use crate::support::{
    check_failure, properties_path, run_json, run_ok, run_ottla, run_ottla_with_input, running_node,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const MOVE_THROTTLE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

#[test]
fn node_starts_with_an_offline_directory_unless_it_holds_the_metadata() {
    let temp_dir = TempDir::new("dirs").unwrap();
    let [first, second] = ["a", "b"].map(|dir| temp_dir.path().join(dir));
    let dirs = format!("{},{}", first.display(), second.display());
    let mut node = running_node(NodeOptions::default().with_property("log.dirs", &dirs)).unwrap();
    node.stop().unwrap();
    let moved_dir = temp_dir.path().join("away");
    std::fs::rename(&second, &moved_dir).unwrap();
    std::fs::write(&second, "no directory").unwrap();
    node.restart().unwrap();
    let output = node.process().unwrap().output();
    assert!(output.contains("the log directory failed and is offline"), "{output}");
    node.ottla("topic create t", "").unwrap();
    node.stop().unwrap();

    std::fs::remove_file(&second).unwrap();
    std::fs::rename(&moved_dir, &second).unwrap();
    // With the order reversed, the metadata log would be expected in the wrong directory, and the node would know no
    // topics.
    let order = format!("log.dirs={},{}", second.display(), first.display());
    let reversed = run_ottla(&["server", &properties_path(&node), "--override", &order]).unwrap();
    let expected = format!("this node's metadata log is in {}", first.display());
    check_failure("reversed log.dirs", &reversed, 7, &[&expected, "metadata.log.dir="]).unwrap();
    assert!(first.join("t-0").exists() || second.join("t-0").exists());
    std::fs::rename(&first, &moved_dir).unwrap();
    std::fs::write(&first, "no directory").unwrap();
    let result = run_ottla(&["server", &properties_path(&node)]).unwrap();
    check_failure("no metadata directory", &result, 1, &["failed to access"]).unwrap();
}

#[test]
fn node_exits_when_its_only_directory_fails() {
    let temp_dir = TempDir::new("dirs").unwrap();
    let data = temp_dir.path().join("data");
    let options = NodeOptions::default()
        .with_property("log.dirs", &data.display().to_string())
        .with_property("log.segment.bytes", "1048576");
    let mut node = running_node(options).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "t"], "").unwrap();
    // Without this directory the next segment cannot be created.
    std::fs::rename(data.join("t-0"), temp_dir.path().join("away")).unwrap();
    let line = format!("{}\n", "x".repeat(100_000));
    run_ottla_with_input(&["-b", &bootstrap, "--timeout", "5", "produce", "t"], &line.repeat(30))
        .unwrap();
    let status = node.process().unwrap().wait(Duration::from_secs(30)).unwrap();
    let output = node.process().unwrap().output();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("the metadata log directory"), "{output}");
}

/// A disk failure at the end of a move can leave a replica in two log directories. The broker must serve the copy in
/// the directory that the controller has assigned, because that copy has all records.
#[test]
fn duplicate_partition_is_served_from_the_assigned_directory() {
    let temp_dir = TempDir::new("dirs").unwrap();
    let dirs = ["a", "b"].map(|dir| temp_dir.path().join(dir));
    let list = format!("{},{}", dirs[0].display(), dirs[1].display());
    let mut node = running_node(NodeOptions::default().with_property("log.dirs", &list)).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "t", "--partitions", "2"], "").unwrap();
    let dir_index = |name: &str| dirs.iter().position(|dir| dir.join(name).exists()).unwrap();
    let names = ["t-0", "t-1"];
    assert_ne!(dir_index(names[0]), dir_index(names[1]), "one partition in each directory");
    node.stop().unwrap();
    // Save an empty copy of each partition. The copies are later put into the other log directory as stale duplicates.
    for (name, from) in names.map(|name| (name, dir_index(name))) {
        copy_tree(&dirs[from].join(name), &temp_dir.path().join(name)).unwrap();
    }
    node.restart().unwrap();
    for partition in ["0", "1"] {
        let produce = ["-b", &bootstrap, "produce", "t", "--partition", partition];
        run_ok(&produce, &format!("value {partition}\n")).unwrap();
    }
    node.stop().unwrap();
    for (name, from) in names.map(|name| (name, dir_index(name))) {
        std::fs::rename(temp_dir.path().join(name), dirs[1 - from].join(name)).unwrap();
    }
    node.restart().unwrap();
    let mut values: Vec<_> = node.consume("t").unwrap().lines().map(String::from).collect();
    values.sort();
    assert_eq!(values, ["value 0", "value 1"]);
}

#[test]
fn empty_partition_directory_is_not_served_while_the_assigned_log_dir_is_offline() -> Result<()> {
    simulated!();

    let temp_dir = TempDir::new("dirs")?;
    let [first, second, moved_dir] = ["a", "b", "away"].map(|dir| temp_dir.path().join(dir));
    let list = format!("{},{}", first.display(), second.display());
    let mut node = running_node(NodeOptions::default().with_property("log.dirs", &list))?;
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "t", "--partitions", "2"], "")?;
    let index = if second.join("t-0").exists() { "0" } else { "1" };
    let produce = ["-b", &bootstrap, "--timeout", "3", "produce", "t", "--partition", index];
    run_ok(&produce, "kept\n")?;
    node.stop()?;
    std::fs::create_dir(first.join(format!("t-{index}")))?;
    std::fs::rename(&second, &moved_dir)?;
    std::fs::write(&second, "no directory")?;
    node.restart()?;
    ensure!(run_ottla_with_input(&produce, "at offset 0 again\n")?.code != Some(0));
    node.stop()?;
    std::fs::remove_file(&second)?;
    std::fs::rename(&moved_dir, &second)?;
    node.restart()?;
    ensure!(node.consume("t")? == "kept\n");
    Ok(())
}

#[test]
fn deleted_records_stay_deleted_after_a_move_and_a_kill() -> Result<()> {
    let temp_dir = TempDir::new("dirs")?;
    let dirs = ["a", "b"].map(|dir| temp_dir.path().join(dir));
    let list = format!("{},{}", dirs[0].display(), dirs[1].display());
    let mut node = running_node(NodeOptions::default().with_property("log.dirs", &list))?;
    let bootstrap = node.bootstrap().to_owned();
    // The log start offset is inside a batch, so it cannot be derived from the copied batches.
    for value in ["deleted\n", "deleted\nkept\n"] {
        run_ok(&["-b", &bootstrap, "produce", "t"], value)?;
    }
    run_ok(&["-b", &bootstrap, "topic", "trim", "t", "--before", "2", "--yes"], "")?;
    let target = dirs.iter().find(|dir| !dir.join("t-0").exists()).context("no other directory")?;
    move_replica(&bootstrap, target)?;
    wait_until("the move", TIMEOUT, || target.join("t-0").exists())?;
    node.kill9()?;
    node.restart()?;
    let read = node.consume("t")?;
    ensure!(read == "kept\n", "{read}");
    Ok(())
}

/// A future log is not synced until it has caught up, so a reboot may leave a gap in it. In a compacted topic the gap
/// looks like the result of compaction.
#[test]
fn future_log_from_a_failed_directory_is_not_trusted() -> Result<()> {
    let temp_dir = TempDir::new("dirs")?;
    let [first, second, metadata] = ["a", "b", "metadata"].map(|dir| temp_dir.path().join(dir));
    let options = NodeOptions::default()
        .with_property("log.dirs", &format!("{},{}", first.display(), second.display()))
        .with_property("metadata.log.dir", &metadata.display().to_string())
        .with_property("log.segment.bytes", "1048576")
        .with_property(MOVE_THROTTLE, "1");
    let mut node = running_node(options)?;
    let bootstrap = node.bootstrap().to_owned();
    let run = |args: &[&str], input: &str| run_ok(&[&["-b", &bootstrap], args].concat(), input);
    run(
        &[
            "topic",
            "create",
            "t",
            "-c",
            "cleanup.policy=compact",
            "-c",
            "min.compaction.lag.ms=3600000",
        ],
        "",
    )?;
    for key in ["a", "b", "c"] {
        run(&["produce", "t", "--key", key], &"x".repeat(600_000))?;
    }
    let (source, target) =
        if first.join("t-0").exists() { (first, second) } else { (second, first) };
    move_replica(&bootstrap, &target)?;
    let future = matching_files(&target, "-future")?.pop().context("no future log")?;
    let pid = node.process()?.pid();
    let failed = std::thread::scope(|scope| {
        let error = io::Error::from_raw_os_error(5);
        let fault = DiskFault { call: DiskCall::Sync, skipped: 0, error };
        let tracer = scope.spawn(|| fail_disk_call(pid, fault, &source, TIMEOUT));
        while !tracer.is_finished() {
            run_ottla_with_input(
                &["-b", &bootstrap, "--timeout", "1", "produce", "t", "--key", "z"],
                "late",
            )?;
        }
        tracer.join().ok().context("the tracer panicked")?
    })?;
    ensure!(failed.is_some(), "nothing was synced in {}", source.display());
    node.stop()?;
    ensure!(!target.join(".kafka_cleanshutdown").exists());

    // Simulate a future log in which only the first segment's data was lost.
    let segments = matching_files(&source.join("t-0"), ".log")?;
    ensure!(segments.len() == 3, "{segments:?}");
    for (index, segment) in segments.iter().enumerate() {
        let bytes = if index == 0 { Vec::new() } else { std::fs::read(segment)? };
        std::fs::write(future.join(segment.file_name().context("no file name")?), bytes)?;
    }
    node.restart()?;
    run(&["config", "alter", "broker", "1", "--set", &format!("{MOVE_THROTTLE}=1000000000")], "")?;
    wait_until("the move", TIMEOUT, || target.join("t-0").exists())?;
    let read = run(&["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.lines().filter(|line| line.len() == 600_000).count() == 3);
    Ok(())
}

#[test]
fn resumed_move_does_not_resurrect_a_deleted_key() -> Result<()> {
    simulated!();

    let temp_dir = TempDir::new("dirs")?;
    let [first, second, moved_dir] = ["a", "b", "away"].map(|dir| temp_dir.path().join(dir));
    let options = NodeOptions::default()
        .with_property("log.dirs", &format!("{},{}", first.display(), second.display()))
        .with_property("log.cleaner.backoff.ms", "100")
        .with_property("log.cleanup.policy", "compact")
        .with_property("log.roll.ms", "100")
        .with_property("log.cleaner.delete.retention.ms", "1")
        .with_property("log.cleaner.min.cleanable.ratio", "0")
        .with_property(MOVE_THROTTLE, "1");
    let mut node = running_node(options)?;
    let bootstrap = node.bootstrap().to_owned();
    let run = |args: &[&str], input: &str| run_ok(&[&["-b", &bootstrap], args].concat(), input);
    let has_key = || {
        let keys = run(&["consume", "t", "--from-beginning", "--exit-at-end", "-f", "%k "], "");
        keys.map(|keys| keys.contains("gone"))
    };
    run(&["produce", "t", "--key", "gone"], "old")?;
    ensure!(first.join("t-0").exists());
    node.stop()?;
    let future = second.join(format!("t-0.{}-future", "ab".repeat(16)));
    copy_tree(&first.join("t-0"), &future)?;
    std::fs::rename(&second, &moved_dir)?;
    std::fs::write(&second, "no directory")?;
    node.restart()?;
    run(&["produce", "t", "--key", "gone", "-Z"], "\n")?;
    wait_until("the tombstone to expire", TIMEOUT, || {
        run(&["produce", "t", "--key", "other"], "x").is_ok() && has_key().is_ok_and(|has| !has)
    })?;
    node.stop()?;
    std::fs::remove_file(&second)?;
    std::fs::rename(&moved_dir, &second)?;
    node.restart()?;
    run(&["config", "alter", "broker", "1", "--set", &format!("{MOVE_THROTTLE}=1000000000")], "")?;
    wait_until("the move", TIMEOUT, || second.join("t-0").exists())?;
    ensure!(!has_key()?);
    Ok(())
}

/// A gap in a compacted log is normal, but after a power cut it may be a lost write. The broker must therefore remember
/// the power cut (by keeping the old boot id) across restarts, until it has checked the log.
#[test]
fn a_power_cut_is_remembered_while_a_partition_cannot_be_opened() -> Result<()> {
    simulated!();

    let mut node = running_node(
        NodeOptions::default()
            .with_property("replica.high.watermark.checkpoint.interval.ms", "100"),
    )?;
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "produce", "linked"], "x")?;
    node.kill9()?;
    let [link, boot_id] = ["linked-0", "ottla-boot-id"].map(|name| node.data_dir().join(name));
    let [disk, unmounted] = ["disk", "unmounted"].map(|name| node.dir().join(name));
    std::fs::rename(&link, &unmounted)?;
    std::os::unix::fs::symlink(&disk, &link)?;
    std::fs::write(&boot_id, "earlier")?;
    let is_remembered = || std::fs::read(&boot_id).is_ok_and(|id| id == b"earlier");
    node.restart()?;
    // The task that writes the checkpoints also stores the boot id, so wait until it has run twice.
    for topic in ["first", "second"] {
        run_ok(&["-b", &bootstrap, "produce", topic], "x")?;
        let checkpoint = node.data_dir().join("replication-offset-checkpoint");
        wait_until("a checkpoint", TIMEOUT, || {
            std::fs::read_to_string(&checkpoint).is_ok_and(|text| text.contains(topic))
        })?;
    }
    ensure!(is_remembered());
    node.stop()?;
    std::fs::rename(&unmounted, &disk)?;
    node.restart()?;
    wait_until("the new boot id", TIMEOUT, || !is_remembered())
}

/// Starts moving partition `t-0` on node 1 to another log directory.
fn move_replica(bootstrap: &str, target: &Path) -> Result<()> {
    let moves = [(TopicPartition::new("t", PartitionIndex(0)), target.display().to_string())];
    tokio::runtime::Runtime::new()?.block_on(async {
        let admin = Admin::new(Client::new(ClientOptions::new(vec![bootstrap.parse()?])));
        admin.move_replicas_to_dirs(NodeId(1), &moves).await?;
        Ok(())
    })
}

/// The partitions of a topic, as reported by this broker.
fn partitions(node: &Node, topic: &str) -> Result<Vec<Value>> {
    let listed = run_json(&["-b", node.bootstrap(), "partition", "list", topic])?;
    Ok(listed.as_array().context("partitions")?.clone())
}

fn is_in_sync(partition: &Value, broker: u64) -> bool {
    partition["isr"].as_array().is_some_and(|isr| isr.iter().any(|id| *id == broker))
}

/// One log directory fails on one of three brokers. Its partitions get new leaders and its replicas leave the ISR, the
/// same process keeps serving the other partitions, and after a restart all replicas rejoin the ISR.
#[test]
fn failed_directory_takes_only_its_replicas_offline() -> Result<()> {
    let controllers = start_controllers(1, &NodeOptions::default())?;
    let temp_dir = TempDir::new("dirs")?;
    let dirs = ["a", "b"].map(|name| temp_dir.path().join(name));
    let list = format!("{},{}", dirs[0].display(), dirs[1].display());
    let metadata = temp_dir.path().join("metadata").display().to_string();
    let http = free_address()?;
    let options = NodeOptions::default()
        .with_property("log.dirs", &list)
        .with_property("ottla.http.listener", &http)
        .with_property("metadata.log.dir", &metadata);
    let mut brokers = NodeSet::from_iter([
        formatted_broker(11, &controllers[0], options)?,
        formatted_broker(12, &controllers[0], NodeOptions::default())?,
        formatted_broker(13, &controllers[0], NodeOptions::default())?,
    ]);
    brokers.start_all()?;
    let all = brokers.bootstrap_servers();
    let create = ["topic", "create", "t", "-p", "12", "-r", "3", "-c", "min.insync.replicas=2"];
    run_ok(&[&["-b", &all], &create[..]].concat(), "")?;
    let all_in_sync = |described: &[Value]| {
        described.len() == 12 && described.iter().all(|it| is_in_sync(it, 11))
    };
    wait_until("all replicas", TIMEOUT, || {
        partitions(&brokers[1], "t").is_ok_and(|it| all_in_sync(&it))
    })?;
    let described = partitions(&brokers[1], "t")?;
    let dir_index = |it: &Value| {
        dirs.iter().position(|dir| dir.join(format!("t-{}", it["partition"])).exists())
    };
    let led =
        described.iter().find(|it| it["leader"] == 11).context("broker 11 leads no partition")?;
    let failed_dir = dir_index(led).context("the partition has no directory")?;
    let is_lost = |it: &Value| dir_index(it) == Some(failed_dir);
    let lost = described.iter().filter(|it| is_lost(it)).count();
    ensure!((1..12).contains(&lost), "{lost} of 12 partitions are in the failing directory");

    let pid = brokers[0].process()?.pid();
    let mut sent = 0;
    let mut send = || {
        let lines: String = (0..120).map(|at| format!("{at}\n")).collect();
        sent += 120;
        run_ok(&["-b", &all, "produce", "t", "--acks", "all"], &lines)
    };
    let failed = std::thread::scope(|scope| {
        let error = io::Error::from_raw_os_error(5);
        let fault = DiskFault { call: DiskCall::Sync, skipped: 0, error };
        let tracer = scope.spawn(|| fail_disk_call(pid, fault, &dirs[failed_dir], TIMEOUT));
        while !tracer.is_finished() {
            // Producing must keep working while the directory fails.
            send()?;
        }
        tracer.join().ok().context("the tracer panicked")?
    })?;
    ensure!(failed.is_some(), "nothing was synced in {}", dirs[failed_dir].display());
    let has_failed_over = |it: &Value| {
        let led = it["leader"].is_u64() && !(is_lost(it) && it["leader"] == 11);
        led && is_in_sync(it, 11) != is_lost(it)
    };
    let mut described = Vec::new();
    wait_until("new leaders for the failed directory's partitions", TIMEOUT, || {
        described = partitions(&brokers[1], "t").unwrap_or_default();
        described.len() == 12 && described.iter().all(has_failed_over)
    })
    .with_context(|| {
        format!("expected {lost} offline replicas: {described:?}\n{}", brokers[0].output_tail())
    })?;
    send()?;
    let broker_dirs = run_json(&["-b", &all, "broker", "describe", "11"])?;
    let broker_dirs = broker_dirs["directories"].as_array().context("directories")?;
    ensure!(
        broker_dirs.iter().filter(|dir| dir["error"].is_string()).count() == 1,
        "{broker_dirs:?}"
    );
    let offline = format!("kafka_server_replicamanager_offlinereplicacount {lost}\n");
    wait_until(&offline, TIMEOUT, || {
        http_get(&http, "/metrics").is_ok_and(|(_, text)| text.contains(&offline))
    })?;

    brokers[0].stop()?;
    brokers[0].restart()?;
    wait_until("all replicas", TIMEOUT, || {
        partitions(&brokers[1], "t").is_ok_and(|it| all_in_sync(&it))
    })
    .with_context(|| brokers[0].output_tail())?;
    let read = run_ok(&["-b", &all, "consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.lines().count() == sent, "read {} of {sent} records", read.lines().count());
    Ok(())
}
