//! `cargo xtask crash`: runs the segment log's crash test on more disk images than the regular tests do.

use anyhow::Result;

use crate::process;
use crate::workspace;

/// Options of `cargo xtask crash`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of disk images to recover after a power failure; each workload is interrupted at every step.
    #[arg(long, default_value_t = 2_000_000)]
    images: u64,
    /// Seed of the first workload; later workloads use the following seeds.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs random workloads with a power failure at every step. A failure prints how to reproduce it.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let test = "crash::random_workloads_survive_power_loss_at_every_step";
    let cargo = ["test", "--release", "--package", "ottla-log", "--test", "it"];
    let mut command = process::cargo(&workspace.root, &cargo);
    command.args(["--", "--exact", test, "--nocapture"]);
    command.env("OTTLA_CASES", arguments.images.to_string());
    command.env("OTTLA_SEED", arguments.seed.to_string());
    process::run(&mut command)
}
