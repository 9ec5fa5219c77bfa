//! `cargo xtask bench`: one subcommand per benchmark.
//!
//! Without an argument it runs the criterion benchmarks of individual layers. `footprint` measures an idle node, and
//! `log` the segment log in isolation. `floor`, `compare`, `tails`, `partitions`, `joins`, `queues`, `cluster` and
//! `transactions` compare Ottla with Apache Kafka. `overload` drives a node beyond its capacity. Raw data is written to
//! benches/runs.

mod cluster;
mod compare;
mod floor;
mod footprint;
mod joins;
mod load;
mod log;
mod openssl;
mod overload;
mod partitions;
mod queues;
mod report;
mod tails;
mod transactions;

use anyhow::Result;

use crate::{process, workspace};

/// Selects the benchmark.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    what: Option<Benchmark>,
}

#[derive(clap::Subcommand)]
enum Benchmark {
    /// Measure the startup time, resident memory and idle CPU usage of an empty node.
    Footprint,
    /// Compare Ottla with Apache Kafka in interleaved runs, in both durability modes.
    Compare(compare::Arguments),
    /// Run benches/scenarios against Ottla, Apache Kafka and a store-only baseline; generates docs/comparison.html.
    Floor(floor::Arguments),
    /// Compare latency percentiles under moderate load, and the memory usage of idle connections, with Apache Kafka.
    Tails(tails::Arguments),
    /// Compare memory usage, open files and restart time of a node with many idle partitions with Apache Kafka.
    Partitions(partitions::Arguments),
    /// Drive a node limited to 512 MiB at three times its capacity, and with stalled connections.
    Overload(overload::Arguments),
    /// Compare the segment log with raw file I/O, other embedded stores and Kafka's log cleaner.
    Log(log::Arguments),
    /// Compare a three-node cluster with Apache Kafka's: latency, CPU usage, faults, many partitions.
    Cluster(cluster::Arguments),
    /// Compare rebalancing with Apache Kafka: ten new members and 900 partitions, in both group protocols.
    Joins(joins::Arguments),
    /// Compare share groups of 1, 8 and 64 members on one partition with Apache Kafka.
    Queues(queues::Arguments),
    /// Compare the overhead of transactions with Apache Kafka.
    Transactions(transactions::Arguments),
}

/// Runs the selected benchmark.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    match &arguments.what {
        None => process::run(&mut process::cargo(
            &workspace.root,
            &["bench", "--package", "ottla-benches"],
        )),
        Some(Benchmark::Footprint) => footprint::run(&workspace),
        Some(Benchmark::Compare(arguments)) => compare::run(&workspace, arguments),
        Some(Benchmark::Floor(arguments)) => floor::run(&workspace, arguments),
        Some(Benchmark::Tails(arguments)) => tails::run(&workspace, arguments),
        Some(Benchmark::Partitions(arguments)) => partitions::run(&workspace, arguments),
        Some(Benchmark::Overload(arguments)) => overload::run(&workspace, arguments),
        Some(Benchmark::Log(arguments)) => log::run(&workspace, arguments),
        Some(Benchmark::Cluster(arguments)) => cluster::run(&workspace, arguments),
        Some(Benchmark::Joins(arguments)) => joins::run(&workspace, arguments),
        Some(Benchmark::Queues(arguments)) => queues::run(&workspace, arguments),
        Some(Benchmark::Transactions(arguments)) => transactions::run(&workspace, arguments),
    }
}
