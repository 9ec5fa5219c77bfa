//! Loads key stores and trust stores of any format into memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::{Arc, Weak};

use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use ottla_types::{Secret, WallTime};
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use crate::certificate::{parse_certificate_info, subject};
use crate::crl::Crl;
use crate::error::{StoreError, TlsError};
use crate::settings::{StoreType, TlsSettings};
use crate::signature_scheme::{PrivateKey, SUPPORTED_KEYS};
use crate::{default_trust, jks, pem, pkcs12};

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) alias: String,
    pub(crate) chain: Vec<X509>,
    /// The private key; `None` for a certificate-only entry. Always `None` in a trust store, whose keys are not
    /// decrypted.
    pub(crate) key: Option<PKey<Private>>,
}

/// The passwords of a store and of the keys in it.
#[derive(Clone, Copy)]
pub(crate) struct Passwords<'a> {
    pub(crate) store: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    /// False for a trust store: its keys are not needed, and may have a different password.
    pub(crate) decrypts_keys: bool,
}

impl<'a> Passwords<'a> {
    pub(crate) fn key(&self) -> Option<&'a str> {
        if self.decrypts_keys { self.key.or(self.store) } else { None }
    }
}

/// The stores loaded for a [`TlsSettings`]. The raw private keys are not kept here.
#[derive(Clone)]
pub(crate) struct Stores {
    pub(crate) identity: Option<Identity>,
    pub(crate) trusted: Option<Vec<X509>>,
    /// The certificates in the process's default trust store, if it is in use and readable. Kept only so that a reload
    /// can detect changes to that file.
    pub(crate) default_trusted: Option<Vec<X509>>,
    pub(crate) crls: Option<Arc<[Crl]>>,
}

/// The keys and certificates that a node presents to its peers.
#[derive(Clone)]
pub(crate) struct Identity {
    pub(crate) place: String,
    /// The alias and chain of every entry.
    pub(crate) entries: Vec<(String, Vec<X509>)>,
    pub(crate) keys: Vec<Arc<CertifiedKey>>,
}

impl Stores {
    pub(crate) fn load(settings: &TlsSettings) -> Result<Self, TlsError> {
        settings.check_stores()?;
        let identity = load_identity(settings)?;
        let trusted = load_trusted_certificates(settings)?;
        let default_trusted =
            trusted.is_none().then(default_trust::read_store).flatten().and_then(Result::ok);
        Ok(Self { identity, trusted, default_trusted, crls: load_crls(settings)? })
    }
}

/// The parsed CRL files in use, keyed by the SHA-256 of their contents. Listeners and reloads share them, because
/// parsing a CRL with a million entries takes seconds.
static PARSED_CRL_FILES: Mutex<BTreeMap<[u8; 32], Weak<[Crl]>>> = Mutex::new(BTreeMap::new());

pub(crate) fn load_crls(settings: &TlsSettings) -> Result<Option<Arc<[Crl]>>, TlsError> {
    let Some(path) = &settings.crl_file else { return Ok(None) };
    let place = format!("CRL file {}", path.display());
    let bytes = read(path, &place, MAX_CRL_FILE_MIB)?;
    let digest = openssl::sha::sha256(&bytes);
    let mut parsed = PARSED_CRL_FILES.lock();
    parsed.retain(|_, crls| crls.strong_count() > 0);
    let crls = match parsed.get(&digest).and_then(Weak::upgrade) {
        Some(crls) => crls,
        None => Crl::parse_all(&bytes, &place)?.into(),
    };
    parsed.insert(digest, Arc::downgrade(&crls));
    Ok(Some(crls))
}

fn load_identity(settings: &TlsSettings) -> Result<Option<Identity>, TlsError> {
    let key_password = settings.key_password.as_ref().map(Secret::expose);
    let (place, entries) = match (&settings.key, &settings.certificate_chain, &settings.key_store) {
        (Some(key), Some(chain), _) => {
            let place = "ssl.keystore.key".to_owned();
            let entries = parse_pem_identity(key.expose(), chain.expose(), key_password);
            (place, entries)
        }
        (_, _, Some(path)) => {
            let place = format!("key store {}", path.display());
            let bytes = read(path, &place, MAX_STORE_MIB)?;
            let entries = if settings.key_store_type == StoreType::Pem {
                pem::decode_text(&bytes)
                    .and_then(|text| parse_pem_identity(&text, &text, key_password))
            } else {
                let store = settings.key_store_password.as_ref().map(Secret::expose);
                parse_binary_store(
                    &bytes,
                    Passwords { store, key: key_password, decrypts_keys: true },
                )
            };
            (place, entries)
        }
        _ => return Ok(None),
    };

    let mut entries = entries.map_err(|error| error.with_location(&place))?;
    entries.sort_by(|a, b| a.alias.cmp(&b.alias));

    let mut keys = Vec::new();
    for entry in &entries {
        if let Some(key) = &entry.key {
            keys.push(certified_key(&entry.chain, key, &place)?);
        }
    }
    if keys.is_empty() {
        return Err(TlsError::NoPrivateKey { place });
    }

    let entries = entries.into_iter().map(|entry| (entry.alias, entry.chain)).collect();
    Ok(Some(Identity { place, entries, keys }))
}

pub(crate) fn load_trusted_certificates(
    settings: &TlsSettings,
) -> Result<Option<Vec<X509>>, TlsError> {
    let (place, found) = match (&settings.trust_certificates, &settings.trust_store) {
        (Some(text), _) => {
            ("ssl.truststore.certificates".to_owned(), pem::parse_certificates(text.expose()))
        }
        (_, Some(path)) => {
            let place = format!("trust store {}", path.display());
            let bytes = read(path, &place, MAX_STORE_MIB)?;
            let found = if settings.trust_store_type == StoreType::Pem {
                pem::decode_text(&bytes).and_then(|text| pem::parse_certificates(&text))
            } else {
                let store = settings.trust_store_password.as_ref().map(Secret::expose);
                let entries = parse_binary_store(
                    &bytes,
                    Passwords { store, key: None, decrypts_keys: false },
                );
                // As in Java, a key entry's own certificate is trusted, but its issuers are not.
                entries
                    .map(|all| all.into_iter().filter_map(|e| e.chain.into_iter().next()).collect())
            };
            (place, found)
        }
        _ => return Ok(None),
    };

    let found: Vec<_> = found.map_err(|error| error.with_location(&place))?;
    // Only an empty PEM store is an error. Kafka accepts an empty JKS or PKCS12 store, which trusts nothing.
    if found.is_empty() && settings.trust_store_type == StoreType::Pem {
        return Err(TlsError::NoCertificate { place, trusted: true });
    }
    Ok(Some(found))
}

/// Builds a PKCS12 trust store from a PEM certificate, for programs that cannot read PEM, such as Kafka clients before
/// 2.7. `salt` must be random.
///
/// # Errors
/// Fails if the PEM text contains no certificate.
pub fn trust_store(certificate: &str, password: &Secret, salt: &[u8]) -> Result<Vec<u8>, TlsError> {
    let place = "the certificate";
    let found = pem::parse_certificates(certificate).map_err(|error| error.with_location(place))?;
    let no_certificate = || TlsError::NoCertificate { place: place.to_owned(), trusted: true };
    let leaf = found.first().and_then(|leaf| leaf.to_der().ok()).ok_or_else(no_certificate)?;
    Ok(pkcs12::build_trust_store(&leaf, "ca", password.expose(), salt))
}

const MAX_STORE_MIB: u64 = 16;
const MAX_CRL_FILE_MIB: u64 = 512;

fn read(path: &Path, place: &str, max_mib: u64) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    let read_bounded = || {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let limit = max_mib << 20;

        if length <= limit {
            // A buffer that grows would leave copies of a key behind.
            let capacity = usize::try_from(length).unwrap_or_default();
            let mut bytes = Zeroizing::new(Vec::with_capacity(capacity));

            // A pipe or device has no length, so the read is limited too.
            if file.take(limit + 1).read_to_end(&mut bytes)? as u64 <= limit {
                return Ok(bytes);
            }
        }

        let message = format!("the file is too large: the limit is {max_mib} MiB");
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    };
    read_bounded().map_err(|source| TlsError::Unreadable { place: place.to_owned(), source })
}

/// Parses a JKS or PKCS12 store, detecting the format from the content. Java does not enforce the configured type
/// either.
fn parse_binary_store(bytes: &[u8], passwords: Passwords<'_>) -> Result<Vec<Entry>, StoreError> {
    match bytes {
        [0xce, 0xce, 0xce, 0xce, ..] => Err(StoreError::Malformed(
            "it is a JCEKS store; convert it with `keytool -importkeystore -deststoretype PKCS12`"
                .to_owned(),
        )),
        _ if bytes.starts_with(&jks::MAGIC) => jks::parse(bytes, passwords),
        // An ASN.1 SEQUENCE.
        [0x30, ..] => pkcs12::parse(bytes, passwords),
        _ if String::from_utf8_lossy(bytes).contains("-----BEGIN ") => {
            Err(StoreError::malformed("it is PEM; set its type to PEM"))
        }
        _ => Err(StoreError::malformed("it is neither JKS nor PKCS12")),
    }
}

fn parse_pem_identity(
    key: &str,
    chain: &str,
    password: Option<&str>,
) -> Result<Vec<Entry>, StoreError> {
    let Some(key) = pem::parse_private_key(key, password)? else { return Ok(Vec::new()) };
    let chain = pem::parse_certificates(chain)?;
    Ok(vec![Entry { alias: "kafka".to_owned(), chain, key: Some(key) }])
}

pub(crate) fn parse_certificate(der: &[u8]) -> Result<X509, StoreError> {
    X509::from_der(der).map_err(|_| StoreError::malformed("one of its certificates is corrupt"))
}

/// Parses a PKCS #8, PKCS #1 or SEC 1 private key.
pub(crate) fn parse_key(der: &[u8]) -> Result<PKey<Private>, StoreError> {
    PKey::private_key_from_der(der).map_err(|_| StoreError::malformed("its private key is corrupt"))
}

/// Combines a key with its chain, after checking that they match.
fn certified_key(
    chain: &[X509],
    key: &PKey<Private>,
    place: &str,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let no_certificate = || TlsError::NoCertificate { place: place.to_owned(), trusted: false };
    let leaf = chain.first().ok_or_else(no_certificate)?;
    if !leaf.public_key().is_ok_and(|public| public.public_eq(key)) {
        return Err(TlsError::KeyDoesNotFit { place: place.to_owned(), name: subject(leaf) });
    }

    let unsupported = || {
        StoreError::Malformed(format!(
            "its {}-bit private key is not supported; supported keys are {SUPPORTED_KEYS}",
            key.bits()
        ))
    };
    let key = PrivateKey::new(key.clone()).ok_or_else(|| unsupported().with_location(place))?;

    let chain = chain.iter().map(|it| it.to_der().map(Into::into)).collect::<Result<_, _>>();
    let chain = chain.map_err(|_| {
        StoreError::malformed("one of its certificates is corrupt").with_location(place)
    })?;
    Ok(Arc::new(CertifiedKey::new(chain, Arc::new(key))))
}

impl Identity {
    /// Fails if the leaf certificate of any key has expired.
    pub(crate) fn check_expiry(&self, now: WallTime) -> Result<(), TlsError> {
        let mut all = self.keys.iter().filter_map(|key| parse_certificate_info(key.cert.first()?));
        let Some(leaf) = all.find(|leaf| leaf.expires < now) else { return Ok(()) };
        let place = self.place.clone();
        let name = leaf.name;
        let expired = leaf.expires;
        Err(TlsError::Expired { place, name, expired, now })
    }
}

#[cfg(test)]
mod corruption;
