//! Runs many of Kafka's tools in one JVM, which is much faster than starting a JVM for each.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use ottla_testkit::{Java, Ran, peers_folder};
use serde_json::json;

use crate::dialogue::Dialogue;
use crate::setup::tool_class;

/// The timeout for one tool run.
const LIMIT: Duration = Duration::from_secs(60);

/// A JVM that runs Kafka's tools on request.
#[derive(Debug)]
pub struct Tools(Dialogue);

impl Tools {
    /// Starts the JVM with `folder` as its working directory.
    pub fn start(folder: &Path) -> Result<Self> {
        let java = Java::find()?;
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/tools");
        let classes: PathBuf = peers_folder().join("java/tools");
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
        Dialogue::start(command.current_dir(folder)).map(Self)
    }

    /// Runs a tool by script name.
    pub fn run(&mut self, tool: &str, words: &[String], stdin: &str) -> Result<Ran> {
        let class = tool_class(tool)?;
        let command = json!({"class": class, "arguments": words, "stdin": stdin});
        let answer = self.0.ask(&command, LIMIT)?;
        let text = |name: &str| answer[name].as_str().unwrap_or_default().to_string();
        let Some(code) = answer["code"].as_i64() else { bail!("no exit code in {answer}") };
        let code = i32::try_from(code).ok();
        Ok(Ran { code, stdout: text("stdout"), stderr: text("stderr") })
    }
}
