//! The suites that run files of benches/scenarios with `ottla load`.
//!
//! All contestants stay up for the whole suite. Kafka gets additional rounds first, to warm up its JIT compiler. `ottla
//! load` verifies every record, but CPU time during verification is not counted.

use anyhow::{Context, Result};
use ottla_testkit::TempDir;
use serde_json::Value;

use super::compare::Arguments;
use super::contestant::{
    BASELINE, Broker, Contestant, KAFKA, OTTLA_OS, node_options, scenario_path,
};
use super::disk_probe::{self, SyncProbe};
use super::driver::Driver;
use super::results::Results;

/// A metric's name, and how to compute it from the summary of `ottla load`.
pub(super) struct Metric(&'static str, fn(&Value) -> Option<f64>);

/// Reads one statistic from a summary.
pub(super) fn stat(summary: &Value, metric: &str, name: &str) -> Option<f64> {
    summary["metrics"][metric][name].as_f64()
}

fn cpu_seconds_per_unit(summary: &Value, counter: &str) -> Option<f64> {
    Some(summary["cpu"].as_f64()? / stat(summary, counter, "count")?)
}

pub(super) const WRITE_CPU: Metric =
    Metric("CPU, s/GB", |it| Some(cpu_seconds_per_unit(it, "data_sent")? * 1e9));
const READ_CPU: Metric =
    Metric("CPU, s/GB read", |it| Some(cpu_seconds_per_unit(it, "data_received")? * 1e9));
const RECORD_CPU: Metric =
    Metric("CPU, µs/record", |it| Some(cpu_seconds_per_unit(it, "kafka_records_sent")? * 1e6));
pub(super) const BYTE_RATE: Metric =
    Metric("MB/s", |it| Some(stat(it, "data_sent", "rate")? / 1e6));
const RECORD_RATE: Metric = Metric("records/s", |it| stat(it, "kafka_records_sent", "rate"));
const E2E_P50: Metric = Metric("end-to-end p50, ms", |it| stat(it, "kafka_e2e_latency", "med"));
const E2E_P99: Metric = Metric("end-to-end p99, ms", |it| stat(it, "kafka_e2e_latency", "p(99)"));
const PRODUCE_P50: Metric = Metric("produce p50, ms", |it| produce_latency(it, "med"));
const PRODUCE_P99: Metric = Metric("produce p99, ms", |it| produce_latency(it, "p(99)"));
const OTHERS_RATE: Metric =
    Metric("other client, records/s", |it| stat(it, "kafka_records_sent{scenario:others}", "rate"));

/// The produce latency of the scenario named `load`. A file with several producing scenarios sets a threshold on this
/// submetric, so that it appears in the summary.
fn produce_latency(summary: &Value, name: &str) -> Option<f64> {
    stat(summary, "kafka_produce_duration{scenario:load}", name)
        .or_else(|| stat(summary, "kafka_produce_duration", name))
}

struct Suite {
    name: &'static str,
    nodes: u32,
    /// The value of `ottla.durability`; the baseline server runs in the same mode.
    durability: &'static str,
    /// Whether Kafka fsyncs each write (`log.flush.interval.messages=1`) instead of leaving flushes to the kernel.
    kafka_syncs: bool,
    /// Whether the baseline server takes part. It cannot if the suite needs TLS or several topics.
    has_baseline: bool,
    /// Number of unmeasured rounds that warm up Kafka's JIT compiler. A suite with few scenarios needs more.
    warm_up_rounds: u32,
    scenarios: &'static [(&'static str, &'static [Metric])],
}

const FSYNC: Suite = Suite {
    name: "fsync",
    nodes: 1,
    durability: "fsync",
    kafka_syncs: true,
    has_baseline: true,
    warm_up_rounds: 2,
    scenarios: &[
        ("batches-16k", &[WRITE_CPU, BYTE_RATE]),
        ("batches-1m", &[WRITE_CPU, BYTE_RATE]),
        ("small-requests", &[RECORD_CPU, RECORD_RATE]),
        ("transactions", &[RECORD_CPU, RECORD_RATE]),
        ("latency", &[E2E_P50, E2E_P99]),
        ("small-records", &[WRITE_CPU, RECORD_RATE]),
    ],
};

const OS: Suite = Suite {
    name: "os",
    durability: "os",
    kafka_syncs: false,
    scenarios: &[
        ("batches-16k", &[WRITE_CPU, BYTE_RATE]),
        ("batches-1m", &[WRITE_CPU, BYTE_RATE]),
        ("small-requests", &[RECORD_CPU, RECORD_RATE]),
        ("transactions", &[RECORD_CPU, RECORD_RATE]),
        ("latency", &[E2E_P50, E2E_P99]),
        ("small-records", &[WRITE_CPU, RECORD_RATE]),
        ("lz4", &[WRITE_CPU]),
        ("fan-out", &[READ_CPU, E2E_P50]),
        ("catch-up", &[READ_CPU, PRODUCE_P99]),
    ],
    ..FSYNC
};

const TLS: Suite = Suite {
    name: "tls",
    warm_up_rounds: 8,
    has_baseline: false,
    scenarios: &[("batches-16k", &[WRITE_CPU, BYTE_RATE]), ("fan-out", &[READ_CPU])],
    ..OS
};

const BUSY: Suite = Suite {
    name: "busy",
    warm_up_rounds: 3,
    kafka_syncs: false,
    has_baseline: false,
    scenarios: &[
        ("busy-partitions", &[PRODUCE_P50, PRODUCE_P99, OTHERS_RATE]),
        ("busy-fixed-rate", &[PRODUCE_P50, PRODUCE_P99]),
    ],
    ..FSYNC
};

const CLUSTER: Suite = Suite {
    name: "cluster",
    warm_up_rounds: 3,
    nodes: 3,
    kafka_syncs: false,
    scenarios: &[
        ("steady", &[WRITE_CPU, PRODUCE_P50]),
        ("steady-slow", &[PRODUCE_P50]),
        ("batches-1m", &[WRITE_CPU, BYTE_RATE]),
    ],
    ..FSYNC
};

const REPLICATION_WARM_UP: &str = "replication-warm-up";

const SUITES: [Suite; 5] = [FSYNC, OS, TLS, BUSY, CLUSTER];

/// The name of each suite, and those of its scenarios.
pub(super) fn names() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    SUITES.iter().map(|suite| (suite.name, suite.scenarios.iter().map(|it| it.0).collect()))
}

pub(super) fn measure(arguments: &Arguments, driver: &Driver, results: &mut Results) -> Result<()> {
    for suite in &SUITES {
        let selected: Vec<_> = suite
            .scenarios
            .iter()
            .filter(|(file, _)| arguments.selects(suite.name, file))
            .collect();
        if selected.is_empty() {
            continue;
        }
        let mut contestants = suite.start(arguments, driver)?;
        let is_busy = suite.name == BUSY.name;
        for contestant in &contestants {
            let rounds = if contestant.name == KAFKA {
                arguments.warm_up_rounds(suite.warm_up_rounds)
            } else {
                // The first run creates the 2,000 partitions.
                u32::from(is_busy)
            };
            let files: Vec<&str> = selected.iter().map(|(file, _)| *file).collect();
            warm_up(contestant, &files, rounds);
        }
        for _ in 0..arguments.rounds() {
            for (file, metrics) in &selected {
                for contestant in &contestants {
                    if is_busy {
                        // The busy topic is not deleted, so its dirty pages would be written in another's turn.
                        disk_probe::sync_file_system(&std::env::temp_dir())?;
                    }
                    measure_scenario(suite.name, (file, metrics), contestant, results)?;
                }
            }
            if is_busy {
                measure_idle_disk(results)?;
            }
            contestants.reverse();
        }
    }
    Ok(())
}

/// Runs unmeasured rounds of the scenario files. A cluster also gets many small requests, because the scenarios
/// alone give each of its JVMs only a few thousand as a leader.
pub(super) fn warm_up(contestant: &Contestant, files: &[&str], rounds: u32) {
    for _ in 0..rounds {
        let first = (1 < contestant.nodes.len()).then_some(&REPLICATION_WARM_UP);
        for file in first.into_iter().chain(files) {
            run_scenario(contestant, file);
        }
    }
}

/// Runs one turn of a contestant, and adds its metrics to the results.
pub(super) fn measure_scenario(
    suite: &str,
    (file, metrics): (&str, &[Metric]),
    contestant: &Contestant,
    results: &mut Results,
) -> Result<()> {
    let (title, summary) = (read_scenario_name(file)?, run_scenario(contestant, file));
    for Metric(metric, compute) in metrics {
        results.add([suite, &title, metric], &contestant.name, summary.as_ref().and_then(compute));
    }
    Ok(())
}

fn measure_idle_disk(results: &mut Results) -> Result<()> {
    const TITLE: &str = "Appending 4 KiB to a file on the idle disk";
    let dir = TempDir::new("bench")?;
    disk_probe::sync_file_system(dir.path())?;
    let mut probe = SyncProbe::create(dir.path())?;
    (0..500).try_for_each(|_| probe.sample())?;
    for (metric, percent) in [("fsync p50, ms", 50), ("fsync p99, ms", 99)] {
        results.add([BUSY.name, TITLE, metric], BASELINE, probe.percentile_ms(percent));
    }
    Ok(())
}

impl Suite {
    fn start(&self, arguments: &Arguments, driver: &Driver) -> Result<Vec<Contestant>> {
        let start_broker = |broker: &Broker| {
            // With the default backoff of 20 ms, Kafka's transactions would mostly measure that sleep.
            let backoff = ("add.partitions.to.txn.retry.backoff.ms", "1");
            let durability = if broker.name == OTTLA_OS { "os" } else { self.durability };
            let mut options = node_options(&[("ottla.durability", durability), backoff]);
            if self.kafka_syncs && broker.name == KAFKA {
                options = options.with_property("log.flush.interval.messages", "1");
            }
            if self.name == TLS.name {
                Contestant::start_with_tls(broker, options)
            } else {
                Contestant::start(broker, self.nodes, options)
            }
        };
        let mut brokers = arguments.brokers();
        if self.name == BUSY.name && arguments.includes(OTTLA_OS) {
            brokers.push(Broker { name: OTTLA_OS, binary: None });
        }
        let mut all = brokers.iter().map(start_broker).collect::<Result<Vec<_>>>()?;
        if self.has_baseline && arguments.includes(BASELINE) {
            all.push(Contestant::start_baseline(driver, self.nodes, self.durability)?);
        }
        for other in arguments.other.iter().filter(|_| self.name == OS.name) {
            all.push(Contestant::start_external_broker(other)?);
        }
        Ok(all)
    }
}

/// Runs a scenario and returns its summary. On failure, prints the error and returns `None`, so the suite continues.
fn run_scenario(contestant: &Contestant, file: &str) -> Option<Value> {
    let prepared = if file == "catch-up" {
        contestant.run_load_scenario("fill").and_then(|_| contestant.evict_files())
    } else if 1 < contestant.nodes.len() && file != REPLICATION_WARM_UP {
        contestant.create_replicated_topic()
    } else {
        Ok(())
    };
    let summary = prepared.and_then(|()| contestant.run_load_scenario(file));
    let deleted = contestant.delete_topic();
    let summary = summary.and_then(|summary| deleted.map(|()| summary));
    summary.inspect_err(|error| eprintln!("{file} failed on {}: {error:#}", contestant.name)).ok()
}

fn read_scenario_name(file: &str) -> Result<String> {
    let text = std::fs::read_to_string(scenario_path(file))?;
    let name = text.lines().find_map(|line| line.strip_prefix("name: "));
    name.map(str::to_owned).with_context(|| format!("scenario {file} has no name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_has_a_file_with_a_name() {
        for (file, _) in SUITES.iter().flat_map(|suite| suite.scenarios) {
            read_scenario_name(file).unwrap();
        }
    }
}
