//! A driver is a child process that runs a third-party client: it reads JSON commands on stdin and responds on stdout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use ottla_testkit::{Java, peer_path};
use serde_json::{Value, json};

use crate::json_process::JsonProcess;

/// The timeout for one command. Verifying many records is the slowest command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);

/// A running driver, which is killed on drop.
#[derive(Debug)]
pub struct Driver(JsonProcess);

/// An error raised by a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientError {
    /// The name of the exception or error in the client's language.
    pub error: String,
    /// The error message.
    pub message: String,
}

impl Driver {
    /// Starts the kafka-clients (Java) driver, whose clients connect to `bootstrap`.
    pub fn start(bootstrap: &str) -> Result<Self> {
        Self::start_with(Java::find()?, bootstrap)
    }

    /// Like [`Self::start`], with the clients of another Kafka release.
    pub fn start_with(java: Java, bootstrap: &str) -> Result<Self> {
        let classes = compiled_classes()?;
        // The driver is short-lived but holds many records: disable the optimizing JIT and allow a large heap.
        let java = java.with_flags(&["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx1g"]);
        Self::spawn(java.command(&[&classes], "Driver").arg(bootstrap))
    }

    /// Starts a driver written in another language.
    pub fn spawn(program: &mut Command) -> Result<Self> {
        JsonProcess::start(program).map(Self)
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.0.pid()
    }

    /// Executes a command and fails if the client raises an error.
    pub fn call(&mut self, command: &Value) -> Result<Value> {
        match self.try_call(command)? {
            Ok(response) => Ok(response),
            Err(failure) => bail!("{command} failed: {}: {}", failure.error, failure.message),
        }
    }

    /// Executes a command that is expected to fail, and returns the client's error.
    pub fn expect_error(&mut self, command: &Value) -> Result<ClientError> {
        match self.try_call(command)? {
            Ok(response) => bail!("{command} succeeded unexpectedly: {response}"),
            Err(rejected) => Ok(rejected),
        }
    }

    /// Executes a command and returns its result or the client's error.
    pub fn try_call(&mut self, command: &Value) -> Result<std::result::Result<Value, ClientError>> {
        let mut response = self.0.call(command, RESPONSE_TIMEOUT)?;
        if let Some(error) = response["error"].as_str() {
            let message = response["message"].as_str().unwrap_or_default().to_string();
            return Ok(Err(ClientError { error: error.to_string(), message }));
        }
        Ok(Ok(response["ok"].take()))
    }

    /// Returns how many records of a `load.start` producer were acknowledged, or 0 if the query fails.
    pub fn acknowledged_count(&mut self, load: &str) -> u64 {
        let state = self.call(&json!({"do": "load.state", "load": load}));
        state.unwrap_or(Value::Null)["acknowledged"].as_u64().unwrap_or(0)
    }

    /// Returns how many distinct records the driver's members of a group have read.
    pub fn consumed_count(&mut self, group: &str) -> Result<u64> {
        let seen = self.call(&json!({"do": "group.seen", "group": group}))?;
        seen["records"].as_u64().with_context(|| seen.to_string())
    }
}

/// Returns the driver's class directory. Compiles the driver at most once per process, and only if a source file has
/// changed.
fn compiled_classes() -> Result<PathBuf> {
    static COMPILED: OnceLock<std::result::Result<PathBuf, String>> = OnceLock::new();
    let result = COMPILED.get_or_init(|| {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/driver");
        let classes = peer_path("java/driver");
        Java::find()
            .and_then(|java| java.compile(&sources, &classes))
            .map(|()| classes)
            .map_err(|e| format!("{e:#}"))
    });
    result.clone().map_err(anyhow::Error::msg)
}
