//! Runs the fault tests in the copy of the sources that has the switches. A failure in the simulation counts only if the
//! same run passes with all switches off.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Harness, SWITCHES_VARIABLE};
use crate::faults::{COMBINED_TEST, SIMULATED_TEST, SimulationArguments};
use crate::process;

pub(super) struct Search<'a> {
    pub(super) harness: Harness,
    pub(super) source_copy: &'a Path,
    /// Holds the build and the results.
    pub(super) directory: &'a Path,
    pub(super) minutes: u64,
}

impl Search<'_> {
    pub(super) fn build(&self, targets: &[&str]) -> Result<()> {
        process::run(self.cargo_test(targets).arg("--no-run"))
    }

    /// Describes the first seed that fails with these options of `cargo xtask sim`. Fails if there is none.
    pub(super) fn find_failing_seed(&self, options: &str, switches: &str) -> Result<String> {
        let minutes = self.minutes;
        let result =
            self.run_seeds(&format!("{options} --jobs 1 --minutes {minutes}"), switches)?;
        let seed = &result["seed"];

        let detail =
            result["detail"].as_str().with_context(|| format!("seeds 1 to {seed} pass"))?;
        ensure!(result["failure"] != "HarnessError", "the harness failed in seed {seed}: {detail}");

        if self.harness == Harness::Simulation {
            let control =
                self.run_seeds(&format!("{options} --seed {seed}"), &turn_off(switches))?;
            ensure!(
                control["failure"].is_null(),
                "seed {seed} also fails without the bug: {}",
                control["detail"]
            );
        }
        Ok(format!(
            "{} s, seed {seed}: {}",
            result["campaign_seconds"],
            detail.lines().next().unwrap_or_default()
        ))
    }

    /// Fails unless the test fails with the bug, and passes without it.
    pub(super) fn check_scenario(&self, test: &str, switches: &str) -> Result<String> {
        let passes = |switches: &str| {
            let output = self
                .cargo_test(&["faults", "node"])
                .arg(test)
                .env(SWITCHES_VARIABLE, switches)
                .output();
            output.map(|output| output.status.success())
        };

        ensure!(!passes(switches)?, "{test} passes");
        ensure!(passes(&turn_off(switches))?, "{test} also fails without the bug");
        Ok(format!("{test} fails"))
    }

    /// Returns the result of the last seed.
    fn run_seeds(&self, options: &str, switches: &str) -> Result<Value> {
        let record = self.directory.join("faults.jsonl");
        std::fs::write(&record, "")?;

        let test = if self.harness == Harness::Simulation { SIMULATED_TEST } else { COMBINED_TEST };
        let mut command = self.cargo_test(&["faults"]);
        command.args(["--", "--exact", test, "--nocapture"]);
        command.envs(SimulationArguments::parse(options)?.environment()?);
        let output =
            command.env("OTTLA_RECORD", &record).env(SWITCHES_VARIABLE, switches).output()?;

        let results = std::fs::read_to_string(record)?;
        let last = results
            .lines()
            .last()
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        Ok(serde_json::from_str(last)?)
    }

    fn cargo_test(&self, targets: &[&str]) -> Command {
        let build = ["test", "--profile=simulation", "--package=ottla-server"];
        let mut command = process::cargo(self.source_copy, &build);

        command.args(targets.iter().map(|target| format!("--test={target}")));
        command.env("CARGO_TARGET_DIR", self.directory.join("target"));
        // The tests would otherwise run those binaries instead of the mutated one.
        command.env_remove("OTTLA_BIN").env_remove("OTTLA_FAULTS_BINARY");
        command
    }
}

/// Keeps the length, so that a run is the same until the bug would take effect.
fn turn_off(switches: &str) -> String {
    "-".repeat(switches.len())
}
