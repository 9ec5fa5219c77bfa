//! The `sim` command: runs a range of seeds, or enough seeds to fill `--hours`, and prints any violations.
#![allow(clippy::print_stdout, reason = "the command prints its results")]

use std::ffi::OsString;
use std::io::{IsTerminal, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;

use crate::chaos::{
    adoption_plan, cluster_plan, controller_plan, failover_plan, group_plan, quorum_plan, run_seed,
    transaction_plan,
};
use crate::trace::TraceDetail;
use crate::world::{RunPlan, World};

/// Simulate a cluster from a seed.
#[derive(Debug, Parser)]
#[command(name = "sim")]
struct Arguments {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Stop at this step and print the log up to that point.
    #[arg(long)]
    until: Option<u64>,
    /// Length of the fault phase in simulated milliseconds. The default is one minute, or ten minutes with brokers.
    #[arg(long)]
    chaos_ms: Option<u64>,
    /// Simulate a cluster with brokers for this many hours, using as many seeds as needed.
    #[arg(long, conflicts_with_all = ["seeds", "until", "controller", "adoption"])]
    hours: Option<u64>,
    /// Run the real controller on top of the quorum, with one or three voters.
    #[arg(long)]
    controller: bool,
    /// Simulate a sole voter whose directory Kafka occasionally takes over.
    #[arg(long, conflicts_with = "controller")]
    adoption: bool,
    /// Simulate three nodes that are both controllers and brokers, with producers and consumers.
    #[arg(long, conflicts_with_all = ["controller", "adoption"])]
    cluster: bool,
    /// Like --cluster, with transactional clients.
    #[arg(long, conflicts_with_all = ["controller", "adoption", "cluster"])]
    transactions: bool,
    /// Like --cluster, with share groups and a streams group.
    #[arg(long, conflicts_with_all = ["controller", "adoption", "cluster", "transactions"])]
    groups: bool,
    /// Like --transactions, with crash detection and firewalls that mislead it.
    #[arg(long)]
    failover: bool,
    /// Print the log of every run.
    #[arg(long)]
    log: bool,
    /// Include network messages and replica events in the log.
    #[arg(long)]
    messages: bool,
}

/// Runs the command.
///
/// # Errors
/// Fails if a seed violates an invariant or panics. Invalid arguments exit the process.
pub fn run_with_arguments(arguments: impl IntoIterator<Item = OsString>) -> Result<()> {
    let arguments = match Arguments::try_parse_from(arguments) {
        Ok(arguments) => arguments,
        Err(error) => error.exit(),
    };
    let mut totals = RunTotals::default();
    match arguments.hours {
        Some(hours) => {
            let target = Duration::from_secs(hours * 3600);
            for seed in arguments.seed.. {
                run_one(&arguments, seed, &mut totals);
                totals.print_progress(target);
                if target <= totals.time {
                    break;
                }
            }
            let hours = totals.time.as_secs_f64() / 3600.0;
            let RunTotals { seeds, acknowledged, .. } = totals;
            println!("{hours:.1} hours in {seeds} seeds, {acknowledged} acknowledged");
        }
        None => {
            for seed in arguments.seed..arguments.seed + arguments.seeds {
                run_one(&arguments, seed, &mut totals);
            }
        }
    }
    let failed = totals.failed;
    if failed.is_empty() { Ok(()) } else { bail!("failed seeds: {failed:?}") }
}

#[derive(Default)]
struct RunTotals {
    time: Duration,
    seeds: u64,
    acknowledged: u64,
    failed: Vec<u64>,
}

impl RunTotals {
    /// Prints the progress if stderr is a terminal.
    fn print_progress(&self, target: Duration) {
        let mut terminal = std::io::stderr();
        if terminal.is_terminal() {
            let hours = |time: Duration| time.as_secs_f64() / 3600.0;
            let (elapsed, target) = (hours(self.time), hours(target));
            let _ = write!(terminal, "\r{elapsed:.1} of {target} hours, {} seeds ", self.seeds);
            let _ = terminal.flush();
        }
    }
}

/// The default length of the fault phase, in simulated milliseconds.
fn default_chaos_ms(plan: &RunPlan) -> u64 {
    if plan.brokers.is_some() { 600_000 } else { 60_000 }
}

fn run_one(arguments: &Arguments, seed: u64, totals: &mut RunTotals) {
    let plan = match (arguments.controller, arguments.adoption) {
        _ if arguments.transactions => transaction_plan(seed),
        _ if arguments.failover => failover_plan(seed),
        _ if arguments.groups => group_plan(seed),
        _ if arguments.cluster || arguments.hours.is_some() => cluster_plan(seed),
        (true, _) => controller_plan(seed),
        (_, true) => adoption_plan(seed),
        _ => quorum_plan(seed),
    };
    let mut world = World::new(seed, plan);
    let prints_log = arguments.log || arguments.until.is_some();
    world.trace.detail = match (prints_log, arguments.messages) {
        (true, true) => TraceDetail::Messages,
        (true, false) => TraceDetail::Lines,
        (false, _) => TraceDetail::Tail,
    };
    let chaos_ms = arguments.chaos_ms.unwrap_or_else(|| default_chaos_ms(&plan));
    let run = || run_seed(&mut world, chaos_ms, arguments.until);
    let result = catch_unwind(AssertUnwindSafe(run));
    let problem = match result {
        Ok(Ok(())) => None,
        Ok(Err(violation)) => Some(violation.to_string()),
        Err(_) => {
            let step = world.steps();
            let command =
                format!("cargo xtask core-sim -- --seed {seed} --until {step}{}", plan.arguments);
            Some(format!("panicked at step {step}; to reproduce: {command}"))
        }
    };
    if prints_log || problem.is_some() {
        print!("{}", world.trace.text());
    }
    let (steps, acks) = (world.steps(), world.acknowledgements());
    let digest = world.trace.digest();
    totals.time += world.elapsed();
    totals.seeds += 1;
    totals.acknowledged += acks;
    match &problem {
        Some(problem) => {
            println!("seed {seed}: {problem}");
            totals.failed.push(seed);
        }
        None if arguments.hours.is_some() => {}
        None => println!("seed {seed}: {steps} steps, {acks} acknowledged, log {digest:016x}"),
    }
}
