//! The plugin's encryption: AES-256-GCM with one data key per segment. A chunk is its nonce, ciphertext and tag.

use bytes::{Bytes, BytesMut};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// The bytes that encryption adds to a chunk.
pub(super) const OVERHEAD_BYTES: u32 = 12 + 16;

/// A new, random key for one segment.
#[non_exhaustive]
pub struct DataKey {
    key: [u8; 32],
    aad: [u8; 32],
    pub(super) wrapped: String,
}

impl std::fmt::Debug for DataKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataKey").finish_non_exhaustive()
    }
}

impl DataKey {
    /// `key` must never be used again. `aad` is public, and `wrapped` is what [`KeyRing::unwrap_key`] takes.
    pub fn new(key: [u8; 32], aad: [u8; 32], wrapped: String) -> Self {
        Self { key, aad, wrapped }
    }
}

/// The keys that encrypt data keys. An error is the reason for the failure.
pub trait KeyRing: std::fmt::Debug + Send + Sync {
    /// Generates a data key, and wraps it with the active key.
    fn generate_key(&self) -> Result<DataKey, String>;

    /// Decrypts the data key in a manifest.
    fn unwrap_key(&self, wrapped: &str) -> Result<[u8; 32], String>;
}

/// Its `Debug` output does not include the key.
#[derive(Debug)]
pub(super) struct Cipher {
    key: LessSafeKey,
    pub(super) aad: Vec<u8>,
    /// Each data key encrypts one segment once, so a counter is a unique nonce.
    chunks_encrypted: u64,
}

impl Cipher {
    pub(super) fn new(key: &[u8; 32], aad: Vec<u8>) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("the key has 256 bits");
        Self { key: LessSafeKey::new(key), aad, chunks_encrypted: 0 }
    }

    pub(super) fn with_new_key(key: &DataKey) -> Self {
        Self::new(&key.key, key.aad.to_vec())
    }

    pub(super) fn encrypt(&mut self, plain: &[u8]) -> Bytes {
        self.chunks_encrypted += 1;
        let mut nonce = [0; NONCE_LEN];
        nonce.iter_mut().zip(self.chunks_encrypted.to_be_bytes()).for_each(|(to, from)| *to = from);
        let mut chunk = Vec::with_capacity(plain.len() + OVERHEAD_BYTES as usize);
        chunk.extend(nonce);
        chunk.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let text = chunk.split_at_mut(NONCE_LEN).1;
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(&self.aad), text);
        chunk.extend_from_slice(tag.expect("a chunk has less than 2^31 bytes").as_ref());
        chunk.into()
    }

    /// Returns `None` if the chunk is corrupt or has another key.
    pub(super) fn decrypt(&self, chunk: Bytes) -> Option<Bytes> {
        let nonce = Nonce::assume_unique_for_key(*chunk.first_chunk()?);
        let mut text = BytesMut::from(chunk).split_off(NONCE_LEN);
        let len = self.key.open_in_place(nonce, Aad::from(&self.aad), &mut text).ok()?.len();
        text.truncate(len);
        Some(text.freeze())
    }
}
