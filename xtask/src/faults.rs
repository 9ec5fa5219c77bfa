//! `cargo xtask faults` and `cargo xtask sim`: random operations and faults under client load, on real nodes or on a
//! simulated kernel.
//!
//! Both only forward their options to a test in `crates/server/tests/faults`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use clap::{Args as _, FromArgMatches as _};

use crate::{build, process, workspace};

pub(crate) const COMBINED_TEST: &str = "combined::combined_faults_break_no_guarantee";
pub(crate) const SIMULATED_TEST: &str = "combined::simulated_faults_break_no_guarantee";
const FIXED_COUNTS_TEST: &str = "random::random_faults_lose_nothing_and_repeat_nothing";

/// Selects the cluster, the operations and the faults.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    run: RunArguments,
    #[command(flatten)]
    counts: FaultCounts,
}

#[derive(clap::Args)]
pub(crate) struct SimulationArguments {
    /// Use an optimized build, for long searches. A seed's run differs from that in the tests' build.
    #[arg(long)]
    optimized: bool,
    /// Write every system call of one seed to this file.
    #[arg(long, value_name = "FILE", value_parser = output_file, conflicts_with_all = ["minutes", "seeds"])]
    trace: Option<PathBuf>,
    /// Number of seeds that run at a time [default: one for each core].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    jobs: Option<u64>,
    #[command(flatten)]
    run: RunArguments,
}

impl SimulationArguments {
    /// Parses options that are separated by spaces.
    pub(crate) fn parse(line: &str) -> Result<Self> {
        let command = Self::augment_args(clap::Command::new("sim").no_binary_name(true));
        Ok(Self::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)?)
    }

    /// The variables that pass these options to the test.
    pub(crate) fn environment(&self) -> Result<Vec<(&'static str, OsString)>> {
        let (_, mut variables) = test_and_environment(&self.run, &FaultCounts::default())?;

        if let Some(path) = &self.trace {
            variables.push(("OTTLA_TRACE", std::path::absolute(path)?.into()));
        }
        if let Some(jobs) = self.jobs {
            variables.push(("OTTLA_JOBS", jobs.to_string().into()));
        }
        Ok(variables)
    }
}

#[derive(clap::Args)]
struct RunArguments {
    /// Seed of the run; with --minutes, the first seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of brokers; derived from the seed by default, or 3 with --controllers.
    #[arg(long)]
    brokers: Option<u64>,
    /// Number of dedicated controllers; with none, the brokers are also controllers.
    #[arg(long)]
    controllers: Option<u64>,
    /// Test this ottla binary instead of the workspace's.
    #[arg(long, value_name = "PATH", value_parser = existing_file)]
    binary: Option<PathBuf>,
    /// Append the result of each run to this file, as a line of JSON.
    #[arg(long, value_name = "FILE", value_parser = output_file)]
    record: Option<PathBuf>,
    #[command(flatten)]
    combined: CombinedArguments,
}

#[derive(clap::Args)]
#[group(id = "combined")]
#[command(next_help_heading = "Combined operations and faults (the default)")]
struct CombinedArguments {
    /// Run consecutive seeds for this long or until the first failure, and report the time to failure.
    #[arg(long, value_name = "N")]
    minutes: Option<u64>,
    /// Run at least this many consecutive seeds.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Continue after a failure, and report the time to the first failure of each kind.
    #[arg(long)]
    keep_going: bool,
    /// Stop after this many seeds have failed [default: 1].
    #[arg(long, value_name = "N", conflicts_with = "keep_going")]
    failures: Option<u64>,
    /// Save the timeline, logs and disks of each seed even if it passes.
    #[arg(long, conflicts_with = "minutes")]
    save: bool,
    /// Use exactly these operations, procedures and faults, separated by commas; docs/internals/testing/simulation.md lists them.
    #[arg(long, value_name = "NAMES")]
    only: Option<String>,
    /// Exclude these operations and faults.
    #[arg(long, value_name = "NAMES")]
    without: Option<String>,
    /// Number of fault phases per run, each followed by recovery and a full check [default: 3, or 1 to 2 in a simulation].
    #[arg(long, value_name = "N")]
    phases: Option<u64>,
    /// Number of random steps per phase, each of which injects a fault, heals one or waits [default: 9].
    #[arg(long, value_name = "N")]
    steps: Option<u64>,
    /// Grow the cluster from 3 to 6 brokers in one phase and shrink it in the next, with `ottla cluster balance` and
    /// `ottla broker drain`. Changes the default to 2 phases.
    #[arg(long)]
    scale: bool,
}

#[derive(clap::Args, Default)]
#[group(conflicts_with = "combined")]
#[command(
    next_help_heading = "Fixed fault counts on one replicated topic and by default 3 brokers (any of these options selects this mode)"
)]
struct FaultCounts {
    /// Nodes to kill with SIGKILL [default: 20].
    #[arg(long)]
    kills: Option<u64>,
    /// Nodes to pause with SIGSTOP [default: 10].
    #[arg(long)]
    stops: Option<u64>,
    /// Nodes to isolate with a network partition [default: 10].
    #[arg(long)]
    cuts: Option<u64>,
    /// Nodes to give a slow disk [default: 5].
    #[arg(long)]
    slows: Option<u64>,
    /// Rolling restarts [default: 1].
    #[arg(long)]
    rolls: Option<u64>,
    /// Reassignments with leader elections [default: 5].
    #[arg(long)]
    moves: Option<u64>,
}

fn existing_file(text: &str) -> Result<PathBuf> {
    ensure!(Path::new(text).is_file(), "no such file");
    Ok(text.into())
}

fn output_file(text: &str) -> Result<PathBuf> {
    ensure!(
        std::path::absolute(text)?.parent().is_some_and(Path::is_dir),
        "its directory does not exist"
    );
    Ok(text.into())
}

/// Runs the test, which prints its own results.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let (test, variables) = test_and_environment(&arguments.run, &arguments.counts)?;
    process::run(test_command(test).envs(variables))
}

pub(crate) fn simulate(arguments: &SimulationArguments) -> Result<()> {
    let mut command =
        if arguments.optimized { optimized_simulation() } else { test_command(SIMULATED_TEST) };

    // The backtrace of a failed check shows only the harness.
    command.env("RUST_LIB_BACKTRACE", "0");
    process::run(command.envs(arguments.environment()?))
}

fn optimized_simulation() -> Command {
    let build = ["test", "--profile=simulation", "--package=ottla-server", "--test=faults"];

    let mut command = process::cargo(&workspace::root(), &build);
    command.args(["--", "--exact", SIMULATED_TEST, "--nocapture"]).env("OTTLA_OPTIMIZED", "1");
    command
}

fn test_command(test: &str) -> Command {
    let mut command = build::integration_test_command("ottla-server", "faults");
    command.args(["--exact", test, "--nocapture"]);
    command
}

fn test_and_environment(
    arguments: &RunArguments,
    counts: &FaultCounts,
) -> Result<(&'static str, Vec<(&'static str, OsString)>)> {
    let combined = &arguments.combined;
    let counts = [
        ("OTTLA_KILLS", counts.kills, 20),
        ("OTTLA_STOPS", counts.stops, 10),
        ("OTTLA_CUTS", counts.cuts, 10),
        ("OTTLA_SLOWS", counts.slows, 5),
        ("OTTLA_ROLLS", counts.rolls, 1),
        ("OTTLA_MOVES", counts.moves, 5),
    ];
    let mut numbers = vec![
        ("OTTLA_SEED", Some(arguments.seed)),
        ("OTTLA_BROKERS", arguments.brokers),
        ("OTTLA_CONTROLLERS", arguments.controllers),
        ("OTTLA_SEEDS", combined.seeds),
        ("OTTLA_PHASES", combined.phases),
        ("OTTLA_STEPS", combined.steps),
        ("OTTLA_SCALE", combined.scale.then_some(1)),
        ("OTTLA_FAILURES", if combined.keep_going { Some(u64::MAX) } else { combined.failures }),
        ("OTTLA_SAVE", combined.save.then_some(1)),
    ];
    let test = if counts.iter().any(|(_, count, _)| count.is_some()) {
        numbers.extend(counts.map(|(name, count, default)| (name, count.or(Some(default)))));
        FIXED_COUNTS_TEST
    } else {
        numbers.push(("OTTLA_MINUTES", combined.minutes.or(Some(0))));
        COMBINED_TEST
    };
    let numbers = numbers.into_iter().map(|(name, number)| (name, number.map(|n| n.to_string())));
    let lists =
        [("OTTLA_ONLY", combined.only.clone()), ("OTTLA_WITHOUT", combined.without.clone())];
    let mut variables: Vec<_> =
        numbers.chain(lists).filter_map(|(name, value)| Some((name, value?.into()))).collect();
    let paths = [("OTTLA_FAULTS_BINARY", &arguments.binary), ("OTTLA_RECORD", &arguments.record)];
    for (name, path) in paths {
        if let Some(path) = path {
            // The test runs in its crate's directory, so the path must be absolute.
            variables.push((name, std::path::absolute(path)?.into()));
        }
    }
    Ok((test, variables))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn parse(line: &str) -> Result<(&'static str, Vec<(&'static str, OsString)>)> {
        let Arguments { run, counts } = CommandLine::try_parse_from(line.split(' '))?.arguments;
        test_and_environment(&run, &counts)
    }

    #[test]
    fn a_fault_count_selects_the_counted_test_with_defaults_for_the_others() {
        let (test, variables) = parse("faults --kills 60 --brokers 4").unwrap();
        assert_eq!(test, FIXED_COUNTS_TEST);
        for (name, value) in [("OTTLA_KILLS", "60"), ("OTTLA_STOPS", "10"), ("OTTLA_BROKERS", "4")]
        {
            assert!(variables.contains(&(name, value.into())), "{variables:?}");
        }
    }

    #[test]
    fn the_combined_test_is_the_default_and_excludes_fault_counts() {
        assert_eq!(parse("faults").unwrap().0, COMBINED_TEST);
        assert_eq!(parse("faults --minutes 5 --without pause").unwrap().0, COMBINED_TEST);
        assert!(parse("faults --minutes 5 --kills 1").is_err());
    }

    #[test]
    fn unusable_paths_are_rejected_before_the_build() {
        for option in ["--binary", "--record", "--trace"] {
            assert!(SimulationArguments::parse(&format!("{option} missing/file")).is_err());
        }
    }
}
