//! The `share` action: its deliveries, and a group that stalls or skips records.

use anyhow::{Context, Result, ensure};
use ottla_conformance::Proxy;
use ottla_protocol::ApiKey;
use ottla_testkit::{Node, NodeKind, NodeOptions, Process, run_ottla_at};

use super::{LoadFixture, TIMEOUT};

fn start_node() -> Result<Node> {
    let options = NodeOptions::default()
        .with_property("share.coordinator.state.topic.replication.factor", "1")
        .with_property("share.coordinator.state.topic.min.isr", "1")
        .with_property("group.share.min.heartbeat.interval.ms", "100")
        .with_property("group.share.heartbeat.interval.ms", "100");
    Node::start(NodeKind::Ottla, options)
}

#[test]
fn share_group_accepts_every_record_once_and_redelivers_released_ones() -> Result<()> {
    let node = start_node()?;
    let plan = "{setup: {topics: {t: {partitions: 2}}}, scenarios: {write: {topic: t, iterations: 10, records: 10}, \
        read: {action: share, topic: t, iterations: 100, maxDuration: 1m, releaseRate: 0.25}}}";
    let summary = LoadFixture::new(node.bootstrap(), plan)?.run_and_read_summary(0, "")?;
    let counts = ["kafka_records_received", "kafka_redeliveries"]
        .map(|it| summary["metrics"][it]["count"].as_u64());
    assert_eq!(counts, [Some(125), Some(25)]);
    assert_eq!(summary["warnings"], serde_json::json!([]));
    Ok(())
}

#[test]
fn transaction_markers_and_a_backlog_are_not_missing_records() -> Result<()> {
    let node = start_node()?;
    let fill = "{setup: {topics: {t: {}, long: {}}}, client: {linger.ms: 0}, scenarios: {\
        a: {action: txn, topic: t, iterations: 5, abortRate: 0.25}, \
        b: {topic: long, iterations: 1, records: 2000, value: {size: 1}, client: {batch.size: 1000}}}}";
    LoadFixture::new(node.bootstrap(), fill)?.run_and_read_summary(0, "")?;
    let plan = "{scenarios: {all: {action: share, topic: t, vus: 2, records: 100, duration: 1s}, \
        some: {action: share, topic: long, iterations: 1}}, thresholds: {kafka_records_undelivered: [count==0]}}";
    LoadFixture::new(node.bootstrap(), plan)?.run_and_read_summary(0, "").map(drop)
}

#[test]
fn stalled_group_and_skipped_record_are_failures() -> Result<()> {
    let node = start_node()?;
    let proxy = Proxy::start(node.bootstrap())?;
    let plan = "{setup: {topics: {t: {}}}, scenarios: {write: {topic: t, iterations: 1}, \
        read: {action: share, topic: t, vus: 1, records: 100, duration: 1h}}}";
    let load = LoadFixture::new(proxy.bootstrap(), plan)?;
    let mut command = load.command("run plan.yaml --out csv=-")?;
    let mut running = Process::start(&mut command, &load.dir.path().join("log"))?;
    running.wait_for_output("kafka_records_received,", TIMEOUT)?;
    let _held = proxy.hold_next_request(ApiKey::ShareFetch).recv_timeout(TIMEOUT)?;

    // To the stalled member, a record that another member accepts looks like one that the broker has skipped.
    let groups = run_ottla_at(node.bootstrap(), &["group", "list"], "")?;
    let group = groups.split_whitespace().find(|it| it.starts_with("load-")).context("no group")?;
    let steal = format!(
        "scenarios: {{write: {{topic: t, iterations: 1}}, read: {{action: share, topic: t, group: {group}, iterations: 1}}}}"
    );
    LoadFixture::new(node.bootstrap(), &steal)?.run_and_read_summary(0, "")?;

    running.terminate()?;
    running.wait(TIMEOUT)?;
    for reason in
        ["read: 1 of 1 iterations did not finish", "moved past 1 record that no VU accepted"]
    {
        ensure!(running.output().contains(reason), running.output_tail());
    }
    Ok(())
}
