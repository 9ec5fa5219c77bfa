//! A latency histogram in whole milliseconds, the resolution of Kafka's performance tools. It records every latency,
//! whereas Kafka's tools sample.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Latencies(BTreeMap<u64, u64>);

impl Latencies {
    pub(crate) fn add(&mut self, millis: u64, times: u64) {
        *self.0.entry(millis).or_default() += times;
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.values().sum()
    }

    pub(crate) fn mean(&self) -> f64 {
        self.0.iter().map(|(millis, times)| millis * times).sum::<u64>() as f64
            / self.count() as f64
    }

    pub(crate) fn max(&self) -> u64 {
        self.0.keys().next_back().copied().unwrap_or_default()
    }

    /// The latency at this quantile, given in thousandths: 999 is the 99.9th percentile.
    pub(crate) fn at(&self, thousandths: u64) -> u64 {
        let (before, mut seen) = (self.count() * thousandths / 1000, 0);
        let found = self.0.iter().find(|(_, times)| {
            seen += **times;
            before < seen
        });
        found.map_or(0, |(millis, _)| *millis)
    }
}
