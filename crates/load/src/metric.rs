//! Metric names and types.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetricKind {
    Counter,
    /// A counter of bytes.
    Data,
    Gauge,
    Rate,
    /// Durations, in milliseconds.
    Trend,
}

impl MetricKind {
    /// The `type` and `contains` fields of k6's JSON output.
    pub(crate) const fn k6_type(self) -> (&'static str, &'static str) {
        match self {
            Self::Counter => ("counter", "default"),
            Self::Data => ("counter", "data"),
            Self::Gauge => ("gauge", "default"),
            Self::Rate => ("rate", "default"),
            Self::Trend => ("trend", "time"),
        }
    }
}

macro_rules! metrics {
    ($($metric:ident $name:literal $kind:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Metric { $($metric,)* }

        impl Metric {
            pub(crate) const ALL: &[Self] = &[$(Self::$metric,)*];

            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$metric => $name,)* }
            }

            pub(crate) const fn kind(self) -> MetricKind {
                match self { $(Self::$metric => MetricKind::$kind,)* }
            }
        }
    };
}

// Listed in the order in which the summary shows them.
metrics! {
    Checks "checks" Rate,
    Ack "kafka_ack_duration" Trend,
    Admin "kafka_admin_duration" Trend,
    Lag "kafka_consumer_lag" Gauge,
    EndToEnd "kafka_e2e_latency" Trend,
    Errors "kafka_errors" Counter,
    Fetch "kafka_fetch_duration" Trend,
    Join "kafka_join_duration" Trend,
    Produce "kafka_produce_duration" Trend,
    ProduceFailed "kafka_produce_failed" Rate,
    Rebalances "kafka_rebalances" Counter,
    Received "kafka_records_received" Counter,
    Sent "kafka_records_sent" Counter,
    Undelivered "kafka_records_undelivered" Counter,
    Redeliveries "kafka_redeliveries" Counter,
    SendDelay "kafka_send_delay" Trend,
    Transaction "kafka_txn_duration" Trend,
    Dropped "dropped_iterations" Counter,
    IterationDuration "iteration_duration" Trend,
    IterationFailed "iteration_failed" Rate,
    Iterations "iterations" Counter,
    Vus "vus" Gauge,
    VusMax "vus_max" Gauge,
    DataReceived "data_received" Data,
    DataSent "data_sent" Data,
}

impl Metric {
    /// The tag that this metric has in addition to its scenario's tags.
    pub(crate) const fn specific_tag(self) -> Option<&'static str> {
        match self {
            Self::Checks => Some("check"),
            Self::Errors => Some("code"),
            _ => None,
        }
    }

    /// The metric's name, followed by the equivalent xk6-kafka name if `with_xk6` is set.
    pub(crate) fn names(self, with_xk6: bool) -> impl Iterator<Item = &'static str> {
        let alias = match self {
            Self::Sent => Some("kafka_writer_message_count"),
            Self::DataSent => Some("kafka_writer_message_bytes"),
            Self::Produce => Some("kafka_writer_write_seconds"),
            Self::SendDelay => Some("kafka_writer_wait_seconds"),
            Self::Received => Some("kafka_reader_message_count"),
            Self::DataReceived => Some("kafka_reader_message_bytes"),
            Self::Fetch => Some("kafka_reader_read_seconds"),
            Self::Rebalances => Some("kafka_reader_rebalance_count"),
            Self::Lag => Some("kafka_reader_lag"),
            _ => None,
        };

        std::iter::once(self.name()).chain(if with_xk6 { alias } else { None })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_metric_is_documented() {
        for metric in super::Metric::ALL {
            assert!(
                include_str!("../../../docs/develop/load.md")
                    .contains(&format!("`{}`", metric.name())),
                "{metric:?}"
            );
        }
    }
}
