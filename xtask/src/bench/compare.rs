//! `cargo xtask bench compare`: runs the suites that compare Ottla with Apache Kafka.
//!
//! Except in `failover`, the contestants (the systems being compared) take turns in each round, in reverse order every
//! other round, so that a temporary slowdown of the machine affects all of them.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::contestant::{BASELINE, BEFORE, Broker, KAFKA, OTTLA, OTTLA_OS};
use super::driver::Driver;
use super::results::Results;
use super::{
    doc_pages, failover, follower, groups, java_clients, lifecycle, producers, raw_data, scenarios,
    volume,
};
use crate::peers;
use crate::workspace::Workspace;

/// Options of `cargo xtask bench compare`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of measured rounds. By default five, or three in suites that restart brokers or use Kafka's tools.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Number of unmeasured rounds for Kafka's JIT compiler, instead of each suite's own; docs/ is not updated.
    #[arg(long, value_name = "ROUNDS")]
    warm_up: Option<u32>,
    /// Run only these suites or SUITE/SCENARIO pairs, such as `fsync` or `os/latency`; docs/ is not updated.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Run only these contestants; docs/ is not updated.
    #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = [OTTLA, OTTLA_OS, BEFORE, KAFKA, BASELINE])]
    contestants: Vec<String>,
    /// Only print the results: save no raw data, and do not update docs/.
    #[arg(long, conflicts_with = "page_of")]
    no_save: bool,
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

    pub(super) fn selects_all(&self) -> bool {
        self.only.is_empty()
    }

    pub(super) fn includes(&self, contestant: &str) -> bool {
        let is_listed = self.contestants.iter().any(|name| name.eq_ignore_ascii_case(contestant));
        (self.contestants.is_empty() || is_listed) && !(self.no_kafka && contestant == KAFKA)
    }

    pub(super) fn brokers(&self) -> Vec<Broker> {
        let mut brokers = vec![Broker { name: OTTLA, binary: None }];
        brokers.extend(self.before.clone().map(|file| Broker { name: BEFORE, binary: Some(file) }));
        brokers.push(Broker { name: KAFKA, binary: None });
        brokers.retain(|broker| self.includes(broker.name));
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

    pub(super) fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(5)
    }

    pub(super) fn slow_suite_rounds(&self) -> u32 {
        self.rounds.unwrap_or(3)
    }

    pub(super) fn warm_up_rounds(&self, suite_default: u32) -> u32 {
        self.warm_up.unwrap_or(suite_default)
    }

    fn selects_any(&self, suite: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name.split('/').next() == Some(suite))
    }

    fn validate(&self) -> Result<()> {
        let suites = SUITES.iter().map(|(name, scenarios, _)| (*name, scenarios.to_vec()));
        let names = |(suite, scenarios): (&str, Vec<&str>)| {
            let pairs = scenarios.iter().map(|scenario| format!("{suite}/{scenario}"));
            [suite.to_owned()].into_iter().chain(pairs).collect::<Vec<_>>()
        };
        let known: Vec<String> = scenarios::names().chain(suites).flat_map(names).collect();
        for name in &self.only {
            ensure!(
                known.contains(name),
                "unknown suite `{name}`; choose from {}",
                known.join(", ")
            );
        }
        ensure!(
            self.contestants.is_empty() || self.includes(BEFORE) == self.before.is_some(),
            "--contestants must list `{BEFORE}` if and only if --before is given"
        );
        Ok(())
    }

    fn is_full_run(&self) -> bool {
        let has_all_contestants = self.contestants.is_empty() && !self.no_kafka;
        self.only.is_empty()
            && has_all_contestants
            && self.before.is_none()
            && self.warm_up.is_none()
    }
}

type Suite = fn(&Arguments, &Driver, &mut Results) -> Result<()>;

/// The suites that are not just a list of scenario files, each with the scenarios that `--only` can select.
const SUITES: [(&str, &[&str], Suite); 7] = [
    (java_clients::SUITE, &java_clients::SCENARIOS, java_clients::measure),
    (volume::SUITE, &volume::SCENARIOS, volume::measure),
    (follower::SUITE, &follower::SCENARIOS, follower::measure),
    (lifecycle::SUITE, &[], lifecycle::measure),
    (failover::SUITE, &[], failover::measure),
    (groups::SUITE, &[], groups::measure),
    (producers::SUITE, &[], producers::measure),
];

/// Runs the selected suites, prints the tables and saves the raw data.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    if let Some(file) = &arguments.page_of {
        if let Some(rerun) = &arguments.merge {
            raw_data::merge_rerun(file, rerun)?;
        }
        return doc_pages::update_docs(&workspace.root, file);
    }
    arguments.validate()?;
    super::build_release_binary(workspace)?;
    let uses_java_clients =
        arguments.selects_any(java_clients::SUITE) || arguments.selects_any(volume::SUITE);
    if arguments.includes(KAFKA) || uses_java_clients {
        peers::require(workspace, "java")?;
    }
    let (driver, mut results) = (Driver::build(workspace)?, Results::default());
    let outcome = scenarios::measure(arguments, &driver, &mut results).and_then(|()| {
        let mut selected = SUITES.iter().filter(|(name, ..)| arguments.selects_any(name));
        selected.try_for_each(|(name, _, measure)| {
            measure(arguments, &driver, &mut results).with_context(|| format!("suite {name}"))
        })
    });
    // The results of a long run are worth keeping even if a later suite fails.
    for suite in results.suites() {
        println!("{}\n\n{}", suite[0].suite, doc_pages::markdown_table(suite));
    }
    let (runs, is_empty) = (serde_json::to_value(&results)?, results.suites().next().is_none());
    let save = || raw_data::save(workspace, "compare", runs);
    let file = (!arguments.no_save && !is_empty).then(save).transpose()?;
    outcome?;
    ensure!(!is_empty, "none of these contestants takes part in these suites");
    let rows = results.suites().flatten();
    let failures: usize =
        rows.map(|row| row.failure_count(OTTLA) + row.failure_count(OTTLA_OS)).sum();
    ensure!(failures == 0, "{failures} of Ottla's measurements failed; see the errors above");
    let published = file.filter(|_| arguments.is_full_run());
    published.map_or(Ok(()), |file| doc_pages::update_docs(&workspace.root, &file))
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn parse(line: &str) -> Result<Arguments> {
        let command = Arguments::augment_args(clap::Command::new("compare").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split_whitespace())?;
        let arguments = Arguments::from_arg_matches(&matches)?;
        arguments.validate().map(|()| arguments)
    }

    #[test]
    fn only_a_complete_run_is_published() {
        for (line, brokers, is_full_run) in [
            ("", "Ottla Kafka", true),
            ("--no-kafka", "Ottla", false),
            ("--warm-up 0", "Ottla Kafka", false),
            ("--only follower/catch-up", "Ottla Kafka", false),
            ("--contestants kafka,baseline", "Kafka", false),
            ("--contestants before,ottla --before old", "Ottla before", false),
        ] {
            let arguments = parse(line).unwrap();
            let names: Vec<_> = arguments.brokers().iter().map(|broker| broker.name).collect();
            assert_eq!(
                (&*names.join(" "), arguments.is_full_run()),
                (brokers, is_full_run),
                "{line}"
            );
        }
    }

    #[test]
    fn selections_that_would_be_ignored_are_rejected() {
        for line in [
            "--only java/latency",
            "--contestants nats",
            "--contestants before",
            "--contestants ottla --before old",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn every_suite_has_a_section_in_the_manual() {
        let manual = include_str!("../../../docs/internals/benchmarks.md");
        for suite in scenarios::names().map(|it| it.0).chain(SUITES.map(|it| it.0)) {
            assert!(manual.contains(&format!("<!-- results: {suite} -->")), "{suite}");
        }
    }
}
