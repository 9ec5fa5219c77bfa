//! The suites that run files of benches/scenarios with `ottla load`.
//!
//! All contestants stay up for the whole suite. Kafka gets additional rounds first, to warm up its JIT compiler. `ottla
//! load` verifies every record, but CPU time during verification is not counted.

use anyhow::{Context, Result};
use serde_json::Value;

use super::compare::Arguments;
use super::contestant::{Broker, Contestant, KAFKA, node_options, scenario_path};
use super::driver::Driver;
use super::results::Results;

/// A metric's name, and how to compute it from the summary of `ottla load`.
struct Metric(&'static str, fn(&Value) -> Option<f64>);

/// Reads one statistic from a summary.
pub(super) fn stat(summary: &Value, metric: &str, name: &str) -> Option<f64> {
    summary["metrics"][metric][name].as_f64()
}

fn cpu_seconds_per_unit(summary: &Value, counter: &str) -> Option<f64> {
    Some(summary["cpu"].as_f64()? / stat(summary, counter, "count")?)
}

const WRITE_CPU: Metric =
    Metric("CPU, s/GB", |it| Some(cpu_seconds_per_unit(it, "data_sent")? * 1e9));
const READ_CPU: Metric =
    Metric("CPU, s/GB read", |it| Some(cpu_seconds_per_unit(it, "data_received")? * 1e9));
const RECORD_CPU: Metric =
    Metric("CPU, µs/record", |it| Some(cpu_seconds_per_unit(it, "kafka_records_sent")? * 1e6));
const BYTE_RATE: Metric = Metric("MB/s", |it| Some(stat(it, "data_sent", "rate")? / 1e6));
const RECORD_RATE: Metric = Metric("records/s", |it| stat(it, "kafka_records_sent", "rate"));
const E2E_P50: Metric = Metric("end-to-end p50, ms", |it| stat(it, "kafka_e2e_latency", "med"));
const E2E_P99: Metric = Metric("end-to-end p99, ms", |it| stat(it, "kafka_e2e_latency", "p(99)"));
const PRODUCE_P50: Metric = Metric("produce p50, ms", |it| produce_latency(it, "med"));
const PRODUCE_P99: Metric = Metric("produce p99, ms", |it| produce_latency(it, "p(99)"));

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
    warm_up_rounds: 5,
    kafka_syncs: false,
    has_baseline: false,
    scenarios: &[("busy-partitions", &[PRODUCE_P50, PRODUCE_P99])],
    ..FSYNC
};

const CLUSTER: Suite = Suite {
    name: "cluster",
    warm_up_rounds: 12,
    nodes: 3,
    kafka_syncs: false,
    scenarios: &[("steady", &[WRITE_CPU, PRODUCE_P50]), ("batches-1m", &[WRITE_CPU, BYTE_RATE])],
    ..FSYNC
};

const SUITES: [Suite; 5] = [FSYNC, OS, TLS, BUSY, CLUSTER];

/// The names that `--only` accepts for these suites.
pub(super) fn names() -> impl Iterator<Item = String> {
    SUITES.iter().flat_map(|suite| {
        let pairs = suite.scenarios.iter().map(|(file, _)| format!("{}/{file}", suite.name));
        [suite.name.to_owned()].into_iter().chain(pairs)
    })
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
        for kafka in contestants.iter().filter(|it| it.name == KAFKA) {
            for (file, _) in (0..suite.warm_up_rounds).flat_map(|_| &selected) {
                run_scenario(kafka, file);
            }
        }
        for _ in 0..arguments.rounds {
            for (file, metrics) in &selected {
                let title = read_scenario_name(file)?;
                for contestant in &contestants {
                    let summary = run_scenario(contestant, file);
                    for Metric(metric, compute) in *metrics {
                        let value = summary.as_ref().and_then(compute);
                        results.add([suite.name, &title, metric], &contestant.name, value);
                    }
                }
            }
            contestants.reverse();
        }
    }
    Ok(())
}

impl Suite {
    fn start(&self, arguments: &Arguments, driver: &Driver) -> Result<Vec<Contestant>> {
        let start_broker = |broker: &Broker| {
            // With the default backoff of 20 ms, Kafka's transactions would mostly measure that sleep.
            let backoff = ("add.partitions.to.txn.retry.backoff.ms", "1");
            let mut options = node_options(&[("ottla.durability", self.durability), backoff]);
            if self.kafka_syncs && broker.name == KAFKA {
                options = options.with_property("log.flush.interval.messages", "1");
            }
            if self.name == TLS.name {
                Contestant::start_with_tls(broker, options)
            } else {
                Contestant::start(broker, self.nodes, options)
            }
        };
        let mut all = arguments.brokers().iter().map(start_broker).collect::<Result<Vec<_>>>()?;
        if self.has_baseline {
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
