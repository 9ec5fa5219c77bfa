//! Parses the entries and messages of formats 0 and 1.
//!
//! ```text
//! entry:   offset i64, size i32, message
//! message: crc u32, magic i8, attributes u8, timestamp i64 (format 1 only), key, value
//! ```
//!
//! The key and the value each start with an `i32` length. The CRC-32 (IEEE) covers the message from the magic on.

use ottla_types::Timestamp;

use super::LegacyError;
use crate::header::{Compression, TimestampType};

const CODEC_MASK: u8 = 0x07;
const LOG_APPEND_TIME_BIT: u8 = 0x08;

/// One entry of a message set, with its message unparsed.
pub(super) struct Entry<'a> {
    pub(super) offset: i64,
    pub(super) message: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the first entry of a message set, and the bytes after it.
    pub(super) fn split(mut input: &'a [u8]) -> Result<(Self, &'a [u8]), LegacyError> {
        let offset = i64::from_be_bytes(read_array(&mut input, "offset")?);
        let message = read_nullable(&mut input, "body")?.ok_or(LegacyError::Truncated("body"))?;
        Ok((Self { offset, message }, input))
    }
}

/// A message whose checksum has been verified.
pub(super) struct Message<'a> {
    pub(super) magic: i8,
    pub(super) codec: Compression,
    pub(super) timestamp_type: TimestampType,
    pub(super) timestamp: Timestamp,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    pub(super) fn parse(mut input: &'a [u8]) -> Result<Self, LegacyError> {
        let stored = u32::from_be_bytes(read_array(&mut input, "crc")?);
        let checksummed = input;

        // The magic comes first, because format 2 has its checksum elsewhere.
        let magic = i8::from_be_bytes(read_array(&mut input, "magic")?);
        if !matches!(magic, 0 | 1) {
            return Err(LegacyError::Magic(magic));
        }

        let computed = crc_fast::crc32_iso_hdlc(checksummed);
        if stored != computed {
            return Err(LegacyError::Crc { stored, computed });
        }

        let [attributes] = read_array(&mut input, "attributes")?;
        let codec_id = attributes & CODEC_MASK;
        let codec = match Compression::from_id(codec_id.into()) {
            None | Some(Compression::Zstd) => return Err(LegacyError::Codec(codec_id)),
            Some(codec) => codec,
        };

        let timestamp_type = if magic == 1 && attributes & LOG_APPEND_TIME_BIT != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        };
        let timestamp = match magic {
            0 => Timestamp::NONE,
            _ => Timestamp(i64::from_be_bytes(read_array(&mut input, "timestamp")?)),
        };

        let key = read_nullable(&mut input, "key")?;
        let value = read_nullable(&mut input, "value")?;
        if !input.is_empty() {
            return Err(LegacyError::TrailingBytes(input.len()));
        }
        Ok(Self { magic, codec, timestamp_type, timestamp, key, value })
    }
}

// As in Kafka, any negative length means null.
fn read_nullable<'a>(
    input: &mut &'a [u8],
    field: &'static str,
) -> Result<Option<&'a [u8]>, LegacyError> {
    let Ok(len) = usize::try_from(i32::from_be_bytes(read_array(input, field)?)) else {
        return Ok(None);
    };

    let (bytes, rest) = input.split_at_checked(len).ok_or(LegacyError::Truncated(field))?;
    *input = rest;
    Ok(Some(bytes))
}

fn read_array<const N: usize>(
    input: &mut &[u8],
    field: &'static str,
) -> Result<[u8; N], LegacyError> {
    let (bytes, rest) = input.split_first_chunk().ok_or(LegacyError::Truncated(field))?;
    *input = rest;
    Ok(*bytes)
}
