//! Runs many of Kafka's tools in one JVM, which is much faster than starting a JVM for each.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use ottla_testkit::{Java, ProgramOutput, peer_path};
use serde_json::json;

use crate::json_process::JsonProcess;
use crate::setup::tool_class;

const TOOL_TIMEOUT: Duration = Duration::from_secs(60);

/// A JVM that runs Kafka's tools on request.
#[derive(Debug)]
pub struct ToolRunner(JsonProcess);

impl ToolRunner {
    /// Starts the JVM with `dir` as its working directory.
    pub fn start(dir: &Path) -> Result<Self> {
        let java = Java::find()?;
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/tools");
        let classes: PathBuf = peer_path("java/tools");
        java.compile(&sources, &classes)?;
        let java = java.with_flags(&[
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Xmx1g",
            "-Djava.security.manager=allow",
            // Log lines are not part of a tool's output.
            "-Dorg.apache.logging.log4j.level=OFF",
        ]);
        let mut command = java.command(&[&classes], "Tools");
        JsonProcess::start(command.current_dir(dir)).map(Self)
    }

    /// Runs a tool by script name.
    pub fn run(&mut self, tool: &str, args: &[String], stdin: &str) -> Result<ProgramOutput> {
        let class = tool_class(tool)?;
        let command = json!({"class": class, "arguments": args, "stdin": stdin});
        let response = self.0.call(&command, TOOL_TIMEOUT)?;
        let text = |name: &str| response[name].as_str().unwrap_or_default().to_string();
        let Some(code) = response["code"].as_i64() else { bail!("no exit code in {response}") };
        let code = i32::try_from(code).ok();
        Ok(ProgramOutput { code, stdout: text("stdout"), stderr: text("stderr") })
    }
}
