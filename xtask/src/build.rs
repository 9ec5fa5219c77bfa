//! Compiles and lints the tests in one pass, with Clippy as the compiler. See docs/decisions/build-time.md.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::features::FeatureSet;
use crate::process;
use crate::workspace::{self, Package, Workspace};

/// The result of one cargo invocation.
#[derive(Default)]
pub(crate) struct Artifacts {
    pub(crate) programs: Vec<TestProgram>,
    /// The distinct warnings of rustc and Clippy. Cargo repeats them for crates that are up to date.
    pub(crate) warnings: BTreeSet<String>,
    server: Option<PathBuf>,
}

/// A compiled test target.
#[derive(Clone, Debug)]
pub(crate) struct TestProgram {
    /// The package's short name.
    pub(crate) package: String,
    /// The name of the integration test or benchmark; `None` for unit tests.
    pub(crate) target: Option<String>,
    pub(crate) executable: PathBuf,
    /// The package's directory.
    pub(crate) dir: PathBuf,
}

/// How a build differs from a development build.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    Regular,
    /// With the OpenSSL of the packages, even if the system has one.
    VendoredOpenSsl,
    /// With profile `simulation`.
    Optimized,
}

impl Variant {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Regular => "regular",
            Self::VendoredOpenSsl => "vendored-openssl",
            Self::Optimized => "optimized",
        }
    }
}

/// Returns a cargo command that lints the workspace's crates while it compiles them.
pub(crate) fn linting_cargo(subcommand: &str) -> Command {
    let mut command = process::cargo(&workspace::root(), &[subcommand]);
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    command
}

/// Returns `cargo test` for an integration test of the `ottla` binary, which reuses the build of `cargo xtask test`.
/// Further arguments go to the test program.
pub(crate) fn integration_test_command(package: &str, target: &str) -> Command {
    let mut command = linting_cargo("test");
    command.args(FeatureSet::Shipped.cargo_arguments(&[]));
    command.args(["--package", package, "--test", target, "--"]);
    command
}

/// Compiles all targets of packages that have the same feature set.
pub(crate) fn compile_tests(
    workspace: &Workspace,
    features: FeatureSet,
    packages: &[&Package],
    variant: Variant,
) -> Result<Artifacts> {
    let mut command = build_command(variant);
    command.args(features.cargo_arguments(packages));
    command.args(["--tests", "--keep-going"]);
    if variant == Variant::Regular {
        command.args(["--benches", "--examples"]);
    }
    compile(workspace, &mut command)
}

/// Compiles `ottla` with the features that ship. Returns a path that other builds do not replace.
pub(crate) fn compile_server(workspace: &Workspace, variant: Variant) -> Result<PathBuf> {
    let mut command = build_command(variant);
    command.args(["--package=ottla-server", "--bin=ottla"]);
    let built = compile(workspace, &mut command)?.server.context("cargo built no `ottla`")?;

    let dir = workspace.target.join("tested").join(variant.name());
    std::fs::create_dir_all(&dir)?;

    // Nodes of another run may be using the path, so an unchanged binary stays in place.
    let stable = dir.join("ottla");
    let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
    if modified(&stable) != modified(&built) {
        let staged = dir.join(format!("ottla-{}", std::process::id()));
        if std::fs::hard_link(&built, &staged).is_err() {
            std::fs::copy(&built, &staged)?;
        }
        std::fs::rename(staged, &stable)?;
    }
    Ok(stable)
}

fn build_command(variant: Variant) -> Command {
    if variant == Variant::Optimized {
        // Clippy would turn off rustc's own optimizations.
        return process::cargo(&workspace::root(), &["build", "--profile=simulation"]);
    }

    let mut command = linting_cargo("build");
    if variant == Variant::VendoredOpenSsl {
        command.env("OPENSSL_NO_VENDOR", "0");
        // With a different setting, cargo keeps these artifacts beside those of the regular build.
        command.arg("--config=profile.dev.package.openssl-sys.opt-level=1");
    }
    command
}

/// Runs a cargo command that compiles, and prints the diagnostics.
pub(crate) fn compile(workspace: &Workspace, command: &mut Command) -> Result<Artifacts> {
    command.arg("--message-format=json").stdout(Stdio::piped());
    let mut cargo = command.spawn().context("failed to start cargo")?;
    let messages = BufReader::new(cargo.stdout.take().context("stdout is not piped")?);

    let mut artifacts = Artifacts::default();
    for line in messages.lines() {
        let line = line?;
        match serde_json::from_str(&line) {
            Ok(message) => artifacts.record(workspace, &message)?,
            Err(_) => eprintln!("{line}"),
        }
    }

    ensure!(cargo.wait()?.success(), "the code does not compile; see the errors above");
    Ok(artifacts)
}

impl Artifacts {
    fn record(&mut self, workspace: &Workspace, message: &Value) -> Result<()> {
        if let Some(diagnostic) = message["message"]["rendered"].as_str() {
            let is_warning = message["message"]["level"] == "warning";
            if !is_warning || self.warnings.insert(diagnostic.to_owned()) {
                eprint!("{diagnostic}");
            }
        }

        let Some(executable) = message["executable"].as_str() else { return Ok(()) };
        let target = &message["target"];
        if message["profile"]["test"] != true {
            if target["name"] == "ottla" {
                self.server = Some(executable.into());
            }
            return Ok(());
        }

        // Most benchmarks are compiled only to be linted.
        if target["test"] != true {
            return Ok(());
        }

        let manifest = Path::new(message["manifest_path"].as_str().unwrap_or_default());
        let package = workspace.package_of(manifest).context("a test belongs to no package")?;
        let name = match target["kind"][0].as_str() {
            Some("lib" | "bin") => None,
            _ => target["name"].as_str().map(str::to_owned),
        };
        self.programs.push(TestProgram {
            package: package.short_name.clone(),
            target: name,
            executable: executable.into(),
            dir: package.dir.clone(),
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_test_programs_server_and_warnings_in_cargo_messages() -> Result<()> {
        let workspace = workspace::load()?;
        let executable = |name: &str, kind: &str, is_test_build: bool| {
            json!({
                "executable": format!("/t/{name}"),
                "target": {"name": name, "kind": [kind], "test": kind != "bench"},
                "profile": {"test": is_test_build},
                "manifest_path": workspace.root.join("crates/log/Cargo.toml"),
            })
        };
        let warning = json!({"message": {"level": "warning", "rendered": "unused\n"}});

        let mut artifacts = Artifacts::default();
        for message in [
            executable("crash", "test", true),
            executable("ottla_log", "lib", true),
            executable("speed", "bench", true),
            executable("ottla", "bin", false),
            json!({"executable": null}),
            warning.clone(),
            warning,
        ] {
            artifacts.record(&workspace, &message)?;
        }

        let programs = artifacts.programs.iter();
        let names = programs.map(|program| (program.package.as_str(), program.target.as_deref()));
        assert_eq!(Vec::from_iter(names), [("log", Some("crash")), ("log", None)]);
        assert_eq!(artifacts.server, Some("/t/ottla".into()));
        assert_eq!(artifacts.warnings.len(), 1);
        Ok(())
    }
}
