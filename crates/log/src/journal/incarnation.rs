//! Segment incarnations. An incarnation is a period in which one segment file is only appended to; journal entries name
//! it so that they are never replayed into a file that was since replaced or truncated.
//!
//! Before a segment uses the journal, it gets a new incarnation number, and an empty marker file,
//! `<segment>-<number>.journal`, is created next to it. Entries carry the number and are replayed only while that
//! marker exists. Entries are thus invalidated without a write to the journal, even on a full disk: truncating or
//! closing a segment removes its marker, and a deleted, recreated or moved directory has none at that path.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_types::Offset;

use crate::format::{INCARNATION_SUFFIX, LOG_SUFFIX, file_name, offset_in_name};
use crate::storage::{Storage, if_exists, sync_dir_entries, sync_file};

/// One incarnation of a segment; see the module documentation.
#[derive(Debug)]
pub(crate) struct Incarnation {
    /// Name of the partition's directory.
    pub(super) partition: String,
    pub(crate) segment: Offset,
    pub(super) number: u64,
    /// The latest journal file that contains an entry for this incarnation; 0 if there is none.
    last_file: AtomicU64,
}

impl Incarnation {
    pub(super) fn new(partition: String, segment: Offset, number: u64) -> Self {
        Self { partition, segment, number, last_file: AtomicU64::new(0) }
    }

    /// Path of the marker in the partition's directory.
    pub(crate) fn marker_path_in(&self, dir: &Path) -> PathBuf {
        marker_path(dir, self.segment, self.number)
    }

    /// Records that journal file `file` has an entry for this incarnation; returns true if it had none before.
    pub(super) fn record_entry(&self, file: u64) -> bool {
        self.last_file.swap(file, Ordering::AcqRel) < file
    }
}

pub(super) fn marker_path(dir: &Path, segment: Offset, number: u64) -> PathBuf {
    dir.join(file_name(segment, &format!("-{number}{INCARNATION_SUFFIX}")))
}

/// The segment that a marker with this file name belongs to; `None` for other files.
pub(crate) fn segment_of_marker(name: &str) -> Option<Offset> {
    let (segment, number) = name.strip_suffix(INCARNATION_SUFFIX)?.split_once('-')?;
    number.parse::<u64>().ok().and_then(|_| offset_in_name(segment, ""))
}

/// Syncs the segment, so that it no longer depends on the journal, and removes its journal marker. The removal is
/// durable once the directory is synced.
pub(crate) fn sync_and_remove_marker<S: Storage>(
    storage: &S,
    marker: &Path,
    segment: Offset,
) -> io::Result<()> {
    let file = if_exists(storage.open(&marker.with_file_name(file_name(segment, LOG_SUFFIX))))?;
    file.map_or(Ok(()), |file| sync_file(&file))?;
    if_exists(storage.remove_file(marker)).map(drop)
}

/// Syncs every segment in `dir` that has a journal marker, and durably removes the markers.
pub(super) fn sync_and_remove_markers<S: Storage>(storage: &S, dir: &Path) -> io::Result<()> {
    let Some(entries) = if_exists(storage.list(dir))? else { return Ok(()) };
    for entry in entries {
        if let Some(segment) = segment_of_marker(&entry.name) {
            sync_and_remove_marker(storage, &entry.path, segment)?;
        }
    }
    sync_dir_entries(storage, dir)
}
