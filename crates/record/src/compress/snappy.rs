//! Snappy with the framing of snappy-java (xerial): a header, then blocks with their lengths.
//!
//! Raw snappy blocks are accepted too, because some clients send them and Java reads them.

use std::io;

use snap::raw::{Decoder, Encoder, decompress_len};

use super::DecompressError;

const MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
// The first half of the magic. If these bytes appear in place of a block length, a concatenated stream starts there.
const MAGIC_HEAD: [u8; 4] = [0x82, b'S', b'N', b'A'];
// Written twice in the header: as the framing version, and as the minimum compatible version.
const VERSION: u32 = 1;
const HEADER_LEN: usize = MAGIC.len() + 2 * size_of::<u32>();
// Uncompressed size of one block, as in Java.
const BLOCK_LEN: usize = 32 << 10;

pub(super) fn decompress(input: &[u8], limit: usize) -> Result<Vec<u8>, DecompressError> {
    let mut output = Vec::new();
    if !input.starts_with(&MAGIC) {
        decompress_block(input, limit, &mut output)?;
        return Ok(output);
    }

    let mut rest = skip_framing_header(input)?;
    while let Some((len, tail)) = rest.split_first_chunk::<4>() {
        if *len == MAGIC_HEAD {
            rest = skip_framing_header(rest)?;
            continue;
        }

        let len = usize::try_from(u32::from_be_bytes(*len)).unwrap_or(usize::MAX);
        let Some((compressed, tail)) = tail.split_at_checked(len) else {
            return Err(invalid_data("block length exceeds the remaining data"));
        };
        decompress_block(compressed, limit, &mut output)?;
        rest = tail;
    }

    if rest.is_empty() { Ok(output) } else { Err(invalid_data("truncated block length")) }
}

fn skip_framing_header(input: &[u8]) -> Result<&[u8], DecompressError> {
    let min_version = input.get(MAGIC.len() + 4..).and_then(|rest| rest.first_chunk::<4>());
    match (min_version, input.get(HEADER_LEN..)) {
        (Some(min_version), Some(rest)) if input.starts_with(&MAGIC) => {
            match u32::from_be_bytes(*min_version) {
                0 => Err(invalid_data("framing version is too old")),
                _ => Ok(rest),
            }
        }
        _ => Err(invalid_data("framing header is corrupt")),
    }
}

// Checks the block's declared size against the limit before allocating memory.
fn decompress_block(
    compressed: &[u8],
    limit: usize,
    output: &mut Vec<u8>,
) -> Result<(), DecompressError> {
    let fail = |error: snap::Error| DecompressError::InvalidData(error.to_string());
    let len = decompress_len(compressed).map_err(fail)?;
    let start = output.len();
    let end =
        start.checked_add(len).filter(|&end| end <= limit).ok_or(DecompressError::TooLarge)?;

    // Snappy expands 3 input bytes to at most 64, so a size above 64 times the input must be wrong. Reject it before
    // allocating that much memory.
    if len > compressed.len().saturating_mul(64) {
        return Err(invalid_data("declared block size is impossibly large"));
    }

    output.resize(end, 0);
    let slot = output.get_mut(start..).unwrap_or_default();
    Decoder::new().decompress(compressed, slot).map_err(fail)?;
    Ok(())
}

fn invalid_data(text: &str) -> DecompressError {
    DecompressError::InvalidData(text.to_owned())
}

pub(super) fn compress(input: &[u8]) -> io::Result<Vec<u8>> {
    let mut output = Vec::with_capacity(input.len() / 2 + 64);
    output.extend_from_slice(&MAGIC);
    output.extend_from_slice(&VERSION.to_be_bytes());
    output.extend_from_slice(&VERSION.to_be_bytes());
    let mut encoder = Encoder::new();
    for chunk in input.chunks(BLOCK_LEN) {
        let block = encoder.compress_vec(chunk).map_err(io::Error::other)?;
        let len = u32::try_from(block.len()).map_err(io::Error::other)?;
        output.extend_from_slice(&len.to_be_bytes());
        output.extend_from_slice(&block);
    }
    Ok(output)
}
