//! Converts the errors that occur during recovery.

use std::io;
use std::ops::Range;
use std::path::Path;

use ottla_record::BatchError;
use ottla_types::Offset;

use crate::error::{CorruptDetail, OpenError, ReadError};

pub(crate) fn disk_error(path: &Path, source: io::Error) -> OpenError {
    OpenError::Disk { path: path.to_path_buf(), source }
}

pub(super) fn read_error(dir: &Path, error: ReadError) -> OpenError {
    match error {
        ReadError::Corrupt { segment, position, source } => OpenError::Corrupt {
            segment,
            position,
            // Segments that were not checked are before the recovery point.
            detail: CorruptDetail::BeforeRecoveryPoint,
            source,
        },
        ReadError::Disk(source) => disk_error(dir, source),
        other => disk_error(dir, io::Error::other(other)),
    }
}

/// `offsets` must not be empty.
pub(super) fn missing_offsets(offsets: Range<Offset>) -> BatchError {
    BatchError::Missing { first: offsets.start.0, last: offsets.end.0 - 1 }
}

/// A tiered log has transactions, and has lost both sources of where they began.
pub(super) fn unknown_transaction_starts(dir: &Path, segment: Offset) -> OpenError {
    let reason = format!(
        "segment {segment} has lost an index, and no producer snapshot precedes it, so aborted records in remote storage \
         could become visible; a broker replicates the log again once another replica leads; if there is none, accept \
         that risk with `ottla log repair --accept-damage`"
    );
    OpenError::Malformed { path: dir.to_path_buf(), reason }
}
