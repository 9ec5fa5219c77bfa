//! The results of a run, in k6's two formats: the end-of-test text summary and the JSON of `--summary-export`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::HostPort;
use serde_json::{Map, Value, json};

use crate::aggregate::{Aggregate, Stat};
use crate::check::Check;
use crate::dispatch::Progress;
use crate::faults::Fault;
use crate::measurements::{Measurements, TimelinePoint};
use crate::metric::{Metric, MetricKind};
use crate::output::OmbSeries;
use crate::plan::Plan;
use crate::units::{format_duration, format_number, format_percent, format_size};

/// The outcome of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RunOutcome {
    /// All thresholds passed, and nothing else went wrong.
    Passed,
    /// At least one threshold failed (was "crossed", in k6's terms).
    Crossed,
    /// The caller interrupted the run.
    Interrupted,
    /// The topics were not deleted within the teardown timeout.
    TeardownTimeout,
    /// Iterations failed or did not finish, records were not delivered, or a fault, an output or the teardown failed.
    /// [`Summary::failures`] gives the reasons.
    Failed,
}

/// The results of a run.
pub struct Summary {
    pub(crate) plan: Plan,
    pub(crate) brokers: String,
    /// Start time, since the Unix epoch.
    pub(crate) started: Duration,
    pub(crate) totals: Measurements,
    pub(crate) timeline: Vec<TimelinePoint>,
    /// `None` unless an output needs it.
    pub(crate) omb_series: Option<OmbSeries>,
    pub(crate) scenarios: Vec<Progress>,
    /// The injected faults, with their actual timing.
    pub(crate) faults: Vec<Fault>,
    pub(crate) examples: BTreeMap<Check, Vec<String>>,
    pub(crate) warnings: Vec<String>,
    pub(crate) early_ending: Option<RunOutcome>,
    failure: Option<RunOutcome>,
    failure_reasons: Vec<String>,
}

/// A summary row: a metric or a submetric.
pub(crate) struct Row {
    pub(crate) metric: Metric,
    pub(crate) name: String,
    pub(crate) values: Aggregate,
}

pub(crate) struct ConditionResult<'a> {
    pub(crate) name: &'a str,
    pub(crate) condition: &'a str,
    pub(crate) actual: String,
    pub(crate) holds: bool,
}

impl Summary {
    pub(crate) fn new(mut plan: Plan, brokers: &[HostPort]) -> Self {
        Self {
            warnings: std::mem::take(&mut plan.warnings),
            plan,
            brokers: brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
            started: Duration::ZERO,
            totals: Measurements::default(),
            timeline: Vec::new(),
            scenarios: Vec::new(),
            faults: Vec::new(),
            examples: BTreeMap::new(),
            early_ending: None,
            failure: None,
            failure_reasons: Vec::new(),
            omb_series: None,
        }
    }

    pub(crate) fn fail(&mut self, ending: RunOutcome, reason: String) {
        self.failure.get_or_insert(ending);
        self.failure_reasons.push(reason.clone());
        self.warnings.push(reason);
    }

    /// What went wrong, apart from crossed thresholds. Each reason was also reported as a warning.
    pub fn failures(&self) -> &[String] {
        &self.failure_reasons
    }

    /// The outcome of the run.
    pub fn outcome(&self) -> RunOutcome {
        let crossed = (!self.failed_thresholds().is_empty()).then_some(RunOutcome::Crossed);
        self.early_ending.or(crossed).or(self.failure).unwrap_or(RunOutcome::Passed)
    }

    /// The names of the metrics whose thresholds were crossed.
    pub fn failed_thresholds(&self) -> BTreeSet<&str> {
        self.threshold_results().iter().filter(|it| !it.holds).map(|it| it.name).collect()
    }

    pub(crate) fn threshold_results(&self) -> Vec<ConditionResult<'_>> {
        let all = self
            .plan
            .thresholds
            .iter()
            .flat_map(|it| it.evaluate(&self.totals).map(move |found| (it, found)));
        let results = all.map(|(threshold, (condition, value))| ConditionResult {
            name: &threshold.name,
            condition: &condition.text,
            actual: value.map_or_else(
                || "no values".to_owned(),
                |it| {
                    format!(
                        "{}={}",
                        condition.stat,
                        format_stat(threshold.metric.kind(), condition.stat, it)
                    )
                },
            ),
            holds: condition.is_met_by(value),
        });
        results.collect()
    }

    /// Each check that ran, with its pass and fail counts.
    pub(crate) fn checks(&self) -> impl Iterator<Item = (Check, u64, u64)> {
        let values = Check::ALL.map(|check| {
            (check, self.totals.merge_selected(Metric::Checks, |_, tag| tag == Some(check.name())))
        });
        values
            .into_iter()
            .filter(|(_, it)| it.count > 0)
            .map(|(check, it)| (check, it.sum as u64, it.count - it.sum as u64))
    }

    /// The metrics that have values or thresholds, each followed by its submetrics.
    pub(crate) fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for metric in Metric::ALL.iter().copied() {
            let thresholds = self.plan.thresholds.iter().filter(|it| it.metric == metric);
            let mut submetrics: BTreeMap<_, _> = thresholds
                .map(|it| (it.name.clone(), it.matching_aggregate(&self.totals)))
                .collect();

            for code in self
                .totals
                .series
                .keys()
                .filter(|(key, _)| metric == Metric::Errors && key.metric == metric)
                .filter_map(|(key, _)| key.tag_value)
            {
                submetrics.insert(
                    format!("{}{{code:{code}}}", metric.name()),
                    self.totals.merge_selected(metric, |_, tag| tag == Some(code)),
                );
            }

            let total = self.totals.total(metric);
            if total.count > 0 || !submetrics.is_empty() {
                submetrics.insert(metric.name().to_owned(), total);
            }
            rows.extend(submetrics.into_iter().map(|(name, values)| Row { metric, name, values }));
        }

        rows
    }

    pub(crate) fn format_cell(&self, values: &Aggregate, stat: Stat) -> String {
        values
            .stat(stat, self.totals.seconds())
            .map_or_else(|| "-".to_owned(), |it| format_stat(values.kind, stat, it))
    }

    pub(crate) fn format_cells(&self, values: &Aggregate) -> Vec<String> {
        let named = |stat: &Stat| format!("{stat}={}", self.format_cell(values, *stat));
        match values.kind {
            MetricKind::Trend => self.plan.trend_stats.iter().map(named).collect(),
            MetricKind::Rate => vec![
                self.format_cell(values, Stat::Rate),
                format!("{} out of {}", values.sum, values.count),
            ],
            MetricKind::Gauge => vec![
                self.format_cell(values, Stat::Value),
                format!("{} {}", named(&Stat::Min), named(&Stat::Max)),
            ],
            MetricKind::Counter | MetricKind::Data => {
                vec![self.format_cell(values, Stat::Count), self.format_cell(values, Stat::Rate)]
            }
        }
    }

    /// Formats the summary like k6's end-of-test summary. `color` enables ANSI colors for the pass and fail marks.
    pub fn text(&self, color: bool) -> String {
        let marks = if color { COLORED_MARKS } else { PLAIN_MARKS };

        let mut text = self.format_failures(marks);
        text += &self.format_thresholds(marks);
        text += "\n  █ TOTAL RESULTS\n";
        text += &self.format_checks(marks);
        text + &self.format_metrics()
    }

    fn format_failures(&self, marks: Marks) -> String {
        if self.failures().is_empty() {
            return String::new();
        }

        let mut text = String::from("\n  █ FAILURES\n\n");
        for failure in self.failures() {
            text += &format!("    {} {failure}\n", marks.failed);
        }
        text
    }

    fn format_thresholds(&self, marks: Marks) -> String {
        let results = self.threshold_results();
        if results.is_empty() {
            return String::new();
        }

        let mut text = String::from("\n  █ THRESHOLDS\n");
        for group in results.chunk_by(|one, next| one.name == next.name) {
            let Some(first) = group.first() else { continue };
            text += &format!("\n    {}\n", first.name);
            for ConditionResult { holds, condition, actual, .. } in group {
                text += &format!("    {} '{condition}' {actual}\n", marks.select(*holds));
            }
        }
        text
    }

    fn format_checks(&self, marks: Marks) -> String {
        let mut text = String::new();
        let checks = self.totals.total(Metric::Checks);
        if checks.count > 0 {
            let all = checks.count as f64;
            let passed = checks.sum;
            text += &format!("\n    checks_total.......: {all}\n");
            text += &format!(
                "    checks_succeeded...: {:<7} {passed} out of {all}\n",
                format_percent(passed / all)
            );
            text += &format!(
                "    checks_failed......: {:<7} {} out of {all}\n\n",
                format_percent(1.0 - passed / all),
                all - passed
            );
        }

        for (check, passed, failed) in self.checks() {
            text += &format!("    {} {}\n", marks.select(failed == 0), check.name());
            if failed > 0 {
                let percent = passed * 100 / (passed + failed);
                text += &format!("      ↳  {percent}% — ✓ {passed} / ✗ {failed}\n");
            }
            for example in self.examples.get(&check).into_iter().flatten() {
                text += &format!("         {example}\n");
            }
        }
        text
    }

    fn format_metrics(&self) -> String {
        let mut rows = Vec::new();
        for row in self.rows().iter().filter(|row| row.metric != Metric::Checks) {
            let label = match row.name.split_once('{') {
                Some((_, tags)) => format!("  {{ {} }}", tags.trim_end_matches('}')),
                None => row.name.clone(),
            };
            rows.push(TextRow { metric: row.metric, label, cells: self.format_cells(&row.values) });
        }
        let label_width =
            rows.iter().map(|row| row.label.chars().count() + 3).max().unwrap_or_default();

        let mut text = String::new();
        let mut section = "";
        for row in &rows {
            if row.section() != section {
                section = row.section();
                text += &format!("\n    {section}\n");
            }
            text += &format!(
                "    {:.<label_width$}:{}\n",
                row.label,
                row.align_cells(&rows).trim_end()
            );
        }
        text
    }

    /// Formats the summary like k6's `--summary-export`. As in k6, a threshold is `true` if it failed.
    pub fn json(&self) -> Value {
        let thresholds = self.threshold_results();
        let metric = |row: Row| {
            let fields = self.metric_json(&row, &thresholds);
            (row.name, fields)
        };

        let check = |(check, passes, fails): (Check, u64, u64)| {
            let name = check.name();
            let examples = self.examples.get(&check).cloned().unwrap_or_default();
            (
                name,
                json!({"name": name, "path": format!("::{name}"), "passes": passes, "fails": fails, "examples": examples}),
            )
        };

        let scenario = |progress: &Progress| {
            let counts = [("scheduled", progress.scheduled)].into_iter().chain(progress.outcomes());
            (progress.name.clone(), counts.collect::<Value>())
        };

        json!({
            "root_group": {"name": "", "path": "", "groups": {}, "checks": self.checks().map(check).collect::<Value>()},
            "metrics": self.rows().into_iter().map(metric).collect::<Value>(),
            "state": {"testRunDurationMs": self.totals.seconds() * 1e3},
            "scenarios": self.scenarios.iter().map(scenario).collect::<Value>(),
            "failures": self.failure_reasons,
            "warnings": self.warnings,
        })
    }

    fn metric_json(&self, row: &Row, thresholds: &[ConditionResult<'_>]) -> Value {
        let values = &row.values;
        let trend_stats: &[Stat] =
            if values.kind == MetricKind::Trend { &self.plan.trend_stats } else { &[] };

        let mut fields = Map::new();
        for stat in Stat::for_kind(values.kind).iter().chain(trend_stats) {
            let value = values.stat(*stat, self.totals.seconds()).unwrap_or_default();
            fields.insert(stat.to_string(), json_number(value));
        }

        if values.kind == MetricKind::Rate
            && let Some(rate) = fields.remove("rate")
        {
            fields.insert("passes".to_owned(), json_number(values.sum));
            fields.insert("fails".to_owned(), json_number(values.count as f64 - values.sum));
            fields.insert("value".to_owned(), rate);
        }

        let mut conditions = Map::new();
        for result in thresholds.iter().filter(|result| result.name == row.name) {
            conditions.insert(result.condition.to_owned(), json!(!result.holds));
        }
        if !conditions.is_empty() {
            fields.insert("thresholds".to_owned(), conditions.into());
        }

        fields.into()
    }
}

/// The symbols in front of a threshold or a check.
#[derive(Clone, Copy)]
struct Marks {
    passed: &'static str,
    failed: &'static str,
}

const PLAIN_MARKS: Marks = Marks { passed: "✓", failed: "✗" };
const COLORED_MARKS: Marks = Marks { passed: "\x1b[32m✓\x1b[0m", failed: "\x1b[31m✗\x1b[0m" };

impl Marks {
    fn select(self, has_passed: bool) -> &'static str {
        if has_passed { self.passed } else { self.failed }
    }
}

/// A metric's line in the text summary.
struct TextRow {
    metric: Metric,
    label: String,
    cells: Vec<String>,
}

impl TextRow {
    fn section(&self) -> &'static str {
        match self.metric.kind() {
            MetricKind::Data => "NETWORK",
            _ if self.metric.name().starts_with("kafka") => "KAFKA",
            _ => "EXECUTION",
        }
    }

    /// Trends are aligned with each other, and so are all other metrics.
    fn align_cells(&self, rows: &[Self]) -> String {
        let is_trend = |row: &Self| row.metric.kind() == MetricKind::Trend;

        let mut text = String::new();
        for (column, cell) in self.cells.iter().enumerate() {
            let width = rows
                .iter()
                .filter(|row| is_trend(row) == is_trend(self))
                .filter_map(|row| row.cells.get(column))
                .map(|cell| cell.chars().count())
                .max()
                .unwrap_or_default();
            text += &format!(" {cell:<width$}");
        }
        text
    }
}

/// Converts a number to JSON. As in JavaScript, integers have no decimal point.
fn json_number(value: f64) -> Value {
    if value.fract() == 0.0 { json!(value as u64) } else { json!(value) }
}

fn format_stat(kind: MetricKind, stat: Stat, value: f64) -> String {
    let per_second = if stat == Stat::Rate { "/s" } else { "" };
    match kind {
        MetricKind::Trend => format_duration(value),
        MetricKind::Rate => format_percent(value),
        MetricKind::Data => format_size(value) + per_second,
        MetricKind::Counter | MetricKind::Gauge => format_number(value, 2) + per_second,
    }
}
