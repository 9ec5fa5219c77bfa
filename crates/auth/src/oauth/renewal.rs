//! Client-side token refresh and login retry timing, following Kafka's clients.

use std::time::Duration;

use ottla_types::{Secret, WallTime};

use super::OAuthError;
use super::jwt::{Jwt, to_wall_time};

/// A token's validity period, as a client reads it from the claims without verifying the signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenLifetime {
    /// The time the token was issued.
    pub issued: Option<WallTime>,
    /// The expiration time.
    pub expires: WallTime,
}

impl TokenLifetime {
    /// Reads the validity period from a token.
    ///
    /// # Errors
    ///
    /// Fails if the token is not a JWT or has no expiration time.
    pub fn of(token: &Secret) -> Result<Self, OAuthError> {
        let jwt = Jwt::parse(token.expose())?;
        let expires = jwt.claims.epoch_seconds("exp")?;
        let expires = expires.ok_or_else(|| OAuthError::invalid_token("claim `exp` is missing"))?;
        let issued = jwt.claims.epoch_seconds("iat")?.map(to_wall_time);
        Ok(Self { issued, expires: to_wall_time(expires) })
    }
}

/// When a client refreshes its token, from the `sasl.login.refresh.*` configs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TokenRenewal {
    /// `window.factor`: the fraction of a token's lifetime after which it is refreshed.
    pub window_factor: f64,
    /// `window.jitter`: the maximum random jitter added to that fraction.
    pub window_jitter: f64,
    /// `min.period.seconds`: the minimum time between refreshes.
    pub min_period: Duration,
    /// `buffer.seconds`: a token is refreshed at least this long before it expires.
    pub buffer: Duration,
}

/// Kafka's defaults.
impl Default for TokenRenewal {
    fn default() -> Self {
        Self {
            window_factor: 0.8,
            window_jitter: 0.05,
            min_period: Duration::from_secs(60),
            buffer: Duration::from_secs(300),
        }
    }
}

impl TokenRenewal {
    /// The delay after a failed refresh, and before refreshing a token that has already expired.
    pub const AFTER_FAILURE: Duration = Duration::from_secs(10);
    /// The minimum refresh delay for a short-lived token. It prevents a busy loop if tokens expire immediately.
    const MIN_DELAY: Duration = Duration::from_secs(1);

    /// Returns the delay until the next refresh. `random` is a random number between 0 and 1.
    pub fn refresh_delay(&self, life: TokenLifetime, now: WallTime, random: f64) -> Duration {
        if life.expires < now {
            return Self::AFTER_FAILURE;
        }
        let fraction = self.window_factor + self.window_jitter * random;
        let fraction = if fraction.is_nan() { 0.0 } else { fraction.clamp(0.0, 1.0) };
        let remaining = duration_between(now, life.expires);
        // The remaining lifetime is too short to honor the minimum period and the buffer.
        if remaining < self.min_period + self.buffer {
            return remaining.mul_f64(fraction).max(Self::MIN_DELAY);
        }
        let start = life.issued.unwrap_or(now);
        let proposed = start.plus(duration_between(start, life.expires).mul_f64(fraction));
        duration_between(now, proposed).min(remaining - self.buffer).max(self.min_period)
    }
}

/// The time from `from` to `to`, or zero if `to` is earlier.
fn duration_between(from: WallTime, to: WallTime) -> Duration {
    let millis = to.as_millis().saturating_sub(from.as_millis());
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// The retry policy for token requests, from the `sasl.login.retry.backoff.*` configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginRetry {
    /// `ms`: the backoff after the first failure, doubled after each further failure.
    pub first: Duration,
    /// `max.ms`: the total time allowed for all attempts.
    pub total: Duration,
}

/// Kafka's defaults.
impl Default for LoginRetry {
    fn default() -> Self {
        Self { first: Duration::from_millis(100), total: Duration::from_secs(10) }
    }
}

impl LoginRetry {
    /// Returns the backoff after `failures` failed attempts, or `None` if the `total` time is used up. `since_first` is
    /// the time since the first attempt.
    pub fn next_backoff(&self, failures: u32, since_first: Duration) -> Option<Duration> {
        let pause = self.first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)));
        let remaining = self.total.saturating_sub(since_first);
        Some(pause.min(remaining)).filter(|pause| !pause.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime::from_millis(1_700_000_000_000);

    /// Seconds until the refresh of a token that is `age` seconds old and expires in `remaining` seconds.
    fn seconds_until_refresh(age: u64, remaining: u64, random: f64) -> u64 {
        let issued = Some(NOW.minus(Duration::from_secs(age)));
        let life = TokenLifetime { issued, expires: NOW.plus(Duration::from_secs(remaining)) };
        TokenRenewal::default().refresh_delay(life, NOW, random).as_secs()
    }

    #[test]
    fn tokens_are_refreshed_as_by_kafka_clients() {
        for (age, remaining, random, expected) in [
            (0, 3600, 0.0, 2880),
            (0, 3600, 1.0, 3060),
            // The refresh is at least five minutes (the buffer) before expiry.
            (0, 1000, 1.0, 700),
            // The refresh is at least one minute (the minimum period) from now.
            (3500, 400, 0.0, 60),
            // The token expires too soon to satisfy both limits, so only the window factor and jitter apply.
            (0, 300, 0.0, 240),
            (0, 10, 0.5, 8),
            (100, 0, 0.0, 1),
        ] {
            assert_eq!(
                seconds_until_refresh(age, remaining, random),
                expected,
                "{age} {remaining} {random}"
            );
        }
        let nan_factor = TokenRenewal { window_factor: f64::NAN, ..TokenRenewal::default() };
        let life = TokenLifetime { issued: None, expires: NOW.plus(Duration::from_secs(3600)) };
        assert_eq!(nan_factor.refresh_delay(life, NOW, 0.0), nan_factor.min_period);
        let expired = TokenLifetime { issued: None, expires: NOW.minus(Duration::from_secs(1)) };
        assert_eq!(
            TokenRenewal::default().refresh_delay(expired, NOW, 0.0),
            TokenRenewal::AFTER_FAILURE
        );
    }

    #[test]
    fn retries_stop_when_total_time_is_exhausted() {
        let retry = LoginRetry::default();
        let (mut elapsed, mut pauses) = (Duration::ZERO, Vec::new());
        while let Some(pause) =
            retry.next_backoff(u32::try_from(pauses.len()).unwrap() + 1, elapsed)
        {
            pauses.push(pause.as_millis());
            elapsed += pause;
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 3700]);
        assert_eq!(
            LoginRetry { first: Duration::ZERO, ..retry }.next_backoff(1, Duration::ZERO),
            None
        );
    }

    #[test]
    fn token_lifetime_is_read_without_verifying_signature() {
        // The token's header is {"alg":"RS256"} and its claims are {"exp":1700003600,"iat":1700000000}.
        let token = "eyJhbGciOiJSUzI1NiJ9.eyJleHAiOjE3MDAwMDM2MDAsImlhdCI6MTcwMDAwMDAwMH0.AAAA";
        let life = TokenLifetime::of(&token.into()).unwrap();
        assert_eq!(life.expires, NOW.plus(Duration::from_secs(3600)));
        assert_eq!(life.issued, Some(NOW));
        // `e30` is the empty claims object {}, which has no expiration time.
        assert!(TokenLifetime::of(&"eyJhbGciOiJSUzI1NiJ9.e30.AAAA".into()).is_err());
        assert!(TokenLifetime::of(&"opaque".into()).is_err());
    }
}
