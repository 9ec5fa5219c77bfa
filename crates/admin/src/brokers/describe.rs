//! Lists and describes brokers, with their leader and replica counts.

use ottla_client::{Admin, ClusterMetadata, LogDir, Node, PartitionMetadata};
use ottla_metadata::controller::BrokerMode;
use ottla_types::NodeId;
use serde::Serialize;

use super::not_registered;
use crate::Failure;
use crate::reassignment::snapshot;

/// The state and load of a registered broker.
#[derive(Debug, Serialize)]
pub struct BrokerRow {
    /// The broker ID.
    pub id: u32,
    /// The advertised host and port.
    pub address: String,
    /// The broker's `broker.rack`.
    pub rack: Option<String>,
    /// Whether the controller has fenced the broker, which usually means that it is down.
    pub fenced: bool,
    /// The number of partitions that it leads.
    pub leaders: usize,
    /// The number of replicas that are assigned to it.
    pub replicas: usize,
    /// The number of out-of-sync replicas.
    pub lagging: usize,
    /// Whether it gets no new replicas.
    pub draining: bool,
    /// Whether it is in maintenance mode.
    pub maintenance: bool,
}

/// A broker with its log directories.
#[derive(Debug, Serialize)]
pub struct BrokerReport {
    /// The state and load.
    #[serde(flatten)]
    pub broker: BrokerRow,
    /// The log directories; empty for a fenced broker.
    pub directories: Vec<LogDirRow>,
}

/// The usage of one log directory.
#[derive(Debug, Serialize)]
pub struct LogDirRow {
    /// The path on the broker.
    pub path: String,
    /// The number of replicas in it.
    pub replicas: usize,
    /// The total size of those replicas.
    pub used_bytes: u64,
    /// The free space of its volume, if the broker reports it.
    pub usable_bytes: Option<u64>,
    /// Why the directory is offline.
    pub error: Option<String>,
}

/// What decides whether a broker can be unregistered safely.
#[derive(Debug)]
pub struct Registration {
    /// Whether the controller has fenced the broker.
    pub fenced: bool,
    /// The number of replicas that are assigned to it.
    pub replicas: usize,
}

/// Lists the registered brokers with these IDs, or all.
pub async fn list_brokers(
    admin: &Admin,
    ids: Option<&[NodeId]>,
) -> Result<Vec<BrokerRow>, Failure> {
    let mut nodes = admin.describe_cluster().await?.brokers;
    nodes.retain(|node| ids.is_none_or(|ids| ids.contains(&node.id)));
    fetch_rows(admin, &nodes).await
}

/// Describes a registered broker and, unless it is fenced, its log directories.
pub async fn describe_broker(admin: &Admin, id: NodeId) -> Result<BrokerReport, Failure> {
    let node = find_broker(admin, id).await?;
    // A fenced broker is usually down, so its log directories cannot be described.
    let directories = if node.fenced { Vec::new() } else { admin.describe_log_dirs(id).await? };

    Ok(BrokerReport {
        broker: fetch_rows(admin, &[node]).await?.remove(0),
        directories: directories.into_iter().map(log_dir_row).collect(),
    })
}

/// Fetches the state of a broker that is to be unregistered. Fails if it is not registered.
pub async fn fetch_registration(admin: &Admin, id: NodeId) -> Result<Registration, Failure> {
    let node = find_broker(admin, id).await?;
    let metadata = admin.client().metadata(None, false).await?;
    Ok(Registration { fenced: node.fenced, replicas: assigned_to(&metadata, id).count() })
}

async fn find_broker(admin: &Admin, id: NodeId) -> Result<Node, Failure> {
    let nodes = admin.describe_cluster().await?.brokers;
    nodes.into_iter().find(|node| node.id == id).ok_or_else(|| not_registered(id))
}

async fn fetch_rows(admin: &Admin, nodes: &[Node]) -> Result<Vec<BrokerRow>, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let defaults = snapshot::fetch_defaults(admin).await?;

    let rows = nodes.iter().map(|node| BrokerRow {
        id: node.id.0,
        address: node.address.to_string(),
        rack: node.rack.clone(),
        fenced: node.fenced,
        leaders: all_partitions(&metadata).filter(|it| it.leader == Some(node.id)).count(),
        replicas: assigned_to(&metadata, node.id).count(),
        lagging: assigned_to(&metadata, node.id).filter(|it| !it.isr.contains(&node.id)).count(),
        draining: snapshot::has_mode(&defaults, BrokerMode::Draining, node.id),
        maintenance: snapshot::has_mode(&defaults, BrokerMode::Maintenance, node.id),
    });
    Ok(rows.collect())
}

fn assigned_to(metadata: &ClusterMetadata, id: NodeId) -> impl Iterator<Item = &PartitionMetadata> {
    all_partitions(metadata).filter(move |partition| partition.replicas.contains(&id))
}

fn all_partitions(metadata: &ClusterMetadata) -> impl Iterator<Item = &PartitionMetadata> {
    metadata.topics.iter().flat_map(|topic| &topic.partitions)
}

fn log_dir_row(directory: LogDir) -> LogDirRow {
    LogDirRow {
        path: directory.path,
        replicas: directory.replicas.len(),
        used_bytes: directory.replicas.iter().map(|replica| replica.size_bytes).sum(),
        usable_bytes: directory.usable_bytes,
        error: directory.error.map(|error| error.to_string()),
    }
}
