//! The five codecs, with limits on the decompressed size.
//!
//! The formats are those of Kafka's Java clients, so that every client can read the result.

mod gzip;
mod lz4;
mod snappy;
mod zstandard;

use std::io::{self, Read};

use bytes::Bytes;

use crate::error::{BatchError, BuildError};
use crate::header::Compression;

pub(crate) use lz4::repair_header_checksum as repair_lz4_header_checksum;

/// Limits on the decompressed size of a batch.
///
/// A small input can decompress to a huge output (zstd: 32,000 to 1), so both the size and the compression ratio are
/// limited. Kafka has neither limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecompressLimits {
    /// Maximum decompressed size in bytes.
    pub output_max: usize,
    /// Output of up to this many bytes is exempt from `ratio_max`.
    pub ratio_free: usize,
    /// Maximum ratio of decompressed to compressed size, for output larger than `ratio_free`.
    pub ratio_max: usize,
}

impl DecompressLimits {
    /// No limits; for data that this process has compressed itself.
    pub const UNLIMITED: Self =
        Self { output_max: usize::MAX, ratio_free: usize::MAX, ratio_max: usize::MAX };

    /// The maximum decompressed size for a compressed input of `input` bytes.
    pub fn max_output_len(&self, input: usize) -> usize {
        self.output_max.min(self.ratio_free.max(input.saturating_mul(self.ratio_max)))
    }
}

impl Default for DecompressLimits {
    /// At most 100 MiB. Output above 16 MiB may be at most 1,024 times the compressed size.
    fn default() -> Self {
        Self { output_max: 100 << 20, ratio_free: 16 << 20, ratio_max: 1024 }
    }
}

/// Codec and level for the compression of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CompressionSettings {
    /// Codec.
    pub codec: Compression,
    /// Level on the codec's own scale; `None` is Kafka's default. Snappy has no level, and LZ4
    /// always uses its fast level.
    pub level: Option<i32>,
}

impl From<Compression> for CompressionSettings {
    fn from(codec: Compression) -> Self {
        Self { codec, level: None }
    }
}

/// Decompresses all of `input`.
///
/// # Errors
/// The data is invalid, or exceeds the limits.
pub fn decompress(
    codec: Compression,
    input: &Bytes,
    limits: &DecompressLimits,
) -> Result<Bytes, BatchError> {
    let limit = limits.max_output_len(input.len());
    let output = match codec {
        Compression::None if input.len() > limit => return Err(BatchError::TooLarge { limit }),
        Compression::None => return Ok(input.clone()),
        Compression::Gzip => gzip::decompress(input, limit),
        Compression::Snappy => snappy::decompress(input, limit),
        Compression::Lz4 => lz4::decompress(input, limit),
        Compression::Zstd => zstandard::decompress(input, limit),
    };
    output.map(Bytes::from).map_err(|failure| match failure {
        DecompressError::TooLarge => BatchError::TooLarge { limit },
        DecompressError::InvalidData(reason) => {
            BatchError::Decompress { codec: codec.name(), reason }
        }
    })
}

/// Compresses all of `input`.
///
/// # Errors
/// The codec does not support the level.
pub fn compress(settings: CompressionSettings, input: &[u8]) -> Result<Vec<u8>, BuildError> {
    let output = match settings.codec {
        Compression::None => Ok(input.to_vec()),
        Compression::Gzip => gzip::compress(input, settings.level),
        Compression::Snappy => snappy::compress(input),
        Compression::Lz4 => lz4::compress(input),
        Compression::Zstd => zstandard::compress(input, settings.level),
    };
    output.map_err(|error| BuildError::Compress {
        codec: settings.codec.name(),
        reason: error.to_string(),
    })
}

enum DecompressError {
    /// The output exceeds the size limit.
    TooLarge,
    InvalidData(String),
}

impl From<io::Error> for DecompressError {
    fn from(error: io::Error) -> Self {
        Self::InvalidData(error.to_string())
    }
}

/// Reads `source` to its end, but at most `limit` + 1 bytes; the extra byte detects that the limit is exceeded.
fn read_limited(source: impl Read, input: usize, limit: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::with_capacity(input.saturating_mul(3).min(limit));
    let ceiling = u64::try_from(limit).unwrap_or(u64::MAX).saturating_add(1);
    source.take(ceiling).read_to_end(&mut output)?;
    if output.len() > limit { Err(DecompressError::TooLarge) } else { Ok(output) }
}

#[cfg(test)]
mod tests;
