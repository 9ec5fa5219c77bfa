//! What the commands of `ottla` and Kafka's tools share, so that it is there once: files that both read, requests that
//! both send in the same order, and how a long-running command waits and ends.
//!
//! Not here: command lines, tables and error texts. They differ, since scripts depend on them.

#![doc = include_str!("../README.md")]
#![allow(clippy::print_stderr, reason = "what a command waits for is reported on stderr")]

mod controller_file;
mod lookup;
mod metadata_files;
mod offsets_file;
mod outage;
mod random;
pub mod saved_offsets;
pub mod segment_file;
mod signals;
mod text_file;
pub mod throttle;
mod wait;
mod wording;

pub use controller_file::ControllerFile;
pub use lookup::{SystemLookup, apply_java_trust_store, checks_revocation};
pub use metadata_files::{MetadataFiles, UnusableFile};
pub use offsets_file::Offsets;
pub use outage::Outage;
pub use random::random_uuid;
pub use signals::Signals;
pub use text_file::{LineError, read_text, text_of};
pub use wait::{METADATA_MAX_AGE, START_MAX, report_waits, start_patience, wait_until_sent};
pub use wording::{counted, unknown_topic};
