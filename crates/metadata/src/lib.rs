//! Kafka's metadata records, the cluster image, and the controller.
//!
//! There are three layers, without I/O: [`Record`] is an entry of the metadata log;
//! [`ClusterImage`] is the state of the log, as persistent maps; [`controller::Controller`] handles
//! requests by writing records, on an image that includes uncommitted changes. There are also
//! tables of the features and of the first records of a new cluster.
//!
//! The quorum keeps the log and elects the controller. This crate reads no clock, and does not know
//! the wire format of requests.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::indexing_slicing,
    reason = "foreign bytes are read by the codec; indexes here come from this crate's own lists"
)]

mod bootstrap;
pub mod controller;
pub mod features;
pub mod generated;
mod image;
mod record;

pub use bootstrap::{Bootstrap, BootstrapError, ScramArgumentError};
pub use generated::MetadataRecord;
pub use image::{
    Acl, AclFilter, ApplyError, BrokerRegistration, Changed, ClusterImage, ConfigKind,
    ConfigResource, ControllerRegistration, DelegationToken, Elections, Endpoint, Figures,
    ImageDelta, ImageHash, LeaderRecovery, PartitionDelta, PartitionState, PartitionView,
    QuotaEntity, ReplicaProblem, ScramCredential, ScramKey, ScramMechanism, SecurityProtocol,
    SnapshotLoader, TokenHmac, TokenKey, TopicImage,
};
pub use record::Record;

/// The schema of the messages in [`generated`], for tools that show them as JSON.
pub const SCHEMA: &str = include_str!("../schemas/metadata.schema");
#[allow(deprecated, reason = "for programs that still use it")]
pub use image::KeptKey;
