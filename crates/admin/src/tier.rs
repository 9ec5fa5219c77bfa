//! Tiered storage: checking a bucket against the catalog, and rebuilding or restoring from it.

mod catalog;
mod check;
mod offsets;
mod rebuild;
mod restore;
mod status;
mod store;
mod topics;

pub use check::{BackupSummary, CheckOptions, CheckReport, Problem, ProblemKind, check_bucket};
pub use rebuild::{RebuildOptions, RebuildReport, RebuiltPartition, rebuild_catalog};
pub use restore::{RestoreAction, RestoreOptions, RestorePlan, RestoreReport, RestoredTopic};
pub use status::{PartitionStatus, StatusReport, fetch_status};
pub use store::{Store, store_failure};
pub use topics::{protect_metadata_topic, restored_topics};
