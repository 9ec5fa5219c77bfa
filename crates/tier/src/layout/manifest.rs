//! The manifest: JSON that locates a segment's chunks and indexes in its other two objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BufMut as _, Bytes};
use ottla_log::SegmentIndexes;
use ottla_record::crc32c;
use ottla_types::{LeaderEpoch, NodeId, Offset, Timestamp, Uuid, WallTime};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::DecodeFailure;
use super::blocks::{Blocks, PLAIN_BLOCK_BYTES};
use super::checksums::Checksums;
use super::cipher::{Cipher, KeyRing, OVERHEAD_BYTES};
use super::encoder::compress;
use crate::segment::{RemoteSegment, TopicIdPartition};

const VERSION: &str = "1";

/// Bounds the memory for one segment's list of chunks.
const CHUNKS_MAX: u32 = 1 << 22;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    version: String,
    chunk_index: ChunkIndex,
    segment_indexes: IndexPositions,
    compression: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encryption: Option<Encryption>,
    #[serde(default)]
    remote_log_segment_metadata: Value,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Encryption {
    data_key: String,
    aad: String,
}

impl Encryption {
    fn cipher(&self, keys: Option<&dyn KeyRing>) -> Result<Arc<Cipher>, DecodeFailure> {
        let unset = || {
            "the segment is encrypted; set rsm.config.encryption.enabled and the key pairs"
                .to_owned()
        };
        let key = keys
            .ok_or_else(unset)
            .and_then(|keys| keys.unwrap_key(&self.data_key))
            .map_err(DecodeFailure::Key)?;
        let aad = STANDARD.decode(&self.aad).map_err(|_| "the manifest's aad is corrupt")?;
        Ok(Arc::new(Cipher::new(&key, aad)))
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum ChunkIndex {
    Fixed {
        original_chunk_size: u32,
        original_file_size: u32,
        transformed_chunk_size: u32,
        final_transformed_chunk_size: u32,
    },
    Variable {
        original_chunk_size: u32,
        original_file_size: u32,
        transformed_chunks: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct IndexPositions {
    offset: IndexPosition,
    timestamp: IndexPosition,
    producer_snapshot: IndexPosition,
    leader_epoch: IndexPosition,
    transaction: Option<IndexPosition>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct IndexPosition {
    position: usize,
    size: usize,
}

impl ChunkIndex {
    pub(super) fn fixed(chunk_bytes: u32, segment_bytes: u32, overhead: u32) -> Self {
        Self::Fixed {
            original_chunk_size: chunk_bytes,
            original_file_size: segment_bytes,
            transformed_chunk_size: chunk_bytes + overhead,
            final_transformed_chunk_size: segment_bytes
                .checked_sub(1)
                .map_or(0, |last| last % chunk_bytes + 1 + overhead),
        }
    }

    pub(super) fn variable(chunk_bytes: u32, segment_bytes: u32, sizes: &[u32]) -> Self {
        Self::Variable {
            original_chunk_size: chunk_bytes,
            original_file_size: segment_bytes,
            transformed_chunks: STANDARD.encode(compress(&encode_sizes(sizes))),
        }
    }
}

/// The count; then, if there are several sizes, their minimum, a width, and all but the last as differences of that
/// width; then the last size.
fn encode_sizes(sizes: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_u32(u32::try_from(sizes.len()).unwrap_or(u32::MAX));
    let Some((last, others)) = sizes.split_last() else { return bytes };
    if let Some((base, largest)) = others.iter().min().zip(others.iter().max()) {
        let width = (1..4).find(|width| (largest - base) >> (8 * width) == 0).unwrap_or(4_u8);
        bytes.put_u32(*base);
        bytes.put_u8(width);
        others.iter().for_each(|size| bytes.put_uint((size - base).into(), width.into()));
    }
    bytes.put_u32(*last);
    bytes
}

/// Returns the end of each of the `count` chunks in the object.
fn decode_ends(text: &str, count: u32) -> Option<Vec<u64>> {
    let capacity = usize::try_from(count.min(CHUNKS_MAX)).ok()? * 4 + 16;
    let bytes = zstd::bulk::decompress(&STANDARD.decode(text).ok()?, capacity).ok()?;
    let mut rest = bytes.as_slice();
    let mut ends = Vec::new();
    let mut end = 0;
    rest.try_get_u32().ok().filter(|stated| *stated == count)?;
    if count > 1 {
        let base = u64::from(rest.try_get_u32().ok()?);
        let width = rest.try_get_u8().ok().filter(|width| (1..=4).contains(width))?;
        for _ in 1..count {
            end += base + rest.try_get_uint(width.into()).ok()?;
            ends.push(end);
        }
    }
    if count > 0 {
        ends.push(end + u64::from(rest.try_get_u32().ok()?));
    }
    Some(ends)
}

/// Where each chunk ends in an object that is encrypted but not compressed.
fn encrypted_ends(chunk_bytes: u32, segment_bytes: u32) -> Option<Vec<u64>> {
    if chunk_bytes == 0 {
        return None;
    }
    let count = segment_bytes.div_ceil(chunk_bytes);
    if count > CHUNKS_MAX {
        return None;
    }

    let end_after = |chunks: u64| {
        let plain_bytes = (chunks * u64::from(chunk_bytes)).min(segment_bytes.into());
        plain_bytes + chunks * u64::from(OVERHEAD_BYTES)
    };
    Some((1..=count.into()).map(end_after).collect())
}

/// The manifest's copy of the segment's metadata, from which a lost catalog can be rebuilt.
pub(super) fn describe_segment(
    partition: &TopicIdPartition,
    segment: &RemoteSegment,
    broker: NodeId,
    now: WallTime,
) -> Value {
    let epochs = segment.epochs().iter().map(|(epoch, start)| (epoch.to_string(), json!(start.0)));
    json!({
        "remoteLogSegmentId": {
            "topicIdPartition": {
                "topicId": partition.topic_id.to_string(),
                "topicPartition": { "topic": partition.name.topic.as_str(), "partition": partition.name.partition.0 },
            },
            "id": segment.id.to_string(),
        },
        "startOffset": segment.offsets.start.0,
        "endOffset": segment.offsets.end.0 - 1,
        "maxTimestampMs": segment.max_timestamp.0,
        "brokerId": broker.0,
        "eventTimestampMs": now.as_millis(),
        "segmentLeaderEpochs": Value::Object(epochs.collect()),
        "txnIdxEmpty": segment.has_no_aborts,
    })
}

/// The inverse of [`describe_segment`], for the manifest of the segment with this id.
pub(crate) fn decode_description(manifest: &[u8], id: Uuid) -> Result<RemoteSegment, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Description {
        start_offset: u64,
        end_offset: u64,
        max_timestamp_ms: i64,
        segment_leader_epochs: BTreeMap<u32, u64>,
    }

    let manifest = Manifest::decode(manifest)?;
    let Description { start_offset, end_offset, max_timestamp_ms, segment_leader_epochs } =
        serde_json::from_value(manifest.remote_log_segment_metadata)
            .map_err(|error| format!("the manifest does not describe its segment: {error}"))?;
    if !(start_offset..1 << 62).contains(&end_offset) {
        return Err("the manifest has invalid offsets".to_owned());
    }

    let epochs: Vec<_> = segment_leader_epochs
        .into_iter()
        .map(|(epoch, start)| (LeaderEpoch(epoch), Offset(start)))
        .collect();
    let mut segment = RemoteSegment::new(id, Offset(start_offset)..Offset(end_offset + 1), &epochs);
    let (ChunkIndex::Fixed { original_file_size, .. }
    | ChunkIndex::Variable { original_file_size, .. }) = manifest.chunk_index;
    segment.bytes = original_file_size;
    segment.max_timestamp = Timestamp(max_timestamp_ms);
    segment.has_no_aborts = manifest.segment_indexes.transaction.is_none_or(|it| it.size == 0);
    Ok(segment)
}

impl Manifest {
    fn decode(json: &[u8]) -> Result<Self, String> {
        let manifest: Self = serde_json::from_slice(json)
            .map_err(|error| format!("the manifest is corrupt: {error}"))?;
        match manifest.version.as_str() {
            VERSION => Ok(manifest),
            other => {
                Err(format!("the manifest has version {other:?}, and only {VERSION} is supported"))
            }
        }
    }

    /// Returns the manifest and the concatenated indexes.
    pub(super) fn encode(
        chunk_index: ChunkIndex,
        indexes: &SegmentIndexes,
        description: Value,
        mut encryption: Option<(Cipher, String)>,
    ) -> (Vec<u8>, Vec<u8>) {
        let mut object = Vec::new();
        let mut append = |index: &Bytes| {
            let index = match &mut encryption {
                Some((cipher, _)) if !index.is_empty() => cipher.encrypt(index),
                _ => index.clone(),
            };
            object.extend_from_slice(&index);
            IndexPosition { position: object.len() - index.len(), size: index.len() }
        };

        let manifest = Self {
            version: VERSION.to_owned(),
            compression: matches!(chunk_index, ChunkIndex::Variable { .. }),
            chunk_index,
            segment_indexes: IndexPositions {
                offset: append(&indexes.offsets),
                timestamp: append(&indexes.timestamps),
                producer_snapshot: append(&indexes.producers),
                leader_epoch: append(&indexes.leader_epochs),
                transaction: (!indexes.transactions.is_empty())
                    .then(|| append(&indexes.transactions)),
            },
            encryption: encryption.map(|(cipher, data_key)| Encryption {
                data_key,
                aad: STANDARD.encode(cipher.aad),
            }),
            remote_log_segment_metadata: description,
        };
        (serde_json::to_vec(&manifest).expect("all keys are strings"), object)
    }

    fn blocks(&self, cipher: Option<Arc<Cipher>>) -> Option<Blocks> {
        let (block_bytes, segment_bytes, stored_ends) = match self.chunk_index {
            ChunkIndex::Fixed { .. } if self.compression => return None,
            ChunkIndex::Fixed { original_file_size, .. } if cipher.is_none() => {
                (PLAIN_BLOCK_BYTES, original_file_size, None)
            }
            ChunkIndex::Fixed { original_chunk_size, original_file_size, .. } => {
                let ends = encrypted_ends(original_chunk_size, original_file_size)?;
                (original_chunk_size, original_file_size, Some(ends))
            }
            ChunkIndex::Variable {
                original_chunk_size,
                original_file_size,
                ref transformed_chunks,
            } => {
                if !self.compression || original_chunk_size == 0 {
                    return None;
                }
                let count = original_file_size.div_ceil(original_chunk_size);
                let ends = decode_ends(transformed_chunks, count)?;
                (original_chunk_size, original_file_size, Some(ends))
            }
        };

        Some(Blocks {
            segment_bytes: segment_bytes.into(),
            block_bytes: block_bytes.into(),
            stored_ends,
            is_compressed: self.compression,
            cipher,
            checksums: None,
        })
    }
}

impl IndexPositions {
    /// The indexes must fill `object` exactly, so that a corrupt position or trailer is noticed.
    fn split(&self, mut object: Bytes, cipher: Option<&Cipher>) -> Option<SegmentIndexes> {
        let mut position = 0;
        let mut next = |index: IndexPosition| {
            let is_valid = index.position == position && index.size <= object.len();
            position = position.saturating_add(index.size);
            let stored = is_valid.then(|| object.split_to(index.size))?;
            match cipher {
                Some(cipher) if !stored.is_empty() => cipher.decrypt(stored),
                _ => Some(stored),
            }
        };
        let mut indexes = SegmentIndexes::default();
        indexes.offsets = next(self.offset)?;
        indexes.timestamps = next(self.timestamp)?;
        indexes.producers = next(self.producer_snapshot)?;
        indexes.leader_epochs = next(self.leader_epoch)?;
        indexes.transactions = self.transaction.map_or_else(|| Some(Bytes::new()), &mut next)?;
        object.is_empty().then_some(indexes)
    }
}

/// Fails unless the manifest is intact, and one of `keys` decrypts its segment if that is encrypted.
pub(crate) fn check_key(manifest: &[u8], keys: Option<&dyn KeyRing>) -> Result<(), DecodeFailure> {
    Manifest::decode(manifest)?.encryption.map_or(Ok(()), |it| it.cipher(keys).map(drop))
}

/// Decodes a segment's manifest and `.indexes` object.
pub(crate) fn decode_metadata_objects(
    segment: &RemoteSegment,
    manifest: &[u8],
    indexes: &Bytes,
    keys: Option<&dyn KeyRing>,
) -> Result<(Blocks, SegmentIndexes), DecodeFailure> {
    let (indexes, checksums) = Checksums::split(indexes)?;
    if checksums.as_ref().is_some_and(|it| it.manifest != crc32c(manifest)) {
        return Err("the manifest has a wrong checksum".into());
    }

    let manifest = Manifest::decode(manifest)?;
    let cipher = manifest.encryption.as_ref().map(|it| it.cipher(keys)).transpose()?;
    let mut blocks = manifest.blocks(cipher).ok_or("the manifest's chunk index is corrupt")?;
    if blocks.segment_bytes != u64::from(segment.bytes) {
        return Err(format!(
            "the manifest says {} bytes, and the metadata {}",
            blocks.segment_bytes, segment.bytes
        )
        .into());
    }

    if let Some(Checksums { blocks: checksums, block_bytes, .. }) = checksums {
        if u64::from(block_bytes) != blocks.block_bytes || checksums.len() as u64 != blocks.count()
        {
            return Err("the checksums do not match the manifest's chunks".into());
        }
        blocks.checksums = Some(checksums);
    }

    let indexes = manifest
        .segment_indexes
        .split(indexes, blocks.cipher.as_deref())
        .ok_or("the indexes do not match the manifest")?;
    Ok((blocks, indexes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_sizes_round_trip_at_every_width() {
        for spread in [0, 255, 256, 65_535, 65_536, 1 << 24, 1 << 30] {
            for sizes in [&[][..], &[7], &[9, 7], &[100, 100 + spread, 3]] {
                let text = STANDARD.encode(compress(&encode_sizes(sizes)));
                let ends = sizes.iter().scan(0, |end, size| {
                    *end += u64::from(*size);
                    Some(*end)
                });
                let count = u32::try_from(sizes.len()).unwrap();
                assert_eq!(decode_ends(&text, count), Some(ends.collect()), "{sizes:?}");
                assert_eq!(decode_ends(&text, count + 1), None);
            }
        }
    }

    #[test]
    fn chunk_sizes_use_the_plugins_encoding() {
        assert_eq!(encode_sizes(&[5]), [0, 0, 0, 1, 0, 0, 0, 5]);
        assert_eq!(
            encode_sizes(&[10, 266, 3]),
            [0, 0, 0, 3, 0, 0, 0, 10, 2, 0, 0, 1, 0, 0, 0, 0, 3]
        );
    }
}
