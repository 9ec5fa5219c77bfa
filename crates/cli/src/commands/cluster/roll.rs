//! `ottla cluster roll`: a rolling restart that runs an operator-supplied command for each node in turn, the quorum
//! leader last.
//!
//! A node counts as restarted once a connection opened beforehand has closed and a new connection succeeds. The command
//! may therefore return immediately, and a command that does nothing is detected.

mod progress;
mod safety;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use ottla_client::{Admin, Client, ClientError, Connection, Election};
use ottla_protocol::ApiVersionsRequest;
use serde::Serialize;

use self::progress::Progress;
use super::nodes::{Member, members};
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, maybe};
use crate::terminal::Terminal;

/// Arguments of `ottla cluster roll`.
#[derive(Debug, Args)]
pub(crate) struct RollArgs {
    /// Shell command that restarts one node; runs with $OTTLA_NODE_ID, $OTTLA_NODE_HOST and $OTTLA_NODE_ROLES set
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,
    /// File that records the restarted nodes so that an interrupted roll can resume; deleted on completion
    #[arg(long, value_name = "FILE", default_value = "ottla-roll.json")]
    state: PathBuf,
    /// Maximum time to wait for a node to stop, start or catch up, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 1800)]
    wait: u64,
    /// Proceed even if partitions or the quorum have too few replicas to stay available during a restart
    #[arg(long)]
    allow_downtime: bool,
}

#[derive(Serialize)]
struct Step {
    node: u32,
    roles: &'static str,
    address: Option<String>,
    state: &'static str,
}

impl TableRow for Step {
    const HEADER: &'static [&'static str] = &["node", "roles", "address", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.node.to_string(),
            self.roles.to_owned(),
            maybe(self.address.as_ref()),
            self.state.to_owned(),
        ]
    }
}

struct Roll {
    /// Timeout for each wait, in seconds.
    limit: u64,
    admin: Admin,
    terminal: Terminal,
}

pub(super) async fn run(
    args: &RollArgs,
    admin: &Admin,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut progress = Progress::read(&args.state, admin.describe_cluster().await?.id)?;
    let mut all = in_order(admin, &progress).await?;
    // Bootstrap from all brokers, because the one that the user specified is restarted too.
    let roll = Roll { limit: args.wait, admin: asking(admin, &all), terminal };
    let downtime = safety::downtime(admin, &all).await?;
    let Some(command) = &args.command else {
        downtime.iter().for_each(|text| terminal.warn(text));
        terminal.print(&steps(&all, &progress))?;
        // Long enough for every voter to fetch from the leader.
        let waited = Roll { limit: 3, ..roll }.wait_in_sync(admin).await;
        waited.map_err(|failure| failure.with_hint("It is not safe to restart a node now."))?;
        terminal.say("All nodes are in sync. Pass --command to restart them in this order.");
        return Ok(Exit::Ok);
    };
    if let Some(text) = downtime.filter(|_| !args.allow_downtime) {
        return Err(Failure::new(Exit::Conflict, text)
            .with_hint("Add replicas, or pass --allow-downtime to proceed anyway."));
    }
    progress.write(&args.state)?;
    roll.wait_in_sync(&roll.admin).await?;
    while let Some(node) = all.iter().find(|node| !progress.has(node.id)) {
        terminal.say(format!(
            "[{}/{}] restarting node {} ({})",
            progress.done.len() + 1,
            all.len(),
            node.id,
            node.roles()
        ));
        roll.restart(node, command).await?;
        progress.done.push(node.id.0);
        progress.write(&args.state)?;
        if node.is_broker {
            // Other brokers may not have seen the restart yet, and may still report the node as in sync.
            roll.wait_in_sync(&asking(admin, std::slice::from_ref(node))).await?;
        }
        roll.wait_in_sync(&roll.admin).await?;
        all = in_order(&roll.admin, &progress).await?;
    }
    // The broker that was restarted last leads no partitions now.
    if let Err(error) = roll.admin.elect_leaders(Election::Preferred, None).await {
        terminal.warn(format!(
            "preferred leader election failed; run `ottla partition elect` to retry: {error}"
        ));
    }
    std::fs::remove_file(&args.state)?;
    terminal.print(&steps(&all, &progress)).map(|()| Exit::Ok)
}

/// The nodes in restart order: those already restarted, then brokers, then controllers, and the quorum leader last, so
/// that only one election is needed.
async fn in_order(admin: &Admin, progress: &Progress) -> Result<Vec<Member>, ClientError> {
    let mut all = members(admin).await?;
    let turn =
        |node: &Member| progress.done.iter().position(|id| *id == node.id.0).unwrap_or(usize::MAX);
    all.sort_by_key(|node| (turn(node), node.leads, node.is_voter, node.id));
    Ok(all)
}

fn steps(all: &[Member], progress: &Progress) -> Vec<Step> {
    let step = |node: &Member| Step {
        node: node.id.0,
        roles: node.roles(),
        address: node.address.as_ref().map(ToString::to_string),
        state: if progress.has(node.id) { "restarted" } else { "waiting" },
    };
    all.iter().map(step).collect()
}

/// An admin client with the same credentials that bootstraps from the brokers among `nodes`.
fn asking(admin: &Admin, nodes: &[Member]) -> Admin {
    let mut options = admin.client().options().clone();
    options.bootstrap = nodes
        .iter()
        .filter(|node| node.is_broker)
        .filter_map(|node| node.address.clone())
        .collect();
    Admin::new(Client::new(options))
}

impl Roll {
    async fn restart(&self, node: &Member, command: &str) -> Result<(), Failure> {
        let id = node.id;
        let before = node.connect(&self.admin).await;
        if let Err(why) = &before {
            self.terminal.warn(format!(
                "cannot monitor node {id}, so the command must not exit until the node has restarted: {why}"
            ));
        }
        execute(node, command).await?;
        let Ok(before) = before else { return Ok(()) };
        let runs = || Err(format!("node {id} has not stopped"));
        self.wait(async || if is_open(&before).await { runs() } else { Ok(()) }).await?;
        self.wait(async || {
            node.connect(&self.admin)
                .await
                .map(drop)
                .map_err(|why| format!("node {id} has not come back up: {why}"))
        })
        .await
    }

    async fn wait_in_sync(&self, admin: &Admin) -> Result<(), Failure> {
        let mut since = None;
        self.wait(async || safety::check(admin, &mut since).await).await
    }

    /// Polls `check` until it passes or the timeout expires, printing the reason for the wait every five seconds.
    async fn wait(
        &self,
        mut check: impl AsyncFnMut() -> Result<(), String>,
    ) -> Result<(), Failure> {
        let (begun, mut told) = (Instant::now(), Instant::now());
        while let Err(why) = check().await {
            if self.limit <= begun.elapsed().as_secs() {
                return Err(Failure::new(
                    Exit::Unhealthy,
                    format!("timed out after {} s: {why}", self.limit),
                )
                .with_hint(RESUME));
            }
            if Duration::from_secs(5) <= told.elapsed() {
                self.terminal
                    .say(format!("      waiting for {} s: {why}", begun.elapsed().as_secs()));
                told = Instant::now();
            }
            // Each check fetches the metadata of all partitions, so back off during long waits.
            tokio::time::sleep(
                (begun.elapsed() / 10).clamp(Duration::from_millis(100), Duration::from_secs(3)),
            )
            .await;
        }
        Ok(())
    }
}

const RESUME: &str =
    "No further nodes were restarted. Fix the problem, then run the same command to resume.";

/// Checks the connection with a request, which also keeps the node from closing it as idle.
async fn is_open(connection: &Connection) -> bool {
    connection.send_capped(&ApiVersionsRequest::default(), 0, Duration::from_secs(30)).await.is_ok()
}

/// Runs the restart command. Node details come from the cluster, so they are passed as environment variables and never
/// interpolated into the command.
async fn execute(node: &Member, command: &str) -> Result<(), Failure> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdout(std::io::stderr());
    shell.env("OTTLA_NODE_ID", node.id.to_string()).env("OTTLA_NODE_ROLES", node.roles());
    shell.env("OTTLA_NODE_HOST", node.address.as_ref().map_or("", |address| address.host.as_str()));
    let status = tokio::task::spawn_blocking(move || shell.status())
        .await
        .map_err(std::io::Error::other)??;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Failed,
        format!("the restart command for node {} failed with {status}", node.id),
    )
    .with_hint(RESUME))
}
