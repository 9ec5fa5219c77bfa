//! The `groups` suite: rebalances and share groups on one node with default durability.
//!
//! The clients are the `joins` and `queues` modules of `bench-driver`. Each workload runs once as a warm-up.

use anyhow::Result;
use ottla_testkit::run_ottla_at;

use super::compare::Arguments;
use super::contestant::{Contestant, KAFKA, node_options};
use super::driver::Driver;
use super::results::Results;

pub(super) const SUITE: &str = "groups";

/// Disables the fixed delays before an assignment, which would hide the coordinator's own time.
const PROPERTIES: [(&str, &str); 7] = [
    ("group.initial.rebalance.delay.ms", "0"),
    ("group.consumer.assignment.interval.ms", "0"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.min.heartbeat.interval.ms", "1000"),
    ("group.share.heartbeat.interval.ms", "1000"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("offsets.topic.num.partitions", "1"),
];
/// The number of 100-byte records that each share group accepts.
const RECORDS: u32 = 500_000;

pub(super) fn measure(arguments: &Arguments, driver: &Driver, results: &mut Results) -> Result<()> {
    for broker in arguments.brokers_in_turn_order() {
        let node = Contestant::start(&broker, 1, node_options(&PROPERTIES))?;
        let bootstrap = &*node.bootstrap;
        let mut add = |scenario: &str, metric, value| {
            results.add([SUITE, scenario, metric], broker.name, value)
        };
        for (topic, partitions) in [("joins", "900"), ("work", "1"), ("release", "1")] {
            run_ottla_at(bootstrap, &["topic", "create", topic, "--partitions", partitions], "")?;
        }
        for protocol in ["classic", "consumer"] {
            let join = || driver.run(&["joins", bootstrap, protocol, "20"]);
            let micros = join().and_then(|_| join())?["p50"].as_f64();
            let scenario = format!("10 members join and get 900 partitions, {protocol} protocol");
            add(&scenario, "p50, ms", micros.map(|micros| micros / 1e3));
        }
        let records = RECORDS.to_string();
        driver.run(&["queues", "fill", bootstrap, &records])?;
        driver.run(&["queues", "work", bootstrap, &records, "8"])?;
        for members in ["1", "64"] {
            let before = node.cpu_seconds()?;
            let seconds =
                driver.run(&["queues", "work", bootstrap, &records, members])?["seconds"].as_f64();
            let cpu = node.cpu_seconds()? - before;
            let scenario = format!("Share group of {members} on one partition");
            add(&scenario, "CPU, µs/record", Some(cpu * 1e6 / f64::from(RECORDS)));
            add(&scenario, "records/s", seconds.map(|seconds| f64::from(RECORDS) / seconds));
        }
        // Skip Kafka: it redelivers only when the other member's fetch expires, so the result would just reflect a
        // client config.
        if broker.name != KAFKA {
            let micros = driver.run(&["queues", "release", bootstrap, "100"])?["p50"].as_f64();
            add("Redelivery of a released record", "p50, ms", micros.map(|micros| micros / 1e3));
        }
    }
    Ok(())
}
