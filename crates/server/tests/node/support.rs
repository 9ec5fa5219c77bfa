//! Helpers shared by all modules: running the binary under test and checking its output.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
pub(crate) use ottla_testkit::http_get;
use ottla_testkit::{
    Cluster, Node, NodeKind, NodeOptions, NodeSet, NodeSetBuilder, Process, ProgramOutput, Role,
    run_with_timeout, select_ottla_binary,
};
use serde_json::Value;

/// Timeout of a command, long enough for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The binary under test. Calling this also makes `ottla_testkit` use that binary.
pub(crate) fn binary() -> PathBuf {
    select_ottla_binary(env!("CARGO_BIN_EXE_ottla"))
}

/// An `ottla` command that ignores the caller's brokers, profiles and `OTTLA_LOG`.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments).env_remove("OTTLA_BROKERS").env_remove("OTTLA_LOG");
    command.env_remove("OTTLA_PROFILE").env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// Runs a command to completion.
pub(crate) fn run_ottla(arguments: &[&str]) -> Result<ProgramOutput> {
    run_ottla_with_input(arguments, "")
}

pub(crate) fn run_ottla_with_input(arguments: &[&str], stdin: &str) -> Result<ProgramOutput> {
    run_with_timeout(&mut command(arguments), stdin, TIMEOUT)
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn run_ok(arguments: &[&str], stdin: &str) -> Result<String> {
    let result = run_ottla_with_input(arguments, stdin)?;
    ensure!(
        result.code == Some(0),
        "{arguments:?} exited with {:?}: {}",
        result.code,
        result.stderr
    );
    Ok(result.stdout)
}

/// As [`run_ok`], with these bootstrap servers and this client properties file.
pub(crate) fn run_ok_with_config(
    settings: &Path,
    brokers: &str,
    arguments: &[&str],
    stdin: &str,
) -> Result<String> {
    let settings = settings.to_str().context("path")?;
    let connection_args = ["-b", brokers, "--timeout", "30", "--command-config", settings];
    run_ok(&[&connection_args, arguments].concat(), stdin)
}

/// Runs a command that must succeed, and parses its JSON.
pub(crate) fn run_json(arguments: &[&str]) -> Result<Value> {
    let text = run_ok(&[arguments, &["-o", "json"]].concat(), "")?;
    serde_json::from_str(&text).with_context(|| text)
}

/// A formatted node that is not started.
pub(crate) fn formatted_node(options: NodeOptions) -> Result<Node> {
    binary();
    let node = Node::prepare(options)?;
    node.format(NodeKind::Ottla)?;
    Ok(node)
}

pub(crate) fn running_node(options: NodeOptions) -> Result<Node> {
    let mut node = formatted_node(options)?;
    node.start_as(NodeKind::Ottla)?;
    Ok(node)
}

/// As [`NodeSet::builder`], with the binary under test.
pub(crate) fn node_set(count: u32, role: Role, options: &NodeOptions) -> NodeSetBuilder {
    binary();
    NodeSet::builder(count, role, options)
}

/// Starts a node without waiting for it, with its output in a new file `log`.
pub(crate) fn launch(node: &Node, log: &str) -> Result<Process> {
    Process::start(&mut command(&["server", &properties_path(node)]), &node.dir().join(log))
}

/// The path of a node's `server.properties`, as a command-line argument.
pub(crate) fn properties_path(node: &Node) -> String {
    node.properties_file().display().to_string()
}

/// Checks the exit code and the standard error of a command that has failed.
pub(crate) fn check_failure(
    case: &str,
    result: &ProgramOutput,
    code: i32,
    expected: &[&str],
) -> Result<()> {
    ensure!(result.code == Some(code), "{case} exited with {:?}: {}", result.code, result.stderr);
    for text in expected {
        ensure!(
            result.stderr.contains(text),
            "{case}: stderr does not contain {text:?}: {}",
            result.stderr
        );
    }
    Ok(())
}

/// The value of a node's metric, selected by name and labels.
pub(crate) fn metric(cluster: &Cluster, node: u64, series: &str) -> Option<f64> {
    let (_, text) = http_get(cluster.node_info(node)["http"].as_str()?, "/metrics").ok()?;
    let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
    text.lines().find_map(value)
}

/// Runs a command line, split at spaces, against these brokers.
pub(crate) fn run_line(brokers: &str, line: &str, stdin: &str) -> Result<ProgramOutput> {
    run_ottla_with_input(&Vec::from_iter(["-b", brokers].into_iter().chain(line.split(' '))), stdin)
}

/// As [`run_line`], for a command that must succeed and print `stderr_text` on its standard error. Returns its standard
/// output. If `stderr_text` is empty, the command must print no warning.
pub(crate) fn check_line(
    brokers: &str,
    line: &str,
    stdin: &str,
    stderr_text: &str,
) -> Result<String> {
    let result = run_line(brokers, line, stdin)?;
    check_failure(line, &result, 0, &[stderr_text])?;
    let has_warning = result.stderr.contains("warning:");
    ensure!(!has_warning || !stderr_text.is_empty(), "{line}: {}", result.stderr);
    Ok(result.stdout)
}

/// Runs one of Kafka's tools, with arguments that are separated by spaces, and returns its standard output.
pub(crate) fn run_kafka_tool(name: &str, brokers: &str, line: &str) -> Result<String> {
    let mut tool = command(&["--bootstrap-server", brokers]);
    std::os::unix::process::CommandExt::arg0(&mut tool, name).args(line.split_whitespace());

    let result = run_with_timeout(&mut tool, "", Duration::from_secs(60))?;
    check_failure(line, &result, 0, &[])?;
    Ok(result.stdout)
}

/// `assignment` is as for `kafka-topics.sh`, and `configs` are `KEY=VALUE` pairs, separated by spaces.
pub(crate) fn create_assigned_topic(
    brokers: &str,
    topic: &str,
    assignment: &str,
    configs: &str,
) -> Result<()> {
    let configs =
        Vec::from_iter(configs.split_whitespace().map(|it| format!("--config {it}"))).join(" ");
    let line = format!("--create --topic {topic} --replica-assignment {assignment} {configs}");

    run_kafka_tool("kafka-topics.sh", brokers, &line).map(drop)
}
