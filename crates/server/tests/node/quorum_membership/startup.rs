//! Mistakes in formatting and starting controllers, and restarts that overlap with a shutdown.

use std::fs;

use anyhow::{Result, ensure};
use ottla_testkit::{CLUSTER_ID, NodeOptions, Role, wait_until};

use super::TIMEOUT;
use super::support::{cluster, run_on, set};
use crate::brokers::quorum_leader;
use crate::support::{check_failure, launch, properties_path, run_ok, run_ottla, running_node};

#[test]
fn several_standalone_controllers_are_rejected_or_reported() -> Result<()> {
    let mut nodes = cluster(3, Role::Combined, 0).prepare()?;
    let standalone = |file: String| {
        run_ottla(&["storage", "format", "-t", CLUSTER_ID, "--standalone", "-c", &file])
    };
    for node in &nodes[..2] {
        check_failure(
            "none running",
            &standalone(properties_path(node))?,
            0,
            &["only one controller"],
        )?;
    }
    nodes.start_range(0..2)?;
    check_failure(
        "running",
        &standalone(properties_path(&nodes[2]))?,
        7,
        &["already has a quorum"],
    )?;
    ensure!(!nodes[2].data_dir().exists());
    for (node, other) in [(0, 1), (1, 0)] {
        let conflict = format!("same cluster id, at {}", nodes[other].controller_address());
        nodes[node].process()?.wait_for_output(&conflict, TIMEOUT)?;
        for command in [&["doctor"][..], &["cluster", "health"]] {
            let result = run_ottla(&[&["-b", nodes[node].bootstrap()], command].concat())?;
            ensure!(
                result.code == Some(10) && result.stdout.contains(&conflict),
                "{}",
                result.stdout
            );
        }
    }
    nodes[1].kill9()?;
    wait_until("the conflict to end", TIMEOUT, || run_on(&nodes[0], "doctor", "").is_ok())
}

#[test]
fn initial_controller_listed_twice_is_rejected() -> Result<()> {
    simulated!();

    let nodes = cluster(1, Role::Controller, 0).prepare()?;
    let voter = format!("1@{}:BBBBBBBBBBBBBBBBBBBBBA", nodes[0].controller_address());
    let result = nodes[0].format_with(&["--initial-controllers", &format!("{voter},{voter}")]);
    ensure!(result.is_err_and(|error| error.to_string().contains("more than once")));
    Ok(())
}

#[test]
fn controller_with_a_reserved_directory_id_from_an_earlier_release_starts() -> Result<()> {
    simulated!();

    let mut nodes = cluster(1, Role::Controller, 0).prepare()?;
    set(&nodes[0], "controller.quorum.voters", &nodes.voters())?;
    nodes[0].format_with(&[])?;
    let meta = format!(
        "version=1\ncluster.id={CLUSTER_ID}\nnode.id=1\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAQ\n"
    );
    fs::write(nodes[0].data_dir().join("meta.properties"), meta)?;
    nodes.start_all()?;
    wait_until("a leader", TIMEOUT, || quorum_leader(&nodes[0]).is_some())
}

#[test]
fn config_check_and_doctor_reject_the_directories_that_startup_rejects() -> Result<()> {
    simulated!();

    let mut nodes = cluster(2, Role::Controller, 0).prepare()?;
    let (file, data) = (properties_path(&nodes[0]), nodes[0].data_dir());
    for node in nodes.iter() {
        set(node, "controller.quorum.voters", &nodes.voters())?;
        check_failure(
            "empty",
            &run_ottla(&["server", &properties_path(node)])?,
            1,
            &["the same ID", "can outvote"],
        )?;
        node.format_with(&[])?;
    }
    nodes.start_all()?;
    wait_until("a leader", TIMEOUT, || {
        quorum_leader(&nodes[0]).is_some()
            && data.join("__cluster_metadata-0/quorum-state").exists()
    })?;
    run_ok(&["config", "check", &file], "")?;
    nodes[0].stop()?;
    let all_report = |expected: &[&str]| {
        for command in [&["config", "check"][..], &["doctor", "--config"], &["server"]] {
            let result = run_ottla(&[command, &[&file]].concat())?;
            let output = result.stdout + &result.stderr;
            ensure!(
                result.code != Some(0) && expected.iter().all(|it| output.contains(it)),
                "{command:?}: {output}"
            );
        }
        Ok(())
    };
    fs::write(data.join("ottla-quorum.state"), "not a state file")?;
    all_report(&["ottla-quorum.state is corrupt", "can outvote"])?;
    fs::remove_file(data.join("ottla-quorum.state"))?;
    all_report(&["without its ottla-quorum.state"])?;
    // Only the files of a Kafka controller are left.
    fs::remove_file(data.join("ottla-quorum.wal"))?;
    all_report(&["another implementation", "can outvote"])?;
    let meta = format!("version=1\ncluster.id={CLUSTER_ID}\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAA\n");
    fs::write(data.join("meta.properties"), format!("{meta}node.id=1\n"))?;
    all_report(&["is reserved"])?;
    fs::write(data.join("meta.properties"), format!("{meta}node.id=7\n"))?;
    all_report(&["belongs to node 7"])
}

#[test]
fn start_waits_for_a_slow_shutdown_and_can_be_interrupted() -> Result<()> {
    simulated!();

    let mut nodes = cluster(1, Role::Controller, 1).format()?;
    set(&nodes[1], "controller.quorum.election.timeout.ms", "10000")?;
    nodes.start_all()?;
    // Without its controller, the broker's controlled shutdown cannot complete.
    nodes[0].kill9()?;
    nodes[1].process()?.terminate()?;
    let (mut interrupted, next) = (launch(&nodes[1], "interrupted")?, launch(&nodes[1], "next")?);
    for process in [&interrupted, &next] {
        process.wait_for_output("waiting up to 120 s", TIMEOUT)?;
    }
    interrupted.terminate()?;
    ensure!(interrupted.wait(TIMEOUT)?.code() == Some(130));
    nodes[0].restart()?;
    next.wait_for_output(" ready", TIMEOUT)?;
    ensure!(!nodes[1].data_dir().join("ottla-stopping").exists());
    Ok(())
}

#[test]
fn shutdown_with_a_failed_write_exits_with_1() -> Result<()> {
    simulated!();

    let mut node = running_node(NodeOptions::default())?;
    node.create_topic("orders", 1)?;
    fs::create_dir(node.data_dir().join(".kafka_cleanshutdown"))?;
    let process = node.process()?;
    process.terminate()?;
    ensure!(process.wait(TIMEOUT)?.code() == Some(1), "{}", process.output_tail());
    process.wait_for_output("shutdown did not complete cleanly", TIMEOUT)
}

#[test]
fn raft_log_lines_are_written() -> Result<()> {
    simulated!();

    let environment = vec![("OTTLA_LOG".to_owned(), "raft=debug".to_owned())];
    let mut node = running_node(NodeOptions { environment, ..NodeOptions::default() })?;
    node.process()?.wait_for_output("became leader at term 1", TIMEOUT)
}
