//! A run fails for each way in which a broker can go wrong, and only then.

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Bug, Proxy};
use ottla_protocol::ApiKey;
use ottla_testkit::{Node, NodeKind, NodeOptions};
use serde_json::{Value, json};

use super::{LoadFixture, start_node};

/// Runs `scenario` on a new topic through a proxy that has `bug` from the sixth batch on.
fn run_with_bug(
    node: &Node,
    bug: Bug,
    topic: &str,
    (scenario, top_level): (&str, &str),
    code: i32,
) -> Result<Value> {
    let proxy = Proxy::start(node.bootstrap())?;
    proxy.inject_bug(bug, 5);
    let policy = if topic.starts_with("compacted") { "compact" } else { "delete" };
    let plan = format!(
        "{{setup: {{topics: {{{topic}: {{configs: {{cleanup.policy: {policy}}}}}}}}}, \
         client: {{enable.idempotence: false, batch.size: 0}}, scenarios: {{a: {{topic: {topic}, {scenario}}}}}, {top_level}}}"
    );
    LoadFixture::new(proxy.bootstrap(), &plan)?
        .run_and_read_summary(code, "")
        .with_context(|| format!("{bug:?}"))
}

fn assert_failure(summary: &Value, reason: &str) {
    assert!(summary["failures"].to_string().contains(reason), "{reason}: {}", summary["failures"]);
}

#[test]
fn lost_duplicated_reordered_and_altered_records_fail_their_checks() -> Result<()> {
    let node = start_node()?;
    let changed = "5 of @-0 was read or copied with another key, value or timestamp than was sent";
    for (bug, failed, example) in [
        (
            Bug::Drops,
            "nothing lost",
            "5 of @-0 was acknowledged or consumed, but is not in the log",
        ),
        (Bug::Doubles, "nothing twice", "6 of @-0 is duplicated in the log"),
        (
            Bug::Swaps,
            "order by key, offsets only grow",
            "5 of @-0 precedes a record that its producer sent earlier",
        ),
        (Bug::AltersKey, "nothing changed", changed),
        (Bug::AltersValue, "nothing changed", changed),
        (Bug::AltersTimestamp, "nothing changed", changed),
    ] {
        let topic = format!("{bug:?}");
        let summary = run_with_bug(&node, bug, &topic, ("iterations: 20", ""), 99)?;
        let checks = summary["root_group"]["checks"].as_object().context("no checks")?;
        let found: Vec<_> = checks.iter().filter(|(_, it)| it["fails"] != 0).collect();
        assert_eq!(found.iter().map(|it| it.0.as_str()).collect::<Vec<_>>().join(", "), failed);
        let example = format!("the record at offset {}", example.replace('@', &topic));
        assert_eq!(found[0].1["examples"], json!([example]));
    }
    Ok(())
}

#[test]
fn empty_or_unrelated_threshold_keeps_the_default_on_checks() -> Result<()> {
    let node = start_node()?;
    run_with_bug(&node, Bug::Drops, "empty", ("iterations: 9", "thresholds: {checks: }"), 99)?;
    let other = "iterations: 9}, b: {topic: other, iterations: 1, startTime: 1s";
    let plan = (other, "thresholds: {'checks{scenario:b}': [rate>=0]}");
    let summary = run_with_bug(&node, Bug::Drops, "other", plan, 99)?;
    assert_eq!(summary["metrics"]["checks{scenario:a}"]["thresholds"]["rate==1"], true);
    Ok(())
}

#[test]
fn compacted_topic_must_keep_the_last_record_of_each_key() -> Result<()> {
    let node = start_node()?;
    for (keys, code) in [(2, 0), (20, 99)] {
        let scenario = format!("iterations: 20, key: {{count: {keys}, distribution: sequential}}");
        run_with_bug(&node, Bug::Drops, &format!("compacted{keys}"), (&scenario, ""), code)?;
    }
    Ok(())
}

#[test]
fn rejected_record_fails_the_run_unless_a_threshold_allows_it() -> Result<()> {
    let node = start_node()?;
    let scenario = "action: e2e, iterations: 20";
    let summary = run_with_bug(&node, Bug::Rejects, "strict", (scenario, ""), 107)?;
    assert_failure(&summary, "1 of 20 iterations failed");
    for (topic, threshold, code) in [
        ("allowed", "kafka_produce_failed: [rate<0.1]", 0),
        ("crossed", "iteration_failed: [rate<0.01]", 99),
        ("unrelated", "'kafka_errors{code:CORRUPT_MESSAGE}': [count==0]", 107),
    ] {
        run_with_bug(
            &node,
            Bug::Rejects,
            topic,
            (scenario, &format!("thresholds: {{{threshold}}}")),
            code,
        )?;
    }
    Ok(())
}

#[test]
fn records_without_a_response_fail_with_their_age_as_latency() -> Result<()> {
    let node = start_node()?;
    // With the small buffer, most iterations are still queued in the load generator at the end. With several requests in
    // flight, a failed write could end the connection before the last response is read.
    for (bug, buffer) in [(Bug::Stalls, 4000), (Bug::Disconnects, 1 << 20)] {
        let scenario = format!(
            "action: e2e, rate: 100, duration: 500ms, gracefulStop: 2s, \
             client: {{buffer.memory: {buffer}, max.in.flight.requests.per.connection: 1}}"
        );
        let summary = run_with_bug(&node, bug, &format!("{bug:?}"), (&scenario, ""), 107)?;
        assert_failure(&summary, "45 of 50 iterations did not finish");
        let metrics = &summary["metrics"];
        for metric in ["kafka_produce_failed", "iteration_failed"] {
            assert_eq!(
                [&metrics[metric]["passes"], &metrics[metric]["fails"]],
                [45, 5],
                "{metric}"
            );
        }
        for metric in ["kafka_produce_duration", "kafka_e2e_latency", "iteration_duration"] {
            ensure!(
                metrics[metric]["med"].as_f64() > Some(2000.0),
                "{metric}: {}",
                metrics[metric]
            );
        }
    }
    Ok(())
}

#[test]
fn dropped_iterations_fail_the_run_unless_a_threshold_allows_them() -> Result<()> {
    let node = start_node()?;
    for (thresholds, code) in [("", 107), ("dropped_iterations: [count<20]", 0)] {
        let plan = format!(
            "{{setup: {{topics: {{t: {{}}}}}}, client: {{linger.ms: 300}}, thresholds: {{{thresholds}}}, \
             scenarios: {{a: {{topic: t, rate: 100, duration: 200ms, maxVUs: 1}}}}}}"
        );
        let summary = LoadFixture::new(node.bootstrap(), &plan)?.run_and_read_summary(code, "")?;
        assert_eq!(summary["scenarios"]["a"]["dropped"], 19);
    }
    Ok(())
}

#[test]
fn lost_responses_pass_only_with_idempotence() -> Result<()> {
    let node = start_node()?;
    for (is_idempotent, code) in [(true, 0), (false, 99)] {
        let proxy = Proxy::start(node.bootstrap())?;
        proxy.drop_responses(ApiKey::Produce, 7);
        let plan = format!(
            "{{setup: {{topics: {{t: {{}}}}}}, client: {{enable.idempotence: {is_idempotent}}}, \
             scenarios: {{a: {{action: e2e, topic: t, iterations: 10}}}}}}"
        );
        LoadFixture::new(proxy.bootstrap(), &plan)?.run_and_read_summary(code, "")?;
    }
    Ok(())
}

#[test]
fn stalled_consumer_or_call_fails_the_run() -> Result<()> {
    let node = start_node()?;
    for (api, scenario, reason) in [
        (
            ApiKey::Fetch,
            "action: e2e, subscriptions: 2, iterations: 10",
            "did not receive 10 acknowledged records",
        ),
        (
            ApiKey::Fetch,
            "action: consume, vus: 1, duration: 200ms",
            "1 of 1 iterations did not finish",
        ),
        (
            ApiKey::ShareGroupHeartbeat,
            "action: share, vus: 1, duration: 200ms",
            "received no records",
        ),
        (
            ApiKey::ListGroups,
            "action: admin, call: list-groups, rate: 20, duration: 200ms, maxVUs: 4",
            "1 of 4 iterations did not finish",
        ),
    ] {
        let proxy = Proxy::start(node.bootstrap())?;
        let _held = proxy.hold_next_request(api);
        let plan = format!(
            "{{setup: {{topics: {{t: {{}}}}}}, scenarios: {{a: {{topic: t, gracefulStop: 2s, {scenario}}}}}}}"
        );
        assert_failure(
            &LoadFixture::new(proxy.bootstrap(), &plan)?.run_and_read_summary(107, "")?,
            reason,
        );
    }
    Ok(())
}

#[test]
fn no_threshold_passes_a_scenario_whose_every_iteration_fails() -> Result<()> {
    let options = NodeOptions::default().with_property("group.min.session.timeout.ms", "100000");
    let node = Node::start(NodeKind::Ottla, options)?;
    let plan = "{setup: {topics: {t: {}}}, scenarios: {a: {action: consume, topic: t, iterations: 1}}, \
        thresholds: {iteration_failed: [rate<=1]}}";
    assert_failure(
        &LoadFixture::new(node.bootstrap(), plan)?.run_and_read_summary(107, "")?,
        "no iteration succeeded",
    );
    Ok(())
}

#[test]
fn idle_consumers_and_a_zero_graceful_stop_pass() -> Result<()> {
    let plan = "{setup: {topics: {t: {}, idle: {}}}, client: {heartbeat.interval.ms: 100}, scenarios: {\
        cut: {action: e2e, topic: t, vus: 4, duration: 1s, gracefulStop: 0s}, \
        idle: {action: consume, topic: idle, vus: 3, duration: 300ms}, \
        stay: {action: churn, topic: idle, vus: 1, duration: 300ms, stay: 1h}}}";
    let node = start_node()?;
    let summary = LoadFixture::new(node.bootstrap(), plan)?.run_and_read_summary(0, "")?;
    ensure!(summary["warnings"].to_string().contains("idle: there were no records to consume"));
    Ok(())
}
