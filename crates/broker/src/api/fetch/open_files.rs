//! Keeps Fetch responses from using up the file descriptors. A file range holds its file open until the client has read
//! it, and a stalled client may have requested thousands of partitions.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;

use ottla_codec::{FileRange, Part, RecordData};
use ottla_partitions::ReadOutcome;
use ottla_types::ErrorCode;

/// While descriptors are scarce, a response gets no further partitions once it has this many bytes.
const COPIED_BYTES_MAX: usize = 4 << 20;

/// If descriptors are scarce, releases the file of a partition's result: copies its records, or leaves them for the
/// next fetch. `bytes_read` is the size of the response so far.
pub(super) fn release_if_scarce(
    read: &mut ReadOutcome,
    bytes_read: usize,
) -> Result<(), ErrorCode> {
    if 0 < bytes_read && read.uncached_range.take_if(|range| is_scarce(range)).is_some() {
        read.full = true;
    }
    let RecordData::Parts(parts) = &read.records else { return Ok(()) };
    let [Part::File(range)] = parts.as_slice() else { return Ok(()) };
    if !is_scarce(range) {
        return Ok(());
    }
    if COPIED_BYTES_MAX <= bytes_read {
        (read.records, read.full) = (RecordData::default(), true);
        read.aborted.iter_mut().for_each(Vec::clear);
        return Ok(());
    }
    let mut bytes = vec![0; range.len];
    let copy = || range.file.read_exact_at(&mut bytes, range.position);
    ottla_sys::blocking::disk_call(copy).map_err(|error| {
        tracing::warn!(%error, "failed to copy records into a Fetch response; the client will retry");
        ErrorCode::KafkaStorageError
    })?;
    read.records = RecordData::Bytes(bytes.into());
    Ok(())
}

/// The kernel assigns the lowest free number, so responses can hold no descriptor in the upper 3/8 of the limit.
fn is_scarce(range: &FileRange) -> bool {
    let number = u64::from(range.file.as_raw_fd().unsigned_abs());
    ottla_sys::open_files_max().is_some_and(|limit| limit / 8 * 5 <= number)
}
