//! This broker's share-partitions. Each is loaded on a member's first fetch and unloaded when its group has no share
//! sessions left.
//!
//! Lock order: the share-partition map, then one share-partition, then the sessions or a partition.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_config::ShareGroupConfig;
use ottla_links::{BrokerLinks, Forwarder};
use ottla_metadata::{ClusterImage, ImageDelta};
use ottla_partitions::{Reach, Refusal, ReplicaManager, Seek};
use ottla_share::{Group, Member, Revision, ShareKey};
use ottla_types::ErrorCode;
use parking_lot::Mutex;

use super::meters::Meters;
use super::{Place, Queue, Sessions, ShareStore, own_configs};

/// Manages the share-partitions that this broker leads.
pub struct Queues {
    /// The members' share sessions.
    pub sessions: Mutex<Sessions>,
    /// Broker-wide metrics.
    pub meters: Meters,
    pub(super) replicas: Arc<ReplicaManager>,
    pub(super) forwarder: Forwarder,
    /// Separate from the store's connections, so that a slow dead-letter topic does not delay acknowledgements.
    pub(super) letter_links: BrokerLinks,
    pub(super) store: Arc<ShareStore>,
    all: Mutex<HashMap<Group, HashMap<Place, Arc<Queue>>>>,
    /// The default group config, and the configs of groups with overrides.
    configs: ArcSwap<(ShareGroupConfig, HashMap<Group, ShareGroupConfig>)>,
}

/// Metrics of one share-partition.
#[derive(Clone, Debug)]
pub struct QueueFigures {
    /// The share group.
    pub group: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: Arc<str>,
    /// Number of records from the oldest incomplete record to the last delivered one.
    pub in_flight: u64,
    /// Number of records that are not yet complete.
    pub lag: u64,
}

impl Queues {
    pub(super) fn new(
        replicas: &Arc<ReplicaManager>,
        store: &Arc<ShareStore>,
        forwarder: &Forwarder,
    ) -> Self {
        let usual = replicas.node.config.load().shares.of_group(|_| None);
        Self {
            sessions: Mutex::default(),
            meters: Meters::new(&replicas.node.metrics),
            forwarder: forwarder.clone(),
            letter_links: BrokerLinks::new(replicas.node.clone(), "dead-letters"),
            replicas: replicas.clone(),
            store: store.clone(),
            all: Mutex::default(),
            configs: ArcSwap::from_pointee((usual, HashMap::new())),
        }
    }

    /// Whether the cluster's finalized features enable share groups.
    pub fn are_enabled(image: &ClusterImage) -> bool {
        1 <= image.feature("share.version")
    }

    /// A group's effective config.
    pub fn config(&self, group: &Group) -> ShareGroupConfig {
        let configs = self.configs.load();
        *configs.1.get(group).unwrap_or(&configs.0)
    }

    pub(super) fn apply(&self, delta: &ImageDelta, image: &ClusterImage) {
        let shares = &self.replicas.node.config.load().shares;
        let own = own_configs(image, shares).map(|(group, mut own)| {
            own.has_dead_letters &= 2 <= image.feature("share.version");
            (group.into(), own)
        });
        self.configs.store(Arc::new((shares.of_group(|_| None), own.collect())));
        if !Self::are_enabled(image) {
            return self.close();
        }
        if delta.partitions.is_empty() && delta.topics_deleted.is_empty() {
            return;
        }
        for queue in self.list() {
            let topic = image.topic_by_id(queue.key.topic);
            let state = topic.and_then(|topic| topic.partitions.get(&queue.key.partition));
            // If the epoch advanced by two or more, another broker may have been the leader in between.
            let leads = state.is_some_and(|it| {
                it.leader == Some(self.replicas.node.id()) && it.leader_epoch <= queue.epoch.next()
            });
            if !leads {
                self.drop_queue(&queue, ErrorCode::NotLeaderOrFollower.into());
            }
        }
    }

    pub(super) fn close(&self) {
        *self.sessions.lock() = Sessions::default();
        self.list()
            .iter()
            .for_each(|queue| self.drop_queue(queue, ErrorCode::NotLeaderOrFollower.into()));
    }

    /// Metrics for each loaded share-partition.
    pub fn figures(&self) -> Vec<QueueFigures> {
        let figures = |queue: Arc<Queue>| {
            let end = queue.partition.high_watermark();
            let (in_flight, lag) = queue.with(|core| (core.in_flight(), core.lag(end)))?;
            Some(QueueFigures {
                group: Arc::from(&*queue.key.group),
                topic: Arc::from(queue.partition.topic().as_str()),
                partition: Arc::from(queue.key.partition.to_string()),
                in_flight: in_flight.end.since(in_flight.start),
                lag,
            })
        };
        self.list().into_iter().filter_map(figures).collect()
    }

    fn list(&self) -> Vec<Arc<Queue>> {
        self.all.lock().values().flat_map(HashMap::values).cloned().collect()
    }

    /// Looks up a group's share-partition, loading it if it is missing and `loads` is set. The caller must have a share
    /// session in the group.
    ///
    /// # Errors
    /// Fails if this broker does not lead the partition, or the share-partition is not loaded.
    pub fn find(
        self: &Arc<Self>,
        group: &Group,
        place: Place,
        loads: bool,
    ) -> Result<Arc<Queue>, Refusal> {
        let mut all = self.all.lock();
        if let Some(queue) = all.get(group).and_then(|queues| queues.get(&place)) {
            return Ok(queue.clone());
        }
        let hosted = self.replicas.partitions.find(Some(place.0), "");
        let partition = self.replicas.leader(hosted.as_ref(), Some(place.0), "", place.1)?;
        let epoch = partition.seek(Seek::Latest, Reach::End, -1)?.and_then(|end| end.epoch);
        if !loads {
            let text = "this broker has not delivered any records from the partition since becoming its leader";
            return Err(Refusal::with_text(ErrorCode::UnknownTopicOrPartition, text));
        }
        let key = ShareKey {
            group: group.clone(),
            topic: place.0,
            partition: partition.topic_partition().partition,
        };
        let queue = Queue::start(self, key, partition, epoch.unwrap_or_default());
        all.entry(group.clone()).or_default().insert(place, queue.clone());
        Ok(queue)
    }

    /// Closes a member's session and releases its records; returns the revisions that persist the releases.
    pub fn end_session(&self, id: &(Group, Member)) -> Vec<(Arc<Queue>, Revision)> {
        self.sessions.lock().remove(id);
        let (group, member) = id;
        let queues = Vec::from_iter(
            self.all.lock().get(group).into_iter().flat_map(HashMap::values).cloned(),
        );
        let config = self.config(group);
        queues
            .into_iter()
            .filter_map(|queue| queue.release_all(&config, member).map(|it| (queue.clone(), it)))
            .collect()
    }

    /// Closes the sessions that a connection opened.
    pub fn disconnected(&self, connection: u64) {
        let sessions = self.sessions.lock().of_connection(connection);
        sessions.iter().for_each(|id| drop(self.end_session(id)));
    }

    /// Unloads a share-partition that is unused and has no state to lose, so that the next member reloads its state:
    /// the group's offsets may be reset in the meantime. Returns whether it was unloaded.
    pub(super) fn drop_if_unused(&self, queue: &Arc<Queue>) -> bool {
        let is_unused = || !self.sessions.lock().has_group(&queue.key.group);
        if !is_unused() {
            return false;
        }
        let mut all = self.all.lock();
        let drops = queue.is_idle() && is_unused();
        if drops {
            remove(&mut all, queue, ErrorCode::NotLeaderOrFollower.into());
        }
        drops
    }

    pub(super) fn drop_queue(&self, queue: &Arc<Queue>, why: Refusal) {
        remove(&mut self.all.lock(), queue, why);
    }
}

fn remove(all: &mut HashMap<Group, HashMap<Place, Arc<Queue>>>, queue: &Arc<Queue>, why: Refusal) {
    queue.close(why);
    let ShareKey { group, topic, partition } = &queue.key;
    let (Some(queues), place) = (all.get_mut(group), (*topic, partition.to_wire())) else { return };
    if queues.get(&place).is_some_and(|known| Arc::ptr_eq(known, queue)) {
        queues.remove(&place);
    }
    if queues.is_empty() {
        all.remove(group);
    }
}
