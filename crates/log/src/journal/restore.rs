//! Writes one journal entry to its segment, after verifying that it only adds bytes that the segment is missing.
//!
//! This check does not rely on incarnations. Whatever position an entry claims, it is written only at the end of the
//! segment's intact batches, only if it continues their offsets and stays below the next segment's base offset, and
//! never in a way that modifies an intact batch.

use std::io;

use bytes::Bytes;
use ottla_record::{Batch, Batches};
use ottla_types::Offset;

use super::frame::SegmentBytes;
use crate::batch_scanner::{VerifyingScanner, find_batch_within};
use crate::storage::{StorageFile, read_full};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestoreOutcome {
    /// The segment already contains these bytes.
    Present,
    /// This many bytes were written.
    Restored(u64),
    /// The entry does not match the segment, which is left unchanged.
    Rejected,
}

/// A segment's verification state during a replay.
#[derive(Debug)]
pub(super) struct ReplayTarget {
    base: Offset,
    /// Base offset of the next segment, if there is one.
    limit: Option<Offset>,
    /// Whether the segment is known to be fully synced, so that no entry may extend it.
    is_complete: bool,
    /// The batches before this position were verified.
    verified_len: u64,
    /// The offset after the last verified batch.
    next: Offset,
    /// From this position on, reads show what the disk has.
    uncached_from: u64,
}

impl ReplayTarget {
    pub(super) fn new(base: Offset, limit: Option<Offset>, is_complete: bool) -> Self {
        Self { base, limit, is_complete, verified_len: 0, next: base, uncached_from: u64::MAX }
    }

    /// Ensures that `file` contains the entry's bytes, unless that would modify intact batches.
    pub(super) fn restore<F: StorageFile>(
        &mut self,
        file: &F,
        entry: &SegmentBytes,
    ) -> io::Result<RestoreOutcome> {
        let start = entry.position - u64::from(entry.synced_len);
        if start < self.uncached_from {
            file.drop_cache(start)?;
            self.uncached_from = start;
        }

        let found = read_up_to(file, entry.position, entry.bytes.len())?;
        if found == entry.bytes {
            return Ok(RestoreOutcome::Present);
        }

        // The checksums of the batches prove that the two parts belong together.
        let synced = read_up_to(file, start, entry.synced_len as usize)?;
        if synced.len() < entry.synced_len as usize {
            return Ok(RestoreOutcome::Rejected);
        }

        let batches = [synced.as_slice(), &entry.bytes].concat();
        let found = [synced, found].concat();
        self.restore_batches(file, start, entry.synced_len.into(), &batches.into(), &found)
    }

    /// Writes the part of the batches in `bytes` that the file lacks. They belong at `position`, where the file has
    /// `found` instead. Their first `synced_len` bytes were read from the file, and the rest is from the journal.
    fn restore_batches<F: StorageFile>(
        &mut self,
        file: &F,
        position: u64,
        synced_len: u64,
        bytes: &Bytes,
        found: &[u8],
    ) -> io::Result<RestoreOutcome> {
        let file_len = file.len()?;
        let end = position.saturating_add(bytes.len() as u64);
        self.verify_up_to(file, file_len, end)?;

        let Some(intact_prefix) = self.intact_prefix_len(position, bytes, found) else {
            return Ok(RestoreOutcome::Rejected);
        };
        // From here on, both slices start at `verified_len`.
        let missing = bytes.slice(intact_prefix..);
        let overwritten = found.get(intact_prefix..).unwrap_or_default();
        let Some(next) = self.next_offset_after(&missing) else {
            return Ok(RestoreOutcome::Rejected);
        };
        if self.is_complete || self.would_change_a_batch(file, file_len, overwritten, &missing)? {
            return Ok(RestoreOutcome::Rejected);
        }

        // Never rewrite the part that the journal has no copy of, in case this write fails.
        let write_from = self.verified_len.max(position + synced_len);
        let skipped = usize::try_from(write_from - self.verified_len).map_err(io::Error::other)?;
        let written = missing.get(skipped..).unwrap_or_default();

        file.write_at(&[written], write_from)?;
        self.verified_len = end;
        self.next = next;
        Ok(RestoreOutcome::Restored(written.len() as u64))
    }

    /// How many of `bytes` the verified part of the file already has. `None` unless that part ends within `bytes` and
    /// agrees with them.
    fn intact_prefix_len(&self, position: u64, bytes: &[u8], found: &[u8]) -> Option<usize> {
        let len = usize::try_from(self.verified_len.checked_sub(position)?).ok()?;
        (len < bytes.len() && found.get(..len) == bytes.get(..len)).then_some(len)
    }

    /// Advances `verified_len` over intact batches, until it reaches byte `end` or a batch that is not intact.
    fn verify_up_to<F: StorageFile>(&mut self, file: &F, len: u64, end: u64) -> io::Result<()> {
        let ahead = usize::try_from(end.saturating_sub(self.verified_len)).unwrap_or(usize::MAX);
        let mut walk = VerifyingScanner::new(file, self.base, len)
            .with_chunk_size(ahead.min(READ_MAX))
            .starting_at(self.verified_len, self.next);
        while walk.position() < end && matches!(walk.next()?, Some(Ok(_))) {}
        self.verified_len = walk.position();
        self.next = walk.next_offset();
        Ok(())
    }

    /// The offset after `batches`. `None` unless they are complete and valid, and their offsets lie between the
    /// segment's intact batches and the next segment.
    fn next_offset_after(&self, batches: &Bytes) -> Option<Offset> {
        let mut next = self.next;
        let mut len = 0;
        for batch in Batches::new(batches.clone()) {
            let batch = Batch::parse_checked(batch.ok()?.into_bytes()).ok()?;
            if batch.header().base_offset < next {
                return None;
            }
            next = batch.header().next_offset();
            len += batch.bytes().len();
        }
        (len == batches.len() && self.limit.is_none_or(|limit| next <= limit)).then_some(next)
    }

    /// Whether writing `missing` at `verified_len`, over the current bytes `found`, would modify an intact batch. Pages
    /// reach the disk in any order, so intact batches may follow a gap.
    fn would_change_a_batch<F: StorageFile>(
        &self,
        file: &F,
        len: u64,
        found: &[u8],
        missing: &[u8],
    ) -> io::Result<bool> {
        let index = |position: u64| {
            usize::try_from(position - self.verified_len)
                .map_or(found.len(), |at| at.min(found.len()))
        };
        let mut from = self.verified_len;
        let end = self.verified_len + found.len() as u64;
        while let Some(batch) = find_batch_within(file, from..end, len, self.next)? {
            let overlap = index(batch.start)..index(batch.end);
            // The entry ends on a batch boundary, so an intact batch that extends beyond the entry's end is a conflict.
            let straddles = self.verified_len + (missing.len() as u64) < batch.end;
            if straddles || found.get(overlap.clone()) != missing.get(overlap) {
                return Ok(true);
            }
            from = batch.end;
        }
        Ok(false)
    }
}

/// Returns fewer than `len` bytes if the file ends.
fn read_up_to<F: StorageFile>(file: &F, position: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let read = read_full(file, &mut bytes, position)?;

    bytes.truncate(read);
    Ok(bytes)
}

/// Maximum number of bytes read from a segment at once.
const READ_MAX: usize = 1 << 20;
