//! The registry's series as MBeans, and their descriptions for Jolokia's `list`.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::request::Request;
use crate::attribute::AttributeValue;
use crate::definition::{Definition, MetricType};
use crate::object_name::ObjectName;
use crate::registry::Registry;
use crate::snapshot::Series;

/// A snapshot of the MBeans that some requests select, taken on first access. Others are left out, because a broker
/// with many partitions has millions.
pub(super) struct Beans<'a> {
    registry: &'a Registry,
    now: Duration,
    requests: &'a [Request],
    /// Keyed by canonical name.
    by_name: OnceCell<BTreeMap<String, Bean>>,
}

pub(super) struct Bean {
    pub(super) name: ObjectName,
    /// The series behind this MBean: usually one, but several if each is defined as an attribute of a shared MBean.
    series: Vec<Series>,
}

impl<'a> Beans<'a> {
    pub(super) fn new(registry: &'a Registry, now: Duration, requests: &'a [Request]) -> Self {
        Self { registry, now, requests, by_name: OnceCell::new() }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Bean> {
        self.by_name().values()
    }

    pub(super) fn matching(&self, name: &ObjectName) -> impl Iterator<Item = &Bean> {
        self.all().filter(|bean| name.matches(&bean.name))
    }

    /// The MBean with exactly this name.
    pub(super) fn get(&self, name: &ObjectName) -> Option<&Bean> {
        self.by_name().get(&canonical_name(name))
    }

    fn by_name(&self) -> &BTreeMap<String, Bean> {
        self.by_name.get_or_init(|| {
            let mut by_name: BTreeMap<String, Bean> = BTreeMap::new();
            let is_selected =
                |it: &Definition| self.requests.iter().any(|request| request.action.selects(it));
            let selected =
                self.registry.selected_families(self.now, is_selected).filter_map(|family| {
                    let mut family = family.peekable();
                    family
                        .peek()
                        .is_some_and(|first| is_selected(first.definition))
                        .then_some(family)
                });

            for series in selected.flatten() {
                // Metrics that do not exist in Kafka have no object name.
                let Ok(name) = ObjectName::parse(&series.object_name()) else { continue };
                let new = || Bean { name: name.clone(), series: Vec::new() };
                by_name.entry(canonical_name(&name)).or_insert_with(new).series.push(series);
            }

            by_name
        })
    }
}

fn canonical_name(name: &ObjectName) -> String {
    format!("{}:{}", name.domain(), name.properties(true))
}

impl Bean {
    pub(super) fn display_name(&self, canonical: bool) -> String {
        format!("{}:{}", self.name.domain(), self.name.properties(canonical))
    }

    pub(super) fn attributes(&self) -> Map<String, Value> {
        let json = |(name, value): (&str, AttributeValue)| {
            let value = match value {
                AttributeValue::Integer(value) => value.into(),
                // NaN becomes null.
                AttributeValue::Float(value) => value.into(),
                AttributeValue::Text(text) => text.into(),
            };
            (name.to_owned(), value)
        };
        self.series.iter().flat_map(Series::attributes).map(json).collect()
    }

    /// The MBean's description for a `list` response.
    pub(super) fn description(&self) -> Value {
        let describe = |(name, value): (String, Value)| {
            let is_same_attribute =
                |series: &&Series| series.definition.is_attribute && series.definition.name == name;
            let series = self.series.iter().find(is_same_attribute).or_else(|| self.series.first());
            let desc = series.map_or("", |series| series.definition.doc);
            let kind = match value {
                Value::String(_) => "java.lang.String",
                Value::Number(number) if number.is_f64() => "double",
                _ => "long",
            };
            (
                name,
                json!({"r": true, "rw": false, "w": false, "is": false, "type": kind, "desc": desc}),
            )
        };
        let attributes: Map<String, Value> = self.attributes().into_iter().map(describe).collect();

        let class = match self.series.first().map(|series| series.definition) {
            Some(definition) if definition.is_attribute => {
                "org.apache.kafka.common.metrics.JmxReporter$KafkaMbean"
            }
            Some(Definition { shape: MetricType::Timer, .. }) => {
                "com.yammer.metrics.reporting.JmxReporter$Timer"
            }
            Some(Definition { shape: MetricType::Meter | MetricType::Share, .. }) => {
                "com.yammer.metrics.reporting.JmxReporter$Meter"
            }
            Some(Definition { shape: MetricType::Histogram, .. }) => {
                "com.yammer.metrics.reporting.JmxReporter$Histogram"
            }
            _ => "com.yammer.metrics.reporting.JmxReporter$Gauge",
        };

        json!({"op": {}, "attr": attributes, "class": class, "desc": "A metric"})
    }
}
