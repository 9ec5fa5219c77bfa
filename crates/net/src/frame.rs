//! Frames: a signed 32-bit size, then that many bytes (Kafka's protocol guide, "Common Structure").
//!
//! The declared size is checked before anything is allocated, and memory grows as bytes arrive: a peer that only
//! announces a large frame costs one small buffer. The content is not parsed here.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::budget::{FrameNeed, MemoryBudget, MemoryPermit};
use crate::buffer::{BufferPool, CHUNK_LEN};

/// Why a frame was rejected. The connection must be closed, because the start of the next frame is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The size is zero or negative.
    #[error("frame size {size} is not positive")]
    NotPositive {
        /// The size as sent.
        size: i32,
    },
    /// The size is above the current limit.
    #[error("frame size {size} is above the limit of {limit} bytes{}", wrong_protocol_hint(*size))]
    TooLarge {
        /// The size as sent.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
}

/// Returns a hint if the size bytes look like the start of another protocol; otherwise an empty string.
fn wrong_protocol_hint(size: usize) -> &'static str {
    match u32::try_from(size).unwrap_or_default().to_be_bytes() {
        // A TLS handshake: its record type and version.
        [0x16, 3, _, _] => ": the client speaks TLS, and this listener does not",
        // A TLS alert.
        [0x15, 3, _, _] => ": the listener uses TLS, and this client does not",
        [b'G', b'E', b'T', b' '] | [b'P', b'O', b'S', b'T'] | [b'H', b'E', b'A', b'D'] => {
            ": the client speaks HTTP, and this listener does not"
        }
        _ => "",
    }
}

/// A frame, or what the reader needs in order to continue.
#[derive(Debug)]
pub(crate) enum ReadStep {
    /// A complete frame, without its size field, and the permit for its memory.
    Frame(Bytes, MemoryPermit),
    /// Call [`FrameReader::poll_fill`].
    NeedBytes,
    /// Call [`MemoryBudget::acquire_for_frame`], then pass the permit to [`FrameReader::grant`].
    NeedBudget(FrameNeed),
}

/// Splits the stream of one connection into frames.
#[derive(Debug)]
pub(crate) struct FrameReader {
    pool: Arc<BufferPool>,
    chunk: BytesMut,
    /// Buffer for copies of small frames; it is reused once all of them are dropped.
    copies: BytesMut,
    large: Option<LargeFrame>,
    granted: Option<MemoryPermit>,
    /// Size of the largest frame received so far. The buffer for the next large frame starts at this size.
    largest_seen: usize,
    /// Set if a read filled the buffer. The reader then tries a [`WIDE_CHUNK_LEN`] buffer, to save system calls.
    wants_wide: bool,
    is_collecting: bool,
    /// The budget permit for the [`WIDE_CHUNK_LEN`] read buffer, while one is in use.
    wide_permit: Option<MemoryPermit>,
}

#[derive(Debug)]
struct LargeFrame {
    size: usize,
    data: Vec<u8>,
    /// Bytes that `data` may hold before it must grow.
    capacity: usize,
    permit: MemoryPermit,
}

impl FrameReader {
    pub(crate) fn new(pool: Arc<BufferPool>) -> Self {
        Self {
            pool,
            chunk: BytesMut::new(),
            copies: BytesMut::new(),
            large: None,
            granted: None,
            largest_seen: 0,
            wants_wide: false,
            is_collecting: false,
            wide_permit: None,
        }
    }

    /// Whether an incomplete frame holds memory from the budget.
    pub(crate) fn holds_budget(&self) -> bool {
        self.large.is_some() || self.granted.is_some() || self.wide_permit.is_some()
    }

    #[cfg(test)]
    fn is_mid_frame(&self) -> bool {
        self.large.is_some() || !self.chunk.is_empty()
    }

    /// The bytes that have been read, but not returned as a frame yet.
    pub(crate) fn buffered_len(&self) -> usize {
        self.large.as_ref().map_or(self.chunk.len(), |large| large.data.len())
    }

    /// The bytes that an incomplete large frame can take before it is complete or needs more memory; 0 if there is none.
    pub(crate) fn large_frame_free_bytes(&self) -> usize {
        self.large.as_ref().map_or(0, |large| large.capacity - large.data.len())
    }

    /// Sets whether the caller keeps the returned frames until more have arrived. They then share one wide buffer, which
    /// stays charged to the budget.
    pub(crate) fn set_collecting(&mut self, is_collecting: bool) {
        self.is_collecting = is_collecting;
        // After one group of frames, the next is likely to follow.
        self.wants_wide = true;
    }

    /// Supplies the permit that [`ReadStep::NeedBudget`] requested.
    pub(crate) fn grant(&mut self, permit: MemoryPermit) {
        self.granted = Some(permit);
    }

    /// The next frame, or what is needed to continue.
    pub(crate) fn next_frame(
        &mut self,
        limit: usize,
        budget: &MemoryBudget,
    ) -> Result<ReadStep, FrameError> {
        if self.large.is_some() {
            return Ok(self.continue_large_frame(budget));
        }

        // A frame that exceeds the whole budget would make the budget meaningless.
        let limit = limit.min(budget.total().max(LARGE_INITIAL_LEN));
        let Some(size) = self.declared_size(limit)? else {
            return Ok(ReadStep::NeedBytes);
        };
        let total_len = SIZE_LEN + size;
        if total_len <= self.chunk.len() {
            let Some(permit) = self.take_granted_permit(size).or_else(|| budget.try_acquire(size))
            else {
                return Ok(self.need_budget(size, size));
            };
            return Ok(ReadStep::Frame(self.take_small_frame(size), permit));
        }
        if total_len <= self.max_buffered_frame_size() {
            return Ok(ReadStep::NeedBytes);
        }
        Ok(self.begin_large_frame(size, budget))
    }

    fn declared_size(&self, limit: usize) -> Result<Option<usize>, FrameError> {
        let Some(prefix) = self.chunk.first_chunk::<SIZE_LEN>() else {
            return Ok(None);
        };
        let raw = i32::from_be_bytes(*prefix);
        match usize::try_from(raw) {
            Err(_) | Ok(0) => Err(FrameError::NotPositive { size: raw }),
            Ok(size) if limit < size => Err(FrameError::TooLarge { size, limit }),
            Ok(size) => Ok(Some(size)),
        }
    }

    fn begin_large_frame(&mut self, size: usize, budget: &MemoryBudget) -> ReadStep {
        let increment = size.min(self.largest_seen.max(LARGE_INITIAL_LEN).max(self.chunk.len()));
        let Some(permit) = self.acquire_permit(increment, size, budget) else {
            return self.need_budget(increment, size);
        };

        let capacity = permit.bytes();
        let mut data = self.pool.take(capacity);
        self.chunk.advance(SIZE_LEN);
        data.extend_from_slice(&self.chunk);
        self.pool.put_back_chunk(std::mem::take(&mut self.chunk));
        self.wide_permit = None;
        self.large = Some(LargeFrame { size, data, capacity, permit });
        ReadStep::NeedBytes
    }

    fn continue_large_frame(&mut self, budget: &MemoryBudget) -> ReadStep {
        let Some(mut large) = self.large.take() else {
            return ReadStep::NeedBytes;
        };

        if large.data.len() == large.size {
            self.largest_seen = self.largest_seen.max(large.size.min(PREALLOCATION_MAX));
            return ReadStep::Frame(self.pool.freeze(large.data), large.permit);
        }

        if large.data.len() == large.capacity {
            let size = large.size;
            let increment = size.min(large.capacity.saturating_mul(GROWTH_FACTOR)) - large.capacity;
            let Some(permit) = self.acquire_permit(increment, size, budget) else {
                self.large = Some(large);
                return self.need_budget(increment, size);
            };

            if permit.bytes() == size {
                large.permit = permit;
            } else {
                large.permit.merge(permit);
            }
            large.capacity = large.permit.bytes();

            let mut grown = self.pool.take(large.capacity);
            grown.extend_from_slice(&large.data);
            self.pool.put_back(std::mem::replace(&mut large.data, grown));
        }

        self.large = Some(large);
        ReadStep::NeedBytes
    }

    /// Uses the granted permit, which may cover the whole frame, or acquires `increment` bytes if the budget allows it now.
    fn acquire_permit(
        &mut self,
        increment: usize,
        size: usize,
        budget: &MemoryBudget,
    ) -> Option<MemoryPermit> {
        let granted =
            self.granted.take().filter(|permit| [increment, size].contains(&permit.bytes()));

        granted.or_else(|| budget.try_acquire_common(increment))
    }

    fn need_budget(&self, increment: usize, size: usize) -> ReadStep {
        ReadStep::NeedBudget(FrameNeed {
            increment,
            whole_frame: self.holds_budget().then_some(size),
        })
    }

    fn take_granted_permit(&mut self, bytes: usize) -> Option<MemoryPermit> {
        self.granted.take().filter(|permit| permit.bytes() == bytes)
    }

    /// Takes a frame out of the read buffer. A small frame is copied, because a long-running request (a long poll)
    /// would otherwise pin the whole buffer.
    fn take_small_frame(&mut self, size: usize) -> Bytes {
        self.chunk.advance(SIZE_LEN);
        if size <= COPIED_FRAME_LEN_MAX {
            self.copies.extend_from_slice(self.chunk.get(..size).unwrap_or_default());
            self.chunk.advance(size);
            return self.copies.split().freeze();
        }
        self.chunk.split_to(size).freeze()
    }

    /// Reads once; `Ready(Ok(0))` means that the peer has closed.
    pub(crate) fn poll_fill<R: AsyncRead + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut R,
        budget: &MemoryBudget,
    ) -> Poll<io::Result<usize>> {
        if let Some(large) = &mut self.large {
            let free = large.capacity - large.data.len();
            let mut into = (&mut large.data).limit(free);
            return pin!(stream.read_buf(&mut into)).poll(cx);
        }
        self.make_room(budget);
        let filled = pin!(stream.read_buf(&mut self.chunk)).poll(cx);
        let keeps_buffer = self.is_collecting && self.chunk.capacity() > CHUNK_LEN;
        if filled.is_pending() && self.chunk.is_empty() && !keeps_buffer {
            self.pool.put_back_chunk(std::mem::take(&mut self.chunk));
            self.wide_permit = None;
        } else if let Poll::Ready(Ok(read)) = &filled {
            let full = self.chunk.len() == self.chunk.capacity();
            self.wants_wide = full || (self.wants_wide && CHUNK_LEN / 2 < *read);
        }
        filled
    }

    /// Makes room in the read buffer for the next read. If no dispatched frame still refers to the buffer, it is reused
    /// or replaced by a wide one. Otherwise a new buffer of the standard size is allocated, so that a few small
    /// requests cannot keep several wide buffers alive.
    fn make_room(&mut self, budget: &MemoryBudget) {
        if self.wants_wide && self.wide_permit.is_none() {
            self.wide_permit = budget.try_acquire_if_half_free(WIDE_CHUNK_LEN);
        }

        let len = self.max_buffered_frame_size();
        let needed = len - self.chunk.len().min(len);
        let free = self.chunk.capacity() - self.chunk.len();
        if needed <= free || self.chunk.try_reclaim(needed) {
            return;
        }

        let unshared = self.chunk.capacity() == 0 || self.chunk.try_reclaim(free + 1);
        if unshared {
            let is_standard = self.wide_permit.is_none();
            let mut chunk =
                if is_standard { self.pool.take_chunk() } else { BytesMut::with_capacity(len) };
            chunk.extend_from_slice(&self.chunk);
            self.chunk = chunk;
        } else if free < CHUNK_LEN / 2 {
            self.chunk.reserve(CHUNK_LEN);
        }
    }

    /// The largest frame, including its size field, that fits in the read buffer.
    fn max_buffered_frame_size(&self) -> usize {
        if self.wide_permit.is_some() { WIDE_CHUNK_LEN } else { CHUNK_LEN }
    }
}

const SIZE_LEN: usize = size_of::<i32>();
/// Size of the read buffer for peers that fill the standard one. It is charged to the memory budget, and only used if
/// most of the budget is free.
const WIDE_CHUNK_LEN: usize = 256 << 10;
/// Frames up to this size are copied out of the read buffer.
const COPIED_FRAME_LEN_MAX: usize = 1 << 10;
/// Initial size of a large frame's buffer.
const LARGE_INITIAL_LEN: usize = 64 << 10;
/// A large frame's buffer grows by this factor when it is full.
const GROWTH_FACTOR: usize = 4;
/// The maximum size that is preallocated for a large frame, based on the sizes of earlier frames.
const PREALLOCATION_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;
    const LIMIT_SIZE: i32 = 1 << 20;

    fn reader() -> FrameReader {
        FrameReader::new(Arc::new(BufferPool::default()))
    }

    /// Feeds `input` in pieces of `piece` bytes, and returns a description of each result.
    fn read_in_pieces(input: &[u8], piece: usize) -> Vec<String> {
        let budget = MemoryBudget::new(4 << 20);
        let mut reader = reader();
        let mut out = Vec::new();
        let mut pieces = input.chunks(piece);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &[];
        loop {
            match reader.next_frame(LIMIT, &budget) {
                Ok(ReadStep::Frame(frame, permit)) => {
                    assert_eq!(permit.bytes(), frame.len());
                    out.push(format!("{} {:?}", frame.len(), frame.first()));
                }
                Ok(ReadStep::NeedBytes) => {
                    if source.is_empty() {
                        let Some(next) = pieces.next() else { break };
                        source = next;
                    }
                    assert!(matches!(
                        reader.poll_fill(&mut cx, &mut source, &budget),
                        Poll::Ready(Ok(_))
                    ));
                }
                Ok(ReadStep::NeedBudget(need)) => out.push(format!("{need:?}")),
                Err(error) => {
                    out.push(error.to_string());
                    break;
                }
            }
        }
        out.push(format!("mid-frame {}", reader.is_mid_frame()));
        out
    }

    fn frames(sizes: &[usize]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (at, size) in sizes.iter().enumerate() {
            bytes.extend_from_slice(&i32::try_from(*size).unwrap().to_be_bytes());
            bytes.extend(std::iter::repeat_n(u8::try_from(at).unwrap(), *size));
        }
        bytes
    }

    #[test]
    fn frames_are_independent_of_read_boundaries() {
        let input = frames(&[1, 40_000, 300_000, 7, 32_764, 32_765, 900_000, 2]);
        let expected = read_in_pieces(&input, usize::MAX);
        assert_eq!(
            expected,
            [
                "1 Some(0)",
                "40000 Some(1)",
                "300000 Some(2)",
                "7 Some(3)",
                "32764 Some(4)",
                "32765 Some(5)",
                "900000 Some(6)",
                "2 Some(7)",
                "mid-frame false"
            ]
        );
        for piece in [1, 3, 4, 5, 1_000, 32_767, 65_536, 65_537] {
            assert_eq!(read_in_pieces(&input, piece), expected, "pieces of {piece}");
        }
    }

    #[test]
    fn size_is_validated_before_allocation() {
        let bad = |size: i32| read_in_pieces(&size.to_be_bytes(), 4).remove(0);
        assert_eq!(bad(0), "frame size 0 is not positive");
        assert_eq!(bad(-1), "frame size -1 is not positive");
        assert_eq!(bad(i32::MIN), "frame size -2147483648 is not positive");
        assert_eq!(bad(LIMIT_SIZE + 1), "frame size 1048577 is above the limit of 1048576 bytes");
        for (prefix, protocol) in [(*b"GET ", "HTTP"), ([0x16, 3, 1, 2], "TLS")] {
            let message = bad(i32::from_be_bytes(prefix));
            assert!(
                message.ends_with(&format!("speaks {protocol}, and this listener does not")),
                "{message}"
            );
        }
        assert_eq!(read_in_pieces(&frames(&[LIMIT]), 50_000).remove(0), "1048576 Some(0)");
    }

    #[test]
    fn announced_frame_is_charged_only_for_its_initial_buffer() {
        let budget = MemoryBudget::new(10 << 20);
        let mut reader = reader();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &LIMIT_SIZE.to_be_bytes();
        let _ = reader.poll_fill(&mut cx, &mut source, &budget);
        assert!(matches!(reader.next_frame(LIMIT, &budget), Ok(ReadStep::NeedBytes)));
        assert_eq!(budget.used(), LARGE_INITIAL_LEN);
        assert!(reader.holds_budget());
        drop(reader);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn frame_larger_than_the_budget_is_rejected() {
        let budget = MemoryBudget::new(100_000);
        let mut reader = reader();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let _ = reader.poll_fill(&mut cx, &mut &100_001_i32.to_be_bytes()[..], &budget);

        let error = reader.next_frame(LIMIT, &budget).unwrap_err();
        assert_eq!(error, FrameError::TooLarge { size: 100_001, limit: 100_000 });
    }

    #[test]
    fn frame_waits_for_budget_and_resumes() {
        let budget = MemoryBudget::new(1_000);
        let other = (budget.try_acquire(745).unwrap(), budget.try_acquire(125).unwrap());
        let mut reader = reader();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &frames(&[6]);
        let _ = reader.poll_fill(&mut cx, &mut source, &budget);
        let expected = FrameNeed { increment: 6, whole_frame: None };
        let step = reader.next_frame(LIMIT, &budget);
        assert!(matches!(step, Ok(ReadStep::NeedBudget(need)) if need == expected));
        drop(other);
        reader.grant(budget.try_acquire(6).unwrap());
        assert!(
            matches!(reader.next_frame(LIMIT, &budget), Ok(ReadStep::Frame(f, _)) if f.len() == 6)
        );
        assert!(!reader.holds_budget());
    }

    /// Reads the frames, and lets the other readers run after each step.
    async fn read_slowly(sizes: Vec<usize>, budget: MemoryBudget) {
        let mut reader = reader();
        let input = frames(&sizes);
        let mut source = &input[..];
        let mut received = Vec::new();

        while received.len() < sizes.len() {
            match reader.next_frame(LIMIT, &budget).unwrap() {
                ReadStep::Frame(frame, permit) => {
                    assert_eq!(permit.bytes(), frame.len());
                    assert_eq!(frame.last().map(|byte| usize::from(*byte)), Some(received.len()));
                    received.push(frame.len());
                }
                ReadStep::NeedBytes => {
                    let fill = |cx: &mut Context<'_>| reader.poll_fill(cx, &mut source, &budget);
                    std::future::poll_fn(fill).await.unwrap();
                }
                ReadStep::NeedBudget(need) => {
                    reader.grant(budget.clone().acquire_for_frame(need).await)
                }
            }
            tokio::task::yield_now().await;
        }
        assert_eq!(received, sizes);
    }

    #[tokio::test]
    async fn incomplete_frames_never_wait_for_each_other() {
        let sizes = [LIMIT, 16_000, 16_000, 16_000, 200_000, LIMIT, 7, 70_000];

        for total in [LIMIT, 2 * LIMIT, 8 * LIMIT] {
            for reader_count in [1, 3, 40] {
                let budget = MemoryBudget::new(total);
                let mut readers = tokio::task::JoinSet::new();
                for index in 0..reader_count {
                    let mut sizes = sizes.to_vec();
                    sizes.rotate_left(index % 5);
                    readers.spawn(read_slowly(sizes, budget.clone()));
                }

                let all =
                    tokio::time::timeout(std::time::Duration::from_secs(20), readers.join_all());
                assert!(all.await.is_ok(), "{reader_count} readers with {total} bytes");
                assert_eq!(budget.used(), 0);
            }
        }
    }

    #[test]
    fn read_buffer_widens_when_the_peer_fills_it() {
        let fills = |budget: &MemoryBudget, sizes: &[usize]| {
            let mut reader = reader();
            let mut cx = Context::from_waker(std::task::Waker::noop());
            let input = frames(sizes);
            let (mut source, mut fills, mut received) = (&input[..], 0, 0);
            while received < sizes.len() {
                match reader.next_frame(LIMIT, budget).unwrap() {
                    ReadStep::Frame(..) => received += 1,
                    ReadStep::NeedBytes => {
                        let _ = reader.poll_fill(&mut cx, &mut source, budget);
                        fills += 1;
                    }
                    ReadStep::NeedBudget(_) => panic!("the budget is large enough"),
                }
            }
            (fills, budget.used())
        };
        let sizes = [16_000; 20];
        assert_eq!(fills(&MemoryBudget::new(1 << 20), &sizes), (3, WIDE_CHUNK_LEN));
        // Without spare budget, the reader keeps the standard buffer.
        assert_eq!(fills(&MemoryBudget::new(100_000), &sizes), (10, 0));
        assert_eq!(fills(&MemoryBudget::new(1 << 20), &[1_000; 20]), (1, 0));
    }

    #[test]
    fn an_idle_reader_holds_no_buffer() {
        let budget = MemoryBudget::new(1_000);
        let mut reader = reader();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &frames(&[6]);
        let _ = reader.poll_fill(&mut cx, &mut source, &budget);
        let Ok(ReadStep::Frame(frame, _)) = reader.next_frame(LIMIT, &budget) else {
            panic!("no frame")
        };
        assert!(matches!(reader.next_frame(LIMIT, &budget), Ok(ReadStep::NeedBytes)));
        let (mut near, _far) = tokio::io::duplex(8);
        assert!(reader.poll_fill(&mut cx, &mut near, &budget).is_pending());
        assert_eq!((reader.chunk.capacity(), &frame[..]), (0, &[0u8; 6][..]));
    }
}
