//! `ottla cluster roll`: a rolling restart that runs an operator-supplied command for each node in turn, the quorum
//! leader last.
//!
//! A node counts as restarted once a connection opened beforehand has closed and a new connection succeeds. The command
//! may therefore return immediately, and a command that does nothing is detected.

mod progress;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_client::{Admin, ClientError, Connection, Election};
use ottla_protocol::ApiVersionsRequest;
use serde::Serialize;

use self::progress::Progress;
use super::nodes::{ClusterNode, admin_for_brokers, list_nodes};
use super::restart::{Waiter, build_command, run_command};
use super::safety;
use crate::exit::{Exit, Failure};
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

#[derive(Serialize)]
struct RestartRow {
    node: u32,
    roles: &'static str,
    address: Option<String>,
    state: &'static str,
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

struct RollingRestart {
    admin: Admin,
    waiter: Waiter,
}

pub(super) async fn run(
    args: &RollArgs,
    admin: &Admin,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut progress = Progress::read(&args.state, admin.describe_cluster().await?.id)?;
    if !progress.done.is_empty() {
        terminal.warn(format!(
            "resuming the roll in {}, which skips the restarted nodes: {}; delete that file to restart all, as for a rollback",
            args.state.display(),
            crate::output::format_list(&progress.done)
        ));
    }

    let mut nodes = nodes_in_restart_order(admin, &progress).await?;
    // Bootstrap from all brokers, because the roll also takes down the bootstrap broker that the user specified.
    let roll = RollingRestart {
        admin: admin_for_brokers(admin, &nodes),
        waiter: Waiter { timeout_secs: args.wait, terminal },
    };

    let downtime = safety::expected_downtime(admin, &nodes).await?;
    let Some(command) = &args.command else {
        downtime.iter().for_each(|text| terminal.warn(text));
        terminal.print(&restart_rows(&nodes, &progress))?;

        // Three seconds is long enough for every voter to fetch from the leader.
        let waiter = Waiter { timeout_secs: 3, terminal };
        let result = RollingRestart { waiter, ..roll }.wait_in_sync(admin).await;
        result.map_err(|failure| failure.with_hint("It is not safe to restart a node now."))?;
        terminal.info("All nodes are in sync. Pass --command to restart them in this order.");
        return Ok(Exit::Ok);
    };

    if let Some(text) = downtime
        && !args.allow_downtime
    {
        return Err(Failure::new(Exit::Conflict, text)
            .with_hint("Add replicas, or pass --allow-downtime to proceed anyway."));
    }

    progress.write(&args.state)?;
    roll.wait_in_sync(&roll.admin).await?;

    while let Some(node) = nodes.iter().find(|node| !progress.is_restarted(node.id)) {
        terminal.info(format!(
            "[{}/{}] restarting node {} ({})",
            progress.done.len() + 1,
            nodes.len(),
            node.id,
            node.roles()
        ));
        roll.restart(node, command).await?;
        progress.done.push(node.id.0);
        progress.write(&args.state)?;

        if node.is_broker {
            // Ask the restarted broker, because other brokers may still list it as in sync from before the restart.
            roll.wait_in_sync(&admin_for_brokers(admin, std::slice::from_ref(node))).await?;
        }
        roll.wait_in_sync(&roll.admin).await?;
        nodes = nodes_in_restart_order(&roll.admin, &progress).await?;
    }

    // Restore the preferred leaders, since the broker that was restarted last leads no partitions.
    if let Err(error) = roll.admin.elect_leaders(Election::Preferred, None).await {
        terminal.warn(format!(
            "preferred leader election failed; run `ottla partition elect` to retry: {error}"
        ));
    }

    std::fs::remove_file(&args.state)?;
    terminal.print(&restart_rows(&nodes, &progress)).map(|()| Exit::Ok)
}

/// The nodes in restart order: those already restarted, then brokers, then controllers, and the quorum leader last, so
/// that only one election is needed.
async fn nodes_in_restart_order(
    admin: &Admin,
    progress: &Progress,
) -> Result<Vec<ClusterNode>, ClientError> {
    let mut nodes = list_nodes(admin).await?;
    let restart_position = |node: &ClusterNode| {
        progress.done.iter().position(|id| *id == node.id.0).unwrap_or(usize::MAX)
    };
    nodes.sort_by_key(|node| {
        (restart_position(node), node.is_quorum_leader, node.is_voter, node.id)
    });
    Ok(nodes)
}

fn restart_rows(nodes: &[ClusterNode], progress: &Progress) -> Vec<RestartRow> {
    let to_row = |node: &ClusterNode| RestartRow {
        node: node.id.0,
        roles: node.roles(),
        address: node.address.as_ref().map(ToString::to_string),
        state: if progress.is_restarted(node.id) { "restarted" } else { "waiting" },
    };
    nodes.iter().map(to_row).collect()
}

impl RollingRestart {
    async fn restart(&self, node: &ClusterNode, command: &str) -> Result<(), Failure> {
        let id = node.id;
        let old_connection = node.connect(&self.admin).await;
        if let Err(reason) = &old_connection {
            self.waiter.terminal.warn(format!(
                "cannot monitor node {id} ({reason}); the --command script must itself wait for the node to restart"
            ));
        }

        run_command(node, build_command(node, command)).await?;
        let Ok(old_connection) = old_connection else { return Ok(()) };

        let still_running = || Err(format!("node {id} has not stopped"));
        self.waiter
            .poll_until_ok(
                async || if is_open(&old_connection).await { still_running() } else { Ok(()) },
            )
            .await?;

        self.waiter
            .poll_until_ok(async || {
                node.connect(&self.admin)
                    .await
                    .map(drop)
                    .map_err(|reason| format!("node {id} has not come back up: {reason}"))
            })
            .await
    }

    async fn wait_in_sync(&self, admin: &Admin) -> Result<(), Failure> {
        let mut since = None;
        self.waiter
            .poll_until_ok(async || safety::check_safe_to_restart(admin, &mut since).await)
            .await
    }
}

/// Whether the node still responds on this connection. The request also keeps the connection from idling out.
async fn is_open(connection: &Connection) -> bool {
    connection.send_capped(&ApiVersionsRequest::default(), 0, Duration::from_secs(30)).await.is_ok()
}
