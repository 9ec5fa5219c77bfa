//! Offset operations: lookup by timestamp, end offset of a leader epoch, and record deletion.

use std::task::{Poll, ready};

use ottla_log::{ProducerView, Storage};
use ottla_tier::LogView;
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::{
    ANY_EPOCH, FetchIsolation, Partition, TOMBSTONES_COMPLETE_FROM, TOMBSTONES_KEPT_FROM,
    leader_replica,
};
use crate::error_code;

/// Epoch and end offset to which a reader with a diverging log must truncate.
pub(crate) type DivergingEpoch = (Option<LeaderEpoch>, Option<Offset>);

/// The offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// First record at or after this time, in milliseconds.
    Timestamp(i64),
    /// The end of the range visible to the reader.
    Latest,
    /// The log start offset.
    Earliest,
    /// The local record with the largest timestamp.
    MaxTimestamp,
    /// The local log start offset.
    EarliestLocal,
    /// The last offset that has been copied to remote storage.
    LatestTiered,
    /// The first offset of a tiered log that has not been copied (KIP-1023).
    EarliestPendingUpload,
    /// See [`TOMBSTONES_KEPT_FROM`].
    TombstonesKeptFrom,
    /// See [`TOMBSTONES_COMPLETE_FROM`].
    TombstonesCompleteFrom,
}

/// Result of an offset lookup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimestampAndOffset {
    /// The record's timestamp, or the null timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Option<Offset>,
    /// The record's leader epoch.
    pub epoch: Option<LeaderEpoch>,
}

impl<S: Storage> Partition<S> {
    /// Like [`Self::poll_offset`], but a pending lookup fails with the retriable `OffsetNotAvailable`.
    pub fn list_offset(
        &self,
        spec: OffsetSpec,
        isolation: FetchIsolation,
        current_leader_epoch: i32,
    ) -> Result<Option<TimestampAndOffset>, ErrorCode> {
        match self.poll_offset(spec, isolation, current_leader_epoch) {
            Poll::Ready(found) => found,
            Poll::Pending => Err(ErrorCode::OffsetNotAvailable),
        }
    }

    /// Looks up an offset within the range visible to the reader. It is pending while remote data is being downloaded.
    pub fn poll_offset(
        &self,
        spec: OffsetSpec,
        isolation: FetchIsolation,
        current_leader_epoch: i32,
    ) -> Poll<Result<Option<TimestampAndOffset>, ErrorCode>> {
        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, current_leader_epoch)?;
        let epoch = replica.role().epoch();
        let high_watermark_unknown =
            isolation != FetchIsolation::LogEnd && !replica.knows_high_watermark();
        let upper = isolation.visible_end_offset(replica);

        let log = replica.log_mut();
        let start = log.log_start_offset();
        let local_start = log.local_log_start_offset();
        let found_at =
            |offset, epoch| Poll::Ready(Ok(Some(result_without_timestamp(offset, epoch))));
        // The response to a tombstone query repeats the query's special timestamp.
        let tombstone_bound = |timestamp, offset: Offset| {
            let found = result_without_timestamp(offset.min(upper), None);
            Poll::Ready(Ok(Some(TimestampAndOffset { timestamp: Timestamp(timestamp), ..found })))
        };

        // Only the two searches by timestamp continue after this match.
        let found = match spec {
            OffsetSpec::LatestTiered | OffsetSpec::EarliestPendingUpload if !log.is_tiered() => {
                return Poll::Ready(Ok(Some(TimestampAndOffset::default())));
            }
            OffsetSpec::LatestTiered | OffsetSpec::EarliestPendingUpload => {
                let (storage, view) = state.remote()?;
                drop(state);
                let copied_to = storage.copied_to(&view)?;
                return Poll::Ready(Ok(Some(tiered_offset(spec, &view, copied_to))));
            }
            OffsetSpec::TombstonesKeptFrom => {
                return tombstone_bound(TOMBSTONES_KEPT_FROM, self.tombstones.kept_from());
            }
            OffsetSpec::TombstonesCompleteFrom => {
                return tombstone_bound(TOMBSTONES_COMPLETE_FROM, self.tombstones.complete_from());
            }
            OffsetSpec::Latest if high_watermark_unknown => {
                return Poll::Ready(Err(ErrorCode::OffsetNotAvailable));
            }
            OffsetSpec::Latest => return found_at(upper, Some(epoch)),
            OffsetSpec::Earliest => return found_at(start, log.epoch_at(start)),
            OffsetSpec::EarliestLocal => return found_at(local_start, log.epoch_at(local_start)),
            OffsetSpec::MaxTimestamp => log.max_timestamp_offset(),
            OffsetSpec::Timestamp(time) => log.offset_for_timestamp(Timestamp(time)),
        };
        let mut found = found.map_err(|error| self.handle_read_error(&error))?;

        // Remote records precede the local ones, so a match among them wins.
        if start < local_start {
            let (storage, view) = state.remote()?;
            drop(state);

            let remote = if let OffsetSpec::Timestamp(time) = spec {
                storage.find_timestamp(&view, Timestamp(time))
            } else {
                let local_max = found.map_or(Timestamp(0), |local| local.timestamp);
                storage.find_max_timestamp(&view, local_max)
            };
            found = ready!(remote)?.or(found);
        }

        if high_watermark_unknown && found.is_none_or(|found| upper <= found.offset) {
            return Poll::Ready(Err(ErrorCode::OffsetNotAvailable));
        }

        // Consumers must not learn of uncommitted records.
        let found = found.filter(|found| found.offset < upper);
        Poll::Ready(Ok(found.map(|found| TimestampAndOffset {
            timestamp: found.timestamp,
            offset: Some(found.offset),
            epoch: found.leader_epoch,
        })))
    }

    /// The largest leader epoch at or below `requested`, and its end offset, if there is one.
    pub fn end_of_epoch(
        &self,
        requested: i32,
        current_leader_epoch: i32,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ErrorCode> {
        let mut state = self.lock_for_read()?;
        let replica = leader_replica(&mut state.replica, current_leader_epoch)?;
        let end =
            LeaderEpoch::from_wire(requested).and_then(|requested| replica.end_of_epoch(requested));
        Ok(end.map(|epoch_end| (epoch_end.epoch, epoch_end.end)))
    }

    /// Resolves a DeleteRecords offset as if all records were committed: -1 means the log end offset. Returns `None` if
    /// this broker is not the leader or the offset is out of range.
    pub fn deletion_end_offset(&self, offset: i64) -> Option<Offset> {
        let end =
            self.with_replica(|replica| replica.leader().map(|_| replica.log().end_offset()))??;
        if offset == -1 { Some(end) } else { Offset::from_wire(offset).filter(|it| *it <= end) }
    }

    /// Deletes records below `offset` (-1: below the high watermark); returns the new log start offset.
    pub fn delete_records(&self, offset: i64) -> Result<Offset, ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;
        let high_watermark = replica.high_watermark();
        let before = match offset {
            -1 => high_watermark,
            _ => Offset::from_wire(offset).ok_or(ErrorCode::OffsetOutOfRange)?,
        };
        if high_watermark < before {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let config = replica.log().config();
        if (config.compact && !config.delete) || self.is_mirror() {
            return Err(ErrorCode::PolicyViolation);
        }
        let start =
            replica.delete_records(before).map_err(|error| error_code::log_error_code(&error))?;
        state.waiting.wake_fetches();
        state.waiting.replicas.mark_changed();
        Ok(start)
    }

    /// The lowest log start offset among the live replicas. Fails if this broker is not the leader.
    pub fn low_watermark(&self, is_alive: impl Fn(NodeId) -> bool) -> Result<Offset, ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, ANY_EPOCH)?;
        let leader = replica.leader().ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok(leader.low_watermark(replica.log().log_start_offset(), is_alive))
    }

    /// Wakes waiting fetches so that they read again, even if nothing has changed.
    pub fn wake_readers(&self) {
        if let Ok(mut state) = self.lock_for_read() {
            state.waiting.wake_fetches();
        }
    }

    /// The partition's active idempotent producers.
    pub fn producers(&self) -> Vec<ProducerView> {
        self.with_replica(|replica| replica.log().describe_producers()).unwrap_or_default()
    }
}

/// The result for one of the two offsets that depend on how far the log has been copied.
fn tiered_offset(spec: OffsetSpec, log: &LogView, copied_to: Option<Offset>) -> TimestampAndOffset {
    let offset = match spec {
        OffsetSpec::LatestTiered => copied_to.map(|end| Offset(end.0 - 1)),
        _ => copied_to.or(Some(log.log_start)),
    };
    let epoch = offset.and_then(|offset| log.lineage.epoch_at(offset));
    TimestampAndOffset { timestamp: Timestamp::NONE, offset, epoch }
}

fn result_without_timestamp(offset: Offset, epoch: Option<LeaderEpoch>) -> TimestampAndOffset {
    TimestampAndOffset { timestamp: Timestamp::NONE, offset: Some(offset), epoch }
}
