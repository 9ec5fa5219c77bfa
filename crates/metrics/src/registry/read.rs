//! Reads the instruments of a family into series, either one by one or summed over a label.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Instrument, SeriesEntry};
use crate::definition::{Definition, MetricType};
use crate::instrument::{Histogram, Rates};
use crate::snapshot::{Labels, Reading, Series};

/// A reading, and the rates that some definitions report with it.
type Value = (Reading, Option<Rates>);

/// Reads a family. Series that differ only in the label `summed_tag` become one series without that label.
pub(super) fn read_family(
    definition: &'static Definition,
    entries: Vec<(Labels, SeriesEntry)>,
    summed_tag: Option<&str>,
    now: Duration,
) -> Vec<Series> {
    let series = |labels, (reading, rates): Value| {
        Series::new(definition, labels, reading, rates.map(Box::new))
    };
    let is_summed =
        |tag: &&str| definition.tags.contains(tag) && definition.shape != MetricType::State;
    let Some(tag) = summed_tag.filter(is_summed) else {
        let read = |(labels, entry): (_, SeriesEntry)| series(labels, entry.read(definition, now));
        return entries.into_iter().map(read).collect();
    };
    let mut groups: BTreeMap<Labels, Vec<SeriesEntry>> = BTreeMap::new();
    for (mut labels, entry) in entries {
        labels.retain(|(name, _)| *name != tag);
        groups.entry(labels).or_default().push(entry);
    }
    let read = |(labels, group): (_, Vec<SeriesEntry>)| {
        Some(series(labels, read_sum(definition, &group, now)?))
    };
    groups.into_iter().filter_map(read).collect()
}

fn read_sum(definition: &Definition, group: &[SeriesEntry], now: Duration) -> Option<Value> {
    // Quantiles cannot be added, so histograms are merged before they are read.
    let Some(histograms) = group.iter().map(SeriesEntry::histogram).collect::<Option<Vec<_>>>()
    else {
        return group.iter().map(|entry| entry.read(definition, now)).reduce(add_values);
    };
    let rates =
        group.iter().zip(&histograms).filter_map(|(entry, it)| entry.rates(now, it.count()));
    let merged = Histogram::read_merged(&histograms, now);
    Some((Reading::Histogram(Box::new(merged)), rates.reduce(add_rates)))
}

fn add_values((one, one_rates): Value, (other, other_rates): Value) -> Value {
    let reading = match (one, other) {
        (Reading::Meter { count, rates }, Reading::Meter { count: more, rates: more_rates }) => {
            let rates = Box::new(add_rates(*rates, *more_rates));
            Reading::Meter { count: count.wrapping_add(more), rates }
        }
        (Reading::Counter(one), Reading::Counter(other)) => Reading::Counter(one + other),
        (Reading::Gauge(one), Reading::Gauge(other)) => Reading::Gauge(one + other),
        // Only possible if definitions of different types have the same name.
        (one, _) => one,
    };
    (reading, one_rates.into_iter().chain(other_rates).reduce(add_rates))
}

fn add_rates(one: Rates, other: Rates) -> Rates {
    Rates {
        mean: one.mean + other.mean,
        one_minute: one.one_minute + other.one_minute,
        five_minutes: one.five_minutes + other.five_minutes,
        fifteen_minutes: one.fifteen_minutes + other.fifteen_minutes,
    }
}

impl SeriesEntry {
    fn read(&self, definition: &Definition, now: Duration) -> Value {
        let reading = read_instrument(definition, &self.instrument, now);
        let count = match &reading {
            Reading::Counter(value) => *value as u64,
            Reading::Histogram(distribution) => distribution.count,
            _ => 0,
        };
        (reading, self.rates(now, count))
    }

    fn rates(&self, now: Duration, count: u64) -> Option<Rates> {
        self.moving_rates.as_ref().map(|rates| rates.rates_at(now, count))
    }

    fn histogram(&self) -> Option<&Histogram> {
        match &self.instrument {
            Instrument::Histogram(histogram) => Some(histogram),
            _ => None,
        }
    }
}

fn read_instrument(definition: &Definition, instrument: &Instrument, now: Duration) -> Reading {
    match instrument {
        Instrument::Meter(meter) => {
            let rates = Box::new(meter.rates(now));
            Reading::Meter { count: meter.count(), rates }
        }
        Instrument::Counter(counter) => Reading::Counter(counter.get() as f64 * definition.scale),
        Instrument::Gauge(gauge) => Reading::Gauge(gauge.get() as f64 * definition.scale),
        Instrument::Histogram(histogram) => Reading::Histogram(Box::new(histogram.read(now))),
        Instrument::Computed(compute) if definition.shape == MetricType::Counter => {
            Reading::Counter(compute() * definition.scale)
        }
        Instrument::Computed(compute) => Reading::Gauge(compute() * definition.scale),
        Instrument::State(compute_state) => Reading::State(compute_state()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Registry, label, render, table};

    #[test]
    fn summed_series_equal_series_recorded_without_the_label() {
        let (detailed, expected) = (Registry::default(), Registry::default());
        let summed = detailed.summed_over("partition");
        let record = || {
            for (topic, partition, value) in [("a", "0", 1), ("a", "1", 900), ("b", "0", 5)] {
                let labels = label::SharePartition { group: "g", topic, partition }.pairs();
                for (registry, labels) in [(&detailed, &labels[..]), (&expected, &labels[..2])] {
                    registry.meter(&table::SHARE_LOCKS_EXPIRED, labels).mark(value * 5);
                    registry.histogram(&table::SHARE_BATCH_RECORDS, labels).record(value);
                    registry.gauge(&table::SHARE_IN_FLIGHT, labels).add(2);
                    registry.meter(&table::BYTES_IN, &labels[1..2]).mark(value);
                }
            }
        };
        let read = |registry: &Registry, seconds| -> Vec<_> {
            let all = registry.read(Duration::from_secs(seconds));
            all.map(|series| (series.object_name(), series.reading)).collect()
        };
        for seconds in [0, 5] {
            record();
            assert_eq!(read(&summed, seconds), read(&expected, seconds));
        }
        assert!(render(&detailed, Duration::from_secs(5)).contains("partition=\"1\""));
    }
}
