//! Metric definitions: the Kafka object name and the Prometheus name derived from it.
//!
//! Kafka's and Ottla's metrics are defined in [`crate::table`]; other programs can define their own with the same
//! functions. Prometheus names follow Strimzi's rules for the JMX exporter, because most dashboards are written for
//! those.

use std::{borrow::Cow, iter};

/// The definition of a metric family. Declare it as a static, using the builder methods:
///
/// ```
/// use ottla_metrics::{Definition, Registry, MetricType, labels};
///
/// labels! {
///     /// Identifies a mail queue.
///     struct Queue { queue: "queue" }
/// }
/// static WAITING: Definition =
///     Definition::new("mailer_waiting_mails", MetricType::Gauge).tags(Queue::NAMES).doc("Number of queued mails.");
///
/// let registry = Registry::default();
/// registry.gauge(&WAITING, &Queue { queue: "news" }.pairs()).set(3);
/// let text = ottla_metrics::render(&registry, std::time::Duration::ZERO);
/// assert!(text.contains("mailer_waiting_mails{queue=\"news\"} 3"));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// Domain of the object name, such as `kafka.server`.
    pub domain: &'static str,
    /// The `type` property of the object name.
    pub kind: &'static str,
    /// The `name` property of the object name, or the attribute name if `is_attribute` is set.
    pub name: &'static str,
    /// Whether `name` is an MBean attribute rather than part of the object name.
    pub is_attribute: bool,
    /// The label names that a series may have, in the order in which they follow `type` and `name` in the object name.
    pub tags: &'static [&'static str],
    /// The metric type.
    pub shape: MetricType,
    /// Name of the MBean attribute that reports this counter's rate per second. Applies only if `is_attribute` is set.
    pub rate: Option<&'static str>,
    /// Recorded values are multiplied by this when reported; for example, 0.001 converts microseconds to milliseconds.
    pub scale: f64,
    /// A one-sentence description.
    pub doc: &'static str,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricType {
    /// An event count with moving average rates.
    Meter,
    /// A monotonically increasing value.
    Counter,
    /// A value that can go up and down.
    Gauge,
    /// A fraction of time, from 0 to 1. JMX exposes it as a meter.
    Share,
    /// A distribution of values.
    Histogram,
    /// A histogram that also reports how many values are recorded per second.
    Timer,
    /// A string value, exported as a label on a series whose value is 1.
    State,
}

impl Definition {
    /// Defines a metric with this Prometheus name. It is not exposed as an MBean.
    ///
    /// # Panics
    /// Panics if the name is invalid. In a static, this is a compile error.
    pub const fn new(name: &'static str, shape: MetricType) -> Self {
        assert!(
            is_valid_name(name),
            "a metric name must consist of letters, digits and underscores, and must not start with a digit"
        );
        Self::of_object("", "", name, shape)
    }

    /// Defines a metric with an object name, such as `my.domain:type=kind,name=name`. Its Prometheus name is derived
    /// from the object name.
    pub const fn of_object(
        domain: &'static str,
        kind: &'static str,
        name: &'static str,
        shape: MetricType,
    ) -> Self {
        Self {
            domain,
            kind,
            name,
            is_attribute: false,
            tags: &[],
            shape,
            rate: None,
            scale: 1.0,
            doc: "",
        }
    }

    /// The Prometheus name of the family. A histogram's quantiles use this name; its count has the suffix `_count`.
    pub fn prometheus_name(&self) -> String {
        if self.domain.is_empty() {
            return self.name.to_owned();
        }

        let domain = self.domain.strip_prefix("kafka.").unwrap_or(self.domain);
        let prefix = match self.domain.starts_with("kafka.") {
            true => "kafka_",
            false => "",
        };

        let kind = match self.kind {
            "raft-metrics" | "raft-channel-metrics" | "broker-metadata-metrics" => {
                self.kind.replace('-', "")
            }
            other => other.to_owned(),
        };

        let name = match (self.shape, self.name) {
            (MetricType::Meter, name) => match name.strip_suffix("PerSec") {
                Some(events) => format!("{events}_total"),
                None => format!("{name}_total"),
            },
            (_, name) => match name.strip_suffix("Percent") {
                Some(part) => format!("{part}_percent"),
                None => name.to_owned(),
            },
        };

        format!("{prefix}{domain}_{kind}_{name}").to_lowercase().replace(['-', '.'], "_")
    }

    /// The Kafka object name of the series with these labels; empty for metrics that Kafka does not have.
    pub fn object_name(&self, labels: &[(&str, &str)]) -> String {
        if self.domain.is_empty() {
            return String::new();
        }
        let properties = self.properties(labels.iter().copied());
        let pairs: Vec<String> =
            properties.map(|(name, value)| format!("{name}={value}")).collect();
        format!("{}:{}", self.domain, pairs.join(","))
    }

    /// The object name properties of the series with these labels.
    pub(crate) fn properties<'a>(
        &self,
        labels: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> impl Iterator<Item = (&'a str, Cow<'a, str>)> {
        let name = (!self.is_attribute).then_some(("name", self.name.into()));
        let labels = labels.map(|(tag, value)| (tag, quote_if_needed(value)));
        iter::once(("type", self.kind.into())).chain(name).chain(labels)
    }

    /// Sets the allowed label names: the `NAMES` of a label set declared with [`labels!`](crate::labels).
    #[must_use]
    pub const fn tags(mut self, names: &'static [&'static str]) -> Self {
        self.tags = names;
        self
    }

    /// Sets the multiplier applied to recorded values when they are reported.
    #[must_use]
    pub const fn scale(mut self, scale: f64) -> Self {
        self.scale = scale;
        self
    }

    /// Sets the one-sentence description.
    #[must_use]
    pub const fn doc(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }

    /// Adds an attribute with the rate per second. Applies only to counters defined with [`Self::attribute`].
    #[must_use]
    pub const fn rate(mut self, attribute: &'static str) -> Self {
        self.rate = Some(attribute);
        self
    }

    /// Exposes the metric as an attribute of the shared MBean `domain:type=kind`, instead of as an MBean of its own.
    #[must_use]
    pub const fn attribute(mut self) -> Self {
        self.is_attribute = true;
        self
    }

    /// Sets the metric type.
    #[must_use]
    pub const fn shape(mut self, shape: MetricType) -> Self {
        self.shape = shape;
        self
    }
}

/// Whether `name` is a valid Prometheus metric name.
const fn is_valid_name(name: &str) -> bool {
    let mut rest = name.as_bytes();
    if matches!(rest, [] | [b'0'..=b'9', ..]) {
        return false;
    }
    while let [first, others @ ..] = rest {
        if !first.is_ascii_alphanumeric() && *first != b'_' {
            return false;
        }
        rest = others;
    }
    true
}

/// Formats a value for an object name, quoting it if it contains special characters.
fn quote_if_needed(value: &str) -> Cow<'_, str> {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_.% \t".contains(char);
    if value.chars().all(is_plain) {
        return value.into();
    }
    let mut out = String::from("\"");
    for char in value.chars() {
        match char {
            '"' | '*' | '?' | '\\' => {
                out.push('\\');
                out.push(char);
            }
            '\n' => out.push_str("\\n"),
            other => out.push(other),
        }
    }
    out.push('"');
    out.into()
}

macro_rules! constructors {
    ($($function:ident $shape:ident)*) => {
        $(pub(crate) const fn $function(
            domain: &'static str,
            kind: &'static str,
            name: &'static str,
        ) -> Definition {
            Definition::of_object(domain, kind, name, MetricType::$shape)
        })*
    };
}

constructors! { meter Meter gauge Gauge histogram Histogram }

#[cfg(test)]
mod tests {
    use crate::table;

    #[test]
    fn prometheus_names_match_strimzi_dashboards() {
        let check = |definition: &super::Definition| definition.prometheus_name();
        assert_eq!(check(&table::MESSAGES_IN), "kafka_server_brokertopicmetrics_messagesin_total");
        assert_eq!(
            check(&table::UNDER_REPLICATED_PARTITIONS),
            "kafka_server_replicamanager_underreplicatedpartitions"
        );
        assert_eq!(check(&table::TOTAL_TIME), "kafka_network_requestmetrics_totaltimems");
        assert_eq!(check(&table::RAFT_HIGH_WATERMARK), "kafka_server_raftmetrics_high_watermark");
        assert_eq!(
            check(&table::CONNECTION_COUNT),
            "kafka_server_socket_server_metrics_connection_count"
        );
        assert_eq!(
            check(&table::NETWORK_IDLE),
            "kafka_network_socketserver_networkprocessoravgidle_percent"
        );
        assert_eq!(check(&table::LOG_SIZE), "kafka_log_log_size");
    }

    #[test]
    fn object_names_match_kafka() {
        assert_eq!(
            table::MESSAGES_IN.object_name(&[("topic", "orders.v1")]),
            "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=orders.v1"
        );
        assert_eq!(table::RAFT_HIGH_WATERMARK.object_name(&[]), "kafka.server:type=raft-metrics");
        assert_eq!(
            table::LOG_DIRECTORY_OFFLINE.object_name(&[("logDirectory", "/a,b*")]),
            "kafka.log:type=LogManager,name=LogDirectoryOffline,logDirectory=\"/a,b\\*\""
        );
    }
}
