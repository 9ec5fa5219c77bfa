//! Everything that a broker stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ottla_links::NodeContext;
use ottla_log::{DirectoryError, FsStorage, Storage};
use ottla_metadata::{
    ClusterImage, ConfigKind, ConfigResource, ImageDelta, PartitionState, TopicImage,
};
use ottla_replica::Replication;
use ottla_types::{DirectoryId, ErrorCode, LeaderEpoch, MonoTime, NodeId, PartitionIndex, TopicId};

use crate::alter_partition::IsrChanges;
use crate::cleaner::Cleaner;
use crate::config::{PartitionConfigs, replication};
use crate::directories::{Found, LogDirectories, Machine, starved_replicas};
use crate::fetcher::Fetchers;
use crate::partition::Partition;
use crate::partitions::{HostedTopic, Partitions};
use crate::refusal::Refusal;
use crate::scrub::Scrub;
use crate::stats::BrokerTopicStats;
use crate::throttles::Throttles;
use crate::upkeep::{Duties, Housekeeping, Upkeep};

/// The log directories of a broker, the partitions in them, and what works on them.
///
/// It makes these parts, each from those that it uses, and tells them what the metadata changes.
pub struct ReplicaManager<S: Storage = FsStorage> {
    /// This node.
    pub node: Arc<NodeContext>,
    /// Partitions that have a replica here.
    pub partitions: Arc<Partitions<S>>,
    /// Log directories and what happens in them.
    pub directories: Arc<LogDirectories<S>>,
    /// Compacts logs.
    pub cleaner: Arc<Cleaner<S>>,
    /// Verifies logs.
    pub scrub: Arc<Scrub<S>>,
    /// Partitions that this broker leads and whose ISR is to change.
    pub isr_changes: Arc<IsrChanges<S>>,
    /// Follow the leaders of partitions that have a replica here.
    pub fetchers: Arc<Fetchers<S>>,
    /// Limits of replication.
    pub throttles: Arc<Throttles>,
    /// Notified when this broker begins to lead partitions that others follow: their fetches return, so that the next
    /// ones may name those.
    pub new_followers: NewFollowers,
    /// Traffic of the partitions.
    pub stats: Arc<BrokerTopicStats>,
    /// The node refuses to start, and is about to end.
    refused: AtomicBool,
}

impl<S: Storage> std::fmt::Debug for ReplicaManager<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaManager").field("node", &self.node.id()).finish_non_exhaustive()
    }
}

/// When this broker last began to lead partitions that others follow.
#[derive(Debug, Default)]
pub struct NewFollowers {
    /// Notified then.
    pub changed: tokio::sync::Notify,
    at: AtomicU64,
}

impl NewFollowers {
    /// Notes that it does so now.
    pub fn expect(&self, now: MonoTime) {
        self.at.store(now.as_nanos(), Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Whether followers may not have heard of their new leader yet.
    pub fn are_expected(&self, now: MonoTime) -> bool {
        let at = self.at.load(Ordering::Acquire);
        at > 0 && now.since(MonoTime::from_nanos(at)) < NEW_FOLLOWERS
    }
}

/// A follower reads metadata at about the same time as its leader.
const NEW_FOLLOWERS: std::time::Duration = std::time::Duration::from_secs(1);

impl<S: Storage> ReplicaManager<S> {
    /// Takes over the opened directories; partitions are opened when the metadata names them. Must be called inside a
    /// tokio runtime.
    ///
    /// # Errors
    /// A checkpoint is malformed, or the system cannot start a thread.
    pub fn open(
        node: Arc<NodeContext>,
        directories: Vec<Found<S>>,
        machine: &Machine,
    ) -> Result<Self, DirectoryError> {
        let partitions = Arc::new(Partitions::default());
        let throttles = Arc::new(Throttles::default());
        let stats = Arc::new(BrokerTopicStats::new(node.metrics.clone()));
        let directories = LogDirectories::open(
            node.clone(),
            partitions.clone(),
            stats.clone(),
            directories,
            machine,
        )?;
        let directories = Arc::new(directories);
        let cleaner = Cleaner::new(node.clone(), partitions.clone(), directories.clone());
        let scrub = Scrub::new(node.clone(), partitions.clone(), directories.clone());
        let isr_changes = IsrChanges::new(node.clone(), partitions.clone(), stats.clone());
        let fetchers =
            Fetchers::new(node.clone(), directories.clone(), throttles.clone(), stats.clone());
        Ok(Self {
            node,
            partitions,
            directories,
            cleaner: Arc::new(cleaner),
            scrub: Arc::new(scrub),
            isr_changes: Arc::new(isr_changes),
            fetchers: Arc::new(fetchers),
            throttles,
            new_followers: NewFollowers::default(),
            stats,
            refused: AtomicBool::new(false),
        })
    }

    /// Starts the task that does the regular work on partitions and directories.
    pub fn start_upkeep(&self) -> Upkeep {
        Upkeep::start(self.housekeeping())
    }

    /// The regular work, for a caller that runs it by itself.
    pub fn housekeeping(&self) -> Housekeeping<S> {
        Housekeeping::new(Duties {
            node: self.node.clone(),
            partitions: self.partitions.clone(),
            directories: self.directories.clone(),
            fetchers: self.fetchers.clone(),
            isr_changes: self.isr_changes.clone(),
            cleaner: self.cleaner.clone(),
            scrub: self.scrub.clone(),
        })
    }

    /// Brings the partitions in line with a new image. Called for each image, in order.
    pub fn apply(&self, delta: &ImageDelta, image: &ClusterImage) {
        if let Some(reason) = self.directories.tiered_log(delta, image) {
            self.refused.store(true, Ordering::Release);
            self.node.give_up(reason);
        }
        if self.refused.load(Ordering::Acquire) {
            return;
        }
        for topic in &delta.topics_deleted {
            topic.partitions.keys().for_each(|index| self.delete(topic, *index));
        }
        let own = self.node.id();
        let (mut missing, mut leaderless) = (Vec::new(), false);
        for changed in &delta.partitions {
            let id = (changed.topic.id, changed.partition);
            let Some(state) =
                changed.state.new.as_deref().filter(|new| new.replicas.contains(&own))
            else {
                self.delete(&changed.topic, changed.partition);
                continue;
            };
            self.directories.note_leader(id, Some(state));
            leaderless |= state.leader.is_none() && !state.has_eligible_replica();
            match self.partitions.by_id(id) {
                Some(partition) => {
                    self.update(&partition, changed.state.old.as_deref(), state, image)
                }
                None => missing.push((changed, state)),
            }
        }
        for (partition, state) in self.directories.open_partitions(&missing, image) {
            // A partition that was just opened needs a fetcher, even if its leader has not changed.
            self.update(&partition, None, state, image);
        }
        self.directories.metadata_applied(delta, image);
        self.directories.tell_of_losses(delta);
        self.note_brokers_that_left(delta, image);
        if leaderless {
            self.directories.beat_soon.notify_one();
        }
    }

    /// Whether the broker must not be unfenced yet.
    pub fn must_stay_fenced(&self, image: &ClusterImage) -> bool {
        let can_report = image.metadata_version().is_some_and(|version| version.directories());
        self.refused.load(Ordering::Acquire)
            || can_report && self.directories.has_unreported_losses()
    }

    fn delete(&self, topic: &TopicImage, index: PartitionIndex) {
        self.fetchers.forget(topic.id, index);
        self.directories.delete(topic, index);
    }

    fn update(
        &self,
        partition: &Arc<Partition<S>>,
        before: Option<&PartitionState>,
        state: &PartitionState,
        image: &ClusterImage,
    ) {
        // The fetcher has dropped a log that had failed.
        let before = before.filter(|_| !self.directories.recover_failed(partition));
        let replication = replication(state, self.node.id());
        let starved = starved_replicas(state, image);
        let is_yielded = starved.contains(&self.node.id());
        let has_changed = self.directories.note_yielded(partition.id(), is_yielded);
        let is_lost =
            |state: &PartitionState| state.directory(self.node.id()) == Some(DirectoryId::LOST);
        let is_back = has_changed && !is_yielded || before.is_some_and(is_lost) && !is_lost(state);
        if is_back && state.leader.is_none() {
            self.directories.assign_again(partition.id(), state);
        }
        partition.set_starved_followers(starved);
        self.set_replication(partition, &replication);
        self.directories.go_on_mending(partition, state);
        self.directories.reconcile_with(partition, state, image);
        self.follow(partition, before, &replication);
    }

    fn set_replication(&self, partition: &Partition<S>, replication: &Replication) {
        if partition.set_replication(replication, self.node.clock.now()) {
            self.isr_changes.ask(partition);
        }
    }

    /// Starts fetching from the partition's leader, unless this broker leads.
    fn follow(
        &self,
        partition: &Arc<Partition<S>>,
        before: Option<&PartitionState>,
        replication: &Replication,
    ) {
        let Replication { own, leader, assignment } = replication;
        let new_epoch = before.is_none_or(|old| {
            old.leader_epoch != assignment.leader_epoch || !old.replicas.contains(own)
        });
        if new_epoch {
            if *leader == Some(*own) && assignment.replicas.len() > 1 {
                self.new_followers.expect(self.node.clock.now());
            }
            self.fetchers.follow(partition, leader.filter(|leader| leader != own));
        }
    }

    /// Tells all partitions which brokers are fenced or shutting down, so that none waits for them.
    fn note_brokers_that_left(&self, delta: &ImageDelta, image: &ClusterImage) {
        let changed = delta.brokers.iter().map(|(node, _)| *node);
        let left: Vec<NodeId> = changed.filter(|node| !image.is_active(*node)).collect();
        if left.is_empty() {
            return;
        }
        for partition in self.partitions.all() {
            left.iter().for_each(|node| partition.broker_left(*node));
        }
    }

    /// Applies changed configs of topics; `all` says that settings of the node have changed, too.
    pub fn apply_configs(&self, delta: &ImageDelta, image: &ClusterImage, all: bool) {
        let mut configs = PartitionConfigs::default();
        let mut set = |partition: Arc<Partition<S>>| {
            partition.set_config(configs.of(&self.node, image, partition.topic()));
        };
        if all {
            return self.partitions.all().into_iter().for_each(set);
        }
        let is_topic = |resource: &&ConfigResource| resource.kind == ConfigKind::Topic;
        for resource in delta.configs.iter().filter(is_topic) {
            let Some(topic) = self.partitions.find(None, &resource.name) else { continue };
            topic.partitions().into_iter().for_each(&mut set);
        }
    }

    /// The partition, if this broker leads it or at least has it; else why not.
    ///
    /// `hosted` is what [`Partitions::find`] found for the same id and name.
    pub fn leader(
        &self,
        hosted: Option<&Arc<HostedTopic<S>>>,
        id: Option<TopicId>,
        name: &str,
        partition: i32,
    ) -> Result<Arc<Partition<S>>, Refusal> {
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

    /// Leader and epoch of a partition, for hints to clients.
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
        // A replica hears of a change of leaders before requests are answered from the same metadata.
        let hosted = self.partitions.find(id, name);
        let heard = hosted.and_then(|topic| topic.at(partition)?.leader_elsewhere());
        let newest = heard.filter(|(_, epoch)| published.1 < *epoch).unwrap_or(published);
        Some((NodeId::option_to_wire(newest.0), LeaderEpoch::to_wire(newest.1)))
    }
}
