//! Settings of one partition's log.
//!
//! The keys and the defaults are Kafka's; another crate parses the configuration.

use std::time::Duration;

use ottla_record::{CheckRules, CompressionSettings, DecompressLimits, TimestampType};

/// How thoroughly a client's batch is validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Validation {
    /// The header, checksum and timestamps. Records are fully validated only for compacted topics and recompression.
    #[default]
    Header,
    /// Every record, as Kafka does.
    Records,
}

/// Settings of one partition's log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LogConfig {
    /// `segment.bytes`: maximum size of a segment file; at most `i32::MAX`.
    pub segment_bytes: u64,
    /// `segment.ms`: age at which a segment is rolled even if it is not full.
    pub segment_age_max: Duration,
    /// `segment.jitter.ms`: a random duration, chosen by the caller, that is subtracted from `segment_age_max`.
    pub segment_jitter: Duration,
    /// `segment.index.bytes`: a segment is rolled when one of its indexes reaches this size.
    pub index_bytes: u32,
    /// `index.interval.bytes`: bytes of batches between two index entries.
    pub index_interval_bytes: u32,
    /// `preallocate`: zeros are written ahead of the records, which makes syncs cheaper.
    pub preallocate: bool,
    /// `retention.ms`; `None` for no limit.
    pub retention: Option<Duration>,
    /// `retention.bytes`; `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// Whether `cleanup.policy` includes `delete`; otherwise retention deletes nothing.
    pub delete: bool,
    /// Whether `cleanup.policy` includes `compact`, in which case every record must have a key.
    pub compact: bool,
    /// `min.cleanable.dirty.ratio`: a log is compacted when its dirty ratio exceeds this.
    pub cleanable_ratio_min: f64,
    /// `min.compaction.lag.ms`: the minimum time that a record stays uncompacted.
    pub compaction_lag_min: Duration,
    /// `max.compaction.lag.ms`: age at which records are compacted even if the dirty ratio is low;
    /// `None` for no limit.
    pub compaction_lag_max: Option<Duration>,
    /// `delete.retention.ms`: how long tombstones and markers are kept after they are compacted.
    pub delete_retention: Duration,
    /// `max.message.bytes`: maximum size of a batch, both as received and after recompression.
    pub max_message_bytes: u32,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`.
    pub timestamp_before_max: Duration,
    /// `message.timestamp.after.max.ms`.
    pub timestamp_after_max: Duration,
    /// `compression.type` and its level; `None` keeps the producer's compression.
    pub compression: Option<CompressionSettings>,
    /// `ottla.produce.validation`.
    pub validation: Validation,
    /// Limits on decompression.
    pub decompress_limits: DecompressLimits,
    /// `producer.id.expiration.ms`: how long the state of an idle producer is kept.
    pub producer_expiration: Duration,
}

impl Default for LogConfig {
    fn default() -> Self {
        let rules = CheckRules::default();
        Self {
            segment_bytes: 1 << 30,
            segment_age_max: Duration::from_secs(7 * 24 * 3600),
            segment_jitter: Duration::ZERO,
            index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            preallocate: false,
            retention: Some(Duration::from_secs(7 * 24 * 3600)),
            retention_bytes: None,
            delete: true,
            compact: false,
            cleanable_ratio_min: 0.5,
            compaction_lag_min: Duration::ZERO,
            compaction_lag_max: None,
            delete_retention: Duration::from_secs(24 * 3600),
            max_message_bytes: 1_048_588,
            timestamp_type: rules.timestamp_type,
            timestamp_before_max: rules.timestamp_before_max,
            timestamp_after_max: rules.timestamp_after_max,
            compression: None,
            validation: Validation::Header,
            decompress_limits: DecompressLimits::default(),
            producer_expiration: Duration::from_secs(24 * 3600),
        }
    }
}

impl LogConfig {
    /// The validation rules for records produced by clients.
    pub fn check_rules(&self) -> CheckRules {
        CheckRules {
            timestamp_type: self.timestamp_type,
            timestamp_before_max: self.timestamp_before_max,
            timestamp_after_max: self.timestamp_after_max,
            keys_required: self.compact,
        }
    }
}
