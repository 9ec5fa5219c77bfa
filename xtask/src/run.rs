//! `cargo xtask run` and `cargo xtask sim`: build and start our own binaries.

use std::os::unix::process::CommandExt;

use anyhow::{Context, Result, bail};

use crate::{process, workspace};

/// Options of `cargo xtask run`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Arguments for `ottla server`, for example `--override num.partitions=3`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Builds with the `quick` profile and replaces this process with `ottla server`, which stores its data in ./data.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    process::run(&mut process::cargo(
        &workspace.root,
        &["build", "--profile", "quick", "--package", "ottla-server"],
    ))?;
    eprintln!(
        "this is a quick build for trying things out; use `cargo build --release` for full performance"
    );
    let binary = workspace.target.join("quick/ottla");
    let mut command = std::process::Command::new(&binary);
    command.arg("server").args(&arguments.arguments);
    // Log directories from a properties file or an override take precedence.
    if !arguments.arguments.iter().any(|a| a.contains("log.dirs=") || a.ends_with(".properties")) {
        command.args(["--override", "log.dirs=./data"]);
    }
    // Replaces this process, so that Ctrl-C and kill reach the server directly.
    let error = command.exec();
    Err(error).with_context(|| format!("failed to start {}", binary.display()))
}

pub(crate) fn run_simulator(package: &str, profile: &str, arguments: &[String]) -> Result<()> {
    let run = ["run", "--quiet", "--profile", profile, "--package", package, "--"];
    let mut command = process::cargo(&workspace::root(), &run);
    let status = command.args(arguments).status().context("failed to start cargo")?;
    if status.success() { Ok(()) } else { bail!("the simulation failed with {status}") }
}
