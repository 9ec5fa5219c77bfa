//! OpenMessaging Benchmark workloads and result files.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{LoadFixture, start_node};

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
         producerConfig: |\n  acks=all\n  reconnect.backoff.ms=5\nconsumerConfig: |\n  heartbeat.interval.ms=100\n",
    )?;
    let output =
        load.run_expecting(0, "run --omb-workload plan.yaml --omb-driver d.yaml --out omb --json")?;
    ensure!(output.stderr.contains("no effect here: reconnect.backoff.ms"), output.stderr);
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
    assert_eq!(result["publishRate"].as_array().map(Vec::len), Some(1));
    // With one group per topic and subscription, each of the four members is assigned partitions exactly once.
    assert_eq!(
        serde_json::from_str::<Value>(&output.stdout)?["metrics"]["kafka_rebalances"]["count"],
        4
    );
    Ok(())
}

#[test]
fn backlog_test_runs_until_the_backlog_is_drained() -> Result<()> {
    let node = start_node()?;
    // The backlog of 1,073 records takes a second to build, if the consumer has caught up during the warm-up.
    let workload = "{name: w, topics: 1, partitionsPerTopic: 1, messageSize: 100, subscriptionsPerTopic: 1, \
        consumerPerSubscription: 1, producersPerTopic: 1, producerRate: 1000, consumerBacklogSizeGB: 0.0001, \
        backlogDrainRatio: 0.9, warmupDurationMinutes: 0.05, testDurationMinutes: 0.02}";
    let load = LoadFixture::new(node.bootstrap(), workload)?;
    load.write("d.yaml", "{name: d, driverClass: kafka, replicationFactor: 1}")?;
    let args = "run --omb-workload plan.yaml --omb-driver d.yaml --json";
    let summary: Value = serde_json::from_str(&load.run_expecting(0, args)?.stdout)?;
    let metrics = &summary["metrics"];
    ensure!(
        metrics["kafka_e2e_latency"]["max"].as_f64() > Some(800.0),
        "the consumer did not pause: {summary}"
    );
    // Without the wait for the drain, the run would end after 5,273 records.
    ensure!(summary["scenarios"]["workload"]["scheduled"].as_u64() > Some(5300), "{summary}");
    assert_eq!(metrics["kafka_records_undelivered"]["thresholds"]["count<=1000"], false);
    Ok(())
}
