//! Builds and runs `bench-driver`, which has the baseline server, the delay line and special clients.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::process;
use crate::workspace::Workspace;

const PROGRAM: &str = "bench-driver";

pub(super) struct Driver(PathBuf);

impl Driver {
    /// Builds the program, unless `OTTLA_BENCH_DRIVER` names one, or there is one in the directory of `OTTLA_BIN`.
    pub(super) fn build(workspace: &Workspace) -> Result<Self> {
        if let Some(program) = std::env::var_os("OTTLA_BENCH_DRIVER") {
            // The baseline server runs in another directory.
            let found = std::fs::canonicalize(&program);
            return found.map(Self).with_context(|| format!("OTTLA_BENCH_DRIVER={program:?}"));
        }
        let prebuilt =
            std::env::var_os("OTTLA_BIN").map(|ottla| PathBuf::from(ottla).with_file_name(PROGRAM));
        if let Some(program) = prebuilt.filter(|program| program.is_file()) {
            return Ok(Self(program));
        }
        // Also select the server, so that dependencies keep the same features and are not rebuilt.
        let packages = ["--package", "ottla-server", "--package", "ottla-benches"];
        let mut build = process::cargo(&workspace.root, &["build", "--release", "--bin", PROGRAM]);
        process::run(build.args(packages))?;
        Ok(Self(workspace.target.join("release").join(PROGRAM)))
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.0);
        command.args(arguments);
        command
    }

    /// Runs a client and returns its result.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<Value> {
        let output = process::capture_stdout(&mut self.command(arguments))?;
        serde_json::from_str(&output).with_context(|| output.clone())
    }
}
