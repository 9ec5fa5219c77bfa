//! `ottla tier status`.

use ottla_client::{Admin, OffsetSpec};
use ottla_tier::SegmentState;
use ottla_types::{Offset, TopicId};
use serde::Serialize;

use super::catalog::{CatalogReader, gaps, is_finished};
use super::{EARLIEST_LOCAL, LATEST_TIERED, Offsets, tiered_topics};
use crate::commands::topic::require_topic;
use crate::exit::{Exit, Failure};
use crate::output::{TableRow, format_bytes, format_or_dash};
use crate::terminal::Terminal;

#[derive(Serialize)]
struct PartitionStatus {
    topic: String,
    partition: u32,
    start_offset: Option<u64>,
    local_start_offset: Option<u64>,
    last_copied_offset: Option<u64>,
    end_offset: Option<u64>,
    remote_segments: usize,
    /// Copies that are running or have failed.
    unfinished_copies: usize,
    /// Offsets that are neither local nor in a remote segment.
    missing_offsets: u64,
    /// Before compression, and including overlaps.
    remote_bytes: u64,
}

impl TableRow for PartitionStatus {
    const HEADER: &'static [&'static str] = &[
        "topic",
        "partition",
        "start",
        "local start",
        "last copied",
        "end",
        "segments",
        "remote size",
        "unfinished",
        "missing",
    ];

    fn cells(&self) -> Vec<String> {
        let offsets =
            [self.start_offset, self.local_start_offset, self.last_copied_offset, self.end_offset];
        let name = [self.topic.clone(), self.partition.to_string()];
        let remote = [
            self.remote_segments.to_string(),
            format_bytes(self.remote_bytes),
            self.unfinished_copies.to_string(),
            self.missing_offsets.to_string(),
        ];
        name.into_iter().chain(offsets.map(format_or_dash)).chain(remote).collect()
    }
}

pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut topics = Vec::new();
    for name in names {
        topics.push(require_topic(admin, name).await?);
    }
    let mut reader = CatalogReader::read(admin, terminal).await?;
    if names.is_empty() {
        topics = tiered_topics(admin, &reader.catalog).await?;
    }
    let look_up = |spec| Offsets::look_up(admin, &topics, spec);
    // In this order, neither a concurrent copy nor a deletion looks like a gap.
    let local_starts = look_up(EARLIEST_LOCAL).await;
    reader.catch_up(admin, terminal).await?;
    let offsets = [
        look_up(OffsetSpec::Earliest).await,
        local_starts,
        look_up(LATEST_TIERED).await,
        look_up(OffsetSpec::Latest).await,
    ];
    let mut rows = Vec::new();
    let mut exit = Exit::Ok;
    for (topic, index) in
        topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it.index)))
    {
        let found = offsets.each_ref().map(|it| it.get(&topic.name, index));
        if let Some(error) = found.iter().find_map(|it| it.as_ref().err()) {
            terminal.warn(error);
            exit = Exit::PartialFailure;
        }
        let [start_offset, local_start_offset, last_copied_offset, end_offset] =
            found.map(|it| Some(it.ok()??.0));
        let segments = reader.catalog.segments((TopicId(topic.id), index));
        let finished = || segments.iter().filter(|it| is_finished(it));
        let remote = Offset(start_offset.unwrap_or(u64::MAX))
            ..Offset(local_start_offset.unwrap_or_default());
        rows.push(PartitionStatus {
            topic: topic.name.clone(),
            partition: index.0,
            start_offset,
            local_start_offset,
            last_copied_offset,
            end_offset,
            remote_segments: finished().count(),
            unfinished_copies: segments
                .iter()
                .filter(|it| it.state == SegmentState::CopyStarted)
                .count(),
            missing_offsets: gaps(remote, &segments)
                .iter()
                .map(|gap| gap.end.since(gap.start))
                .sum(),
            remote_bytes: finished().map(|it| u64::from(it.bytes)).sum(),
        });
    }

    let has_gaps = rows.iter().any(|row| row.missing_offsets > 0);
    terminal.print_rows(rows, "No topic is tiered.")?;
    if has_gaps {
        terminal.warn("some offsets are neither local nor in a known remote segment; run `ottla tier rebuild FILE --dry-run`");
    }

    Ok(exit)
}
