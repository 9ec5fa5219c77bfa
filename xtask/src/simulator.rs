//! `cargo xtask core-sim`, and the simulator commands of release 0.1.2, which now run it or `cargo xtask sim`.

use std::ffi::OsString;

use anyhow::{Context, Result, bail};
use clap::Parser;

use crate::faults::{self, SimulationArguments};
use crate::{process, workspace};

const STORAGE_PLAN: &str = "--only directory-moves,reassignments,compaction,retention-time,delete-records,recreate-topics,\
                            kill,restart,power-cut,full-disk,descriptor-limit,failed-disk,lost-partition,corrupt-segment";

const CLUSTER_PLAN: &str = "--brokers 3 --only reassignments,delete-records,consumer-groups,follower-fetching,\
                            restart,power-cut,network-partition,slow-disk,clock-skew";

const TIERING_PLAN: &str = "--only transactions,retention-time,retention-size,unclean-elections,tiering-changes,\
                            store-errors,network-partition,power-cut";

/// The modes of `core-sim` that `sim` has replaced, in their order of precedence.
const RETIRED_MODES: [(&str, &str); 6] = [
    ("--tiering", TIERING_PLAN),
    (
        "--transactions",
        "--brokers 3 --only transactions,consumer-groups,power-cut,network-partition,connection-resets",
    ),
    ("--failover", "--brokers 3 --only transactions,kill,network-partition,connection-resets"),
    (
        "--groups",
        "--brokers 3 --only share-consumers,streams-groups,power-cut,network-partition,slow-network",
    ),
    ("--cluster", CLUSTER_PLAN),
    ("--hours", CLUSTER_PLAN),
];

/// A seed of those modes was ten minutes long, with a fault every ten seconds.
const SEEDS_PER_HOUR: u64 = 6;
const MILLISECONDS_PER_STEP: u64 = 10_000;

/// The options that only `core-sim` has.
const CORE_OPTIONS: &str = "-- --adoption --chaos-ms --cluster --controller --failover --groups --hours --log --messages \
                            --tiering --transactions --until";

/// `core-sim` was named `sim` in release 0.1.2, and its options still work under that name.
pub(crate) fn redirect_core_options(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let is_core_option = |argument: &OsString| {
        let name = argument.to_str().and_then(|it| it.split('=').next());
        CORE_OPTIONS.split(' ').any(|option| Some(option) == name)
    };

    if let [_, command, options @ ..] = arguments.as_mut_slice()
        && command == "sim"
        && options.iter().any(is_core_option)
    {
        *command = "core-sim".into();
    }
    arguments
}

/// The options of `storage-sim`, and of the retired modes of `core-sim`.
#[derive(Parser)]
#[command(no_binary_name = true)]
struct LegacyArguments {
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    #[arg(long)]
    jobs: Option<u64>,
    #[arg(long, default_value_t = 20)]
    failures: u64,
    #[arg(long)]
    log: bool,
    #[arg(long, alias = "messages", conflicts_with_all = ["seeds", "hours"])]
    calls: bool,
    #[arg(long, conflicts_with = "seeds")]
    hours: Option<u64>,
    #[arg(long)]
    chaos_ms: Option<u64>,
    /// The run stops at its first violation instead.
    #[arg(long)]
    until: Option<u64>,
}

impl LegacyArguments {
    fn to_sim_options(&self, plan: &str) -> String {
        let Self { seed, failures, .. } = self;
        let seeds = self.hours.map_or(self.seeds, |hours| hours.saturating_mul(SEEDS_PER_HOUR));
        let mut line = format!("--optimized {plan} --seed {seed} --failures {failures}");

        if seeds != 1 {
            line += &format!(" --seeds {seeds}");
        }
        if let Some(jobs) = self.jobs {
            line += &format!(" --jobs {jobs}");
        }
        if let Some(duration) = self.chaos_ms {
            line += &format!(" --phases 1 --steps {}", duration.div_ceil(MILLISECONDS_PER_STEP));
        }
        if self.log || self.until.is_some() {
            line += " --save";
        }
        if self.calls {
            line += &format!(" --trace calls-{seed}.txt");
        }
        line
    }

    fn simulate(&self, plan: &str) -> Result<()> {
        let line = self.to_sim_options(plan);

        eprintln!("warning: this command is deprecated; running `cargo xtask sim {line}`");
        faults::simulate(&SimulationArguments::parse(&line)?)
    }
}

pub(crate) fn run_storage(arguments: &[String]) -> Result<()> {
    LegacyArguments::parse_from(arguments).simulate(STORAGE_PLAN)
}

fn parse_retired_mode(arguments: &[String]) -> Option<(LegacyArguments, &'static str)> {
    let has_option =
        |name| arguments.iter().any(|argument| argument.split('=').next() == Some(name));
    let (_, plan) = RETIRED_MODES.into_iter().find(|(name, _)| has_option(*name))?;

    let is_flag = |argument: &str| {
        argument != "--hours" && RETIRED_MODES.iter().any(|(name, _)| *name == argument)
    };
    Some((
        LegacyArguments::parse_from(arguments.iter().filter(|argument| !is_flag(argument))),
        plan,
    ))
}

pub(crate) fn run_cores(arguments: &[String]) -> Result<()> {
    if let Some((legacy, plan)) = parse_retired_mode(arguments) {
        return legacy.simulate(plan);
    }

    let run = ["run", "--profile=simulation", "--package=ottla-sim", "--"];
    let mut command = process::cargo(&workspace::root(), &run);
    let status = command.args(arguments).status().context("failed to start cargo")?;
    if status.success() { Ok(()) } else { bail!("the simulation failed with {status}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_the_storage_simulator_become_valid_options_of_sim() {
        for (legacy, expected) in [
            ("--seeds 9 --jobs 1 --failures 2", "--seed 1 --failures 2 --seeds 9 --jobs 1"),
            ("--seed 7 --log --calls", "--seed 7 --failures 20 --save --trace calls-7.txt"),
        ] {
            let line = LegacyArguments::parse_from(legacy.split(' ')).to_sim_options(STORAGE_PLAN);

            assert!(line.ends_with(expected), "{line}");
            SimulationArguments::parse(&line).unwrap();
        }
    }

    #[test]
    fn retired_modes_become_valid_options_of_sim() {
        for (legacy, expected) in [
            ("--hours=2", "clock-skew --seed 1 --failures 20 --seeds 12"),
            ("--groups --hours 1 --log", "slow-network --seed 1 --failures 20 --seeds 6 --save"),
            (
                "--cluster --chaos-ms 30000 --until 9 --messages",
                "--steps 3 --save --trace calls-1.txt",
            ),
        ] {
            let (arguments, plan) =
                parse_retired_mode(&Vec::from_iter(legacy.split(' ').map(str::to_owned))).unwrap();
            let line = arguments.to_sim_options(plan);

            assert!(line.ends_with(expected), "{line}");
            SimulationArguments::parse(&line).unwrap();
        }
    }

    #[test]
    fn only_the_options_of_the_core_simulator_select_it() {
        for (line, expected) in [
            ("xtask sim --seed 7 --controllers 3", "sim"),
            ("xtask sim --seed 7 --controller", "core-sim"),
            ("xtask sim --hours=2", "core-sim"),
            ("xtask conformance --cluster", "conformance"),
        ] {
            assert_eq!(
                redirect_core_options(line.split(' ').map(OsString::from).collect())[1],
                expected
            );
        }
    }
}
