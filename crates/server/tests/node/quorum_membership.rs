//! Forming and growing a metadata quorum: initial voters, waiting for a majority, and brokers that become controllers.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, Process, wait_until};

use crate::controllers::CLUSTER_ID;
use crate::support::{binary, check_failure, command, properties_path, run_ottla};

const TIMEOUT: Duration = Duration::from_secs(60);

fn dynamic_quorum_options() -> NodeOptions {
    binary();
    NodeOptions::default().with_property("controller.quorum.voters", "")
}

#[test]
fn format_rejects_reserved_directory_ids() -> Result<()> {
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
    binary();
    let nodes = Node::prepare_quorum(3, &NodeOptions::default())?;
    nodes[0].format(NodeKind::Ottla)?;
    let mut server = command(&["server", &properties_path(&nodes[0])]);
    let process = Process::start(&mut server, &nodes[0].dir().join("log"))?;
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
