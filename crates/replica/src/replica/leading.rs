//! Leader state transitions: appends, follower fetches, and ISR changes.

use ottla_codec::InlineVec;
use ottla_log::{AppendError, AppendInfo, LogError, PreparedAppend, RestartState, Storage};
use ottla_types::{MonoTime, NodeId, Offset, WallTime};

use super::{Changes, Replica};
use crate::{FollowerFetch, IsrRequest, IsrResponse, Role, UnknownReplica};

/// The ISR is too small to accept records with `acks=all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotEnoughReplicas {
    /// Size of the ISR.
    pub in_sync: usize,
    /// `min.insync.replicas`, or the number of replicas if that is lower.
    pub needed: usize,
}

impl<S: Storage> Replica<S> {
    /// Checks whether this leader may accept records with `acks=all`.
    ///
    /// # Errors
    /// Fails if the ISR is smaller than `min.insync.replicas`.
    pub fn check_min_isr(&self) -> Result<(), NotEnoughReplicas> {
        let rules = &self.settings.rules;
        match self.leader() {
            Some(leader) if leader.is_under_min_isr(rules) => Err(NotEnoughReplicas {
                in_sync: leader.isr_size(),
                needed: leader.effective_min_isr(rules),
            }),
            _ => Ok(()),
        }
    }

    /// Appends batches as the leader and returns one result per batch. Returns `None` if this broker is not the leader, or
    /// its epoch is still one for [mirrored batches](Self::append_mirrored).
    pub fn append(
        &mut self,
        batches: &[PreparedAppend],
        now: WallTime,
    ) -> Option<(InlineVec<Result<AppendInfo, AppendError>>, Changes)> {
        let epoch = self.leader()?.epoch();
        if epoch < self.log.first_own_epoch() {
            return None;
        }

        let results = self.log.append_batches(batches, epoch, now);
        let grown = results.iter().flatten().any(|info| !info.duplicate);
        let changes = if grown { self.advance_high_watermark() } else { Changes::default() };
        Some((results, Changes { grown, ..changes }))
    }

    /// Extends the leader's log by records that are already in remote storage; see
    /// [`PartitionLog::skip_remote_records`](ottla_log::PartitionLog::skip_remote_records). They are committed once the
    /// followers have skipped them too. Returns `None` if this broker is not the leader, or the log cannot skip.
    ///
    /// # Errors
    /// The log has failed.
    pub fn skip_remote_records(
        &mut self,
        log_start: Offset,
        state: RestartState,
        now: WallTime,
    ) -> Result<Option<Changes>, LogError> {
        let log_start = log_start.max(self.log.log_start_offset());
        let is_possible = self.log.can_skip_to(state.offset()) && log_start <= state.offset();
        let epoch = match self.leader() {
            Some(leader) if is_possible => leader.epoch(),
            _ => return Ok(None),
        };

        let skipped = self.log.skip_remote_records(log_start, state, now);
        let raised = self.raise_high_watermark(self.log.log_start_offset());
        skipped?;

        self.log.start_epoch(epoch);
        let changes = self.advance_high_watermark();
        Ok(Some(Changes { grown: true, committed: changes.committed.or(raised), ..changes }))
    }

    /// Records that a follower was caught up at `when`, provided that it had reached `end`; see
    /// [`Leader::record_caught_up`](crate::Leader::record_caught_up).
    pub fn record_caught_up(&mut self, follower: NodeId, end: Offset, when: MonoTime) {
        if let Role::Leader(leader) = &mut self.role {
            leader.record_caught_up(follower, end, when);
        }
    }

    /// Handles a follower's fetch at an offset within the log.
    ///
    /// # Errors
    /// Fails if this broker is not the leader, or the follower is not a known replica.
    pub fn on_follower_fetch(
        &mut self,
        fetched: &FollowerFetch,
        now: MonoTime,
    ) -> Result<Changes, UnknownReplica> {
        self.on_read_ahead_fetch(fetched, fetched.offset, now)
    }

    /// Like [`Self::on_follower_fetch`], for a follower that [reads ahead](crate::ReadAhead) from `read_offset`, which
    /// must be within the log and not before the fetch offset.
    ///
    /// # Errors
    /// Fails if this broker is not the leader, or the follower is not a known replica.
    pub fn on_read_ahead_fetch(
        &mut self,
        fetched: &FollowerFetch,
        read_offset: Offset,
        now: MonoTime,
    ) -> Result<Changes, UnknownReplica> {
        let end = self.log.end_offset();
        let Role::Leader(leader) = &mut self.role else { return Err(UnknownReplica) };
        let followers_start = leader.on_read_ahead_fetch(fetched, read_offset, end, now)?;
        Ok(Changes { followers_start, ..self.advance_and_expand_isr() })
    }

    /// Proposes removing followers that lag too far behind from the ISR. Called periodically.
    pub fn check_followers(&mut self, now: MonoTime) -> Changes {
        let end = self.log.end_offset();
        let Role::Leader(leader) = &mut self.role else { return Changes::default() };
        let isr_wanted = leader.shrink(end, &self.settings.rules, now);
        Changes { isr_wanted, ..self.advance_high_watermark() }
    }

    /// Records that a broker was fenced, is shutting down or was unregistered.
    pub fn on_broker_inactive(&mut self, node: NodeId) -> Changes {
        let Role::Leader(leader) = &mut self.role else { return Changes::default() };
        leader.on_broker_inactive(node);
        self.advance_high_watermark()
    }

    /// The ISR change to request from the controller, if any.
    pub fn isr_request(&self) -> Option<IsrRequest> {
        self.leader()?.pending_isr_request()
    }

    /// Handles the controller's response to an ISR change request.
    pub fn on_isr_response(&mut self, request: &IsrRequest, response: IsrResponse) -> Changes {
        let rejected = response == IsrResponse::Refused;
        let Role::Leader(leader) = &mut self.role else { return Changes::default() };
        leader.on_isr_response(request, response);
        // After a rejection, leave it to the next fetch or check to request a change again.
        if rejected { self.advance_high_watermark() } else { self.advance_and_expand_isr() }
    }

    /// The position of a follower that is fetching but not advancing; see
    /// [`Leader::detect_stuck_follower`](crate::Leader::detect_stuck_follower).
    pub fn detect_stuck_follower(&mut self, now: MonoTime) -> Option<Offset> {
        let end = self.log.end_offset();
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.detect_stuck_follower(end, &self.settings.rules, now)
    }
}
