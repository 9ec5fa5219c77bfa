//! The blocks of a `.log` object: the units in which it is downloaded, verified and cached.
//!
//! A block of a compressed or encrypted object is one of its chunks. A plain object can be read at any position, so its blocks are
//! smaller than its chunks.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_record::crc32c;

use super::cipher::Cipher;

/// The block size of a plain object. Small enough that hundreds of readers fit in the cache, each with read-ahead.
pub(super) const PLAIN_BLOCK_BYTES: u32 = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Blocks {
    /// The size of the segment before compression.
    pub(crate) segment_bytes: u64,
    /// The size of every block but the last, before compression.
    pub(crate) block_bytes: u64,
    /// The end of each block in the object; `None` if the object is plain.
    pub(super) stored_ends: Option<Vec<u64>>,
    pub(super) is_compressed: bool,
    pub(super) cipher: Option<Arc<Cipher>>,
    /// The CRC-32C of each block: as it is stored if it is encrypted, and otherwise before compression. `None` if Kafka
    /// wrote the object.
    pub(super) checksums: Option<Vec<u32>>,
}

/// How to download and check one block.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) stored: Range<u64>,
    pub(crate) len: usize,
    is_compressed: bool,
    cipher: Option<Arc<Cipher>>,
    checksum: Option<u32>,
}

impl Blocks {
    pub(crate) fn count(&self) -> u64 {
        self.segment_bytes.div_ceil(self.block_bytes)
    }

    pub(crate) fn has_checksums(&self) -> bool {
        self.checksums.is_some()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.stored_ends.as_deref().map_or(0, size_of_val)
            + self.checksums.as_deref().map_or(0, size_of_val)
    }

    pub(crate) fn get(&self, index: u64) -> Option<Block> {
        let start =
            index.checked_mul(self.block_bytes).filter(|start| *start < self.segment_bytes)?;
        let end = self.segment_bytes.min(start + self.block_bytes);
        let at = usize::try_from(index).ok()?;
        let stored = match &self.stored_ends {
            Some(ends) => {
                at.checked_sub(1).map_or(Some(&0), |before| ends.get(before)).copied()?
                    ..*ends.get(at)?
            }
            None => start..end,
        };
        Some(Block {
            stored,
            len: usize::try_from(end - start).ok()?,
            is_compressed: self.is_compressed,
            cipher: self.cipher.clone(),
            checksum: self.checksums.as_ref().and_then(|checksums| checksums.get(at)).copied(),
        })
    }
}

impl Block {
    /// Decrypts, decompresses and verifies the downloaded bytes; the error is the reason why they are corrupt.
    pub(crate) fn decode(&self, stored: Bytes) -> Result<Bytes, String> {
        let at = self.stored.start;
        let verify =
            |bytes: Bytes| match self.checksum.is_some_and(|expected| expected != crc32c(&bytes)) {
                true => Err(format!("the block at byte {at} has a wrong checksum")),
                false => Ok(bytes),
            };

        let stored = match &self.cipher {
            Some(cipher) => cipher
                .decrypt(verify(stored)?)
                .ok_or_else(|| format!("the chunk at byte {at} cannot be decrypted"))?,
            None => stored,
        };

        let bytes = match self.is_compressed {
            true => zstd::bulk::decompress(&stored, self.len)
                .map_err(|error| format!("the chunk at byte {at} cannot be decompressed: {error}"))?
                .into(),
            false => stored,
        };

        if bytes.len() != self.len {
            return Err(format!(
                "the block at byte {at} has {} bytes instead of {}",
                bytes.len(),
                self.len
            ));
        }
        if self.cipher.is_some() { Ok(bytes) } else { verify(bytes) }
    }
}
