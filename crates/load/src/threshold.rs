//! k6 thresholds, such as `p(99)<200` on `kafka_e2e_latency{scenario:orders}`.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::collections::BTreeSet;
use std::time::Duration;

use ottla_cli_support::units::parse_plan_duration;

use crate::aggregate::{Aggregate, Stat};
use crate::check::Check;
use crate::error::unknown_name_error;
use crate::measurements::{Measurements, Tags};
use crate::metric::{Metric, MetricKind};
use crate::plan::Scenario;
use crate::units::millis;

/// A metric, optionally filtered by tags, and the conditions that it must meet.
#[derive(Clone, Debug)]
pub(crate) struct Threshold {
    pub(crate) name: String,
    pub(crate) metric: Metric,
    pub(crate) tags: Tags,
    pub(crate) conditions: Vec<Condition>,
    scenarios: Vec<usize>,
}

#[derive(Clone, Debug)]
pub(crate) struct Condition {
    pub(crate) text: String,
    pub(crate) stat: Stat,
    holds_if: &'static [Ordering],
    pub(crate) limit: f64,
    /// If set, crossing the threshold after this time aborts the run.
    pub(crate) abort_after: Option<Duration>,
}

impl Threshold {
    /// Parses a metric name with optional tags. Fails if no scenario can produce a value for it.
    pub(crate) fn new(name: &str, scenarios: &[Scenario]) -> Result<Self, String> {
        let (metric_name, tags) = name.split_once('{').unwrap_or((name, "}"));
        let metric = Metric::ALL.iter().copied().find(|it| it.name() == metric_name.trim());
        let metric = metric.ok_or_else(|| {
            unknown_name_error("metric", metric_name, Metric::ALL.iter().map(|it| it.name()))
        })?;

        let tags = parse_tags(tags).ok_or("tags must have the form {name:value,name:value}")?;
        for (tag, value) in &tags {
            check_tag_exists(metric, tag, value, scenarios)?;
        }

        let is_match = |scenario: &Scenario| {
            scenario.has_metric(metric)
                && tags.iter().all(|(tag, value)| can_report_tag(scenario, metric, tag, value))
        };
        let scenarios: Vec<_> =
            scenarios.iter().enumerate().filter(|(_, it)| is_match(it)).map(|(at, _)| at).collect();
        if scenarios.is_empty() {
            return Err("cannot evaluate the threshold: no scenario reports this metric".to_owned());
        }

        Ok(Self { name: name.to_owned(), metric, tags, conditions: Vec::new(), scenarios })
    }

    /// The default threshold on `checks`, for all scenarios or for the one with this index.
    pub(crate) fn all_checks_pass(scenarios: &[Scenario], only: Option<usize>) -> Self {
        let scenario = only.and_then(|index| scenarios.get(index)).map(|it| it.name.clone());
        let text = "rate==1".to_owned();
        Self {
            name: scenario
                .as_ref()
                .map_or_else(|| "checks".to_owned(), |it| format!("checks{{scenario:{it}}}")),
            metric: Metric::Checks,
            tags: scenario.map(|name| ("scenario".to_owned(), name)).into_iter().collect(),
            conditions: vec![Condition {
                text,
                stat: Stat::Rate,
                holds_if: &[Equal],
                limit: 1.0,
                abort_after: None,
            }],
            scenarios: only.map_or_else(|| (0..scenarios.len()).collect(), |index| vec![index]),
        }
    }

    /// Whether this threshold replaces the default verdict on a scenario's metric. One on a single error code does not.
    pub(crate) fn judges(&self, metric: Metric, scenario: usize) -> bool {
        self.metric == metric
            && !self.conditions.is_empty()
            && self.scenarios.contains(&scenario)
            && !(metric == Metric::Errors && self.tags.contains_key("code"))
    }

    pub(crate) fn matching_aggregate(&self, measurements: &Measurements) -> Aggregate {
        if self.tags.is_empty() {
            return measurements.total(self.metric);
        }
        let tag_value =
            self.metric.specific_tag().and_then(|tag| self.tags.get(tag)).map(String::as_str);
        measurements.merge_selected(self.metric, |scenario, specific| {
            self.scenarios.contains(&scenario) && (tag_value.is_none() || tag_value == specific)
        })
    }

    /// Each condition with the current value of its statistic.
    pub(crate) fn evaluate(
        &self,
        measurements: &Measurements,
    ) -> impl Iterator<Item = (&Condition, Option<f64>)> {
        let values = self.matching_aggregate(measurements);
        let seconds = measurements.seconds();
        self.conditions
            .iter()
            .map(move |condition| (condition, values.stat(condition.stat, seconds)))
    }

    /// Whether an `abortOnFail` condition is failing and its `delayAbortEval` has elapsed.
    pub(crate) fn should_abort(&self, measurements: &Measurements) -> bool {
        let is_armed = |it: &Condition| it.abort_after.is_some_and(|from| from <= measurements.to);
        self.conditions.iter().any(is_armed)
            && self
                .evaluate(measurements)
                .any(|(it, value)| is_armed(it) && value.is_some() && !it.is_met_by(value))
    }
}

/// Parses the text after the opening brace: `name:value,name:value}`.
fn parse_tags(text: &str) -> Option<Tags> {
    let unquote = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();

    let mut tags = Tags::new();
    for pair in text.strip_suffix('}')?.split_terminator(',') {
        let (tag, value) = pair.split_once(':')?;
        tags.insert(unquote(tag), unquote(value));
    }
    Some(tags)
}

fn check_tag_exists(
    metric: Metric,
    tag: &str,
    value: &str,
    scenarios: &[Scenario],
) -> Result<(), String> {
    let known_values: Vec<&str> = if metric.specific_tag() != Some(tag) {
        scenarios.iter().filter_map(|scenario| scenario.tags.get(tag)).map(String::as_str).collect()
    } else if tag == "check" {
        Check::ALL.map(Check::name).into()
    } else {
        crate::action::error_codes().collect()
    };

    if known_values.is_empty() {
        let scenario_tags = scenarios.iter().flat_map(|scenario| scenario.tags.keys());
        let known_tags: BTreeSet<_> =
            scenario_tags.map(String::as_str).chain(metric.specific_tag()).collect();
        return Err(unknown_name_error("tag", tag, known_tags));
    }
    if !known_values.contains(&value) {
        return Err(unknown_name_error(tag, value, known_values));
    }
    Ok(())
}

fn can_report_tag(scenario: &Scenario, metric: Metric, tag: &str, value: &str) -> bool {
    if metric.specific_tag() != Some(tag) {
        scenario.tags.get(tag).is_some_and(|own| own == value)
    } else if tag == "check" {
        scenario.checks().iter().any(|check| check.name() == value)
    } else {
        // Any scenario can get any error code.
        true
    }
}

impl Condition {
    pub(crate) fn parse(text: &str, kind: MetricKind) -> Result<Self, String> {
        // An operator precedes those that it contains, since they are tried in this order.
        const OPERATORS: [(&str, &[Ordering]); 7] = [
            ("<=", &[Less, Equal]),
            (">=", &[Greater, Equal]),
            ("===", &[Equal]),
            ("==", &[Equal]),
            ("!=", &[Less, Greater]),
            ("<", &[Less]),
            (">", &[Greater]),
        ];

        let found = OPERATORS
            .iter()
            .find_map(|(operator, holds_if)| Some((text.split_once(operator)?, *holds_if)));
        let Some(((stat_text, limit_text), holds_if)) = found else {
            return Err(format!("`{text}` is not a comparison such as p(99)<200"));
        };

        let stat = parse_stat(stat_text.trim(), kind)?;
        let limit_text = limit_text.trim();
        let limit = parse_limit(limit_text, kind)
            .ok_or_else(|| format!("`{limit_text}` in `{text}` is not a number"))?;

        Ok(Self { text: text.to_owned(), stat, holds_if, limit, abort_after: None })
    }

    /// Unlike in k6, a condition fails if there is no value: a cluster that delivers nothing must not pass a latency
    /// threshold.
    pub(crate) fn is_met_by(&self, value: Option<f64>) -> bool {
        value
            .and_then(|value| value.partial_cmp(&self.limit))
            .is_some_and(|order| self.holds_if.contains(&order))
    }
}

/// Parses the name of a statistic that metrics of this kind have.
fn parse_stat(text: &str, kind: MetricKind) -> Result<Stat, String> {
    if let Some(stat) = Stat::parse(text)
        && stat.applies_to(kind)
    {
        return Ok(stat);
    }

    let known: Vec<String> = Stat::for_kind(kind).iter().map(Stat::to_string).collect();
    let what = format!("{} statistic", kind.k6_type().0);
    Err(unknown_name_error(&what, text, known.iter().map(String::as_str)))
}

/// Parses a finite number or, for a trend, a duration, which it returns in milliseconds.
fn parse_limit(text: &str, kind: MetricKind) -> Option<f64> {
    match text.parse::<f64>() {
        Ok(number) if number.is_finite() => Some(number),
        _ if kind == MetricKind::Trend => parse_plan_duration(text).map(millis),
        _ => None,
    }
}
