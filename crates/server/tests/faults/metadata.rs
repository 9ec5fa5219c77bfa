//! Committed metadata survives pauses and crashes of quorum voters.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, run_ottla_at, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// J30: two of five controllers are paused, and the other three commit a record. One of those three is killed and
/// restarted, and the other two are paused. The restarted controller is then the only running voter that can have the
/// record, and it must have it.
#[test]
fn one_voter_preserves_committed_metadata() -> Result<()> {
    simulated!();

    let cluster = crate::start_cluster(5, &[])?;
    check_single_voter_preserves_metadata(&cluster, |node| cluster.kill9(node))?;
    cluster.stop()
}

/// Runs the J30 scenario, using `crash` to take a node down in a way that allows a restart.
pub(crate) fn check_single_voter_preserves_metadata(
    cluster: &Cluster,
    crash: impl Fn(u64) -> Result<()>,
) -> Result<()> {
    for node in [1, 2] {
        cluster.pause(node)?;
    }
    let running = [3, 4, 5].map(|node| cluster.bootstrap_of(node)).join(",");
    let create = |name: &str| run_ottla_at(&running, &["topic", "create", name], "");
    // The leader may be one of the paused nodes, so this is retried.
    wait_until("the topic to be created", TIMEOUT, || create("agreed").is_ok())?;
    crash(3)?;
    for node in [4, 5] {
        cluster.pause(node)?;
    }
    cluster.start_node(3)?;
    for node in [1, 2] {
        cluster.resume(node)?;
    }
    let has_topic = |node: u64| {
        let listed = run_ottla_at(cluster.bootstrap_of(node), &["topic", "list"], "");
        listed.is_ok_and(|text| text.contains("agreed"))
    };
    for node in [1, 2, 3] {
        wait_until("the topic to appear on the resumed nodes", TIMEOUT, || has_topic(node))?;
    }
    // The topic still exists, so it cannot be created again.
    let again = run_ottla_at(cluster.bootstrap_of(1), &["topic", "create", "agreed"], "");
    let message = format!("{:#}", again.err().context("the topic was created a second time")?);
    ensure!(message.contains("already exists"), "{message}");
    Ok(())
}
