//! A buffered window into a segment file, so that no bytes are read twice.
//!
//! A read first needs the batch headers. Small batches are read together with their headers, in one system call. This
//! module does not interpret the bytes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use ottla_record::format::HEADER_LEN;
use ottla_types::Offset;
use parking_lot::Mutex;

use crate::storage::{StorageFile, read_full};

// Number of bytes read at a time while scanning headers. A scan starts at an index entry, so the batch that it looks
// for is usually within one read.
const HEADER_CHUNK: usize = 4 << 10;
// The read size for one header; it also covers the following headers if batches are small.
const FIRST_CHUNK: usize = 512;
// Reads up to this size are copied to memory: that is as fast as `sendfile`, and saves two system calls.
const SMALL_READ_MAX: usize = 32 << 10;
const BUFFER_LEN: usize = SMALL_READ_MAX + HEADER_LEN;

/// A bounded pool of buffers for small reads.
///
/// A caller with many threads can give each group of them its own pool: a buffer returns to the pool that it came from,
/// and two pools never share a cache line.
#[derive(Debug)]
#[repr(align(128))]
pub struct ReadBuffers {
    free_list: Mutex<Vec<Box<[u8]>>>,
    in_use: AtomicUsize,
    max: usize,
}

impl ReadBuffers {
    /// Creates an empty pool that grows to at most `max` buffers.
    pub fn new(max: usize) -> Self {
        Self { free_list: Mutex::default(), in_use: AtomicUsize::new(0), max }
    }

    /// Takes a buffer; `None` if all are in use.
    pub fn take(self: &Arc<Self>) -> Option<ReadBuffer> {
        let free = |in_use: usize| (in_use < self.max).then_some(in_use + 1);
        self.in_use.fetch_update(Ordering::Relaxed, Ordering::Relaxed, free).ok()?;
        let reused = self.free_list.lock().pop();
        let memory = reused.unwrap_or_else(|| vec![0; BUFFER_LEN].into_boxed_slice());
        Some(ReadBuffer { memory, pool: Arc::clone(self) })
    }
}

/// A buffer for one small read; it is reusable once all slices of the result are dropped.
#[derive(Debug)]
pub struct ReadBuffer {
    memory: Box<[u8]>,
    pool: Arc<ReadBuffers>,
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        self.pool.free_list.lock().push(std::mem::take(&mut self.memory));
        self.pool.in_use.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The bytes of a segment file starting at position `at`.
///
/// The window lives on the stack, so reading headers needs no allocation.
#[derive(Debug)]
pub(crate) struct ReadWindow {
    inline: [u8; HEADER_CHUNK],
    pooled: Option<ReadBuffer>,
    segment: Offset,
    at: u64,
    len: usize,
    /// Number of bytes to read at once, starting with a header.
    read_len: usize,
}

impl Default for ReadWindow {
    fn default() -> Self {
        let segment = Offset::default();
        Self { inline: [0; HEADER_CHUNK], pooled: None, segment, at: 0, len: 0, read_len: 0 }
    }
}

impl ReadWindow {
    /// A window backed by `buffer`, for a read of at most `read_len` bytes of batches.
    pub(crate) fn new(buffer: ReadBuffer, read_len: usize) -> Self {
        // Also read the header after the last batch, which is needed to find where the result ends.
        let read_len = read_len.saturating_add(HEADER_LEN);
        Self { pooled: Some(buffer), read_len, ..Self::default() }
    }

    /// Whether a complete header at `position` is in memory.
    pub(crate) fn has_header(&self, segment: Offset, position: u64) -> bool {
        segment == self.segment && self.buffered(position).len() >= HEADER_LEN
    }

    /// The bytes from `position` on, with a complete header unless the file ends earlier.
    pub(crate) fn header_at<F: StorageFile>(
        &mut self,
        segment: Offset,
        file: &F,
        position: u64,
        end: u64,
    ) -> io::Result<&[u8]> {
        if !self.has_header(segment, position) {
            let rest = usize::try_from(end - position).unwrap_or(usize::MAX);
            let useful_len = rest.min(self.read_len);
            let near = segment == self.segment
                && self.len > 0
                && position.wrapping_sub(self.at) <= HEADER_CHUNK as u64;
            let ahead = if near { HEADER_CHUNK } else { FIRST_CHUNK };
            let len = if useful_len <= BUFFER_LEN { useful_len } else { 0 };
            let len = len.max(rest.min(ahead));

            let into = match &mut self.pooled {
                Some(buffer) => &mut *buffer.memory,
                None => self.inline.as_mut_slice(),
            };
            let into = into.get_mut(..len).unwrap_or_default();

            self.len = 0;
            let read = read_full(file, into, position)?;
            self.segment = segment;
            self.at = position;
            self.len = read;
        }

        Ok(self.buffered(position))
    }

    fn buffered(&self, position: u64) -> &[u8] {
        let bytes = self.pooled.as_ref().map_or(self.inline.as_slice(), |buffer| &buffer.memory);
        let ahead = usize::try_from(position.wrapping_sub(self.at)).unwrap_or(usize::MAX);
        bytes.get(..self.len).and_then(|buffered| buffered.get(ahead..)).unwrap_or_default()
    }

    /// Returns `len` bytes at file position `position` without copying; `None` unless all are in the pooled buffer.
    pub(crate) fn into_bytes(mut self, position: u64, len: usize) -> Option<Bytes> {
        let from = usize::try_from(position.checked_sub(self.at)?).ok()?;
        let until = from.checked_add(len).filter(|until| *until <= self.len)?;
        Some(Bytes::from_owner(self.pooled.take()?).slice(from..until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_pool_is_bounded_and_reuses_buffers() {
        let buffers = Arc::new(ReadBuffers::new(2));
        let (first, second) = (buffers.take().unwrap(), buffers.take().unwrap());
        assert!(buffers.take().is_none());
        let slice = Bytes::from_owner(first).slice(3..7);
        drop(second);
        let again = buffers.take().unwrap();
        assert!(buffers.take().is_none(), "the slice keeps the first buffer in use");
        drop((slice, again));
        assert_eq!(buffers.free_list.lock().len(), 2);
    }
}
