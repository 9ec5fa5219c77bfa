//! LZ4 frames, restricted to what Kafka's Java clients can read: version 1, independent blocks.

use std::io::{self, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::{DecompressError, read_limited};

// First bytes of a frame, little-endian 0x184D2204.
const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
// Bits of the flag byte after the magic.
const VERSION_MASK: u8 = 0xc0;
const VERSION_1: u8 = 0x40;
const INDEPENDENT_BLOCKS: u8 = 0x20;
const BLOCK_CHECKSUMS: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;

pub(super) fn decompress(input: &[u8], limit: usize) -> Result<Vec<u8>, DecompressError> {
    // Reject the frame variants that Java clients cannot decompress, or Java consumers could never read the records.
    let invalid = |text: &str| DecompressError::InvalidData(text.to_owned());
    let flags = match input.strip_prefix(&MAGIC) {
        Some([flags, ..]) => *flags,
        Some([]) => return Err(invalid("frame descriptor is truncated")),
        None => return Err(invalid("not an LZ4 frame")),
    };
    if flags & VERSION_MASK != VERSION_1 {
        return Err(invalid("frame version is not 1"));
    }
    if flags & INDEPENDENT_BLOCKS == 0 {
        return Err(invalid("dependent blocks are not supported"));
    }
    read_limited(FrameDecoder::new(input), input.len(), limit)
}

pub(super) fn compress(input: &[u8]) -> io::Result<Vec<u8>> {
    let info = FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Independent);
    let output = Vec::with_capacity(input.len() / 2 + 64);
    let mut encoder = FrameEncoder::with_frame_info(info, output);
    encoder.write_all(input)?;
    encoder.finish().map_err(io::Error::from)
}

/// Copies a frame, replacing its header with an equivalent one that has a correct checksum and no content size.
///
/// Returns `None` if the header is invalid in any other way.
pub(crate) fn repair_header_checksum(input: &[u8]) -> Option<Vec<u8>> {
    let (&[flags, block_descriptor], rest) = input.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let content_size_len = if flags & CONTENT_SIZE == 0 { 0 } else { size_of::<u64>() };
    let (_checksum, blocks) = rest.get(content_size_len..)?.split_first()?;
    let block_size = match block_descriptor {
        0x40 => BlockSize::Max64KB,
        0x50 => BlockSize::Max256KB,
        0x60 => BlockSize::Max1MB,
        0x70 => BlockSize::Max4MB,
        _ => return None,
    };

    // lz4_flex can neither skip the checksum nor compute it on request, so take the header of an empty frame.
    let info = FrameInfo::new()
        .block_size(block_size)
        .block_mode(BlockMode::Independent)
        .block_checksums(flags & BLOCK_CHECKSUMS != 0)
        .content_checksum(flags & CONTENT_CHECKSUM != 0);
    let empty_frame = FrameEncoder::with_frame_info(info, Vec::new()).finish().ok()?;
    let header @ [.., new_flags, _, _] = empty_frame.first_chunk::<{ MAGIC.len() + 3 }>()?;
    if *new_flags != flags & !CONTENT_SIZE {
        return None;
    }

    Some([header, blocks].concat())
}
