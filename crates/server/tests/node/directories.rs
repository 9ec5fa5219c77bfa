//! Log directory failures, at startup and at runtime.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Admin, Client, ClientOptions, TopicPartition};
use ottla_testkit::{DiskCall, Folder, Node, NodeOptions, fail_disk_call, wait_until};
use ottla_types::{NodeId, PartitionIndex};
use serde_json::Value;

use crate::brokers::{broker, controllers, start};
use crate::support::{check_failure, json, ottla, ottla_with, properties, running, succeeds};

const LIMIT: Duration = Duration::from_secs(60);
const MOVE_THROTTLE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

#[test]
fn a_node_goes_on_without_a_directory_but_not_without_its_metadata() {
    let folder = Folder::new("dirs").unwrap();
    let [first, second] = ["a", "b"].map(|dir| folder.path().join(dir));
    let dirs = format!("{},{}", first.display(), second.display());
    let mut node = running(NodeOptions::default().with("log.dirs", &dirs)).unwrap();
    node.stop().unwrap();
    let away = folder.path().join("away");
    std::fs::rename(&second, &away).unwrap();
    std::fs::write(&second, "no directory").unwrap();
    node.restart().unwrap();
    let output = node.process().unwrap().output();
    assert!(output.contains("the log directory failed and is offline"), "{output}");
    succeeds(&["-b", node.bootstrap(), "topic", "create", "t"], "").unwrap();
    node.stop().unwrap();

    std::fs::remove_file(&second).unwrap();
    std::fs::rename(&away, &second).unwrap();
    // With the order reversed, the metadata log would be expected in the wrong directory, and the node would know no
    // topics.
    let order = format!("log.dirs={},{}", second.display(), first.display());
    let turned = ottla(&["server", &properties(&node), "--override", &order]).unwrap();
    let says = format!("the metadata log of this node is in {}", first.display());
    check_failure("reversed log.dirs", &turned, 7, &[&says, "metadata.log.dir="]).unwrap();
    assert!(first.join("t-0").exists() || second.join("t-0").exists());
    std::fs::rename(&first, &away).unwrap();
    std::fs::write(&first, "no directory").unwrap();
    let ran = ottla(&["server", &properties(&node)]).unwrap();
    check_failure("no metadata directory", &ran, 1, &["cannot be used"]).unwrap();
}

#[test]
fn a_node_ends_when_its_only_directory_fails() {
    let folder = Folder::new("dirs").unwrap();
    let data = folder.path().join("data");
    let options = NodeOptions::default()
        .with("log.dirs", &data.display().to_string())
        .with("log.segment.bytes", "1048576");
    let mut node = running(options).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    succeeds(&["-b", &bootstrap, "topic", "create", "t"], "").unwrap();
    // Without this directory the next segment cannot be created.
    std::fs::rename(data.join("t-0"), folder.path().join("away")).unwrap();
    let line = format!("{}\n", "x".repeat(100_000));
    ottla_with(&["-b", &bootstrap, "--timeout", "5", "produce", "t"], &line.repeat(30)).unwrap();
    let ended = node.process().unwrap().wait(Duration::from_secs(30)).unwrap();
    let output = node.process().unwrap().output();
    assert_eq!(ended.code(), Some(1), "{output}");
    assert!(output.contains("the metadata log directory"), "{output}");
}

/// The state after a disk failure at the end of a move: the replica exists in two directories, and the directory that
/// the controller has assigned contains all records.
#[test]
fn of_two_directories_with_one_partition_the_assigned_one_is_served() {
    let folder = Folder::new("dirs").unwrap();
    let dirs = ["a", "b"].map(|dir| folder.path().join(dir));
    let list = format!("{},{}", dirs[0].display(), dirs[1].display());
    let mut node = running(NodeOptions::default().with("log.dirs", &list)).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    succeeds(&["-b", &bootstrap, "topic", "create", "t", "--partitions", "2"], "").unwrap();
    let place = |name: &str| dirs.iter().position(|dir| dir.join(name).exists()).unwrap();
    let names = ["t-0", "t-1"];
    assert_ne!(place(names[0]), place(names[1]), "one partition in each directory");
    node.stop().unwrap();
    // Both partitions are empty, and are copied to the other directory.
    for (name, from) in names.map(|name| (name, place(name))) {
        let (from, to) = (dirs[from].join(name), dirs[1 - from].join(name));
        std::fs::create_dir(&to).unwrap();
        for entry in std::fs::read_dir(&from).unwrap() {
            let path = entry.unwrap().path();
            std::fs::copy(&path, to.join(path.file_name().unwrap())).unwrap();
        }
        std::fs::rename(&to, folder.path().join(name)).unwrap();
    }
    node.restart().unwrap();
    for partition in ["0", "1"] {
        let produce = ["-b", &bootstrap, "produce", "t", "--partition", partition];
        succeeds(&produce, &format!("value {partition}\n")).unwrap();
    }
    node.stop().unwrap();
    for (name, from) in names.map(|name| (name, place(name))) {
        std::fs::rename(folder.path().join(name), dirs[1 - from].join(name)).unwrap();
    }
    node.restart().unwrap();
    let consume = ["-b", &bootstrap, "consume", "t", "--from-beginning", "--exit-at-end"];
    let mut values: Vec<_> = succeeds(&consume, "").unwrap().lines().map(String::from).collect();
    values.sort();
    assert_eq!(values, ["value 0", "value 1"]);
}

#[test]
fn an_empty_directory_is_not_served_while_the_assigned_log_directory_is_offline() -> Result<()> {
    let folder = Folder::new("dirs")?;
    let [first, second, away] = ["a", "b", "away"].map(|dir| folder.path().join(dir));
    let list = format!("{},{}", first.display(), second.display());
    let mut node = running(NodeOptions::default().with("log.dirs", &list))?;
    let bootstrap = node.bootstrap().to_owned();
    succeeds(&["-b", &bootstrap, "topic", "create", "t", "--partitions", "2"], "")?;
    let index = if second.join("t-0").exists() { "0" } else { "1" };
    let produce = ["-b", &bootstrap, "--timeout", "3", "produce", "t", "--partition", index];
    succeeds(&produce, "kept\n")?;
    node.stop()?;
    std::fs::create_dir(first.join(format!("t-{index}")))?;
    std::fs::rename(&second, &away)?;
    std::fs::write(&second, "no directory")?;
    node.restart()?;
    ensure!(ottla_with(&produce, "at offset 0 again\n")?.code != Some(0));
    node.stop()?;
    std::fs::remove_file(&second)?;
    std::fs::rename(&away, &second)?;
    node.restart()?;
    let consume = ["-b", &bootstrap, "consume", "t", "--from-beginning", "--exit-at-end"];
    ensure!(succeeds(&consume, "")? == "kept\n");
    Ok(())
}

#[test]
fn deleted_records_stay_deleted_after_a_move_and_a_kill() -> Result<()> {
    let folder = Folder::new("dirs")?;
    let dirs = ["a", "b"].map(|dir| folder.path().join(dir));
    let list = format!("{},{}", dirs[0].display(), dirs[1].display());
    let mut node = running(NodeOptions::default().with("log.dirs", &list))?;
    let bootstrap = node.bootstrap().to_owned();
    // The log start offset is inside a batch, so the copy of the log cannot imply it.
    for value in ["deleted\n", "deleted\nkept\n"] {
        succeeds(&["-b", &bootstrap, "produce", "t"], value)?;
    }
    succeeds(&["-b", &bootstrap, "topic", "trim", "t", "--before", "2", "--yes"], "")?;
    let target = dirs.iter().find(|dir| !dir.join("t-0").exists()).context("no other directory")?;
    move_replica(&bootstrap, target)?;
    wait_until("the move", LIMIT, || target.join("t-0").exists())?;
    node.kill9()?;
    node.restart()?;
    let read =
        succeeds(&["-b", &bootstrap, "consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read == "kept\n", "{read}");
    Ok(())
}

/// A future log is not synced until it has caught up, so a reboot may leave a gap in it. In a compacted topic the gap
/// looks like the result of compaction.
#[test]
fn the_copy_of_a_move_from_a_failed_directory_is_not_trusted() -> Result<()> {
    let folder = Folder::new("dirs")?;
    let [first, second, metadata] = ["a", "b", "metadata"].map(|dir| folder.path().join(dir));
    let options = NodeOptions::default()
        .with("log.dirs", &format!("{},{}", first.display(), second.display()))
        .with("metadata.log.dir", &metadata.display().to_string())
        .with("log.segment.bytes", "1048576")
        .with(MOVE_THROTTLE, "1");
    let mut node = running(options)?;
    let bootstrap = node.bootstrap().to_owned();
    let run = |words: &[&str], input: &str| succeeds(&[&["-b", &bootstrap], words].concat(), input);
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
    let future = files(&target, "-future")?.pop().context("no future log")?;
    let pid = node.process()?.pid();
    let failed = std::thread::scope(|scope| {
        let error = io::Error::from_raw_os_error(5);
        let tracer =
            scope.spawn(|| fail_disk_call(pid, (DiskCall::Sync, 0), error, &source, LIMIT));
        while !tracer.is_finished() {
            ottla_with(
                &["-b", &bootstrap, "--timeout", "1", "produce", "t", "--key", "z"],
                "late",
            )?;
        }
        tracer.join().ok().context("the tracer panicked")?
    })?;
    ensure!(failed.is_some(), "nothing was synced in {}", source.display());
    node.stop()?;
    ensure!(!target.join(".kafka_cleanshutdown").exists());

    // The later segments have reached the disk, and the first has not.
    let segments = files(&source.join("t-0"), ".log")?;
    ensure!(segments.len() == 3, "{segments:?}");
    for (index, segment) in segments.iter().enumerate() {
        let bytes = if index == 0 { Vec::new() } else { std::fs::read(segment)? };
        std::fs::write(future.join(segment.file_name().context("no file name")?), bytes)?;
    }
    node.restart()?;
    run(&["config", "alter", "broker", "1", "--set", &format!("{MOVE_THROTTLE}=1000000000")], "")?;
    wait_until("the move", LIMIT, || target.join("t-0").exists())?;
    let read = run(&["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.lines().filter(|line| line.len() == 600_000).count() == 3);
    Ok(())
}

#[test]
fn a_resumed_move_does_not_bring_a_deleted_key_back() -> Result<()> {
    let folder = Folder::new("dirs")?;
    let [first, second, away] = ["a", "b", "away"].map(|dir| folder.path().join(dir));
    let options = NodeOptions::default()
        .with("log.dirs", &format!("{},{}", first.display(), second.display()))
        .with("log.cleaner.backoff.ms", "100")
        .with("log.cleanup.policy", "compact")
        .with("log.roll.ms", "100")
        .with("log.cleaner.delete.retention.ms", "1")
        .with("log.cleaner.min.cleanable.ratio", "0")
        .with(MOVE_THROTTLE, "1");
    let mut node = running(options)?;
    let bootstrap = node.bootstrap().to_owned();
    let run = |words: &[&str], input: &str| succeeds(&[&["-b", &bootstrap], words].concat(), input);
    let has_key = || {
        let keys = run(&["consume", "t", "--from-beginning", "--exit-at-end", "-f", "%k "], "");
        keys.map(|keys| keys.contains("gone"))
    };
    run(&["produce", "t", "--key", "gone"], "old")?;
    ensure!(first.join("t-0").exists());
    node.stop()?;
    let future = second.join(format!("t-0.{}-future", "ab".repeat(16)));
    std::fs::create_dir(&future)?;
    for file in files(&first.join("t-0"), "")? {
        std::fs::copy(&file, future.join(file.file_name().context("no file name")?))?;
    }
    std::fs::rename(&second, &away)?;
    std::fs::write(&second, "no directory")?;
    node.restart()?;
    run(&["produce", "t", "--key", "gone", "-Z"], "\n")?;
    wait_until("the tombstone to expire", LIMIT, || {
        run(&["produce", "t", "--key", "other"], "x").is_ok() && has_key().is_ok_and(|has| !has)
    })?;
    node.stop()?;
    std::fs::remove_file(&second)?;
    std::fs::rename(&away, &second)?;
    node.restart()?;
    run(&["config", "alter", "broker", "1", "--set", &format!("{MOVE_THROTTLE}=1000000000")], "")?;
    wait_until("the move", LIMIT, || second.join("t-0").exists())?;
    ensure!(!has_key()?);
    Ok(())
}

/// A gap in a compacted log indicates a lost write only after a power cut, so the power cut must be remembered across
/// restarts until the log is checked.
#[test]
fn a_power_cut_is_remembered_while_a_partition_cannot_be_opened() -> Result<()> {
    let mut node = running(
        NodeOptions::default().with("replica.high.watermark.checkpoint.interval.ms", "100"),
    )?;
    let bootstrap = node.bootstrap().to_owned();
    succeeds(&["-b", &bootstrap, "produce", "linked"], "x")?;
    node.kill9()?;
    let [link, boot_id] = ["linked-0", "ottla-boot-id"].map(|name| node.data().join(name));
    let [disk, unmounted] = ["disk", "unmounted"].map(|name| node.folder().join(name));
    std::fs::rename(&link, &unmounted)?;
    std::os::unix::fs::symlink(&disk, &link)?;
    std::fs::write(&boot_id, "earlier")?;
    let is_remembered = || std::fs::read(&boot_id).is_ok_and(|id| id == b"earlier");
    node.restart()?;
    // Housekeeping stores both the checkpoints and the boot id.
    for topic in ["first", "second"] {
        succeeds(&["-b", &bootstrap, "produce", topic], "x")?;
        let checkpoint = node.data().join("replication-offset-checkpoint");
        wait_until("a checkpoint", LIMIT, || {
            std::fs::read_to_string(&checkpoint).is_ok_and(|text| text.contains(topic))
        })?;
    }
    ensure!(is_remembered());
    node.stop()?;
    std::fs::rename(&unmounted, &disk)?;
    node.restart()?;
    wait_until("the new boot id", LIMIT, || !is_remembered())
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

/// The entries of a directory whose names end with `suffix`, sorted.
fn files(dir: &Path, suffix: &str) -> Result<Vec<PathBuf>> {
    let all = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    let mut paths = all.collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.to_string_lossy().ends_with(suffix));
    paths.sort();
    Ok(paths)
}

/// The partitions of a topic, as reported by this broker.
fn partitions(at: &Node, topic: &str) -> Result<Vec<Value>> {
    let listed = json(&["-b", at.bootstrap(), "partition", "list", topic])?;
    Ok(listed.as_array().context("partitions")?.clone())
}

fn is_in_sync(partition: &Value, broker: u64) -> bool {
    partition["isr"].as_array().is_some_and(|isr| isr.iter().any(|id| *id == broker))
}

/// One log directory fails on one of three brokers. Its partitions get new leaders and its replicas leave the ISR, the
/// same process keeps serving the other partitions, and after a restart all replicas rejoin the ISR.
#[test]
fn a_failed_directory_of_one_broker_costs_its_replicas_there() -> Result<()> {
    let controllers = controllers(1, &NodeOptions::default())?;
    let folder = Folder::new("dirs")?;
    let dirs = ["a", "b"].map(|name| folder.path().join(name));
    let list = format!("{},{}", dirs[0].display(), dirs[1].display());
    let metadata = folder.path().join("metadata").display().to_string();
    let options = NodeOptions::default().with("log.dirs", &list);
    let mut brokers = vec![
        broker(11, &controllers, options.with("metadata.log.dir", &metadata))?,
        broker(12, &controllers, NodeOptions::default())?,
        broker(13, &controllers, NodeOptions::default())?,
    ];
    start(&mut brokers)?;
    let all = brokers.iter().map(Node::bootstrap).collect::<Vec<_>>().join(",");
    let create = ["topic", "create", "t", "-p", "12", "-r", "3", "-c", "min.insync.replicas=2"];
    succeeds(&[&["-b", &all], &create[..]].concat(), "")?;
    let whole = |seen: &[Value]| seen.len() == 12 && seen.iter().all(|it| is_in_sync(it, 11));
    wait_until("all replicas", LIMIT, || partitions(&brokers[1], "t").is_ok_and(|it| whole(&it)))?;
    let seen = partitions(&brokers[1], "t")?;
    let place = |it: &Value| {
        dirs.iter().position(|dir| dir.join(format!("t-{}", it["partition"])).exists())
    };
    let led = seen.iter().find(|it| it["leader"] == 11).context("broker 11 leads no partition")?;
    let bad = place(led).context("the partition has no directory")?;
    let is_lost = |it: &Value| place(it) == Some(bad);
    let lost = seen.iter().filter(|it| is_lost(it)).count();
    ensure!((1..12).contains(&lost), "{lost} of 12 in one directory");

    let pid = brokers[0].process()?.pid();
    let mut sent = 0;
    let mut send = || {
        let lines: String = (0..120).map(|at| format!("{at}\n")).collect();
        sent += 120;
        succeeds(&["-b", &all, "produce", "t", "--acks", "all"], &lines)
    };
    let failed = std::thread::scope(|scope| {
        let error = io::Error::from_raw_os_error(5);
        let tracer =
            scope.spawn(|| fail_disk_call(pid, (DiskCall::Sync, 0), error, &dirs[bad], LIMIT));
        while !tracer.is_finished() {
            // Clients continue without an error.
            send()?;
        }
        tracer.join().ok().context("the tracer panicked")?
    })?;
    ensure!(failed.is_some(), "nothing was synced in {}", dirs[bad].display());
    let moved = |it: &Value| {
        let led = it["leader"].is_u64() && !(is_lost(it) && it["leader"] == 11);
        led && is_in_sync(it, 11) != is_lost(it)
    };
    let mut seen = Vec::new();
    wait_until("new leaders for the failed directory's partitions", LIMIT, || {
        seen = partitions(&brokers[1], "t").unwrap_or_default();
        seen.len() == 12 && seen.iter().all(moved)
    })
    .with_context(|| format!("{lost} lost: {seen:?}\n{}", brokers[0].tail()))?;
    send()?;
    let shown = json(&["-b", &all, "broker", "describe", "11"])?;
    let shown = shown["directories"].as_array().context("directories")?;
    ensure!(shown.iter().filter(|dir| dir["error"].is_string()).count() == 1, "{shown:?}");

    brokers[0].stop()?;
    brokers[0].restart()?;
    wait_until("all replicas", LIMIT, || partitions(&brokers[1], "t").is_ok_and(|it| whole(&it)))
        .with_context(|| brokers[0].tail())?;
    let read = succeeds(&["-b", &all, "consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.lines().count() == sent, "{} of {sent}", read.lines().count());
    Ok(())
}
