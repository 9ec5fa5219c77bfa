//! Forming and growing a metadata quorum: initial voters, waiting for a majority, and brokers that become controllers.

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeOptions};

use crate::controllers::CLUSTER_ID;
use crate::support::{binary, check_failure, properties_path, run_ottla};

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
