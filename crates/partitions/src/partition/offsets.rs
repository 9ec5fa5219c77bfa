//! Offset operations: lookup by timestamp, end offset of a leader epoch, and record deletion.

use ottla_log::{ProducerView, Storage};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, Offset, Timestamp};

use super::{ANY_EPOCH, Partition, Reach, leading};
use crate::error_code;

/// Epoch and end offset to which a reader with a diverging log must truncate.
pub(crate) type Diverging = (Option<LeaderEpoch>, Option<Offset>);

/// The offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// First record at or after this time, in milliseconds.
    Timestamp(i64),
    /// The end of the range visible to the reader.
    Latest,
    /// The log start offset.
    Earliest,
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// An offset that exists only with tiered storage.
    Nowhere,
}

/// Result of an offset lookup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The record's timestamp, or the null timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Option<Offset>,
    /// The record's leader epoch.
    pub epoch: Option<LeaderEpoch>,
}

impl<S: Storage> Partition<S> {
    /// Looks up an offset within the range visible to the reader.
    pub fn seek(
        &self,
        seek: Seek,
        reach: Reach,
        current_leader_epoch: i32,
    ) -> Result<Option<Position>, ErrorCode> {
        let mut state = self.state.lock();
        let replica = leading(&mut state.replica, current_leader_epoch)?;
        let epoch = replica.role().epoch();
        let lags = reach != Reach::End && !replica.knows_high_watermark();
        let upper = reach.end(replica);
        let log = replica.log_mut();
        let found = match seek {
            Seek::Nowhere => return Ok(Some(Position::default())),
            Seek::Latest if lags => return Err(ErrorCode::OffsetNotAvailable),
            Seek::Latest => return Ok(Some(at(upper, Some(epoch)))),
            Seek::Earliest => {
                let start = log.log_start_offset();
                return Ok(Some(at(start, log.epoch_at(start))));
            }
            Seek::MaxTimestamp => log.max_timestamp_offset(),
            Seek::Timestamp(time) => log.offset_for_timestamp(Timestamp(time)),
        };
        let found = found.map_err(|error| self.note_failed_read(&error))?;
        if lags && found.is_none_or(|found| upper <= found.offset) {
            return Err(ErrorCode::OffsetNotAvailable);
        }
        // Consumers must not learn of uncommitted records.
        let found = found.filter(|found| found.offset < upper);
        Ok(found.map(|found| Position {
            timestamp: found.timestamp,
            offset: Some(found.offset),
            epoch: found.leader_epoch,
        }))
    }

    /// The largest leader epoch at or below `requested`, and its end offset, if there is one.
    pub fn end_of_epoch(
        &self,
        asked: i32,
        current_leader_epoch: i32,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ErrorCode> {
        let mut state = self.state.lock();
        let replica = leading(&mut state.replica, current_leader_epoch)?;
        let end = LeaderEpoch::from_wire(asked).and_then(|asked| replica.end_of_epoch(asked));
        Ok(end.map(|known| (known.epoch, known.end)))
    }

    /// The offset below which [`Partition::delete_records`] would delete if all records were committed. Returns `None`
    /// if this broker is not the leader or the offset is out of range.
    pub fn end_of_deletion(&self, offset: i64) -> Option<Offset> {
        let end = self.look(|replica| replica.leader().map(|_| replica.log().end_offset()))??;
        if offset == -1 { Some(end) } else { Offset::from_wire(offset).filter(|it| *it <= end) }
    }

    /// Deletes records below `offset` (-1: below the high watermark); returns the new log start offset.
    pub fn delete_records(&self, offset: i64) -> Result<Offset, ErrorCode> {
        let mut state = self.state.lock();
        let replica = leading(&mut state.replica, ANY_EPOCH)?;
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
            replica.delete_records(before).map_err(|error| error_code::log_error(&error))?;
        state.waiting.changed();
        state.waiting.replicas.mark();
        Ok(start)
    }

    /// The lowest log start offset among the live replicas. Fails if this broker is not the leader.
    pub fn low_watermark(&self, is_alive: impl Fn(NodeId) -> bool) -> Result<Offset, ErrorCode> {
        let mut state = self.state.lock();
        let replica = leading(&mut state.replica, ANY_EPOCH)?;
        let leader = replica.leader().ok_or(ErrorCode::NotLeaderOrFollower)?;
        Ok(leader.low_watermark(replica.log().log_start_offset(), is_alive))
    }

    /// Wakes waiting fetches so that they read again, even if nothing has changed.
    pub fn wake_readers(&self) {
        self.state.lock().waiting.changed();
    }

    /// The partition's active idempotent producers.
    pub fn producers(&self) -> Vec<ProducerView> {
        self.look(|replica| replica.log().describe_producers()).unwrap_or_default()
    }
}

fn at(offset: Offset, epoch: Option<LeaderEpoch>) -> Position {
    Position { timestamp: Timestamp::NONE, offset: Some(offset), epoch }
}
