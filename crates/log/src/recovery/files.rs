//! Classifies the files in a partition directory, and finds leftover files.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use ottla_types::{Offset, TopicId};

use super::disk_error;
use super::plan::RecoveryStep;
use super::swap::finish_swaps;
use crate::checkpoint::parse_topic_id;
use crate::error::OpenError;
use crate::format::{
    CLEANED_SUFFIX, DELETED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, LOST_EPOCHS_FILE, OFFSET_ENTRY_LEN,
    PARTITION_METADATA_FILE, SNAPSHOT_SUFFIX, SWAP_SUFFIX, TIME_ENTRY_LEN, TIME_INDEX_SUFFIX,
    TXN_ENTRY_LEN, TXN_INDEX_SUFFIX, file_name, offset_in_name,
};
use crate::journal::{JournalId, segment_of_marker};
use crate::segment::{LogLocation, Segment};
use crate::storage::{DirEntry, Storage, StorageFile, if_exists};

/// The contents of a partition directory as they will be after `steps`.
pub(super) struct DirContents<F> {
    pub(super) segments: Vec<Segment<F>>,
    pub(super) unindexed: Vec<Offset>,
    /// The first segment whose transaction index has an invalid length.
    pub(super) rebuild_txn_index_from: Option<Offset>,
    pub(super) snapshots: Vec<Offset>,
    /// Steps that complete a compaction interrupted by a crash, and remove leftover files.
    pub(super) steps: Vec<RecoveryStep>,
    pub(super) leftovers: usize,
    pub(super) has_lost_epochs_marker: bool,
    /// See [`RecoveryReport::journal`](super::RecoveryReport::journal).
    pub(super) journal: Option<JournalId>,
}

pub(super) fn classify_files<S: Storage>(
    location: &LogLocation<S>,
    is_journal_replayed: bool,
) -> Result<DirContents<S::File>, OpenError> {
    let mut entries =
        location.storage.list(&location.dir).map_err(|e| disk_error(&location.dir, e))?;
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));

    // Remove the journal markers first. Each later step that modifies a segment begins by syncing the directory.
    let mut steps = journal_marker_removals(&entries, is_journal_replayed);
    steps.extend(finish_swaps(location, &mut entries)?);

    let (mut files, mut leftovers) = group_by_suffix(&entries);
    let mut take = |suffix: &str| files.remove(suffix).unwrap_or_default();
    let logs = take(LOG_SUFFIX);
    let indexes = take(INDEX_SUFFIX);
    let times = take(TIME_INDEX_SUFFIX);
    let txns = take(TXN_INDEX_SUFFIX);
    let snapshots = take(SNAPSHOT_SUFFIX);

    // An index without a log file belongs to a segment that was being removed.
    for orphans in [&indexes, &times, &txns] {
        for (_, entry) in orphans.iter().filter(|(base, _)| !logs.contains_key(base)) {
            leftovers.insert(&entry.name, entry);
        }
    }
    if txns.keys().any(|base| !logs.contains_key(base)) {
        // Sync the directory before removing an orphaned transaction index. Otherwise a crash could bring back the
        // deleted `.log` file without its transaction index.
        steps.push(RecoveryStep::SyncDir);
    }
    steps.extend(leftovers.values().map(|entry| RecoveryStep::Remove(entry.path.clone())));

    let mut unindexed = Vec::new();
    let mut rebuild_txn_index_from = None;
    let mut segments = Vec::with_capacity(logs.len());
    for (&base, log) in &logs {
        let index = indexes.get(&base).copied();
        let time = times.get(&base).copied();
        let txn = txns.get(&base).copied();

        if !has_valid_len(index, OFFSET_ENTRY_LEN) || !has_valid_len(time, TIME_ENTRY_LEN) {
            unindexed.push(base);
        }
        if txn.is_some() && !has_valid_len(txn, TXN_ENTRY_LEN) {
            rebuild_txn_index_from.get_or_insert(base);
        }
        segments.push(segment_from_files(location, base, log, [index, time, txn])?);
    }

    let snapshots = snapshots.into_keys().collect();
    Ok(DirContents {
        segments,
        unindexed,
        rebuild_txn_index_from,
        snapshots,
        steps,
        leftovers: leftovers.len(),
        journal: entries.iter().find_map(|entry| JournalId::of_marker(&entry.name)),
        has_lost_epochs_marker: entries.iter().any(|entry| entry.name == LOST_EPOCHS_FILE),
    })
}

/// Whether the index file exists and holds only whole entries.
fn has_valid_len(index: Option<&DirEntry>, entry_len: usize) -> bool {
    index.is_some_and(|index| index.len % entry_len as u64 == 0)
}

/// `indexes` are the offset, time and transaction index. Any of the files may still have its `.swap` name.
fn segment_from_files<S: Storage>(
    location: &LogLocation<S>,
    base: Offset,
    log: &DirEntry,
    indexes: [Option<&DirEntry>; 3],
) -> Result<Segment<S::File>, OpenError> {
    let [index_len, time_len, txn_len] = indexes.map(|entry| entry.map_or(0, |entry| entry.len));
    // A transaction index without a whole entry would count as missing, and never be rewritten.
    let txn_len = txn_len.next_multiple_of(TXN_ENTRY_LEN as u64);

    let index_lens = [index_len, time_len, txn_len];
    let mut segment = Segment::from_existing_files(base, log.len, index_lens, log.modified);
    segment.use_swap_names(indexes.map(|entry| entry.is_some_and(is_swap)));
    if is_swap(log) {
        let file = location.storage.open(&log.path).map_err(|e| disk_error(&log.path, e))?;
        segment.use_swap_file(Arc::new(file));
    }
    Ok(segment)
}

fn journal_marker_removals(entries: &[DirEntry], is_journal_replayed: bool) -> Vec<RecoveryStep> {
    let removal = |entry: &DirEntry| {
        let segment = segment_of_marker(&entry.name)?;
        let marker = entry.path.clone();
        if is_journal_replayed {
            Some(RecoveryStep::Remove(marker))
        } else {
            Some(RecoveryStep::RemoveJournalMarker { marker, segment })
        }
    };

    entries.iter().filter_map(removal).collect()
}

type FilesBySuffix<'a> = BTreeMap<&'static str, BTreeMap<Offset, &'a DirEntry>>;

/// Returns the files of segments and snapshots, and the leftovers of interrupted operations.
fn group_by_suffix(entries: &[DirEntry]) -> (FilesBySuffix<'_>, BTreeMap<&str, &DirEntry>) {
    let mut files = FilesBySuffix::new();
    // Sorted by name, so that files are always removed in the same order.
    let mut leftovers: BTreeMap<&str, &DirEntry> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        let name = entry.name.as_str();
        // The process was killed between creating such a snapshot and writing it.
        let is_unwritten = entry.len == 0 && offset_in_name(name, SNAPSHOT_SUFFIX).is_some();
        if is_unwritten
            || [DELETED_SUFFIX, CLEANED_SUFFIX, ".tmp"].iter().any(|end| name.ends_with(end))
        {
            leftovers.insert(name, entry);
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

    (files, leftovers)
}

fn is_swap(entry: &DirEntry) -> bool {
    entry.path.as_os_str().as_encoded_bytes().ends_with(SWAP_SUFFIX.as_bytes())
}

/// Deletes a segment's files. The log file goes first: if a crash leaves only indexes, recovery deletes them.
pub(crate) fn remove_segment<S: Storage>(
    location: &LogLocation<S>,
    base: Offset,
) -> io::Result<()> {
    for suffix in [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX] {
        if_exists(location.storage.remove_file(&location.dir.join(file_name(base, suffix))))?;
    }
    Ok(())
}

/// Whether the disk has the `partition.metadata` that the page cache has shown.
pub(super) fn is_topic_id_on_disk<S: Storage>(
    location: &LogLocation<S>,
    id: TopicId,
) -> Result<bool, OpenError> {
    let path = location.dir.join(PARTITION_METADATA_FILE);
    let read = || {
        location.storage.open(&path)?.drop_cache(0)?;
        location.storage.read_small(&path)
    };

    let text = read().map_err(|error| disk_error(&path, error))?.unwrap_or_default();
    Ok(parse_topic_id(&String::from_utf8_lossy(&text)) == Ok(id))
}
