//! DescribeLogDirs (35) and AlterReplicaLogDirs (34): describe and change the log directories of replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_node_context::NodeContext;
use ottla_partitions::{DirectoryView, MoveError, MoveView, ReplicaManager, absolute_log_dir};
use ottla_protocol::alter_replica_log_dirs_request::AlterReplicaLogDirsRequest;
use ottla_protocol::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsResponse,
};
use ottla_protocol::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use ottla_types::{ErrorCode, PartitionIndex, TopicName, TopicPartition};

use crate::request::{Reply, RequestContext};

pub(crate) fn describe(
    node: &Arc<NodeContext>,
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: DescribeLogDirsRequest,
) -> Reply<DescribeLogDirsResponse> {
    if let Err(code) = ctx.check_cluster() {
        let error_code = code.code();
        return Reply::Now(DescribeLogDirsResponse { error_code, ..Default::default() });
    }

    // In this order, because a hung disk blocks the first call until its directory counts as offline. That applies even
    // if no replica is requested, and is how the diagnosis notices the first seconds of a hang.
    let described = describe_replicas(replicas, &request);
    let views = replicas.directories.directory_views();

    // Before metadata.version 4.3-IV0, the controller does not support cordoned directories.
    let version = node.image.load().metadata_version();
    let reports_cordoned = version.is_some_and(|version| version.supports_cordoned_directories());

    let mut results: Vec<_> = views
        .into_iter()
        .map(|view: DirectoryView| DescribeLogDirsResult {
            error_code: if view.offline { ErrorCode::KafkaStorageError.code() } else { 0 },
            log_dir: Str::from(absolute_log_dir(&view.path).display().to_string()),
            topics: Vec::new(),
            total_bytes: view.total_bytes,
            usable_bytes: view.usable_bytes,
            is_cordoned: view.cordoned && reports_cordoned,
        })
        .collect();

    for ((dir_index, name), mut partitions) in described {
        let Some(result) = results.get_mut(dir_index) else { continue };
        // An offline directory lists no replicas.
        if result.error_code == 0 {
            partitions.sort_by_key(|partition| partition.partition_index);
            result.topics.push(DescribeLogDirsTopic { name: Str::from(name), partitions });
        }
    }

    Reply::Now(DescribeLogDirsResponse { results, ..Default::default() })
}

/// The requested replicas and their future logs, by directory index and topic.
fn describe_replicas(
    replicas: &ReplicaManager,
    request: &DescribeLogDirsRequest,
) -> BTreeMap<(usize, String), Vec<DescribeLogDirsPartition>> {
    let is_requested = |topic: &str, partition: i32| match &request.topics {
        None => true,
        Some(topics) => topics
            .iter()
            .any(|requested| requested.topic == topic && requested.partitions.contains(&partition)),
    };

    let mut topics = BTreeMap::<_, Vec<_>>::new();
    let mut add = |dir_index: usize, topic: &str, described: DescribeLogDirsPartition| {
        if is_requested(topic, described.partition_index) {
            topics.entry((dir_index, topic.to_owned())).or_default().push(described);
        }
    };
    let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);

    for partition in replicas.partitions.all() {
        let name = partition.topic_partition();
        let stats = partition.stats();
        let described = DescribeLogDirsPartition {
            partition_index: name.partition.to_wire(),
            partition_size: size(stats.bytes),
            ..Default::default()
        };
        add(partition.dir_index(), &name.topic, described);
    }

    for MoveView { partition, target, end, bytes } in replicas.directories.move_views() {
        let name = partition.topic_partition();
        let stats = partition.stats();
        let described = DescribeLogDirsPartition {
            partition_index: name.partition.to_wire(),
            partition_size: size(bytes),
            offset_lag: stats.log_end.to_wire() - end.to_wire(),
            is_future_key: true,
        };
        add(target, &name.topic, described);
    }

    topics
}

/// Handles AlterReplicaLogDirs. Starts moving an existing replica, or records the preferred directory for a replica
/// that does not exist yet.
pub(crate) fn alter(
    replicas: &Arc<ReplicaManager>,
    ctx: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> Reply<AlterReplicaLogDirsResponse> {
    let authorized = ctx.check_cluster();
    let mut topics: BTreeMap<String, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let results = topics.entry(topic.name.to_string()).or_default();
            for &partition_index in &topic.partitions {
                let alter_replica_dir =
                    |()| alter_replica_dir(replicas, &dir.path, &topic.name, partition_index);
                let outcome = authorized.and_then(alter_replica_dir);
                let error_code = outcome.map_or_else(ErrorCode::code, |()| 0);
                results.push(AlterReplicaLogDirPartitionResult { partition_index, error_code });
            }
        }
    }

    let results = topics
        .into_iter()
        .map(|(name, partitions)| AlterReplicaLogDirTopicResult {
            topic_name: Str::from(name),
            partitions,
        })
        .collect();
    Reply::Now(AlterReplicaLogDirsResponse { results, ..Default::default() })
}

// The checks run in the same order as in Kafka (ReplicaManager.alterReplicaLogDirs).
fn alter_replica_dir(
    replicas: &ReplicaManager,
    path: &str,
    topic: &str,
    partition: i32,
) -> Result<(), ErrorCode> {
    let unknown = || ErrorCode::UnknownTopicOrPartition;
    let index = PartitionIndex::from_wire(partition).ok_or_else(unknown)?;
    let name = TopicName::parse(topic).map_err(|_| unknown())?;
    let name = TopicPartition::new(name, index);
    let target = replicas.directories.resolve_target_dir(path, &name).map_err(MoveError::code)?;

    let hosted = replicas.partitions.find(None, topic);
    match replicas.partition_or_error(hosted.as_ref(), None, topic, partition) {
        Ok(replica) if replica.stats().failed => Err(ErrorCode::KafkaStorageError),
        // `begin_move` blocks: it writes to disk, and may wait for the recovery of the future log.
        Ok(replica) => {
            ottla_net::run_blocking(|| replicas.directories.begin_move(&replica, target))
                .map_err(MoveError::code)
        }
        Err(rejection) if rejection.code == ErrorCode::KafkaStorageError => Err(rejection.code),
        Err(rejection) => {
            replicas.directories.set_preferred_dir(name, target);
            Err(match rejection.code {
                ErrorCode::NotLeaderOrFollower => ErrorCode::ReplicaNotAvailable,
                other => other,
            })
        }
    }
}
