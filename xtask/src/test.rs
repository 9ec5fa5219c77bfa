//! `cargo xtask test`: every check that must pass before a change is accepted.
//!
//! The workspace is compiled once, with one profile. The test programs then run two at a time, each with a time limit,
//! so that a hang is a failure. Meanwhile cargo compiles the rest: the doc tests and the embedding checks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::peers::{self, Peer, PeerStatus};
use crate::process;
use crate::summary::{self, Summary};
use crate::workspace::{self, Workspace};
use crate::{codegen, conformance, console, dag, embed, tidy};

/// Selects the checks.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Skip the conformance tests with third-party clients.
    #[arg(long)]
    no_conformance: bool,
    /// Skip the embedding checks.
    #[arg(long)]
    no_embed: bool,
    /// Run only the tests of this crate, such as `log`; may be repeated.
    #[arg(long, short, value_name = "CRATE")]
    package: Vec<String>,
    /// Run only the tests of the crates with files that differ from this revision.
    #[arg(long, value_name = "REV", num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
}

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(900);

/// The number of test programs that run concurrently; one alone would leave the CPU idle while it waits for nodes.
const WORKERS: usize = 2;

/// A test binary, or one module of the integration test binary `it`. Each has its own time limit and summary line.
pub(crate) struct TestProgram {
    /// The package's short name and the test target or module, for example `log crash`.
    pub(crate) name: String,
    /// The package's short name.
    pub(crate) package: String,
    executable: PathBuf,
    dir: PathBuf,
    /// The full names of the module's tests; empty for an entire program.
    tests: Vec<String>,
}

impl TestProgram {
    /// Whether this is the test of an application, which is not part of a regular run.
    pub(crate) fn is_application(&self) -> bool {
        peers::application_names().any(|peer| self.name == application_program(peer))
    }
}

/// Returns the name of the test program for an application's peer.
pub(crate) fn application_program(peer: &str) -> String {
    format!("conformance applications::{peer}")
}

pub(crate) struct BuildArtifacts {
    pub(crate) programs: Vec<TestProgram>,
    /// The `ottla` binary.
    pub(crate) server: Option<PathBuf>,
}

/// Runs all checks and prints the summary.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let workspace = workspace::load()?;
    if !arguments.package.is_empty() || arguments.changed.is_some() {
        return run_selected(&workspace, arguments);
    }
    let mut summary = Summary::default();
    run_static_checks(&workspace, &mut summary);
    // Peers are fetched while cargo compiles everything for the first time.
    let statuses = std::thread::scope(|scope| {
        let statuses = scope.spawn(|| peers::prepare_all(&workspace));
        summary.run_check("clippy", || {
            let clippy = ["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"];
            process::run(&mut process::cargo(&workspace.root, &clippy))
        });
        join_thread(statuses)
    });
    summary.run_check("peers", || peers::check_statuses(&statuses, peers::is_ci()));
    if statuses
        .iter()
        .any(|(peer, status)| peer.name == console::PEER && matches!(status, PeerStatus::Ready))
    {
        summary.run_check("console --check", || console::run(true));
    }
    let start = Instant::now();
    match build(&workspace, &[]) {
        Ok(artifacts) => {
            summary.record("build", 1, 0, start.elapsed());
            let compiled = std::thread::scope(|scope| {
                let compiled = scope.spawn(|| run_compile_checks(&workspace, arguments));
                run_all_programs(&workspace, &artifacts, &mut summary, arguments, &statuses);
                join_thread(compiled)
            });
            summary.append(compiled);
        }
        Err(error) => {
            eprintln!("build failed: {error:#}");
            summary.record("build", 0, 1, start.elapsed());
        }
    }
    println!("\n{}\n\n{}", peers::format_status_table(&statuses), summary.render());
    let (_, failed) = summary.totals();
    if failed == 0 { Ok(()) } else { bail!("{failed} checks or tests failed") }
}

/// Runs the static checks and the tests of some crates, without clippy, doc tests and embedding.
fn run_selected(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let changed =
        arguments.changed.as_deref().map(|it| changed_files(workspace, it)).transpose()?;
    let packages = select_crates(workspace, &arguments.package, &changed.unwrap_or_default())?;
    let mut summary = Summary::default();
    run_static_checks(workspace, &mut summary);
    if packages.is_empty() {
        eprintln!("no crate has changed");
    } else {
        eprintln!("testing {}", packages.join(", "));
        let needs_peers = packages.contains(&"conformance");
        let found = if needs_peers { peers::prepare_all(workspace) } else { Vec::new() };
        let (built, environment) =
            (build(workspace, &packages)?, [peers::unreachable_env_var(&found)]);
        run_programs(workspace, &built, &mut summary, &environment, "", |program| {
            packages.contains(&program.package.as_str()) && !program.is_application()
        });
    }
    println!("{}", summary.render());
    let (_, failed) = summary.totals();
    if failed == 0 { Ok(()) } else { bail!("{failed} checks or tests failed") }
}

/// Returns the changed and untracked files, one per line, relative to the repository root.
fn changed_files(workspace: &Workspace, revision: &str) -> Result<String> {
    let git = |arguments: &[&str]| {
        process::capture_stdout(Command::new("git").current_dir(&workspace.root).args(arguments))
    };
    let tracked = git(&["diff", "--name-only", "--no-renames", revision, "--"])?;
    Ok(format!("{tracked}\n{}", git(&["ls-files", "--others", "--exclude-standard"])?))
}

/// Returns the crates that are listed in `names` or contain a changed file.
fn select_crates<'a>(
    workspace: &'a Workspace,
    names: &[String],
    changed: &str,
) -> Result<Vec<&'a str>> {
    let packages = &workspace.packages;
    if let Some(unknown) =
        names.iter().find(|name| packages.iter().all(|it| it.short_name != **name))
    {
        let known = Vec::from_iter(packages.iter().map(|it| it.short_name.as_str()));
        bail!("unknown crate {unknown}; available crates: {}", known.join(", "));
    }
    let is_changed = |dir| changed.lines().any(|file| workspace.root.join(file).starts_with(dir));
    let selected =
        packages.iter().filter(|it| names.contains(&it.short_name) || is_changed(&it.dir));
    Ok(selected.map(|it| it.short_name.as_str()).collect())
}

fn run_static_checks(workspace: &Workspace, summary: &mut Summary) {
    summary.run_check("fmt", || {
        process::run(&mut process::cargo(&workspace.root, &["fmt", "--all", "--check"]))
    });
    summary.run_check("codegen --check", || codegen::run(true));
    summary.run_check("dag", dag::run);
    summary.run_check("tidy", tidy::run);
}

fn join_thread<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_all_programs(
    workspace: &Workspace,
    artifacts: &BuildArtifacts,
    summary: &mut Summary,
    arguments: &Arguments,
    statuses: &[(&Peer, PeerStatus)],
) {
    let unreachable = peers::unreachable_env_var(statuses);
    let with_conformance = !arguments.no_conformance;
    run_programs(workspace, artifacts, summary, std::slice::from_ref(&unreachable), "", |p| {
        (with_conformance || p.package != "conformance") && !p.is_application()
    });
    if with_conformance {
        // Repeats a few tests with three replicas of every partition.
        let environment = [unreachable, conformance::cluster_env_var()];
        run_programs(workspace, artifacts, summary, &environment, "", |p| {
            p.name == "conformance produce_consume"
        });
    }
}

/// Runs the checks that compile separately: the doc tests and the embedding checks.
fn run_compile_checks(workspace: &Workspace, arguments: &Arguments) -> Summary {
    let mut summary = Summary::default();
    run_doc_tests(workspace, &mut summary);
    if !arguments.no_embed {
        let arguments = embed::Arguments::check_all_crates();
        summary.run_check("embed --all --check", || embed::run(&arguments));
    }
    summary
}

/// Compiles the server and the test programs of `packages`, or of all packages if it is empty.
pub(crate) fn build(workspace: &Workspace, packages: &[&str]) -> Result<BuildArtifacts> {
    eprintln!("==> build");
    let mut command = process::cargo(
        &workspace.root,
        &["test", "--no-run", "--message-format", "json-render-diagnostics"],
    );
    if packages.is_empty() {
        command.arg("--workspace");
    }
    for package in packages.iter().chain(packages.first().map(|_| &"server")) {
        let known = workspace.packages.iter().find(|it| it.short_name == *package);
        command
            .arg("--package")
            .arg(&known.with_context(|| format!("unknown crate {package}"))?.name);
    }
    let text = process::capture_stdout(&mut command)?;
    let mut artifacts = BuildArtifacts { programs: Vec::new(), server: None };
    for line in text.lines() {
        let Ok(message) = serde_json::from_str::<Value>(line) else { continue };
        record_artifact(&message, &mut artifacts);
    }
    let programs = std::mem::take(&mut artifacts.programs);
    for program in programs {
        if program.name.ends_with(" it") {
            let list = process::capture_stdout(Command::new(&program.executable).arg("--list"))?;
            artifacts.programs.extend(split_by_module(&program, &list));
        } else {
            artifacts.programs.push(program);
        }
    }
    Ok(artifacts)
}

/// Splits a test program into its modules, based on its `--list` output. Each application is a separate part, and
/// so is each module of the migration, which would bring `upgrade` close to [`PROGRAM_TIMEOUT`].
fn split_by_module(program: &TestProgram, list: &str) -> Vec<TestProgram> {
    let mut modules: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for test in list.lines().filter_map(|line| line.strip_suffix(": test")) {
        let is_nested =
            ["applications::", "upgrade::migration"].iter().any(|it| test.starts_with(it));
        let depth = if is_nested { 2 } else { 1 };
        let end = test.match_indices("::").nth(depth - 1).map_or(test.len(), |(at, _)| at);
        let module = &test[..end];
        modules.entry(module).or_default().push(test.to_string());
    }
    let part = |(module, tests)| TestProgram {
        name: format!("{} {module}", program.package),
        package: program.package.clone(),
        executable: program.executable.clone(),
        dir: program.dir.clone(),
        tests,
    };
    modules.into_iter().map(part).collect()
}

fn record_artifact(message: &Value, artifacts: &mut BuildArtifacts) {
    let Some(executable) = message["executable"].as_str() else { return };
    let target = message["target"]["name"].as_str().unwrap_or_default();
    if message["profile"]["test"] != true {
        if target == "ottla" {
            artifacts.server = Some(executable.into());
        }
        return;
    }
    let manifest = PathBuf::from(message["manifest_path"].as_str().unwrap_or_default());
    let dir = manifest.parent().map(PathBuf::from).unwrap_or_default();
    let package = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let name = format!("{package} {target}");
    let executable = executable.into();
    artifacts.programs.push(TestProgram { name, package, executable, dir, tests: Vec::new() });
}

/// Runs the selected programs, limited to tests whose name contains `test_filter`, and records each program's counts.
pub(crate) fn run_programs(
    workspace: &Workspace,
    artifacts: &BuildArtifacts,
    summary: &mut Summary,
    environment: &[(&str, String)],
    test_filter: &str,
    is_selected: impl Fn(&TestProgram) -> bool,
) {
    // Workers take programs from the end of the list. The slowest start first, so that no worker is idle at the end.
    let mut pending: Vec<&TestProgram> =
        artifacts.programs.iter().filter(|p| is_selected(p)).collect();
    pending.sort_by_key(|it| {
        ["sim", "server", "conformance"].iter().position(|name| *name == it.package)
    });
    let pending = Mutex::new(pending);
    let next = || pending.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let shared_summary = Mutex::new(summary);
    let worker = || {
        while let Some(program) = next() {
            let (start, mut text) = (Instant::now(), String::new());
            let counts =
                run_program(workspace, artifacts, program, environment, test_filter, &mut text);
            // The lock keeps each program's output contiguous.
            let mut summary = shared_summary.lock().unwrap_or_else(PoisonError::into_inner);
            println!("==> {}\n{text}", program.name);
            let (passed, failed) = counts.unwrap_or_else(|error| {
                eprintln!("{}: {error:#}", program.name);
                (0, 1)
            });
            // A program without tests gets no summary line.
            if passed + failed > 0 {
                summary.record(&program.name, passed, failed, start.elapsed());
            }
        }
    };
    std::thread::scope(|scope| (0..WORKERS).for_each(|_| drop(scope.spawn(worker))));
}

/// Runs one program and counts its tests; a crash or a hang counts as one failure.
fn run_program(
    workspace: &Workspace,
    artifacts: &BuildArtifacts,
    program: &TestProgram,
    environment: &[(&str, String)],
    test_filter: &str,
    text: &mut String,
) -> Result<(usize, usize)> {
    eprintln!("==> {}", program.name);
    let mut command = Command::new(&program.executable);
    let selected: Vec<&String> =
        program.tests.iter().filter(|name| name.contains(test_filter)).collect();
    if !selected.is_empty() {
        command.arg("--exact").args(selected);
    } else if !program.tests.is_empty() {
        return Ok((0, 0));
    } else if !test_filter.is_empty() {
        command.arg(test_filter);
    }
    command.current_dir(&program.dir);
    command.envs(environment.iter().map(|(name, value)| (name, value)));
    command.env("CARGO_MANIFEST_DIR", &program.dir);
    command.env("OTTLA_PEERS", workspace::peers_dir(workspace));
    if let Some(server) = &artifacts.server {
        command.env("OTTLA_BIN", server);
    }
    let mut counts = None;
    let succeeded = process::run_with_time_limit(&mut command, PROGRAM_TIMEOUT, |line| {
        text.push_str(line);
        text.push('\n');
        counts = counts.or_else(|| summary::parse_counts(line));
    })?;
    let (passed, failed) = counts.unwrap_or((0, 0));
    Ok((passed, if succeeded { failed } else { failed.max(1) }))
}

fn run_doc_tests(workspace: &Workspace, summary: &mut Summary) {
    eprintln!("==> doc tests");
    let start = Instant::now();
    let mut command = process::cargo(&workspace.root, &["test", "--workspace", "--doc"]);
    let (mut passed, mut failed, mut text) = (0, 0, String::new());
    let result = process::run_with_time_limit(&mut command, PROGRAM_TIMEOUT, |line| {
        text.push_str(line);
        text.push('\n');
        if let Some((crate_passed, crate_failed)) = summary::parse_counts(line) {
            passed += crate_passed;
            failed += crate_failed;
        }
    });
    println!("==> doc tests\n{text}");
    let succeeded = result.context("doc tests").unwrap_or(false);
    summary.record(
        "doc tests",
        passed,
        if succeeded { failed } else { failed.max(1) },
        start.elapsed(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_files_and_names_select_their_crates() -> Result<()> {
        let workspace = workspace::load()?;
        let changed = "crates/storage-sim/src/lib.rs\ndocs/cli.md\n\nxtask/Cargo.toml";
        let mut selected = select_crates(&workspace, &["log".to_owned()], changed)?;
        selected.sort_unstable();
        assert_eq!(selected, ["log", "storage-sim", "xtask"]);
        assert!(select_crates(&workspace, &["lgo".to_owned()], "").is_err());
        Ok(())
    }

    #[test]
    fn finds_test_programs_and_server_in_cargo_messages() {
        let mut artifacts = BuildArtifacts { programs: Vec::new(), server: None };
        for message in [
            r#"{"executable":"/t/crash-1","target":{"name":"crash"},"profile":{"test":true},"manifest_path":"/r/crates/log/Cargo.toml"}"#,
            r#"{"executable":"/t/ottla","target":{"name":"ottla"},"profile":{"test":false},"manifest_path":"/r/crates/server/Cargo.toml"}"#,
            r#"{"executable":null,"target":{"name":"ottla_log"},"profile":{"test":false}}"#,
        ] {
            record_artifact(&serde_json::from_str(message).unwrap(), &mut artifacts);
        }
        assert_eq!(artifacts.server, Some("/t/ottla".into()));
        assert_eq!(artifacts.programs.len(), 1);
        assert_eq!(
            (artifacts.programs[0].name.as_str(), artifacts.programs[0].package.as_str()),
            ("log crash", "log")
        );
    }

    #[test]
    fn each_application_is_a_separate_program() {
        let program = TestProgram {
            name: "conformance it".into(),
            package: "conformance".into(),
            executable: "/t/it-1".into(),
            dir: "/r/crates/conformance".into(),
            tests: Vec::new(),
        };
        let list = "applications::flink::a: test\napplications::pipeline::b: test\n\
                    applications::spark::c: test\ngroups::d: test\n";
        let parts = split_by_module(&program, list);
        let found: Vec<_> = parts.iter().map(TestProgram::is_application).collect();
        assert_eq!(found, [true, false, true, false]);
    }

    #[test]
    fn test_program_is_split_by_module() {
        let program = TestProgram {
            name: "log it".into(),
            package: "log".into(),
            executable: "/t/it-1".into(),
            dir: "/r/crates/log".into(),
            tests: Vec::new(),
        };
        let list = "crash::model::a: test\nmodel::b: test\ncrash::c: test\nupgrade::migration::d: test\n\n4 tests, 0 benchmarks\n";
        let parts: Vec<_> = split_by_module(&program, list)
            .into_iter()
            .map(|p| (p.name, p.tests.join(" ")))
            .collect();
        let expected = [
            ("log crash", "crash::model::a crash::c"),
            ("log model", "model::b"),
            ("log upgrade::migration", "upgrade::migration::d"),
        ];
        assert_eq!(parts, expected.map(|(name, tests)| (name.to_string(), tests.to_string())));
    }
}
