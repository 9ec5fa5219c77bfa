//! TLS as Kafka's users have it set up: their stores, protocols and cipher suites, for rustls.
//!
//! [`TlsSettings`] are Kafka's `ssl.*` settings, and make configurations of rustls, with ring as the provider. A
//! [`ServerTls`] or [`ClientTls`] holds one that can be exchanged while it is in use. An [`Authority`] makes certificates for
//! clusters that have none.
//!
//! What this crate is not: it opens no connection, watches no file and has no clock.

#![doc = include_str!("../README.md")]

mod certificate;
mod config;
mod der;
mod error;
mod issue;
mod jks;
mod name;
mod pbe;
mod pem;
mod pkcs12;
mod reload;
mod settings;
mod signature;
mod store;
mod trust;

pub use certificate::{CertificateFacts, RENEWAL_DAYS, certificate_facts, distinguished_name};
pub use config::{cipher_suite_name, protocol_name};
pub use error::TlsError;
pub use issue::{Authority, Issued, Validity};
pub use reload::{ClientTls, Reloadable, ServerTls};
pub use rustls;
pub use settings::{ClientAuth, StoreType, TlsSettings};
pub use signature::JwtAlgorithm;
pub use store::trust_store;
