//! Encrypts symmetric keys with RSA-OAEP, using SHA3-512 as the hash and in MGF1, as Aiven's tiered storage plugin does.

use std::path::Path;

use openssl::error::ErrorStack;
use openssl::md::Md;
use openssl::pkey::{PKey, Private, Public};
use openssl::pkey_ctx::PkeyCtx;
use openssl::rsa::Padding;
use zeroize::Zeroizing;

use crate::error::StoreError;
use crate::pem;

/// A smaller modulus is insecure, and below 1,296 bits it cannot hold a 256-bit key with this padding.
const BITS_MIN: u32 = 2048;

/// An RSA key pair.
pub struct KeyWrapper {
    public: PKey<Public>,
    private: PKey<Private>,
}

impl std::fmt::Debug for KeyWrapper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyWrapper").finish_non_exhaustive()
    }
}

impl KeyWrapper {
    /// Reads a pair from two PEM files.
    ///
    /// # Errors
    /// Returns the reason: a file has no usable key, or the keys are not a pair, which would make all data unreadable.
    pub fn load(public_file: &Path, private_file: &Path) -> Result<Self, String> {
        let public = read_key(public_file, "public", |text| {
            Ok(pem::parse_sections(text, "PUBLIC KEY")?
                .first()
                .and_then(|it| PKey::public_key_from_der(&it.bytes).ok()))
        })?;

        let private =
            read_key(private_file, "private", |text| match pem::parse_private_key(text, None) {
                Err(StoreError::NoPassword(_)) => {
                    Err(StoreError::Malformed("the key must not be encrypted".to_owned()))
                }
                parsed => parsed,
            })?;

        let files = format!("{} and {}", public_file.display(), private_file.display());
        if private.rsa().is_err() || private.bits() < BITS_MIN {
            return Err(format!("{files} must be RSA keys with at least {BITS_MIN} bits"));
        }
        if !public.public_eq(&private) {
            return Err(format!("{files} are not a key pair"));
        }
        Ok(Self { public, private })
    }

    /// Encrypts a key; `None` if it is too long.
    pub fn wrap(&self, key: &[u8]) -> Option<Vec<u8>> {
        let mut context = PkeyCtx::new(&self.public).ok()?;
        let mut wrapped = Vec::new();
        context.encrypt_init().and_then(|()| set_padding(&mut context)).ok()?;
        context.encrypt_to_vec(key, &mut wrapped).ok().map(|_| wrapped)
    }

    /// Decrypts a 256-bit key; `None` if it is corrupt or was encrypted with another pair.
    pub fn unwrap_key(&self, wrapped: &[u8]) -> Option<[u8; 32]> {
        let mut context = PkeyCtx::new(&self.private).ok()?;
        let mut key = Zeroizing::new(Vec::new());
        context.decrypt_init().and_then(|()| set_padding(&mut context)).ok()?;
        context.decrypt_to_vec(wrapped, &mut key).ok()?;
        key.as_slice().try_into().ok()
    }
}

fn set_padding<T>(context: &mut PkeyCtx<T>) -> Result<(), ErrorStack> {
    context.set_rsa_padding(Padding::PKCS1_OAEP)?;
    context.set_rsa_oaep_md(Md::sha3_512())?;
    context.set_rsa_mgf1_md(Md::sha3_512())
}

fn read_key<T>(
    path: &Path,
    kind: &str,
    parse: impl Fn(&str) -> Result<Option<T>, StoreError>,
) -> Result<T, String> {
    let place = path.display().to_string();
    let bytes = Zeroizing::new(
        std::fs::read(path).map_err(|error| format!("failed to read {place}: {error}"))?,
    );
    let key = pem::decode_text(&bytes).and_then(|text| parse(&text));
    key.map_err(|error| error.with_location(&place).to_string())?
        .ok_or_else(|| format!("{place} has no {kind} key in PEM format"))
}
