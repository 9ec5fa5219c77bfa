//! Errors in settings and stores. No error contains a password or a key.

use std::sync::Arc;
use std::{fmt, io};

use openssl::asn1::Asn1Time;
use ottla_types::WallTime;
use rustls::{CertificateError, OtherError};

/// An error that prevents building a TLS configuration. In each variant, `place` names the store: its file, or the
/// config key that holds it inline.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// Settings conflict or have an unknown value.
    #[error("{0}")]
    Setting(String),
    /// Reading the file failed.
    #[error("failed to read {place}")]
    Unreadable {
        /// The store.
        place: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The password of the store or its key is wrong.
    #[error("{place}: the {what} password is wrong")]
    WrongPassword {
        /// The store.
        place: String,
        /// `store` or `key`.
        what: &'static str,
    },
    /// The store or its key is encrypted, but no password is configured.
    #[error("{place}: the {what} is encrypted, but no password is configured")]
    NoPassword {
        /// The store.
        place: String,
        /// `store` or `key`.
        what: &'static str,
    },
    /// The content is in a different format, is corrupt, or uses unsupported encryption.
    #[error("{place} cannot be used: {reason}")]
    Malformed {
        /// The store.
        place: String,
        /// The reason.
        reason: String,
    },
    /// A key store has no private key.
    #[error("{place} has no private key")]
    NoPrivateKey {
        /// The store.
        place: String,
    },
    /// A trust store has no certificates, or a key has no certificate.
    #[error("{place} has no certificate{}", if *.trusted { " to trust" } else { " for its key" })]
    NoCertificate {
        /// The store.
        place: String,
        /// Whether it is a trust store.
        trusted: bool,
    },
    /// The private key does not match the first certificate.
    #[error("{place}: the private key does not belong to the certificate of {name}")]
    KeyDoesNotFit {
        /// The store.
        place: String,
        /// The certificate's distinguished name.
        name: String,
    },
    /// The certificate has expired.
    #[error("{place}: the certificate of {name} expired {} days ago", days_between(*.expired, *.now))]
    Expired {
        /// The store.
        place: String,
        /// The certificate's distinguished name.
        name: String,
        /// When it expired.
        expired: WallTime,
        /// The time of the check.
        now: WallTime,
    },
    /// A new store differs from the one in use in a way that Kafka does not allow on a running listener.
    #[error("rejected the new {place}: {reason}")]
    NotAllowed {
        /// The store.
        place: String,
        /// The disallowed difference.
        reason: String,
    },
}

fn days_between(from: WallTime, to: WallTime) -> i64 {
    (to.as_millis() - from.as_millis()) / 86_400_000
}

/// An error from a store parser, which does not know the store's name. `with_location` adds the name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StoreError {
    WrongPassword(&'static str),
    NoPassword(&'static str),
    Malformed(String),
}

impl StoreError {
    pub(crate) fn malformed(reason: &str) -> Self {
        Self::Malformed(reason.to_owned())
    }

    pub(crate) fn with_location(self, place: &str) -> TlsError {
        let place = place.to_owned();
        match self {
            Self::WrongPassword(what) => TlsError::WrongPassword { place, what },
            Self::NoPassword(what) => TlsError::NoPassword { place, what },
            Self::Malformed(reason) => TlsError::Malformed { place, reason },
        }
    }
}

impl From<yasna::ASN1Error> for StoreError {
    fn from(_: yasna::ASN1Error) -> Self {
        Self::Malformed("it is corrupt or in a different format (invalid ASN.1)".to_owned())
    }
}

/// The reason for rejecting a peer's certificate, for cases that rustls has no error for.
#[derive(thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

/// Prints only the reason, because rustls formats this error with `Debug` in its messages.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) fn rejection_error(reason: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Rejection(reason))))
}

/// Formats a handshake error, with a readable reason if this crate rejected a certificate.
pub fn handshake_error_text(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::Other(reason)) => {
            format!("invalid peer certificate: {reason}")
        }
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after, ..
        }) => {
            let date = Asn1Time::from_unix(not_after.as_secs().try_into().unwrap_or_default());
            let date = date.map(|date| date.to_string()).unwrap_or_default();
            format!("invalid peer certificate: certificate expired on {date}")
        }
        other => other.to_string(),
    }
}
