//! Streams groups (KIP-1071): broker settings, which provide the defaults and bounds for each group.

use std::time::Duration;

use super::BoundedDuration;
use crate::reader::Reader;

/// Streams group settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsConfig {
    /// The time without a heartbeat after which a member is removed.
    pub session_timeout: BoundedDuration,
    /// The heartbeat interval.
    pub heartbeat_interval: BoundedDuration,
    /// The minimum time between target assignment computations.
    pub assignment_interval: BoundedDuration,
    /// How long the first rebalance of an empty group waits for more members to join.
    pub initial_delay: Duration,
    /// The maximum number of members in a group.
    pub members_max: u32,
    /// The default number of standby replicas per stateful task.
    pub standbys: u32,
    /// The maximum number of standby replicas a group may configure.
    pub standbys_max: u32,
    /// The default limit on concurrent warm-up tasks in a group.
    pub warmups: u32,
    /// The highest warm-up task limit a group may configure.
    pub warmups_max: u32,
    /// The maximum lag, in records, at which a warm-up task is considered caught up.
    pub recovery_lag: i64,
    /// The interval at which members report their task offsets.
    pub offsets_interval: BoundedDuration,
}

impl StreamsConfig {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        Self {
            session_timeout: BoundedDuration::read(r, "streams", "session.timeout"),
            heartbeat_interval: BoundedDuration::read(r, "streams", "heartbeat.interval"),
            assignment_interval: BoundedDuration::read(r, "streams", "assignment.interval"),
            initial_delay: r.millis("group.streams.initial.rebalance.delay.ms"),
            members_max: r.count("group.streams.max.size"),
            standbys: r.count("group.streams.num.standby.replicas"),
            standbys_max: r.count("group.streams.max.standby.replicas"),
            warmups: r.count("group.streams.num.warmup.replicas"),
            warmups_max: r.count("group.streams.max.warmup.replicas"),
            recovery_lag: r.number("group.streams.acceptable.recovery.lag"),
            offsets_interval: BoundedDuration {
                value: r.millis("group.streams.task.offset.interval.ms"),
                min: r.millis("group.streams.min.task.offset.interval.ms"),
                max: Duration::MAX,
            },
        }
    }
}
