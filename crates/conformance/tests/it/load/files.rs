//! Plan files with typical mistakes and encodings, and OpenMessaging Benchmark files.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{LoadFixture, start_node};

/// The bootstrap address for dry runs, which never connect to it.
const UNUSED_ADDRESS: &str = "127.0.0.1:1";

#[test]
fn invalid_plans_are_explained_before_the_run() -> Result<()> {
    for (scenario_part, top_level_part, message) in [
        ("durration: 1s", "", "scenarios.a: unknown key `durration`; did you mean `duration`?"),
        ("max_vus: 5", "", "did you mean `maxVUs`?"),
        ("executor: constant-arival-rate", "", "did you mean `constant-arrival-rate`?"),
        ("startTime: soon", "", "scenarios.a.startTime: `soon` is not a time"),
        ("rate: 2", "", "duplicate entry"),
        ("action: consume", "", "must keep reading"),
        ("value: {size: 1GB}", "", "at most 100MiB"),
        ("value: {template: '{{uid}}'}", "", "did you mean `uuid`?"),
        ("value: {lines: none.txt}", "", "scenarios.a.value.lines: none.txt: No such file"),
        ("", "client: {lingr.ms: 1}", "did you mean `linger.ms`?"),
        ("", "client: {acks: 2}", "expected 0, 1 or all"),
        ("", "tags:\n\ta: b", "spaces, not tabs"),
        ("", "thresholds: {kafka_e2e_latancy: [avg<1]}", "did you mean `kafka_e2e_latency`?"),
        ("", "thresholds: {kafka_e2e_latency: [avg<1]}", "no scenario reports this metric"),
        (
            "",
            "thresholds: {iterations: [p(99)<1]}",
            "unknown counter statistic `p(99)`; expected one of: count, rate",
        ),
        ("", "thresholds: {'iterations{scenario:b}': [count<1]}", "unknown scenario `b`"),
        (
            "",
            "thresholds: {'checks{check:nothing_lost}': [rate==1]}",
            "did you mean `nothing lost`?",
        ),
        ("", "thresholds: {iterations: [count=1]}", "is not a comparison"),
    ] {
        let plan = format!(
            "scenarios: {{a: {{topic: t, rate: 1, duration: 1s, {scenario_part}}}}}\n{top_level_part}"
        );
        let output = LoadFixture::new(UNUSED_ADDRESS, &plan)?
            .run_expecting(104, "run plan.yaml --dry-run")?;
        ensure!(
            output.stderr.starts_with("error: plan.yaml: ") && output.stderr.contains(message),
            output.stderr
        );
    }
    Ok(())
}

#[test]
fn encoding_and_line_endings_do_not_change_a_plan() -> Result<()> {
    let plan = include_str!("../../../../../docs/load/restart.yaml");
    let load = LoadFixture::new(UNUSED_ADDRESS, plan)?;
    let clean = load.run_expecting(0, "run plan.yaml --dry-run")?.stderr;
    let windows = format!("\u{feff}{}", plan.replace('\n', "\r\n"));
    for bytes in
        [windows.clone().into_bytes(), windows.encode_utf16().flat_map(u16::to_be_bytes).collect()]
    {
        load.write("PLAN.YML", bytes)?;
        assert_eq!(load.run_expecting(0, "run PLAN.YML --dry-run")?.stderr, clean);
    }
    load.write("a.TOML", "\u{feff}client.linger.ms = 1\r\n[scenarios.a]\r\ntopic = 't'\r\nrate = 1_000\r\nduration = '1m'")?;
    ensure!(
        load.run_expecting(0, "run a.TOML --dry-run")?
            .stderr
            .ends_with("* a: produce, 1k iterations/s for 1m0s\n")
    );
    load.write("a.toml", "[client]\nssl.key.password = hunter2")?;
    let message = load.run_expecting(104, "run a.toml --dry-run")?.stderr;
    ensure!(message.contains("line 2") && !message.contains("hunter2"), message);
    Ok(())
}

#[test]
fn open_messaging_workloads_run() -> Result<()> {
    let node = start_node()?;
    let workload = "{name: w, topics: 2, partitionsPerTopic: 2, messageSize: 4, payloadFile: p.data, keyDistributor: RANDOM_NANO, \
        subscriptionsPerTopic: 2, consumerPerSubscription: 1, producersPerTopic: 1, producerRate: 100, consumerBacklogSizeGB: 0, \
        warmupDurationMinutes: 0, testDurationMinutes: 0.025}";
    let load = LoadFixture::new(node.bootstrap(), workload)?;
    load.write("p.data", "four")?;
    load.write(
        "d.yaml",
        "name: d\ndriverClass: io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver\nreplicationFactor: 1\n\
         producerConfig: |\n  acks=all\n  retries=5\nconsumerConfig: |\n  heartbeat.interval.ms=100\n",
    )?;
    let output =
        load.run_expecting(0, "run --omb-workload plan.yaml --omb-driver d.yaml --out omb --json")?;
    ensure!(output.stderr.contains("no effect here: retries"), output.stderr);
    assert_eq!(
        serde_json::from_str::<Value>(&output.stdout)?["metrics"]["kafka_records_received"]["count"],
        300
    );
    let result: Value = serde_json::from_str(&load.read("result.json")?)?;
    assert_eq!(
        ["workload", "driver", "messageSize", "topics"]
            .map(|key| result[key].to_string())
            .join(" "),
        r#""w" "d" 4 2"#
    );
    assert_eq!(
        result["aggregatedEndToEndLatencyQuantiles"]["100.0"],
        result["aggregatedEndToEndLatencyMax"]
    );
    ensure!(result["publishRate"][0].is_number() && result["publishDelayLatency99pct"][0].is_u64());
    Ok(())
}
