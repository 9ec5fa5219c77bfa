//! Standalone partitions for tests in this and other crates.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{Layers, ThrottledReplicas};
use ottla_links::{Clock, Identity, NodeContext, Outgoing};
use ottla_log::{FsStorage, PartitionLog};
use ottla_replica::{Assignment, Durability, Replication};
use ottla_types::{
    DirectoryId, IncarnationId, LeaderEpoch, MonoTime, NodeId, Offset, PartitionEpoch, TopicId,
    TopicPartition, Uuid, WallTime,
};

use crate::{Directory, Machine, Partition, PartitionConfig, ReplicaManager};

/// The state of a partition whose only replica is on this broker. It is the leader even if it is not in sync.
pub(crate) fn single(in_sync: bool) -> Replication {
    let own = NodeId(0);
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![own],
        isr: if in_sync { vec![own] } else { Vec::new() },
        recovering: false,
    };
    Replication { own, leader: Some(own), assignment }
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
        leader_throttled: ThrottledReplicas::Of(Vec::new()),
        follower_throttled: ThrottledReplicas::Of(Vec::new()),
    }
}

/// A partition backed by real files, and its log directory.
pub struct Alone {
    /// The partition, led by this broker.
    pub partition: Arc<Partition>,
    directory: Arc<Directory>,
}

impl Drop for Alone {
    fn drop(&mut self) {
        self.directory.close();
    }
}

/// Creates an empty partition in a directory.
///
/// # Panics
/// If the disk fails.
pub fn alone(folder: &Path, name: TopicPartition, durability: Durability) -> Alone {
    let (storage, now) = (Arc::new(FsStorage::default()), WallTime::from_millis(1));
    let (config, id) = (partition_config(durability), Some(TopicId(Uuid([7; 16]))));
    let log = config.log.clone();
    let log = PartitionLog::create(storage, folder, name, id, Offset::ZERO, log, now);
    let path = folder.display().to_string();
    let directory =
        Directory::start(0, path, Arc::default(), 1).expect("failed to spawn the flusher thread");
    let (directory, only) = (Arc::new(directory), single(true));
    let log = log.expect("failed to create the log");
    let start = MonoTime::ZERO;
    let partition = Partition::new(log, directory.clone(), Arc::new(config), &only, None, start);
    Alone { partition: Arc::new(partition), directory }
}

/// Sets whether the partition's only replica is in sync. If it is not, nothing is committed.
pub fn lead(partition: &Partition, in_sync: bool) {
    partition.set_replication(&single(in_sync), MonoTime::ZERO);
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
    let identity = Identity {
        cluster_id: "test".to_owned(),
        node_id: NodeId(0),
        incarnation: IncarnationId::default(),
        directory: DirectoryId::default(),
    };
    let node =
        Arc::new(NodeContext::new(Clock::start(), identity, layers, config, Outgoing::default()));
    Arc::new(
        ReplicaManager::open(node, Vec::new(), &Machine::local())
            .expect("opening cannot fail without log directories"),
    )
}
