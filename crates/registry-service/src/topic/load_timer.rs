//! Detects a first read of `_schemas` that has taken so long that it may have missed a tombstone.

use std::time::Duration;

use ottla_types::MonoTime;

#[derive(Default)]
pub(super) struct LoadTimer {
    started: MonoTime,
    /// Twice the duration of the last abandoned load, so that even one that is always slower than the retention ends.
    allowance: Duration,
}

impl LoadTimer {
    /// Call it before requesting the first records.
    pub(super) fn start(&mut self, now: MonoTime) {
        self.started = now;
    }

    /// Whether the load must start over. A tombstone outlives the record that it deletes by `tombstone_retention`.
    pub(super) fn has_expired(&mut self, now: MonoTime, tombstone_retention: Duration) -> bool {
        let elapsed = now.since(self.started);
        if elapsed <= tombstone_retention.max(self.allowance) {
            return false;
        }

        self.allowance = elapsed.saturating_mul(2);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_load_starts_over_but_not_forever() {
        let retention = Duration::from_secs(1);
        let mut timer = LoadTimer::default();

        for (start_ms, end_ms, has_expired) in [
            (5_000, 6_000, false),
            (6_000, 9_000, true),
            (9_000, 12_000, false),
            (12_000, 19_000, true),
        ] {
            timer.start(MonoTime::from_millis(start_ms));
            assert_eq!(
                timer.has_expired(MonoTime::from_millis(end_ms), retention),
                has_expired,
                "{end_ms}"
            );
        }
    }
}
