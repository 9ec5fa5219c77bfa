//! `ottla quorum recover` and `ottla quorum rejoin`, which repair a quorum on the directories of a stopped node.

use ottla_broker::storage::{
    ControllerReport, RecoveryError, RecoveryPlan, RecoverySource, StoppedNode, StorageError,
    find_running_controllers,
};
use ottla_cli::{
    Exit, Failure, QuorumRecoverArgs, QuorumRepairArgs, Render, Table, Terminal, Text,
    format_with_causes, read_settings, write_stderr,
};
use ottla_config::{BrokerConfig, Loaded};
use ottla_log::DirectoryError;
use ottla_metadata::RecoveryElection;
use serde::Serialize;

use crate::startup_error::storage_failure;
use crate::storage::wall_time;

pub(crate) async fn recover(args: &QuorumRecoverArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let QuorumRepairArgs { config, dry_run, yes, .. } = &args.repair;
    let loaded = read_settings(Some(&config.config), &config.overrides, false)?;
    let node = StoppedNode::lock(&loaded.config, *dry_run).map_err(to_failure)?;
    let plan = node.plan_recovery(&args.from, args.ignore_local);

    // A running controller is reported first, because it may make an unusable copy irrelevant.
    let running = probe(&loaded, &node, plan.as_ref().ok(), terminal).await?;
    reject_running_controller(&running, *dry_run, terminal)?;

    let plan = plan.map_err(to_failure)?;
    let election =
        if args.keep_isr { RecoveryElection::RecordedIsr } else { RecoveryElection::LongestLog };
    if !dry_run && plan.applied_election().is_some_and(|applied| applied != election) {
        let applied = if args.keep_isr { "without" } else { "with" };
        let text = format!("this node was already recovered {applied} --keep-isr");
        return Err(Failure::new(Exit::Conflict, text).with_hint(
            "To change that, add --ignore-local, and pass the original copy with --from. This node's previous \
             metadata is in __cluster_metadata-0.backupN-stray.",
        ));
    }

    let mut report = RecoveryReport::new(&loaded.config, &plan, args.keep_isr);
    if plan.is_done {
        report.outcome = Outcome::Unchanged;
    } else if !dry_run {
        require_dynamic_controller(&loaded.config)?;
        if !yes {
            let mut text = Text::default();
            report.describe_plan(&mut text);
            write_stderr(&text.into_string());
        }
        terminal.confirm(*yes, &format!("Make node {} the only voter?", report.node))?;

        let backup = node.recover(&plan, election, wall_time()).map_err(to_failure)?;
        report.outcome = Outcome::Changed;
        report.backup = Some(backup.display().to_string());
        report.is_plan_shown = !yes;
    }

    terminal.print(&report)?;
    Ok(Exit::Ok)
}

/// Fails if a controller is running. A dry run only warns.
fn reject_running_controller(
    running: &[ControllerReport],
    dry_run: bool,
    terminal: Terminal,
) -> Result<(), Failure> {
    // Prefer a controller that knows a leader.
    let Some(report) = running.iter().max_by_key(|report| report.leader) else { return Ok(()) };

    let (state, hint) = match report.leader {
        Some(_) => (
            "has a leader",
            "A quorum with a leader needs no recovery; see \"Recover one node\" in docs/operate/quorum.md.",
        ),
        None => (
            "may have newer metadata",
            "Stop all nodes, then compare their metadata with --dry-run.",
        ),
    };
    let text = format!("the controller at {} is running and {state}", report.address);
    if !dry_run {
        return Err(Failure::new(Exit::Conflict, text).with_hint(hint));
    }
    terminal.warn(text);
    Ok(())
}

pub(crate) async fn rejoin(args: &QuorumRepairArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let loaded = read_settings(Some(&args.config.config), &args.config.overrides, false)?;
    if loaded.config.roles.controller {
        require_dynamic_controller(&loaded.config)?;
    }

    let node = StoppedNode::lock(&loaded.config, args.dry_run).map_err(to_failure)?;
    let running = probe(&loaded, &node, None, terminal).await?;
    let mut report = RejoinReport {
        node: loaded.config.node_id.0,
        outcome: Outcome::DryRun,
        backup: None,
        is_controller: loaded.config.roles.controller,
    };

    let needs_rejoin = node.needs_rejoin(&running).map_err(|error| match error {
        RecoveryError::Metadata(_) | RecoveryError::Quorum(_) => to_failure(error).with_hint(
            "If this node's metadata is corrupt, follow \"Recover one node\" in docs/operate/quorum.md instead.",
        ),
        _ => to_failure(error),
    })?;
    if !needs_rejoin {
        report.outcome = Outcome::Unchanged;
    } else if !args.dry_run {
        terminal.confirm(args.yes, "Move this node's metadata to a backup directory, so that it can join the recovered quorum?")?;
        let backup = node.rejoin().map_err(to_failure)?;
        report.outcome = Outcome::Changed;
        report.backup = Some(backup.display().to_string());
    }

    terminal.print(&report)?;
    Ok(Exit::Ok)
}

/// Returns the reports of the running controllers, and warns of those that may be running too.
async fn probe(
    loaded: &Loaded,
    node: &StoppedNode<'_>,
    plan: Option<&RecoveryPlan>,
    terminal: Terminal,
) -> Result<Vec<ControllerReport>, Failure> {
    let (reports, failures) =
        find_running_controllers(loaded, node.cluster_id(), plan).await.map_err(to_failure)?;
    for failure in failures {
        terminal.warn(format!("cannot check whether a controller is running at {failure}"));
    }
    Ok(reports)
}

fn require_dynamic_controller(config: &BrokerConfig) -> Result<(), Failure> {
    if !config.roles.controller {
        return Err(Failure::usage("this node does not have the controller role").with_hint(
            "Run the command on a controller, and pass a copy of this node's metadata log directory with --from.",
        ));
    }
    if !config.quorum.voters.is_empty() {
        return Err(Failure::usage("controller.quorum.voters is set, but a recovered quorum is dynamic")
            .with_hint("Replace it with controller.quorum.bootstrap.servers, which lists the controllers as host:port."));
    }
    Ok(())
}

fn to_failure(error: RecoveryError) -> Failure {
    let text = format_with_causes(&error);
    match error {
        RecoveryError::Storage(StorageError::Directory(DirectoryError::Locked(_))) => {
            Failure::new(Exit::Conflict, text).with_hint("Stop the node first.")
        }
        RecoveryError::Storage(StorageError::NotFormatted { .. }) => Failure::new(Exit::Failed, text).with_hint(
            "Check that the disk is mounted. Format a new controller with the existing cluster id and \
             --no-initial-controllers.",
        ),
        RecoveryError::Storage(error) => storage_failure(&error),
        RecoveryError::Security(_) => Failure::usage(text),
        RecoveryError::Diverged { .. } => Failure::new(Exit::Conflict, text).with_hint(
            "Controllers that ran from wiped or restored disks write a history of their own. Keep only the copies \
             that you trust: omit a --from, or add --ignore-local to leave out this node's.",
        ),
        RecoveryError::NotSuperseded => Failure::new(Exit::Conflict, text).with_hint(
            "Start the recovered controller first. If there was no recovery, see \"Recover one node\" in \
             docs/operate/quorum.md.",
        ),
        _ => Failure::new(Exit::Failed, text).with_hint("See \"Recover from a lost majority\" in docs/operate/quorum.md."),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    DryRun,
    Changed,
    Unchanged,
}

#[derive(Serialize)]
struct RecoveryReport {
    node: u32,
    outcome: Outcome,
    /// Newest first; the first one is used.
    copies: Vec<CopyRow>,
    skipped: Vec<String>,
    /// Nodes whose copy may be newer.
    not_compared: Vec<u32>,
    consequences: Vec<String>,
    backup: Option<String>,
    #[serde(skip)]
    is_plan_shown: bool,
}

#[derive(Serialize)]
struct CopyRow {
    node: u32,
    path: String,
    epoch: u32,
    end_offset: u64,
    last_timestamp_ms: i64,
    topics: usize,
}

impl CopyRow {
    fn new(source: &RecoverySource) -> Self {
        Self {
            node: source.node.0,
            path: source.path.display().to_string(),
            epoch: source.end().epoch.0,
            end_offset: source.end().end.0,
            last_timestamp_ms: source.copy.last_timestamp.0,
            topics: source.copy.image.stable().topics().len(),
        }
    }
}

impl RecoveryReport {
    fn new(config: &BrokerConfig, plan: &RecoveryPlan, keep_isr: bool) -> Self {
        let copies: Vec<_> =
            std::iter::once(&plan.newest).chain(&plan.others).map(CopyRow::new).collect();

        // The other nodes that the newest copy knows of, but whose own copy was not given.
        let newest = &plan.newest.copy;
        let voters =
            newest.contents.control.voters.iter().flat_map(|it| it.keys()).map(|key| key.node);
        let registered =
            newest.image.brokers().keys().chain(newest.image.controllers().keys()).copied();
        let mut not_compared: std::collections::BTreeSet<_> =
            registered.chain(voters).map(|id| id.0).collect();
        not_compared
            .retain(|id| *id != config.node_id.0 && copies.iter().all(|copy| copy.node != *id));

        let skipped = plan.skipped.iter().map(|(part, cause)| match cause {
            Some(cause) => format!("{part}: {}", format_with_causes(cause)),
            None => part.clone(),
        });
        Self {
            node: config.node_id.0,
            outcome: Outcome::DryRun,
            copies,
            skipped: skipped.collect(),
            not_compared: not_compared.into_iter().collect(),
            consequences: if plan.is_done {
                Vec::new()
            } else {
                consequences(&plan.newest, keep_isr)
            },
            backup: None,
            is_plan_shown: false,
        }
    }

    fn describe_plan(&self, text: &mut Text) {
        let mut table =
            Table::new(&["node", "epoch", "end offset", "last record", "topics", "directory"]);
        for copy in &self.copies {
            table.row([
                copy.node.to_string(),
                copy.epoch.to_string(),
                copy.end_offset.to_string(),
                format!(
                    "{} s ago",
                    wall_time().as_millis().saturating_sub(copy.last_timestamp_ms) / 1000
                ),
                copy.topics.to_string(),
                copy.path.clone(),
            ]);
        }
        text.table(&table);
        text.blank_line();

        for part in &self.skipped {
            text.line(format!("Skipped {part}"));
        }

        if !self.not_compared.is_empty() {
            let nodes: Vec<_> = self.not_compared.iter().map(u32::to_string).collect();
            text.line(format!(
                "Nodes not compared: {}. Use --dry-run on each that still has its disk.",
                nodes.join(", ")
            ));
            text.line("If one has a higher epoch, or the same epoch and a higher end offset, pass its copy with --from.");
            text.blank_line();
        }

        text.line("Consequences of the recovery:");
        for consequence in &self.consequences {
            text.line(format!("- {consequence}"));
        }
        text.blank_line();
    }
}

fn consequences(source: &RecoverySource, keep_isr: bool) -> Vec<String> {
    let node = source.node;
    let end = source.end().end;
    let committed = source.copy.contents.log.end;
    let mut all = vec![
        format!("The metadata of node {node} is kept. Any change that the quorum committed at offset {end} or later is lost."),
        "Topics, partitions and replicas that those changes added are not served; their records stay in *-stray \
         directories."
            .to_owned(),
        "A partition that those changes reassigned returns to its previous brokers, which may have deleted its records."
            .to_owned(),
        "Configs, quotas, ACLs and credentials revert: revoked access returns, and a shorter retention deletes records."
            .to_owned(),
    ];
    if committed < end {
        all.push(format!("The changes from offset {committed} up to {end} take effect, although they may never have been committed."));
    }

    let election = if keep_isr {
        "Leaders are elected from the recorded ISRs. If an ISR is outdated, acknowledged records are truncated. \
         A partition whose ISR has lost its disks stays offline until all its replicas are back."
    } else {
        "A replicated partition stays offline until all its replicas are back; the longest log then leads."
    };
    all.push(format!(
        "{election} If a broker will not return, start all the others, and then run `ottla partition elect --unclean`."
    ));

    all.push(
        "All other controllers lose their vote, and the quorum is dynamic (kraft.version=1)."
            .to_owned(),
    );
    all
}

impl Render for RecoveryReport {
    fn text(&self, text: &mut Text) {
        if !self.is_plan_shown && self.outcome != Outcome::Unchanged {
            self.describe_plan(text);
        }
        match self.outcome {
            Outcome::DryRun => return text.line("Dry run: the metadata was not changed."),
            Outcome::Changed => text.line(format!("Node {} is now the only voter.", self.node)),
            Outcome::Unchanged => {
                text.line(format!("Node {} is already recovered; nothing was changed.", self.node))
            }
        }
        describe_backup(self.backup.as_deref(), text);
        text.line("Start it, then the brokers. Run `ottla quorum rejoin` on each other controller before you start it.");
    }
}

#[derive(Serialize)]
struct RejoinReport {
    node: u32,
    outcome: Outcome,
    backup: Option<String>,
    #[serde(skip)]
    is_controller: bool,
}

impl Render for RejoinReport {
    fn text(&self, text: &mut Text) {
        if self.outcome == Outcome::DryRun {
            return text.line(format!(
                "Dry run: the metadata of node {} would be moved to a backup directory.",
                self.node
            ));
        }
        text.line(format!("Node {} can join the recovered quorum.", self.node));
        describe_backup(self.backup.as_deref(), text);
        if self.is_controller {
            text.line("Start it, then make it a voter with `ottla quorum add`.");
        }
    }
}

fn describe_backup(backup: Option<&str>, text: &mut Text) {
    if let Some(backup) = backup {
        text.line(format!("Its previous metadata is in {backup}"));
    }
}
