//! This broker's share-partitions. Each is loaded on a member's first fetch and unloaded when its group has no share
//! sessions left.
//!
//! Lock order: the metered groups, the share-partition map, one share-partition, then the sessions or a partition.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use dashmap::{DashMap, Entry};
use ottla_config::ShareGroupConfig;
use ottla_metadata::{ClusterImage, ImageDelta};
use ottla_metrics::{Definition, label};
use ottla_node_context::{BrokerLinks, Forwarder};
use ottla_partitions::{FetchIsolation, OffsetSpec, Rejection, ReplicaManager};
use ottla_share::{Group, Member, PersistedState, Revision, ShareKey, StateRequest};
use ottla_types::ErrorCode;
use parking_lot::Mutex;

use super::meters::{ShareGroupMeters, ShareMeters};
use super::share_partition::ANY_LEADER_EPOCH;
use super::task::REVALIDATION_INTERVAL;
use super::{SharePartitionHandle, ShareSessions, ShareStore, TopicIdPartition, group_configs};

/// Manages the share-partitions that this broker leads.
pub struct SharePartitionManager {
    /// The members' share sessions.
    pub sessions: ShareSessions,
    /// Broker-wide metrics.
    pub meters: ShareMeters,
    pub(super) replicas: Arc<ReplicaManager>,
    pub(super) forwarder: Forwarder,
    /// Separate from the store's connections, so that a slow dead-letter topic does not delay acknowledgements.
    pub(super) dead_letter_links: BrokerLinks,
    pub(super) store: Arc<ShareStore>,
    by_group: DashMap<Group, GroupPartitions>,
    /// The groups that have metric series, each with the share-partition that it loaded last.
    metered_groups: Mutex<HashMap<Group, ShareKey>>,
    /// The default group config, and the configs of groups with overrides.
    configs: ArcSwap<(ShareGroupConfig, HashMap<Group, ShareGroupConfig>)>,
}

type GroupPartitions = HashMap<TopicIdPartition, Arc<SharePartitionHandle>>;

/// Metrics of one share-partition.
#[derive(Clone, Debug)]
pub struct SharePartitionMetrics {
    /// The share group.
    pub group: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: Arc<str>,
    /// Number of offsets from the share-partition's start offset through the last delivered record.
    pub in_flight: u64,
    /// Number of runs of in-flight records that share a state.
    pub in_flight_batches: usize,
    /// Number of records below the high watermark that are neither acknowledged nor archived.
    pub lag: u64,
}

impl SharePartitionManager {
    pub(super) fn new(
        replicas: &Arc<ReplicaManager>,
        store: &Arc<ShareStore>,
        forwarder: &Forwarder,
    ) -> Self {
        let defaults = replicas.node.config.load().shares.of_group(|_| None);
        Self {
            sessions: ShareSessions::default(),
            meters: ShareMeters::new(&replicas.node.metrics),
            forwarder: forwarder.clone(),
            dead_letter_links: BrokerLinks::new(replicas.node.clone(), "dead-letters"),
            replicas: replicas.clone(),
            store: store.clone(),
            by_group: DashMap::new(),
            metered_groups: Mutex::default(),
            configs: ArcSwap::from_pointee((defaults, HashMap::new())),
        }
    }

    /// Whether the cluster's finalized features enable share groups.
    pub fn is_enabled(image: &ClusterImage) -> bool {
        image.feature("share.version") >= 1
    }

    /// A group's effective config.
    pub fn config(&self, group: &Group) -> ShareGroupConfig {
        let configs = self.configs.load();
        *configs.1.get(group).unwrap_or(&configs.0)
    }

    pub(crate) fn reconfigure(&self, image: &ClusterImage) {
        let shares = &self.replicas.node.config.load().shares;
        let overrides = group_configs(image, shares).map(|(group, mut overrides)| {
            overrides.has_dead_letters &= image.feature("share.version") >= 2;
            (group.into(), overrides)
        });
        self.configs.store(Arc::new((shares.of_group(|_| None), overrides.collect())));
    }

    pub(super) fn apply(&self, delta: &ImageDelta, image: &ClusterImage) {
        if !Self::is_enabled(image) {
            return self.close();
        }
        let only_creates = delta.partitions.iter().all(|changed| changed.state.old.is_none());
        if only_creates && delta.topics_deleted.is_empty() {
            return;
        }
        for handle in self.all_handles() {
            let topic = image.topic_by_id(handle.key.topic);
            let state = topic.and_then(|topic| topic.partitions.get(&handle.key.partition));
            // If the epoch advanced by two or more, another broker may have been the leader in between.
            let is_leader = state.is_some_and(|it| {
                it.leader == Some(self.replicas.node.id()) && it.leader_epoch <= handle.epoch.next()
            });
            if !is_leader {
                self.unload(&handle, ErrorCode::NotLeaderOrFollower.into());
            }
        }
    }

    pub(super) fn close(&self) {
        self.sessions.clear();
        self.all_handles()
            .iter()
            .for_each(|handle| self.unload(handle, ErrorCode::NotLeaderOrFollower.into()));
    }

    /// Metrics for each loaded share-partition whose log directory is not hung.
    pub fn metrics(&self) -> Vec<SharePartitionMetrics> {
        let to_metrics = |handle: Arc<SharePartitionHandle>| {
            let end = handle.partition.high_watermark();

            // A share fetch holds the lock while it reads the log.
            if handle.partition.is_hung() {
                return None;
            }

            let (in_flight, in_flight_batches, lag) = handle.with_active_partition(|core| {
                (core.in_flight(), core.in_flight_batches(), core.lag(end))
            })?;
            Some(SharePartitionMetrics {
                group: Arc::from(&*handle.key.group),
                topic: Arc::from(handle.partition.topic().as_str()),
                partition: Arc::from(handle.key.partition.to_string()),
                in_flight: in_flight.end.since(in_flight.start),
                in_flight_batches,
                lag,
            })
        };
        self.all_handles().into_iter().filter_map(to_metrics).collect()
    }

    /// Creates a loaded share-partition's series. They outlive it, so that counters survive a restart of the members.
    pub(super) fn register_group_meters(self: &Arc<Self>, handle: &SharePartitionHandle) {
        let key = &handle.key;
        let mut groups = self.metered_groups.lock();
        let registry = &self.replicas.node.metrics;
        handle
            .group_meters
            .get_or_init(|| ShareGroupMeters::new(registry, key, handle.partition.topic()));
        if groups.insert(key.group.clone(), key.clone()).is_none() {
            tokio::spawn(remove_meters_after_deletion(Arc::downgrade(self), key.group.clone()));
        }
    }

    /// Removes a group's series if none of its share-partitions is loaded and its state is gone. Returns whether it did.
    async fn remove_meters_if_deleted(&self, group: &Group) -> bool {
        let is_loaded = || self.by_group.contains_key(group);
        let key = self.metered_groups.lock().get(group).cloned();
        let Some(key) = key else { return false };
        if is_loaded() {
            return false;
        }

        let node = &self.replicas.node;
        let has_topic = node.image.load().topic_by_id(key.topic).is_some();
        let is_uninitialized = |state: PersistedState| state.records.start.is_none();
        if has_topic
            && !self.store.call(&key, StateRequest::Summarize).await.is_ok_and(is_uninitialized)
        {
            return false;
        }

        let mut groups = self.metered_groups.lock();
        if is_loaded() {
            return false;
        }
        groups.remove(group);
        node.metrics.remove_by_label("group", group);
        true
    }

    /// Unloads the group's share-partitions whose state was reset or deleted.
    pub(super) async fn revalidate_group(&self, group: &Group) {
        for pending in
            Vec::from_iter(self.handles_of(group).iter().filter_map(|it| it.revalidate()))
        {
            pending.wait().await;
        }
    }

    /// Counts a partition for which a request failed, broker-wide and for its topic.
    pub fn record_failure(&self, metric: &'static Definition, (topic, _): TopicIdPartition) {
        let node = &self.replicas.node;
        node.metrics.meter(metric, &[]).mark(1);
        if let Some(topic) = node.image.load().topic_by_id(topic) {
            node.metrics
                .meter(metric, &label::Topic { topic: topic.name.as_str() }.pairs())
                .mark(1);
        }
    }

    fn handles_of(&self, group: &Group) -> Vec<Arc<SharePartitionHandle>> {
        self.by_group.get(group).map_or_else(Vec::new, |it| it.values().cloned().collect())
    }

    fn all_handles(&self) -> Vec<Arc<SharePartitionHandle>> {
        self.by_group.iter().flat_map(|group| Vec::from_iter(group.values().cloned())).collect()
    }

    /// Looks up a group's share-partition, loading it if it is missing and `load_if_missing` is set. The caller must
    /// have a share session in the group.
    ///
    /// # Errors
    /// Fails if this broker does not lead the partition, or the share-partition is not loaded.
    pub fn find_or_load(
        self: &Arc<Self>,
        group: &Group,
        partition_id: TopicIdPartition,
        load_if_missing: bool,
    ) -> Result<Arc<SharePartitionHandle>, Rejection> {
        if let Some(handle) = self.by_group.get(group).and_then(|it| it.get(&partition_id).cloned())
        {
            return Ok(handle);
        }

        // The map is not locked meanwhile, because this may wait for a hung disk. If the epoch becomes stale, the next
        // change of leader unloads the share-partition.
        let (topic_id, index) = partition_id;
        let no_name = "";
        let hosted = self.replicas.partitions.find(Some(topic_id), no_name);
        let partition =
            self.replicas.partition_or_error(hosted.as_ref(), Some(topic_id), no_name, index)?;

        // The lookup fails unless this broker is the leader, and reports the current leader epoch.
        let log_end =
            partition.list_offset(OffsetSpec::Latest, FetchIsolation::LogEnd, ANY_LEADER_EPOCH)?;
        let epoch = log_end.and_then(|end| end.epoch);

        if !load_if_missing {
            let text = "this broker has not delivered any records from the partition since becoming its leader";
            return Err(Rejection::with_static_message(ErrorCode::UnknownTopicOrPartition, text));
        }

        let key = ShareKey {
            group: group.clone(),
            topic: topic_id,
            partition: partition.topic_partition().partition,
        };
        let start = || SharePartitionHandle::start(self, key, partition, epoch.unwrap_or_default());
        let mut handles = self.by_group.entry(group.clone()).or_default();
        Ok(handles.entry(partition_id).or_insert_with(start).clone())
    }

    /// Closes a member's session and releases its acquired records. Returns each affected share-partition with the
    /// revision that must be persisted for the release to be durable.
    pub fn end_session(&self, id: &(Group, Member)) -> Vec<(Arc<SharePartitionHandle>, Revision)> {
        self.sessions.remove(id);
        let (group, member) = id;
        let handles = self.handles_of(group);
        let config = self.config(group);
        handles
            .into_iter()
            .filter_map(|handle| handle.release_all(&config, member).map(|it| (handle.clone(), it)))
            .collect()
    }

    /// Closes the sessions that a connection opened.
    pub fn on_disconnect(&self, connection: u64) {
        let sessions = self.sessions.opened_by(connection);
        self.meters.evicted_sessions.mark(sessions.len() as u64);
        sessions.iter().for_each(|id| drop(self.end_session(id)));
    }

    /// Unloads a share-partition if it is idle and its group has no session here; returns whether it did. The group's
    /// offsets may be reset while it has no members, so the next member must reload the state.
    pub(super) fn unload_if_unused(&self, handle: &Arc<SharePartitionHandle>) -> bool {
        let is_unused = || !self.sessions.has_group(&handle.key.group);
        // The handle's lock may be held during a disk read, so wait for it before locking the map.
        if !is_unused() || !handle.is_idle() {
            return false;
        }
        let group = self.by_group.entry(handle.key.group.clone());
        let should_unload = handle.is_idle() && is_unused();
        if should_unload {
            remove(group, handle, ErrorCode::NotLeaderOrFollower.into());
        }
        should_unload
    }

    pub(super) fn unload(&self, handle: &Arc<SharePartitionHandle>, reason: Rejection) {
        // Closing may wait for a disk read, which must not block the other groups in the map.
        handle.close(reason.clone());
        remove(self.by_group.entry(handle.key.group.clone()), handle, reason);
    }
}

/// Polls, because only the group's coordinator learns that the group was deleted.
async fn remove_meters_after_deletion(manager: Weak<SharePartitionManager>, group: Group) {
    loop {
        tokio::time::sleep(REVALIDATION_INTERVAL).await;
        let Some(manager) = manager.upgrade() else { return };
        if manager.remove_meters_if_deleted(&group).await {
            return;
        }
    }
}

fn remove(
    group: Entry<'_, Group, GroupPartitions>,
    handle: &Arc<SharePartitionHandle>,
    reason: Rejection,
) {
    handle.close(reason);
    let Entry::Occupied(mut group) = group else { return };
    let partition_id = (handle.key.topic, handle.key.partition.to_wire());
    let handles = group.get_mut();
    if handles.get(&partition_id).is_some_and(|current| Arc::ptr_eq(current, handle)) {
        handles.remove(&partition_id);
    }
    if handles.is_empty() {
        group.remove();
    }
}
