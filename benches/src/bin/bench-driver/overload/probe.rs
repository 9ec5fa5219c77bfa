//! The probe: few requests at a steady rate, whose latency is measured from when they were due.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ottla_conformance::RawClient;
use ottla_conformance::load::PRODUCE_VERSION;
use ottla_protocol::ApiKey;

use crate::client::{Percentiles, check, wait_for_due};

const CONNECTIONS: u32 = 10;
const EVERY: Duration = Duration::from_millis(50);

/// When a request was due, in milliseconds since the start, and how long it took, in microseconds.
type Sample = (u64, u64);

/// Connections that send requests during all phases.
pub(crate) struct Probe {
    begun: Instant,
    samples: Arc<Mutex<Vec<Sample>>>,
    done: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<u64>>>,
}

impl Probe {
    pub(crate) fn start(bootstrap: &str) -> Result<Self> {
        let begun = Instant::now();
        let samples: Arc<Mutex<Vec<Sample>>> = Arc::default();
        let done = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        for number in 0..CONNECTIONS {
            let client = RawClient::connect(bootstrap)?;
            let (samples, done) = (samples.clone(), done.clone());
            let first = EVERY * number / CONNECTIONS;
            threads.push(thread::spawn(move || ask(client, first, begun, &samples, &done)));
        }
        Ok(Self { begun, samples, done, threads })
    }

    /// Measures for a while. Counts the requests that were due and answered in that time.
    pub(crate) fn watch(&self, time: Duration) -> Percentiles {
        let from = self.now();
        self.sleep(time);
        Percentiles::of(self.between(from, u64::MAX))
    }

    /// Measures for a while. Also returns the number of whole seconds after which the p99 of every later second was
    /// below the bound; `None` if it was not at the end.
    pub(crate) fn watch_recovery(
        &self,
        time: Duration,
        bound_us: u64,
    ) -> (Percentiles, Option<u64>) {
        let from = self.now();
        self.sleep(time);
        let last = time.as_secs().saturating_sub(1);
        let of_second = |second: u64| {
            Percentiles::of(self.between(from + second * 1000, from + (second + 1) * 1000))
        };
        let slow = |second: &u64| {
            let seen = of_second(*second);
            seen.count == 0 || bound_us < seen.p99
        };
        let slowest = (0..last).rev().find(slow);
        let back = slowest.map_or(0, |second| second + 1);
        (Percentiles::of(self.between(from, u64::MAX)), (back < last).then_some(back))
    }

    /// Ends the probe; returns how many records were acknowledged.
    pub(crate) fn stop(self) -> Result<u64> {
        self.done.store(true, Ordering::Release);
        let mut acknowledged = 0;
        for thread in self.threads {
            acknowledged += thread.join().ok().context("a probe panicked")??;
        }
        Ok(acknowledged)
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn sleep(&self, time: Duration) {
        let until = Instant::now() + time;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            thread::park_timeout(left);
        }
    }

    fn between(&self, from: u64, to: u64) -> Vec<u64> {
        let samples = self.samples.lock().map(|samples| samples.clone()).unwrap_or_default();
        samples.iter().filter(|(due, _)| (from..to).contains(due)).map(|(_, took)| *took).collect()
    }
}

fn ask(
    mut client: RawClient,
    first: Duration,
    begun: Instant,
    samples: &Mutex<Vec<Sample>>,
    done: &AtomicBool,
) -> Result<u64> {
    let mut acknowledged = 0;
    let mut due = first;
    while !done.load(Ordering::Acquire) {
        wait_for_due(begun, due);
        let request = super::request("probe", 0, &[b'p'; 100])?;
        check(&client.call(ApiKey::Produce, PRODUCE_VERSION, &request)?).context("the probe")?;
        acknowledged += 1;
        let took = u64::try_from(begun.elapsed().saturating_sub(due).as_micros())?;
        if let Ok(mut samples) = samples.lock() {
            samples.push((u64::try_from(due.as_millis())?, took));
        }
        due += EVERY;
    }
    Ok(acknowledged)
}
