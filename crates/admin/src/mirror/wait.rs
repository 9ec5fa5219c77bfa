//! Waits until a mirror has what its source had, and estimates how long that takes.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::Admin;
use ottla_mirror::{GroupState, PartitionState, PartitionStatus};
use tokio::time::Instant;

use super::definition::POLL_INTERVAL;
use super::report::{MirrorReport, fetch_report, partition_name};
use crate::text::abbreviate_list;
use crate::{Exit, Failure, Progress, Reporter, Task};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the reason for a long wait is reported.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(10);
/// A partition that follows its source is behind by up to one fetch.
const LAG_MS_MIN: u64 = 2_000;

fn total_lag(report: &MirrorReport) -> u64 {
    report.copied_partitions().filter_map(PartitionStatus::lag_offsets).sum()
}

/// If the mirror is behind, takes a second sample, and returns that with the estimated time.
pub async fn estimate_catch_up(
    admin: &Admin,
    first: MirrorReport,
) -> Result<MirrorReport, Failure> {
    let is_behind =
        |it: &PartitionStatus| it.state == PartitionState::Copying && it.lag_ms > LAG_MS_MIN;
    if !first.copied_partitions().any(is_behind) {
        return Ok(first);
    }

    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let mut second = fetch_report(admin, &first.name).await?;
    second.catch_up_seconds = estimate(&first, &second);
    Ok(second)
}

/// `None` unless the lag has decreased.
fn estimate(first: &MirrorReport, second: &MirrorReport) -> Option<u64> {
    let remaining = total_lag(second);
    let gained = total_lag(first).checked_sub(remaining)?;
    let elapsed = second.requested_at - first.requested_at;

    u64::try_from(
        (u128::from(remaining) * elapsed.as_millis())
            .checked_div(u128::from(gained))?
            .div_ceil(1000),
    )
    .ok()
}

/// Waits until the mirror has every record that the source had when it was first seen after this call. With `groups`, it
/// waits instead until their offsets from after this call have been committed.
pub async fn wait_until_caught_up(
    admin: &Admin,
    name: &str,
    groups: &[String],
    timeout: Option<Duration>,
    reporter: &dyn Reporter,
) -> Result<MirrorReport, Failure> {
    let mut wait = Wait { start: Instant::now(), targets: BTreeMap::new(), progress: None };
    let mut last_message = fetch_report(admin, name).await?;
    let mut report = last_message.clone();

    loop {
        let pending = if groups.is_empty() {
            wait.pending_records(&report, reporter)?
        } else {
            wait.pending_offsets(&report, groups)?
        };
        let Some(pending) = pending else {
            wait.progress.inspect(|(progress, _)| progress.finish());
            return Ok(report);
        };

        if timeout.is_some_and(|timeout| wait.start.elapsed() > timeout) {
            let failure =
                Failure::new(Exit::Connection, format!("timed out waiting for {pending}"));
            return Err(Failure {
                hint: report.problems.first().map(|it| format!("{it}.")),
                ..failure
            });
        }
        if report.requested_at - last_message.requested_at > MESSAGE_INTERVAL {
            let estimate = estimate(&last_message, &report)
                .map(|seconds| format!(", about {} left", crate::text::format_seconds(seconds)));
            let problem = report.problems.first().map(|it| format!("; {it}"));
            reporter.info(&format!(
                "waiting for {pending}{}{}",
                estimate.unwrap_or_default(),
                problem.unwrap_or_default()
            ));
            last_message = report;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        report = fetch_report(admin, name).await?;
    }
}

struct Wait {
    start: Instant,
    /// The source's ends, as first seen after `start`.
    targets: BTreeMap<String, u64>,
    /// With its total.
    progress: Option<(Box<dyn Progress>, u64)>,
}

impl Wait {
    fn is_since_start(&self, report: &MirrorReport, age_ms: Option<u64>) -> bool {
        age_ms.and_then(|age| report.observed_at(age)).is_some_and(|at| self.start <= at)
    }

    /// Describes what is missing, if anything.
    fn pending_records(
        &mut self,
        report: &MirrorReport,
        reporter: &dyn Reporter,
    ) -> Result<Option<String>, Failure> {
        check_running(report)?;
        if report.sync.as_ref().is_none_or(|it| it.topics_request.is_none())
            && report.state == "active"
        {
            return Ok(Some("the list of the source's topics".to_owned()));
        }

        let mut waiting = Vec::new();
        let mut missing = 0;
        for partition in report.copied_partitions() {
            let name = partition_name(partition);
            let is_known = partition.state == PartitionState::Copying
                && self.is_since_start(report, partition.source_end_age_ms);
            if is_known && let Some(end) = partition.source_end {
                self.targets.entry(name.clone()).or_insert(end);
            }

            let target = self.targets.get(&name);
            missing += target
                .or(partition.source_end.as_ref())
                .map_or(0, |end| end.saturating_sub(partition.high_watermark));
            if target.is_none_or(|end| partition.high_watermark < *end) {
                waiting.push(name);
            }
        }

        if missing > 0 && self.progress.as_ref().is_none_or(|(_, total)| *total < missing) {
            self.progress.take().inspect(|(progress, _)| progress.finish());
            self.progress = Some((reporter.start(Task::Mirror, missing), missing));
        }
        if let Some((progress, total)) = &self.progress {
            progress.set(total - missing);
        }
        Ok((!waiting.is_empty())
            .then(|| format!("{missing} offsets of {}", abbreviate_list(&waiting))))
    }

    fn pending_offsets(
        &self,
        report: &MirrorReport,
        groups: &[String],
    ) -> Result<Option<String>, Failure> {
        if report.state != "active" {
            return Err(Failure::new(
                Exit::Conflict,
                format!("mirror {} is {}, and copies no offsets", report.name, report.state),
            ));
        }
        let Some(sync) =
            report.sync.as_ref().filter(|it| self.is_since_start(report, it.offsets_age_ms))
        else {
            let partition = report.sync.as_ref().and_then(|it| it.offsets_wait_for.as_ref());
            return Ok(Some(partition.map_or_else(
                || "the group offsets".to_owned(),
                |it| format!("the records of {it}, which precede the group offsets"),
            )));
        };

        for id in groups {
            match sync.groups.get(id).map(|it| it.state) {
                Some(GroupState::Synced) => {}
                Some(GroupState::Moved) => {
                    let message = format!(
                        "group {id} has members or its own offsets on this cluster, so the source's are not copied"
                    );
                    return Err(Failure::new(Exit::Conflict, message));
                }
                Some(_) => return Ok(Some(format!("the offsets of group {id}"))),
                None => {
                    let failure = Failure::new(
                        Exit::NotFound,
                        format!("the source shows no offsets of group {id} in the mirrored topics"),
                    );
                    return Err(crate::suggest::with_suggestion(
                        id,
                        sync.groups.keys().map(String::as_str),
                        failure,
                    ));
                }
            }
        }
        Ok(None)
    }
}

/// Fails if a partition makes no progress without the operator.
fn check_running(report: &MirrorReport) -> Result<(), Failure> {
    let in_state = |state| {
        Vec::from_iter(
            report.copied_partitions().filter(|it| it.state == state).map(partition_name),
        )
    };

    let stopped = in_state(PartitionState::Stopped);
    if !stopped.is_empty() {
        let failure = Failure::new(
            Exit::Unhealthy,
            format!("these partitions have stopped: {}", abbreviate_list(&stopped)),
        );
        return Err(failure.with_hint(format!("`ottla mirror status {}` shows why.", report.name)));
    }

    let paused = in_state(PartitionState::Paused);
    if !paused.is_empty()
        && (report.state == "paused" || report.topics.iter().any(|it| it.metadata.is_paused))
    {
        let failure = Failure::new(
            Exit::Conflict,
            format!("these partitions are paused: {}", abbreviate_list(&paused)),
        );
        return Err(failure.with_hint(format!("Run `ottla mirror resume {}`.", report.name)));
    }
    Ok(())
}
