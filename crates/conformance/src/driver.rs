//! Runs a driver for third-party clients as a child process, with commands on its stdin and responses on its stdout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Result, bail};
use ottla_testkit::{Java, peers_folder};
use serde_json::Value;

use crate::dialogue::Dialogue;

/// The timeout for one command. Verifying many records is the slowest command.
const ANSWER_LIMIT: Duration = Duration::from_secs(180);

/// A running driver, which is killed on drop.
#[derive(Debug)]
pub struct Driver(Dialogue);

/// An error raised by a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    /// The name of the exception or error in the client's language.
    pub error: String,
    /// The error message.
    pub message: String,
}

impl Driver {
    /// Starts the kafka-clients (Java) driver, whose clients connect to `bootstrap`.
    pub fn start(bootstrap: &str) -> Result<Self> {
        let java = Java::find()?;
        let classes = compiled(&java)?;
        // The driver is short-lived but holds many records: disable the optimizing JIT and allow a large heap.
        let java = java.with_flags(&["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g"]);
        Self::spawn(java.command(&[&classes], "Driver").arg(bootstrap))
    }

    /// Starts a driver written in another language.
    pub fn spawn(program: &mut Command) -> Result<Self> {
        Dialogue::start(program).map(Self)
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.0.pid()
    }

    /// Executes a command and fails if the client raises an error.
    pub fn call(&mut self, command: &Value) -> Result<Value> {
        match self.attempt(command)? {
            Ok(answer) => Ok(answer),
            Err(refused) => bail!("{command} failed: {}: {}", refused.error, refused.message),
        }
    }

    /// Executes a command that is expected to fail, and returns the client's error.
    pub fn refused(&mut self, command: &Value) -> Result<Refused> {
        match self.attempt(command)? {
            Ok(answer) => bail!("{command} succeeded unexpectedly: {answer}"),
            Err(refused) => Ok(refused),
        }
    }

    /// Executes a command and returns its result or the client's error.
    pub fn attempt(&mut self, command: &Value) -> Result<std::result::Result<Value, Refused>> {
        let mut answer = self.0.ask(command, ANSWER_LIMIT)?;
        if let Some(error) = answer["error"].as_str() {
            let message = answer["message"].as_str().unwrap_or_default().to_string();
            return Ok(Err(Refused { error: error.to_string(), message }));
        }
        Ok(Ok(answer["ok"].take()))
    }
}

/// Returns the driver's class directory. Compiles the driver at most once per process, and only if a source file has
/// changed.
fn compiled(java: &Java) -> Result<PathBuf> {
    static COMPILED: OnceLock<std::result::Result<PathBuf, String>> = OnceLock::new();
    let compiled = COMPILED.get_or_init(|| {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/driver");
        let classes = peers_folder().join("java/driver");
        java.compile(&sources, &classes).map(|()| classes).map_err(|e| format!("{e:#}"))
    });
    compiled.clone().map_err(anyhow::Error::msg)
}
