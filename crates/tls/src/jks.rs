//! JKS, Java's default key store format up to version 8 (`sun.security.provider.JavaKeyStore`).
//!
//! JCEKS, a related format with different encryption, is not supported.

use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use sha1::{Digest, Sha1};
use zeroize::Zeroizing;

use crate::error::Fault;
use crate::pbe::{self, Algorithm};
use crate::store::{self, Entry, Passwords};

pub(crate) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const PROTECTION: &[u64] = &[1, 3, 6, 1, 4, 1, 42, 2, 17, 1, 1];
const SHA1_OUTPUT_LEN: usize = 20;

/// Reads all entries. As in Java, the store's integrity is not checked without a password.
pub(crate) fn parse(bytes: &[u8], passwords: Passwords<'_>) -> Result<Vec<Entry>, Fault> {
    let (body, digest) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or_else(short)?;
    if let Some(password) = passwords.store {
        let hash = Sha1::new_with_prefix(wide(password)).chain_update(b"Mighty Aphrodite");
        if hash.chain_update(body).finalize()[..] != digest[..] {
            return Err(Fault::WrongPassword("store"));
        }
    }
    let mut input = Input(body);
    input.take(MAGIC.len())?;
    let version = input.number()?;
    let count = input.number()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let kind = input.number()?;
        let alias = input.text()?;
        // Skip the creation time.
        input.take(8)?;
        let entry = match kind {
            1 => {
                let len = input.number()?;
                let sealed = input.take(len)?;
                let certificates = input.number()?;
                let mut chain = Vec::new();
                for _ in 0..certificates {
                    chain.push(input.certificate(version)?);
                }
                let key = passwords.key().map(|password| open_key(sealed, password)).transpose()?;
                Entry { alias, chain, key }
            }
            2 => Entry { alias, chain: vec![input.certificate(version)?], key: None },
            _ => return Err(Fault::Malformed("it has an entry of unknown type".to_owned())),
        };
        entries.push(entry);
    }
    Ok(entries)
}

fn short() -> Fault {
    Fault::Malformed("it is truncated".to_owned())
}

/// Encodes the password as UTF-16BE.
fn wide(password: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(password.encode_utf16().flat_map(u16::to_be_bytes).collect())
}

/// Decrypts a key. The key is XORed with a hash chain seeded by a salt, and is followed by a checksum.
fn open_key(sealed: &[u8], password: &str) -> Result<PKey<Private>, Fault> {
    let (Algorithm { oid, .. }, data) = pbe::parse_encrypted_key(sealed)?;
    if oid.components() != PROTECTION {
        return Err(Fault::malformed("its key is encrypted with an unknown algorithm"));
    }
    let (salt, data) = data.split_first_chunk::<SHA1_OUTPUT_LEN>().ok_or_else(short)?;
    let (data, check) = data.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or_else(short)?;
    let password = wide(password);
    let hash = |more: &[u8]| Sha1::new_with_prefix(&password).chain_update(more).finalize();
    let mut stream = hash(salt);
    let mut key = Zeroizing::new(data.to_vec());
    for part in key.chunks_mut(SHA1_OUTPUT_LEN) {
        part.iter_mut().zip(stream).for_each(|(byte, mask)| *byte ^= mask);
        stream = hash(&stream);
    }
    if hash(&key)[..] == check[..] {
        store::parse_key(&key)
    } else {
        Err(Fault::WrongPassword("key"))
    }
}

/// The remaining input.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], Fault> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or_else(short)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<usize, Fault> {
        let digits = self.take(4)?;
        Ok(digits.iter().fold(0, |value, digit| value << 8 | usize::from(*digit)))
    }

    fn text(&mut self) -> Result<String, Fault> {
        let len = self.take(2)?.iter().fold(0, |value, digit| value << 8 | usize::from(*digit));
        Ok(String::from_utf8_lossy(self.take(len)?).into_owned())
    }

    fn certificate(&mut self, version: usize) -> Result<X509, Fault> {
        // Before version 2 all certificates were X.509.
        if version >= 2 {
            self.text()?;
        }
        let len = self.number()?;
        store::parse_certificate(self.take(len)?)
    }
}
