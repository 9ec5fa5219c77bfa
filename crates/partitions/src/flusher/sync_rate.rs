//! Decides whether a log directory is synced often enough to create its journal for a single partition. A directory
//! that is hardly used would gain nothing, and Kafka cannot open it after a crash once it has a journal.

use std::time::{Duration, Instant};

/// The rate must reach this many syncs within [`WINDOW`].
const SYNCS: u32 = 256;
const WINDOW: Duration = Duration::from_secs(5);

/// The start of the current window, and the number of syncs in it.
#[derive(Debug, Default)]
pub(super) struct SyncRate(Option<(Instant, u32)>);

impl SyncRate {
    /// Counts a sync, and returns whether the rate is high.
    pub(super) fn record(&mut self, now: Instant) -> bool {
        self.0.take_if(|(start, _)| now - *start > WINDOW);
        let (_, count) = self.0.get_or_insert((now, 0));
        *count += 1;
        *count >= SYNCS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_syncs_reach_the_rate() {
        let first_high = |interval_millis: u64| {
            let (mut rate, start) = (SyncRate::default(), Instant::now());
            (1..10_000_u64)
                .find(|n| rate.record(start + Duration::from_millis(n * interval_millis)))
        };
        assert_eq!([first_high(10), first_high(100)], [Some(256), None]);
    }
}
