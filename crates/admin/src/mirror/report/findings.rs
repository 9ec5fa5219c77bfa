//! The problems and warnings in a mirror's report.

use ottla_mirror::{
    GroupState, LateWrite, PartitionState, PartitionStatus, StopReason, SyncStatus,
};

use super::{MirrorReport, group_partitions};
use crate::text::abbreviate_list;

/// Group offsets are normally a few seconds old.
const OFFSETS_AGE_MAX_MS: u64 = 60_000;
const STALE_WARNING_PERCENT: u64 = 50;
/// How many groups, and how many topics, get a line of their own.
const LISTED_MAX: usize = 5;

pub(super) fn find_problems(report: &MirrorReport) -> Vec<String> {
    let mut problems = Vec::from_iter(
        report.broker_errors.iter().map(|(id, error)| format!("broker {id} {error}")),
    );
    problems.extend(partition_problems(report));

    if report.state == "active" {
        problems.extend(match &report.sync {
            Some(sync) => sync_problems(&report.name, sync),
            None => vec!["no broker reports that it syncs the topics and group offsets".to_owned()],
        });
    }

    problems.extend(report.sync.as_ref().and_then(|sync| describe_late_writes(report, sync)));
    problems
}

fn partition_problems(report: &MirrorReport) -> Vec<String> {
    let mut problems = group_partitions(report.copied_partitions(), |it| {
        let detail = it.detail.clone().unwrap_or_default();
        match it.state {
            PartitionState::Stopped => {
                let reason = it.stop_reason.unwrap_or(StopReason::Other).name();
                let advice = stop_advice(&report.name, it.stop_reason);
                Some((reason.to_owned(), format!("stopped ({reason}): {detail}. {advice}")))
            }
            PartitionState::Waiting
                if !report.broker_errors.values().any(|error| error.ends_with(&detail)) =>
            {
                Some((detail.clone(), detail))
            }
            PartitionState::Unknown => Some((detail.clone(), detail)),
            _ => None,
        }
    });

    problems.extend(group_partitions(report.copied_partitions(), |it| {
        let text = describe_missing_offsets(it)?;
        Some(((), format!("{text}. Copy it again with `ottla mirror resync {}`", report.name)))
    }));

    problems.extend(group_partitions(report.copied_partitions(), |it| {
        let is_late = it.stale_percent.is_some_and(|percent| percent >= STALE_WARNING_PERCENT);
        let text = "behind for more than half of the source's delete.retention.ms; after all of it, the partition may have \
                    to be copied again";
        (is_late && it.log_start < it.log_end).then(|| ((), text.to_owned()))
    }));
    problems
}

/// Describes the source's first records, if a partition lacks them. A stop has its own explanation.
pub(in crate::mirror) fn describe_missing_offsets(status: &PartitionStatus) -> Option<String> {
    if status.missing_offsets == 0 || status.state == PartitionState::Stopped {
        return None;
    }

    let source_start = status.log_start.saturating_sub(status.missing_offsets);
    Some(format!(
        "the copy starts at offset {}, but the source at {source_start}",
        status.log_start
    ))
}

fn sync_problems(mirror: &str, sync: &SyncStatus) -> Vec<String> {
    let mut problems = Vec::new();

    if let Some(error) = &sync.error {
        problems.push(format!("cannot sync topics, configs, group offsets or ACLs: {error}"));
    } else if sync.offsets_age_ms.unwrap_or(sync.running_ms) > OFFSETS_AGE_MAX_MS {
        let mut text = "the group offsets are more than a minute old".to_owned();
        if let Some(partition) = &sync.offsets_wait_for {
            text += &format!("; they wait for the records or transactions of {partition}");
        }
        problems.push(text);
    }

    let failed = sync.groups.iter().filter(|(_, it)| it.state == GroupState::Failed);
    for (id, group) in failed.take(LISTED_MAX) {
        let error = group.error.as_deref().unwrap_or_default();
        problems.push(format!("cannot copy the offsets of group {id}: {error}"));
    }

    for (topic, reason) in sync.skipped_topics.iter().take(LISTED_MAX) {
        problems.push(format!(
            "topic {topic} is not mirrored: {reason}. To accept that, run `ottla mirror alter {mirror}` with --exclude"
        ));
    }
    problems
}

fn describe_late_writes(report: &MirrorReport, sync: &SyncStatus) -> Option<String> {
    let describe = |it: &LateWrite| {
        let partition =
            report.topic(&it.topic).and_then(|topic| topic.partitions.get(it.partition as usize));
        let first =
            partition.and_then(|it| it.promotion_offset).map(|it| format!(" from offset {it}"));
        format!("{}-{} ({}{})", it.topic, it.partition, it.offsets, first.unwrap_or_default())
    };

    let late = Vec::from_iter(sync.late_writes.iter().map(describe));
    if late.is_empty() {
        return None;
    }
    Some(format!(
        "the source has offsets that were not copied before the promotion: {}. Stop its producers; `ottla mirror reverse` \
         saves such records of an Ottla cluster",
        abbreviate_list(&late)
    ))
}

fn stop_advice(mirror: &str, reason: Option<StopReason>) -> String {
    match reason {
        Some(StopReason::Deleted) => format!(
            "Keep the copy with `ottla mirror failover {mirror} --topic NAME`, or delete the topic"
        ),
        Some(StopReason::Corrupt) => {
            "Repair the source, or delete its records up to that batch".to_owned()
        }
        Some(StopReason::Stale) => format!("Copy it again with `ottla mirror resync {mirror}`"),
        _ => format!(
            "Follow the source with `ottla mirror resync {mirror}`, or keep the copy with `ottla mirror failover {mirror} --topic NAME`"
        ),
    }
}

pub(super) fn find_warnings(report: &MirrorReport) -> Vec<String> {
    let all = || report.topics.iter().flat_map(|it| &it.partitions);
    let mut warnings = group_partitions(all(), |it| {
        (it.lost_offsets > 0)
            .then(|| ((), "the source has deleted records before they were copied".to_owned()))
    });
    warnings.extend(group_partitions(report.copied_partitions(), |it| {
        it.is_unverified.then(|| {
            ((), "unverified, because the last mirrored batch could not be compared with the source's".to_owned())
        })
    }));

    let held = Vec::from_iter(
        report.topics.iter().filter(|it| it.metadata.holds_producers).map(|it| it.topic.clone()),
    );
    if !held.is_empty() {
        warnings.push(format!(
            "the producers of {} are held for a promotion; `ottla mirror resume` ends that",
            abbreviate_list(&held)
        ));
    }

    if report.state == "promoted" {
        return warnings;
    }
    let Some(sync) = &report.sync else { return warnings };
    warnings.extend(sync.warnings.iter().cloned());
    if sync.partitions_not_awaited > 0 {
        warnings.push("group offsets do not wait for stopped and paused partitions, so a failover may skip records that applications wrote to those".to_owned());
    }

    let split = Vec::from_iter(
        sync.groups.iter().filter(|(_, it)| it.still_commits_on_source).map(|(id, _)| id.clone()),
    );
    if !split.is_empty() {
        warnings.push(format!(
            "these groups have moved to this cluster, but still commit on the source: {}",
            abbreviate_list(&split)
        ));
    }
    warnings
}
