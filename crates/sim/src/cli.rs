//! The `sim` command: runs a range of seeds, and prints any violations.
#![allow(clippy::print_stdout, reason = "the command prints its results")]

use std::ffi::OsString;
use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Result, bail};
use clap::Parser;

use crate::chaos::{adoption_plan, controller_plan, quorum_plan, run_seed};
use crate::trace::TraceDetail;
use crate::world::World;

/// Simulate the metadata quorum from a seed.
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
    /// Length of the fault phase in simulated milliseconds.
    #[arg(long, default_value_t = 60_000)]
    chaos_ms: u64,
    /// Run the real controller on top of the quorum, with one or three voters.
    #[arg(long)]
    controller: bool,
    /// Simulate a sole voter whose directory Kafka occasionally takes over.
    #[arg(long, conflicts_with = "controller")]
    adoption: bool,
    /// Print the log of every run.
    #[arg(long)]
    log: bool,
    /// Include network messages in the log.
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

    let seeds = arguments.seed..arguments.seed + arguments.seeds;
    let failed = Vec::from_iter(seeds.filter(|seed| !run_one(&arguments, *seed)));
    if failed.is_empty() { Ok(()) } else { bail!("failed seeds: {failed:?}") }
}

/// Returns whether the seed passes.
fn run_one(arguments: &Arguments, seed: u64) -> bool {
    let plan = match (arguments.controller, arguments.adoption) {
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

    let run = || run_seed(&mut world, arguments.chaos_ms, arguments.until);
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

    let steps = world.steps();
    let acks = world.acknowledgements();
    let digest = world.trace.digest();
    match &problem {
        Some(problem) => println!("seed {seed}: {problem}"),
        None => println!("seed {seed}: {steps} steps, {acks} acknowledged, log {digest:016x}"),
    }
    problem.is_none()
}
