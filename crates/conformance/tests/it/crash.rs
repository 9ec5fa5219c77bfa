//! Kills the broker with SIGKILL under produce load. Every acknowledged record must survive exactly once and in order.
//!
//! For a long run, use `cargo xtask conformance --only crash --kills 200`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_conformance::{NodeFixture, ensure_java, repetitions};
use ottla_testkit::{NodeKind, Random, ReplayHint, seed};
use serde_json::json;

/// The upper bound for the median time from restarting a killed node until it accepts records.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(1);

#[test]
fn acknowledged_records_survive_kills() -> Result<()> {
    ensure_java!();
    // Kafka takes seconds for each start, and then waits for its previous broker session to expire.
    let default_kills = if NodeKind::under_test() == NodeKind::Kafka { 2 } else { 10 };
    let kills = repetitions("OTTLA_KILLS", default_kills);
    let seed = seed(0x6b69_6c6c);
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} cargo xtask conformance --only crash --kills {kills}"
    ));
    let mut random = Random::new(seed);
    let mut setup = NodeFixture::start()?;
    setup.create_topic("crash", 3)?;
    start_load(&mut setup)?;
    let mut recovery_times = Vec::new();
    for kill in 0..kills {
        let records_before_kill = 200 + random.below(2000);
        setup
            .wait_for_more_acks("l", records_before_kill)
            .with_context(|| format!("before kill {kill}"))?;
        setup.node.kill9()?;
        let started = Instant::now();
        setup.node.restart()?;
        setup.wait_for_more_acks("l", 1).with_context(|| format!("after kill {kill}"))?;
        recovery_times.push(started.elapsed());
    }
    let load = setup.call(json!({"do": "load.stop", "load": "l"}))?;
    let report = setup.call(json!({"do": "load.verify", "load": "l"}))?;
    recovery_times.sort_unstable();
    let median = recovery_times[recovery_times.len() / 2];
    println!(
        "{kills} kills, {report}, {}, writable after {median:?} (slowest {:?})",
        load["failures"],
        recovery_times[recovery_times.len() - 1]
    );
    for anomaly in ["lost", "duplicated", "reordered", "misplaced"] {
        assert_eq!(report[anomaly], json!(0), "{anomaly} records: {report}");
    }
    assert_eq!(report["found"], report["acknowledged"], "{report}");
    if setup.node.kind() == NodeKind::Ottla {
        ensure!(median <= MAX_RECOVERY_TIME, "median recovery time: {median:?}");
    }
    Ok(())
}

#[test]
fn clean_shutdown_is_fast_and_loses_no_records() -> Result<()> {
    ensure_java!();
    let mut setup = NodeFixture::start()?;
    setup.create_topic("crash", 3)?;
    start_load(&mut setup)?;
    setup.wait_for_more_acks("l", 2000)?;
    let elapsed = setup.node.stop()?;
    ensure!(
        setup.node.kind() == NodeKind::Kafka || elapsed < Duration::from_secs(5),
        "shutdown took {elapsed:?}"
    );
    for dir in ["crash-0", "crash-1", "crash-2"] {
        ensure!(setup.node.data_dir().join(dir).is_dir(), "{dir}");
    }
    ensure!(
        setup.node.data_dir().join(".kafka_cleanshutdown").is_file(),
        "no clean-shutdown marker"
    );
    setup.node.restart()?;
    setup.wait_for_more_acks("l", 500)?;
    setup.call(json!({"do": "load.stop", "load": "l"}))?;
    let report = setup.call(json!({"do": "load.verify", "load": "l"}))?;
    for anomaly in ["lost", "duplicated", "reordered", "misplaced"] {
        assert_eq!(report[anomaly], json!(0), "{anomaly} records: {report}");
    }
    Ok(())
}

/// Starts an idempotent producer with acks=all that reconnects quickly after a restart of the node.
fn start_load(setup: &mut NodeFixture) -> Result<()> {
    let config = json!({
        "acks": "all",
        "linger.ms": "2",
        "reconnect.backoff.ms": "10",
        "reconnect.backoff.max.ms": "50",
        "retry.backoff.ms": "10",
        "retry.backoff.max.ms": "50",
    });
    setup.call(json!({"do": "load.start", "load": "l", "topic": "crash", "partitions": 3, "per_second": 4000, "config": config}))?;
    Ok(())
}
