//! Completes a compaction that was interrupted by a crash, as Kafka's `LogLoader` does.
//!
//! New segments are named `.cleaned` while they are written, and `.swap` once they are valid. A `.swap` file therefore
//! replaces all segments in its offset range. However, if a `.cleaned` file exists at the same or a lower offset, the
//! renaming was interrupted, and the `.swap` file is deleted instead.

use std::ops::Range;
use std::sync::Arc;

use ottla_types::Offset;

use super::plan::RecoveryStep;
use super::{disk_error, read_error};
use crate::batch_scanner::HeaderScanner;
use crate::error::OpenError;
use crate::format::{
    CLEANED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, SNAPSHOT_SUFFIX, SWAP_SUFFIX, TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX, offset_in_name,
};
use crate::read_window::ReadWindow;
use crate::segment::LogLocation;
use crate::storage::{DirEntry, Storage};

const SUFFIXES: [&str; 5] =
    [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, SNAPSHOT_SUFFIX];

/// Returns the steps that swap in completed segments, and updates `entries` to the directory's contents after those
/// steps. Each entry keeps its file's current path.
pub(super) fn finish_swaps<S: Storage>(
    location: &LogLocation<S>,
    entries: &mut Vec<DirEntry>,
) -> Result<Vec<RecoveryStep>, OpenError> {
    let cleaned_from =
        entries.iter().filter_map(|entry| segment_base_of(entry, CLEANED_SUFFIX)).min();
    let all = std::mem::take(entries).into_iter();
    let (swaps, files): (Vec<_>, Vec<_>) =
        all.partition(|entry| segment_base_of(entry, SWAP_SUFFIX).is_some());
    *entries = files;

    // Continue even if there are only `.cleaned` files: an interrupted recovery may have removed `.swap` files without
    // syncing the directory, so the sync below is still needed.
    if swaps.is_empty() && cleaned_from.is_none() {
        return Ok(Vec::new());
    }

    // A `.swap` file at or after the first `.cleaned` file belongs to a group that was not renamed completely.
    let (invalid, valid): (Vec<_>, Vec<_>) = swaps.into_iter().partition(|entry| {
        cleaned_from.is_some_and(|from| segment_base_of(entry, SWAP_SUFFIX) >= Some(from))
    });
    let mut steps: Vec<_> =
        invalid.into_iter().map(|entry| RecoveryStep::Remove(entry.path)).collect();
    // Make the removal of the invalid `.swap` files durable before the `.cleaned` files are removed. Otherwise a crash
    // could leave only the `.swap` files, which would then look valid.
    steps.push(RecoveryStep::SyncDir);

    if let Some(replaced) = replaced_offsets(location, &valid)? {
        let is_replaced = |entry: &mut DirEntry| {
            segment_base_of(entry, "").is_some_and(|base| replaced.contains(&base))
        };
        for entry in entries.extract_if(.., is_replaced) {
            steps.push(RecoveryStep::Remove(entry.path));
        }
    }

    // The replaced segments must be durably deleted before the new ones are renamed.
    steps.push(RecoveryStep::SyncDir);
    for mut entry in valid {
        entry.name.truncate(entry.name.len() - SWAP_SUFFIX.len());
        entries.retain(|other| other.name != entry.name);
        let from = entry.path.clone();
        let to = location.dir.join(&entry.name);
        steps.push(RecoveryStep::Rename { from, to });
        entries.push(entry);
    }

    Ok(steps)
}

/// The offsets from the start of the first `.swap` segment to the end of the last one.
fn replaced_offsets<S: Storage>(
    location: &LogLocation<S>,
    swaps: &[DirEntry],
) -> Result<Option<Range<Offset>>, OpenError> {
    let mut replaced = None;
    for entry in swaps {
        let name = entry.name.strip_suffix(SWAP_SUFFIX).unwrap_or_default();
        let Some(base) = offset_in_name(name, LOG_SUFFIX) else { continue };
        let end = segment_end_offset(location, base, entry)?;
        let so_far = replaced.unwrap_or(base..end);
        replaced = Some(so_far.start.min(base)..so_far.end.max(end));
    }
    Ok(replaced)
}

/// The offset in the name of a segment file that has `suffix` appended to its usual suffix.
fn segment_base_of(entry: &DirEntry, suffix: &str) -> Option<Offset> {
    if entry.is_dir {
        return None;
    }

    let name = entry.name.strip_suffix(suffix)?;
    SUFFIXES.iter().find_map(|kind| offset_in_name(name, kind))
}

/// The offset after the last batch of a `.swap` segment. Reads only headers: the file was synced before its rename.
fn segment_end_offset<S: Storage>(
    location: &LogLocation<S>,
    base: Offset,
    entry: &DirEntry,
) -> Result<Offset, OpenError> {
    let file =
        location.storage.open(&entry.path).map_err(|error| disk_error(&entry.path, error))?;
    let mut window = ReadWindow::default();
    let mut walk = HeaderScanner::new(Arc::new(file), base, 0, entry.len, &mut window);
    let mut end = base;
    while let Some(located) = walk.next().map_err(|error| read_error(&location.dir, error))? {
        end = located.header.next_offset();
    }
    Ok(end)
}
