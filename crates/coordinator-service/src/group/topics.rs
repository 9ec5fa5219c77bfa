//! The metadata used by consumer groups: topics, racks and per-group timing overrides.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use ottla_config::{BoundedDuration, ConsumerGroups, ShareGroupConfig, StreamsConfig};
use ottla_group::{ConsumerTimes, GroupId, StreamsSettings, Topic, TopicInfo, Topics};
use ottla_metadata::{ClusterImage, ConfigKind, ImageDelta};
use ottla_node_context::SharedImage;
use ottla_types::{PartitionIndex, TopicId};

/// The topics in a metadata image.
pub(super) struct ImageTopics(pub(super) SharedImage);

impl fmt::Debug for ImageTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topics at metadata offset {}", self.0.end())
    }
}

impl Topics for ImageTopics {
    fn version(&self) -> u64 {
        // Kafka uses the offset of an image's last record as its version.
        self.0.end().0.saturating_sub(1)
    }

    fn find(&self, name: &str) -> Option<TopicInfo> {
        let topic = self.0.topic(name)?;
        let partitions = u32::try_from(topic.partitions.len()).ok()?;
        Some(TopicInfo { id: topic.id, partitions })
    }

    fn name_of(&self, id: TopicId) -> Option<Topic> {
        self.0.topic_by_id(id).map(|topic| topic.name.as_str().into())
    }

    fn racks(&self, id: TopicId, partition: PartitionIndex) -> Vec<String> {
        let topic = self.0.topic_by_id(id);
        let state = topic.and_then(|topic| topic.partitions.get(&partition));
        let replicas = state.into_iter().flat_map(|state| &state.replicas);
        let brokers = replicas.filter_map(|id| self.0.broker(*id));
        brokers.filter_map(|broker| broker.rack.clone()).collect()
    }

    fn names(&self) -> Vec<Topic> {
        self.0.topic_ids().keys().map(|name| name.as_str().into()).collect()
    }
}

/// Topics that were created, changed or deleted, and whether any was created.
pub(super) fn changed_topics(delta: &ImageDelta) -> (Vec<Topic>, bool) {
    let mut names: BTreeSet<&str> = BTreeSet::new();
    let created_or_deleted = delta.topics_created.iter().chain(&delta.topics_deleted);
    names.extend(created_or_deleted.map(|topic| topic.name.as_str()));
    names.extend(delta.partitions.iter().map(|changed| changed.topic.name.as_str()));
    (names.into_iter().map(Topic::from).collect(), !delta.topics_created.is_empty())
}

/// Returns the consumer timeouts and intervals of each group that has config overrides, clamped to the broker's bounds.
pub(super) fn consumer_time_overrides(
    image: &ClusterImage,
    broker: &ConsumerGroups,
) -> BTreeMap<GroupId, ConsumerTimes> {
    let times = configured_groups(image).map(|(group, group_config)| {
        let group_config =
            |key: &str, bounded: &BoundedDuration| bounded.effective_value(group_config(key));
        let times = ConsumerTimes {
            session_timeout: group_config("consumer.session.timeout.ms", &broker.session_timeout),
            heartbeat_interval: group_config(
                "consumer.heartbeat.interval.ms",
                &broker.heartbeat_interval,
            ),
            assignment_interval: group_config(
                "consumer.assignment.interval.ms",
                &broker.assignment_interval,
            ),
        };
        (GroupId::from(group), times)
    });
    times.collect()
}

pub(super) fn share_times(config: &ShareGroupConfig) -> ConsumerTimes {
    let ShareGroupConfig { session_timeout, heartbeat_interval, assignment_interval, .. } = *config;
    ConsumerTimes { session_timeout, heartbeat_interval, assignment_interval }
}

/// The groups that have config overrides, each with a function that looks up an override by key.
pub(crate) fn configured_groups<'a>(
    image: &'a ClusterImage,
) -> impl Iterator<Item = (&'a str, impl Fn(&str) -> Option<&'a str>)> {
    image.configs_of_kind(ConfigKind::Group).map(|(resource, group_config)| {
        (resource.name.as_str(), |key: &str| group_config.get(key).map(|it| &**it))
    })
}

pub(super) fn streams_settings<'a>(
    broker: &StreamsConfig,
    group_config: impl Fn(&str) -> Option<&'a str>,
) -> StreamsSettings {
    let number = |key| group_config(key).and_then(|text| text.trim().parse::<u32>().ok());
    let mut settings = StreamsSettings::default();
    settings.times = ConsumerTimes {
        session_timeout: broker
            .session_timeout
            .effective_value(group_config("streams.session.timeout.ms")),
        heartbeat_interval: broker
            .heartbeat_interval
            .effective_value(group_config("streams.heartbeat.interval.ms")),
        assignment_interval: broker
            .assignment_interval
            .effective_value(group_config("streams.assignment.interval.ms")),
    };

    let delay = number("streams.initial.rebalance.delay.ms");
    settings.initial_delay =
        delay.map_or(broker.initial_delay, |it| Duration::from_millis(it.into()));

    let standbys = number("streams.num.standby.replicas").unwrap_or(broker.standbys);
    settings.standbys = super::to_usize(standbys.min(broker.standbys_max));
    let warmups = number("streams.num.warmup.replicas").unwrap_or(broker.warmups);
    settings.warmups = super::to_usize(warmups.min(broker.warmups_max));

    let lag =
        group_config("streams.acceptable.recovery.lag").and_then(|text| text.trim().parse().ok());
    settings.recovery_lag = lag.unwrap_or(broker.recovery_lag);
    settings.offsets_interval =
        broker.offsets_interval.effective_value(group_config("streams.task.offset.interval.ms"));

    settings
}
