//! Tiered storage (KIP-405) without I/O.
//!
//! * A [`Catalog`] holds what the [`Event`]s in `__remote_log_metadata` say about remote segments. A segment counts for
//!   a replica only as far as its leader epochs agree with the replica's [`Lineage`].
//! * A [`Planner`] decides what to copy, what to delete and where the log starts.
//! * The [`scheduler`] decides when these jobs start, and when they are cancelled or retried.
//! * [`copy_segment`] and [`delete_segments`] carry out these decisions, in the order that makes them safe, through the
//!   traits [`ObjectStore`] and [`MetadataLog`]. They work with any executor.
//! * A [`RemoteReader`] serves reads from its cache and returns the [`Download`]s that it needs. It never waits.
//! * A [`SourcePartition`] finds another cluster's segments in the bucket, so that a topic can [`Import`] them. A
//!   [`Backup`] has the rest of what a restore needs.
//! * [`Layout`] is the format of the objects: that of Aiven's plugin for Kafka.
#![doc = include_str!("../README.md")]

#[allow(
    unused_variables,
    reason = "generated code has the same shape regardless of a message's fields"
)]
pub mod generated;
pub mod scheduler;

mod backup;
mod cache;
mod catalog;
mod download;
mod event;
mod import;
mod jobs;
mod layout;
mod lineage;
mod planner;
mod reader;
mod segment;
mod segments;
mod store;
mod superseded;
mod verify;
mod view;

pub use backup::{
    AclBackup, Backup, GroupBackup, SchemasBackup, SchemasHeader, SchemasRecord, TopicBackup,
};
pub use cache::{CacheLimits, CacheStats};
pub use catalog::Catalog;
pub use download::{Download, Downloaded};
pub use event::{Event, InvalidEvent, METADATA_TOPIC, metadata_partition};
pub use import::{
    FIRST_OWN_EPOCH, Import, ManifestKey, SourcePartition, source_directories, split_directory,
};
pub use jobs::{JobError, copy_segment, copy_segment_before, delete_segments, start_deletion};
pub use layout::{Compression, CustomFields, DataKey, KeyRing, Layout, ObjectKeys};
pub use lineage::Lineage;
pub use planner::{Mode, Plan, Planner, Policy, TierStats};
pub use reader::{ReadError, ReadRequest, RemoteLog, RemoteReader, RemoteRecords};
pub use segment::{PartitionId, RemoteSegment, SegmentState, TopicIdPartition};
pub use segments::{Extent, PartitionSegments};
pub use store::{MetadataLog, ObjectStore, StoreError, Upload};
pub use superseded::{MarkerChanges, superseded_manifest};
pub use verify::{verify_key, verify_segment};
pub use view::{LogView, ReplicaView};

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/remote-log-metadata.schema");
