//! `cargo xtask upgrade`: tests rolling upgrades from another release and rollbacks, or records a release's
//! compatibility baseline.

mod api;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::build::{self, Variant};
use crate::workspace::{self, Workspace};
use crate::{peers, process};

/// Options of `cargo xtask upgrade`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The git revision to upgrade from; the first release by default.
    #[arg(long, value_name = "REV", default_value = "b73459a")]
    from: String,
    /// Start with brokers of this Apache Kafka release instead, such as 4.0.2.
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["from", "record"])]
    from_kafka: Option<String>,
    /// Number of upgrade and rollback cycles per cluster.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Instead of testing, record the revision's data directories, commands and public API in
    /// crates/conformance/released.
    #[arg(long)]
    record: bool,
}

/// Runs the tests in `crates/conformance/tests/it/upgrade` against the other release.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    let mut tests = build::integration_test_command("ottla-conformance", "it");
    tests.args(["--nocapture", "--test-threads=1"]);
    peers::require(&workspace, "java")?;
    if let Some(version) = &arguments.from_kafka {
        tests
            .arg("upgrade::rolling::kafka")
            .env("OTTLA_UPGRADE_FROM", peers::fetch_kafka_release(&workspace, version)?);
    } else {
        let dir = build(&workspace, &arguments.from)?;
        let binary = dir.join("target/debug/ottla");
        if arguments.record {
            let version_output = process::capture_stdout(Command::new(&binary).arg("--version"))?;
            let baseline_dir = workspace.root.join("crates/conformance/released").join(
                version_output
                    .split_whitespace()
                    .last()
                    .context("`ottla --version` printed no version")?,
            );
            std::fs::create_dir_all(&baseline_dir)?;
            let uses = api::generate_api_usages(&dir.join("source"), &dir.join("doc"))?;
            std::fs::write(
                baseline_dir.join("api.txt"),
                api::filter_new_usages(&uses, &baseline_dir)?,
            )?;
            tests
                .args(["upgrade::golden::", "upgrade::journal::", "released_interface::"])
                .env("OTTLA_RECORD", baseline_dir);
        } else {
            tests.arg("upgrade::rolling::ottla");
        }
        tests.env("OTTLA_UPGRADE_FROM", binary);
    }
    tests
        .env("OTTLA_BIN", build::compile_server(&workspace, Variant::Regular)?)
        .env("OTTLA_PEERS", workspace::peers_dir(&workspace));
    process::run(tests.env("OTTLA_UPGRADE_ROUNDS", arguments.rounds.to_string()))
}

/// Builds a revision without optimisation, and returns its directory, which contains `source` and `target`.
fn build(workspace: &Workspace, revision: &str) -> Result<PathBuf> {
    let git = || {
        let mut git = Command::new("git");
        git.current_dir(&workspace.root);
        git
    };
    let commit = process::capture_stdout(git().args([
        "rev-parse",
        "--verify",
        "--short=12",
        &format!("{revision}^{{commit}}"),
    ]));
    let commit = commit.with_context(|| {
        format!("revision {revision} not found; in a shallow clone, run `git fetch --unshallow`")
    })?;
    let dir = workspace.target.join("upgrade").join(commit.trim());
    let source = dir.join("source");
    std::fs::create_dir_all(&source)?;
    process::run(git().args(["archive", commit.trim(), "--output"]).arg(dir.join("source.tar")))?;
    process::run(Command::new("tar").args(["-xf", "../source.tar"]).current_dir(&source))?;
    let mut cargo = process::cargo(
        &source,
        &["build", "--locked", "--package", "ottla-server", "--target-dir", "../target"],
    );
    process::run(
        cargo.envs(
            ["CARGO_INCREMENTAL", "CARGO_PROFILE_DEV_OPT_LEVEL", "CARGO_PROFILE_DEV_DEBUG"]
                .map(|name| (name, "0")),
        ),
    )?;
    Ok(dir)
}
