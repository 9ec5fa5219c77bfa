//! `ottla partition`: list, move, throttle, elect.

use clap::{ArgGroup, Args, Subcommand};
use ottla_admin::elections::{ElectionPlan, ElectionRow, plan_election};
use ottla_admin::partitions::{PartitionFilter, PartitionList, PartitionRow, list_partitions};
use ottla_admin::reassignment::{
    MoveTarget, PartitionSelection, ThrottleRate, cancel_reassignments, find_reassignments,
    move_partitions, set_throttle,
};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::{Admin, Election};
use ottla_types::NodeId;

use super::reassignment::{ExecutionArgs, ProgressDisplay, parse_throttle_rate, print_report};
use super::report_failures;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::output::{TableRow, format_list, format_or_dash};
use crate::terminal::Terminal;

/// Commands of `ottla partition`.
#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// List partitions with their leaders, replicas and ongoing reassignments
    List(ListArgs),
    /// Reassign partitions to other brokers, or change their replication factor
    Move(MoveArgs),
    /// Throttle ongoing reassignments, or remove all replication throttles
    Throttle(ThrottleArgs),
    /// Run a preferred leader election or, with --unclean, an unclean leader election
    Elect(ElectArgs),
}

/// Arguments of `ottla partition list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Only list these topics
    topics: Vec<String>,
    /// Only list offline and under-replicated partitions
    #[arg(long)]
    unhealthy: bool,
    /// Only list partitions that are being reassigned
    #[arg(long)]
    moving: bool,
}

/// Arguments of `ottla partition move`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true))]
pub(crate) struct MoveArgs {
    /// Topic name
    topic: String,
    /// Only reassign this partition, or these, as in 0,1 (repeatable)
    #[arg(
        short,
        long = "partition",
        alias = "partitions",
        value_delimiter = ',',
        value_name = "N"
    )]
    partitions: Vec<u32>,
    /// Broker IDs of the new replicas; the list is rotated for each partition, to spread the preferred leaders
    #[arg(long, value_name = "ID,ID...", value_delimiter = ',', group = "target")]
    to: Vec<u32>,
    /// New replication factor; replicas are added and removed by rack and replica count
    #[arg(short, long, value_name = "N", group = "target", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Cancel ongoing reassignments
    #[arg(long, group = "target", conflicts_with_all = ["throttle", "max_moves"])]
    cancel: bool,
    #[command(flatten)]
    execution: ExecutionArgs,
}

/// Arguments of `ottla partition throttle`.
#[derive(Debug, Args)]
pub(crate) struct ThrottleArgs {
    /// Throttle in bytes per second per broker, such as 50MB, or `none` to remove all throttles
    #[arg(value_name = "BYTES|none", value_parser = parse_throttle_rate)]
    limit: ThrottleRate,
}

/// Arguments of `ottla partition elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Topic names; defaults to all topics
    topics: Vec<String>,
    /// For partitions without a leader, elect the first live replica, even if its log is empty; records missing from
    /// that log are lost. If the ISR and the eligible leader replicas are both empty, an Ottla controller elects the
    /// live replica with the longest log instead
    #[arg(long)]
    unclean: bool,
    /// Do not ask for confirmation before an unclean election
    #[arg(short, long)]
    yes: bool,
    /// Show which partitions need a leader election, without electing any leaders
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(
    command: PartitionCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        PartitionCommand::List(args) => list(&admin, &args, terminal).await,
        PartitionCommand::Move(args) if args.cancel => cancel(&admin, &args, terminal).await,
        PartitionCommand::Move(args) => reassign(&admin, &args, terminal).await,
        PartitionCommand::Throttle(args) => {
            set_throttle(&admin, args.limit, &terminal).await?;
            Ok(Exit::Ok)
        }
        PartitionCommand::Elect(args) => elect(&admin, &args, terminal).await,
    }
}

impl TableRow for PartitionRow {
    const HEADER: &'static [&'static str] =
        &["topic", "partition", "leader", "replicas", "in sync", "adding", "removing", "state"];

    fn cells(&self) -> Vec<String> {
        let format_if_known = |ids: &Option<Vec<u32>>| {
            ids.as_ref().map_or_else(|| "?".to_owned(), |ids| format_list(ids))
        };

        vec![
            self.topic.clone(),
            self.partition.to_string(),
            format_or_dash(self.leader),
            format_list(&self.replicas),
            format_list(&self.isr),
            format_if_known(&self.adding),
            format_if_known(&self.removing),
            self.state.to_owned(),
        ]
    }
}

async fn list(admin: &Admin, args: &ListArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let filter = PartitionFilter {
        topics: &args.topics,
        only_unhealthy: args.unhealthy,
        only_moving: args.moving,
    };
    let PartitionList { rows, reassignments_failure } = list_partitions(admin, filter).await?;

    match reassignments_failure {
        None => {}
        Some(failure) if failure.exit == Exit::Denied => terminal.warn(
            "reassignments were not checked, which needs Describe on the cluster; a partition that is being moved may be \
             listed as under-replicated",
        ),
        // The rows are useful during an outage, but the command fails, so that no script takes them for the current state.
        Some(failure) => {
            if !rows.is_empty() {
                terminal.print_rows(rows, "")?;
                terminal.warn(
                    "this is one broker's last known state, without reassignments; `ottla cluster health` shows whether \
                     the leaders respond",
                );
            }
            return Err(failure);
        }
    }

    let if_empty = match (args.unhealthy, args.moving) {
        (true, true) => "No offline or under-replicated partitions are being reassigned.",
        (true, false) => "No offline or under-replicated partitions.",
        (false, true) => "No reassignments in progress.",
        (false, false) => "No partitions.",
    };
    terminal.print_rows(rows, if_empty)?;
    Ok(Exit::Ok)
}

impl MoveArgs {
    fn selection(&self) -> PartitionSelection<'_> {
        PartitionSelection { topic: &self.topic, partitions: &self.partitions }
    }
}

async fn reassign(admin: &Admin, args: &MoveArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let target = match args.replication_factor {
        Some(factor) => MoveTarget::ReplicationFactor(factor),
        None => MoveTarget::Brokers(args.to.iter().copied().map(NodeId).collect()),
    };
    let options = args.execution.options();
    let mut display = ProgressDisplay::new(terminal);

    let report =
        move_partitions(admin, args.selection(), &target, options, &terminal, &mut display).await?;
    print_report(report, "Nothing to reassign.", terminal)
}

async fn cancel(admin: &Admin, args: &MoveArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let moving = find_reassignments(admin, args.selection()).await?;
    if moving.is_empty() {
        terminal.info("No reassignments to cancel.");
        return Ok(Exit::Ok);
    }

    if args.execution.dry_run {
        let count = pluralize(moving.len(), "reassignment");
        terminal.info(format!("{count} would be cancelled"));
        return Ok(Exit::Ok);
    }

    let failures = cancel_reassignments(admin, &moving, &terminal).await?;
    let done = moving.len() - failures.len();
    terminal.info(format!("cancelled {}", pluralize(done, "reassignment")));
    Ok(report_failures(terminal, moving.len(), failures))
}

impl TableRow for ElectionRow {
    const HEADER: &'static [&'static str] = &["topic", "partition", "result"];

    fn cells(&self) -> Vec<String> {
        vec![self.topic.clone(), self.partition.to_string(), self.result.clone()]
    }
}

async fn elect(admin: &Admin, args: &ElectArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let election = if args.unclean { Election::Unclean } else { Election::Preferred };
    let plan = plan_election(admin, &args.topics, election).await?;
    if args.dry_run || plan.partitions.is_empty() {
        terminal.print_rows(plan.preview(), no_election_message(election, &plan))?;
        return Ok(Exit::Ok);
    }

    if args.unclean {
        let count = pluralize(plan.partitions.len(), "partition");
        let warning = "records missing from the elected replica will be lost";
        let question = format!("Run an unclean election for {count}?");
        terminal.confirm_with_warning(args.yes, Some(warning), &question)?;
    }

    let report = plan.execute(admin).await?;
    terminal.print(&report.rows)?;
    Ok(report_failures(terminal, plan.partitions.len(), report.failures))
}

fn no_election_message(election: Election, plan: &ElectionPlan) -> &'static str {
    match election {
        Election::Unclean => "No election needed: every partition has a leader.",
        Election::Preferred if plan.has_broker_in_maintenance => {
            "No election needed: every preferred replica is leading or in maintenance mode."
        }
        Election::Preferred => {
            "No election needed: every partition is led by its preferred replica."
        }
    }
}
