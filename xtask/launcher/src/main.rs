//! The entry point of `cargo xtask`. It has no dependencies, so `cargo xtask run` starts to compile the server at once.
//! For any other command, it compiles and runs package `xtask`.
#![allow(clippy::print_stderr, reason = "printing is a command-line tool's job")]

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let result = match server_arguments(&arguments) {
        Some(arguments) => run_server(&arguments),
        None => run_xtask(&arguments),
    };

    result.unwrap_or_else(|error| {
        eprintln!("error: {error}");
        ExitCode::FAILURE
    })
}

/// Returns the arguments for `ottla` if the command is `run`. The help text of `run` is left to `xtask`.
fn server_arguments(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let extra = match arguments {
        [command, ..] if command != "run" => return None,
        [_, first, ..] if first == "--help" || first == "-h" => return None,
        [_, first, extra @ ..] if first == "--" => extra,
        [_, extra @ ..] => extra,
        [] => return None,
    };

    let sets_log_dirs = extra.iter().any(|argument| {
        let argument = argument.to_string_lossy();
        argument.contains("log.dirs=") || argument.ends_with(".properties")
    });

    let mut all = vec![OsString::from("server")];
    all.extend_from_slice(extra);
    if !sets_log_dirs {
        all.extend(["--override".into(), "log.dirs=./data".into()]);
    }
    Some(all)
}

fn run_server(arguments: &[OsString]) -> io::Result<ExitCode> {
    if !cargo_build().args(["--package=ottla-server"]).status()?.success() {
        return Ok(ExitCode::FAILURE);
    }

    eprintln!("this is a development build; use `cargo build --release` for full performance");
    exec_sibling("ottla", arguments)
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
    exec_sibling("xtask", arguments)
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

/// Replaces this process with a program from the same directory, so that signals reach that program directly.
fn exec_sibling(name: &str, arguments: &[OsString]) -> io::Result<ExitCode> {
    let program = std::env::current_exe()?.with_file_name(name);

    // .cargo/config.toml sets this variable for rustc. Nodes, peers and benchmarks must not inherit it.
    let error = Command::new(&program).args(arguments).env_remove("MALLOC_CONF").exec();
    Err(io::Error::other(format!("failed to start {}: {error}", program.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_run_starts_the_server_and_explicit_log_dirs_take_precedence() {
        let words = |line: &str| line.split_whitespace().map(OsString::from).collect::<Vec<_>>();

        for (line, expected) in [
            ("", None),
            ("test run", None),
            ("run --help", None),
            ("run", Some("server --override log.dirs=./data")),
            ("run -- --strict", Some("server --strict --override log.dirs=./data")),
            ("run --override log.dirs=/a", Some("server --override log.dirs=/a")),
            ("run a.properties", Some("server a.properties")),
        ] {
            assert_eq!(server_arguments(&words(line)), expected.map(words), "{line}");
        }
    }
}
