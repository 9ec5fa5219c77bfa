//! Zstandard frames (KIP-110); there may be several, as in zstd-jni.

use std::io;

use super::{DecompressError, read_limited};

// Kafka's default level.
const LEVEL: i32 = 3;

pub(super) fn decompress(input: &[u8], limit: usize) -> Result<Vec<u8>, DecompressError> {
    // The decoder reserves address space for its window of up to 128 MiB (the library's maximum,
    // used by level 22). Memory is only used for written output, so the limit on the output also
    // limits the memory.
    let decoder = zstd::stream::read::Decoder::with_buffer(input)?;
    read_limited(decoder, input.len(), limit)
}

pub(super) fn compress(input: &[u8], level: Option<i32>) -> io::Result<Vec<u8>> {
    let level = level.unwrap_or(LEVEL);
    if !zstd::compression_level_range().contains(&level) {
        let text = format!("unsupported level {level}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    zstd::bulk::compress(input, level)
}
