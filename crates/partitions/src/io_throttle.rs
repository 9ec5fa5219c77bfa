//! The rate limiter shared by background threads.

use std::time::Duration;

use ottla_types::MonoTime;

/// Limits the I/O rate: callers report the bytes after each read or write, and then wait until the rate allows more.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    free_at: MonoTime,
}

impl Throttle {
    /// Charges bytes that the caller has just read or written, and returns the time at which it may continue.
    pub(crate) fn charge(&mut self, now: MonoTime, bytes: usize, rate: Option<f64>) -> MonoTime {
        let Some(rate) = rate.filter(|rate| *rate > 0.0) else {
            self.free_at = now;
            return now;
        };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let cost = Duration::try_from_secs_f64(f64::from(bytes) / rate).unwrap_or(MAX_DELAY);
        self.free_at = self.free_at.max(now).after(cost.min(MAX_DELAY));
        self.free_at
    }
}

/// Maximum delay. Even with a very low limit, threads must eventually notice a config change.
const MAX_DELAY: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_threads_share_the_rate() {
        let at = MonoTime::from_millis;
        let mut throttle = Throttle::default();
        let rate = Some(1000.0);
        assert_eq!(throttle.charge(at(5000), 500, rate), at(5500));
        assert_eq!(throttle.charge(at(5100), 100, rate), at(5600));
        assert_eq!(throttle.charge(at(9000), 100, rate), at(9100), "idle time must not accumulate");
        assert_eq!(throttle.charge(at(9000), usize::MAX, None), at(9000));
        assert_eq!(
            throttle.charge(at(9000), 100, rate),
            at(9100),
            "removing the limit must clear earlier debt"
        );
        assert_eq!(throttle.charge(at(9000), 100, Some(1e-300)), at(9100).after(MAX_DELAY));
        assert_eq!(throttle.charge(at(9000), 100, Some(0.0)), at(9000));
    }
}
