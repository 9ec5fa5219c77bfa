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
                .filter(|(key, _)| metric == Metric::Errors && key.0 == metric)
                .filter_map(|(key, _)| key.1)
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
        let mark = |holds| match (holds, color) {
            (true, false) => "✓",
            (false, false) => "✗",
            (true, true) => "\x1b[32m✓\x1b[0m",
            (false, true) => "\x1b[31m✗\x1b[0m",
        };

        let thresholds = self.threshold_results();
        let mut text =
            String::from(if self.failures().is_empty() { "" } else { "\n  █ FAILURES\n\n" });
        text.extend(self.failures().iter().map(|it| format!("    {} {it}\n", mark(false))));

        text += if thresholds.is_empty() { "" } else { "\n  █ THRESHOLDS\n" };
        for group in thresholds.chunk_by(|one, next| one.name == next.name) {
            text.extend(group.first().map(|it| format!("\n    {}\n", it.name)));
            text.extend(
                group
                    .iter()
                    .map(|it| format!("    {} '{}' {}\n", mark(it.holds), it.condition, it.actual)),
            );
        }

        text += "\n  █ TOTAL RESULTS\n";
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
            text += &format!("    {} {}\n", mark(failed == 0), check.name());
            if failed > 0 {
                text += &format!(
                    "      ↳  {}% — ✓ {passed} / ✗ {failed}\n",
                    passed * 100 / (passed + failed)
                );
            }
            text.extend(
                self.examples
                    .get(&check)
                    .into_iter()
                    .flatten()
                    .map(|it| format!("         {it}\n")),
            );
        }

        text + &self.format_metrics()
    }

    fn format_metrics(&self) -> String {
        let label = |row: &Row| {
            row.name.split_once('{').map_or_else(
                || row.name.clone(),
                |(_, tags)| format!("  {{ {} }}", tags.trim_end_matches('}')),
            )
        };

        let rows = self.rows();
        let rows: Vec<_> = rows
            .iter()
            .filter(|row| row.metric != Metric::Checks)
            .map(|row| (row.metric, label(row), self.format_cells(&row.values)))
            .collect();
        let dots =
            rows.iter().map(|(_, label, _)| label.chars().count() + 3).max().unwrap_or_default();

        let mut text = String::new();
        let mut last = "";
        for (metric, label, cells) in &rows {
            let section = match metric.kind() {
                MetricKind::Data => "NETWORK",
                _ if metric.name().starts_with("kafka") => "KAFKA",
                _ => "EXECUTION",
            };
            if std::mem::replace(&mut last, section) != section {
                text += &format!("\n    {section}\n");
            }

            let aligned_rows = || {
                rows.iter().filter(|(other, ..)| {
                    (other.kind() == MetricKind::Trend) == (metric.kind() == MetricKind::Trend)
                })
            };
            let width = |at: usize| {
                aligned_rows()
                    .filter_map(|(.., cells)| Some(cells.get(at)?.chars().count()))
                    .max()
                    .unwrap_or_default()
            };
            let cells: String = cells
                .iter()
                .enumerate()
                .map(|(at, cell)| format!(" {cell:<0$}", width(at)))
                .collect();
            text += &format!("    {label:.<dots$}:{}\n", cells.trim_end());
        }

        text
    }

    /// Formats the summary like k6's `--summary-export`. As in k6, a threshold is `true` if it failed.
    pub fn json(&self) -> Value {
        let thresholds = self.threshold_results();

        let metric = |Row { name, values, .. }: Row| {
            let trend_stats: &[Stat] =
                if values.kind == MetricKind::Trend { &self.plan.trend_stats } else { &[] };
            let stats = Stat::for_kind(values.kind).iter().chain(trend_stats);
            let mut fields: Map<_, _> = stats
                .map(|it| {
                    (
                        it.to_string(),
                        json_number(values.stat(*it, self.totals.seconds()).unwrap_or_default()),
                    )
                })
                .collect();

            if values.kind == MetricKind::Rate
                && let Some(rate) = fields.remove("rate")
            {
                let all = [
                    ("passes", json_number(values.sum)),
                    ("fails", json_number(values.count as f64 - values.sum)),
                    ("value", rate),
                ];
                fields.extend(all.map(|(field, value)| (field.to_owned(), value)));
            }

            let threshold_results: Map<_, _> = thresholds
                .iter()
                .filter(|it| it.name == name)
                .map(|it| (it.condition.to_owned(), json!(!it.holds)))
                .collect();
            if !threshold_results.is_empty() {
                fields.insert("thresholds".to_owned(), threshold_results.into());
            }
            (name, Value::from(fields))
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
