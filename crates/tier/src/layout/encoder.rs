//! Turns a local segment into its three objects.

use bytes::Bytes;
use ottla_log::SegmentIndexes;
use ottla_record::crc32c;
use ottla_types::{NodeId, WallTime};

use super::blocks::PLAIN_BLOCK_BYTES;
use super::checksums::Checksums;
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
}

impl SegmentEncoder {
    /// `is_compressed` says whether the segment's first batch is.
    pub(crate) fn new(
        layout: &Layout,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
        is_compressed: bool,
        author: (NodeId, WallTime),
    ) -> Self {
        let compresses = match layout.compression {
            Compression::Never => false,
            Compression::IfUncompressed => !is_compressed,
            Compression::Always => true,
        };
        Self {
            description: describe_segment(partition, segment, author),
            segment_bytes: segment.bytes,
            chunk_bytes: layout.chunk_bytes.max(1),
            compressed_sizes: (compresses && 0 < segment.bytes).then(Vec::new),
            checksums: Vec::new(),
        }
    }

    /// The size that every block but the last must have.
    pub(crate) fn block_bytes(&self) -> usize {
        self.block_size() as usize
    }

    fn block_size(&self) -> u32 {
        if self.compressed_sizes.is_some() { self.chunk_bytes } else { PLAIN_BLOCK_BYTES }
    }

    /// Returns the next bytes of the `.log` object.
    pub(crate) fn encode_block(&mut self, block: Bytes) -> Bytes {
        self.checksums.push(crc32c(&block));
        let Some(sizes) = &mut self.compressed_sizes else { return block };
        let frame = compress(&block);
        sizes.push(u32::try_from(frame.len()).expect("a chunk has less than 2^31 bytes"));
        frame.into()
    }

    /// Returns the `.indexes` object and the manifest.
    pub(crate) fn finish(self, indexes: &SegmentIndexes) -> (Bytes, Bytes) {
        let block_bytes = self.block_size();
        let chunks = match &self.compressed_sizes {
            Some(sizes) => ChunkIndex::variable(self.chunk_bytes, self.segment_bytes, sizes),
            None => ChunkIndex::fixed(self.chunk_bytes, self.segment_bytes),
        };
        let (manifest, mut object) = Manifest::encode(chunks, indexes, self.description);
        Checksums { blocks: self.checksums, block_bytes, manifest: crc32c(&manifest) }
            .append_to(&mut object);
        (object.into(), manifest.into())
    }
}

/// One zstd frame that states its content size, which the plugin requires.
pub(super) fn compress(bytes: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL)
        .expect("the output buffer is large enough")
}
