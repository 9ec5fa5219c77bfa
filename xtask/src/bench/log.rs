//! `cargo xtask bench log`: compares the log crate with raw file I/O, two embedded stores and Kafka's log cleaner.
//!
//! The benchmarks are in `benches/benches/log_alone`. This module runs them, has Kafka compact the same records (see
//! [`cleaner`]), checks the medians against the goals, and writes the raw data and plots to benches/runs.

mod cleaner;
mod plot;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::raw;
use super::results::Spread;
use crate::process;
use crate::workspace::Workspace;

/// Options of `cargo xtask bench log`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of rounds; the table shows the medians.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// A directory on the disk to benchmark; defaults to a subdirectory of the target directory.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Run only benchmarks whose name contains this: append, commit, sharing, read, recovery, compaction, opening.
    #[arg(long, default_value = "")]
    only: String,
    /// Run a smoke test: 1/32 of the data, without Kafka and without a report.
    #[arg(long)]
    short: bool,
}

/// The performance goal for one result.
struct Goal {
    workload: &'static str,
    contestant: &'static str,
    /// The contestant whose result the bound is relative to.
    baseline: Option<&'static str>,
    bound: Bound,
}

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    Below(f64),
}

const GOALS: [Goal; 11] = [
    Goal::relative("append 16 KiB", "ottla, checked", "pwrite", 0.7),
    Goal::relative("append 64 KiB", "ottla, checked", "pwrite", 0.7),
    Goal::relative("append 1 MiB", "ottla, checked", "pwrite", 0.85),
    Goal::relative("commit, 16 threads", "ottla", "pwrite, fdatasync", 0.6),
    Goal::relative("commit, 200 partitions", "ottla", "one file, fdatasync", 0.5),
    Goal::absolute("index lookup", Bound::Below(100.0)),
    Goal::absolute("read plan, reading on", Bound::Below(300.0)),
    Goal::relative("recovery", "ottla", "pread, CRC-32C", 0.7),
    Goal::absolute("compaction", Bound::AtLeast(800.0)),
    Goal::relative("compaction", "ottla", cleaner::NAME, 3.0),
    Goal::absolute("opening 10,000 partitions", Bound::Below(200.0)),
];

impl Goal {
    const fn relative(
        workload: &'static str,
        contestant: &'static str,
        other: &'static str,
        ratio: f64,
    ) -> Self {
        Self { workload, contestant, baseline: Some(other), bound: Bound::AtLeast(ratio) }
    }

    const fn absolute(workload: &'static str, bound: Bound) -> Self {
        Self { workload, contestant: "ottla", baseline: None, bound }
    }
}

/// Runs the benchmarks, prints the table and writes the report.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let dir = arguments.folder.clone().unwrap_or_else(|| workspace.target.join("bench-log"));
    std::fs::create_dir_all(&dir)?;
    let measure = |extra_arguments: &[&str]| {
        let bench = ["bench", "--quiet", "--workspace", "--bench", "log_alone"];
        let mut command = process::cargo(&workspace.root, &bench);
        command.args(["--", "--folder"]).arg(&dir).args(extra_arguments);
        if arguments.short {
            command.arg("--short");
        }
        process::output(&mut command)
    };
    let mut runs = Vec::new();
    // This part runs first because it needs Java and Kafka, which may be missing.
    if !arguments.short && "compaction".contains(&arguments.only) {
        let keyed_dir = dir.join("keyed");
        measure(&["--keyed", keyed_dir.to_str().context("path")?])?;
        let cleaned = cleaner::run(workspace, &keyed_dir.join("bench-0"));
        std::fs::remove_dir_all(&keyed_dir)?;
        runs.push(cleaned?);
    }
    let rounds = if arguments.short { 1 } else { arguments.rounds };
    let stdout = measure(&["--rounds", &rounds.to_string(), "--only", &arguments.only])?;
    for line in stdout.lines() {
        runs.push(serde_json::from_str(line).with_context(|| line.to_string())?);
    }
    ensure!(!runs.is_empty(), "no benchmark name contains `{}`", arguments.only);
    let rows = rows(&runs);
    let table = format!("{}\n{}", table(&rows), goals(&rows));
    println!("{table}");
    if arguments.short {
        return Ok(());
    }
    let stem = raw::save(workspace, "log", runs.into())?;
    plot::draw(&stem.with_extension("svg"), &rows)?;
    println!("plots: {}", stem.with_extension("svg").display());
    Ok(())
}

/// The median result of one contestant on one workload.
struct Row {
    workload: String,
    contestant: String,
    value: f64,
    unit: String,
}

fn rows(runs: &[Value]) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for run in runs {
        let text = |key: &str| run[key].as_str().unwrap_or_default().to_string();
        let (workload, contestant) = (text("workload"), text("contestant"));
        if rows.iter().any(|r| r.workload == workload && r.contestant == contestant) {
            continue;
        }
        let rounds =
            runs.iter().filter(|it| it["workload"] == workload && it["contestant"] == contestant);
        let spread = Spread::of(rounds.filter_map(|it| it["value"].as_f64()));
        let value = spread.map_or(f64::NAN, |it| it.median);
        rows.push(Row { workload, contestant, value, unit: text("unit") });
    }
    // Sorts by workload, in the order in which the workloads ran.
    let order: Vec<String> = rows.iter().map(|r| r.workload.clone()).collect();
    rows.sort_by_key(|row| order.iter().position(|workload| *workload == row.workload));
    rows
}

fn table(rows: &[Row]) -> String {
    let mut text = String::new();
    for Row { workload, contestant, value, unit } in rows {
        text.push_str(&format!("{workload:<30}{contestant:<22}{value:>12.0} {unit}\n"));
    }
    text
}

fn goals(rows: &[Row]) -> String {
    let find_row = |workload: &str, contestant: &str| {
        rows.iter().find(|r| r.workload == workload && r.contestant == contestant)
    };
    let mut text = String::new();
    for Goal { workload, contestant, baseline, bound } in &GOALS {
        let Some(row) = find_row(workload, contestant) else { continue };
        let (value, unit) = match baseline {
            None => (row.value, row.unit.clone()),
            Some(other) => match find_row(workload, other) {
                Some(other) => (row.value / other.value, format!("of {}", other.contestant)),
                None => continue,
            },
        };
        let (comparison, bound, is_met) = match *bound {
            Bound::AtLeast(bound) => ("at least", bound, value >= bound),
            Bound::Below(bound) => ("below", bound, value < bound),
        };
        let verdict = if is_met { "held" } else { "MISSED" };
        text.push_str(&format!(
            "{workload:<30}{value:>8.2} {unit:<22} goal {comparison} {bound:<6} {verdict}\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn goals_are_compared_with_medians() {
        let run = |workload: &str, contestant: &str, value: f64| json!({"workload": workload, "contestant": contestant, "value": value, "unit": "MB/s"});
        let rows = rows(&[
            run("recovery", "pread, CRC-32C", 1000.0),
            run("compaction", "ottla", 900.0),
            run("recovery", "ottla", 100.0),
            run("recovery", "ottla", 800.0),
            run("recovery", "ottla", 9000.0),
            run("compaction", cleaner::NAME, 360.0),
        ]);
        assert_eq!(table(&rows).lines().count(), 4);
        let text = goals(&rows);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].contains("0.80 of pread") && lines[0].ends_with("held"), "{text}");
        assert!(lines[1].contains("900.00 MB/s") && lines[1].ends_with("held"), "{text}");
        assert!(lines[2].contains("2.50 of Kafka") && lines[2].ends_with("MISSED"), "{text}");
        assert_eq!(lines.len(), 3);
    }
}
