//! The cluster's identity, its disks, and the progress of its reassignments.

use std::collections::{BTreeMap, HashMap};

use ottla_admin::Failure;
use ottla_client::{BrokerError, Client, ClientError, ConfigResource, Node, Request, ResourceType};
use ottla_codec::Str;
use ottla_protocol::describe_log_dirs_request::DescribableLogDirTopic;
use ottla_protocol::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use ottla_types::{ErrorCode, NodeId, PartitionIndex};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::ApiResult;
use crate::session::Caller;

/// The size of each replica, by topic, partition and broker.
pub(super) type ReplicaSizes = HashMap<Str, BTreeMap<(i32, NodeId), u64>>;

/// The most reassignments that are listed.
const REASSIGNMENTS_MAX: usize = 1_000;

pub(super) async fn describe(session: &Caller<'_>) -> ApiResult {
    let admin = session.admin();
    let metadata = admin.client().metadata(Some(&[]), false).await?;
    let mut is_ottla = false;
    for broker in &metadata.brokers {
        let resource = ConfigResource::new(ResourceType::Broker, broker.id.to_string());
        // Without permission the product is unknown; Ottla's views then say which permission is missing.
        is_ottla = admin
            .describe_configs(&resource, Some(&["ottla.version"]), false)
            .await
            .map_or(true, |it| !it.is_empty());
        if is_ottla {
            break;
        }
    }
    Ok(json!({"id": metadata.cluster_id, "ottla": is_ottla}))
}

/// Sends a request to each broker, concurrently and without retries, so that a failed broker delays nothing else.
pub(super) async fn ask_brokers<Q>(
    client: &Client,
    brokers: &[Node],
    request: impl Fn(NodeId) -> Q,
) -> BTreeMap<NodeId, Result<Q::Response, ClientError>>
where
    Q: Request + Send + Sync + 'static,
    Q::Response: Send,
{
    let send = |broker: &Node| {
        let client = client.clone();
        let id = broker.id;
        let request = request(broker.id);
        async move { (id, async { client.connect_to_broker(id).await?.send(&request).await }.await) }
    };
    JoinSet::from_iter(brokers.iter().map(send)).join_all().await.into_iter().collect()
}

/// `topics` selects the replicas to list; `None` means all.
async fn describe_log_dirs(
    client: &Client,
    brokers: &[Node],
    topics: Option<Vec<DescribableLogDirTopic>>,
) -> impl Iterator<Item = (NodeId, Result<DescribeLogDirsResponse, Failure>)> + use<> {
    let responses =
        ask_brokers(client, brokers, |_| DescribeLogDirsRequest { topics: topics.clone() }).await;
    responses.into_iter().map(|(id, response)| {
        let checked = response.map_err(Failure::from).and_then(|response| {
            BrokerError::check(response.error_code, None, || {
                format!("log directories of broker {id}")
            })?;
            Ok(response)
        });
        (id, checked)
    })
}

/// The sizes of the replicas of `partitions`, or of all; with a failure if some broker did not report its replicas.
pub(super) async fn replica_sizes(
    client: &Client,
    brokers: &[Node],
    partitions: Option<BTreeMap<&str, Vec<PartitionIndex>>>,
) -> (ReplicaSizes, Option<Failure>) {
    let topic = |(name, indexes): (&str, Vec<PartitionIndex>)| DescribableLogDirTopic {
        topic: Str::from(name),
        partitions: indexes.iter().map(|it| it.to_wire()).collect(),
    };
    let topics = partitions.map(|partitions| partitions.into_iter().map(topic).collect());
    let mut sizes = ReplicaSizes::new();
    let mut first_failure = None;
    for (id, response) in describe_log_dirs(client, brokers, topics).await {
        let dirs = response.map(|it| it.results).unwrap_or_else(|failure| {
            first_failure.get_or_insert(failure);
            Vec::new()
        });
        for topic in dirs.into_iter().flat_map(|dir| dir.topics) {
            let replicas = topic.partitions.iter().filter(|it| !it.is_future_key);
            let replicas = replicas
                .map(|it| ((it.partition_index, id), it.partition_size.max(0).unsigned_abs()));
            sizes.entry(topic.name).or_default().extend(replicas);
        }
    }
    (sizes, first_failure)
}

pub(super) async fn disks(session: &Caller<'_>) -> ApiResult {
    let admin = session.admin();
    let brokers = admin.client().metadata(Some(&[]), false).await?.brokers;

    let mut disks = Vec::new();
    let mut errors = Vec::new();
    for (id, response) in describe_log_dirs(admin.client(), &brokers, Some(Vec::new())).await {
        match response {
            Ok(response) => disks.extend(response.results.iter().map(|dir| {
                let error = match dir.error_code {
                    0 => None,
                    code => ErrorCode::from_code(code),
                };
                json!({
                    "broker": id.0,
                    "path": dir.log_dir.as_str(),
                    "totalBytes": u64::try_from(dir.total_bytes).ok(),
                    "usableBytes": u64::try_from(dir.usable_bytes).ok(),
                    "error": error.map(ErrorCode::name),
                })
            })),
            Err(failure) => errors.push(failure),
        }
    }

    Ok(json!({"disks": disks, "errors": errors}))
}

pub(super) async fn reassignments(session: &Caller<'_>) -> ApiResult {
    let admin = session.admin();
    let mut moves = admin.list_reassignments(None).await?;
    let total = moves.len();
    moves.sort_by(|one, other| one.partition.cmp(&other.partition));
    moves.truncate(REASSIGNMENTS_MAX);

    let mut partitions = BTreeMap::<&str, Vec<_>>::new();
    for it in &moves {
        partitions.entry(&it.partition.topic).or_default().push(it.partition.partition);
    }
    let brokers = admin.client().metadata(Some(&[]), false).await?.brokers;
    let (sizes, failure) = replica_sizes(admin.client(), &brokers, Some(partitions)).await;

    let rows = moves.iter().map(|it| -> Value {
        let topic = it.partition.topic.as_str();
        let index = it.partition.partition;
        let size =
            |id: &NodeId| sizes.get(&Str::from(topic))?.get(&(index.to_wire(), *id)).copied();
        let ids = |ids: &[NodeId]| Vec::from_iter(ids.iter().map(|id| id.0));

        // Each new replica has to copy as much as the largest one holds.
        let largest = it.replicas.iter().filter_map(size).max().unwrap_or(0);
        json!({
            "topic": topic,
            "partition": index.0,
            "replicas": ids(&it.replicas),
            "adding": ids(&it.adding),
            "removing": ids(&it.removing),
            "totalBytes": it.adding.iter().map(|_| largest).sum::<u64>(),
            "copiedBytes": it.adding.iter().filter_map(size).sum::<u64>(),
        })
    });

    Ok(json!({"total": total, "moves": Vec::from_iter(rows), "errors": Vec::from_iter(failure)}))
}
