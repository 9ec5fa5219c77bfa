//! Reads from remote segments. A read never waits: it returns `Pending` and leaves a [`Download`] for the caller to
//! run, after which the read is repeated.

mod records;
mod segment_reader;
mod timestamps;
mod transactions;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use ottla_log::{AbortedTransaction, RestartState};
use ottla_types::{MonoTime, Offset, Uuid};
use parking_lot::Mutex;

use crate::cache::{ACTIVE_TIMEOUT, Cache, CacheLimits, CacheStats};
use crate::download::{CacheKey, Cached, Download, Downloaded, SegmentInfo, Target};
use crate::import::IMPORTED_EPOCH;
use crate::layout::Layout;
use crate::segment::{PartitionId, RemoteSegment, TopicIdPartition};
use crate::segments::{Extent, PartitionSegments};
use crate::store::StoreError;
use crate::view::LogView;

/// The number of positions that are remembered per partition. Each reader uses two, because a fetch may be repeated.
const CURSORS_MAX: usize = 16;

/// Why a remote read failed. None of these means that the records were deleted, so all are retriable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The offset is in the log, but the catalog has no segment for it.
    #[error("__remote_log_metadata has no segment for offset {0}")]
    Missing(Offset),
    /// The object store failed, or lacks an object.
    #[error(transparent)]
    Store(StoreError),
    /// The segment's objects cannot be decoded.
    #[error("cannot read remote segment {key}: {reason}")]
    Corrupt {
        /// The key of the `.log` object.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// The segment is encrypted, and none of the configured key pairs decrypts it.
    #[error("cannot decrypt remote segment {key}: {reason}")]
    KeyUnavailable {
        /// The key of the `.log` object.
        key: String,
        /// What is missing.
        reason: String,
    },
    /// A batch and its blocks do not fit in the cache.
    #[error("the cache is too small for a read of {0} bytes; raise ottla.tier.cache.bytes")]
    CacheTooSmall(u64),
}

/// A log and its remote segments.
#[derive(Clone, Copy, Debug)]
pub struct RemoteLog<'a> {
    view: &'a LogView,
    segments: &'a PartitionSegments,
}

impl<'a> RemoteLog<'a> {
    /// Combines a snapshot of a log with one of its partition's segments.
    pub fn new(view: &'a LogView, segments: &'a PartitionSegments) -> Self {
        Self { view, segments }
    }

    /// The offset after the last one that has been copied; `None` if the log has no remote segment.
    pub fn copied_to(&self) -> Option<Offset> {
        let LogView { lineage, log_start, local_start, .. } = self.view;
        let end = self.segments.covered_to(*local_start, lineage, Offset(u64::MAX));
        (*log_start < end).then_some(end)
    }

    fn locate(&self, offset: Offset) -> Result<Extent<'a>, ReadError> {
        self.segments.locate(offset, &self.view.lineage).ok_or(ReadError::Missing(offset))
    }
}

/// The parameters of a read.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ReadRequest {
    /// The first offset, between the log start offset and the local log start offset.
    pub offset: Offset,
    /// No batch that starts at or after this offset is returned.
    pub until: Offset,
    /// The maximum number of bytes.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it is larger than `max_bytes`.
    pub at_least_one: bool,
    /// For a `read_committed` reader: the transactions that began before the local log start offset and have their
    /// abort marker in the local log.
    pub aborted_locally: Option<Vec<AbortedTransaction>>,
}

/// Contiguous batches of one segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteRecords {
    /// The batches, as slices of cached blocks: a batch may span several. Empty if none fits, or if the offsets up to
    /// `next_offset` have no records.
    pub parts: Vec<Bytes>,
    /// The offset for the next read.
    pub next_offset: Offset,
    /// If requested: the aborted transactions among the batches, ordered by first offset.
    pub aborted: Vec<AbortedTransaction>,
}

impl RemoteRecords {
    /// The size of the batches.
    pub fn size_bytes(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    /// The batches in one piece. They are copied if there are several parts.
    pub fn to_bytes(&self) -> Bytes {
        segment_reader::join(&self.parts)
    }
}

/// Where a read has ended, so that the next one needs no index.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    offset: Offset,
    position: Option<SegmentPosition>,
    /// The bytes that were read sequentially up to here. Read-ahead grows with them.
    served: u64,
}

#[derive(Clone, Copy, Debug)]
struct SegmentPosition {
    segment: Uuid,
    byte: u64,
}

#[derive(Debug, Default)]
struct PartitionReads {
    last_used: MonoTime,
    cursors: VecDeque<Cursor>,
    searches: VecDeque<timestamps::Search>,
}

#[derive(Debug)]
struct State {
    cache: Cache,
    partitions: BTreeMap<PartitionId, PartitionReads>,
}

impl State {
    fn reads_of(&mut self, log: &RemoteLog<'_>, now: MonoTime) -> &mut PartitionReads {
        let reads = self.partitions.entry(log.view.partition.id()).or_default();
        reads.last_used = now;
        reads
    }
}

/// Reads all partitions of a broker through one cache. Its lock is never held while records are copied or verified.
#[derive(Debug)]
pub struct RemoteReader {
    layout: Layout,
    state: Mutex<State>,
}

impl RemoteReader {
    /// Creates a reader with an empty cache.
    pub fn new(layout: Layout, limits: CacheLimits) -> Self {
        Self {
            layout,
            state: Mutex::new(State { cache: Cache::new(limits), partitions: BTreeMap::new() }),
        }
    }

    /// The downloads that reads have caused since the last call. Each must be run and [completed](Self::complete).
    pub fn take_downloads(&self) -> Vec<Download> {
        self.state.lock().cache.take_downloads()
    }

    /// Stores the result of a download, and returns the partitions whose pending reads must be repeated.
    pub fn complete(&self, downloaded: Downloaded, now: MonoTime) -> Vec<PartitionId> {
        self.state.lock().cache.complete(downloaded, now)
    }

    /// Forgets idle readers and frees unused entries. Call it about once a second.
    pub fn expire(&self, now: MonoTime) {
        let mut state = self.state.lock();
        state.cache.expire(now);
        state.partitions.retain(|_, reads| now.since(reads.last_used) < ACTIVE_TIMEOUT);
    }

    /// The state of the cache.
    pub fn stats(&self) -> CacheStats {
        self.state.lock().cache.stats()
    }

    /// The segments after which a follower could restart its log, best first, if the leader's local log starts at
    /// `leader_local_start`. The follower must take the first one that [is within](RemoteSegment::is_within) the
    /// leader's log. With `prefers_latest` it then fetches as little as possible, and otherwise about as much as the
    /// leader has locally.
    pub fn restart_candidates(
        &self,
        segments: &PartitionSegments,
        leader_local_start: Offset,
        prefers_latest: bool,
    ) -> Vec<RemoteSegment> {
        let usable =
            segments.iter().filter(|it| it.is_finished() && leader_local_start <= it.offsets.end);
        let mut candidates: Vec<_> = usable.cloned().collect();
        let state = self.state.lock();
        // Keep to a segment whose download has started, or a fast leader could always offer a newer one.
        candidates.sort_by_cached_key(|it| {
            let end = if prefers_latest { u64::MAX - it.offsets.end.0 } else { it.offsets.end.0 };
            (!state.cache.contains(CacheKey::Info(it.id)), end)
        });
        candidates
    }

    /// The leader epochs and the producer state at the end of a segment.
    pub fn restart_state(
        &self,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
        now: MonoTime,
    ) -> Poll<Result<RestartState, ReadError>> {
        let info = ready!(self.info(partition, segment, now))?;
        let state = info
            .state_at(segment.offsets.end)
            .map_err(|reason| self.corruption(partition, segment, reason))?;
        Poll::Ready(Ok(if segment.is_imported() {
            state.into_imported(IMPORTED_EPOCH)
        } else {
            state
        }))
    }

    fn info(
        &self,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
        now: MonoTime,
    ) -> Poll<Result<Arc<SegmentInfo>, ReadError>> {
        let key = CacheKey::Info(segment.id);
        let download = || self.download(partition, segment, key, Target::Info(segment.clone()));
        self.state.lock().cache.get(partition.id(), key, now, download).map_ok(
            |cached| match cached {
                Cached::Info(info) => info,
                Cached::Block(_) => unreachable!("the key determines the kind of entry"),
            },
        )
    }

    fn download(
        &self,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
        key: CacheKey,
        target: Target,
    ) -> Download {
        Download {
            key,
            partition: partition.clone(),
            objects: self.layout.keys(partition, segment),
            target,
            key_ring: self.layout.key_ring.clone(),
        }
    }

    fn corruption(
        &self,
        partition: &TopicIdPartition,
        segment: &RemoteSegment,
        reason: String,
    ) -> ReadError {
        ReadError::Corrupt { key: self.layout.keys(partition, segment).log(), reason }
    }
}
