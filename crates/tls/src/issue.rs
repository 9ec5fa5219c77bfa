//! Issues certificates for clusters without their own CA: a self-signed CA certificate and node certificates.
//!
//! Keys use P-256, which every Kafka client supports. This module writes no files; the caller does.

use openssl::asn1::{Asn1Time, Asn1Type};
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
    SubjectKeyIdentifier,
};
use openssl::x509::{X509, X509Builder, X509Name};
use ottla_types::{Secret, WallTime};
use rustls::pki_types::ServerName;

use crate::certificate::{subject, wall_time};
use crate::error::{StoreError, TlsError};
use crate::pem;

/// A certificate's validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period.
    pub begins: WallTime,
    /// The end of the period.
    pub expires: WallTime,
}

/// A certificate with its private key, in PEM.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: String,
    /// The unencrypted private key.
    pub key: Secret,
}

/// The CA that signs the certificates of a cluster's nodes.
pub struct Authority {
    certificate: X509,
    key: PKey<Private>,
    issued: IssuedCertificate,
    expires: WallTime,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates a self-signed CA with this common name.
    ///
    /// # Errors
    /// Fails if the system's random number generator is unavailable.
    pub fn new(name: &str, validity: Validity) -> Result<Self, TlsError> {
        let create = || {
            let (mut builder, key) = start_certificate(name, validity)?;
            builder.set_issuer_name(&*common_name(name)?)?;
            // The CA may issue node certificates, but no intermediate CAs.
            builder
                .append_extension(BasicConstraints::new().critical().ca().pathlen(0).build()?)?;
            builder
                .append_extension(KeyUsage::new().critical().key_cert_sign().crl_sign().build()?)?;
            builder.sign(&key, MessageDigest::sha256())?;
            let certificate = builder.build();
            let issued = to_pem(&certificate, &key)?;
            Ok(Self { certificate, key, issued, expires: validity.expires })
        };
        create().map_err(issue_error)
    }

    /// Loads an existing CA from its PEM certificate and key.
    ///
    /// # Errors
    /// Fails if they are corrupt or do not match. `place` names them in the error.
    pub fn open(certificate: &str, key: &Secret, place: &str) -> Result<Self, TlsError> {
        let issued = IssuedCertificate { certificate: certificate.to_owned(), key: key.clone() };
        let malformed = |reason| StoreError::malformed(reason).with_location(place);
        let found =
            pem::parse_certificates(certificate).map_err(|error| error.with_location(place))?;
        let certificate =
            found.into_iter().next().ok_or_else(|| malformed("it has no certificate"))?;

        let expires = wall_time(certificate.not_after());
        let expires = expires.ok_or_else(|| malformed("its certificate is corrupt"))?;

        let key = pem::parse_private_key(key.expose(), None)
            .map_err(|error| error.with_location(place))?;
        let key = key.ok_or_else(|| TlsError::NoPrivateKey { place: place.to_owned() })?;
        if !certificate.public_key().is_ok_and(|public| public.public_eq(&key)) {
            let place = place.to_owned();
            let name = subject(&certificate);
            return Err(TlsError::KeyDoesNotFit { place, name });
        }

        Ok(Self { certificate, key, issued, expires })
    }

    /// The CA certificate, which clients and nodes trust, and its signing key, both in PEM.
    pub fn certificate_and_key(&self) -> &IssuedCertificate {
        &self.issued
    }

    /// Issues a certificate, valid for both server and client authentication, with the common name `name` and `hosts`
    /// (host names or IP addresses) as subject alternative names. It expires no later than the CA.
    ///
    /// # Errors
    /// Fails if a host is invalid or the system's random number generator is unavailable.
    pub fn issue(
        &self,
        name: &str,
        hosts: &[String],
        validity: Validity,
    ) -> Result<IssuedCertificate, TlsError> {
        let mut names = SubjectAlternativeName::new();
        for host in hosts {
            match ServerName::try_from(host.as_str()) {
                Ok(ServerName::IpAddress(_)) => names.ip(host),
                Ok(_) => names.dns(host),
                Err(_) => {
                    return Err(TlsError::Setting(format!(
                        "{host:?} is not a valid host name or IP address"
                    )));
                }
            };
        }

        let validity = Validity { expires: validity.expires.min(self.expires), ..validity };
        let create = || {
            let (mut builder, key) = start_certificate(name, validity)?;
            builder.set_issuer_name(self.certificate.subject_name())?;

            let context = builder.x509v3_context(Some(&self.certificate), None);
            let extensions = [
                BasicConstraints::new().critical().build()?,
                KeyUsage::new().critical().digital_signature().build()?,
                ExtendedKeyUsage::new().server_auth().client_auth().build()?,
                AuthorityKeyIdentifier::new().keyid(false).build(&context)?,
            ];
            let alternative_names =
                if hosts.is_empty() { None } else { Some(names.build(&context)?) };
            for extension in extensions.into_iter().chain(alternative_names) {
                builder.append_extension(extension)?;
            }

            builder.sign(&self.key, MessageDigest::sha256())?;
            to_pem(&builder.build(), &key)
        };
        create().map_err(issue_error)
    }
}

fn issue_error(error: ErrorStack) -> TlsError {
    TlsError::Setting(format!("failed to issue the certificate: {error}"))
}

/// Generates a key, and starts a certificate for it that still lacks its issuer and key usage.
fn start_certificate(
    name: &str,
    validity: Validity,
) -> Result<(X509Builder, PKey<Private>), ErrorStack> {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    let key = PKey::from_ec_key(EcKey::generate(&curve)?)?;

    let mut serial = BigNum::new()?;
    serial.rand(127, MsbOption::ONE, false)?;

    let time = |at: WallTime| Asn1Time::from_unix(at.as_millis().div_euclid(1000));
    let mut builder = X509::builder()?;
    // X.509 version 3 is encoded as 2.
    builder.set_version(2)?;
    builder.set_serial_number(&*serial.to_asn1_integer()?)?;
    builder.set_subject_name(&*common_name(name)?)?;
    builder.set_not_before(&*time(validity.begins)?)?;
    builder.set_not_after(&*time(validity.expires)?)?;
    builder.set_pubkey(&key)?;

    let key_id = SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?;
    builder.append_extension(key_id)?;
    Ok((builder, key))
}

fn common_name(name: &str) -> Result<X509Name, ErrorStack> {
    let mut builder = X509Name::builder()?;
    // Naming the string type makes OpenSSL skip X.520's 64-character limit, which host names can exceed.
    builder.append_entry_by_nid_with_type(Nid::COMMONNAME, name, Asn1Type::UTF8STRING)?;
    Ok(builder.build())
}

fn to_pem(certificate: &X509, key: &PKey<Private>) -> Result<IssuedCertificate, ErrorStack> {
    let text = |ascii: Vec<u8>| String::from_utf8(ascii).expect("PEM is ASCII");
    let key = text(key.private_key_to_pem_pkcs8()?).into();
    Ok(IssuedCertificate { certificate: text(certificate.to_pem()?), key })
}
