//! Replication quotas, which limit the rate at which throttled replicas are copied from and to this broker (KIP-73).

use ottla_config::{QuotaWindow, ReplicationConfig};
use ottla_quota::{QuotaRules, ReplicationQuota, Window};
use ottla_types::MonoTime;
use parking_lot::Mutex;

/// The side of replication that a quota applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// For records that leaders on this broker send.
    Leader,
    /// For records that followers on this broker fetch.
    Follower,
}

/// Recent traffic of throttled replicas.
#[derive(Debug, Default)]
pub struct Throttles {
    leader: Mutex<ReplicationQuota>,
    follower: Mutex<ReplicationQuota>,
}

impl Throttles {
    fn of(&self, end: End) -> &Mutex<ReplicationQuota> {
        match end {
            End::Leader => &self.leader,
            End::Follower => &self.follower,
        }
    }

    /// Records traffic of throttled replicas, in bytes.
    pub fn record(&self, end: End, bytes: usize, config: &ReplicationConfig, now: MonoTime) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        self.of(end).lock().record(bytes, &rules(end, config), now);
    }

    /// If the quota is exceeded, the earliest time at which it may no longer be.
    pub fn exceeded_until(
        &self,
        end: End,
        config: &ReplicationConfig,
        now: MonoTime,
    ) -> Option<MonoTime> {
        self.of(end).lock().exceeded_until(&rules(end, config), now)
    }

    /// Current rate in bytes per second.
    pub fn rate(&self, end: End, config: &ReplicationConfig, now: MonoTime) -> f64 {
        self.of(end).lock().rate(&rules(end, config), now)
    }
}

fn rules(end: End, config: &ReplicationConfig) -> QuotaRules {
    QuotaRules {
        bytes_per_second: match end {
            End::Leader => config.leader_bytes_per_second,
            End::Follower => config.follower_bytes_per_second,
        },
        window: window(&config.quota_window),
    }
}

/// Converts a quota window config to the `quota` crate's type.
pub fn window(config: &QuotaWindow) -> Window {
    Window { samples: config.samples, sample_length: config.sample_length }
}
