//! Turns a local segment into its three objects.

use bytes::Bytes;
use ottla_log::SegmentIndexes;
use ottla_record::crc32c;
use ottla_types::{NodeId, WallTime};

use super::blocks::PLAIN_BLOCK_BYTES;
use super::checksums::Checksums;
use super::cipher::{Cipher, OVERHEAD_BYTES};
use super::manifest::{ChunkIndex, Manifest, describe_segment};
use super::{Compression, Layout};
use crate::segment::{RemoteSegment, TopicIdPartition};

pub(crate) struct SegmentEncoder {
    description: serde_json::Value,
    segment_bytes: u32,
    chunk_bytes: u32,
    /// The stored size of each chunk so far; `None` without compression.
    compressed_sizes: Option<Vec<u32>>,
    checksums: Vec<u32>,
    /// The cipher, and its wrapped key.
    encryption: Option<(Cipher, String)>,
}

impl SegmentEncoder {
    /// `is_compressed` says whether the segment's first batch is.
    pub(crate) fn new(
        layout: &Layout,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
        is_compressed: bool,
        broker: NodeId,
        now: WallTime,
    ) -> Result<Self, String> {
        let key = layout.key_ring.as_ref().map(|keys| keys.generate_key()).transpose()?;
        let compresses = match layout.compression {
            Compression::Never => false,
            Compression::IfUncompressed => !is_compressed,
            Compression::Always => true,
        };

        Ok(Self {
            encryption: key.map(|key| (Cipher::with_new_key(&key), key.wrapped)),
            description: describe_segment(partition, segment, broker, now),
            segment_bytes: segment.bytes,
            chunk_bytes: layout.chunk_bytes.max(1),
            compressed_sizes: (compresses && segment.bytes > 0).then(Vec::new),
            checksums: Vec::new(),
        })
    }

    /// The size that every block but the last must have.
    pub(crate) fn block_bytes(&self) -> usize {
        self.block_size() as usize
    }

    fn block_size(&self) -> u32 {
        if self.compressed_sizes.is_some() || self.encryption.is_some() {
            self.chunk_bytes
        } else {
            PLAIN_BLOCK_BYTES
        }
    }

    /// Returns the next bytes of the `.log` object.
    pub(crate) fn encode_block(&mut self, block: Bytes) -> Bytes {
        let mut stored =
            if self.compressed_sizes.is_some() { compress(&block).into() } else { block.clone() };
        if let Some((cipher, _)) = &mut self.encryption {
            stored = cipher.encrypt(&stored);
        }
        // A checksum of the plain text would reveal something about it.
        self.checksums.push(crc32c(if self.encryption.is_some() { &stored } else { &block }));
        if let Some(sizes) = &mut self.compressed_sizes {
            sizes.push(u32::try_from(stored.len()).expect("a chunk has less than 2^31 bytes"));
        }
        stored
    }

    /// Returns the `.indexes` object and the manifest.
    pub(crate) fn finish(self, indexes: &SegmentIndexes) -> (Bytes, Bytes) {
        let block_bytes = self.block_size();
        let overhead = if self.encryption.is_some() { OVERHEAD_BYTES } else { 0 };
        let chunks = match &self.compressed_sizes {
            Some(sizes) => ChunkIndex::variable(self.chunk_bytes, self.segment_bytes, sizes),
            None => ChunkIndex::fixed(self.chunk_bytes, self.segment_bytes, overhead),
        };
        let (manifest, mut object) =
            Manifest::encode(chunks, indexes, self.description, self.encryption);
        Checksums { blocks: self.checksums, block_bytes, manifest: crc32c(&manifest) }
            .append_to(&mut object);
        (object.into(), manifest.into())
    }
}

/// One zstd frame that states its content size, which the plugin requires.
pub(super) fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut frame = zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL)
        .expect("the output buffer is large enough");
    // An upload keeps the frame until its part is full.
    frame.shrink_to_fit();
    frame
}
