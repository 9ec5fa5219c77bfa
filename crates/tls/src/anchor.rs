//! Trust anchors: the certificates in a trust store that may issue other certificates.
//!
//! In Java an anchor is just a name and a key (RFC 5280, section 6.1.1). OpenSSL also checks the anchor certificate's
//! validity period, path length and critical extensions, which would lock out clients that Kafka accepts. OpenSSL
//! therefore gets a copy without these restrictions. The copy does keep name constraints, although Java ignores them.

use openssl::asn1::{Asn1Object, Asn1OctetString, Asn1Time};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::x509::extension::BasicConstraints;
use openssl::x509::{X509, X509Extension, X509KeyUsage, X509Ref};

use crate::extensions::{Extensions, NAME_CONSTRAINTS};

/// Builds the certificate that represents an anchor in OpenSSL's store. Returns `None` if `certificate` may not issue
/// certificates. Without that check, a client whose certificate is in the trust store could issue one for any name.
pub(crate) fn build_anchor(certificate: &X509Ref) -> Option<X509> {
    let extensions = Extensions::of_certificate(certificate)?;
    // X.509 versions 1 and 2 (encoded as 0 and 1) have no extensions to mark a CA, so they count as CAs.
    let is_ca = certificate.version() < 2 || extensions.is_ca();
    let may_sign =
        certificate.key_usage().is_none_or(|it| it.contains(X509KeyUsage::KEY_CERT_SIGN));
    (is_ca && may_sign).then(|| copy_as_anchor(certificate, &extensions).ok())?
}

fn copy_as_anchor(certificate: &X509Ref, extensions: &Extensions) -> Result<X509, ErrorStack> {
    let extension = |name: &str, value: &[u8]| {
        let oid = Asn1Object::from_str(name)?;
        let value = Asn1OctetString::new_from_bytes(value)?;
        X509Extension::new_from_der(&oid, false, &value)
    };

    let mut anchor_copy = X509::builder()?;
    anchor_copy.set_version(2)?;
    anchor_copy.set_subject_name(certificate.subject_name())?;
    anchor_copy.set_pubkey(&*certificate.public_key()?)?;

    // Copy the issuer name, serial number and key identifier: issued certificates may identify their CA by these.
    anchor_copy.set_issuer_name(certificate.issuer_name())?;
    anchor_copy.set_serial_number(certificate.serial_number())?;
    if let Some(id) = certificate.subject_key_id() {
        let value = yasna::construct_der(|writer| writer.write_bytes(id.as_slice()));
        anchor_copy.append_extension(extension("subjectKeyIdentifier", &value)?)?;
    }

    anchor_copy.set_not_before(&*Asn1Time::from_unix(0)?)?;
    anchor_copy.set_not_after(&*Asn1Time::from_str("99991231235959Z")?)?;
    anchor_copy.append_extension(BasicConstraints::new().ca().build()?)?;
    if let Some(constraints) = extensions.get(NAME_CONSTRAINTS) {
        anchor_copy.append_extension(extension("nameConstraints", &constraints.value)?)?;
    }

    // Nothing verifies an anchor's signature, but a certificate must have one.
    anchor_copy.sign(&*PKey::generate_ed25519()?, MessageDigest::null())?;
    Ok(anchor_copy.build())
}
