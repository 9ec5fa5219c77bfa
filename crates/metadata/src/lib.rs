//! Kafka's metadata records, the cluster image, and the controller.
//!
//! There are three layers, none of which does I/O: [`Record`] is an entry in the metadata log; [`ClusterImage`] is the
//! state that the log describes, held in persistent maps; [`controller::Controller`] handles requests by writing
//! records, against an image that includes uncommitted changes. The crate also defines the feature tables and the
//! bootstrap records of a new cluster.
//!
//! The quorum stores the log and elects the controller. This crate reads no clock, and is independent of the wire
//! format of requests.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::indexing_slicing,
    reason = "untrusted bytes are parsed by the codec; indexes here come from this crate's own lists"
)]

mod bootstrap;
pub mod controller;
mod deprecated;
pub mod features;
pub mod generated;
mod image;
pub mod mirror;
mod quorum_recovery;
mod record;

pub use bootstrap::{Bootstrap, BootstrapError, ScramArgumentError};
pub use deprecated::*;
pub use generated::MetadataRecord;
pub use image::{
    Acl, AclFilter, ApplyError, BrokerRegistration, Changed, ClusterImage, ConfigKind,
    ConfigResource, ControllerRegistration, DelegationToken, Elections, Endpoint, ImageDelta,
    ImageHash, ImageStats, LeaderRecovery, PartitionDelta, PartitionState, PartitionView,
    QuotaEntity, ReplicaProblem, ScramCredential, ScramKey, ScramMechanism, SecurityProtocol,
    SnapshotLoader, TokenHmac, TokenKey, TopicImage,
};
pub use quorum_recovery::RecoveryElection;
pub use record::Record;

/// The schema of the messages in [`generated`], for tools that print them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/metadata.schema");
