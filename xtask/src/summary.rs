//! The summary at the end of a long run: a table of steps with their durations, and the totals.

use std::time::{Duration, Instant};

use anyhow::Result;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Failed,
}

/// Collects the steps of a run.
pub(crate) struct Summary {
    steps: Vec<Step>,
    started: Instant,
}

impl Default for Summary {
    fn default() -> Self {
        Self { steps: Vec::new(), started: Instant::now() }
    }
}

struct Step {
    name: String,
    passed: usize,
    failed: usize,
    duration: Duration,
}

impl Summary {
    /// Runs a check and records its result.
    pub(crate) fn run_check(&mut self, name: &str, check: impl FnOnce() -> Result<()>) -> Outcome {
        eprintln!("==> {name}");
        let start = Instant::now();
        let failed = match check() {
            Ok(()) => 0,
            Err(error) => {
                eprintln!("{name} failed: {error:#}");
                1
            }
        };
        self.record(name, 1 - failed, failed, start.elapsed())
    }

    /// Records a step with its own test counts.
    pub(crate) fn record(
        &mut self,
        name: &str,
        passed: usize,
        failed: usize,
        duration: Duration,
    ) -> Outcome {
        self.steps.push(Step { name: name.to_string(), passed, failed, duration });
        if failed == 0 { Outcome::Passed } else { Outcome::Failed }
    }

    /// Adds the steps of another summary that ran concurrently.
    pub(crate) fn append(&mut self, other: Self) {
        self.steps.extend(other.steps);
    }

    /// Renders the table, followed by the line `N passed, N failed`.
    pub(crate) fn render(&self) -> String {
        let mut text = format!("{:<34}{:>8}{:>8}{:>10}\n", "step", "passed", "failed", "seconds");
        for step in &self.steps {
            let seconds = format!("{:.1}", step.duration.as_secs_f64());
            text.push_str(&format!(
                "{:<34}{:>8}{:>8}{seconds:>10}\n",
                step.name, step.passed, step.failed
            ));
        }
        // Steps may run concurrently, so this is not the sum of their durations.
        let total = self.started.elapsed();
        let (passed, failed) = self.totals();
        text.push_str(&format!(
            "took {:.1} s\n{passed} passed, {failed} failed",
            total.as_secs_f64()
        ));
        text
    }

    /// Returns the numbers of passed and failed tests and checks.
    pub(crate) fn totals(&self) -> (usize, usize) {
        (self.steps.iter().map(|s| s.passed).sum(), self.steps.iter().map(|s| s.failed).sum())
    }
}

/// Parses the counts from libtest's result line, `test result: ok. 3 passed; 0 failed; ...`.
pub(crate) fn parse_counts(line: &str) -> Option<(usize, usize)> {
    let rest = line.strip_prefix("test result: ")?;
    let number = |word: &str| {
        let before = rest.split(word).next()?.trim_end();
        before.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    Some((number("passed")?, number("failed")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_line_shows_the_totals() {
        let mut summary = Summary::default();
        summary.run_check("one", || Ok(()));
        summary.run_check("two", || anyhow::bail!("no"));
        summary.record("three", 40, 1, Duration::from_secs(2));
        assert!(summary.render().ends_with("41 passed, 2 failed"), "{}", summary.render());
    }

    #[test]
    fn parses_libtest_counts() {
        let line =
            "test result: FAILED. 12 passed; 3 failed; 0 ignored; 0 measured; 1 filtered out";
        assert_eq!(parse_counts(line), Some((12, 3)));
        assert_eq!(parse_counts("running 3 tests"), None);
    }
}
