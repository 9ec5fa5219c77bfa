//! Mirroring of a Kafka cluster with its offsets.
//!
//! A [`Copier`] decides for one partition what to request and what to append. [`OffsetSnapshots`] holds group offsets
//! back until the records that precede them have arrived. [`plan_topic_configs`] and [`plan_acls`] decide which configs
//! and ACLs follow. [`MirrorStatus`] is what a broker reports, and [`StateRecord`] what it stores.

#![doc = include_str!("../README.md")]

mod acls;
mod batches;
mod copier;
mod offsets;
mod session;
mod state;
mod status;
mod throttle;
mod topic_configs;

pub use acls::{AclPlan, AclScope, fence_acls, plan_acls};
pub use batches::{Comparison, SourceBatches, compare_batches};
pub use copier::{
    Append, Copier, CopyRules, FetchResult, LocalLog, SourceRange, SourceRequest, SourceTopic,
};
pub use offsets::{GroupOffsets, MirroredRange, OffsetSnapshot, OffsetSnapshots, PartitionName};
pub use session::{FetchSession, SessionRequest};
pub use state::{Checkpoint, StateData, StateError, StateRecord, StoredAcl};
pub use status::{
    AbortedRange, GroupState, GroupStatus, LateWrite, MirrorStatus, PartitionState,
    PartitionStatus, STATUS_KEY, Stop, StopReason, SyncStatus, TopicStatus,
};
pub use throttle::Throttle;
pub use topic_configs::{
    COPIED_KEYS, TIMESTAMP_DIFFERENCE, TopicConfigPlan, parse_copied_configs, plan_topic_configs,
};
