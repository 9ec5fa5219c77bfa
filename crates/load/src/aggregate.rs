//! Aggregates the values of a series in bounded memory.

use std::fmt;

use hdrhistogram::Histogram;

use crate::metric::MetricKind;

/// A statistic of a series, named as in k6.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Stat {
    Count,
    Rate,
    Value,
    Avg,
    Min,
    Med,
    Max,
    Percentile(f64),
}

#[derive(Clone, Debug)]
pub(crate) struct Aggregate {
    pub(crate) kind: MetricKind,
    pub(crate) count: u64,
    pub(crate) sum: f64,
    last: f64,
    min: f64,
    max: f64,
    /// Only for trends: the values in microseconds, with three significant digits.
    micros: Option<Histogram<u64>>,
}

impl Stat {
    const NAMES: [(&str, Self); 7] = [
        ("count", Self::Count),
        ("rate", Self::Rate),
        ("value", Self::Value),
        ("avg", Self::Avg),
        ("min", Self::Min),
        ("med", Self::Med),
        ("max", Self::Max),
    ];

    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some((_, stat)) = Self::NAMES.iter().find(|(name, _)| *name == text) {
            return Some(*stat);
        }
        let percent = text.strip_prefix("p(")?.strip_suffix(')')?.trim().parse().ok()?;
        (0.0..=100.0).contains(&percent).then_some(Self::Percentile(percent))
    }

    /// The standard statistics for a metric kind. A trend also supports any other percentile.
    pub(crate) const fn for_kind(kind: MetricKind) -> &'static [Self] {
        use Stat::Percentile;
        match kind {
            MetricKind::Counter | MetricKind::Data => &[Self::Count, Self::Rate],
            MetricKind::Gauge => &[Self::Value, Self::Min, Self::Max],
            MetricKind::Rate => &[Self::Rate],
            MetricKind::Trend => &[
                Self::Avg,
                Self::Min,
                Self::Med,
                Self::Max,
                Percentile(90.0),
                Percentile(95.0),
                Percentile(99.0),
                Percentile(99.9),
                Percentile(99.99),
            ],
        }
    }

    pub(crate) fn applies_to(self, kind: MetricKind) -> bool {
        Self::for_kind(kind).contains(&self)
            || matches!((self, kind), (Self::Percentile(_), MetricKind::Trend))
    }
}

impl fmt::Display for Stat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percentile(percent) => write!(f, "p({percent})"),
            _ => f.pad(
                Self::NAMES.iter().find(|(_, stat)| stat == self).map_or("", |(name, _)| name),
            ),
        }
    }
}

impl Aggregate {
    pub(crate) fn new(kind: MetricKind) -> Self {
        let micros = (kind == MetricKind::Trend)
            .then(|| Histogram::new(3).expect("histograms support up to five significant digits"));
        Self { kind, count: 0, sum: 0.0, last: 0.0, min: f64::INFINITY, max: 0.0, micros }
    }

    pub(crate) fn add(&mut self, value: f64, times: u64) {
        self.count += times;
        self.sum += value * times as f64;
        self.last = value;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
        if let Some(micros) = &mut self.micros {
            // The histogram resizes automatically, so no value is out of range.
            let _ = micros.record_n((value * 1e3 + 0.5) as u64, times);
        }
    }

    /// Adds later values of the same series.
    pub(crate) fn append(&mut self, later: &Self) {
        self.count += later.count;
        self.sum += later.sum;
        self.last = later.last;
        self.min = self.min.min(later.min);
        self.max = self.max.max(later.max);
        if let Some((histogram, later)) = self.micros.as_mut().zip(later.micros.as_ref()) {
            let _ = histogram.add(later);
        }
    }

    /// Merges another series that covers the same period. For a gauge, the latest values are summed, but the minimum
    /// and maximum are the extremes of the individual series, not of the sum.
    pub(crate) fn merge(&mut self, other: &Self) {
        let last = self.last + other.last;
        self.append(other);
        self.last = last;
    }

    /// For a trend, the number of values that are at most `millis`.
    pub(crate) fn count_up_to(&self, millis: f64) -> u64 {
        self.micros.as_ref().map_or(0, |micros| {
            let limit = micros.highest_equivalent((millis * 1e3) as u64);
            let recorded = micros.iter_recorded().take_while(|it| it.value_iterated_to() <= limit);
            recorded.map(|it| it.count_at_value()).sum()
        })
    }

    /// Computes a statistic over a period of `seconds`. Without values, returns `None`, or 0 for a counter.
    pub(crate) fn stat(&self, stat: Stat, seconds: f64) -> Option<f64> {
        let is_counter = matches!(self.kind, MetricKind::Counter | MetricKind::Data);
        Some(match stat {
            Stat::Count => self.sum,
            Stat::Rate if is_counter => self.sum / seconds.max(1e-9),
            _ if self.count == 0 => return None,
            Stat::Rate | Stat::Avg => self.sum / self.count as f64,
            Stat::Value => self.last,
            Stat::Min => self.min,
            Stat::Max => self.max,
            Stat::Med => return self.stat(Stat::Percentile(50.0), seconds),
            Stat::Percentile(percent) => {
                (self.micros.as_ref()?.value_at_percentile(percent) as f64 / 1e3)
                    .clamp(self.min, self.max)
            }
        })
    }
}
