//! Code shared by the `ottla` commands and the Kafka-compatible tools: file readers, common request sequences, and the
//! wait and signal handling of long-running commands.
//!
//! The `ottla` commands and the Kafka-compatible tools each keep their own argument parsing, tables and error messages,
//! because scripts depend on the exact form of each.

#![doc = include_str!("../README.md")]

mod controller_file;
pub mod coordinator_records;
pub mod leader_requests;
mod membership;
mod messages;
mod metadata_files;
pub mod offset_reset;
mod offsets_file;
mod outage;
mod random;
pub mod saved_offsets;
pub mod segment_file;
mod signals;
mod system_lookup;
mod text_file;
pub mod throttle;
pub mod units;
mod wait;

pub use controller_file::ControllerFile;
pub use membership::warn_if_fenced;
pub use messages::{escape_controls, pluralize, unknown_topic, write_stderr};
pub use metadata_files::{MetadataFiles, UnusableFile};
pub use outage::Outage;
pub use random::random_uuid;
pub use signals::{EnforcedSignals, Signals};
pub use system_lookup::{SystemLookup, apply_java_trust_store, is_revocation_check_enabled};
pub use text_file::{
    LineError, decode_text, read_partition_list, read_properties, read_secrets, read_state_file,
    read_text,
};
pub use wait::{
    MAX_STARTUP_TIME, METADATA_MAX_AGE, report_waits, startup_timeout, wait_until_sent,
};
