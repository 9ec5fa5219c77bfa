//! `ottla quorum`: the voters and observers of the metadata quorum, and their replication progress.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use ottla_admin::quorum::{QuorumReport, describe_quorum};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::ControllerFile;
use ottla_client::{Admin, ClientError, HostPort, QuorumReplica};
use ottla_types::{ErrorCode, NodeId, Timestamp, Uuid};
use serde::Serialize;

use crate::args::{ConnectionArgs, StorageInfoArgs};
use crate::connect::create_admin;
use crate::output::{Render, Text, format_list, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla quorum`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuorumCommand {
    /// Show the leader, voters and observers
    Describe,
    /// Add a running controller to a dynamic quorum as a voter, once it has caught up
    Add(AddArgs),
    /// Remove a voter from a dynamic quorum; the controller continues as an observer
    Remove(RemoveArgs),
    /// Make a stopped controller the only voter of a quorum that has lost its majority; metadata may be lost
    Recover(QuorumRecoverArgs),
    /// Set a stopped controller's metadata aside, so that it can join a quorum that was recovered without it
    Rejoin(QuorumRepairArgs),
}

/// Arguments of `ottla quorum rejoin`, which `ottla quorum recover` shares.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct QuorumRepairArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flattened")]
    pub config: StorageInfoArgs,

    /// Show what would be done, without changing the metadata
    #[arg(long)]
    pub dry_run: bool,

    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

/// Arguments of `ottla quorum recover`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct QuorumRecoverArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flattened")]
    pub repair: QuorumRepairArgs,

    /// Copy of another controller's or broker's metadata log directory (repeatable); the newest metadata is used
    #[arg(long, value_name = "DIR")]
    pub from: Vec<PathBuf>,

    /// Use only the copies in --from, for example because this controller ran from a wiped or restored disk
    #[arg(long, requires = "from")]
    pub ignore_local: bool,

    /// Elect leaders from the recorded ISRs instead of comparing the replicas' logs; an outdated ISR loses records
    #[arg(long)]
    pub keep_isr: bool,
}

/// Arguments of `ottla quorum add`.
#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// The new voter's server.properties on this machine, used to find its node ID, directory ID and listeners
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Show the voter that would be added, without changing the quorum
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `ottla quorum remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Node ID of the controller
    #[arg(value_name = "ID", value_parser = clap::value_parser!(u32).range(0..=0x7fff_ffff))]
    id: u32,

    /// Directory ID of the voter to remove; by default, it is looked up in the quorum by node ID
    #[arg(long, value_name = "ID")]
    directory: Option<Uuid>,

    /// Show the voter that would be removed, without changing the quorum
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct VoterChange {
    id: u32,
    directory: String,
    endpoints: Vec<String>,
    outcome: &'static str,
    /// The wording of the outcome in text output. Separate from `outcome`, whose values scripts rely on.
    #[serde(skip)]
    summary: &'static str,
}

impl Render for VoterChange {
    fn text(&self, text: &mut Text) {
        let Self { id, directory, endpoints, summary, .. } = self;
        text.line(format!("controller {id} (directory {directory}) {summary}"));
        for endpoint in endpoints {
            text.line(format!("  {endpoint}"));
        }
    }
}

impl Render for QuorumReport {
    fn text(&self, text: &mut Text) {
        text.field("leader", format_or_dash(self.leader));
        text.field("epoch", format_or_dash(self.leader_epoch));
        text.field("high watermark", format_or_dash(self.high_watermark));

        text.blank_line();
        let mut table = Table::new(&["node", "role", "log end", "lag", "directory"]);
        for replica in &self.replicas {
            table.row([
                replica.id.to_string(),
                replica.role.to_owned(),
                format_or_dash(replica.log_end_offset),
                format_or_dash(replica.lag),
                replica.directory.clone(),
            ]);
        }
        text.table(&table);

        if !self.endpoints.is_empty() {
            text.blank_line();
            let mut table = Table::new(&["node", "listener", "address"]);
            for endpoint in &self.endpoints {
                let id = endpoint.id.to_string();
                table.row([id, endpoint.listener.clone(), endpoint.address.clone()]);
            }
            text.table(&table);
        }
    }
}

pub(crate) async fn run(
    command: QuorumCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    match command {
        QuorumCommand::Describe => {
            let report = describe_quorum(&create_admin(connection)?).await?;
            terminal.print(&report)?;
            Ok(Exit::Ok)
        }
        QuorumCommand::Add(args) => add(&args, connection, terminal).await,
        QuorumCommand::Remove(args) => remove(&args, connection, terminal).await,
        QuorumCommand::Recover(_) | QuorumCommand::Rejoin(_) => {
            Err(Failure::usage("this command is only available in the `ottla` binary"))
        }
    }
}

async fn add(
    args: &AddArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let file = ControllerFile::read(&args.file).map_err(|reason| {
        Failure::new(Exit::Usage, format!("{}: {reason}", args.file.display()))
            .with_hint("Specify the server.properties of the controller to add.")
    })?;

    if !args.dry_run {
        let added =
            create_admin(connection)?.add_voter(file.id, file.directory, &file.endpoints).await;
        added.map_err(|error| with_add_voter_hint(error, &file))?;
    }

    let endpoint = |(name, address): &(String, HostPort)| format!("{name}://{address}");
    terminal.print(&VoterChange {
        id: file.id.0,
        directory: file.directory.to_string(),
        endpoints: file.endpoints.iter().map(endpoint).collect(),
        outcome: if args.dry_run { "would get a vote" } else { "votes now" },
        summary: if args.dry_run {
            "would be added to the voters"
        } else {
            "was added to the voters"
        },
    })?;
    Ok(Exit::Ok)
}

fn with_add_voter_hint(error: ClientError, file: &ControllerFile) -> Failure {
    match error.code() {
        Some(ErrorCode::UnsupportedVersion) => with_static_quorum_hint(error),
        Some(ErrorCode::DuplicateVoter) => Failure::from(error).with_hint(format!(
            "If the controller was reformatted, first remove its old voter: `ottla quorum remove {}`.",
            file.id
        )),
        None | Some(ErrorCode::RequestTimedOut) if matches!(error, ClientError::TimedOut { .. } | ClientError::Refused(_)) => {
            let addresses = Vec::from_iter(file.endpoints.iter().map(|(_, address)| address.to_string()));

            Failure::from(error).with_hint(format!(
                "Check that the new controller is running, and that the leader can reach it at {}, its address in \
                 advertised.listeners. `ottla quorum describe` shows whether the quorum has a leader.",
                addresses.join(", ")
            ))
        }
        _ => error.into(),
    }
}

async fn remove(
    args: &RemoveArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    let quorum = admin.describe_quorum().await?;
    let voter = quorum.voters.iter().find(|voter| voter.id.0 == args.id);
    let directory = args.directory.or_else(|| voter.map(|voter| voter.directory));
    let Some(directory) = directory else {
        let text = format!("controller {} is not a voter", args.id);
        return Err(Failure::new(Exit::NotFound, text)
            .with_hint("Run `ottla quorum describe` to list the voters."));
    };
    if voter.is_some() {
        confirm_majority_without(&admin, &quorum.voters, NodeId(args.id)).await?;
    }

    if !args.dry_run {
        // In a static quorum, voters have no directory ID, so the request is rejected with INVALID_REQUEST.
        let is_static = quorum.voters.iter().all(|voter| voter.directory == Uuid::ZERO);
        let removed = admin.remove_voter(NodeId(args.id), directory).await;
        removed.map_err(|error| match error.code() {
            Some(ErrorCode::UnsupportedVersion) => with_static_quorum_hint(error),
            Some(ErrorCode::InvalidRequest) if is_static => with_static_quorum_hint(error),
            _ => error.into(),
        })?;
    }

    terminal.print(&VoterChange {
        id: args.id,
        directory: directory.to_string(),
        endpoints: Vec::new(),
        outcome: if args.dry_run { "would lose its vote" } else { "has no vote any more" },
        summary: if args.dry_run {
            "would be removed from the voters"
        } else {
            "was removed from the voters"
        },
    })?;
    Ok(Exit::Ok)
}

/// Waits until most of the other voters have responded to the leader since `before`. Kafka's controllers do not check that.
async fn confirm_majority_without(
    admin: &Admin,
    before: &[QuorumReplica],
    removed: NodeId,
) -> Result<(), Failure> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_secs(5);
    const ROUNDING_MS: i64 = 10;

    // The leader reports the current time for itself.
    let now = before.iter().filter_map(|it| it.last_fetch).max().unwrap_or_default();
    let since = Timestamp(now.0.saturating_add(ROUNDING_MS));
    let started = Instant::now();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let voters = admin.describe_quorum().await?.voters;
        let checked = check_majority_without(&voters, removed, since);
        if checked.is_ok() || started.elapsed() >= TIMEOUT {
            return checked;
        }
    }
}

fn check_majority_without(
    voters: &[QuorumReplica],
    removed: NodeId,
    since: Timestamp,
) -> Result<(), Failure> {
    let is_down = |voter: &&QuorumReplica| voter.last_fetch < Some(since);
    let remaining = voters.iter().filter(|it| it.id != removed);
    let down = Vec::from_iter(remaining.clone().filter(is_down).map(|it| it.id));
    if down.is_empty() || 2 * down.len() < remaining.count() {
        return Ok(());
    }

    let text = format!(
        "without controller {removed}, the quorum would have no majority; voters that are down: {}",
        format_list(&down)
    );
    Err(Failure::new(Exit::Failed, text).with_hint("Start or remove those voters first."))
}

fn with_static_quorum_hint(error: ClientError) -> Failure {
    Failure::from(error).with_hint(
        "The voters of a static quorum cannot be changed online. Upgrade to a dynamic quorum, which is \
         irreversible, with `ottla cluster features --upgrade kraft.version=1`.",
    )
}
