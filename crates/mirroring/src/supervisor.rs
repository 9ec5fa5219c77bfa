//! Follows the metadata: which mirrors exist, which of their partitions this broker leads, and which it syncs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ottla_config::MirrorConfig;
use ottla_metadata::mirror::{COPIED_CONFIGS, FEATURE, MirrorTopic};
use ottla_metadata::{ClusterImage, ConfigResource};
use ottla_mirror::{Copier, CopyRules, parse_copied_configs};
use ottla_partitions::{Partition, PartitionId};
use ottla_types::{LeaderEpoch, NodeId, WallTime};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::context::{Context, Task, error_text};
use crate::led_partition::LedPartition;
use crate::mirror::Mirror;

/// A partition can also be opened without a change to the metadata, after a resource shortage.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The tasks of one mirror.
#[derive(Default)]
struct Tasks {
    /// With the config for which its connections were opened.
    router: Option<(Task, Arc<MirrorConfig>)>,
    sync: Option<Task>,
    /// The numbers of copied and of promoted topics that were logged last.
    topic_counts: (usize, usize),
}

pub(crate) async fn run(context: Arc<Context>) {
    let mut published = context.node.published.subscribe();
    while context.node.image.load().feature(FEATURE) == 0 {
        if published.changed().await.is_err() {
            return;
        }
    }

    let partitions_changed = Arc::new(Notify::new());
    let _checkpoints =
        Task::spawn("mirror checkpoints", crate::checkpoints::store_checkpoints(context.clone()));
    let _promotions = Task::spawn(
        "mirror promotions",
        crate::checkpoints::finish_promotions(context.clone(), partitions_changed.clone()),
    );

    let mut tasks = BTreeMap::new();
    loop {
        let image = context.node.image.load_full();
        reconcile(&context, &image, &mut tasks);
        partitions_changed.notify_one();

        // Most images only add a record that changes nothing.
        let is_changed = |_: &_| {
            let new = context.node.image.load();
            !(new.topics().ptr_eq(image.topics())
                && new.configs().ptr_eq(image.configs())
                && new.brokers().ptr_eq(image.brokers()))
        };
        drop(tokio::time::timeout(RECHECK_INTERVAL, published.wait_for(is_changed)).await);
    }
}

fn reconcile(context: &Arc<Context>, image: &ClusterImage, tasks: &mut BTreeMap<String, Tasks>) {
    let cluster_configs =
        image.config(&ConfigResource::every_broker()).cloned().unwrap_or_default();
    let mut definitions = MirrorConfig::read_all(&cluster_configs);

    let mut topics: BTreeMap<String, Vec<_>> =
        definitions.keys().map(|name| (name.clone(), Vec::new())).collect();
    for (name, topic) in image.mirror_topics() {
        topics.entry(topic.link.mirror.clone()).or_default().push((name, Arc::new(topic)));
    }
    tasks.retain(|name, _| topics.contains_key(name));
    context.mirrors.lock().retain(|name, _| topics.contains_key(name));

    for (name, topics) in topics {
        let mirror = context
            .mirrors
            .lock()
            .entry(name.clone())
            .or_insert_with(|| Mirror::new(&name))
            .clone();
        let config = match definitions.remove(&name).transpose() {
            Ok(config) => config.map(Arc::new),
            Err(error) => {
                mirror.set_error(Some(error_text(&error)));
                None
            }
        };

        mirror
            .config
            .send_if_modified(|current| std::mem::replace(current, config.clone()) != config);
        update_partitions(context, image, &mirror, &topics);

        let tasks = tasks.entry(name).or_default();
        update_tasks(context, image, &mirror, tasks);

        let promoted = topics.iter().filter(|(_, topic)| topic.is_promoted()).count();
        let copied = topics.len() - promoted;
        if std::mem::replace(&mut tasks.topic_counts, (copied, promoted)) != (copied, promoted) {
            tracing::info!(mirror = %mirror.name, copied, promoted, "updated the mirror's topics");
        }
    }
}

fn update_partitions(
    context: &Context,
    image: &ClusterImage,
    mirror: &Mirror,
    topics: &[(&str, Arc<MirrorTopic>)],
) {
    let before = mirror.led_partitions();
    let previous: HashMap<PartitionId, _> = before.iter().map(|it| (it.replica.id(), it)).collect();
    let config = mirror.config();

    // An image from before this process's registration may show leaderships that it no longer has.
    let node = &context.node;
    let is_registered = image.is_registered(node.id(), node.identity.incarnation);

    let now = node.clock.wall();
    let mut led = Vec::new();
    for (name, topic) in topics {
        let Some(metadata) = image.topic(name) else { continue };
        let mut states = metadata
            .partitions
            .iter()
            .filter(|(_, state)| state.leader == Some(node.id()))
            .peekable();
        if !is_registered || states.peek().is_none() {
            continue;
        }

        let settings = TopicSettings::read(context, image, name, topic, config.as_deref());
        for (index, state) in states {
            let id = (metadata.id, *index);
            let replica = context.replicas.partitions.by_id(id);
            led.extend(
                replica.map(|it| {
                    settings.lead(it, state.leader_epoch, previous.get(&id).copied(), now)
                }),
            );
        }
    }

    let is_unchanged = led.len() == before.len()
        && led.iter().zip(&before).all(|(new, old)| Arc::ptr_eq(new, old));
    if !is_unchanged {
        mirror.partitions.send_replace(led);
    }
}

/// What the partitions of one topic have in common.
struct TopicSettings {
    topic: Arc<MirrorTopic>,
    rules: CopyRules,
}

impl TopicSettings {
    fn read(
        context: &Context,
        image: &ClusterImage,
        name: &str,
        topic: &Arc<MirrorTopic>,
        config: Option<&MirrorConfig>,
    ) -> Self {
        let overrides = image.config(&ConfigResource::topic(name)).cloned().unwrap_or_default();
        let (own, _) = context.node.layers.load().topic_config(&overrides);

        // The source's values count, not the operator's. A hidden policy may be compaction.
        let source = parse_copied_configs(overrides.get(COPIED_CONFIGS).map_or("", String::as_str));
        let may_compact = source
            .get("cleanup.policy")
            .is_none_or(|it| it.contains("compact") || it.ends_with('?'));
        let retention = source
            .get("delete.retention.ms")
            .and_then(|it| it.parse().ok())
            .map(Duration::from_millis);

        let mut rules = CopyRules::default();
        rules.start = config.and_then(|it| it.start);
        rules.has_own_retention = config.is_some_and(|it| it.has_own_retention);
        rules.allows_stale = config.is_some_and(|it| it.allows_stale);
        rules.is_tiered = overrides
            .get("remote.storage.enable")
            .is_some_and(|it| it.eq_ignore_ascii_case("true"));
        if may_compact {
            rules.delete_retention = Some(retention.unwrap_or(own.tombstone_retention));
        }

        Self { topic: topic.clone(), rules }
    }

    fn lead(
        &self,
        replica: Arc<Partition>,
        epoch: LeaderEpoch,
        previous: Option<&Arc<LedPartition>>,
        now: WallTime,
    ) -> Arc<LedPartition> {
        let previous = previous.filter(|it| Arc::ptr_eq(&it.replica, &replica));
        if let Some(previous) = previous
            && previous.epoch == epoch
            && previous.topic == self.topic
        {
            previous.copier.lock().set_rules(self.rules, now);
            return previous.clone();
        }

        // In another epoch, the log may have been truncated. After a promotion, the copier only reports what it last saw.
        let copier = match previous {
            Some(previous) if previous.epoch == epoch || self.topic.is_promoted() => {
                previous.copier.clone()
            }
            _ => Arc::new(Mutex::new(Copier::new(self.rules, self.topic.link.time))),
        };
        copier.lock().set_rules(self.rules, now);
        copier.lock().reset();

        let topic = self.topic.clone();
        Arc::new(LedPartition { replica, epoch, topic, copier, promotion: Mutex::default() })
    }
}

fn update_tasks(
    context: &Arc<Context>,
    image: &ClusterImage,
    mirror: &Arc<Mirror>,
    tasks: &mut Tasks,
) {
    let Some(config) = mirror.config() else {
        tasks.router = None;
        tasks.sync = None;
        *mirror.sync.lock() = None;
        return;
    };

    tasks.router.take_if(|(_, started)| config.is_paused || !has_same_source(started, &config));
    if tasks.router.is_none() {
        *mirror.error.lock() = None;
    }
    if tasks.router.is_none() && !config.is_paused {
        let router = crate::router::run(context.clone(), mirror.clone(), config.clone());
        tasks.router = Some((Task::spawn("mirror router", router), config));
    }

    if syncing_broker(image, &mirror.name) == Some(context.node.id()) {
        tasks.sync.get_or_insert_with(|| {
            Task::spawn("mirror sync", crate::sync::run(context.clone(), mirror.clone()))
        });
    } else if tasks.sync.take().is_some() {
        *mirror.sync.lock() = None;
    }
}

pub(crate) fn has_same_source(one: &MirrorConfig, other: &MirrorConfig) -> bool {
    one.source == other.source
        && one.cluster_id == other.cluster_id
        && one.client == other.client
        && one.connections == other.connections
}

/// The broker that syncs a mirror. It depends on no topic, so a promotion works while any of them is offline. Two
/// brokers that briefly disagree do no harm: each commit is conditional, and the next complete sync repeats it.
fn syncing_broker(image: &ClusterImage, mirror: &str) -> Option<NodeId> {
    let rank = |id: &NodeId| ottla_record::crc32c(format!("{id}/{mirror}").as_bytes());
    image.brokers().keys().copied().filter(|id| image.is_active(*id)).min_by_key(rank)
}
