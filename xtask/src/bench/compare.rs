//! `cargo xtask bench compare`: runs the suites that compare Ottla with Apache Kafka.
//!
//! Except in `failover`, the contestants (the systems being compared) take turns in each round, in reverse order every
//! other round, so that a temporary slowdown of the machine affects all of them.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::contestant::{Broker, KAFKA, OTTLA};
use super::driver::Driver;
use super::results::Results;
use super::{doc_pages, failover, groups, lifecycle, producers, raw_data, scenarios};
use crate::workspace::Workspace;

/// Options of `cargo xtask bench compare`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of measured rounds. Suites that restart brokers or use Kafka's tools run at most three.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rounds: u32,
    /// Run only these suites or SUITE/SCENARIO pairs, such as `fsync` or `os/latency`; docs/ is not updated.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Skip Apache Kafka; docs/ is not updated.
    #[arg(long)]
    no_kafka: bool,
    /// Add another Ottla binary as a contestant, for example an older build; docs/ is not updated.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Add a broker to the `os` suite. The shell runs COMMAND in an empty directory, with PORT set.
    #[arg(long, value_name = "NAME=COMMAND")]
    pub(super) other: Vec<String>,
    /// Update docs/ from this raw data instead of measuring.
    #[arg(long, value_name = "FILE")]
    page_of: Option<PathBuf>,
    /// With --page-of: first replace that file's results with those in this raw data of an --only run.
    #[arg(long, value_name = "FILE", requires = "page_of")]
    merge: Option<PathBuf>,
}

impl Arguments {
    pub(super) fn selects(&self, suite: &str, scenario: &str) -> bool {
        let pair = format!("{suite}/{scenario}");
        self.only.is_empty() || self.only.iter().any(|name| name == suite || *name == pair)
    }

    pub(super) fn brokers(&self) -> Vec<Broker> {
        let mut brokers = vec![Broker { name: OTTLA, binary: None }];
        let before = self.before.clone().map(|file| Broker { name: "before", binary: Some(file) });
        brokers.extend(before);
        brokers.extend((!self.no_kafka).then_some(Broker { name: KAFKA, binary: None }));
        brokers
    }

    /// The brokers in the order of their turns, for a suite that starts a new broker for each turn.
    pub(super) fn brokers_in_turn_order(&self) -> Vec<Broker> {
        let (mut brokers, mut turns) = (self.brokers(), Vec::new());
        for _ in 0..self.slow_suite_rounds() {
            turns.extend(brokers.iter().cloned());
            brokers.reverse();
        }
        turns
    }

    pub(super) fn slow_suite_rounds(&self) -> u32 {
        self.rounds.min(3)
    }

    fn is_full_run(&self) -> bool {
        self.only.is_empty() && !self.no_kafka && self.before.is_none()
    }
}

type Suite = fn(&Arguments, &Driver, &mut Results) -> Result<()>;

/// The suites that are not just a list of scenario files.
const SUITES: [(&str, Suite); 4] = [
    (lifecycle::SUITE, lifecycle::measure),
    (failover::SUITE, failover::measure),
    (groups::SUITE, groups::measure),
    (producers::SUITE, producers::measure),
];

/// Runs the selected suites, prints the tables and saves the raw data.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    if let Some(file) = &arguments.page_of {
        if let Some(rerun) = &arguments.merge {
            raw_data::merge_rerun(file, rerun)?;
        }
        return doc_pages::update_docs(&workspace.root, file);
    }
    let known: Vec<String> =
        scenarios::names().chain(SUITES.iter().map(|(name, _)| (*name).to_owned())).collect();
    for name in &arguments.only {
        ensure!(known.contains(name), "unknown suite `{name}`; choose from {}", known.join(", "));
    }
    super::use_release_binary(workspace)?;
    let (driver, mut results) = (Driver::build(workspace)?, Results::default());
    let outcome = scenarios::measure(arguments, &driver, &mut results).and_then(|()| {
        let mut selected = SUITES.iter().filter(|(name, _)| arguments.selects(name, ""));
        selected.try_for_each(|(name, measure)| {
            measure(arguments, &driver, &mut results).with_context(|| format!("suite {name}"))
        })
    });
    // The results of a long run are worth keeping even if a later suite fails.
    for suite in results.suites() {
        println!("{}\n\n{}", suite[0].suite, doc_pages::markdown_table(suite));
    }
    let file = raw_data::save(workspace, "compare", serde_json::to_value(&results)?)?;
    outcome?;
    let failures: usize = results.suites().flatten().map(|row| row.failure_count(OTTLA)).sum();
    ensure!(failures == 0, "{failures} of Ottla's measurements failed; see the errors above");
    if arguments.is_full_run() { doc_pages::update_docs(&workspace.root, &file) } else { Ok(()) }
}
