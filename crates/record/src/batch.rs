//! An in-memory batch, and an iterator over consecutive batches.

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

use crate::compress::{DecompressLimits, decompress};
use crate::error::BatchError;
use crate::format::{ATTRIBUTES_AT, CRC_AT, HEADER_LEN};
use crate::header::{BatchHeader, Compression, batch_len};
use crate::record::Records;

/// A batch whose structure is valid; its checksum may not have been verified yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    header: BatchHeader,
    bytes: Bytes,
}

impl Batch {
    /// Parses `bytes`, which must be exactly one batch.
    ///
    /// # Errors
    /// Fails like [`BatchHeader::parse`], or if bytes are missing or left over.
    pub fn parse(bytes: Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(&bytes)?;
        if header.total_len() != bytes.len() {
            let needed = header.total_len();
            return Err(BatchError::Truncated { needed, remaining: bytes.len() });
        }
        Ok(Self { header, bytes })
    }

    /// Like [`Batch::parse`], but verifies the checksum before using any field that it covers.
    ///
    /// # Errors
    /// See [`Batch::parse`] and [`check_crc`].
    pub fn parse_checked(bytes: Bytes) -> Result<Self, BatchError> {
        let needed = batch_len(&bytes)?;
        if needed != bytes.len() {
            return Err(BatchError::Truncated { needed, remaining: bytes.len() });
        }
        check_crc(&bytes)?;
        Self::parse(bytes)
    }

    /// The header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes of the entire batch.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the bytes of the entire batch.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// The records, compressed or not: everything after the header.
    pub fn body(&self) -> Bytes {
        self.bytes.slice(HEADER_LEN..)
    }

    /// Iterates over the records. A compressed batch is decompressed up front, within `limits`.
    ///
    /// # Errors
    /// The codec is unknown, the data cannot be decompressed, or it exceeds the limits.
    pub fn records(&self, limits: &DecompressLimits) -> Result<Records, BatchError> {
        let body = match self.header.compression()? {
            Compression::None => self.body(),
            // Compaction can leave an empty batch, which has no compressed data.
            _ if self.header.record_count == 0 => Bytes::new(),
            codec => decompress(codec, &self.body(), limits)?,
        };
        Ok(Records::new(self.header, body))
    }
}

/// Verifies the checksum of the batch in `bytes`.
///
/// # Errors
/// The checksums differ, or there are too few bytes for a header.
pub fn check_crc(bytes: &[u8]) -> Result<(), BatchError> {
    if bytes.len() < HEADER_LEN {
        return Err(BatchError::Truncated { needed: HEADER_LEN, remaining: bytes.len() });
    }
    let stored = bytes.get(CRC_AT..).and_then(|rest| rest.first_chunk()).copied();
    let stored = u32::from_be_bytes(stored.unwrap_or_default());
    let computed = crc_fast::crc32_iscsi(bytes.get(ATTRIBUTES_AT..).unwrap_or_default());
    if stored == computed { Ok(()) } else { Err(BatchError::Crc { stored, computed }) }
}

/// CRC-32C (Castagnoli), as Kafka uses it in batches and producer snapshots.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Computes the checksum of a batch from its `header` and `body`; the CRC field in `header` is ignored.
pub(crate) fn crc_of(header: &[u8; HEADER_LEN], body: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(header.get(ATTRIBUTES_AT..).unwrap_or_default());
    digest.update(body);
    u32::try_from(digest.finalize()).unwrap_or_default()
}

/// Splits bytes into batches, without checking checksums or records.
///
/// An incomplete last batch is not an error, because a fetch response may end with one: iteration stops there, and
/// [`Batches::rest`] returns the remaining bytes. Iteration also stops after an error.
#[derive(Clone, Debug)]
pub struct Batches {
    rest: Bytes,
    failed: bool,
}

impl Batches {
    /// Starts at the first byte.
    pub fn new(bytes: Bytes) -> Self {
        Self { rest: bytes, failed: false }
    }

    /// The bytes that have not been consumed yet.
    pub fn rest(&self) -> &Bytes {
        &self.rest
    }
}

impl Iterator for Batches {
    type Item = Result<Batch, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }

        let batch_bytes = match batch_len(&self.rest) {
            Ok(len) if len <= self.rest.len() => self.rest.slice(..len),
            Ok(_) | Err(BatchError::Truncated { .. }) => return None,
            Err(error) => {
                self.failed = true;
                return Some(Err(error));
            }
        };

        let len = batch_bytes.len();
        let batch = Batch::parse(batch_bytes);
        match &batch {
            Ok(_) => self.rest = self.rest.slice(len..),
            Err(_) => self.failed = true,
        }
        Some(batch)
    }
}
