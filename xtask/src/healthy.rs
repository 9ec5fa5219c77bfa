//! `cargo xtask healthy`: runs many short-lived clients against a fault-free cluster, for a configurable time.

use anyhow::Result;

use crate::process;
use crate::workspace;

/// Options of `cargo xtask healthy`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Duration of the run, in minutes.
    #[arg(long, default_value_t = 60)]
    minutes: u32,
    /// Number of clients; half are producers and half are consumers.
    #[arg(long, default_value_t = 64)]
    clients: u32,
}

/// Runs the test, which ends by printing what the clients observed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let test = "clients::client_churn_causes_no_anomalies";
    let cargo = ["test", "--workspace", "--test", "faults"];
    let mut command = process::cargo(&workspace.root, &cargo);
    command.args(["--", "--exact", test, "--nocapture"]);
    command.env("OTTLA_HEALTHY_SECONDS", (arguments.minutes * 60).to_string());
    command.env("OTTLA_CLIENTS", arguments.clients.to_string());
    process::run(&mut command)
}
