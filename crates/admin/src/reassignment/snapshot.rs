//! Builds the planner's input from Kafka's admin APIs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::{Admin, AlterOp, ClientError, ConfigAlteration, ConfigResource, ResourceType};
use ottla_config::BalancerConfig;
use ottla_metadata::controller::{BrokerMode, parse_broker_ids};
use ottla_planner::throttle::Configs;
use ottla_planner::{Broker, Cluster, Disk, Liveness, Partition, ReplicaLog};
use ottla_protocol::describe_log_dirs_response::DescribeLogDirsResult;
use ottla_protocol::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use ottla_types::{ErrorCode, NodeId, PartitionIndex, TopicName, TopicPartition};
use tokio::task::JoinSet;

use crate::partitions::fetch_reassignments;
use crate::{Failure, Reporter};

/// How long a request to one particular broker may take. Short, because the broker may have just failed.
pub(crate) const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two reads that are compared, and the maximum number of comparisons.
pub(crate) const SETTLE_INTERVAL: Duration = Duration::from_millis(100);
const SETTLE_ATTEMPTS: usize = 10;

/// Fetches everything that planning needs.
pub(crate) async fn fetch_for_planning(
    admin: &Admin,
    reporter: &dyn Reporter,
) -> Result<Cluster, Failure> {
    let mut cluster = fetch_settled(admin).await?;
    add_all_disks(admin, &mut cluster).await.iter().for_each(|warning| reporter.warn(warning));
    if cluster.brokers.values().any(|broker| broker.is_cordoned) {
        cluster.keeps_cordoned_replicas = supports_broker_modes(admin).await;
    }
    Ok(cluster)
}

/// Whether the controller is known to have broker modes, and so to let cordoned brokers keep their replicas. Other
/// controllers reject list operations on the modes' configs. The request is only validated.
async fn supports_broker_modes(admin: &Admin) -> bool {
    let name = BrokerMode::Draining.config_key().to_owned();
    let change = ConfigAlteration { name, op: AlterOp::Subtract, value: Some("0".to_owned()) };
    admin
        .alter_configs(&ConfigResource::new(ResourceType::Broker, ""), &[change], true)
        .await
        .is_ok()
}

/// Like [`fetch_assignments`], but reads until two results agree.
pub(crate) async fn fetch_settled(admin: &Admin) -> Result<Cluster, ClientError> {
    // Reassignments come from the controller and replicas from a broker. Around the start and the end of a reassignment
    // they disagree, and its old and new replicas together look like a higher replication factor.
    let mut cluster = fetch_assignments(admin).await?;
    for _ in 0..SETTLE_ATTEMPTS {
        tokio::time::sleep(SETTLE_INTERVAL).await;
        let previous = std::mem::replace(&mut cluster, fetch_assignments(admin).await?);
        let is_same = |(name, new): (_, &Partition)| {
            previous.partitions.get(name).is_none_or(|old| old.target().eq(new.target()))
        };
        if cluster.partitions.iter().all(is_same) {
            break;
        }
    }
    Ok(cluster)
}

/// Fetches the brokers and partitions, without disks and sizes.
pub(crate) async fn fetch_assignments(admin: &Admin) -> Result<Cluster, ClientError> {
    let mut cluster = Cluster::default();
    let defaults = fetch_defaults(admin).await?;
    cluster.disk_threshold_percent = balancer_config(&defaults).disk_threshold_percent;

    for node in admin.describe_cluster().await?.brokers {
        let mut broker = Broker::default();
        broker.rack = node.rack;
        broker.liveness = if node.fenced { Liveness::Down } else { Liveness::Live };
        broker.is_draining = has_mode(&defaults, BrokerMode::Draining, node.id);
        broker.in_maintenance = has_mode(&defaults, BrokerMode::Maintenance, node.id);
        cluster.brokers.insert(node.id, broker);
    }

    // List the reassignments first, to recognize one that completes between the two requests.
    let running = fetch_reassignments(admin).await?;
    for topic in admin.client().metadata(None, false).await?.topics {
        let name = TopicName::parse(&topic.name)
            .map_err(|error| ClientError::Invalid(error.message(&topic.name)))?;
        for state in topic.partitions {
            let mut partition = Partition::default();
            partition.topic_id = ottla_types::TopicId(topic.id);
            partition.replicas = state.replicas;
            partition.isr = state.isr;
            partition.leader = state.leader;
            cluster.partitions.insert(TopicPartition::new(name.clone(), state.index), partition);
        }
    }

    for (name, moving) in running {
        if let Some(partition) =
            from_client(&name).and_then(|name| cluster.partitions.get_mut(&name))
        {
            partition.replicas = moving.replicas;
            partition.adding = moving.adding;
            partition.removing = moving.removing;
        }
    }

    Ok(cluster)
}

/// The cluster-wide broker defaults. They are empty for a user without DescribeConfigs permission, who can still
/// reassign partitions; the controller enforces the broker modes anyway.
pub(crate) async fn fetch_defaults(admin: &Admin) -> Result<Configs, ClientError> {
    match admin.describe_configs(&ConfigResource::new(ResourceType::Broker, ""), None, false).await
    {
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
            Ok(Configs::new())
        }
        entries => Ok(entries?.into_iter().map(|entry| (entry.name, entry.value)).collect()),
    }
}

/// Whether the cluster-wide defaults put broker `id` in `mode`.
pub(crate) fn has_mode(defaults: &Configs, mode: BrokerMode, id: NodeId) -> bool {
    let list = defaults.get(mode.config_key()).and_then(Option::as_deref);
    parse_broker_ids(list.unwrap_or_default()).any(|listed| listed == id)
}

/// The balancer's configs among the cluster-wide defaults.
pub(crate) fn balancer_config(defaults: &Configs) -> BalancerConfig {
    BalancerConfig::read(
        &defaults.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect(),
    )
}

/// Like [`add_disks`], for all brokers.
pub(crate) async fn add_all_disks(admin: &Admin, cluster: &mut Cluster) -> Vec<String> {
    add_disks(admin, cluster, cluster.brokers.keys().copied().collect()).await
}

/// Adds the disks and logs of those of `brokers` that are up, and returns warnings.
pub(crate) async fn add_disks(
    admin: &Admin,
    cluster: &mut Cluster,
    brokers: BTreeSet<NodeId>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut hidden_topics = BTreeSet::new();
    let live = Vec::from_iter(brokers.into_iter().filter(|id| cluster.is_up(*id)));

    for (id, response) in describe_log_dirs(admin, live, true).await {
        let Some(broker) = cluster.brokers.get_mut(&id) else { continue };
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                broker.liveness = Liveness::Unresponsive;
                warnings.push(format!(
                    "broker {id} did not describe its log directories, so it is not chosen for replicas: {error}"
                ));
                continue;
            }
        };

        broker.is_cordoned = is_cordoned(&response);

        // Kafka lists the directories in no particular order.
        let by_path =
            BTreeMap::from_iter(response.results.iter().map(|dir| (dir.log_dir.as_str(), dir)));
        for (path, dir) in by_path {
            let disk_index = broker.disks.len();
            hidden_topics.extend(add_logs(&mut cluster.partitions, id, disk_index, dir));

            let mut disk =
                Disk::new(path, size_or_zero(dir.total_bytes), size_or_zero(dir.usable_bytes));
            disk.is_cordoned = dir.is_cordoned;
            disk.is_offline = dir.error_code != 0;
            broker.disks.push(disk);
        }
    }

    if let Some(topic) = hidden_topics.first() {
        warnings.push(format!(
            "some topics, such as {topic}, are not planned: they have just changed, or you lack the Describe permission"
        ));
    }
    warnings
}

/// Adds the logs in one directory to their partitions. Returns the topics of the logs whose partition is unknown.
fn add_logs(
    partitions: &mut BTreeMap<TopicPartition, Partition>,
    broker: NodeId,
    disk_index: usize,
    dir: &DescribeLogDirsResult,
) -> BTreeSet<TopicName> {
    let mut hidden_topics = BTreeSet::new();

    for topic in &dir.topics {
        let Ok(name) = TopicName::parse(&topic.name) else { continue };
        for replica in &topic.partitions {
            let partition = PartitionIndex::from_wire(replica.partition_index)
                .and_then(|index| partitions.get_mut(&TopicPartition::new(name.clone(), index)));
            let Some(partition) = partition else {
                hidden_topics.insert(name.clone());
                continue;
            };

            let mut log = ReplicaLog::new(broker, disk_index, size_or_zero(replica.partition_size));
            log.is_future = replica.is_future_key;
            partition.logs.push(log);
        }
    }

    hidden_topics
}

fn size_or_zero(bytes: i64) -> u64 {
    u64::try_from(bytes).unwrap_or(0)
}

/// Asks the brokers concurrently and without retries, so that one that has just failed does not hold up the command.
pub(crate) async fn describe_log_dirs(
    admin: &Admin,
    brokers: Vec<NodeId>,
    with_replicas: bool,
) -> BTreeMap<NodeId, Result<DescribeLogDirsResponse, String>> {
    let describe = |id| {
        let client = admin.client().clone();
        let request = DescribeLogDirsRequest { topics: (!with_replicas).then(Vec::new) };
        async move {
            let response = async { client.connect_to_broker(id).await?.send(&request).await };
            let result = match tokio::time::timeout(BROKER_TIMEOUT, response).await {
                Ok(Ok(response)) if response.error_code == 0 => Ok(response),
                Ok(Ok(response)) => Err(ErrorCode::from_code(response.error_code)
                    .unwrap_or(ErrorCode::UnknownServerError)
                    .name()
                    .to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("the request timed out".to_owned()),
            };
            (id, result)
        }
    };
    JoinSet::from_iter(brokers.into_iter().map(describe)).join_all().await.into_iter().collect()
}

/// Whether all online directories are cordoned.
pub(crate) fn is_cordoned(response: &DescribeLogDirsResponse) -> bool {
    !response.results.is_empty()
        && response.results.iter().all(|dir| dir.is_cordoned || dir.error_code != 0)
}

/// The partitions that are being reassigned.
pub(crate) fn reassigning(cluster: &Cluster) -> BTreeSet<TopicPartition> {
    cluster
        .partitions
        .iter()
        .filter(|(_, it)| it.is_reassigning())
        .map(|(name, _)| name.clone())
        .collect()
}

/// Converts the planner's name of a partition to the client's.
pub(crate) fn to_client(name: &TopicPartition) -> ottla_client::TopicPartition {
    ottla_client::TopicPartition::new(name.topic.as_str(), name.partition)
}

/// The reverse of [`to_client`]; `None` if the topic name is invalid.
pub(crate) fn from_client(name: &ottla_client::TopicPartition) -> Option<TopicPartition> {
    Some(TopicPartition::new(TopicName::parse(&name.topic).ok()?, name.partition))
}
