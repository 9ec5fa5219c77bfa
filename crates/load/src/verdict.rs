//! Decides whether a scenario went wrong in a way that no threshold was asked to judge.

use ottla_cli_support::pluralize;

use crate::dispatch::Progress;
use crate::metric::Metric;
use crate::pacer::Executor;
use crate::plan::{Action, Plan, Scenario};

/// The record counts of a whole scenario, including its warm-up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecordCounts {
    pub(crate) acknowledged: u64,
    /// Rejected, or without a response.
    pub(crate) failed: u64,
    pub(crate) received: u64,
    /// Acknowledged but not received, summed over the subscriptions.
    pub(crate) undelivered: u64,
    /// Consumers that did not reach the end of their partitions, if deliveries are not tracked per record.
    pub(crate) lagging_consumers: u64,
    /// Committed transactions.
    pub(crate) commits: u64,
    /// Iterations that a rebalance aborted.
    pub(crate) rebalance_aborts: u64,
}

/// The share of an arrival rate's iterations that may be dropped. Those are the ones that were due while the cluster
/// was slowest, so with more of them the p99 could be anything.
const DROPPED_PERCENT_MAX: u64 = 1;

/// The reasons why the scenario with this index fails the run.
pub(crate) fn failures(
    plan: &Plan,
    index: usize,
    progress: &Progress,
    records: RecordCounts,
) -> Vec<String> {
    let Some(scenario) = plan.scenarios.get(index) else { return Vec::new() };

    // A threshold on a metric replaces the default verdict on it.
    let is_judged = |metric| plan.thresholds.iter().any(|it| it.judges(metric, index));
    let allows_failures = is_judged(Metric::IterationFailed)
        || (matches!(scenario.action, Action::Produce { .. }) && is_judged(Metric::ProduceFailed));

    let Progress { scheduled, failed, unfinished, dropped, .. } = *progress;
    let RecordCounts { undelivered, lagging_consumers, .. } = records;
    let hint = "; to tolerate some, set a threshold on";

    let mut reasons = Vec::new();
    if let Some(reason) = total_failure(scenario, progress, records) {
        reasons.push(reason.to_owned());
    }

    if failed > 0 && !allows_failures && !is_judged(Metric::Errors) {
        reasons.push(format!("{failed} of {scheduled} iterations failed{hint} iteration_failed"));
    }

    if unfinished > 0 && !allows_failures {
        reasons.push(format!(
            "{unfinished} of {scheduled} iterations did not finish within `gracefulStop`{hint} iteration_failed"
        ));
    }

    if matches!(scenario.executor, Executor::Arrivals { .. })
        && dropped * 100 > scheduled * DROPPED_PERCENT_MAX
        && !is_judged(Metric::Dropped)
    {
        reasons.push(format!(
            "more than {DROPPED_PERCENT_MAX}% of the iterations were dropped, so the rate was not sustained{hint} dropped_iterations"
        ));
    }

    if undelivered > 0 && !is_judged(Metric::Undelivered) {
        reasons.push(format!(
            "the consumers did not receive {} within `gracefulStop`{hint} kafka_records_undelivered",
            pluralize(undelivered, "acknowledged record")
        ));
    }

    if lagging_consumers > 0 && !is_judged(Metric::Lag) {
        reasons.push(format!(
            "{} did not reach the end of the log within `gracefulStop`",
            pluralize(lagging_consumers, "consumer")
        ));
    }

    reasons
}

/// Why the records that a share group has skipped fail the run, if they do.
pub(crate) fn skipped_records(plan: &Plan, index: usize, skipped: u64) -> Option<String> {
    let is_judged = plan.thresholds.iter().any(|it| it.judges(Metric::Undelivered, index));
    (skipped > 0 && !is_judged).then(|| {
        format!(
            "the share group moved past {} that no VU accepted; to tolerate some, set a threshold on kafka_records_undelivered",
            pluralize(skipped, "record")
        )
    })
}

/// Why the scenario achieved nothing. No threshold can tolerate that.
fn total_failure(
    scenario: &Scenario,
    progress: &Progress,
    records: RecordCounts,
) -> Option<&'static str> {
    if progress.complete + progress.interrupted == 0 {
        None
    } else if records.failed > 0 && records.acknowledged == 0 {
        Some("the cluster did not acknowledge any records")
    } else if matches!(scenario.action, Action::Share { .. }) && records.received == 0 {
        Some("the share group received no records")
    } else if scenario.source_topic().is_some()
        && records.rebalance_aborts > 0
        && records.commits == 0
    {
        Some("the group rejected the offsets of its transactions, and none was committed")
    } else {
        (progress.succeeded() == 0).then_some("no iteration succeeded")
    }
}

/// Results that do not fail the run, but make it measure less than the file describes.
pub(crate) fn warnings(
    scenario: &Scenario,
    progress: &Progress,
    records: RecordCounts,
) -> Vec<String> {
    let Progress { scheduled, dropped, .. } = *progress;
    let mut warnings = Vec::new();

    if dropped > 0 {
        let cause = match scenario.executor {
            Executor::Arrivals { .. } => {
                "no VU was free, so latencies are understated; increase `maxVUs`"
            }
            _ => "`maxDuration` was reached",
        };
        warnings.push(format!("{dropped} of {scheduled} iterations were dropped because {cause}"));
    }

    let cancelled = progress.cancelled();
    if cancelled > 0 {
        warnings.push(format!(
            "{cancelled} of {scheduled} iterations were cancelled when their VU was stopped"
        ));
    }

    let reads_only =
        matches!(scenario.action, Action::Consume) || scenario.source_topic().is_some();
    if reads_only && progress.succeeded() > 0 && records.received == 0 {
        warnings.push("there were no records to consume".to_owned());
    }

    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures_of(scenario: &str, dropped: u64, records: RecordCounts) -> Vec<String> {
        let file = format!("scenarios: {{a: {{topic: t, {scenario}}}}}");
        let plan = Plan::from_yaml(&file);
        let progress = Progress {
            name: "a".to_owned(),
            fraction: 1.0,
            vus: 0,
            scheduled: 200,
            complete: 200 - dropped,
            failed: 0,
            interrupted: 0,
            unfinished: 0,
            dropped,
        };
        failures(&plan, 0, &progress, records)
    }

    #[test]
    fn only_an_arrival_rate_fails_for_more_than_one_percent_of_drops() {
        let rate = "rate: 200, duration: 1s";
        let counts = [(rate, 2), (rate, 3), ("iterations: 200", 199)].map(|(scenario, dropped)| {
            failures_of(scenario, dropped, RecordCounts::default()).len()
        });
        assert_eq!(counts, [0, 1, 0]);
    }

    #[test]
    fn rebalances_do_not_excuse_a_copy_without_any_commit() {
        let counts = [(0, 0), (200, 0), (199, 1)].map(|(rebalance_aborts, commits)| {
            let records = RecordCounts { commits, rebalance_aborts, ..RecordCounts::default() };
            failures_of("action: txn, from: s, iterations: 200", 0, records).len()
        });
        assert_eq!(counts, [0, 1, 0]);
    }
}
