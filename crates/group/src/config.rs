//! Group coordinator configuration. This module holds only the values; the `config` crate parses the keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::consumer::assignor::Assignor;
use crate::types::GroupId;

/// The configuration of a broker's group coordinators. Each field documents its Kafka config key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`.
    pub session_timeout_min: Duration,
    /// `group.max.session.timeout.ms`.
    pub session_timeout_max: Duration,
    /// `group.initial.rebalance.delay.ms`: how long a new group waits for more members.
    pub initial_rebalance_delay: Duration,
    /// `group.max.size`: the maximum number of members in a classic group.
    pub group_size_max: usize,
    /// How long a new member may wait for its first JoinGroup to complete. Kafka fixes this at five minutes and has no
    /// config key for it.
    pub new_member_join_timeout: Duration,
    /// `group.consumer.max.size`: the maximum number of members in a consumer group.
    pub consumer_group_size_max: usize,
    /// `group.consumer.session.timeout.ms`, `group.consumer.heartbeat.interval.ms` and
    /// `group.consumer.assignment.interval.ms`.
    pub consumer: ConsumerTimes,
    /// Per-group overrides of `consumer`, already clamped to the broker's limits.
    pub consumer_of_group: Arc<BTreeMap<GroupId, ConsumerTimes>>,
    /// The first entry of `group.consumer.assignors`; used if no member of a group specifies an assignor.
    pub consumer_assignor: Assignor,
    /// `group.consumer.migration.policy`.
    pub consumer_migration: MigrationPolicy,
    /// `group.consumer.regex.refresh.interval.ms`.
    pub consumer_regex_refresh_interval: Duration,
    /// `group.share.max.size`.
    pub share_group_size_max: usize,
    /// Default timeouts and intervals for share groups.
    pub share: ConsumerTimes,
    /// Per-group overrides of `share`.
    pub share_of_group: Arc<BTreeMap<GroupId, ConsumerTimes>>,
    /// `group.share.initialize.retry.interval.ms`: how long an initialization may be pending before it restarts.
    pub share_initialize_retry_interval: Duration,
    /// `group.streams.max.size`.
    pub streams_group_size_max: usize,
    /// Default settings for streams groups.
    pub streams: StreamsSettings,
    /// Per-group overrides of `streams`.
    pub streams_of_group: Arc<BTreeMap<GroupId, StreamsSettings>>,
    /// `offset.metadata.max.bytes`. Measured in UTF-16 code units, as in Kafka.
    pub offset_metadata_max: usize,
    /// `offsets.retention.minutes`.
    pub offsets_retention: Duration,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_retention_check_interval: Duration,
    /// `offsets.commit.timeout.ms`: how long a response waits for its records to be committed.
    pub commit_timeout: Duration,
    /// Records from several requests are batched into one append until it reaches this many bytes. One request's
    /// records are never split, so an append may be larger.
    pub append_bytes_target: usize,
    /// The maximum number of groups per `__consumer_offsets` partition. Kafka has no such limit.
    pub groups_max: usize,
    /// The maximum number of pending member ids (issued but not yet used) per group. Each occupies memory until its
    /// session times out. Kafka has no such limit.
    pub pending_members_max: usize,
    /// Whether member records must stay readable for Ottla 0.1.1 as well as Kafka; see `docs/formats/group.md`.
    pub pads_null_marker: bool,
}

/// The directions in which a non-empty group may migrate between the classic and consumer protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPolicy {
    /// No migration.
    Disabled,
    /// From classic to consumer.
    Upgrade,
    /// From consumer to classic.
    Downgrade,
    /// Both upgrade and downgrade.
    Bidirectional,
}

impl MigrationPolicy {
    /// Looks up a policy by its Kafka name, ignoring case.
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            ("disabled", Self::Disabled),
            ("upgrade", Self::Upgrade),
            ("downgrade", Self::Downgrade),
            ("bidirectional", Self::Bidirectional),
        ];
        all.into_iter()
            .find(|(policy_name, _)| policy_name.eq_ignore_ascii_case(name))
            .map(|(_, policy)| policy)
    }

    pub(crate) const fn allows_upgrade(self) -> bool {
        matches!(self, Self::Upgrade | Self::Bidirectional)
    }

    pub(crate) const fn allows_downgrade(self) -> bool {
        matches!(self, Self::Downgrade | Self::Bidirectional)
    }
}

/// The session timeout and intervals of a consumer, share or streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerTimes {
    /// Session timeout.
    pub session_timeout: Duration,
    /// Interval at which members send heartbeats.
    pub heartbeat_interval: Duration,
    /// The minimum time between two target assignment computations.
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
    /// The group's timeouts and intervals.
    pub times: ConsumerTimes,
    /// `streams.initial.rebalance.delay.ms`: how long an empty group waits for more members.
    pub initial_delay: Duration,
    /// `streams.num.standby.replicas`.
    pub standbys: usize,
    /// `streams.num.warmup.replicas`: the maximum number of concurrent warm-up tasks. With 0, tasks move immediately.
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
    pub(crate) fn streams_settings(&self, group: &GroupId) -> &StreamsSettings {
        self.streams_of_group.get(group).unwrap_or(&self.streams)
    }

    pub(crate) fn share_timeouts(&self, group: &GroupId) -> &ConsumerTimes {
        self.share_of_group.get(group).unwrap_or(&self.share)
    }

    fn consumer_timeouts(&self, group: &GroupId) -> &ConsumerTimes {
        self.consumer_of_group.get(group).unwrap_or(&self.consumer)
    }

    pub(crate) fn consumer_session_timeout(&self, group: &GroupId) -> Duration {
        self.consumer_timeouts(group).session_timeout
    }

    pub(crate) fn consumer_heartbeat_interval(&self, group: &GroupId) -> Duration {
        self.consumer_timeouts(group).heartbeat_interval
    }

    pub(crate) fn consumer_assignment_interval(&self, group: &GroupId) -> Duration {
        self.consumer_timeouts(group).assignment_interval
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
            pads_null_marker: true,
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
