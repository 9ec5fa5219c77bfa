//! Compares a mirror's topics with the source's.

use std::ops::Range;

use ottla_client::{Admin, ConfigResource, ResourceType};
use ottla_metadata::mirror::COPIED_CONFIGS;
use ottla_mirror::{PartitionStatus, parse_copied_configs};
use ottla_types::{Offset, PartitionIndex};
use serde::Serialize;

use super::batches::RemoteLog;
use super::compare::LogPair;
use super::report::{MirrorReport, describe_missing_offsets};
use super::topics::TopicFilter;
use super::{CONCURRENCY, concurrently};
use crate::{Exit, Failure, Progress, Reporter, Task};

/// Each comparison holds two responses.
pub(super) const COMPARISONS_MAX: usize = 8;

/// The result of a comparison.
#[derive(Clone, Debug, Serialize)]
pub struct VerifyReport {
    /// Each partition.
    pub partitions: Vec<VerifiedPartition>,
}

/// The comparison of one partition.
#[derive(Clone, Debug, Default, Serialize)]
pub struct VerifiedPartition {
    /// The topic.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The first offset that both sides have.
    pub from: u64,
    /// The end of the offsets that both sides have, or the promotion offset.
    pub to: u64,
    /// The number of the source's earlier offsets.
    pub older_on_source: u64,
    /// The number of the source's later offsets.
    pub not_copied: u64,
    /// The number of batches with the same offsets and checksum.
    pub identical_batches: u64,
    /// The number of batches that compaction has changed or removed on one side.
    pub compacted_batches: u64,
    /// The first difference, the source's first records that are missing, or why the partition could not be compared.
    pub problem: Option<String>,
}

/// A partition with the offsets of both sides.
struct Located<'a> {
    logs: LogPair<'a>,
    mirror: Range<Offset>,
    source: Range<Offset>,
    common: Range<Offset>,
}

/// Compares all records that both sides have.
pub async fn verify(
    admin: &Admin,
    source: &Admin,
    report: &MirrorReport,
    filter: &TopicFilter,
    reporter: &dyn Reporter,
) -> Result<VerifyReport, Failure> {
    let mut partitions = Vec::new();
    for topic in filter
        .select(report.topics.iter().map(|it| &it.topic))?
        .iter()
        .filter_map(|name| report.topic(name))
    {
        let is_compacted = may_be_compacted(admin, &topic.topic).await?;
        partitions.extend(topic.partitions.iter().map(|status| {
            (status, topic.is_promoted, log_pair(admin, source, status, is_compacted))
        }));
    }

    let located = concurrently(partitions.clone(), CONCURRENCY, |(status, is_promoted, logs)| {
        Box::pin(locate(status, is_promoted, logs))
    })
    .await;
    let total = located.iter().flatten().map(|it| it.common.end.since(it.common.start)).sum();
    let progress = reporter.start(Task::Mirror, total);

    let results =
        concurrently(partitions.iter().zip(located), COMPARISONS_MAX, |((status, ..), located)| {
            let progress = &*progress;
            Box::pin(async move {
                let mut result = VerifiedPartition {
                    topic: status.topic.clone(),
                    partition: status.partition,
                    ..Default::default()
                };
                if let Err(failure) = compare(located, &mut result, progress).await {
                    result.problem = Some(format!("not compared: {failure}"));
                }
                if result.problem.is_none() && result.older_on_source > 0 {
                    result.problem = describe_missing_offsets(status);
                }
                result
            })
        });

    let partitions = results.await;
    progress.finish();
    Ok(VerifyReport { partitions })
}

pub(super) fn log_pair<'a>(
    admin: &'a Admin,
    source: &'a Admin,
    status: &'a PartitionStatus,
    is_compacted: bool,
) -> LogPair<'a> {
    let index = PartitionIndex(status.partition);

    LogPair {
        mirror: RemoteLog::on_this_cluster(admin, &status.topic, index),
        source: RemoteLog::on_source(source, &status.topic, index),
        is_compacted,
    }
}

/// Whether this cluster or, as far as it knows, the source compacts the topic.
pub(super) async fn may_be_compacted(admin: &Admin, topic: &str) -> Result<bool, Failure> {
    let resource = ConfigResource::new(ResourceType::Topic, topic);
    let entries =
        admin.describe_configs(&resource, Some(&["cleanup.policy", COPIED_CONFIGS]), false).await?;

    let mut values = entries.iter().filter_map(|entry| entry.value.as_deref());
    Ok(values.any(|value| {
        let policy = parse_copied_configs(value).get("cleanup.policy").copied().unwrap_or(value);
        policy.contains("compact") || policy.ends_with('?')
    }))
}

async fn locate<'a>(
    status: &PartitionStatus,
    is_promoted: bool,
    logs: LogPair<'a>,
) -> Result<Located<'a>, Failure> {
    // The mirror's end is read first, so that the source has at least that.
    let mirror = logs.mirror.offsets().await?;
    let source = logs.source.offsets().await?;

    let mut end = mirror.end;
    if is_promoted {
        end = Offset(
            status
                .promotion_offset
                .ok_or_else(|| Failure::new(Exit::Failed, "its promotion offset is unknown"))?,
        );
    }
    let start = mirror.start.max(source.start);
    Ok(Located { logs, common: start..end.max(start), mirror, source })
}

async fn compare(
    located: Result<Located<'_>, Failure>,
    result: &mut VerifiedPartition,
    progress: &dyn Progress,
) -> Result<(), Failure> {
    let Located { logs, mirror, source, common } = located?;
    let end = common.end.min(source.end).max(common.start);
    result.from = common.start.0;
    result.to = end.0;
    result.older_on_source = mirror.start.0.saturating_sub(source.start.0);
    result.not_copied = source.end.0.saturating_sub(end.0);

    let compared = logs.compare(common.start..end, Some(progress)).await?;
    result.identical_batches = compared.identical;
    result.compacted_batches = compared.compacted;

    let mirror_has_ended = logs.mirror.offsets().await?.end == end;
    let source_has_ended = logs.source.offsets().await?.end == end;
    let is_truncated = source.end < common.end.min(mirror.end);

    let difference = compared
        .difference
        .clone()
        .or_else(|| compared.lost_value(mirror_has_ended, source_has_ended));
    let difference = difference.or_else(|| {
        is_truncated.then(|| (source.end, "the source ends here, before the mirror".to_owned()))
    });
    result.problem = difference.map(|(offset, text)| format!("offset {offset}: {text}"));
    Ok(())
}
