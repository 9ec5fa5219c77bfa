//! The producers that generate the load in the capacity and overload phases.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ottla_codec::encode_to_bytes;
use ottla_conformance::encode_frame;
use ottla_conformance::produce_requests::PRODUCE_VERSION;
use ottla_protocol::ApiKey;
use serde_json::{Value, json};

use crate::client::read_response;

/// Maximum number of in-flight requests per connection, as in Kafka's producer.
const MAX_IN_FLIGHT: u32 = 5;

/// The topic, partition count and value size in bytes of each workload.
pub(crate) const WORKLOADS: [(&str, u32, usize); 2] = [("small", 8, 100), ("large", 4, 256 << 10)];

/// Running producers, divided equally between the workloads.
pub(crate) struct Producers {
    started_at: Instant,
    stopped: Arc<AtomicBool>,
    producers: Vec<Producer>,
}

struct Producer {
    workload: usize,
    id: u64,
    window: Arc<InFlightWindow>,
    writer: JoinHandle<Result<()>>,
    reader: JoinHandle<Result<()>>,
}

/// The duration of a phase and the record counts of its producers.
#[derive(Debug)]
pub(crate) struct PhaseResult {
    seconds: f64,
    pub(crate) producers: Vec<ProducerStats>,
}

/// The record counts of one producer. Its records have sequence numbers that start at 0.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProducerStats {
    pub(crate) workload: usize,
    pub(crate) id: u64,
    pub(crate) sent: u64,
    /// Number of acknowledged records. They are a prefix of the sent records.
    pub(crate) acknowledged: u64,
}

#[derive(Default)]
struct InFlightWindow {
    counts: Mutex<RequestCounts>,
    changed: Condvar,
}

#[derive(Default, Clone, Copy)]
struct RequestCounts {
    sent: u64,
    acknowledged: u64,
    closed: bool,
}

impl Producers {
    /// Starts `per_workload` producers for each workload. `capacity_rates` is the requests per second that 32 producers
    /// reached on each workload; each new producer sends at 1/32 of that. `None` means no rate limit.
    pub(crate) fn start(
        bootstrap: &str,
        per_workload: u32,
        capacity_rates: Option<[f64; 2]>,
    ) -> Result<Self> {
        let stopped = Arc::new(AtomicBool::new(false));
        let started_at = Instant::now();
        let mut producers = Vec::new();
        for (workload, (topic, partitions, value_size)) in WORKLOADS.into_iter().enumerate() {
            let interval = capacity_rates
                .and_then(|rates| rates.get(workload).copied())
                .map(|rate| Duration::from_secs_f64(32.0 / rate.max(1.0)));
            for index in 0..per_workload {
                // Including `per_workload` keeps the ids of the capacity and overload phases distinct.
                let id = u64::from(std::process::id()) << 32
                    | u64::from(per_workload) << 16
                    | u64::try_from(workload)? << 12
                    | u64::from(index);
                let partition = i32::try_from(index % partitions)?;
                let stream = connect(bootstrap)?;
                let read_stream = stream.try_clone()?;
                let window = Arc::new(InFlightWindow::default());
                let (writer_window, reader_window) = (window.clone(), window.clone());
                let stop = stopped.clone();
                let writer = thread::spawn(move || {
                    let request_writer =
                        RequestWriter { topic, partition, value_size, id, interval };
                    let result = request_writer.send(&stream, &writer_window, &stop, started_at);
                    writer_window.update(|counts| counts.closed = true);
                    result
                });
                let reader = thread::spawn(move || run_reader(&read_stream, &reader_window));
                producers.push(Producer { workload, id, window, writer, reader });
            }
        }
        Ok(Self { started_at, stopped, producers })
    }

    /// Stops the producers, waits for in-flight requests, and returns the record counts.
    pub(crate) fn stop(self) -> Result<PhaseResult> {
        let seconds = self.started_at.elapsed().as_secs_f64();
        self.stopped.store(true, Ordering::Release);
        let mut producers = Vec::new();
        for producer in self.producers {
            producer.writer.join().ok().context("a writer thread panicked")??;
            producer.reader.join().ok().context("a reader thread panicked")??;
            let counts = producer.window.update(|counts| *counts);
            producers.push(ProducerStats {
                workload: producer.workload,
                id: producer.id,
                sent: counts.sent,
                acknowledged: counts.acknowledged,
            });
        }
        Ok(PhaseResult { seconds, producers })
    }
}

impl PhaseResult {
    /// Acknowledged requests per second, for each workload.
    pub(crate) fn rates(&self) -> [f64; 2] {
        [0, 1].map(|workload| {
            let matching = self.producers.iter().filter(|producer| producer.workload == workload);
            matching.map(|producer| producer.acknowledged).sum::<u64>() as f64 / self.seconds
        })
    }

    pub(crate) fn json(&self) -> Value {
        let [small, large] = self.rates();
        json!({
            "connections": self.producers.len(),
            "seconds": self.seconds,
            "small_per_second": small,
            "large_per_second": large,
        })
    }
}

impl InFlightWindow {
    fn update<T>(&self, change: impl FnOnce(&mut RequestCounts) -> T) -> T {
        let mut counts = self.counts.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let value = change(&mut counts);
        drop(counts);
        self.changed.notify_all();
        value
    }

    /// Blocks until `ready` returns true. Rechecks every second in case a notification is missed.
    fn wait(&self, ready: impl Fn(&RequestCounts) -> bool) -> RequestCounts {
        let mut counts = self.counts.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        while !ready(&counts) {
            let waited = self.changed.wait_timeout(counts, Duration::from_secs(1));
            counts = waited.unwrap_or_else(|poisoned| poisoned.into_inner()).0;
        }
        *counts
    }
}

struct RequestWriter {
    topic: &'static str,
    partition: i32,
    value_size: usize,
    id: u64,
    interval: Option<Duration>,
}

impl RequestWriter {
    fn send(
        &self,
        mut stream: &TcpStream,
        window: &InFlightWindow,
        stopped: &AtomicBool,
        started_at: Instant,
    ) -> Result<()> {
        let mut value = vec![b'x'; self.value_size];
        let mut sequence = 0_u64;
        loop {
            let counts = window.wait(|counts| {
                counts.sent - counts.acknowledged < u64::from(MAX_IN_FLIGHT) || counts.closed
            });
            if counts.closed || stopped.load(Ordering::Acquire) {
                return Ok(());
            }
            if let Some(interval) = self.interval {
                let due = interval.mul_f64(sequence as f64);
                while let Some(remaining) = due.checked_sub(started_at.elapsed()) {
                    if stopped.load(Ordering::Acquire) {
                        return Ok(());
                    }
                    thread::park_timeout(remaining.min(Duration::from_millis(100)));
                }
            }
            let header = [self.id.to_be_bytes(), sequence.to_be_bytes()].concat();
            for (slot, byte) in value.iter_mut().zip(header) {
                *slot = byte;
            }
            let correlation_id = i32::try_from(sequence & 0x7fff_ffff)?;
            let request = super::produce_request(self.topic, self.partition, &value)?;
            let body = encode_to_bytes(&request, PRODUCE_VERSION)?;
            let bytes = encode_frame(ApiKey::Produce, PRODUCE_VERSION, correlation_id, &body)?;
            window.update(|counts| counts.sent += 1);
            stream.write_all(&bytes).context("the broker closed a producer's connection")?;
            sequence += 1;
        }
    }
}

/// Reads responses until the writer has stopped and no request is in flight. An error also stops the writer.
fn run_reader(stream: &TcpStream, window: &InFlightWindow) -> Result<()> {
    let result = read_responses(stream, window);
    if result.is_err() {
        window.update(|counts| counts.closed = true);
    }
    result
}

fn read_responses(stream: &TcpStream, window: &InFlightWindow) -> Result<()> {
    loop {
        let counts = window.wait(|counts| counts.acknowledged < counts.sent || counts.closed);
        if counts.acknowledged == counts.sent {
            return Ok(());
        }
        read_response(stream)?;
        window.update(|counts| counts.acknowledged += 1);
    }
}

fn connect(bootstrap: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(bootstrap).context("failed to connect to the broker")?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    stream.set_write_timeout(Some(Duration::from_secs(120)))?;
    Ok(stream)
}
