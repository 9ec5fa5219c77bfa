//! Issues certificates for clusters that have no CA of their own: a self-signed CA, and those of nodes.
//!
//! Keys are on P-256, which every Kafka client supports. Nothing is written here: the caller has the files.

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
use crate::error::{Fault, TlsError};
use crate::pem;

/// For how long a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// When it begins.
    pub begins: WallTime,
    /// When it ends.
    pub expires: WallTime,
}

/// A certificate with its private key, in PEM.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its key, not encrypted.
    pub key: Secret,
}

/// The CA that signs the certificates of a cluster's nodes.
pub struct Authority {
    certificate: X509,
    key: PKey<Private>,
    issued: Issued,
    expires: WallTime,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Authority {
    /// A new self-signed one with this common name.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn new(name: &str, validity: Validity) -> Result<Self, TlsError> {
        let create = || {
            let (mut builder, key) = begin(name, validity)?;
            builder.set_issuer_name(&*common_name(name)?)?;
            // It may issue certificates of nodes, but not of other CAs.
            builder
                .append_extension(BasicConstraints::new().critical().ca().pathlen(0).build()?)?;
            builder
                .append_extension(KeyUsage::new().critical().key_cert_sign().crl_sign().build()?)?;
            builder.sign(&key, MessageDigest::sha256())?;
            let certificate = builder.build();
            let issued = to_pem(&certificate, &key)?;
            Ok(Self { certificate, key, issued, expires: validity.expires })
        };
        create().map_err(not_issued)
    }

    /// One that was created earlier, from its files.
    ///
    /// # Errors
    /// They are corrupt or do not belong together. `place` is named then.
    pub fn open(certificate: &str, key: &Secret, place: &str) -> Result<Self, TlsError> {
        let issued = Issued { certificate: certificate.to_owned(), key: key.clone() };
        let malformed = |reason| Fault::malformed(reason).at(place);
        let found = pem::certificates(certificate).map_err(|fault| fault.at(place))?;
        let certificate =
            found.into_iter().next().ok_or_else(|| malformed("it has no certificate"))?;
        let expires = wall_time(certificate.not_after());
        let expires = expires.ok_or_else(|| malformed("its certificate is corrupt"))?;
        let key = pem::private_key(key.expose(), None).map_err(|fault| fault.at(place))?;
        let key = key.ok_or_else(|| TlsError::NoPrivateKey { place: place.to_owned() })?;
        if !certificate.public_key().is_ok_and(|public| public.public_eq(&key)) {
            let (place, name) = (place.to_owned(), subject(&certificate));
            return Err(TlsError::KeyDoesNotFit { place, name });
        }
        Ok(Self { certificate, key, issued, expires })
    }

    /// Its certificate, which clients and nodes trust, and its key, which signs others.
    pub fn files(&self) -> &Issued {
        &self.issued
    }

    /// A server and client certificate with this common name, for these host names and addresses. It expires with the CA at
    /// the latest.
    ///
    /// # Errors
    /// One of them is no host name, or the system gives no random numbers.
    pub fn issue(
        &self,
        name: &str,
        hosts: &[String],
        validity: Validity,
    ) -> Result<Issued, TlsError> {
        let mut names = SubjectAlternativeName::new();
        for host in hosts {
            match ServerName::try_from(host.as_str()) {
                Ok(ServerName::IpAddress(_)) => names.ip(host),
                Ok(_) => names.dns(host),
                Err(_) => return Err(TlsError::Setting(format!("{host:?} is no name of a host"))),
            };
        }
        let validity = Validity { expires: validity.expires.min(self.expires), ..validity };
        let create = || {
            let (mut builder, key) = begin(name, validity)?;
            builder.set_issuer_name(self.certificate.subject_name())?;
            let context = builder.x509v3_context(Some(&self.certificate), None);
            let extensions = [
                BasicConstraints::new().critical().build()?,
                KeyUsage::new().critical().digital_signature().build()?,
                ExtendedKeyUsage::new().server_auth().client_auth().build()?,
                AuthorityKeyIdentifier::new().keyid(false).build(&context)?,
            ];
            let names = (!hosts.is_empty()).then(|| names.build(&context)).transpose()?;
            extensions.into_iter().chain(names).try_for_each(|it| builder.append_extension(it))?;
            builder.sign(&self.key, MessageDigest::sha256())?;
            to_pem(&builder.build(), &key)
        };
        create().map_err(not_issued)
    }
}

fn not_issued(error: ErrorStack) -> TlsError {
    TlsError::Setting(format!("the certificate cannot be issued: {error}"))
}

/// A new key, and a certificate for it that still lacks its issuer and usage.
fn begin(name: &str, validity: Validity) -> Result<(X509Builder, PKey<Private>), ErrorStack> {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    let key = PKey::from_ec_key(EcKey::generate(&curve)?)?;
    let mut serial = BigNum::new()?;
    serial.rand(127, MsbOption::ONE, false)?;
    let time = |at: WallTime| Asn1Time::from_unix(at.as_millis().div_euclid(1000));
    let mut builder = X509::builder()?;
    // Version 3.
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
    // With an explicit type, a host name may be longer than the 64 characters of X.520.
    builder.append_entry_by_nid_with_type(Nid::COMMONNAME, name, Asn1Type::UTF8STRING)?;
    Ok(builder.build())
}

fn to_pem(certificate: &X509, key: &PKey<Private>) -> Result<Issued, ErrorStack> {
    let text = |ascii: Vec<u8>| String::from_utf8(ascii).expect("PEM is ASCII");
    let key = text(key.private_key_to_pem_pkcs8()?).into();
    Ok(Issued { certificate: text(certificate.to_pem()?), key })
}
