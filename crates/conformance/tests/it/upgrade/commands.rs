//! `ottla cluster upgrade`, and the conditions that stop `ottla cluster roll`.

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Cluster, wait_until};
use serde_json::json;

use super::nodes::{LIMIT, Nodes, TODAY, options};

fn refused(nodes: &Nodes, words: &str, code: i32, said: &str) -> Result<()> {
    let ran = nodes.attempt(words)?;
    ensure!(ran.code == Some(code) && ran.stderr.contains(said), "{words}: {ran:?}");
    Ok(())
}

#[test]
fn features_stay_off_until_they_are_finalized() -> Result<()> {
    let mut options = options();
    options.format_arguments = vec!["--release-version=3.9".to_owned()];
    let mut nodes = Nodes::prepare(0, &options)?;
    nodes.start(&TODAY)?;
    nodes.ottla("topic create t")?;
    let everywhere_at = |level: i16| {
        nodes.all.iter().try_for_each(|node| {
            let words = format!("cluster upgrade status -b {}", node.bootstrap());
            wait_until("the metadata version", LIMIT, || {
                nodes.json(&words).is_ok_and(|it| it["levels"]["metadata.version"] == level)
            })
        })
    };
    // The controllers register shortly after they start.
    wait_until("a dry run", LIMIT, || nodes.ottla("cluster upgrade finalize --dry-run").is_ok())?;
    refused(&nodes, "cluster upgrade finalize", 2, "--yes")?;
    let status = nodes.json("cluster upgrade status")?;
    assert_eq!(status["levels"], json!({"metadata.version": 21}));
    assert_eq!(status["nodes"][2]["software"], concat!("Ottla ", env!("CARGO_PKG_VERSION")));
    assert_eq!(status["changes"][0]["irreversible"], true);
    nodes.ottla("cluster upgrade finalize --to 4.1 --yes")?;
    everywhere_at(27)?;
    refused(
        &nodes,
        "cluster upgrade downgrade --to 3.9 --yes",
        7,
        "The lowest possible level is 4.0-IV1",
    )?;
    nodes.ottla("cluster upgrade downgrade --to 4.0 --yes")?;
    everywhere_at(25)?;
    nodes.ottla("cluster upgrade finalize --yes")?;
    everywhere_at(30)?;
    ensure!(nodes.ottla("cluster upgrade status")?.contains("Nothing to change"));
    Ok(())
}

#[test]
fn a_roll_stops_where_it_would_do_harm_and_goes_on_later() -> Result<()> {
    let mut nodes = Nodes::prepare(0, &options())?;
    nodes.start(&TODAY)?;
    nodes.ottla("topic create t --partitions 3")?;
    nodes.ottla("topic create lonely --replication-factor 1")?;
    wait_until("the topic", LIMIT, || {
        refused(&nodes, "cluster roll --command false", 7, "lonely").is_ok()
    })?;
    let roll = "cluster roll --allow-downtime";
    refused(&nodes, &format!("{roll} --command false"), 1, "ended with exit status: 1")?;
    refused(&nodes, &format!("{roll} --wait 4 --command true"), 10, "has not stopped")?;
    nodes.all[2].stop()?;
    refused(
        &nodes,
        &format!("{roll} --wait 1 --command >ran"),
        10,
        "No further node was restarted",
    )?;
    ensure!(!nodes.folder.path().join("ran").exists());
    nodes.all[2].restart()?;
    let leader =
        usize::try_from(nodes.json("quorum describe")?["leader"].as_u64().context("leader")?)?;
    let (done, next) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    nodes.mark_done(done)?;
    assert_eq!(nodes.roll(&TODAY, &["--allow-downtime"])?, [next, leader]);
    ensure!(!nodes.folder.path().join("ottla-roll.json").exists());
    Ok(())
}

#[test]
fn a_broker_that_is_behind_is_ready_but_not_in_sync() -> Result<()> {
    let cluster = Cluster::start_apart(2, 1, &[])?;
    let brokers: Vec<u64> =
        cluster.ids().into_iter().filter(|id| cluster.of(*id)["bootstrap"].is_string()).collect();
    cluster.ottla(&["topic", "create", "t", "--replication-factor", "2"], "")?;
    let says = |node, text: &str| {
        let address = cluster.of(node)["http"].as_str().context("http")?;
        let answer = || ottla_conformance::http(address, "GET", "/readyz/in-sync", "");
        wait_until(text, LIMIT, || answer().is_ok_and(|body| body.trim() == text))
            .with_context(|| format!("{:?}", answer()))
    };
    cluster.stop_node(brokers[0])?;
    cluster.ottla(&["produce", "t"], "missed\n")?;
    cluster.stop_node(brokers[1])?;
    cluster.start_node(brokers[0])?;
    says(brokers[0], "replicas of this broker are not in sync")?;
    ensure!(cluster.is_ready(brokers[0]));
    cluster.start_node(brokers[1])?;
    cluster.ids().into_iter().try_for_each(|node| says(node, "in sync"))
}
