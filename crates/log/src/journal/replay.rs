//! Replays the journal after a crash: writes records that exist only in the journal to their segments, before any
//! partition is opened.
//!
//! An entry is applied only if the segment still has the journal marker that the entry names. [`ReplayTarget`] then
//! verifies the entry against the segment's batches before anything is written. Replay searches the node's other
//! log directories for a partition that was moved by hand.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_types::{Offset, TopicId, TopicPartition, Uuid};

use super::frame::{Entry, SegmentBytes};
use super::incarnation::{marker_path, parse_marker};
use super::reader::for_each_entry;
use super::restore::{ReplayTarget, RestoreOutcome};
use super::{DowngradeGuard, JournalId, list_journal_files, remove_journal};
use crate::checkpoint::{Offsets, parse_topic_id};
use crate::directory::DirectoryError;
use crate::directory::FileSystem;
use crate::format::{LOG_SUFFIX, PARTITION_METADATA_FILE, file_name, offset_in_name};
use crate::recovery::quarantine_path;
use crate::storage::{
    DirEntry, Shortage, Storage, StorageFile, if_exists, sync_dir_entries, sync_file,
};

/// The result of replaying a journal at startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplaySummary {
    /// Number of segments with entries in the journal.
    pub segments: usize,
    /// Number of bytes that were missing from the segments and were restored.
    pub bytes: u64,
    /// Number of partitions with entries in the journal that were found in another log directory.
    pub moved_partitions: usize,
}

#[derive(Debug, Default)]
pub(crate) struct ReplayResult {
    pub(crate) summary: ReplaySummary,
    /// Quarantine files with the entries that did not match their segments.
    pub(crate) quarantined: Vec<PathBuf>,
}

/// Writes all missing bytes to the segments, syncs them, and removes the journal, if there is one. Safe to repeat after
/// an error or a power failure. `id` is `None` if `meta.properties` was removed in order to reformat the directory.
/// `others` are the node's other log directories.
pub(crate) fn replay<S: Storage>(
    storage: &S,
    file_system: &FileSystem<S>,
    dir: &Path,
    others: &[&Path],
    id: Option<Uuid>,
    guard: &DowngradeGuard,
    recovery_points: &Offsets,
) -> Result<Option<ReplayResult>, DirectoryError> {
    let disk_error = |source| DirectoryError::Disk { path: dir.to_path_buf(), source };
    let Some(files) = list_journal_files(storage, dir).map_err(disk_error)? else {
        guard.restore_kafka_version(storage, dir).map_err(disk_error)?;
        return Ok(None);
    };

    // Find each partition's last `Void` entry. This pass also detects a corrupt journal before any segment is modified.
    let mut voided: HashMap<String, u64> = HashMap::new();
    for_each_entry(storage, &files, id, |at, entry| {
        if let Entry::Void { partition } = entry {
            voided.insert(partition, at);
        }
        Ok(())
    })?;

    let mut replay = JournalReplayer::new(storage, dir, others, recovery_points);
    let applied = for_each_entry(storage, &files, id, |at, entry| {
        let Entry::Bytes(entry) = entry else { return Ok(()) };
        let is_voided_later = voided.get(&entry.partition).is_some_and(|void_at| at <= *void_at);
        if is_voided_later {
            return Ok(());
        }

        replay.apply(&entry).map_err(|source| {
            let path = replay.segment_path(&entry.partition, entry.base);
            DirectoryError::Disk { path, source }
        })
    });
    let (replayed, markers) = applied
        .and_then(|()| replay.sync(file_system))
        .inspect_err(|_| replay.remove_quarantined())?;

    remove_journal(storage, dir).map_err(disk_error)?;
    for marker in markers {
        if_exists(storage.remove_file(&marker)).map_err(disk_error)?;
    }
    guard.restore_kafka_version(storage, dir).map_err(disk_error)?;
    Ok(Some(replayed))
}

/// A partition's directory and a segment's base offset.
type SegmentKey = (String, Offset);

struct JournalReplayer<'a, S: Storage> {
    storage: &'a S,
    dir: &'a Path,
    others: &'a [&'a Path],
    recovery_points: &'a Offsets,
    /// The paths of the partitions that are in another log directory.
    moved: HashMap<String, PathBuf>,
    listings: HashMap<String, DirListing>,
    targets: BTreeMap<SegmentKey, ReplayTarget>,
    /// A bounded cache of the targets' open files.
    open: HashMap<SegmentKey, Arc<S::File>>,
    /// The journal markers that entries referred to; they are removed after the replay.
    markers: BTreeSet<PathBuf>,
    /// The quarantine file and its length, for each segment and kind of rejected entry.
    rejected: BTreeMap<(SegmentKey, &'static str), (PathBuf, u64)>,
    restored_bytes: u64,
}

/// The contents of a partition directory; empty if it does not exist.
#[derive(Default)]
struct DirListing {
    topic: Option<TopicId>,
    segments: BTreeSet<Offset>,
    files: BTreeSet<PathBuf>,
    /// Whether [`JournalReplayer::sync`] must sync the directory, because an entry was skipped or it was moved.
    needs_dir_sync: bool,
}

impl DirListing {
    /// Whether the directory still has the segment that `entry` was written for. `marker` is the journal marker that
    /// the entry names; a version-1 entry names none.
    fn has_segment_of(&self, entry: &SegmentBytes, marker: Option<&PathBuf>) -> bool {
        let same_topic = match self.topic {
            // The entry was written before the directory had a `partition.metadata`.
            _ if entry.topic == TopicId::default() => true,
            Some(topic) => topic == entry.topic,
            // That file is missing or unreadable now, so only the marker can identify the segment.
            None => marker.is_some(),
        };
        let same_file = marker.is_none_or(|marker| self.files.contains(marker));

        same_topic && same_file && self.segments.contains(&entry.base)
    }

    /// Whether the directory has a marker of this journal, and that marker's segment.
    fn has_segment_in(&self, journal: JournalId) -> bool {
        let names = self.files.iter().filter_map(|path| path.file_name()?.to_str());
        names.filter_map(parse_marker).any(|(segment, number)| {
            JournalId::of_incarnation(number) == Some(journal) && self.segments.contains(&segment)
        })
    }

    /// Without the topic id.
    fn from_entries(entries: Vec<DirEntry>) -> Self {
        Self {
            segments: entries
                .iter()
                .filter_map(|it| offset_in_name(&it.name, LOG_SUFFIX))
                .collect(),
            files: entries.into_iter().map(|entry| entry.path).collect(),
            ..Self::default()
        }
    }
}

/// Maximum number of segments that are kept open at once.
const OPEN_MAX: usize = 32;

/// From this many segments on, one sync of the file system replaces theirs.
const BULK_SYNC_MIN: usize = 100;

impl<'a, S: Storage> JournalReplayer<'a, S> {
    fn new(
        storage: &'a S,
        dir: &'a Path,
        others: &'a [&'a Path],
        recovery_points: &'a Offsets,
    ) -> Self {
        let (moved, listings, targets, open, markers, rejected) = Default::default();
        Self {
            storage,
            dir,
            others,
            recovery_points,
            moved,
            listings,
            targets,
            open,
            markers,
            rejected,
            restored_bytes: 0,
        }
    }

    /// Writes an entry's bytes to its segment if they are missing there. The entry is skipped if the segment was
    /// deleted or replaced, and quarantined if it does not match the segment's batches.
    fn apply(&mut self, entry: &SegmentBytes) -> io::Result<()> {
        let SegmentBytes { partition, base, incarnation, .. } = entry;
        if !self.listings.contains_key(partition) {
            let listing = self.find_partition(partition, *incarnation)?;
            self.listings.insert(partition.clone(), listing);
        }

        let dir = self.partition_dir(partition);
        let marker = incarnation.map(|number| marker_path(&dir, *base, number));
        let listing = self.listings.get_mut(partition).expect("the listing was just inserted");
        if !listing.has_segment_of(entry, marker.as_ref()) {
            listing.needs_dir_sync = true;
            return Ok(());
        }
        let next_base = listing.segments.range(base.next()..).next().copied();
        self.markers.extend(marker);

        let key = (partition.clone(), *base);
        let file = self.open(&key)?;

        // A version-1 entry has no marker, so it may be stale and extend a segment that compaction has shortened. Never
        // extend a segment that is known to be fully synced.
        let is_complete = incarnation.is_none() && self.was_synced(partition, next_base);
        let target = self
            .targets
            .entry(key.clone())
            .or_insert_with(|| ReplayTarget::new(*base, next_base, is_complete));

        match target.restore(&*file, entry)? {
            RestoreOutcome::Present => {}
            RestoreOutcome::Restored(len) => self.restored_bytes += len,
            RestoreOutcome::Rejected => self.quarantine_entry(key, entry)?,
        }
        Ok(())
    }

    /// Lists the directory that has a partition's journaled segments. After a move by hand, that is in another log
    /// directory, although an interrupted `mv` leaves some files here. `incarnation` comes from any of the entries.
    fn find_partition(
        &mut self,
        partition: &str,
        incarnation: Option<u64>,
    ) -> io::Result<DirListing> {
        let listing = list_partition_dir(self.storage, &self.dir.join(partition))?;

        // The numbers of earlier releases have no id, and are not unique among the log directories.
        let Some(journal) = incarnation.and_then(JournalId::of_incarnation) else {
            return Ok(listing);
        };
        if listing.has_segment_in(journal) {
            return Ok(listing);
        }
        let Some(dir) = self.find_in_others(partition, journal)? else { return Ok(listing) };

        self.moved.insert(partition.to_owned(), dir.clone());
        // `mv` syncs nothing.
        Ok(DirListing { needs_dir_sync: true, ..list_partition_dir(self.storage, &dir)? })
    }

    fn find_in_others(&self, partition: &str, journal: JournalId) -> io::Result<Option<PathBuf>> {
        for dir in self.others.iter().map(|other| other.join(partition)) {
            let entries = match self.storage.list(&dir) {
                Ok(entries) => entries,
                Err(error) if Shortage::of(&error).is_some() => return Err(error),
                // Usually there is no such directory. A failure of another disk must not take this one offline: it is
                // reported when that log is opened, as is a marker that stays there.
                Err(_) => continue,
            };
            if DirListing::from_entries(entries).has_segment_in(journal) {
                return Ok(Some(dir));
            }
        }
        Ok(None)
    }

    fn partition_dir(&self, partition: &str) -> PathBuf {
        self.moved.get(partition).cloned().unwrap_or_else(|| self.dir.join(partition))
    }

    fn segment_path(&self, partition: &str, base: Offset) -> PathBuf {
        self.partition_dir(partition).join(file_name(base, LOG_SUFFIX))
    }

    /// Whether the segment that ends at offset `next` was fully synced. It was if the recovery point is above `next`,
    /// because the first records after a roll are made durable by syncing all segments, never through the journal.
    fn was_synced(&self, partition: &str, next: Option<Offset>) -> bool {
        let point = TopicPartition::parse(partition).and_then(|it| self.recovery_points.get(&it));
        next.zip(point).is_some_and(|(next, point)| next < *point)
    }

    fn open(&mut self, key: &SegmentKey) -> io::Result<Arc<S::File>> {
        if let Some(file) = self.open.get(key) {
            return Ok(Arc::clone(file));
        }
        if self.open.len() >= OPEN_MAX {
            self.open.clear();
        }
        let file = Arc::new(self.storage.open(&self.segment_path(&key.0, key.1))?);
        self.open.insert(key.clone(), Arc::clone(&file));
        Ok(file)
    }

    /// Saves a rejected entry's bytes next to its segment, because they may be the only copy.
    fn quarantine_entry(&mut self, segment: SegmentKey, entry: &SegmentBytes) -> io::Result<()> {
        let SegmentBytes { position, synced_len, bytes, .. } = entry;
        if *synced_len == 0 {
            return self.quarantine(segment, "journal", bytes);
        }

        // A tail starts within a batch, so it needs a file with a framing of its own.
        let header = [*position, bytes.len() as u64].map(u64::to_be_bytes);
        self.quarantine(segment, "journal-tails", &[header.as_flattened(), bytes].concat())
    }

    /// Appends `bytes` to the segment's quarantine file of this `kind`.
    fn quarantine(
        &mut self,
        segment: SegmentKey,
        kind: &'static str,
        bytes: &[u8],
    ) -> io::Result<()> {
        let key = (segment, kind);
        if !self.rejected.contains_key(&key) {
            let (partition, base) = &key.0;
            let path = quarantine_path(self.storage, &self.partition_dir(partition), *base, kind)?;
            self.storage.create(&path)?;
            self.rejected.insert(key.clone(), (path, 0));
        }
        let (path, len) =
            self.rejected.get_mut(&key).expect("the quarantine file was just inserted");
        self.storage.open(path)?.write_at(&[bytes], *len)?;
        *len += bytes.len() as u64;
        Ok(())
    }

    /// Deletes the quarantine files of a failed attempt. The journal still contains their batches.
    fn remove_quarantined(&self) {
        for (path, _) in self.rejected.values() {
            // A leftover file only wastes space, and the caller reports the first error.
            let _ = self.storage.remove_file(path);
        }
    }

    /// Syncs everything that was replayed, so that the journal is no longer needed. Also returns the journal markers
    /// for the caller to remove.
    fn sync(
        &mut self,
        file_system: &FileSystem<S>,
    ) -> Result<(ReplayResult, BTreeSet<PathBuf>), DirectoryError> {
        self.open.clear();

        let quarantined: Vec<_> = self.rejected.values().map(|(path, _)| path.clone()).collect();
        self.sync_files(file_system, &quarantined)?;
        self.sync_directories(&quarantined)?;

        let summary = ReplaySummary {
            segments: self.targets.len(),
            bytes: self.restored_bytes,
            moved_partitions: self.moved.len(),
        };
        Ok((ReplayResult { summary, quarantined }, std::mem::take(&mut self.markers)))
    }

    /// Syncs the replayed segments and the `quarantined` files.
    fn sync_files(
        &self,
        file_system: &FileSystem<S>,
        quarantined: &[PathBuf],
    ) -> Result<(), DirectoryError> {
        // After an error, the sync of each file finds out whether it is affected.
        let is_bulk_synced =
            self.targets.len() >= BULK_SYNC_MIN && file_system.sync().unwrap_or(false);

        let segments = self.targets.keys().map(|(name, base)| self.segment_path(name, *base));
        for path in segments.chain(quarantined.iter().cloned()) {
            let synced = self.storage.open(&path).and_then(|file| {
                if is_bulk_synced && file_system.covers(&path) {
                    // Like a failed sync, this must not count as a shortage that is retried.
                    file.check_write_errors().map_err(io::Error::other)
                } else {
                    sync_file(&file)
                }
            });
            synced.map_err(|source| DirectoryError::Disk { path, source })?;
        }
        Ok(())
    }

    /// Syncs the log directory, and the partition directories that were moved, or have skipped entries or `quarantined`
    /// files.
    fn sync_directories(&self, quarantined: &[PathBuf]) -> Result<(), DirectoryError> {
        let mut dirs = BTreeSet::from([self.dir.to_owned()]);
        dirs.extend(quarantined.iter().filter_map(|path| path.parent()).map(Path::to_owned));

        // An entry may have been skipped because a killed process deleted a file without syncing the directory. Sync it
        // now: otherwise a power failure could bring the file back, without the skipped records.
        for (name, listing) in &self.listings {
            if listing.needs_dir_sync && !listing.files.is_empty() {
                dirs.insert(self.partition_dir(name));
            }
        }

        for path in dirs {
            let synced = sync_dir_entries(self.storage, &path);
            synced.map_err(|source| DirectoryError::Disk { path, source })?;
        }
        Ok(())
    }
}

fn list_partition_dir<S: Storage>(storage: &S, dir: &Path) -> io::Result<DirListing> {
    let Some(entries) = if_exists(storage.list(dir))? else {
        let Some(target) = storage.link_target(dir)? else { return Ok(DirListing::default()) };
        return Err(io::Error::other(format!(
            "the journal contains records for this partition, but its symbolic link points to {}, which does \
             not exist; mount or restore the target, or remove the link",
            target.display()
        )));
    };
    let text = storage.read_small(&dir.join(PARTITION_METADATA_FILE))?;
    Ok(DirListing {
        topic: text.and_then(|text| parse_topic_id(&String::from_utf8_lossy(&text)).ok()),
        ..DirListing::from_entries(entries)
    })
}
