//! Measures a client's recent usage and computes its throttle time.
//!
//! Based on Kafka's `Rate`, `TokenBucket` and `QuotaUtils`. Byte and request time quotas never reject a request: the
//! client gets its response and is then muted for as long as it takes its rate to fall back to the limit (KIP-219).

use std::time::Duration;

use ottla_types::MonoTime;

use crate::samples::{Samples, Window};

/// A client's usage over the most recent samples.
#[derive(Clone, Debug, Default)]
pub struct ClientRate {
    samples: Samples<f64>,
}

impl ClientRate {
    /// Records an amount; a negative amount reverses an earlier recording.
    pub fn record(&mut self, amount: f64, window: &Window, now: MonoTime) {
        self.samples.add(amount, window, now);
    }

    /// The rate per second.
    pub fn rate(&mut self, window: &Window, now: MonoTime) -> f64 {
        let elapsed = self.elapsed(window, now);
        self.samples.sums().sum::<f64>() / elapsed.as_secs_f64()
    }

    /// How long the client must be throttled for its rate to fall to `limit`.
    pub fn throttle_time(&mut self, limit: f64, window: &Window, now: MonoTime) -> Duration {
        let excess = self.rate(window, now) / limit - 1.0;
        round_to_millis(excess * self.elapsed(window, now).as_secs_f64())
    }

    /// The duration over which the rate is measured. As in Kafka, it is padded to at least `window.samples - 1` full
    /// samples, so a new client may use that many samples' worth of quota in one burst.
    fn elapsed(&mut self, window: &Window, now: MonoTime) -> Duration {
        self.samples.purge_expired(window, now);
        let start = self.samples.oldest_start().unwrap_or(now);
        let elapsed = now.since(start);
        let full_samples = elapsed.as_nanos() / window.sample_length.as_nanos().max(1);
        let full_samples = u32::try_from(full_samples).unwrap_or(u32::MAX);
        let missing = window.samples.saturating_sub(1).saturating_sub(full_samples);
        (elapsed + window.sample_length.saturating_mul(missing)).max(Duration::from_millis(1))
    }
}

/// A token bucket that refills at the quota rate and holds at most one window's worth of tokens.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket {
    /// The token count and its timestamp; `None` means full.
    balance: Option<(f64, MonoTime)>,
}

impl TokenBucket {
    /// The available tokens; negative if the bucket is overdrawn.
    pub fn tokens(&self, limit: f64, window: &Window, now: MonoTime) -> f64 {
        let capacity = limit * window.length().as_secs_f64();
        let refill = |(tokens, at): (f64, MonoTime)| tokens + limit * now.since(at).as_secs_f64();
        self.balance.map_or(capacity, |balance| refill(balance).min(capacity))
    }

    /// Takes `amount` tokens, even if that makes the balance negative.
    pub fn take(&mut self, amount: f64, limit: f64, window: &Window, now: MonoTime) {
        self.balance = Some((self.tokens(limit, window, now) - amount, now));
    }

    /// The time until the bucket is no longer overdrawn.
    pub fn throttle_time(&self, limit: f64, window: &Window, now: MonoTime) -> Duration {
        round_to_millis(-self.tokens(limit, window, now) / limit)
    }
}

/// Rounds to whole milliseconds, as sent on the wire; negative times become zero.
fn round_to_millis(seconds: f64) -> Duration {
    let rounded = (seconds * 1e3).round().clamp(0.0, f64::from(i32::MAX));
    Duration::try_from_secs_f64(rounded / 1e3).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> MonoTime = MonoTime::from_millis;

    #[test]
    fn client_is_throttled_until_rate_falls_to_limit() {
        let (window, mut rate) = (Window::default(), ClientRate::default());
        let mut check = |at: u64, amount: f64, expected: u128| {
            rate.record(amount, &window, AT(at));
            let wait = rate.throttle_time(100.0, &window, AT(at));
            assert_eq!(wait.as_millis(), expected, "at {at}");
        };
        check(5_000, 0.0, 0);
        check(5_000, 1_000.0, 0);
        check(5_500, 50.0, 0);
        check(5_500, 50.0, 500);
        check(9_000, 700.0, 8_000);
        // The first sample has expired, and the remaining rate is below the limit.
        check(16_000, 0.0, 0);
    }

    #[test]
    fn negative_amount_reverses_recording() {
        let (window, mut rate) = (Window::default(), ClientRate::default());
        rate.record(5_000.0, &window, AT(0));
        assert_ne!(rate.throttle_time(1.0, &window, AT(0)), Duration::ZERO);
        rate.record(-5_000.0, &window, AT(0));
        assert_eq!(rate.throttle_time(1.0, &window, AT(0)), Duration::ZERO);
    }

    #[test]
    fn bucket_starts_full_and_refills_at_limit() {
        let (window, mut bucket) = (Window::default(), TokenBucket::default());
        let tokens = |bucket: &TokenBucket, at| bucket.tokens(5.0, &window, AT(at)).round();
        assert_eq!(tokens(&bucket, 0), 55.0);
        bucket.take(65.0, 5.0, &window, AT(0));
        assert_eq!(tokens(&bucket, 0), -10.0);
        assert_eq!(bucket.throttle_time(5.0, &window, AT(0)).as_millis(), 2_000);
        assert_eq!(bucket.throttle_time(5.0, &window, AT(1_500)).as_millis(), 500);
        assert_eq!(bucket.throttle_time(5.0, &window, AT(3_000)).as_millis(), 0);
        assert_eq!(tokens(&bucket, 60_000), 55.0);
    }
}
