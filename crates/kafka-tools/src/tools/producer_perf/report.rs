//! The progress reports and summary of `kafka-producer-perf-test`.

use std::time::{Duration, Instant};

use ottla_client::Receipt;

use crate::latencies::LatencyHistogram;
use crate::output::{print_error, print_line};

/// What is known about a record when it is sent. Packed into the 64-bit tag that the producer returns in the receipt.
pub(super) struct SendInfo {
    /// Milliseconds from the start of the test to the send; the tag can hold up to 99 days.
    pub(super) millis: u64,
    pub(super) bytes: u64,
    /// Whether the record was sent after `--warmup-records`; always false without a warm-up.
    pub(super) is_steady: bool,
}

pub(super) struct PerfReport {
    started: Instant,
    /// The reporting interval in milliseconds.
    interval: u64,
    window: WindowStats,
    total: WindowStats,
    steady: Option<WindowStats>,
    last_error: String,
}

#[derive(Default)]
struct WindowStats {
    start_ms: u64,
    bytes: u64,
    latencies: LatencyHistogram,
}

const MAX_SIZE_IN_TAG: u64 = (1 << 30) - 1;

pub(super) fn millis(time: Duration) -> u64 {
    time.as_secs() * 1000 + u64::from(time.subsec_millis())
}

impl SendInfo {
    pub(super) fn to_tag(&self) -> u64 {
        self.millis << 31 | self.bytes.min(MAX_SIZE_IN_TAG) << 1 | u64::from(self.is_steady)
    }

    fn from_tag(tag: u64) -> Self {
        Self { millis: tag >> 31, bytes: tag >> 1 & MAX_SIZE_IN_TAG, is_steady: tag & 1 == 1 }
    }
}

impl PerfReport {
    pub(super) fn new(interval: u64) -> Self {
        Self {
            started: Instant::now(),
            interval,
            window: WindowStats::default(),
            total: WindowStats::default(),
            steady: None,
            last_error: String::new(),
        }
    }

    pub(super) fn start(&mut self) -> Instant {
        self.started = Instant::now();
        self.started
    }

    pub(super) fn record_receipt(&mut self, receipt: &Receipt) {
        if let Err(error) = &receipt.result {
            if std::mem::replace(&mut self.last_error, error.to_string()) != self.last_error {
                print_error(&self.last_error);
            }
            return;
        }

        let now = millis(self.started.elapsed());
        for run in receipt.tags.chunk_by(u64::eq) {
            let sent = SendInfo::from_tag(run.first().copied().unwrap_or_default());
            let count = run.len() as u64;
            if sent.is_steady && self.steady.is_none() {
                self.window = WindowStats::starting_at(sent.millis);
                self.steady = Some(WindowStats::starting_at(sent.millis));
            }

            let steady = if sent.is_steady { self.steady.as_mut() } else { None };
            for stats in [&mut self.window, &mut self.total].into_iter().chain(steady) {
                stats.bytes += sent.bytes * count;
                stats.latencies.add(now - sent.millis, count);
            }
        }

        if self.window.start_ms + self.interval <= now {
            if self.steady.as_ref().is_some_and(|steady| steady.start_ms == self.window.start_ms) {
                print_line("In steady state.");
            }
            print_line(&format!("{}.", self.window.format_line(now, "", 1, 1)));
            self.window = WindowStats::starting_at(now);
        }
    }

    pub(super) fn print_totals(&self) {
        let now = millis(self.started.elapsed());
        for (stats, name) in [(&self.total, "")]
            .into_iter()
            .chain(self.steady.iter().map(|it| (it, " steady state")))
        {
            let [p50, p95, p99, p999] =
                [500, 950, 990, 999].map(|thousandths| stats.latencies.quantile(thousandths));
            print_line(&format!(
                "{}, {p50} ms 50th, {p95} ms 95th, {p99} ms 99th, {p999} ms 99.9th.",
                stats.format_line(now, name, 6, 2)
            ));
        }
    }
}

impl WindowStats {
    fn starting_at(start_ms: u64) -> Self {
        Self { start_ms, ..Self::default() }
    }

    fn format_line(
        &self,
        now: u64,
        name: &str,
        rate_digits: usize,
        latency_digits: usize,
    ) -> String {
        let count = self.latencies.count();
        let seconds = (now - self.start_ms).max(1) as f64 / 1e3;
        let rate = count as f64 / seconds;
        let megabytes = self.bytes as f64 / seconds / 1_048_576.0;
        let mean = self.latencies.mean();
        let max = self.latencies.max() as f64;
        format!(
            "{count}{name} records sent, {rate:.rate_digits$} records/sec ({megabytes:.2} MB/sec), \
             {mean:.latency_digits$} ms avg latency, {max:.latency_digits$} ms max latency"
        )
    }
}
