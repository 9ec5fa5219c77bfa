//! A download that the cache needs: one block of a segment, or its manifest and indexes.

use std::sync::Arc;

use bytes::Bytes;
use ottla_log::{RestartState, SegmentSummary};
use ottla_types::{Offset, Uuid};

use crate::layout::{Block, Blocks, DecodeFailure, KeyRing, ObjectKeys, decode_metadata_objects};
use crate::reader::ReadError;
use crate::segment::{RemoteSegment, TopicIdPartition};
use crate::store::{ObjectStore, StoreError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CacheKey {
    Info(Uuid),
    Block(Uuid, u64),
}

#[derive(Clone, Debug)]
pub(crate) enum Cached {
    Info(Arc<SegmentInfo>),
    Block(Bytes),
}

impl Cached {
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Self::Info(info) => {
                let state = info.leader_epochs.len() + info.producers.len();
                size_of::<SegmentInfo>()
                    + info.blocks.memory_bytes()
                    + info.summary.memory_bytes()
                    + state
            }
            Self::Block(bytes) => bytes.len(),
        }
    }
}

/// The contents of a segment's manifest and indexes.
#[derive(Debug)]
pub(crate) struct SegmentInfo {
    pub(crate) blocks: Blocks,
    pub(crate) summary: SegmentSummary,
    /// The first offset of the oldest transaction that is open at the end of the segment.
    pub(crate) first_open_transaction: Option<Offset>,
    leader_epochs: Box<[u8]>,
    producers: Bytes,
}

impl SegmentInfo {
    pub(crate) fn decode(
        segment: &RemoteSegment,
        manifest: &[u8],
        indexes: &Bytes,
        keys: Option<&dyn KeyRing>,
    ) -> Result<Self, DecodeFailure> {
        let (blocks, indexes) = decode_metadata_objects(segment, manifest, indexes, keys)?;
        // Copy the parts that are kept, so that the large indexes are freed.
        let producers = Bytes::copy_from_slice(&indexes.producers);
        let state =
            RestartState::parse(segment.offsets.end, &indexes.leader_epochs, producers.clone())?;
        Ok(Self {
            blocks,
            summary: SegmentSummary::parse(segment.offsets.start, &indexes)?,
            first_open_transaction: state.first_open_transaction(),
            leader_epochs: Box::from(&*indexes.leader_epochs),
            producers,
        })
    }

    /// Downloads and decodes a segment's manifest and indexes, without the cache.
    pub(crate) async fn download(
        segment: &RemoteSegment,
        objects: &ObjectKeys,
        keys: Option<&dyn KeyRing>,
        store: &impl ObjectStore,
    ) -> Result<Self, ReadError> {
        let manifest = store.get(&objects.manifest(), None).await.map_err(ReadError::Store)?;
        let indexes = store.get(&objects.indexes(), None).await.map_err(ReadError::Store)?;
        Self::decode(segment, &manifest, &indexes, keys).map_err(|failure| failure.of(objects))
    }

    /// The leader epochs and the producer state at the end of the segment, in the cluster that wrote it.
    pub(crate) fn state_at(&self, end: Offset) -> Result<RestartState, String> {
        RestartState::parse(end, &self.leader_epochs, self.producers.clone())
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Target {
    Info(RemoteSegment),
    Block(Block),
}

/// A download to [run](Self::run). It belongs to the cache, so it outlives the read that caused it.
#[derive(Clone, Debug)]
pub struct Download {
    pub(crate) key: CacheKey,
    pub(crate) partition: TopicIdPartition,
    pub(crate) objects: ObjectKeys,
    pub(crate) target: Target,
    pub(crate) key_ring: Option<Arc<dyn KeyRing>>,
}

/// The result of a [`Download`], for [`RemoteReader::complete`](crate::RemoteReader::complete).
#[derive(Clone, Debug)]
pub struct Downloaded {
    pub(crate) key: CacheKey,
    pub(crate) result: Result<Cached, ReadError>,
    bytes: usize,
}

impl Downloaded {
    /// The number of bytes that were received, or the error.
    pub fn outcome(&self) -> Result<usize, &ReadError> {
        self.result.as_ref().map(|_| self.bytes)
    }
}

impl Download {
    /// The partition that the segment belongs to.
    pub fn partition(&self) -> &TopicIdPartition {
        &self.partition
    }

    /// The result to report if [`run`](Self::run) does not return, so that the reads that wait for it fail.
    pub fn aborted(&self) -> Downloaded {
        let error = StoreError::Failed("the download was aborted by an internal error".to_owned());
        Downloaded { key: self.key, result: Err(ReadError::Store(error)), bytes: 0 }
    }

    /// The memory to reserve in the cache.
    pub(crate) fn expected_bytes(&self) -> usize {
        match &self.target {
            // With the default `index.interval.bytes`, the indexes take up to 0.5% of the segment's size.
            Target::Info(segment) => 1024 + segment.bytes as usize / 200,
            Target::Block(block) => block.len,
        }
    }

    /// Downloads, decodes and verifies the data.
    pub async fn run(self, store: &impl ObjectStore) -> Downloaded {
        let Self { key, objects, target, key_ring, .. } = self;
        let failed = |error| Downloaded { key, result: Err(ReadError::Store(error)), bytes: 0 };

        let (bytes, decoded) = match &target {
            Target::Block(block) => {
                let stored = match store.get(&objects.log(), Some(block.stored.clone())).await {
                    Ok(stored) => stored,
                    Err(error) => return failed(error),
                };

                let bytes = stored.len();
                (bytes, block.decode(stored).map(Cached::Block).map_err(DecodeFailure::Corrupt))
            }
            Target::Info(segment) => {
                let manifest_key = objects.manifest();
                let indexes_key = objects.indexes();
                let both = futures_util::future::try_join(
                    store.get(&manifest_key, None),
                    store.get(&indexes_key, None),
                );
                let (manifest, indexes) = match both.await {
                    Ok(both) => both,
                    Err(error) => return failed(error),
                };

                let info = SegmentInfo::decode(segment, &manifest, &indexes, key_ring.as_deref());
                (manifest.len() + indexes.len(), info.map(|info| Cached::Info(Arc::new(info))))
            }
        };

        Downloaded { key, result: decoded.map_err(|failure| failure.of(&objects)), bytes }
    }
}
