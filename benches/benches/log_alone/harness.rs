//! The benchmark harness: result output, data sizes and temporary directories.

use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The amount of memory to touch before a measurement: more than any contestant writes or holds in memory.
const WARM_UP_BYTES: usize = 2 << 30;

/// One implementation to measure. It receives an empty directory.
pub(crate) type Contestant<'a> = Box<dyn FnMut(&TempDir) + 'a>;

/// Runs the measurements of one round and prints their results.
pub(crate) struct Harness {
    round: u32,
    parent_dir: PathBuf,
    pub(crate) scale: Scale,
}

/// Scales the amount of data that is written and read.
#[derive(Clone, Copy)]
pub(crate) struct Scale {
    short: bool,
}

impl Scale {
    pub(crate) fn new(short: bool) -> Self {
        Self { short }
    }

    /// Returns `amount`, or 1/32 of it in a short run, which is only a smoke test.
    pub(crate) fn apply(self, amount: usize) -> usize {
        if self.short { amount / 32 } else { amount }
    }
}

impl Harness {
    pub(crate) fn new(round: u32, short: bool, parent_dir: PathBuf) -> Self {
        Self { round, parent_dir, scale: Scale::new(short) }
    }

    pub(crate) fn report(&self, workload: &str, contestant: &str, value: f64, unit: &str) {
        let round = self.round;
        println!(
            r#"{{"round":{round},"workload":"{workload}","contestant":"{contestant}","value":{value},"unit":"{unit}"}}"#
        );
    }

    /// Prints the throughput in MB/s, given that `bytes` took `time`.
    pub(crate) fn report_rate(
        &self,
        workload: &str,
        contestant: &str,
        bytes: usize,
        time: Duration,
    ) {
        self.report(workload, contestant, bytes as f64 / time.as_secs_f64() / 1e6, "MB/s");
    }

    /// Prints the mean time per call in ns, given that `count` calls took `time` in total.
    pub(crate) fn report_mean_time(
        &self,
        workload: &str,
        contestant: &str,
        count: usize,
        time: Duration,
    ) {
        self.report(workload, contestant, time.as_secs_f64() * 1e9 / count as f64, "ns");
    }

    /// Runs all contestants of a workload, in reverse order in every other round.
    pub(crate) fn run_interleaved(&self, mut contestants: Vec<Contestant<'_>>) {
        if self.round.is_multiple_of(2) {
            contestants.reverse();
        }
        for mut contestant in contestants {
            self.warm_memory();
            contestant(&self.temp_dir());
        }
    }

    /// Touches memory before a measurement. A virtual machine returns free memory to its host, and the next allocation
    /// has to fault it back in; that cost should not be charged to a contestant.
    fn warm_memory(&self) {
        drop(black_box(vec![1_u8; self.scale.apply(WARM_UP_BYTES)]));
    }

    pub(crate) fn temp_dir(&self) -> TempDir {
        let path = self.parent_dir.join(format!("ottla-bench-log-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        TempDir(path)
    }
}

/// A directory that is removed on drop. The drop waits for the disk I/O to finish, so that it does not affect the next
/// measurement.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
        // Syncs the removal now, so that it does not slow down the next contestant's fsyncs.
        if let Some(parent) = self.0.parent().and_then(|parent| std::fs::File::open(parent).ok()) {
            parent.sync_all().unwrap();
        }
    }
}

pub(crate) fn timed<T>(action: impl FnOnce() -> T) -> (Duration, T) {
    let start = Instant::now();
    let result = action();
    (start.elapsed(), result)
}

/// A xorshift pseudorandom number generator with a fixed seed.
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new() -> Self {
        Self(0x9e37_79b9_7f4a_7c15)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub(crate) fn next_below(&mut self, end: u64) -> u64 {
        // Multiply and shift, because a division would cost more than some of the measured operations.
        ((u128::from(self.next()) * u128::from(end)) >> 64) as u64
    }

    /// Generates random, incompressible bytes.
    pub(crate) fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(len + 8);
        while bytes.len() < len {
            bytes.extend_from_slice(&self.next().to_be_bytes());
        }
        bytes.truncate(len);
        bytes
    }
}
