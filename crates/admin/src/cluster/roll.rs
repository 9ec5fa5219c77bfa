//! A rolling restart that runs an operator-supplied command for each node in turn, the quorum leader last.
//!
//! A node counts as restarted once a connection opened beforehand has closed and a new connection succeeds. The command
//! may therefore return immediately, and a command that does nothing is detected.

mod progress;

use std::path::Path;
use std::time::Duration;

use ottla_client::{Admin, ClientError, Connection, Election};
use ottla_protocol::ApiVersionsRequest;
use serde::Serialize;

use self::progress::Progress;
use super::comma_separated;
use super::nodes::{ClusterNode, admin_for_brokers, list_nodes};
use super::restart::{Waiter, build_command, run_command};
use super::safety;
use crate::{Exit, Failure, Reporter};

/// A node in a rolling restart.
#[derive(Serialize)]
pub struct RestartRow {
    /// The node id.
    pub node: u32,
    /// The node's roles in `process.roles` format.
    pub roles: &'static str,
    /// Its address, if the cluster reports one.
    pub address: Option<String>,
    /// `restarted` or `waiting`.
    pub state: &'static str,
}

/// A rolling restart, which resumes from its state file.
pub struct RollingRestart<'a> {
    /// The caller's client.
    admin: &'a Admin,
    /// Bootstraps from all brokers, because the roll also takes down the bootstrap broker that the user specified.
    all_brokers: Admin,
    state_file: &'a Path,
    progress: Progress,
    /// In restart order.
    nodes: Vec<ClusterNode>,
    downtime: Option<String>,
    reporter: &'a dyn Reporter,
    waiter: Waiter<'a>,
}

impl<'a> RollingRestart<'a> {
    /// Reads the state file and orders the nodes; changes nothing. `timeout_secs` limits each wait for a node to stop,
    /// start or catch up.
    pub async fn prepare(
        admin: &'a Admin,
        state_file: &'a Path,
        timeout_secs: u64,
        reporter: &'a dyn Reporter,
    ) -> Result<Self, Failure> {
        let progress = Progress::read(state_file, admin.describe_cluster().await?.id)?;
        if !progress.done.is_empty() {
            reporter.warn(&format!(
                "resuming the roll in {}, which skips the restarted nodes: {}; delete that file to restart all, as for a rollback",
                state_file.display(),
                comma_separated(&progress.done)
            ));
        }

        let nodes = nodes_in_restart_order(admin, &progress).await?;
        let all_brokers = admin_for_brokers(admin, &nodes);
        let downtime = safety::expected_downtime(admin, &nodes).await?;

        let waiter = Waiter { timeout_secs, reporter };
        Ok(Self { admin, all_brokers, state_file, progress, nodes, downtime, reporter, waiter })
    }

    /// What becomes unavailable during a restart even when all replicas are in sync.
    pub fn expected_downtime(&self) -> Option<&str> {
        self.downtime.as_deref()
    }

    /// The nodes in restart order.
    pub fn rows(&self) -> Vec<RestartRow> {
        let to_row = |node: &ClusterNode| RestartRow {
            node: node.id.0,
            roles: node.roles(),
            address: node.address.as_ref().map(ToString::to_string),
            state: if self.progress.is_restarted(node.id) { "restarted" } else { "waiting" },
        };
        self.nodes.iter().map(to_row).collect()
    }

    /// Fails if a broker is fenced, or a replica or controller is lagging.
    pub async fn check_in_sync(&self) -> Result<(), Failure> {
        // Three seconds is long enough for every voter to fetch from the leader.
        let waiter = Waiter { timeout_secs: 3, reporter: self.reporter };

        let result = wait_in_sync(self.admin, waiter).await;
        result.map_err(|failure| failure.with_hint("It is not safe to restart a node now."))
    }

    /// Runs the shell command for each remaining node, elects the preferred leaders, and deletes the state file.
    pub async fn execute(&mut self, command: &str, allow_downtime: bool) -> Result<(), Failure> {
        if let Some(text) = &self.downtime
            && !allow_downtime
        {
            return Err(Failure::new(Exit::Conflict, text)
                .with_hint("Add replicas, or pass --allow-downtime to proceed anyway."));
        }

        self.progress.write(self.state_file)?;
        wait_in_sync(&self.all_brokers, self.waiter).await?;

        while let Some(node) = self.nodes.iter().find(|node| !self.progress.is_restarted(node.id)) {
            self.announce(node);
            self.restart(node, command).await?;
            self.progress.done.push(node.id.0);
            self.progress.write(self.state_file)?;

            self.wait_after_restart(node).await?;
            self.nodes = nodes_in_restart_order(&self.all_brokers, &self.progress).await?;
        }

        // Restore the preferred leaders, since the broker that was restarted last leads no partitions.
        if let Err(error) = self.all_brokers.elect_leaders(Election::Preferred, None).await {
            self.reporter.warn(&format!(
                "preferred leader election failed; run `ottla partition elect` to retry: {error}"
            ));
        }

        Ok(std::fs::remove_file(self.state_file)?)
    }

    fn announce(&self, node: &ClusterNode) {
        let number = self.progress.done.len() + 1;
        let total = self.nodes.len();
        let id = node.id;
        let roles = node.roles();
        self.reporter.info(&format!("[{number}/{total}] restarting node {id} ({roles})"));
    }

    async fn restart(&self, node: &ClusterNode, command: &str) -> Result<(), Failure> {
        let id = node.id;
        let old_connection = node.connect(&self.all_brokers).await;
        if let Err(reason) = &old_connection {
            self.reporter.warn(&format!(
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
                node.connect(&self.all_brokers)
                    .await
                    .map(drop)
                    .map_err(|reason| format!("node {id} has not come back up: {reason}"))
            })
            .await
    }

    async fn wait_after_restart(&self, node: &ClusterNode) -> Result<(), Failure> {
        if node.is_broker {
            // Ask the restarted broker, because other brokers may still list it as in sync from before the restart.
            let restarted = admin_for_brokers(self.admin, std::slice::from_ref(node));
            wait_in_sync(&restarted, self.waiter).await?;
        }
        wait_in_sync(&self.all_brokers, self.waiter).await
    }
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

async fn wait_in_sync(admin: &Admin, waiter: Waiter<'_>) -> Result<(), Failure> {
    let mut since = None;
    waiter.poll_until_ok(async || safety::check_safe_to_restart(admin, &mut since).await).await
}

/// Whether the node still responds on this connection. The request also keeps the connection from idling out.
async fn is_open(connection: &Connection) -> bool {
    connection.send_capped(&ApiVersionsRequest::default(), 0, Duration::from_secs(30)).await.is_ok()
}
