//! Helpers that run external programs, with time limits and uniform error reporting.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// Returns the command `cargo ARGS`, to be run in the repository's root.
pub(crate) fn cargo(root: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // A nested cargo must not inherit the variables that the outer one set for this package.
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("CARGO_PKG_")
            || name == "CARGO_MANIFEST_DIR"
            || name == "CARGO_MANIFEST_PATH"
        {
            command.env_remove(name);
        }
    }
    command.args(arguments).current_dir(root);
    command
}

/// Runs a command to completion with inherited output. A non-zero exit code is an error that names the command.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let command_line = format_command(command);
    let status = command.status().with_context(|| format!("failed to start `{command_line}`"))?;
    if status.success() { Ok(()) } else { bail!("`{command_line}` failed with {status}") }
}

/// Runs a command to completion and returns its stdout; stderr is inherited.
pub(crate) fn capture_stdout(command: &mut Command) -> Result<String> {
    let command_line = format_command(command);
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("failed to start `{command_line}`"))?;
    if !output.status.success() {
        bail!("`{command_line}` failed with {}", output.status);
    }
    String::from_utf8(output.stdout)
        .with_context(|| format!("the output of `{command_line}` is not valid UTF-8"))
}

/// Runs a command with a time limit, passing each line of stdout to `on_line`. Returns whether it exited with code 0.
///
/// The child is killed at the limit, so that a hanging test cannot block the run.
pub(crate) fn run_with_time_limit(
    command: &mut Command,
    limit: Duration,
    mut on_line: impl FnMut(&str),
) -> Result<bool> {
    let command_line = format_command(command);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("failed to start `{command_line}`"))?;
    let stdout = child.stdout.take().context("stdout is not piped")?;
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for text in BufReader::new(stdout).lines().map_while(Result::ok) {
            if sender.send(text).is_err() {
                return;
            }
        }
    });
    let deadline = Instant::now() + limit;
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match receiver.recv_timeout(remaining) {
            Ok(text) => on_line(&text),
            Err(std::sync::mpsc::RecvTimeoutError::Disconnected) => break,
            Err(std::sync::mpsc::RecvTimeoutError::Timeout) => {
                child.kill().ok();
                child.wait().ok();
                eprintln!("`{command_line}` timed out after {} s and was killed", limit.as_secs());
                return Ok(false);
            }
        }
    }
    Ok(child.wait()?.success())
}

/// Whether a program with this name is on the `PATH`.
pub(crate) fn is_on_path(program: &str) -> bool {
    let Some(path) = std::env::var_os("PATH") else { return false };
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

fn format_command(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|a| a.to_string_lossy().into_owned()));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_program_is_killed_at_the_limit() {
        let start = Instant::now();
        let succeeded = run_with_time_limit(
            Command::new("tail").args(["-f", "/dev/null"]),
            Duration::from_millis(50),
            |_| (),
        );
        assert!(!succeeded.unwrap());
        assert!(start.elapsed() < Duration::from_secs(10));
    }

    #[test]
    fn error_names_the_failing_command() {
        let error = run(Command::new("false").arg("--flag")).unwrap_err();
        assert!(format!("{error}").contains("`false --flag`"), "{error}");
    }
}
