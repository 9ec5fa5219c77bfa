//! Group commit across partitions: the journal is a small set of files shared by all partitions of a log directory.
//!
//! Recent appends to many segments are copied into one journal file and made durable with a single sync. The segments
//! themselves are synced later, when a journal file is full, after which that file can be reused. Every record that was
//! reported as durable is therefore either in its synced segment, or in both its segment and the journal.
//!
//! After a crash, [`LogDirectory::open`](crate::LogDirectory::open) replays the missing records into the segments.
//! Until then no other program may use the directory, which [`downgrade_guard`] enforces. A clean shutdown
//! ([`Journal::close`]) removes the journal and leaves only Kafka's files.
//!
//! The journal is append-only, so it may contain stale entries. Replay skips those whose segment [`incarnation`] has
//! ended, and [`restore`] verifies the rest against the segment before writing.

mod downgrade_guard;
mod file_size;
mod frame;
mod id;
mod incarnation;
mod loan;
mod reader;
mod replay;
mod restore;
mod writeback;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use ottla_sys::threads::Mutex;
use ottla_types::{Offset, TopicId, Uuid};

use crate::segment::ZEROS;
use crate::storage::{
    PrefixSyncSupport, Shortage, Storage, StorageFile, if_exists, ignore_shortage, read_full,
    sync_dir_entries, sync_file,
};

pub(crate) use downgrade_guard::{DowngradeGuard, to_kafka_format};
use file_size::FileContents;
pub(crate) use frame::SYNCED_LEN_MAX;
use frame::{Extent, FrameBuilder};
pub use id::JournalId;
pub(crate) use incarnation::{Incarnation, segment_of_marker, sync_and_remove_marker};
pub use loan::BatchLoan;
pub(crate) use loan::{LENT_BYTES_MAX, LentBatch, LentBatches};
pub use replay::ReplaySummary;
pub(crate) use replay::{ReplayResult, replay};

/// Name of the journal's subdirectory in the log directory.
const JOURNAL_DIR: &str = "ottla-journal";
/// Number of journal files. While one is being written, the segments with entries in the other are synced. With more
/// files, each would be smaller and fill up sooner, so the same segments would be synced more often.
const FILE_COUNT: u64 = 2;
/// After a larger frame, no zeros are written ahead. They would double its bytes, to save two operations.
const PREALLOCATING_FRAME_MAX: usize = 96 << 10;

/// One partition's appended bytes, to be made durable by a group commit.
#[derive(Debug)]
#[must_use = "unsynced records are not durable"]
pub struct JournalAppend<F> {
    pub(crate) incarnation: Arc<Incarnation>,
    pub(crate) topic: TopicId,
    pub(crate) position: u64,
    pub(crate) len: usize,
    /// The bytes of these batches before `position`, which a [prefix sync](crate::PrefixSyncJob) has made durable.
    pub(crate) synced_len: u32,
    pub(crate) file: Arc<F>,
    /// The bytes, if they have already been read from the file.
    pub(crate) copy: Option<Box<[u8]>>,
    pub(crate) lent: LentBatches,
    pub(crate) end: Offset,
    /// Set by [`Journal::commit`]: `Ok` once the bytes are synced to the journal, or the segment's read error.
    pub(crate) outcome: OnceLock<io::Result<()>>,
}

impl<F> JournalAppend<F> {
    /// Number of bytes to write to the journal.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The offset up to which the partition is durable once this append is committed.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Whether there are no bytes to write.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The error, if [`Journal::commit`] failed to read these bytes from their segment, or found them corrupt. In that
    /// case they are not durable, and the segment must be synced instead.
    pub fn read_error(&self) -> Option<&io::Error> {
        self.outcome.get()?.as_ref().err()
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.outcome.get().is_some_and(Result::is_ok)
    }
}

impl<F: StorageFile> JournalAppend<F> {
    /// Fills a buffer of [`Self::len`] bytes.
    pub(crate) fn read_into(&self, buffer: &mut [u8]) -> io::Result<()> {
        if let Some(error) = self.read_error() {
            return Err(error.kind().into());
        }
        if let Some(copy) = &self.copy {
            buffer.copy_from_slice(copy);
            return Ok(());
        }

        let read = read_full(&*self.file, buffer, self.position)?;
        if read == self.len { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Lets the disk write the parts of the segment that this append has completed.
    pub fn start_writeback(&self) {
        self.write_behind(false);
    }

    /// Like [`Self::start_writeback`], in smaller parts, for an append that was the only one in its commit.
    pub fn start_writeback_as_only_append(&self) {
        self.write_behind(true);
    }

    fn write_behind(&self, is_alone: bool) {
        let append = self.position..self.position + self.len as u64;
        if self.synced_len == 0
            && let Some(range) = writeback::range_after(append, self.incarnation.number, is_alone)
        {
            self.file.start_writeback(range);
        }
    }
}

/// One of the journal's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalFile(u64);

/// Result of [`Journal::commit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// All appends without a [`JournalAppend::read_error`] are durable.
    Done {
        /// The journal file that contains the appends.
        file: JournalFile,
        /// For each append, whether it is the first entry for its segment in `file`. The caller must sync those
        /// segments once `file` is full.
        first: Vec<bool>,
    },
    /// The journal is full, or cannot grow because of a [`Shortage`]: the segments must be synced
    /// instead.
    Full,
}

/// The journal of one log directory.
#[derive(Debug)]
pub struct Journal<S: Storage> {
    storage: Arc<S>,
    /// `root` is the log directory, `dir` the journal's subdirectory, and `id` the log directory's id.
    root: PathBuf,
    dir: PathBuf,
    id: Uuid,
    guard: Arc<DowngradeGuard>,
    /// The most bytes of one file; see [`file_size`].
    file_bytes: u64,
    prefix_sync: Option<PrefixSyncSupport>,
    /// Whether full files must be retained instead of reused.
    retain_files: AtomicBool,
    /// Whether commits are rejected so that the files can be removed; see [`Journal::suspend`].
    suspended: AtomicBool,
    /// Number of the next incarnation.
    next_incarnation: AtomicU64,
    /// The lowest incarnation number that may get new entries. Older incarnations may have lost their markers.
    oldest_incarnation: AtomicU64,
    state: Mutex<State<S::File>>,
}

#[derive(Debug)]
struct State<F> {
    open: Option<OpenFile<F>>,
    /// Number of the next file.
    next: u64,
    /// Full files, oldest first, whose segments must still be synced.
    full: VecDeque<u64>,
    /// Files that can be reused.
    spare: Vec<PathBuf>,
    builder: FrameBuilder,
    /// Whether a sync has failed, leaving the on-disk state unknown.
    failed: bool,
}

#[derive(Debug)]
struct OpenFile<F> {
    number: u64,
    file: F,
    frames: u64,
    /// Its `bytes` are the position of the next frame.
    contents: FileContents,
    /// End of the preallocated part of the file (zeros or old frames); writing beyond it makes syncs slower.
    reserved: u64,
    /// The most that the journal's size and the free space allowed when the file was opened.
    bytes_max: u64,
}

impl<F> State<F> {
    /// The bytes in the open file, and the size at which it is full.
    fn open_file_usage(&self) -> Option<(u64, u64)> {
        let open = self.open.as_ref()?;
        let limit = open.contents.size_limit(open.bytes_max, !self.full.is_empty());

        Some((open.contents.bytes, limit))
    }
}

impl<S: Storage> Journal<S> {
    pub(crate) fn new(
        storage: Arc<S>,
        root: &Path,
        id: Uuid,
        guard: Arc<DowngradeGuard>,
        bytes: usize,
        prefix_sync: Option<PrefixSyncSupport>,
    ) -> Self {
        let state = State {
            open: None,
            next: 1,
            full: VecDeque::new(),
            spare: Vec::new(),
            builder: FrameBuilder::default(),
            failed: false,
        };

        let file_bytes = bytes as u64 / FILE_COUNT / frame::ALIGNMENT * frame::ALIGNMENT;
        let dir = root.join(JOURNAL_DIR);
        let root = root.to_path_buf();
        let state = Mutex::new(state);
        let first_incarnation = JournalId::of_directory(id).map_or(0, JournalId::first_incarnation);
        Self {
            storage,
            root,
            dir,
            id,
            guard,
            file_bytes,
            prefix_sync,
            retain_files: AtomicBool::new(false),
            suspended: AtomicBool::new(false),
            next_incarnation: AtomicU64::new(first_incarnation),
            oldest_incarnation: AtomicU64::new(0),
            state,
        }
    }

    /// `None` if [prefix syncs](crate::PrefixSyncJob) gain nothing on this file system, or the journal is suspended.
    pub fn prefix_sync_support(&self) -> Option<PrefixSyncSupport> {
        if self.suspended.load(Ordering::Acquire) { None } else { self.prefix_sync }
    }

    /// Whether a partition directory is in this journal's log directory, so that replay covers it.
    pub(crate) fn contains_partition_dir(&self, partition: &Path) -> bool {
        partition.parent() == Some(&self.root)
    }

    /// Assigns a new incarnation number to a segment. The caller must create the marker file.
    pub(crate) fn new_incarnation(&self, partition: &Path, segment: Offset) -> Option<Incarnation> {
        let name = partition.file_name()?.to_str()?.to_owned();
        Some(Incarnation::new(name, segment, self.next_incarnation.fetch_add(1, Ordering::AcqRel)))
    }

    /// Whether the journal still accepts entries for an incarnation.
    pub(crate) fn accepts_entries_for(&self, incarnation: &Incarnation) -> bool {
        self.oldest_incarnation.load(Ordering::Acquire) <= incarnation.number
    }

    /// Makes the appends of several partitions durable with one write and one sync. Call it without holding the
    /// partition locks.
    ///
    /// # Errors
    /// The disk failed, and the on-disk state is unknown.
    pub fn commit<'a>(
        &self,
        shares: impl IntoIterator<Item = &'a JournalAppend<S::File>>,
    ) -> io::Result<Commit> {
        let state = &mut *self.state.lock();
        if state.failed || self.suspended.load(Ordering::Acquire) {
            return Ok(Commit::Full);
        }

        state.builder.start_frame();
        let mut added = Vec::new();
        for share in shares {
            let fits = state.builder.max_len_after_entry(share.len) <= frame::ENTRIES_MAX;
            if !fits || !self.accepts_entries_for(&share.incarnation) {
                return Ok(Commit::Full);
            }
            added.push((share, Self::add_to_frame(&mut state.builder, share)));
        }

        let written =
            ignore_shortage(self.write_frame(state)).inspect_err(|_| state.failed = true)?;
        if written != Some(true) {
            return Ok(Commit::Full);
        }

        let file = state.open.as_ref().map_or(0, |open| open.number);
        let mut first = Vec::with_capacity(added.len());

        for (share, read) in added {
            let end = share.position + share.len as u64;
            let is_first = share.outcome.get_or_init(|| read).is_ok()
                && share.incarnation.record_entry(file, end);
            first.push(is_first);

            if let Some(open) = &mut state.open {
                open.contents.entries += 1;
                if is_first {
                    open.contents.add_partition(&share.incarnation.partition, open.bytes_max);
                }
            }
        }
        Ok(Commit::Done { file: JournalFile(file), first })
    }

    fn add_to_frame(builder: &mut FrameBuilder, share: &JournalAppend<S::File>) -> io::Result<()> {
        let JournalAppend { position, len, synced_len, .. } = *share;
        let extent = Extent { position, len, synced_len };

        builder.add_entry(&share.incarnation, share.topic, extent, |bytes| {
            if synced_len == 0 && share.lent.copy_into(bytes, position) {
                return Ok(());
            }
            share.read_into(bytes)?;

            // A tail is no whole batch. Its prefix sync has checked for write errors after copying it.
            if synced_len == 0 { verify_batches(bytes) } else { Ok(()) }
        })
    }

    /// Writes and syncs the current frame; returns false if all files are full. After a [`Shortage`] the journal is
    /// unchanged.
    fn write_frame(&self, state: &mut State<S::File>) -> io::Result<bool> {
        if state.builder.is_empty() {
            return Ok(true);
        }

        let len = state.builder.padded_len();
        let fits = state.open_file_usage().is_some_and(|(bytes, limit)| bytes + len <= limit);
        if !fits && !self.roll_file(state, len)? {
            return Ok(false);
        }

        let State { open: Some(open), builder, .. } = state else { return Ok(false) };
        let frame = builder.finish(self.id, open.number, open.frames);
        let position = open.contents.bytes;
        let next = position + frame.len() as u64;
        let preallocates = open.reserved < next && frame.len() <= PREALLOCATING_FRAME_MAX;
        let padding = if preallocates { self.preallocation_zeros(next)? } else { &[] };

        if let Err(error) = open.file.write_at(&[frame, padding], position) {
            // The frame may have been written completely anyway. That is harmless: its entries are valid, and the next
            // frame overwrites it.
            if Shortage::of(&error).is_some() {
                open.file.set_len(open.reserved)?;
            }
            return Err(error);
        }
        sync_file(&open.file)?;

        open.reserved = open.reserved.max(next + padding.len() as u64);
        open.contents.bytes = next;
        open.frames += 1;
        Ok(true)
    }

    /// The zeros with which to preallocate the file from `position`, when a frame has grown the file. Empty if the disk
    /// is nearly full, to leave the remaining space for records.
    fn preallocation_zeros(&self, position: u64) -> io::Result<&'static [u8]> {
        let len = self.file_bytes.saturating_sub(position).min(ZEROS.0.len() as u64);
        let low_on_space =
            self.storage.space(&self.root)?.is_some_and(|space| space.usable < 2 * len);
        let len = if low_on_space { 0 } else { usize::try_from(len).unwrap_or(0) };
        Ok(ZEROS.0.get(..len).unwrap_or_default())
    }

    /// Switches to the next file, to write `len` bytes; returns false if they exceed a file, or all files are full.
    fn roll_file(&self, state: &mut State<S::File>, len: u64) -> io::Result<bool> {
        let files = state.full.len() + state.spare.len() + usize::from(state.open.is_some());
        let are_all_full = state.spare.is_empty() && files as u64 >= FILE_COUNT;
        if self.file_bytes < len || are_all_full {
            return Ok(false);
        }

        if files == 0 {
            self.guard.set_journal_in_use(&*self.storage, &self.root, true)?;
            self.storage.create_dir(&self.dir)?;
            sync_dir_entries(&*self.storage, &self.root)?;
        }

        // File numbers are never reused, because after a crash the old name may or may not exist.
        let number = state.next;
        let path = self.file_path(state.next);
        state.next += 1;
        match state.spare.last() {
            Some(spare) => self.storage.rename(spare, &path)?,
            None => drop(self.storage.create(&path)?),
        }

        // List the file as spare under its new name, so that it is not lost if one of the next steps fails.
        state.spare.pop();
        state.spare.push(path.clone());
        sync_dir_entries(&*self.storage, &self.dir)?;
        let file = self.storage.open_for_blocks(&path)?;
        let reserved = file.len()?;
        let usable = self.storage.space(&self.root)?.map(|space| space.usable);
        let bytes_max = file_size::limit_for_space(reserved, usable).min(self.file_bytes);

        // Nothing can fail any more, so the file stops being a spare.
        state.spare.pop();
        let contents = FileContents::default();
        let open = OpenFile { number, file, frames: 0, contents, reserved, bytes_max };
        if let Some(previous) = state.open.replace(open) {
            state.full.push_back(previous.number);
        }

        debug_assert!(
            state.full.back().is_none_or(|newest| *newest < number),
            "the open journal file must have the highest number"
        );
        debug_assert!(
            ((state.full.len() + state.spare.len()) as u64) < FILE_COUNT,
            "the journal has too many files"
        );
        Ok(true)
    }

    fn file_path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:020}"))
    }

    /// The oldest full file, if any. The caller must sync the segments with entries in it, then call [`Self::release`].
    pub fn oldest_full(&self) -> Option<JournalFile> {
        let oldest = self.state.lock().full.front().copied()?;
        if self.retain_files.load(Ordering::Acquire) {
            return None;
        }
        Some(JournalFile(oldest))
    }

    /// Whether the open file is at least half full, or there is none. The oldest full file should then be released
    /// without delay.
    pub fn is_running_out_of_space(&self) -> bool {
        self.state.lock().open_file_usage().is_none_or(|(bytes, limit)| bytes >= limit / 2)
    }

    /// Stops reusing full files, for good. Call it when a partition's segments cannot be synced, so that the next
    /// startup still finds their records in the journal.
    pub fn disable_file_reuse(&self) {
        self.retain_files.store(true, Ordering::Release);
    }

    /// Allows the oldest full file to be reused. All partitions with entries in it must have been synced or deleted
    /// since.
    ///
    /// # Errors
    /// Currently never fails.
    pub fn release(&self, JournalFile(file): JournalFile) -> io::Result<()> {
        let state = &mut *self.state.lock();
        if !self.retain_files.load(Ordering::Acquire) && state.full.front() == Some(&file) {
            state.full.pop_front();
            state.spare.push(self.file_path(file));
        }
        Ok(())
    }

    /// Frees the journal's space on a full disk: the journal rejects commits, its open file is treated as full, and
    /// released files are deleted. Returns true while full files remain; call it again until it returns false.
    ///
    /// # Errors
    /// The disk failed.
    pub fn suspend(&self) -> io::Result<bool> {
        let state = &mut *self.state.lock();
        if state.failed || self.retain_files.load(Ordering::Acquire) {
            return Ok(false);
        }
        self.suspended.store(true, Ordering::Release);
        state.full.extend(state.open.take().map(|open| open.number));
        while let Some(spare) = state.spare.last() {
            self.storage.remove_file(spare)?;
            state.spare.pop();
        }
        Ok(!state.full.is_empty())
    }

    /// Accepts commits again after [`Journal::suspend`].
    pub fn resume(&self) {
        self.suspended.store(false, Ordering::Release);
    }

    /// Implements the deprecated [`Journal::leave`]: no existing incarnation gets new entries, and the segments in
    /// `dir` no longer depend on the journal.
    pub(crate) fn end_all_incarnations(&self, dir: &Path) -> io::Result<()> {
        let _no_commit = self.state.lock();
        let next = self.next_incarnation.load(Ordering::Acquire);
        self.oldest_incarnation.store(next, Ordering::Release);
        incarnation::sync_and_remove_markers(&*self.storage, dir)
    }

    /// Removes the journal. All partitions of the directory must have been closed, so their files are complete.
    ///
    /// # Errors
    /// The disk failed.
    pub fn close(&self) -> io::Result<()> {
        let state = &mut *self.state.lock();
        if !self.guard.is_journal_in_use() {
            return Ok(());
        }
        state.open = None;
        remove_journal(&*self.storage, &self.root)?;
        self.guard.set_journal_in_use(&*self.storage, &self.root, false)?;
        state.full = VecDeque::new();
        state.spare = Vec::new();
        Ok(())
    }
}

/// A page whose writeback has failed can read as zeros, and only the segment's next sync would report that.
fn verify_batches(mut bytes: &[u8]) -> io::Result<()> {
    let corrupt = |error| io::Error::new(io::ErrorKind::InvalidData, error);

    while !bytes.is_empty() {
        let len = ottla_record::batch_len(bytes).map_err(corrupt)?;
        let (batch, rest) = bytes.split_at_checked(len).ok_or(io::ErrorKind::UnexpectedEof)?;

        ottla_record::check_crc(batch).map_err(corrupt)?;
        bytes = rest;
    }
    Ok(())
}

/// Deletes the journal's files and then its directory. The oldest file is deleted first, because in version 1 later
/// files may invalidate entries of earlier ones.
fn remove_journal<S: Storage>(storage: &S, root: &Path) -> io::Result<()> {
    let Some(files) = list_journal_files(storage, root)? else { return Ok(()) };
    let dir = root.join(JOURNAL_DIR);
    for (_, path) in files {
        storage.remove_file(&path)?;
        sync_dir_entries(storage, &dir)?;
    }
    storage.remove_dir_all(&dir)?;
    sync_dir_entries(storage, root)
}

/// Lists the journal's files with their numbers, oldest first; `None` if there is no journal.
fn list_journal_files<S: Storage>(
    storage: &S,
    root: &Path,
) -> io::Result<Option<Vec<(u64, PathBuf)>>> {
    let Some(entries) = if_exists(storage.list(&root.join(JOURNAL_DIR)))? else { return Ok(None) };
    let mut files: Vec<_> = entries
        .into_iter()
        .filter_map(|entry| Some((entry.name.parse().ok()?, entry.path)))
        .collect();
    files.sort_unstable();
    Ok(Some(files))
}
