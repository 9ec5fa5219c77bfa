//! Decides whether a peer's certificate is trusted. OpenSSL validates the path and the host name; the policy is Java's.

use std::ffi::c_int;
use std::net::IpAddr;
use std::sync::OnceLock;

use openssl::error::ErrorStack;
use openssl::nid::{Nid, SignatureAlgorithms};
use openssl::pkey::Id;
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam};
use openssl::x509::{
    X509, X509ExtendedKeyUsage, X509KeyUsage, X509NameRef, X509Ref, X509StoreContext,
    X509VerifyResult,
};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use crate::anchor::build_anchor;
use crate::certificate::{self, subject, wall_time};
use crate::error::rejection_error;
use crate::extensions::{Extensions, NAME_CONSTRAINTS, NETSCAPE_CERT_TYPE};
use crate::revocation::RevocationChecker;
use crate::signature_scheme::{self, SUPPORTED_KEYS};

/// The longest chain that a peer may send, as in Java.
pub(crate) const CHAIN_MAX: usize = 10;

/// OpenSSL's security level 2 requires 112 bits of security: no RSA keys below 2048 bits and no SHA-1 signatures.
const SECURITY_LEVEL: c_int = 2;

/// Results of `X509_verify_cert`, from `x509_vfy.h`.
const NOT_YET_VALID: c_int = 9;
const EXPIRED: c_int = 10;
const NO_ISSUER_ERRORS: [c_int; 5] = [2, 18, 19, 20, 21];
const TOO_WEAK: [c_int; 3] = [66, 67, 68];

/// The first byte of an encoded subject alternative name of type DNS.
const DNS_NAME_TAG: u8 = 0x82;

/// The side of the connection that a certificate authenticates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Client,
    Server,
}

/// A trust store with its revocation checks.
#[derive(Debug)]
pub(crate) struct TrustManager {
    /// Each trusted certificate with its anchor (see [`build_anchor`]). Anchors are built on first use, because a
    /// system store has about 150 certificates and a client needs only one.
    trusted: Vec<(X509, OnceLock<Option<X509>>)>,
    revocation: RevocationChecker,
}

impl TrustManager {
    pub(crate) fn new(certificates: Vec<X509>, revocation: RevocationChecker) -> Self {
        let trusted = certificates.into_iter().map(|it| (it, OnceLock::new())).collect();
        Self { trusted, revocation }
    }

    pub(crate) fn certificates(&self) -> impl Iterator<Item = &X509> {
        self.trusted.iter().map(|(certificate, _)| certificate)
    }

    /// Verifies everything except the host name. Returns the parsed certificate.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<X509, CertificateError> {
        if intermediates.len() >= CHAIN_MAX {
            return Err(rejection_error(format!(
                "the chain has more than {CHAIN_MAX} certificates"
            )));
        }

        let leaf = parse(leaf)?;
        if !leaf.public_key().is_ok_and(|key| signature_scheme::is_supported(&key)) {
            return Err(rejected_certificate_error(
                &leaf,
                &format!("its key is not supported; supported keys are {SUPPORTED_KEYS}"),
            ));
        }

        // As in Java, a directly trusted certificate needs no issuer and does not expire.
        if self.certificates().any(|trusted| *trusted == leaf) {
            self.check_not_revoked(&leaf)?;
            return Ok(leaf);
        }

        let intermediates = intermediates.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let (path, trusted) = self.build_path(&leaf, &intermediates, now)?;
        check_usage(&leaf, role).map_err(|reason| rejected_certificate_error(&leaf, reason))?;

        // `check_path` skips the anchor, so an anchor that is an intermediate CA is checked separately.
        if !is_self_issued(trusted) {
            self.check_not_revoked(trusted)?;
        }
        self.revocation.check_path(&path, now)?;
        Ok(leaf)
    }

    /// Checks that no CRL lists a trust store certificate, or any of its issuers in the store up to the root.
    fn check_not_revoked(&self, trusted: &X509) -> Result<(), CertificateError> {
        if !self.revocation.is_enabled() {
            return Ok(());
        }
        let mut current = trusted;
        for _ in 0..CHAIN_MAX {
            let issuer = self.certificates().find(|it| {
                is_same_name(it.subject_name(), current.issuer_name())
                    && it.public_key().is_ok_and(|key| current.verify(&key).unwrap_or(false))
            });
            self.revocation.check_trust_store_entry(current, issuer)?;
            let Some(issuer) = issuer.filter(|it| !is_self_issued(it)) else { break };
            current = issuer;
        }
        Ok(())
    }

    /// Returns the shortest validated path from `leaf` to an anchor, and that anchor's certificate in the trust store.
    /// Each anchor is tried separately, because OpenSSL tries only the first with a given name, and during a CA
    /// rotation two anchors often share a name.
    fn build_path(
        &self,
        leaf: &X509,
        intermediates: &[X509],
        now: UnixTime,
    ) -> Result<(Vec<X509>, &X509), CertificateError> {
        let is_candidate = |trusted: &X509| {
            let mut sent = [leaf].into_iter().chain(intermediates);
            sent.any(|it| is_same_name(it.issuer_name(), trusted.subject_name()))
        };

        let mut paths = Vec::new();
        let mut last_error = CertificateError::UnknownIssuer;
        for (trusted, lazy_anchor) in
            self.trusted.iter().filter(|(trusted, _)| is_candidate(trusted))
        {
            let Some(anchor) = lazy_anchor.get_or_init(|| build_anchor(trusted)) else { continue };

            // A failure of OpenSSL itself ends the search, whereas an invalid path only rules out this anchor.
            let validation = validate_path_to_anchor(leaf, intermediates, anchor, now)
                .map_err(|error| rejected_certificate_error(leaf, &error.to_string()))?;
            match validation {
                Ok(path) => paths.push((path, trusted)),
                Err((result, _)) if NO_ISSUER_ERRORS.contains(&result.as_raw()) => {}
                Err((result, offending)) => {
                    last_error = to_certificate_error(result, &offending, now)
                }
            }
        }

        paths.into_iter().min_by_key(|(path, _)| path.len()).ok_or(last_error)
    }
}

fn validate_path_to_anchor(
    leaf: &X509,
    intermediates: &[X509],
    anchor: &X509,
    now: UnixTime,
) -> Result<PathValidationResult, ErrorStack> {
    let configure = |parameters: &mut X509VerifyParam| {
        parameters.set_time(now.as_secs().try_into().unwrap_or_default());
        parameters.set_auth_level(SECURITY_LEVEL);
        parameters.set_flags(X509VerifyFlags::POLICY_CHECK)
    };

    if is_signed_by_same_subject_anchor(leaf, anchor) {
        // OpenSSL builds no path in this case, so it validates the leaf as its own anchor.
        let validation = validate_path(leaf, intermediates, leaf, configure)?;
        return Ok(validation.map(|_| vec![leaf.clone(), anchor.clone()]));
    }
    validate_path(leaf, intermediates, anchor, configure)
}

fn is_self_issued(certificate: &X509Ref) -> bool {
    is_same_name(certificate.issuer_name(), certificate.subject_name())
}

/// Whether `anchor` signed `leaf` and both have the same subject, as when both were issued for `CN=localhost`. OpenSSL
/// mistakes such a leaf for a self-signed one and builds no path, so the signature is verified here and the caller has
/// OpenSSL validate the leaf alone. Returns false if the anchor has name constraints, because validating the leaf alone
/// would bypass them.
fn is_signed_by_same_subject_anchor(leaf: &X509Ref, anchor: &X509Ref) -> bool {
    let algorithm = leaf.signature_algorithm().object().nid();
    let is_strong = |it: SignatureAlgorithms| {
        [Nid::SHA256, Nid::SHA384, Nid::SHA512].contains(&it.digest)
            || [Id::ED25519, Id::ED448].contains(&Id::from_raw(it.pkey.as_raw()))
    };
    is_self_issued(leaf)
        && is_same_name(leaf.issuer_name(), anchor.subject_name())
        && algorithm.signature_algorithms().is_some_and(is_strong)
        && Extensions::of_certificate(anchor).is_some_and(|it| it.get(NAME_CONSTRAINTS).is_none())
        && anchor.public_key().is_ok_and(|key| {
            signature_scheme::is_supported(&key) && leaf.verify(&key).unwrap_or(false)
        })
}

/// The validated path, or OpenSSL's error with the offending certificate.
type PathValidationResult = Result<Vec<X509>, (X509VerifyResult, X509)>;

fn validate_path(
    leaf: &X509Ref,
    intermediates: &[X509],
    anchor: &X509Ref,
    configure: impl FnOnce(&mut X509VerifyParam) -> Result<(), ErrorStack>,
) -> Result<PathValidationResult, ErrorStack> {
    let mut parameters = X509VerifyParam::new()?;
    // The anchor may be an intermediate CA.
    parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    configure(&mut parameters)?;

    let mut store = X509StoreBuilder::new()?;
    store.set_param(&parameters)?;
    store.add_cert(anchor.to_owned())?;

    let mut untrusted = Stack::new()?;
    intermediates.iter().try_for_each(|it| untrusted.push(it.clone()))?;

    X509StoreContext::new()?.init(&store.build(), leaf, &untrusted, |context| {
        if context.verify_cert()? {
            return Ok(Ok(context.chain().into_iter().flatten().map(X509Ref::to_owned).collect()));
        }
        // Clear the thread's error queue, or these errors would be reported with the next failure.
        drop(ErrorStack::get());
        Ok(Err((context.error(), context.current_cert().unwrap_or(leaf).to_owned())))
    })
}

fn to_certificate_error(
    result: X509VerifyResult,
    offending: &X509Ref,
    time: UnixTime,
) -> CertificateError {
    let unix_time = |date| {
        let millis = wall_time(date).and_then(|it| u64::try_from(it.as_millis()).ok());
        UnixTime::since_unix_epoch(std::time::Duration::from_millis(millis.unwrap_or_default()))
    };
    match result.as_raw() {
        EXPIRED => {
            CertificateError::ExpiredContext { time, not_after: unix_time(offending.not_after()) }
        }
        NOT_YET_VALID => CertificateError::NotValidYetContext {
            time,
            not_before: unix_time(offending.not_before()),
        },
        code if TOO_WEAK.contains(&code) => {
            let advice = "SHA-1 and RSA below 2048 bits are not accepted; reissue the certificate";
            rejected_certificate_error(offending, &format!("{result}; {advice}"))
        }
        _ => rejected_certificate_error(offending, result.error_string()),
    }
}

/// Checks that the key usage extensions allow `role`, like Java's `EndEntityChecker`. OpenSSL's purpose checks are not
/// used, because they reject `anyExtendedKeyUsage` and also apply to CA certificates.
fn check_usage(leaf: &X509Ref, role: Role) -> Result<(), &'static str> {
    use X509ExtendedKeyUsage as Usage;
    let (usages, netscape_bit, missing) = match role {
        Role::Client => (Usage::SSL_CLIENT, 0x80, "its extendedKeyUsage lacks clientAuth"),
        Role::Server => {
            (Usage::SSL_SERVER | Usage::SGC, 0x40, "its extendedKeyUsage lacks serverAuth")
        }
    };

    if leaf.key_usage().is_some_and(|it| !it.contains(X509KeyUsage::DIGITAL_SIGNATURE)) {
        return Err("its keyUsage lacks digitalSignature");
    }
    if leaf.extended_key_usage().is_some_and(|it| !it.intersects(usages | Usage::ANYEKU)) {
        return Err(missing);
    }

    let extensions = Extensions::of_certificate(leaf).ok_or("its extensions are malformed")?;
    let Some(netscape) = extensions.get(NETSCAPE_CERT_TYPE) else { return Ok(()) };
    match yasna::parse_ber(&netscape.value, |bits| bits.read_bitvec_bytes()) {
        Ok((bits, _)) if bits.first().is_some_and(|it| it & netscape_bit != 0) => Ok(()),
        _ if role == Role::Client => Err("its nsCertType lacks client"),
        _ => Err("its nsCertType lacks server"),
    }
}

/// Checks that the host matches a subject alternative name, or the common name if the certificate has no DNS names.
pub(crate) fn check_host(leaf: &X509Ref, host: &ServerName<'_>) -> Result<(), CertificateError> {
    let is_dns_name = |name: &Vec<u8>| name.first() == Some(&DNS_NAME_TAG);
    let lacks_dns_name =
        certificate::alternative_names(leaf).is_some_and(|all| !all.iter().any(is_dns_name));

    // Use the certificate as its own anchor, so that only the name is checked.
    let outcome = validate_path(leaf, &[], leaf, |parameters| {
        parameters.set_flags(X509VerifyFlags::NO_CHECK_TIME | X509VerifyFlags::IGNORE_CRITICAL)?;
        parameters.set_hostflags(match lacks_dns_name {
            true => X509CheckFlags::ALWAYS_CHECK_SUBJECT,
            false => X509CheckFlags::NEVER_CHECK_SUBJECT,
        });
        match host {
            ServerName::IpAddress(address) => parameters.set_ip(IpAddr::from(*address)),
            name => parameters.set_host(name.to_str().trim_end_matches('.')),
        }
    });
    if matches!(outcome, Ok(Ok(_))) {
        return Ok(());
    }

    let mut presented = certificate::hosts(leaf);
    if presented.is_empty() {
        presented.push(subject(leaf));
    }
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
}

pub(crate) fn parse(der: &CertificateDer<'_>) -> Result<X509, CertificateError> {
    X509::from_der(der).map_err(|_| CertificateError::BadEncoding)
}

/// Compares names according to RFC 5280, ignoring case, spaces and string types.
pub(crate) fn is_same_name(one: &X509NameRef, other: &X509NameRef) -> bool {
    one.try_cmp(other).is_ok_and(std::cmp::Ordering::is_eq)
}

pub(crate) fn rejected_certificate_error(certificate: &X509Ref, reason: &str) -> CertificateError {
    rejection_error(format!("{:?}: {reason}", subject(certificate)))
}
