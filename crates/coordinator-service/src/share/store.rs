//! This broker's share coordinator shards, and access to the share coordinators on other brokers.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::ShareConfig;
use ottla_coordinator::{Machine, Phase};
use ottla_group::PartitionSet;
use ottla_metadata::ImageDelta;
use ottla_metrics::{Counter, WindowedStats, table};
use ottla_node_context::BrokerLinks;
use ottla_partitions::{Rejection, ReplicaManager};
use ottla_record::Compression;
use ottla_share::{
    PersistedState, PruneOffset, ShardConfig, ShareError, ShareKey, ShareShard, StateRequest,
};
use ottla_types::{ErrorCode, MonoTime, Offset, PartitionIndex, TopicId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::{SHARE_TOPIC, remote};
use crate::coordinator::{self, Coordinator, CoordinatorKind, Shard};
use crate::error_code::share_rejection;

/// Reads and writes share-partition state through the share coordinators.
pub struct ShareStore {
    replicas: Arc<ReplicaManager>,
    links: BrokerLinks,
    shards: Coordinator<ShareContext>,
    writes: Arc<Counter>,
    /// Recent write latencies, in milliseconds.
    write_times: Arc<WindowedStats>,
}

/// The share coordinator's settings, none of which is dynamic.
struct ShareContext(ShareConfig);

impl CoordinatorKind for ShareContext {
    const TOPIC: &'static str = SHARE_TOPIC;
    const SUBJECT: &'static str = "share-partitions";

    type Machine = ShareShard;

    fn new_machine(&self) -> ShareShard {
        let mut config = ShardConfig::default();
        config.commit_timeout = self.0.write_timeout;
        config.updates_per_snapshot = self.0.updates_per_snapshot;
        config.snapshot_age_max = self.0.snapshot_age_max;
        config.prune_interval = self.0.prune_interval;
        ShareShard::new(config)
    }

    fn load_buffer_size(&self) -> usize {
        usize::try_from(self.0.load_buffer_bytes).unwrap_or(usize::MAX)
    }

    fn compression(&self) -> Compression {
        Compression::from_id(self.0.compression_codec.into()).unwrap_or(Compression::None)
    }

    fn skipped_records(machine: &ShareShard) -> &ottla_coordinator::SkippedRecords {
        machine.skipped_records()
    }

    fn not_coordinator_response(_: (ShareKey, StateRequest)) -> Result<PersistedState, ShareError> {
        Err(ShareError::NotCoordinator)
    }

    fn execute_effect(shard: &Arc<Shard<Self>>, PruneOffset(before): PruneOffset) {
        if let Err(code) = shard.partition().delete_records(before.to_wire()) {
            tracing::debug!(partition = %shard.index(), %code, "failed to prune old share state records");
        }
    }
}

impl ShareStore {
    pub(super) fn start(replicas: &Arc<ReplicaManager>) -> Self {
        let node = &replicas.node;
        Self {
            replicas: replicas.clone(),
            links: BrokerLinks::new(node.clone(), "shares"),
            writes: node.metrics.counter(&table::SHARE_STATE_WRITES, &[]),
            write_times: Arc::default(),
            shards: Coordinator::start(node, ShareContext(node.config.load().shares.clone())),
        }
    }

    /// The numbers of loading, active and failed shards on this broker.
    pub fn shard_counts(&self) -> [usize; 3] {
        let all = Vec::from_iter(
            self.shards.responsive_shards().iter().map(|it| it.read_machine(Machine::phase)),
        );
        [Phase::Loading, Phase::Active, Phase::Closed]
            .map(|phase| all.iter().filter(|it| **it == phase).count())
    }

    pub(super) fn apply(&self, delta: &ImageDelta) {
        self.shards.apply_delta(&self.replicas, delta);
        let deleted: Vec<_> = delta.topics_deleted.iter().map(|topic| topic.id).collect();
        if !deleted.is_empty() {
            self.shards.broadcast(move |shares| shares.topics_deleted(&deleted));
        }
    }

    pub(super) fn close(&self) {
        self.shards.close();
    }

    pub(crate) fn load_problems(&self) -> crate::LoadProblems {
        self.shards.load_problems()
    }

    /// Average and maximum recent partition load time, in milliseconds.
    pub fn load_times(&self) -> Option<(f64, f64)> {
        self.shards.load_times()
    }

    /// Average and maximum recent write latency, in milliseconds.
    pub fn write_times(&self) -> Option<(f64, f64)> {
        self.write_times.read(self.replicas.node.clock.now().since(MonoTime::ZERO))
    }

    /// The offset up to which each partition that this broker coordinates has been pruned.
    pub fn pruned_offsets(&self) -> Vec<(PartitionIndex, Offset)> {
        let shards = self.shards.shards().into_iter();
        shards
            .filter_map(|it| {
                Some((
                    it.index(),
                    it.partition().with_log_unless_hung(|log| log.log_start_offset())?,
                ))
            })
            .collect()
    }

    /// Connections to other brokers.
    pub fn links(&self) -> &BrokerLinks {
        &self.links
    }

    /// The [`SHARE_TOPIC`] partition for the string form of a [`ShareKey`].
    pub fn partition_for(&self, key: &str) -> PartitionIndex {
        let node = &self.replicas.node;
        coordinator::partition_for(
            node,
            SHARE_TOPIC,
            node.config.load().topics.share_log.partitions,
            key,
        )
    }

    /// Sends a request to this broker's share coordinator. It is submitted during this call, not when the future is
    /// polled, so that requests stay in order.
    ///
    /// # Errors
    /// Fails if this broker is not the coordinator or the coordinator rejects the request.
    pub fn call_local(
        &self,
        key: ShareKey,
        operation: StateRequest,
    ) -> impl Future<Output = Result<PersistedState, Rejection>> + use<> {
        let image = self.replicas.node.image.load();
        let exists = image
            .topic_by_id(key.topic)
            .is_some_and(|it| it.partitions.contains_key(&key.partition));

        let clock = self.replicas.node.clock;
        let started = Instant::now();
        let write_times =
            matches!(operation, StateRequest::Write(..)).then(|| self.write_times.clone());
        self.writes.add(write_times.is_some().into());

        let pending = exists
            .then(|| self.shards.submit(self.partition_for(&key.to_string()), (key, operation)));

        async move {
            let pending = pending.ok_or(ErrorCode::UnknownTopicOrPartition)?.wait().await;
            if let Some(times) = write_times {
                times.record(
                    clock.now().since(MonoTime::ZERO),
                    started.elapsed().as_secs_f64() * 1000.0,
                );
            }
            pending.unwrap_or(Err(ShareError::NotCoordinator)).map_err(share_rejection)
        }
    }

    /// Sends a request to the local or remote coordinator, without retrying.
    pub(super) async fn call(
        &self,
        key: &ShareKey,
        operation: StateRequest,
    ) -> Result<PersistedState, Rejection> {
        let leader =
            self.replicas.node.image.load().topic(SHARE_TOPIC).and_then(|topic| {
                topic.partitions.get(&self.partition_for(&key.to_string()))?.leader
            });
        match leader {
            Some(leader) if leader == self.replicas.node.id() => {
                self.call_local(key.clone(), operation).await
            }
            Some(leader) => remote::call(&self.links, leader, key, operation).await,
            None => {
                let text = "the __share_group_state topic has not been created yet, or its partition has no leader";
                Err(Rejection::with_static_message(ErrorCode::CoordinatorNotAvailable, text))
            }
        }
    }

    /// Sends a request for each of a group's partitions, retrying retriable errors for a limited time.
    pub async fn call_for_each_partition(
        self: &Arc<Self>,
        group: &str,
        partitions: &PartitionSet,
        make_operation: impl Fn(TopicId, PartitionIndex) -> StateRequest,
    ) -> Vec<(ShareKey, Result<PersistedState, Rejection>)> {
        // Stop retrying before the group coordinator requests the same work again, after `initialize_retry_interval`.
        let deadline = Instant::now() + self.shards.context().0.initialize_retry_interval * 2 / 3;

        let mut calls = JoinSet::new();
        let mut results = Vec::new();
        for (topic, indexes) in partitions {
            for partition in indexes {
                if calls.len() >= MAX_CONCURRENT_CALLS {
                    results.extend(calls.join_next().await.and_then(Result::ok));
                }
                let key = ShareKey { group: group.into(), topic: *topic, partition: *partition };
                let store = self.clone();
                let operation = make_operation(*topic, *partition);
                calls.spawn(async move {
                    let result = store.call_with_retry(&key, &operation, deadline).await;
                    if result.is_ok() && matches!(operation, StateRequest::Initialize(_, Some(_))) {
                        store.raise_leader_epoch(&key, deadline).await;
                    }
                    (key, result)
                });
            }
        }

        results.extend(calls.join_all().await);
        results.sort_by(|left, right| left.0.cmp(&right.0));
        results
    }

    /// Dates a reset offset, which would otherwise seem older than the last unclean election, and be rewound.
    async fn raise_leader_epoch(&self, key: &ShareKey, deadline: Instant) {
        let image = self.replicas.node.image.load_full();
        let state =
            image.topic_by_id(key.topic).and_then(|topic| topic.partitions.get(&key.partition));
        let read = StateRequest::Read(state.map(|it| it.leader_epoch));

        if let Err(Rejection { code, .. }) = self.call_with_retry(key, &read, deadline).await {
            tracing::warn!(%key, %code, "failed to store the leader epoch of a reset offset");
        }
    }

    async fn call_with_retry(
        &self,
        key: &ShareKey,
        operation: &StateRequest,
        deadline: Instant,
    ) -> Result<PersistedState, Rejection> {
        let mut backoff = MIN_BACKOFF;
        let mut last_error = ErrorCode::CoordinatorNotAvailable.into();
        while Instant::now() < deadline {
            match timeout_at(deadline, self.call(key, operation.clone())).await {
                Ok(Err(rejection)) if is_retriable(&rejection) => last_error = rejection,
                Ok(result) => return result,
                Err(_) => break,
            }
            sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        Err(last_error)
    }
}

/// Whether a retry may succeed. This includes an unknown topic, since the coordinator's metadata may be lagging.
pub(super) fn is_retriable(rejection: &Rejection) -> bool {
    use ErrorCode as E;
    matches!(
        rejection.code,
        E::NotCoordinator
            | E::CoordinatorNotAvailable
            | E::CoordinatorLoadInProgress
            | E::UnknownTopicOrPartition
            | E::RequestTimedOut
    )
}

pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(10);
pub(super) const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum number of requests that one `call_for_each_partition` has in flight.
const MAX_CONCURRENT_CALLS: usize = 64;
