//! Lists the tests of a program, and runs one test in a process of its own.

use std::ffi::OsString;
use std::fs::File;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ottla_testkit::TempDir;

use crate::build::TestProgram;
use crate::process;
use crate::summary::{self, Counts};

/// The programs that run as one process. The package tests share the packages that they build, and the benchmark has no
/// test harness.
const UNSPLIT_PROGRAMS: [&str; 2] = ["xtask packages", "benches log_alone"];

/// Makes randomized tests run a twentieth of their cases.
pub(super) const SHORT_RUN_VARIABLE: &str = "OTTLA_SHORT";

const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// One test, or one of the [`UNSPLIT_PROGRAMS`].
#[derive(Clone, Debug)]
pub(crate) struct TestCase {
    /// The package's short name and the test's path, such as `server node::doctor::detects_low_open_file_limit`. The
    /// path starts with the name of the integration test, unless that is `it`.
    pub(crate) id: String,
    /// The row of the summary that counts this test; the package by default.
    pub(crate) step: String,
    pub(crate) environment: Vec<(&'static str, OsString)>,
    program: TestProgram,
    arguments: Vec<String>,
}

/// The result of a [`TestCase`].
pub(super) struct TestResult {
    pub(super) counts: Counts,
    /// Standard output and standard error.
    pub(super) output: String,
    pub(super) duration: Duration,
}

/// Returns the tests of these programs, ordered by id.
pub(crate) fn list(programs: &[TestProgram]) -> Result<Vec<TestCase>> {
    let mut cases = Vec::new();
    for program in programs {
        let target = program.target.as_deref().unwrap_or_default();
        let whole = TestCase::new(program, target, &[]);
        if UNSPLIT_PROGRAMS.contains(&whole.id.as_str()) {
            cases.push(whole);
        } else {
            let listing = process::capture_stdout(Command::new(&program.executable).arg("--list"))?;
            cases.extend(parse_listing(program, &listing));
        }
    }

    cases.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(cases)
}

fn parse_listing(program: &TestProgram, listing: &str) -> Vec<TestCase> {
    let prefix = match program.target.as_deref() {
        None | Some("it") => String::new(),
        Some(target) => format!("{target}::"),
    };
    let names = listing.lines().filter_map(|line| line.strip_suffix(": test"));
    names
        .map(|name| TestCase::new(program, &format!("{prefix}{name}"), &["--exact", name]))
        .collect()
}

impl TestCase {
    fn new(program: &TestProgram, path: &str, arguments: &[&str]) -> Self {
        Self {
            id: format!("{} {path}", program.package),
            step: program.package.clone(),
            environment: Vec::new(),
            program: program.clone(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
        }
    }

    /// The id without the name of the test function.
    pub(crate) fn module(&self) -> &str {
        self.id.rsplit_once("::").map_or(&self.id, |(module, _)| module)
    }

    /// The package and the first segment of the path, such as `conformance upgrade`.
    pub(crate) fn top_module(&self) -> &str {
        self.id.split_once("::").map_or(&self.id, |(module, _)| module)
    }

    /// Whether this is a black-box test of the `ottla` binary.
    pub(super) fn is_black_box(&self) -> bool {
        self.program.target.is_some()
            && super::BLACK_BOX_CRATES.contains(&self.program.package.as_str())
    }

    /// Runs the test. A crash or a timeout counts as a failure.
    pub(super) fn run(&self, timeout: Duration) -> TestResult {
        let start = Instant::now();
        let (has_succeeded, output) =
            self.execute(timeout).unwrap_or_else(|error| (false, format!("{error:#}")));
        TestResult { counts: count(has_succeeded, &output), output, duration: start.elapsed() }
    }

    fn execute(&self, timeout: Duration) -> Result<(bool, String)> {
        // A file instead of a pipe, which a leaked child of the test could keep open.
        let dir = TempDir::new("test-output")?;
        let path = dir.path().join("output");
        let file = File::create(&path)?;

        let mut child = Command::new(&self.program.executable)
            .args(&self.arguments)
            .current_dir(&self.program.dir)
            .env("CARGO_MANIFEST_DIR", &self.program.dir)
            // Otherwise the harness would hide the skip messages of a test that passes.
            .env("RUST_TEST_NOCAPTURE", "1")
            .env_remove(SHORT_RUN_VARIABLE)
            // The developer's own cluster must not become the default of a command under test.
            .env_remove("OTTLA_BROKERS")
            .env_remove("OTTLA_CLIENT_CONFIG")
            .env_remove("OTTLA_PROFILE")
            .envs(self.environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("failed to start {}", self.program.executable.display()))?;
        let status = wait_or_kill(&mut child, timeout)?;

        let output = String::from_utf8_lossy(&std::fs::read(path)?).into_owned();
        Ok(match status {
            Some(status) => (status.success(), format!("{output}{status}")),
            None => (false, format!("{output}\ntimed out after {} s", timeout.as_secs())),
        })
    }
}

/// Returns `None` if the child was killed at the timeout.
fn wait_or_kill(child: &mut Child, timeout: Duration) -> Result<Option<ExitStatus>> {
    let start = Instant::now();
    while start.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(
            (start.elapsed() / 8).clamp(Duration::from_millis(1), POLL_INTERVAL_MAX),
        );
    }

    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// The reasons that a test printed for skipping all or part of its work.
pub(super) fn skip_reasons(output: &str) -> impl Iterator<Item = &str> {
    output.lines().filter_map(|line| Some(line.split_once("SKIPPED ")?.1))
}

/// The start of a failed test's last error or panic message, on one line.
pub(super) fn failure_reason(output: &str) -> Option<String> {
    const CHARACTERS_MAX: usize = 600;

    let start = output.rfind("Error: ").max(output.rfind("panicked at "))?;
    let is_trailer = |line: &str| line.ends_with("backtrace:") || line.starts_with("test ");
    let lines = output[start..].lines().take_while(|line| !is_trailer(line));

    let words = Vec::from_iter(lines.flat_map(str::split_whitespace));
    Some(words.join(" ").chars().take(CHARACTERS_MAX).collect())
}

fn count(has_succeeded: bool, output: &str) -> Counts {
    let reported = output.lines().rev().find_map(summary::parse_counts);
    let mut counts = reported.unwrap_or_else(|| Counts::of_check(has_succeeded));
    if !has_succeeded || counts.passed == 0 {
        counts.failed = counts.failed.max(1);
    }

    counts.skipped = skip_reasons(output).count().min(counts.passed);
    counts.passed -= counts.skipped;
    counts
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    fn program(target: Option<&str>) -> TestProgram {
        let target = target.map(str::to_owned);
        TestProgram { package: "log".into(), target, executable: "sh".into(), dir: "/".into() }
    }

    pub(in crate::test) fn shell_case(path: &str, script: &str) -> TestCase {
        TestCase::new(&program(None), path, &["-c", script])
    }

    #[test]
    fn test_program_is_split_into_its_tests() {
        let listing = "crash::model::a: test\nb: test\n\n2 tests, 0 benchmarks\n";
        for (target, expected) in [
            (None, ["log crash::model::a", "log b"]),
            (Some("it"), ["log crash::model::a", "log b"]),
            (Some("cost"), ["log cost::crash::model::a", "log cost::b"]),
        ] {
            let cases = parse_listing(&program(target), listing);
            assert_eq!(Vec::from_iter(cases.iter().map(|case| &case.id)), expected);
        }
    }

    #[test]
    fn failure_reason_has_the_causes_without_the_backtrace() {
        for (output, expected) in [
            ("a\nError: b\n\nCaused by:\n  c\nStack backtrace:\n 0", Some("Error: b Caused by: c")),
            ("Error: a\nthread panicked at b:\nc\ntest d ... FAILED", Some("panicked at b: c")),
            ("signal: 9", None),
        ] {
            assert_eq!(failure_reason(output).as_deref(), expected);
        }
    }

    #[test]
    fn crashes_skips_and_empty_runs_do_not_count_as_passed() {
        for (script, expected) in [
            ("echo 'test result: ok. 1 passed; 0 failed'", [1, 0, 0]),
            ("echo 'test result: ok. 0 passed; 0 failed'", [0, 1, 0]),
            ("echo 'test result: FAILED. 2 passed; 3 failed'; exit 101", [2, 3, 0]),
            (
                "echo SKIPPED a >&2; echo SKIPPED b; echo 'test result: ok. 1 passed; 0 failed'",
                [0, 0, 1],
            ),
            ("kill -9 $$", [0, 1, 0]),
        ] {
            let counts = shell_case("a", script).run(Duration::from_secs(60)).counts;
            assert_eq!([counts.passed, counts.failed, counts.skipped], expected, "{script}");
        }
    }

    #[test]
    fn hanging_test_fails_at_the_timeout() {
        let result = shell_case("a", "exec tail -f /dev/null").run(Duration::from_millis(50));
        assert_eq!(result.counts.failed, 1);
        assert!(result.output.contains("timed out"), "{}", result.output);
    }
}
