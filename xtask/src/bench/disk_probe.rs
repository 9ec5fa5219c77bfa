//! Measures what a disk can do without a broker: its fsync latency and its write bandwidth.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ottla_testkit::TempDir;

use crate::process;

/// Times appends of 4 KiB, each with its `fdatasync`.
pub(super) struct SyncProbe {
    file: File,
    samples: Vec<Duration>,
}

impl SyncProbe {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let path = dir.join("fsync-probe");
        let file = File::create(&path).with_context(|| path.display().to_string())?;
        Ok(Self { file, samples: Vec::new() })
    }

    pub(super) fn sample(&mut self) -> Result<()> {
        let start = Instant::now();
        self.file.write_all(&[1; 4096])?;
        self.file.sync_data()?;
        self.samples.push(start.elapsed());
        Ok(())
    }

    /// Returns `None` if there are no samples.
    pub(super) fn percentile_ms(&mut self, percent: usize) -> Option<f64> {
        self.samples.sort_unstable();
        Some(self.samples.get(self.samples.len() * percent / 100)?.as_secs_f64() * 1e3)
    }
}

/// The bytes per second that several threads write and fsync under `dir`, for two seconds or about `bytes_max` bytes.
#[allow(clippy::cast_precision_loss, reason = "measurements")]
pub(super) fn measure_write_bandwidth(dir: &Path, bytes_max: u64) -> Result<f64> {
    const WRITERS: u64 = 8;
    let (dir, chunk) = (&TempDir::new_in(dir, "bandwidth")?, &vec![1; 8 << 20]);
    let start = Instant::now();
    let write = |number: u64| -> Result<u64> {
        let (mut file, mut bytes) = (File::create(dir.path().join(number.to_string()))?, 0);
        while start.elapsed() < Duration::from_secs(2) && bytes < bytes_max / WRITERS {
            file.write_all(chunk)?;
            file.sync_data()?;
            bytes += chunk.len() as u64;
        }
        Ok(bytes)
    };
    let bytes = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..WRITERS).map(|it| scope.spawn(move || write(it))).collect();
        threads
            .into_iter()
            .map(|it| it.join().ok().context("a thread panicked")?)
            .sum::<Result<u64>>()
    })?;
    Ok(bytes as f64 / start.elapsed().as_secs_f64())
}

/// Writes all dirty pages of the file system that contains `dir`.
pub(super) fn sync_file_system(dir: &Path) -> Result<()> {
    process::run(Command::new("sync").arg("-f").arg(dir))
}
