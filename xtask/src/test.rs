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

use crate::peers::{self, Peer, Status};
use crate::process;
use crate::summary::{self, Summary};
use crate::workspace::{self, Workspace};
use crate::{codegen, conformance, dag, embed, tidy};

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

/// The time limit for one test program.
const PROGRAM_LIMIT: Duration = Duration::from_secs(900);

/// The number of test programs that run concurrently. They often wait for their child processes.
const LANES: usize = 2;

/// A compiled test program, or one module of the `it` program. Each has its own time limit and summary line.
pub(crate) struct Program {
    /// The package followed by the target or module, for example `log crash`.
    pub(crate) name: String,
    /// The package's short name.
    pub(crate) package: String,
    executable: PathBuf,
    folder: PathBuf,
    /// The full names of the module's tests; empty for an entire program.
    tests: Vec<String>,
}

/// The executables produced by one build.
pub(crate) struct Built {
    pub(crate) programs: Vec<Program>,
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
    static_checks(&workspace, &mut summary);
    // Peers are fetched while cargo compiles everything for the first time.
    let found = std::thread::scope(|scope| {
        let found = scope.spawn(|| peers::prepare_all(&workspace));
        summary.check("clippy", || {
            let clippy = ["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"];
            process::run(&mut process::cargo(&workspace.root, &clippy))
        });
        joined(found)
    });
    summary.check("peers", || peers::verdict(&found, peers::is_ci()));
    let start = Instant::now();
    match build(&workspace, &[]) {
        Ok(built) => {
            summary.note("build", 1, 0, start.elapsed());
            let compiled = std::thread::scope(|scope| {
                let compiled = scope.spawn(|| compile_rest(&workspace, arguments));
                run_all_programs(&workspace, &built, &mut summary, arguments, &found);
                joined(compiled)
            });
            summary.append(compiled);
        }
        Err(error) => {
            eprintln!("build failed: {error:#}");
            summary.note("build", 0, 1, start.elapsed());
        }
    }
    println!("\n{}\n\n{}", peers::table(&found), summary.render());
    let (_, failed) = summary.totals();
    if failed == 0 { Ok(()) } else { bail!("{failed} checks or tests failed") }
}

/// Runs the static checks and the tests of some crates, without clippy, doc tests and embedding.
fn run_selected(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let changed =
        arguments.changed.as_deref().map(|it| changed_files(workspace, it)).transpose()?;
    let packages = select(workspace, &arguments.package, &changed.unwrap_or_default())?;
    let mut summary = Summary::default();
    static_checks(workspace, &mut summary);
    if packages.is_empty() {
        eprintln!("no crate has changed");
    } else {
        eprintln!("testing {}", packages.join(", "));
        let needs_peers = packages.contains(&"conformance");
        let found = if needs_peers { peers::prepare_all(workspace) } else { Vec::new() };
        let (built, environment) = (build(workspace, &packages)?, [peers::unreachable(&found)]);
        run_programs(workspace, &built, &mut summary, &environment, "", |program| {
            packages.contains(&program.package.as_str())
        });
    }
    println!("{}", summary.render());
    let (_, failed) = summary.totals();
    if failed == 0 { Ok(()) } else { bail!("{failed} checks or tests failed") }
}

/// Returns the changed and untracked files, one per line, relative to the repository root.
fn changed_files(workspace: &Workspace, revision: &str) -> Result<String> {
    let git = |arguments: &[&str]| {
        process::output(Command::new("git").current_dir(&workspace.root).args(arguments))
    };
    let tracked = git(&["diff", "--name-only", "--no-renames", revision, "--"])?;
    Ok(format!("{tracked}\n{}", git(&["ls-files", "--others", "--exclude-standard"])?))
}

/// Returns the crates that are listed in `names` or contain a changed file.
fn select<'a>(workspace: &'a Workspace, names: &[String], changed: &str) -> Result<Vec<&'a str>> {
    let packages = &workspace.packages;
    if let Some(unknown) = names.iter().find(|name| packages.iter().all(|it| it.short != **name)) {
        let known = Vec::from_iter(packages.iter().map(|it| it.short.as_str()));
        bail!("unknown crate {unknown}; available crates: {}", known.join(", "));
    }
    let is_changed = |dir| changed.lines().any(|file| workspace.root.join(file).starts_with(dir));
    let selected = packages.iter().filter(|it| names.contains(&it.short) || is_changed(&it.folder));
    Ok(selected.map(|it| it.short.as_str()).collect())
}

fn static_checks(workspace: &Workspace, summary: &mut Summary) {
    summary.check("fmt", || {
        process::run(&mut process::cargo(&workspace.root, &["fmt", "--all", "--check"]))
    });
    summary.check("codegen --check", || codegen::run(true));
    summary.check("dag", dag::run);
    summary.check("tidy", tidy::run);
}

fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_all_programs(
    workspace: &Workspace,
    built: &Built,
    summary: &mut Summary,
    arguments: &Arguments,
    found: &[(&Peer, Status)],
) {
    let unreachable = peers::unreachable(found);
    let foreign = !arguments.no_conformance;
    run_programs(workspace, built, summary, std::slice::from_ref(&unreachable), "", |p| {
        foreign || p.package != "conformance"
    });
    if foreign {
        // Repeats a few tests with three replicas of every partition.
        let environment = [unreachable, conformance::cluster()];
        run_programs(workspace, built, summary, &environment, "", |p| {
            p.name == "conformance produce_consume"
        });
    }
}

/// Runs the checks that compile separately: the doc tests and the embedding checks.
fn compile_rest(workspace: &Workspace, arguments: &Arguments) -> Summary {
    let mut summary = Summary::default();
    doc_tests(workspace, &mut summary);
    if !arguments.no_embed {
        summary.check("embed --all", || embed::run(&embed::Arguments::everything()));
    }
    summary
}

/// Compiles the server and the test programs of `packages`, or of all packages if it is empty.
pub(crate) fn build(workspace: &Workspace, packages: &[&str]) -> Result<Built> {
    eprintln!("==> build");
    let mut command = process::cargo(
        &workspace.root,
        &["test", "--no-run", "--message-format", "json-render-diagnostics"],
    );
    if packages.is_empty() {
        command.arg("--workspace");
    }
    for package in packages.iter().chain(packages.first().map(|_| &"server")) {
        let known = workspace.packages.iter().find(|it| it.short == *package);
        command
            .arg("--package")
            .arg(&known.with_context(|| format!("unknown crate {package}"))?.name);
    }
    let text = process::output(&mut command)?;
    let mut built = Built { programs: Vec::new(), server: None };
    for line in text.lines() {
        let Ok(message) = serde_json::from_str::<Value>(line) else { continue };
        note_artifact(&message, &mut built);
    }
    let programs = std::mem::take(&mut built.programs);
    for program in programs {
        if program.name.ends_with(" it") {
            let list = process::output(Command::new(&program.executable).arg("--list"))?;
            built.programs.extend(modules(&program, &list));
        } else {
            built.programs.push(program);
        }
    }
    Ok(built)
}

/// Splits a test program into its modules, based on its `--list` output.
fn modules(program: &Program, list: &str) -> Vec<Program> {
    let mut modules: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for test in list.lines().filter_map(|line| line.strip_suffix(": test")) {
        let module = test.split("::").next().unwrap_or(test);
        modules.entry(module).or_default().push(test.to_string());
    }
    let part = |(module, tests)| Program {
        name: format!("{} {module}", program.package),
        package: program.package.clone(),
        executable: program.executable.clone(),
        folder: program.folder.clone(),
        tests,
    };
    modules.into_iter().map(part).collect()
}

fn note_artifact(message: &Value, built: &mut Built) {
    let Some(executable) = message["executable"].as_str() else { return };
    let target = message["target"]["name"].as_str().unwrap_or_default();
    if message["profile"]["test"] != true {
        if target == "ottla" {
            built.server = Some(executable.into());
        }
        return;
    }
    let manifest = PathBuf::from(message["manifest_path"].as_str().unwrap_or_default());
    let folder = manifest.parent().map(PathBuf::from).unwrap_or_default();
    let package = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let name = format!("{package} {target}");
    let executable = executable.into();
    built.programs.push(Program { name, package, executable, folder, tests: Vec::new() });
}

/// Runs the selected programs, limited to tests whose name contains `tests`, and records each program's counts.
pub(crate) fn run_programs(
    workspace: &Workspace,
    built: &Built,
    summary: &mut Summary,
    environment: &[(&str, String)],
    tests: &str,
    chosen: impl Fn(&Program) -> bool,
) {
    // Runs in reverse order: tests with third-party clients and real nodes take longest, and the short ones then fill
    // the gaps.
    let waiting: Mutex<Vec<&Program>> =
        Mutex::new(built.programs.iter().filter(|p| chosen(p)).collect());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let noted = Mutex::new(summary);
    let lane = || {
        while let Some(program) = next() {
            let (start, mut text) = (Instant::now(), String::new());
            let counted = run_program(workspace, built, program, environment, tests, &mut text);
            // The lock keeps each program's output contiguous.
            let mut summary = noted.lock().unwrap_or_else(PoisonError::into_inner);
            println!("==> {}\n{text}", program.name);
            let (passed, failed) = counted.unwrap_or_else(|error| {
                eprintln!("{}: {error:#}", program.name);
                (0, 1)
            });
            // A program without tests gets no summary line.
            if passed + failed > 0 {
                summary.note(&program.name, passed, failed, start.elapsed());
            }
        }
    };
    std::thread::scope(|scope| (0..LANES).for_each(|_| drop(scope.spawn(lane))));
}

/// Runs one program and counts its tests; a crash or a hang counts as one failure.
fn run_program(
    workspace: &Workspace,
    built: &Built,
    program: &Program,
    environment: &[(&str, String)],
    tests: &str,
    text: &mut String,
) -> Result<(usize, usize)> {
    eprintln!("==> {}", program.name);
    let mut command = Command::new(&program.executable);
    let chosen: Vec<&String> = program.tests.iter().filter(|name| name.contains(tests)).collect();
    if !chosen.is_empty() {
        command.arg("--exact").args(chosen);
    } else if !program.tests.is_empty() {
        return Ok((0, 0));
    } else if !tests.is_empty() {
        command.arg(tests);
    }
    command.current_dir(&program.folder);
    command.envs(environment.iter().map(|(name, value)| (name, value)));
    command.env("CARGO_MANIFEST_DIR", &program.folder);
    command.env("OTTLA_PEERS", workspace::peers_folder(workspace));
    if let Some(server) = &built.server {
        command.env("OTTLA_BIN", server);
    }
    let mut counted = None;
    let succeeded = process::run_bounded(&mut command, PROGRAM_LIMIT, |line| {
        text.push_str(line);
        text.push('\n');
        counted = counted.or_else(|| summary::counts(line));
    })?;
    let (passed, failed) = counted.unwrap_or((0, 0));
    Ok((passed, if succeeded { failed } else { failed.max(1) }))
}

fn doc_tests(workspace: &Workspace, summary: &mut Summary) {
    eprintln!("==> doc tests");
    let start = Instant::now();
    let mut command = process::cargo(&workspace.root, &["test", "--workspace", "--doc"]);
    let (mut passed, mut failed, mut text) = (0, 0, String::new());
    let ended = process::run_bounded(&mut command, PROGRAM_LIMIT, |line| {
        text.push_str(line);
        text.push('\n');
        if let Some((good, bad)) = summary::counts(line) {
            passed += good;
            failed += bad;
        }
    });
    println!("==> doc tests\n{text}");
    let succeeded = ended.context("doc tests").unwrap_or(false);
    summary.note(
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
        let mut selected = select(&workspace, &["log".to_owned()], changed)?;
        selected.sort_unstable();
        assert_eq!(selected, ["log", "storage-sim", "xtask"]);
        assert!(select(&workspace, &["lgo".to_owned()], "").is_err());
        Ok(())
    }

    #[test]
    fn cargo_names_programs_and_the_server() {
        let mut built = Built { programs: Vec::new(), server: None };
        for message in [
            r#"{"executable":"/t/crash-1","target":{"name":"crash"},"profile":{"test":true},"manifest_path":"/r/crates/log/Cargo.toml"}"#,
            r#"{"executable":"/t/ottla","target":{"name":"ottla"},"profile":{"test":false},"manifest_path":"/r/crates/server/Cargo.toml"}"#,
            r#"{"executable":null,"target":{"name":"ottla_log"},"profile":{"test":false}}"#,
        ] {
            note_artifact(&serde_json::from_str(message).unwrap(), &mut built);
        }
        assert_eq!(built.server, Some("/t/ottla".into()));
        assert_eq!(built.programs.len(), 1);
        assert_eq!(
            (built.programs[0].name.as_str(), built.programs[0].package.as_str()),
            ("log crash", "log")
        );
    }

    #[test]
    fn a_program_is_run_module_by_module() {
        let whole = Program {
            name: "log it".into(),
            package: "log".into(),
            executable: "/t/it-1".into(),
            folder: "/r/crates/log".into(),
            tests: Vec::new(),
        };
        let list =
            "crash::model::a: test\nmodel::b: test\ncrash::c: test\n\n3 tests, 0 benchmarks\n";
        let parts: Vec<_> =
            modules(&whole, list).into_iter().map(|p| (p.name, p.tests.join(" "))).collect();
        let expected = [("log crash", "crash::model::a crash::c"), ("log model", "model::b")];
        assert_eq!(parts, expected.map(|(name, tests)| (name.to_string(), tests.to_string())));
    }
}
