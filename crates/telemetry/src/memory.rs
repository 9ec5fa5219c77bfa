//! Returns memory to the operating system after a large scrape. The allocator would keep it in the arena of each thread
//! that has ever served one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The amount of freed memory that is worth a release.
const LARGE_BYTES: usize = 1 << 20;
/// Gives the response time to be sent and freed.
const DELAY: Duration = Duration::from_secs(1);
/// The minimum time between releases, because each one locks the allocator's arenas.
const INTERVAL: Duration = Duration::from_secs(10);

/// Schedules releases of free memory on a blocking thread.
pub(crate) struct MemoryReleaser {
    /// The time of the latest release, which may be in the future.
    latest: Mutex<Option<Instant>>,
}

impl MemoryReleaser {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { latest: Mutex::new(None) })
    }

    /// Notes that about this many bytes are being freed. Does not block.
    pub(crate) fn note_freed(&self, bytes: usize) {
        let Ok(runtime) = Handle::try_current() else { return };
        let Some(at) = self.schedule(bytes, Instant::now()) else { return };
        runtime.spawn(async move {
            tokio::time::sleep_until(at).await;
            tokio::task::spawn_blocking(ottla_sys::release_free_memory);
        });
    }

    /// The time for a new release; `None` if the amount is small or a scheduled release covers it.
    fn schedule(&self, bytes: usize, now: Instant) -> Option<Instant> {
        let mut latest = self.latest.lock();
        let earliest = now + DELAY;
        if bytes < LARGE_BYTES || latest.is_some_and(|latest| earliest <= latest) {
            return None;
        }

        *latest = Some(latest.map_or(earliest, |latest| earliest.max(latest + INTERVAL)));
        *latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_large_scrape_is_followed_by_a_rate_limited_release() {
        let (releaser, start) = (MemoryReleaser::new(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for (now, bytes, release) in [
            (0, LARGE_BYTES - 1, None),
            (0, LARGE_BYTES, Some(1)),
            (2, LARGE_BYTES, Some(11)),
            (3, LARGE_BYTES, None),
            (10, LARGE_BYTES, None),
            (11, LARGE_BYTES, Some(21)),
            (60, LARGE_BYTES, Some(61)),
        ] {
            assert_eq!(releaser.schedule(bytes, at(now)), release.map(at), "at {now} s");
        }
    }
}
