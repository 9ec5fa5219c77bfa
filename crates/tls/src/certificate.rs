//! The contents of an X.509 certificate, parsed by OpenSSL. Module `trust` decides whether to trust it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::x509::{GeneralNameRef, X509, X509Ref};
use ottla_types::WallTime;

use crate::extensions::{self, Extensions};
use crate::{ber, name};

/// What a certificate says of its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateFacts {
    /// Distinguished name of the owner as Java prints it (RFC 2253), for example `CN=alice,OU=Clients`.
    pub name: String,
    /// The same of the issuer.
    pub issuer: String,
    /// When it begins to be valid.
    pub begins: WallTime,
    /// When it ceases to be valid.
    pub expires: WallTime,
    /// Names and addresses of the hosts that it is for. Older ones have a host in their own name instead.
    pub hosts: Vec<String>,
}

/// So many days before the end of a certificate it is time to renew it.
pub const RENEWAL_DAYS: i64 = 30;

impl CertificateFacts {
    /// Whole days until it ceases to be valid; negative if it has.
    pub fn days_left(&self, now: WallTime) -> i64 {
        (self.expires.as_millis() - now.as_millis()).div_euclid(86_400_000)
    }
}

/// Reads a certificate in DER, for example one that a client has shown; `None` if it is none.
pub fn certificate_facts(certificate: &[u8]) -> Option<CertificateFacts> {
    let parsed = X509::from_der(certificate).ok()?;
    Some(CertificateFacts {
        name: name::rfc2253(parsed.subject_name())?,
        issuer: name::rfc2253(parsed.issuer_name())?,
        begins: wall_time(parsed.not_before())?,
        expires: wall_time(parsed.not_after())?,
        hosts: hosts(&parsed),
    })
}

/// The distinguished name of a certificate's owner, as Kafka makes a principal of it; `None` if it is no certificate.
pub fn distinguished_name(certificate: &[u8]) -> Option<String> {
    name::rfc2253(X509::from_der(certificate).ok()?.subject_name())
}

/// The subject, for messages.
pub(crate) fn subject(certificate: &X509Ref) -> String {
    name::rfc2253(certificate.subject_name()).unwrap_or_default()
}

/// `None` if the date is malformed.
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

/// The subject alternative names of all types, encoded; `None` if the extension is malformed.
pub(crate) fn alternative_names(certificate: &X509Ref) -> Option<BTreeSet<Vec<u8>>> {
    let extensions = Extensions::of_certificate(certificate)?;
    let Some(names) = extensions.get(extensions::SUBJECT_ALT_NAME) else {
        return Some(BTreeSet::new());
    };
    let names = ber::parse(&names.value, |all| all.collect_sequence_of(|one| one.read_der()));
    Some(names.ok()?.into_iter().collect())
}
