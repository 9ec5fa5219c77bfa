//! `cargo xtask power-cuts`: repeatedly simulates power failures on real file systems, under the segment log or a
//! cluster.

use anyhow::Result;

use crate::{build, process, workspace};

/// Options of `cargo xtask power-cuts`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of power failures per file system; all acknowledged data is verified after each.
    #[arg(long, default_value_t = 1000)]
    cuts: u64,
    /// Test a cluster instead of the log: number of power failures of one, two or all three nodes under load.
    #[arg(long, conflicts_with = "cuts")]
    nodes: Option<u64>,
    /// Seed for the timing of the power failures.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Requires root, loop devices, `mkfs.ext4` and `mkfs.xfs`. A file system that cannot be created is skipped with a
/// message; it is an error if all are skipped.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    if let Some(cuts) = arguments.nodes {
        let mut command = build::integration_test_command("ottla-server", "faults");
        command.args(["--nocapture", "power::", "--test-threads", "1"]);
        command.env("OTTLA_NODE_CUTS", cuts.to_string());
        command.env("OTTLA_SEED", arguments.seed.to_string());
        return process::run(&mut command);
    }
    let cargo = ["test", "--release", "--package", "ottla-log", "--test", "it"];
    let mut command = process::cargo(&workspace.root, &cargo);
    command.args(["--", "--nocapture", "power_cuts::"]);
    command.env("OTTLA_POWER_CUTS", arguments.cuts.to_string());
    command.env("OTTLA_SEED", arguments.seed.to_string());
    process::run(&mut command)
}
