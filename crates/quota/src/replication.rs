//! Replication throttling (KIP-73).
//!
//! Based on Kafka's `ReplicationQuotaManager` and `SimpleRate`. Bytes are recorded after they are transferred, in
//! fixed-length samples; while the rate exceeds the limit, throttled replicas that are out of sync must wait. In-sync
//! replicas are never throttled, because they would drop out of the ISR.

use std::time::Duration;

use ottla_types::MonoTime;

use crate::samples::{Samples, Window};

/// A rate limit and its measurement window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaRules {
    /// Maximum bytes per second.
    pub bytes_per_second: u64,
    /// `replication.quota.window.num` samples of `replication.quota.window.size.seconds`.
    pub window: Window,
}

/// Measures the recent traffic of throttled replicas, on either the leader or the follower side.
#[derive(Clone, Debug, Default)]
pub struct ReplicationQuota {
    samples: Samples<u64>,
}

impl ReplicationQuota {
    /// Records transferred bytes, whether or not they exceed the limit.
    pub fn record(&mut self, bytes: u64, rules: &QuotaRules, now: MonoTime) {
        self.samples.add(bytes, &rules.window, now);
    }

    /// Bytes per second over the current window.
    pub fn rate(&mut self, rules: &QuotaRules, now: MonoTime) -> f64 {
        let (sum, elapsed) = self.measure(rules, now);
        sum as f64 / elapsed.as_secs_f64()
    }

    /// If the limit is currently exceeded, the time at which to check again.
    pub fn exceeded_until(&mut self, rules: &QuotaRules, now: MonoTime) -> Option<MonoTime> {
        let (sum, elapsed) = self.measure(rules, now);
        let nanos = u128::from(sum) * 1_000_000_000;
        if nanos <= u128::from(rules.bytes_per_second) * elapsed.as_nanos() {
            return None;
        }
        let start = self.samples.oldest_start()?;
        let within_limit_at = nanos.div_ceil(u128::from(rules.bytes_per_second.max(1)));
        let within_limit_at =
            start.after(Duration::from_nanos(u64::try_from(within_limit_at).unwrap_or(u64::MAX)));
        // Check again earlier if the oldest sample expires first, since that changes the rate.
        Some(within_limit_at.min(start.after(rules.window.length())))
    }

    /// The bytes in the current window and the time they span.
    fn measure(&mut self, rules: &QuotaRules, now: MonoTime) -> (u64, Duration) {
        self.samples.purge_expired(&rules.window, now);
        let start = self.samples.oldest_start().unwrap_or(now);
        // Use at least one sample length, so that a short burst does not produce a huge rate.
        (self.samples.sums().sum(), now.since(start).max(rules.window.sample_length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: QuotaRules = QuotaRules {
        bytes_per_second: 100,
        window: Window { samples: 3, sample_length: Duration::from_secs(1) },
    };

    #[test]
    fn quota_is_exceeded_until_rate_falls_to_limit() {
        let at = MonoTime::from_millis;
        let mut quota = ReplicationQuota::default();
        assert_eq!(quota.exceeded_until(&RULES, at(5_000)), None);
        quota.record(100, &RULES, at(5_000));
        assert_eq!(quota.exceeded_until(&RULES, at(5_000)), None, "exactly at the limit");
        quota.record(50, &RULES, at(5_900));
        assert_eq!(quota.exceeded_until(&RULES, at(5_900)), Some(at(6_500)));
        assert_eq!(quota.exceeded_until(&RULES, at(6_499)), Some(at(6_500)));
        assert_eq!(quota.exceeded_until(&RULES, at(6_500)), None);
        assert!((quota.rate(&RULES, at(6_500)) - 100.0).abs() < 1e-9);
    }

    #[test]
    fn expired_samples_are_ignored() {
        let at = MonoTime::from_millis;
        let mut quota = ReplicationQuota::default();
        quota.record(1_000, &RULES, at(0));
        assert_eq!(quota.exceeded_until(&RULES, at(0)), Some(at(3_000)));
        quota.record(150, &RULES, at(2_500));
        assert_eq!(quota.exceeded_until(&RULES, at(2_999)), Some(at(3_000)));
        assert_eq!(quota.exceeded_until(&RULES, at(3_000)), Some(at(4_000)));
        assert_eq!(quota.exceeded_until(&RULES, at(4_000)), None);
        assert!(quota.rate(&RULES, at(9_000)).abs() < 1e-9);
    }

    #[test]
    fn zero_limit_throttles_and_maximum_limit_does_not() {
        let at = MonoTime::from_millis;
        let mut quota = ReplicationQuota::default();
        let with = |bytes_per_second| QuotaRules { bytes_per_second, ..RULES };
        quota.record(1, &RULES, at(0));
        assert_eq!(quota.exceeded_until(&with(0), at(0)), Some(at(1_000)));
        assert_eq!(quota.exceeded_until(&with(u64::MAX), at(0)), None);
    }
}
