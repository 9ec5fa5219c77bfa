//! The typed, effective configs of a topic.
//!
//! A topic config without an override is inherited from the broker: the first synonym that is set, converted to the
//! topic config's unit. If none is set, the topic config's default applies.

use std::time::Duration;

use ottla_types::{NodeId, PartitionIndex};

use crate::{
    error::ConfigError,
    key::{Key, UnitConversion},
    settings::RawConfigs,
    table,
    value::Value,
};

/// Configs of one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicConfig {
    /// The cleanup policy for old segments.
    pub cleanup: CleanupPolicy,
    /// The compression codec for stored batches.
    pub compression: Compression,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// The maximum segment size.
    pub segment_bytes: u64,
    /// Age after which a segment is rolled.
    pub segment_age: Duration,
    /// The maximum random jitter subtracted from `segment_age`.
    pub segment_jitter: Duration,
    /// The maximum size of an index file.
    pub index_bytes: u64,
    /// Bytes of records between two index entries.
    pub index_interval_bytes: u64,
    /// Whether segment files are zero-filled ahead of appends.
    pub preallocate: bool,
    /// The number of records after which a partition is fsynced; `None` disables this trigger.
    pub flush_messages: Option<u64>,
    /// The age of unflushed records at which a partition is fsynced; `None` disables this trigger.
    pub flush_age: Option<Duration>,
    /// The age after which segments are deleted; `None` is unlimited.
    pub retention_age: Option<Duration>,
    /// The partition size above which segments are deleted; `None` is unlimited.
    pub retention_bytes: Option<u64>,
    /// How long a deleted segment stays on disk.
    pub file_delete_delay: Duration,
    /// The maximum size of a record batch.
    pub message_bytes_max: u64,
    /// The source of a record's timestamp.
    pub timestamp_type: TimestampType,
    /// How far in the past a timestamp may be; `None` is unlimited.
    pub timestamp_before_max: Option<Duration>,
    /// How far in the future a timestamp may be; `None` is unlimited.
    pub timestamp_after_max: Option<Duration>,
    /// The minimum ISR size for `acks=all` writes.
    pub min_insync_replicas: u32,
    /// Whether an out-of-sync replica may be elected leader.
    pub unclean_leader_election: bool,
    /// How long tombstones are retained.
    pub tombstone_retention: Duration,
    /// Age below which records are not compacted.
    pub compaction_lag_min: Duration,
    /// The maximum time a record may remain uncompacted; `None` is unlimited.
    pub compaction_lag_max: Option<Duration>,
    /// The minimum ratio of dirty bytes at which a log is eligible for compaction.
    pub cleanable_ratio_min: f64,
    /// The replicas that are throttled on the leader side.
    pub leader_throttled: ThrottledReplicas,
    /// The replicas that are throttled on the follower side.
    pub follower_throttled: ThrottledReplicas,
}

/// Throttled replicas of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// All replicas.
    All,
    /// The listed (partition, broker) replicas.
    Of(Vec<(PartitionIndex, NodeId)>),
}

impl ThrottledReplicas {
    /// Whether the replica of `partition` on `broker` is throttled.
    pub fn contains(&self, partition: PartitionIndex, broker: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Of(replicas) => replicas.contains(&(partition, broker)),
        }
    }
}

/// A topic's cleanup policy; both flags may be set, or neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Old segments are deleted by age and size.
    pub delete: bool,
    /// Only the latest record for each key is retained.
    pub compact: bool,
}

/// The compression codec for stored batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Retains the codec set by the producer.
    Producer,
    /// Not compressed.
    Uncompressed,
    /// gzip at this level; -1 is the library default.
    Gzip(i32),
    /// snappy.
    Snappy,
    /// lz4 at this level.
    Lz4(i32),
    /// zstd at this level.
    Zstd(i32),
}

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// After it is fsynced to disk.
    Fsync,
    /// After it is written to the page cache.
    Os,
}

/// The source of a record's timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The timestamp set by the producer.
    CreateTime,
    /// The broker's time when it appends the record.
    LogAppendTime,
}

impl TopicConfig {
    /// Resolves a topic's effective configs from the broker's raw values and the topic's overrides.
    ///
    /// Never fails, because a stored config must not stop a broker: an invalid override is ignored and its error
    /// returned.
    pub fn resolve(broker: &RawConfigs, overrides: &RawConfigs) -> (Self, Vec<ConfigError>) {
        let mut ignored = Vec::new();
        let mut value = |name: &str| {
            let Some(key) = table::topic_key(name) else {
                unreachable!("{name} is not in the table");
            };
            match overrides.get(name).map(|text| key.parse(text)) {
                Some(Ok(value)) => return value,
                Some(Err(error)) => ignored.push(error),
                None => {}
            }
            let inherited = inherited_value(key, broker).and_then(|text| key.parse(&text).ok());
            inherited.unwrap_or_else(|| key.default_value())
        };
        let config = Self::build(&mut TopicValues { value: &mut value });
        (config, ignored)
    }

    fn build(f: &mut TopicValues<'_>) -> Self {
        let internal_bytes = f.optional_number("internal.segment.bytes");
        Self {
            cleanup: f.cleanup_policy(),
            compression: f.compression(),
            durability: if f.equals("ottla.durability", "os") {
                Durability::Os
            } else {
                Durability::Fsync
            },
            segment_bytes: internal_bytes.unwrap_or_else(|| f.number("segment.bytes")),
            segment_age: f.millis("segment.ms"),
            segment_jitter: f.millis("segment.jitter.ms"),
            index_bytes: f.number("segment.index.bytes"),
            index_interval_bytes: f.number("index.interval.bytes"),
            preallocate: f.flag("preallocate"),
            flush_messages: f.number_unless_max("flush.messages"),
            flush_age: f.number_unless_max("flush.ms").map(Duration::from_millis),
            retention_age: f.optional_number("retention.ms").map(Duration::from_millis),
            retention_bytes: f.optional_number("retention.bytes"),
            file_delete_delay: f.millis("file.delete.delay.ms"),
            message_bytes_max: f.number("max.message.bytes"),
            timestamp_type: if f.equals("message.timestamp.type", "LogAppendTime") {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            timestamp_before_max: f
                .number_unless_max("message.timestamp.before.max.ms")
                .map(Duration::from_millis),
            timestamp_after_max: f
                .number_unless_max("message.timestamp.after.max.ms")
                .map(Duration::from_millis),
            min_insync_replicas: u32::try_from(f.number("min.insync.replicas")).unwrap_or(1),
            unclean_leader_election: f.flag("unclean.leader.election.enable"),
            tombstone_retention: f.millis("delete.retention.ms"),
            compaction_lag_min: f.millis("min.compaction.lag.ms"),
            compaction_lag_max: f
                .number_unless_max("max.compaction.lag.ms")
                .map(Duration::from_millis),
            cleanable_ratio_min: f.ratio("min.cleanable.dirty.ratio"),
            leader_throttled: f.throttled_replicas("leader.replication.throttled.replicas"),
            follower_throttled: f.throttled_replicas("follower.replication.throttled.replicas"),
        }
    }

    /// The age at which a segment is rolled: `segment_age`, capped by `compaction_lag_max` in a compacted topic.
    pub fn roll_age(&self) -> Duration {
        match self.compaction_lag_max {
            Some(lag) if self.cleanup.compact && !lag.is_zero() => lag.min(self.segment_age),
            _ => self.segment_age,
        }
    }
}

/// The raw value of every effective topic config. Internal configs are included only if set.
pub fn effective_topic_texts(broker: &RawConfigs, overrides: &RawConfigs) -> RawConfigs {
    let mut texts = RawConfigs::new();
    for key in table::TOPIC {
        let text = overrides.get(key.name).cloned().or_else(|| inherited_value(key, broker));
        if let Some(text) = text.or_else(|| key.default_text().map(str::to_owned)) {
            texts.insert(key.name.to_owned(), text);
        }
    }
    texts
}

/// The raw value that a topic or group config inherits from the broker, converted to that config's unit.
pub(crate) fn inherited_value(key: &Key, broker: &RawConfigs) -> Option<String> {
    let lookup_synonym =
        |synonym: &crate::key::Synonym| Some((broker.get(synonym.name)?, synonym.convert));
    let (text, convert) = key.synonyms.iter().find_map(lookup_synonym)?;
    let unit = match convert {
        UnitConversion::Same => return Some(normalize_negative_retention(key.name, text)),
        UnitConversion::Hours => 3_600_000,
        UnitConversion::Minutes => 60_000,
    };
    let number: i64 = text.trim().parse().ok()?;
    let millis = if number < 0 { -1 } else { number.saturating_mul(unit) };
    Some(millis.to_string())
}

/// Converts a negative `log.retention.ms` (unlimited) to -1, the only negative value that `retention.ms` accepts.
fn normalize_negative_retention(name: &str, text: &str) -> String {
    match text.trim().parse::<i64>() {
        Ok(number) if number < 0 && name == "retention.ms" => "-1".to_owned(),
        _ => text.to_owned(),
    }
}

struct TopicValues<'a> {
    value: &'a mut dyn FnMut(&str) -> Value,
}

impl TopicValues<'_> {
    /// Reads a number; `None` if it is negative or null.
    fn optional_number(&mut self, name: &str) -> Option<u64> {
        match (self.value)(name) {
            Value::Number(number) => u64::try_from(number).ok(),
            _ => None,
        }
    }

    fn number(&mut self, name: &str) -> u64 {
        self.optional_number(name).unwrap_or(0)
    }

    fn millis(&mut self, name: &str) -> Duration {
        Duration::from_millis(self.number(name))
    }

    /// Reads a number; `None` if it is `i64::MAX`, which Kafka uses for "never".
    fn number_unless_max(&mut self, name: &str) -> Option<u64> {
        self.optional_number(name).filter(|number| *number < i64::MAX.unsigned_abs())
    }

    fn flag(&mut self, name: &str) -> bool {
        matches!((self.value)(name), Value::Bool(true))
    }

    fn equals(&mut self, name: &str, expected: &str) -> bool {
        matches!((self.value)(name), Value::Text(text) if text == expected)
    }

    fn ratio(&mut self, name: &str) -> f64 {
        match (self.value)(name) {
            Value::Double(ratio) => ratio,
            _ => 0.0,
        }
    }

    fn compression_level(&mut self, name: &str) -> i32 {
        match (self.value)(name) {
            Value::Number(level) => i32::try_from(level).unwrap_or(0),
            _ => 0,
        }
    }

    fn cleanup_policy(&mut self) -> CleanupPolicy {
        let Value::List(policies) = (self.value)("cleanup.policy") else {
            return CleanupPolicy { delete: true, compact: false };
        };
        let has_policy = |name: &str| policies.iter().any(|policy| policy == name);
        CleanupPolicy { delete: has_policy("delete"), compact: has_policy("compact") }
    }

    fn throttled_replicas(&mut self, name: &str) -> ThrottledReplicas {
        let Value::List(entries) = (self.value)(name) else {
            return ThrottledReplicas::Of(Vec::new());
        };
        if entries.iter().any(|entry| entry == "*") {
            return ThrottledReplicas::All;
        }
        let replica = |entry: &String| {
            let (partition, broker) = entry.split_once(':')?;
            Some((PartitionIndex(partition.parse().ok()?), NodeId(broker.parse().ok()?)))
        };
        ThrottledReplicas::Of(entries.iter().filter_map(replica).collect())
    }

    fn compression(&mut self) -> Compression {
        let Value::Text(codec) = (self.value)("compression.type") else {
            return Compression::Producer;
        };
        match codec.as_str() {
            "uncompressed" => Compression::Uncompressed,
            "gzip" => Compression::Gzip(self.compression_level("compression.gzip.level")),
            "snappy" => Compression::Snappy,
            "lz4" => Compression::Lz4(self.compression_level("compression.lz4.level")),
            "zstd" => Compression::Zstd(self.compression_level("compression.zstd.level")),
            _ => Compression::Producer,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(properties: &str) -> RawConfigs {
        let pair = |line: &str| line.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
        properties.lines().filter_map(pair).collect()
    }

    fn effective_value(broker: &str, topic: &str, name: &str) -> String {
        effective_topic_texts(&texts(broker), &texts(topic)).remove(name).unwrap_or_default()
    }

    #[test]
    fn first_configured_synonym_takes_precedence() {
        assert_eq!(effective_value("", "", "retention.ms"), "604800000");
        assert_eq!(effective_value("log.retention.hours=1", "", "retention.ms"), "3600000");
        let two = "log.retention.hours=1\nlog.retention.minutes=2";
        assert_eq!(effective_value(two, "", "retention.ms"), "120000");
        assert_eq!(effective_value("log.retention.ms=-5", "", "retention.ms"), "-1");
        assert_eq!(effective_value("log.retention.hours=-1", "", "retention.ms"), "-1");
        assert_eq!(effective_value("log.retention.hours=1", "retention.ms=9", "retention.ms"), "9");
        assert_eq!(effective_value("log.flush.scheduler.interval.ms=7", "", "flush.ms"), "7");
        assert_eq!(effective_value("message.max.bytes=10", "", "max.message.bytes"), "10");
        assert_eq!(effective_value("log.roll.hours=2", "", "segment.ms"), "7200000");
    }

    #[test]
    fn unlimited_values_resolve_to_none() {
        let (config, _) = TopicConfig::resolve(&RawConfigs::new(), &RawConfigs::new());
        assert_eq!(config.flush_messages, None);
        assert_eq!(config.flush_age, None);
        assert_eq!(config.retention_bytes, None);
        assert_eq!(config.retention_age, Some(Duration::from_secs(7 * 24 * 3600)));
        assert_eq!(config.compaction_lag_max, None);
        assert_eq!(config.durability, Durability::Fsync);
        assert_eq!(config.compression, Compression::Producer);
        assert_eq!(config.segment_bytes, 1 << 30);
    }

    #[test]
    fn invalid_override_is_ignored() {
        let overrides =
            texts("retention.ms=soon\ncompression.type=zstd\ninternal.segment.bytes=99");
        let (config, ignored) = TopicConfig::resolve(&RawConfigs::new(), &overrides);
        assert_eq!(ignored.len(), 1);
        assert_eq!(config.retention_age, Some(Duration::from_secs(7 * 24 * 3600)));
        assert_eq!(config.compression, Compression::Zstd(3));
        assert_eq!(config.segment_bytes, 99);
    }
}
