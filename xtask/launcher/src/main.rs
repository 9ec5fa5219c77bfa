//! The entry point of `cargo xtask`. It has no dependencies, so `cargo xtask run` starts to compile the server at once.
//! For any other command, it compiles and runs package `xtask`.
#![allow(clippy::print_stderr, reason = "printing is a command-line tool's job")]

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// The value of `MALLOC_CONF` that .cargo/config.toml sets for rustc.
const RUSTC_MALLOC_CONF: &str = "thp:always,metadata_thp:always";

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let result = match parse_run(&arguments) {
        Some(options) => run_server(&options),
        None => run_xtask(&arguments),
    };

    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

/// The options of `cargo xtask run`.
#[derive(Debug, PartialEq)]
struct RunOptions<'a> {
    is_release: bool,
    server_arguments: &'a [OsString],
}

/// Returns `None` for any command but `run`. The help text of `run` is left to `xtask` too.
fn parse_run(arguments: &[OsString]) -> Option<RunOptions<'_>> {
    let options = arguments.strip_prefix(&["run".into()])?;
    let after_release = options.strip_prefix(&["--release".into()]);

    let server_arguments = match after_release.unwrap_or(options) {
        [first, ..] if first == "--help" || first == "-h" => return None,
        [first, rest @ ..] if first == "--" => rest,
        rest => rest,
    };
    Some(RunOptions { is_release: after_release.is_some(), server_arguments })
}

fn run_server(options: &RunOptions<'_>) -> io::Result<ExitCode> {
    let mut build = cargo_build();
    build.arg("--package=ottla-server");
    if options.is_release {
        build.arg("--release");
    }

    if !build.status()?.success() {
        return Ok(ExitCode::FAILURE);
    }

    let arguments = [&["server".into()], options.server_arguments].concat();
    if options.is_release {
        return exec_built("../release/ottla", &arguments);
    }

    eprintln!("this is a development build; use `cargo xtask run --release` for full performance");
    exec_built("ottla", &arguments)
}

/// Uses the features and the compiler wrapper of the test build, which can then reuse everything that this compiles.
fn run_xtask(arguments: &[OsString]) -> io::Result<ExitCode> {
    let mut build = cargo_build();
    build.args(["--package=xtask", "--package=xtask-features", "--bin=xtask"]);
    build.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");

    // Only the first build is long enough to need progress output.
    if std::env::current_exe()?.with_file_name("xtask").exists() {
        build.arg("--quiet");
    }

    if !build.status()?.success() {
        return Ok(ExitCode::FAILURE);
    }
    exec_built("xtask", arguments)
}

fn cargo_build() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.arg("build");

    // Some build scripts run again if they inherit the variables that the outer cargo set for this package.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Replaces this process with a program, so that signals reach it directly. `path` is relative to this one's directory.
fn exec_built(path: &str, arguments: &[OsString]) -> io::Result<ExitCode> {
    let program = std::env::current_exe()?.with_file_name(path);
    let mut command = Command::new(&program);

    // Nodes, peers and benchmarks must not inherit the value for rustc. A user's own value must reach xtask's builds.
    if std::env::var_os("MALLOC_CONF").is_some_and(|value| value == RUSTC_MALLOC_CONF) {
        command.env_remove("MALLOC_CONF");
    }

    let error = command.args(arguments).exec();
    Err(io::Error::other(format!("failed to start {}: {error}", program.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocator_setting_matches_the_cargo_config() {
        let config = include_str!("../../../.cargo/config.toml");
        assert!(config.contains(&format!("MALLOC_CONF = {RUSTC_MALLOC_CONF:?}")));
    }

    #[test]
    fn only_run_starts_the_server_and_adds_no_arguments() {
        let words = |line: &str| line.split_whitespace().map(OsString::from).collect::<Vec<_>>();

        for line in ["", "test run", "run --help", "run --release -h"] {
            assert_eq!(parse_run(&words(line)), None, "{line}");
        }

        for (line, is_release, arguments) in [
            ("run", false, ""),
            ("run -- --strict", false, "--strict"),
            ("run a.conf", false, "a.conf"),
            ("run --release -- a.conf", true, "a.conf"),
        ] {
            let expected = RunOptions { is_release, server_arguments: &words(arguments) };
            assert_eq!(parse_run(&words(line)), Some(expected), "{line}");
        }
    }
}
