//! A throwaway node run by `ottla dev`, as another project's tests would use it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::binary::ottla_binary;
use crate::process::Process;
use crate::temp_dir::TempDir;
use crate::wait::wait_for;

/// Timeout for a node to become ready, allowing for a loaded machine.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

const REGISTRY_LISTENER: &str = "ottla.schema.registry.listener";

/// A running `ottla dev --format json`.
#[derive(Debug)]
pub struct DevNode {
    /// The `ottla dev` process.
    pub process: Process,
    /// The JSON line that it printed when it was ready.
    pub ready: Value,
    _dir: TempDir,
}

impl DevNode {
    /// Starts a node with these extra arguments, and waits for its JSON ready line. The schema registry is off unless
    /// an argument overrides its listener, so that tests do not compete for its default port.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        Self::start_with_timeout(arguments, READY_TIMEOUT)
    }

    pub(crate) fn start_with_timeout(arguments: &[&str], timeout: Duration) -> Result<Self> {
        let dir = TempDir::new("dev")?;
        let mut command = Command::new(ottla_binary()?);
        command.args(["dev", "--format", "json"]).args(arguments);
        if !arguments.iter().any(|argument| argument.contains(REGISTRY_LISTENER)) {
            command.args(["--override", &format!("{REGISTRY_LISTENER}=none")]);
        }

        let mut process = Process::start(&mut command, &dir.path().join("log"))?;
        let ready = wait_for("the JSON ready line", timeout, || {
            let output = process.output();
            let complete_lines = output.rsplit_once('\n').map_or("", |(lines, _)| lines);
            let line = complete_lines.lines().find_map(|l| {
                serde_json::from_str::<Value>(l).ok().filter(|v| v["bootstrap"].is_string())
            });
            if line.is_none() && process.exit_status().is_some() {
                return Some(None);
            }
            line.map(Some)
        });
        let ready = ready
            .with_context(|| process.output_tail())?
            .with_context(|| format!("`ottla dev` exited: {}", process.output_tail()))?;
        Ok(Self { process, ready, _dir: dir })
    }

    /// Bootstrap server.
    pub fn bootstrap(&self) -> &str {
        self.ready["bootstrap"].as_str().unwrap_or_default()
    }
}
