//! Compares the bucket with the catalog.
//!
//! Brokers copy and delete while this runs. So a segment is reported only if it was finished both before and after the
//! store was examined, and an object only if it still exists after the metadata was read again.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_client::{Admin, OffsetSpec, TopicMetadata};
use ottla_tier::{
    Backup, Catalog, METADATA_TOPIC, ObjectStore as _, ReadError, RemoteSegment, SchemasBackup,
    StoreError, TopicIdPartition, verify_key, verify_segment,
};
use ottla_types::{Offset, PartitionIndex, TopicId};
use serde::Serialize;

use super::catalog::{CatalogReader, gaps, is_finished};
use super::offsets::{EARLIEST_LOCAL, Offsets};
use super::store::{Store, store_failure};
use crate::{Failure, Progress, Reporter, Task};

const SUFFIXES: [&str; 3] = [".log", ".indexes", ".rsm-manifest"];

/// Options of [`check_bucket`].
#[derive(Clone, Copy)]
pub struct CheckOptions {
    /// Whether to download every segment and verify its checksums.
    pub checksums: bool,
}

/// The result of [`check_bucket`].
#[derive(Serialize)]
pub struct CheckReport {
    /// The finished segments in the catalog, all of which were examined.
    pub segments: usize,
    /// The size of those segments, before compression.
    pub bytes: u64,
    /// The objects under the key prefix.
    pub objects: usize,
    /// Whether the segments were downloaded.
    pub checksums_verified: bool,
    /// `None` if the cluster has none in the bucket.
    pub backup: Option<BackupSummary>,
    /// Those of the segments first, then the gaps, the backup and the orphans.
    pub problems: Vec<Problem>,
    /// Whether a partition's offsets could not be looked up, so that it may have further gaps.
    #[serde(skip)]
    pub is_partial: bool,
}

/// What the cluster's backup in the bucket contains.
#[derive(Serialize)]
pub struct BackupSummary {
    /// The time of the last change, since the Unix epoch.
    pub time_ms: i64,
    /// The number of topics.
    pub topics: usize,
    /// The number of ACLs.
    pub acls: usize,
    /// The number of groups with offsets.
    pub groups: usize,
    /// The number of records in the copy of `_schemas`; `None` if there is no readable copy.
    pub schema_records: Option<usize>,
}

/// A difference between the bucket and the catalog.
#[derive(Serialize)]
pub struct Problem {
    /// What is wrong.
    pub kind: ProblemKind,
    /// `None` for an orphan or the backup.
    pub partition: Option<String>,
    /// The offsets, the object's key or the error.
    pub detail: String,
}

/// The kind of a [`Problem`].
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProblemKind {
    /// An object of a finished segment does not exist.
    Missing,
    /// A segment or the backup cannot be decoded.
    Corrupt,
    /// The key pair that encrypted a segment is not configured.
    Key,
    /// Offsets are neither local nor in a segment.
    Gap,
    /// An object belongs to no segment.
    Orphan,
}

/// What is verified of a segment.
#[derive(Clone, Copy)]
enum Depth {
    Existence,
    Key,
    Checksums,
}

/// A problem of a segment, which a concurrent deletion may explain.
struct Suspect<'a> {
    partition: &'a TopicIdPartition,
    segment: &'a RemoteSegment,
    kind: ProblemKind,
    detail: String,
}

/// Finds missing, corrupt and orphaned objects, missing key pairs, and offsets that are in no segment. Changes nothing.
pub async fn check_bucket(
    admin: &Admin,
    store: &Store,
    options: CheckOptions,
    reporter: &dyn Reporter,
) -> Result<CheckReport, Failure> {
    let mut reader = CatalogReader::read(admin, reporter).await?;
    let before = reader.catalog.clone();

    // All topics, because one whose metadata is lost is not in the catalog.
    let topics = admin.client().metadata(None, false).await?.topics;
    let local_starts = Offsets::look_up(admin, &topics, EARLIEST_LOCAL).await;

    let mut listed = BTreeSet::new();
    let listing = store.bucket.list(&store.layout.key_prefix, |key| _ = listed.insert(key));
    listing.await.map_err(|error| store_failure(&error))?;

    let bytes = finished_segments(&before).map(|(_, segment)| u64::from(segment.bytes)).sum();
    let progress = reporter.start(Task::ReadBytes, bytes);
    let suspects = find_suspects(store, &before, &listed, options, &*progress).await?;
    progress.finish();

    // Segments may have been copied or deleted during the check.
    reader.catch_up(admin, reporter).await?;
    let after = &reader.catalog;
    let mut problems = confirm_suspects(suspects, after);

    let starts = Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await;
    let is_complete = find_gaps(&topics, &starts, &local_starts, after, &mut problems, reporter);

    let backup = examine_backup(store, &topics, &listed, &mut problems).await?;
    let objects = listed.len();
    problems.extend(find_orphans(store, after, listed).await?);

    Ok(CheckReport {
        segments: finished_segments(&before).count(),
        bytes,
        objects,
        checksums_verified: options.checksums,
        backup,
        problems,
        is_partial: !is_complete,
    })
}

fn all_segments(catalog: &Catalog) -> impl Iterator<Item = (&TopicIdPartition, &RemoteSegment)> {
    catalog
        .partitions()
        .flat_map(|(partition, segments)| segments.iter().map(move |it| (partition, it)))
}

fn finished_segments(
    catalog: &Catalog,
) -> impl Iterator<Item = (&TopicIdPartition, &RemoteSegment)> {
    all_segments(catalog).filter(|(_, segment)| is_finished(segment))
}

async fn find_suspects<'a>(
    store: &Store,
    catalog: &'a Catalog,
    listed: &BTreeSet<String>,
    options: CheckOptions,
    progress: &dyn Progress,
) -> Result<Vec<Suspect<'a>>, Failure> {
    let mut suspects = Vec::new();
    let mut seen = BTreeSet::new();

    for (partition, segment) in finished_segments(catalog) {
        // A partition's oldest segment has its oldest key pair, which is the first to be removed.
        let is_oldest = seen.insert(partition.id());
        let depth = if options.checksums {
            Depth::Checksums
        } else if is_oldest {
            Depth::Key
        } else {
            Depth::Existence
        };

        if let Some((kind, detail)) =
            examine_segment(store, segment, partition, listed, depth).await?
        {
            suspects.push(Suspect { partition, segment, kind, detail });
        }
        progress.advance(segment.bytes.into());
    }

    Ok(suspects)
}

/// The first problem of a finished segment.
async fn examine_segment(
    store: &Store,
    segment: &RemoteSegment,
    partition: &TopicIdPartition,
    listed: &BTreeSet<String>,
    depth: Depth,
) -> Result<Option<(ProblemKind, String)>, Failure> {
    for key in store.layout.keys(partition, segment).all() {
        // Custom metadata may put a segment outside the listed prefix.
        if !listed.contains(&key) && !store.exists(&key).await? {
            return Ok(Some((ProblemKind::Missing, key)));
        }
    }

    let verified = match depth {
        Depth::Existence => Ok(()),
        Depth::Key => verify_key(segment, partition, &store.layout, &store.bucket).await,
        Depth::Checksums => verify_segment(segment, partition, &store.layout, &store.bucket).await,
    };

    match verified {
        Err(error @ ReadError::KeyUnavailable { .. }) => {
            Ok(Some((ProblemKind::Key, error.to_string())))
        }
        Ok(()) => Ok(None),
        Err(ReadError::Store(StoreError::NotFound(key))) => Ok(Some((ProblemKind::Missing, key))),
        Err(ReadError::Store(error)) => Err(store_failure(&error)),
        Err(error) => Ok(Some((ProblemKind::Corrupt, error.to_string()))),
    }
}

/// The problems of the segments that are still finished in `catalog`.
fn confirm_suspects(suspects: Vec<Suspect<'_>>, catalog: &Catalog) -> Vec<Problem> {
    let mut problems = Vec::new();

    for Suspect { partition, segment, kind, detail } in suspects {
        if catalog.segments(partition.id()).get(segment.id).is_some_and(is_finished) {
            let detail = format!(
                "offsets {} to {}: {detail}",
                segment.offsets.start,
                segment.offsets.end.0 - 1
            );
            problems.push(Problem { kind, partition: Some(partition.name.to_string()), detail });
        }
    }

    problems
}

/// Reads the backup of the cluster that has these topics, and reports it if it is corrupt.
async fn examine_backup(
    store: &Store,
    topics: &[TopicMetadata],
    listed: &BTreeSet<String>,
    problems: &mut Vec<Problem>,
) -> Result<Option<BackupSummary>, Failure> {
    let Some(metadata_topic) = topics.iter().find(|topic| topic.name == METADATA_TOPIC) else {
        return Ok(None);
    };
    let key = Backup::key(&store.layout.key_prefix, TopicId(metadata_topic.id));
    if !listed.contains(&key) {
        return Ok(None);
    }

    let object = store.bucket.get(&key, None).await.map_err(|error| store_failure(&error))?;
    match Backup::decode(&object) {
        Ok(backup) => Ok(Some(BackupSummary {
            time_ms: backup.time_ms,
            topics: backup.topics.len(),
            acls: backup.acls.len(),
            groups: backup.groups.len(),
            schema_records: examine_schemas(
                store,
                TopicId(metadata_topic.id),
                topics,
                listed,
                problems,
            )
            .await?,
        })),
        Err(reason) => {
            let detail = format!("{key}: {reason}");
            problems.push(Problem { kind: ProblemKind::Corrupt, partition: None, detail });
            Ok(None)
        }
    }
}

/// Returns the number of records in the copy of `_schemas`. Reports a corrupt copy.
async fn examine_schemas(
    store: &Store,
    backup: TopicId,
    topics: &[TopicMetadata],
    listed: &BTreeSet<String>,
    problems: &mut Vec<Problem>,
) -> Result<Option<usize>, Failure> {
    let topic = topics.iter().find(|topic| topic.name == SchemasBackup::TOPIC);
    let key = topic.map(|it| SchemasBackup::key(&store.layout.key_prefix, backup, TopicId(it.id)));
    let Some(key) = key.filter(|key| listed.contains(key)) else { return Ok(None) };

    let object = store.bucket.get(&key, None).await.map_err(|error| store_failure(&error))?;
    match SchemasBackup::decode(&object) {
        Ok(copy) => Ok(Some(copy.records.len())),
        Err(reason) => {
            let detail = format!("{key}: {reason}");
            problems.push(Problem { kind: ProblemKind::Corrupt, partition: None, detail });
            Ok(None)
        }
    }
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
            orphans.push(Problem { kind: ProblemKind::Orphan, partition: None, detail: key });
        }
    }
    Ok(orphans)
}

/// Adds the offsets that are neither local nor in a segment. Returns whether the offsets of all partitions were known.
fn find_gaps(
    topics: &[TopicMetadata],
    log_starts: &Offsets,
    local_starts: &Offsets,
    catalog: &Catalog,
    problems: &mut Vec<Problem>,
    reporter: &dyn Reporter,
) -> bool {
    let mut is_complete = true;
    for topic in topics {
        for index in topic.partitions.iter().map(|partition| partition.index) {
            let remote = match remote_range(&topic.name, index, log_starts, local_starts) {
                Ok(remote) => remote,
                Err(error) => {
                    reporter.warn(&error);
                    is_complete = false;
                    continue;
                }
            };

            let segments = catalog.segments((TopicId(topic.id), index));
            for gap in gaps(remote, &segments) {
                problems.push(Problem {
                    kind: ProblemKind::Gap,
                    partition: Some(format!("{}-{index}", topic.name)),
                    detail: format!("{} to {}", gap.start, gap.end.0 - 1),
                });
            }
        }
    }
    is_complete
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
