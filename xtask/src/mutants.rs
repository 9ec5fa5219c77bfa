//! `cargo xtask mutants`: injects bugs into the core logic, one at a time, and checks that the tests detect them. A bug
//! in the segment log must be detected by the log's own tests, and most bugs in replication, transactions and groups by
//! the simulation.
//!
//! Each mutant is built in a copy of the sources with a separate target directory. docs/internals/testing/mutants.md lists them.

mod cluster;
mod storage;
mod table;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::process;
use crate::workspace;
use table::{MUTANTS, Mutant};

/// Mutants that the tests of one package must detect.
struct Suite {
    /// The component that is mutated.
    title: &'static str,
    mutants: &'static [Mutant],
    /// The directory that the mutants' paths are relative to.
    sources: &'static str,
    /// The package whose tests must detect the mutants.
    package: &'static str,
    /// Test name filters. If there are none, each mutant's `test` field selects the tests to run.
    filters: &'static [&'static str],
}

impl Suite {
    /// The name of the package's integration test target.
    fn test_target_name(&self) -> &'static str {
        if self.package == "ottla-server" { "node" } else { "it" }
    }
}

const SUITES: [Suite; 5] = [
    Suite {
        title: "Segment log",
        mutants: &MUTANTS,
        sources: "crates/log/src",
        package: "ottla-log",
        filters: &[],
    },
    Suite {
        title: "Quorum",
        mutants: &cluster::QUORUM,
        sources: "crates",
        package: "ottla-sim",
        filters: &["seeds::", "raft_kafka_differences::"],
    },
    Suite {
        title: "Rare cluster bugs",
        mutants: &cluster::RARE,
        sources: "crates",
        package: "ottla-replica",
        filters: &[],
    },
    Suite {
        title: "Corrupt replicas",
        mutants: &cluster::REPAIRS,
        sources: "crates",
        package: "ottla-server",
        filters: &[],
    },
    Suite {
        title: "Rare transaction bugs",
        mutants: &cluster::OFFSETS,
        sources: "crates",
        package: "ottla-group",
        filters: &["transactions::"],
    },
];

/// Options of `cargo xtask mutants`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Run only mutants whose name or suite title (such as `Quorum`) contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// Search for the bugs of whole nodes with this harness instead, and report how long each takes to find.
    #[arg(long, value_name = "HARNESS")]
    storage: Option<storage::Harness>,
    /// With --storage: the time limit per bug, in minutes on one core.
    #[arg(long, default_value_t = 10, requires = "storage")]
    minutes: u64,
    /// With --storage simulation: run each bug's plan or scenario instead of all operations and faults.
    #[arg(long, requires = "storage")]
    targeted: bool,
}

/// The time limit for a test program, since a mutant may make it hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Tests the selected mutants, and fails with the names of any that survive.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let dir = workspace.target.join("mutants");
    let source_copy = dir.join("sources");
    if let Some(harness) = arguments.storage {
        copy_sources(&workspace.root, &source_copy, storage::insert_switches)?;
        return storage::run(harness, arguments, &source_copy, &dir);
    }

    copy_sources(&workspace.root, &source_copy, |_, content| Ok(content))?;
    let all = SUITES.iter().flat_map(|suite| suite.mutants.iter().map(move |m| (suite, m)));
    let selected: Vec<_> = all
        .filter(|(suite, m)| format!("{}: {}", suite.title, m.name).contains(&arguments.only))
        .collect();
    ensure!(!selected.is_empty(), "no mutant name contains `{}`", arguments.only);
    let mut baselines = BTreeSet::new();
    for (suite, test) in selected.iter().map(|(suite, mutant)| (suite, mutant.test)) {
        if baselines.insert((suite.title, test)) {
            eprintln!("baseline without mutants: {test} of {}", suite.package);
            build_tests(&source_copy, &dir, suite, test)?;
            ensure!(
                tests_pass(&source_copy, &dir, suite, test)?,
                "the `{test}` tests fail even without a mutant"
            );
        }
    }
    let mut survivors = Vec::new();
    for (number, (suite, mutant)) in selected.iter().enumerate() {
        let path = source_path(&source_copy, suite, mutant);
        let original = std::fs::read_to_string(&path)?;
        std::fs::write(&path, apply_mutant(&original, mutant)?)?;
        let detected = build_tests(&source_copy, &dir, suite, mutant.test).and_then(|()| {
            tests_pass(&source_copy, &dir, suite, mutant.test).map(|passed| !passed)
        });
        std::fs::write(&path, original)?;
        let verdict = if detected? { "detected" } else { "NOT DETECTED" };
        println!("{:>2} of {}  {:<62}{verdict}", number + 1, selected.len(), mutant.name);
        if verdict != "detected" {
            survivors.push(mutant.name);
        }
    }
    if survivors.is_empty() {
        Ok(())
    } else {
        bail!("undetected mutants: {}", survivors.join("; "))
    }
}

fn source_path(root: &Path, suite: &Suite, mutant: &Mutant) -> PathBuf {
    root.join(suite.sources).join(mutant.file)
}

/// Returns the source with the mutation applied.
fn apply_mutant(original: &str, mutant: &Mutant) -> Result<String> {
    let count = original.matches(mutant.find).count();
    ensure!(
        count == 1,
        "mutant `{}`: its `find` text must occur once in {}, but occurs {count} times",
        mutant.name,
        mutant.file
    );
    Ok(original.replace(mutant.find, mutant.replace))
}

/// `edit` gets the relative path and the content of each file.
fn copy_sources(root: &Path, to: &Path, edit: fn(&str, Vec<u8>) -> Result<Vec<u8>>) -> Result<()> {
    let mut list = Command::new("git");
    list.args(["ls-files", "--cached", "--others", "--exclude-standard"]).current_dir(root);
    let mut copied = BTreeSet::new();
    for name in process::capture_stdout(&mut list)?.lines() {
        let (from, to) = (root.join(name), to.join(name));
        // The file was deleted, but the deletion is not committed yet.
        if !from.exists() {
            continue;
        }
        let content = edit(name, std::fs::read(&from)?)?;
        std::fs::create_dir_all(to.parent().context("path has no parent directory")?)?;
        // Unchanged files are not rewritten, so that cargo does not recompile them.
        if std::fs::read(&to).ok().as_ref() != Some(&content) {
            std::fs::write(&to, content)?;
            std::fs::set_permissions(&to, from.metadata()?.permissions())?;
        }
        copied.insert(to);
    }
    remove_stale_files(to, &copied)
}

/// Removes files left by an earlier copy that are no longer among the sources.
fn remove_stale_files(dir: &Path, copied: &BTreeSet<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_stale_files(&path, copied)?;
        } else if !copied.contains(&path) {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn test_command(source_copy: &Path, dir: &Path, suite: &Suite, test: &str) -> Command {
    let mut command = process::cargo(source_copy, &["test", "--quiet", "--package", suite.package]);
    let program =
        if test == "lib" { &["--lib"][..] } else { &["--test", suite.test_target_name()] };
    // Optimized, because a mutant is detected by the full number of random cases.
    command.arg("--profile=simulation");
    command.args(program).env("CARGO_TARGET_DIR", dir.join("target"));
    // The node tests would otherwise run that binary instead of the mutated one.
    command.env_remove("OTTLA_BIN");
    command
}

fn build_tests(source_copy: &Path, dir: &Path, suite: &Suite, test: &str) -> Result<()> {
    process::run(test_command(source_copy, dir, suite, test).arg("--no-run"))
}

fn tests_pass(source_copy: &Path, dir: &Path, suite: &Suite, test: &str) -> Result<bool> {
    let mut command = test_command(source_copy, dir, suite, test);
    command.arg("--").args(suite.filters);
    if suite.filters.is_empty() && test != "lib" {
        command.arg(format!("{test}::"));
    }
    // A mutant that crashes the test program counts as detected.
    Ok(process::run_with_time_limit(command.stderr(Stdio::null()), TEST_TIMEOUT, |_| {})
        .unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "docs/internals/testing/mutants.md";
    const BEGIN: &str =
        "<!-- mutations: begin, written by `UPDATE_EXPECT=1 cargo test -p xtask` -->\n";
    const END: &str = "<!-- mutations: end -->";

    /// Returns the page with the tables between its two markers regenerated.
    fn regenerate_tables(page: &str) -> String {
        let (before, rest) = page.split_once(BEGIN).expect("the page contains the begin marker");
        let (_, after) = rest.split_once(END).expect("the page contains the end marker");
        format!("{before}{BEGIN}{}\n{END}{after}", tables())
    }

    fn tables() -> String {
        let mut text = String::new();
        for suite in &SUITES {
            let Suite { title, mutants, sources, package, .. } = suite;
            text.push_str(&format!(
                "\n## {title}: tests of {package}\n\nFiles are relative to `{sources}`. Tests are in the package named above.\n\n"
            ));
            text.push_str("| bug | file | detected by |\n|---|---|---|\n");
            for Mutant { name, file, test, .. } in *mutants {
                let test_dir = if *test == "lib" { "src" } else { "tests" };
                let test = match *test {
                    "lib" => "",
                    "it" => "it",
                    module => &format!("{}/{module}.rs", suite.test_target_name()),
                };
                text.push_str(&format!("| {name} | `{file}` | `{test_dir}/{test}` |\n"));
            }
        }
        text
    }

    #[test]
    fn every_mutant_applies_and_is_documented() {
        let root = workspace::root();
        for suite in &SUITES {
            for mutant in suite.mutants {
                let original = std::fs::read_to_string(source_path(&root, suite, mutant)).unwrap();
                assert_ne!(apply_mutant(&original, mutant).unwrap(), original, "{}", mutant.name);
            }
        }
        let path = root.join(PAGE);
        let page = std::fs::read_to_string(&path).unwrap();
        let current = regenerate_tables(&page);
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(&path, current).unwrap();
        } else {
            assert!(
                page == current,
                "{PAGE} is stale; rerun with UPDATE_EXPECT=1 to regenerate its tables"
            );
        }
    }
}
