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
}

/// The reasons why the scenario with this index fails the run.
pub(crate) fn failures(
    plan: &Plan,
    index: usize,
    progress: &Progress,
    records: RecordCounts,
) -> Vec<String> {
    let Some(scenario) = plan.scenarios.get(index) else { return Vec::new() };
    let is_judged = |metric| plan.thresholds.iter().any(|it| it.judges(metric, index));
    let allows_failures = is_judged(Metric::IterationFailed)
        || (matches!(scenario.action, Action::Produce { .. }) && is_judged(Metric::ProduceFailed));
    let Progress { scheduled, failed, unfinished, .. } = *progress;
    let RecordCounts { undelivered, lagging_consumers, .. } = records;
    let hint = "; to tolerate some, set a threshold on";
    let rules = [
        (
            0 < failed && !allows_failures && !is_judged(Metric::Errors),
            format!("{failed} of {scheduled} iterations failed{hint} iteration_failed"),
        ),
        (
            0 < unfinished && !allows_failures,
            format!(
                "{unfinished} of {scheduled} iterations did not finish within `gracefulStop`{hint} iteration_failed"
            ),
        ),
        (
            0 < undelivered && !is_judged(Metric::Undelivered),
            format!(
                "the consumers did not receive {} within `gracefulStop`{hint} kafka_records_undelivered",
                pluralize(undelivered, "acknowledged record")
            ),
        ),
        (
            0 < lagging_consumers && !is_judged(Metric::Lag),
            format!(
                "{} did not reach the end of the log within `gracefulStop`",
                pluralize(lagging_consumers, "consumer")
            ),
        ),
    ];
    let broken = rules.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, reason)| reason);
    total_failure(scenario, progress, records)
        .map(str::to_owned)
        .into_iter()
        .chain(broken)
        .collect()
}

/// Why the scenario achieved nothing. No threshold can tolerate that.
fn total_failure(
    scenario: &Scenario,
    progress: &Progress,
    records: RecordCounts,
) -> Option<&'static str> {
    if progress.complete + progress.interrupted == 0 {
        None
    } else if 0 < records.failed && records.acknowledged == 0 {
        Some("the cluster did not acknowledge any records")
    } else if matches!(scenario.action, Action::Share { .. }) && records.received == 0 {
        Some("the share group received no records")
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
    let cause = match scenario.executor {
        Executor::Arrivals { .. } => {
            "no VU was free, so latencies are understated; increase `maxVUs`"
        }
        _ => "`maxDuration` was reached",
    };
    let cancelled = progress.cancelled();
    let reads_only =
        matches!(scenario.action, Action::Consume) || scenario.source_topic().is_some();
    [
        (0 < dropped)
            .then(|| format!("{dropped} of {scheduled} iterations were dropped because {cause}")),
        (0 < cancelled).then(|| {
            format!(
                "{cancelled} of {scheduled} iterations were cancelled when their VU was stopped"
            )
        }),
        (reads_only && 0 < progress.succeeded() && records.received == 0)
            .then(|| "there were no records to consume".to_owned()),
    ]
    .into_iter()
    .flatten()
    .collect()
}
