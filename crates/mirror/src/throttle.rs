//! Limits the bytes that a broker fetches for one mirror. Partitions that are caught up are served first.

use std::time::Duration;

use ottla_types::MonoTime;

/// Partitions that are caught up may be this far ahead of the rate.
const PRIORITY_ALLOWANCE: Duration = Duration::from_secs(1);
/// An idle throttle saves at most this much time, so that waiting for a response does not lower the rate.
const BURST: Duration = Duration::from_millis(500);

/// A throttle that is charged after each response.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    /// The time by which the rate has paid for all bytes so far.
    paid_at: MonoTime,
}

impl Throttle {
    /// Charges the bytes of a response.
    pub fn record(&mut self, bytes: u64, bytes_per_second: u64, now: MonoTime) {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(bytes_per_second.max(1));
        let earliest = MonoTime::ZERO.after(now.since(MonoTime::ZERO).saturating_sub(BURST));

        self.paid_at = self
            .paid_at
            .max(earliest)
            .after(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)));
    }

    /// How long a partition must wait before it is fetched.
    pub fn delay(&self, is_caught_up: bool, now: MonoTime) -> Duration {
        let debt = self.paid_at.since(now);
        if is_caught_up { debt.saturating_sub(PRIORITY_ALLOWANCE) } else { debt }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_gets_only_what_the_current_partitions_leave() {
        let mut throttle = Throttle::default();
        let mut fetched = [0, 0];

        for millis in (10_000..110_000).step_by(10) {
            let now = MonoTime::from_millis(millis);
            for (total, (is_caught_up, bytes)) in fetched.iter_mut().zip([(true, 6), (false, 200)])
            {
                if throttle.delay(is_caught_up, now).is_zero() {
                    throttle.record(bytes, 1000, now);
                    *total += bytes;
                }
            }
        }

        assert_eq!(fetched[0], 60_000);
        assert!((39_000..=41_000).contains(&fetched[1]), "{fetched:?}");
    }
}
