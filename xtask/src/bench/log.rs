//! `cargo xtask bench log`: compares the log crate with raw file I/O and Kafka's log cleaner.
//!
//! The benchmarks are in `benches/benches/log_alone`. This module runs them, has Kafka compact the same records (see
//! [`cleaner`]), prints the results, and writes the raw data and plots to benches/runs.

mod cleaner;
mod plot;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::raw_data;
use super::results::SampleSummary;
use crate::process;
use crate::workspace::Workspace;

/// Options of `cargo xtask bench log`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of rounds; the table shows the median and the range.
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
        process::capture_stdout(&mut command)
    };
    let mut runs = Vec::new();
    // Measure Kafka's cleaner first, so that the run fails early if Java or Kafka is missing.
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
    let rows = summarize_runs(&runs);
    println!("{}", format_table(&rows));
    if arguments.short {
        return Ok(());
    }
    let stem = raw_data::save(workspace, "log", runs.into())?;
    plot::draw(&stem.with_extension("svg"), &rows)?;
    println!("plots: {}", stem.with_extension("svg").display());
    Ok(())
}

/// The results of one contestant on one workload.
struct Row {
    workload: String,
    contestant: String,
    spread: SampleSummary,
    unit: String,
}

fn summarize_runs(runs: &[Value]) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for run in runs {
        let text = |key: &str| run[key].as_str().unwrap_or_default().to_string();
        let (workload, contestant) = (text("workload"), text("contestant"));
        if rows.iter().any(|r| r.workload == workload && r.contestant == contestant) {
            continue;
        }
        let rounds =
            runs.iter().filter(|it| it["workload"] == workload && it["contestant"] == contestant);
        let spread = SampleSummary::of(rounds.filter_map(|it| it["value"].as_f64()));
        let spread =
            spread.unwrap_or(SampleSummary { min: f64::NAN, median: f64::NAN, max: f64::NAN });
        rows.push(Row { workload, contestant, spread, unit: text("unit") });
    }
    // Sorts by workload, in the order in which the workloads ran.
    let order: Vec<String> = rows.iter().map(|r| r.workload.clone()).collect();
    rows.sort_by_key(|row| order.iter().position(|workload| *workload == row.workload));
    rows
}

fn format_table(rows: &[Row]) -> String {
    let mut text = String::new();
    for Row { workload, contestant, spread: SampleSummary { min, median, max }, unit } in rows {
        text +=
            &format!("{workload:<30}{contestant:<22}{median:>12.0} {unit} ({min:.0}–{max:.0})\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_groups_by_workload_and_shows_medians_and_ranges() {
        let run = |workload: &str, contestant: &str, value: f64| json!({"workload": workload, "contestant": contestant, "value": value, "unit": "MB/s"});
        let rows = summarize_runs(&[
            run("recovery", "pread, CRC-32C", 1000.0),
            run("compaction", "ottla", 900.0),
            run("recovery", "ottla", 100.0),
            run("recovery", "ottla", 800.0),
            run("recovery", "ottla", 9000.0),
            run("compaction", cleaner::NAME, 360.0),
        ]);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<String> = format_table(&rows).lines().map(words).collect();
        assert_eq!(lines.len(), 4);
        assert_eq!(lines[1], "recovery ottla 800 MB/s (100–9000)");
        assert_eq!(lines[2], "compaction ottla 900 MB/s (900–900)");
    }
}
