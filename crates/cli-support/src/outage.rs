//! Tracks how long a consumer has been unable to reach any broker, and paces its retries.

use std::time::{Duration, Instant};

use ottla_client::ClientError;

/// The retry state of a consumer that cannot reach any broker.
#[derive(Debug, Default)]
pub struct Outage {
    since: Option<Instant>,
    last_backoff: Duration,
    /// How long to keep retrying; `None` retries forever, so that the consumer survives broker restarts.
    timeout: Option<Duration>,
}

impl Outage {
    /// Creates a tracker with no outage in progress.
    pub fn new(timeout: Option<Duration>) -> Self {
        Self { timeout, ..Self::default() }
    }

    /// Backs off before the next attempt. The first error of an outage is passed to `warn`.
    ///
    /// # Errors
    /// Returns `error` once the outage has exceeded the timeout.
    pub async fn back_off(
        &mut self,
        error: ClientError,
        warn: impl FnOnce(String),
    ) -> Result<(), ClientError> {
        if self.since.is_none() {
            warn(format!("{error}; trying again"));
        }
        let Some(backoff) = self.next_backoff(Instant::now()) else { return Err(error) };
        tokio::time::sleep(backoff).await;
        Ok(())
    }

    /// The next exponential backoff, or `None` if the outage has exceeded the timeout.
    fn next_backoff(&mut self, now: Instant) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        self.last_backoff = (self.last_backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        let elapsed = now.saturating_duration_since(since);
        self.timeout.is_none_or(|timeout| elapsed < timeout).then_some(self.last_backoff)
    }

    /// Returns whether the timeout has expired for a wait that began at `since`. Always false if no timeout is set.
    pub fn has_timed_out(&self, since: Instant) -> bool {
        self.timeout.is_some_and(|timeout| timeout <= since.elapsed())
    }

    /// Resets the tracker, and returns whether an outage was in progress.
    pub fn reset(&mut self) -> bool {
        self.last_backoff = Duration::ZERO;
        self.since.take().is_some()
    }
}

/// Bounds of the backoff between connection attempts, like `reconnect.backoff.ms` and `reconnect.backoff.max.ms`.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_one_second_until_timeout() {
        let start = Instant::now();
        let backoffs = |timeout: Option<u64>| {
            let timeout = timeout.map(Duration::from_secs);
            let mut outage = Outage::new(timeout);
            let at = |second| outage.next_backoff(start + Duration::from_secs(second));
            let backoffs: Vec<_> =
                (0..8).map_while(at).map(|backoff| backoff.as_millis()).collect();
            (backoffs, outage.reset(), outage.reset())
        };
        let all = vec![50, 100, 200, 400, 800, 1000, 1000, 1000];
        assert_eq!(backoffs(None), (all, true, false));
        assert_eq!(backoffs(Some(3)), (vec![50, 100, 200], true, false));
    }
}
