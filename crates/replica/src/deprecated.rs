//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::hash::Hash;
use std::time::Duration;

use ottla_log::{JournalAppend, LogError, Storage};
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset, WallTime};

use crate::{
    Changes, Durability, EpochEnd, Fetcher, FollowerFetch, IsrRequest, IsrResponse, IsrRules,
    Leader, LeaderFetchResponse, LogBounds, NotEnoughReplicas, Position, PositionCheck, Replica,
    Replication, Role, RoleChange, TruncateError, TruncationOutcome, UnknownReplica,
    UpdatedIsrState, ends_at_leader_log_start, truncation_offset,
};

// Enum variants cannot be imported through a type alias, so these are re-exports, which cause no warning.
#[deprecated(since = "0.1.2", note = "renamed to `IsrResponse`")]
#[doc(hidden)]
pub use crate::IsrResponse as IsrAnswer;
#[deprecated(since = "0.1.2", note = "renamed to `PositionCheck`")]
#[doc(hidden)]
pub use crate::PositionCheck as Standing;
#[deprecated(since = "0.1.2", note = "renamed to `RoleChange`")]
#[doc(hidden)]
pub use crate::RoleChange as Turn;
#[deprecated(since = "0.1.2", note = "renamed to `TruncateError`")]
#[doc(hidden)]
pub use crate::TruncateError as CutError;

/// Deprecated alias of [`FollowerFetch`].
#[deprecated(since = "0.1.2", note = "renamed to `FollowerFetch`")]
#[doc(hidden)]
pub type Fetched = FollowerFetch;

/// Deprecated alias of [`IsrRules`].
#[deprecated(since = "0.1.2", note = "renamed to `IsrRules`")]
#[doc(hidden)]
pub type Rules = IsrRules;

/// Deprecated alias of [`LeaderFetchResponse`].
#[deprecated(since = "0.1.2", note = "renamed to `LeaderFetchResponse`")]
#[doc(hidden)]
pub type FromLeader = LeaderFetchResponse;

/// Deprecated alias of [`NotEnoughReplicas`].
#[deprecated(since = "0.1.2", note = "renamed to `NotEnoughReplicas`")]
#[doc(hidden)]
pub type TooFewInSync = NotEnoughReplicas;

/// Deprecated alias of [`TruncationOutcome`].
#[deprecated(since = "0.1.2", note = "renamed to `TruncationOutcome`")]
#[doc(hidden)]
pub type Truncated = TruncationOutcome;

/// Deprecated alias of [`UpdatedIsrState`].
#[deprecated(since = "0.1.2", note = "renamed to `UpdatedIsrState`")]
#[doc(hidden)]
pub type Changed = UpdatedIsrState;

/// Deprecated alias of [`LogBounds`].
#[deprecated(since = "0.1.2", note = "renamed to `LogBounds`")]
pub type LogPlace = LogBounds;

/// Deprecated alias of [`ends_at_leader_log_start`].
#[deprecated(since = "0.1.2", note = "renamed to `ends_at_leader_log_start`")]
pub fn is_forgotten(log: &LogBounds, epoch: LeaderEpoch, leader_log_start: Offset) -> bool {
    ends_at_leader_log_start(log, epoch, leader_log_start)
}

/// Deprecated alias of [`truncation_offset`].
#[deprecated(since = "0.1.2", note = "renamed to `truncation_offset`")]
#[doc(hidden)]
pub fn truncation(
    diverging: EpochEnd,
    end: Offset,
    local_epoch_end: impl FnOnce(LeaderEpoch) -> Option<EpochEnd>,
) -> Offset {
    truncation_offset(diverging, end, local_epoch_end)
}

impl<K: Copy + Ord + Hash> Fetcher<K> {
    /// Deprecated alias of [`Self::stop_following`].
    #[deprecated(since = "0.1.2", note = "renamed to `stop_following`")]
    pub fn leave(&mut self, partition: K) {
        self.stop_following(partition)
    }

    /// Deprecated alias of [`Self::mark_position_changed`].
    #[deprecated(since = "0.1.2", note = "renamed to `mark_position_changed`")]
    pub fn moved(&mut self, partition: K) {
        self.mark_position_changed(partition)
    }

    /// Deprecated alias of [`Self::record_failure`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_failure`")]
    pub fn failed(&mut self, partition: K, now: MonoTime, max_backoff: Duration) {
        self.record_failure(partition, now, max_backoff)
    }

    /// Deprecated alias of [`Self::pause_until`].
    #[deprecated(since = "0.1.2", note = "renamed to `pause_until`")]
    pub fn hold(&mut self, partition: K, until: MonoTime) {
        self.pause_until(partition, until)
    }

    /// Deprecated alias of [`Self::record_success`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_success`")]
    pub fn succeeded(&mut self, partition: K) {
        self.record_success(partition)
    }

    /// Deprecated alias of [`Self::last_sent_position`].
    #[deprecated(since = "0.1.2", note = "renamed to `last_sent_position`")]
    pub fn sent(&self, partition: K) -> Option<Position> {
        self.last_sent_position(partition)
    }

    /// Deprecated alias of [`Self::advance_session`].
    #[deprecated(since = "0.1.2", note = "renamed to `advance_session`")]
    pub fn answered(&mut self, session_id: i32) {
        self.advance_session(session_id)
    }
}

impl Leader {
    /// Deprecated alias of [`Self::isr_size`].
    #[deprecated(since = "0.1.2", note = "renamed to `isr_size`")]
    pub fn in_sync(&self) -> usize {
        self.isr_size()
    }

    /// Deprecated alias of [`Self::on_follower_fetch`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_follower_fetch`")]
    pub fn fetched(
        &mut self,
        fetched: &FollowerFetch,
        log_end: Offset,
        now: MonoTime,
    ) -> Result<bool, UnknownReplica> {
        self.on_follower_fetch(fetched, log_end, now)
    }

    /// Deprecated alias of [`Self::record_caught_up`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_caught_up`")]
    pub fn kept_up(&mut self, node: NodeId, log_end: Offset, when: MonoTime) {
        self.record_caught_up(node, log_end, when)
    }

    /// Deprecated alias of [`Self::is_stable_isr_member`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_stable_isr_member`")]
    pub fn is_settled(&self, node: NodeId) -> bool {
        self.is_stable_isr_member(node)
    }

    /// Deprecated alias of [`Self::on_broker_inactive`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_broker_inactive`")]
    pub fn left(&mut self, node: NodeId) {
        self.on_broker_inactive(node)
    }

    /// Deprecated alias of [`Self::readable_followers`].
    #[deprecated(since = "0.1.2", note = "renamed to `readable_followers`")]
    pub fn readable(&self, offset: Offset) -> impl Iterator<Item = (NodeId, Offset)> {
        self.readable_followers(offset)
    }

    /// Deprecated alias of [`Self::detect_stuck_follower`].
    #[deprecated(since = "0.1.2", note = "renamed to `detect_stuck_follower`")]
    pub fn stuck_at(&mut self, log_end: Offset, rules: &IsrRules, now: MonoTime) -> Option<Offset> {
        self.detect_stuck_follower(log_end, rules, now)
    }

    /// Deprecated alias of [`Self::pending_isr_request`].
    #[deprecated(since = "0.1.2", note = "renamed to `pending_isr_request`")]
    pub fn request(&self) -> Option<IsrRequest> {
        self.pending_isr_request()
    }

    /// Deprecated alias of [`Self::on_isr_response`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_isr_response`")]
    pub fn answered(&mut self, request: &IsrRequest, response: IsrResponse) {
        self.on_isr_response(request, response)
    }
}

impl<S: Storage> Replica<S> {
    /// Deprecated alias of [`Self::must_sync_immediately`].
    #[deprecated(since = "0.1.2", note = "renamed to `must_sync_immediately`")]
    pub fn syncs_at_once(&self) -> bool {
        self.must_sync_immediately()
    }

    /// Deprecated alias of [`Self::check_fetch_position`].
    #[deprecated(since = "0.1.2", note = "renamed to `check_fetch_position`")]
    pub fn standing(&self, offset: Offset, last: Option<LeaderEpoch>) -> PositionCheck {
        self.check_fetch_position(offset, last)
    }

    /// Deprecated alias of [`Self::apply_metadata`].
    #[deprecated(since = "0.1.2", note = "renamed to `apply_metadata`")]
    pub fn follow(&mut self, new: &Replication, now: MonoTime) -> (RoleChange, Changes) {
        self.apply_metadata(new, now)
    }

    /// Deprecated alias of [`Self::advance_high_watermark`].
    #[deprecated(since = "0.1.2", note = "renamed to `advance_high_watermark`")]
    pub fn advance(&mut self) -> Changes {
        self.advance_high_watermark()
    }

    /// Deprecated alias of [`Self::complete_journal_append`].
    #[deprecated(since = "0.1.2", note = "renamed to `complete_journal_append`")]
    pub fn complete_share(&mut self, share: &JournalAppend<S::File>) -> Option<Changes> {
        self.complete_journal_append(share)
    }

    /// Deprecated alias of [`Self::rebuild_leader_epochs`].
    #[deprecated(since = "0.1.2", note = "renamed to `rebuild_leader_epochs`")]
    pub fn recount_epochs(&mut self) -> Result<(), LogError> {
        self.rebuild_leader_epochs()
    }

    /// Deprecated alias of [`Self::begin_truncation`].
    #[deprecated(since = "0.1.2", note = "renamed to `begin_truncation`")]
    pub fn distrust_recovery_point(&mut self) {
        self.begin_truncation()
    }

    /// Deprecated alias of [`Self::truncate_fully_and_start_at`].
    #[deprecated(since = "0.1.2", note = "renamed to `truncate_fully_and_start_at`")]
    pub fn start_over(
        &mut self,
        sent: &Position,
        start: Offset,
        now: WallTime,
    ) -> Result<TruncationOutcome, TruncateError> {
        self.truncate_fully_and_start_at(sent, start, now)
    }

    /// Deprecated alias of [`Self::truncate_corrupt_tail`].
    #[deprecated(since = "0.1.2", note = "renamed to `truncate_corrupt_tail`")]
    pub fn give_up_from(
        &mut self,
        from: Offset,
        now: WallTime,
    ) -> Result<TruncationOutcome, LogError> {
        self.truncate_corrupt_tail(from, now)
    }

    /// Deprecated alias of [`Self::record_caught_up`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_caught_up`")]
    pub fn kept_up(&mut self, follower: NodeId, end: Offset, when: MonoTime) {
        self.record_caught_up(follower, end, when)
    }

    /// Deprecated alias of [`Self::on_follower_fetch`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_follower_fetch`")]
    pub fn fetched(
        &mut self,
        fetched: &FollowerFetch,
        now: MonoTime,
    ) -> Result<Changes, UnknownReplica> {
        self.on_follower_fetch(fetched, now)
    }

    /// Deprecated alias of [`Self::on_broker_inactive`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_broker_inactive`")]
    pub fn broker_left(&mut self, node: NodeId) -> Changes {
        self.on_broker_inactive(node)
    }

    /// Deprecated alias of [`Self::on_isr_response`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_isr_response`")]
    pub fn isr_answered(&mut self, request: &IsrRequest, response: IsrResponse) -> Changes {
        self.on_isr_response(request, response)
    }

    /// Deprecated alias of [`Self::detect_stuck_follower`].
    #[deprecated(since = "0.1.2", note = "renamed to `detect_stuck_follower`")]
    pub fn stuck_at(&mut self, now: MonoTime) -> Option<Offset> {
        self.detect_stuck_follower(now)
    }
}

impl Durability {
    /// Deprecated alias of [`Self::durable_end`].
    #[deprecated(since = "0.1.2", note = "renamed to `durable_end`")]
    pub fn covered(self, flushed: Offset, end: Offset) -> Offset {
        self.durable_end(flushed, end)
    }
}

impl Role {
    /// Deprecated alias of [`Self::apply_metadata`].
    #[deprecated(since = "0.1.2", note = "renamed to `apply_metadata`")]
    pub fn follow(&mut self, new: &Replication, end: Offset, now: MonoTime) -> RoleChange {
        self.apply_metadata(new, end, now)
    }

    /// Deprecated alias of [`Self::remote_leader`].
    #[deprecated(since = "0.1.2", note = "renamed to `remote_leader`")]
    pub fn leader_elsewhere(&self) -> Option<(Option<NodeId>, LeaderEpoch)> {
        self.remote_leader()
    }

    /// Deprecated alias of [`Self::may_throttle`].
    #[deprecated(since = "0.1.2", note = "renamed to `may_throttle`")]
    pub fn may_hold_up(&self, follower: NodeId) -> bool {
        self.may_throttle(follower)
    }

    /// Deprecated alias of [`Self::is_sole_replica`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_sole_replica`")]
    pub fn is_alone(&self) -> bool {
        self.is_sole_replica()
    }

    /// Deprecated alias of [`Self::local_high_watermark`].
    #[deprecated(since = "0.1.2", note = "renamed to `local_high_watermark`")]
    pub fn committed(&self, durable_end: Offset, rules: &IsrRules) -> Option<Offset> {
        self.local_high_watermark(durable_end, rules)
    }

    /// Deprecated alias of [`Self::is_fetch_current`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_fetch_current`")]
    pub fn awaits(&self, sent: &Position, end: Offset) -> bool {
        self.is_fetch_current(sent, end)
    }
}
