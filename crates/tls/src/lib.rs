//! Kafka-compatible TLS for rustls: the stores, protocols and cipher suites that Kafka users already configure.
//!
//! [`TlsSettings`] holds Kafka's `ssl.*` settings and builds rustls configurations, with ring as the crypto provider
//! and OpenSSL for certificates. A [`ServerTls`] or [`ClientTls`] holds a configuration that can be replaced while it
//! is in use. An [`Authority`] issues certificates for clusters that have none.
//!
//! This crate opens no connections, watches no files and reads no clock.

#![doc = include_str!("../README.md")]

mod anchor;
mod ber;
mod certificate;
mod config;
mod crl;
mod default_trust;
mod deprecated;
mod error;
mod extensions;
mod inter_broker;
mod issue;
mod jks;
mod jwt_signature;
mod key_wrap;
mod pbe;
mod pem;
mod pkcs12;
mod reload;
mod revocation;
mod settings;
mod signature_scheme;
mod store;
#[cfg(test)]
mod test_der;
mod trust;
mod verifier;
mod x500_name;

pub use certificate::{CertificateInfo, RENEWAL_DAYS, distinguished_name, parse_certificate_info};
pub use config::{cipher_suite_name, protocol_name};
pub use crl::Crl;
pub use default_trust::set_default_trust_store;
pub use deprecated::*;
pub use error::{TlsError, handshake_error_text};
pub use issue::{Authority, IssuedCertificate, Validity};
pub use jwt_signature::{JwtAlgorithm, verify_ed448, verify_es512};
pub use key_wrap::KeyWrapper;
pub use reload::{ClientTls, Reloadable, ServerTls};
pub use revocation::CrlFetcher;
pub use rustls;
pub use settings::{ClientAuth, StoreType, TlsSettings};
pub use store::trust_store;
