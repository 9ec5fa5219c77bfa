//! The load generator: the program `load` of package `ottla-benches`.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::process;
use crate::workspace::Workspace;

/// The built program, and which of its clients is meant.
pub(super) struct Load {
    program: PathBuf,
    client: &'static str,
}

/// A client that works until [`Running::finish`].
pub(super) struct Running(Child);

impl Load {
    /// Builds the program.
    pub(super) fn build(workspace: &Workspace, client: &'static str) -> Result<Self> {
        // `OTTLA_BIN` may name binaries that were built before.
        let beside =
            std::env::var_os("OTTLA_BIN").map(|ottla| PathBuf::from(ottla).with_file_name("load"));
        if let Some(program) = beside.filter(|program| program.is_file()) {
            return Ok(Self { program, client });
        }
        let build = ["build", "--release", "--workspace", "--bin", "load"];
        process::run(&mut process::cargo(&workspace.root, &build))?;
        Ok(Self { program: workspace.target.join("release/load"), client })
    }

    /// The same program with another client.
    pub(super) fn other(&self, client: &'static str) -> Self {
        Self { program: self.program.clone(), client }
    }

    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(self.client).args(words);
        command
    }

    /// Runs the client and returns its result.
    pub(super) fn ask(&self, words: &[&str]) -> Result<Value> {
        let out = process::output(&mut self.command(words))?;
        serde_json::from_str(&out).with_context(|| out.clone())
    }

    /// Starts a client that works until its standard input is closed.
    pub(super) fn start(&self, words: &[&str]) -> Result<Running> {
        let mut command = self.command(words);
        Ok(Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?))
    }
}

impl Running {
    /// Waits for the first line of its output, which says that it is ready; the rest is lost.
    pub(super) fn first_line(&mut self) -> Result<String> {
        let mut line = String::new();
        BufReader::new(self.0.stdout.take().context("no output")?).read_line(&mut line)?;
        ensure!(!line.is_empty(), "the client ended at once");
        Ok(line)
    }

    /// Ends it and returns its output.
    pub(super) fn finish(mut self) -> Result<Vec<u8>> {
        drop(self.0.stdin.take());
        let output = self.0.wait_with_output()?;
        ensure!(output.status.success(), "the client ended with {}", output.status);
        Ok(output.stdout)
    }
}
