//! Packages the `ottla` binary under test with `cargo xtask dist`, then installs and runs the packages as described in
//! docs/start/install.md.
//!
//! Everything runs in namespaces with an isolated network, which requires root; otherwise the tests are skipped.
#![allow(clippy::indexing_slicing, reason = "a missing field should fail the test")]

mod chart;
mod container;
mod entrypoints;
mod host_install;
mod image;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{ottla_binary, peers_dir, report_skip, run_with_timeout};

const INSTALL_PAGE: &str = include_str!("../../../docs/start/install.md");
const TIMEOUT: Duration = Duration::from_secs(120);
const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Returns true, and reports the skip, if the test cannot run on this machine.
fn should_skip(peer: &str) -> bool {
    let test = std::thread::current().name().unwrap_or("?").to_owned();
    let missing = [peer, "containers"]
        .into_iter()
        .find(|peer| !peers_dir().join(peer).join("fetched.lock").exists());
    match missing {
        Some(peer) => report_skip(&test, peer, "the peer has not been fetched"),
        None if capture_stdout(Command::new("unshare").args(["--net", "true"])).is_err() => {
            report_skip(&test, peer, "namespaces require root")
        }
        None => return false,
    }
    true
}

/// Runs a command, which must succeed, and returns its stdout.
fn capture_stdout(command: &mut Command) -> Result<String> {
    let result = run_with_timeout(command, "", TIMEOUT)?;
    ensure!(
        result.code == Some(0),
        "{command:?} exited with {:?}\n{}{}",
        result.code,
        result.stdout,
        result.stderr
    );
    Ok(result.stdout)
}

/// Returns a command for a program from the fetched tools or the host.
fn tool_command(program: &str) -> Command {
    let (tools, helm) =
        (peers_dir().join("containers").display().to_string(), peers_dir().join("helm/conda/bin"));
    let libraries = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    let mut command = Command::new(program);
    command.env(
        "PATH",
        format!(
            "{tools}/usr/bin:{tools}/usr/sbin:{tools}/bin:{}:/usr/sbin:/usr/bin:/bin",
            helm.display()
        ),
    );
    command.env("LD_LIBRARY_PATH", format!("{tools}/usr/{libraries}:{tools}/{libraries}"));
    command
}

/// Returns a directory with the packages, which are copied from `OTTLA_PACKAGES` or else built on first use.
fn packages_dir() -> Result<&'static Path> {
    static PACKAGES_DIR: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    shared_dir(&PACKAGES_DIR, "packages", |dir| {
        if let Some(prebuilt) = std::env::var_os("OTTLA_PACKAGES") {
            return capture_stdout(Command::new("cp").arg("-RT").arg(prebuilt).arg(dir)).map(drop);
        }
        let binary = dir.join("stripped");
        capture_stdout(Command::new("strip").arg(ottla_binary()?).arg("-o").arg(&binary))?;
        capture_stdout(
            Command::new(env!("CARGO_BIN_EXE_xtask"))
                .args(["dist", "--binary"])
                .arg(&binary)
                .arg("--out")
                .arg(dir),
        )
        .map(drop)
    })
}

/// Returns a directory that is populated once per test run.
fn shared_dir(
    cell: &'static OnceLock<Result<PathBuf, String>>,
    name: &str,
    fill: impl Fn(&Path) -> Result<()>,
) -> Result<&'static Path> {
    let result = cell.get_or_init(|| {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        let _ = std::fs::remove_dir_all(&dir);
        let filled = std::fs::create_dir_all(&dir).map_err(Into::into).and_then(|()| fill(&dir));
        filled.map(|()| dir).map_err(|error| format!("{error:#}"))
    });
    result.as_deref().map_err(|error| anyhow::anyhow!("{error}"))
}

/// Returns the commands in the first code block under a heading of docs/start/install.md.
fn documented_commands(heading: &str) -> Result<String> {
    shell_block(INSTALL_PAGE, heading, 0)
}

/// Returns the shell code block with this index under a heading of a page.
fn shell_block(page: &str, heading: &str, index: usize) -> Result<String> {
    let section = page.split_once(&format!("\n## {heading}\n")).context("no such heading")?.1;
    let block = section
        .split("```")
        .nth(2 * index + 1)
        .and_then(|block| block.strip_prefix("sh\n"))
        .context("the section has no such shell code block")?;
    Ok(block.replace("amd64", ARCHITECTURE))
}

#[test]
fn readme_commands_appear_in_the_install_guide() -> Result<()> {
    let block = include_str!("../../../README.md")
        .split("```")
        .nth(1)
        .context("the README has no code block")?;
    for command in block.lines().skip(1).filter_map(|line| line.split(" #").next()) {
        ensure!(INSTALL_PAGE.contains(command.trim()), "{command}");
    }
    Ok(())
}
