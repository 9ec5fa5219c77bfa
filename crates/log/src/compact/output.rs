//! Writes compacted segments to `.cleaned` files, which are not yet part of the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_record::BatchHeader;
use ottla_types::{Offset, WallTime};

use crate::format::{
    CLEANED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, file_name,
};
use crate::partition::sync_if_exists;
use crate::segment::{LogLocation, Segment};
use crate::storage::{Storage, StorageFile, if_exists, sync_dir_entries, sync_file};
use crate::txn_index::AbortedTransaction;

/// The suffixes of a segment's files, in rename order. `.log` comes first, because recovery finds segments by it.
pub(crate) const SEGMENT_SUFFIXES: [&str; 4] =
    [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX];

/// A segment whose files are complete and synced, but still named `.cleaned`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CleanedSegment {
    pub(crate) base: Offset,
    pub(crate) size: u64,
    pub(crate) index_bytes: [u64; 3],
    pub(crate) modified: WallTime,
}

#[derive(Debug)]
pub(crate) struct SegmentWriter<F> {
    segment: Segment<F>,
    file: Arc<F>,
    buffer: Vec<u8>,
    /// Bytes written to the file.
    position: u64,
    /// Bytes whose writeback has been started.
    writeback_end: u64,
}

impl<F: StorageFile> SegmentWriter<F> {
    /// Creates the file of an empty segment.
    pub(crate) fn create<S: Storage<File = F>>(
        location: &LogLocation<S>,
        base: Offset,
    ) -> io::Result<Self> {
        // Recovery may have renamed `.swap` files without syncing the directory. If a power loss undid those renames,
        // the new `.cleaned` file would make the next recovery delete the `.swap` files, losing their records.
        sync_dir_entries(&*location.storage, &location.dir)?;
        let file =
            Arc::new(location.storage.create(&cleaned_path(&location.dir, base, LOG_SUFFIX))?);
        let segment = Segment::for_compaction_output(base, Arc::clone(&file));
        Ok(Self { segment, file, buffer: Vec::new(), position: 0, writeback_end: 0 })
    }

    /// Whether a batch fits in the segment. As in Kafka, positions and relative offsets must fit the indexes' 32-bit
    /// fields. The first batch always fits.
    pub(crate) fn can_append(&self, header: &BatchHeader) -> bool {
        let max = u64::from(i32::MAX.unsigned_abs());
        let bytes = self.segment.size() + header.total_len() as u64;
        let span = header.last_offset().since(self.segment.base());
        self.segment.size() == 0 || (bytes <= max && span <= max)
    }

    /// Appends a batch; writes to the file once `flush_at` bytes are buffered.
    pub(crate) fn push(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        index_interval: u32,
        flush_at: usize,
    ) -> io::Result<()> {
        self.segment.index_batch(header, batch.len() as u64, index_interval);
        self.buffer.extend_from_slice(batch);
        if self.buffer.len() < flush_at {
            return Ok(());
        }
        self.flush()?;
        // The disk works while the next batches are filtered, so that the final sync has less to wait for.
        if self.position - self.writeback_end >= WRITEBACK_BYTES {
            self.file.start_writeback(self.writeback_end..self.position);
            self.writeback_end = self.position;
        }
        Ok(())
    }

    pub(crate) fn push_aborted(&mut self, aborted: AbortedTransaction) {
        self.segment.append_aborted_txn(aborted);
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(&[&self.buffer], self.position)?;
        self.position += self.buffer.len() as u64;
        self.buffer.clear();
        assert!(self.position == self.segment.size(), "the file position matches the segment size");
        Ok(())
    }

    /// Writes the remaining batches and syncs them.
    pub(crate) fn sync(&mut self, modified: WallTime) -> io::Result<()> {
        self.flush()?;
        self.file.set_modified(modified)?;
        sync_file(&*self.file)
    }

    /// Writes and syncs the indexes, but not the directory. Call it after [`SegmentWriter::sync`].
    pub(crate) fn finish<S: Storage<File = F>>(
        mut self,
        location: &LogLocation<S>,
        modified: WallTime,
    ) -> io::Result<CleanedSegment> {
        assert!(self.buffer.is_empty(), "all batches are written");
        self.segment.seal(location)?;
        for path in self.segment.index_paths(location) {
            sync_if_exists(&*location.storage, &path)?;
        }
        let base = self.segment.base();
        let size = self.segment.size();
        Ok(CleanedSegment { base, size, index_bytes: self.segment.index_bytes(), modified })
    }
}

/// Path of a segment's file while it is being written.
pub(crate) fn cleaned_path(dir: &Path, base: Offset, suffix: &str) -> PathBuf {
    dir.join(format!("{}{CLEANED_SUFFIX}", file_name(base, suffix)))
}

/// Deletes all files of a discarded cleaned segment.
pub(crate) fn remove_cleaned<S: Storage>(
    location: &LogLocation<S>,
    base: Offset,
) -> io::Result<()> {
    for suffix in SEGMENT_SUFFIXES {
        if_exists(location.storage.remove_file(&cleaned_path(&location.dir, base, suffix)))?;
    }
    Ok(())
}

const WRITEBACK_BYTES: u64 = 2 << 20;
