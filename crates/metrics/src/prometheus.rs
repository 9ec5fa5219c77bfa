//! Renders metrics in the Prometheus text format, under Strimzi's names.
//!
//! A meter is exported as a `_total` counter, a histogram as quantiles and `_count`, and a state as a label on a series
//! with the value 1. Rates are not exported; compute them in PromQL.

use std::{ptr, time::Duration, vec};

use crate::{
    definition::{Definition, MetricType},
    instrument::QUANTILES,
    registry::Registry,
    snapshot::{Family, Reading, Series},
    text::{FamilyKind, Format, TextWriter, format_labels},
};

/// The Content-Type header value for the output of [`render`].
pub const CONTENT_TYPE: &str = Format::Prometheus.content_type();

/// Renders all metrics as Prometheus text. `now` is measured from any fixed origin.
pub fn render(registry: &Registry, now: Duration) -> String {
    Format::Prometheus.render(registry, now)
}

impl Format {
    /// Renders all metrics in this format. `now` is measured from any fixed origin.
    pub fn render(self, registry: &Registry, now: Duration) -> String {
        self.render_chunks(registry, now).collect()
    }

    /// Like [`render`](Self::render), but in chunks of about 64 KiB, because the output is large with many partitions.
    pub fn render_chunks(self, registry: &Registry, now: Duration) -> SnapshotChunks {
        SnapshotChunks {
            families: registry.families(now),
            current: None,
            writer: Some(SeriesWriter::new(TextWriter::new(self))),
        }
    }
}

/// An iterator that lazily renders a snapshot in chunks.
#[derive(Debug)]
pub struct SnapshotChunks {
    families: vec::IntoIter<Family>,
    current: Option<Family>,
    /// `None` once everything has been rendered.
    writer: Option<SeriesWriter>,
}

const CHUNK_BYTES: usize = 64 << 10;
/// Extra buffer capacity, because the last series of a chunk and its HELP and TYPE lines overshoot `CHUNK_BYTES`.
const CHUNK_HEADROOM: usize = 1 << 10;

impl Iterator for SnapshotChunks {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let writer = self.writer.as_mut()?;
        writer.text.reserve(CHUNK_BYTES + CHUNK_HEADROOM);
        while let Some(family) = self.current.take().or_else(|| self.families.next()) {
            if let Some(rest) = writer.fill_chunk(family) {
                self.current = Some(rest);
                return Some(writer.text.take());
            }
        }
        let mut text = self.writer.take()?.text;
        text.write_eof();
        Some(text.take())
    }
}

/// Writes series. Series of the same family must be adjacent.
pub(crate) fn write_all_series<'a>(
    text: TextWriter,
    all: impl IntoIterator<Item = &'a Series>,
) -> TextWriter {
    let mut writer = SeriesWriter::new(text);
    all.into_iter().for_each(|series| writer.add(series));
    writer.text
}

/// Writes series, with a header before each family.
#[derive(Debug)]
struct SeriesWriter {
    text: TextWriter,
    /// The current family and its Prometheus name.
    family: Option<(&'static Definition, String)>,
}

impl SeriesWriter {
    fn new(text: TextWriter) -> Self {
        Self { text, family: None }
    }

    /// Writes series until the chunk is full. Returns the unwritten rest of the family if the chunk fills up.
    fn fill_chunk(&mut self, mut family: Family) -> Option<Family> {
        match &mut family {
            Family::Series(all) => {
                for series in all {
                    self.add(&series);
                    if self.text.len() >= CHUNK_BYTES {
                        return Some(family);
                    }
                }
            }
            Family::Column(column) => {
                let (text, name) = self.begin_family(column.definition);
                while let Some((labels, value)) = column.next_labels_and_value() {
                    text.write_series(name, labels, value);
                    if text.len() >= CHUNK_BYTES {
                        return Some(family);
                    }
                }
            }
        }

        None
    }

    fn add(&mut self, series: &Series) {
        let (text, name) = self.begin_family(series.definition);
        write_series(text, name, series);
    }

    /// Writes the HELP and TYPE lines if `definition` starts a new family. Returns the writer and the family's name.
    fn begin_family(&mut self, definition: &'static Definition) -> (&mut TextWriter, &str) {
        let current = self.family.take().filter(|(last, _)| ptr::eq(*last, definition));
        let (_, name) = self.family.insert(current.unwrap_or_else(|| {
            let name = definition.prometheus_name();
            self.text.write_family_header(&name, family_kind(definition), definition.doc);
            (definition, name)
        }));
        (&mut self.text, name)
    }
}

fn family_kind(definition: &Definition) -> FamilyKind {
    match definition.shape {
        MetricType::Meter | MetricType::Counter => FamilyKind::Counter,
        MetricType::Gauge | MetricType::Share | MetricType::State => FamilyKind::Gauge,
        MetricType::Histogram | MetricType::Timer => FamilyKind::Summary,
    }
}

fn write_series(text: &mut TextWriter, name: &str, series: &Series) {
    let scale = series.definition.scale;
    match &series.reading {
        Reading::Meter { count, .. } => {
            text.write_series(name, &format_labels(series.labels()), *count as f64)
        }
        Reading::Counter(value) | Reading::Gauge(value) => {
            text.write_series(name, &format_labels(series.labels()), *value);
        }
        Reading::State(state) => {
            text.write_series(
                name,
                &format_labels(series.labels().chain([(series.definition.name, state.as_str())])),
                1.0,
            );
        }
        Reading::Histogram(snapshot) => {
            for (quantile, value) in QUANTILES.iter().zip(snapshot.quantiles) {
                let quantile = quantile.to_string();
                let labels =
                    format_labels(series.labels().chain([("quantile", quantile.as_str())]));
                text.write_series(name, &labels, value as f64 * scale);
            }
            let labels = format_labels(series.labels());
            text.write_series(&format!("{name}_sum"), &labels, snapshot.sum as f64 * scale);
            text.write_series(&format!("{name}_count"), &labels, snapshot.count as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    };

    use super::*;
    use crate::table;

    #[test]
    fn every_metric_type_is_rendered() {
        let registry = Registry::new(2);
        registry.meter(&table::MESSAGES_IN, &[]).mark(3);
        registry.meter(&table::MESSAGES_IN, &[("topic", "a\"\\\nb")]).mark(1);
        registry.meter(&table::MESSAGES_IN, &[("topic", "third")]).mark(1);
        registry.gauge(&table::LEADER_COUNT, &[]).set(-2);
        registry.register_computed(&table::PROCESS_CPU, &[], || 1.5);
        registry.register_state(&table::RAFT_STATE, &[], || "leader".to_owned());
        let time = registry.histogram(&table::TOTAL_TIME, &[("request", "Fetch")]);
        (0..10).for_each(|_| time.record_time(Duration::from_micros(16)));
        assert_eq!(
            render(&registry, Duration::ZERO),
            r##"# HELP kafka_network_requestmetrics_totaltimems Time from the arrival of a request until its response is encoded, in milliseconds.
# TYPE kafka_network_requestmetrics_totaltimems summary
kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.5"} 0.016
kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.75"} 0.016
kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.95"} 0.016
kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.98"} 0.016
kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.99"} 0.016
kafka_network_requestmetrics_totaltimems{request="Fetch",quantile="0.999"} 0.016
kafka_network_requestmetrics_totaltimems_sum{request="Fetch"} 0.16
kafka_network_requestmetrics_totaltimems_count{request="Fetch"} 10
# HELP kafka_server_brokertopicmetrics_messagesin_total Number of records appended by producers.
# TYPE kafka_server_brokertopicmetrics_messagesin_total counter
kafka_server_brokertopicmetrics_messagesin_total 3
kafka_server_brokertopicmetrics_messagesin_total{topic="a\"\\\nb"} 1
# HELP kafka_server_raftmetrics_current_state Role of this node in the metadata quorum.
# TYPE kafka_server_raftmetrics_current_state gauge
kafka_server_raftmetrics_current_state{current_state="leader"} 1
# HELP kafka_server_replicamanager_leadercount Number of partitions led by this broker.
# TYPE kafka_server_replicamanager_leadercount gauge
kafka_server_replicamanager_leadercount -2
# HELP ottla_metrics_dropped_series_total Number of series not exported because their metric reached the series limit.
# TYPE ottla_metrics_dropped_series_total counter
ottla_metrics_dropped_series_total 1
# HELP process_cpu_seconds_total Total CPU time used by this process, in seconds.
# TYPE process_cpu_seconds_total counter
process_cpu_seconds_total 1.5
"##
        );
    }

    #[test]
    fn series_have_the_same_names_in_openmetrics() {
        let registry = Registry::default();
        registry.meter(&table::MESSAGES_IN, &[("topic", "a\"b")]).mark(3);
        registry.register_computed(&table::CONTROLLER_REQUESTS, &[], || 4.0);
        registry.register_state(&table::RAFT_STATE, &[], || "leader".to_owned());
        registry.histogram(&table::REQUEST_BYTES, &[("request", "Fetch")]).record(9);
        let text = Format::OpenMetrics.render(&registry, Duration::ZERO);
        let expected = r##"# HELP kafka_controller_kafkacontroller_eventqueueoperationsstartedcount Number of requests received by this controller.
# TYPE kafka_controller_kafkacontroller_eventqueueoperationsstartedcount unknown
kafka_controller_kafkacontroller_eventqueueoperationsstartedcount 4
# HELP kafka_network_requestmetrics_requestbytes Request size in bytes.
# TYPE kafka_network_requestmetrics_requestbytes summary
kafka_network_requestmetrics_requestbytes{request="Fetch",quantile="0.5"} 9
kafka_network_requestmetrics_requestbytes{request="Fetch",quantile="0.75"} 9
kafka_network_requestmetrics_requestbytes{request="Fetch",quantile="0.95"} 9
kafka_network_requestmetrics_requestbytes{request="Fetch",quantile="0.98"} 9
kafka_network_requestmetrics_requestbytes{request="Fetch",quantile="0.99"} 9
kafka_network_requestmetrics_requestbytes{request="Fetch",quantile="0.999"} 9
kafka_network_requestmetrics_requestbytes_sum{request="Fetch"} 9
kafka_network_requestmetrics_requestbytes_count{request="Fetch"} 1
# HELP kafka_server_brokertopicmetrics_messagesin Number of records appended by producers.
# TYPE kafka_server_brokertopicmetrics_messagesin counter
kafka_server_brokertopicmetrics_messagesin_total{topic="a\"b"} 3
# HELP kafka_server_raftmetrics_current_state Role of this node in the metadata quorum.
# TYPE kafka_server_raftmetrics_current_state gauge
kafka_server_raftmetrics_current_state{current_state="leader"} 1
# HELP ottla_metrics_dropped_series Number of series not exported because their metric reached the series limit.
# TYPE ottla_metrics_dropped_series counter
ottla_metrics_dropped_series_total 0
# EOF
"##;
        assert_eq!(text, expected);
        let series = |text: &str| -> Vec<String> {
            text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
        };
        assert_eq!(series(&text), series(&render(&registry, Duration::ZERO)));
    }

    #[test]
    fn removed_topic_is_not_rendered() {
        let registry = Registry::default();
        registry.meter(&table::BYTES_IN, &[("topic", "gone")]).mark(1);
        registry.meter(&table::BYTES_IN, &[("topic", "kept")]).mark(1);
        registry.remove_by_label("topic", "gone");
        let text = render(&registry, Duration::ZERO);
        assert!(!text.contains("gone") && text.contains("kept"), "{text}");
        assert_eq!(registry.meter(&table::BYTES_IN, &[("topic", "gone")]).count(), 0);
    }

    #[test]
    fn partitions_are_sorted_numerically() {
        let registry = Registry::default();
        for partition in ["10", "9", "0"] {
            let labels = [("topic", "a"), ("partition", partition)];
            registry.gauge(&table::LOG_SIZE, &labels).set(1);
        }
        let text = render(&registry, Duration::ZERO);
        let positions = ["\"0\"", "\"9\"", "\"10\""].map(|partition| text.find(partition));
        assert!(positions.iter().all(Option::is_some) && positions.is_sorted(), "{text}");
    }

    #[test]
    fn numbers_sort_before_other_names() {
        let registry = Registry::default();
        let names =
            (0..500).map(|at| at * 37 % 500).flat_map(|it| [format!("{it}"), format!("{it}a")]);
        let rows: Vec<crate::Row> =
            names.map(|name| (vec![("topic", Arc::from(name))], vec![1.0])).collect();
        registry.register_gauge_table(&[&table::LOG_SIZE], move || rows.iter().cloned().collect());
        let all = registry.read(Duration::ZERO);
        let numbers: Vec<u32> =
            all.map_while(|series| series.labels().next()?.1.parse().ok()).collect();
        assert_eq!(numbers, Vec::from_iter(0..500));
    }

    #[test]
    fn listed_series_are_recomputed_on_each_read() {
        let registry = Registry::default();
        let partitions = Arc::new(AtomicU32::new(2));
        let counted = partitions.clone();
        registry.register_gauge_table(&[&table::LOG_SIZE, &table::LOG_SEGMENTS], move || {
            let labels = |partition: u32| vec![("partition", Arc::from(partition.to_string()))];
            let count = counted.load(Ordering::Relaxed);
            (0..count).map(|it| (labels(it), vec![f64::from(it), 7.0])).collect()
        });
        let lines = |family: &str| {
            let text = render(&registry, Duration::ZERO);
            text.lines().filter(|line| line.starts_with(family)).count()
        };
        assert_eq!([lines("kafka_log_log_size{"), lines("kafka_log_log_numlogsegments{")], [2, 2]);
        partitions.store(1, Ordering::Relaxed);
        assert_eq!(lines("kafka_log_log_size{"), 1);
        partitions.store(0, Ordering::Relaxed);
        assert_eq!(
            lines("# TYPE kafka_log_log_size"),
            0,
            "a family without series must have no header"
        );
    }

    #[test]
    fn nan_and_infinities_are_rendered() {
        let registry = Registry::default();
        for (topic, value) in [("a", f64::NAN), ("b", f64::INFINITY), ("c", f64::NEG_INFINITY)] {
            let labels = [("topic", topic), ("partition", "0")];
            registry.register_computed(&table::LOG_SIZE, &labels, move || value);
        }
        let text = render(&registry, Duration::ZERO);
        for end in ["topic=\"a\",partition=\"0\"} NaN", "} +Inf", "} -Inf"] {
            assert!(text.contains(end), "{text}");
        }
    }
}
