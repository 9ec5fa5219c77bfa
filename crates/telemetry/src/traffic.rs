//! The last hour of this broker's throughput and latency, for the web console's plots.
//!
//! Intervals without traffic are not stored, so the history of an idle broker takes no memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ottla_metrics::{IntervalReader, table};
use ottla_protocol::ApiKey;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::Telemetry;
use crate::gauges::u64_to_f64;

const INTERVAL_MS: i64 = 5_000;
const RETENTION_MS: i64 = 3_600_000;

/// The traffic in one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sample {
    /// The end of the interval: a multiple of [`INTERVAL_MS`], so that the samples of several brokers can be added.
    at_ms: i64,
    /// Bytes in, bytes out and records in, per second.
    rates: [f64; 3],
    /// The median and the 99th percentile of Produce requests' total time, in microseconds.
    produce_micros: Option<[u64; 2]>,
    /// The same for consumer Fetch requests' local time, which excludes the wait for records.
    fetch_micros: Option<[u64; 2]>,
}

#[derive(Debug, Default)]
pub(crate) struct TrafficHistory {
    /// The ends of the first and the latest interval.
    range_ms: Option<(i64, i64)>,
    samples: VecDeque<Sample>,
}

impl TrafficHistory {
    fn add(&mut self, sample: Sample) {
        // The clock may have been set back.
        while self.samples.pop_back_if(|newer| sample.at_ms <= newer.at_ms).is_some() {}
        let oldest = sample.at_ms - RETENTION_MS + INTERVAL_MS;
        while self.samples.pop_front_if(|old| old.at_ms < oldest).is_some() {}
        let first = self.range_ms.map_or(sample.at_ms, |(first, _)| first);
        self.range_ms = Some((first.clamp(oldest, sample.at_ms), sample.at_ms));
        if sample != (Sample { at_ms: sample.at_ms, ..Sample::default() }) {
            self.samples.push_back(sample);
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let samples = self.samples.iter().map(|it| {
            let [bytes_in, bytes_out, records_in] =
                it.rates.map(|rate| (rate * 10.0).round() / 10.0);
            json!([it.at_ms, bytes_in, bytes_out, records_in, it.produce_micros, it.fetch_micros])
        });
        json!({"intervalMs": INTERVAL_MS, "rangeMs": self.range_ms, "samples": Vec::from_iter(samples)})
    }
}

/// Starts the task that samples the broker's traffic.
pub fn sample_traffic(telemetry: &Arc<Telemetry>) -> JoinHandle<()> {
    let telemetry = telemetry.clone();
    tokio::spawn(async move {
        let clock = telemetry.node.clock;
        let registry = &telemetry.node.metrics;
        let meters = [&table::BYTES_IN, &table::BYTES_OUT, &table::MESSAGES_IN]
            .map(|definition| registry.meter(definition, &[]));
        let mut produce = IntervalReader::default();
        let mut fetch = IntervalReader::default();
        let mut last_counts = [0_u64; 3];
        let mut counted_at = clock.now();

        loop {
            let wait_ms = INTERVAL_MS - clock.wall().as_millis().rem_euclid(INTERVAL_MS);
            // One more millisecond, so that rounding cannot end the wait before the interval.
            tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs() + 1)).await;

            let now = clock.now();
            let wall_ms = clock.wall().as_millis();
            let seconds = now.since(counted_at).as_secs_f64().max(0.001);
            counted_at = now;

            let mut rates = [0.0; 3];
            for ((rate, last_count), meter) in rates.iter_mut().zip(&mut last_counts).zip(&meters) {
                let count = meter.count();
                *rate = u64_to_f64(count.saturating_sub(*last_count)) / seconds;
                *last_count = count;
            }

            let [produced, fetched] =
                [ApiKey::Produce, ApiKey::Fetch].map(|api| telemetry.requests.if_used(api));
            let sample = Sample {
                at_ms: wall_ms - wall_ms.rem_euclid(INTERVAL_MS),
                rates,
                produce_micros: produced.and_then(|it| produce.read(it.total_time(), [0.5, 0.99])),
                fetch_micros: fetched.and_then(|it| fetch.read(it.local_time(), [0.5, 0.99])),
            };
            telemetry.traffic.lock().add(sample);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(at_ms: i64) -> Sample {
        Sample { at_ms, rates: [1.0; 3], ..Sample::default() }
    }

    #[test]
    fn idle_intervals_take_no_memory() {
        let mut history = TrafficHistory::default();
        (1..100)
            .for_each(|at| history.add(Sample { at_ms: at * INTERVAL_MS, ..Sample::default() }));
        assert_eq!(history.samples.capacity(), 0);
        assert_eq!(history.range_ms, Some((INTERVAL_MS, 99 * INTERVAL_MS)));
    }

    #[test]
    fn history_is_one_hour_in_order_even_if_the_clock_is_set_back() {
        let mut history = TrafficHistory::default();
        (0..2_000).chain(1_900..1_950).for_each(|at| history.add(busy(at * INTERVAL_MS)));
        let times = Vec::from_iter(history.samples.iter().map(|it| it.at_ms / INTERVAL_MS));
        assert_eq!(times, Vec::from_iter(1_280..1_950));
        assert_eq!(history.range_ms, Some((1_280 * INTERVAL_MS, 1_949 * INTERVAL_MS)));
    }
}
