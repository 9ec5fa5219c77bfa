//! `ottla partition`: list, move, elect.

use std::collections::BTreeMap;

use clap::{ArgGroup, Args, Subcommand};
use ottla_client::{
    Admin, ClusterMetadata, Election, PartitionMetadata, Reassignment, TopicMetadata,
    TopicPartition,
};
use ottla_console::counted;
use ottla_console::throttle;
use ottla_types::{ErrorCode, NodeId};
use serde::Serialize;

use super::moves::{Extent, Move, Planner, announce, carry_out_within};
use super::partly;
use crate::args::ConnectionArgs;
use crate::connect::admin;
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, list, maybe};
use crate::suggest::with_name;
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
    /// Elect the preferred leaders or, with --unclean, the live replica with the longest log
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
    /// Only reassign this partition (repeatable)
    #[arg(short, long = "partition", value_name = "N")]
    partitions: Vec<u32>,
    /// Target brokers; with several partitions, the preferred leader rotates among them
    #[arg(long, value_name = "ID,ID...", value_delimiter = ',', group = "target")]
    to: Vec<u32>,
    /// New replication factor; brokers are chosen by rack and replica count
    #[arg(short, long, value_name = "N", group = "target", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Cancel ongoing reassignments
    #[arg(long, group = "target")]
    cancel: bool,
    /// Replication throttle for the reassignments, in bytes per second per broker
    #[arg(long, value_name = "BYTES", conflicts_with = "cancel")]
    throttle: Option<u64>,
    /// Start the reassignments without waiting for them to complete
    #[arg(long)]
    no_wait: bool,
    /// Show the planned reassignments without starting them
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `ottla partition throttle`.
#[derive(Debug, Args)]
pub(crate) struct ThrottleArgs {
    /// Throttle in bytes per second per broker, or none to remove it
    #[arg(value_name = "BYTES|none", value_parser = read_limit)]
    limit: Limit,
}

#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

fn read_limit(text: &str) -> Result<Limit, std::num::ParseIntError> {
    if text == "none" { Ok(Limit(None)) } else { text.parse().map(|bytes| Limit(Some(bytes))) }
}

/// Arguments of `ottla partition elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Topic names; defaults to all topics
    topics: Vec<String>,
    /// For partitions without a leader, elect the live replica with the longest log, even if it is empty; records
    /// missing from that log are lost. A Kafka controller elects the first live replica instead
    #[arg(long)]
    unclean: bool,
    /// Do not ask for confirmation before an unclean election
    #[arg(short, long)]
    yes: bool,
    /// Show which partitions would get a new leader without running the election
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(
    command: PartitionCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = admin(connection)?;
    match command {
        PartitionCommand::List(args) => list_partitions(&admin, &args, terminal).await,
        PartitionCommand::Move(args) if args.cancel => cancel(&admin, &args, terminal).await,
        PartitionCommand::Move(args) => move_partitions(&admin, &args, terminal).await,
        PartitionCommand::Throttle(args) => set_limit(&admin, args.limit, terminal).await,
        PartitionCommand::Elect(args) => elect(&admin, &args, terminal).await,
    }
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    leader: Option<u32>,
    replicas: Vec<u32>,
    isr: Vec<u32>,
    adding: Vec<u32>,
    removing: Vec<u32>,
    state: &'static str,
}

impl TableRow for Row {
    const HEADER: &'static [&'static str] =
        &["topic", "partition", "leader", "replicas", "in sync", "adding", "removing", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            maybe(self.leader),
            list(&self.replicas),
            list(&self.isr),
            list(&self.adding),
            list(&self.removing),
            self.state.to_owned(),
        ]
    }
}

async fn list_partitions(
    admin: &Admin,
    args: &ListArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let moving = reassignments(admin).await?;
    let mut rows = Vec::new();
    for topic in chosen(&metadata, &args.topics)? {
        for partition in &topic.partitions {
            let of = TopicPartition::new(topic.name.as_str(), partition.index);
            let moving = moving.get(&of);
            let healthy = is_healthy(partition, moving);
            if (args.unhealthy && healthy) || (args.moving && moving.is_none()) {
                continue;
            }
            let of_move = |ids: fn(&Reassignment) -> &Vec<NodeId>| {
                moving.map(|moving| raw(ids(moving))).unwrap_or_default()
            };
            rows.push(Row {
                topic: topic.name.clone(),
                partition: partition.index.0,
                leader: partition.leader.map(|id| id.0),
                replicas: raw(&partition.replicas),
                isr: raw(&partition.isr),
                adding: of_move(|moving| &moving.adding),
                removing: of_move(|moving| &moving.removing),
                state: match partition.leader {
                    None => "offline",
                    Some(_) if !healthy => "under-replicated",
                    Some(_) if moving.is_some() => "moving",
                    Some(_) => "ok",
                },
            });
        }
    }
    terminal.print(&rows)?;
    Ok(Exit::Ok)
}

fn raw(ids: &[NodeId]) -> Vec<u32> {
    ids.iter().map(|id| id.0).collect()
}

/// Whether the partition has a leader and all its replicas are in sync, ignoring replicas that a reassignment is
/// adding.
pub(super) fn is_healthy(partition: &PartitionMetadata, moving: Option<&Reassignment>) -> bool {
    let new = moving.map(|moving| moving.adding.as_slice()).unwrap_or_default();
    let in_sync = |id: &NodeId| partition.isr.contains(id) || new.contains(id);
    partition.leader.is_some() && partition.replicas.iter().all(in_sync)
}

/// Ongoing reassignments by partition; empty if the broker does not support listing them.
pub(super) async fn reassignments(
    admin: &Admin,
) -> Result<BTreeMap<TopicPartition, Reassignment>, Failure> {
    let moving = match admin.list_reassignments(None).await {
        Err(ottla_client::ClientError::Unsupported { .. }) => Vec::new(),
        other => other?,
    };
    Ok(moving.into_iter().map(|moving| (moving.partition.clone(), moving)).collect())
}

/// The named topics, or all topics if `names` is empty, sorted by name.
fn chosen<'m>(
    metadata: &'m ClusterMetadata,
    names: &[String],
) -> Result<Vec<&'m TopicMetadata>, Failure> {
    let mut topics = Vec::new();
    for name in names {
        let found = metadata.topic(name).ok_or_else(|| {
            let all = metadata.topics.iter().map(|topic| topic.name.as_str());
            let failure = Failure::new(Exit::NotFound, format!("topic {name} does not exist"));
            with_name(name, all, failure)
        });
        topics.push(found?);
    }
    if names.is_empty() {
        topics.extend(&metadata.topics);
    }
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(topics)
}

/// The partitions selected by the arguments.
fn asked<'m>(
    metadata: &'m ClusterMetadata,
    args: &MoveArgs,
) -> Result<Vec<&'m PartitionMetadata>, Failure> {
    let topics = chosen(metadata, std::slice::from_ref(&args.topic))?;
    let all: Vec<_> = topics.into_iter().flat_map(|topic| &topic.partitions).collect();
    if let Some(missing) =
        args.partitions.iter().find(|wanted| !all.iter().any(|one| one.index.0 == **wanted))
    {
        let message = format!("topic {} has no partition {missing}", args.topic);
        return Err(Failure::new(Exit::NotFound, message));
    }
    let is_asked = |one: &&PartitionMetadata| {
        args.partitions.is_empty() || args.partitions.contains(&one.index.0)
    };
    Ok(all.into_iter().filter(is_asked).collect())
}

async fn move_partitions(
    admin: &Admin,
    args: &MoveArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let mut planner = Planner::new(&metadata);
    let mut moves = Vec::new();
    for (turn, partition) in asked(&metadata, args)?.into_iter().enumerate() {
        let to = match args.replication_factor {
            Some(factor) => {
                planner.resized(&partition.replicas, factor.into()).ok_or_else(|| {
                    let live = metadata.brokers.len();
                    let message =
                        format!("replication factor {factor} is larger than the number of live brokers ({live})");
                    Failure::new(Exit::Conflict, message)
                })?
            }
            None => {
                let mut to: Vec<NodeId> = args.to.iter().copied().map(NodeId).collect();
                let turn = turn % to.len().max(1);
                to.rotate_left(turn);
                to
            }
        };
        if to != partition.replicas {
            let of = TopicPartition::new(args.topic.as_str(), partition.index);
            moves.push(Move { partition: of, from: partition.replicas.clone(), to });
        }
    }
    let extent = match (args.dry_run, args.no_wait) {
        (true, _) => Extent::Planned,
        (_, true) => Extent::Begun,
        _ => Extent::Done,
    };
    if !args.dry_run {
        announce(terminal, &moves);
    }
    carry_out_within(args.throttle, admin, &moves, extent, terminal).await
}

async fn cancel(admin: &Admin, args: &MoveArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let moving = reassignments(admin).await?;
    let partitions = asked(&metadata, args)?.into_iter();
    let given_up: Vec<_> = partitions
        .map(|one| TopicPartition::new(args.topic.as_str(), one.index))
        .filter(|of| moving.contains_key(of))
        .map(|of| (of, None))
        .collect();
    let count = counted(given_up.len(), "reassignment");
    if args.dry_run || given_up.is_empty() {
        terminal.say(format!("{count} would be cancelled"));
        return Ok(Exit::Ok);
    }
    let mut failures = Vec::new();
    for (_, result) in admin.alter_reassignments(&given_up, true).await? {
        failures.extend(result.err().map(Failure::from));
    }
    let done = given_up.len() - failures.len();
    terminal.say(format!("cancelled {}", counted(done, "reassignment")));
    Ok(partly(terminal, given_up.len(), failures))
}

async fn set_limit(admin: &Admin, limit: Limit, terminal: Terminal) -> Result<Exit, Failure> {
    if let Limit(Some(rate)) = limit {
        let moving = admin.list_reassignments(None).await?;
        throttle::limit(admin, &throttle::moves(&moving, &[], &BTreeMap::new()), rate).await?;
        let count = counted(moving.len(), "reassignment");
        terminal.say(format!("throttled {count} to {rate} bytes per second per broker"));
        return Ok(Exit::Ok);
    }
    let brokers = admin.describe_cluster().await?.brokers;
    throttle::clear_brokers(admin, brokers.iter().map(|node| node.id.to_wire())).await?;
    let mut cleared = 0;
    for topic in admin.client().metadata(None, false).await?.topics {
        if throttle::is_limited(admin, &topic.name).await? {
            throttle::clear_topics(admin, [topic.name.as_str()]).await?;
            cleared += 1;
        }
    }
    terminal
        .say(format!("removed the throttles from all brokers and {}", counted(cleared, "topic")));
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct Elected {
    topic: String,
    partition: u32,
    result: String,
}

impl TableRow for Elected {
    const HEADER: &'static [&'static str] = &["topic", "partition", "result"];

    fn cells(&self) -> Vec<String> {
        vec![self.topic.clone(), self.partition.to_string(), self.result.clone()]
    }
}

async fn elect(admin: &Admin, args: &ElectArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let needs = |one: &&PartitionMetadata| match args.unclean {
        true => one.leader.is_none(),
        false => one.leader != one.replicas.first().copied(),
    };
    let mut wanted = Vec::new();
    for topic in chosen(&metadata, &args.topics)? {
        let partitions = topic.partitions.iter().filter(needs);
        wanted.extend(partitions.map(|one| TopicPartition::new(topic.name.as_str(), one.index)));
    }
    let row = |of: &TopicPartition, result: &str| Elected {
        topic: of.topic.clone(),
        partition: of.partition.0,
        result: result.to_owned(),
    };
    if args.dry_run || wanted.is_empty() {
        let rows: Vec<_> = wanted.iter().map(|of| row(of, "would be elected")).collect();
        terminal.print(&rows)?;
        return Ok(Exit::Ok);
    }
    let mut election = Election::Preferred;
    if args.unclean {
        let count = counted(wanted.len(), "partition");
        let question = format!(
            "Run an unclean election for {count}? Records missing from the elected replica will be lost."
        );
        terminal.confirm(args.yes, &question)?;
        election = Election::Unclean;
    }
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for (of, result) in admin.elect_leaders(election, Some(&wanted)).await? {
        match result {
            Ok(()) => rows.push(row(&of, "elected")),
            Err(refusal) if refusal.code == ErrorCode::ElectionNotNeeded => {
                rows.push(row(&of, "not needed"));
            }
            Err(refusal) => {
                rows.push(row(&of, refusal.code.name()));
                failures.push(Failure::from(refusal));
            }
        }
    }
    terminal.print(&rows)?;
    Ok(partly(terminal, wanted.len(), failures))
}
