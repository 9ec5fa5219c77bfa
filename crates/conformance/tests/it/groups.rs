//! Consumer groups with kafka-clients: rebalances under load, static members, offsets, protocols.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java};
use ottla_testkit::wait_until;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

fn start_member(
    setup: &mut NodeFixture,
    member: &str,
    group: &str,
    topic: &str,
    config: &Value,
) -> Result<()> {
    let mut merged = json!({"group.protocol": "classic", "session.timeout.ms": "10000", "heartbeat.interval.ms": "1000"});
    for (name, value) in config.as_object().into_iter().flatten() {
        merged[name] = value.clone();
    }
    setup.call(json!({"do": "member.start", "member": member, "group": group, "topics": [topic], "config": merged}))?;
    Ok(())
}

fn consumed_counts(setup: &mut NodeFixture, group: &str) -> Result<(i64, i64)> {
    let seen = setup.call(json!({"do": "group.seen", "group": group}))?;
    Ok((seen["records"].as_i64().unwrap_or(-1), seen["deliveries"].as_i64().unwrap_or(-1)))
}

/// Members join and leave while records are written; every acknowledged record is delivered, at least once.
fn rebalance_under_load(assignor: &str) -> Result<()> {
    let mut setup = NodeFixture::start()?;
    setup.create_topic("load", 6)?;
    setup.call(json!({"do": "load.start", "load": "l", "topic": "load", "partitions": 6, "per_second": 2000, "config": {"linger.ms": "5"}}))?;
    let config = json!({"partition.assignment.strategy": assignor});
    start_member(&mut setup, "a", "g", "load", &config)?;
    setup.wait_for_balance(&["a"], 6)?;
    start_member(&mut setup, "b", "g", "load", &config)?;
    setup.wait_for_balance(&["a", "b"], 6)?;
    start_member(&mut setup, "c", "g", "load", &config)?;
    setup.wait_for_balance(&["a", "b", "c"], 6)?;
    setup.call(json!({"do": "member.stop", "member": "a"}))?;
    setup.wait_for_balance(&["b", "c"], 6)?;
    let load = setup.call(json!({"do": "load.stop", "load": "l"}))?;
    assert_eq!(load["failures"], json!({}));
    let acknowledged = load["acknowledged"].as_i64().unwrap_or(-1);
    ensure!(acknowledged > 1000, "{load}");
    let waited = wait_until("every record", TIMEOUT, || {
        consumed_counts(&mut setup, "g").is_ok_and(|s| s.0 == acknowledged)
    });
    waited.map_err(|e| {
        e.context(format!("{:?} of {acknowledged}", consumed_counts(&mut setup, "g")))
    })?;
    for member in ["b", "c"] {
        let state = setup.call(json!({"do": "member.stop", "member": member}))?;
        assert_eq!(state["error"], Value::Null);
    }
    let groups = setup.call(json!({"do": "describeConsumerGroups", "groups": ["g"]}))?;
    assert_eq!(groups["g"]["state"], json!("Empty"));
    Ok(())
}

#[test]
fn eager_members_rebalance_under_load() -> Result<()> {
    ensure_java!();
    rebalance_under_load("org.apache.kafka.clients.consumer.RangeAssignor")
}

#[test]
fn cooperative_members_rebalance_under_load() -> Result<()> {
    ensure_java!();
    rebalance_under_load("org.apache.kafka.clients.consumer.CooperativeStickyAssignor")
}

#[test]
fn static_member_rejoins_without_a_rebalance() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("static", 4)?;
    let config =
        |instance: &str| json!({"group.instance.id": instance, "session.timeout.ms": "45000"});
    start_member(&mut setup, "a", "g", "static", &config("one"))?;
    start_member(&mut setup, "b", "g", "static", &config("two"))?;
    setup.wait_for_balance(&["a", "b"], 4)?;
    let before = setup.call(json!({"do": "member.state", "member": "a"}))?;
    let old_assignment = setup.assignment("b");
    setup.call(json!({"do": "member.stop", "member": "b"}))?;
    start_member(&mut setup, "b2", "g", "static", &config("two"))?;
    wait_until("the old assignment", TIMEOUT, || setup.assignment("b2") == old_assignment)?;
    let after = setup.call(json!({"do": "member.state", "member": "a"}))?;
    assert_eq!(
        before["assignments"], after["assignments"],
        "the other member should not be rebalanced"
    );
    let groups = setup.call(json!({"do": "describeConsumerGroups", "groups": ["g"]}))?;
    let members = groups["g"]["members"].as_array().cloned().unwrap_or_default();
    let mut instances: Vec<_> = members.iter().map(|m| m["instance"].clone()).collect();
    instances.sort_by_key(ToString::to_string);
    assert_eq!(instances, [json!("one"), json!("two")]);
    // Stop the member first, or it would rejoin after its removal.
    setup.call(json!({"do": "member.stop", "member": "b2"}))?;
    setup.call(
        json!({"do": "removeMembersFromConsumerGroup", "group": "g", "instances": ["two"]}),
    )?;
    setup.wait_for_balance(&["a"], 4)
}

#[test]
fn dead_member_loses_partitions_after_session_timeout() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("dead", 2)?;
    let mut other = ottla_conformance::Driver::start(setup.node.bootstrap())?;
    let config = json!({"group.protocol": "classic", "session.timeout.ms": "6000", "heartbeat.interval.ms": "500"});
    other.call(&json!({"do": "member.start", "member": "x", "group": "g", "topics": ["dead"], "config": config}))?;
    wait_until("the first member", TIMEOUT, || {
        let state = other.call(&json!({"do": "member.state", "member": "x"})).unwrap_or_default();
        state["assigned"].as_array().is_some_and(|a| a.len() == 2)
    })?;
    start_member(&mut setup, "a", "g", "dead", &config)?;
    wait_until("a partition to be assigned", TIMEOUT, || setup.assignment("a").len() == 1)?;
    // Kill the driver's JVM, so that the member cannot leave the group.
    drop(other);
    setup.wait_for_balance(&["a"], 2)
}

#[test]
fn offsets_are_committed_read_changed_and_deleted() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("offsets", 2)?;
    setup.call(json!({"do": "produce", "topic": "offsets", "generate": {"count": 20, "size": 10, "partitions": 2}}))?;
    start_member(&mut setup, "a", "g", "offsets", &json!({}))?;
    wait_until("all records", TIMEOUT, || {
        consumed_counts(&mut setup, "g").is_ok_and(|s| s.0 == 20)
    })?;
    setup.call(json!({"do": "member.stop", "member": "a"}))?;
    let offsets = setup.call(json!({"do": "listConsumerGroupOffsets", "group": "g"}))?;
    assert_eq!(
        (&offsets["offsets-0"]["offset"], &offsets["offsets-1"]["offset"]),
        (&json!(10), &json!(10))
    );
    let change = json!([{"topic": "offsets", "partition": 0, "offset": 4, "metadata": "note"}]);
    setup.call(json!({"do": "alterConsumerGroupOffsets", "group": "g", "offsets": change}))?;
    let offsets = setup.call(json!({"do": "listConsumerGroupOffsets", "group": "g"}))?;
    assert_eq!(
        (&offsets["offsets-0"]["offset"], &offsets["offsets-0"]["metadata"]),
        (&json!(4), &json!("note"))
    );
    // Committed offsets survive a kill of the node.
    setup.node.kill9()?;
    setup.node.restart()?;
    let offsets = setup.call(json!({"do": "listConsumerGroupOffsets", "group": "g"}))?;
    assert_eq!(
        (&offsets["offsets-0"]["offset"], &offsets["offsets-1"]["offset"]),
        (&json!(4), &json!(10))
    );
    start_member(&mut setup, "b", "g", "offsets", &json!({}))?;
    wait_until("six more deliveries", TIMEOUT, || {
        consumed_counts(&mut setup, "g").is_ok_and(|s| s == (20, 26))
    })?;
    let rejected =
        setup.driver.expect_error(&json!({"do": "deleteConsumerGroups", "groups": ["g"]}))?;
    assert_eq!(rejected.error, "GroupNotEmptyException");
    setup.call(json!({"do": "member.stop", "member": "b"}))?;
    setup.call(json!({"do": "deleteConsumerGroupOffsets", "group": "g", "partitions": [{"topic": "offsets", "partition": 1}]}))?;
    let offsets = setup.call(json!({"do": "listConsumerGroupOffsets", "group": "g"}))?;
    assert_eq!(
        (&offsets["offsets-0"]["offset"], &offsets["offsets-1"]),
        (&json!(10), &Value::Null)
    );
    setup.call(json!({"do": "deleteConsumerGroups", "groups": ["g"]}))?;
    let groups = setup.call(json!({"do": "listGroups"}))?;
    assert_eq!(groups, json!({}));
    Ok(())
}

#[test]
fn a_group_is_described_with_its_members() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("described", 3)?;
    start_member(&mut setup, "a", "g", "described", &json!({"client.id": "someone"}))?;
    setup.wait_for_balance(&["a"], 3)?;
    wait_until("a stable group", TIMEOUT, || {
        let groups = setup
            .call(json!({"do": "describeConsumerGroups", "groups": ["g"]}))
            .unwrap_or_default();
        groups["g"]["state"] == json!("Stable")
    })?;
    let groups = setup.call(json!({"do": "describeConsumerGroups", "groups": ["g"]}))?;
    let group = &groups["g"];
    assert_eq!(group["assignor"], json!("range"));
    let coordinator = group["coordinator"].as_u64().unwrap_or_default();
    ensure!((1..=setup.node.broker_addresses().len() as u64).contains(&coordinator), "{group}");
    let member = &group["members"][0];
    assert_eq!((&member["client_id"], &member["host"]), (&json!("someone"), &json!("/127.0.0.1")));
    assert_eq!(member["assigned"], json!(["described-0", "described-1", "described-2"]));
    let groups = setup.call(json!({"do": "listGroups"}))?;
    assert_eq!(groups["g"], json!({"type": "Classic", "protocol": "consumer", "state": "Stable"}));
    let missing = setup
        .driver
        .expect_error(&json!({"do": "describeConsumerGroups", "groups": ["nobody"]}))?;
    assert_eq!(missing.error, "GroupIdNotFoundException");
    Ok(())
}

/// The broker is killed twice while members join: committed offsets are kept, and every record is delivered.
#[test]
fn group_survives_broker_kills_under_load() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("killed", 6)?;
    let short_backoffs = json!({
        "reconnect.backoff.ms": "10", "reconnect.backoff.max.ms": "50",
        "retry.backoff.ms": "10", "retry.backoff.max.ms": "50",
    });
    setup.call(json!({"do": "load.start", "load": "l", "topic": "killed", "partitions": 6, "per_second": 2000, "config": short_backoffs}))?;
    let members = ["a", "b", "c"];
    start_member(&mut setup, "a", "g", "killed", &short_backoffs)?;
    setup.wait_for_balance(&members[..1], 6)?;
    for present in 2..=members.len() {
        // The node is killed during the rebalance for the new member.
        start_member(&mut setup, members[present - 1], "g", "killed", &short_backoffs)?;
        let before = committed_offsets(&mut setup)?;
        setup.node.kill9()?;
        setup.node.restart()?;
        let after = committed_offsets(&mut setup)?;
        ensure!(
            before.iter().all(|(p, o)| after.get(p).is_some_and(|a| a >= o)),
            "committed offsets regressed from {before:?} to {after:?}"
        );
        setup.wait_for_balance(&members[..present], 6)?;
        let (records, _) = consumed_counts(&mut setup, "g")?;
        wait_until("more records", TIMEOUT, || {
            consumed_counts(&mut setup, "g").is_ok_and(|s| s.0 > records + 500)
        })?;
    }
    let load = setup.call(json!({"do": "load.stop", "load": "l"}))?;
    assert_eq!(load["failures"], json!({}));
    let written = setup.call(json!({"do": "load.verify", "load": "l"}))?;
    for anomaly in ["lost", "duplicated", "reordered", "misplaced"] {
        assert_eq!(written[anomaly], json!(0), "{anomaly} records: {written}");
    }
    let record_count = written["found"].as_i64().unwrap_or(-1);
    wait_until("every record", TIMEOUT, || {
        consumed_counts(&mut setup, "g").is_ok_and(|s| s.0 == record_count)
    })
    .with_context(|| format!("{:?} of {record_count}", consumed_counts(&mut setup, "g")))?;
    for member in members {
        let state = setup.call(json!({"do": "member.stop", "member": member}))?;
        assert_eq!(state["error"], Value::Null);
    }
    let total: i64 = committed_offsets(&mut setup)?.values().sum();
    assert_eq!(total, record_count, "the committed offsets should equal the log end offsets");
    Ok(())
}

/// Committed offsets of group `g` by partition.
fn committed_offsets(setup: &mut NodeFixture) -> Result<BTreeMap<String, i64>> {
    let offsets = setup.call(json!({"do": "listConsumerGroupOffsets", "group": "g"}))?;
    let offsets = offsets.as_object().cloned().unwrap_or_default();
    Ok(offsets.into_iter().filter_map(|(p, o)| Some((p, o["offset"].as_i64()?))).collect())
}
