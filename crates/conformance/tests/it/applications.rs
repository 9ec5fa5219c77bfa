//! Stream processors and frameworks move records through the broker, while the broker or the application is killed.
//! Object stores other than MinIO serve as remote storage.
//!
//! These tests need large downloads and take minutes, so only `cargo xtask conformance --only applications` runs them.
//! Each module is named after its peer, and verifies its row in docs/reference/compatibility.md.

/// Skips the test if its peer has not been fetched, for example under a plain `cargo test`.
macro_rules! ensure_peer {
    ($peer:literal) => {
        if !::ottla_testkit::peer_path($peer).is_dir() {
            ::ottla_testkit::report_skip(module_path!(), $peer, "it has not been fetched");
            return Ok(());
        }
    };
}

mod azurite;
mod debezium;
mod flink;
mod pipeline;
mod postgresql;
mod quix;
mod seaweedfs;
mod spark;
mod spring;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{peer_path, run_with_timeout};

use crate::client_matrix::table::Table;

/// The timeout for each step. A large JVM needs minutes to start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(400);

const JVM_FLAGS: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx768m"];

/// Compiles a peer's `Copy.java` into `dir`, and returns a command that runs it there with the peer's jars.
fn java_command(peer: &str, dir: &Path, flags: &[&str]) -> Result<Command> {
    let class_path = format!("{}/*:{}", libs_dir(peer).display(), dir.display());
    let mut javac = Command::new("javac");
    javac.args(JVM_FLAGS.map(|flag| format!("-J{flag}")));
    javac.args(["-proc:none", "-cp", &class_path, "-d"]).arg(dir);
    run(javac.arg(sources_dir(peer).join("Copy.java")), "")?;
    let mut java = Command::new("java");
    java.args(JVM_FLAGS).args(flags).arg(format!("-Djava.io.tmpdir={}", dir.display()));
    // Kafka's clients log their whole config, which would push the errors out of a failed test's report.
    java.arg("-Dorg.slf4j.simpleLogger.log.org.apache.kafka=warn");
    java.args(["-cp", &class_path, "Copy"]).current_dir(dir);
    Ok(java)
}

fn sources_dir(peer: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(peer)
}

fn libs_dir(peer: &str) -> PathBuf {
    peer_path(peer).join("libs")
}

/// Runs a program that must succeed, and returns its trimmed stdout.
fn run(command: &mut Command, stdin: &str) -> Result<String> {
    let output = run_with_timeout(command, stdin, TIMEOUT)?;
    ensure!(output.code == Some(0), "{command:?} failed:\n{}{}", output.stdout, output.stderr);
    Ok(output.stdout.trim().to_owned())
}

/// Returns the version of an artifact among a peer's jars.
fn jar_version(peer: &str, artifact: &str) -> Result<String> {
    let version = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let version = name.strip_prefix(artifact)?.strip_prefix('-')?.strip_suffix(".jar")?;
        version.starts_with(|c: char| c.is_ascii_digit()).then(|| version.to_owned())
    };
    let found = std::fs::read_dir(libs_dir(peer))?.flatten().find_map(version);
    found.with_context(|| format!("peer {peer} has no jar of {artifact}"))
}

/// Compares the results of a test that has passed with its row in docs/reference/compatibility.md.
fn check_documented(name: &str, version: String, faults: &str, result: &str) -> Result<()> {
    let table = Table { first_column: "framework", columns: &["version", "faults", "result"] };
    table.check(name, &[version, faults.to_owned(), result.to_owned()])
}
