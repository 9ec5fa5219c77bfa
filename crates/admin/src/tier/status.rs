//! Finds which offsets of each partition are local and which are in remote storage.

use ottla_client::{Admin, OffsetSpec};
use ottla_tier::{PartitionSegments, SegmentState};
use ottla_types::{Offset, PartitionIndex, TopicId};
use serde::Serialize;

use super::catalog::{CatalogReader, gaps, is_finished};
use super::offsets::{EARLIEST_LOCAL, LATEST_TIERED, Offsets};
use super::topics::tiered_topics;
use crate::topics::require_topic;
use crate::{Failure, Reporter};

/// The result of [`fetch_status`].
pub struct StatusReport {
    /// One entry for each partition of the topics.
    pub partitions: Vec<PartitionStatus>,
    /// Whether an offset could not be looked up. The reporter has received the error.
    pub is_partial: bool,
}

/// The local and remote offsets of a partition. An offset is `None` if there is none, or its lookup has failed.
#[derive(Serialize)]
pub struct PartitionStatus {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: u32,
    /// The log start offset, which includes remote segments.
    pub start_offset: Option<u64>,
    /// The first offset on the leader's disk.
    pub local_start_offset: Option<u64>,
    /// The last offset in remote storage.
    pub last_copied_offset: Option<u64>,
    /// The high watermark.
    pub end_offset: Option<u64>,
    /// Segments whose copy has finished.
    pub remote_segments: usize,
    /// Copies that are running or have failed.
    pub unfinished_copies: usize,
    /// Offsets that are neither local nor in a remote segment.
    pub missing_offsets: u64,
    /// Before compression, and including overlaps.
    pub remote_bytes: u64,
}

/// Describes the named topics or, without names, all that are tiered or have remote segments.
pub async fn fetch_status(
    admin: &Admin,
    names: &[String],
    reporter: &dyn Reporter,
) -> Result<StatusReport, Failure> {
    // The names are checked before the catalog is read; without names, the catalog selects topics.
    let mut topics = Vec::new();
    for name in names {
        topics.push(require_topic(admin, name).await?);
    }
    let mut reader = CatalogReader::read(admin, reporter).await?;
    if names.is_empty() {
        topics = tiered_topics(admin, &reader.catalog).await?;
    }

    // In this order, neither a concurrent copy nor a deletion looks like a gap.
    let local_starts = Offsets::look_up(admin, &topics, EARLIEST_LOCAL).await;
    reader.catch_up(admin, reporter).await?;
    let starts = Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await;
    let last_copied = Offsets::look_up(admin, &topics, LATEST_TIERED).await;
    let ends = Offsets::look_up(admin, &topics, OffsetSpec::Latest).await;

    let mut report = StatusReport { partitions: Vec::new(), is_partial: false };
    for topic in &topics {
        for index in topic.partitions.iter().map(|partition| partition.index) {
            let offsets = PartitionOffsets {
                start: starts.get(&topic.name, index),
                local_start: local_starts.get(&topic.name, index),
                last_copied: last_copied.get(&topic.name, index),
                end: ends.get(&topic.name, index),
            };
            if let Some(error) = offsets.first_error() {
                reporter.warn(error);
                report.is_partial = true;
            }

            let segments = reader.catalog.segments((TopicId(topic.id), index));
            report.partitions.push(partition_status(&topic.name, index, offsets, &segments));
        }
    }

    Ok(report)
}

struct PartitionOffsets {
    start: Result<Option<Offset>, String>,
    local_start: Result<Option<Offset>, String>,
    last_copied: Result<Option<Offset>, String>,
    end: Result<Option<Offset>, String>,
}

impl PartitionOffsets {
    fn first_error(&self) -> Option<&String> {
        let lookups = [&self.start, &self.local_start, &self.last_copied, &self.end];
        lookups.into_iter().find_map(|lookup| lookup.as_ref().err())
    }
}

fn partition_status(
    topic: &str,
    index: PartitionIndex,
    offsets: PartitionOffsets,
    segments: &PartitionSegments,
) -> PartitionStatus {
    let known =
        |lookup: Result<Option<Offset>, String>| lookup.ok().flatten().map(|offset| offset.0);
    let start_offset = known(offsets.start);
    let local_start_offset = known(offsets.local_start);

    // The range is empty unless both offsets are known.
    let remote =
        Offset(start_offset.unwrap_or(u64::MAX))..Offset(local_start_offset.unwrap_or_default());
    let finished = || segments.iter().filter(|segment| is_finished(segment));
    let unfinished = segments.iter().filter(|segment| segment.state == SegmentState::CopyStarted);

    PartitionStatus {
        topic: topic.to_owned(),
        partition: index.0,
        start_offset,
        local_start_offset,
        last_copied_offset: known(offsets.last_copied),
        end_offset: known(offsets.end),
        remote_segments: finished().count(),
        unfinished_copies: unfinished.count(),
        missing_offsets: gaps(remote, segments).iter().map(|gap| gap.end.since(gap.start)).sum(),
        remote_bytes: finished().map(|segment| u64::from(segment.bytes)).sum(),
    }
}
