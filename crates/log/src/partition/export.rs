//! Hands out a closed segment with everything that a copy in remote storage needs. It is read without the log's lock.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_record::{BatchError, BatchHeader, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp, WallTime};
use twox_hash::XxHash3_64;

use super::PartitionLog;
use crate::batch_scanner::VerifyingScanner;
use crate::epochs::LeaderEpochs;
use crate::error::{LogError, ReadError};
use crate::format::{SNAPSHOT_SUFFIX, file_name};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::producer::{ProducerStateManager, decode, encode};
use crate::recovery::{ProducerRebuildArgs, rebuild_producers, replace_lost_start_snapshot};
use crate::storage::{Storage, read_full};
use crate::txn_index::AbortedTransaction;
use crate::verify_transactions::TransactionTracker;

/// The files that accompany a segment in remote storage, in Kafka's formats.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SegmentIndexes {
    /// The offset index.
    pub offsets: Bytes,
    /// The time index.
    pub timestamps: Bytes,
    /// The producer snapshot at the end of the segment.
    pub producers: Bytes,
    /// The leader epoch checkpoint, from the log start offset to the end of the segment.
    pub leader_epochs: Bytes,
    /// The transaction index; empty if no transaction was aborted in the segment.
    pub transactions: Bytes,
}

/// A closed segment that has not been verified yet. Keeps the segment file open, even if the log deletes it.
#[derive(Debug)]
pub struct ExportJob<S: Storage> {
    file: Arc<S::File>,
    offsets: Range<Offset>,
    bytes: u64,
    modified: WallTime,
    index_interval: u32,
    epochs: LeaderEpochs,
    aborted: Vec<AbortedTransaction>,
    indexes: SegmentIndexes,
}

/// A segment whose batches are intact, with indexes that were rebuilt from them.
#[non_exhaustive]
pub struct ExportedSegment<S: Storage> {
    /// From the segment's base offset to that of the next segment.
    pub offsets: Range<Offset>,
    /// The size of the segment file.
    pub bytes: u64,
    /// The largest timestamp, or the time of the last write if no record has one.
    pub max_timestamp: Timestamp,
    /// The leader epochs of `offsets`, each with its first offset in the segment.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Whether the first batch is compressed.
    pub is_compressed: bool,
    /// The indexes.
    pub indexes: SegmentIndexes,
    file: Arc<S::File>,
    position: u64,
    verified_hash: u64,
    hasher: XxHash3_64,
    /// The blocks that were handed out, oldest first. New memory costs more CPU time than reading the file does.
    blocks: VecDeque<Bytes>,
}

impl<S: Storage> std::fmt::Debug for ExportedSegment<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExportedSegment").field("offsets", &self.offsets).finish_non_exhaustive()
    }
}

impl<S: Storage> ExportJob<S> {
    /// Reads the segment and verifies the checksum, offsets and leader epoch of every batch, and the transaction
    /// index.
    ///
    /// # Errors
    /// The disk failed, the segment is corrupt, or the log has been truncated.
    pub fn verify(self) -> Result<ExportedSegment<S>, ReadError> {
        use std::hash::Hasher as _;
        let Self {
            file,
            offsets,
            bytes,
            modified,
            index_interval,
            mut epochs,
            aborted,
            mut indexes,
        } = self;

        let mut transactions = TransactionTracker::default();
        let mut txn_entries = aborted.iter().peekable();
        let mut is_txn_index_intact = true;
        let mut scanner = VerifyingScanner::new(&*file, offsets.start, bytes);
        let mut rebuilt =
            IndexBuilder { interval_bytes: index_interval, ..IndexBuilder::default() };
        let mut is_compressed = false;
        let mut hasher = XxHash3_64::new();

        loop {
            let position = scanner.position();
            let corrupt = |source| ReadError::Corrupt { segment: offsets.start, position, source };
            let Some(header) = scanner.next()?.transpose().map_err(corrupt)? else { break };

            // The batch checksum covers neither the base offset nor the leader epoch.
            let expected_epoch = epochs.epoch_at(header.base_offset);
            let has_wrong_epoch = header
                .leader_epoch
                .zip(expected_epoch)
                .is_some_and(|(found, expected)| found != expected);
            if offsets.end < header.next_offset() || has_wrong_epoch {
                return Err(corrupt(BatchError::BaseOffset(header.base_offset.to_wire())));
            }

            // An abort marker needs a matching index entry, unless its transaction has no records. Entries that no
            // marker has claimed are left in `txn_entries`.
            if let Some(abort) = transactions.observe(&header, scanner.batch()) {
                let entry = txn_entries.next_if(|txn| txn.last_offset == header.last_offset());
                is_txn_index_intact &= match entry {
                    Some(txn) => abort.matches(txn),
                    None => !abort.has_records(),
                };
            }

            hasher.write(scanner.batch());
            if position == 0 {
                is_compressed = header.attributes.compression() != Some(Compression::None);
            }
            rebuilt.add_batch(&scanner.with_corrected_max_timestamp(header), position);
        }

        if !is_txn_index_intact || txn_entries.next().is_some() {
            let text = format!("the transaction index of segment {} is corrupt", offsets.start);
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, text).into());
        }

        rebuilt.finish();
        indexes.transactions = encode_index(offsets.start, &aborted);
        indexes.offsets = encode_index(offsets.start, &rebuilt.offset_index);
        indexes.timestamps = encode_index(offsets.start, &rebuilt.time_index);
        epochs.truncate_from_start(offsets.start);

        Ok(ExportedSegment {
            max_timestamp: rebuilt
                .time_index
                .last()
                .map_or_else(|| modified.timestamp(), |last| last.timestamp),
            epochs: epochs.entries().to_vec(),
            verified_hash: hasher.finish(),
            hasher: XxHash3_64::new(),
            position: 0,
            blocks: VecDeque::new(),
            offsets,
            bytes,
            is_compressed,
            indexes,
            file,
        })
    }
}

/// Builds a segment's offset index and time index from its batches.
#[derive(Default)]
struct IndexBuilder {
    interval_bytes: u32,
    offset_index: Vec<OffsetEntry>,
    time_index: Vec<TimeEntry>,
    /// The largest timestamp so far.
    newest: Option<TimeEntry>,
    /// The position of the last indexed batch.
    indexed_at: u64,
}

impl IndexBuilder {
    fn add_batch(&mut self, header: &BatchHeader, position: u64) {
        TimeEntry::update_max(&mut self.newest, header);

        if u64::from(self.interval_bytes) < position - self.indexed_at
            && let Ok(at) = u32::try_from(position)
        {
            self.offset_index.push(OffsetEntry { offset: header.last_offset(), position: at });
            self.index_newest_timestamp();
            self.indexed_at = position;
        }
    }

    fn finish(&mut self) {
        self.index_newest_timestamp();
        self.time_index.retain(|entry| entry.timestamp.0 >= 0);
    }

    fn index_newest_timestamp(&mut self) {
        if let Some(newest) = self.newest
            && self.time_index.last() != Some(&newest)
        {
            self.time_index.push(newest);
        }
    }
}

impl<S: Storage> ExportedSegment<S> {
    /// Reads the next `len` bytes of the segment file, or the rest if that is less; `None` at the end. The bytes may
    /// be used only once this has returned `None`, which confirms that they are the verified ones.
    ///
    /// # Errors
    /// The disk failed, or the file has changed since it was verified.
    pub fn read_next(&mut self, len: usize) -> Result<Option<Bytes>, ReadError> {
        use std::hash::Hasher as _;
        let len = usize::try_from(self.bytes - self.position).unwrap_or(usize::MAX).min(len);
        let mut buffer = self.take_buffer(len);
        let read = read_full(&*self.file, &mut buffer, self.position)?;
        if read < len || len == 0 && self.hasher.finish() != self.verified_hash {
            let text = "the segment changed while it was being copied";
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, text).into());
        }

        self.hasher.write(&buffer);
        self.position += len as u64;
        if len == 0 {
            self.blocks.clear();
            return Ok(None);
        }

        self.blocks.push_back(buffer.freeze());
        Ok(self.blocks.back().cloned())
    }

    /// Reuses the memory of a block that the caller has dropped, if there is one.
    fn take_buffer(&mut self, len: usize) -> BytesMut {
        let unused = self.blocks.iter().position(Bytes::is_unique);
        match unused.and_then(|at| self.blocks.remove(at)).filter(|block| len <= block.len()) {
            Some(block) => {
                let mut buffer = BytesMut::from(block);
                buffer.truncate(len);
                buffer
            }
            None => BytesMut::zeroed(len),
        }
    }
}

fn encode_index<E: IndexEntry>(base: Offset, entries: &[E]) -> Bytes {
    let mut bytes = Vec::with_capacity(entries.len() * E::LEN);
    entries.iter().for_each(|entry| entry.encode(base, &mut bytes));
    bytes.into()
}

impl<S: Storage> PartitionLog<S> {
    /// Prepares the export of the closed segment with this base offset; `None` if there is no such segment.
    ///
    /// # Errors
    /// The disk failed, now or earlier.
    pub fn prepare_export(&mut self, base: Offset) -> Result<Option<ExportJob<S>>, LogError> {
        self.reject_if_failed()?;
        let found = self.segments.binary_search_by_key(&base, |segment| segment.base()).ok();
        let Some(index) = found.filter(|index| index + 1 < self.segments.len()) else {
            return Ok(None);
        };

        let end = self.segments[index + 1].base();
        let mut epochs = self.epochs.clone();
        epochs.truncate_from_end(end);
        let producers = self.snapshot_at_segment(index + 1)?;

        let segment = &mut self.segments[index];
        let location = &self.location;
        let indexes = SegmentIndexes {
            producers,
            leader_epochs: epochs.render().into(),
            ..SegmentIndexes::default()
        };
        Ok(Some(ExportJob {
            aborted: segment.aborted_transactions(location)?.to_vec(),
            file: segment.file(location)?,
            offsets: base..end,
            bytes: segment.size(),
            modified: segment.modified(),
            index_interval: self.config.index_interval_bytes,
            epochs,
            indexes,
        }))
    }

    /// The producer snapshot at the base offset of a segment. If its file is missing or corrupt, it is rebuilt from
    /// the earlier segments.
    pub(super) fn snapshot_at_segment(&mut self, index: usize) -> Result<Bytes, LogError> {
        let end = self.segments[index].base();
        if let Some(snapshot) = self.read_valid_snapshot(end)? {
            return Ok(snapshot);
        }

        let mut snapshots: Vec<_> = self.snapshots.iter().copied().filter(|at| *at < end).collect();
        let initial = self.replace_lost_start_snapshot()?;
        let limits = &self.config.decompress_limits;
        let rebuild = ProducerRebuildArgs {
            initial: initial.as_ref(),
            rebuild_txn_index_from: None,
            without_producers: &[],
            end,
            limits,
            first_own_epoch: self.first_own_epoch,
        };
        let earlier = &mut self.segments[..index];
        Ok(encode(&rebuild_producers(&self.location, earlier, &mut snapshots, rebuild)?))
    }

    pub(super) fn replace_lost_start_snapshot(
        &mut self,
    ) -> std::io::Result<Option<ProducerStateManager>> {
        let log_start = self.log_start_offset();
        replace_lost_start_snapshot(&self.location, &mut self.segments, log_start)
    }

    pub(super) fn read_valid_snapshot(&self, at: Offset) -> std::io::Result<Option<Bytes>> {
        if self.snapshots.binary_search(&at).is_err() {
            return Ok(None);
        }
        let path = self.location.dir.join(file_name(at, SNAPSHOT_SUFFIX));
        let content = self.location.storage.read_small(&path)?.map(Bytes::from);
        Ok(content.filter(|content| decode(content.clone()).is_ok()))
    }
}
