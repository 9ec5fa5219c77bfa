//! The files of a node's partitions, read and repaired without a running node.

mod compact;
mod files;
mod log_dir_state;
mod missing_records;
mod offline;
mod overlay;
mod repair;
mod verify;

use ottla_log::{DirectoryError, OpenError};
use ottla_types::format_with_causes;

pub use self::compact::{CompactionOptions, CompactionReport};
pub use self::files::{list_files, read_file, walk_segment};
pub use self::offline::OfflinePartition;
pub use self::repair::{RepairOutcome, RepairPreview, RepairReport};
pub use self::verify::{FindingRow, PartitionReport, verify_directories};
use crate::{Exit, Failure};

/// The name of the metadata log's directory.
pub(crate) const METADATA_DIRECTORY: &str = "__cluster_metadata-0";

impl From<DirectoryError> for Failure {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::Locked(path) => Self::new(
                Exit::Conflict,
                format!("{} is locked by a running node", path.display()),
            )
            .with_hint(
                "Stop the node first. `ottla log verify` and `ottla log dump` also work on a running node.",
            ),
            error => Self::new(Exit::Failed, format_with_causes(&error)),
        }
    }
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Corrupt { .. } => Self::new(Exit::Unhealthy, format_with_causes(&error)).with_hint(
                "Nothing was changed. Restore the partition from another replica or a backup, or run `ottla log \
                 repair --accept-damage` to truncate the log at the first corrupt record; the truncated bytes \
                 are saved in .quarantine files.",
            ),
            error => Self::new(Exit::Failed, format_with_causes(&error)),
        }
    }
}
