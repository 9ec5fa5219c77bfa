//! Ottla's checksums, in a trailer of the `.indexes` object. The plugin ignores bytes after the last index, but rejects
//! unknown fields in the manifest.

use bytes::{BufMut as _, Bytes};
use ottla_codec::{DecodeError, Reader};
use ottla_record::crc32c;

/// The last bytes of the object. The digit is the format version.
const MAGIC: &[u8; 8] = b"OTTLACK1";

/// The trailer's fixed fields: block size, manifest checksum, block count, object checksum and magic.
const FIXED_BYTES: usize = 16 + MAGIC.len();

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Checksums {
    /// The CRC-32C of each block of the segment.
    pub(super) blocks: Vec<u32>,
    pub(super) block_bytes: u32,
    pub(super) manifest: u32,
}

impl Checksums {
    /// Appends the trailer to the concatenated indexes.
    pub(super) fn append_to(&self, indexes: &mut Vec<u8>) {
        let count = u32::try_from(self.blocks.len()).expect("a segment has less than 2^31 bytes");
        let fixed = [self.block_bytes, self.manifest, count];
        self.blocks.iter().chain(&fixed).for_each(|value| indexes.put_u32(*value));
        let object = crc32c(indexes);
        indexes.put_u32(object);
        indexes.put_slice(MAGIC);
    }

    /// Verifies an `.indexes` object and returns its trailer and the bytes before it. An object that Kafka wrote has no
    /// trailer.
    pub(super) fn split(object: &Bytes) -> Result<(Bytes, Option<Self>), String> {
        if !object.ends_with(MAGIC) {
            return Ok((object.clone(), None));
        }
        match Self::parse(object) {
            Ok(Some((indexes, checksums))) => Ok((indexes, Some(checksums))),
            _ => Err("the indexes have a wrong checksum".to_owned()),
        }
    }

    fn parse(object: &Bytes) -> Result<Option<(Bytes, Self)>, DecodeError> {
        let Some(fixed_at) = object.len().checked_sub(FIXED_BYTES) else { return Ok(None) };
        let mut fixed = Reader::new(object.slice(fixed_at..));
        let block_bytes = fixed.u32("block size")?;
        let manifest = fixed.u32("manifest checksum")?;
        let count = fixed.u32("block count")?;
        let expected = fixed.u32("checksum")?;

        let start = fixed_at.checked_sub((count as usize).saturating_mul(4));
        let Some(start) = start else { return Ok(None) };
        if crc32c(&object.slice(..fixed_at + 12)) != expected {
            return Ok(None);
        }

        let blocks = object.slice(start..fixed_at);
        let blocks = blocks.as_chunks().0.iter().map(|raw| u32::from_be_bytes(*raw)).collect();
        Ok(Some((object.slice(..start), Self { blocks, block_bytes, manifest })))
    }
}
