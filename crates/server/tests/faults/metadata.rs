//! Committed metadata survives pauses and crashes of quorum voters.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, ottla_at, wait_until};

const LIMIT: Duration = Duration::from_secs(60);

/// J30: two of five controllers are paused, and the other three commit a record. One of those three is killed and
/// restarted, and the other two are paused. The restarted controller is then the only running voter that can have the
/// record, and it must have it.
#[test]
fn one_member_is_enough_to_remember_what_was_agreed() -> Result<()> {
    let cluster = crate::cluster(5, &[])?;
    only_one_remembers(&cluster, |node| cluster.kill9(node))?;
    cluster.stop()
}

/// Runs the J30 scenario, using `end` to take a node down in a way that allows a restart.
pub(crate) fn only_one_remembers(cluster: &Cluster, end: impl Fn(u64) -> Result<()>) -> Result<()> {
    for node in [1, 2] {
        cluster.pause(node)?;
    }
    let awake = [3, 4, 5].map(|node| cluster.bootstrap_of(node)).join(",");
    let create = |name: &str| ottla_at(&awake, &["topic", "create", name], "");
    // The leader may be one of the paused nodes, so this is retried.
    wait_until("the topic to be created", LIMIT, || create("agreed").is_ok())?;
    end(3)?;
    for node in [4, 5] {
        cluster.pause(node)?;
    }
    cluster.start_node(3)?;
    for node in [1, 2] {
        cluster.cont(node)?;
    }
    let has = |node: u64| {
        let listed = ottla_at(cluster.bootstrap_of(node), &["topic", "list"], "");
        listed.is_ok_and(|text| text.contains("agreed"))
    };
    for node in [1, 2, 3] {
        wait_until("the topic to appear on the resumed nodes", LIMIT, || has(node))?;
    }
    // The topic still exists, so it cannot be created again.
    let again = ottla_at(cluster.bootstrap_of(1), &["topic", "create", "agreed"], "");
    let said = format!("{:#}", again.err().context("the topic was created a second time")?);
    ensure!(said.contains("already exists"), "{said}");
    Ok(())
}
