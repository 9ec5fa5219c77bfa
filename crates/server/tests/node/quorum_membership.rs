//! Forming and growing a metadata quorum: initial voters, waiting for a majority, and brokers that become controllers.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{CLUSTER_ID, Node, NodeKind, NodeOptions, Role, wait_until};

use crate::brokers::describe_quorum;
use crate::controllers::wait_for_voters;
use crate::support::{binary, check_failure, launch, node_set, properties_path, run_ok, run_ottla};

mod addresses;
mod recovery;
mod startup;
mod support;

const TIMEOUT: Duration = Duration::from_secs(60);

fn dynamic_quorum_options() -> NodeOptions {
    binary();
    NodeOptions::default().with_property("controller.quorum.voters", "")
}

#[test]
fn format_rejects_reserved_directory_ids() -> Result<()> {
    simulated!();

    let node = Node::prepare(dynamic_quorum_options())?;
    let file = properties_path(&node);
    for id in ["AAAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAAQ"] {
        let voters = format!("1@{}:{id}", node.controller_address());
        let result = run_ottla(&[
            "storage",
            "format",
            "-c",
            &file,
            "-t",
            CLUSTER_ID,
            "--initial-controllers",
            &voters,
        ])?;
        check_failure(id, &result, 2, &["reserved directory id", "random-uuid"])?;
    }
    ensure!(!node.data_dir().join("meta.properties").exists());
    Ok(())
}

#[test]
fn controller_without_majority_logs_the_unreachable_voters() -> Result<()> {
    simulated!();

    let nodes = node_set(3, Role::Combined, &NodeOptions::default()).prepare()?;
    nodes[0].format(NodeKind::Ottla)?;
    let process = launch(&nodes[0], "log")?;
    let expected = [
        "a majority of the voters (2 of 3)".to_owned(),
        format!("2@{}", nodes[1].controller_address()),
        format!("3@{}", nodes[2].controller_address()),
    ];
    wait_until("a warning that names the other voters", TIMEOUT, || {
        process.output().lines().any(|line| expected.iter().all(|text| line.contains(text)))
    })
    .with_context(|| process.output_tail())
}

#[test]
fn commands_without_an_active_controller_name_the_majority() -> Result<()> {
    simulated!();

    let mut controller = Node::start(NodeKind::Ottla, dynamic_quorum_options())?;
    let options = NodeOptions::default().with_property("node.id", "2");
    let broker = Node::start_broker(NodeKind::Ottla, &controller, options)?;
    controller.stop()?;
    let run = |line: &str| {
        let connection = ["-b", broker.bootstrap(), "--timeout", "3"];
        run_ottla(&Vec::from_iter(connection.into_iter().chain(line.split(' '))))
    };
    for line in [
        "quorum describe",
        "cluster balance --yes",
        "config alter broker --set ottla.balancer.enable=true",
    ] {
        check_failure(line, &run(line)?, 4, &["a majority of the controllers"])?;
    }
    let health = run("cluster health")?;
    ensure!(
        health.code == Some(10) && health.stdout.contains("no active controller"),
        "{}",
        health.stdout
    );
    ensure!(
        !health.stderr.to_lowercase().contains("reassignments"),
        "waited twice: {}",
        health.stderr
    );
    Ok(())
}

#[test]
fn broker_given_the_controller_role_becomes_a_voter() -> Result<()> {
    simulated!();

    let first = Node::start(NodeKind::Ottla, dynamic_quorum_options())?;
    let options = NodeOptions::default().with_property("node.id", "2");
    let mut second = Node::start_broker(NodeKind::Ottla, &first, options)?;
    first.create_topic("orders", 2)?;
    first.ottla("produce orders", "a\nb\nc\n")?;
    second.stop()?;
    let listeners =
        format!("PLAINTEXT://{},CONTROLLER://{}", second.bootstrap(), second.controller_address());
    second.set_property("process.roles", "broker,controller")?;
    second.set_property("listeners", &listeners)?;
    second.set_property("advertised.listeners", &listeners)?;
    run_ok(&["config", "check", &properties_path(&second)], "")?;
    second.restart()?;
    ensure!(second.data_dir().join("__cluster_metadata-0.observer-stray").is_dir());

    run_ok(&["-b", first.bootstrap(), "quorum", "add", &properties_path(&second)], "")?;
    wait_for_voters(&first, &[1, 2])?;
    let described = describe_quorum(&first)?;
    ensure!(described["replicas"].as_array().map(Vec::len) == Some(2), "{described}");
    wait_until("the records", TIMEOUT, || {
        first.consume("orders").is_ok_and(|text| text.lines().count() == 3)
    })?;

    // A voter that has lost its quorum files is not mistaken for a broker.
    second.stop()?;
    std::fs::remove_dir_all(second.data_dir().join("__cluster_metadata-0.observer-stray"))?;
    for name in ["ottla-quorum.state", "ottla-quorum.wal"] {
        std::fs::remove_file(second.data_dir().join(name))?;
    }
    let error = second.restart().err().context("the voter started without its quorum files")?;
    ensure!(format!("{error:#}").contains("quorum files were lost"), "{error:#}");
    Ok(())
}
