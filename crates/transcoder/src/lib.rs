//! Converts records between JSON and the formats of a schema registry.
//!
//! [`RegistryClient`] calls the REST API of any Confluent-compatible registry, and [`discover_registry`] finds the one
//! that a cluster's brokers serve. [`SchemaRegistry`] fetches schemas for a [`SchemaDecoder`] or a [`SchemaEncoder`].
//!
//! Any producer can choose schemas and records, so a [`Transcoder`] parses them in a child process with limits on
//! memory and time.

#![doc = include_str!("../README.md")]

mod child;
mod client;
mod conversion;
mod discovery;
mod error;
mod registry;
mod sandbox;
mod schema;
mod schema_id;
mod transcoder;

pub use child::run_child;
pub use client::{RegistryClient, RegistryOptions, RegistryResponse, encode_segment};
pub use conversion::{Conversion, Converted};
pub use discovery::{discover_registry, is_on_another_loopback, registry_url_of};
pub use error::RegistryError;
pub use registry::{Lookup, SchemaKey, SchemaRegistry};
pub use sandbox::SANDBOX_ARGUMENT;
pub use schema::{SchemaDecoder, SchemaEncoder, SubjectSchema};
pub use schema_id::{RecordPart, SchemaId, TaggedPayload};
pub use transcoder::{BATCH_BYTES_MAX, BATCH_INPUTS_MAX, Transcoder};
