//! Waits until a promotion would lose nothing.
//!
//! The source's ends must not change during three steps: the quiet period, a complete sync that starts after it, and one
//! more response from each of the source's leaders after that.

use ottla_client::Admin;
use ottla_mirror::{GroupState, PartitionState, PartitionStatus};
use tokio::time::Instant;

use super::{PromoteOptions, select_unpromoted};
use crate::mirror::definition::{POLL_INTERVAL, Settings, SyncRequest};
use crate::mirror::report::{
    MirrorReport, describe_missing_offsets, fetch_report, group_partitions, partition_name,
};
use crate::text::abbreviate_list;
use crate::{Exit, Failure, Reporter};

enum Step {
    Quiet,
    Sync(SyncRequest),
    /// The sync had finished at this time.
    LastCheck(Instant),
}

struct Convergence<'a> {
    options: &'a PromoteOptions,
    step: Step,
    /// Each partition's name and the source's end.
    ends: Vec<(String, Option<u64>)>,
    unchanged_since: Instant,
    /// The partitions whose end has changed last.
    growing: Vec<String>,
}

/// Returns the report that has shown it.
pub(super) async fn wait(
    admin: &Admin,
    name: &str,
    options: &PromoteOptions,
    reporter: &dyn Reporter,
) -> Result<MirrorReport, Failure> {
    let start = Instant::now();
    let mut state = Convergence {
        options,
        step: Step::Quiet,
        ends: Vec::new(),
        unchanged_since: start,
        growing: Vec::new(),
    };
    reporter.info(&format!(
        "waiting until the source has had no writes for {} s, and everything has been copied",
        options.quiet.as_secs()
    ));

    loop {
        let report = fetch_report(admin, name).await?;
        let topics = select_unpromoted(&report, &options.topics)?;
        let partitions = Vec::from_iter(
            topics.iter().filter_map(|it| report.topic(it)).flat_map(|it| &it.partitions),
        );
        reject_if_hopeless(&report, &partitions, options)?;

        let obstacles = state.advance(admin, &report, &partitions).await?;
        if obstacles.is_empty() {
            return Ok(report);
        }
        if start.elapsed() > options.timeout + options.quiet {
            return Err(rejection(name, &obstacles));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn rejection(mirror: &str, obstacles: &[String]) -> Failure {
    let message =
        format!("nothing was promoted, because that could lose data: {}", obstacles.join("; "));
    Failure::new(Exit::Conflict, message).with_hint(format!(
        "Stop the producers on the source, and repeat the command, perhaps with a longer --max-wait. If the source is \
         gone, `ottla mirror failover {mirror}` keeps what has been copied."
    ))
}

/// Waiting does not help a partition that has stopped, is paused, or lacks the source's first records.
fn reject_if_hopeless(
    report: &MirrorReport,
    partitions: &[&PartitionStatus],
    options: &PromoteOptions,
) -> Result<(), Failure> {
    let is_paused = |it: &PartitionStatus| {
        report.topic(&it.topic).is_some_and(|topic| topic.metadata.is_paused)
    };
    let mut obstacles = group_partitions(partitions.iter().copied(), |it| match it.state {
        PartitionState::Stopped => {
            Some((true, format!("stopped: {}", it.detail.as_deref().unwrap_or_default())))
        }
        _ if is_paused(it) => Some((false, "paused".to_owned())),
        _ => None,
    });
    if !options.skips_earlier {
        obstacles.extend(group_partitions(partitions.iter().copied(), |it| {
            Some(((), format!("{} (--skip-earlier accepts that)", describe_missing_offsets(it)?)))
        }));
    }
    if report.definition.config.is_paused {
        obstacles.push("the mirror is paused".to_owned());
    }

    if obstacles.is_empty() {
        return Ok(());
    }
    let hint = format!("`ottla mirror status {}` shows what to do.", report.name);
    Err(rejection(&report.name, &obstacles).with_hint(hint))
}

impl Convergence<'_> {
    /// Returns what the promotion still waits for.
    async fn advance(
        &mut self,
        admin: &Admin,
        report: &MirrorReport,
        partitions: &[&PartitionStatus],
    ) -> Result<Vec<String>, Failure> {
        self.note_ends(partitions);
        let mut obstacles = group_partitions(partitions.iter().copied(), partition_obstacle);

        let seen_since = |time: Instant| {
            partitions.iter().all(|it| {
                it.source_end_age_ms
                    .and_then(|age| report.observed_at(age))
                    .is_some_and(|at| time <= at)
            })
        };
        if !seen_since(self.unchanged_since + self.options.quiet) {
            if !self.growing.is_empty() {
                obstacles.insert(
                    0,
                    format!("{}: the source still gets writes", abbreviate_list(&self.growing)),
                );
            } else if obstacles.is_empty() {
                obstacles.push("the source has not confirmed its end offsets".to_owned());
            }
        } else {
            self.growing.clear();
        }
        if !obstacles.is_empty() {
            return Ok(obstacles);
        }

        match &self.step {
            Step::Quiet => {
                let config = Some(&report.definition.config);
                self.step = Step::Sync(
                    SyncRequest::send(admin, &report.name, config, Settings::new()).await?,
                );
                Ok(vec!["the last sync has not finished".to_owned()])
            }
            Step::Sync(request) => {
                obstacles = self.sync_obstacles(report, request);
                if obstacles.is_empty() {
                    self.step = Step::LastCheck(Instant::now());
                    obstacles.push("the source has not confirmed its end offsets".to_owned());
                }
                Ok(obstacles)
            }
            Step::LastCheck(synced_at) if seen_since(*synced_at) => Ok(Vec::new()),
            Step::LastCheck(_) => {
                Ok(vec!["the source has not confirmed its end offsets".to_owned()])
            }
        }
    }

    /// Starts over if an end has changed, or there are other partitions.
    fn note_ends(&mut self, partitions: &[&PartitionStatus]) {
        let ends = Vec::from_iter(partitions.iter().map(|it| (partition_name(it), it.source_end)));
        if ends == self.ends {
            return;
        }

        let mut growing = Vec::new();
        for ((name, end), (previous_name, previous_end)) in ends.iter().zip(&self.ends) {
            if name == previous_name && previous_end.is_some() && end > previous_end {
                growing.push(name.clone());
            }
        }
        if !growing.is_empty() {
            self.growing = growing;
        }

        self.ends = ends;
        self.unchanged_since = Instant::now();
        self.step = Step::Quiet;
    }

    fn sync_obstacles(&self, report: &MirrorReport, request: &SyncRequest) -> Vec<String> {
        let Some(sync) = &report.sync else {
            return vec!["no broker reports that it syncs the group offsets".to_owned()];
        };
        let served =
            if self.options.skips_groups { &sync.topics_request } else { &sync.offsets_request };

        if !request.is_served_by(served.as_ref(), report) {
            let waiting = sync.offsets_wait_for.as_ref().map(|it| {
                format!("the group offsets wait for the records or transactions of {it}")
            });
            let reason =
                sync.error.clone().or(waiting).unwrap_or_else(|| "it is still running".to_owned());
            return vec![format!("the last sync has not finished: {reason}")];
        }

        let mut obstacles = Vec::new();
        if !self.options.skips_groups {
            let failed =
                sync.groups.iter().filter(|(_, it)| it.state == GroupState::Failed).take(5);
            obstacles.extend(failed.map(|(id, it)| {
                format!(
                    "the offsets of group {id} were not copied (--skip-groups accepts that): {}",
                    it.error.as_deref().unwrap_or_default()
                )
            }));
        }
        if self.options.topics.is_all() {
            let skipped = sync.skipped_topics.iter().take(5);
            obstacles.extend(skipped.map(|(topic, reason)| format!("topic {topic} is not mirrored (`ottla mirror alter --exclude` accepts that): {reason}")));
        }
        obstacles
    }
}

fn partition_obstacle(status: &PartitionStatus) -> Option<(u8, String)> {
    if status.state != PartitionState::Copying {
        return Some((0, status.detail.clone().unwrap_or_else(|| status.state.name().to_owned())));
    }

    let end = status.source_end.unwrap_or(u64::MAX);
    if status.high_watermark != end {
        return Some((
            1,
            format!("the copy ends at offset {}, but the source at {end}", status.high_watermark),
        ));
    }

    let open = status.transactions.first()?;
    Some((
        2,
        format!(
            "producer {} has an open transaction since offset {}",
            open.producer_id, open.first_offset
        ),
    ))
}
