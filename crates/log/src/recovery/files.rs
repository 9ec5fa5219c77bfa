//! Classifies the files in a partition directory, and finds leftover files.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use ottla_types::Offset;

use super::disk;
use super::plan::Step;
use super::swap::finish_swaps;
use crate::error::OpenError;
use crate::format::{
    CLEANED_SUFFIX, DELETED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, OFFSET_ENTRY_LEN, SNAPSHOT_SUFFIX,
    SWAP_SUFFIX, TIME_ENTRY_LEN, TIME_INDEX_SUFFIX, TXN_ENTRY_LEN, TXN_INDEX_SUFFIX, file_name,
    offset_in_name,
};
use crate::journal::marked_segment;
use crate::segment::{Home, Segment};
use crate::storage::{DirEntry, Storage, if_exists};

/// The contents of a partition directory as they will be after `steps`.
pub(super) struct Found<F> {
    pub(super) segments: Vec<Segment<F>>,
    pub(super) unindexed: Vec<Offset>,
    /// The first segment whose transaction index has an invalid length.
    pub(super) untold: Option<Offset>,
    pub(super) snapshots: Vec<Offset>,
    /// Steps that complete a compaction interrupted by a crash, and remove leftover files.
    pub(super) steps: Vec<Step>,
    /// Number of leftover files.
    pub(super) left_over: usize,
}

pub(super) fn sort_files<S: Storage>(home: &Home<S>) -> Result<Found<S::File>, OpenError> {
    let mut entries = home.storage.list(&home.dir).map_err(|e| disk(&home.dir, e))?;
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let marker = |entry: &DirEntry| {
        let segment = marked_segment(&entry.name)?;
        Some(Step::EndIncarnation { marker: entry.path.clone(), segment })
    };
    // Remove the markers first: each step that modifies a segment syncs the directory before it does so.
    let mut steps: Vec<_> = entries.iter().filter_map(marker).collect();
    steps.extend(finish_swaps(home, &mut entries)?);
    let mut files: BTreeMap<&str, BTreeMap<Offset, &DirEntry>> = BTreeMap::new();
    // Sorted by name, so that files are always removed in the same order.
    let mut left_over: BTreeMap<&str, &DirEntry> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        let name = entry.name.as_str();
        if [DELETED_SUFFIX, CLEANED_SUFFIX, ".tmp"].iter().any(|end| name.ends_with(end)) {
            left_over.insert(name, entry);
            continue;
        }
        for suffix in
            [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, SNAPSHOT_SUFFIX]
        {
            if let Some(offset) = offset_in_name(name, suffix) {
                files.entry(suffix).or_default().insert(offset, entry);
            }
        }
    }
    let mut take = |suffix: &str| files.remove(suffix).unwrap_or_default();
    let (logs, indexes, times) = (take(LOG_SUFFIX), take(INDEX_SUFFIX), take(TIME_INDEX_SUFFIX));
    let (txns, snapshots) = (take(TXN_INDEX_SUFFIX), take(SNAPSHOT_SUFFIX));
    // An index without a log file belongs to a segment that was being removed.
    for orphans in [&indexes, &times, &txns] {
        for (_, entry) in orphans.iter().filter(|(base, _)| !logs.contains_key(base)) {
            left_over.insert(&entry.name, entry);
        }
    }
    steps.extend(left_over.values().map(|entry| Step::Remove(entry.path.clone())));
    let mut unindexed = Vec::new();
    let mut untold = None;
    let mut segments = Vec::new();
    for (base, log) in &logs {
        let (index, time) = (indexes.get(base), times.get(base));
        let whole = |entry: Option<&&DirEntry>, len: usize| {
            entry.is_some_and(|entry| entry.len % len as u64 == 0)
        };
        if !whole(index, OFFSET_ENTRY_LEN) || !whole(time, TIME_ENTRY_LEN) {
            unindexed.push(*base);
        }
        let txn = txns.get(base);
        if txn.is_some() && !whole(txn, TXN_ENTRY_LEN) {
            untold = untold.or(Some(*base));
        }
        let lens = [index, time, txn].map(|entry| entry.map_or(0, |entry| entry.len));
        let mut segment = Segment::existing(*base, log.len, lens, log.modified);
        segment.use_swap_names([index, time, txn].map(|entry| entry.is_some_and(|e| is_swap(e))));
        if is_swap(log) {
            let file = home.storage.open(&log.path).map_err(|e| disk(&log.path, e))?;
            segment.lend(Arc::new(file));
        }
        segments.push(segment);
    }
    let snapshots = snapshots.into_keys().collect();
    Ok(Found { segments, unindexed, untold, snapshots, steps, left_over: left_over.len() })
}

/// Whether a file still has its `.swap` suffix.
fn is_swap(entry: &DirEntry) -> bool {
    entry.path.as_os_str().as_encoded_bytes().ends_with(SWAP_SUFFIX.as_bytes())
}

/// Deletes a segment's files, starting with the log file, because recovery deletes orphaned indexes.
pub(crate) fn remove_segment<S: Storage>(home: &Home<S>, base: Offset) -> io::Result<()> {
    for suffix in [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX] {
        if_exists(home.storage.remove_file(&home.dir.join(file_name(base, suffix))))?;
    }
    Ok(())
}
