//! `ottla broker`: list, describe, unregister, drain, undrain, maintenance.

mod drain;
mod modes;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClusterMetadata, Node, PartitionMetadata};
use ottla_metadata::controller::BrokerMode;
use ottla_types::NodeId;
use serde::Serialize;

use super::reassignment::snapshot;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::{Exit, Failure};
use crate::output::{Render, TableRow, Text, format_bytes, format_or_dash};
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
    /// Mark brokers as draining and reassign all their replicas, so that they can be removed
    ///
    /// A draining broker gets no new replicas. If the command is interrupted, run it again to resume.
    Drain(drain::DrainArgs),
    /// Let drained or cordoned brokers receive replicas again
    Undrain {
        /// Broker IDs
        #[arg(value_name = "ID", required = true)]
        ids: Vec<u32>,
    },
    /// Keep brokers in sync but without leaderships, until --off ends it
    Maintenance(modes::MaintenanceArgs),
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

pub(crate) async fn run(
    command: BrokerCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let admin = create_admin(connection)?;
    match command {
        BrokerCommand::List => list(&admin, None, terminal).await,
        BrokerCommand::Describe { id } => describe(&admin, NodeId(id), terminal).await,
        BrokerCommand::Unregister(args) => unregister(&admin, &args, terminal).await,
        BrokerCommand::Drain(args) => drain::drain(&admin, &args, terminal).await,
        BrokerCommand::Undrain { ids } => drain::undrain(&admin, &ids, terminal).await,
        BrokerCommand::Maintenance(args) => modes::maintenance(&admin, &args, terminal).await,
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
    draining: bool,
    maintenance: bool,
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
            draining: false,
            maintenance: false,
            lagging: replicas
                - count(|partition, id| {
                    partition.isr.contains(&id) && partition.replicas.contains(&id)
                }),
        }
    }

    fn state(&self) -> String {
        let states = [
            Some(if self.fenced { "fenced" } else { "live" }),
            self.draining.then_some(if self.replicas == 0 { "drained" } else { "draining" }),
            self.maintenance.then_some("maintenance"),
        ];
        Vec::from_iter(states.into_iter().flatten()).join(",")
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
            self.state(),
            self.leaders.to_string(),
            self.replicas.to_string(),
            self.lagging.to_string(),
        ]
    }
}

/// Prints the brokers with these ids, or all.
async fn list(
    admin: &Admin,
    ids: Option<&BTreeSet<NodeId>>,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut nodes = admin.describe_cluster().await?.brokers;
    nodes.retain(|node| ids.is_none_or(|ids| ids.contains(&node.id)));
    terminal.print(&fetch_brokers(admin, &nodes).await?)?;
    Ok(Exit::Ok)
}

async fn fetch_brokers(admin: &Admin, nodes: &[Node]) -> Result<Vec<Broker>, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let defaults = snapshot::fetch_defaults(admin).await?;
    let broker = |node: &Node| Broker {
        draining: snapshot::has_mode(&defaults, BrokerMode::Draining, node.id),
        maintenance: snapshot::has_mode(&defaults, BrokerMode::Maintenance, node.id),
        ..Broker::new(node, &metadata)
    };
    Ok(nodes.iter().map(broker).collect())
}

async fn find_broker(admin: &Admin, id: NodeId) -> Result<Node, Failure> {
    let nodes = admin.describe_cluster().await?.brokers;
    nodes.into_iter().find(|node| node.id == id).ok_or_else(|| not_registered(id))
}

fn not_registered(id: NodeId) -> Failure {
    Failure::new(Exit::NotFound, format!("broker {id} is not registered"))
        .with_hint("Run `ottla broker list` to see the registered brokers.")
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
        broker: fetch_brokers(admin, &[node]).await?.remove(0),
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
