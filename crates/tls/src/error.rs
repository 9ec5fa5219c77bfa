//! What can be wrong with settings and stores. No error contains a password or a key.

use std::sync::Arc;
use std::{fmt, io};

use openssl::asn1::Asn1Time;
use ottla_types::WallTime;
use rustls::{CertificateError, OtherError};

/// Why there is no configuration. `place` is the file, or the setting that has the store in itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// Settings that contradict each other or are unknown.
    #[error("{0}")]
    Setting(String),
    /// The file cannot be read.
    #[error("{place} cannot be read")]
    Unreadable {
        /// The store.
        place: String,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// The password does not open the store, or its key.
    #[error("{place}: the password of the {what} is wrong")]
    WrongPassword {
        /// The store.
        place: String,
        /// `store` or `key`.
        what: &'static str,
    },
    /// The store is encrypted, and there is no password.
    #[error("{place}: the {what} is encrypted, and no password is configured")]
    NoPassword {
        /// The store.
        place: String,
        /// `store` or `key`.
        what: &'static str,
    },
    /// The content has another format, is damaged, or is encrypted in a way that is not supported.
    #[error("{place} cannot be used: {reason}")]
    Malformed {
        /// The store.
        place: String,
        /// What is wrong.
        reason: String,
    },
    /// A key store without a private key.
    #[error("{place} has no private key")]
    NoPrivateKey {
        /// The store.
        place: String,
    },
    /// A store without any certificate, or a key without its own.
    #[error("{place} has no certificate{}", if *.trusted { " to trust" } else { " for its key" })]
    NoCertificate {
        /// The store.
        place: String,
        /// Whether it is a trust store.
        trusted: bool,
    },
    /// The private key is not that of the first certificate.
    #[error("{place}: the private key does not belong to the certificate of {name}")]
    KeyDoesNotFit {
        /// The store.
        place: String,
        /// Distinguished name of the certificate.
        name: String,
    },
    /// The certificate is no longer valid.
    #[error("{place}: the certificate of {name} has expired {} days ago", days(*.expired, *.now))]
    Expired {
        /// The store.
        place: String,
        /// Distinguished name of the certificate.
        name: String,
        /// When it expired.
        expired: WallTime,
        /// The time of the check.
        now: WallTime,
    },
    /// A new store differs from the one in use in a way that Kafka does not allow while a listener runs.
    #[error("{place} is not taken over: {reason}")]
    NotAllowed {
        /// The store.
        place: String,
        /// What differs.
        reason: String,
    },
}

fn days(from: WallTime, to: WallTime) -> i64 {
    (to.as_millis() - from.as_millis()) / 86_400_000
}

/// What a parser of a store found, which does not know the store's name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    WrongPassword(&'static str),
    NoPassword(&'static str),
    Malformed(String),
}

impl Fault {
    pub(crate) fn malformed(reason: &str) -> Self {
        Self::Malformed(reason.to_owned())
    }

    pub(crate) fn at(self, place: &str) -> TlsError {
        let place = place.to_owned();
        match self {
            Self::WrongPassword(what) => TlsError::WrongPassword { place, what },
            Self::NoPassword(what) => TlsError::NoPassword { place, what },
            Self::Malformed(reason) => TlsError::Malformed { place, reason },
        }
    }
}

impl From<yasna::ASN1Error> for Fault {
    fn from(_: yasna::ASN1Error) -> Self {
        Self::Malformed("it is corrupt or has another format (invalid ASN.1)".to_owned())
    }
}

/// Why a peer's certificate is rejected, where rustls has no error of its own for it.
#[derive(thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

/// rustls prints the debug form.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) fn rejection(reason: String) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Rejection(reason))))
}

/// The text of a handshake error, with the plain reason if this crate has rejected a certificate.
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
