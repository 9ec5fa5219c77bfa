//! Tiered storage with many partitions and segments, on Ottla only.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ottla_testkit::{NodeKind, NodeOptions, free_port, http_get, wait_until};

use super::super::contestant::{Broker, Contestant, OTTLA};
use super::super::driver::Driver;
use super::{RECORDS, Samples, TIMEOUT, copy, fill, ottla};

const RESTORED_PARTITIONS: u32 = 1000;
const IDLE_PARTITIONS: u32 = 10_000;
/// Each has two metadata records.
const SEGMENTS: u32 = 500_000;
const IDLE_TIME: Duration = Duration::from_secs(15);

pub(super) fn measure(driver: &Driver, options: NodeOptions) -> Result<Samples> {
    let http = format!("127.0.0.1:{}", free_port()?);
    let options = options
        .with_property("ottla.http.listener", &http)
        // A read of the newest segment then waits for all metadata records.
        .with_property("rlmm.config.remote.log.metadata.topic.num.partitions", "1");
    let start = || Contestant::start(&Broker { name: OTTLA, binary: None }, 1, options.clone());
    let mut samples = Samples::new();
    let mut add = |metric, value| drop(samples.insert(metric, vec![value]));

    eprintln!("{OTTLA}: restore");
    let old = start()?;
    fill(&old, "wide", RESTORED_PARTITIONS, RECORDS / 5)?;
    copy(&old, "wide")?;
    drop(old);
    let (mut new, started) = (start()?, Instant::now());
    ottla(&new, &format!("tier restore {} wide --yes", new.nodes[0].properties_file().display()))?;
    add("restore of 1,000 partitions, s", started.elapsed().as_secs_f64());

    eprintln!("{OTTLA}: a million metadata records");
    // Otherwise the segments of the topic that does not exist would be deleted.
    new.nodes[0].set_property("log.segment.delete.delay.ms", "3600000")?;
    let (seconds, resident) = restart_and_read(&mut new, "wide")?;
    add("start to first remote record, s", seconds);
    driver.run(&["remote-segments", &new.bootstrap, &SEGMENTS.to_string()])?;
    fill(&new, "newest", 1, 1)?;
    copy(&new, "newest")?;
    let (seconds, grown) = restart_and_read(&mut new, "newest")?;
    add("the same with 1,000,000 metadata records, s", seconds);
    add("memory per remote segment, bytes", (grown - resident) / f64::from(SEGMENTS));
    drop(new);

    eprintln!("{OTTLA}: idle partitions");
    let idle = start()?;
    ottla(&idle, &format!("topic create idle -p {IDLE_PARTITIONS} --timeout 5m"))?;
    add("10,000 idle local partitions, % of a core", idle_cpu_percent(&idle)?);
    ottla(&idle, "topic alter idle -c remote.storage.enable=true")?;
    add("10,000 idle tiered partitions, % of a core", idle_cpu_percent(&idle)?);
    let requests = store_requests(&http)?;
    std::thread::sleep(IDLE_TIME);
    add("10,000 idle tiered partitions, requests to the store", store_requests(&http)? - requests);

    ottla(&idle, "topic create small -p 1 -c remote.storage.enable=true -c segment.ms=1000")?;
    ottla_testkit::run_ottla_at(&idle.bootstrap, &["produce", "small"], "x\n")?;
    std::thread::sleep(IDLE_TIME / 2);
    let requests = store_requests(&http)?;
    // This record closes the first segment.
    let started = Instant::now();
    ottla_testkit::run_ottla_at(&idle.bootstrap, &["produce", "small"], "x\n")?;
    wait_until("an upload", TIMEOUT, || store_requests(&http).is_ok_and(|now| requests < now))?;
    add("closed segment to first finished upload, s", started.elapsed().as_secs_f64());
    Ok(samples)
}

/// Returns the seconds from the start of the process to the first remote record, and the resident bytes after that.
#[allow(clippy::cast_precision_loss, reason = "measurements")]
fn restart_and_read(contestant: &mut Contestant, topic: &str) -> Result<(f64, f64)> {
    contestant.nodes[0].stop()?;
    let started = Instant::now();
    contestant.nodes[0].start_as(NodeKind::Ottla)?;
    ottla(contestant, &format!("consume {topic} --from-beginning --partition 0 --count 1"))?;
    let seconds = started.elapsed().as_secs_f64();
    std::thread::sleep(IDLE_TIME / 2);
    Ok((seconds, contestant.nodes[0].usage()?.resident as f64))
}

fn idle_cpu_percent(contestant: &Contestant) -> Result<f64> {
    std::thread::sleep(IDLE_TIME);
    let before = contestant.cpu_seconds()?;
    std::thread::sleep(IDLE_TIME);
    Ok(100.0 * (contestant.cpu_seconds()? - before) / IDLE_TIME.as_secs_f64())
}

fn store_requests(http: &str) -> Result<f64> {
    let (_, metrics) = http_get(http, "/metrics")?;
    let series = metrics.lines().filter(|it| it.starts_with("ottla_tier_store_requests_total{"));
    series.map(|line| Ok(line.rsplit_once(' ').context("no value")?.1.parse::<f64>()?)).sum()
}
