//! `cargo xtask bench floor`: the scenarios of benches/scenarios on Ottla, on Apache Kafka and on the floor, a program that
//! only stores and answers.
//!
//! All contestants of a setting keep running, and get each scenario in turn, in an order that is reversed in every round. A
//! first round warms them up. `ottla load` reads every record back; the processor time of that is not counted.

mod clients;
mod contestant;
mod page;
mod table;

use std::path::PathBuf;

use anyhow::Result;
use serde_json::{Value, json};

use super::compare::{save, use_release_binary};
use super::load::Load;
use crate::workspace::Workspace;
use contestant::Contestant;
use table::{SETTINGS, Setting};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Measured rounds; the page shows medians and ranges.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Only scenarios with one of these in `SETTING/FILE`, such as `fsync/` or `clients`; the page is left as it is.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Leaves out Apache Kafka; the page is left as it is.
    #[arg(long)]
    no_kafka: bool,
    /// One more broker for the first setting, as NAME=COMMAND. The shell runs it in an empty folder, with PORT set.
    #[arg(long, value_name = "NAME=COMMAND")]
    other: Vec<String>,
    /// Measures nothing, and makes the page from these raw data.
    #[arg(long, value_name = "FILE")]
    page_of: Option<PathBuf>,
}

impl Arguments {
    fn wants(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part))
    }
}

pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    if let Some(raw) = &arguments.page_of {
        return page::write(workspace, raw);
    }
    use_release_binary(workspace)?;
    let (floor, mut runs) = (Load::build(workspace, "floor")?, Vec::new());
    for setting in SETTINGS {
        measure(setting, &floor, arguments, &mut runs)?;
    }
    if arguments.wants("clients") {
        runs.extend(clients::measure(arguments.rounds)?);
    }
    let text = table::text(&table::rows(&runs));
    println!("{text}");
    let raw = save(workspace, "floor", runs, &text)?.with_extension("json");
    if arguments.only.is_empty() && !arguments.no_kafka {
        page::write(workspace, &raw)
    } else {
        Ok(())
    }
}

fn measure(
    setting: &Setting,
    floor: &Load,
    arguments: &Arguments,
    runs: &mut Vec<Value>,
) -> Result<()> {
    let scenarios: Vec<_> = setting
        .scenarios
        .iter()
        .filter(|it| arguments.wants(&format!("{}/{}", setting.name, it.0)))
        .collect();
    if scenarios.is_empty() {
        return Ok(());
    }
    let mut all = vec![
        Contestant::floor(setting, floor)?,
        Contestant::broker(setting, ottla_testkit::NodeKind::Ottla)?,
    ];
    if !arguments.no_kafka {
        all.push(Contestant::broker(setting, ottla_testkit::NodeKind::Kafka)?);
    }
    for other in arguments.other.iter().filter(|_| setting.name == SETTINGS[0].name) {
        all.push(Contestant::other(other)?);
    }
    for round in 0..=arguments.rounds {
        for (file, figures) in &scenarios {
            for contestant in all.iter().filter(|it| 0 < round || it.name == table::KAFKA) {
                let mut run = json!({"setting": setting.title, "scenario": table::title(file)?, "contestant": contestant.name, "round": round});
                match contestant.run(file) {
                    Ok(summary) => {
                        run["figures"] = figures
                            .iter()
                            .map(|it| (it.name, json!((it.of)(&summary).map(table::rounded))))
                            .collect()
                    }
                    Err(error) => run["failed"] = json!(format!("{error:#}")),
                }
                eprintln!(
                    "round {round}, {}/{file}, {}: {}",
                    setting.name,
                    contestant.name,
                    run.get("failed").unwrap_or_else(|| &run["figures"])
                );
                runs.extend((0 < round).then_some(run));
            }
        }
        all.reverse();
    }
    Ok(())
}
