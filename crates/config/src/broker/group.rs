//! Typed configs of the group coordinator.

use std::time::Duration;

use crate::{protection::kafkas_own, reader::Reader};

/// Configuration of the group coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// How long an empty group waits for more members.
    pub initial_rebalance_delay: Duration,
    /// Shortest session timeout a member may ask for.
    pub session_timeout_min: Duration,
    /// Longest session timeout a member may ask for.
    pub session_timeout_max: Duration,
    /// Most members of a group.
    pub members_max: u32,
    /// Consumer groups (KIP-848).
    pub consumer: ConsumerGroups,
    /// Longest metadata string of a committed offset, in bytes.
    pub offset_metadata_bytes_max: u32,
    /// How long a commit may wait for the in-sync replicas.
    pub commit_timeout: Duration,
    /// How long offsets are kept.
    pub offsets_retention: Duration,
    /// How often expired offsets are looked for.
    pub offsets_retention_check_interval: Duration,
    /// Bytes read at a time when state is loaded.
    pub load_buffer_bytes: u64,
    /// The topic that keeps group state.
    pub offsets_topic: OffsetsTopic,
}

/// Configuration of consumer groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroups {
    /// Silence after which a member leaves.
    pub session_timeout: Bounded,
    /// Heartbeat interval of members.
    pub heartbeat_interval: Bounded,
    /// Shortest time between two assignments.
    pub assignment_interval: Bounded,
    /// Most members of a group.
    pub members_max: u32,
    /// Assignors by name; the first is for members without a preference.
    pub assignors: Vec<String>,
    /// Which way a group with members may change its protocol, by Kafka's name.
    pub migration_policy: String,
    /// How often regular expressions are resolved again.
    pub regex_refresh_interval: Duration,
}

/// A default time, and the bounds for a group's own value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounded {
    /// Default for groups without a value of their own.
    pub value: Duration,
    /// Lower bound.
    pub min: Duration,
    /// Upper bound.
    pub max: Duration,
}

impl Bounded {
    pub(super) fn read(r: &Reader<'_>, kind: &str, what: &str) -> Self {
        Self {
            value: r.millis(&format!("group.{kind}.{what}.ms")),
            min: r.millis(&format!("group.{kind}.min.{what}.ms")),
            max: r.millis(&format!("group.{kind}.max.{what}.ms")),
        }
    }

    /// A group's own time, within the bounds.
    pub fn within(&self, own: Duration) -> Duration {
        own.min(self.max).max(self.min)
    }

    /// The time of a group that may have set its own, in milliseconds.
    pub fn or_own(&self, own: Option<&str>) -> Duration {
        let millis = own.and_then(|text| text.trim().parse().ok());
        millis.map_or(self.value, |millis| self.within(Duration::from_millis(millis)))
    }
}

/// An assignor by its name, or by its class, which was the only way before Kafka 4.0.
fn assignor(name: &str) -> Option<&'static str> {
    match kafkas_own(name).unwrap_or(name) {
        "uniform" | "UniformAssignor" => Some("uniform"),
        "range" | "RangeAssignor" => Some("range"),
        _ => None,
    }
}

impl ConsumerGroups {
    fn read(r: &mut Reader<'_>) -> Self {
        let listed = r.list("group.consumer.assignors");
        let mut assignors: Vec<String> = Vec::new();
        for name in listed.iter().filter_map(|name| assignor(name)) {
            if !assignors.iter().any(|known| known == name) {
                assignors.push(name.to_owned());
            }
        }
        let all_known = listed.iter().all(|name| assignor(name).is_some());
        r.require(!assignors.is_empty() && all_known, || {
            "group.consumer.assignors must name assignors that there are: uniform, range".to_owned()
        });
        Self {
            session_timeout: Bounded::read(r, "consumer", "session.timeout"),
            heartbeat_interval: Bounded::read(r, "consumer", "heartbeat.interval"),
            assignment_interval: Bounded::read(r, "consumer", "assignment.interval"),
            members_max: r.count("group.consumer.max.size"),
            assignors,
            migration_policy: r.text("group.consumer.migration.policy").unwrap_or_default(),
            regex_refresh_interval: r.millis("group.consumer.regex.refresh.interval.ms"),
        }
    }
}

/// Shape of the topic that keeps group state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetsTopic {
    /// Partitions; not to be changed once the topic exists.
    pub partitions: u32,
    /// Replicas of each.
    pub replication_factor: u32,
    /// Segment size.
    pub segment_bytes: u32,
    /// Number of the codec of group records, as in batch attributes.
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
