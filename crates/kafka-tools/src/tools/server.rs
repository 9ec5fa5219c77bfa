//! `kafka-server-start` and `kafka-server-stop`: wrappers around `ottla server` for scripts and systemd units written
//! for Kafka.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ottla_sys::{ProcessSignal, RunningProgram};

use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};

/// Replaces this process with the server, or with `-daemon` starts the server in the background.
pub(super) fn start(arguments: &[String]) -> ToolResult<()> {
    let in_background = arguments.first().is_some_and(|first| first == "-daemon");
    let arguments = arguments.get(usize::from(in_background)..).unwrap_or_default();
    if arguments.is_empty() {
        return Err(EarlyExit::fail_with_stdout(
            "USAGE: kafka-server-start.sh [-daemon] server.properties [--override property=value]*",
        ));
    }

    let mut node = Command::new(std::env::current_exe()?);
    node.arg0("ottla").arg("server").args(arguments);
    if !in_background {
        return Err(node.exec().into());
    }

    let dir = std::env::var_os("LOG_DIR").map_or_else(default_log_dir, PathBuf::from);
    let path = dir.join("kafkaServer.out");
    let log = std::fs::create_dir_all(&dir)
        .and_then(|()| File::options().create(true).append(true).open(&path));
    let log = log.map_err(|error| {
        EarlyExit::fail_with_stderr(format!(
            "{}: {error}. Set LOG_DIR to a writable directory.",
            path.display()
        ))
    })?;

    // A separate process group keeps terminal signals away from the server.
    node.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
    Ok(())
}

/// Kafka's default `LOG_DIR` for application logs: `../logs` relative to the script's directory, or `./logs` if the
/// script was found through `PATH`.
fn default_log_dir() -> PathBuf {
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let bin = program.parent().filter(|bin| !bin.as_os_str().is_empty());
    bin.map_or_else(|| "logs".into(), |bin| bin.join("../logs"))
}

/// Signals all nodes on this machine, or only those with the given id or role. Does not wait for them to exit.
pub(super) fn stop(arguments: &[String]) -> ToolResult<()> {
    let filters = [("--node-id=", "node.id"), ("--process-role=", "process.roles")];
    // Reject unknown arguments: Kafka's script ignores a mistyped filter and stops all nodes.
    if !arguments.iter().all(|arg| filters.iter().any(|(option, _)| arg.starts_with(option))) {
        return Err(EarlyExit::fail_with_stdout(
            "USAGE: kafka-server-stop.sh [--node-id=ID | --process-role=ROLES]",
        ));
    }

    // A config key and the value that it must have. `--node-id` takes precedence over `--process-role`.
    let filter = filters.iter().find_map(|(option, key)| {
        let value = arguments.iter().find_map(|arg| arg.strip_prefix(option))?;
        Some((*key, value))
    });

    let signal = match std::env::var("SIGNAL").unwrap_or_default().trim_start_matches("SIG") {
        "" | "TERM" | "INT" | "15" | "2" => ProcessSignal::Terminate,
        "KILL" | "9" => ProcessSignal::Kill,
        other => {
            return Err(EarlyExit::fail_with_stderr(format!(
                "Unsupported SIGNAL {other}: expected TERM, INT or KILL"
            )));
        }
    };

    let mut nodes = ottla_sys::running_programs()?;
    nodes.retain(|process| {
        is_server_command(&process.arguments)
            && filter.is_none_or(|(key, value)| {
                node_configs(process).get(key).map(str::trim) == Some(value)
            })
    });
    if nodes.is_empty() {
        return Err(EarlyExit::fail_with_stdout("No kafka server to stop"));
    }

    let mut failures = Vec::new();
    for process in &nodes {
        if let Err(error) = ottla_sys::send_signal(process.pid, signal) {
            failures.push(format!("process {}: {error}", process.pid));
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(EarlyExit::fail_with_stderr(failures.join("\n"))) }
}

fn is_server_command(arguments: &[String]) -> bool {
    matches!(arguments, [program, command, ..] if Path::new(program).ends_with("ottla") && command == "server")
}

/// A running node's configs, from its properties file and its `--override` arguments.
fn node_configs(node: &RunningProgram) -> Properties {
    let args = || node.arguments.iter().skip(2);
    let file = args().map(|arg| node.directory.join(arg)).find(|path| path.is_file());
    let mut node_configs =
        Properties::load_optional(file.as_deref().and_then(Path::to_str)).unwrap_or_default();
    node_configs
        .extend(&args().map(|arg| arg.trim_start_matches("--override=")).collect::<Vec<_>>());
    node_configs
}
