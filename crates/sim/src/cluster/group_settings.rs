//! The configuration of share groups and streams groups in a run, derived from its seed.

use std::time::Duration;

use ottla_group::{ConsumerTimes, GroupConfig};
use ottla_share::SharePartitionConfig;
use ottla_testkit::Random;

/// `group.share.initialize.retry.interval.ms`.
pub(super) const INITIALIZE_RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// The configuration of share groups and streams groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// Lock duration, delivery count limit, record lock limit and dead letters of the share groups.
    pub share: SharePartitionConfig,
    /// Whether `share.auto.offset.reset` is `earliest` instead of `latest`.
    pub starts_at_earliest: bool,
    /// Whether the admin client deletes records, including those that the share groups have not consumed yet.
    pub deletes_records: bool,
    /// `share.assignment.interval.ms` and `streams.assignment.interval.ms`.
    pub assignment_interval: Duration,
    /// `streams.num.standby.replicas`.
    pub standby_replicas: usize,
    /// `streams.num.warmup.replicas`.
    pub warmup_replicas: usize,
}

impl GroupSettings {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x0932_1071);
        let mut share = SharePartitionConfig::default();
        share.lock = Duration::from_secs(*random.choose(&[2, 8]));
        share.deliveries_max = *random.choose(&[2, 3, 5]);
        share.in_flight_max = *random.choose(&[60, 500]);
        share.dead_letters = random.once_in(2);
        Self {
            share,
            starts_at_earliest: random.once_in(2),
            deletes_records: random.once_in(3),
            assignment_interval: Duration::from_secs(random.below(2)),
            standby_replicas: random.index(3),
            warmup_replicas: random.index(3),
        }
    }

    /// Copies the settings that the group coordinator needs into its configuration.
    pub(super) fn apply_to(&self, config: &mut GroupConfig) {
        let times =
            ConsumerTimes { assignment_interval: self.assignment_interval, ..config.consumer };
        config.share = times;
        config.share_initialize_retry_interval = INITIALIZE_RETRY_INTERVAL;
        config.streams.times = times;
        config.streams.standbys = self.standby_replicas;
        config.streams.warmups = self.warmup_replicas;
    }
}
