//! `cargo xtask sim` and `cargo xtask storage-sim`: build a simulator for long runs, and start it.

use anyhow::{Context, Result, bail};

use crate::{process, workspace};

pub(crate) fn run(package: &str, arguments: &[String]) -> Result<()> {
    let run = ["run", "--profile=simulation", "--package", package, "--"];
    let mut command = process::cargo(&workspace::root(), &run);
    let status = command.args(arguments).status().context("failed to start cargo")?;
    if status.success() { Ok(()) } else { bail!("the simulation failed with {status}") }
}
