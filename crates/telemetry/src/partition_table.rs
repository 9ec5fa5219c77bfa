//! Gauges with one value per partition. With `ottla.metrics.detail=topic` they keep their names, lose the `partition`
//! label, and are aggregated over each topic's partitions, so that queries that aggregate by topic work at both levels.

use std::fmt::Display;
use std::sync::Arc;

use ottla_config::MetricsDetail;
use ottla_metrics::{Columns, Definition, LabelTable};

/// The gauges for rows of type `T`, each of which describes a partition.
pub(crate) struct PartitionTable<T: 'static> {
    /// Passes on a row's labels; `partition` is the last.
    pub(crate) labels: fn(&T, LabelSink<'_>),
    /// Whether two rows differ only in their partition.
    pub(crate) is_same_topic: fn(&T, &T) -> bool,
    pub(crate) metrics: &'static [PartitionMetric<T>],
}

pub(crate) type LabelSink<'a> = &'a mut dyn FnMut(&[(&'static str, &dyn Display)]);

/// A gauge, its aggregation, and its value for a row. The value is NaN if the row does not report it.
pub(crate) type PartitionMetric<T> = (&'static Definition, PerTopic, fn(&T) -> f64);

/// How a gauge is aggregated over a topic's partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PerTopic {
    Sum,
    /// The sum, if every partition reports a value.
    SumOfAll,
    Max,
    /// No aggregate is meaningful.
    Omitted,
}

impl<T> PartitionTable<T> {
    pub(crate) fn definitions(&self) -> Vec<&'static Definition> {
        self.metrics.iter().map(|(definition, ..)| *definition).collect()
    }

    /// Computes the gauges. Rows of the same topic must be adjacent.
    pub(crate) fn columns(&self, rows: &[T], detail: MetricsDetail) -> Columns {
        let by_topic = detail == MetricsDetail::Topic;
        let groups = || rows.chunk_by(|one, next| by_topic && (self.is_same_topic)(one, next));
        let count = groups().count();
        let mut values = vec![f64::NAN; self.metrics.len() * count];
        let mut table = LabelTable::default();
        for (at, group) in groups().enumerate() {
            let Some(first) = group.first() else { continue };
            (self.labels)(first, &mut |labels| match labels.split_last() {
                Some((_partition, others)) if by_topic => table.push(others),
                _ => table.push(labels),
            });
            // `values` is column-major, so this group's cells are `count` apart.
            let cells = values.iter_mut().skip(at).step_by(count);
            for (cell, (_, per_topic, value)) in cells.zip(self.metrics) {
                *cell = if by_topic { per_topic.of(group.iter().map(value)) } else { value(first) };
            }
        }
        Columns::new(Arc::new(table), values)
    }
}

impl PerTopic {
    /// Aggregates the values, of which those that are not reported are NaN. Returns NaN if there is no aggregate.
    fn of(self, values: impl Iterator<Item = f64>) -> f64 {
        let is_reported = |value: &f64| !value.is_nan();
        let aggregate = match self {
            Self::Sum => values.filter(is_reported).reduce(|sum, value| sum + value),
            Self::SumOfAll => values.reduce(|sum, value| sum + value),
            Self::Max => values.filter(is_reported).reduce(f64::max),
            Self::Omitted => None,
        };
        aggregate.unwrap_or(f64::NAN)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_metrics::{Registry, table as names};

    use super::*;

    const TABLE: PartitionTable<(&str, u32, f64)> = PartitionTable {
        labels: |row, push| push(&[("topic", &row.0), ("partition", &row.1)]),
        is_same_topic: |one, other| one.0 == other.0,
        metrics: &[
            (&names::LOG_SIZE, PerTopic::Sum, |row| row.2),
            (&names::REPLICA_LAG_SECONDS, PerTopic::Max, |row| row.2),
            (&names::EXPORTED_LEADER, PerTopic::Omitted, |row| row.2),
        ],
    };

    fn series(detail: MetricsDetail) -> Vec<String> {
        let rows =
            [("a", 0, 3.0), ("a", 1, f64::NAN), ("a", 2, 4.0), ("b", 0, f64::NAN), ("c", 0, 0.0)];
        let registry = Registry::default();
        registry.register_gauge_table(&TABLE.definitions(), move || TABLE.columns(&rows, detail));
        let text = ottla_metrics::render(&registry, Duration::ZERO);
        text.lines().filter(|line| line.contains("{topic=")).map(str::to_owned).collect()
    }

    #[test]
    fn topic_detail_aggregates_the_reported_values() {
        assert_eq!(
            series(MetricsDetail::Topic),
            [
                "kafka_log_log_size{topic=\"a\"} 7",
                "kafka_log_log_size{topic=\"c\"} 0",
                "ottla_replica_lag_seconds{topic=\"a\"} 4",
                "ottla_replica_lag_seconds{topic=\"c\"} 0",
            ]
        );
        let all = series(MetricsDetail::Partition);
        assert_eq!(all.len(), 9);
        assert_eq!(all[4], "kafka_topic_partition_leader{topic=\"a\",partition=\"2\"} 4");
    }
}
