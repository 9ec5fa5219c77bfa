//! Streams groups (KIP-1071): the broker's settings, which are the defaults and bounds of each group's.

use std::time::Duration;

use super::Bounded;
use crate::reader::Reader;

/// Streams groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsConfig {
    /// A member that is silent for so long is removed.
    pub session_timeout: Bounded,
    /// Interval of heartbeats.
    pub heartbeat_interval: Bounded,
    /// Shortest time between two assignments.
    pub assignment_interval: Bounded,
    /// How long an empty group waits for more members.
    pub initial_delay: Duration,
    /// Most members of a group.
    pub members_max: u32,
    /// Standby tasks for each task with state.
    pub standbys: u32,
    /// Most that a group may ask for.
    pub standbys_max: u32,
    /// Most warm-up tasks of a group at a time.
    pub warmups: u32,
    /// Most that a group may ask for.
    pub warmups_max: u32,
    /// A warm-up task has caught up when it lacks at most so many records.
    pub recovery_lag: i64,
    /// Interval at which members tell the offsets of their tasks.
    pub offsets_interval: Bounded,
}

impl StreamsConfig {
    pub(super) fn read(r: &Reader<'_>) -> Self {
        Self {
            session_timeout: Bounded::read(r, "streams", "session.timeout"),
            heartbeat_interval: Bounded::read(r, "streams", "heartbeat.interval"),
            assignment_interval: Bounded::read(r, "streams", "assignment.interval"),
            initial_delay: r.millis("group.streams.initial.rebalance.delay.ms"),
            members_max: r.count("group.streams.max.size"),
            standbys: r.count("group.streams.num.standby.replicas"),
            standbys_max: r.count("group.streams.max.standby.replicas"),
            warmups: r.count("group.streams.num.warmup.replicas"),
            warmups_max: r.count("group.streams.max.warmup.replicas"),
            recovery_lag: r.number("group.streams.acceptable.recovery.lag"),
            offsets_interval: Bounded {
                value: r.millis("group.streams.task.offset.interval.ms"),
                min: r.millis("group.streams.min.task.offset.interval.ms"),
                max: Duration::MAX,
            },
        }
    }
}
