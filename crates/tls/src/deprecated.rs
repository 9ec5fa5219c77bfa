//! Deprecated names from earlier releases, kept so that existing programs still compile.

use crate::{Authority, CertificateInfo, IssuedCertificate, parse_certificate_info};

/// Deprecated alias of [`CertificateInfo`].
#[deprecated(since = "0.1.2", note = "renamed to `CertificateInfo`")]
#[doc(hidden)]
pub type CertificateFacts = CertificateInfo;

/// Deprecated alias of [`IssuedCertificate`].
#[deprecated(since = "0.1.2", note = "renamed to `IssuedCertificate`")]
#[doc(hidden)]
pub type Issued = IssuedCertificate;

/// Deprecated alias of [`parse_certificate_info`].
#[deprecated(since = "0.1.2", note = "renamed to `parse_certificate_info`")]
pub fn certificate_facts(certificate: &[u8]) -> Option<CertificateInfo> {
    parse_certificate_info(certificate)
}

impl Authority {
    /// Deprecated alias of [`Self::certificate_and_key`].
    #[deprecated(since = "0.1.2", note = "renamed to `certificate_and_key`")]
    pub fn files(&self) -> &IssuedCertificate {
        self.certificate_and_key()
    }
}
