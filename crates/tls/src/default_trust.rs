//! The certificates that are trusted when no trust store is configured.

use std::error::Error as _;
use std::path::PathBuf;
use std::sync::OnceLock;

use openssl::x509::X509;
use ottla_types::Secret;

use crate::error::TlsError;
use crate::settings::{StoreType, TlsSettings};
use crate::{pem, store};

/// The locations of the system's PEM CA bundle on common platforms.
const SYSTEM_STORES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/ssl/cert.pem",
];

static DEFAULT_STORE: OnceLock<TlsSettings> = OnceLock::new();

/// Replaces the system's certificates with a JKS, PKCS12 or PEM store for the entire process, like Java's
/// `javax.net.ssl.trustStore`. The file is read when a configuration needs it.
///
/// # Panics
/// Panics if called twice.
pub fn set_default_trust_store(path: PathBuf, password: Option<Secret>) {
    let settings = TlsSettings {
        trust_store: Some(path),
        trust_store_password: password,
        ..Default::default()
    };
    assert!(DEFAULT_STORE.set(settings).is_ok(), "the default trust store may be set only once");
}

/// Reads the default trust store; returns `None` if none is set.
pub(crate) fn read_store() -> Option<Result<Vec<X509>, TlsError>> {
    let settings = DEFAULT_STORE.get()?;
    let as_pem = TlsSettings { trust_store_type: StoreType::Pem, ..settings.clone() };
    let found = store::load_trusted_certificates(settings)
        .or_else(|error| store::load_trusted_certificates(&as_pem).or(Err(error)));
    Some(found.map(Option::unwrap_or_default).map_err(|error| {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        TlsError::Setting(format!("-Djavax.net.ssl.trustStore in KAFKA_OPTS: {error}{cause}"))
    }))
}

pub(crate) fn load_certificates() -> Result<Vec<X509>, TlsError> {
    // If a default trust store is set but its file is missing, fail. Java would fall back to its bundled CAs, and so
    // trust more than was configured.
    if let Some(found) = read_store() {
        return found;
    }
    let texts = SYSTEM_STORES.iter().filter_map(|path| std::fs::read_to_string(path).ok());
    // An unparsable certificate is skipped and does not invalidate the others.
    let mut found = texts.filter_map(|text| {
        let sections = pem::parse_sections(&text, "CERTIFICATE").ok()?;
        Some(Vec::from_iter(sections.iter().filter_map(|it| X509::from_der(&it.bytes).ok())))
    });
    found.find(|found| !found.is_empty()).ok_or_else(|| {
        TlsError::Setting(
            "ssl.truststore.location is not set, and no system CA certificates were found"
                .to_owned(),
        )
    })
}
