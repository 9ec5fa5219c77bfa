//! What is measured in which setting, and the rows that the raw data make.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::Value;

pub(super) const OTTLA: &str = "Ottla";
pub(super) const KAFKA: &str = "Kafka";
pub(super) const FLOOR: &str = "floor";

pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) nodes: u32,
    pub(super) durability: &'static str,
    pub(super) scenarios: &'static [(&'static str, &'static [Figure])],
}

/// More is better if its name ends in "a second".
pub(super) struct Figure {
    pub(super) name: &'static str,
    /// From a summary of `ottla load`.
    pub(super) of: fn(&Value) -> Option<f64>,
}

fn metric(summary: &Value, name: &str, stat: &str) -> Option<f64> {
    summary["metrics"][name][stat].as_f64()
}

fn cpu_for(summary: &Value, name: &str) -> Option<f64> {
    Some(summary["cpu"].as_f64()? / metric(summary, name, "count")?)
}

const WRITING: Figure =
    Figure { name: "broker CPU, s a GB", of: |it| Some(cpu_for(it, "data_sent")? * 1e9) };
const READING: Figure =
    Figure { name: "broker CPU, s a GB read", of: |it| Some(cpu_for(it, "data_received")? * 1e9) };
const EACH: Figure = Figure {
    name: "broker CPU, µs a record",
    of: |it| Some(cpu_for(it, "kafka_records_sent")? * 1e6),
};
const BYTES: Figure =
    Figure { name: "MB a second", of: |it| Some(metric(it, "data_sent", "rate")? / 1e6) };
pub(super) const RECORDS: Figure =
    Figure { name: "records a second", of: |it| metric(it, "kafka_records_sent", "rate") };
const MEDIAN: Figure =
    Figure { name: "end to end, median, ms", of: |it| metric(it, "kafka_e2e_latency", "med") };
const TAIL: Figure =
    Figure { name: "end to end, p99, ms", of: |it| metric(it, "kafka_e2e_latency", "p(99)") };
const ACKED: Figure =
    Figure { name: "produce, median, ms", of: |it| metric(it, "kafka_produce_duration", "med") };
const CALM: Figure = Figure {
    name: "produce before, p99, ms",
    of: |it| metric(it, "kafka_produce_duration{scenario:calm}", "p(99)"),
};
const BESIDE: Figure = Figure {
    name: "produce meanwhile, p99, ms",
    of: |it| metric(it, "kafka_produce_duration{scenario:load}", "p(99)"),
};

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "os",
        title: "One node, page cache",
        nodes: 1,
        durability: "os",
        scenarios: &[
            ("batches-16k", &[WRITING, BYTES]),
            ("small-records", &[WRITING, RECORDS]),
            ("batches-64k", &[WRITING, BYTES]),
            ("batches-1m", &[WRITING, BYTES]),
            ("lz4", &[WRITING, BYTES]),
            ("small-requests", &[EACH, RECORDS]),
            ("fan-out", &[READING, MEDIAN]),
            ("transactions", &[EACH, RECORDS]),
            ("latency", &[MEDIAN, TAIL]),
            ("catch-up", &[READING, CALM, BESIDE]),
        ],
    },
    Setting {
        name: "fsync",
        title: "One node, synced before each answer",
        nodes: 1,
        durability: "fsync",
        scenarios: &[
            ("batches-16k", &[WRITING, BYTES]),
            ("small-requests", &[EACH, RECORDS]),
            ("transactions", &[EACH, RECORDS]),
            ("latency", &[MEDIAN, TAIL]),
        ],
    },
    Setting {
        name: "three",
        title: "Three nodes, three replicas, page cache",
        nodes: 3,
        durability: "os",
        scenarios: &[("steady", &[WRITING, ACKED]), ("batches-1m", &[WRITING, BYTES])],
    },
];

pub(super) fn path_of(scenario: &str) -> PathBuf {
    crate::workspace::root().join(format!("benches/scenarios/{scenario}.yaml"))
}

pub(super) fn title(scenario: &str) -> Result<String> {
    let text = std::fs::read_to_string(path_of(scenario))?;
    text.lines()
        .find_map(|line| line.strip_prefix("name: "))
        .map(str::to_owned)
        .context("a scenario without a name")
}

/// To three significant digits.
pub(super) fn rounded(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

/// One figure of one scenario.
pub(super) struct Row<'a> {
    pub(super) setting: &'a str,
    pub(super) scenario: &'a str,
    pub(super) figure: &'a str,
    /// Each contestant's values, rising, and its number of runs without one.
    pub(super) values: Vec<(&'a str, Vec<f64>, usize)>,
}

pub(super) fn rows(runs: &[Value]) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    for run in runs {
        let [setting, scenario] =
            ["setting", "scenario"].map(|key| run[key].as_str().unwrap_or_default());
        let alike =
            || runs.iter().filter(|it| it["setting"] == setting && it["scenario"] == scenario);
        for figure in run["figures"].as_object().into_iter().flat_map(|all| all.keys()) {
            if rows
                .iter()
                .any(|row| (row.setting, row.scenario, row.figure) == (setting, scenario, figure))
            {
                continue;
            }
            let mut names: Vec<&str> = alike().filter_map(|it| it["contestant"].as_str()).collect();
            names.sort_by_key(|name| (*name != FLOOR, *name != OTTLA, *name != KAFKA, *name));
            names.dedup();
            let values = names.into_iter().map(|name| {
                let own = alike().filter(|it| it["contestant"] == name);
                let mut values: Vec<f64> =
                    own.clone().filter_map(|it| it["figures"][figure].as_f64()).collect();
                values.sort_by(f64::total_cmp);
                let failed = own.count() - values.len();
                (name, values, failed)
            });
            rows.push(Row { setting, scenario, figure, values: values.collect() });
        }
    }
    rows
}

impl Row<'_> {
    pub(super) fn is_rate(&self) -> bool {
        self.figure.ends_with("a second")
    }

    pub(super) fn median(&self, name: &str) -> Option<f64> {
        let (_, values, _) = self.values.iter().find(|it| it.0 == name)?;
        Some(values.get(values.len() / 2)?.midpoint(values[(values.len() - 1) / 2]))
    }

    /// How many times the time of another contestant Ottla takes.
    pub(super) fn cost_beside(&self, name: &str) -> Option<f64> {
        let ratio = self.median(OTTLA)? / self.median(name)?;
        Some(if self.is_rate() { ratio.recip() } else { ratio })
    }
}

pub(super) fn text(rows: &[Row<'_>]) -> String {
    let mut text = String::from("Medians; in brackets how many times that time Ottla takes.\n");
    for same in rows.chunk_by(|one, next| one.scenario == next.scenario) {
        text += &format!("{}: {}\n", same[0].setting, same[0].scenario);
        for row in same {
            let cell = |name: &str| match (
                row.median(name).map(rounded),
                row.cost_beside(name).filter(|_| name != OTTLA),
            ) {
                (Some(median), Some(cost)) => format!("{name} {median} ({cost:.2})"),
                (Some(median), None) => format!("{name} {median}"),
                (None, _) => format!("{name} failed"),
            };
            let cells: String = row.values.iter().map(|it| format!("{:<24}", cell(it.0))).collect();
            text += &format!("  {:<28}{}\n", row.figure, cells.trim_end());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lower_rate_is_a_higher_cost_and_failed_runs_are_counted() {
        let run = |name, rate: Option<f64>| json!({"setting": "s", "scenario": "a", "contestant": name, "figures": {"MB a second": rate}});
        let runs = [
            run(KAFKA, Some(8.0)),
            run(KAFKA, None),
            run(OTTLA, Some(9.0)),
            run(OTTLA, Some(1.0)),
            run(OTTLA, Some(4.0)),
        ];
        let rows = rows(&runs);
        assert_eq!(
            (rows.len(), rows[0].cost_beside(KAFKA), rows[0].values[1].2),
            (1, Some(2.0), 1)
        );
        assert!(SETTINGS.iter().flat_map(|it| it.scenarios).all(|it| title(it.0).is_ok()));
    }
}
