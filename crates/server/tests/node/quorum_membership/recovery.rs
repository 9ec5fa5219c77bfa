//! `ottla quorum recover` and `ottla quorum rejoin`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, ProgramOutput, Role, copy_tree, wait_until};
use serde_json::{Value, json};

use super::TIMEOUT;
use super::support::{BOOTSTRAP_SERVERS, cluster, run_on, set};
use crate::brokers::quorum_leader;
use crate::controllers::{corrupt_file, wait_for_voters};
use crate::support::{check_failure, launch, properties_path, run_ottla};

#[test]
fn recovery_from_a_stale_voter_keeps_records_and_excludes_the_old_majority() -> Result<()> {
    simulated!();

    let mut nodes = cluster(3, Role::Controller, 2).start()?;
    run_on(&nodes[4], "topic create orders -p 1 -r 2", "")?;
    run_on(&nodes[4], "produce orders", "a\n")?;
    let wal = nodes[0].data_dir().join("ottla-quorum.wal");
    wait_until("the topic on node 1", TIMEOUT, || contains(&wal, "orders"))?;
    check_failure("running", &repair(&nodes[0], &["recover", "--yes"])?, 7, &["is locked"])?;
    nodes[0].stop()?;
    check_failure("not lost", &repair(&nodes[0], &["recover", "--yes"])?, 7, &["is running"])?;
    // The other voters are found in the metadata, although the config lists only an address that never responds.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let servers = format!("{BOOTSTRAP_SERVERS}={}", silent.local_addr()?);
    let unlisted = repair(&nodes[0], &["recover", "--yes", "--override", &servers])?;
    check_failure("unlisted", &unlisted, 7, &["is running and", "cannot check whether"])?;
    check_failure("a voter", &repair(&nodes[0], &["rejoin", "--yes"])?, 7, &["no controller"])?;

    // Node 1 misses all of this, and still has broker 4 in the ISR.
    nodes[3].stop()?;
    run_on(&nodes[4], "produce orders", "b\n")?;
    nodes[4].create_topic("late", 1)?;
    run_on(&nodes[4], "produce late", "late-record\n")?;
    nodes[1..3].iter_mut().try_for_each(Node::kill9)?;

    let before = fs::read(&wal)?;
    let plan = repair_json(&nodes[0], &["recover", "--dry-run"])?;
    ensure!(
        plan["not_compared"] == json!([2, 3, 4, 5]) && plan["copies"][0]["topics"] == 1,
        "{plan}"
    );
    check_failure(
        "unconfirmed",
        &repair(&nodes[0], &["recover"])?,
        2,
        &["or later is lost", "--yes"],
    )?;
    let done = repair_json(&nodes[0], &["recover", "--yes"])?;
    let backup = Path::new(done["backup"].as_str().context("no backup")?);
    ensure!(fs::read(backup.join("ottla-quorum.wal"))? == before);
    ensure!(repair_json(&nodes[0], &["recover", "--yes"])?["outcome"] == "unchanged");
    let backup = backup.display().to_string();
    let redo = ["recover", "--yes", "--ignore-local", "--from", &backup];
    for (flags, applied) in [(&["--keep-isr"][..], "without --keep-isr"), (&[], "with --keep-isr")]
    {
        check_failure(applied, &repair(&nodes[0], &[&redo[..2], flags].concat())?, 7, &[applied])?;
        ensure!(repair_json(&nodes[0], &[&redo[..], flags].concat())?["outcome"] == "changed");
    }
    nodes[0].restart()?;

    // A broker that was left running exits instead of deleting the topic that the quorum has lost.
    nodes[4].process()?.wait_for_output("was recovered while this broker was running", TIMEOUT)?;
    ensure!(nodes[4].process()?.wait(TIMEOUT)?.code() == Some(1));
    nodes[4].kill9()?;
    // The outdated replica is back first, and must not lead.
    nodes[3].restart()?;
    nodes[4].restart()?;
    run_on(&nodes[4], "produce orders", "c\n")?;
    wait_for_records(&nodes[3], "orders", "a\nb\nc\n")?;
    nodes[4].process()?.wait_for_output("lacks a topic", TIMEOUT)?;
    let stray = find_entry(&nodes[4].data_dir(), "late-0.")?;
    ensure!(contains(&stray.join("00000000000000000000.log"), "late-record"));
    find_entry(&nodes[4].data_dir(), "__cluster_metadata-0.offset")?;

    for mut old in [launch(&nodes[1], "old")?, launch(&nodes[2], "old")?] {
        old.wait_for_output("ottla quorum rejoin", TIMEOUT)?;
        ensure!(old.wait(TIMEOUT)?.code() == Some(1));
    }
    let restarted = run_ottla(&["server", &properties_path(&nodes[1])])?;
    check_failure("superseded", &restarted, 1, &["failed to open", "ottla quorum rejoin"])?;
    grow_to_three_voters(&mut nodes)?;
    nodes[0].kill9()?;
    nodes[3].create_topic("after", 1)
}

#[test]
fn static_quorum_of_combined_nodes_is_recovered_and_grows_back() -> Result<()> {
    simulated!();

    let mut nodes = cluster(3, Role::Combined, 0).prepare()?;
    let voters = nodes.voters();
    for node in nodes.iter() {
        set(node, "controller.quorum.voters", &voters)?;
        node.format_with(&[])?;
    }
    nodes.start_all()?;
    run_on(&nodes[0], "topic create orders -p 1 -r 3", "")?;
    run_on(&nodes[0], "produce orders", "a\n")?;
    nodes.iter_mut().try_for_each(Node::kill9)?;
    check_failure("static", &repair(&nodes[0], &["recover", "--yes"])?, 2, &["bootstrap.servers"])?;
    nodes.iter().try_for_each(|node| set(node, "controller.quorum.voters", ""))?;
    // A power failure can take the whole metadata log, which the write-ahead log then replaces.
    fs::write(nodes[0].data_dir().join("__cluster_metadata-0/00000000000000000000.log"), "torn")?;
    let done = repair_json(&nodes[0], &["recover", "--yes"])?;
    ensure!(done["skipped"].to_string().contains("from offset 0"), "{done}");
    nodes[0].restart()?;
    run_on(&nodes[0], "partition elect --unclean --yes", "")?;
    wait_for_records(&nodes[0], "orders", "a\n")?;
    grow_to_three_voters(&mut nodes)?;
    wait_until("a healthy cluster", TIMEOUT, || run_on(&nodes[2], "cluster health", "").is_ok())
}

#[test]
fn new_controller_is_recovered_from_the_copy_of_a_broker() -> Result<()> {
    simulated!();

    let mut nodes = cluster(1, Role::Controller, 1).start()?;
    nodes[1].create_topic("orders", 1)?;
    let copy = nodes[1].data_dir().display().to_string();
    let recover = ["recover", "--yes", "--keep-isr", "--from", &copy];
    let log = nodes[0].data_dir().join("__cluster_metadata-0");
    // First the controller's disk is lost, then the recovered quorum's snapshot is corrupt.
    for (round, expected) in ["a\n", "a\na\n"].into_iter().enumerate() {
        run_on(&nodes[1], "produce orders", "a\n")?;
        nodes.iter_mut().try_for_each(Node::kill9)?;
        if round == 0 {
            fs::remove_dir_all(nodes[0].data_dir())?;
            nodes[0].format_with(&["--no-initial-controllers"])?;
            check_failure("empty", &repair(&nodes[0], &recover[..2])?, 1, &["--from"])?;
            check_failure("broker", &repair(&nodes[1], &recover[..2])?, 2, &["controller role"])?;
            let foreign = nodes[0].dir().display().to_string();
            fs::write(
                nodes[0].dir().join("meta.properties"),
                "version=1\nnode.id=2\ncluster.id=other\n",
            )?;
            check_failure(
                "foreign",
                &repair(&nodes[0], &["recover", "--yes", "--from", &foreign])?,
                1,
                &["another cluster"],
            )?;
        } else {
            corrupt_file(&find_entry(&log, ".checkpoint")?)?;
        }
        ensure!(repair_json(&nodes[0], &recover)?["copies"][0]["node"] == 2);
        ensure!(repair_json(&nodes[0], &recover)?["outcome"] == "unchanged");
        let mode = find_entry(&log, ".checkpoint")?.metadata()?.permissions().mode();
        ensure!(mode & 0o007 == 0, "other users can read the credentials in the snapshot");
        nodes.start_all()?;
        wait_for_records(&nodes[1], "orders", expected)?;
    }
    Ok(())
}

#[test]
fn copy_of_a_wiped_controller_does_not_win_by_its_epoch() -> Result<()> {
    simulated!();

    let mut nodes = cluster(1, Role::Controller, 1).start()?;
    nodes[1].create_topic("orders", 1)?;
    run_on(&nodes[1], "produce orders", "a\n")?;
    nodes.iter_mut().try_for_each(Node::kill9)?;
    fs::remove_dir_all(nodes[0].data_dir())?;
    nodes[0].format_with(&["--standalone"])?;
    let copy = nodes[0].dir().join("copy");
    fs::create_dir(&copy)?;
    fs::copy(nodes[1].data_dir().join("meta.properties"), copy.join("meta.properties"))?;
    let from = copy.display().to_string();
    let recover = ["recover", "--yes", "--from", &from, "--ignore-local"];
    let run_controller = |node: &mut Node| {
        node.restart()?;
        wait_until("a leader", TIMEOUT, || quorum_leader(node).is_some())?;
        node.stop().map(drop)
    };
    run_controller(&mut nodes[0])?;
    check_failure("empty", &repair(&nodes[0], &recover[..4])?, 1, &["it has no metadata"])?;

    let log = "__cluster_metadata-0";
    copy_tree(&nodes[1].data_dir().join(log), &copy.join(log))?;
    // The controller is first in the same epoch as the broker, then in a higher one.
    for _ in 0..2 {
        check_failure("diverged", &repair(&nodes[0], &recover[..4])?, 7, &["histories differ"])?;
        run_controller(&mut nodes[0])?;
    }
    repair_json(&nodes[0], &recover)?;
    nodes.start_all()?;
    wait_for_records(&nodes[1], "orders", "a\n")?;
    nodes.iter_mut().try_for_each(Node::kill9)?;
    check_failure("used", &repair(&nodes[0], &recover)?, 1, &["predates the recovered quorum"])
}

#[test]
fn old_replica_of_a_lost_partition_truncates_when_it_is_added_again() -> Result<()> {
    simulated!();

    let mut nodes = cluster(1, Role::Controller, 2).start()?;
    run_on(&nodes[1], "topic create orders -p 1 -r 2", "")?;
    let (log, copy) = ("__cluster_metadata-0", nodes[0].dir().join("copy"));
    fs::create_dir_all(copy.join(log))?;
    for file in ["meta.properties", &format!("{log}/00000000000000000000.log")] {
        fs::copy(nodes[0].data_dir().join(file), copy.join(file))?;
    }
    let add_partition = |node: &Node, records: &str| {
        run_on(node, "topic alter orders --partitions 2", "")?;
        wait_until("the partition", TIMEOUT, || node.data_dir().join("orders-1").exists())?;
        run_on(node, "produce orders --partition 1", records)
    };
    let segment = |node: &Node| node.data_dir().join("orders-1/00000000000000000000.log");
    add_partition(&nodes[1], "lost-record\n")?;
    ensure!(contains(&segment(&nodes[2]), "lost-record"));
    nodes.iter_mut().try_for_each(Node::kill9)?;

    let copy = copy.display().to_string();
    repair_json(&nodes[0], &["recover", "--yes", "--ignore-local", "--from", &copy])?;
    nodes.start_range(0..2)?;
    // The same offset is written again while the second replica is down.
    add_partition(&nodes[1], "new-record\n")?;
    nodes[2].restart()?;
    wait_until("the new record", TIMEOUT, || contains(&segment(&nodes[2]), "new-record"))
        .with_context(|| nodes[2].output_tail())?;
    ensure!(!contains(&segment(&nodes[2]), "lost-record"));
    Ok(())
}

#[test]
fn bootstrap_records_in_the_zero_checkpoint_are_not_metadata_until_they_are_logged() -> Result<()> {
    simulated!();

    let mut nodes = cluster(1, Role::Controller, 1).prepare()?;
    let voters = nodes.voters();
    nodes.iter().try_for_each(|node| set(node, "controller.quorum.voters", &voters))?;
    nodes[0].format_with(&["--add-scram", "SCRAM-SHA-256=[name=alice,password=secret]"])?;
    nodes[1].format_with(&[])?;
    // The layout of Kafka 4.4.
    let log = nodes[0].data_dir().join("__cluster_metadata-0");
    fs::create_dir(&log)?;
    let checkpoint = log.join("00000000000000000000-0000000000.checkpoint");
    fs::rename(nodes[0].data_dir().join("bootstrap.checkpoint"), checkpoint)?;

    set(&nodes[0], "controller.quorum.voters", "")?;
    check_failure("unused", &repair(&nodes[0], &["recover", "--yes"])?, 1, &["no metadata"])?;
    set(&nodes[0], "controller.quorum.voters", &voters)?;
    nodes.start_all()?;
    let replicated = nodes[1].data_dir().join("__cluster_metadata-0/00000000000000000000.log");
    ensure!(contains(&replicated, "metadata.version") && contains(&replicated, "alice"));
    Ok(())
}

fn grow_to_three_voters(nodes: &mut [Node]) -> Result<()> {
    for index in [1, 2] {
        for outcome in ["changed", "unchanged"] {
            ensure!(repair_json(&nodes[index], &["rejoin", "--yes"])?["outcome"] == outcome);
        }
        nodes[index].restart()?;
        run_on(&nodes[0], &format!("quorum add {}", properties_path(&nodes[index])), "")?;
    }
    wait_for_voters(&nodes[0], &[1, 2, 3])
}

fn repair(node: &Node, arguments: &[&str]) -> Result<ProgramOutput> {
    run_ottla(&[&["quorum"], arguments, &["--json", "-c", &properties_path(node)]].concat())
}

fn repair_json(node: &Node, arguments: &[&str]) -> Result<Value> {
    let result = repair(node, arguments)?;
    ensure!(result.code == Some(0), "{arguments:?}: {}", result.stderr);
    Ok(serde_json::from_str(&result.stdout)?)
}

fn wait_for_records(node: &Node, topic: &str, expected: &str) -> Result<()> {
    let read = || run_on(node, &format!("consume {topic} --from-beginning --exit-at-end"), "");
    wait_until("the records", TIMEOUT, || read().is_ok_and(|text| text == expected))
        .with_context(|| format!("{:?}", read()))
}

fn contains(file: &Path, text: &str) -> bool {
    fs::read(file).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
}

fn find_entry(directory: &Path, part: &str) -> Result<PathBuf> {
    let found = fs::read_dir(directory)?
        .flatten()
        .find(|it| it.file_name().to_string_lossy().contains(part));
    found.map(|entry| entry.path()).with_context(|| format!("no {part} in {}", directory.display()))
}
