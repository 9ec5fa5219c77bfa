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

// Searches start at an index entry, so the target batch is rarely further away than this.
const HEADER_CHUNK: usize = 4 << 10;
// The read size for one header; it also covers the following headers if batches are small.
const FIRST_CHUNK: usize = 512;
// Up to this size, copying is as fast as sending from the file, and saves two system calls.
const SMALL: usize = 32 << 10;
const BUFFER_LEN: usize = SMALL + HEADER_LEN;

/// A bounded pool of buffers for small reads.
#[derive(Debug)]
pub struct ReadBuffers {
    kept: Mutex<Vec<Box<[u8]>>>,
    lent: AtomicUsize,
    most: usize,
}

impl ReadBuffers {
    /// Creates an empty pool that grows to at most `max` buffers.
    pub fn new(most: usize) -> Self {
        Self { kept: Mutex::default(), lent: AtomicUsize::new(0), most }
    }

    /// Takes a buffer; `None` if all are in use.
    pub fn take(self: &Arc<Self>) -> Option<ReadBuffer> {
        let free = |lent: usize| (lent < self.most).then_some(lent + 1);
        self.lent.fetch_update(Ordering::Relaxed, Ordering::Relaxed, free).ok()?;
        let kept = self.kept.lock().pop();
        let memory = kept.unwrap_or_else(|| vec![0; BUFFER_LEN].into_boxed_slice());
        Some(ReadBuffer { memory, home: Arc::clone(self) })
    }
}

/// A buffer for one small read; it is reusable once all slices of the result are dropped.
#[derive(Debug)]
pub struct ReadBuffer {
    memory: Box<[u8]>,
    home: Arc<ReadBuffers>,
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.memory
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        self.home.kept.lock().push(std::mem::take(&mut self.memory));
        self.home.lent.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The bytes of a segment file starting at position `at`.
///
/// The window lives on the stack, so reading headers needs no allocation.
#[derive(Debug)]
pub(crate) struct Window {
    own: [u8; HEADER_CHUNK],
    lent: Option<ReadBuffer>,
    segment: Offset,
    at: u64,
    len: usize,
    /// Number of bytes to read at once, starting with a header.
    wanted: usize,
}

impl Default for Window {
    fn default() -> Self {
        let segment = Offset::default();
        Self { own: [0; HEADER_CHUNK], lent: None, segment, at: 0, len: 0, wanted: 0 }
    }
}

impl Window {
    /// A window backed by `buffer`, for a read of at most `read_len` bytes of batches.
    pub(crate) fn new(buffer: ReadBuffer, wanted: usize) -> Self {
        // Include the header after the last batch, which shows that the batch fits.
        let wanted = wanted.saturating_add(HEADER_LEN);
        Self { lent: Some(buffer), wanted, ..Self::default() }
    }

    /// Whether a complete header at `position` is in memory.
    pub(crate) fn holds(&self, segment: Offset, position: u64) -> bool {
        segment == self.segment && HEADER_LEN <= self.held(position).len()
    }

    /// The bytes from `position` on, with a complete header unless the file ends earlier.
    pub(crate) fn header_at<F: StorageFile>(
        &mut self,
        (segment, file): (Offset, &F),
        position: u64,
        end: u64,
    ) -> io::Result<&[u8]> {
        if !self.holds(segment, position) {
            let rest = usize::try_from(end - position).unwrap_or(usize::MAX);
            let worth = rest.min(self.wanted);
            let near = segment == self.segment
                && self.len > 0
                && position.wrapping_sub(self.at) <= HEADER_CHUNK as u64;
            let ahead = if near { HEADER_CHUNK } else { FIRST_CHUNK };
            let len = if worth <= BUFFER_LEN { worth } else { 0 };
            let len = len.max(rest.min(ahead));
            let into = match &mut self.lent {
                Some(buffer) => &mut *buffer.memory,
                None => self.own.as_mut_slice(),
            };
            let into = into.get_mut(..len).unwrap_or_default();
            self.len = 0;
            let read = read_full(file, into, position)?;
            (self.segment, self.at, self.len) = (segment, position, read);
        }
        Ok(self.held(position))
    }

    fn held(&self, position: u64) -> &[u8] {
        let bytes = self.lent.as_ref().map_or(self.own.as_slice(), |buffer| &buffer.memory);
        let ahead = usize::try_from(position.wrapping_sub(self.at)).unwrap_or(usize::MAX);
        bytes.get(..self.len).and_then(|held| held.get(ahead..)).unwrap_or_default()
    }

    /// A range of the most recently read file, if all of it is in a buffer from [`ReadBuffers`].
    pub(crate) fn into_bytes(mut self, position: u64, len: usize) -> Option<Bytes> {
        let from = usize::try_from(position.checked_sub(self.at)?).ok()?;
        let until = from.checked_add(len).filter(|until| *until <= self.len)?;
        Some(Bytes::from_owner(self.lent.take()?).slice(from..until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_bounded_and_come_back() {
        let buffers = Arc::new(ReadBuffers::new(2));
        let (first, second) = (buffers.take().unwrap(), buffers.take().unwrap());
        assert!(buffers.take().is_none());
        let slice = Bytes::from_owner(first).slice(3..7);
        drop(second);
        let again = buffers.take().unwrap();
        assert!(buffers.take().is_none(), "the slice keeps the first buffer in use");
        drop((slice, again));
        assert_eq!(buffers.kept.lock().len(), 2);
    }
}
