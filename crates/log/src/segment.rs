//! A log segment: a file of batches and its indexes.
//!
//! An idle segment keeps no file open. Only the last segment of a log is active; the others have been closed by
//! [`Segment::seal`].

mod find;
mod timestamps;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use ottla_record::BatchHeader;
use ottla_record::format::HEADER_LEN;
use ottla_types::{Offset, Timestamp, WallTime};
use smallvec::SmallVec;

use crate::error::ReadError;
use crate::format::{LOG_SUFFIX, file_name};
use crate::index::{IndexName, OffsetEntry, SparseIndex, TimeEntry};
use crate::storage::{Storage, StorageFile, if_exists, ignore_shortage, sync_file};
use crate::txn_index::AbortedTransaction;

/// The storage and directory that hold a log's files.
#[derive(Debug)]
pub(crate) struct LogLocation<S> {
    pub(crate) storage: Arc<S>,
    pub(crate) dir: PathBuf,
}

impl<S> Clone for LogLocation<S> {
    fn clone(&self) -> Self {
        Self { storage: Arc::clone(&self.storage), dir: self.dir.clone() }
    }
}

/// A batch to be written: its final header, and its body.
#[derive(Debug)]
pub(crate) struct OutgoingBatch<'a> {
    pub(crate) header: BatchHeader,
    pub(crate) header_bytes: &'a [u8],
    pub(crate) body: &'a [u8],
}

#[derive(Debug)]
pub(crate) struct Segment<F> {
    base: Offset,
    /// Total size of the complete batches; any bytes after them in the file are not part of the log.
    size: u64,
    /// End of the preallocated zeros; 0 if there are none.
    preallocated_to: u64,
    pinned_file: Option<Arc<F>>,
    weak_file: Weak<F>,
    index: SparseIndex<OffsetEntry>,
    time_index: SparseIndex<TimeEntry>,
    aborted: SparseIndex<AbortedTransaction>,
    bytes_since_index_entry: u64,
    // Outer `None`: not read from the time index yet.
    max_timestamp: Option<Option<TimeEntry>>,
    // Outer `None`: not read from the first batch yet.
    first_timestamp: Option<Option<Timestamp>>,
    /// Whether the time index is known to be correct, even for batches whose headers have wrong timestamps.
    times_verified: bool,
    created: WallTime,
    modified: WallTime,
    unsynced: bool,
}

impl<F: StorageFile> Segment<F> {
    /// Creates the files of an empty segment, without keeping them open. They are durable once the directory is synced.
    pub(crate) fn create<S: Storage<File = F>>(
        location: &LogLocation<S>,
        base: Offset,
        now: WallTime,
    ) -> io::Result<Self> {
        let mut segment = Self::new(base, now);
        segment.create_files(location)?;
        Ok(segment)
    }

    /// An empty segment that has no files yet.
    pub(crate) fn new(base: Offset, now: WallTime) -> Self {
        Self {
            base,
            size: 0,
            preallocated_to: 0,
            weak_file: Weak::new(),
            pinned_file: None,
            index: SparseIndex::empty(base, IndexName::Final),
            time_index: SparseIndex::empty(base, IndexName::Final),
            aborted: SparseIndex::empty(base, IndexName::Final),
            bytes_since_index_entry: 0,
            max_timestamp: Some(None),
            first_timestamp: Some(None),
            times_verified: true,
            created: now,
            modified: now,
            // The new files become durable when the directory is synced.
            unsynced: false,
        }
    }

    /// Creates the files of a [new](Segment::new) segment. Fails if a non-empty log file with its name exists.
    pub(crate) fn create_files<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        let path = location.dir.join(file_name(self.base, LOG_SUFFIX));
        if if_exists(location.storage.open(&path))?.map_or(Ok(0), |file| file.len())? != 0 {
            let text = format!(
                "cannot create a segment: {} already exists, is not empty and is not part of the log",
                path.display()
            );
            return Err(io::Error::other(text));
        }
        location.storage.create(&path)?;
        self.persist_indexes(location)
    }

    /// A segment whose files already exist; does not open them.
    pub(crate) fn from_existing_files(
        base: Offset,
        size: u64,
        [index_len, time_index_len, txn_index_len]: [u64; 3],
        modified: WallTime,
    ) -> Self {
        Self {
            base,
            size,
            preallocated_to: 0,
            pinned_file: None,
            weak_file: Weak::new(),
            index: SparseIndex::on_disk(base, index_len),
            time_index: SparseIndex::on_disk(base, time_index_len),
            aborted: SparseIndex::on_disk(base, txn_index_len),
            bytes_since_index_entry: 0,
            max_timestamp: None,
            first_timestamp: None,
            times_verified: false,
            created: modified,
            modified,
            unsynced: false,
        }
    }

    /// A segment that compaction is writing: not yet part of a log, with `.cleaned` index files.
    pub(crate) fn for_compaction_output(base: Offset, file: Arc<F>) -> Self {
        Self {
            pinned_file: Some(file),
            index: SparseIndex::empty(base, IndexName::Cleaned),
            time_index: SparseIndex::empty(base, IndexName::Cleaned),
            max_timestamp: Some(None),
            first_timestamp: Some(None),
            times_verified: true,
            aborted: SparseIndex::empty(base, IndexName::Cleaned),
            ..Self::from_existing_files(base, 0, [0; 3], WallTime::default())
        }
    }

    /// Makes the indexes flagged in `is_swap` (offset, time, transaction) use their `.swap` file names.
    pub(crate) fn use_swap_names(&mut self, is_swap: [bool; 3]) {
        if is_swap[0] {
            self.index.set_name(IndexName::Swap);
        }
        if is_swap[1] {
            self.time_index.set_name(IndexName::Swap);
        }
        if is_swap[2] {
            self.aborted.set_name(IndexName::Swap);
        }
    }

    /// Makes reads use `file`, which still has its `.swap` name, until [`Segment::use_final_names`].
    pub(crate) fn use_swap_file(&mut self, file: Arc<F>) {
        self.pinned_file = Some(file);
    }

    /// Switches back to the regular file names, without the `.swap` suffix.
    pub(crate) fn use_final_names(&mut self) {
        self.index.set_name(IndexName::Final);
        self.time_index.set_name(IndexName::Final);
        self.aborted.set_name(IndexName::Final);
        self.pinned_file = None;
    }

    pub(crate) fn base(&self) -> Offset {
        self.base
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Sizes of the offset index, the time index and the transaction index, in bytes.
    pub(crate) fn index_bytes(&self) -> [u64; 3] {
        [self.index.size_bytes(), self.time_index.size_bytes(), self.aborted.size_bytes()]
    }

    /// Time of the last write.
    pub(crate) fn modified(&self) -> WallTime {
        self.modified
    }

    /// Whether the segment has no batches and no index entries.
    pub(crate) fn is_empty(&self) -> bool {
        let indexed = self.index.len() + self.time_index.len() + self.aborted.len();
        self.size == 0 && indexed == 0
    }

    pub(crate) fn is_unsynced(&self) -> bool {
        self.unsynced
    }

    pub(crate) fn set_unsynced(&mut self, unsynced: bool) {
        self.unsynced = unsynced;
    }

    /// The open file. It is opened if necessary, and stays open while a reference exists.
    pub(crate) fn file<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<Arc<F>> {
        if let Some(file) = self.pinned_file.clone().or_else(|| self.weak_file.upgrade()) {
            return Ok(file);
        }
        let file = location.storage.open(&location.dir.join(file_name(self.base, LOG_SUFFIX)))?;
        let file = Arc::new(file);
        self.weak_file = Arc::downgrade(&file);
        Ok(file)
    }

    /// Like [`Segment::file`], but keeps the file open until [`Segment::close_files`].
    pub(crate) fn keep_open<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<Arc<F>> {
        let file = self.file(location)?;
        self.pinned_file = Some(Arc::clone(&file));
        Ok(file)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.pinned_file.is_some()
    }

    /// Closes the file, and drops the indexes from memory.
    pub(crate) fn close_files<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        self.index.unload(&*location.storage, &location.dir)?;
        self.time_index.unload(&*location.storage, &location.dir)?;
        self.aborted.unload(&*location.storage, &location.dir)?;
        self.pinned_file = None;
        if self.weak_file.strong_count() == 0 {
            // A weak reference keeps the allocation.
            self.weak_file = Weak::new();
        }
        Ok(())
    }

    /// Whether appending `bytes` bytes up to offset `last` requires a new segment (Kafka's `LogSegment.shouldRoll`).
    /// `timestamp` is the largest timestamp in the append.
    pub(crate) fn should_roll<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        params: &RollParams,
        bytes: u64,
        last: Offset,
        timestamp: Timestamp,
        now: WallTime,
    ) -> Result<bool, ReadError> {
        if last.since(self.base) > i32::MAX.unsigned_abs().into() {
            return Ok(true);
        }
        if self.size == 0 {
            return Ok(false);
        }

        let full = self.size + bytes > params.segment_bytes
            || self.index.len() >= u64::from(params.index_bytes) / 8
            || self.time_index.len() >= u64::from(params.index_bytes) / 12;
        if full {
            return Ok(true);
        }

        let age = match self.first_timestamp(location)? {
            Some(first) if first.0 >= 0 => timestamp.0.saturating_sub(first.0),
            _ => now.as_millis().saturating_sub(self.created.as_millis()),
        };
        Ok(age > params.age_max_ms)
    }

    /// Appends batches in one write.
    ///
    /// After an error the segment has its old size, but the file may be longer.
    pub(crate) fn append<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        batches: &[OutgoingBatch<'_>],
        index_interval: u32,
        now: WallTime,
    ) -> io::Result<()> {
        let file = self.keep_open(location)?;
        // Load the indexes first, because nothing may fail after the bytes are written.
        self.index.load(&*location.storage, &location.dir)?;
        self.time_index.load(&*location.storage, &location.dir)?;
        self.aborted.load(&*location.storage, &location.dir)?;
        self.max_timestamp(location)?;

        let mut parts: SmallVec<[&[u8]; 2]> = SmallVec::with_capacity(batches.len() * 2);
        for batch in batches {
            parts.extend([batch.header_bytes, batch.body]);
        }
        self.unsynced = true;
        file.write_at(&parts, self.size)?;

        for batch in batches {
            assert!(batch.header_bytes.len() == HEADER_LEN, "a batch begins with its header");
            let len = (batch.header_bytes.len() + batch.body.len()) as u64;
            self.index_batch(&batch.header, len, index_interval);
        }
        self.modified = now;
        Ok(())
    }

    /// Writes zeros after the next `bytes` of records, unless that range is already preallocated. Syncing records that
    /// overwrite zeros is faster, because the file system has no metadata to update. The zeros do not extend beyond
    /// `limit`, the maximum segment size.
    ///
    /// # Errors
    /// The zeros were partly written and could not be truncated.
    pub(crate) fn preallocate<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        bytes: u64,
        limit: u64,
    ) -> io::Result<()> {
        let next = self.size + bytes;
        let end = (next + PREALLOCATE_BYTES).min(limit);
        if next <= self.preallocated_to || end <= next {
            return Ok(());
        }
        let file = self.keep_open(location)?;
        self.unsynced = true;
        let len = usize::try_from(end - next).map_err(io::Error::other)?;
        let zeros = ZEROS.0.get(..len).unwrap_or(&ZEROS.0);
        self.preallocated_to = end;
        // If the zeros cannot be written, remove them and carry on: there may still be space for the records.
        file.write_at(&[zeros], next).or_else(|_| self.trim_to_last_batch(location))
    }

    /// Truncates the file after the last batch.
    pub(crate) fn trim_to_last_batch<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        self.keep_open(location)?.set_len(self.size)?;
        self.unsynced = true;
        self.preallocated_to = 0;
        Ok(())
    }

    /// Updates the size and the indexes for a batch of `len` bytes at the end of the segment. Its header must contain
    /// the actual maximum timestamp.
    pub(crate) fn index_batch(&mut self, header: &BatchHeader, len: u64, index_interval: u32) {
        let last = header.last_offset();
        let mut newest = self.max_timestamp.flatten();
        TimeEntry::update_max(&mut newest, header);
        self.max_timestamp = Some(newest);

        if self.bytes_since_index_entry > index_interval.into()
            && let Ok(position) = u32::try_from(self.size)
        {
            self.index.push(OffsetEntry { offset: last, position });
            if let Some(entry) = self.max_timestamp.flatten() {
                self.time_index.push(entry);
            }
            self.bytes_since_index_entry = 0;
        }

        if self.size == 0 {
            self.first_timestamp = Some(Some(header.max_timestamp));
        }
        self.size += len;
        self.bytes_since_index_entry += len;
    }

    /// Adds an entry to the transaction index, after the transaction's abort marker was appended.
    pub(crate) fn append_aborted_txn(&mut self, aborted: AbortedTransaction) {
        self.aborted.push(aborted);
    }

    /// Transactions whose abort markers are in the segment.
    pub(crate) fn aborted_transactions<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<&[AbortedTransaction]> {
        self.aborted.load(&*location.storage, &location.dir)?;
        Ok(self.aborted.entries())
    }

    /// Clears the transaction index, so that it can be rebuilt.
    pub(crate) fn clear_txn_index(&mut self) {
        self.aborted.reset();
    }

    /// Resets the size and the offset and time indexes in memory, so that [`Segment::index_batch`] can rebuild them.
    pub(crate) fn reset(&mut self) {
        self.index.reset();
        self.time_index.reset();
        self.size = 0;
        self.bytes_since_index_entry = 0;
        self.max_timestamp = Some(None);
        self.first_timestamp = Some(None);
        self.times_verified = true;
    }

    /// Completes the indexes of a segment that is being closed. As in Kafka, the last entry of the
    /// time index has the largest timestamp.
    pub(crate) fn seal<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        self.complete_time_index(location)?;
        if self.preallocated_to > self.size {
            self.trim_to_last_batch(location)?;
        }
        self.persist_indexes(location)
    }

    /// Adds the segment's largest timestamp as the final time index entry, in memory only.
    pub(crate) fn complete_time_index<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        if let Some(entry) = self.max_timestamp(location)? {
            self.time_index.load(&*location.storage, &location.dir)?;
            self.time_index.push(entry);
        }
        Ok(())
    }

    /// Notes that the files of the rebuilt offset and time indexes exist and are empty.
    pub(crate) fn note_empty_index_files(&mut self) {
        self.index.note_empty_file();
        self.time_index.note_empty_file();
    }

    /// Like [`Segment::close_files`], after the indexes were rebuilt. The offset and time indexes keep their files if
    /// the disk has the same entries.
    pub(crate) fn store_rebuilt_indexes<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        self.index.keep_file_if_equal(&*location.storage, &location.dir)?;
        self.time_index.keep_file_if_equal(&*location.storage, &location.dir)?;
        self.close_files(location)
    }

    /// Like [`Segment::store_rebuilt_indexes`], but a crash or a failed fsync leaves no incomplete index.
    pub(crate) fn replace_indexes<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        // First, because the next recovery notices if one of the others is missing.
        self.aborted.replace_file(&*location.storage, &location.dir)?;
        self.index.replace_file(&*location.storage, &location.dir)?;
        self.time_index.replace_file(&*location.storage, &location.dir)?;
        self.close_files(location)
    }

    pub(crate) fn persist_indexes<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
    ) -> io::Result<()> {
        self.index.persist(&*location.storage, &location.dir)?;
        self.time_index.persist(&*location.storage, &location.dir)?;
        self.aborted.persist(&*location.storage, &location.dir)
    }

    /// Whether any index has changes that are not written to its file yet.
    pub(crate) fn has_dirty_indexes(&self) -> bool {
        self.index.is_dirty() || self.time_index.is_dirty() || self.aborted.is_dirty()
    }

    /// Paths of the three indexes; the transaction index may not exist.
    pub(crate) fn index_paths<S>(&self, location: &LogLocation<S>) -> [PathBuf; 3] {
        let dir = &location.dir;
        [self.index.path(dir), self.time_index.path(dir), self.aborted.path(dir)]
    }

    /// Durably truncates the segment to `position`, the start of the batch with base offset `offset`.
    pub(crate) fn truncate<S: Storage<File = F>>(
        &mut self,
        location: &LogLocation<S>,
        position: u64,
        offset: Offset,
    ) -> Result<(), ReadError> {
        assert!(position <= self.size, "a truncation cannot extend the segment");

        let file = self.keep_open(location)?;
        self.index.load(&*location.storage, &location.dir)?;
        self.time_index.load(&*location.storage, &location.dir)?;
        self.aborted.load(&*location.storage, &location.dir)?;

        file.set_len(position)?;
        sync_file(&*file)?;

        self.unsynced = true;
        self.size = position;
        self.preallocated_to = 0;
        self.bytes_since_index_entry = 0;

        self.index.retain_prefix(|entry| entry.offset < offset);
        self.time_index.retain_prefix(|entry| entry.offset < offset);
        self.aborted.retain_prefix(|entry| entry.last_offset < offset);

        // An active segment's indexes are rebuilt after a crash, so a resource shortage is tolerated here.
        ignore_shortage(self.persist_indexes(location))?;
        self.refresh_max_timestamp(location)?;
        if position == 0 {
            self.first_timestamp = Some(None);
        }

        Ok(())
    }
}

/// Number of zero bytes that `preallocate` writes at once: small enough for low-traffic partitions, and large enough
/// that most syncs do not have to update the file length.
const PREALLOCATE_BYTES: u64 = ZEROS_LEN as u64;
const ZEROS_LEN: usize = 1 << 20;
/// A zero buffer, aligned for direct I/O. The unused atomic places the static in `.bss`, so it adds no binary size.
#[repr(C, align(4096))]
pub(crate) struct Zeros(pub(crate) [u8; ZEROS_LEN], AtomicBool);
pub(crate) static ZEROS: Zeros = Zeros([0; ZEROS_LEN], AtomicBool::new(false));

/// The limits at which a segment is rolled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RollParams {
    pub(crate) segment_bytes: u64,
    pub(crate) index_bytes: u32,
    pub(crate) age_max_ms: i64,
}
