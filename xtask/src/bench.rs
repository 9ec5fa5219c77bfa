//! `cargo xtask bench`: the benchmarks.
//!
//! Without an argument it runs the criterion benchmarks of individual layers. `compare` measures Ottla against Apache
//! Kafka, `log` the segment log in isolation, `overload` a node beyond its capacity, `scale` how costs grow with the
//! size of a cluster, `cores` how throughput grows with the worker threads, `tiering` tiered storage, `registry` the
//! schema registry, and `mirror` mirrors. Raw data is written to benches/runs.

mod capped_volume;
mod cleanup;
mod compare;
mod contestant;
mod cores;
mod disk_probe;
mod doc_pages;
mod driver;
mod failover;
mod follower;
mod groups;
mod java_clients;
mod lifecycle;
mod log;
mod mirror;
mod overload;
mod producers;
mod raw_data;
mod registry;
mod results;
mod scale;
mod scenarios;
mod tiering;
mod volume;

use anyhow::Result;

use crate::workspace::{self, Workspace};
use crate::{peers, process};

/// Selects the benchmark.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
}

#[derive(clap::Subcommand)]
enum Benchmark {
    /// Compare Ottla with Apache Kafka, and update the results in docs/.
    Compare(compare::Arguments),
    /// Drive a node limited to 512 MiB at three times its capacity, and with stalled connections.
    Overload(overload::Arguments),
    /// Compare the segment log with raw file I/O and Kafka's log cleaner.
    Log(log::Arguments),
    /// Compare the CPU time of each operation at N and 10 N topics, partitions, groups and so on.
    Scale(scale::Arguments),
    /// Measure one broker's throughput on this machine at 1, 2, 4, ... worker threads, and report what saturates.
    Cores(cores::Arguments),
    /// Compare tiered storage with Kafka and Aiven's plugin, on a store with the latency of S3.
    Tiering(tiering::Arguments),
    /// Measure the startup of a large schema registry, and the CPU time of schema validation.
    Registry,
    /// Compare `ottla mirror` with MirrorMaker 2 and with a follower, and measure it over a long round trip.
    Mirror,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    match &arguments.benchmark {
        None => process::run(&mut process::cargo(
            &workspace.root,
            &["bench", "--package", "ottla-benches"],
        )),
        Some(Benchmark::Compare(arguments)) => compare::run(&workspace, arguments),
        Some(Benchmark::Overload(arguments)) => overload::run(&workspace, arguments),
        Some(Benchmark::Log(arguments)) => log::run(&workspace, arguments),
        Some(Benchmark::Scale(arguments)) => scale::run(&workspace, arguments),
        Some(Benchmark::Tiering(arguments)) => tiering::run(&workspace, arguments),
        Some(Benchmark::Registry) => registry::run(&workspace),
        Some(Benchmark::Mirror) => mirror::run(&workspace),
        Some(Benchmark::Cores(arguments)) => cores::run(&workspace, arguments),
    }
}

/// Fetches the peers and builds the release binary, and makes the testkit use them.
fn use_release_binary(workspace: &Workspace) -> Result<()> {
    build_release_binary(workspace)?;
    ottla_testkit::set_peers_dir(workspace::peers_dir(workspace));
    eprintln!("{}", peers::format_status_table(&peers::prepare_all(workspace)));
    Ok(())
}

/// Builds the release binary and makes the testkit use it, unless `OTTLA_BIN` is set.
fn build_release_binary(workspace: &Workspace) -> Result<()> {
    if std::env::var_os("OTTLA_BIN").is_none() {
        process::run(&mut process::cargo(&workspace.root, &["build", "--release"]))?;
        ottla_testkit::set_ottla_binary(workspace.target.join("release/ottla"));
    }
    Ok(())
}
