//! The progress reports and summary of `kafka-producer-perf-test`.

use std::time::{Duration, Instant};

use ottla_client::Receipt;

use crate::latencies::Latencies;
use crate::output::{print_error, print_line};

/// Send-time information about a record, packed into the record's 64-bit tag.
pub(super) struct Sent {
    /// The send time since the start of the test; the tag can hold up to 99 days.
    pub(super) millis: u64,
    pub(super) bytes: u64,
    pub(super) is_steady: bool,
}

pub(super) struct Report {
    begun: Instant,
    /// The reporting interval in milliseconds.
    interval: u64,
    window: Span,
    total: Span,
    steady: Option<Span>,
    last_error: String,
}

#[derive(Default)]
struct Span {
    from: u64,
    bytes: u64,
    latencies: Latencies,
}

const BYTES_MAX: u64 = (1 << 30) - 1;

pub(super) fn millis(time: Duration) -> u64 {
    time.as_secs() * 1000 + u64::from(time.subsec_millis())
}

impl Sent {
    pub(super) fn tag(&self) -> u64 {
        self.millis << 31 | self.bytes.min(BYTES_MAX) << 1 | u64::from(self.is_steady)
    }

    fn of(tag: u64) -> Self {
        Self { millis: tag >> 31, bytes: tag >> 1 & BYTES_MAX, is_steady: tag & 1 == 1 }
    }
}

impl Report {
    pub(super) fn new(interval: u64) -> Self {
        Self {
            begun: Instant::now(),
            interval,
            window: Span::default(),
            total: Span::default(),
            steady: None,
            last_error: String::new(),
        }
    }

    pub(super) fn begin(&mut self) -> Instant {
        self.begun = Instant::now();
        self.begun
    }

    pub(super) fn enter(&mut self, receipt: &Receipt) {
        if let Err(error) = &receipt.result {
            if std::mem::replace(&mut self.last_error, error.to_string()) != self.last_error {
                print_error(&self.last_error);
            }
            return;
        }
        let now = millis(self.begun.elapsed());
        for same in receipt.tags.chunk_by(u64::eq) {
            let (sent, times) =
                (Sent::of(same.first().copied().unwrap_or_default()), same.len() as u64);
            if sent.is_steady && self.steady.is_none() {
                (self.window, self.steady) =
                    (Span::starting(sent.millis), Some(Span::starting(sent.millis)));
            }
            for span in [&mut self.window, &mut self.total]
                .into_iter()
                .chain(self.steady.as_mut().filter(|_| sent.is_steady))
            {
                span.bytes += sent.bytes * times;
                span.latencies.add(now - sent.millis, times);
            }
        }
        if self.window.from + self.interval <= now {
            if self.steady.as_ref().is_some_and(|steady| steady.from == self.window.from) {
                print_line("In steady state.");
            }
            print_line(&format!("{}.", self.window.line(now, "", (1, 1))));
            self.window = Span::starting(now);
        }
    }

    pub(super) fn print_totals(&self) {
        let now = millis(self.begun.elapsed());
        for (span, name) in [(&self.total, "")]
            .into_iter()
            .chain(self.steady.iter().map(|it| (it, " steady state")))
        {
            let [p50, p95, p99, p999] = [500, 950, 990, 999].map(|at| span.latencies.at(at));
            print_line(&format!(
                "{}, {p50} ms 50th, {p95} ms 95th, {p99} ms 99th, {p999} ms 99.9th.",
                span.line(now, name, (6, 2))
            ));
        }
    }
}

impl Span {
    fn starting(from: u64) -> Self {
        Self { from, ..Self::default() }
    }

    fn line(&self, now: u64, name: &str, (rate_digits, digits): (usize, usize)) -> String {
        let (count, seconds) = (self.latencies.count(), (now - self.from).max(1) as f64 / 1e3);
        let (rate, megabytes) = (count as f64 / seconds, self.bytes as f64 / seconds / 1_048_576.0);
        let (mean, max) = (self.latencies.mean(), self.latencies.max() as f64);
        format!(
            "{count}{name} records sent, {rate:.rate_digits$} records/sec ({megabytes:.2} MB/sec), \
             {mean:.digits$} ms avg latency, {max:.digits$} ms max latency"
        )
    }
}
