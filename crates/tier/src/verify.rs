//! Verifies a whole remote segment, without the cache.

use bytes::{Buf as _, BytesMut};
use ottla_record::Batch;

use crate::download::SegmentInfo;
use crate::layout::{Layout, check_key};
use crate::reader::ReadError;
use crate::segment::{RemoteSegment, TopicIdPartition};
use crate::store::ObjectStore;

/// A batch starts with its base offset, and the length of the rest.
const OFFSET_BYTES: usize = 8;
const PREFIX_BYTES: usize = 12;

/// Downloads only a segment's manifest, and verifies that the segment can be decrypted if it is encrypted.
///
/// # Errors
/// The key is unavailable, the manifest is missing or corrupt, or the store failed.
pub async fn verify_key(
    segment: &RemoteSegment,
    partition: &TopicIdPartition,
    layout: &Layout,
    store: &impl ObjectStore,
) -> Result<(), ReadError> {
    let keys = layout.keys(partition, segment);
    let manifest = store.get(&keys.manifest(), None).await.map_err(ReadError::Store)?;
    check_key(&manifest, layout.key_ring.as_deref()).map_err(|failure| failure.of(&keys))
}

/// Downloads a segment's objects, and verifies their checksums and those of its batches.
///
/// # Errors
/// An object is missing or corrupt, or the store failed.
pub async fn verify_segment(
    segment: &RemoteSegment,
    partition: &TopicIdPartition,
    layout: &Layout,
    store: &impl ObjectStore,
) -> Result<(), ReadError> {
    let keys = layout.keys(partition, segment);
    let corrupt = |reason| ReadError::Corrupt { key: keys.log(), reason };
    let blocks =
        SegmentInfo::download(segment, &keys, layout.key_ring.as_deref(), store).await?.blocks;
    let mut unchecked = BytesMut::new();
    for block in (0..blocks.count()).filter_map(|index| blocks.get(index)) {
        let stored =
            store.get(&keys.log(), Some(block.stored.clone())).await.map_err(ReadError::Store)?;
        unchecked.extend_from_slice(&block.decode(stored).map_err(corrupt)?);
        while let Some(mut field) = unchecked.get(OFFSET_BYTES..PREFIX_BYTES)
            && let len = PREFIX_BYTES.saturating_add(field.get_u32() as usize)
            && len <= unchecked.len()
        {
            Batch::parse_checked(unchecked.split_to(len).freeze())
                .map_err(|error| corrupt(error.to_string()))?;
        }
    }
    if unchecked.is_empty() {
        Ok(())
    } else {
        Err(corrupt("the last batch is incomplete".to_owned()))
    }
}
