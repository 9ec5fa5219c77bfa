//! Verifies all batches of partitions, and checks indexes and snapshots against them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use ottla_log::format::{
    META_PROPERTIES_FILE, PARTITION_METADATA_FILE, SNAPSHOT_SUFFIX, offset_in_name,
};
use ottla_log::{
    Finding, Offsets, OpenError, Problem, Remedy, Storage, StorageFile as _, VerificationReport,
    read_topic_id, unclean_recovery_points, verify_unflushed,
};
use ottla_record::batch_len;
use ottla_record::format::PREFIX_LEN;
use ottla_types::{Offset, TopicPartition};
use serde::Serialize;

use super::METADATA_DIRECTORY;
use super::log_dir_state::LogDirState;
use super::missing_records::MissingRecords;
use super::overlay::OverlayStorage;
use crate::{Exit, Failure, Reporter, Task};

/// Verifies partition directories, and all partitions of log directories. Replays a journal in memory, and changes no
/// file. Corruption is in the reports, and is not a failure.
pub fn verify_directories(
    dirs: &[PathBuf],
    reporter: &dyn Reporter,
) -> Result<Vec<PartitionReport>, Failure> {
    let storage = Arc::new(OverlayStorage::default());
    let mut log_dirs = BTreeMap::new();
    let mut partitions = Vec::new();

    for dir in dirs {
        let dir = std::path::absolute(dir)?;
        // Only a partition directory has segments of its own.
        let found = match segment_bytes(&dir).map_err(|error| io_failure(&dir, error))? {
            Some(bytes) => vec![(dir, bytes)],
            None => find_partitions(&dir)?,
        };

        for (dir, bytes) in found {
            let log_dir = log_dirs
                .entry(dir.parent().unwrap_or(&dir).to_owned())
                .or_insert_with_key(|path| Rc::new(LogDirState::open(&storage, path, reporter)));

            partitions.push((dir, bytes, Rc::clone(log_dir)));
        }
    }

    if let Some(dir) = dirs.first()
        && partitions.is_empty()
    {
        return Err(no_partitions_failure(&std::path::absolute(dir)?));
    }

    let total = partitions.iter().map(|(_, bytes, _)| bytes).sum();
    let progress = reporter.start(Task::ReadBytes, total);
    let mut reports = Vec::new();
    let mut checkpoints = BTreeMap::new();
    for (dir, _, log_dir) in &partitions {
        let mut on_progress = |read| {
            progress.advance(read as u64);
            ControlFlow::Continue(())
        };
        let point = recovery_point(&storage, dir, &mut checkpoints)
            .map_err(|error| io_failure(dir, error))?;
        let verified = verify_unflushed(&*storage, dir, point, &mut on_progress)
            .map_err(|error| io_failure(dir, error))?;

        let mut report = PartitionReport::new(dir, &verified);

        // There is a recovery point only without the clean-shutdown marker. A copy outside a log directory lacks the marker
        // too, but shows no crash.
        if let Some(point) = point
            && dir.with_file_name(META_PROPERTIES_FILE).exists()
            && log_dir.is_journal_replayed
            && are_torn_writes(&storage, &verified, point)
                .map_err(|error| io_failure(dir, error))?
        {
            report.corrupt = false;
        }

        log_dir.report_missing_records(&verified, &mut report);
        log_dir
            .warn_about_foreign_journal(&storage, dir, reporter)
            .map_err(|error| io_failure(dir, error))?;

        let flushed_to = point.map_or(verified.end_offset, |point| point.min(verified.end_offset));
        if let Some(problem) = find_topic_id_problem(&*storage, dir, flushed_to)? {
            report.add_topic_id_problem(problem);
        }

        reports.push(report);
    }
    progress.finish();

    Ok(reports)
}

/// Why a broker would not serve the log with its `partition.metadata`.
pub(super) fn find_topic_id_problem(
    storage: &impl Storage,
    dir: &Path,
    flushed_to: Offset,
) -> Result<Option<String>, Failure> {
    // Future, stray and deleted logs are not served, and the metadata log has a fixed id.
    let name = base_name(dir);
    if TopicPartition::parse(&name).is_none() || name == METADATA_DIRECTORY {
        return Ok(None);
    }

    match read_topic_id(storage, dir) {
        // The file is durable only after the log's first flush, and an empty log gets a new one.
        Ok(None) if flushed_to > Offset::ZERO => Ok(Some(
            "no topic id, so the next startup renames the directory to `-stray`".to_owned(),
        )),
        Ok(_) => Ok(None),
        Err(OpenError::Malformed { reason, .. }) => Ok(Some(reason)),
        Err(OpenError::Disk { path, source }) => Err(io_failure(&path, source)),
        Err(other) => Err(other.into()),
    }
}

/// A partition's recovery point; `None` after a clean shutdown. `checkpoints` caches each log directory's checkpoint.
fn recovery_point(
    storage: &OverlayStorage,
    dir: &Path,
    checkpoints: &mut BTreeMap<PathBuf, Option<Offsets>>,
) -> std::io::Result<Option<Offset>> {
    let log_dir = dir.parent().unwrap_or(dir);
    if !checkpoints.contains_key(log_dir) {
        checkpoints.insert(log_dir.to_owned(), unclean_recovery_points(storage, log_dir)?);
    }
    let partition = TopicPartition::parse(&base_name(dir));
    let offsets = checkpoints.get(log_dir).and_then(Option::as_ref);
    Ok(offsets.map(|all| partition.and_then(|it| all.get(&it).copied()).unwrap_or_default()))
}

/// Whether a power loss explains all findings. It tears the uncommitted records of every partition that was being synced,
/// and the producer snapshot of a segment roll that was not synced yet.
fn are_torn_writes(
    storage: &OverlayStorage,
    verified: &VerificationReport,
    recovery_point: Offset,
) -> std::io::Result<bool> {
    // A full list may omit other findings.
    if verified.findings.len() >= VerificationReport::MOST_FINDINGS {
        return Ok(false);
    }

    // Only the batches before a snapshot can replace it. A gap may be lost records, or those in remote storage.
    let first_segment = verified.size.map(|size| size.first);
    let contiguous_from = verified.gaps.last().map(|gap| gap.end).or(first_segment);
    let unsynced_from = recovery_point.max(contiguous_from.unwrap_or_default().next());

    let mut others = Vec::new();
    for finding in &verified.findings {
        if !is_unwritten_snapshot(storage, finding, unsynced_from)? {
            others.push(finding);
        }
    }

    match others.as_slice() {
        [] => Ok(true),
        [finding] => is_incomplete_batch(storage, finding),
        _ => Ok(false),
    }
}

/// Whether the file is a producer snapshot at or after `from`, and is empty or has only zeros. Recovery skips it.
fn is_unwritten_snapshot(
    storage: &OverlayStorage,
    finding: &Finding,
    from: Offset,
) -> std::io::Result<bool> {
    let offset = offset_in_name(&base_name(&finding.path), SNAPSHOT_SUFFIX);
    if offset.is_none_or(|offset| offset < from) {
        return Ok(false);
    }

    let content = storage.read_small(&finding.path)?;
    Ok(content.is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0)))
}

/// Whether the segment ends within a batch after the recovery point. A whole batch with a wrong checksum does not count.
fn is_incomplete_batch(storage: &OverlayStorage, finding: &Finding) -> std::io::Result<bool> {
    let Problem::TornTail { bytes, .. } = finding.problem else { return Ok(false) };

    let mut prefix = [0; PREFIX_LEN];
    storage.open(&finding.path)?.read_at(&mut prefix, finding.position)?;

    let is_cut_short = |len: usize| len as u64 > bytes;
    Ok(is_cut_short(PREFIX_LEN) || batch_len(&prefix).is_ok_and(is_cut_short))
}

/// The partition directories directly under `dir`, each with its total segment size in bytes.
fn find_partitions(dir: &Path) -> Result<Vec<(PathBuf, u64)>, Failure> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.as_os_str().as_encoded_bytes();
        // The broker may have removed some files of a deleted replica already.
        if name.ends_with(ottla_log::format::DELETE_DIR_SUFFIX.as_bytes()) || !path.is_dir() {
            continue;
        }

        // A partition may have lost all its segments.
        let is_partition = TopicPartition::parse(&base_name(&path)).is_some()
            && dir.join(META_PROPERTIES_FILE).exists();

        let bytes = segment_bytes(&path)?;
        if is_partition || bytes.is_some() {
            found.push((path, bytes.unwrap_or(0)));
        }
    }
    found.sort();

    // One of a broker's log directories may be empty.
    if found.is_empty() && !dir.join(META_PROPERTIES_FILE).exists() {
        return Err(no_partitions_failure(dir));
    }
    Ok(found)
}

fn no_partitions_failure(dir: &Path) -> Failure {
    Failure::new(Exit::NotFound, format!("no partitions found in {}", dir.display()))
        .with_hint("Specify a partition directory, such as `data/orders-0`, or a log directory.")
}

/// Total size of a directory's `.log` files; `None` if it has none.
pub(super) fn segment_bytes(dir: &Path) -> std::io::Result<Option<u64>> {
    let mut sum = None;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|suffix| suffix == "log") {
            *sum.get_or_insert(0) += entry.metadata()?.len();
        }
    }
    Ok(sum)
}

fn io_failure(dir: &Path, error: std::io::Error) -> Failure {
    let exit = match error.kind() {
        std::io::ErrorKind::NotFound => Exit::NotFound,
        std::io::ErrorKind::PermissionDenied => Exit::Denied,
        _ => Exit::Failed,
    };
    Failure::new(exit, format!("{}: {error}", dir.display()))
}

/// The result of verifying one partition.
#[derive(Serialize)]
pub struct PartitionReport {
    /// The name of its directory.
    pub partition: String,
    /// The number of segments.
    pub segments: u64,
    /// The number of record batches.
    pub batches: u64,
    /// The size of the batches.
    pub bytes: u64,
    /// Preallocated bytes after the last batch.
    pub preallocated: u64,
    /// The problems found.
    pub findings: Vec<FindingRow>,
    /// Where a repair would truncate the log.
    pub first_corrupt_offset: Option<u64>,
    /// Whether there are findings, other than the torn writes that an unclean shutdown may leave.
    pub corrupt: bool,
}

/// A problem in a file of a partition.
#[derive(Serialize)]
pub struct FindingRow {
    /// The file's name.
    pub file: String,
    /// The position in the file, in bytes.
    pub position: u64,
    /// What is wrong.
    pub problem: String,
    /// How it can be repaired.
    pub remedy: &'static str,
}

impl PartitionReport {
    pub(super) fn new(dir: &Path, verified: &VerificationReport) -> Self {
        let VerificationReport { segments, batches, bytes, reserved, findings, .. } = verified;
        let mut report = Self {
            partition: base_name(dir),
            segments: *segments,
            batches: *batches,
            bytes: *bytes,
            preallocated: *reserved,
            findings: findings.iter().map(FindingRow::new).collect(),
            first_corrupt_offset: verified.first_corrupt_offset.map(|offset| offset.0),
            corrupt: !findings.is_empty(),
        };

        if verified.lost_from().is_some() {
            report.replace_rebuild_remedies();
        }
        report
    }

    pub(super) fn add_missing_records(&mut self, missing: &MissingRecords) {
        self.corrupt = true;
        self.replace_rebuild_remedies();

        self.findings.push(FindingRow {
            file: missing.file_name(),
            position: 0,
            problem: missing.to_string(),
            remedy: describe_remedy(Remedy::Replica),
        });
    }

    pub(super) fn add_topic_id_problem(&mut self, problem: String) {
        self.corrupt = true;

        self.findings.push(FindingRow {
            file: PARTITION_METADATA_FILE.to_owned(),
            position: 0,
            problem,
            remedy: "no repair restores it; copy it from a backup or another partition of the topic",
        });
    }

    /// `index rebuild` rejects a log that has lost records.
    fn replace_rebuild_remedies(&mut self) {
        for finding in &mut self.findings {
            if finding.remedy == describe_remedy(Remedy::Rebuild) {
                finding.remedy = "restore the lost records first, or accept their loss with `ottla log repair --accept-damage`";
            }
        }
    }
}

impl FindingRow {
    fn new(finding: &Finding) -> Self {
        Self {
            file: base_name(&finding.path),
            position: finding.position,
            problem: finding.problem.to_string(),
            remedy: describe_remedy(finding.problem.remedy()),
        }
    }
}

fn describe_remedy(remedy: Remedy) -> &'static str {
    match remedy {
        Remedy::CutOff => "the next startup truncates it and saves the bytes in a file",
        Remedy::Rebuild => "`ottla log index rebuild` rebuilds it from the batches",
        Remedy::Replica => "the records are lost on this replica; another replica may have them",
    }
}

fn base_name(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}
