//! Keeps Fetch and ShareFetch responses from using up the file descriptors. A file range holds its file open until the
//! client has read it, and a stalled client may have requested thousands of partitions.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

use ottla_codec::{FileRange, Part, RecordData};
use ottla_partitions::ReadOutcome;
use ottla_types::ErrorCode;

/// No records are copied beyond this size of a response, except for its first batch.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// The size with which to read a partition again, if its records must be copied but are too large for that.
/// `bytes_read` is the size of the response so far.
pub(super) fn smaller_read_size(read: &ReadOutcome, bytes_read: usize) -> Option<usize> {
    let remaining = COPIED_BYTES_MAX.saturating_sub(bytes_read);
    (remaining < read.bytes() && scarce_range(&read.records).is_some()).then_some(remaining)
}

/// If descriptors are scarce, releases the file of a partition's result: copies its records, or leaves uncached ones
/// for the next fetch.
pub(super) fn release_if_scarce(
    read: &mut ReadOutcome,
    bytes_read: usize,
) -> Result<(), ErrorCode> {
    if bytes_read > 0 && read.uncached_range.take_if(|range| is_scarce(range)).is_some() {
        read.full = true;
    }
    copy_if_scarce(&mut read.records)
}

/// Like [`release_if_scarce`], for acquired records, which cannot be left for the next fetch. Returns whether they
/// still hold a scarce descriptor, in which case the response must take no further partition.
pub(super) fn release_acquired_if_scarce(records: &mut RecordData, bytes_read: usize) -> bool {
    scarce_range(records).is_some()
        && (bytes_read + records.len() > COPIED_BYTES_MAX || copy_if_scarce(records).is_err())
}

fn copy_if_scarce(records: &mut RecordData) -> Result<(), ErrorCode> {
    let Some(range) = scarce_range(records) else { return Ok(()) };
    let mut bytes = vec![0; range.len];
    let copy = || range.file.read_exact_at(&mut bytes, range.position);
    ottla_sys::blocking::disk_call(copy).map_err(|error| {
        tracing::warn!(%error, "failed to copy records into a response");
        ErrorCode::KafkaStorageError
    })?;
    *records = RecordData::Bytes(bytes.into());
    Ok(())
}

fn scarce_range(records: &RecordData) -> Option<&FileRange> {
    let RecordData::Parts(parts) = records else { return None };
    let [Part::File(range)] = parts.as_slice() else { return None };
    is_scarce(range).then_some(range)
}

/// Whether the descriptor is in the upper 3/8 of the limit. The kernel assigns the lowest free number, so the rest were
/// in use when the file was opened.
pub(super) fn is_scarce(range: &FileRange) -> bool {
    let number = u64::from(range.file.as_raw_fd().unsigned_abs());
    ottla_sys::open_files_max().is_some_and(|limit| number >= limit / 8 * 5)
}
