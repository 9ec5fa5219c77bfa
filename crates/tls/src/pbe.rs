//! Password-based encryption of keys and key stores: PBES2 (RFC 8018) and the older PKCS #12 schemes (RFC 7292).
//!
//! Iteration counts come from the store, and are bounded so that a store cannot keep a node busy for long.

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockDecryptMut, InnerIvInit, KeyIvInit};
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::symm::{self, Cipher};
use pkcs12::kdf::{self, Pkcs12KeyType};
use sha1::Sha1;
use yasna::models::ObjectIdentifier;
use yasna::{ASN1Result, BERReader};
use zeroize::Zeroizing;

use crate::error::StoreError;
use crate::{ber, store};

/// The maximum iteration count, as in Java.
const ITERATIONS_MAX: i32 = 5_000_000;

// The PKCS #12 schemes, by the last component of their OIDs (RFC 7292, appendix C).
const TRIPLE_DES_3_KEYS: u64 = 3;
const RC2_128_BITS: u64 = 5;
const RC2_40_BITS: u64 = 6;
/// The block size of both Triple DES and RC2, in bytes.
const PKCS12_IV_LEN: usize = 8;

type Plaintext = Zeroizing<Vec<u8>>;

/// An AlgorithmIdentifier.
pub(crate) struct Algorithm {
    pub(crate) oid: ObjectIdentifier,
    /// The DER-encoded parameters; empty if there are none.
    parameters: Vec<u8>,
}

impl Algorithm {
    pub(crate) fn read(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        reader.read_sequence(|fields| {
            let oid = fields.next().read_oid()?;
            let parameters = fields.read_optional(|field| field.read_der())?.unwrap_or_default();
            Ok(Self { oid, parameters })
        })
    }

    /// Decrypts an ASN.1 element. `what` names it in errors.
    pub(crate) fn decrypt(
        &self,
        data: &[u8],
        password: &str,
        what: &'static str,
    ) -> Result<Plaintext, StoreError> {
        let candidates = match self.oid.components().as_slice() {
            [1, 2, 840, 113_549, 1, 5, 13] => vec![self.decrypt_pbes2(data, password)?],
            [1, 2, 840, 113_549, 1, 12, 1, scheme] => pkcs12_password_encodings(password)
                .iter()
                .map(|password| self.decrypt_pkcs12(*scheme, data, password))
                .collect::<Result<_, _>>()?,
            _ => return Err(unsupported_error("its encryption scheme")),
        };
        // A wrong password yields valid padding once in 256 tries, so also require the plaintext to be valid ASN.1.
        let is_valid_asn1 = |plain: &Plaintext| {
            let skip = |it: BERReader<'_, '_>| it.read_der().map(Zeroizing::new);
            ber::parse(plain, skip).is_ok()
        };
        candidates.into_iter().flatten().find(is_valid_asn1).ok_or(StoreError::WrongPassword(what))
    }

    /// Decrypts with PBES2. Returns `None` if the padding is invalid, which indicates a wrong password.
    fn decrypt_pbes2(&self, data: &[u8], password: &str) -> Result<Option<Plaintext>, StoreError> {
        let (derivation, encryption) = ber::parse(&self.parameters, |parameters| {
            parameters.read_sequence(|it| Ok((Self::read(it.next())?, Self::read(it.next())?)))
        })?;
        let cipher = match encryption.oid.components().as_slice() {
            [1, 2, 840, 113_549, 3, 7] => Cipher::des_ede3_cbc(),
            [2, 16, 840, 1, 101, 3, 4, 1, 2] => Cipher::aes_128_cbc(),
            [2, 16, 840, 1, 101, 3, 4, 1, 22] => Cipher::aes_192_cbc(),
            [2, 16, 840, 1, 101, 3, 4, 1, 42] => Cipher::aes_256_cbc(),
            _ => return Err(unsupported_error("its cipher")),
        };
        let iv = ber::parse(&encryption.parameters, |iv| iv.read_bytes())?;
        if Some(iv.len()) != cipher.iv_len() {
            return Err(StoreError::malformed("its cipher IV has the wrong length"));
        }
        let key = derivation.derive_pbkdf2(password, cipher.key_len())?;
        Ok(symm::decrypt(cipher, &key, Some(&iv), data).ok().map(Zeroizing::new))
    }

    fn derive_pbkdf2(&self, password: &str, len: usize) -> Result<Zeroizing<Vec<u8>>, StoreError> {
        if self.oid.components() != &[1, 2, 840, 113_549, 1, 5, 12] {
            return Err(unsupported_error("its key derivation function"));
        }

        let (salt, count, function) = ber::parse(&self.parameters, |parameters| {
            parameters.read_sequence(|fields| {
                let salt = fields.next().read_bytes()?;
                let count = fields.next().read_u32()?;
                let _key_len = fields.read_optional(|it| it.read_u32())?;
                Ok((salt, count, fields.read_optional(Self::read)?))
            })
        })?;

        let digest = match function.as_ref().map(|it| it.oid.components().as_slice()) {
            None | Some([1, 2, 840, 113_549, 2, 7]) => MessageDigest::sha1(),
            Some([1, 2, 840, 113_549, 2, 8]) => MessageDigest::sha224(),
            Some([1, 2, 840, 113_549, 2, 9]) => MessageDigest::sha256(),
            Some([1, 2, 840, 113_549, 2, 10]) => MessageDigest::sha384(),
            Some([1, 2, 840, 113_549, 2, 11]) => MessageDigest::sha512(),
            Some(_) => return Err(unsupported_error("the digest of its key derivation function")),
        };

        let count = validate_iteration_count(count)?.unsigned_abs() as usize;
        let mut key = Zeroizing::new(vec![0; len]);
        openssl::pkcs5::pbkdf2_hmac(password.as_bytes(), &salt, count, digest, &mut key)
            .map_err(|error| StoreError::Malformed(format!("key derivation failed: {error}")))?;
        Ok(key)
    }

    /// Decrypts with a PKCS #12 scheme. Returns `None` if the padding is invalid, which indicates a wrong password.
    fn decrypt_pkcs12(
        &self,
        scheme: u64,
        data: &[u8],
        password: &[u8],
    ) -> Result<Option<Plaintext>, StoreError> {
        let (salt, count) = ber::parse(&self.parameters, |parameters| {
            parameters.read_sequence(|it| Ok((it.next().read_bytes()?, it.next().read_u32()?)))
        })?;
        let count = validate_iteration_count(count)?;

        let derive =
            |kind, len| Zeroizing::new(kdf::derive_key::<Sha1>(password, &salt, kind, count, len));
        let derive_key = |key_len| derive(Pkcs12KeyType::EncryptionKey, key_len);
        let iv = derive(Pkcs12KeyType::Iv, PKCS12_IV_LEN);

        match scheme {
            TRIPLE_DES_3_KEYS => {
                let key_len = 24;
                let decryptor =
                    cbc::Decryptor::<des::TdesEde3>::new_from_slices(&derive_key(key_len), &iv);
                Ok(decryptor.ok().and_then(|decryptor| decrypt_and_unpad(decryptor, data)))
            }
            RC2_128_BITS | RC2_40_BITS => {
                let key_bits = if scheme == RC2_128_BITS { 128 } else { 40 };
                let cipher = rc2::Rc2::new_with_eff_key_len(&derive_key(key_bits / 8), key_bits);
                let decryptor = cbc::Decryptor::inner_iv_slice_init(cipher, &iv);
                Ok(decryptor.ok().and_then(|decryptor| decrypt_and_unpad(decryptor, data)))
            }
            _ => Err(unsupported_error("its encryption scheme")),
        }
    }
}

/// The algorithm and the ciphertext of an EncryptedPrivateKeyInfo.
pub(crate) fn parse_encrypted_key(info: &[u8]) -> ASN1Result<(Algorithm, Vec<u8>)> {
    ber::parse(info, |info| {
        info.read_sequence(|it| Ok((Algorithm::read(it.next())?, it.next().read_bytes()?)))
    })
}

/// Decrypts an EncryptedPrivateKeyInfo.
pub(crate) fn decrypt_key(info: &[u8], password: &str) -> Result<PKey<Private>, StoreError> {
    let (algorithm, data) = parse_encrypted_key(info)?;
    store::parse_key(&algorithm.decrypt(&data, password, "key")?)
}

/// The PKCS #12 encodings to try for a password: UTF-16 with a NUL terminator. An empty password is also tried as an
/// empty byte string, because some programs omit the terminator.
pub(crate) fn pkcs12_password_encodings(password: &str) -> Vec<Zeroizing<Vec<u8>>> {
    let encoded = password.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect();
    [encoded].into_iter().chain(password.is_empty().then(Vec::new)).map(Zeroizing::new).collect()
}

pub(crate) fn validate_iteration_count(count: u32) -> Result<i32, StoreError> {
    let count = i32::try_from(count).ok().filter(|count| (1..=ITERATIONS_MAX).contains(count));
    count.ok_or_else(|| {
        StoreError::Malformed(format!(
            "an iteration count is outside the range 1 to {ITERATIONS_MAX}"
        ))
    })
}

pub(crate) fn unsupported_error(what: &str) -> StoreError {
    StoreError::Malformed(format!(
        "{what} is not supported; recreate the store with the defaults of a current keytool or openssl"
    ))
}

fn decrypt_and_unpad(decryptor: impl BlockDecryptMut, data: &[u8]) -> Option<Plaintext> {
    decryptor.decrypt_padded_vec_mut::<Pkcs7>(data).ok().map(Zeroizing::new)
}
