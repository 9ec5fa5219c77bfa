//! The contents of an X.509 certificate, parsed by OpenSSL. The `trust` module decides whether to trust it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::x509::{GeneralNameRef, X509, X509Ref};
use ottla_types::WallTime;

use crate::extensions::{self, Extensions};
use crate::{ber, x500_name};

/// The subject, issuer, validity period and hosts of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The subject's distinguished name as Java prints it (RFC 2253), for example `CN=alice,OU=Clients`.
    pub name: String,
    /// The issuer's distinguished name, in the same format.
    pub issuer: String,
    /// The start of the validity period.
    pub begins: WallTime,
    /// The end of the validity period.
    pub expires: WallTime,
    /// The DNS names and IP addresses among the subject alternative names. Older certificates have the host in their
    /// common name instead.
    pub hosts: Vec<String>,
}

/// A certificate is due for renewal this many days before it expires.
pub const RENEWAL_DAYS: i64 = 30;

impl CertificateInfo {
    /// The number of full days until the certificate expires; negative if it has expired.
    pub fn days_left(&self, now: WallTime) -> i64 {
        (self.expires.as_millis() - now.as_millis()).div_euclid(86_400_000)
    }
}

/// Parses a DER certificate, such as one that a client presented; returns `None` if it is malformed.
pub fn parse_certificate_info(certificate: &[u8]) -> Option<CertificateInfo> {
    let parsed = X509::from_der(certificate).ok()?;
    Some(CertificateInfo {
        name: x500_name::format_rfc2253(parsed.subject_name())?,
        issuer: x500_name::format_rfc2253(parsed.issuer_name())?,
        begins: wall_time(parsed.not_before())?,
        expires: wall_time(parsed.not_after())?,
        hosts: hosts(&parsed),
    })
}

/// The subject's distinguished name, from which Kafka derives the principal; `None` if the certificate is malformed.
pub fn distinguished_name(certificate: &[u8]) -> Option<String> {
    x500_name::format_rfc2253(X509::from_der(certificate).ok()?.subject_name())
}

/// The subject's distinguished name, for error messages.
pub(crate) fn subject(certificate: &X509Ref) -> String {
    x500_name::format_rfc2253(certificate.subject_name()).unwrap_or_default()
}

/// Converts an ASN.1 time; returns `None` if it is malformed.
pub(crate) fn wall_time(time: &Asn1TimeRef) -> Option<WallTime> {
    let since_epoch = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
    let seconds = i64::from(since_epoch.days) * 86_400 + i64::from(since_epoch.secs);
    Some(WallTime::from_millis(seconds * 1000))
}

/// The DNS names and IP addresses among the subject alternative names.
pub(crate) fn hosts(certificate: &X509Ref) -> Vec<String> {
    let address = |name: &GeneralNameRef| {
        let bytes = name.ipaddress()?;
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    };
    let names = certificate.subject_alt_names().into_iter().flatten();
    names
        .filter_map(|name| {
            name.dnsname().map(str::to_owned).or_else(|| Some(address(&name)?.to_string()))
        })
        .collect()
}

/// The DER-encoded subject alternative names of all types; `None` if the extension is malformed.
pub(crate) fn alternative_names(certificate: &X509Ref) -> Option<BTreeSet<Vec<u8>>> {
    let extensions = Extensions::of_certificate(certificate)?;
    let Some(names) = extensions.get(extensions::SUBJECT_ALT_NAME) else {
        return Some(BTreeSet::new());
    };
    let names = ber::parse(&names.value, |all| all.collect_sequence_of(|one| one.read_der()));
    Some(names.ok()?.into_iter().collect())
}
