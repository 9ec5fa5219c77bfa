//! Append results: written, committed, failed or timed out.

use ottla_coordinator::Committed;
use ottla_types::Offset;

use super::{GroupShard, Phase};
use crate::api::{AppendFailure, GroupError};
use crate::failed;
use crate::journal::{Done, Op};
use crate::names::{AppendId, Now};
use crate::registry::Group;
use crate::timers::{Timer, TimerKey};

impl GroupShard {
    /// Reports that the last append is in the log; `end` is the offset after its last record. Its responses wait until
    /// the high watermark reaches `end`.
    ///
    /// # Panics
    /// Panics if no append is outstanding, or if the outstanding append has a different id.
    pub fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.fx.journal.appended(id, end, now.mono, self.fx.config.commit_timeout);
        self.release(now);
    }

    /// Reports the high watermark of the partition.
    pub fn high_watermark(&mut self, now: Now, high_watermark: Offset) {
        // A new leader may not know the latest high watermark and report an older one.
        if self.high_watermark < high_watermark {
            self.high_watermark = high_watermark;
            self.release(now);
        }
    }

    /// Reports that the last append failed. Its changes and all later changes are undone, and the affected requests
    /// receive an error.
    ///
    /// # Panics
    /// Panics if no append is outstanding, or if the outstanding append has a different id.
    pub fn append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure) {
        let error = GroupError::from(failure);
        let failed = self.fx.journal.failed_with_later(id);
        self.fx.counters.failed_appends += u64::try_from(failed.appends).unwrap_or(u64::MAX);
        for op in failed.changes.into_iter().rev() {
            self.undo(now, op, error);
        }
        for done in failed.waiting {
            self.finish(now, done, Err(error));
        }
    }

    fn release(&mut self, now: Now) {
        while let Some(committed) = self.fx.journal.next_committed(self.high_watermark) {
            match committed {
                Committed::Change(op) => self.commit(op),
                Committed::Waiting(done) => self.finish(now, done, Ok(())),
            }
        }
        self.watch_commits();
    }

    /// Fails the requests that timed out waiting for a commit. Their records stay in the log.
    pub(super) fn give_up(&mut self, now: Now) {
        for done in self.fx.journal.give_up(now.mono) {
            self.finish(now, done, Err(GroupError::CoordinatorNotAvailable));
        }
        self.watch_commits();
    }

    fn watch_commits(&mut self) {
        match self.fx.journal.give_up_at() {
            Some(at) => self.fx.timers.schedule(at, Timer::Commit),
            None => self.fx.timers.cancel(&TimerKey::Commit),
        }
    }

    fn commit(&mut self, op: Op) {
        match op {
            // These groups have only one view; responses about them wait for their uncommitted records.
            Op::Consumer { .. } | Op::Share { .. } | Op::Streams { .. } => {}
            Op::Offset { group, topic, partition } => {
                self.offsets.commit(&group, &topic, partition);
            }
            Op::Held { .. } => {}
            Op::Ended { producer, committed, marked_at } => {
                for group in self.offsets.end_transaction(producer, committed, marked_at) {
                    self.ensure_group(&group);
                }
            }
            Op::Created(group) => self.groups.commit_create(&group),
            Op::Removed(group) => self.groups.commit_remove(&group),
        }
    }

    fn undo(&mut self, now: Now, op: Op, error: GroupError) {
        match op {
            Op::Consumer { group, undo } => self.undo_consumer(now, &group, undo),
            Op::Share { group, undo } => self.undo_share(now, &group, *undo),
            Op::Streams { group, undo } => self.undo_streams(now, &group, *undo),
            Op::Offset { group, topic, partition } => self.offsets.undo(&group, &topic, partition),
            Op::Held { producer, key, before } => self.offsets.undo_hold(producer, key, before),
            // A marker takes effect only when it is committed, so there is nothing to undo.
            Op::Ended { .. } => {}
            Op::Created(id) => {
                let watched = match self.groups.undo_create(&id) {
                    Group::Classic(mut group) => {
                        group.refuse_all_parked(&mut self.fx, error);
                        group.watched()
                    }
                    Group::Consumer(group) => group.members().map(|(id, _)| id.clone()).collect(),
                    Group::Share(group) => group.members.into_keys().collect(),
                    Group::Streams(group) => group.members.into_keys().collect(),
                };
                self.forget_timers(&id, watched);
            }
            Op::Removed(group) => {
                self.groups.undo_remove(&group);
                self.resume(now, &group);
            }
        }
    }

    fn finish(&mut self, now: Now, done: Done, result: Result<(), GroupError>) {
        assert!(self.phase == Phase::Active, "only an active shard can complete appends");
        let Self { groups, fx, .. } = self;
        match done {
            Done::Reply { token, response } => match result {
                Ok(()) => fx.reply(token, response),
                Err(error) => fx.reply(token, failed::fail(response, error)),
            },
            Done::Assigned { group, generation, assignments } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.assigned(fx, now, generation, assignments, result);
                }
            }
            Done::StaticReplaced { group, replacement } => {
                if let Some(group) = groups.classic_mut(&group) {
                    group.replaced(fx, now, *replacement, result);
                }
            }
            Done::GroupCreated { group, token } => {
                // This handles commit timeouts. If the append failed, the group is already gone and its members'
                // requests were rejected.
                if let Err(error) = result
                    && let Some(group) = groups.classic_mut(&group)
                    && let Some(member) = group.joined_by(token)
                {
                    group.refuse_parked(fx, &member, error);
                    group.remove_and_rebalance(fx, now, &member);
                }
            }
        }
    }
}
