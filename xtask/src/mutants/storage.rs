//! `cargo xtask mutants --storage`: measures how long `sim` or `faults` takes to find known bugs.
//!
//! One build contains all the bugs, each behind a switch.

mod feature_pairs;
mod groups;
mod mirroring;
mod registry;
mod replication;
mod search;
mod table;
mod tiering;
mod transactions;

use std::path::Path;

use anyhow::{Result, ensure};

use super::Arguments;
use search::Search;
use table::{Detector, StorageMutant, SwitchableMutation};

/// The environment variable that lists the enabled switches, as in `[0][7]`.
const SWITCHES_VARIABLE: &str = "OTTLA_MUTANT_SWITCHES";

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Harness {
    /// `cargo xtask sim --optimized`
    #[value(alias = "cluster")]
    Simulation,
    /// `cargo xtask faults`
    Nodes,
}

/// The titles are the headings of docs/internals/testing/mutants.md.
const AREAS: [(&str, &[StorageMutant]); 8] = [
    ("Between features", feature_pairs::MUTANTS),
    ("Log directories", &table::MUTANTS),
    ("Tiered storage", tiering::MUTANTS),
    ("Protocols: replication", replication::MUTANTS),
    ("Protocols: transactions", transactions::MUTANTS),
    ("Protocols: groups", groups::MUTANTS),
    ("Schema registry", registry::MUTANTS),
    ("Mirroring", mirroring::MUTANTS),
];

/// The bugs whose name or area contains the text.
fn mutants(text: &str) -> impl Iterator<Item = &'static StorageMutant> {
    AREAS.into_iter().flat_map(move |(title, mutants)| {
        mutants.iter().filter(move |mutant| title.contains(text) || mutant.name.contains(text))
    })
}

/// Searches for each selected bug, and fails with the names of any that were not found.
pub(super) fn run(
    harness: Harness,
    arguments: &Arguments,
    source_copy: &Path,
    directory: &Path,
) -> Result<()> {
    let Arguments { only, minutes, targeted, .. } = arguments;
    let selected = Vec::from_iter(mutants(only));
    ensure!(!selected.is_empty(), "no bug has a name or an area that contains `{only}`");
    ensure!(!targeted || harness == Harness::Simulation, "--targeted needs --storage simulation");

    let search = Search { harness, source_copy, directory, minutes: *minutes };
    search.build(if *targeted { &["faults", "node"] } else { &["faults"] })?;

    let mut missed = Vec::new();
    for (number, mutant) in (1..).zip(&selected) {
        println!("{number:>2} of {}  {}", selected.len(), mutant.name);

        let switches = enabled_switches(mutant);
        let finding = match mutant.detector {
            _ if !targeted => search.find_failing_seed("", &switches),
            Detector::Plan(options) => search.find_failing_seed(options, &switches),
            Detector::Scenario(test) => search.check_scenario(test, &switches),
        };

        match finding {
            Ok(finding) => println!("    {finding}"),
            Err(error) => {
                println!("    NOT FOUND: {error:#}");
                missed.push(mutant.name);
            }
        }
    }

    ensure!(missed.is_empty(), "not found: {}", missed.join("; "));
    Ok(())
}

/// Adds the switches of the file with this path in the workspace.
pub(super) fn insert_switches(path: &str, mut content: Vec<u8>) -> Result<Vec<u8>> {
    for (number, switch) in switches().into_iter().enumerate() {
        if path.strip_prefix("crates/") == Some(switch.file) {
            content = apply_switch(std::str::from_utf8(&content)?, switch, number)?.into_bytes();
        }
    }
    Ok(content)
}

/// Returns all distinct switches. A switch's number is its index.
fn switches() -> Vec<&'static SwitchableMutation> {
    let mut all = Vec::new();
    for switch in mutants("").flat_map(|mutant| mutant.switches) {
        if !all.contains(&switch) {
            all.push(switch);
        }
    }
    all
}

fn apply_switch(source: &str, switch: &SwitchableMutation, number: usize) -> Result<String> {
    let SwitchableMutation { file, find, replace } = switch;
    let count = source.matches(find).count();
    ensure!(count == 1, "{file} contains `{find}` {count} times instead of once");
    let on =
        format!("std::env::var({SWITCHES_VARIABLE:?}).is_ok_and(|on| on.contains(\"[{number}]\"))");
    Ok(source.replace(find, &replace.replace("$on", &on).replace("$found", find)))
}

/// Returns the value of [`SWITCHES_VARIABLE`] that enables `mutant`.
fn enabled_switches(mutant: &StorageMutant) -> String {
    let on = switches().into_iter().enumerate().filter(|(_, it)| mutant.switches.contains(it));
    on.map(|(number, _)| format!("[{number}]")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_switch_applies_and_every_storage_bug_is_documented() {
        let root = crate::workspace::root();
        let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap();
        for switch in switches() {
            apply_switch(&read(&format!("crates/{}", switch.file)), switch, 0).unwrap();
        }
        let page = read("docs/internals/testing/mutants.md");
        for StorageMutant { name, .. } in mutants("") {
            assert!(
                page.contains(&format!("| {name} |")),
                "docs/internals/testing/mutants.md does not list `{name}`"
            );
        }
    }

    #[test]
    fn every_detector_is_a_valid_plan_or_a_simulated_test() {
        let tests = crate::workspace::root().join("crates/server/tests/node");
        let files = ["feature_pairs", "mirror", "protocols"]
            .into_iter()
            .flat_map(|name| std::fs::read_dir(tests.join(name)).unwrap())
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.is_file());
        let source = String::from_iter(files.map(|path| std::fs::read_to_string(path).unwrap()));
        let registry = tests.with_file_name("faults/combined/run/registry/scenarios.rs");
        let source = source + &std::fs::read_to_string(registry).unwrap();

        for mutant in mutants("") {
            match mutant.detector {
                Detector::Plan(options) => {
                    drop(crate::faults::SimulationArguments::parse(options).unwrap())
                }
                Detector::Scenario(test) => {
                    let (_, body) = source.split_once(&format!("fn {test}()")).expect(test);
                    assert!(body.lines().take(3).any(|line| line.contains("simulate")), "{test}");
                }
            }
        }
    }
}
