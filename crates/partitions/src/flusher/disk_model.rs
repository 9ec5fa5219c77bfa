//! Estimates a disk's sync latency and write bandwidth from the journal's commits, and derives the flusher's limits.

use std::time::Duration;

/// Largest commit that takes about as long as syncing a single byte.
const SMALL_COMMIT_BYTES: usize = 64 << 10;
/// Smallest commit that is long enough to measure the bandwidth.
const LARGE_COMMIT_BYTES: usize = 256 << 10;
/// Number of samples over which an estimate is averaged.
const SMOOTHING: u32 = 8;

/// Moving averages of a disk's performance.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskModel {
    /// Duration of a small sync.
    latency: Duration,
    time_per_mib: Duration,
    /// Number of small commits so far.
    latency_samples: u32,
}

impl Default for DiskModel {
    fn default() -> Self {
        Self {
            latency: Duration::from_millis(1),
            time_per_mib: Duration::from_millis(1),
            latency_samples: 0,
        }
    }
}

impl DiskModel {
    pub(super) fn record_commit(&mut self, bytes: usize, time: Duration) {
        if bytes <= SMALL_COMMIT_BYTES {
            self.latency_samples = self.latency_samples.saturating_add(1);
        } else if self.latency_samples < 2 * SMOOTHING {
            // An unknown latency would be mistaken for low bandwidth.
            return;
        }
        // A commit of any size is an upper bound for the latency.
        if bytes <= SMALL_COMMIT_BYTES || time < self.latency {
            self.latency = moving_average(self.latency, time);
        }
        if bytes >= LARGE_COMMIT_BYTES {
            // If the latency dominates, the difference is mostly noise.
            let transfer = time.saturating_sub(self.latency).max(time / 4);
            let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
            self.time_per_mib = moving_average(self.time_per_mib, transfer * 1024 / kib);
        }
    }

    /// The number of bytes that take as long to write as one sync takes.
    fn bytes_per_sync(&self) -> usize {
        let bytes = (self.latency.as_nanos() << 20) / self.time_per_mib.as_nanos().max(1);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// The most bytes that the flusher syncs on its own thread.
    pub(super) fn max_quick_flush_bytes(&self) -> usize {
        self.bytes_per_sync().clamp(LARGE_COMMIT_BYTES, 1 << 20)
    }

    /// The most bytes per journal commit: enough to keep the disk busy, but the first partitions must not wait for too
    /// many others.
    pub(super) fn max_commit_bytes(&self) -> usize {
        self.bytes_per_sync().saturating_mul(2).clamp(1 << 20, 4 << 20)
    }
}

/// Limits the effect of a single stall, which says little about the next sync.
pub(super) fn moving_average(average: Duration, sample: Duration) -> Duration {
    let sample = sample.clamp(Duration::from_micros(1), average.max(Duration::from_micros(1)) * 4);
    (average * (SMOOTHING - 1) + sample) / SMOOTHING
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(latency_micros: u64, mib_per_second: u64) -> DiskModel {
        let mut model = DiskModel::default();
        for bytes in [4 << 10, 1 << 20].repeat(100) {
            let micros = latency_micros + (bytes * 1_000_000 / (mib_per_second << 20));
            model.record_commit(usize::try_from(bytes).unwrap(), Duration::from_micros(micros));
        }
        model
    }

    #[test]
    fn limits_follow_latency_and_bandwidth() {
        // A local NVMe disk, a slow and a fast network volume, and a spinning disk; sizes in KiB.
        for (latency, bandwidth, quick_flush, commit) in [
            (30, 3_000, 256, 1_024),
            (2_500, 125, 320, 1_024),
            (1_000, 2_000, 1_024, 4_096),
            (10_000, 150, 1_024, 3_072),
        ] {
            let model = measure(latency, bandwidth);
            let found = [model.max_quick_flush_bytes() >> 10, model.max_commit_bytes() >> 10];
            for (found, expected) in found.into_iter().zip([quick_flush, commit]) {
                assert!(found.abs_diff(expected) <= expected / 20, "{model:?}: {found} KiB");
            }
        }
    }

    #[test]
    fn large_commits_alone_do_not_lower_the_limits() {
        let mut model = DiskModel::default();
        (0..100).for_each(|_| model.record_commit(1 << 20, Duration::from_millis(17)));
        assert_eq!(model.bytes_per_sync(), 1 << 20);
    }

    #[test]
    fn single_stall_barely_changes_the_limits() {
        let mut model = measure(1_000, 500);
        let before = model.bytes_per_sync();
        model.record_commit(100, Duration::from_secs(30));
        assert!(model.bytes_per_sync() < before * 3 / 2);
    }
}
