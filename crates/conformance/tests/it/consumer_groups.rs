//! Consumer groups using the KIP-848 protocol with kafka-clients: rebalances under load, static members, pattern
//! subscriptions, topic changes, broker kills and tool output.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java};
use ottla_testkit::{NodeOptions, ottla_binary, wait_until};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a node with short heartbeat intervals and this session timeout.
fn start_with_session_timeout(session_ms: &str) -> Result<NodeFixture> {
    let overrides = [
        ("group.consumer.heartbeat.interval.ms", "300"),
        ("group.consumer.min.heartbeat.interval.ms", "300"),
        ("group.consumer.session.timeout.ms", session_ms),
        ("group.consumer.min.session.timeout.ms", "3000"),
        ("group.consumer.assignment.interval.ms", "0"),
    ];
    NodeFixture::start_with(NodeOptions::default().with_properties(&overrides))
}

/// Starts a member of group `g`. `subscription` is a list of topics or a pattern.
fn join(setup: &mut NodeFixture, member: &str, subscription: &Value, config: &Value) -> Result<()> {
    let mut merged = json!({"group.protocol": "consumer", "retry.backoff.ms": "50", "reconnect.backoff.max.ms": "200"});
    for (name, value) in config.as_object().into_iter().flatten() {
        merged[name] = value.clone();
    }
    let mut command =
        json!({"do": "member.start", "member": member, "group": "g", "config": merged});
    let key = if subscription.is_array() { "topics" } else { "pattern" };
    command[key] = subscription.clone();
    setup.call(command)?;
    Ok(())
}

fn describe_group(setup: &mut NodeFixture) -> Result<Value> {
    let groups = setup.call(json!({"do": "describeConsumerGroups", "groups": ["g"]}))?;
    Ok(groups["g"].clone())
}

fn wait_for_state(setup: &mut NodeFixture, state: &str) -> Result<Value> {
    wait_until("the group state", TIMEOUT, || {
        describe_group(setup).is_ok_and(|g| g["state"] == json!(state))
    })
    .map_err(|e| e.context(format!("{state}: {:?}", describe_group(setup))))?;
    describe_group(setup)
}

/// Members join and leave, and the broker is killed in between; every acknowledged record is delivered.
#[test]
fn members_rebalance_under_load_and_broker_kills() -> Result<()> {
    ensure_java!();
    for assignor in ["uniform", "range"] {
        let mut setup = start_with_session_timeout("40000")?;
        setup.create_topic("load", 6)?;
        let producer_config =
            json!({"linger.ms": "5", "retry.backoff.ms": "10", "reconnect.backoff.max.ms": "50"});
        setup.call(json!({"do": "load.start", "load": "l", "topic": "load", "partitions": 6, "per_second": 1000, "config": producer_config}))?;
        let (topic, config) = (json!(["load"]), json!({"group.remote.assignor": assignor}));
        join(&mut setup, "a", &topic, &config)?;
        setup.wait_for_balance(&["a"], 6)?;
        join(&mut setup, "b", &topic, &config)?;
        setup.node.kill9()?;
        setup.node.restart()?;
        setup.wait_for_balance(&["a", "b"], 6)?;
        join(&mut setup, "c", &topic, &config)?;
        setup.wait_for_balance(&["a", "b", "c"], 6)?;
        let before = wait_for_state(&mut setup, "Stable")?;
        assert_eq!((&before["assignor"], &before["type"]), (&json!(assignor), &json!("Consumer")));
        // No member has to rejoin after the kill: epochs and assignments are unchanged.
        setup.node.kill9()?;
        setup.node.restart()?;
        assert_eq!(describe_group(&mut setup)?, before);
        setup.stop_member("a")?;
        setup.wait_for_balance(&["b", "c"], 6)?;
        let load = setup.call(json!({"do": "load.stop", "load": "l"}))?;
        assert_eq!(load["failures"], json!({}));
        let written = setup.call(json!({"do": "load.verify", "load": "l"}))?;
        let total = written["found"].as_u64().with_context(|| written.to_string())?;
        ensure!(total > 1000, "{written}");
        wait_until("every record", TIMEOUT, || {
            setup.driver.consumed_count("g").is_ok_and(|count| count == total)
        })
        .map_err(|e| e.context(format!("{:?} of {total}", setup.driver.consumed_count("g"))))?;
        setup.stop_member("b")?;
        setup.stop_member("c")?;
        assert_eq!(describe_group(&mut setup)?["state"], json!("Empty"));
        setup.node.stop()?;
        setup.node.restart()?;
        assert_eq!(describe_group(&mut setup)?["state"], json!("Empty"));
        setup.call(json!({"do": "deleteConsumerGroups", "groups": ["g"]}))?;
        assert_eq!(setup.call(json!({"do": "listGroups"}))?, json!({}));
    }
    Ok(())
}

#[test]
fn static_member_rejoins_with_its_assignment() -> Result<()> {
    ensure_java!();
    let mut setup = start_with_session_timeout("6000")?;
    setup.create_topic("static", 4)?;
    let topic = json!(["static"]);
    join(&mut setup, "a", &topic, &json!({"group.instance.id": "one"}))?;
    join(&mut setup, "b", &topic, &json!({"group.instance.id": "two"}))?;
    setup.wait_for_balance(&["a", "b"], 4)?;
    let before = wait_for_state(&mut setup, "Stable")?;
    let old_assignment = setup.assignment("b");
    setup.stop_member("b")?;
    // A static member that leaves keeps its assignment until its session times out.
    let after_leave = describe_group(&mut setup)?;
    let epochs = |group: &Value| {
        let members = group["members"].as_array().cloned().unwrap_or_default();
        let mut all: Vec<(String, i64)> = members
            .iter()
            .map(|m| (m["instance"].to_string(), m["epoch"].as_i64().unwrap_or(-9)))
            .collect();
        all.sort();
        all
    };
    assert_eq!(epochs(&after_leave)[1], ("\"two\"".to_owned(), -2));
    join(&mut setup, "b2", &topic, &json!({"group.instance.id": "two"}))?;
    wait_until("the old assignment", TIMEOUT, || setup.assignment("b2") == old_assignment)?;
    let after = wait_for_state(&mut setup, "Stable")?;
    assert_eq!((&before["epoch"], epochs(&before)), (&after["epoch"], epochs(&after)));
    // A second member with the same instance id is rejected while the first is active.
    let config = json!({"group.protocol": "consumer", "group.instance.id": "two"});
    setup.call(json!({"do": "member.start", "member": "x", "group": "g", "topics": ["static"], "config": config}))?;
    wait_until("the member to be rejected", TIMEOUT, || {
        let state = setup.call(json!({"do": "member.state", "member": "x"})).unwrap_or_default();
        state["error"].as_str().is_some_and(|e| e.starts_with("UnreleasedInstanceIdException"))
    })?;
    // A static member that does not return loses its partitions after its session timeout.
    setup.stop_member("b2")?;
    setup.wait_for_balance(&["a"], 4)
}

#[test]
fn dead_member_loses_partitions_after_session_timeout() -> Result<()> {
    ensure_java!();
    let mut setup = start_with_session_timeout("6000")?;
    setup.create_topic("dead", 2)?;
    let ops = json!([["SET", "consumer.session.timeout.ms", "3000"]]);
    setup
        .call(json!({"do": "incrementalAlterConfigs", "type": "GROUP", "name": "g", "ops": ops}))?;
    let mut other = ottla_conformance::Driver::start(setup.node.bootstrap())?;
    let config = json!({"group.protocol": "consumer"});
    other.call(&json!({"do": "member.start", "member": "x", "group": "g", "topics": ["dead"], "config": config}))?;
    wait_until("the first member", TIMEOUT, || {
        let state = other.call(&json!({"do": "member.state", "member": "x"})).unwrap_or_default();
        state["assigned"].as_array().is_some_and(|a| a.len() == 2)
    })?;
    join(&mut setup, "a", &json!(["dead"]), &json!({}))?;
    wait_until("a partition to be assigned", TIMEOUT, || setup.assignment("a").len() == 1)?;
    // Kill the driver's JVM, so that the member cannot leave the group.
    drop(other);
    setup.wait_for_balance(&["a"], 2)
}

/// Topics are created, expanded and deleted while members subscribe to them by pattern and by name.
#[test]
fn topic_changes_trigger_a_new_assignment() -> Result<()> {
    ensure_java!();
    let mut setup = start_with_session_timeout("6000")?;
    setup.create_topic("logs-a", 2)?;
    setup.create_topic("other", 1)?;
    // With auto-commit, a client would keep retrying commits for the deleted topic for a long time.
    let config = json!({"enable.auto.commit": "false"});
    join(&mut setup, "a", &json!("logs-[a-c]+"), &config)?;
    setup.wait_for_balance(&["a"], 2)?;
    setup.create_topic("logs-b", 3)?;
    setup.wait_for_balance(&["a"], 5)?;
    setup.create_topic("logs-z", 3)?;
    setup.call(json!({"do": "createPartitions", "topic": "logs-a", "count": 4}))?;
    setup.wait_for_balance(&["a"], 7)?;
    join(&mut setup, "b", &json!(["logs-a", "other"]), &config)?;
    setup.wait_for_balance(&["a", "b"], 8)?;
    setup.node.kill9()?;
    setup.node.restart()?;
    setup.call(json!({"do": "deleteTopics", "topics": ["logs-b"]}))?;
    setup.wait_for_balance(&["a", "b"], 5)?;
    let bad = json!({"group.protocol": "consumer"});
    setup.call(
        json!({"do": "member.start", "member": "x", "group": "g", "pattern": "a(b", "config": bad}),
    )?;
    wait_until("the pattern to be rejected", TIMEOUT, || {
        let state = setup.call(json!({"do": "member.state", "member": "x"})).unwrap_or_default();
        state["error"].as_str().is_some_and(|e| e.starts_with("InvalidRegularExpression"))
    })
}

#[test]
fn tools_describe_the_group() -> Result<()> {
    ensure_java!();
    let mut setup = start_with_session_timeout("6000")?;
    setup.create_topic("shown", 2)?;
    setup.call(json!({"do": "produce", "topic": "shown", "generate": {"count": 20, "size": 10, "partitions": 2}}))?;
    join(&mut setup, "a", &json!(["shown"]), &json!({"client.id": "someone"}))?;
    wait_until("all records", TIMEOUT, || {
        setup.driver.consumed_count("g").is_ok_and(|count| count == 20)
    })?;
    let described = wait_for_state(&mut setup, "Stable")?;
    let member = &described["members"][0];
    assert_eq!(
        (&member["client_id"], &member["host"], &member["upgraded"]),
        (&json!("someone"), &json!("/127.0.0.1"), &json!(true))
    );
    assert_eq!(member["assigned"], json!(["shown-0", "shown-1"]));
    let listed = json!({"type": "Consumer", "protocol": "consumer", "state": "Stable"});
    assert_eq!(setup.call(json!({"do": "listGroups"}))?["g"], listed);
    let rows = |setup: &NodeFixture, extra_args: &[&str]| -> Result<Vec<Vec<String>>> {
        let all = [&["--describe", "--group", "g"], extra_args].concat();
        let out = setup.tool_stdout("kafka-consumer-groups", &all)?;
        let lines = out.lines().skip(1).filter(|line| line.starts_with('g'));
        let columns = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        Ok(lines.map(columns).collect())
    };
    let state = rows(&setup, &["--state", "--verbose"])?;
    let (epoch, target) = (described["epoch"].to_string(), described["target_epoch"].to_string());
    ensure!(
        state[0].ends_with(&["uniform".into(), "Stable".into(), epoch, target, "1".into()]),
        "{state:?}"
    );
    let members = rows(&setup, &["--members", "--verbose"])?;
    ensure!(members[0].iter().any(|w| w == "shown:0,1" || w == "shown(0,1)"), "{members:?}");
    let offsets = rows(&setup, &[])?;
    ensure!(
        offsets.len() == 2 && offsets.iter().all(|r| r[3..6] == ["10", "10", "0"]),
        "{offsets:?}"
    );
    let ottla_view = describe_with_ottla(&setup)?;
    assert_eq!(
        (&ottla_view["state"], &ottla_view["assignor"]),
        (&json!("Stable"), &json!("uniform")),
        "{ottla_view}"
    );
    assert_eq!(ottla_view["members"][0]["client_id"], json!("someone"), "{ottla_view}");
    let busy =
        setup.driver.expect_error(&json!({"do": "deleteConsumerGroups", "groups": ["g"]}))?;
    assert_eq!(busy.error, "GroupNotEmptyException");
    setup.stop_member("a")?;
    assert_eq!(describe_with_ottla(&setup)?["state"], json!("Empty"));
    setup.call(json!({"do": "deleteConsumerGroups", "groups": ["g"]}))?;
    assert_eq!(setup.call(json!({"do": "listGroups"}))?, json!({}));
    Ok(())
}

/// Returns the output of `ottla group describe` for group `g`.
fn describe_with_ottla(setup: &NodeFixture) -> Result<Value> {
    let out = std::process::Command::new(ottla_binary()?)
        .args(["group", "describe", "g", "--output", "json", "--brokers", setup.node.bootstrap()])
        .output()?;
    ensure!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    Ok(serde_json::from_slice::<Value>(&out.stdout)?[0].clone())
}

/// Under load, a group with members of both protocols is upgraded to the consumer protocol and downgraded again.
#[test]
fn group_upgrades_and_downgrades_its_protocol() -> Result<()> {
    ensure_java!();
    let assignors = [
        "org.apache.kafka.clients.consumer.RangeAssignor",
        "org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
    ];
    for assignor in assignors {
        let mut setup = start_with_session_timeout("40000")?;
        setup.create_topic("load", 6)?;
        setup.call(json!({"do": "load.start", "load": "l", "topic": "load", "partitions": 6, "per_second": 500, "config": {"linger.ms": "5"}}))?;
        let topic = json!(["load"]);
        let classic = json!({
            "group.protocol": "classic", "partition.assignment.strategy": assignor,
            "heartbeat.interval.ms": "300", "session.timeout.ms": "20000",
        });
        join(&mut setup, "a", &topic, &classic)?;
        join(&mut setup, "b", &topic, &classic)?;
        setup.wait_for_balance(&["a", "b"], 6)?;
        assert_eq!(describe_group(&mut setup)?["type"], json!("Classic"));
        join(&mut setup, "new", &topic, &json!({}))?;
        setup.wait_for_balance(&["a", "b", "new"], 6)?;
        assert_eq!(wait_for_state(&mut setup, "Stable")?["type"], json!("Consumer"));
        setup.node.kill9()?;
        setup.node.restart()?;
        join(&mut setup, "c", &topic, &classic)?;
        setup.stop_member("b")?;
        setup.wait_for_balance(&["a", "c", "new"], 6)?;
        let mixed = wait_for_state(&mut setup, "Stable")?;
        let mut upgraded: Vec<String> = mixed["members"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|member| member["upgraded"].to_string())
            .collect();
        upgraded.sort();
        assert_eq!(upgraded, ["false", "false", "true"]);
        setup.stop_member("new")?;
        setup.wait_for_balance(&["a", "c"], 6)?;
        assert_eq!(wait_for_state(&mut setup, "Stable")?["type"], json!("Classic"));
        let load = setup.call(json!({"do": "load.stop", "load": "l"}))?;
        assert_eq!(load["failures"], json!({}));
        let written = setup.call(json!({"do": "load.verify", "load": "l"}))?;
        let total = written["found"].as_u64().with_context(|| written.to_string())?;
        wait_until("every record", TIMEOUT, || {
            setup.driver.consumed_count("g").is_ok_and(|count| count == total)
        })
        .map_err(|e| e.context(format!("{:?} of {total}", setup.driver.consumed_count("g"))))?;
        setup.stop_member("a")?;
        setup.stop_member("c")?;
    }
    Ok(())
}
