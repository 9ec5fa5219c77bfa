//! `cargo xtask bench queues`: what a share group costs, and how soon a released record comes again.
//!
//! The client is `benches/src/bin/load/queues.rs`. The broker's processor time includes the members' joining and leaving.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::compare::{self, create};
use super::load::Load;
use super::report::median;
use crate::workspace::Workspace;

/// How much to measure.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Rounds, in an order of the contestants that is reversed each time; the table shows medians.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Records of 100 bytes that each group accepts.
    #[arg(long, default_value_t = 1_000_000)]
    records: u32,
    /// Only contestants with this in their name.
    #[arg(long)]
    only: Option<String>,
}

const SETTINGS: [(&str, &str); 5] = [
    ("group.share.assignment.interval.ms", "0"),
    ("group.share.min.heartbeat.interval.ms", "1000"),
    ("group.share.heartbeat.interval.ms", "1000"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("offsets.topic.num.partitions", "1"),
];
const MEMBERS: [&str; 3] = ["1", "8", "64"];

/// Measures, writes the raw data and prints the table.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    compare::use_release_binary(workspace)?;
    let (client, records) = (Load::build(workspace, "queues")?, arguments.records.to_string());
    let (mut contestants, mut runs) = (compare::chosen(arguments.only.as_deref())?, Vec::new());
    for round in 1..=arguments.rounds {
        for contestant in &contestants {
            let mut node = compare::start_with(contestant, &SETTINGS)?;
            let bootstrap = node.bootstrap();
            ["work", "release"].into_iter().try_for_each(|topic| create(bootstrap, topic, "1"))?;
            client.ask(&["fill", bootstrap, &records])?;
            // A virtual machine compiles its hot paths first; both get the same warm-up.
            client.ask(&["work", bootstrap, &records, "8"])?;
            let mut note = |workload: &str, figures: Value| {
                eprintln!("round {round}, {}, {workload}: {figures}", contestant.name);
                runs.push(json!({"round": round, "contestant": contestant.name, "workload": workload, "figures": figures}));
            };
            for members in MEMBERS {
                let before = node.usage()?.cpu;
                let seconds = client.ask(&["work", bootstrap, &records, members])?["seconds"]
                    .as_f64()
                    .context("no time")?;
                let (cpu, records) =
                    ((node.usage()?.cpu - before).as_secs_f64(), f64::from(arguments.records));
                note(
                    members,
                    json!({"per_second": records / seconds, "cpu_per_million": cpu * 1e6 / records}),
                );
            }
            note("release", client.ask(&["release", bootstrap, "100"])?);
            node.stop()?;
        }
        contestants.reverse();
    }
    let table = table(&runs);
    println!("{table}");
    compare::save(workspace, "queues", runs, &table).map(|_| ())
}

fn table(runs: &[Value]) -> String {
    let mut rows = Vec::new();
    for members in MEMBERS {
        rows.push((
            format!("a group of {members}: thousands of records a second"),
            members,
            "per_second",
            1e-3,
        ));
        rows.push((
            format!("a group of {members}: CPU ms a million"),
            members,
            "cpu_per_million",
            1e3,
        ));
    }
    rows.extend(
        ["p50", "p99"].map(|key| (format!("release to delivery, {key}: ms"), "release", key, 1e-3)),
    );
    let line = |first: &str, cell: &dyn Fn(&str) -> String| {
        let cells = compare::CONTESTANTS.iter().map(|it| format!("{:>18}", cell(it.name)));
        format!("{first:<44}{}\n", cells.collect::<String>())
    };
    let mut text = line("", &str::to_owned);
    for (name, workload, key, scale) in rows {
        let figure = |contestant: &str| median(runs, workload, contestant, &["figures", key]);
        text += &line(&name, &|contestant| {
            figure(contestant).map_or_else(|| "-".to_owned(), |it| format!("{:.2}", it * scale))
        });
    }
    text
}
