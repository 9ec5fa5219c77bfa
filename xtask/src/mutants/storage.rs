//! `cargo xtask mutants --storage`: measures how long `storage-sim`, `faults` or `sim` takes to find known bugs.
//!
//! Each harness runs its usual seeds from the beginning, with no knowledge of the bug.

mod feature_pairs;
mod table;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{faults, process};
use table::{StorageMutant, SwitchableMutation};

/// The environment variable that lists the enabled switches, as in `[0][7]`.
const SWITCHES_VARIABLE: &str = "OTTLA_MUTANT_SWITCHES";

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Harness {
    /// `cargo xtask storage-sim`
    Simulation,
    /// `cargo xtask faults`
    Nodes,
    /// `cargo xtask sim --optimized`
    Cluster,
}

fn mutants() -> impl Iterator<Item = &'static StorageMutant> {
    table::MUTANTS.iter().chain(feature_pairs::MUTANTS)
}

/// Searches for each selected bug for at most `limit`, and fails with the names of any that were not found.
pub(super) fn run(
    harness: Harness,
    only: &str,
    limit: Duration,
    source_copy: &Path,
    directory: &Path,
) -> Result<()> {
    let applies = |it: &&StorageMutant| it.is_simulated || harness != Harness::Simulation;
    let selected: Vec<_> = mutants().filter(applies).filter(|it| it.name.contains(only)).collect();
    ensure!(
        !selected.is_empty(),
        "no storage bug for this harness has a name that contains `{only}`"
    );
    for (number, switch) in switches().into_iter().enumerate() {
        let path = source_copy.join("crates").join(switch.file);
        std::fs::write(&path, apply_switch(&std::fs::read_to_string(&path)?, switch, number)?)?;
    }
    let (build, binary) = match harness {
        Harness::Simulation => {
            ("--profile simulation --package ottla-storage-sim", "simulation/storage-sim")
        }
        Harness::Nodes => ("--package ottla-server", "debug/ottla"),
        Harness::Cluster => ("--profile simulation --package ottla-server", "simulation/ottla"),
    };
    let target = directory.join("target");
    let mut command = process::cargo(source_copy, &["build", "--quiet"]);
    process::run(command.args(build.split(' ')).env("CARGO_TARGET_DIR", &target))?;
    let (binary, mut missed) = (target.join(binary), Vec::new());
    for mutant in selected {
        let finding = match harness {
            Harness::Simulation => find_failing_seed(&binary, mutant, limit)?,
            Harness::Nodes | Harness::Cluster => find_failing_node_run(
                harness == Harness::Cluster,
                &binary,
                mutant,
                limit,
                &directory.join("faults.jsonl"),
            )?,
        };
        println!("{}\n    {}", mutant.name, finding.as_deref().unwrap_or("NOT FOUND"));
        missed.extend(finding.is_none().then_some(mutant.name));
    }
    ensure!(missed.is_empty(), "not found in {} s: {}", limit.as_secs(), missed.join("; "));
    Ok(())
}

/// Returns all distinct switches. A switch's number is its index.
fn switches() -> Vec<&'static SwitchableMutation> {
    let mut all = Vec::new();
    for switch in mutants().flat_map(|mutant| mutant.switches) {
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

/// Describes the first seed that fails with the bug, after checking that it passes without the bug.
fn find_failing_seed(
    binary: &Path,
    mutant: &StorageMutant,
    limit: Duration,
) -> Result<Option<String>> {
    let mut search = Command::new(binary);
    search
        .args(["--seeds", "1000000000", "--failures", "1"])
        .env(SWITCHES_VARIABLE, enabled_switches(mutant));
    let (started, mut found) = (Instant::now(), None);
    process::run_with_time_limit(search.stderr(Stdio::null()), limit, |line| {
        let failure = line.strip_prefix("seed ").and_then(|rest| rest.split_once(": "));
        if let (Some((seed, violation)), None) = (failure, &found) {
            found = Some((started.elapsed(), seed.to_owned(), violation.to_owned()));
        }
    })?;
    let Some((time, seed, violation)) = found else { return Ok(None) };
    process::capture_stdout(Command::new(binary).args(["--seed", &seed]))
        .with_context(|| format!("seed {seed} also fails without the bug"))?;
    Ok(Some(format!("{:.1} s, seed {seed}: {violation}", time.as_secs_f64())))
}

/// Describes the first run of whole nodes that violates a guarantee.
fn find_failing_node_run(
    is_simulated: bool,
    binary: &Path,
    mutant: &StorageMutant,
    limit: Duration,
    record: &Path,
) -> Result<Option<String>> {
    std::fs::write(record, "")?;
    let mut campaign = faults::combined_test_command(is_simulated, binary, limit, record);
    let status =
        campaign.env(SWITCHES_VARIABLE, enabled_switches(mutant)).stdout(Stdio::null()).status()?;
    if status.success() {
        return Ok(None);
    }
    let results = std::fs::read_to_string(record)?;
    let results: Vec<Value> =
        results.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let failed = results
        .iter()
        .find(|it| it["failure"].is_string())
        .context("the harness failed between two runs")?;

    let detail = failed["detail"].as_str().unwrap_or_default();
    ensure!(failed["failure"] != "HarnessError", "the harness failed: {detail}");

    if is_simulated {
        let mut control = faults::combined_test_command(true, binary, Duration::ZERO, record);
        process::run(control.env("OTTLA_SEED", failed["seed"].to_string()))
            .context("the seed also fails without the bug")?;
    }
    Ok(Some(format!("{} s, seed {}: {detail}", failed["campaign_seconds"], failed["seed"])))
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
        let page = read("docs/testing/mutants.md");
        for StorageMutant { name, .. } in table::MUTANTS {
            assert!(
                page.contains(&format!("| {name} |")),
                "docs/testing/mutants.md does not list `{name}`"
            );
        }
    }
}
