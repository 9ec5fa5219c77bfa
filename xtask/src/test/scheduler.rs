//! Runs tests in parallel, and reports progress and failures as they happen.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::case::{TestCase, TestResult, failure_reason, skip_reasons};
use super::suites;
use crate::summary::Summary;

pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(900);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// A heavy test counts as the jobs of two cores.
const HEAVY_TEST_JOBS: usize = 4;

/// The default number of concurrent tests: two per core, because many tests wait for timers or the disk.
pub(super) fn default_jobs() -> usize {
    2 * std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs at most `jobs` tests at a time.
pub(super) fn run(cases: &[TestCase], jobs: usize, summary: &mut Summary) {
    // The slow black-box tests start first, so that no core is idle at the end.
    let mut pending = Vec::from_iter(cases);
    pending.sort_by_key(|case| !case.is_black_box());

    let mut running: Vec<&TestCase> = Vec::new();
    let mut next_progress = Instant::now() + PROGRESS_INTERVAL;
    let (sender, results) = mpsc::channel();

    std::thread::scope(|scope| {
        while !pending.is_empty() || !running.is_empty() {
            while let Some(index) = next_to_start(&pending, &running, jobs) {
                let case = pending.remove(index);
                let sender = sender.clone();
                running.push(case);
                scope.spawn(move || sender.send((case, case.run(TEST_TIMEOUT))).is_ok());
            }

            if next_progress <= Instant::now() {
                next_progress = Instant::now() + PROGRESS_INTERVAL;
                let finished = cases.len() - pending.len() - running.len();
                let failed = summary.totals().failed;
                eprintln!(
                    "{finished:>5} of {} tests, {failed} failed; running {}",
                    cases.len(),
                    running[0].id
                );
            }

            let wait = next_progress.saturating_duration_since(Instant::now());
            if let Ok((case, result)) = results.recv_timeout(wait) {
                running.retain(|other| !std::ptr::eq(*other, case));
                report(case, &result, summary);
            }
        }
    });
}

/// The tests of one module load the machine in the same way, such as with Kafka clusters. So a module gets at most half
/// of the jobs.
fn next_to_start(pending: &[&TestCase], running: &[&TestCase], jobs: usize) -> Option<usize> {
    let weight =
        |case: &&TestCase| if suites::is_heavy(&case.id) { HEAVY_TEST_JOBS.min(jobs) } else { 1 };
    let used: usize = running.iter().map(weight).sum();
    if used >= jobs {
        return None;
    }
    pending.iter().position(|case| {
        let siblings = running.iter().filter(|other| other.module() == case.module());
        used + weight(case) <= jobs && siblings.count() < jobs.div_ceil(2)
    })
}

fn report(case: &TestCase, result: &TestResult, summary: &mut Summary) {
    if result.counts.failed > 0 {
        println!("==> FAILED {}\n{}\n", case.id, result.output);
    }
    for reason in skip_reasons(&result.output) {
        summary.add_note(format!("SKIPPED {}: {reason}", case.id));
    }
    summary.record_test(&case.step, &case.id, result.counts, result.duration);

    if let Some(reason) = failure_reason(&result.output) {
        summary.explain_failure(&case.id, &reason);
    }
}

#[cfg(test)]
mod tests {
    use super::super::case::tests::shell_case;
    use super::*;

    #[test]
    fn a_module_gets_half_of_the_jobs() {
        let a = &shell_case("a::test", "");
        let b = &shell_case("b::test", "");

        assert_eq!(next_to_start(&[a, b], &[], 1), Some(0));
        assert_eq!(next_to_start(&[a, b], &[a], 4), Some(0));
        assert_eq!(next_to_start(&[a, b], &[a, a], 4), Some(1));
        assert_eq!(next_to_start(&[b], &[a, a], 2), None);
    }

    #[test]
    fn heavy_test_has_two_cores_to_itself() {
        let light = &shell_case("a::test", "");
        let mut heavy = light.clone();
        heavy.id = "conformance upgrade::rolling::a".to_owned();

        assert_eq!(next_to_start(&[&heavy], &[], 1), Some(0));
        assert_eq!(next_to_start(&[&heavy], &[light], 4), None);
        assert_eq!(next_to_start(&[light], &[&heavy], 4), None);
        assert_eq!(next_to_start(&[&heavy], &[&heavy], 8), Some(0));
    }

    #[test]
    fn all_tests_run_after_a_failure() {
        let cases = ["false", "true", "true"].map(|script| shell_case(script, script));
        let mut summary = Summary::default();

        run(&cases, 2, &mut summary);

        let text = summary.render();
        assert!(
            text.contains("FAILED log false") && text.ends_with("2 passed, 1 failed"),
            "{text}"
        );
    }
}
