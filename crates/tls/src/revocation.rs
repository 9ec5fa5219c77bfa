//! Checks certificates against CRLs from a file and from their distribution points. The check fails closed: a
//! certificate that no current CRL covers is rejected.

use std::sync::Arc;

use openssl::x509::X509;
use ottla_types::WallTime;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;

use crate::crl::{Crl, distribution_points};
use crate::trust::rejected_certificate_error;

/// Fetches the CRLs at a distribution point URL. It is called during handshakes, so it should cache them. It receives
/// only URLs from certificates that are otherwise trusted. `ottla_net::CRL_FETCHER` is an implementation.
#[derive(Clone, Copy, Debug)]
pub struct CrlFetcher(fn(&str) -> Result<Arc<[Crl]>, String>);

impl CrlFetcher {
    /// Wraps a fetch function. Its error string is reported as the reason why the revocation status is unknown.
    pub const fn new(fetch: fn(&str) -> Result<Arc<[Crl]>, String>) -> Self {
        Self(fetch)
    }
}

impl PartialEq for CrlFetcher {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for CrlFetcher {}

/// The sources of CRLs. Without any, revocation is not checked, which is also Java's default.
#[derive(Debug, Default)]
pub(crate) struct RevocationChecker {
    pub(crate) file: Option<Arc<[Crl]>>,
    pub(crate) fetcher: Option<CrlFetcher>,
}

impl RevocationChecker {
    pub(crate) fn is_enabled(&self) -> bool {
        self.file.is_some() || self.fetcher.is_some()
    }

    /// Checks each certificate of a validated path except the anchor, which is last.
    pub(crate) fn check_path(&self, path: &[X509], now: UnixTime) -> Result<(), CertificateError> {
        if !self.is_enabled() {
            return Ok(());
        }
        let millis = i64::try_from(now.as_secs()).unwrap_or(i64::MAX).saturating_mul(1000);
        // Start at the root, so that no URL chosen by a revoked CA is fetched.
        let mut links = path.iter().zip(path.iter().skip(1)).rev();
        links.try_for_each(|(certificate, issuer)| {
            self.check(certificate, issuer, WallTime::from_millis(millis))
        })
    }

    /// Checks a certificate that is itself in the trust store. No CRL has to cover it, but it is rejected if a CRL
    /// lists it. If `issuer` is `None`, the CRL's signature is not verified.
    pub(crate) fn check_trust_store_entry(
        &self,
        certificate: &X509,
        issuer: Option<&X509>,
    ) -> Result<(), CertificateError> {
        let revokes = |crl: &Crl| {
            crl.matches_issuer_of(certificate)
                && issuer.is_none_or(|it| crl.is_signed_by(it))
                && crl.is_listed(certificate)
        };
        let is_listed = self.crls_for(certificate).flatten().any(|all| all.iter().any(revokes));
        if is_listed { Err(revoked_error(certificate)) } else { Ok(()) }
    }

    /// Accepts a certificate only if some valid CRL covers it, and none of the CRLs consulted lists it. Distribution
    /// points are consulted only up to the first that covers it.
    fn check(
        &self,
        certificate: &X509,
        issuer: &X509,
        now: WallTime,
    ) -> Result<(), CertificateError> {
        // Why no CRL covers the certificate. Each problem found below replaces it.
        let mut reason = if self.file.is_none() && distribution_points(certificate).is_empty() {
            "it names no CRL distribution point".to_owned()
        } else {
            "there is no CRL from its issuer".to_owned()
        };
        let mut is_covered = false;

        for (index, source) in self.crls_for(certificate).enumerate() {
            let crls = match source {
                Ok(crls) => crls,
                Err(error) => {
                    reason = error;
                    continue;
                }
            };

            let mut source_covers = false;
            for crl in crls.iter().filter(|crl| crl.matches_issuer_of(certificate)) {
                if !crl.is_signed_by(issuer) {
                    "its CRL is not signed with its issuer's key".clone_into(&mut reason);
                } else if crl.is_listed(certificate) {
                    return Err(revoked_error(certificate));
                } else if let Err(problem) = crl.check_covers(certificate, now) {
                    reason = problem;
                } else {
                    source_covers = true;
                }
            }

            is_covered |= source_covers;
            // Stop at the first distribution point that covers the certificate. If the CRL file (the first source)
            // covers it, continue, because a distribution point may have a newer CRL.
            let is_file = index == 0 && self.file.is_some();
            if source_covers && !is_file {
                break;
            }
        }

        if is_covered {
            return Ok(());
        }
        Err(rejected_certificate_error(
            certificate,
            &format!("its revocation status is unknown: {reason}"),
        ))
    }

    /// Yields the CRL file, then each distribution point, which is fetched lazily.
    fn crls_for(&self, certificate: &X509) -> impl Iterator<Item = Result<Arc<[Crl]>, String>> {
        let fetched = self.fetcher.map(|fetcher| {
            distribution_points(certificate).into_iter().map(move |url| (fetcher.0)(&url))
        });
        self.file.clone().map(Ok).into_iter().chain(fetched.into_iter().flatten())
    }
}

fn revoked_error(certificate: &X509) -> CertificateError {
    let serial = certificate.serial_number().to_bn().and_then(|number| number.to_hex_str());
    let serial = serial.map(|it| it.to_string()).unwrap_or_default();
    rejected_certificate_error(certificate, &format!("it is revoked (serial number {serial})"))
}
