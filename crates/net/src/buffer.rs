//! A buffer pool for large frames and for the read buffers of connections.
//!
//! A large frame's buffer returns to the pool when its last slice is dropped; a read buffer returns when its connection
//! has nothing to read. The pool is bounded: beyond its limits, buffers are allocated and freed as usual.
//! The limits apply to each shard, so the pool grows with the number of worker threads, as far as memory allows.

use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use crate::shards::{WorkerShards, shard_count, worker_count};

#[derive(Debug)]
pub(crate) struct BufferPool(WorkerShards<PoolShard>);

impl Default for BufferPool {
    fn default() -> Self {
        // Each outbound connection has a pool, and reading the limit opens several files.
        static MEMORY_MAX: LazyLock<Option<u64>> = LazyLock::new(ottla_sys::memory_max);

        let bytes_max = pooled_bytes_max(*MEMORY_MAX, shard_count(worker_count()));
        Self(WorkerShards::new(|| PoolShard::new(bytes_max)))
    }
}

/// The limit on one shard's idle frames. All shards together get at most 1/32 of the memory, but at least one full shard.
fn pooled_bytes_max(memory: Option<u64>, shards: usize) -> usize {
    let total = memory.and_then(|bytes| usize::try_from(bytes / 32).ok()).unwrap_or(0);
    (total.max(POOLED_BYTES_MAX) / shards).min(POOLED_BYTES_MAX)
}

#[derive(Debug)]
struct PoolShard {
    frames: Arc<FrameBuffers>,
    chunks: Mutex<Vec<BytesMut>>,
    scratch_buffers: Mutex<Vec<Box<[u8]>>>,
}

impl PoolShard {
    fn new(frame_bytes_max: usize) -> Self {
        let frames = Arc::new(FrameBuffers(Mutex::default(), frame_bytes_max));
        Self { frames, chunks: Mutex::default(), scratch_buffers: Mutex::default() }
    }
}

/// Aligned, so that the separate allocations of two shards never share a cache line. The number is the byte limit.
#[derive(Debug)]
#[repr(align(128))]
struct FrameBuffers(Mutex<Vec<Vec<u8>>>, usize);

impl BufferPool {
    /// Returns an empty buffer with a capacity of at least `capacity` bytes.
    pub(crate) fn take(&self, capacity: usize) -> Vec<u8> {
        let found = {
            let mut pooled = self.0.local().frames.0.lock();
            // Accept at most twice the requested size, so that a small frame does not occupy a large buffer.
            let fits = |len: usize| capacity <= len && len / 2 <= capacity;
            pooled.iter().position(|b| fits(b.capacity())).map(|at| pooled.swap_remove(at))
        };
        found.unwrap_or_else(|| Vec::with_capacity(capacity.next_multiple_of(CAPACITY_STEP)))
    }

    /// Turns a filled buffer into shared bytes, whose memory returns to the pool when the last slice is dropped.
    pub(crate) fn freeze(&self, data: Vec<u8>) -> Bytes {
        Bytes::from_owner(PooledBuffer { data, pool: Arc::clone(&self.0.local().frames) })
    }

    /// Puts a buffer that was never shared back into the pool.
    pub(crate) fn put_back(&self, data: Vec<u8>) {
        self.0.local().frames.put_back(data);
    }

    /// Returns an empty read buffer of [`CHUNK_LEN`] bytes.
    pub(crate) fn take_chunk(&self) -> BytesMut {
        let pooled = self.0.local().chunks.lock().pop();
        pooled.unwrap_or_else(|| BytesMut::with_capacity(CHUNK_LEN))
    }

    /// Puts a read buffer back into the pool, if it has the standard size and none of its frames is still in use.
    pub(crate) fn put_back_chunk(&self, mut chunk: BytesMut) {
        chunk.clear();
        let is_standard = chunk.try_reclaim(CHUNK_LEN) && chunk.capacity() < 2 * CHUNK_LEN;
        let mut chunks = self.0.local().chunks.lock();
        if is_standard && chunks.len() < CHUNKS_MAX {
            chunks.push(chunk);
        }
    }

    /// Calls `f` with a scratch buffer of [`SCRATCH_LEN`] bytes, for reading file data before encrypting it. The buffer
    /// is not cleared.
    pub(crate) fn with_scratch<T>(&self, f: impl FnOnce(&mut [u8]) -> T) -> T {
        let pooled = self.0.local().scratch_buffers.lock().pop();
        let mut scratch = pooled.unwrap_or_else(|| vec![0; SCRATCH_LEN].into());
        let result = f(&mut scratch);
        let mut scratch_buffers = self.0.local().scratch_buffers.lock();
        if scratch_buffers.len() < SCRATCH_BUFFERS_MAX {
            scratch_buffers.push(scratch);
        }
        result
    }

    #[cfg(test)]
    fn pooled_bytes(&self) -> usize {
        self.0.local().frames.0.lock().iter().map(Vec::capacity).sum()
    }
}

impl FrameBuffers {
    fn put_back(&self, mut data: Vec<u8>) {
        data.clear();
        let mut pooled = self.0.lock();
        let held: usize = pooled.iter().map(Vec::capacity).sum();
        if held.saturating_add(data.capacity()) <= self.1 && pooled.len() < POOLED_BUFFERS_MAX {
            pooled.push(data);
        }
    }
}

struct PooledBuffer {
    data: Vec<u8>,
    /// The shard of the thread that read the frame, which will need a buffer again.
    pool: Arc<FrameBuffers>,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        self.pool.put_back(std::mem::take(&mut self.data));
    }
}

/// Capacities are multiples of this, so that frames of similar size share buffers.
const CAPACITY_STEP: usize = 64 << 10;
/// Size of a read buffer. Most requests of an idle cluster are much smaller.
pub(crate) const CHUNK_LEN: usize = 32 << 10;
const CHUNKS_MAX: usize = 32;
/// Size of a scratch buffer for file data: eight maximum-size TLS records.
pub(crate) const SCRATCH_LEN: usize = 128 << 10;
/// Maximum number of idle scratch buffers in the pool. A thread uses only one at a time, so a few are enough.
const SCRATCH_BUFFERS_MAX: usize = 16;
const POOLED_BYTES_MAX: usize = 16 << 20;
const POOLED_BUFFERS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_frames_follow_the_memory_limit_on_many_cores() {
        let limits = [(256 << 20, 1), (1 << 30, 32), (256 << 30, 32)];
        let limits = limits.map(|(memory, shards)| pooled_bytes_max(Some(memory), shards) >> 20);
        assert_eq!(limits, [16, 1, 16]);
    }

    #[test]
    fn buffer_returns_to_the_pool_when_the_last_slice_is_dropped() {
        let pool = Arc::new(BufferPool::default());
        let mut data = pool.take(100_000);
        assert_eq!(data.capacity(), 131_072);
        data.extend_from_slice(b"frame");
        let slice = pool.freeze(data).slice(1..3);
        assert_eq!((pool.pooled_bytes(), &slice[..]), (0, &b"ra"[..]));
        drop(slice);
        assert_eq!(pool.pooled_bytes(), 131_072);
        let again = pool.take(70_000);
        assert!(again.is_empty());
        assert_eq!((again.capacity(), pool.pooled_bytes()), (131_072, 0));
    }

    #[test]
    fn a_large_buffer_is_not_pinned_by_a_small_frame() {
        let pool = BufferPool::default();
        pool.put_back(Vec::with_capacity(8 << 20));
        assert_eq!(pool.take(100_000).capacity(), 131_072);
        assert_eq!(pool.pooled_bytes(), 8 << 20);
    }

    #[test]
    fn buffer_dropped_on_another_thread_returns_to_its_own_shard() {
        let pool = BufferPool(WorkerShards::for_workers(32, || PoolShard::new(POOLED_BYTES_MAX)));
        for _ in 0..4 {
            let frame = pool.freeze(pool.take(100_000));
            std::thread::spawn(move || drop(frame)).join().unwrap();
            assert_eq!(pool.pooled_bytes(), 131_072);
        }
    }

    #[test]
    fn the_pool_is_bounded() {
        let pool = BufferPool::default();
        for _ in 0..10 {
            pool.put_back(Vec::with_capacity(4 << 20));
        }
        assert_eq!(pool.pooled_bytes(), 16 << 20);
    }
}
