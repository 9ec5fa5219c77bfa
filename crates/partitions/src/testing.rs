//! Standalone partitions for tests in this and other crates.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Layers, ThrottledReplicas};
use ottla_log::{FsStorage, PartitionLog};
use ottla_node_context::{Clock, NodeContext, NodeIdentity, OutgoingSecurity};
use ottla_replica::{Assignment, Durability, Replication};
use ottla_types::{
    DirectoryId, IncarnationId, LeaderEpoch, MonoTime, NodeId, Offset, PartitionEpoch, TopicId,
    TopicPartition, Uuid, WallTime,
};

use crate::{DirectoryHandle, HostInfo, Partition, PartitionConfig, ReplicaManager};

/// The state of a partition whose only replica is on this broker. It is the leader even if it is not in sync.
pub(crate) fn single_replica(in_sync: bool) -> Replication {
    let node = NodeId(0);
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![node],
        isr: if in_sync { vec![node] } else { Vec::new() },
        recovering: false,
    };
    Replication { own: node, leader: Some(node), assignment }
}

/// Kafka's defaults, except that files are deleted immediately.
pub(crate) fn partition_config(durability: Durability) -> PartitionConfig {
    PartitionConfig {
        log: Arc::default(),
        durability,
        min_insync_replicas: 1,
        file_delete_delay: Duration::ZERO,
        flush_messages: None,
        flush_age: None,
        lag_max: Duration::from_secs(30),
        tiering: None,
        is_managed_by_registry: false,
        mirror: None,
        leader_throttled: ThrottledReplicas::Of(Vec::new()),
        follower_throttled: ThrottledReplicas::Of(Vec::new()),
    }
}

/// A partition backed by real files, and its log directory.
pub struct StandalonePartition {
    /// The partition, led by this broker.
    pub partition: Arc<Partition>,
    directory: Arc<DirectoryHandle>,
}

impl Drop for StandalonePartition {
    fn drop(&mut self) {
        self.directory.close();
    }
}

/// Creates an empty partition in a directory.
///
/// # Panics
/// If the disk fails.
pub fn standalone_partition(
    dir: &Path,
    name: TopicPartition,
    durability: Durability,
) -> StandalonePartition {
    let storage = Arc::new(FsStorage::default());
    let now = WallTime::from_millis(1);
    let config = partition_config(durability);
    let id = Some(TopicId(Uuid([7; 16])));
    let log = config.log.clone();
    let log = PartitionLog::create(storage, dir, name, id, Offset::ZERO, log, now);
    let path = dir.display().to_string();
    let directory = DirectoryHandle::start(0, path, Arc::default(), 1)
        .expect("failed to spawn the flusher thread");
    let directory = Arc::new(directory);
    let replication = single_replica(true);
    let log = log.expect("failed to create the log");
    let start = MonoTime::ZERO;
    let partition =
        Partition::new(log, directory.clone(), Arc::new(config), &replication, None, start);
    StandalonePartition { partition: Arc::new(partition), directory }
}

/// Sets whether the partition's only replica is in sync. If it is not, nothing is committed.
pub fn set_in_sync(partition: &Partition, in_sync: bool) {
    partition.set_replication(&single_replica(in_sync), &[], MonoTime::ZERO);
}

/// A replica manager without log directories. Must be called inside a tokio runtime.
pub fn empty_manager() -> Arc<ReplicaManager> {
    let settings = [
        ("process.roles", "broker,controller"),
        ("node.id", "0"),
        ("controller.listener.names", "CONTROLLER"),
        ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
        ("controller.quorum.voters", "0@127.0.0.1:9093"),
    ];
    let settings: BTreeMap<_, _> =
        settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let layers = Layers::new(settings);
    let config = layers.config().expect("these settings are valid");
    let identity = NodeIdentity {
        cluster_id: "test".to_owned(),
        node_id: NodeId(0),
        incarnation: IncarnationId::default(),
        directory: DirectoryId::default(),
    };
    let node = Arc::new(NodeContext::new(
        Clock::start(),
        identity,
        layers,
        config,
        OutgoingSecurity::default(),
    ));
    Arc::new(
        ReplicaManager::open(node, Vec::new(), &HostInfo::local())
            .expect("opening cannot fail without log directories"),
    )
}
