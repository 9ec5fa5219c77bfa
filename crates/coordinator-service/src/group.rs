//! The group coordinator: one shard for each `__consumer_offsets` partition that this broker leads.
//!
//! The `group` crate makes the decisions and [`super::coordinator`] executes them. This module contains the
//! group-specific parts: settings and the view of topic metadata.

mod kind;
mod metrics;
mod topics;

#[cfg(test)]
mod driver_tests;

use std::sync::Arc;

use ottla_config::BrokerConfig;
use ottla_coordinator::Machine as _;
use ottla_group::{
    Assignor, CommittedOffset, ConsumerTimes, DeletedTopic, GroupConfig, GroupEvent, GroupId,
    MigrationPolicy, Request, Response, ShareRequest, ShareResponse, StreamsRequest,
    StreamsResponse, Topic, Topics,
};
use ottla_log::Admission;
use ottla_metadata::ImageDelta;
use ottla_partitions::{Rejection, ReplicaManager};
use ottla_record::Compression;
use ottla_types::{ErrorCode, PartitionIndex};

use crate::coordinator::{self, Coordinator, CoordinatorResponse};
use crate::error_code::group_rejection;
use kind::{GroupContext, GroupSettings};
pub use metrics::GroupMetrics;
use ottla_node_context::SharedImage;
pub(crate) use topics::configured_groups;

/// The internal topic that stores groups and their offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The group coordinator of this broker. Cheap to clone.
#[derive(Clone)]
pub struct GroupHandle {
    replicas: Arc<ReplicaManager>,
    shards: Coordinator<GroupContext>,
}

impl GroupSettings {
    fn from_config(config: &BrokerConfig) -> Self {
        let groups = &config.groups;
        let mut core = GroupConfig::default();
        core.session_timeout_min = groups.session_timeout_min;
        core.session_timeout_max = groups.session_timeout_max;
        core.initial_rebalance_delay = groups.initial_rebalance_delay;
        core.group_size_max = to_usize(groups.members_max);
        core.consumer_group_size_max = to_usize(groups.consumer.members_max);

        core.consumer = ConsumerTimes {
            session_timeout: groups.consumer.session_timeout.value,
            heartbeat_interval: groups.consumer.heartbeat_interval.value,
            assignment_interval: groups.consumer.assignment_interval.value,
        };
        let preferred = groups.consumer.assignors.first();
        core.consumer_assignor =
            preferred.and_then(|name| Assignor::named(name)).unwrap_or(Assignor::Uniform);
        if let Some(policy) = MigrationPolicy::named(&groups.consumer.migration_policy) {
            core.consumer_migration = policy;
        }
        core.consumer_regex_refresh_interval = groups.consumer.regex_refresh_interval;

        core.share_group_size_max = to_usize(config.shares.members_max);
        core.share = topics::share_times(&config.shares.of_group(|_| None));
        core.share_initialize_retry_interval = config.shares.initialize_retry_interval;

        core.streams_group_size_max = to_usize(config.streams.members_max);
        core.streams = topics::streams_settings(&config.streams, |_| None);

        core.offset_metadata_max = to_usize(groups.offset_metadata_bytes_max);
        core.offsets_retention = groups.offsets_retention;
        core.offsets_retention_check_interval = groups.offsets_retention_check_interval;
        core.commit_timeout = groups.commit_timeout;

        let codec = Compression::from_id(groups.offsets_topic.compression_codec.into());
        Self {
            core,
            compression: codec.unwrap_or(Compression::None),
            load_buffer_size: usize::try_from(groups.load_buffer_bytes).unwrap_or(usize::MAX),
        }
    }
}

fn to_usize(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl GroupHandle {
    /// Creates a coordinator with no shards. Must be called inside a tokio runtime.
    pub fn start(replicas: &Arc<ReplicaManager>) -> Self {
        Self::with_settings(replicas, GroupSettings::from_config(&replicas.node.config.load()))
    }

    fn with_settings(replicas: &Arc<ReplicaManager>, settings: GroupSettings) -> Self {
        let shards = Coordinator::start(&replicas.node, GroupContext::new(settings));
        Self { replicas: replicas.clone(), shards }
    }

    /// Applies a metadata delta: loads partitions that this broker now leads, unloads the others, and deletes the
    /// offsets of deleted topics.
    pub(crate) fn apply_delta(&self, delta: &ImageDelta, image: &SharedImage) {
        self.update_topics(delta, image);
        self.shards.apply_delta(&self.replicas, delta);
        let deleted: Vec<_> = delta
            .topics_deleted
            .iter()
            .map(|topic| DeletedTopic { topic: topic.name.as_str().into(), topic_id: topic.id })
            .collect();
        if !deleted.is_empty() {
            self.shards.broadcast(move |groups| groups.topics_deleted(&deleted));
        }
    }

    fn update_topics(&self, delta: &ImageDelta, image: &SharedImage) {
        let topics: Arc<dyn Topics> = Arc::new(topics::ImageTopics(image.clone()));
        self.shards.context().topics.store(Arc::new(topics.clone()));
        let (changed, created) = topics::changed_topics(delta);
        self.shards
            .broadcast(move |groups| groups.topics_changed(topics.clone(), &changed, created));
    }

    pub(crate) fn reconfigure(&self, image: &SharedImage) {
        let config = self.replicas.node.config.load();
        let mut settings = GroupSettings::from_config(&config);

        settings.core.consumer_of_group =
            Arc::new(topics::consumer_time_overrides(image, &config.groups.consumer));

        let shares = crate::share::group_configs(image, &config.shares);
        let shares = shares
            .map(|(group, overrides)| (GroupId::from(group), topics::share_times(&overrides)));
        settings.core.share_of_group = Arc::new(shares.collect());

        let streams = configured_groups(image).map(|(group, overrides)| {
            (GroupId::from(group), topics::streams_settings(&config.streams, overrides))
        });
        settings.core.streams_of_group = Arc::new(streams.collect());

        // From 4.4-IV1, no broker can be rolled back to a release that needs the padding.
        settings.core.pads_null_marker = image.feature("metadata.version") < 32;

        let current = &self.shards.context().settings;
        if **current.load() != settings {
            current.store(Arc::new(settings.clone()));
            self.shards.broadcast(move |groups| groups.set_config(settings.core.clone()));
        }
    }

    /// Closes all shards on shutdown: pending requests are rejected and nothing more is appended.
    pub(crate) fn close(&self) {
        self.shards.close();
    }

    /// Submits a request to a group's shard. If there is no shard, this broker is not the group's coordinator.
    pub fn submit(&self, group: &GroupId, request: Request) -> CoordinatorResponse<Response> {
        self.submit_to_partition(self.partition_for(group), request)
    }

    /// Whether `group` is a share group that this broker coordinates.
    pub fn is_share_group(&self, group: &GroupId) -> bool {
        let shard = self.shards.led_shard(self.partition_for(group));
        shard.is_some_and(|shard| shard.read_machine(|groups| groups.is_share_group(group)))
    }

    /// Submits a share group request.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the request.
    pub fn submit_share(
        &self,
        group: &GroupId,
        request: ShareRequest,
    ) -> impl Future<Output = Result<ShareResponse, Rejection>> + use<> {
        let pending = self.submit(group, Request::Share(group.clone(), request));
        async move {
            let Some(Response::Share(result)) = pending.wait().await else {
                return Err(ErrorCode::NotCoordinator.into());
            };
            result.map_err(group_rejection)
        }
    }

    /// Submits a streams group request.
    ///
    /// # Errors
    /// Fails if the coordinator rejects the request.
    pub fn submit_streams(
        &self,
        group: &GroupId,
        request: StreamsRequest,
    ) -> impl Future<Output = Result<StreamsResponse, Rejection>> + use<> {
        let pending = self.submit(group, Request::Streams(group.clone(), request));
        async move {
            let Some(Response::Streams(result)) = pending.wait().await else {
                return Err(ErrorCode::NotCoordinator.into());
            };
            match result.map_err(group_rejection)? {
                StreamsResponse::InvalidRequest(text) => {
                    Err(Rejection::with_message(ErrorCode::InvalidRequest, text))
                }
                StreamsResponse::InvalidTopology(text) => {
                    Err(Rejection::with_message(ErrorCode::StreamsInvalidTopology, text))
                }
                StreamsResponse::TopologyDescriptionRejected(text) => Err(Rejection::with_message(
                    ErrorCode::StreamsTopologyDescriptionUpdateFailed,
                    text,
                )),
                response => Ok(response),
            }
        }
    }

    /// The `__consumer_offsets` partition for a group.
    pub fn partition_for(&self, group: &str) -> PartitionIndex {
        let node = &self.replicas.node;
        let partitions = node.config.load().groups.offsets_topic.partitions;
        coordinator::partition_for(node, OFFSETS_TOPIC, partitions, group)
    }

    /// Submits a request to a partition's shard.
    pub fn submit_to_partition(
        &self,
        partition: PartitionIndex,
        request: Request,
    ) -> CoordinatorResponse<Response> {
        self.shards.submit(partition, request)
    }

    /// Like [`Self::submit_to_partition`], for a transactional offset commit. `admission` is the transaction
    /// verification result, which is required for the transaction's first write to this partition.
    pub fn submit_transactional(
        &self,
        partition: PartitionIndex,
        request: Request,
        admission: Admission,
    ) -> CoordinatorResponse<Response> {
        self.shards.submit_transactional(partition, request, admission)
    }

    /// Submits a request to every shard on this broker.
    pub fn submit_to_all(&self, request: &Request) -> Vec<CoordinatorResponse<Response>> {
        self.shards.submit_to_all(|| request.clone())
    }

    pub(crate) fn load_problems(&self) -> crate::LoadProblems {
        self.shards.load_problems()
    }

    /// Average and maximum recent partition load time, in milliseconds.
    pub fn load_times(&self) -> Option<(f64, f64)> {
        self.shards.load_times()
    }

    /// The committed offsets of all groups that this broker coordinates, with their group, topic and partition.
    pub fn offsets(&self) -> Vec<(GroupId, Topic, PartitionIndex, CommittedOffset)> {
        let mut all = Vec::new();
        for shard in self.shards.responsive_shards() {
            shard.read_machine(|groups| {
                let offsets = groups.offsets();
                all.extend(
                    offsets
                        .map(|(group, topic, index, at)| (group.clone(), topic.clone(), index, at)),
                );
            });
        }
        all
    }

    /// The member count of each group on this broker.
    pub fn member_counts(&self) -> Vec<(GroupId, usize)> {
        let mut all = Vec::new();
        for shard in self.shards.responsive_shards() {
            shard.read_machine(|groups| {
                all.extend(groups.sizes().map(|(group, members)| (group.clone(), members)));
            });
        }
        all
    }

    /// Recent events of the groups on this broker, oldest first.
    pub fn history(&self) -> Vec<GroupEvent> {
        let mut all = Vec::new();
        for shard in self.shards.responsive_shards() {
            shard.read_machine(|groups| all.extend(groups.history().cloned()));
        }
        all.sort_by_key(|event| event.at);
        all
    }

    /// Metrics summed over all shards.
    pub fn metrics(&self) -> GroupMetrics {
        let mut sum = *self.shards.context().retired.lock();
        for shard in self.shards.responsive_shards() {
            let (phase, stats) = shard.read_machine(|groups| (groups.phase(), groups.stats()));
            sum.add(phase, &stats);
        }
        sum
    }
}
