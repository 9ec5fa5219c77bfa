//! Limits the copies of the whole broker while the store fails. Each attempt reads a segment, and leaves a record in
//! `__remote_log_metadata` and in the memory of every broker.

use std::time::Duration;

use ottla_types::MonoTime;

use crate::jobs::Outcome;

/// The number of consecutive failures that are taken for an outage.
const FAILURES_MIN: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Outage {
    failures: u32,
    probe_at: MonoTime,
}

impl Outage {
    /// Records the end of a copy. Probes are more frequent than the retries of one partition, so that a partition that
    /// always fails does not take every turn.
    pub(crate) fn record(&mut self, outcome: Outcome, now: MonoTime, longest_backoff: Duration) {
        match outcome {
            Outcome::Succeeded => self.failures = 0,
            Outcome::StoreFailed => {
                (self.failures, self.probe_at) =
                    (self.failures.saturating_add(1), now.after(longest_backoff / 6))
            }
            Outcome::Unreadable | Outcome::Failed => {}
        }
    }

    /// How many copies may run now.
    pub(crate) fn copies_max(&self, configured: u32, now: MonoTime) -> u32 {
        if self.failures < FAILURES_MIN { configured } else { u32::from(self.probe_at <= now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_store_is_probed_by_one_copy_until_it_recovers() {
        let (mut outage, backoff) = (Outage::default(), Duration::from_secs(30));
        let (start, later) = (MonoTime::ZERO, MonoTime::ZERO.after(Duration::from_secs(5)));
        let mut limits_after = |outcome| {
            outage.record(outcome, start, backoff);
            [start, later].map(|now| outage.copies_max(10, now))
        };
        let outcomes = [
            Outcome::StoreFailed,
            Outcome::StoreFailed,
            Outcome::Unreadable,
            Outcome::StoreFailed,
            Outcome::Succeeded,
        ];
        assert_eq!(
            outcomes.map(&mut limits_after),
            [[10, 10], [10, 10], [10, 10], [0, 1], [10, 10]]
        );
    }
}
