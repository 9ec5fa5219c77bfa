//! `metricCustomizers` extend selected MBeans with labels taken from attributes, and with constant metrics.

use std::collections::{BTreeMap, HashMap};

use super::config::{CustomizerConfig, ExtraMetric, YamlScalar};
use super::{Bean, Filter, cache_key, format_value};
use crate::snapshot::Series;

#[derive(Debug)]
pub(super) struct Customizer {
    domain: String,
    properties: BTreeMap<String, String>,
    labels: Vec<String>,
    pub(super) extras: Vec<ParsedExtraMetric>,
}

/// A metric with a constant value.
#[derive(Debug)]
pub(super) struct ParsedExtraMetric {
    pub(super) name: String,
    pub(super) description: String,
    /// The value as the string that rule patterns match against.
    pub(super) text: String,
    /// The numeric value; `None` for a string.
    pub(super) number: Option<f64>,
}

/// Extra labels, keyed by MBean name in the form `domain<property=value, ...><>`.
pub(super) type ExtraLabels = HashMap<String, Vec<(String, String)>>;

impl Customizer {
    /// # Errors
    /// Fails if the customizer has neither labels nor extra metrics.
    pub(super) fn new(config: CustomizerConfig) -> Result<Self, String> {
        if config.attributes_as_labels.is_none() && config.extra_metrics.is_none() {
            return Err("attributesAsLabels or extraMetrics is required".to_owned());
        }
        let properties = config.mbean_filter.properties.into_iter();
        Ok(Self {
            domain: config.mbean_filter.domain,
            properties: properties.map(|(name, value)| (name, value.into_string())).collect(),
            labels: config.attributes_as_labels.unwrap_or_default(),
            extras: config
                .extra_metrics
                .unwrap_or_default()
                .into_iter()
                .map(ParsedExtraMetric::new)
                .collect(),
        })
    }

    fn matches(&self, series: &Series) -> bool {
        let definition = series.definition;
        let has_property = |(name, value): (&String, &String)| {
            definition
                .properties(series.labels())
                .any(|(known, other)| known == name && other == *value)
        };
        self.domain == definition.domain && self.properties.iter().all(has_property)
    }
}

impl ParsedExtraMetric {
    fn new(config: ExtraMetric) -> Self {
        let number = match &config.value {
            YamlScalar::Bool(flag) => Some(f64::from(u8::from(*flag))),
            YamlScalar::Integer(number) => Some(*number as f64),
            YamlScalar::Float(number) => Some(*number),
            YamlScalar::Text(_) => None,
        };
        Self {
            name: config.name,
            description: config.description.unwrap_or_default(),
            text: config.value.into_string(),
            number,
        }
    }
}

/// The first customizer that matches an MBean, as in the exporter.
pub(super) fn find_customizer<'a>(
    customizers: &'a [Customizer],
    series: &Series,
) -> Option<&'a Customizer> {
    customizers.iter().find(|customizer| customizer.matches(series))
}

/// Collects the values of the attributes that become labels. One MBean may consist of several series.
pub(super) fn collect_extra_labels(
    customizers: &[Customizer],
    series: &[&Series],
    filter: &Filter,
) -> ExtraLabels {
    let mut added = ExtraLabels::new();
    for entry in series {
        let Some(customizer) =
            find_customizer(customizers, entry).filter(|customizer| !customizer.labels.is_empty())
        else {
            continue;
        };
        let (key, length) = cache_key(entry);
        let labels = added.entry(key[..length].to_owned()).or_default();
        for (attribute, value) in entry.attributes() {
            if customizer.labels.iter().any(|name| name == attribute)
                && filter.includes(entry, attribute)
            {
                labels.push((attribute.to_owned(), format_value(&value)));
            }
        }
    }
    added
}

impl<'a> Bean<'a> {
    /// Creates the bean for a series. `text` is its MBean name, which is also the key of its extra labels in `added`.
    pub(super) fn new(series: &'a Series, text: &'a str, added: &'a ExtraLabels) -> Self {
        Self { series, text, labels: added.get(text).map_or(&[], Vec::as_slice) }
    }
}
