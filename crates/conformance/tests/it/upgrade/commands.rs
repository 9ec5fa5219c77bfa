//! `ottla cluster upgrade`, and the conditions that stop `ottla cluster roll`.

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Cluster, wait_until};
use serde_json::json;

use super::nodes::{CURRENT, TIMEOUT, UpgradeCluster, options};

fn expect_failure(nodes: &UpgradeCluster, args: &str, code: i32, message: &str) -> Result<()> {
    let output = nodes.try_ottla(args)?;
    ensure!(output.code == Some(code) && output.stderr.contains(message), "{args}: {output:?}");
    Ok(())
}

#[test]
fn features_stay_off_until_they_are_finalized() -> Result<()> {
    let mut options = options();
    options.format_arguments = vec!["--release-version=3.9".to_owned()];
    let mut nodes = UpgradeCluster::prepare(0, &options)?;
    nodes.start(&CURRENT)?;
    nodes.ottla("topic create t")?;
    let wait_for_level = |level: i16| {
        nodes.all.iter().try_for_each(|node| {
            let args = format!("cluster upgrade status -b {}", node.bootstrap());
            wait_until("the metadata version", TIMEOUT, || {
                nodes.ottla_json(&args).is_ok_and(|it| it["levels"]["metadata.version"] == level)
            })
        })
    };
    // The controllers register shortly after they start.
    wait_until("a dry run", TIMEOUT, || nodes.ottla("cluster upgrade finalize --dry-run").is_ok())?;
    expect_failure(&nodes, "cluster upgrade finalize", 2, "--yes")?;
    let status = nodes.ottla_json("cluster upgrade status")?;
    assert_eq!(status["levels"], json!({"metadata.version": 21}));
    assert_eq!(status["nodes"][2]["software"], concat!("Ottla ", env!("CARGO_PKG_VERSION")));
    assert_eq!(status["changes"][0]["irreversible"], true);
    nodes.ottla("cluster upgrade finalize --to 4.1 --yes")?;
    wait_for_level(27)?;
    expect_failure(
        &nodes,
        "cluster upgrade downgrade --to 3.9 --yes",
        7,
        "The lowest possible level is 4.0-IV1",
    )?;
    nodes.ottla("cluster upgrade downgrade --to 4.0 --yes")?;
    wait_for_level(25)?;
    nodes.ottla("cluster upgrade finalize --yes")?;
    wait_for_level(30)?;
    ensure!(nodes.ottla("cluster upgrade status")?.contains("Nothing to change"));
    Ok(())
}

#[test]
fn roll_stops_when_unsafe_and_resumes_later() -> Result<()> {
    let mut nodes = UpgradeCluster::prepare(0, &options())?;
    nodes.start(&CURRENT)?;
    nodes.ottla("topic create t --partitions 3")?;
    nodes.ottla("topic create lonely --replication-factor 1")?;
    wait_until("the topic", TIMEOUT, || {
        expect_failure(&nodes, "cluster roll --command false", 7, "lonely").is_ok()
    })?;
    let roll = "cluster roll --allow-downtime";
    expect_failure(&nodes, &format!("{roll} --command false"), 1, "failed with exit status: 1")?;
    expect_failure(&nodes, &format!("{roll} --wait 4 --command true"), 10, "has not stopped")?;
    nodes.all[2].stop()?;
    expect_failure(
        &nodes,
        &format!("{roll} --wait 1 --command >ran"),
        10,
        "No further nodes were restarted",
    )?;
    ensure!(!nodes.dir.path().join("ran").exists());
    nodes.all[2].restart()?;
    let leader = usize::try_from(
        nodes.ottla_json("quorum describe")?["leader"].as_u64().context("leader")?,
    )?;
    let (done, next) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    nodes.mark_node_rolled(done)?;
    assert_eq!(nodes.roll(&CURRENT, &["--allow-downtime"])?, [next, leader]);
    ensure!(!nodes.dir.path().join("ottla-roll.json").exists());
    Ok(())
}

#[test]
fn lagging_broker_is_ready_but_not_in_sync() -> Result<()> {
    let cluster = Cluster::start_with_separate_roles(2, 1, &[])?;
    let brokers: Vec<u64> = cluster
        .node_ids()
        .into_iter()
        .filter(|id| cluster.node_info(*id)["bootstrap"].is_string())
        .collect();
    cluster.run_ottla(&["topic", "create", "t", "--replication-factor", "2"], "")?;
    let wait_for_status = |node, text: &str| {
        let address = cluster.node_info(node)["http"].as_str().context("http")?;
        let response = || ottla_conformance::http_request(address, "GET", "/readyz/in-sync", "");
        wait_until(text, TIMEOUT, || response().is_ok_and(|body| body.trim() == text))
            .with_context(|| format!("{:?}", response()))
    };
    cluster.stop_node(brokers[0])?;
    cluster.run_ottla(&["produce", "t"], "missed\n")?;
    cluster.stop_node(brokers[1])?;
    cluster.start_node(brokers[0])?;
    wait_for_status(brokers[0], "replicas of this broker are not in sync")?;
    ensure!(cluster.is_ready(brokers[0]));
    cluster.start_node(brokers[1])?;
    cluster.node_ids().into_iter().try_for_each(|node| wait_for_status(node, "in sync"))
}
