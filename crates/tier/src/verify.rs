//! Verifies a whole remote segment, without the cache.

use bytes::{Buf as _, BytesMut};
use ottla_record::Batch;

use crate::download::SegmentInfo;
use crate::layout::ObjectKeys;
use crate::reader::ReadError;
use crate::segment::RemoteSegment;
use crate::store::ObjectStore;

/// A batch starts with its base offset, and the length of the rest.
const OFFSET_BYTES: usize = 8;
const PREFIX_BYTES: usize = 12;

/// Downloads a segment's objects, and verifies their checksums and those of its batches.
///
/// # Errors
/// An object is missing or corrupt, or the store failed.
pub async fn verify_segment(
    segment: &RemoteSegment,
    keys: &ObjectKeys,
    store: &impl ObjectStore,
) -> Result<(), ReadError> {
    let corrupt = |reason| ReadError::Corrupt { key: keys.log(), reason };
    let manifest = store.get(&keys.manifest(), None).await.map_err(ReadError::Store)?;
    let indexes = store.get(&keys.indexes(), None).await.map_err(ReadError::Store)?;
    let blocks = SegmentInfo::decode(segment, &manifest, &indexes).map_err(corrupt)?.blocks;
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
