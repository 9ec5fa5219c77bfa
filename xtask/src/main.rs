//! `cargo xtask`: build, check, test and benchmark Ottla.
//!
//! All development commands live here, so that a clone needs only cargo. Progress goes to stderr, results to stdout.
//! None of this is part of the product.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "printing is a command-line tool's job"
)]
#![allow(
    clippy::indexing_slicing,
    reason = "reads only our own sources and tables, no untrusted input"
)]

mod bench;
mod build;
mod ci;
mod codegen;
mod conformance;
mod console;
mod crash;
mod dag;
mod dist;
mod embed;
mod faults;
mod features;
mod git;
mod healthy;
mod migrate;
mod mutants;
mod nightly;
mod peers;
mod power_cuts;
mod process;
mod simulator;
mod source;
mod summary;
mod test;
mod tidy;
mod upgrade;
mod workspace;

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Build, check, test and benchmark Ottla.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Make a development build and run a combined node with its data in ./data.
    Run {
        /// Make an optimized build instead.
        #[arg(long)]
        release: bool,
        /// Arguments for `ottla server`, for example `--override num.partitions=3`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Check formatting, lints and project rules, and run the in-process and smoke tests, or the larger suites.
    Test(test::Arguments),
    /// Run the suites that CI requires after `test`, and others as the time budget allows.
    Ci(ci::Arguments),
    /// Fetch third-party clients and Apache Kafka by name, at locked versions.
    Peers(peers::Arguments),
    /// Generate Rust code from the schema tables; with --check, only verify that it is up to date.
    Codegen {
        /// Change nothing; fail if a generated file is stale.
        #[arg(long)]
        check: bool,
    },
    /// Format, lint and build the web console's front end; with --check, only verify that the assets are up to date.
    Console {
        /// Change nothing; fail on a lint, a type error or a stale asset.
        #[arg(long)]
        check: bool,
    },
    /// Check the dependency rules between crates.
    Dag,
    /// Check the project rules that a text search can verify.
    Tidy,
    /// Check that a crate works standalone, by building and running a temporary program outside the workspace.
    Embed(embed::Arguments),
    /// Run third-party clients and tools against the real binary.
    Conformance(conformance::Arguments),
    /// Run whole clusters on a simulated kernel, with random operations and faults that replay from a seed.
    Sim(faults::SimulationArguments),
    /// Simulate the state machines of the quorum and the controller; arguments are passed to the simulator.
    CoreSim {
        /// Simulator arguments; `cargo xtask core-sim -- --help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Deprecated: runs `sim` with the operations and faults of log directories.
    #[command(hide = true)]
    StorageSim {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run benchmarks: criterion, the log alone, overload, or the comparison with Kafka.
    Bench(bench::Arguments),
    /// Fuzz every decoder, and a node over a socket, for longer than the regular tests do.
    Fuzz(conformance::FuzzArguments),
    /// Simulate a power failure at every step of random segment log workloads, for longer than the regular tests do.
    Crash(crash::Arguments),
    /// Kill, pause and isolate a cluster's nodes under load, and check that no acknowledged record is lost.
    Faults(faults::Arguments),
    /// Run many short-lived clients against a fault-free cluster.
    Healthy(healthy::Arguments),
    /// Run mutation tests: inject bugs one at a time, and check that the tests detect each.
    Mutants(mutants::Arguments),
    /// Simulate power failures on real file systems, under the segment log or under entire nodes.
    PowerCuts(power_cuts::Arguments),
    /// Run the checks that need a nightly toolchain: libFuzzer and Miri on the segment log.
    #[command(subcommand)]
    Nightly(nightly::NightlyCheck),
    /// Build the release artifacts: archive, Debian package, container image, Helm chart.
    Dist(dist::Arguments),
    /// Test a rolling upgrade from another release and the rollback, under load.
    Upgrade(upgrade::Arguments),
    /// Test the migration of two Kafka clusters to Ottla and back, under load and with kills.
    Migrate(migrate::Arguments),
}

fn main() -> std::process::ExitCode {
    let arguments = simulator::redirect_core_options(std::env::args_os().collect());

    match execute(Arguments::parse_from(arguments).command) {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}

fn execute(command: Command) -> Result<()> {
    match command {
        Command::Run { release, arguments } => {
            // Only reached if this program is started without the launcher, which implements the command.
            let mut launcher = process::cargo(&std::env::current_dir()?, &["xtask", "run"]);
            if release {
                launcher.arg("--release");
            }
            process::run(launcher.arg("--").args(arguments))
        }
        Command::Ci(arguments) => ci::run(&arguments),
        Command::Test(arguments) => test::run(&arguments),
        Command::Peers(arguments) => peers::run(&arguments),
        Command::Codegen { check } => codegen::run(check),
        Command::Console { check } => console::run(check),
        Command::Dag => dag::run(),
        Command::Tidy => tidy::run(),
        Command::Embed(arguments) => embed::run(&arguments),
        Command::Conformance(arguments) => conformance::run(&arguments),
        Command::Sim(arguments) => faults::simulate(&arguments),
        Command::CoreSim { arguments } => simulator::run_cores(&arguments),
        Command::StorageSim { arguments } => simulator::run_storage(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Fuzz(arguments) => conformance::fuzz(&arguments),
        Command::Crash(arguments) => crash::run(&arguments),
        Command::Faults(arguments) => faults::run(&arguments),
        Command::Healthy(arguments) => healthy::run(&arguments),
        Command::Mutants(arguments) => mutants::run(&arguments),
        Command::PowerCuts(arguments) => power_cuts::run(&arguments),
        Command::Nightly(nightly_check) => nightly::run(&nightly_check),
        Command::Dist(arguments) => dist::run(&arguments),
        Command::Migrate(arguments) => migrate::run(&arguments),
        Command::Upgrade(arguments) => upgrade::run(&arguments),
    }
}
