//! Converts records between JSON and the formats of a schema registry.
//!
//! [`RegistryClient`] calls the REST API of any Confluent-compatible registry, and [`discover_registry`] finds the one
//! that a cluster's brokers serve.

mod client;
mod discovery;
mod error;

pub use client::{RegistryClient, RegistryOptions, RegistryResponse, encode_segment};
pub use discovery::{discover_registry, registry_url_of};
pub use error::RegistryError;
