//! `ottla tier check`.
//!
//! Brokers copy and delete while this runs. So a segment is reported only if it was finished both before and after the
//! store was examined, and an object only if it still exists after the metadata was read again.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_cli_support::pluralize;
use ottla_client::{Admin, OffsetSpec, TopicMetadata};
use ottla_tier::{
    Backup, Catalog, METADATA_TOPIC, ObjectStore as _, ReadError, RemoteSegment, StoreError,
    TopicIdPartition, verify_key, verify_segment,
};
use ottla_types::{Offset, PartitionIndex, TopicId};
use serde::Serialize;

use super::catalog::{CatalogReader, gaps, is_finished};
use super::store::{Store, store_failure};
use super::{EARLIEST_LOCAL, Offsets};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::format_time;

const SUFFIXES: [&str; 3] = [".log", ".indexes", ".rsm-manifest"];

/// What is verified of a segment.
#[derive(Clone, Copy)]
enum Depth {
    Existence,
    Key,
    Checksums,
}

impl Store {
    /// The first problem of a finished segment.
    async fn examine(
        &self,
        segment: &RemoteSegment,
        partition: &TopicIdPartition,
        listed: &BTreeSet<String>,
        depth: Depth,
    ) -> Result<Option<(Kind, String)>, Failure> {
        for key in self.layout.keys(partition, segment).all() {
            // Custom metadata may put a segment outside the listed prefix.
            if !listed.contains(&key) && !self.exists(&key).await? {
                return Ok(Some((Kind::Missing, key)));
            }
        }
        let verified = match depth {
            Depth::Existence => Ok(()),
            Depth::Key => verify_key(segment, partition, &self.layout, &self.bucket).await,
            Depth::Checksums => {
                verify_segment(segment, partition, &self.layout, &self.bucket).await
            }
        };
        match verified {
            Err(error @ ReadError::KeyUnavailable { .. }) => {
                Ok(Some((Kind::Key, error.to_string())))
            }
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
    Key,
    Gap,
    Orphan,
}

#[derive(Serialize)]
struct Problem {
    kind: Kind,
    /// `None` for an orphan or the backup.
    partition: Option<String>,
    detail: String,
}

#[derive(Serialize)]
struct Report {
    segments: usize,
    bytes: u64,
    objects: usize,
    checksums_verified: bool,
    /// `None` if the cluster has none in the bucket.
    backup: Option<BackupSummary>,
    problems: Vec<Problem>,
}

#[derive(Serialize)]
struct BackupSummary {
    time_ms: i64,
    topics: usize,
    acls: usize,
    groups: usize,
}

impl Store {
    /// Reads the backup of the cluster that has these topics, and reports it if it is corrupt.
    async fn examine_backup(
        &self,
        topics: &[TopicMetadata],
        listed: &BTreeSet<String>,
        problems: &mut Vec<Problem>,
    ) -> Result<Option<BackupSummary>, Failure> {
        let key = topics
            .iter()
            .find(|it| it.name == METADATA_TOPIC)
            .map(|it| Backup::key(&self.layout.key_prefix, TopicId(it.id)));
        let Some(key) = key.filter(|key| listed.contains(key)) else { return Ok(None) };

        let decoded = Backup::decode(
            &self.bucket.get(&key, None).await.map_err(|error| store_failure(&error))?,
        );

        let report = |reason| {
            problems.push(Problem {
                kind: Kind::Corrupt,
                partition: None,
                detail: format!("{key}: {reason}"),
            })
        };
        let summarize = |it: Backup| BackupSummary {
            time_ms: it.time_ms,
            topics: it.topics.len(),
            acls: it.acls.len(),
            groups: it.groups.len(),
        };
        Ok(decoded.map_err(report).ok().map(summarize))
    }
}

impl Render for Report {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["problem", "partition", "detail"]);
        for Problem { kind, partition, detail } in &self.problems {
            let kind = match kind {
                Kind::Missing => "missing object",
                Kind::Corrupt => "corrupt object",
                Kind::Key => "missing key pair",
                Kind::Gap => "offsets in no segment",
                Kind::Orphan => "orphaned object",
            };
            table.row([kind, partition.as_deref().unwrap_or("-"), detail].map(str::to_owned));
        }
        if !table.is_empty() {
            text.table(&table);
            text.blank_line();
        }

        let segments = pluralize(self.segments, "segment");
        let problems = pluralize(self.problems.len(), "problem");
        let depth = if self.checksums_verified { "with" } else { "without" };
        text.line(format!(
            "Checked {segments} ({}) {depth} checksums: {problems}.",
            format_bytes(self.bytes)
        ));

        text.line(self.backup.as_ref().map_or_else(
            || "The bucket has no backup of the topic configs, ACLs and offsets.".to_owned(),
            |backup| {
                let topics = pluralize(backup.topics, "topic");
                let acls = pluralize(backup.acls, "ACL");
                let groups = pluralize(backup.groups, "group");
                format!(
                    "The backup has {topics}, {acls} and the offsets of {groups}; last change: {}",
                    format_time(backup.time_ms)
                )
            },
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
    let before = reader.catalog.clone();
    let mut listed = BTreeSet::new();
    // All topics, because one whose metadata is lost is not in the catalog.
    let topics = admin.client().metadata(None, false).await?.topics;
    let local_starts = Offsets::look_up(admin, &topics, EARLIEST_LOCAL).await;
    let listing = store.bucket.list(&store.layout.key_prefix, |key| _ = listed.insert(key));
    listing.await.map_err(|error| store_failure(&error))?;

    let finished = || all_segments(&before).filter(|(_, segment)| is_finished(segment));
    let bytes = finished().map(|(_, it)| u64::from(it.bytes)).sum();
    let mut suspects = Vec::new();
    let progress = terminal.byte_progress_bar(bytes);
    let mut seen = BTreeSet::new();
    for (partition, segment) in finished() {
        // A partition's oldest segment has its oldest key pair, which is the first to be removed.
        let depth = match (checksums, seen.insert(partition.id())) {
            (true, _) => Depth::Checksums,
            (false, true) => Depth::Key,
            (false, false) => Depth::Existence,
        };
        let found = store.examine(segment, partition, &listed, depth).await?;
        suspects.extend(found.map(|found| (partition, segment, found)));
        progress.inc(segment.bytes.into());
    }
    progress.finish_and_clear();

    reader.catch_up(admin, terminal).await?;
    let after = &reader.catalog;
    let mut problems = Vec::new();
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
    let starts = Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await;
    let exit = find_gaps(&topics, &starts, &local_starts, after, &mut problems, terminal);
    let backup = store.examine_backup(&topics, &listed, &mut problems).await?;
    let objects = listed.len();
    problems.extend(find_orphans(store, after, listed).await?);
    let report = Report {
        segments: finished().count(),
        bytes,
        objects,
        checksums_verified: checksums,
        backup,
        problems,
    };
    terminal.print(&report)?;
    if !report.problems.is_empty() {
        terminal.info("Before you delete anything, check that the file has the brokers' bucket and key prefix. If offsets are in no segment, `ottla tier rebuild` may find them in the orphaned objects.");
    }
    Ok(if report.problems.is_empty() { exit } else { Exit::Unhealthy })
}

/// The listed objects that belong to no segment, and still exist.
async fn find_orphans(
    store: &Store,
    catalog: &Catalog,
    mut listed: BTreeSet<String>,
) -> Result<Vec<Problem>, Failure> {
    for (partition, segment) in all_segments(catalog) {
        store.layout.keys(partition, segment).all().iter().for_each(|key| _ = listed.remove(key));
    }
    let mut orphans = Vec::new();
    for key in listed.into_iter().filter(|key| SUFFIXES.iter().any(|it| key.ends_with(it))) {
        if store.exists(&key).await? {
            orphans.push(Problem { kind: Kind::Orphan, partition: None, detail: key });
        }
    }
    Ok(orphans)
}

/// Adds the offsets that are neither local nor in a segment. A partition whose offsets are unknown is a partial failure.
fn find_gaps(
    topics: &[TopicMetadata],
    log_starts: &Offsets,
    local_starts: &Offsets,
    catalog: &Catalog,
    problems: &mut Vec<Problem>,
    terminal: Terminal,
) -> Exit {
    let mut exit = Exit::Ok;
    for topic in topics {
        for index in topic.partitions.iter().map(|partition| partition.index) {
            let remote = match remote_range(&topic.name, index, log_starts, local_starts) {
                Ok(remote) => remote,
                Err(error) => {
                    terminal.warn(error);
                    exit = Exit::PartialFailure;
                    continue;
                }
            };

            let segments = catalog.segments((TopicId(topic.id), index));
            for gap in gaps(remote, &segments) {
                problems.push(Problem {
                    kind: Kind::Gap,
                    partition: Some(format!("{}-{index}", topic.name)),
                    detail: format!("{} to {}", gap.start, gap.end.0 - 1),
                });
            }
        }
    }
    exit
}

/// The offsets of a partition that only the remote store has.
fn remote_range(
    topic: &str,
    index: PartitionIndex,
    log_starts: &Offsets,
    local_starts: &Offsets,
) -> Result<Range<Offset>, String> {
    let log_start = log_starts.get(topic, index)?.unwrap_or_default();
    let local_start = local_starts.get(topic, index)?.unwrap_or_default();
    Ok(log_start..local_start)
}
