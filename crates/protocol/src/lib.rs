//! Kafka's requests and responses at every version, generated from schema tables.
//!
//! One struct represents all versions of a message. Decoding is zero-copy: strings and payloads are slices of the
//! frame. Fields that are absent from a version get their defaults; encoding a value that the version cannot represent
//! is an error, unless the schema marks the field as ignorable. An unsupported version returns an error and never
//! panics.
//!
//! This crate contains only the wire formats: it opens no connections and does not handle requests.

#![doc = include_str!("../README.md")]

pub mod generated;

pub use generated::*;

/// The schema of data that clients embed in messages, such as subscriptions; used to show them as JSON.
pub const DATA_SCHEMA: &str = include_str!("../schemas/data.schema");
