//! The `volume` suite: Kafka's Java producer with its defaults, against brokers on [capped volumes](CappedVolume).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeOptions, NodeSet, Role, run_ottla_at};
use serde_json::json;

use super::capped_volume::{Cap, CappedVolume, Limits};
use super::compare::Arguments;
use super::contestant::{Broker, Contestant, KAFKA, NODE_TIMEOUT, cluster_options};
use super::driver::Driver;
use super::java_clients;
use super::results::Results;

pub(super) const SUITE: &str = "volume";
pub(super) const SCENARIOS: [&str; ALL.len()] = {
    let mut names = [""; ALL.len()];
    let mut index = 0;
    while index < ALL.len() {
        names[index] = ALL[index].name;
        index += 1;
    }
    names
};

/// Every size of volume takes about the same time.
const RECORDS_PER_FIFTH: u32 = 400_000;
const RECORD_BYTES: u32 = 1024;

#[derive(Clone, Copy)]
struct Scenario {
    name: &'static str,
    title: &'static str,
    cap: Cap,
    /// The volume's limits. One producer saturates a fifth on any machine.
    fifths_of_gp3: u32,
    nodes: u32,
    partitions: u32,
    sync_delay: Duration,
}

const ONE_PARTITION: Scenario = Scenario {
    name: "1-partition",
    title: "1 partition",
    cap: Cap::Process,
    fifths_of_gp3: 1,
    nodes: 1,
    partitions: 1,
    sync_delay: Duration::ZERO,
};

const ALL: [Scenario; 10] = [
    ONE_PARTITION,
    Scenario { name: "12-partitions", title: "12 partitions", partitions: 12, ..ONE_PARTITION },
    Scenario { name: "100-partitions", title: "100 partitions", partitions: 100, ..ONE_PARTITION },
    Scenario {
        name: "2000-partitions",
        title: "2,000 partitions",
        partitions: 2000,
        ..ONE_PARTITION
    },
    Scenario {
        name: "slow",
        title: "1 partition, 3 ms per fsync",
        // A segment's fsync takes three operations on ext4.
        sync_delay: Duration::from_millis(3),
        ..ONE_PARTITION
    },
    Scenario {
        name: "three-nodes",
        title: "Three nodes, 12 partitions",
        nodes: 3,
        partitions: 12,
        ..ONE_PARTITION
    },
    Scenario {
        name: "device-1-partition",
        title: "Whole device, 1 partition",
        cap: Cap::Device,
        ..ONE_PARTITION
    },
    Scenario {
        name: "device-100-partitions",
        title: "Whole device, 100 partitions",
        cap: Cap::Device,
        partitions: 100,
        ..ONE_PARTITION
    },
    Scenario {
        name: "double-1-partition",
        title: "50 MB/s, 1 partition",
        fifths_of_gp3: 2,
        ..ONE_PARTITION
    },
    Scenario {
        name: "gp3-12-partitions",
        title: "Whole device, 125 MB/s, 12 partitions",
        cap: Cap::Device,
        fifths_of_gp3: 5,
        partitions: 12,
        ..ONE_PARTITION
    },
];

pub(super) fn measure(arguments: &Arguments, _: &Driver, results: &mut Results) -> Result<()> {
    match CappedVolume::check_support() {
        Err(error) if arguments.selects_all() => {
            eprintln!("SKIPPED suite {SUITE}: {error:#}");
            return Ok(());
        }
        supported => supported?,
    }

    for scenario in ALL.iter().filter(|scenario| arguments.selects(SUITE, scenario.name)) {
        for broker in arguments.brokers_in_turn_order() {
            let context = || format!("{} on {}", scenario.name, broker.name);
            scenario.measure(&broker, results).with_context(context)?;
        }
    }
    Ok(())
}

impl Scenario {
    fn measure(&self, broker: &Broker, results: &mut Results) -> Result<()> {
        let volumes = (0..self.nodes).map(|_| CappedVolume::create(self.cap));
        let volumes = volumes.collect::<Result<Vec<_>>>()?;
        let cluster = self.start_cluster(broker, &volumes)?;

        cluster.create_topic_with_partitions(self.partitions)?;
        self.write_to_each_partition(&cluster)?;

        // Every node has a replica of each partition.
        let volume = volumes.first().context("no nodes")?;
        let before = volume.counts()?;

        let limits = Limits::fifths_of_gp3(self.fifths_of_gp3);
        for (node, volume) in cluster.nodes.iter().zip(&volumes) {
            volume.limit(node.pid()?, limits)?;
        }

        let records = RECORDS_PER_FIFTH * self.fifths_of_gp3;
        let records_per_second = java_clients::produce(&cluster, records, RECORD_BYTES)?;

        volumes.iter().try_for_each(CappedVolume::remove_limits)?;
        let counts = volume.counts()?.since(before);

        let megabytes = f64::from(records) * f64::from(RECORD_BYTES) / 1e6;
        let mut add =
            |metric, value| results.add([SUITE, self.title, metric], broker.name, Some(value));

        // Kafka's producer finishes long before the page cache is written.
        if broker.name == KAFKA {
            add("MB/s", megabytes / counts.seconds_at(limits));
        } else {
            let rate = records_per_second * f64::from(RECORD_BYTES);
            ensure!(rate <= limits.bytes, "the limits had no effect: {rate:.0} bytes/s");
            add("MB/s", rate / 1e6);
        }
        add("bytes written per byte", counts.bytes / 1e6 / megabytes);
        add("writes per MB", counts.writes / megabytes);
        if self.cap == Cap::Process {
            add("flushes per MB", counts.flushes / megabytes);
        }
        Ok(())
    }

    /// A first write takes further fsyncs, which are not part of the steady state. Kafka's idempotent producer can also
    /// get stuck on a partition that is still being created.
    fn write_to_each_partition(&self, cluster: &Contestant) -> Result<()> {
        let record = |partition| json!({"partition": partition, "value": "x"}).to_string();
        let lines = Vec::from_iter((0..self.partitions).map(record)).join("\n");
        let command = "produce bench -i json --keep-partition -X enable.idempotence=false";

        run_ottla_at(&cluster.bootstrap, &Vec::from_iter(command.split(' ')), &lines).map(drop)
    }

    fn start_cluster(&self, broker: &Broker, volumes: &[CappedVolume]) -> Result<Contestant> {
        let options = cluster_options(self.nodes, NodeOptions::default());
        let mut nodes = NodeSet::builder(self.nodes, Role::Combined, &options)
            .program(broker.kind(), broker.binary.clone())
            .prepare()?;

        for (node, volume) in nodes.iter_mut().zip(volumes) {
            node.set_property("log.dirs", &volume.path().join("data").display().to_string())?;
            if !self.sync_delay.is_zero() {
                node.delay_syncs(self.sync_delay);
            }
            node.format(broker.kind())?;
        }

        // A node with delayed syncs is killed when the thread that has started it exits.
        let start = |node: &mut Node| node.start_with_timeout(broker.kind(), NODE_TIMEOUT);
        if let [node] = nodes.as_mut_slice() {
            start(node)?;
        } else {
            nodes.for_each_concurrently(start)?;
        }

        Contestant::of_running_nodes(broker, nodes)
    }
}
