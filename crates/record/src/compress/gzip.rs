//! Gzip (RFC 1952). Like Java's `GZIPInputStream`, the decoder accepts several concatenated gzip members.

use std::io::{self, Write};

use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

use super::{DecompressError, read_limited};

pub(super) fn decompress(input: &[u8], limit: usize) -> Result<Vec<u8>, DecompressError> {
    read_limited(MultiGzDecoder::new(input), input.len(), limit)
}

pub(super) fn compress(input: &[u8], level: Option<i32>) -> io::Result<Vec<u8>> {
    // In Java, -1 means zlib's default level, 6.
    let level = match level {
        None | Some(-1) => 6,
        Some(level @ 1..=9) => level.unsigned_abs(),
        Some(level) => {
            let text = format!("invalid level {level}, expected -1 or 1 to 9");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
    };
    let output = Vec::with_capacity(input.len() / 2 + 64);
    let mut encoder = GzEncoder::new(output, flate2::Compression::new(level));
    encoder.write_all(input)?;
    encoder.finish()
}
