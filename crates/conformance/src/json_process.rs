//! A child process that speaks line-delimited JSON: requests on its stdin, responses on its stdout.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

/// A running child process, which is killed on drop.
#[derive(Debug)]
pub struct JsonProcess {
    child: Child,
    input: ChildStdin,
    responses: Receiver<String>,
}

impl JsonProcess {
    /// Starts the program. Its stderr is appended to the file named by `OTTLA_DRIVER_LOG`, if that is set.
    pub fn start(program: &mut Command) -> Result<Self> {
        let mut child = program
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(match std::env::var_os("OTTLA_DRIVER_LOG") {
                Some(log) => File::options().create(true).append(true).open(log)?.into(),
                None => Stdio::null(),
            })
            .spawn()
            .with_context(|| format!("failed to start {}", program.get_program().display()))?;
        let input = child.stdin.take().context("stdin is not piped")?;
        let output = child.stdout.take().context("stdout is not piped")?;
        let (sender, responses) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Self { child, input, responses })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a request and waits up to `timeout` for the response.
    pub fn call(&mut self, request: &Value, timeout: Duration) -> Result<Value> {
        writeln!(self.input, "{request}").context("the child process has exited")?;
        self.input.flush()?;
        let line = self.responses.recv_timeout(timeout);
        let line = line.with_context(|| format!("no response to {request}"))?;
        serde_json::from_str(&line).context(line)
    }
}

impl Drop for JsonProcess {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
