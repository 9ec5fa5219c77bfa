//! The settings of automatic balancing, which the active controller reads.

use std::time::Duration;

use crate::reader::Reader;
use crate::settings::RawConfigs;

/// The `ottla.balancer.*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerConfig {
    /// Whether the controller moves replicas by itself.
    pub is_enabled: bool,
    /// How often it collects disk usage and checks whether to act.
    pub interval: Duration,
    /// How long the cluster must be stable before it acts.
    pub delay: Duration,
    /// The disk usage above which replicas are moved off a disk.
    pub disk_threshold_percent: u8,
    /// How long a broker must be down before it is evacuated; `None` for never.
    pub dead_timeout: Option<Duration>,
    /// With more brokers down than this, none is evacuated.
    pub dead_brokers_max: u32,
    /// The number of partitions that a broker sends or receives at a time.
    pub moves_per_broker: u32,
    /// The throttle per broker.
    pub bytes_per_second: u64,
}

impl BalancerConfig {
    /// Reads validated settings; missing ones get their defaults.
    pub fn read(texts: &RawConfigs) -> Self {
        let r = Reader::new(texts);
        Self {
            is_enabled: r.flag("ottla.balancer.enable"),
            interval: r.millis("ottla.balancer.interval.ms"),
            delay: r.millis("ottla.balancer.delay.ms"),
            disk_threshold_percent: r
                .count("ottla.balancer.disk.threshold.percent")
                .try_into()
                .unwrap_or(100),
            dead_timeout: r.millis_or_forever("ottla.balancer.dead.broker.timeout.ms"),
            dead_brokers_max: r.count("ottla.balancer.max.dead.brokers"),
            moves_per_broker: r.count("ottla.balancer.max.moves.per.broker"),
            bytes_per_second: r.bytes("ottla.balancer.bytes.per.second"),
        }
    }
}
