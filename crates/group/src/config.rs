//! Settings of group coordinators. Values only; crate `config` parses the keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::consumer::assignor::Assignor;
use crate::names::GroupId;

/// Settings of the coordinators of one broker. The doc of each field names its Kafka key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`.
    pub session_timeout_min: Duration,
    /// `group.max.session.timeout.ms`.
    pub session_timeout_max: Duration,
    /// `group.initial.rebalance.delay.ms`: how long a new group waits for more members.
    pub initial_rebalance_delay: Duration,
    /// `group.max.size`: members of one classic group.
    pub group_size_max: usize,
    /// How long a new member that does not know its id yet may wait in a rebalance (fixed at five
    /// minutes in Kafka, not a key).
    pub new_member_join_timeout: Duration,
    /// `group.consumer.max.size`: members of one consumer group.
    pub consumer_group_size_max: usize,
    /// `group.consumer.session.timeout.ms`, `group.consumer.heartbeat.interval.ms` and
    /// `group.consumer.assignment.interval.ms`.
    pub consumer: ConsumerTimes,
    /// Times that are set for single groups, already clamped to the broker's limits.
    pub consumer_of_group: Arc<BTreeMap<GroupId, ConsumerTimes>>,
    /// First entry of `group.consumer.assignors`: used if no member of a group names one.
    pub consumer_assignor: Assignor,
    /// `group.consumer.migration.policy`.
    pub consumer_migration: MigrationPolicy,
    /// `group.consumer.regex.refresh.interval.ms`.
    pub consumer_regex_refresh_interval: Duration,
    /// `group.share.max.size`.
    pub share_group_size_max: usize,
    /// Times of share groups.
    pub share: ConsumerTimes,
    /// Those of share groups that have their own.
    pub share_of_group: Arc<BTreeMap<GroupId, ConsumerTimes>>,
    /// `group.share.initialize.retry.interval.ms`: work for share coordinators is handed out again after this time.
    pub share_initialize_retry_interval: Duration,
    /// `group.streams.max.size`.
    pub streams_group_size_max: usize,
    /// Settings of streams groups.
    pub streams: StreamsSettings,
    /// Those of streams groups that have their own.
    pub streams_of_group: Arc<BTreeMap<GroupId, StreamsSettings>>,
    /// `offset.metadata.max.bytes`. Compared with the number of UTF-16 units, as in Kafka.
    pub offset_metadata_max: usize,
    /// `offsets.retention.minutes`.
    pub offsets_retention: Duration,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_retention_check_interval: Duration,
    /// `offsets.commit.timeout.ms`: how long an answer waits for its records to be committed.
    pub commit_timeout: Duration,
    /// Records of several requests share an append until it has this many bytes; the records of
    /// one request are never divided, so an append may be larger.
    pub append_bytes_target: usize,
    /// Most groups in one partition of `__consumer_offsets`. Not in Kafka, which has no limit.
    pub groups_max: usize,
    /// Most member ids of one group that were handed out and not used yet. Not in Kafka, which has
    /// no limit; each takes memory for a session timeout.
    pub pending_members_max: usize,
}

/// Which way a group with members may change between the classic and the consumer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// No change of protocol.
    Disabled,
    /// From classic to consumer.
    Upgrade,
    /// From consumer to classic.
    Downgrade,
    /// Both.
    Bidirectional,
}

impl MigrationPolicy {
    /// The policy with Kafka's name, in upper or lower case.
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            ("disabled", Self::Disabled),
            ("upgrade", Self::Upgrade),
            ("downgrade", Self::Downgrade),
            ("bidirectional", Self::Bidirectional),
        ];
        all.into_iter().find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, policy)| policy)
    }

    pub(crate) const fn upgrades(self) -> bool {
        matches!(self, Self::Upgrade | Self::Bidirectional)
    }

    pub(crate) const fn downgrades(self) -> bool {
        matches!(self, Self::Downgrade | Self::Bidirectional)
    }
}

/// Times of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerTimes {
    /// Session timeout.
    pub session_timeout: Duration,
    /// Interval at which members send heartbeats.
    pub heartbeat_interval: Duration,
    /// Shortest time between two target assignments.
    pub assignment_interval: Duration,
}

impl Default for ConsumerTimes {
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(5),
            assignment_interval: Duration::from_secs(1),
        }
    }
}

/// Settings of a streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsSettings {
    /// Its times.
    pub times: ConsumerTimes,
    /// `streams.initial.rebalance.delay.ms`: how long an empty group waits for more members.
    pub initial_delay: Duration,
    /// `streams.num.standby.replicas`.
    pub standbys: usize,
    /// `streams.num.warmup.replicas`: most warm-up tasks at a time; with 0 tasks move at once.
    pub warmups: usize,
    /// `streams.acceptable.recovery.lag`.
    pub recovery_lag: i64,
    /// `streams.task.offset.interval.ms`.
    pub offsets_interval: Duration,
}

impl Default for StreamsSettings {
    fn default() -> Self {
        Self {
            times: ConsumerTimes::default(),
            initial_delay: Duration::from_secs(3),
            standbys: 0,
            warmups: 2,
            recovery_lag: 10_000,
            offsets_interval: Duration::from_secs(60),
        }
    }
}

impl GroupConfig {
    pub(crate) fn streams_of(&self, group: &GroupId) -> &StreamsSettings {
        self.streams_of_group.get(group).unwrap_or(&self.streams)
    }

    pub(crate) fn share_times(&self, group: &GroupId) -> &ConsumerTimes {
        self.share_of_group.get(group).unwrap_or(&self.share)
    }

    fn times_of(&self, group: &GroupId) -> &ConsumerTimes {
        self.consumer_of_group.get(group).unwrap_or(&self.consumer)
    }

    pub(crate) fn consumer_session_timeout(&self, group: &GroupId) -> Duration {
        self.times_of(group).session_timeout
    }

    pub(crate) fn consumer_heartbeat_interval(&self, group: &GroupId) -> Duration {
        self.times_of(group).heartbeat_interval
    }

    pub(crate) fn consumer_assignment_interval(&self, group: &GroupId) -> Duration {
        self.times_of(group).assignment_interval
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            session_timeout_min: Duration::from_secs(6),
            session_timeout_max: Duration::from_secs(1800),
            initial_rebalance_delay: Duration::from_secs(3),
            group_size_max: usize::MAX,
            new_member_join_timeout: Duration::from_secs(300),
            consumer_group_size_max: usize::MAX,
            consumer: ConsumerTimes::default(),
            consumer_of_group: Arc::default(),
            consumer_assignor: Assignor::Uniform,
            consumer_migration: MigrationPolicy::Bidirectional,
            consumer_regex_refresh_interval: Duration::from_secs(600),
            share_group_size_max: 200,
            share: ConsumerTimes::default(),
            share_of_group: Arc::default(),
            share_initialize_retry_interval: Duration::from_secs(30),
            streams_group_size_max: usize::MAX,
            streams: StreamsSettings::default(),
            streams_of_group: Arc::default(),
            offset_metadata_max: 4096,
            offsets_retention: Duration::from_secs(7 * 24 * 3600),
            offsets_retention_check_interval: Duration::from_secs(600),
            commit_timeout: Duration::from_secs(5),
            append_bytes_target: 512 * 1024,
            groups_max: 1_000_000,
            pending_members_max: 10_000,
        }
    }
}
