//! Builds partition configs from the cluster metadata and the node's settings.
//!
//! The precedence is Kafka's: topic config, per-broker config, cluster-wide default, config file, built-in default. An
//! invalid stored config never stops a broker: it is logged and ignored.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ottla_config::{
    Compression, Durability as ConfiguredDurability, MirrorConfig, ProduceValidation,
    RegistryConfig, TieringConfig, TimestampType, TopicConfig, TopicTieringConfig,
};
use ottla_log::{LocalRetention, LogConfig, Validation};
use ottla_metadata::mirror::MirrorTopic;
use ottla_metadata::{ClusterImage, ConfigResource, LeaderRecovery, PartitionState};
use ottla_node_context::NodeContext;
use ottla_record::{CompressionSettings, TimestampType as RecordTimestamps};
use ottla_replica::{Assignment, Replication};
use ottla_tier::{Mode, Policy};
use ottla_types::{NodeId, TopicName};

use crate::partition::{Durability, PartitionConfig, TieringSettings};

/// Converts a partition's metadata into the replication state for its replica on `node`.
pub(crate) fn to_replication(state: &PartitionState, node: NodeId) -> Replication {
    let assignment = Assignment {
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        replicas: state.replicas.clone(),
        isr: state.isr.clone(),
        recovering: state.recovery == LeaderRecovery::Recovering,
    };
    Replication { own: node, leader: state.leader, assignment }
}

/// The topic in which brokers keep the state of mirrors.
pub const MIRROR_STATE_TOPIC: &str = "__ottla_mirrors";

/// Whether a topic is a coordinator's internal topic, on which consumers and transactions depend.
pub fn is_internal(topic: &str) -> bool {
    ["__consumer_offsets", "__transaction_state", "__share_group_state"].contains(&topic)
}

/// Whether a topic may use the reserve of a full disk. Tiered storage frees no space without writing its metadata.
pub(crate) fn may_use_reserve(topic: &str) -> bool {
    is_internal(topic) || topic == ottla_tier::METADATA_TOPIC
}

/// As in Kafka, the topics that brokers read themselves are never tiered.
fn may_be_tiered(topic: &str) -> bool {
    !is_internal(topic) && topic != ottla_tier::METADATA_TOPIC && topic != MIRROR_STATE_TOPIC
}

/// Whether a topic has `remote.storage.enable=true`, but this broker has no tiered storage.
pub(crate) fn lacks_tiered_storage(node: &NodeContext, image: &ClusterImage, topic: &str) -> bool {
    image.config(&ConfigResource::topic(topic)).is_some_and(|it| TopicTieringConfig::is_enabled(it))
        && may_be_tiered(topic)
        && !TieringConfig::is_enabled(node.layers.load().texts())
}

fn tiering_settings(tiering: &TopicTieringConfig, topic: &TopicConfig) -> TieringSettings {
    let mut local = LocalRetention::default();
    let mut policy = Policy::default();
    local.age = tiering.local_retention;
    local.bytes = tiering.local_retention_bytes;
    local.is_copy_disabled = tiering.is_copy_disabled;
    policy.mode = match (tiering.is_read_only, tiering.is_copy_disabled) {
        (true, _) => Mode::ReadOnly,
        (false, true) => Mode::CopyDisabled,
        (false, false) => Mode::Enabled,
    };
    policy.copy_lag = tiering.copy_lag;
    policy.copy_lag_bytes = tiering.copy_lag_bytes;
    if topic.cleanup.delete {
        policy.retention = topic.retention_age;
        policy.retention_bytes = topic.retention_bytes;
    }
    TieringSettings { local, policy }
}

/// The current value of `num.io.threads`. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct IoThreads(Arc<AtomicUsize>);

impl Default for IoThreads {
    fn default() -> Self {
        Self(Arc::new(AtomicUsize::new(Self::DEFAULT)))
    }
}

impl IoThreads {
    pub(crate) const DEFAULT: usize = 8;

    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, threads: usize) {
        self.0.store(threads.max(1), Relaxed);
    }
}

/// Caches the most recent partition config, so that the partitions of a topic share it.
#[derive(Debug, Default)]
pub(crate) struct PartitionConfigCache {
    last: Option<(TopicName, Arc<PartitionConfig>)>,
}

impl PartitionConfigCache {
    pub(crate) fn for_topic(
        &mut self,
        node: &NodeContext,
        image: &ClusterImage,
        topic: &TopicName,
    ) -> Arc<PartitionConfig> {
        // A config with segment jitter is not shared, because each partition needs its own random value.
        let is_shareable = |(name, config): &&(TopicName, Arc<PartitionConfig>)| {
            name == topic && config.log.segment_jitter.is_zero()
        };
        if let Some((_, config)) = self.last.as_ref().filter(is_shareable) {
            return config.clone();
        }
        let config = Arc::new(partition_config(node, image, topic));
        self.last = Some((topic.clone(), config.clone()));
        config
    }
}

fn partition_config(
    node: &NodeContext,
    image: &ClusterImage,
    topic: &TopicName,
) -> PartitionConfig {
    let overrides = image.config(&ConfigResource::topic(topic.as_str())).cloned();
    let overrides = overrides.unwrap_or_default();
    let layers = node.layers.load();
    let (mut config, ignored) = layers.topic_config(&overrides);

    let tiering = match TopicTieringConfig::resolve(layers.texts(), &overrides) {
        Some(tiering) if may_be_tiered(topic) && TieringConfig::is_enabled(layers.texts()) => {
            Some(tiering)
        }
        _ => None,
    };

    // It is the only index of the remote segments, so the broker's defaults must not delete its records.
    if topic.as_str() == ottla_tier::METADATA_TOPIC {
        if config.retention_age.is_some() && !overrides.contains_key("retention.ms") {
            config.retention_age = None;
        }
        if config.retention_bytes.is_some() && !overrides.contains_key("retention.bytes") {
            config.retention_bytes = None;
        }
        config.cleanup.compact = false;
        // Local segments are deleted as soon as their copies are committed here.
        config.durability = ConfiguredDurability::Fsync;
    }

    // A mirror follows the source's log start offset instead.
    let mirror = MirrorTopic::from_configs(&overrides);
    if mirror.as_ref().is_some_and(|it| !it.is_promoted() && !has_own_retention(image, it)) {
        config.retention_age = None;
        config.retention_bytes = None;
    }

    // Records refer to a schema's id as soon as its registration is acknowledged.
    let is_managed_by_registry = RegistryConfig::is_managed(&overrides);
    if is_managed_by_registry {
        config.durability = ConfiguredDurability::Fsync;
    }

    // The controller rejects this combination, but a change of the broker's default policy can still cause it.
    if tiering.is_some() && std::mem::take(&mut config.cleanup.compact) {
        tracing::warn!(%topic, "not compacting a topic with remote.storage.enable=true");
    }

    for error in ignored {
        tracing::warn!(%topic, %error, "ignoring an invalid stored config");
    }

    let broker = node.config.load();
    PartitionConfig {
        log: Arc::new(log_config(&config, broker.validation, broker.producer_id_expiration)),
        durability: match config.durability {
            ConfiguredDurability::Fsync => Durability::Fsync,
            ConfiguredDurability::Os => Durability::Os,
        },
        min_insync_replicas: usize::try_from(config.min_insync_replicas).unwrap_or(usize::MAX),
        file_delete_delay: config.file_delete_delay,
        flush_messages: config.flush_messages,
        flush_age: config.flush_age,
        lag_max: broker.replication.lag_max,
        tiering: tiering.map(|tiering| tiering_settings(&tiering, &config)),
        is_managed_by_registry,
        mirror: mirror.map(Arc::new),
        leader_throttled: config.leader_throttled,
        follower_throttled: config.follower_throttled,
    }
}

fn has_own_retention(image: &ClusterImage, topic: &MirrorTopic) -> bool {
    let key = MirrorConfig::key(&topic.link.mirror, "own.retention");
    let value = image.config(&ConfigResource::every_broker()).and_then(|it| it.get(&key));
    value.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

fn log_config(
    config: &TopicConfig,
    validation: ProduceValidation,
    producer_expiration: Duration,
) -> LogConfig {
    let saturate_u32 = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX);
    LogConfig {
        segment_bytes: config.segment_bytes,
        segment_age_max: config.roll_age(),
        segment_jitter: jitter(config.segment_jitter),
        index_bytes: saturate_u32(config.index_bytes),
        index_interval_bytes: saturate_u32(config.index_interval_bytes),
        preallocate: config.preallocate,
        retention: config.retention_age,
        retention_bytes: config.retention_bytes,
        delete: config.cleanup.delete,
        compact: config.cleanup.compact,
        cleanable_ratio_min: config.cleanable_ratio_min,
        compaction_lag_min: config.compaction_lag_min,
        compaction_lag_max: config.compaction_lag_max,
        delete_retention: config.tombstone_retention,
        max_message_bytes: saturate_u32(config.message_bytes_max),
        timestamp_type: match config.timestamp_type {
            TimestampType::CreateTime => RecordTimestamps::CreateTime,
            TimestampType::LogAppendTime => RecordTimestamps::LogAppendTime,
        },
        timestamp_before_max: config.timestamp_before_max.unwrap_or(Duration::MAX),
        timestamp_after_max: config.timestamp_after_max.unwrap_or(Duration::MAX),
        compression: compression_settings(config.compression),
        validation: match validation {
            ProduceValidation::Header => Validation::Header,
            ProduceValidation::Records => Validation::Records,
        },
        producer_expiration,
        ..LogConfig::default()
    }
}

/// Returns a random duration up to `max`, so that partitions do not all roll their segments at once.
fn jitter(max: Duration) -> Duration {
    let fraction = f64::from(u32::from_be_bytes(ottla_sys::random_bytes())) / f64::from(u32::MAX);
    max.mul_f64(fraction)
}

fn compression_settings(configured: Compression) -> Option<CompressionSettings> {
    use ottla_record::Compression as Codec;
    let with = |codec, level| Some(CompressionSettings { codec, level });
    match configured {
        Compression::Producer => None,
        Compression::Uncompressed => with(Codec::None, None),
        // -1 selects the library's default level.
        Compression::Gzip(level) => with(Codec::Gzip, Some(level).filter(|level| *level >= 0)),
        Compression::Snappy => with(Codec::Snappy, None),
        Compression::Lz4(level) => with(Codec::Lz4, Some(level)),
        Compression::Zstd(level) => with(Codec::Zstd, Some(level)),
    }
}

#[cfg(test)]
mod tests {
    use ottla_config::Layers;

    use super::*;

    fn log_config_with(overrides: &[(&str, &str)]) -> LogConfig {
        let overrides =
            overrides.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let static_configs = [("log.retention.hours", "2"), ("log.segment.bytes", "2097152")];
        let static_configs =
            static_configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let (config, ignored) = Layers::new(static_configs).topic_config(&overrides.collect());
        assert!(ignored.is_empty());
        log_config(&config, ProduceValidation::Records, Duration::from_secs(9))
    }

    #[test]
    fn topic_configs_override_broker_configs() {
        let defaults = log_config_with(&[]);
        assert_eq!(defaults.retention, Some(Duration::from_secs(7200)));
        assert_eq!((defaults.segment_bytes, defaults.retention_bytes), (2_097_152, None));
        assert_eq!((defaults.delete, defaults.compact, defaults.compression), (true, false, None));
        assert_eq!(defaults.validation, Validation::Records);
        assert_eq!(defaults.producer_expiration, Duration::from_secs(9));

        let overridden = log_config_with(&[
            ("retention.ms", "-1"),
            ("retention.bytes", "7"),
            ("cleanup.policy", "compact"),
            ("max.message.bytes", "123"),
            ("message.timestamp.type", "LogAppendTime"),
            ("message.timestamp.after.max.ms", "4000"),
            ("segment.ms", "5000"),
            ("index.interval.bytes", "0"),
        ]);
        assert_eq!((overridden.retention, overridden.retention_bytes), (None, Some(7)));
        assert_eq!(
            (overridden.delete, overridden.compact, overridden.max_message_bytes),
            (false, true, 123)
        );
        assert_eq!(overridden.timestamp_type, RecordTimestamps::LogAppendTime);
        assert_eq!(overridden.timestamp_after_max, Duration::from_secs(4));
        assert_eq!(
            (overridden.segment_age_max, overridden.index_interval_bytes),
            (Duration::from_secs(5), 0)
        );
    }

    #[test]
    fn compression_keeps_its_level() {
        let codec_and_level = |configs: &[(&str, &str)]| {
            log_config_with(configs).compression.map(|settings| (settings.codec, settings.level))
        };
        use ottla_record::Compression as Codec;
        assert_eq!(codec_and_level(&[("compression.type", "producer")]), None);
        assert_eq!(
            codec_and_level(&[("compression.type", "uncompressed")]),
            Some((Codec::None, None))
        );
        assert_eq!(codec_and_level(&[("compression.type", "gzip")]), Some((Codec::Gzip, None)));
        let zstd = [("compression.type", "zstd"), ("compression.zstd.level", "7")];
        assert_eq!(codec_and_level(&zstd), Some((Codec::Zstd, Some(7))));
    }

    #[test]
    fn jitter_stays_below_its_limit() {
        let max = Duration::from_secs(5);
        assert!((0..100).all(|_| jitter(max) <= max));
        assert_eq!(jitter(Duration::ZERO), Duration::ZERO);
    }

    #[tokio::test]
    async fn remote_log_metadata_is_always_fsynced() {
        let node = crate::testing::empty_manager().node.clone();
        node.layers.store(Arc::new(Layers::new(
            [("ottla.durability".to_owned(), "os".to_owned())].into(),
        )));
        let durability = |name| {
            partition_config(&node, &ClusterImage::new(), &TopicName::parse(name).unwrap())
                .durability
        };

        assert_eq!(durability("t"), Durability::Os);
        assert_eq!(durability(ottla_tier::METADATA_TOPIC), Durability::Fsync);
    }
}
