//! `ottla broker`: list, describe, unregister, drain.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClusterMetadata, Node, PartitionMetadata};
use ottla_types::NodeId;
use serde::Serialize;

use super::reassignment::cordon::{
    cordon_broker, cordoned_brokers, fetch_brokers, warn_about_displaced_replicas,
};
use super::reassignment::placement::{Assignment, Brokers, PlannedReassignment, plan_drain};
use super::reassignment::{ExecutionMode, ExecutionOptions, execute_throttled, fetch_assignments};
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::{Exit, Failure};
use crate::output::{Render, TableRow, Text, format_bytes, format_list, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla broker`.
#[derive(Debug, Subcommand)]
pub(crate) enum BrokerCommand {
    /// List brokers with their leader and replica counts
    List,
    /// Show a broker and, unless it is fenced, its log directories
    Describe {
        /// Broker ID
        id: u32,
    },
    /// Unregister a broker that is down
    Unregister(UnregisterArgs),
    /// Cordon brokers and reassign all their replicas, so that they can be removed
    Drain(DrainArgs),
}

/// Arguments of `ottla broker unregister`.
#[derive(Debug, Args)]
pub(crate) struct UnregisterArgs {
    /// Broker ID
    id: u32,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Show the broker's state and replica count without unregistering it
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `ottla broker drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Broker IDs
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
    /// Replication throttle for the reassignments, in bytes per second per broker
    #[arg(long, value_name = "BYTES")]
    throttle: Option<u64>,
    /// Do not wait for the reassignments to complete; remove any throttle later with `ottla partition throttle none`
    #[arg(long)]
    no_wait: bool,
    /// Show the planned reassignments without starting them or cordoning the brokers
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(
    command: BrokerCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        BrokerCommand::List => list(&admin, terminal).await,
        BrokerCommand::Describe { id } => describe(&admin, NodeId(id), terminal).await,
        BrokerCommand::Unregister(args) => unregister(&admin, &args, terminal).await,
        BrokerCommand::Drain(args) => drain(&admin, &args, terminal).await,
    }
}

#[derive(Serialize)]
struct Broker {
    id: u32,
    address: String,
    rack: Option<String>,
    fenced: bool,
    leaders: usize,
    replicas: usize,
    /// Number of out-of-sync replicas.
    lagging: usize,
}

impl Broker {
    fn new(node: &Node, metadata: &ClusterMetadata) -> Self {
        let count = |predicate: fn(&PartitionMetadata, NodeId) -> bool| {
            partitions(metadata).filter(|(_, partition)| predicate(partition, node.id)).count()
        };
        let replicas = count(|partition, id| partition.replicas.contains(&id));
        Self {
            id: node.id.0,
            address: node.address.to_string(),
            rack: node.rack.clone(),
            fenced: node.fenced,
            leaders: count(|partition, id| partition.leader == Some(id)),
            replicas,
            lagging: replicas
                - count(|partition, id| {
                    partition.isr.contains(&id) && partition.replicas.contains(&id)
                }),
        }
    }

    fn state(&self) -> &'static str {
        if self.fenced { "fenced" } else { "live" }
    }
}

fn partitions(metadata: &ClusterMetadata) -> impl Iterator<Item = (&str, &PartitionMetadata)> {
    metadata
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.name.as_str(), partition)))
}

impl TableRow for Broker {
    const HEADER: &'static [&'static str] =
        &["broker", "address", "rack", "state", "leaders", "replicas", "lagging"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.to_string(),
            self.address.clone(),
            format_or_dash(self.rack.clone()),
            self.state().to_owned(),
            self.leaders.to_string(),
            self.replicas.to_string(),
            self.lagging.to_string(),
        ]
    }
}

async fn list(admin: &Admin, terminal: Terminal) -> Result<Exit, Failure> {
    let cluster = admin.describe_cluster().await?;
    let metadata = admin.client().metadata(None, false).await?;
    let brokers = cluster.brokers.iter().map(|node| Broker::new(node, &metadata));
    terminal.print(&brokers.collect::<Vec<_>>())?;
    Ok(Exit::Ok)
}

async fn find_broker(admin: &Admin, id: NodeId) -> Result<Node, Failure> {
    select_broker(&admin.describe_cluster().await?.brokers, id).cloned()
}

fn select_broker(brokers: &[Node], id: NodeId) -> Result<&Node, Failure> {
    brokers.iter().find(|node| node.id == id).ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("broker {id} is not registered"))
            .with_hint("Run `ottla broker list` to see the registered brokers.")
    })
}

#[derive(Serialize)]
struct BrokerDescription {
    #[serde(flatten)]
    broker: Broker,
    directories: Vec<Directory>,
}

#[derive(Serialize)]
struct Directory {
    path: String,
    replicas: usize,
    used_bytes: u64,
    usable_bytes: Option<u64>,
    error: Option<String>,
}

impl Render for BrokerDescription {
    fn text(&self, text: &mut Text) {
        let broker = &self.broker;
        text.field("broker", broker.id.to_string());
        text.field("address", &broker.address);
        text.field("rack", format_or_dash(broker.rack.clone()));
        text.field("state", broker.state());
        text.field("leaders", broker.leaders.to_string());
        text.field("replicas", broker.replicas.to_string());
        text.field("lagging", broker.lagging.to_string());
        if self.directories.is_empty() {
            return;
        }
        text.blank_line();
        let mut table = Table::new(&["directory", "replicas", "used", "free", "state"]);
        for directory in &self.directories {
            table.row([
                directory.path.clone(),
                directory.replicas.to_string(),
                format_bytes(directory.used_bytes),
                format_or_dash(directory.usable_bytes.map(format_bytes)),
                directory.error.clone().unwrap_or_else(|| "ok".to_owned()),
            ]);
        }
        text.table(&table);
    }
}

async fn describe(admin: &Admin, id: NodeId, terminal: Terminal) -> Result<Exit, Failure> {
    let node = find_broker(admin, id).await?;
    let metadata = admin.client().metadata(None, false).await?;
    // A fenced broker is usually down, so its log directories cannot be described.
    let directories = if node.fenced { Vec::new() } else { admin.describe_log_dirs(id).await? };
    let directory = |directory: ottla_client::LogDir| Directory {
        path: directory.path,
        replicas: directory.replicas.len(),
        used_bytes: directory.replicas.iter().map(|replica| replica.size_bytes).sum(),
        usable_bytes: directory.usable_bytes,
        error: directory.error.map(|error| error.to_string()),
    };
    terminal.print(&BrokerDescription {
        broker: Broker::new(&node, &metadata),
        directories: directories.into_iter().map(directory).collect(),
    })?;
    Ok(Exit::Ok)
}

async fn unregister(
    admin: &Admin,
    args: &UnregisterArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let id = NodeId(args.id);
    let node = find_broker(admin, id).await?;
    let metadata = admin.client().metadata(None, false).await?;
    let replica_count = Broker::new(&node, &metadata).replicas;
    let replicas = pluralize(replica_count, "replica");
    if args.dry_run {
        let state = if node.fenced { "is down" } else { "is live and must be stopped first" };
        terminal.info(format!("broker {id} {state}; it is assigned {replicas}"));
        return Ok(Exit::Ok);
    }
    if !node.fenced {
        let message = format!("cannot unregister broker {id}: the broker is live");
        return Err(Failure::new(Exit::Conflict, message).with_hint(format!(
            "Reassign its replicas with `ottla broker drain {id}`, then stop it."
        )));
    }
    let warning = (replica_count > 0).then(|| {
        format!(
            "broker {id} is still assigned {replicas}, which will remain offline; run `ottla broker drain {id}` \
             first"
        )
    });
    terminal.confirm_with_warning(
        args.yes,
        warning.as_deref(),
        &format!("Unregister broker {id}?"),
    )?;
    admin.unregister_broker(id).await?;
    terminal.info(format!("unregistered broker {id}"));
    Ok(Exit::Ok)
}

async fn drain(admin: &Admin, args: &DrainArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let leaving: BTreeSet<NodeId> = args.ids.iter().copied().map(NodeId).collect();
    let nodes = admin.describe_cluster().await?.brokers;
    let drained: Vec<&Node> =
        leaving.iter().map(|id| select_broker(&nodes, *id)).collect::<Result<_, _>>()?;
    let brokers = fetch_brokers(admin, &nodes, &leaving, terminal).await?;
    // Plan before cordoning, so that an impossible drain changes nothing.
    let mut plan = fetch_drain_plan(admin, &brokers, &leaving).await?;
    for node in drained {
        cordon_broker(admin, node, args.dry_run, terminal).await;
    }
    if !args.dry_run {
        // Include the partitions that were created in the meantime.
        plan = fetch_drain_plan(admin, &brokers, &leaving).await?;
    }
    for id in &leaving {
        if !plan.iter().any(|entry| entry.from.contains(id)) {
            terminal.info(format!("broker {id} has no replicas"));
        }
    }
    warn_about_displaced_replicas(&brokers, &plan, terminal);
    let mode = match (args.dry_run, args.no_wait) {
        (true, _) => ExecutionMode::DryRun,
        (_, true) => ExecutionMode::NoWait,
        _ => ExecutionMode::Wait,
    };
    let options = ExecutionOptions { mode, max_rate: args.throttle, allow_factor_change: false };
    execute_throttled(admin, &plan, options, terminal).await
}

async fn fetch_drain_plan(
    admin: &Admin,
    brokers: &Brokers,
    leaving: &BTreeSet<NodeId>,
) -> Result<Vec<PlannedReassignment>, Failure> {
    let (_, assignments) = fetch_assignments(admin).await?;
    plan_drain(brokers, &assignments, leaving).map_err(|stuck| too_few_brokers(brokers, stuck))
}

fn too_few_brokers(brokers: &Brokers, stuck: &Assignment) -> Failure {
    let message = format!(
        "cannot reassign {}: every live broker already has a replica, is cordoned or is being drained",
        stuck.partition
    );
    let mut remedies = vec!["Add a broker".to_owned()];
    let cordoned = cordoned_brokers(brokers);
    if !cordoned.is_empty() {
        remedies.push(format!(
            "uncordon one (cordoned: {}) with `ottla config alter broker ID --delete cordoned.log.dirs`",
            format_list(&cordoned)
        ));
    }
    if 1 < stuck.target.len() {
        remedies.push(format!(
            "lower the replication factor: `ottla partition move {} --replication-factor {}`",
            stuck.partition.topic,
            stuck.target.len() - 1
        ));
    }
    Failure::new(Exit::Conflict, message).with_hint(format!("{}.", remedies.join(", or ")))
}
