//! `ottla cluster roll`: a rolling restart, or its order if there is no command to run.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::cluster::{RestartRow, RollingRestart};
use ottla_admin::{Exit, Failure};
use ottla_client::Admin;

use crate::output::{TableRow, format_or_dash};
use crate::terminal::Terminal;
use crate::units::parse_seconds;

/// Arguments of `ottla cluster roll`.
#[derive(Debug, Args)]
pub(crate) struct RollArgs {
    /// Shell command that restarts one node; runs with $OTTLA_NODE_ID, $OTTLA_NODE_HOST and $OTTLA_NODE_ROLES set
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,
    /// File that records the restarted nodes so that an interrupted roll can resume; deleted on completion
    #[arg(long, value_name = "FILE", default_value = "ottla-roll.json")]
    state: PathBuf,
    /// Maximum time to wait for a node to stop, start or catch up, in seconds or as in 45m
    #[arg(long, value_name = "DURATION", default_value_t = 1800, value_parser = parse_seconds)]
    wait: u64,
    /// Proceed even if partitions or the quorum have too few replicas to stay available during a restart
    #[arg(long)]
    allow_downtime: bool,
}

pub(super) async fn run(
    args: &RollArgs,
    admin: &Admin,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut roll = RollingRestart::prepare(admin, &args.state, args.wait, &terminal).await?;

    match &args.command {
        Some(command) => {
            roll.execute(command, args.allow_downtime).await?;
            terminal.print(&roll.rows())?;
        }
        None => show_order(&roll, terminal).await?,
    }
    Ok(Exit::Ok)
}

async fn show_order(roll: &RollingRestart<'_>, terminal: Terminal) -> Result<(), Failure> {
    if let Some(downtime) = roll.expected_downtime() {
        terminal.warn(downtime);
    }
    terminal.print(&roll.rows())?;

    roll.check_in_sync().await?;
    terminal.info("All nodes are in sync. Pass --command to restart them in this order.");
    Ok(())
}

impl TableRow for RestartRow {
    const HEADER: &'static [&'static str] = &["node", "roles", "address", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.node.to_string(),
            self.roles.to_owned(),
            format_or_dash(self.address.as_ref()),
            self.state.to_owned(),
        ]
    }
}
