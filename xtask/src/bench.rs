//! `cargo xtask bench`: measurements, one command each.
//!
//! Without an argument it runs the criterion benchmarks of single layers; `footprint` measures an idle node; `log`
//! measures the segment log alone; `floor`, `compare`, `tails`, `partitions`, `joins`, `queues`, `cluster` and `transactions`
//! compare Ottla with Apache Kafka; `overload` sends more than a node can take. Raw data goes to benches/runs.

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

/// Which measurement.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    what: Option<What>,
}

#[derive(clap::Subcommand)]
enum What {
    /// Ready time, resident memory and idle CPU of an empty node.
    Footprint,
    /// Ottla beside Apache Kafka, interleaved, both durability modes.
    Compare(compare::Arguments),
    /// The scenarios of benches/scenarios on Ottla, Apache Kafka and a program that only stores; makes docs/comparison.html.
    Floor(floor::Arguments),
    /// Latency percentiles at a moderate load and memory of idle connections, beside Apache Kafka.
    Tails(tails::Arguments),
    /// Memory, open files and restart of a node with many idle partitions, beside Apache Kafka.
    Partitions(partitions::Arguments),
    /// Three times the load that a node can take, in 512 MiB, and connections that make no progress.
    Overload(overload::Arguments),
    /// The segment log alone, beside raw file calls, other embeddable stores and Kafka's cleaner.
    Log(log::Arguments),
    /// Three nodes beside three of Apache Kafka: latency, CPU, faults, many partitions.
    Cluster(cluster::Arguments),
    /// Ten new members share 900 partitions, in both group protocols, beside Apache Kafka.
    Joins(joins::Arguments),
    /// Share groups of 1, 8 and 64 members on one partition, beside Apache Kafka.
    Queues(queues::Arguments),
    /// What transactions cost, beside Apache Kafka.
    Transactions(transactions::Arguments),
}

/// Runs the chosen measurement.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    match &arguments.what {
        None => process::run(&mut process::cargo(
            &workspace.root,
            &["bench", "--package", "ottla-benches"],
        )),
        Some(What::Footprint) => footprint::run(&workspace),
        Some(What::Compare(arguments)) => compare::run(&workspace, arguments),
        Some(What::Floor(arguments)) => floor::run(&workspace, arguments),
        Some(What::Tails(arguments)) => tails::run(&workspace, arguments),
        Some(What::Partitions(arguments)) => partitions::run(&workspace, arguments),
        Some(What::Overload(arguments)) => overload::run(&workspace, arguments),
        Some(What::Log(arguments)) => log::run(&workspace, arguments),
        Some(What::Cluster(arguments)) => cluster::run(&workspace, arguments),
        Some(What::Joins(arguments)) => joins::run(&workspace, arguments),
        Some(What::Queues(arguments)) => queues::run(&workspace, arguments),
        Some(What::Transactions(arguments)) => transactions::run(&workspace, arguments),
    }
}
