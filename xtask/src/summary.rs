//! The summary at the end of a test run: a table of steps, the slowest tests, failures and skips, and the totals.

use std::ops::AddAssign;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const SLOWEST_TESTS_SHOWN: usize = 20;

/// Numbers of tests and checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) passed: usize,
    pub(crate) failed: usize,
    /// Tests that skipped all or part of their work, and did not fail.
    pub(crate) skipped: usize,
}

impl Counts {
    pub(crate) fn of_check(has_passed: bool) -> Self {
        Self { passed: usize::from(has_passed), failed: usize::from(!has_passed), skipped: 0 }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }
}

/// Collects the results of a run.
pub(crate) struct Summary {
    steps: Vec<Step>,
    test_durations: Vec<(Duration, String)>,
    notes: Vec<String>,
    failures: Vec<String>,
    started: Instant,
}

impl Default for Summary {
    fn default() -> Self {
        Self {
            steps: Vec::new(),
            test_durations: Vec::new(),
            notes: Vec::new(),
            failures: Vec::new(),
            started: Instant::now(),
        }
    }
}

struct Step {
    name: String,
    counts: Counts,
    /// The sum over the step's tests, which run concurrently.
    duration: Duration,
}

impl Summary {
    /// Runs a check and records its result.
    pub(crate) fn run_check(&mut self, name: &str, check: impl FnOnce() -> Result<()>) {
        eprintln!("==> {name}");
        let start = Instant::now();
        let result = check();
        self.record_check(name, result, start.elapsed());
    }

    pub(crate) fn record_check(&mut self, name: &str, result: Result<()>, duration: Duration) {
        if let Err(error) = &result {
            eprintln!("{name} failed: {error:#}");
            self.failures.push(format!("{name}: {error:#}"));
        }
        self.add_to_step(name, Counts::of_check(result.is_ok()), duration);
    }

    pub(crate) fn record_test(&mut self, step: &str, id: &str, counts: Counts, duration: Duration) {
        if counts.failed > 0 {
            self.failures.push(id.to_owned());
        }
        self.test_durations.push((duration, id.to_owned()));
        self.add_to_step(step, counts, duration);
    }

    /// Repeats why a test has failed, because CI systems often show only the end of a log. Ignores a test that has passed.
    pub(crate) fn explain_failure(&mut self, id: &str, reason: &str) {
        if let Some(failure) = self.failures.iter_mut().find(|failure| *failure == id) {
            *failure += &format!("\n  {reason}");
        }
    }

    /// Adds the checks that another thread has run.
    pub(crate) fn prepend_checks(&mut self, checks: Self) {
        self.steps.splice(..0, checks.steps);
        self.failures.splice(..0, checks.failures);
    }

    /// Adds text that is printed before the totals.
    pub(crate) fn add_note(&mut self, note: String) {
        self.notes.push(note);
    }

    fn add_to_step(&mut self, name: &str, counts: Counts, duration: Duration) {
        match self.steps.iter_mut().find(|step| step.name == name) {
            Some(step) => {
                step.counts += counts;
                step.duration += duration;
            }
            None => self.steps.push(Step { name: name.to_owned(), counts, duration }),
        }
    }

    /// Renders the summary, whose last line is `N passed, N failed`, with `, N skipped` if there are any.
    pub(crate) fn render(&self) -> String {
        let mut text = format!(
            "{:<38}{:>8}{:>8}{:>8}{:>10}\n",
            "step", "passed", "failed", "skipped", "seconds"
        );
        for Step { name, counts, duration } in &self.steps {
            let Counts { passed, failed, skipped } = counts;
            let seconds = duration.as_secs_f64();
            text += &format!("{name:<38}{passed:>8}{failed:>8}{skipped:>8}{seconds:>10.1}\n");
        }

        if self.has_tests() {
            text += &format!("\nslowest tests:\n{}\n", self.render_slowest(SLOWEST_TESTS_SHOWN));
        }
        for note in &self.notes {
            text += &format!("{note}\n");
        }
        for failure in &self.failures {
            text += &format!("FAILED {failure}\n");
        }

        let Counts { passed, failed, skipped } = self.totals();
        let seconds = self.started.elapsed().as_secs_f64();
        text += &format!("took {seconds:.1} s\n{passed} passed, {failed} failed");
        if skipped > 0 {
            text += &format!(", {skipped} skipped");
        }
        text
    }

    /// One line for each of the `count` slowest tests.
    pub(crate) fn render_slowest(&self, count: usize) -> String {
        let mut tests = Vec::from_iter(&self.test_durations);
        tests.sort();
        let slowest = tests.into_iter().rev().take(count);
        slowest.map(|(duration, id)| format!("{:>7.1} s  {id}\n", duration.as_secs_f64())).collect()
    }

    pub(crate) fn has_tests(&self) -> bool {
        !self.test_durations.is_empty()
    }

    pub(crate) fn totals(&self) -> Counts {
        let mut totals = Counts::default();
        for step in &self.steps {
            totals += step.counts;
        }
        totals
    }

    pub(crate) fn ensure_no_failures(&self) -> Result<()> {
        match self.totals().failed {
            0 => Ok(()),
            failed => bail!("{failed} checks or tests failed"),
        }
    }
}

/// Parses the counts from libtest's result line, `test result: ok. 3 passed; 0 failed; ...`.
pub(crate) fn parse_counts(line: &str) -> Option<Counts> {
    let rest = line.strip_prefix("test result: ")?;
    let number = |word: &str| {
        let before = rest.split(word).next()?.trim_end();
        before.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    Some(Counts { passed: number("passed")?, failed: number("failed")?, skipped: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_shows_the_totals() {
        let mut summary = Summary::default();
        summary.run_check("one", || Ok(()));
        summary.run_check("two", || bail!("no"));
        let counts = Counts { passed: 20, failed: 1, skipped: 2 };
        summary.record_test("three", "fast", counts, Duration::from_secs(2));
        summary.record_test("three", "slow", counts, Duration::from_secs(10));

        assert!(
            summary.render().ends_with("\n41 passed, 3 failed, 4 skipped"),
            "{}",
            summary.render()
        );
        assert_eq!(summary.render_slowest(1), "   10.0 s  slow\n");
        assert!(summary.ensure_no_failures().is_err());
    }

    #[test]
    fn parses_libtest_counts() {
        let line =
            "test result: FAILED. 12 passed; 3 failed; 0 ignored; 0 measured; 1 filtered out";
        assert_eq!(parse_counts(line), Some(Counts { passed: 12, failed: 3, skipped: 0 }));
        assert_eq!(parse_counts("running 3 tests"), None);
    }
}
