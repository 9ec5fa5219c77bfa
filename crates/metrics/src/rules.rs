//! Applies Prometheus jmx_exporter rules, for dashboards that depend on the names they produce.
//!
//! Reads a jmx_exporter 1.x configuration file and renders the same metrics that the exporter would for Kafka's MBeans.
//! JVM MBeans and the exporter's connection settings are not supported.

mod config;
mod customizer;
mod naming;
mod rule;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use parking_lot::Mutex;

use crate::attribute::AttributeValue;
use crate::object_name::ObjectName;
use crate::prometheus;
use crate::registry::Registry;
use crate::snapshot::Series;
use crate::text::{FamilyKind, Format, TextWriter, format_labels};
use config::{Config, RuleConfig};
use customizer::{Customizer, ExtraLabels, ParsedExtraMetric};
use rule::{Rule, RuleMatch, Sample};

/// The rules of a jmx_exporter configuration file, which map MBeans to metrics.
///
/// The default has no rules, and produces names such as
/// `kafka_log_Log_Value{name="Size",partition="0",topic="orders"}`.
#[derive(Debug)]
pub struct MetricsRules {
    rules: Vec<Rule>,
    customizers: Vec<Customizer>,
    filter: Filter,
    ignored: Vec<String>,
    /// The rule results of the previous scrape: one per attribute, keyed by each series' `cache_key`.
    cache: Mutex<HashMap<String, Vec<CachedResult>>>,
}

/// An error in a jmx_exporter configuration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RulesError {
    /// The file is not valid YAML, or a value has the wrong type.
    #[error("invalid jmx_exporter configuration")]
    Yaml(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// An object name is invalid.
    #[error("object name `{name}`: {reason}")]
    ObjectName {
        /// The object name.
        name: String,
        /// Why it is invalid.
        reason: String,
    },
    /// A metric customizer is invalid.
    #[error("metric customizer {number}: {reason}")]
    Customizer {
        /// The customizer's position, starting at 1.
        number: usize,
        /// Why it is invalid.
        reason: String,
    },
    /// A rule is invalid.
    #[error("rule {number}, `{pattern}`: {reason}")]
    Rule {
        /// The rule's position, starting at 1.
        number: usize,
        /// The rule's pattern.
        pattern: String,
        /// Why it is invalid.
        reason: String,
    },
}

/// Filters for MBeans and attributes.
#[derive(Debug)]
struct Filter {
    included: Option<Vec<ObjectName>>,
    excluded: Vec<ObjectName>,
    included_attributes: Vec<(ObjectName, Vec<String>)>,
    excluded_attributes: Vec<(ObjectName, Vec<String>)>,
}

#[derive(Debug)]
struct CachedResult {
    /// The attribute value for which the result is valid; `None` if the result does not depend on the value.
    value: Option<Box<str>>,
    sample: Option<Sample>,
}

/// An MBean in the form that rule patterns match against.
struct Bean<'a> {
    series: &'a Series,
    /// The MBean's name in jmx_exporter's syntax: `domain<property=value, ...><>`.
    text: &'a str,
    /// Attributes that are added as labels to all of the MBean's metrics.
    labels: &'a [(String, String)],
}

/// An MBean with the rule results of the current scrape.
struct EvaluatedBean<'a> {
    series: &'a Series,
    /// The cache key. Its first `text_length` bytes are the MBean's [`Bean::text`].
    key: String,
    text_length: usize,
    attributes: Vec<(&'static str, AttributeValue)>,
    /// One result per attribute.
    results: Vec<CachedResult>,
}

struct SampleLine<'a> {
    bean: Bean<'a>,
    attribute: &'a str,
    /// The attribute's description.
    doc: &'a str,
    sample: &'a Sample,
    value: f64,
}

impl Default for MetricsRules {
    fn default() -> Self {
        Self::new(Config::default()).unwrap_or_else(|error| unreachable!("{error}"))
    }
}

impl MetricsRules {
    /// Parses a configuration file.
    ///
    /// # Errors
    /// Fails if jmx_exporter would reject the file, or if a pattern uses a regex feature that only Java supports, such
    /// as look-ahead.
    pub fn parse(text: &str) -> Result<Self, RulesError> {
        Self::new(Config::parse(text)?)
    }

    /// One warning for each unknown key or invalid value in the file. Like jmx_exporter, the parser ignores them.
    pub fn ignored(&self) -> &[String] {
        &self.ignored
    }

    fn new(mut config: Config) -> Result<Self, RulesError> {
        let ignored = std::mem::take(&mut config.ignored);
        let customizers = std::mem::take(&mut config.metric_customizers).into_iter().enumerate();
        let customizer = |(at, config)| {
            Customizer::new(config)
                .map_err(|reason| RulesError::Customizer { number: at + 1, reason })
        };
        let customizers = customizers.map(customizer).collect::<Result<_, _>>()?;
        let rules = config.rules.take().unwrap_or_else(|| vec![RuleConfig::default()]);
        let compile = |(at, rule): (usize, RuleConfig)| {
            let pattern = rule.pattern.clone().unwrap_or_default();
            let number = at + 1;
            Rule::new(rule, &config).map_err(|reason| RulesError::Rule { number, pattern, reason })
        };
        let rules = rules.into_iter().enumerate().map(compile).collect::<Result<_, _>>()?;
        let filter = Filter::new(config)?;
        Ok(Self { rules, customizers, filter, ignored, cache: Mutex::default() })
    }

    /// Renders all metrics. `now` is measured from any fixed origin. Metrics that do not exist in Kafka have no MBean,
    /// so the rules do not apply to them.
    pub fn render(&self, registry: &Registry, now: Duration, format: Format) -> String {
        let all: Vec<Series> = registry.read(now).collect();
        let (mbean_series, other_series): (Vec<_>, Vec<_>) =
            all.iter().partition(|series| !series.definition.domain.is_empty());
        let extra_labels =
            customizer::collect_extra_labels(&self.customizers, &mbean_series, &self.filter);
        let extras = self.extra_metric_samples(&mbean_series, &extra_labels);

        let mut cache = self.cache.lock();
        let mut beans = Vec::with_capacity(mbean_series.len());
        for series in mbean_series {
            beans.push(self.evaluate_bean(series, &extra_labels, &mut cache));
        }

        let mut families = group_by_family(&beans, &extra_labels);
        for (series, text, extra, sample) in &extras {
            let Some(value) = sample.value.or(extra.number) else { continue };
            let bean = Bean::new(series, text, &extra_labels);
            let line = SampleLine {
                bean,
                attribute: extra.name.as_str(),
                doc: extra.description.as_str(),
                sample,
                value: value * sample.factor,
            };
            families.entry(&sample.name).or_default().push(line);
        }

        let mut text = TextWriter::new(format);
        families.into_iter().for_each(|(name, lines)| write_family(&mut text, name, &lines));
        let mut text = prometheus::write_all_series(text, other_series);

        // Evict the cached results of series that no longer exist.
        *cache = beans.into_iter().map(|bean| (bean.key, bean.results)).collect();
        text.write_eof();
        text.take()
    }

    /// Applies the rules to an MBean's attributes. Takes the results of the previous scrape out of `cache`, and reuses
    /// those that are still valid.
    fn evaluate_bean<'a>(
        &self,
        series: &'a Series,
        extra_labels: &ExtraLabels,
        cache: &mut HashMap<String, Vec<CachedResult>>,
    ) -> EvaluatedBean<'a> {
        let (key, text_length) = cache_key(series);
        let attributes = series.attributes();
        let (key, mut results) = cache.remove_entry(&key).unwrap_or((key, Vec::new()));

        let bean = Bean::new(series, &key[..text_length], extra_labels);
        if !bean.labels.is_empty() {
            // The extra labels come from attribute values, so cached results may be stale.
            results.clear();
        }
        self.refresh_results(&bean, &attributes, &mut results);

        EvaluatedBean { series, key, text_length, attributes, results }
    }

    /// Applies the rules to the customizers' extra metrics, once per MBean.
    fn extra_metric_samples<'a>(
        &'a self,
        all: &[&'a Series],
        extra_labels: &ExtraLabels,
    ) -> Vec<(&'a Series, String, &'a ParsedExtraMetric, Sample)> {
        let mut seen = HashSet::new();
        let mut extras = Vec::new();
        for series in all {
            let Some(customizer) = customizer::find_customizer(&self.customizers, series) else {
                continue;
            };

            let (mut text, length) = cache_key(series);
            text.truncate(length);
            if customizer.extras.is_empty() || !seen.insert(text.clone()) {
                continue;
            }

            for extra in &customizer.extras {
                let outcome = self.apply_rules(
                    &Bean::new(series, &text, extra_labels),
                    &extra.name,
                    &extra.text,
                );
                extras.extend(outcome.map(|sample| (*series, text.clone(), extra, sample)));
            }
        }

        extras
    }

    /// Applies the first matching rule to an attribute.
    fn apply_rules(&self, bean: &Bean<'_>, attribute: &str, value: &str) -> Option<Sample> {
        self.rules.iter().find_map(|rule| match rule.apply(bean, attribute, value) {
            RuleMatch::Matched(sample) => Some(sample),
            RuleMatch::NoMatch => None,
        })?
    }

    /// Updates the cached results of attributes that are new, or whose value has changed and may affect the result.
    fn refresh_results(
        &self,
        bean: &Bean<'_>,
        attributes: &[(&'static str, AttributeValue)],
        outcomes: &mut Vec<CachedResult>,
    ) {
        for (at, (attribute, value)) in attributes.iter().enumerate() {
            match outcomes.get_mut(at) {
                Some(CachedResult { value: None, .. }) => {}
                Some(cached) => {
                    if cached.value.as_deref() != Some(&format_value(value)) {
                        *cached = self.evaluate(bean, attribute, value);
                    }
                }
                None => outcomes.push(self.evaluate(bean, attribute, value)),
            }
        }
    }

    fn evaluate(&self, bean: &Bean<'_>, attribute: &str, value: &AttributeValue) -> CachedResult {
        if !self.filter.includes(bean.series, attribute) {
            return CachedResult { value: None, sample: None };
        }
        let text = format_value(value);
        let mut reads_value = matches!(value, AttributeValue::Text(_));
        for rule in &self.rules {
            reads_value = reads_value || rule.may_read_value(bean.text);
            if let RuleMatch::Matched(sample) = rule.apply(bean, attribute, &text) {
                return CachedResult { value: reads_value.then(|| text.into()), sample };
            }
        }
        CachedResult { value: reads_value.then(|| text.into()), sample: None }
    }
}

/// The lines of the attributes that have a sample with a numeric value, by the name of their metric family.
fn group_by_family<'a>(
    beans: &'a [EvaluatedBean<'_>],
    extra_labels: &'a ExtraLabels,
) -> BTreeMap<&'a str, Vec<SampleLine<'a>>> {
    let mut families: BTreeMap<&str, Vec<SampleLine<'_>>> = BTreeMap::new();
    for EvaluatedBean { series, key, text_length, attributes, results } in beans {
        for ((attribute, attribute_value), result) in attributes.iter().zip(results) {
            let Some(sample) = &result.sample else { continue };
            let unscaled = match (sample.value, attribute_value) {
                (Some(rule_value), _) => rule_value,
                (None, AttributeValue::Float(value)) => *value,
                (None, AttributeValue::Integer(value)) => *value as f64,
                (None, AttributeValue::Text(_)) => continue,
            };

            let bean = Bean::new(series, &key[..*text_length], extra_labels);
            let value = unscaled * sample.factor;
            let line = SampleLine { bean, attribute, doc: series.definition.doc, sample, value };
            families.entry(&sample.name).or_default().push(line);
        }
    }

    families
}

impl Bean<'_> {
    /// The default name and labels: the first property becomes part of the name, and the others become labels.
    fn default_name(&self, attribute: &str) -> (String, Vec<(String, String)>) {
        let definition = self.series.definition;
        let properties = definition.properties(self.series.labels()).skip(1);
        let labels = properties.map(|(name, value)| (name.to_owned(), value.into_owned()));
        (format!("{}_{}_{attribute}", definition.domain, definition.kind), labels.collect())
    }

    fn help(&self, attribute: &str, doc: &str) -> String {
        let definition = self.series.definition;
        let name = if definition.is_attribute { "null" } else { definition.name };
        let domain = definition.domain;
        let kind = definition.kind;
        let text = format!("{doc} {domain}:name={name},type={kind},attribute={attribute}");
        text.trim_start().to_owned()
    }
}

impl Filter {
    fn new(config: Config) -> Result<Self, RulesError> {
        let name = |text: String| {
            // An empty name matches all MBeans, as in Java.
            let parsed = ObjectName::parse(if text.is_empty() { "*:*" } else { &text });
            parsed.map_err(|reason| RulesError::ObjectName { name: text, reason })
        };
        let names = |texts: Vec<String>| texts.into_iter().map(name).collect::<Result<_, _>>();
        let attributes = |map: BTreeMap<String, Vec<String>>| {
            let pairs = map.into_iter().map(|(text, attributes)| Ok((name(text)?, attributes)));
            pairs.collect::<Result<_, _>>()
        };
        Ok(Self {
            included: config.include_object_names.map(names).transpose()?,
            excluded: names(config.exclude_object_names)?,
            included_attributes: attributes(config.include_object_name_attributes)?,
            excluded_attributes: attributes(config.exclude_object_name_attributes)?,
        })
    }

    fn includes(&self, series: &Series, attribute: &str) -> bool {
        let Ok(bean) = ObjectName::parse(&series.object_name()) else { return false };
        let matches_any = |names: &[ObjectName]| names.iter().any(|name| name.matches(&bean));
        // Attribute filters need an exact object name; an entry with a wildcard matches nothing.
        let is_listed = |entries: &[(ObjectName, Vec<String>)]| {
            let bean_entries =
                entries.iter().filter(|(name, _)| !name.is_pattern() && name.matches(&bean));
            bean_entries.flat_map(|(_, attributes)| attributes).any(|listed| listed == attribute)
        };
        self.included.as_deref().is_none_or(matches_any)
            && !matches_any(&self.excluded)
            && (self.included_attributes.is_empty() || is_listed(&self.included_attributes))
            && !is_listed(&self.excluded_attributes)
    }
}

/// Writes a family; `name` excludes the `_total` suffix of counters.
fn write_family(text: &mut TextWriter, name: &str, lines: &[SampleLine<'_>]) {
    let [first, others @ ..] = lines else { return };
    let kind = first.sample.kind;
    let kind =
        if others.iter().all(|line| line.sample.kind == kind) { kind } else { FamilyKind::Unknown };
    let name = if kind == FamilyKind::Counter { format!("{name}_total") } else { name.to_owned() };
    let help = first.sample.help.as_deref().map(str::to_owned);
    text.write_family_header(
        &name,
        kind,
        &help.unwrap_or_else(|| first.bean.help(first.attribute, first.doc)),
    );

    let mut seen = HashSet::with_capacity(lines.len());
    let labels_are_unique = lines.iter().all(|line| seen.insert(&line.sample.labels));
    for line in lines {
        if labels_are_unique {
            text.write_series(&name, &line.sample.labels, line.value);
            continue;
        }

        // The rules gave several series the same labels, so add an `_objectname` label to every series of the family to
        // tell them apart.
        let origin = format!("{}{}", line.bean.text, line.attribute);
        let mut all = format_labels([("_objectname", origin.as_str())]);
        if let Some(labels) = line.sample.labels.strip_prefix('{') {
            all.pop();
            all.extend([",", labels]);
        }
        text.write_series(&name, &all, line.value);
    }
}

/// The cache key of a series, and the length of the key's prefix that identifies the MBean.
fn cache_key(series: &Series) -> (String, usize) {
    let definition = series.definition;
    let mut key = String::with_capacity(128);
    key.push_str(definition.domain);
    let mut separator = "<";
    for (name, value) in definition.properties(series.labels()) {
        key.extend([separator, name, "=", &value]);
        separator = ", ";
    }
    key.push_str("><>");
    let length = key.len();
    if definition.is_attribute {
        key.push_str(definition.name);
    }
    (key, length)
}

/// Formats an attribute value as the text that rule patterns match against.
fn format_value(value: &AttributeValue) -> String {
    match value {
        AttributeValue::Integer(value) => value.to_string(),
        // Always with a decimal point, as in Java.
        AttributeValue::Float(value) => format!("{value:?}"),
        AttributeValue::Text(text) => text.to_string(),
    }
}

#[cfg(test)]
mod tests;
