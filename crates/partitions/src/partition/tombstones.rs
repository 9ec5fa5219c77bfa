//! Tracks from which offset a log has all its tombstones and transaction markers.
//!
//! A follower that continues an older log from before the leader's offset would keep deleted keys and aborted records. A
//! leader keeps tombstones for a replica that is out of sync, but cannot for one that is later restored from a backup.

use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};

use ottla_log::Storage;
use ottla_record::Batches;
use ottla_replica::{LeaderFetchResponse, Position};
use ottla_types::{ErrorCode, NodeId, Offset, WallTime};

use super::Partition;

/// The ListOffsets timestamp for the offset from which the log has lost no tombstone since it was opened. The response
/// repeats it, because old releases of Kafka take an unknown negative value for a time.
pub const TOMBSTONES_KEPT_FROM: i64 = -20_000;
/// The same for the offset from which the log has never lost one. That is at least the end that it had when it was opened.
pub const TOMBSTONES_COMPLETE_FROM: i64 = -20_001;

const NO_LEADER: i32 = -1;

#[derive(Debug)]
pub(super) struct TombstoneState {
    end_when_opened: Offset,
    kept_from: AtomicU64,
    /// The leader from which this follower may fetch gaps until it has caught up: it has started its log from that leader,
    /// or has checked with it. Each replica compacts its own log, so that says nothing about another leader.
    trusted_leader: AtomicI32,
}

impl TombstoneState {
    pub(super) fn new(end_when_opened: Offset) -> Self {
        Self {
            end_when_opened,
            kept_from: AtomicU64::new(0),
            trusted_leader: AtomicI32::new(NO_LEADER),
        }
    }

    pub(super) fn forget_trusted_leader(&self) {
        self.trusted_leader.store(NO_LEADER, Ordering::Relaxed);
    }

    pub(super) fn kept_from(&self) -> Offset {
        Offset(self.kept_from.load(Ordering::Acquire))
    }

    pub(super) fn complete_from(&self) -> Offset {
        self.kept_from().max(self.end_when_opened)
    }
}

impl<S: Storage> Partition<S> {
    /// Call this before the log can lack a tombstone or a marker below `end`.
    pub(crate) fn record_tombstone_removal(&self, end: Offset) {
        self.tombstones.kept_from.fetch_max(end.0, Ordering::AcqRel);
    }

    /// Tracks a fetch response, and returns whether the follower must check for missed tombstones before it appends it.
    ///
    /// Only committed records are compacted, so a follower that fetches a gap is neither in sync nor eligible to lead.
    pub(crate) fn needs_tombstone_check(
        &self,
        leader: NodeId,
        sent: &Position,
        fetched: &LeaderFetchResponse,
    ) -> bool {
        // A restarted leader's high watermark may be far below its end.
        let is_caught_up = sent.last_epoch == Some(sent.leader_epoch)
            && fetched.high_watermark.is_some_and(|end| sent.offset >= end);
        let may_have_gaps = !is_caught_up || self.is_or_was_compacted();
        let gap_end = if may_have_gaps { last_gap_end(sent.offset, fetched) } else { None };

        // After a change of `cleanup.policy`, only the gap shows that the leader has compacted the log.
        if gap_end.is_some() && !self.is_or_was_compacted() {
            self.set_cleaned_offset(Offset::ZERO);
        }

        let trusted_leader = &self.tombstones.trusted_leader;
        if sent.offset == sent.log_start || self.starts_compacted_local_log(sent, fetched) {
            self.confirm_tombstones(leader);
        } else if trusted_leader.load(Ordering::Relaxed) != leader.to_wire() {
            // This leader may send values whose tombstones the trusted one has removed.
            self.tombstones.forget_trusted_leader();
        }

        let Some(gap_end) = gap_end else {
            if is_caught_up {
                self.tombstones.forget_trusted_leader();
            }
            return false;
        };

        self.record_tombstone_removal(gap_end);
        trusted_leader.load(Ordering::Relaxed) != leader.to_wire()
    }

    /// A tiered log starts over at the end of a remote segment, and not at its log start offset.
    fn starts_compacted_local_log(&self, sent: &Position, fetched: &LeaderFetchResponse) -> bool {
        !fetched.records.is_empty()
            && self.is_or_was_compacted()
            && self.with_log(|log| log.local_log_start_offset()) == Some(sent.offset)
    }

    /// Records that `leader` has every tombstone that this follower lacks.
    pub(crate) fn confirm_tombstones(&self, leader: NodeId) {
        self.tombstones.trusted_leader.store(leader.to_wire(), Ordering::Relaxed);
    }

    pub(crate) fn is_older_than_delete_retention(&self, now: WallTime) -> Result<bool, ErrorCode> {
        let mut state = self.lock_unless_hung()?;
        let log = state.healthy_log().ok_or(ErrorCode::KafkaStorageError)?;

        Ok(log.is_older_than_delete_retention(now).unwrap_or_else(|error| {
            let partition = &self.topic_partition;
            tracing::warn!(%partition, %error, "failed to read the age of the log");
            true
        }))
    }
}

/// The end of the last fetched batch that lacks a record or follows a missing one, from offset `next` on.
fn last_gap_end(mut next: Offset, fetched: &LeaderFetchResponse) -> Option<Offset> {
    let mut gap_end = None;

    // The append reports an invalid batch.
    for batch in Batches::new(fetched.records.clone()).map_while(Result::ok) {
        let header = batch.header();
        if header.next_offset() > next.plus(header.record_count.into()) {
            gap_end = Some(header.next_offset());
        }
        next = header.next_offset();
    }

    gap_end
}
