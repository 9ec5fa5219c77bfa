//! The load generator for `cargo xtask bench overload`, which drives a broker beyond its capacity.
//!
//! `bench-driver overload BOOTSTRAP SECONDS` runs the phases below and prints one JSON object. The topics `small`
//! (8 partitions), `large` (4) and `probe` (1) must exist. Throughout the run, a latency probe with ten connections
//! sends 20 single-record requests per second on each. It measures latency from each request's scheduled send time,
//! and represents a lightly loaded client.
//!
//! * quiet: only the probe runs.
//! * capacity: 32 connections produce 100-byte records and 32 produce 256 KiB batches, without a rate limit and with
//!   five requests in flight each.
//! * stalled: 1,000 consumers send fetch requests and never read the responses, and 1,000 connections stall before or
//!   during a request.
//! * overload: three times as many connections as in the capacity phase offer three times its throughput.
//! * after: only the probe runs, to measure recovery.
//!
//! All requests use acks=all. At the end, every acknowledged record must be in its partition exactly once and in
//! order, except for records of `large` that retention has deleted.

mod probe;
mod producers;
mod verify;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use ottla_conformance::produce_requests::build_produce_request_with_batch;
use ottla_conformance::stalled_connections;
use ottla_protocol::ProduceRequest;
use ottla_record::{BatchBuilder, Compression};
use ottla_types::Timestamp;
use serde_json::json;

use probe::Probe;
use producers::Producers;

const QUIET_DURATION: Duration = Duration::from_secs(15);
const STALLED_DURATION: Duration = Duration::from_secs(30);
const CAPACITY_DURATION: Duration = Duration::from_secs(20);
const RECOVERY_DURATION: Duration = Duration::from_secs(45);

pub(crate) fn run(args: &[&str]) -> Result<()> {
    let [bootstrap, seconds] = *args else {
        bail!("usage: bench-driver overload BOOTSTRAP SECONDS")
    };
    let overload_duration =
        Duration::from_secs(seconds.parse().context("SECONDS must be an integer")?);
    let probe = Probe::start(bootstrap)?;
    let quiet = probe.measure(QUIET_DURATION);
    eprintln!("quiet: {quiet}");
    let producers = Producers::start(bootstrap, 32, None)?;
    let capacity_probe = probe.measure(CAPACITY_DURATION);
    let capacity = producers.stop()?;
    eprintln!("capacity: {:?}, probe {capacity_probe}", capacity.rates());
    let stalled = {
        let consumers = stalled_connections::connect_stalled(bootstrap, "large", 1000)?;
        let half_open = stalled_connections::connect_half_open(bootstrap, 1000)?;
        let latency = probe.measure(STALLED_DURATION);
        eprintln!(
            "with {} stalled and half-open connections: {latency}",
            consumers.len() + half_open.len()
        );
        latency
    };
    let capacity_rates = capacity.rates();
    let producers = Producers::start(bootstrap, 96, Some(capacity_rates))?;
    let overload_probe = probe.measure(overload_duration);
    let overload = producers.stop()?;
    eprintln!("overload: {:?}, probe {overload_probe}", overload.rates());
    let recovery_bound_us = 2 * quiet.p99.max(1_000);
    let (after, recovery_seconds) = probe.measure_recovery(RECOVERY_DURATION, recovery_bound_us);
    eprintln!(
        "after: {after}, p99 recovered to {recovery_bound_us} microseconds or less after {recovery_seconds:?} s"
    );
    let probe_records = probe.stop()?;
    let verified = verify::verify_records(bootstrap, &[&capacity, &overload], probe_records)?;
    let result = json!({
        "quiet": quiet.json(),
        "stalled": stalled.json(),
        "capacity": capacity.json(),
        "capacity_probe": capacity_probe.json(),
        "overload_seconds": overload_duration.as_secs(),
        "overload": overload.json(),
        "overload_probe": overload_probe.json(),
        "after": after.json(),
        "back_bound_us": recovery_bound_us,
        "back_after_seconds": recovery_seconds,
        "verified": verified,
    });
    println!("{result}");
    Ok(())
}

/// Builds a produce request with a single-record batch.
fn produce_request(topic: &str, partition: i32, value: &[u8]) -> Result<ProduceRequest> {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push_pair(Timestamp(now_millis()), None, Some(value));
    Ok(build_produce_request_with_batch((topic, partition), -1, builder.build()?))
}

fn now_millis() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.ok().and_then(|since| i64::try_from(since.as_millis()).ok()).unwrap_or_default()
}
