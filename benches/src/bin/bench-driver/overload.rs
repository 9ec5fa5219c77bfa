//! A client that asks for more than a broker can do, for `cargo xtask bench overload`.
//!
//! `bench-driver overload BOOTSTRAP SECONDS` runs the phases below on topics `small` (8 partitions), `large` (4) and `probe` (1),
//! which must exist, and prints one JSON object. During all phases ten further connections, the probe, send 20
//! requests of one record a second each, and measure the latency from when each request was due: it is what a client
//! with little load sees.
//!
//! * quiet: only the probe.
//! * capacity: 32 connections with records of 100 bytes and 32 with batches of 256 KiB, each with five
//!   requests in flight, as fast as the broker takes them.
//! * stalled: 1,000 consumers ask for records and never read, 1,000 connections stop in the middle of a
//!   request or before it.
//! * overload: three times as many connections, which offer three times that rate.
//! * after: only the probe again.
//!
//! Everything is acks=all. At the end each acknowledged record must be in its partition, once and in order; of
//! `large` only the records that retention has not deleted.

mod crowd;
mod probe;
mod verify;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use ottla_conformance::load::produce_batch;
use ottla_conformance::stuck;
use ottla_protocol::ProduceRequest;
use ottla_record::{BatchBuilder, Compression};
use ottla_types::Timestamp;
use serde_json::json;

use crowd::Crowd;
use probe::Probe;

const QUIET: Duration = Duration::from_secs(15);
const STALLED: Duration = Duration::from_secs(30);
const CAPACITY: Duration = Duration::from_secs(20);
const AFTER: Duration = Duration::from_secs(45);

pub(crate) fn run(words: &[&str]) -> Result<()> {
    let [bootstrap, seconds] = *words else { bail!("bench-driver overload BOOTSTRAP SECONDS") };
    let overload = Duration::from_secs(seconds.parse().context("a number of seconds")?);
    let probe = Probe::start(bootstrap)?;
    let quiet = probe.watch(QUIET);
    eprintln!("quiet: {quiet}");
    let crowd = Crowd::start(bootstrap, 32, None)?;
    let capacity_probe = probe.watch(CAPACITY);
    let capacity = crowd.stop()?;
    eprintln!("capacity: {:?}, probe {capacity_probe}", capacity.rates());
    let stalled = {
        let held = stuck::connect_stalled(bootstrap, "large", 1000)?;
        let half_open = stuck::connect_half_open(bootstrap, 1000)?;
        let seen = probe.watch(STALLED);
        eprintln!(
            "beside {} stalled and half-open connections: {seen}",
            held.len() + half_open.len()
        );
        seen
    };
    let offered = capacity.rates();
    let crowd = Crowd::start(bootstrap, 96, Some(offered))?;
    let overload_probe = probe.watch(overload);
    let taken = crowd.stop()?;
    eprintln!("overload: {:?}, probe {overload_probe}", taken.rates());
    let bound = 2 * quiet.p99.max(1_000);
    let (after, back) = probe.watch_recovery(AFTER, bound);
    eprintln!("after: {after}, p99 at most {bound} microseconds after {back:?} s");
    let probes = probe.stop()?;
    let verified = verify::all(bootstrap, &[&capacity, &taken], probes)?;
    let result = json!({
        "quiet": quiet.json(),
        "stalled": stalled.json(),
        "capacity": capacity.json(),
        "capacity_probe": capacity_probe.json(),
        "overload_seconds": overload.as_secs(),
        "overload": taken.json(),
        "overload_probe": overload_probe.json(),
        "after": after.json(),
        "back_bound_us": bound,
        "back_after_seconds": back,
        "verified": verified,
    });
    println!("{result}");
    Ok(())
}

/// Makes a produce request of one batch with one record.
fn request(topic: &str, partition: i32, value: &[u8]) -> Result<ProduceRequest> {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push_pair(Timestamp(now_millis()), None, Some(value));
    Ok(produce_batch((topic, partition), -1, builder.build()?))
}

fn now_millis() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.ok().and_then(|since| i64::try_from(since.as_millis()).ok()).unwrap_or_default()
}
