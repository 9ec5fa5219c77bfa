//! Replication quotas, which limit the rate at which throttled replicas are copied from and to this broker (KIP-73).

use ottla_config::{QuotaWindow, ReplicationConfig};
use ottla_quota::{QuotaRules, ReplicationQuota, Window};
use ottla_types::MonoTime;
use parking_lot::Mutex;

/// The side of replication that a quota applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaSide {
    /// For records that leaders on this broker send.
    Leader,
    /// For records that followers on this broker fetch.
    Follower,
}

/// Recent traffic of throttled replicas.
#[derive(Debug, Default)]
pub struct ReplicationQuotas {
    leader: Mutex<ReplicationQuota>,
    follower: Mutex<ReplicationQuota>,
}

impl ReplicationQuotas {
    fn quota(&self, side: QuotaSide) -> &Mutex<ReplicationQuota> {
        match side {
            QuotaSide::Leader => &self.leader,
            QuotaSide::Follower => &self.follower,
        }
    }

    /// Records traffic of throttled replicas, in bytes.
    pub fn record(&self, side: QuotaSide, bytes: usize, config: &ReplicationConfig, now: MonoTime) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.quota(side).lock().record(bytes, &quota_rules(side, config), now);
    }

    /// The earliest time at which the rate may be within the quota again, or `None` if the quota is not exceeded.
    pub fn exceeded_until(
        &self,
        side: QuotaSide,
        config: &ReplicationConfig,
        now: MonoTime,
    ) -> Option<MonoTime> {
        self.quota(side).lock().exceeded_until(&quota_rules(side, config), now)
    }

    /// Current rate in bytes per second.
    pub fn rate(&self, side: QuotaSide, config: &ReplicationConfig, now: MonoTime) -> f64 {
        self.quota(side).lock().rate(&quota_rules(side, config), now)
    }
}

fn quota_rules(side: QuotaSide, config: &ReplicationConfig) -> QuotaRules {
    QuotaRules {
        bytes_per_second: match side {
            QuotaSide::Leader => config.leader_bytes_per_second,
            QuotaSide::Follower => config.follower_bytes_per_second,
        },
        window: quota_window(&config.quota_window),
    }
}

/// Converts a quota window config to the `quota` crate's type.
pub fn quota_window(config: &QuotaWindow) -> Window {
    Window { samples: config.samples, sample_length: config.sample_length }
}
