//! PKCS #12 (RFC 7292), the format of keytool since Java 9 and of `openssl pkcs12`, in DER or BER.
//!
//! OpenSSL's own parser returns only one key, accepts only one password and does not expose which certificates Java
//! trusts, so this module collects the entries itself.

use std::collections::BTreeMap;

use hmac::digest::core_api::BlockSizeUser;
use hmac::digest::{Digest, FixedOutputReset};
use hmac::{Mac, SimpleHmac};
use openssl::pkey::{PKey, Private};
use openssl::x509::{X509, X509NameRef};
use pkcs12::kdf::{self, Pkcs12KeyType};
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};
use yasna::models::ObjectIdentifier;
use yasna::{ASN1Result, BERReader, DERWriter, Tag};
use zeroize::Zeroizing;

use crate::ber;
use crate::error::StoreError;
use crate::pbe::{self, Algorithm};
use crate::store::{self, Entry, Passwords};
use crate::trust::CHAIN_MAX;

const DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 1];
const ENCRYPTED_DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 6];
const KEY_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 1];
const ENCRYPTED_KEY_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 2];
const CERTIFICATE_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 3];
const X509_CERTIFICATE: &[u64] = &[1, 2, 840, 113_549, 1, 9, 22, 1];
const FRIENDLY_NAME: &[u64] = &[1, 2, 840, 113_549, 1, 9, 20];
const LOCAL_KEY_ID: &[u64] = &[1, 2, 840, 113_549, 1, 9, 21];
/// The attribute with which Java marks a certificate as trusted, rather than merely part of a key's chain.
const TRUSTED_KEY_USAGE: &[u64] = &[2, 16, 840, 1, 113_894, 746_875, 1, 1];
const ANY_EXTENDED_KEY_USAGE: &[u64] = &[2, 5, 29, 37, 0];
const SHA1: &[u64] = &[1, 3, 14, 3, 2, 26];

/// The version of the store format.
const PFX_VERSION: u8 = 3;
/// The iteration count of the MAC key derivation, as in Java.
const MAC_ITERATIONS: i32 = 10_000;

/// Builds a trust store with one certificate. It is not encrypted, since a certificate is public. Its MAC uses SHA-1,
/// which every Java version supports.
pub(crate) fn build_trust_store(
    certificate: &[u8],
    alias: &str,
    password: &str,
    salt: &[u8],
) -> Vec<u8> {
    let bags = encode_sequence_of_one(|bag| write_certificate_bag(bag, certificate, alias));
    let safe = encode_sequence_of_one(|part| write_typed_value(part, DATA, &bags));

    // The first encoding is the standard one.
    let password = pbe::pkcs12_password_encodings(password).swap_remove(0);
    let digest = compute_mac::<Sha1>(&password, salt, MAC_ITERATIONS, &safe);

    yasna::construct_der(|store| {
        store.write_sequence(|fields| {
            fields.next().write_u8(PFX_VERSION);
            write_typed_value(fields.next(), DATA, &safe);
            write_mac_data(fields.next(), &digest, salt);
        });
    })
}

fn encode_sequence_of_one(write_item: impl FnOnce(DERWriter<'_>)) -> Vec<u8> {
    yasna::construct_der(|list| list.write_sequence(|items| write_item(items.next())))
}

fn write_certificate_bag(writer: DERWriter<'_>, certificate: &[u8], alias: &str) {
    writer.write_sequence(|fields| {
        fields.next().write_oid(&ObjectIdentifier::from_slice(CERTIFICATE_BAG));
        fields.next().write_tagged(Tag::context(0), |value| {
            write_typed_value(value, X509_CERTIFICATE, certificate)
        });
        fields.next().write_set_of(|attributes| {
            let any_usage = ObjectIdentifier::from_slice(ANY_EXTENDED_KEY_USAGE);
            write_attribute(attributes.next(), FRIENDLY_NAME, |it| it.write_bmp_string(alias));
            write_attribute(attributes.next(), TRUSTED_KEY_USAGE, |it| it.write_oid(&any_usage));
        });
    });
}

fn write_mac_data(writer: DERWriter<'_>, digest: &[u8], salt: &[u8]) {
    writer.write_sequence(|mac| {
        mac.next().write_sequence(|info| {
            info.next().write_sequence(|algorithm| {
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(SHA1));
                algorithm.next().write_null();
            });
            info.next().write_bytes(digest);
        });
        mac.next().write_bytes(salt);
        mac.next().write_i32(MAC_ITERATIONS);
    });
}

fn write_typed_value(writer: DERWriter<'_>, oid: &[u64], value: &[u8]) {
    writer.write_sequence(|fields| {
        fields.next().write_oid(&ObjectIdentifier::from_slice(oid));
        fields.next().write_tagged(Tag::context(0), |it| it.write_bytes(value));
    });
}

fn write_attribute(writer: DERWriter<'_>, oid: &[u64], value: impl FnOnce(DERWriter<'_>)) {
    writer.write_sequence(|fields| {
        fields.next().write_oid(&ObjectIdentifier::from_slice(oid));
        fields.next().write_set_of(|values| value(values.next()));
    });
}

/// Reads all entries. Without a password the MAC is not verified, as in Java.
pub(crate) fn parse(bytes: &[u8], passwords: Passwords<'_>) -> Result<Vec<Entry>, StoreError> {
    let (content, mac) = ber::parse(bytes, |store| {
        store.read_sequence(|fields| {
            let _version = fields.next().read_u8()?;
            Ok((TypedValue::read(fields.next())?, fields.read_optional(MacData::read)?))
        })
    })?;

    if content.oid() != DATA {
        return Err(StoreError::malformed(
            "it uses public-key integrity protection instead of a password",
        ));
    }

    let safe = content.octets()?;
    if let (Some(mac), Some(password)) = (mac, passwords.store) {
        mac.verify(&safe, password)?;
    }

    let mut bags = SafeBags::default();
    for part in ber::parse(&safe, |parts| parts.collect_sequence_of(TypedValue::read))? {
        let contents = match part.oid() {
            DATA => part.octets()?,
            ENCRYPTED_DATA => decrypt(&part.value, passwords.store)?,
            _ => {
                return Err(StoreError::malformed(
                    "part of it is encrypted with a public key instead of a password",
                ));
            }
        };
        for bag in ber::parse(&contents, |bags| bags.collect_sequence_of(TypedValue::read))? {
            bags.add(bag, passwords)?;
        }
    }

    Ok(bags.into_entries())
}

/// A value tagged with an object identifier for its type: a ContentInfo, SafeBag or CertBag.
struct TypedValue {
    oid: ObjectIdentifier,
    value: Zeroizing<Vec<u8>>,
    attributes: Attributes,
}

impl TypedValue {
    fn read(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        reader.read_sequence(|fields| {
            Ok(Self {
                oid: fields.next().read_oid()?,
                value: fields.next().read_tagged(Tag::context(0), |it| it.read_der())?.into(),
                attributes: fields.read_optional(Attributes::read)?.unwrap_or_default(),
            })
        })
    }

    fn oid(&self) -> &[u64] {
        self.oid.components()
    }

    fn octets(&self) -> ASN1Result<Zeroizing<Vec<u8>>> {
        ber::parse(&self.value, |it| it.read_bytes()).map(Zeroizing::new)
    }
}

#[derive(Default)]
struct Attributes {
    alias: String,
    key_id: Vec<u8>,
    is_trusted: bool,
}

impl Attributes {
    fn read(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        let mut found = Self::default();
        reader.read_set_of(|attribute| {
            attribute.read_sequence(|fields| {
                let oid = fields.next().read_oid()?;
                fields.next().read_set_of(|value| {
                    match oid.components().as_slice() {
                        FRIENDLY_NAME => found.alias = value.read_bmp_string()?,
                        LOCAL_KEY_ID => found.key_id = value.read_bytes()?,
                        other => {
                            value.read_der()?;
                            found.is_trusted |= other == TRUSTED_KEY_USAGE;
                        }
                    }
                    Ok(())
                })
            })
        })?;
        Ok(found)
    }
}

struct MacData {
    algorithm: Algorithm,
    digest: Vec<u8>,
    salt: Vec<u8>,
    iterations: u32,
}

impl MacData {
    fn read(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        reader.read_sequence(|fields| {
            let (algorithm, digest) = fields
                .next()
                .read_sequence(|it| Ok((Algorithm::read(it.next())?, it.next().read_bytes()?)))?;
            let salt = fields.next().read_bytes()?;
            let iterations = fields.read_optional(|it| it.read_u32())?.unwrap_or(1);
            Ok(Self { algorithm, digest, salt, iterations })
        })
    }

    fn verify(&self, safe: &[u8], password: &str) -> Result<(), StoreError> {
        let mac = match self.algorithm.oid.components().as_slice() {
            SHA1 => compute_mac::<Sha1>,
            [2, 16, 840, 1, 101, 3, 4, 2, 1] => compute_mac::<Sha256>,
            [2, 16, 840, 1, 101, 3, 4, 2, 2] => compute_mac::<Sha384>,
            [2, 16, 840, 1, 101, 3, 4, 2, 3] => compute_mac::<Sha512>,
            [2, 16, 840, 1, 101, 3, 4, 2, 4] => compute_mac::<Sha224>,
            _ => return Err(pbe::unsupported_error("its MAC algorithm")),
        };
        let iterations = pbe::validate_iteration_count(self.iterations)?;
        let passwords = pbe::pkcs12_password_encodings(password);
        let is_valid =
            passwords.iter().any(|it| mac(it, &self.salt, iterations, safe) == self.digest);
        if is_valid { Ok(()) } else { Err(StoreError::WrongPassword("store")) }
    }
}

fn compute_mac<D>(password: &[u8], salt: &[u8], iterations: i32, data: &[u8]) -> Vec<u8>
where
    D: Digest + FixedOutputReset + BlockSizeUser,
{
    let len = <D as Digest>::output_size();
    let key =
        Zeroizing::new(kdf::derive_key::<D>(password, salt, Pkcs12KeyType::Mac, iterations, len));
    let mac = SimpleHmac::<D>::new_from_slice(&key).expect("HMAC accepts keys of any length");
    mac.chain_update(data).finalize().into_bytes().to_vec()
}

/// Decrypts an EncryptedData. Without a password the empty one is tried.
fn decrypt(data: &[u8], password: Option<&str>) -> Result<Zeroizing<Vec<u8>>, StoreError> {
    let (algorithm, data) = ber::parse(data, |data| {
        data.read_sequence(|fields| {
            let _version = fields.next().read_u8()?;
            fields.next().read_sequence(|content| {
                let _type = content.next().read_oid()?;
                let algorithm = Algorithm::read(content.next())?;
                let data =
                    content.next().read_tagged_implicit(Tag::context(0), |it| it.read_bytes());
                Ok((algorithm, data?))
            })
        })
    })?;
    match algorithm.decrypt(&data, password.unwrap_or_default(), "store") {
        Err(StoreError::WrongPassword(what)) if password.is_none() => {
            Err(StoreError::NoPassword(what))
        }
        decrypted => decrypted,
    }
}

#[derive(Default)]
struct SafeBags {
    keys: Vec<(Attributes, Option<PKey<Private>>)>,
    certificates: Vec<(Attributes, X509)>,
}

impl SafeBags {
    fn add(&mut self, bag: TypedValue, passwords: Passwords<'_>) -> Result<(), StoreError> {
        match bag.oid() {
            KEY_BAG => {
                let key = passwords.decrypts_keys.then(|| store::parse_key(&bag.value));
                self.keys.push((bag.attributes, key.transpose()?));
            }
            ENCRYPTED_KEY_BAG => {
                let key = passwords.key().map(|password| pbe::decrypt_key(&bag.value, password));
                self.keys.push((bag.attributes, key.transpose()?));
            }
            CERTIFICATE_BAG => {
                let value = ber::parse(&bag.value, TypedValue::read)?;
                if value.oid() == X509_CERTIFICATE {
                    let certificate = store::parse_certificate(&value.octets()?)?;
                    self.certificates.push((bag.attributes, certificate));
                }
            }
            // Ignore CRLs and secrets, which Kafka does not use either.
            _ => {}
        }
        Ok(())
    }

    fn into_entries(self) -> Vec<Entry> {
        let Self { keys, certificates } = self;
        // Insert in reverse, so that the first certificate with a given subject or key id wins, as in Java.
        let all = certificates.iter().rev();
        let by_subject = all
            .clone()
            .map(|(_, certificate)| (name_to_der(certificate.subject_name()), certificate))
            .collect();
        let by_key: BTreeMap<_, _> = all
            .map(|(bag_attributes, certificate)| (bag_attributes.key_id.as_slice(), certificate))
            .collect();
        let first = certificates.first().map(|(_, found)| found);

        let mut entries = Vec::new();
        for (attributes, key) in keys {
            let leaf = by_key.get(attributes.key_id.as_slice()).copied().or(first);
            let chain = leaf.map(|leaf| build_chain(leaf, &by_subject)).unwrap_or_default();
            entries.push(Entry { alias: attributes.alias, chain, key });
        }

        // `openssl pkcs12` does not mark certificates as trusted. If a store has no keys and no marked certificates, it
        // can only be meant as a trust store, so trust all its certificates.
        let unmarked = entries.is_empty()
            && !certificates.iter().any(|(bag_attributes, _)| bag_attributes.is_trusted);
        let trusted = certificates
            .into_iter()
            .filter(|(bag_attributes, _)| bag_attributes.is_trusted || unmarked);
        entries.extend(trusted.map(|(bag_attributes, certificate)| Entry {
            alias: bag_attributes.alias,
            chain: vec![certificate],
            key: None,
        }));
        entries
    }
}

fn name_to_der(name: &X509NameRef) -> Option<Vec<u8>> {
    name.to_der().ok()
}

/// Builds the chain from `first` towards its root by issuer name, stopping at a self-issued or missing issuer.
fn build_chain(first: &X509, by_subject: &BTreeMap<Option<Vec<u8>>, &X509>) -> Vec<X509> {
    let mut chain = vec![first.clone()];
    let mut last = first;
    while chain.len() < CHAIN_MAX
        && name_to_der(last.issuer_name()) != name_to_der(last.subject_name())
    {
        match by_subject.get(&name_to_der(last.issuer_name())) {
            Some(issuer) if !chain.contains(issuer) => last = issuer,
            _ => break,
        }
        chain.push(last.clone());
    }
    chain
}
