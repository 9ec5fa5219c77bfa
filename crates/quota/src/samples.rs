//! A sliding window of per-sample sums, from which rates are computed.

use std::collections::VecDeque;
use std::ops::AddAssign;
use std::time::Duration;

use ottla_types::MonoTime;

/// The window over which a rate is measured: `quota.window.num` samples of `quota.window.size.seconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Number of samples, including the current one.
    pub samples: u32,
    /// Length of a sample.
    pub sample_length: Duration,
}

impl Default for Window {
    /// Kafka's default: 11 samples of one second.
    fn default() -> Self {
        Self { samples: 11, sample_length: Duration::from_secs(1) }
    }
}

impl Window {
    pub(crate) fn length(&self) -> Duration {
        self.sample_length.saturating_mul(self.samples)
    }
}

/// The start time and sum of each sample.
#[derive(Clone, Debug)]
pub(crate) struct Samples<T>(VecDeque<(MonoTime, T)>);

impl<T> Default for Samples<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: AddAssign + Copy> Samples<T> {
    pub(crate) fn add(&mut self, value: T, window: &Window, now: MonoTime) {
        self.purge_expired(window, now);
        match self.0.back_mut() {
            Some((start, sum)) if now.since(*start) < window.sample_length => *sum += value,
            _ => self.0.push_back((now, value)),
        }
    }

    pub(crate) fn purge_expired(&mut self, window: &Window, now: MonoTime) {
        let length = window.length();
        while self.0.front().is_some_and(|(start, _)| length <= now.since(*start)) {
            self.0.pop_front();
        }
    }

    pub(crate) fn sums(&self) -> impl Iterator<Item = T> {
        self.0.iter().map(|(_, sum)| *sum)
    }

    pub(crate) fn oldest_start(&self) -> Option<MonoTime> {
        self.0.front().map(|(start, _)| *start)
    }
}
