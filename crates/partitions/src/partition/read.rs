//! Reads from a partition, bounded by the reader's isolation level.

use std::ops::Range;
use std::sync::Arc;

use ottla_codec::{FileRange, InlineVec, Part, RecordData};
use ottla_log::{AbortedTransaction, PartitionLog, ReadBuffers, Storage};
use ottla_replica::{FollowerFetch, PositionCheck, Replica};
use ottla_types::{ErrorCode, LeaderEpoch, MonoTime, NodeId, Offset, TopicName};

use super::offsets::DivergingEpoch;
use super::tiering::RemoteRead;
use super::{Partition, PartitionInner, check_epoch, leader_replica, usable_replica};

/// The upper bound of the offsets that are visible to a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchIsolation {
    /// Up to the last stable offset (`read_committed`).
    LastStable,
    /// Up to the high watermark (`read_uncommitted`).
    HighWatermark,
    /// Up to the log end offset, for replicas.
    LogEnd,
}

impl FetchIsolation {
    /// The bound for a consumer with this isolation level.
    pub fn for_consumer(isolation_level: i8) -> Self {
        if isolation_level == 1 { Self::LastStable } else { Self::HighWatermark }
    }

    /// The first offset that is not visible to the reader.
    pub(super) fn visible_end_offset<S: Storage>(self, replica: &mut Replica<S>) -> Offset {
        match self {
            Self::LastStable => replica.last_stable_offset(),
            Self::HighWatermark => replica.high_watermark(),
            Self::LogEnd => replica.log().end_offset(),
        }
    }
}

/// Parameters of a read.
#[derive(Clone, Copy, Debug)]
pub struct ReadSpec {
    /// The offset to read from, as in the request. For a follower that reads ahead, it is after the fetch offset.
    pub offset: i64,
    /// Maximum number of bytes.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it is larger than `max_bytes`.
    pub at_least_one: bool,
    /// Upper bound of the offsets visible to the reader.
    pub isolation: FetchIsolation,
    /// The reader's current leader epoch, or -1.
    pub current_leader_epoch: i32,
    /// Epoch of the reader's last record, or -1.
    pub last_fetched_epoch: i32,
    /// The reader.
    pub reader: ReaderKind,
    /// Whether to omit records that are not in the page cache; see [`ReadOutcome::uncached_range`].
    pub avoids_disk: bool,
}

/// The kind of reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderKind {
    /// A consumer.
    Consumer {
        /// Whether it may read from a follower (KIP-392).
        may_read_follower: bool,
    },
    /// A follower, with its reported state and the time of its fetch. That pair is `None` when a delayed fetch reads
    /// the partition again, so that the fetch is recorded only once.
    Replica(NodeId, Option<(FollowerFetch, MonoTime)>),
}

/// Result of a read.
#[derive(Clone, Debug)]
pub struct ReadOutcome {
    pub(crate) topic: TopicName,
    /// High watermark at the time of the read.
    pub high_watermark: Offset,
    /// Last stable offset.
    pub last_stable: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// Set if the reader's log diverges: the epoch and end offset to truncate to.
    pub diverging: Option<DivergingEpoch>,
    /// Whether a follower has asked for records that are only in remote storage, which is an error.
    pub is_moved_to_tiered_storage: bool,
    /// The batches.
    pub records: RecordData,
    /// Set instead of `records`: the file range that must first be loaded from disk.
    pub uncached_range: Option<FileRange>,
    /// Whether no more of this partition fits in this response, because a limit or the end of the segment was reached.
    pub full: bool,
    /// Aborted transactions among the batches, for `read_committed` readers.
    pub aborted: Option<Vec<AbortedTransaction>>,
    /// Preferred read replica for the consumer.
    pub preferred_read_replica: Option<NodeId>,
    /// Whether the follower is subject to the replication quota.
    pub throttled: bool,
    /// Whether the follower is being added by a reassignment.
    pub is_reassignment: bool,
    /// Whether the follower has caught up, so that an ISR expansion must be requested from the controller.
    pub needs_isr_change: bool,
    /// Whether the follower is in sync and has all records, so that it need not read the partition again until it
    /// changes.
    pub caught_up: bool,
}

impl ReadOutcome {
    /// Size of the batches in bytes.
    pub fn bytes(&self) -> usize {
        self.records.len()
    }
}

/// Where a reader's offset lies, relative to the log.
#[derive(Clone, Copy)]
enum ReadPosition {
    Local,
    /// Before the local log. A consumer reads from remote storage.
    Remote,
    /// Before the local log. A follower gets an error instead of the records.
    MovedToTieredStorage,
    /// The reader must truncate its log first.
    Diverging(DivergingEpoch),
}

impl ReadPosition {
    /// Fails if the offset is outside the log.
    fn find<S: Storage>(replica: &Replica<S>, spec: &ReadSpec) -> Result<Self, ErrorCode> {
        let offset = Offset::from_wire(spec.offset);
        let last_epoch = LeaderEpoch::from_wire(spec.last_fetched_epoch);
        match replica.check_fetch_position(offset.unwrap_or_default(), last_epoch) {
            PositionCheck::Outside => return Err(ErrorCode::OffsetOutOfRange),
            PositionCheck::Diverging(epoch_end) => {
                return Ok(Self::Diverging((Some(epoch_end.epoch), Some(epoch_end.end))));
            }
            PositionCheck::Within => {}
        }

        if offset.is_none_or(|offset| offset >= replica.log().local_log_start_offset()) {
            return Ok(Self::Local);
        }
        Ok(match spec.reader {
            ReaderKind::Consumer { .. } => Self::Remote,
            ReaderKind::Replica(..) => Self::MovedToTieredStorage,
        })
    }

    fn is_readable(self) -> bool {
        matches!(self, Self::Local | Self::Remote)
    }
}

impl<S: Storage> Partition<S> {
    /// Reads batches for a client.
    ///
    /// A small read is copied into one of the `buffers`; a larger one is returned as a file range.
    pub fn read(
        &self,
        spec: &ReadSpec,
        buffers: &Arc<ReadBuffers>,
    ) -> Result<ReadOutcome, ErrorCode> {
        let mut state = self.lock_for_read()?;
        let PartitionInner { replica, waiting, ineligible_followers, .. } = &mut *state;
        let replica = readable_replica(replica, spec)?;
        let position = ReadPosition::find(replica, spec)?;

        // Record a follower's fetch first, because it may advance the high watermark that the outcome reports.
        let last_epoch = LeaderEpoch::from_wire(spec.last_fetched_epoch);
        let needs_isr_change = match spec.reader {
            ReaderKind::Replica(node, Some((mut fetched, now)))
                if position.is_readable()
                    && !replica.follower_must_restart(&fetched, last_epoch) =>
            {
                fetched.eligible &= !ineligible_followers.contains(&node);
                let read_offset = Offset::from_wire(spec.offset).unwrap_or(fetched.offset);
                let changes = replica
                    .on_read_ahead_fetch(&fetched, read_offset, now)
                    .map_err(|_| unknown_follower_error(spec.current_leader_epoch >= 0))?;
                self.notify_waiters(waiting, &changes);
                changes.isr_wanted
            }
            _ => false,
        };

        let mut outcome = self.outcome_without_records(replica, spec.isolation, position);
        outcome.needs_isr_change = needs_isr_change;
        if !position.is_readable() {
            return Ok(outcome);
        }

        let offset = Offset::from_wire(spec.offset).ok_or(ErrorCode::OffsetOutOfRange)?;
        let upper = spec.isolation.visible_end_offset(replica);
        // Incremental fetches skip a partition that is reported as caught up, so use up the forced reads first.
        if let ReaderKind::Replica(node, _) = spec.reader
            && offset == upper
            && replica.leader().is_some_and(|leader| leader.is_stable_isr_member(node))
        {
            outcome.caught_up = state.forced_follower_reads == 0;
            state.forced_follower_reads = state.forced_follower_reads.saturating_sub(1);
            return Ok(outcome);
        }
        if offset >= upper {
            return Ok(outcome);
        }

        if matches!(position, ReadPosition::Remote) {
            let read = self.prepare_remote_read(
                &mut state,
                offset..upper,
                spec.max_bytes,
                spec.at_least_one,
                spec.isolation,
            )?;
            drop(state);
            return self.read_remote(&read, spec, buffers, outcome);
        }

        match self.read_records(replica.log_mut(), spec, buffers, offset..upper, &mut outcome) {
            Ok(()) => Ok(outcome),
            // `needs_isr_change` is reported only once, and an error would lose it. The next fetch reports the error.
            Err(_) if needs_isr_change => Ok(outcome),
            Err(code) => Err(code),
        }
    }

    fn outcome_without_records(
        &self,
        replica: &mut Replica<S>,
        isolation: FetchIsolation,
        position: ReadPosition,
    ) -> ReadOutcome {
        ReadOutcome {
            topic: self.topic_partition.topic.clone(),
            high_watermark: replica.high_watermark(),
            last_stable: replica.last_stable_offset(),
            log_start: replica.log().log_start_offset(),
            diverging: match position {
                ReadPosition::Diverging(epoch) => Some(epoch),
                _ => None,
            },
            is_moved_to_tiered_storage: matches!(position, ReadPosition::MovedToTieredStorage),
            records: RecordData::default(),
            uncached_range: None,
            full: false,
            aborted: (isolation == FetchIsolation::LastStable).then(Vec::new),
            needs_isr_change: false,
            throttled: false,
            is_reassignment: false,
            preferred_read_replica: None,
            caught_up: false,
        }
    }

    /// A pending read finds no records, so the fetch waits for the partition as if it were at its end.
    fn read_remote(
        &self,
        read: &RemoteRead,
        spec: &ReadSpec,
        buffers: &Arc<ReadBuffers>,
        mut outcome: ReadOutcome,
    ) -> Result<ReadOutcome, ErrorCode> {
        let has_space = spec.max_bytes > 0 || spec.at_least_one;
        let Some(found) = has_space.then(|| read.run()).transpose()?.flatten() else {
            return Ok(outcome);
        };
        if found.parts.is_empty() && spec.offset < found.next_offset.to_wire() {
            // The topic was once compacted, and the remaining remote offsets have no records.
            let offset = found.next_offset.to_wire();
            return self.read(&ReadSpec { offset, last_fetched_epoch: -1, ..*spec }, buffers);
        }
        outcome.full = true;
        outcome.records = RecordData::Parts(found.parts.into_iter().map(Part::Bytes).collect());
        outcome.aborted = outcome.aborted.map(|_| found.aborted);
        Ok(outcome)
    }

    /// Reads as many batches of this range as fit into `outcome`.
    fn read_records(
        &self,
        log: &mut PartitionLog<S>,
        spec: &ReadSpec,
        buffers: &Arc<ReadBuffers>,
        Range { start: offset, end: upper }: Range<Offset>,
        outcome: &mut ReadOutcome,
    ) -> Result<(), ErrorCode> {
        if spec.avoids_disk && (spec.max_bytes > 0 || spec.at_least_one) {
            let range = log.range_to_prefetch(offset, spec.max_bytes);
            let range = range.map_err(|error| self.handle_read_error(&error))?;
            outcome.uncached_range =
                range.filter(|it| !ottla_sys::is_resident(&it.file, it.position, it.len));
            if outcome.uncached_range.is_some() {
                return Ok(());
            }
        }
        let slice = log
            .read_into(buffers.take(), offset, spec.max_bytes, upper, spec.at_least_one)
            .map_err(|error| self.handle_read_error(&error))?;
        // A read returns records of one segment only; the next request continues in the next segment.
        outcome.full = slice.next_offset < upper || slice.next_offset <= log.active_segment_base();
        if let Some(part) = slice.records {
            if let Some(aborted) = &mut outcome.aborted {
                *aborted = log
                    .aborted_between(offset, slice.next_offset)
                    .map_err(|error| self.handle_read_error(&error))?;
                // Some clients iterate over this list and the batches in parallel, and expect it to be sorted.
                aborted.sort_by_key(|txn| txn.first_offset);
            }
            outcome.records = match part {
                Part::Bytes(bytes) => RecordData::Bytes(bytes),
                file => RecordData::Parts(InlineVec::from_buf([file])),
            };
        }
        Ok(())
    }
}

/// Returns the replica if its role and leader epoch allow this read.
fn readable_replica<'a, S: Storage>(
    replica: &'a mut Option<Replica<S>>,
    spec: &ReadSpec,
) -> Result<&'a mut Replica<S>, ErrorCode> {
    match spec.reader {
        ReaderKind::Consumer { may_read_follower: true } => {
            let replica = usable_replica(replica)?;
            check_epoch(replica.role().epoch(), spec.current_leader_epoch)?;
            Ok(replica)
        }
        _ => leader_replica(replica, spec.current_leader_epoch),
    }
}

fn unknown_follower_error(request_has_epoch: bool) -> ErrorCode {
    match request_has_epoch {
        // The follower has newer metadata, which this broker will receive shortly; the follower retries.
        true => ErrorCode::UnknownLeaderEpoch,
        false => ErrorCode::NotLeaderOrFollower,
    }
}
