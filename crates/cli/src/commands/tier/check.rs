//! `ottla tier check`.
//!
//! Brokers copy and delete while this runs. So a segment is reported only if it was finished both before and after the
//! store was examined, and an object only if it still exists after the metadata was read again.

use std::collections::BTreeSet;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, OffsetSpec};
use ottla_tier::{
    Catalog, ObjectKeys, ReadError, RemoteSegment, StoreError, TopicIdPartition, verify_segment,
};
use ottla_types::TopicId;
use serde::Serialize;

use super::catalog::{CatalogReader, gaps, is_finished};
use super::store::{Store, store_failure};
use super::{EARLIEST_LOCAL, Offsets};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::table::Table;
use crate::terminal::Terminal;

const SUFFIXES: [&str; 3] = [".log", ".indexes", ".rsm-manifest"];

impl Store {
    /// The first problem of a finished segment.
    async fn examine(
        &self,
        segment: &RemoteSegment,
        keys: &ObjectKeys,
        listed: &BTreeSet<String>,
        checksums: bool,
    ) -> Result<Option<(Kind, String)>, Failure> {
        for key in keys.all() {
            // Custom metadata may put a segment outside the listed prefix.
            if !listed.contains(&key) && !self.exists(&key).await? {
                return Ok(Some((Kind::Missing, key)));
            }
        }
        match if checksums { verify_segment(segment, keys, &self.bucket).await } else { Ok(()) } {
            Ok(()) => Ok(None),
            Err(ReadError::Store(StoreError::NotFound(key))) => Ok(Some((Kind::Missing, key))),
            Err(ReadError::Store(error)) => Err(store_failure(&error)),
            Err(error) => Ok(Some((Kind::Corrupt, error.to_string()))),
        }
    }
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Missing,
    Corrupt,
    Gap,
    Orphan,
}

#[derive(Serialize)]
struct Problem {
    kind: Kind,
    /// `None` for an orphan.
    partition: Option<String>,
    detail: String,
}

#[derive(Serialize)]
struct Report {
    segments: usize,
    bytes: u64,
    objects: usize,
    checksums_verified: bool,
    problems: Vec<Problem>,
}

impl Render for Report {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["problem", "partition", "detail"]);
        for Problem { kind, partition, detail } in &self.problems {
            let kind = match kind {
                Kind::Missing => "missing object",
                Kind::Corrupt => "corrupt object",
                Kind::Gap => "offsets in no segment",
                Kind::Orphan => "object of no segment",
            };
            table.row([kind, partition.as_deref().unwrap_or("-"), detail].map(str::to_owned));
        }
        if !table.is_empty() {
            text.table(&table);
            text.blank_line();
        }
        let (segments, problems) =
            (pluralize(self.segments, "segment"), pluralize(self.problems.len(), "problem"));
        let depth = if self.checksums_verified { "with" } else { "without" };
        text.line(format!(
            "Checked {segments} ({}) {depth} checksums: {problems}.",
            format_bytes(self.bytes)
        ));
    }
}

fn all_segments(catalog: &Catalog) -> impl Iterator<Item = (&TopicIdPartition, &RemoteSegment)> {
    catalog
        .partitions()
        .flat_map(|(partition, segments)| segments.iter().map(move |it| (partition, it)))
}

pub(super) async fn run(
    admin: &Admin,
    store: &Store,
    checksums: bool,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut reader = CatalogReader::read(admin, terminal).await?;
    let (before, mut listed) = (reader.catalog.clone(), BTreeSet::new());
    // All topics, because one whose metadata is lost is not in the catalog.
    let topics = admin.client().metadata(None, false).await?.topics;
    let local_starts = Offsets::look_up(admin, &topics, EARLIEST_LOCAL).await;
    let listing = store.bucket.list(&store.layout.key_prefix, |key| _ = listed.insert(key));
    listing.await.map_err(|error| store_failure(&error))?;

    let finished = || all_segments(&before).filter(|(_, segment)| is_finished(segment));
    let (bytes, mut suspects) = (finished().map(|(_, it)| u64::from(it.bytes)).sum(), Vec::new());
    let progress = terminal.byte_progress_bar(bytes);
    for (partition, segment) in finished() {
        let keys = store.layout.keys(partition, segment);
        let found = store.examine(segment, &keys, &listed, checksums).await?;
        suspects.extend(found.map(|found| (partition, segment, found)));
        progress.inc(segment.bytes.into());
    }
    progress.finish_and_clear();

    reader.catch_up(admin, terminal).await?;
    let (after, mut problems) = (&reader.catalog, Vec::new());
    for (partition, segment, (kind, detail)) in suspects {
        if after.segments(partition.id()).get(segment.id).is_some_and(is_finished) {
            let detail = format!(
                "offsets {} to {}: {detail}",
                segment.offsets.start,
                segment.offsets.end.0 - 1
            );
            problems.push(Problem { kind, partition: Some(partition.name.to_string()), detail });
        }
    }
    let (starts, mut exit) =
        (Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await, Exit::Ok);
    for (topic, index) in
        topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it.index)))
    {
        match (starts.get(&topic.name, index), local_starts.get(&topic.name, index)) {
            (Ok(start), Ok(end)) => {
                let remote = start.unwrap_or_default()..end.unwrap_or_default();
                for gap in gaps(remote, &after.segments((TopicId(topic.id), index))) {
                    let (partition, detail) = (
                        Some(format!("{}-{index}", topic.name)),
                        format!("{} to {}", gap.start, gap.end.0 - 1),
                    );
                    problems.push(Problem { kind: Kind::Gap, partition, detail });
                }
            }
            (Err(error), _) | (_, Err(error)) => {
                terminal.warn(error);
                exit = Exit::PartialFailure;
            }
        }
    }
    let objects = listed.len();
    for key in
        all_segments(after).flat_map(|(partition, it)| store.layout.keys(partition, it).all())
    {
        listed.remove(&key);
    }
    for key in listed.into_iter().filter(|key| SUFFIXES.iter().any(|it| key.ends_with(it))) {
        if store.exists(&key).await? {
            problems.push(Problem { kind: Kind::Orphan, partition: None, detail: key });
        }
    }
    let report = Report {
        segments: finished().count(),
        bytes,
        objects,
        checksums_verified: checksums,
        problems,
    };
    terminal.print(&report)?;
    if !report.problems.is_empty() {
        terminal.info("Before you delete anything, check that the file has the brokers' bucket and key prefix. If offsets are in no segment, their records may be in the objects of no segment.");
    }
    Ok(if report.problems.is_empty() { exit } else { Exit::Unhealthy })
}
