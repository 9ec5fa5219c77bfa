//! Runs the programs in docs/develop/applications.md against `ottla dev`, with the library versions that the page names.

mod rust_program;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{DevNode, TempDir, ottla_binary, peer_path, run_ottla_at, run_with_timeout};

use super::{GO, NODE, PYTHON, is_downloaded, java};

const PAGE: &str = include_str!("../../../../../docs/develop/applications.md");
const TIMEOUT: Duration = Duration::from_secs(90);
/// The first Go build also compiles the standard library.
const GO_BUILD_TIMEOUT: Duration = Duration::from_secs(300);
/// Set for the child process in which [`rust_program_prints_and_commits`] runs the program.
const RUN_RUST_PROGRAM: &str = "OTTLA_RUN_RUST_PROGRAM";

#[test]
fn java_program_prints_and_commits() -> Result<()> {
    if !is_downloaded(&java("kafka-clients/libs"), "the Java program") {
        return Ok(());
    }
    let version = text_between("<version>", "</version>")?;
    let jars = peer_path("kafka-clients/libs").join(version);
    ensure!(jars.exists(), "kafka-clients {version} is not a tested version");

    let dir = save_programs(&["Hello.java"])?;
    let mut command = Command::new("java");
    command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]).arg(jars.join("*"));
    check_program(command.arg("Hello.java").current_dir(dir.path()))
}

#[test]
fn python_program_prints_and_commits() -> Result<()> {
    let requirement = text_between("`pip install ", "`")?;
    ensure_pinned("python/requirements.txt", &format!("{requirement} "))?;
    if !is_downloaded(&PYTHON, "the Python program") {
        return Ok(());
    }
    let dir = save_programs(&["hello.py"])?;
    check_program(Command::new(peer_path(PYTHON.program)).arg("hello.py").current_dir(dir.path()))
}

#[test]
fn go_program_prints_and_commits() -> Result<()> {
    let version = text_between("`go get github.com/twmb/franz-go/pkg/kgo@", "`")?;
    ensure_pinned("go/go.mod", &format!("github.com/twmb/franz-go {version}\n"))?;
    if !is_downloaded(&GO, "the Go program") {
        return Ok(());
    }
    let dir = save_programs(&["main.go"])?;
    for file in ["go.mod", "go.sum"] {
        fs::copy(clients_dir().join("go").join(file), dir.path().join(file))?;
    }

    // Build offline, from the modules that were downloaded for the Go driver.
    let mut build = Command::new("go");
    build.args(["build", "-buildvcs=false", "-o", "hello"]).current_dir(dir.path());
    build.envs([("GOPROXY", "off"), ("GOTOOLCHAIN", "auto"), ("GOWORK", "off")]);
    build.env("CGO_ENABLED", "0").env("GOMODCACHE", peer_path("go/path/pkg/mod"));
    build.env("GOCACHE", peer_path("go/cache"));
    run(&mut build, GO_BUILD_TIMEOUT)?;

    check_program(&mut Command::new(dir.path().join("hello")))
}

#[test]
fn node_program_prints_and_commits() -> Result<()> {
    let version = text_between("`npm install kafkajs@", "`")?;
    ensure_pinned("node/package.json", &format!(r#""kafkajs": "{version}""#))?;
    if !is_downloaded(&NODE, "the Node.js program") {
        return Ok(());
    }
    let dir = save_programs(&["hello.mjs"])?;
    std::os::unix::fs::symlink(peer_path("node/node_modules"), dir.path().join("node_modules"))?;
    check_program(Command::new("node").arg("hello.mjs").current_dir(dir.path()))
}

/// Building a Cargo project would take minutes, so the program is compiled into this test binary. The test runs itself
/// in a child process to give the program its own environment and stdout.
#[test]
fn rust_program_prints_and_commits() -> Result<()> {
    if std::env::var_os(RUN_RUST_PROGRAM).is_some() {
        return rust_program::run();
    }
    let copy = include_str!("applications_page/rust_program.rs");
    ensure!(copy.contains(program("src/main.rs")?), "rust_program.rs differs from the page");

    let thread = std::thread::current();
    let test = thread.name().context("the test's thread has no name")?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", test, "--nocapture", "--quiet"]);
    check_program(command.env(RUN_RUST_PROGRAM, "1"))
}

#[test]
fn example_test_passes_and_leaves_no_data() -> Result<()> {
    if !is_downloaded(&PYTHON, "the example test") {
        return Ok(());
    }
    let dir = save_programs(&["hello.py", "test_hello.py"])?;
    let (bin, data) = (TempDir::new("bin")?, TempDir::new("data")?);
    std::os::unix::fs::symlink(ottla_binary()?, bin.path().join("ottla"))?;

    let mut command = Command::new(peer_path(PYTHON.program));
    command.args(["-m", "unittest"]).current_dir(dir.path());
    let stdout = run(command.env("PATH", bin.path()).env("TMPDIR", data.path()), TIMEOUT)?;

    // Before Python 3.12, unittest also succeeds if it finds no test.
    ensure!(stdout.contains("greetings created"), "the test did not run: {stdout}");
    ensure!(fs::read_dir(data.path())?.next().is_none(), "the node did not delete its data");
    Ok(())
}

/// Runs a program against a new node, and checks that it prints the record, commits its offset and leaves the group.
fn check_program(command: &mut Command) -> Result<()> {
    let node = DevNode::start(&[])?;
    run_ottla_at(node.bootstrap(), &["topic", "create", "greetings"], "")?;

    let stdout = run(command.env("BOOTSTRAP_SERVERS", node.bootstrap()), TIMEOUT)
        .with_context(|| node.process.output_tail())?;
    ensure!(stdout.lines().filter(|line| *line == "hello").count() == 1, "{stdout}");

    let group = run_ottla_at(node.bootstrap(), &["group", "describe", "greeters"], "")?;
    let words = group.split_whitespace().collect::<Vec<_>>().join(" ");
    // The columns are the topic, partition, committed offset, end offset and lag.
    ensure!(words.contains("members 0") && words.contains("greetings 0 1 1 0"), "{group}");
    Ok(())
}

/// Returns a command's stdout, and fails unless it exits with code 0.
fn run(command: &mut Command, timeout: Duration) -> Result<String> {
    let output = run_with_timeout(command, "", timeout)?;
    ensure!(output.code == Some(0), "{command:?} failed:\n{}{}", output.stdout, output.stderr);
    Ok(output.stdout)
}

/// Saves programs from the page in a new directory.
fn save_programs(files: &[&str]) -> Result<TempDir> {
    let dir = TempDir::new("application")?;
    for file in files {
        fs::write(dir.path().join(file), program(file)?)?;
    }
    Ok(dir)
}

/// Returns the code block whose opening fence names `file`.
fn program(file: &str) -> Result<&'static str> {
    text_between(&format!(" {file}\n"), "```")
}

fn text_between(start: &str, end: &str) -> Result<&'static str> {
    let text = PAGE.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    Ok(text.with_context(|| format!("the page does not contain {start:?}"))?.0)
}

/// Checks that a driver's manifest contains the dependency that the page names.
fn ensure_pinned(manifest: &str, dependency: &str) -> Result<()> {
    let pinned = fs::read_to_string(clients_dir().join(manifest))?;
    ensure!(pinned.contains(dependency), "the page names {dependency:?}, but {manifest} does not");
    Ok(())
}

fn clients_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}
