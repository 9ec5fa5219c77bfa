//! What a power loss can leave of unsynced files.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use ottla_testkit::Node;

use super::{consume, options, ottla, start_cluster};

fn metadata_file(node: &Node, name: &str) -> PathBuf {
    node.data_dir().join("__cluster_metadata-0").join(name)
}

/// Kills the node, and zeroes some bytes that intact batches follow. Returns the segment and its new content.
fn leave_gap_in_metadata_log(node: &mut Node) -> Result<(PathBuf, Vec<u8>)> {
    node.kill9()?;

    let segment = metadata_file(node, "00000000000000000000.log");
    let mut content = std::fs::read(&segment)?;
    let middle = content.len() / 2;
    content[middle..middle + 100].fill(0);

    std::fs::write(&segment, &content)?;
    Ok((segment, content))
}

#[test]
fn gap_in_the_unsynced_metadata_log_is_repaired_unless_kafka_may_have_written_it() -> Result<()> {
    let (mut controller, mut brokers) =
        start_cluster(1, &options("broker.session.timeout.ms=4000"))?;
    let broker = &mut brokers[0];
    for topic in ["a", "b", "c", "d"] {
        ottla(broker, &format!("topic create {topic} --partitions 4"), "")?;
    }
    ottla(broker, "produce d", "kept\n")?;

    leave_gap_in_metadata_log(broker)?;
    let (segment, content) = leave_gap_in_metadata_log(&mut controller)?;

    // An election that Ottla's own files do not know.
    let state_file = metadata_file(&controller, "quorum-state");
    let state = std::fs::read_to_string(&state_file)?;
    std::fs::write(&state_file, state.replace("\"leaderEpoch\":", "\"leaderEpoch\":9"))?;
    ensure!(controller.restart().is_err() && std::fs::read(segment)? == content);

    std::fs::write(state_file, state)?;
    controller.restart()?;
    broker.restart()?;

    ensure!(consume(broker, "d")? == "kept\n");
    Ok(())
}
