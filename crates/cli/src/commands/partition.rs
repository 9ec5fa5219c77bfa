//! `ottla partition`: list, move, throttle, elect.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args, Subcommand};
use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, ClientError, ClusterMetadata, Election, PartitionMetadata, Reassignment, TopicMetadata,
    TopicPartition,
};
use ottla_metadata::controller::BrokerMode;
use ottla_planner::{Cluster, Goal, Move, Obstacle};
use ottla_types::{ErrorCode, NodeId};
use serde::Serialize;

use super::reassignment::throttles::{self, ThrottleRate, parse_throttle_rate};
use super::reassignment::{
    Execution, ExecutionArgs, blocked_failure, closed_brokers, snapshot, warn_about_side_effects,
};
use super::report_failures;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, format_list, format_or_dash};
use crate::suggest::with_suggestion;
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
        PartitionCommand::List(args) => list_partitions(&admin, &args, terminal).await,
        PartitionCommand::Move(args) if args.cancel => cancel(&admin, &args, terminal).await,
        PartitionCommand::Move(args) => move_partitions(&admin, &args, terminal).await,
        PartitionCommand::Throttle(args) => set_throttle(&admin, args.limit, terminal).await,
        PartitionCommand::Elect(args) => elect(&admin, &args, terminal).await,
    }
}

#[derive(Serialize)]
struct PartitionRow {
    topic: String,
    partition: u32,
    leader: Option<u32>,
    replicas: Vec<u32>,
    isr: Vec<u32>,
    /// Like `removing`, `None` if the reassignments could not be listed.
    adding: Option<Vec<u32>>,
    removing: Option<Vec<u32>>,
    state: &'static str,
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

async fn list_partitions(
    admin: &Admin,
    args: &ListArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    // Fails at once, and with the cause, if no broker can be used.
    admin.client().metadata(Some(&[]), false).await?;

    // This request makes the client leave a broker that is cut off from the controller, and so has stale metadata.
    let reassignments = match fetch_reassignments(admin).await {
        Err(error) if args.moving => return Err(error.into()),
        listed => listed,
    };
    let metadata = admin.client().metadata(None, false).await?;
    let topics = select_topics(&metadata, &args.topics)?;

    let mut rows = Vec::new();
    for topic in topics {
        for partition in &topic.partitions {
            let topic_partition = TopicPartition::new(topic.name.as_str(), partition.index);
            let moving = reassignments.as_ref().ok().and_then(|all| all.get(&topic_partition));
            let healthy = is_healthy(partition, moving);
            if (args.unhealthy && healthy) || (args.moving && moving.is_none()) {
                continue;
            }

            let reassignment_ids = |ids: fn(&Reassignment) -> &Vec<NodeId>| {
                let ids = moving.map(|moving| raw_ids(ids(moving))).unwrap_or_default();
                reassignments.is_ok().then_some(ids)
            };
            rows.push(PartitionRow {
                topic: topic.name.clone(),
                partition: partition.index.0,
                leader: partition.leader.map(|id| id.0),
                replicas: raw_ids(&partition.replicas),
                isr: raw_ids(&partition.isr),
                adding: reassignment_ids(|moving| &moving.adding),
                removing: reassignment_ids(|moving| &moving.removing),
                state: match partition.leader {
                    None => "offline",
                    Some(_) if !healthy => "under-replicated",
                    Some(_) if moving.is_some() => "moving",
                    Some(_) => "ok",
                },
            });
        }
    }

    // The rows are useful during an outage, but the command fails, so that no script takes them for the current state.
    if let Err(error) = reassignments {
        if !rows.is_empty() {
            terminal.print_rows(rows, "")?;
            terminal.warn(
                "this is one broker's last known state, without reassignments; `ottla cluster health` shows whether \
                 the leaders respond",
            );
        }
        return Err(error.into());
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

fn raw_ids(ids: &[NodeId]) -> Vec<u32> {
    ids.iter().map(|id| id.0).collect()
}

/// Whether the partition has a leader and all its replicas are in sync, ignoring replicas that a reassignment is
/// adding.
pub(crate) fn is_healthy(partition: &PartitionMetadata, moving: Option<&Reassignment>) -> bool {
    let adding = moving.map(|moving| moving.adding.as_slice()).unwrap_or_default();
    let in_sync = |id: &NodeId| partition.isr.contains(id) || adding.contains(id);
    partition.leader.is_some() && partition.replicas.iter().all(in_sync)
}

/// Ongoing reassignments by partition; empty if the broker does not support listing them.
pub(crate) async fn fetch_reassignments(
    admin: &Admin,
) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
    let moving = match admin.list_reassignments(None).await {
        Err(ClientError::Unsupported { .. }) => Vec::new(),
        other => other?,
    };
    Ok(moving.into_iter().map(|moving| (moving.partition.clone(), moving)).collect())
}

/// The named topics, or all topics if `names` is empty, sorted by name.
fn select_topics<'m>(
    metadata: &'m ClusterMetadata,
    names: &[String],
) -> Result<Vec<&'m TopicMetadata>, Failure> {
    let mut topics = Vec::new();
    for name in names {
        let found = metadata.topic(name).ok_or_else(|| {
            let all = metadata.topics.iter().map(|topic| topic.name.as_str());
            let failure = Failure::new(Exit::NotFound, format!("topic {name} does not exist"));
            with_suggestion(name, all, failure)
        });
        topics.push(found?);
    }
    if names.is_empty() {
        topics.extend(&metadata.topics);
    }
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

fn select_partitions<'m>(
    metadata: &'m ClusterMetadata,
    args: &MoveArgs,
) -> Result<Vec<&'m PartitionMetadata>, Failure> {
    let topics = select_topics(metadata, std::slice::from_ref(&args.topic))?;
    let all: Vec<_> = topics.into_iter().flat_map(|topic| &topic.partitions).collect();
    if let Some(missing) =
        args.partitions.iter().find(|index| !all.iter().any(|it| it.index.0 == **index))
    {
        let message = format!("topic {} has no partition {missing}", args.topic);
        return Err(Failure::new(Exit::NotFound, message));
    }
    let is_selected = |it: &&PartitionMetadata| {
        args.partitions.is_empty() || args.partitions.contains(&it.index.0)
    };
    Ok(all.into_iter().filter(is_selected).collect())
}

async fn move_partitions(
    admin: &Admin,
    args: &MoveArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let cluster = if args.replication_factor.is_some() {
        snapshot::fetch_for_planning(admin, terminal).await?
    } else {
        // Sizes are only displayed, so ask as few brokers as possible, and ignore those that fail.
        let mut cluster = snapshot::fetch_settled(admin).await?;
        let partitions =
            cluster.partitions.iter().filter(|(name, _)| name.topic.as_str() == args.topic);
        let leaders = partitions.filter_map(|(_, it)| it.leader).collect();
        snapshot::add_disks(admin, &mut cluster, leaders).await;
        cluster
    };

    let metadata = admin.client().metadata(None, false).await?;
    let selected = select_partitions(&metadata, args)?.into_iter();
    let names = selected.filter_map(|it| {
        snapshot::from_client(&TopicPartition::new(args.topic.as_str(), it.index))
    });
    let rotated = |(rotation, name)| {
        let mut to = Vec::from_iter(args.to.iter().copied().map(NodeId));
        to.rotate_left(rotation % args.to.len().max(1));
        (name, to)
    };
    let goal = match args.replication_factor {
        Some(factor) => Goal::Resize(names.collect(), factor.into()),
        None => Goal::Assign(names.enumerate().map(rotated).collect()),
    };
    let plan = ottla_planner::plan(&cluster, &goal);

    let is_resized = |it: &&Move| {
        cluster.partitions.get(&it.partition).is_some_and(|old| old.target().count() != it.to.len())
    };
    let resized = plan.moves.iter().filter(is_resized).count();
    if let Some(factor) = args.replication_factor {
        if plan.blocked.iter().any(|(_, obstacle)| *obstacle == Obstacle::TooFewBrokers) {
            return Err(factor_too_large(&cluster, factor));
        }
        blocked_failure(&cluster, &plan).map_or(Ok(()), Err)?;
        warn_about_side_effects(&cluster, &plan, &BTreeSet::new(), terminal);
    } else if resized > 0 {
        let partitions = pluralize(resized, "partition");
        let factor = args.to.len();
        terminal.warn(format!("--to changes the replication factor of {partitions} to {factor}"));
    }

    let mut execution = Execution::new(admin, args.execution, terminal);
    execution.allow_factor_change = true;
    execution.run(&cluster, &plan).await?;
    execution.finish("Nothing to reassign.", None).await
}

fn factor_too_large(cluster: &Cluster, factor: u16) -> Failure {
    let live = cluster.brokers.values().filter(|broker| broker.accepts_replicas()).count();
    let mut message =
        format!("replication factor {factor} is larger than the number of live brokers ({live})");
    let closed = closed_brokers(cluster);
    if !closed.is_empty() {
        message += &format!(", not counting draining and cordoned ones: {}", format_list(&closed));
    }
    Failure::new(Exit::Conflict, message)
}

async fn cancel(admin: &Admin, args: &MoveArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let moving = fetch_reassignments(admin).await?;
    let partitions = select_partitions(&metadata, args)?.into_iter();
    let cancellations: Vec<_> = partitions
        .map(|it| TopicPartition::new(args.topic.as_str(), it.index))
        .filter(|topic_partition| moving.contains_key(topic_partition))
        .map(|topic_partition| (topic_partition, None))
        .collect();

    if cancellations.is_empty() {
        terminal.info("No reassignments to cancel.");
        return Ok(Exit::Ok);
    }
    if args.execution.dry_run {
        let count = pluralize(cancellations.len(), "reassignment");
        terminal.info(format!("{count} would be cancelled"));
        return Ok(Exit::Ok);
    }

    let mut failures = Vec::new();
    for (_, result) in admin.alter_reassignments(&cancellations, true).await? {
        failures.extend(result.err().map(Failure::from));
    }

    throttles::clean_up(admin, false, terminal).await;
    let done = cancellations.len() - failures.len();
    terminal.info(format!("cancelled {}", pluralize(done, "reassignment")));
    Ok(report_failures(terminal, cancellations.len(), failures))
}

async fn set_throttle(
    admin: &Admin,
    limit: ThrottleRate,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    match limit.0 {
        Some(rate) => throttles::set_rate(admin, rate, terminal).await?,
        None => throttles::remove_all(admin, terminal).await?,
    }
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct ElectionRow {
    topic: String,
    partition: u32,
    result: String,
}

impl TableRow for ElectionRow {
    const HEADER: &'static [&'static str] = &["topic", "partition", "result"];

    fn cells(&self) -> Vec<String> {
        vec![self.topic.clone(), self.partition.to_string(), self.result.clone()]
    }
}

async fn elect(admin: &Admin, args: &ElectArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let defaults = snapshot::fetch_defaults(admin).await?;
    let may_lead = |id: NodeId| !snapshot::has_mode(&defaults, BrokerMode::Maintenance, id);

    let needs_election = |it: &&PartitionMetadata| match args.unclean {
        true => it.leader.is_none(),
        false => it.replicas.first().is_some_and(|id| it.leader != Some(*id) && may_lead(*id)),
    };
    let mut targets = Vec::new();
    for topic in select_topics(&metadata, &args.topics)? {
        let partitions = topic.partitions.iter().filter(needs_election);
        targets.extend(partitions.map(|it| TopicPartition::new(topic.name.as_str(), it.index)));
    }

    let row = |topic_partition: &TopicPartition, result: &str| ElectionRow {
        topic: topic_partition.topic.clone(),
        partition: topic_partition.partition.0,
        result: result.to_owned(),
    };

    if args.dry_run || targets.is_empty() {
        let rows: Vec<_> = targets
            .iter()
            .map(|topic_partition| row(topic_partition, "would be elected"))
            .collect();
        let if_empty = match args.unclean {
            true => "No election needed: every partition has a leader.",
            false if !metadata.brokers.iter().all(|it| may_lead(it.id)) => {
                "No election needed: every preferred replica is leading or in maintenance mode."
            }
            false => "No election needed: every partition is led by its preferred replica.",
        };
        terminal.print_rows(rows, if_empty)?;
        return Ok(Exit::Ok);
    }

    let mut election = Election::Preferred;
    if args.unclean {
        let count = pluralize(targets.len(), "partition");
        let warning = "records missing from the elected replica will be lost";
        let question = format!("Run an unclean election for {count}?");
        terminal.confirm_with_warning(args.yes, Some(warning), &question)?;
        election = Election::Unclean;
    }

    let mut rows = Vec::new();
    let mut failures = Vec::new();
    for (topic_partition, result) in admin.elect_leaders(election, Some(&targets)).await? {
        match result {
            Ok(()) => rows.push(row(&topic_partition, "elected")),
            Err(rejection) if rejection.code == ErrorCode::ElectionNotNeeded => {
                rows.push(row(&topic_partition, "not needed"));
            }
            Err(rejection) => {
                rows.push(row(&topic_partition, rejection.code.name()));
                failures.push(Failure::from(rejection));
            }
        }
    }

    terminal.print(&rows)?;
    Ok(report_failures(terminal, targets.len(), failures))
}
