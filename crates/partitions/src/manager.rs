//! The replica manager, which owns everything that a broker stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ottla_log::{DirectoryError, FsStorage, Storage};
use ottla_metadata::{
    ClusterImage, ConfigKind, ConfigResource, ImageDelta, PartitionState, TopicImage,
};
use ottla_node_context::NodeContext;
use ottla_replica::Replication;
use ottla_types::{DirectoryId, ErrorCode, LeaderEpoch, MonoTime, NodeId, PartitionIndex, TopicId};

use crate::alter_partition::IsrChangeQueue;
use crate::cleaner::Cleaner;
use crate::config::{PartitionConfigCache, to_replication};
use crate::directories::{
    ConfiguredDirectory, HostInfo, LogDirectories, lost_replicas, write_blocked_replicas,
};
use crate::fetcher::ReplicaFetcherManager;
use crate::housekeeping::{Housekeeping, HousekeepingComponents, HousekeepingTask};
use crate::partition::Partition;
use crate::partitions::{HostedTopic, Partitions};
use crate::progress::Progress;
use crate::rejection::Rejection;
use crate::scrub::LogScrubber;
use crate::stats::BrokerTopicStats;
use crate::throttles::ReplicationQuotas;

mod deferred;

/// A broker's log directories, the partitions in them, and the components that operate on them.
///
/// Wires these components together and passes metadata changes on to them.
pub struct ReplicaManager<S: Storage = FsStorage> {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Partitions with a replica on this broker.
    pub partitions: Arc<Partitions<S>>,
    /// The log directories.
    pub directories: Arc<LogDirectories<S>>,
    /// Compacts logs.
    pub cleaner: Arc<Cleaner<S>>,
    /// Verifies logs.
    pub scrub: Arc<LogScrubber<S>>,
    /// Pending ISR changes for the partitions that this broker leads.
    pub isr_changes: Arc<IsrChangeQueue<S>>,
    /// Fetchers for the partitions that this broker follows.
    pub fetchers: Arc<ReplicaFetcherManager<S>>,
    /// Replication quotas.
    pub throttles: Arc<ReplicationQuotas>,
    /// Notified when this broker becomes leader of partitions with followers. The followers' delayed fetches then
    /// return early, so that their next fetches can include those partitions.
    pub new_followers: LastLeadershipGain,
    /// Per-topic traffic metrics.
    pub stats: Arc<BrokerTopicStats>,
    /// Whether the node has refused to start and is about to exit.
    startup_aborted: AtomicBool,
    deferred: parking_lot::Mutex<deferred::DeferredChanges>,
}

impl<S: Storage> std::fmt::Debug for ReplicaManager<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaManager").field("node", &self.node.id()).finish_non_exhaustive()
    }
}

/// Tracks when this broker last became leader of partitions with followers.
#[derive(Debug, Default)]
pub struct LastLeadershipGain {
    /// Notified on such a leadership change, unless fetches already have the shortest wait.
    pub changed: ottla_net::WorkerShards<tokio::sync::Notify>,
    last_change: AtomicU64,
}

impl LastLeadershipGain {
    /// Records that this broker has just become leader of a partition with followers.
    pub fn record_became_leader(&self, now: MonoTime) {
        let has_long_waits = self.max_fetch_wait(now) != Some(SHORTEST_FETCH_WAIT);
        self.last_change.store(now.as_nanos(), Ordering::Release);
        if has_long_waits {
            self.changed.iter().for_each(tokio::sync::Notify::notify_waiters);
        }
    }

    /// Whether followers may not have learned of their new leader yet.
    pub fn expects_new_followers(&self, now: MonoTime) -> bool {
        let last_change = self.last_change.load(Ordering::Acquire);
        last_change > 0 && now.since(MonoTime::from_nanos(last_change)) < NEW_FOLLOWER_WINDOW
    }

    /// The limit on the wait of a follower's fetch, which cannot add new partitions until it returns. It grows with the
    /// time since the election, so it delays a late follower by at most an eighth.
    pub fn max_fetch_wait(&self, now: MonoTime) -> Option<Duration> {
        let elapsed = now.since(MonoTime::from_nanos(self.last_change.load(Ordering::Acquire)));
        self.expects_new_followers(now).then(|| SHORTEST_FETCH_WAIT.max(elapsed / 8))
    }
}

/// How long after an election followers may not know their new leader. Brokers apply metadata at about the same time.
const NEW_FOLLOWER_WINDOW: Duration = Duration::from_secs(1);

const SHORTEST_FETCH_WAIT: Duration = Duration::from_millis(10);

impl<S: Storage> ReplicaManager<S> {
    /// Takes ownership of the opened directories. Partitions are opened once the metadata assigns them to this broker.
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if a checkpoint is malformed or a thread cannot be spawned.
    pub fn open(
        node: Arc<NodeContext>,
        directories: Vec<ConfiguredDirectory<S>>,
        host: &HostInfo,
    ) -> Result<Self, DirectoryError> {
        let partitions = Arc::new(Partitions::default());
        let throttles = Arc::new(ReplicationQuotas::default());
        let stats = Arc::new(BrokerTopicStats::new(node.metrics.clone()));
        let directories = LogDirectories::open(
            node.clone(),
            partitions.clone(),
            stats.clone(),
            directories,
            host,
        )?;
        let directories = Arc::new(directories);

        let cleaner = Cleaner::new(node.clone(), partitions.clone(), directories.clone());
        let scrub = LogScrubber::new(node.clone(), partitions.clone(), directories.clone());
        let isr_changes = IsrChangeQueue::new(node.clone(), partitions.clone(), stats.clone());
        let fetchers = ReplicaFetcherManager::new(
            node.clone(),
            directories.clone(),
            throttles.clone(),
            stats.clone(),
        );

        Ok(Self {
            node,
            partitions,
            directories,
            cleaner: Arc::new(cleaner),
            scrub: Arc::new(scrub),
            isr_changes: Arc::new(isr_changes),
            fetchers: Arc::new(fetchers),
            throttles,
            new_followers: LastLeadershipGain::default(),
            stats,
            startup_aborted: AtomicBool::new(false),
            deferred: Default::default(),
        })
    }

    /// Starts the periodic housekeeping task for partitions and directories.
    pub fn start_housekeeping(&self) -> HousekeepingTask {
        HousekeepingTask::start(self.housekeeping())
    }

    /// Creates the housekeeping without starting its task, for a caller that calls [`Housekeeping::tick`] itself.
    pub fn housekeeping(&self) -> Housekeeping<S> {
        Housekeeping::new(HousekeepingComponents {
            node: self.node.clone(),
            directories: self.directories.clone(),
            fetchers: self.fetchers.clone(),
            isr_changes: self.isr_changes.clone(),
            cleaner: self.cleaner.clone(),
            scrub: self.scrub.clone(),
        })
    }

    /// Applies a new metadata image to the partitions. Called for each image, in order.
    pub fn apply_metadata(&self, delta: &ImageDelta, image: &ClusterImage) {
        if let Some(reason) = self.directories.tiered_log_error(delta, image) {
            self.startup_aborted.store(true, Ordering::Release);
            self.node.report_fatal(reason);
        }
        if self.startup_aborted.load(Ordering::Acquire) {
            return;
        }

        self.delete_topics(&delta.topics_deleted);

        let local_node = self.node.id();
        let mut missing = Vec::new();
        let mut awaits_election = false;
        for changed in &delta.partitions {
            let id = (changed.topic.id, changed.partition);
            let Some(state) =
                changed.state.new.as_deref().filter(|new| new.replicas.contains(&local_node))
            else {
                self.delete_partition(&changed.topic, changed.partition);
                continue;
            };

            self.directories.update_leaderless(id, Some(state));
            awaits_election |= state.leader.is_none()
                && (state.replicas.len() > 1 || !state.has_eligible_replica());
            match self.partitions.by_id(id) {
                Some(partition) => {
                    self.update_partition(&partition, changed.state.old.as_deref(), state, image)
                }
                None => missing.push((changed, state)),
            }
        }

        self.directories.sync_deletions();
        for (partition, state) in self.directories.open_partitions(&missing, image) {
            // Pass no previous state: a newly opened partition needs a fetcher even if its leader has not changed.
            self.update_partition(&partition, None, state, image);
        }

        self.directories.on_metadata_applied(delta, image);
        self.directories.report_possible_data_loss(delta);
        self.notify_of_inactive_brokers(delta, image);
        // The heartbeat reports the logs that the controller compares to elect a leader.
        if awaits_election {
            self.directories.heartbeat_soon.notify_one();
        }
    }

    /// Whether the broker must not be unfenced yet.
    pub fn must_stay_fenced(&self, image: &ClusterImage) -> bool {
        let can_report =
            image.metadata_version().is_some_and(|version| version.supports_directory_assignment());
        self.startup_aborted.load(Ordering::Acquire)
            || can_report && self.directories.has_unreported_losses(image)
    }

    fn delete_topics(&self, topics: &[Arc<TopicImage>]) {
        let all =
            || topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
        let is_local = |state: &PartitionState| state.replicas.contains(&self.node.id());
        let local = all().filter(|(_, (_, state))| is_local(state)).count();
        let progress = Progress::start("deleting logs", local);
        for (topic, (index, state)) in all() {
            self.delete_partition(topic, *index);
            if is_local(state) {
                progress.advance();
            }
        }
    }

    fn delete_partition(&self, topic: &TopicImage, index: PartitionIndex) {
        self.fetchers.remove_partition(topic.id, index);
        self.directories.delete_partition(topic, index);
    }

    fn update_partition(
        &self,
        partition: &Arc<Partition<S>>,
        before: Option<&PartitionState>,
        state: &PartitionState,
        image: &ClusterImage,
    ) {
        // If a failed log is recovered here, ignore its previous state, so that it is added to a fetcher again.
        let is_recovered = before.is_some() && self.directories.recover_failed_log(partition);
        let before = if is_recovered { None } else { before };

        let replication = to_replication(state, self.node.id());
        let write_blocked = write_blocked_replicas(state, image);
        let is_write_blocked = write_blocked.contains(&self.node.id());
        let has_changed =
            self.directories.set_reported_write_blocked(partition.id(), is_write_blocked);
        let is_lost =
            |state: &PartitionState| state.directory(self.node.id()) == Some(DirectoryId::LOST);
        let is_writable_again = has_changed && !is_write_blocked;
        let is_no_longer_lost = before.is_some_and(is_lost) && !is_lost(state);
        if (is_writable_again || is_no_longer_lost) && state.leader.is_none() {
            self.directories.resend_assignment(partition.id(), state);
        }

        partition.set_ineligible_followers(
            write_blocked.iter().copied().chain(lost_replicas(state)).collect(),
        );
        if before.is_none_or(|old| old.leader_epoch != state.leader_epoch) {
            self.apply_deferred_config(partition, image);
            self.directories.apply_pending_cut(partition);
        }
        self.set_replication(partition, &replication, state);

        // `continue_repair` may end the wait, so check both before and after it.
        let awaited_repair = self.directories.awaits_repair(partition.id(), state);
        self.directories.continue_repair(partition, state);
        self.directories.reconcile_directory_with_image(partition, state, image);

        if self.directories.awaits_repair(partition.id(), state) {
            self.fetchers.follow(partition, None);
        } else {
            // A replica that was awaiting repair has no fetcher, so it needs one even if its leader has not changed.
            let before = if awaited_repair { None } else { before };
            self.follow_leader(partition, before, &replication);
        }
    }

    fn set_replication(
        &self,
        partition: &Partition<S>,
        replication: &Replication,
        state: &PartitionState,
    ) {
        let mut joining = state.adding.clone();
        joining.retain(|node| !state.is_leader_or_in_isr_or_elr(*node));

        if partition.set_replication(replication, &joining, self.node.clock.now()) {
            self.isr_changes.enqueue(partition);
        }
    }

    /// Starts fetching from the partition's leader, unless this broker is the leader.
    fn follow_leader(
        &self,
        partition: &Arc<Partition<S>>,
        before: Option<&PartitionState>,
        replication: &Replication,
    ) {
        let Replication { own: local_node, leader, assignment } = replication;
        let new_epoch = before.is_none_or(|old| {
            old.leader_epoch != assignment.leader_epoch || !old.replicas.contains(local_node)
        });
        if new_epoch {
            if *leader == Some(*local_node) && assignment.replicas.len() > 1 {
                self.new_followers.record_became_leader(self.node.clock.now());
            }
            self.fetchers.follow(partition, leader.filter(|leader| leader != local_node));
        }
    }

    /// Notifies all partitions of the brokers that are fenced or shutting down, so that no partition waits for them.
    fn notify_of_inactive_brokers(&self, delta: &ImageDelta, image: &ClusterImage) {
        let changed = delta.brokers.iter().map(|(node, _)| *node);
        let inactive: Vec<NodeId> = changed.filter(|node| !image.is_active(*node)).collect();
        if inactive.is_empty() {
            return;
        }
        for partition in self.partitions.all().iter().filter(|it| !self.defer_if_stuck(it)) {
            inactive.iter().for_each(|node| partition.on_broker_inactive(*node));
        }
    }

    /// Applies topic config changes. `broker_config_changed` means that the node's settings have changed too, which
    /// affects all partitions.
    pub fn apply_configs(
        &self,
        delta: &ImageDelta,
        image: &ClusterImage,
        broker_config_changed: bool,
    ) {
        let mut configs = PartitionConfigCache::default();
        let mut set = |partition: Arc<Partition<S>>| {
            // Configs belong to a name. A deleted topic keeps its own until its partitions are removed, or it would lose
            // its remote records first, and report a later log start offset.
            if image.topic_by_id(partition.topic_id()).is_some() && !self.defer_if_stuck(&partition)
            {
                partition.set_config(configs.for_topic(&self.node, image, partition.topic()));
            }
        };
        if broker_config_changed {
            return self.partitions.all().into_iter().for_each(set);
        }
        let is_topic = |resource: &&ConfigResource| resource.kind == ConfigKind::Topic;
        for resource in delta.configs.iter().filter(is_topic) {
            let Some(topic) = self.partitions.find(None, &resource.name) else { continue };
            topic.partitions().into_iter().for_each(&mut set);
        }
    }

    /// Returns the partition if this broker hosts it, as leader or not; otherwise the error for the client.
    ///
    /// `hosted` is the result of [`Partitions::find`] for the same id and name.
    pub fn partition_or_error(
        &self,
        hosted: Option<&Arc<HostedTopic<S>>>,
        id: Option<TopicId>,
        name: &str,
        partition: i32,
    ) -> Result<Arc<Partition<S>>, Rejection> {
        let index = PartitionIndex::from_wire(partition);
        if let Some(found) = hosted.zip(index).and_then(|(topic, index)| topic.partition(index)) {
            return Ok(found);
        }
        let image = self.node.image.load();
        let topic = match id {
            Some(id) => image.topic_by_id(id),
            None => image.topic(name),
        };
        let code = match (topic, index) {
            (None, _) if id.is_some() => ErrorCode::UnknownTopicId,
            (Some(topic), Some(index)) if topic.partitions.contains_key(&index) => {
                match self.directories.is_offline((topic.id, index)) {
                    true => ErrorCode::KafkaStorageError,
                    false => ErrorCode::NotLeaderOrFollower,
                }
            }
            _ => ErrorCode::UnknownTopicOrPartition,
        };
        Err(code.into())
    }

    /// A partition's leader and leader epoch, for the leader hint in responses.
    pub fn current_leader(
        &self,
        id: Option<TopicId>,
        name: &str,
        partition: i32,
    ) -> Option<(i32, i32)> {
        let image = self.node.image.load();
        let topic = match id {
            Some(id) => image.topic_by_id(id)?,
            None => image.topic(name)?,
        };
        let state: &Arc<PartitionState> =
            topic.partitions.get(&PartitionIndex::from_wire(partition)?)?;
        let published = (state.leader, state.leader_epoch);
        // A replica learns of a leader change before that metadata is published to request handlers.
        let hosted = self.partitions.find(id, name);
        let from_replica =
            hosted.and_then(|topic| topic.partition_from_wire(partition)?.remote_leader());
        let newest = from_replica.filter(|(_, epoch)| published.1 < *epoch).unwrap_or(published);
        Some((NodeId::option_to_wire(newest.0), LeaderEpoch::to_wire(newest.1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::TieringSettings;
    use crate::testing::{empty_manager, partition_config, standalone_partition};

    #[test]
    fn fetch_wait_grows_with_the_time_since_the_election() {
        let gain = LastLeadershipGain::default();
        let election = MonoTime::from_nanos(1);
        assert_eq!(gain.max_fetch_wait(election), None);

        gain.record_became_leader(election);
        let wait_ms = |ms| {
            gain.max_fetch_wait(election.after(Duration::from_millis(ms))).map(|it| it.as_millis())
        };
        assert_eq!([0, 80, 800, 1000].map(wait_ms), [Some(10), Some(10), Some(100), None]);
    }

    #[tokio::test]
    async fn deleted_topic_keeps_its_configs_until_it_is_removed() {
        let (dir, durability) =
            (ottla_testkit::TempDir::new("deleted").unwrap(), ottla_replica::Durability::Fsync);
        let name = ottla_types::TopicPartition::parse("orders-0").unwrap();
        let standalone = standalone_partition(dir.path(), name, durability);
        let (mut config, mut policy) =
            (partition_config(durability), ottla_tier::Policy::default());
        policy.mode = ottla_tier::Mode::ReadOnly;
        config.tiering = Some(TieringSettings { local: Default::default(), policy });
        standalone.partition.set_config(Arc::new(config));
        let (manager, image) = (empty_manager(), ClusterImage::new());
        manager.partitions.insert(standalone.partition.clone());
        manager.apply_configs(&ImageDelta::between(&image, &image), &image, true);
        assert!(standalone.partition.is_read_only());
    }
}
