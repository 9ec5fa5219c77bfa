//! A buffer pool for large frames and for the read buffers of connections.
//!
//! A large frame's memory returns to the pool when its last slice is dropped; a read buffer returns when its connection
//! has nothing to read. The pool keeps a few megabytes at most; the allocator serves the rest.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

/// Free buffers.
#[derive(Debug, Default)]
pub(crate) struct BufferPool {
    kept: Mutex<Vec<Vec<u8>>>,
    chunks: Mutex<Vec<BytesMut>>,
    pieces: Mutex<Vec<Box<[u8]>>>,
}

impl BufferPool {
    /// Returns an empty buffer with a capacity of at least `capacity` bytes.
    pub(crate) fn take(&self, capacity: usize) -> Vec<u8> {
        let found = {
            let mut kept = self.kept.lock();
            // Accept at most twice the requested size, so that a small frame does not occupy a large buffer.
            let fits = |len: usize| capacity <= len && len / 2 <= capacity;
            kept.iter().position(|b| fits(b.capacity())).map(|at| kept.swap_remove(at))
        };
        found.unwrap_or_else(|| Vec::with_capacity(capacity.next_multiple_of(GRAIN)))
    }

    /// Turns a filled buffer into shared bytes, whose memory returns to the pool when the last slice is dropped.
    pub(crate) fn freeze(self: &Arc<Self>, data: Vec<u8>) -> Bytes {
        Bytes::from_owner(Pooled { data, pool: Arc::clone(self) })
    }

    /// Puts a buffer that was never shared back into the pool.
    pub(crate) fn give(&self, mut data: Vec<u8>) {
        data.clear();
        let mut kept = self.kept.lock();
        let held: usize = kept.iter().map(Vec::capacity).sum();
        if held.saturating_add(data.capacity()) <= KEPT_BYTES_MAX && kept.len() < KEPT_MAX {
            kept.push(data);
        }
    }

    /// Returns an empty read buffer of [`CHUNK_LEN`] bytes.
    pub(crate) fn take_chunk(&self) -> BytesMut {
        let kept = self.chunks.lock().pop();
        kept.unwrap_or_else(|| BytesMut::with_capacity(CHUNK_LEN))
    }

    /// Puts a read buffer back into the pool, if it has the standard size and none of its frames is still in use.
    pub(crate) fn give_chunk(&self, mut chunk: BytesMut) {
        chunk.clear();
        let usual = chunk.try_reclaim(CHUNK_LEN) && chunk.capacity() < 2 * CHUNK_LEN;
        let mut chunks = self.chunks.lock();
        if usual && chunks.len() < CHUNKS_MAX {
            chunks.push(chunk);
        }
    }

    /// Calls `f` with a scratch buffer of [`PIECE_LEN`] bytes, for reading file data before encrypting it. The buffer
    /// is not cleared.
    pub(crate) fn with_piece<T>(&self, use_it: impl FnOnce(&mut [u8]) -> T) -> T {
        let kept = self.pieces.lock().pop();
        let mut piece = kept.unwrap_or_else(|| vec![0; PIECE_LEN].into());
        let result = use_it(&mut piece);
        let mut pieces = self.pieces.lock();
        if pieces.len() < PIECES_MAX {
            pieces.push(piece);
        }
        result
    }

    #[cfg(test)]
    fn kept_bytes(&self) -> usize {
        self.kept.lock().iter().map(Vec::capacity).sum()
    }
}

struct Pooled {
    data: Vec<u8>,
    pool: Arc<BufferPool>,
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        self.pool.give(std::mem::take(&mut self.data));
    }
}

/// Capacities are multiples of this, so that frames of similar size share buffers.
const GRAIN: usize = 64 << 10;
/// Size of a read buffer. Most requests of an idle cluster are much smaller.
pub(crate) const CHUNK_LEN: usize = 32 << 10;
const CHUNKS_MAX: usize = 32;
/// Size of a scratch buffer for file data: eight maximum-size TLS records.
pub(crate) const PIECE_LEN: usize = 128 << 10;
/// Each thread uses at most one scratch buffer at a time.
const PIECES_MAX: usize = 16;
const KEPT_BYTES_MAX: usize = 16 << 20;
const KEPT_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_comes_back_after_the_last_slice() {
        let pool = Arc::new(BufferPool::default());
        let mut data = pool.take(100_000);
        assert_eq!(data.capacity(), 131_072);
        data.extend_from_slice(b"frame");
        let slice = pool.freeze(data).slice(1..3);
        assert_eq!((pool.kept_bytes(), &slice[..]), (0, &b"ra"[..]));
        drop(slice);
        assert_eq!(pool.kept_bytes(), 131_072);
        let again = pool.take(70_000);
        assert!(again.is_empty());
        assert_eq!((again.capacity(), pool.kept_bytes()), (131_072, 0));
    }

    #[test]
    fn a_large_buffer_is_not_pinned_by_a_small_frame() {
        let pool = BufferPool::default();
        pool.give(Vec::with_capacity(8 << 20));
        assert_eq!(pool.take(100_000).capacity(), 131_072);
        assert_eq!(pool.kept_bytes(), 8 << 20);
    }

    #[test]
    fn the_pool_is_bounded() {
        let pool = BufferPool::default();
        for _ in 0..10 {
            pool.give(Vec::with_capacity(4 << 20));
        }
        assert_eq!(pool.kept_bytes(), 16 << 20);
    }
}
