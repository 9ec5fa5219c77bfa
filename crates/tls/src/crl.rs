//! A certificate revocation list (RFC 5280, section 5), parsed and verified by OpenSSL.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use openssl::pkey::{PKey, Public};
use openssl::x509::{CrlStatus, X509, X509Crl, X509Ref};
use ottla_types::WallTime;
use yasna::{ASN1Result, Tag};

use crate::certificate::wall_time;
use crate::error::{StoreError, TlsError};
use crate::extensions::{Extensions, ISSUING_DISTRIBUTION_POINT};
use crate::trust::is_same_name;
use crate::{ber, pem, x500_name};

/// The tolerated skew between the CA's clock and the local clock, as in Java.
const CLOCK_SKEW: Duration = Duration::from_secs(15 * 60);

/// A certificate revocation list. Its signature is verified when it is used.
#[derive(Clone)]
pub struct Crl {
    list: Arc<X509Crl>,
    /// The SHA-256 of the list, used for equality instead of comparing the entire list.
    digest: [u8; 32],
    /// The key that verified the signature, and the list's scope. Cached, since computing either reads the entire list.
    verified: Arc<OnceLock<(PKey<Public>, Option<CrlScope>)>>,
}

impl Crl {
    /// Parses one DER list, or any number of PEM lists. `place` names the source in errors.
    ///
    /// # Errors
    /// Fails if there is no list or a list is corrupt.
    pub fn parse_all(bytes: &[u8], place: &str) -> Result<Vec<Self>, TlsError> {
        const DER_SEQUENCE_TAG: u8 = 0x30;

        // Tell DER from PEM by a zero byte: PEM text has none, whereas the signature of a DER CRL begins with one.
        let is_binary = bytes.contains(&0);
        if is_binary && bytes.first() != Some(&DER_SEQUENCE_TAG) {
            return Err(StoreError::malformed(pem::NOT_TEXT).with_location(place));
        }
        if is_binary || bytes.is_empty() {
            return Ok(vec![Self::parse_der(bytes, place)?]);
        }

        let text = String::from_utf8_lossy(bytes);
        let sections =
            pem::parse_sections(&text, "X509 CRL").map_err(|error| error.with_location(place))?;
        if sections.is_empty() {
            // It has no PEM CRL section, so let the DER parser report the error.
            return Ok(vec![Self::parse_der(bytes, place)?]);
        }
        sections.iter().map(|section| Self::parse_der(&section.bytes, place)).collect()
    }

    fn parse_der(der: &[u8], place: &str) -> Result<Self, TlsError> {
        let malformed = |reason| StoreError::malformed(reason).with_location(place);

        let list = X509Crl::from_der(der)
            .map_err(|_| malformed("it is corrupt or contains no CRL in PEM or DER format"))?;
        if list.to_der().is_ok_and(|encoded| encoded.len() < der.len()) {
            return Err(malformed(
                "it has trailing bytes after its CRL; a file with several CRLs must be in PEM format",
            ));
        }

        Ok(Self {
            list: Arc::new(list),
            digest: openssl::sha::sha256(der),
            verified: Arc::default(),
        })
    }

    /// Whether a cache must keep this CRL in addition to the newly `fetched` ones, so that a stale mirror cannot undo a
    /// revocation. True if this CRL has been verified and has not expired, and no fetched CRL of the same CA and scope
    /// is at least as new.
    pub fn must_stay_cached(&self, fetched: &[Self], now: WallTime) -> bool {
        let Some((key, scope)) = self.verified.get() else { return false };
        let replaces = |new: &Self| {
            is_same_name(new.list.issuer_name(), self.list.issuer_name())
                && self.list.last_update() <= new.list.last_update()
                && new.is_signed_with(key.clone())
                && new.is_in_effect(now)
                && new
                    .verified
                    .get()
                    .is_some_and(|(_, new)| new == scope || *new == Some(CrlScope::default()))
        };
        self.next_update().is_some_and(|it| now < it) && !fetched.iter().any(replaces)
    }

    /// The CA's distinguished name.
    pub fn issuer(&self) -> String {
        x500_name::format_rfc2253(self.list.issuer_name()).unwrap_or_default()
    }

    /// When the CA will issue the next list. This list expires 15 minutes later, to allow for clock skew.
    pub fn next_update(&self) -> Option<WallTime> {
        wall_time(self.list.next_update()?)
    }

    /// Whether the list has an entry for the certificate. Checks neither the signature nor the dates.
    pub(crate) fn is_listed(&self, certificate: &X509) -> bool {
        self.matches_issuer_of(certificate)
            && matches!(self.list.get_by_cert(certificate), CrlStatus::Revoked(_))
    }

    fn is_in_effect(&self, now: WallTime) -> bool {
        wall_time(self.list.last_update()).is_some_and(|it| it <= now.plus(CLOCK_SKEW))
    }

    pub(crate) fn matches_issuer_of(&self, certificate: &X509Ref) -> bool {
        is_same_name(self.list.issuer_name(), certificate.issuer_name())
    }

    pub(crate) fn is_signed_by(&self, issuer: &X509Ref) -> bool {
        issuer.public_key().is_ok_and(|key| self.is_signed_with(key))
    }

    fn is_signed_with(&self, key: PKey<Public>) -> bool {
        if let Some((verified_key, _)) = self.verified.get() {
            return verified_key.public_eq(&key);
        }
        let is_valid = self.list.verify(&key).unwrap_or(false);
        if is_valid {
            self.verified.get_or_init(|| (key, CrlScope::of(&self.list)));
        }
        is_valid
    }

    /// Checks that the list is current and covers the certificate, so that a certificate it does not list is known not
    /// to be revoked. Call [`Self::is_signed_by`] first, which computes the scope.
    pub(crate) fn check_covers(&self, certificate: &X509Ref, now: WallTime) -> Result<(), String> {
        if !self.is_in_effect(now) {
            return Err(format!("its CRL is not valid before {}", self.list.last_update()));
        }
        let Some(next_update) = self.list.next_update() else {
            return Err("its CRL has no nextUpdate".to_owned());
        };
        if self.next_update().is_none_or(|it| it.plus(CLOCK_SKEW) <= now) {
            return Err(format!("its CRL expired on {next_update}"));
        }
        match self.verified.get() {
            Some((_, Some(scope))) if scope.includes(certificate) => Ok(()),
            Some((_, Some(_))) => Err("its CRL covers only other certificates of the CA".to_owned()),
            _ => Err("its CRL is a delta, indirect or per-reason CRL, or has an unknown critical extension".to_owned()),
        }
    }
}

impl PartialEq for Crl {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl fmt::Debug for Crl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Crl").field("issuer", &self.issuer()).finish_non_exhaustive()
    }
}

/// The certificates for which a CRL lists every revocation (RFC 5280, section 5.2.5).
#[derive(Default, PartialEq)]
struct CrlScope {
    /// If set, only certificates that name one of these distribution points.
    urls: Option<Vec<Vec<u8>>>,
    excludes_cas: bool,
    excludes_end_entities: bool,
}

impl CrlScope {
    /// Returns `None` for a CRL that cannot be relied on: a delta CRL, an indirect CRL, one that covers only some
    /// revocation reasons, or one with an unknown critical extension.
    fn of(list: &X509Crl) -> Option<Self> {
        let mut scope = Self::default();
        for extension in Extensions::of_crl(list)?.0 {
            if extension.oid == ISSUING_DISTRIBUTION_POINT {
                scope = Self::parse(&extension.value).ok()?;
            } else if extension.is_critical {
                return None;
            }
        }
        Some(scope)
    }

    /// Parses an issuing distribution point. Fails on fields that make the CRL partial or indirect.
    fn parse(der: &[u8]) -> ASN1Result<Self> {
        ber::parse(der, |value| {
            value.read_sequence(|fields| {
                let names = fields.read_optional(|point| {
                    point.read_tagged(Tag::context(0), |name| {
                        name.read_tagged_implicit(Tag::context(0), |full_name| {
                            full_name.collect_sequence_of(|it| it.read_tagged_der())
                        })
                    })
                })?;
                let mut flag = |tag| {
                    let flag = fields.read_optional(|field| {
                        field.read_tagged_implicit(Tag::context(tag), |it| it.read_bool())
                    });
                    flag.map(Option::unwrap_or_default)
                };
                let urls = names.map(|names| {
                    let urls = names.iter().filter(|name| name.tag() == Tag::context(6));
                    urls.map(|name| name.value().to_vec()).collect()
                });
                Ok(Self { urls, excludes_cas: flag(1)?, excludes_end_entities: flag(2)? })
            })
        })
    }

    fn includes(&self, certificate: &X509Ref) -> bool {
        let Some(extensions) = Extensions::of_certificate(certificate) else { return false };
        let is_excluded =
            if extensions.is_ca() { self.excludes_cas } else { self.excludes_end_entities };
        let is_named = |urls: &Vec<Vec<u8>>| {
            distribution_points(certificate)
                .iter()
                .any(|point| urls.iter().any(|it| it == point.as_bytes()))
        };
        !is_excluded && self.urls.as_ref().is_none_or(is_named)
    }
}

/// The URLs of a certificate's CRL distribution points.
pub(crate) fn distribution_points(certificate: &X509Ref) -> Vec<String> {
    let points = certificate.crl_distribution_points();
    let names = points.iter().flatten().filter_map(|point| point.distpoint()?.fullname()).flatten();
    names.filter_map(|name| name.uri().map(str::to_owned)).collect()
}
