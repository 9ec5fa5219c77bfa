//! Sparse indexes, which map an offset or a timestamp to a position near it.
//!
//! Entries are hints. A reader verifies the batch at an entry's position and falls back to the start of the segment, so
//! a corrupt index costs time but causes no errors. The active segment's index is kept in memory and written to its
//! file when the segment is closed: after a crash it is rebuilt from the batches anyway.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use ottla_record::BatchHeader;
use ottla_types::{Offset, Timestamp};

use crate::format::{
    INDEX_CLEANED_SUFFIX, INDEX_SUFFIX, INDEX_SWAP_SUFFIXES, OFFSET_ENTRY_LEN, TIME_ENTRY_LEN,
    TIME_INDEX_CLEANED_SUFFIX, TIME_INDEX_SUFFIX, TXN_ENTRY_LEN,
};
use crate::storage::{IndexFile, Storage, StorageFile, if_exists, read_full};

pub(crate) trait IndexEntry: Copy + std::fmt::Debug {
    /// Bytes on disk.
    const LEN: usize;
    /// Whether the index file must exist: Kafka recovers a segment that lacks it.
    const REQUIRED: bool = true;
    /// The file's suffix for each [`IndexName`].
    const SUFFIXES: [&'static str; 3];

    fn decode(base: Offset, bytes: &[u8]) -> Option<Self>;
    fn encode(&self, base: Offset, out: &mut Vec<u8>);
    /// Whether this entry may follow `previous`.
    fn can_follow(&self, previous: &Self) -> bool;
}

/// An offset index entry: the batch whose last offset is `offset` begins at `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    pub(crate) offset: Offset,
    pub(crate) position: u32,
}

impl IndexEntry for OffsetEntry {
    const LEN: usize = OFFSET_ENTRY_LEN;
    const SUFFIXES: [&'static str; 3] =
        [INDEX_SUFFIX, INDEX_CLEANED_SUFFIX, INDEX_SWAP_SUFFIXES[0]];

    fn decode(base: Offset, bytes: &[u8]) -> Option<Self> {
        let (relative, position) = bytes.split_first_chunk::<4>()?;
        let relative = u32::try_from(i32::from_be_bytes(*relative)).ok()?;
        let position = u32::try_from(i32::from_be_bytes(*position.first_chunk()?)).ok()?;
        Some(Self { offset: base.plus(relative.into()), position })
    }

    fn encode(&self, base: Offset, out: &mut Vec<u8>) {
        out.extend_from_slice(&relative_offset(base, self.offset).to_be_bytes());
        out.extend_from_slice(&self.position.to_be_bytes());
    }

    fn can_follow(&self, previous: &Self) -> bool {
        previous.offset < self.offset && previous.position < self.position
    }
}

/// A time index entry: no record up to `offset` in this segment has a timestamp above `timestamp`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    pub(crate) timestamp: Timestamp,
    pub(crate) offset: Offset,
}

impl TimeEntry {
    /// Replaces `newest` if this batch has a later timestamp. `header` must contain the actual maximum timestamp.
    pub(crate) fn update_max(newest: &mut Option<Self>, header: &BatchHeader) {
        if newest.is_none_or(|newest| newest.timestamp < header.max_timestamp) {
            *newest = Some(Self { timestamp: header.max_timestamp, offset: header.last_offset() });
        }
    }
}

impl IndexEntry for TimeEntry {
    const LEN: usize = TIME_ENTRY_LEN;
    const SUFFIXES: [&'static str; 3] =
        [TIME_INDEX_SUFFIX, TIME_INDEX_CLEANED_SUFFIX, INDEX_SWAP_SUFFIXES[1]];

    fn decode(base: Offset, bytes: &[u8]) -> Option<Self> {
        let (timestamp, relative) = bytes.split_first_chunk::<8>()?;
        let relative = u32::try_from(i32::from_be_bytes(*relative.first_chunk()?)).ok()?;
        let timestamp = Timestamp(i64::from_be_bytes(*timestamp));
        Some(Self { timestamp, offset: base.plus(relative.into()) })
    }

    fn encode(&self, base: Offset, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.timestamp.0.to_be_bytes());
        out.extend_from_slice(&relative_offset(base, self.offset).to_be_bytes());
    }

    fn can_follow(&self, previous: &Self) -> bool {
        previous.timestamp < self.timestamp && previous.offset <= self.offset
    }
}

/// Bytes of the longest entry.
const ENTRY_LEN_MAX: usize = TXN_ENTRY_LEN;

// The result always fits: a segment is rolled before an offset exceeds its base offset by more than `i32::MAX`.
fn relative_offset(base: Offset, offset: Offset) -> i32 {
    i32::try_from(offset.since(base)).unwrap_or(i32::MAX)
}

/// A sparse index, on disk or in memory.
#[derive(Debug)]
pub(crate) struct SparseIndex<E> {
    base: Offset,
    name: IndexName,
    state: IndexState<E>,
}

/// The name that an index file currently has. Compaction uses the last two.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IndexName {
    Final,
    Cleaned,
    Swap,
}

#[derive(Debug)]
enum IndexState<E> {
    /// The entries are only in the file. `opened` is weak, so that the storage decides how long the file stays open.
    Disk { count: u64, opened: Weak<IndexFile> },
    /// All entries are in memory; `file` tracks which of them have been written.
    Memory { entries: Vec<E>, file: FileState },
}

impl<E> IndexState<E> {
    fn on_disk(count: u64) -> Self {
        Self::Disk { count, opened: Weak::new() }
    }
}

/// The state of an index file relative to the entries in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileState {
    Missing,
    /// The file contains exactly the first n entries.
    Prefix(u32),
    /// The file does not hold a prefix of the entries in memory, so it must be rewritten.
    Stale,
}

impl FileState {
    fn from_entries<E>(entries: &[E]) -> Self {
        u32::try_from(entries.len()).map_or(Self::Stale, Self::Prefix)
    }
}

impl<E: IndexEntry> SparseIndex<E> {
    /// An index with no entries and no file.
    pub(crate) fn empty(base: Offset, name: IndexName) -> Self {
        let state = IndexState::Memory { entries: Vec::new(), file: FileState::Missing };
        Self { base, name, state }
    }

    /// Removes all entries in memory. An existing file is rewritten by the next [`Self::persist`].
    pub(crate) fn reset(&mut self) {
        let file = match self.state {
            IndexState::Disk { count: 0, .. } if !E::REQUIRED => FileState::Missing,
            IndexState::Memory { file: FileState::Missing, .. } => FileState::Missing,
            IndexState::Disk { .. } | IndexState::Memory { .. } => FileState::Stale,
        };
        self.state = IndexState::Memory { entries: Vec::new(), file };
    }

    /// An index backed by an existing file of `len` bytes, which is not read until it is needed.
    pub(crate) fn on_disk(base: Offset, len: u64) -> Self {
        Self { base, name: IndexName::Final, state: IndexState::on_disk(len / E::LEN as u64) }
    }

    /// Changes the name under which the file is opened. Does not rename the file.
    pub(crate) fn set_name(&mut self, name: IndexName) {
        self.name = name;
    }

    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        let [regular, cleaned, swap] = E::SUFFIXES;
        let suffix = match self.name {
            IndexName::Final => regular,
            IndexName::Cleaned => cleaned,
            IndexName::Swap => swap,
        };
        dir.join(crate::format::file_name(self.base, suffix))
    }

    pub(crate) fn len(&self) -> u64 {
        match &self.state {
            IndexState::Disk { count, .. } => *count,
            IndexState::Memory { entries, .. } => entries.len() as u64,
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.len() * E::LEN as u64
    }

    /// Whether the file lacks entries that are in memory.
    pub(crate) fn is_dirty(&self) -> bool {
        match &self.state {
            IndexState::Disk { .. } => false,
            IndexState::Memory { entries, file: FileState::Prefix(persisted) } => {
                (*persisted as usize) < entries.len()
            }
            IndexState::Memory { entries, file: FileState::Missing } => !entries.is_empty(),
            IndexState::Memory { file: FileState::Stale, .. } => true,
        }
    }

    /// Reads all entries into memory, so that more can be added.
    pub(crate) fn load<S: Storage>(&mut self, storage: &S, dir: &Path) -> io::Result<()> {
        if let IndexState::Disk { count, .. } = self.state {
            if count == 0 && !E::REQUIRED {
                self.reset();
                return Ok(());
            }
            let bytes = storage.read_small(&self.path(dir))?.unwrap_or_default();
            let mut entries: Vec<E> = Vec::with_capacity(bytes.len() / E::LEN);
            for entry in bytes.chunks_exact(E::LEN).map_while(|raw| E::decode(self.base, raw)) {
                // A preallocated file ends in zeros, which are not valid next entries.
                if entries.last().is_some_and(|last| !entry.can_follow(last)) {
                    break;
                }
                entries.push(entry);
            }
            let file = FileState::from_entries(&entries);
            self.state = IndexState::Memory { entries, file };
        }
        Ok(())
    }

    /// Adds an entry, or ignores it if it does not follow the last one. The index must have been loaded.
    pub(crate) fn push(&mut self, entry: E) {
        let IndexState::Memory { entries, .. } = &mut self.state else {
            unreachable!("the index must be loaded before appending");
        };
        if entries.last().is_none_or(|last| entry.can_follow(last)) {
            entries.push(entry);
        }
    }

    /// Removes the first entry for which `keep` is false, and all later entries.
    pub(crate) fn retain_prefix(&mut self, keep: impl Fn(&E) -> bool) {
        let IndexState::Memory { entries, file } = &mut self.state else {
            unreachable!("the index must be loaded before truncating");
        };
        let kept = entries.partition_point(keep);
        // Mark the file for a rewrite, because appending cannot remove entries from it.
        if kept < entries.len() && *file != FileState::Missing {
            *file = FileState::Stale;
        }
        entries.truncate(kept);
    }

    /// All entries. The index must have been loaded.
    pub(crate) fn entries(&self) -> &[E] {
        let IndexState::Memory { entries, .. } = &self.state else {
            unreachable!("the index must be loaded before reading its entries");
        };
        entries
    }

    /// The last entry that satisfies `predicate`, which must also be true for all earlier entries.
    pub(crate) fn find_last<S: Storage>(
        &mut self,
        storage: &S,
        dir: &Path,
        predicate: impl Fn(&E) -> bool,
    ) -> io::Result<Option<E>> {
        if let IndexState::Memory { entries, .. } = &self.state {
            let end = entries.partition_point(predicate);
            return Ok(end.checked_sub(1).and_then(|at| entries.get(at).copied()));
        }
        let count = self.len();
        if count == 0 {
            return Ok(None);
        }
        let file = self.open_file(storage, dir)?;

        // A page of the mapping may have to be read from the disk.
        Ok(ottla_sys::blocking::disk_call(|| self.search(&file, count, predicate)))
    }

    /// A branchless binary search, because the CPU cannot predict the comparisons.
    fn search(&self, file: &IndexFile, count: u64, predicate: impl Fn(&E) -> bool) -> Option<E> {
        let mut low = 0;
        let mut remaining = count;
        while remaining > 1 {
            let half = remaining / 2;
            let predicate =
                self.read_entry(file, low + half).is_some_and(|entry| predicate(&entry));
            low += if predicate { half } else { 0 };
            remaining -= half;
        }
        self.read_entry(file, low).filter(predicate)
    }

    fn open_file<S: Storage>(&mut self, storage: &S, dir: &Path) -> io::Result<Arc<IndexFile>> {
        let IndexState::Disk { opened, count } = &self.state else {
            unreachable!("an in-memory index does not open its file");
        };
        if let Some(file) = opened.upgrade() {
            return Ok(file);
        }
        let count = *count;
        let file = storage.open_index(&self.path(dir))?;
        self.state = IndexState::Disk { count, opened: Arc::downgrade(&file) };
        Ok(file)
    }

    #[inline]
    fn read_entry(&self, file: &IndexFile, at: u64) -> Option<E> {
        let mut raw = [0; ENTRY_LEN_MAX];
        let raw = raw.get_mut(..E::LEN)?;
        let position = usize::try_from(at).ok()?.checked_mul(E::LEN)?;
        file.copy_to(position, raw).then(|| E::decode(self.base, raw)).flatten()
    }

    pub(crate) fn last<S: Storage>(&mut self, storage: &S, dir: &Path) -> io::Result<Option<E>> {
        self.find_last(storage, dir, |_| true)
    }

    /// Notes that the file of a rebuilt index exists and is empty.
    pub(crate) fn note_empty_file(&mut self) {
        if let IndexState::Memory { file, .. } = &mut self.state {
            *file = FileState::Prefix(0);
        }
    }

    /// Skips rewriting a rebuilt index whose file already has the same content, as after most crashes.
    pub(crate) fn keep_file_if_equal<S: Storage>(
        &mut self,
        storage: &S,
        dir: &Path,
    ) -> io::Result<()> {
        let IndexState::Memory { entries, file: FileState::Stale } = &self.state else {
            return Ok(());
        };
        let Some(file) = if_exists(storage.open(&self.path(dir)))? else { return Ok(()) };
        if file.len()? != self.size_bytes() {
            return Ok(());
        }

        // After a failed fsync, only the page cache has the entries.
        if !entries.is_empty() {
            file.drop_cache(0)?;
        }

        let mut found = vec![0; entries.len() * E::LEN];
        let is_equal = read_full(&file, &mut found, 0)? == found.len()
            && found == encode(self.base, entries.iter());
        if let (true, IndexState::Memory { entries, file }) = (is_equal, &mut self.state) {
            *file = FileState::from_entries(entries);
        }
        Ok(())
    }

    /// Writes a rebuilt index atomically and durably, unless its file already has the same entries.
    pub(crate) fn replace_file<S: Storage>(&mut self, storage: &S, dir: &Path) -> io::Result<()> {
        self.keep_file_if_equal(storage, dir)?;
        if !self.is_dirty() {
            return Ok(());
        }

        let path = self.path(dir);
        if let IndexState::Memory { entries, file } = &mut self.state {
            storage.replace_small(&path, &encode(self.base, entries.iter()))?;
            *file = FileState::from_entries(entries);
        }
        Ok(())
    }

    /// Writes the entries that the file lacks. Without entries, the file is created only if [`IndexEntry::REQUIRED`].
    pub(crate) fn persist<S: Storage>(&mut self, storage: &S, dir: &Path) -> io::Result<()> {
        let is_missing = matches!(self.state, IndexState::Memory { file: FileState::Missing, .. });
        let must_write = self.is_dirty() || is_missing && E::REQUIRED;
        let path = must_write.then(|| self.path(dir));
        let (Some(path), IndexState::Memory { entries, file: persisted }) = (path, &mut self.state)
        else {
            return Ok(());
        };

        let (file, from) = match *persisted {
            FileState::Prefix(persisted) if persisted > 0 => {
                (storage.open(&path)?, persisted as usize)
            }
            FileState::Missing | FileState::Prefix(_) | FileState::Stale => {
                let file = storage.create(&path)?;
                *persisted = FileState::Stale;
                (file, 0)
            }
        };

        debug_assert!(from <= entries.len(), "the persisted prefix is longer than the index");
        file.write_at(&[&encode(self.base, entries.iter().skip(from))], (from * E::LEN) as u64)?;
        *persisted = FileState::from_entries(entries);
        Ok(())
    }

    /// Writes the missing entries to the file and removes all entries from memory.
    pub(crate) fn unload<S: Storage>(&mut self, storage: &S, dir: &Path) -> io::Result<()> {
        self.persist(storage, dir)?;
        self.state = IndexState::on_disk(self.len());
        Ok(())
    }
}

fn encode<'a, E: IndexEntry + 'a>(base: Offset, entries: impl Iterator<Item = &'a E>) -> Vec<u8> {
    let mut bytes = Vec::new();
    entries.for_each(|entry| entry.encode(base, &mut bytes));
    bytes
}
