//! `cargo xtask bench scale`: finds costs that grow faster than the size of a cluster.
//!
//! It runs the operations of each dimension on new nodes at N and at 10 N, and compares the nodes' CPU time. Every
//! operation checks its own effect. `--partitions` and `--failover` measure one large broker instead.

mod coordinators;
mod failover;
mod harness;
mod instructions;
mod large_broker;
mod logs;
mod network;
mod requests;
mod topics;

use anyhow::{Context as _, Result, ensure};
use clap::builder::PossibleValuesParser;
use serde::Serialize;
use serde_json::json;

use super::doc_pages::{self, format_number};
use super::raw_data;
use crate::workspace::Workspace;
use harness::Costs;

/// Options of `cargo xtask bench scale`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Measure only this dimension, and leave docs/internals/benchmarks.md unchanged. May be repeated.
    #[arg(long, value_name = "NAME", group = "mode", value_parser = PossibleValuesParser::new(DIMENSIONS.map(|it| it.0)))]
    only: Vec<String>,
    /// With --only, the smaller of the two sizes.
    #[arg(long, value_name = "N", requires = "only", conflicts_with_all = ["partitions", "failover"], value_parser = clap::value_parser!(u32).range(1..=100_000))]
    size: Option<u32>,
    /// Instead, measure memory, restart, shutdown, /metrics and deletion on one node with this many partitions.
    #[arg(long, value_name = "COUNT", group = "mode", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Instead, kill one of three nodes while it leads this many partitions, and time the failover.
    #[arg(long, value_name = "COUNT", group = "mode", value_parser = clap::value_parser!(u32).range(1..))]
    failover: Option<u32>,
    /// Count instructions for every dimension, not only where the CPU time leaves a doubt; needs valgrind.
    #[arg(long, conflicts_with_all = ["partitions", "failover"])]
    instructions: bool,
    /// Only print the results: write no raw data, and leave docs/internals/benchmarks.md unchanged.
    #[arg(long)]
    no_save: bool,
}

/// A dimension's name, its N, and the function that measures it at one size.
type Dimension = (&'static str, u32, fn(u32) -> Result<Costs>);

const DIMENSIONS: [Dimension; 10] = [
    ("topics", 400, topics::many_topics),
    ("partitions", 1_000, topics::many_partitions),
    ("replicated-topics", 100, topics::replicated_topics),
    ("replicated-partitions", 300, topics::replicated_partitions),
    ("segments", 200, logs::segments),
    ("producer-ids", 1_000, logs::producer_ids),
    ("groups", 1_000, coordinators::groups),
    ("members", 200, coordinators::members),
    ("connections", 500, network::connections),
    ("acls", 500, network::acls),
];

/// The highest ratio that counts as linear.
const RATIO_MAX: f64 = 12.0;

/// Up to this ratio of CPU times, the instructions decide. Linear code reaches it on a shared machine. A higher one may
/// come from the kernel, whose instructions are not counted.
const NOISY_RATIO_MAX: f64 = 30.0;

/// How often a dimension with a higher ratio is measured at most.
const ATTEMPTS_MAX: u32 = 4;

#[derive(Debug, Serialize)]
struct Row {
    dimension: &'static str,
    size: u32,
    operation: &'static str,
    /// At `size` and at ten times `size`.
    cpu_seconds: [f64; 2],
    instruction_ratio: Option<f64>,
}

impl Row {
    fn ratio(&self) -> f64 {
        self.cpu_seconds[1] / self.cpu_seconds[0]
    }

    fn is_superlinear(&self) -> bool {
        match self.instruction_ratio {
            Some(ratio) => ratio > RATIO_MAX || self.ratio() > NOISY_RATIO_MAX,
            None => self.ratio() > RATIO_MAX,
        }
    }
}

/// What `--partitions` and `--failover` measure: each value with a description that ends in its unit.
type Measurements = Vec<(String, f64)>;

pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    super::build_release_binary(workspace)?;
    ottla_testkit::raise_own_descriptor_limit()?;
    let publish = |name: &str, table: String, runs| {
        println!("{table}");
        if arguments.no_save {
            return Ok(());
        }
        let raw = raw_data::save(workspace, name, runs)?;
        match arguments.only.is_empty() {
            true => doc_pages::update_section(&workspace.root, name, &table, &raw),
            false => Ok(()),
        }
    };
    let publish_values = |name, title: &str, count: u32, values: Measurements| {
        let title = format!("{title} {} partitions", format_number(count.into()));
        let runs = values
            .iter()
            .map(|(metric, value)| json!({"partitions": count, "metric": metric, "value": value}));
        publish(name, format_values(&title, &values), runs.collect())
    };
    if let Some(count) = arguments.partitions {
        return publish_values(
            "scale-partitions",
            "one node with",
            count,
            large_broker::measure(count)?,
        );
    }
    if let Some(count) = arguments.failover {
        return publish_values(
            "scale-failover",
            "`kill -9` of the leader of",
            count,
            failover::measure(count)?,
        );
    }
    let mut rows = Vec::new();
    for (name, size, measure) in DIMENSIONS {
        if arguments.only.is_empty() || arguments.only.iter().any(|only| only == name) {
            let dimension = (name, arguments.size.unwrap_or(size), measure);
            let mut measured = measure_dimension(dimension)?;

            if arguments.instructions {
                add_instruction_ratios(dimension, &mut measured)?;
            } else if measured.iter().any(Row::is_superlinear)
                && let Err(error) = add_instruction_ratios(dimension, &mut measured)
            {
                eprintln!("{name} is judged by CPU time alone: {error:#}");
            }
            rows.extend(measured);
        }
    }
    publish("scale", format_ratios(&rows), serde_json::to_value(&rows)?)?;
    let superlinear = rows.iter().filter(|row| row.is_superlinear());
    let superlinear: Vec<_> =
        superlinear.map(|row| format!("{}: {}", row.dimension, row.operation)).collect();
    ensure!(superlinear.is_empty(), "ratios above {RATIO_MAX}:\n{}", superlinear.join("\n"));
    Ok(())
}

/// Measures both sizes. While a ratio is too high, measures them again and takes the mean. A minimum would favour
/// the smaller size, whose runs are short enough to fall into a phase in which a shared machine is fast.
fn measure_dimension((dimension, size, measure): Dimension) -> Result<Vec<Row>> {
    let measure_both = || -> Result<Vec<Row>> {
        let measure = |size| {
            eprintln!("{dimension}: {size}");
            measure(size).with_context(|| format!("{size} {dimension}"))
        };
        let pairs = measure(size)?.into_iter().zip(measure(10 * size)?);
        let to_row = |((operation, small), (_, large))| Row {
            dimension,
            size,
            operation,
            cpu_seconds: [small, large],
            instruction_ratio: None,
        };
        Ok(pairs.map(to_row).collect())
    };
    let mut rows = measure_both()?;
    for done in (1..ATTEMPTS_MAX).map(f64::from) {
        if !rows.iter().any(Row::is_superlinear) {
            break;
        }
        for (row, again) in rows.iter_mut().zip(measure_both()?) {
            row.cpu_seconds = [0, 1]
                .map(|at| (done * row.cpu_seconds[at] + again.cpu_seconds[at]) / (done + 1.0));
        }
    }
    Ok(rows)
}

fn add_instruction_ratios((dimension, size, measure): Dimension, rows: &mut [Row]) -> Result<()> {
    let count = |size| {
        eprintln!("{dimension}: {size}, under valgrind");
        instructions::count_in(|| measure(size)).with_context(|| format!("{size} {dimension}"))
    };

    let pairs = count(size)?.into_iter().zip(count(10 * size)?);
    for (row, ((_, small), (_, large))) in rows.iter_mut().zip(pairs) {
        ensure!(small > 0.0, "no instructions were counted for {}", row.operation);
        row.instruction_ratio = Some(large / small);
    }
    Ok(())
}

fn format_ratios(rows: &[Row]) -> String {
    let mut table =
        "| N | operation | CPU at N, ms | CPU at 10 N, ms | ratio |\n|---|---|---|---|---|\n"
            .to_owned();
    for rows in rows.chunk_by(|row, next| row.dimension == next.dimension) {
        let mut size = format!("{} {}", format_number(rows[0].size.into()), rows[0].dimension);
        for row in rows {
            let [small, large] = row.cpu_seconds.map(|seconds| format_rounded(seconds * 1e3));
            let (size, mark) =
                (std::mem::take(&mut size), if row.is_superlinear() { "**" } else { "" });
            let counted = row.instruction_ratio.map(|ratio| format!("; instructions: {ratio:.1}"));
            let counted = counted.unwrap_or_default();

            table += &format!(
                "| {size} | {} | {small} | {large} | {mark}{:.1}{counted}{mark} |\n",
                row.operation,
                row.ratio()
            );
        }
    }
    table
}

fn format_values(title: &str, values: &Measurements) -> String {
    let lines =
        values.iter().map(|(metric, value)| format!("| {metric} | {} |\n", format_rounded(*value)));
    format!("| {title} | result |\n|---|---|\n{}", lines.collect::<String>())
}

/// Rounds to three digits, but keeps all digits before the decimal point.
fn format_rounded(value: f64) -> String {
    let scale = if value < 10.0 {
        100.0
    } else if value < 100.0 {
        10.0
    } else {
        1.0
    };
    format_number((value * scale).round() / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_decide_unless_the_cpu_time_is_far_too_high() {
        for (cpu, instruction_ratio, is_superlinear) in [
            (16.0, None, true),
            (16.0, Some(10.0), false),
            (11.0, Some(13.0), true),
            (80.0, Some(10.0), true),
        ] {
            let row = Row {
                dimension: "",
                size: 1,
                operation: "",
                cpu_seconds: [1.0, cpu],
                instruction_ratio,
            };
            assert_eq!(row.is_superlinear(), is_superlinear, "{row:?}");
        }
    }

    #[test]
    fn only_a_superlinear_operation_is_flagged() {
        let measure = |size| {
            Ok(vec![("linear", f64::from(size) / 1e3), ("quadratic", f64::from(size * size) / 1e6)])
        };
        let rows = measure_dimension(("topics", 1_000, measure)).unwrap();
        assert_eq!(
            Vec::from_iter(format_ratios(&rows).lines().skip(2)),
            [
                "| 1,000 topics | linear | 1,000 | 10,000 | 10.0 |",
                "|  | quadratic | 1,000 | 100,000 | **100.0** |"
            ]
        );
    }
}
