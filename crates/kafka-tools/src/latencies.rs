//! A latency histogram in whole milliseconds, the resolution of Kafka's performance tools. It records every latency,
//! whereas Kafka's tools sample.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct LatencyHistogram(BTreeMap<u64, u64>);

impl LatencyHistogram {
    pub(crate) fn add(&mut self, millis: u64, occurrences: u64) {
        *self.0.entry(millis).or_default() += occurrences;
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.values().sum()
    }

    pub(crate) fn mean(&self) -> f64 {
        self.0.iter().map(|(millis, occurrences)| millis * occurrences).sum::<u64>() as f64
            / self.count() as f64
    }

    pub(crate) fn max(&self) -> u64 {
        self.0.keys().next_back().copied().unwrap_or_default()
    }

    /// The latency at this quantile, given in thousandths: 999 is the 99.9th percentile.
    pub(crate) fn quantile(&self, thousandths: u64) -> u64 {
        let rank = self.count() * thousandths / 1000;
        let mut seen = 0;
        let found = self.0.iter().find(|(_, occurrences)| {
            seen += **occurrences;
            rank < seen
        });
        found.map_or(0, |(millis, _)| *millis)
    }
}
