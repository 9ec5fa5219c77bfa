//! Zstandard (KIP-110). Like zstd-jni, the decoder accepts several concatenated frames.

use std::io;

use super::{DecompressError, read_limited};

// Kafka's default level.
const DEFAULT_LEVEL: i32 = 3;

pub(super) fn decompress(input: &[u8], limit: usize) -> Result<Vec<u8>, DecompressError> {
    // The decoder reserves up to 128 MiB of address space for its window (the library's maximum, used by level 22), but
    // touches it only as it writes output. So the output limit also bounds memory use.
    let decoder = zstd::stream::read::Decoder::with_buffer(input)?;
    read_limited(decoder, input.len(), limit)
}

pub(super) fn compress(input: &[u8], level: Option<i32>) -> io::Result<Vec<u8>> {
    let level = level.unwrap_or(DEFAULT_LEVEL);
    if !zstd::compression_level_range().contains(&level) {
        let text = format!("unsupported level {level}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    zstd::bulk::compress(input, level)
}
