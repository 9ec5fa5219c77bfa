//! Segment incarnations. An incarnation is a period in which one segment file is only appended to; journal entries name
//! it so that they are never replayed into a file that was since replaced or truncated.
//!
//! Before a segment uses the journal, it gets a new incarnation number, and an empty marker file,
//! `<segment>-<number>.journal`, is created next to it. Entries carry the number and are replayed only while that
//! marker exists. Entries are thus invalidated without a write to the journal, even on a full disk: truncating or
//! closing a segment removes its marker, and a deleted or recreated directory has none. The broker's copy for a move
//! has none either, whereas a directory that is moved by hand keeps its markers.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_sys::threads::Mutex;
use ottla_types::Offset;

use super::{JournalFile, LentBatch, LentBatches};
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
    /// The segment position at which its entries end: all of them, and those in the files before `last_file`.
    journaled_to: AtomicU64,
    journaled_earlier_to: AtomicU64,
    /// The segment itself is durable at least up to this position.
    synced_to: AtomicU64,
    /// The loans that no commit or flush has taken yet. Only the holder of the log uses them.
    lent: Mutex<LentBatches>,
}

impl Incarnation {
    pub(super) fn new(partition: String, segment: Offset, number: u64) -> Self {
        Self {
            partition,
            segment,
            number,
            last_file: AtomicU64::new(0),
            journaled_to: AtomicU64::new(0),
            journaled_earlier_to: AtomicU64::new(0),
            synced_to: AtomicU64::new(0),
            lent: Mutex::new(LentBatches::default()),
        }
    }

    /// Path of the marker in the partition's directory.
    pub(crate) fn marker_path_in(&self, dir: &Path) -> PathBuf {
        marker_path(dir, self.segment, self.number)
    }

    /// Records that journal file `file` has an entry up to position `end`; returns true if it had none before. Call it
    /// under the journal's lock.
    pub(super) fn record_entry(&self, file: u64, end: u64) -> bool {
        let previous_end = self.journaled_to.fetch_max(end, Ordering::AcqRel);
        let is_first = self.last_file.load(Ordering::Acquire) < file;

        if is_first {
            // In this order, a concurrent `depends_on` can only overestimate.
            self.journaled_earlier_to.store(previous_end, Ordering::Release);
            self.last_file.store(file, Ordering::Release);
        }
        is_first
    }

    pub(crate) fn record_loan(&self, batch: LentBatch) {
        self.lent.lock().push(batch);
    }

    pub(crate) fn take_loans(&self) -> LentBatches {
        std::mem::take(&mut self.lent.lock())
    }

    pub(crate) fn synced_to(&self) -> u64 {
        self.synced_to.load(Ordering::Acquire)
    }

    pub(crate) fn record_segment_sync(&self, position: u64) {
        self.synced_to.fetch_max(position, Ordering::AcqRel);
    }

    /// Whether a full journal file may have bytes that are not durable in the segment.
    pub(crate) fn depends_on(&self, JournalFile(file): JournalFile) -> bool {
        let is_earlier = file < self.last_file.load(Ordering::Acquire);
        let end = if is_earlier { &self.journaled_earlier_to } else { &self.journaled_to };

        self.synced_to() < end.load(Ordering::Acquire)
    }
}

pub(super) fn marker_path(dir: &Path, segment: Offset, number: u64) -> PathBuf {
    dir.join(file_name(segment, &format!("-{number}{INCARNATION_SUFFIX}")))
}

/// The segment that a marker with this file name belongs to; `None` for other files.
pub(crate) fn segment_of_marker(name: &str) -> Option<Offset> {
    parse_marker(name).map(|(segment, _)| segment)
}

/// The segment and the incarnation number in a marker's file name.
pub(super) fn parse_marker(name: &str) -> Option<(Offset, u64)> {
    let (segment, number) = name.strip_suffix(INCARNATION_SUFFIX)?.split_once('-')?;
    offset_in_name(segment, "").zip(number.parse().ok())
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
