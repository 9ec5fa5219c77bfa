//! `ottla tier status`.

use ottla_client::{Admin, OffsetSpec};
use ottla_tier::SegmentState;
use ottla_types::TopicId;
use serde::Serialize;

use super::catalog::CatalogReader;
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
    ];

    fn cells(&self) -> Vec<String> {
        let offsets =
            [self.start_offset, self.local_start_offset, self.last_copied_offset, self.end_offset];
        let name = [self.topic.clone(), self.partition.to_string()];
        let remote = [self.remote_segments.to_string(), format_bytes(self.remote_bytes)];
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
    let catalog = CatalogReader::read(admin, terminal).await?.catalog;
    if names.is_empty() {
        topics = tiered_topics(admin, &catalog).await?;
    }
    let look_up = |spec| Offsets::look_up(admin, &topics, spec);
    let offsets = [
        look_up(OffsetSpec::Earliest).await,
        look_up(EARLIEST_LOCAL).await,
        look_up(LATEST_TIERED).await,
        look_up(OffsetSpec::Latest).await,
    ];
    let (mut rows, mut exit) = (Vec::new(), Exit::Ok);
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
        let segments = catalog.segments((TopicId(topic.id), index));
        let finished = || segments.iter().filter(|it| it.state == SegmentState::CopyFinished);
        rows.push(PartitionStatus {
            topic: topic.name.clone(),
            partition: index.0,
            start_offset,
            local_start_offset,
            last_copied_offset,
            end_offset,
            remote_segments: finished().count(),
            remote_bytes: finished().map(|it| u64::from(it.bytes)).sum(),
        });
    }
    terminal.print_rows(rows, "No topic has remote segments.")?;
    Ok(exit)
}
