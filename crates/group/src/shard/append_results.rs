//! Append results: written, committed, failed or timed out.

use ottla_coordinator::Committed;
use ottla_types::Offset;

use super::{GroupShard, Phase};
use crate::api::{AppendFailure, GroupError};
use crate::consumer::ConsumerGroup;
use crate::error_response;
use crate::journal::{Completion, JournalOp};
use crate::registry::Group;
use crate::share::ShareGroup;
use crate::streams::StreamsGroup;
use crate::timers::{Timer, TimerKey};
use crate::types::{AppendId, Now};

impl GroupShard {
    /// Reports that the last append is in the log; `end` is the offset after its last record. Its responses wait until
    /// the high watermark reaches `end`.
    ///
    /// # Panics
    /// Panics if no append is outstanding, or if the outstanding append has a different id.
    pub fn on_appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.fx.journal.mark_appended(id, end, now.mono, self.fx.config.commit_timeout);
        self.complete_committed_appends(now);
    }

    /// Reports the high watermark of the partition.
    pub fn on_high_watermark(&mut self, now: Now, high_watermark: Offset) {
        // Ignore a lower value: a new leader may not know the latest high watermark yet.
        if self.high_watermark < high_watermark {
            self.high_watermark = high_watermark;
            self.complete_committed_appends(now);
        }
    }

    /// Reports that the last append failed. Its changes and all later changes are undone, and the affected requests
    /// receive an error.
    ///
    /// # Panics
    /// Panics if no append is outstanding, or if the outstanding append has a different id.
    pub fn append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure) {
        let error = GroupError::from(failure);
        let failed = self.fx.journal.remove_failed_and_later(id);
        self.fx.counters.failed_appends += u64::try_from(failed.appends).unwrap_or(u64::MAX);
        for op in failed.changes.into_iter().rev() {
            self.undo(now, op, error);
        }
        for done in failed.waiting {
            self.run_completion(now, done, Err(error));
        }
    }

    fn complete_committed_appends(&mut self, now: Now) {
        while let Some(committed) = self.fx.journal.next_committed(self.high_watermark) {
            match committed {
                Committed::Change(op) => self.commit(op),
                Committed::Waiting(done) => self.run_completion(now, done, Ok(())),
            }
        }
        self.schedule_commit_timeout();
    }

    /// Fails the requests that timed out waiting for a commit. Their records stay in the log.
    pub(super) fn fail_timed_out_commits(&mut self, now: Now) {
        for done in self.fx.journal.take_timed_out(now.mono) {
            self.run_completion(now, done, Err(GroupError::CoordinatorNotAvailable));
        }
        self.schedule_commit_timeout();
    }

    fn schedule_commit_timeout(&mut self) {
        match self.fx.journal.next_deadline() {
            Some(at) => self.fx.timers.schedule(at, Timer::Commit),
            None => self.fx.timers.cancel(&TimerKey::Commit),
        }
    }

    fn commit(&mut self, op: JournalOp) {
        match op {
            // Nothing to do: these group types have no separate committed view. Instead, their responses are delayed
            // until the changes are committed.
            JournalOp::Consumer { .. } | JournalOp::Share { .. } | JournalOp::Streams { .. } => {}
            JournalOp::Offset { group, topic, partition } => {
                self.offsets.commit(&group, &topic, partition);
            }
            JournalOp::PendingOffset { .. } => {}
            JournalOp::TransactionEnded { producer, committed, marked_at } => {
                for group in self.offsets.end_transaction(producer, committed, marked_at) {
                    self.ensure_group(&group);
                }
            }
            JournalOp::GroupCreated(group) => self.groups.commit_create(&group),
            JournalOp::GroupRemoved(group) => self.groups.commit_remove(&group),
        }
    }

    fn undo(&mut self, now: Now, op: JournalOp, error: GroupError) {
        match op {
            JournalOp::Consumer { group, undo } => {
                self.undo_change::<ConsumerGroup>(now, &group, undo)
            }
            JournalOp::Share { group, undo } => self.undo_change::<ShareGroup>(now, &group, *undo),
            JournalOp::Streams { group, undo } => {
                self.undo_change::<StreamsGroup>(now, &group, *undo)
            }
            JournalOp::Offset { group, topic, partition } => {
                self.offsets.undo(&group, &topic, partition)
            }
            JournalOp::PendingOffset { producer, key, before } => {
                self.offsets.undo_pending(producer, key, before)
            }
            // A marker takes effect only when it is committed, so there is nothing to undo.
            JournalOp::TransactionEnded { .. } => {}
            JournalOp::GroupCreated(id) => {
                let member_ids = match self.groups.undo_create(&id) {
                    Group::Classic(mut group) => {
                        group.reject_all_parked(&mut self.fx, error);
                        group.session_member_ids()
                    }
                    Group::Consumer(group) => group.members().map(|(id, _)| id.clone()).collect(),
                    Group::Share(group) => group.members.into_keys().collect(),
                    Group::Streams(group) => group.members.into_keys().collect(),
                };
                self.cancel_group_timers(&id, member_ids);
            }
            JournalOp::GroupRemoved(group) => {
                self.groups.undo_remove(&group);
                self.resume_restored_group(now, &group);
            }
        }
    }

    fn run_completion(&mut self, now: Now, done: Completion, result: Result<(), GroupError>) {
        assert!(self.phase == Phase::Active, "only an active shard can complete appends");
        let Self { groups, fx, .. } = self;
        match done {
            Completion::Reply { token, response } => match result {
                Ok(()) => fx.reply(token, response),
                Err(error) => fx.reply(token, error_response::into_error_response(response, error)),
            },
            Completion::Assigned { group, generation, assignments } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.on_assignment_stored(fx, now, generation, assignments, result);
                }
            }
            Completion::StaticReplaced { group, replacement } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.complete_replacement(fx, now, *replacement, result);
                }
            }
            Completion::GroupCreated { group, token } => {
                // Only a commit timeout needs handling here: after a failed append, the group is already gone and its
                // members' requests have been rejected.
                if let Err(error) = result
                    && let Some(group) = groups.classic_mut(&group)
                    && let Some(member) = group.member_awaiting_join(token)
                {
                    group.reject_parked_requests(fx, &member, error);
                    group.remove_and_rebalance(fx, now, &member);
                }
            }
        }
    }
}
