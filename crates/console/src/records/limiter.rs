//! Limits how much the console reads from the brokers, across all sessions.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tokio::time::Instant;

const CONCURRENT_SCANS_MAX: usize = 4;
/// A scan may hold a decompressed batch and its rendering. One runs for each this much memory.
const MEMORY_BYTES_PER_SCAN: usize = 1 << 30;
const BYTES_PER_SECOND: u64 = 64 << 20;
/// How far reads may get ahead of the rate.
const BURST: Duration = Duration::from_millis(100);

pub(crate) struct ScanLimiter {
    scans: Semaphore,
    /// The time at which everything read so far is within the rate.
    settled_at: Mutex<Instant>,
}

impl ScanLimiter {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        let scans = (memory_bytes / MEMORY_BYTES_PER_SCAN).clamp(1, CONCURRENT_SCANS_MAX);
        Self { scans: Semaphore::new(scans), settled_at: Mutex::new(Instant::now()) }
    }

    /// Waits for a turn. Turns are short and granted in order, so that scans share them fairly.
    pub(crate) async fn acquire(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.scans.acquire().await
    }

    /// Accounts for a read, and waits until the rate allows the next.
    pub(super) async fn pace(&self, bytes: usize) {
        let delay = self.delay_after(bytes, Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }

    fn delay_after(&self, bytes: usize, now: Instant) -> Duration {
        let mut settled_at = self.settled_at.lock();
        *settled_at = now.max(*settled_at)
            + Duration::from_nanos(bytes as u64 * 1_000_000_000 / BYTES_PER_SECOND);
        (*settled_at - now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_paced_and_idle_time_earns_no_credit() {
        let limiter = ScanLimiter::new(0);
        let start = Instant::now() + Duration::from_secs(3600);
        let end = (0..640).fold(start, |now, _| now + limiter.delay_after(1 << 20, now));
        assert_eq!(end - start, Duration::from_secs(10) - BURST);
    }
}
