//! JKS, the default key store format up to Java 8 (`sun.security.provider.JavaKeyStore`).
//!
//! JCEKS, a related format with different encryption, is not supported.

use openssl::pkey::{PKey, Private};
use openssl::x509::X509;
use sha1::{Digest, Sha1};
use zeroize::Zeroizing;

use crate::error::StoreError;
use crate::pbe::{self, Algorithm};
use crate::store::{self, Entry, Passwords};

pub(crate) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const KEY_PROTECTOR_OID: &[u64] = &[1, 3, 6, 1, 4, 1, 42, 2, 17, 1, 1];
const SHA1_OUTPUT_LEN: usize = 20;
const PRIVATE_KEY_ENTRY: usize = 1;
const TRUSTED_CERTIFICATE_ENTRY: usize = 2;

/// Reads all entries. As in Java, the store's integrity is not checked without a password.
pub(crate) fn parse(bytes: &[u8], passwords: Passwords<'_>) -> Result<Vec<Entry>, StoreError> {
    let (body, digest) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or_else(truncated_error)?;
    if let Some(password) = passwords.store {
        // The JKS format hashes this fixed phrase between the password and the body.
        let hash = Sha1::new_with_prefix(utf16_be(password)).chain_update(b"Mighty Aphrodite");
        if hash.chain_update(body).finalize()[..] != digest[..] {
            return Err(StoreError::WrongPassword("store"));
        }
    }

    let mut input = Input(body);
    input.take(MAGIC.len())?;
    let version = input.read_u32()?;
    let count = input.read_u32()?;

    let mut entries = Vec::new();
    for _ in 0..count {
        let kind = input.read_u32()?;
        let alias = input.read_utf()?;
        // Skip the creation time.
        input.take(8)?;

        let entry = match kind {
            PRIVATE_KEY_ENTRY => {
                let len = input.read_u32()?;
                let encrypted = input.take(len)?;
                let chain_len = input.read_u32()?;
                let mut chain = Vec::new();
                for _ in 0..chain_len {
                    chain.push(input.read_certificate(version)?);
                }
                let key =
                    passwords.key().map(|password| decrypt_key(encrypted, password)).transpose()?;
                Entry { alias, chain, key }
            }
            TRUSTED_CERTIFICATE_ENTRY => {
                Entry { alias, chain: vec![input.read_certificate(version)?], key: None }
            }
            _ => return Err(StoreError::Malformed("it has an entry of unknown type".to_owned())),
        };
        entries.push(entry);
    }

    Ok(entries)
}

fn truncated_error() -> StoreError {
    StoreError::Malformed("it is truncated".to_owned())
}

fn utf16_be(password: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(password.encode_utf16().flat_map(u16::to_be_bytes).collect())
}

/// Decrypts a key. The key is XORed with a hash chain seeded by a salt, and is followed by a checksum.
fn decrypt_key(encrypted: &[u8], password: &str) -> Result<PKey<Private>, StoreError> {
    let (Algorithm { oid, .. }, data) = pbe::parse_encrypted_key(encrypted)?;
    if oid.components() != KEY_PROTECTOR_OID {
        return Err(StoreError::malformed("its key is encrypted with an unknown algorithm"));
    }

    let (salt, data) = data.split_first_chunk::<SHA1_OUTPUT_LEN>().ok_or_else(truncated_error)?;
    let (data, checksum) =
        data.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or_else(truncated_error)?;

    let password = utf16_be(password);
    let hash = |more: &[u8]| Sha1::new_with_prefix(&password).chain_update(more).finalize();
    let mut stream = hash(salt);
    let mut key = Zeroizing::new(data.to_vec());
    for part in key.chunks_mut(SHA1_OUTPUT_LEN) {
        part.iter_mut().zip(stream).for_each(|(byte, mask)| *byte ^= mask);
        stream = hash(&stream);
    }

    if hash(&key)[..] == checksum[..] {
        store::parse_key(&key)
    } else {
        Err(StoreError::WrongPassword("key"))
    }
}

/// The remaining input.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or_else(truncated_error)?;
        self.0 = rest;
        Ok(taken)
    }

    fn read_u32(&mut self) -> Result<usize, StoreError> {
        let bytes = self.take(4)?;
        Ok(bytes.iter().fold(0, |value, byte| value << 8 | usize::from(*byte)))
    }

    fn read_utf(&mut self) -> Result<String, StoreError> {
        let len = self.take(2)?.iter().fold(0, |value, byte| value << 8 | usize::from(*byte));
        Ok(String::from_utf8_lossy(self.take(len)?).into_owned())
    }

    fn read_certificate(&mut self, version: usize) -> Result<X509, StoreError> {
        // Skip the certificate type name, which JKS stores from version 2 on.
        if version >= 2 {
            self.read_utf()?;
        }
        let len = self.read_u32()?;
        store::parse_certificate(self.take(len)?)
    }
}
