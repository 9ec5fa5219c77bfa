//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::time::Duration;

use ottla_record::{Batch, BatchError};
use ottla_types::{AppendId, LeaderEpoch, MonoTime, Offset};

use crate::{Driver, Failed, Journal, Machine, marker_is_commit};

/// Deprecated alias of [`marker_is_commit`].
#[deprecated(since = "0.1.2", note = "renamed to `marker_is_commit`")]
pub fn marker_in(batch: &Batch) -> Result<Option<bool>, BatchError> {
    marker_is_commit(batch)
}

impl<M: Machine, C> Driver<M, C> {
    /// Deprecated alias of [`Self::advance_leader_epoch`].
    #[deprecated(since = "0.1.2", note = "renamed to `advance_leader_epoch`")]
    #[must_use]
    pub fn leads_in(&mut self, epoch: LeaderEpoch) -> bool {
        self.advance_leader_epoch(epoch)
    }

    /// Deprecated alias of [`Self::on_replayed`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_replayed`")]
    pub fn replayed(&mut self, machine: M, end: Offset) {
        self.on_replayed(machine, end)
    }

    /// Deprecated alias of [`Self::deliver_event`].
    #[deprecated(since = "0.1.2", note = "renamed to `deliver_event`")]
    pub fn tell(&mut self, event: impl FnOnce(&mut M)) {
        self.deliver_event(event)
    }
}

impl<C, W> Journal<C, W> {
    /// Deprecated alias of [`Self::wait_for_uncommitted`].
    #[deprecated(since = "0.1.2", note = "renamed to `wait_for_uncommitted`")]
    pub fn after_all(&mut self, waiting: W) -> Option<W> {
        self.wait_for_uncommitted(waiting)
    }

    /// Deprecated alias of [`Self::mark_appended`].
    #[deprecated(since = "0.1.2", note = "renamed to `mark_appended`")]
    pub fn appended(&mut self, id: AppendId, end: Offset, since: MonoTime, timeout: Duration) {
        self.mark_appended(id, end, since, timeout)
    }

    /// Deprecated alias of [`Self::remove_failed`].
    #[deprecated(since = "0.1.2", note = "renamed to `remove_failed`")]
    pub fn failed(&mut self, id: AppendId) -> Failed<C, W> {
        self.remove_failed(id)
    }

    /// Deprecated alias of [`Self::remove_failed_and_later`].
    #[deprecated(since = "0.1.2", note = "renamed to `remove_failed_and_later`")]
    pub fn failed_with_later(&mut self, id: AppendId) -> Failed<C, W> {
        self.remove_failed_and_later(id)
    }

    /// Deprecated alias of [`Self::take_timed_out`].
    #[deprecated(since = "0.1.2", note = "renamed to `take_timed_out`")]
    pub fn give_up(&mut self, now: MonoTime) -> Vec<W> {
        self.take_timed_out(now)
    }

    /// Deprecated alias of [`Self::next_deadline`].
    #[deprecated(since = "0.1.2", note = "renamed to `next_deadline`")]
    pub fn give_up_at(&self) -> Option<MonoTime> {
        self.next_deadline()
    }

    /// Deprecated alias of [`Self::is_commit_overdue`].
    #[deprecated(since = "0.1.2", note = "renamed to `is_commit_overdue`")]
    pub fn waits_for(&self, now: MonoTime, timeout: Duration) -> bool {
        self.is_commit_overdue(now, timeout)
    }

    /// Deprecated alias of [`Self::push_count`].
    #[deprecated(since = "0.1.2", note = "renamed to `push_count`")]
    pub fn pushed(&self) -> u64 {
        self.push_count()
    }
}
