//! Iterates over the batches of a segment file: by their headers only, or with all checksums.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_record::format::{HEADER_LEN, OVERHEAD, PREFIX_LEN};
use ottla_record::{Batch, BatchError, BatchHeader, DecompressLimits, batch_len, check_crc};
use ottla_types::Offset;

use crate::error::ReadError;
use crate::read_window::ReadWindow;
use crate::storage::{StorageFile, read_full};

// The read size for scans of a whole file.
const CHECK_CHUNK: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LocatedBatch {
    /// The position of the batch's first byte.
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
}

impl LocatedBatch {
    /// The position after the batch's last byte.
    pub(crate) fn end(&self) -> u64 {
        self.position + self.header.total_len() as u64
    }
}

/// Iterates over batch headers. Batch bodies are read only if they happen to fall within the [`ReadWindow`].
#[derive(Debug)]
pub(crate) struct HeaderScanner<'w, F> {
    file: Arc<F>,
    segment: Offset,
    position: u64,
    end: u64,
    window: &'w mut ReadWindow,
}

impl<'w, F: StorageFile> HeaderScanner<'w, F> {
    /// Starts with the batch at `position`, and stops at `end`.
    pub(crate) fn new(
        file: Arc<F>,
        segment: Offset,
        position: u64,
        end: u64,
        window: &'w mut ReadWindow,
    ) -> Self {
        Self { file, segment, position, end, window }
    }

    pub(crate) fn restart_at(self, position: u64) -> Self {
        Self { position, ..self }
    }

    /// The next batch, or `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<LocatedBatch>, ReadError> {
        if self.position >= self.end {
            return Ok(None);
        }

        let corrupt =
            |source| ReadError::Corrupt { segment: self.segment, position: self.position, source };
        let bytes = self.window.header_at(self.segment, &*self.file, self.position, self.end)?;
        let header = BatchHeader::parse(bytes).map_err(corrupt)?;
        let located = LocatedBatch { position: self.position, header };
        if located.end() > self.end {
            let remaining = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
            let needed = header.total_len();
            return Err(corrupt(BatchError::Truncated { needed, remaining }));
        }

        self.position = located.end();
        Ok(Some(located))
    }
}

/// Reads a complete batch.
pub(crate) fn read_batch<F: StorageFile>(
    file: &F,
    segment: Offset,
    located: &LocatedBatch,
) -> Result<Batch, ReadError> {
    let bytes = read_range(file, located.position, located.header.total_len())?;
    Batch::parse_checked(bytes).map_err(|source| ReadError::Corrupt {
        segment,
        position: located.position,
        source,
    })
}

/// The header of a batch. An implausible maximum timestamp is replaced by the largest record timestamp. A corrupt
/// batch's header is returned unchanged.
pub(crate) fn read_corrected_header<F: StorageFile>(
    file: &F,
    segment: Offset,
    located: &LocatedBatch,
) -> std::io::Result<BatchHeader> {
    if located.header.is_time_plausible() {
        return Ok(located.header);
    }
    match read_batch(file, segment, located) {
        Ok(batch) => Ok(located
            .header
            .with_corrected_max_timestamp(batch.bytes(), &DecompressLimits::default())),
        Err(ReadError::Disk(error)) => Err(error),
        Err(_) => Ok(located.header),
    }
}

/// Reads a range of a file; the result is shorter only at the end of the file.
pub(crate) fn read_range<F: StorageFile>(
    file: &F,
    position: u64,
    len: usize,
) -> Result<Bytes, ReadError> {
    let mut bytes = BytesMut::zeroed(len);
    let read = read_full(file, &mut bytes, position)?;
    bytes.truncate(read);
    Ok(bytes.freeze())
}

/// A position in a file where one batch ends and the next one begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    pub(crate) position: u64,
    /// Offset of the next batch.
    pub(crate) next_offset: Offset,
    /// The next batch, if its header was read.
    pub(crate) batch: Option<LocatedBatch>,
}

impl Boundary {
    /// The end of a batch.
    pub(crate) fn after(located: LocatedBatch) -> Self {
        Self { position: located.end(), next_offset: located.header.next_offset(), batch: None }
    }

    /// The start of a batch.
    pub(crate) fn before(located: LocatedBatch) -> Self {
        let next_offset = located.header.base_offset;
        Self { position: located.position, next_offset, batch: Some(located) }
    }
}

/// Iterates over a file's batches, reading every byte and verifying every checksum, for recovery.
#[derive(Debug)]
pub(crate) struct VerifyingScanner<'a, F> {
    file: &'a F,
    position: u64,
    end: u64,
    next_offset: Offset,
    offset_limit: Offset,
    // The first `filled` bytes are valid; `used` of them are before `position`.
    buffer: Vec<u8>,
    filled: usize,
    used: usize,
    // Length of the last batch, which ends at `used`.
    batch_len: usize,
    chunk: usize,
}

impl<'a, F: StorageFile> VerifyingScanner<'a, F> {
    /// Starts at the first byte of the segment whose base offset is `base`.
    pub(crate) fn new(file: &'a F, base: Offset, len: u64) -> Self {
        let offset_limit = base.plus(i32::MAX.unsigned_abs().into());
        Self {
            file,
            position: 0,
            end: len,
            next_offset: base,
            offset_limit,
            buffer: Vec::new(),
            filled: 0,
            used: 0,
            batch_len: 0,
            chunk: CHECK_CHUNK,
        }
    }

    pub(crate) fn with_chunk_size(self, chunk: usize) -> Self {
        Self { chunk, ..self }
    }

    /// Starts at the batch at `position` instead, whose base offset must be at least `next_offset`.
    pub(crate) fn starting_at(self, position: u64, next_offset: Offset) -> Self {
        Self { position, next_offset, ..self }
    }

    /// Continues with the batches in `bytes`, the first of which has a base offset of at least `next_offset`.
    pub(crate) fn seek(&mut self, bytes: Range<u64>, next_offset: Offset) {
        self.position = bytes.start;
        self.end = bytes.end;
        self.next_offset = next_offset;
        self.filled = 0;
        self.used = 0;
        self.batch_len = 0;
    }

    /// Corrects the maximum timestamp in the last batch's header; see [`BatchHeader::with_corrected_max_timestamp`].
    pub(crate) fn with_corrected_max_timestamp(&self, header: BatchHeader) -> BatchHeader {
        header.with_corrected_max_timestamp(self.batch(), &DecompressLimits::default())
    }

    /// The last batch returned by [`VerifyingScanner::next`].
    pub(crate) fn batch(&self) -> &[u8] {
        self.buffer.get(self.used - self.batch_len..self.used).unwrap_or_default()
    }

    /// The position of the next batch or, after an error, of the corruption.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Offset after the last intact batch.
    pub(crate) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Verifies the next batch's checksum and returns its header; `None` at the end. The inner error reports corruption
    /// at [`VerifyingScanner::position`].
    pub(crate) fn next(&mut self) -> std::io::Result<Option<Result<BatchHeader, BatchError>>> {
        if self.position >= self.end {
            return Ok(None);
        }

        self.fill(PREFIX_LEN)?;
        let len = match batch_len(self.buffered()) {
            Ok(len) => len,
            Err(error) => return Ok(Some(Err(error))),
        };
        if len as u64 > self.end - self.position {
            let remaining = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
            return Ok(Some(Err(BatchError::Truncated { needed: len, remaining })));
        }

        self.fill(len)?;
        let header = match verify_and_parse_header(self.buffered().get(..len).unwrap_or_default()) {
            Ok(header) => header,
            Err(error) => return Ok(Some(Err(error))),
        };
        if header.base_offset < self.next_offset
            || header.last_offset() > self.offset_limit
            || self.has_wrong_base_offset(&header)?
        {
            return Ok(Some(Err(BatchError::BaseOffset(header.base_offset.to_wire()))));
        }

        self.next_offset = header.next_offset();
        self.position += len as u64;
        self.used += len;
        self.batch_len = len;
        Ok(Some(Ok(header)))
    }

    // Whether this batch's base offset is wrong: it leaves a gap, but the next batch continues as if there were none.
    // The checksum does not cover base offsets, so without this check the next batch would be reported as corrupt.
    fn has_wrong_base_offset(&mut self, header: &BatchHeader) -> std::io::Result<bool> {
        if header.base_offset == self.next_offset {
            return Ok(false);
        }
        self.fill(header.total_len() + HEADER_LEN)?;
        let following = self.buffered().get(header.total_len()..).unwrap_or_default();
        let expected = self.next_offset.plus(u64::from(header.last_offset_delta) + 1);
        Ok(BatchHeader::parse(following).is_ok_and(|next| next.base_offset == expected))
    }

    fn buffered(&self) -> &[u8] {
        self.buffer.get(self.used..self.filled).unwrap_or_default()
    }

    // Reads until the buffer holds at least `len` unconsumed bytes, or the file ends.
    fn fill(&mut self, len: usize) -> std::io::Result<()> {
        let buffered_len = self.buffered().len();
        if buffered_len >= len {
            return Ok(());
        }

        self.buffer.copy_within(self.used..self.filled, 0);
        self.used = 0;
        self.batch_len = 0;

        let from = self.position + buffered_len as u64;
        let rest = usize::try_from(self.end.saturating_sub(from)).unwrap_or(usize::MAX);
        let to_read = len.saturating_sub(buffered_len).max(self.chunk).min(rest);
        // The buffer never shrinks, so that reused bytes need not be cleared.
        if self.buffer.len() < buffered_len + to_read {
            self.buffer.resize(buffered_len + to_read, 0);
        }

        self.filled = buffered_len;
        let slot = self.buffer.get_mut(buffered_len..buffered_len + to_read).unwrap_or_default();
        self.filled += read_full(self.file, slot, from)?;
        Ok(())
    }
}

// The checksum is verified before the fields that it covers are used.
fn verify_and_parse_header(batch: &[u8]) -> Result<BatchHeader, BatchError> {
    check_crc(batch)?;
    BatchHeader::parse(batch)
}

/// Searches byte by byte for an intact batch after `from` with an offset of at least `at_least`. If there is one, the
/// corruption before it is not a torn write.
pub(crate) fn find_batch_after<F: StorageFile>(
    file: &F,
    from: u64,
    end: u64,
    at_least: Offset,
) -> std::io::Result<Option<u64>> {
    Ok(find_batch_within(file, from..end, end, at_least)?.map(|batch| batch.start))
}

/// The byte range of the first intact batch that begins within `starts`, ends by `end`, and has an offset of at least
/// `at_least`.
pub(crate) fn find_batch_within<F: StorageFile>(
    file: &F,
    starts: Range<u64>,
    end: u64,
    at_least: Offset,
) -> std::io::Result<Option<Range<u64>>> {
    let offset_max = at_least.0.saturating_add(i32::MAX.unsigned_abs().into());
    let mut window_start = starts.start;
    while window_start < starts.end.min(end) {
        // Each window covers one chunk of start positions, and the header that begins at the last of them.
        let start_count =
            usize::try_from(starts.end - window_start).unwrap_or(usize::MAX).min(CHECK_CHUNK);
        let bytes_left = usize::try_from(end - window_start).unwrap_or(usize::MAX);
        let mut window = vec![0; bytes_left.min(start_count + HEADER_LEN)];
        let read = read_full(file, &mut window, window_start)?;
        window.truncate(read);

        let complete_headers = window.len().saturating_sub(HEADER_LEN - 1);
        for at in 0..complete_headers.min(start_count) {
            let candidate = window.get(at..).unwrap_or_default();
            let Ok(header) = BatchHeader::parse(candidate) else { continue };
            let offset = header.base_offset.0;
            let position = window_start + at as u64;
            let fits = position + header.total_len() as u64 <= end;
            if !fits || offset < at_least.0 || offset > offset_max {
                continue;
            }

            let mut batch = vec![0; header.total_len()];
            let read = read_full(file, &mut batch, position)?;
            if read == batch.len() && verify_and_parse_header(&batch).is_ok() {
                return Ok(Some(position..position + batch.len() as u64));
            }
        }

        window_start += CHECK_CHUNK as u64;
    }

    Ok(None)
}

/// The end of a file range, excluding trailing preallocated zeros.
pub(crate) fn end_without_trailing_zeros<F: StorageFile>(
    file: &F,
    from: u64,
    end: u64,
) -> std::io::Result<u64> {
    let mut end = end;
    let mut buffer = vec![0; CHECK_CHUNK.min(usize::try_from(end - from).unwrap_or(CHECK_CHUNK))];
    while end > from {
        let len = usize::try_from(end - from).unwrap_or(CHECK_CHUNK).min(CHECK_CHUNK);
        let chunk = buffer.get_mut(..len).unwrap_or_default();
        let start = end - len as u64;
        let read = read_full(file, chunk, start)?;
        let last = chunk.get(..read).unwrap_or_default().iter().rposition(|byte| *byte != 0);
        if let Some(last) = last {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(from)
}

const _: () = assert!(OVERHEAD < PREFIX_LEN && PREFIX_LEN < HEADER_LEN);
