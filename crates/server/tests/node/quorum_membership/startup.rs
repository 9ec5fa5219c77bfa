//! Mistakes in formatting and starting controllers, and restarts that overlap with a shutdown.

use std::fs;

use anyhow::{Result, ensure};
use ottla_testkit::{NodeOptions, wait_until};

use super::TIMEOUT;
use super::support::{format, format_quorum, launch, prepare, run_on, set, wait_for_output};
use crate::brokers::{quorum_leader, quorum_voters_config, start_all};
use crate::controllers::CLUSTER_ID;
use crate::support::{check_failure, properties_path, run_ok, run_ottla, running_node};

#[test]
fn several_standalone_controllers_are_rejected_or_reported() -> Result<()> {
    let mut nodes = prepare(&["broker,controller"; 3], 3)?;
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
    start_all(&mut nodes[..2])?;
    check_failure(
        "running",
        &standalone(properties_path(&nodes[2]))?,
        7,
        &["already has a quorum"],
    )?;
    ensure!(!nodes[2].data_dir().exists());
    for (node, other) in [(0, 1), (1, 0)] {
        let conflict = format!("same cluster id, at {}", nodes[other].controller_address());
        wait_for_output(nodes[node].process()?, &conflict)?;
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
    let nodes = prepare(&["controller"], 1)?;
    let voter = format!("1@{}:BBBBBBBBBBBBBBBBBBBBBA", nodes[0].controller_address());
    let result = format(&nodes[0], &["--initial-controllers", &format!("{voter},{voter}")]);
    ensure!(result.is_err_and(|error| error.to_string().contains("more than once")));
    Ok(())
}

#[test]
fn controller_with_a_reserved_directory_id_from_an_earlier_release_starts() -> Result<()> {
    let mut nodes = prepare(&["controller"], 1)?;
    set(&nodes[0], "controller.quorum.voters", &quorum_voters_config(&nodes))?;
    format(&nodes[0], &[])?;
    let meta = format!(
        "version=1\ncluster.id={CLUSTER_ID}\nnode.id=1\ndirectory.id=AAAAAAAAAAAAAAAAAAAAAQ\n"
    );
    fs::write(nodes[0].data_dir().join("meta.properties"), meta)?;
    start_all(&mut nodes)?;
    wait_until("a leader", TIMEOUT, || quorum_leader(&nodes[0]).is_some())
}

#[test]
fn config_check_and_doctor_reject_the_directories_that_startup_rejects() -> Result<()> {
    let mut nodes = prepare(&["controller"; 2], 2)?;
    let (file, data) = (properties_path(&nodes[0]), nodes[0].data_dir());
    for node in &nodes {
        set(node, "controller.quorum.voters", &quorum_voters_config(&nodes))?;
        check_failure(
            "empty",
            &run_ottla(&["server", &properties_path(node)])?,
            1,
            &["the same ID", "can outvote"],
        )?;
        format(node, &[])?;
    }
    start_all(&mut nodes)?;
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
    let mut nodes = prepare(&["controller", "broker"], 1)?;
    format_quorum(&nodes, 1)?;
    set(&nodes[1], "controller.quorum.election.timeout.ms", "10000")?;
    start_all(&mut nodes)?;
    // Without its controller, the broker's controlled shutdown cannot complete.
    nodes[0].kill9()?;
    nodes[1].process()?.terminate()?;
    let (mut interrupted, next) = (launch(&nodes[1], "interrupted")?, launch(&nodes[1], "next")?);
    for process in [&interrupted, &next] {
        wait_for_output(process, "waiting up to 120 s")?;
    }
    interrupted.terminate()?;
    ensure!(interrupted.wait(TIMEOUT)?.code() == Some(130));
    nodes[0].restart()?;
    wait_for_output(&next, " ready")?;
    ensure!(!nodes[1].data_dir().join("ottla-stopping").exists());
    Ok(())
}

#[test]
fn shutdown_with_a_failed_write_exits_with_1() -> Result<()> {
    let mut node = running_node(NodeOptions::default())?;
    crate::brokers::create_topic(&node, "orders", "1")?;
    fs::create_dir(node.data_dir().join(".kafka_cleanshutdown"))?;
    let process = node.process()?;
    process.terminate()?;
    ensure!(process.wait(TIMEOUT)?.code() == Some(1), "{}", process.output_tail());
    wait_for_output(process, "shutdown did not complete cleanly")
}

#[test]
fn raft_log_lines_are_written() -> Result<()> {
    let environment = vec![("OTTLA_LOG".to_owned(), "raft=debug".to_owned())];
    let mut node = running_node(NodeOptions { environment, ..NodeOptions::default() })?;
    wait_for_output(node.process()?, "became leader at term 1")
}
