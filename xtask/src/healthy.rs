//! `cargo xtask healthy`: runs many short-lived clients against a fault-free cluster, for a configurable time.

use anyhow::Result;

use crate::{build, process};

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
    let test = "clients::client_churn_causes_no_anomalies";
    let mut command = build::integration_test_command("ottla-server", "faults");
    command.args(["--exact", test, "--nocapture"]);
    command.env("OTTLA_HEALTHY_SECONDS", (arguments.minutes * 60).to_string());
    command.env("OTTLA_CLIENTS", arguments.clients.to_string());
    process::run(&mut command)
}
