//! Typed configs of the group coordinator.

use std::time::Duration;

use crate::{reader::Reader, security_checks::kafka_class_name};

/// Configuration of the group coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// How long the first rebalance of an empty group waits for more members to join.
    pub initial_rebalance_delay: Duration,
    /// The minimum session timeout a member may request.
    pub session_timeout_min: Duration,
    /// The maximum session timeout a member may request.
    pub session_timeout_max: Duration,
    /// The maximum number of members in a group.
    pub members_max: u32,
    /// Consumer groups (KIP-848).
    pub consumer: ConsumerGroups,
    /// The maximum size of a committed offset's metadata, in bytes.
    pub offset_metadata_bytes_max: u32,
    /// How long a commit may wait for the in-sync replicas.
    pub commit_timeout: Duration,
    /// How long committed offsets are retained.
    pub offsets_retention: Duration,
    /// How often to check for expired offsets.
    pub offsets_retention_check_interval: Duration,
    /// The read buffer size for loading group state, in bytes.
    pub load_buffer_bytes: u64,
    /// The `__consumer_offsets` topic.
    pub offsets_topic: OffsetsTopic,
}

/// Configuration of consumer groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroups {
    /// The time without a heartbeat after which a member is removed.
    pub session_timeout: BoundedDuration,
    /// Heartbeat interval of members.
    pub heartbeat_interval: BoundedDuration,
    /// The minimum time between target assignment computations.
    pub assignment_interval: BoundedDuration,
    /// The maximum number of members in a group.
    pub members_max: u32,
    /// Assignor names; the first is the default for members that specify none.
    pub assignors: Vec<String>,
    /// The value of `group.consumer.migration.policy`: the directions in which a non-empty group may switch protocols.
    pub migration_policy: String,
    /// How often regex subscriptions are re-resolved.
    pub regex_refresh_interval: Duration,
}

/// A default duration and the bounds for per-group overrides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundedDuration {
    /// The default for groups without an override.
    pub value: Duration,
    /// Lower bound.
    pub min: Duration,
    /// Upper bound.
    pub max: Duration,
}

impl BoundedDuration {
    pub(super) fn read(r: &Reader<'_>, group_type: &str, setting: &str) -> Self {
        Self {
            value: r.millis(&format!("group.{group_type}.{setting}.ms")),
            min: r.millis(&format!("group.{group_type}.min.{setting}.ms")),
            max: r.millis(&format!("group.{group_type}.max.{setting}.ms")),
        }
    }

    /// Clamps a group's override to the bounds.
    pub fn clamp_override(&self, group_override: Duration) -> Duration {
        group_override.min(self.max).max(self.min)
    }

    /// The effective duration: the group's override (in milliseconds) clamped to the bounds, or else the default.
    pub fn effective_value(&self, group_override: Option<&str>) -> Duration {
        let millis = group_override.and_then(|text| text.trim().parse().ok());
        millis.map_or(self.value, |millis| self.clamp_override(Duration::from_millis(millis)))
    }
}

/// Maps an assignor's short name, or its class name (the only form before Kafka 4.0), to the short name.
fn resolve_assignor(name: &str) -> Option<&'static str> {
    match kafka_class_name(name).unwrap_or(name) {
        "uniform" | "UniformAssignor" => Some("uniform"),
        "range" | "RangeAssignor" => Some("range"),
        _ => None,
    }
}

impl ConsumerGroups {
    fn read(r: &mut Reader<'_>) -> Self {
        let configured = r.list("group.consumer.assignors");
        let mut assignors: Vec<String> = Vec::new();
        for name in configured.iter().filter_map(|name| resolve_assignor(name)) {
            if !assignors.iter().any(|existing| existing == name) {
                assignors.push(name.to_owned());
            }
        }

        let all_known = configured.iter().all(|name| resolve_assignor(name).is_some());
        r.require(!assignors.is_empty() && all_known, || {
            "group.consumer.assignors must list one or more of the supported assignors: uniform, range".to_owned()
        });

        Self {
            session_timeout: BoundedDuration::read(r, "consumer", "session.timeout"),
            heartbeat_interval: BoundedDuration::read(r, "consumer", "heartbeat.interval"),
            assignment_interval: BoundedDuration::read(r, "consumer", "assignment.interval"),
            members_max: r.count("group.consumer.max.size"),
            assignors,
            migration_policy: r.text("group.consumer.migration.policy").unwrap_or_default(),
            regex_refresh_interval: r.millis("group.consumer.regex.refresh.interval.ms"),
        }
    }
}

/// Settings of the `__consumer_offsets` topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetsTopic {
    /// The number of partitions; must not change after the topic is created.
    pub partitions: u32,
    /// The replication factor.
    pub replication_factor: u32,
    /// The segment size in bytes.
    pub segment_bytes: u32,
    /// The compression codec id for group records, as in batch attributes.
    pub compression_codec: u8,
}

impl GroupConfig {
    pub(super) fn read(r: &mut Reader<'_>) -> Self {
        let codec = r.number("offsets.topic.compression.codec");
        r.require((0..=4).contains(&codec), || {
            format!("Unknown compression type id: {codec} in offsets.topic.compression.codec")
        });
        let minutes = r.bytes("offsets.retention.minutes");

        Self {
            initial_rebalance_delay: r.millis("group.initial.rebalance.delay.ms"),
            session_timeout_min: r.millis("group.min.session.timeout.ms"),
            session_timeout_max: r.millis("group.max.session.timeout.ms"),
            members_max: r.count("group.max.size"),
            consumer: ConsumerGroups::read(r),
            offset_metadata_bytes_max: r.count("offset.metadata.max.bytes"),
            commit_timeout: r.millis("offsets.commit.timeout.ms"),
            offsets_retention: Duration::from_secs(minutes.saturating_mul(60)),
            offsets_retention_check_interval: r.millis("offsets.retention.check.interval.ms"),
            load_buffer_bytes: r.bytes("offsets.load.buffer.size"),
            offsets_topic: OffsetsTopic {
                partitions: r.count("offsets.topic.num.partitions"),
                replication_factor: r.count("offsets.topic.replication.factor"),
                segment_bytes: r.count("offsets.topic.segment.bytes"),
                compression_codec: u8::try_from(codec).unwrap_or(0),
            },
        }
    }
}
