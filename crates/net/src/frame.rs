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

use crate::budget::{MemoryBudget, MemoryPermit};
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
    #[error("frame size {size} is above the limit of {limit} bytes{}", other_protocol(*size))]
    TooLarge {
        /// The size as sent.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
}

/// Returns a hint if the size bytes look like the start of another protocol; otherwise an empty string.
fn other_protocol(size: usize) -> &'static str {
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
pub(crate) enum Step {
    /// A complete frame, without its size field, and the permit for its memory.
    Frame(Bytes, MemoryPermit),
    /// Call [`FrameReader::poll_fill`].
    NeedBytes,
    /// Acquire this many bytes from the budget, then pass the permit to [`FrameReader::grant`].
    NeedBudget(usize),
}

/// Splits the stream of one connection into frames.
#[derive(Debug)]
pub(crate) struct FrameReader {
    pool: Arc<BufferPool>,
    chunk: BytesMut,
    /// Buffer for copies of small frames; it is reused once all of them are dropped.
    short: BytesMut,
    large: Option<LargeFrame>,
    granted: Option<MemoryPermit>,
    /// Size of the largest frame received so far. The buffer for the next large frame starts at this size.
    proven: usize,
    /// Whether the peer fills the standard buffer; a wide buffer receives several requests in one system call.
    wide: bool,
    /// The permit for the wide buffer.
    widened: Option<MemoryPermit>,
}

#[derive(Debug)]
struct LargeFrame {
    size: usize,
    data: Vec<u8>,
    /// Bytes that `data` may hold before it must grow.
    room: usize,
    permit: MemoryPermit,
}

impl FrameReader {
    pub(crate) fn new(pool: Arc<BufferPool>) -> Self {
        Self {
            pool,
            chunk: BytesMut::new(),
            short: BytesMut::new(),
            large: None,
            granted: None,
            proven: 0,
            wide: false,
            widened: None,
        }
    }

    /// Whether an incomplete frame holds memory from the budget.
    pub(crate) fn holds_budget(&self) -> bool {
        self.large.is_some() || self.granted.is_some() || self.widened.is_some()
    }

    /// Whether a frame has been partially received.
    #[cfg(test)]
    fn is_mid_frame(&self) -> bool {
        self.large.is_some() || !self.chunk.is_empty()
    }

    /// Supplies the permit that [`Step::NeedBudget`] requested.
    pub(crate) fn grant(&mut self, permit: MemoryPermit) {
        self.granted = Some(permit);
    }

    /// The next frame, or what is needed to continue.
    pub(crate) fn next(&mut self, limit: usize, budget: &MemoryBudget) -> Result<Step, FrameError> {
        if self.large.is_some() {
            return Ok(self.next_large(budget));
        }
        let Some(size) = self.declared_size(limit)? else {
            return Ok(Step::NeedBytes);
        };
        let whole = SIZE_LEN + size;
        if whole <= self.chunk.len() {
            let Some(permit) = self.granted(size).or_else(|| budget.try_acquire(size)) else {
                return Ok(Step::NeedBudget(size));
            };
            return Ok(Step::Frame(self.take_small(size), permit));
        }
        if whole <= self.chunk_limit() {
            return Ok(Step::NeedBytes);
        }
        Ok(self.begin_large(size, budget))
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

    fn begin_large(&mut self, size: usize, budget: &MemoryBudget) -> Step {
        let room = size.min(self.proven.max(LARGE_START).max(self.chunk.len()));
        let Some(permit) = self.charge(room, budget) else {
            return Step::NeedBudget(room);
        };
        let mut data = self.pool.take(room);
        self.chunk.advance(SIZE_LEN);
        data.extend_from_slice(&self.chunk);
        self.pool.give_chunk(std::mem::take(&mut self.chunk));
        self.widened = None;
        self.large = Some(LargeFrame { size, data, room, permit });
        Step::NeedBytes
    }

    fn next_large(&mut self, budget: &MemoryBudget) -> Step {
        let Some(mut large) = self.large.take() else {
            return Step::NeedBytes;
        };
        if large.data.len() == large.size {
            self.proven = self.proven.max(large.size.min(PROVEN_MAX));
            return Step::Frame(self.pool.freeze(large.data), large.permit);
        }
        if large.data.len() == large.room {
            let room = large.size.min(large.room.saturating_mul(GROWTH));
            let Some(more) = self.charge(room - large.room, budget) else {
                let missing = room - large.room;
                self.large = Some(large);
                return Step::NeedBudget(missing);
            };
            let mut grown = self.pool.take(room);
            grown.extend_from_slice(&large.data);
            self.pool.give(std::mem::replace(&mut large.data, grown));
            large.permit.merge(more);
            large.room = room;
        }
        self.large = Some(large);
        Step::NeedBytes
    }

    /// Uses the granted permit, or acquires one if the budget allows it now.
    fn charge(&mut self, bytes: usize, budget: &MemoryBudget) -> Option<MemoryPermit> {
        self.granted(bytes).or_else(|| budget.try_acquire_common(bytes))
    }

    fn granted(&mut self, bytes: usize) -> Option<MemoryPermit> {
        self.granted.take().filter(|permit| permit.bytes() == bytes)
    }

    /// Takes a frame out of the read buffer. A small frame is copied, because a long-running request (a long poll)
    /// would otherwise pin the whole buffer.
    fn take_small(&mut self, size: usize) -> Bytes {
        self.chunk.advance(SIZE_LEN);
        if size <= COPIED_MAX {
            self.short.extend_from_slice(self.chunk.get(..size).unwrap_or_default());
            self.chunk.advance(size);
            return self.short.split().freeze();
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
            let free = large.room - large.data.len();
            let mut into = (&mut large.data).limit(free);
            return pin!(stream.read_buf(&mut into)).poll(cx);
        }
        self.make_room(budget);
        let filled = pin!(stream.read_buf(&mut self.chunk)).poll(cx);
        if filled.is_pending() && self.chunk.is_empty() {
            self.pool.give_chunk(std::mem::take(&mut self.chunk));
            self.widened = None;
        } else if let Poll::Ready(Ok(read)) = &filled {
            let full = self.chunk.len() == self.chunk.capacity();
            self.wide = full || (self.wide && CHUNK_LEN / 2 < *read);
        }
        filled
    }

    /// Makes room in the read buffer after an incomplete frame. If none of the buffer's frames is in use, the buffer is
    /// reused or replaced by a wide one. Otherwise the next buffer has the standard size, so that a few request bytes
    /// never pin much memory.
    fn make_room(&mut self, budget: &MemoryBudget) {
        if self.wide && self.widened.is_none() {
            self.widened = budget.try_acquire_spare(WIDE_CHUNK_LEN);
        }
        let len = self.chunk_limit();
        let room = len - self.chunk.len().min(len);
        let free = self.chunk.capacity() - self.chunk.len();
        if room <= free || self.chunk.try_reclaim(room) {
            return;
        }
        let unshared = self.chunk.capacity() == 0 || self.chunk.try_reclaim(free + 1);
        if unshared {
            let usual = self.widened.is_none();
            let mut chunk =
                if usual { self.pool.take_chunk() } else { BytesMut::with_capacity(len) };
            chunk.extend_from_slice(&self.chunk);
            self.chunk = chunk;
        } else if free < CHUNK_LEN / 2 {
            self.chunk.reserve(CHUNK_LEN);
        }
    }

    /// The largest frame, including its size field, that is received in the read buffer.
    fn chunk_limit(&self) -> usize {
        if self.widened.is_some() { WIDE_CHUNK_LEN } else { CHUNK_LEN }
    }
}

const SIZE_LEN: usize = size_of::<i32>();
/// Size of the read buffer for peers that fill the standard one. It is charged to the memory budget, and only used if
/// most of the budget is free.
const WIDE_CHUNK_LEN: usize = 256 << 10;
/// Frames up to this size are copied out of the read buffer.
const COPIED_MAX: usize = 1 << 10;
/// Initial size of a large frame's buffer.
const LARGE_START: usize = 64 << 10;
/// A large frame's buffer grows by this factor when it is full.
const GROWTH: usize = 4;
/// Upper bound on the initial buffer size that earlier frames can justify.
const PROVEN_MAX: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;
    const LIMIT_SIZE: i32 = 1 << 20;

    fn reader() -> FrameReader {
        FrameReader::new(Arc::new(BufferPool::default()))
    }

    /// Feeds `input` in pieces of `piece` bytes, and returns a description of each result.
    fn run(input: &[u8], piece: usize) -> Vec<String> {
        let budget = MemoryBudget::new(4 << 20);
        let mut reader = reader();
        let mut out = Vec::new();
        let mut pieces = input.chunks(piece);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &[];
        loop {
            match reader.next(LIMIT, &budget) {
                Ok(Step::Frame(frame, permit)) => {
                    assert_eq!(permit.bytes(), frame.len());
                    out.push(format!("{} {:?}", frame.len(), frame.first()));
                }
                Ok(Step::NeedBytes) => {
                    if source.is_empty() {
                        let Some(next) = pieces.next() else { break };
                        source = next;
                    }
                    assert!(matches!(
                        reader.poll_fill(&mut cx, &mut source, &budget),
                        Poll::Ready(Ok(_))
                    ));
                }
                Ok(Step::NeedBudget(bytes)) => out.push(format!("budget {bytes}")),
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
    fn any_cutting_gives_the_same_frames() {
        let input = frames(&[1, 40_000, 300_000, 7, 32_764, 32_765, 900_000, 2]);
        let expected = run(&input, usize::MAX);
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
            assert_eq!(run(&input, piece), expected, "pieces of {piece}");
        }
    }

    #[test]
    fn sizes_are_checked_before_memory_is_taken() {
        let bad = |size: i32| run(&size.to_be_bytes(), 4).remove(0);
        assert_eq!(bad(0), "frame size 0 is not positive");
        assert_eq!(bad(-1), "frame size -1 is not positive");
        assert_eq!(bad(i32::MIN), "frame size -2147483648 is not positive");
        assert_eq!(bad(LIMIT_SIZE + 1), "frame size 1048577 is above the limit of 1048576 bytes");
        for (begins, protocol) in [(*b"GET ", "HTTP"), ([0x16, 3, 1, 2], "TLS")] {
            let said = bad(i32::from_be_bytes(begins));
            assert!(
                said.ends_with(&format!("speaks {protocol}, and this listener does not")),
                "{said}"
            );
        }
        assert_eq!(run(&frames(&[LIMIT]), 50_000).remove(0), "1048576 Some(0)");
    }

    #[test]
    fn an_announced_frame_costs_what_has_arrived() {
        let budget = MemoryBudget::new(10 << 20);
        let mut reader = reader();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &LIMIT_SIZE.to_be_bytes();
        let _ = reader.poll_fill(&mut cx, &mut source, &budget);
        assert!(matches!(reader.next(LIMIT, &budget), Ok(Step::NeedBytes)));
        assert_eq!(budget.used(), LARGE_START);
        assert!(reader.holds_budget());
        drop(reader);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn without_budget_the_frame_waits_and_then_goes_on() {
        let budget = MemoryBudget::new(1_000);
        let other = (budget.try_acquire(870).unwrap(), budget.try_acquire(125).unwrap());
        let mut reader = reader();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut source: &[u8] = &frames(&[6]);
        let _ = reader.poll_fill(&mut cx, &mut source, &budget);
        assert!(matches!(reader.next(LIMIT, &budget), Ok(Step::NeedBudget(6))));
        drop(other);
        reader.grant(budget.try_acquire(6).unwrap());
        assert!(matches!(reader.next(LIMIT, &budget), Ok(Step::Frame(f, _)) if f.len() == 6));
        assert!(!reader.holds_budget());
    }

    #[test]
    fn a_peer_that_fills_the_chunk_gets_a_wide_one() {
        let fills = |budget: &MemoryBudget, sizes: &[usize]| {
            let mut reader = reader();
            let mut cx = Context::from_waker(std::task::Waker::noop());
            let input = frames(sizes);
            let (mut source, mut fills, mut got) = (&input[..], 0, 0);
            while got < sizes.len() {
                match reader.next(LIMIT, budget).unwrap() {
                    Step::Frame(..) => got += 1,
                    Step::NeedBytes => {
                        let _ = reader.poll_fill(&mut cx, &mut source, budget);
                        fills += 1;
                    }
                    Step::NeedBudget(_) => panic!("the budget is large enough"),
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
        let Ok(Step::Frame(frame, _)) = reader.next(LIMIT, &budget) else { panic!("no frame") };
        assert!(matches!(reader.next(LIMIT, &budget), Ok(Step::NeedBytes)));
        let (mut near, _far) = tokio::io::duplex(8);
        assert!(reader.poll_fill(&mut cx, &mut near, &budget).is_pending());
        assert_eq!((reader.chunk.capacity(), &frame[..]), (0, &[0u8; 6][..]));
    }
}
