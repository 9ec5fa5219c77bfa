//! Schedules JWKS refreshes: periodically, after a failure, and soon after a token signed with an unknown key arrives.
//! The caller does the fetching.

use std::time::Duration;

use ottla_types::MonoTime;

/// JWKS refresh timing, from the `sasl.oauthbearer.jwks.endpoint.*` configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefreshTimes {
    /// `refresh.ms`.
    pub interval: Duration,
    /// `retry.backoff.ms`: the backoff after the first failure, doubled after each further failure.
    pub retry_first: Duration,
    /// `retry.backoff.max.ms`.
    pub retry_max: Duration,
}

/// The initial cooldown: how long after a JWKS fetch a token with an unknown key cannot trigger a new fetch. The
/// cooldown doubles whenever a triggered fetch returns unchanged keys, so that clients with bogus key ids soon cause at
/// most one fetch per minute.
const INITIAL_COOLDOWN: Duration = Duration::from_secs(1);
/// The maximum cooldown. Kafka waits equally long before it looks up the same missing key again.
const MAX_COOLDOWN: Duration = Duration::from_secs(60);

/// Schedules the next JWKS fetch.
#[derive(Clone, Debug)]
pub struct KeyRefresh {
    times: RefreshTimes,
    due: MonoTime,
    /// Failures since the last success.
    failures: u32,
    /// Whether the next fetch was brought forward because a token was signed with an unknown key.
    is_expedited: bool,
    cooldown: Duration,
    /// Tokens cannot trigger a fetch before this time.
    cooldown_end: MonoTime,
}

impl KeyRefresh {
    /// Creates a schedule whose first fetch is due immediately.
    pub const fn new(times: RefreshTimes, now: MonoTime) -> Self {
        let failures = 0;
        let is_expedited = false;
        Self {
            times,
            due: now,
            failures,
            is_expedited,
            cooldown: INITIAL_COOLDOWN,
            cooldown_end: now,
        }
    }

    /// When the next fetch is due.
    pub const fn due(&self) -> MonoTime {
        self.due
    }

    /// Expedites the next fetch because a token is signed with an unknown key. Returns the new due time.
    pub fn expedite(&mut self, now: MonoTime) -> MonoTime {
        let earliest = now.max(self.cooldown_end);
        // If the provider is down, a retry is already scheduled, and clients must not shorten its backoff.
        if self.failures == 0 && earliest < self.due {
            self.due = earliest;
            self.is_expedited = true;
        }
        self.due
    }

    /// Records a successful fetch. `keys_changed` is true if the fetched keys differ from the previous ones.
    pub fn record_success(&mut self, keys_changed: bool, now: MonoTime) {
        self.cooldown = match (keys_changed, self.is_expedited) {
            (true, _) => INITIAL_COOLDOWN,
            (false, true) => (self.cooldown * 2).min(MAX_COOLDOWN),
            (false, false) => self.cooldown,
        };
        self.failures = 0;
        self.is_expedited = false;
        self.cooldown_end = now.after(self.cooldown);
        self.due = now.after(self.times.interval);
    }

    /// Records a failed fetch. Returns the number of consecutive failures.
    pub fn record_failure(&mut self, now: MonoTime) -> u32 {
        let multiplier = 2_u32.saturating_pow(self.failures);
        let backoff = self.times.retry_first.saturating_mul(multiplier).min(self.times.retry_max);
        self.failures = self.failures.saturating_add(1);
        self.is_expedited = false;
        self.due = now.after(backoff);
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn at(seconds: u64) -> MonoTime {
        MonoTime::from_millis(seconds * 1_000)
    }

    fn new_key_refresh() -> KeyRefresh {
        let (retry_first, retry_max) = (Duration::from_millis(100), Duration::from_secs(10));
        KeyRefresh::new(RefreshTimes { interval: HOUR, retry_first, retry_max }, at(0))
    }

    #[test]
    fn keys_are_refreshed_periodically_and_on_unknown_key() {
        let mut refresh = new_key_refresh();
        assert_eq!(refresh.due(), at(0));
        refresh.record_success(true, at(0));
        assert_eq!(refresh.due(), at(3600));
        assert_eq!(refresh.expedite(at(100)), at(100));
        assert_eq!(refresh.expedite(at(101)), at(100));
        refresh.record_success(true, at(101));
        assert_eq!(refresh.due(), at(3701));
        // The next expedited fetch waits for the one-second cooldown.
        assert_eq!(refresh.expedite(at(101)), at(102));
    }

    #[test]
    fn bogus_key_ids_cause_at_most_one_fetch_per_minute() {
        let mut refresh = new_key_refresh();
        refresh.record_success(true, at(0));
        let mut fetches = Vec::new();
        for second in 1..600 {
            // Clients present unknown keys continuously.
            if refresh.expedite(at(second)) <= at(second) {
                refresh.record_success(false, at(second));
                fetches.push(second);
            }
        }
        assert_eq!(fetches[..7], [1, 3, 7, 15, 31, 63, 123]);
        assert_eq!(fetches.len(), 14);
        // A fetch that returns new keys resets the cooldown.
        refresh.record_success(true, at(600));
        assert_eq!(refresh.expedite(at(600)), at(601));
    }

    #[test]
    fn failed_fetches_back_off_exponentially_regardless_of_clients() {
        let mut refresh = new_key_refresh();
        let mut now = at(0);
        let mut backoffs = Vec::new();
        for failures in 1..=9 {
            assert_eq!(refresh.record_failure(now), failures);
            assert_eq!(refresh.expedite(now), refresh.due());
            backoffs.push(refresh.due().since(now).as_millis());
            now = refresh.due();
        }
        assert_eq!(backoffs, [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
        refresh.record_success(false, now);
        assert_eq!(refresh.due(), now.after(HOUR));
    }
}
