//! Offset operations: lookup by timestamp, end offset of a leader epoch, and record deletion.

use ottla_log::{ProducerView, Storage};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::{ANY_EPOCH, FetchIsolation, Partition, leader_replica};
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
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// A lookup that applies only to tiered storage; it never finds an offset.
    TieredOnly,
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
    /// Looks up an offset within the range visible to the reader.
    pub fn list_offset(
        &self,
        spec: OffsetSpec,
        isolation: FetchIsolation,
        current_leader_epoch: i32,
    ) -> Result<Option<TimestampAndOffset>, ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let replica = leader_replica(&mut state.replica, current_leader_epoch)?;
        let epoch = replica.role().epoch();
        let high_watermark_unknown =
            isolation != FetchIsolation::LogEnd && !replica.knows_high_watermark();
        let upper = isolation.visible_end_offset(replica);
        let log = replica.log_mut();
        let found = match spec {
            OffsetSpec::TieredOnly => return Ok(Some(TimestampAndOffset::default())),
            OffsetSpec::Latest if high_watermark_unknown => {
                return Err(ErrorCode::OffsetNotAvailable);
            }
            OffsetSpec::Latest => return Ok(Some(result_without_timestamp(upper, Some(epoch)))),
            OffsetSpec::Earliest => {
                let start = log.log_start_offset();
                return Ok(Some(result_without_timestamp(start, log.epoch_at(start))));
            }
            OffsetSpec::MaxTimestamp => log.max_timestamp_offset(),
            OffsetSpec::Timestamp(time) => log.offset_for_timestamp(Timestamp(time)),
        };
        let found = found.map_err(|error| self.handle_read_error(&error))?;
        if high_watermark_unknown && found.is_none_or(|found| upper <= found.offset) {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        // Consumers must not learn of uncommitted records.
        let found = found.filter(|found| found.offset < upper);
        Ok(found.map(|found| TimestampAndOffset {
            timestamp: found.timestamp,
            offset: Some(found.offset),
            epoch: found.leader_epoch,
        }))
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
        if config.compact && !config.delete {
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

fn result_without_timestamp(offset: Offset, epoch: Option<LeaderEpoch>) -> TimestampAndOffset {
    TimestampAndOffset { timestamp: Timestamp::NONE, offset: Some(offset), epoch }
}
