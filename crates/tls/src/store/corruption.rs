//! Fuzzes the store parsers. A corrupt store may yield an error or different entries, but never a panic, a key in a
//! message, or memory use out of proportion to the input. Checksums are recomputed and encryption is removed, so that
//! the corruption reaches the parsers.

use std::time::Duration;

use ottla_testkit::{CountingAllocator, Random, ReplayHint, case_count, seed};
use rustls::pki_types::{CertificateDer, UnixTime};

use super::*;
use crate::pbe;
use crate::revocation::RevocationChecker;
use crate::test_der::{INTEGER, OCTET_STRING, OID, SEQUENCE, SET, encode};
use crate::trust::{Role, TrustManager};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const PASSWORD: &str = "secret";
const KEY_PASSWORD: &str = "key-secret";
/// Opens a store without decrypting its keys, which would take thousands of hashes each.
const TRUST_STORE_PASSWORDS: Passwords<'_> =
    Passwords { store: Some(PASSWORD), key: None, decrypts_keys: false };

/// Runs a check repeatedly with reproducible random numbers.
fn with_random(test: &str, default_cases: u64, check: impl Fn(&mut Random)) {
    let seed = seed(7);
    let command = format!("OTTLA_SEED={seed} cargo test -p ottla-tls --lib corruption::{test}");
    let _replay = ReplayHint::new(command);
    let mut random = Random::new(seed);
    for _ in 0..case_count(default_cases) {
        check(&mut random);
    }
}

/// Returns a copy with a few bytes changed, removed or repeated, or with the end truncated.
fn corrupt(original: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..=random.below(3) {
        if bytes.is_empty() {
            return bytes;
        }
        let at = random.index(bytes.len());
        let end = (at + 1 + random.index(40)).min(bytes.len());
        match random.below(8) {
            0..=2 => bytes[at] ^= 1 << random.below(8),
            3 | 4 => bytes[at] = *random.choose(&[0, 1, 2, 3, 0x30, 0x7f, 0x80, 0x84, 0xff, b'-']),
            5 => drop(bytes.drain(at..end)),
            6 => {
                let piece = bytes[at..end].repeat(1 + random.index(3));
                bytes.splice(at..at, piece);
            }
            _ => bytes.truncate(at),
        }
    }
    bytes
}

/// Uses the parsed entries as a node does at startup, and asserts that no message contains `key` or the password.
fn assert_no_leak(found: Result<Vec<Entry>, StoreError>, key: &[u8]) {
    let debug_text = format!("{found:?}");
    let mut texts = vec![debug_text];
    for entry in found.iter().flatten() {
        if let Some(key) = &entry.key
            && let Err(error) = certified_key(&entry.chain, key, "key store a")
        {
            texts.push(format!("{error} {error:?}"));
        }
        texts.extend(entry.chain.iter().map(|certificate| subject(certificate)));
    }
    let hex_key = hex(key);
    let list = format!("{key:?}");
    let list = list.trim_matches(['[', ']']);
    for text in texts {
        let is_leaked = text.contains(&hex_key) || text.contains(list) || text.contains(PASSWORD);
        assert!(!is_leaked, "a message leaks a secret: {text}");
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn key_fragment(key: &[u8]) -> Vec<u8> {
    key[40..56].to_vec()
}

/// The broker's key and chain in DER, as they appear in the test stores.
fn broker_key_and_chain() -> (Vec<u8>, Vec<Vec<u8>>) {
    let text = include_str!("../../tests/stores/server.pem");
    let all = |label| {
        Vec::from_iter(pem::parse_sections(text, label).unwrap().iter().map(|it| it.bytes.to_vec()))
    };
    (all("PRIVATE KEY").remove(0), all("CERTIFICATE"))
}

/// Appends a valid checksum to the body of a JKS store.
fn jks_with_checksum(mut body: Vec<u8>) -> Vec<u8> {
    let text: Vec<u8> = PASSWORD.encode_utf16().flat_map(u16::to_be_bytes).collect();
    let sum = [&text, &b"Mighty Aphrodite"[..], &body].concat();
    body.extend(openssl::sha::sha1(&sum));
    body
}

#[test]
fn jks_corruption_never_panics_or_leaks() {
    let (key, _) = broker_key_and_chain();
    let key = key_fragment(&key);
    let stores: [&[u8]; 2] = [
        include_bytes!("../../tests/stores/server.jks"),
        include_bytes!("../../tests/stores/trust.jks"),
    ];
    let passwords =
        Passwords { store: Some(PASSWORD), key: Some(KEY_PASSWORD), decrypts_keys: true };
    with_random("jks", 3_000, |random| {
        let store = stores[random.index(stores.len())];
        let body = &store[..store.len() - 20];
        assert!(parse_binary_store(&jks_with_checksum(body.to_vec()), passwords).is_ok());
        assert_no_leak(
            parse_binary_store(&jks_with_checksum(corrupt(body, random)), passwords),
            &key,
        );
        assert_no_leak(parse_binary_store(&corrupt(store, random), passwords), &key);
    });
}

/// Builds a PKCS12 store with these bags, without a MAC or encryption.
fn pkcs12_with_bags(bags: &[u8]) -> Vec<u8> {
    const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
    let data = |content: &[u8]| {
        let content = encode(0xa0, &[&encode(OCTET_STRING, &[content])]);
        encode(SEQUENCE, &[&encode(OID, &[DATA]), &content])
    };
    let safe = encode(SEQUENCE, &[&data(&encode(SEQUENCE, &[bags]))]);
    encode(SEQUENCE, &[&encode(INTEGER, &[&[3]]), &data(&safe)])
}

/// Builds a PKCS12 bag: kind 1 is a key, kind 3 a certificate. The id links a key to its certificate.
fn bag(kind: u8, content: &[u8], id: &[u8]) -> Vec<u8> {
    const X509: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 22, 1];
    const KEY_ID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 21];
    let oid = encode(OID, &[&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 10, 1, kind]]);
    let value = match kind {
        1 => content.to_vec(),
        _ => {
            let value = encode(0xa0, &[&encode(OCTET_STRING, &[content])]);
            encode(SEQUENCE, &[&encode(OID, &[X509]), &value])
        }
    };
    let id = encode(SET, &[&encode(OCTET_STRING, &[id])]);
    let id = encode(SEQUENCE, &[&encode(OID, &[KEY_ID]), &id]);
    encode(SEQUENCE, &[&oid, &encode(0xa0, &[&value]), &encode(SET, &[&id])])
}

#[test]
fn pkcs12_corruption_never_panics_or_leaks() {
    let (key, chain) = broker_key_and_chain();
    let certificates: Vec<_> = chain.iter().map(|certificate| bag(3, certificate, b"1")).collect();
    let bags = [bag(1, &key, b"1"), certificates.concat()].concat();
    let store = pkcs12_with_bags(&bags);
    let found =
        parse_binary_store(&store, Passwords { decrypts_keys: true, ..TRUST_STORE_PASSWORDS })
            .unwrap();
    assert_eq!((found.len(), found[0].chain.len()), (1, 2));
    let key = key_fragment(&key);
    let fixtures: [&[u8]; 4] = [
        include_bytes!("../../tests/stores/server-ber.p12"),
        include_bytes!("../../tests/stores/server.p12"),
        include_bytes!("../../tests/stores/server-legacy.p12"),
        include_bytes!("../../tests/stores/trust.p12"),
    ];
    with_random("pkcs12", 3_000, |random| {
        let with_keys = Passwords { decrypts_keys: true, ..TRUST_STORE_PASSWORDS };
        assert_no_leak(
            parse_binary_store(&pkcs12_with_bags(&corrupt(&bags, random)), with_keys),
            &key,
        );
        assert_no_leak(parse_binary_store(&corrupt(&store, random), TRUST_STORE_PASSWORDS), &key);
    });
    // Run fewer cases here: without a password the parser tries the empty one, which takes thousands of hashes.
    with_random("pkcs12", 300, |random| {
        // Without a password the MAC is not verified.
        let passwords = Passwords { store: None, ..TRUST_STORE_PASSWORDS };
        let store: &[u8] = fixtures[random.index(fixtures.len())];
        assert_no_leak(parse_binary_store(&corrupt(store, random), passwords), &key);
    });
}

/// Corrupts encrypted keys, keeping the iteration counts small.
#[test]
fn encryption_corruption_never_panics_or_leaks() {
    let text = include_str!("../../tests/stores/server-aes.pem");
    let (key, _) = broker_key_and_chain();
    with_random("encryption", 50, |random| {
        let text = String::from_utf8_lossy(&corrupt(text.as_bytes(), random)).into_owned();
        assert_no_leak(parse_pem_identity(&text, &text, Some(PASSWORD)), &key_fragment(&key));
        let oid = encode(
            OID,
            &[&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 12, 1, *random.choose(&[3, 5, 6])]],
        );
        let salt = random.bytes(8);
        let count = encode(INTEGER, &[&[1]]);
        let parameters = encode(SEQUENCE, &[&encode(OCTET_STRING, &[&salt]), &count]);
        let len = random.index(40);
        let data = encode(OCTET_STRING, &[&random.bytes(len)]);
        let info = encode(SEQUENCE, &[&encode(SEQUENCE, &[&oid, &parameters]), &data]);
        assert!(pbe::decrypt_key(&info, PASSWORD).is_err());
    });
}

/// Accepts a PBKDF2 function identifier without the NULL parameter, as Go writes it, and a 64-byte salt.
#[test]
fn pbes2_accepts_parameter_variants() {
    use openssl::symm::{Cipher, encrypt};
    let plain = broker_key_and_chain().0;
    let salt = [7; 64];
    let iv = [9; 16];
    let mut key = [0; 32];
    let digest = openssl::hash::MessageDigest::sha256();
    openssl::pkcs5::pbkdf2_hmac(PASSWORD.as_bytes(), &salt, 2, digest, &mut key).unwrap();
    let data =
        encode(OCTET_STRING, &[&encrypt(Cipher::aes_256_cbc(), &key, Some(&iv), &plain).unwrap()]);
    let algorithm =
        |oid: &[&[u8]], parameters: &[u8]| encode(SEQUENCE, &[&encode(OID, oid), parameters]);
    let rsadsi: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d];
    let function = algorithm(&[rsadsi, &[2, 9]], &[]);
    let derivation =
        encode(SEQUENCE, &[&encode(OCTET_STRING, &[&salt]), &encode(INTEGER, &[&[2]]), &function]);
    let cipher =
        algorithm(&[&[0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1, 42]], &encode(OCTET_STRING, &[&iv]));
    let parameters = encode(SEQUENCE, &[&algorithm(&[rsadsi, &[1, 5, 12]], &derivation), &cipher]);
    let info = encode(SEQUENCE, &[&algorithm(&[rsadsi, &[1, 5, 13]], &parameters), &data]);
    pbe::decrypt_key(&info, PASSWORD).unwrap();
    with_random("pbes2", 300, |random| drop(pbe::decrypt_key(&corrupt(&info, random), PASSWORD)));
}

#[test]
fn pem_corruption_never_panics_or_leaks() {
    let text = include_str!("../../tests/stores/server.pem");
    let (key, _) = broker_key_and_chain();
    let line = text.lines().skip_while(|line| !line.contains("BEGIN PRIVATE")).nth(2).unwrap();
    with_random("pem", 3_000, |random| {
        let text = String::from_utf8_lossy(&corrupt(text.as_bytes(), random)).into_owned();
        let found = parse_pem_identity(&text, &text, Some(PASSWORD));
        assert!(!format!("{found:?}").contains(&line[..20]));
        assert_no_leak(found, &key_fragment(&key));
    });
}

/// Keys with the same chain must share its certificates in memory rather than each holding a copy.
#[test]
fn memory_use_is_proportional_to_store_size() {
    let (key, chain) = broker_key_and_chain();
    let certificates =
        Vec::from_iter(chain.iter().flat_map(|certificate| bag(3, certificate, b"1")));
    let store = pkcs12_with_bags(&[certificates, bag(1, &key, b"1").repeat(2_000)].concat());
    let (found, usage) =
        CountingAllocator::measure(|| parse_binary_store(&store, TRUST_STORE_PASSWORDS));
    assert_eq!(found.unwrap().len(), 2_000);
    assert!(usage.peak < 20 * store.len(), "{usage:?} for {} bytes", store.len());
}

#[test]
fn trust_stores_open_only_with_their_password() {
    let (_, chain) = broker_key_and_chain();
    with_random("trust_stores", 30, |random| {
        let mut text = || -> String {
            let len = random.index(40);
            (0..len).map(|_| *random.choose(&['a', ' ', '"', '\\', 'ü', '😀'])).collect()
        };
        let alias = text();
        let password = text();
        let other = text();
        let store = pkcs12::build_trust_store(&chain[0], &alias, &password, &random.bytes(20));
        let open = |password| {
            parse_binary_store(&store, Passwords { store: Some(password), ..TRUST_STORE_PASSWORDS })
        };
        let found = open(&password).unwrap();
        assert_eq!((&found[0].alias, &found[0].chain[0].to_der().unwrap()), (&alias, &chain[0]));
        assert!(
            other == password || open(&other).unwrap_err() == StoreError::WrongPassword("store")
        );
    });
}

/// A client can send any bytes as its certificate, but a certificate that a CA has signed must not be accepted once
/// modified.
#[test]
fn no_corrupt_certificate_is_trusted() {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(1_798_761_600));
    let ca = pem::parse_certificates(include_str!("../../tests/stores/ca.pem")).unwrap();
    let trust = TrustManager::new(ca, RevocationChecker::default());
    let verify = |der: &[u8]| trust.verify(&CertificateDer::from(der), &[], Role::Server, now);
    let version_1 =
        pem::parse_certificates(include_str!("../../tests/stores/version-1.pem")).unwrap();
    let valid = [broker_key_and_chain().1.remove(0), version_1[0].to_der().unwrap()];
    valid.iter().for_each(|certificate| drop(verify(certificate).unwrap()));
    with_random("no_corrupt", 3_000, |random| {
        let certificate = random.choose(&valid);
        if let Ok(accepted) = verify(&corrupt(certificate, random)) {
            assert_eq!(&accepted.to_der().unwrap(), certificate);
        }
    });
}
