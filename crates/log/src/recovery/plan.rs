//! The changes that a recovery makes on disk, as data. The plan is complete before the first change, so that corruption
//! that needs an operator leaves every file untouched.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ottla_types::{Offset, TopicId};

use super::{RecoveryReport, disk_error, remove_segment};
use crate::checkpoint::render_topic_id;
use crate::error::OpenError;
use crate::format::{
    LOG_SUFFIX, LOST_EPOCHS_FILE, PARTITION_METADATA_FILE, QUARANTINE_SUFFIX, file_name,
};
use crate::journal::sync_and_remove_marker;
use crate::partition::LogParts;
use crate::segment::{LogLocation, Segment};
use crate::storage::{
    Storage, StorageFile, if_exists, ignore_shortage, read_full, sync_dir_entries, sync_file,
};

/// One change on disk. After a crash between any two steps, the next recovery completes the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecoveryStep {
    /// Writes the id of the topic into a directory that has none.
    WriteTopicId(TopicId),
    /// Records that the leader epochs were lost, before a new checkpoint hides that.
    MarkEpochsAsLost,
    /// Syncs a segment and removes its journal marker, so that no journal entry is replayed into it.
    RemoveJournalMarker { marker: PathBuf, segment: Offset },
    /// Removes a file.
    Remove(PathBuf),
    /// Renames a file of a compaction that was interrupted by a crash.
    Rename { from: PathBuf, to: PathBuf },
    /// Syncs the directory.
    SyncDir,
    /// Writes the rebuilt indexes of a segment.
    WriteIndexes(Offset),
    /// Atomically writes the rebuilt indexes of a segment that the next recovery would not check again.
    ReplaceIndexes(Offset),
    /// Copies a segment's bytes to a quarantine file before they are truncated.
    Quarantine { segment: Offset, from: u64, to: u64 },
    /// Removes a segment from the log. A non-empty log file is renamed to a quarantine file.
    QuarantineSegment(Offset),
    /// Truncates a segment durably, so that old bytes cannot reappear after later appends.
    Truncate { segment: Offset, to: u64 },
    /// Creates the files of an empty segment.
    CreateSegment(Offset),
}

/// All steps in order, and the state of the log after them.
pub(super) struct RecoveryPlan<S: Storage> {
    pub(super) steps: Vec<RecoveryStep>,
    pub(super) parts: LogParts<S>,
    pub(super) report: RecoveryReport,
}

impl<S: Storage> RecoveryPlan<S> {
    pub(super) fn apply(self) -> Result<(LogParts<S>, RecoveryReport), OpenError> {
        let Self { steps, mut parts, mut report } = self;
        if steps.iter().any(|step| matches!(step, RecoveryStep::Rename { .. })) {
            parts.segments.iter_mut().for_each(Segment::use_final_names);
        }
        for step in steps {
            let LogParts { location, segments, .. } = &mut parts;
            let result = step.apply(location, segments, &mut report);
            result.map_err(|source| disk_error(&step.error_path(&location.dir), source))?;
        }
        Ok((parts, report))
    }
}

impl RecoveryStep {
    fn apply<S: Storage>(
        &self,
        location: &LogLocation<S>,
        segments: &mut [Segment<S::File>],
        report: &mut RecoveryReport,
    ) -> io::Result<()> {
        let LogLocation { storage, dir } = location;
        match self {
            Self::WriteTopicId(id) => {
                let path = dir.join(PARTITION_METADATA_FILE);
                storage.replace_small(&path, render_topic_id(*id).as_bytes())
            }
            Self::MarkEpochsAsLost => storage.replace_small(&dir.join(LOST_EPOCHS_FILE), &[]),
            Self::RemoveJournalMarker { marker, segment } => {
                sync_and_remove_marker(&**storage, marker, *segment)
            }
            // If a failed log is recovered while the broker runs, a delayed deletion may already have removed the file.
            Self::Remove(path) => if_exists(storage.remove_file(path)).map(drop),
            Self::Rename { from, to } => storage.rename(from, to),
            Self::SyncDir => sync_dir_entries(&**storage, dir),
            Self::ReplaceIndexes(base) => match segment_index(segments, *base) {
                Some(at) => segments[at].replace_indexes(location),
                None => Ok(()),
            },
            Self::WriteIndexes(base) => write_indexes(location, segments, *base),
            Self::Quarantine { segment, from, to } => {
                let (path, len) = quarantine(location, *segment, *from, *to)?;
                report.truncated_bytes += len;
                report.quarantined.push(path);
                Ok(())
            }
            Self::QuarantineSegment(base) => {
                let path = dir.join(file_name(*base, LOG_SUFFIX));
                let len = storage.open(&path)?.len()?;
                if len > 0 {
                    let quarantined = quarantine_path(&**storage, dir, *base, "0")?;
                    storage.rename(&path, &quarantined)?;
                    report.truncated_bytes += len;
                    report.quarantined.push(quarantined);
                }
                remove_segment(location, *base)
            }
            Self::Truncate { segment, to } => {
                let file = storage.open(&dir.join(file_name(*segment, LOG_SUFFIX)))?;
                sync_dir_entries(&**storage, dir)?;
                file.set_len(*to)?;
                sync_file(&file)
            }
            Self::CreateSegment(base) => match segment_index(segments, *base) {
                Some(at) => segments[at].create_files(location),
                None => Ok(()),
            },
        }
    }

    /// The path to report if the step fails.
    fn error_path(&self, dir: &Path) -> PathBuf {
        match self {
            Self::Remove(path) | Self::RemoveJournalMarker { marker: path, .. } => path.clone(),
            Self::WriteIndexes(segment)
            | Self::ReplaceIndexes(segment)
            | Self::Truncate { segment, .. } => dir.join(file_name(*segment, LOG_SUFFIX)),
            Self::WriteTopicId(_)
            | Self::MarkEpochsAsLost
            | Self::Rename { .. }
            | Self::SyncDir
            | Self::Quarantine { .. }
            | Self::QuarantineSegment(_)
            | Self::CreateSegment(_) => dir.to_path_buf(),
        }
    }
}

fn segment_index<F: StorageFile>(segments: &[Segment<F>], base: Offset) -> Option<usize> {
    segments.binary_search_by_key(&base, Segment::base).ok()
}

/// Writes a segment's indexes. A resource shortage is tolerated for the last segment, which then keeps them in memory.
fn write_indexes<S: Storage>(
    location: &LogLocation<S>,
    segments: &mut [Segment<S::File>],
    base: Offset,
) -> io::Result<()> {
    let Some(at) = segment_index(segments, base) else { return Ok(()) };
    let stored = segments[at].store_rebuilt_indexes(location);
    if at + 1 == segments.len() { ignore_shortage(stored).map(drop) } else { stored }
}

/// Copies the bytes to a quarantine file and syncs it; returns its path and the number of bytes.
pub(crate) fn quarantine<S: Storage>(
    location: &LogLocation<S>,
    segment: Offset,
    from: u64,
    to: u64,
) -> io::Result<(PathBuf, u64)> {
    let source = location.storage.open(&location.dir.join(file_name(segment, LOG_SUFFIX)))?;
    let path = quarantine_path(&*location.storage, &location.dir, segment, &from.to_string())?;
    let target = location.storage.create(&path)?;
    let copied = copy(&source, from..to, &target).and_then(|len| {
        sync_file(&target)?;
        sync_dir_entries(&*location.storage, &location.dir).map(|()| len)
    });
    // On error, remove the partial copy. The segment still has the bytes, and the next attempt copies them again.
    let len = copied.or_else(|error| location.storage.remove_file(&path).and(Err(error)))?;
    Ok((path, len))
}

fn copy<F: StorageFile>(source: &F, range: Range<u64>, target: &F) -> io::Result<u64> {
    let mut at = range.start;
    while at < range.end {
        let len = usize::try_from(range.end - at).unwrap_or(usize::MAX).min(1 << 20);
        let mut bytes = vec![0; len];
        let read = read_full(source, &mut bytes, at)?;
        if read == 0 {
            break;
        }
        target.write_at(&[bytes.get(..read).unwrap_or_default()], at - range.start)?;
        at += read as u64;
    }
    Ok(at - range.start)
}

/// An unused quarantine path for a segment, so that files from an earlier recovery are not overwritten.
pub(crate) fn quarantine_path<S: Storage>(
    storage: &S,
    dir: &Path,
    segment: Offset,
    origin: &str,
) -> io::Result<PathBuf> {
    let mut path = dir.join(file_name(segment, &format!("-{origin}{QUARANTINE_SUFFIX}")));
    let mut number = 1_u64;
    while if_exists(storage.open(&path))?.is_some() {
        number += 1;
        path = dir.join(file_name(segment, &format!("-{origin}.{number}{QUARANTINE_SUFFIX}")));
    }
    Ok(path)
}
