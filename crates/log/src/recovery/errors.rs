//! Converts the errors that occur during recovery.

use std::io;
use std::path::Path;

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
