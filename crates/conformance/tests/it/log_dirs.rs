//! Kafka's admin client and tools move replicas between log directories under load. A broker that is killed during a
//! move resumes it and loses no records.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java};
use ottla_testkit::{NodeOptions, TempDir, wait_until};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the current and future log directory of partition `crash-0`, and the lag of both replicas.
fn describe_replica(setup: &mut NodeFixture) -> Result<Value> {
    setup.call(json!({"do": "describeReplicaLogDirs", "topic": "crash", "partition": 0}))
}

fn set_log_dir_move_throttle(setup: &mut NodeFixture, bytes: &str) -> Result<()> {
    let op = json!(["SET", "replica.alter.log.dirs.io.max.bytes.per.second", bytes]);
    // An empty name selects the cluster-wide default.
    let command =
        json!({"do": "incrementalAlterConfigs", "type": "BROKER", "name": "", "ops": [op]});
    setup.call(command)?;
    Ok(())
}

#[test]
fn log_dir_move_survives_a_kill_without_data_loss() -> Result<()> {
    ensure_java!();
    let root = TempDir::new("dirs")?;
    let dirs = ["one", "two"].map(|dir| root.path().join(dir).display().to_string());
    let mut setup =
        NodeFixture::start_with(NodeOptions::default().with_property("log.dirs", &dirs.join(",")))?;
    setup.create_topic("crash", 1)?;
    let config = json!({
        "acks": "all",
        "linger.ms": "2",
        "reconnect.backoff.ms": "10",
        "reconnect.backoff.max.ms": "50",
        "retry.backoff.ms": "10",
        "retry.backoff.max.ms": "50",
    });
    setup.call(json!({"do": "load.start", "load": "l", "topic": "crash", "partitions": 1, "per_second": 2000, "config": config}))?;
    setup.wait_for_more_acks("l", 2000)?;
    set_log_dir_move_throttle(&mut setup, "10000")?;
    let from = describe_replica(&mut setup)?;
    ensure!(from["future"].is_null(), "{from}");
    let to = if from["current"] == json!(dirs[0]) { &dirs[1] } else { &dirs[0] };
    let alter = json!({"do": "alterReplicaLogDirs", "topic": "crash", "partition": 0, "path": to});
    setup.call(alter)?;
    let moving = describe_replica(&mut setup)?;
    assert_eq!((&moving["current"], &moving["future"]), (&from["current"], &json!(to)));
    ensure!(moving["futureLag"].as_i64() > Some(0) && moving["lag"] == json!(0), "{moving}");
    let out = setup.tool_stdout("kafka-log-dirs", &["--describe", "--topic-list", "crash"])?;
    ensure!(out.contains("\"isFuture\":true") && out.contains("\"isFuture\":false"), "{out}");
    setup.node.kill9()?;
    setup.node.restart()?;
    setup.wait_for_more_acks("l", 500)?;
    let moving = describe_replica(&mut setup)?;
    assert_eq!((&moving["current"], &moving["future"]), (&from["current"], &json!(to)));
    set_log_dir_move_throttle(&mut setup, "1000000000")?;
    wait_until("the move to complete", TIMEOUT, || {
        describe_replica(&mut setup)
            .is_ok_and(|now| now["current"] == json!(to) && now["future"].is_null())
    })?;
    setup.wait_for_more_acks("l", 500)?;
    setup.node.kill9()?;
    setup.node.restart()?;
    setup.wait_for_more_acks("l", 500)?;
    assert_eq!(describe_replica(&mut setup)?["current"], json!(to));
    setup.call(json!({"do": "load.stop", "load": "l"}))?;
    let report = setup.call(json!({"do": "load.verify", "load": "l"}))?;
    for anomaly in ["lost", "duplicated", "reordered", "misplaced"] {
        assert_eq!(report[anomaly], json!(0), "{anomaly} records: {report}");
    }
    assert_eq!(report["found"], report["acknowledged"], "{report}");
    Ok(())
}
