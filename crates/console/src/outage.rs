//! Tracks how long a consumer has been unable to reach any broker, and paces its retries.

use std::time::{Duration, Instant};

use ottla_client::ClientError;

/// Tracks when an outage began and how long to keep retrying.
#[derive(Debug, Default)]
pub struct Outage {
    since: Option<Instant>,
    last: Duration,
    /// How long to keep retrying; `None` retries forever, so that the consumer survives broker restarts.
    patience: Option<Duration>,
}

impl Outage {
    /// Creates a tracker with no outage in progress.
    pub fn new(patience: Option<Duration>) -> Self {
        Self { patience, ..Self::default() }
    }

    /// Backs off before the next attempt. The first error of an outage is passed to `warn`.
    ///
    /// # Errors
    /// Returns `error` once the outage has exceeded the timeout.
    pub async fn wait(
        &mut self,
        error: ClientError,
        warn: impl FnOnce(String),
    ) -> Result<(), ClientError> {
        if self.since.is_none() {
            warn(format!("{error}; trying again"));
        }
        let Some(pause) = self.pause(Instant::now()) else { return Err(error) };
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// The next exponential backoff, or `None` if the outage has exceeded the timeout.
    fn pause(&mut self, now: Instant) -> Option<Duration> {
        let since = *self.since.get_or_insert(now);
        self.last = (self.last * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        let lasted = now.saturating_duration_since(since);
        self.patience.is_none_or(|patience| lasted < patience).then_some(self.last)
    }

    /// Whether the timeout has elapsed since `since`.
    pub fn is_over(&self, since: Instant) -> bool {
        self.patience.is_some_and(|patience| patience <= since.elapsed())
    }

    /// Resets the tracker, and returns whether an outage was in progress.
    pub fn ended(&mut self) -> bool {
        self.last = Duration::ZERO;
        self.since.take().is_some()
    }
}

/// Bounds of the backoff between connection attempts, like `reconnect.backoff.ms` and `reconnect.backoff.max.ms`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_of_an_outage_grow_to_a_second_and_end_with_the_patience() {
        let start = Instant::now();
        let pauses = |patience: Option<u64>| {
            let patience = patience.map(Duration::from_secs);
            let mut outage = Outage::new(patience);
            let at = |second| outage.pause(start + Duration::from_secs(second));
            let pauses: Vec<_> = (0..8).map_while(at).map(|pause| pause.as_millis()).collect();
            (pauses, outage.ended(), outage.ended())
        };
        let all = vec![50, 100, 200, 400, 800, 1000, 1000, 1000];
        assert_eq!(pauses(None), (all, true, false));
        assert_eq!(pauses(Some(3)), (vec![50, 100, 200], true, false));
    }
}
