//! The latency probe: sends requests at a low, fixed rate and measures latency from their scheduled send time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ottla_conformance::RawClient;
use ottla_conformance::produce_requests::PRODUCE_VERSION;
use ottla_protocol::ApiKey;

use crate::client::{Percentiles, check_produce_response, sleep_until_due};

const CONNECTIONS: u32 = 10;
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// A request's scheduled send time, in milliseconds since the probe started, and its latency in microseconds.
type Sample = (u64, u64);

/// Connections that send requests during all phases.
pub(crate) struct Probe {
    started_at: Instant,
    samples: Arc<Mutex<Vec<Sample>>>,
    stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<u64>>>,
}

impl Probe {
    pub(crate) fn start(bootstrap: &str) -> Result<Self> {
        let started_at = Instant::now();
        let samples: Arc<Mutex<Vec<Sample>>> = Arc::default();
        let stopped = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        for index in 0..CONNECTIONS {
            let client = RawClient::connect(bootstrap)?;
            let (samples, stopped) = (samples.clone(), stopped.clone());
            let initial_delay = REQUEST_INTERVAL * index / CONNECTIONS;
            threads.push(thread::spawn(move || {
                run_connection(client, initial_delay, started_at, &samples, &stopped)
            }));
        }
        Ok(Self { started_at, samples, stopped, threads })
    }

    /// Waits for `duration`, and returns the latencies of the requests that were scheduled and completed within it.
    pub(crate) fn measure(&self, duration: Duration) -> Percentiles {
        let from = self.elapsed_ms();
        self.sleep(duration);
        Percentiles::of(self.latencies_between(from, u64::MAX))
    }

    /// Like [`Self::measure`], but also returns the recovery time: the number of whole seconds after which the p99 of
    /// every one-second window is at most `bound_us`. It is `None` if latency did not recover.
    pub(crate) fn measure_recovery(
        &self,
        duration: Duration,
        bound_us: u64,
    ) -> (Percentiles, Option<u64>) {
        let from = self.elapsed_ms();
        self.sleep(duration);
        let last = duration.as_secs().saturating_sub(1);
        let window_latency = |second: u64| {
            Percentiles::of(
                self.latencies_between(from + second * 1000, from + (second + 1) * 1000),
            )
        };
        let is_slow = |second: &u64| {
            let latency = window_latency(*second);
            latency.count == 0 || bound_us < latency.p99
        };
        let last_slow = (0..last).rev().find(is_slow);
        let recovery_seconds = last_slow.map_or(0, |second| second + 1);
        (
            Percentiles::of(self.latencies_between(from, u64::MAX)),
            (recovery_seconds < last).then_some(recovery_seconds),
        )
    }

    /// Stops the probe and returns the number of acknowledged records.
    pub(crate) fn stop(self) -> Result<u64> {
        self.stopped.store(true, Ordering::Release);
        let mut acknowledged = 0;
        for thread in self.threads {
            acknowledged += thread.join().ok().context("a probe thread panicked")??;
        }
        Ok(acknowledged)
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn sleep(&self, duration: Duration) {
        let deadline = Instant::now() + duration;
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            thread::park_timeout(remaining);
        }
    }

    fn latencies_between(&self, from: u64, to: u64) -> Vec<u64> {
        let samples = self.samples.lock().map(|samples| samples.clone()).unwrap_or_default();
        samples
            .iter()
            .filter(|(due, _)| (from..to).contains(due))
            .map(|(_, latency_us)| *latency_us)
            .collect()
    }
}

fn run_connection(
    mut client: RawClient,
    initial_delay: Duration,
    started_at: Instant,
    samples: &Mutex<Vec<Sample>>,
    stopped: &AtomicBool,
) -> Result<u64> {
    let mut acknowledged = 0;
    let mut due = initial_delay;
    while !stopped.load(Ordering::Acquire) {
        sleep_until_due(started_at, due);
        let request = super::produce_request("probe", 0, &[b'p'; 100])?;
        check_produce_response(&client.call(ApiKey::Produce, PRODUCE_VERSION, &request)?)
            .context("a probe request failed")?;
        acknowledged += 1;
        let latency_us = u64::try_from(started_at.elapsed().saturating_sub(due).as_micros())?;
        if let Ok(mut samples) = samples.lock() {
            samples.push((u64::try_from(due.as_millis())?, latency_us));
        }
        due += REQUEST_INTERVAL;
    }
    Ok(acknowledged)
}
