//! Delayed requests: Produce waits for the high watermark, Fetch waits for records.
//!
//! A request creates one [`RequestWaiter`], registers it with every partition that it waits on, and awaits it with its
//! own timeout. Each partition keeps its waiters in a [`Purgatory`], guarded by the partition lock. An idle partition
//! has only an empty list, with no task or timer.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use ottla_types::Offset;
use tokio::sync::Notify;

use crate::changed_partitions::SubscribedSessions;

/// A countdown latch for one delayed request.
#[derive(Debug)]
pub struct RequestWaiter {
    pending: AtomicUsize,
    notify: Notify,
}

impl RequestWaiter {
    /// Creates a latch that completes after `events` calls to [`RequestWaiter::count_down`].
    pub fn new(events: usize) -> Arc<Self> {
        assert!(events > 0, "nothing to wait for");
        Arc::new(Self { pending: AtomicUsize::new(events), notify: Notify::new() })
    }

    /// Counts down one event. Calls after the last event are ignored.
    pub fn count_down(&self) {
        let remaining =
            self.pending.fetch_update(Ordering::AcqRel, Ordering::Acquire, |remaining| {
                remaining.checked_sub(1)
            });
        if remaining == Ok(1) {
            self.notify.notify_one();
        }
    }

    /// Completes when the last event has happened.
    pub async fn wait_until_done(&self) {
        self.notify.notified().await;
    }
}

/// The requests waiting on one partition.
#[derive(Debug, Default)]
pub(crate) struct Purgatory {
    // Sorted by ascending offset.
    produce: VecDeque<(Offset, Weak<RequestWaiter>)>,
    fetch: Vec<Weak<RequestWaiter>>,
    prune_at: usize,
    /// Follower fetch sessions, which also see uncommitted records.
    pub(crate) replicas: SubscribedSessions,
    /// This broker's replica fetchers, each waiting until the log is durable up to its next fetch offset.
    durable: Vec<(Offset, Weak<RequestWaiter>)>,
}

impl Purgatory {
    /// Wakes `wait` once the high watermark reaches `offset`.
    pub(crate) fn wake_at_high_watermark(&mut self, offset: Offset, wait: &Arc<RequestWaiter>) {
        // Almost always the end of the list, because requests arrive roughly in append order.
        let index = self.produce.partition_point(|(other, _)| *other <= offset);
        self.produce.insert(index, (offset, Arc::downgrade(wait)));
    }

    /// Wakes `wait` once this replica is durable up to `offset`.
    pub(crate) fn wake_when_durable(&mut self, offset: Offset, wait: &Arc<RequestWaiter>) {
        self.durable.push((offset, Arc::downgrade(wait)));
    }

    /// Wakes the replica fetchers that are waiting for the log to be durable up to `to`.
    pub(crate) fn on_durable(&mut self, to: Offset) {
        self.durable.retain(|(offset, wait)| {
            let keeps_waiting = to < *offset;
            if !keeps_waiting {
                wake(wait);
            }
            keeps_waiting
        });
    }

    /// Wakes the replica fetchers that are waiting for records after `end` to become durable. Those records have been
    /// truncated, so no sync would wake them.
    pub(crate) fn on_truncated(&mut self, end: Offset) {
        self.durable.retain(|(offset, wait)| {
            let keeps_waiting = *offset <= end;
            if !keeps_waiting {
                wake(wait);
            }
            keeps_waiting
        });
    }

    /// Wakes `wait` when the partition next changes.
    pub(crate) fn wake_on_change(&mut self, wait: &Arc<RequestWaiter>) {
        // Requests that timed out leave dead entries. Prune them whenever the list has doubled in length.
        if self.fetch.len() >= self.prune_at {
            self.fetch.retain(|wait| wait.strong_count() > 0);
            self.prune_at = (self.fetch.len() * 2).max(MIN_PRUNE_LEN);
        }
        self.fetch.push(Arc::downgrade(wait));
    }

    /// Whether any request may be waiting.
    pub(crate) fn has_waiters(&self) -> bool {
        !self.produce.is_empty() || !self.fetch.is_empty()
    }

    /// Wakes the requests that are waiting for the high watermark, which has advanced to `to`.
    pub(crate) fn on_high_watermark(&mut self, to: Offset) {
        self.replicas.mark_changed();
        while let Some((offset, _)) = self.produce.front()
            && *offset <= to
        {
            if let Some((_, wait)) = self.produce.pop_front() {
                wake(&wait);
            }
        }
        self.wake_fetches();
    }

    /// Wakes all delayed fetches. Call it after a change that they can observe.
    pub(crate) fn wake_fetches(&mut self) {
        self.fetch.drain(..).for_each(|wait| wake(&wait));
    }

    /// Wakes all requests, because the partition is out of service. They recheck its state and get the error.
    pub(crate) fn wake_all(&mut self) {
        self.produce.drain(..).for_each(|(_, wait)| wake(&wait));
        self.durable.drain(..).for_each(|(_, wait)| wake(&wait));
        self.replicas.wake(|_, _| ());
        self.wake_fetches();
    }

    /// Number of waiting Produce and Fetch requests.
    pub(crate) fn waiter_counts(&self) -> (usize, usize) {
        let produce = self.produce.iter().filter(|(_, wait)| wait.strong_count() > 0).count();
        (produce, self.fetch.iter().filter(|wait| wait.strong_count() > 0).count())
    }
}

const MIN_PRUNE_LEN: usize = 16;

fn wake(wait: &Weak<RequestWaiter>) {
    if let Some(wait) = wait.upgrade() {
        wait.count_down();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_done(wait: &RequestWaiter) -> bool {
        wait.pending.load(Ordering::Acquire) == 0
    }

    #[test]
    fn a_produce_waits_for_all_its_partitions() {
        let (mut a, mut b) = (Purgatory::default(), Purgatory::default());
        let wait = RequestWaiter::new(2);
        a.wake_at_high_watermark(Offset(5), &wait);
        b.wake_at_high_watermark(Offset(9), &wait);
        a.on_high_watermark(Offset(7));
        b.on_high_watermark(Offset(8));
        assert!(!is_done(&wait));
        b.on_high_watermark(Offset(9));
        assert!(is_done(&wait));
    }

    #[test]
    fn waiters_may_register_out_of_order() {
        let mut waiting = Purgatory::default();
        let (late, early) = (RequestWaiter::new(1), RequestWaiter::new(1));
        waiting.wake_at_high_watermark(Offset(9), &late);
        waiting.wake_at_high_watermark(Offset(5), &early);
        waiting.on_high_watermark(Offset(6));
        assert!(is_done(&early) && !is_done(&late));
    }

    #[test]
    fn truncation_wakes_waiters_for_removed_records() {
        let mut waiting = Purgatory::default();
        let (retained, truncated) = (RequestWaiter::new(1), RequestWaiter::new(1));
        waiting.wake_when_durable(Offset(5), &retained);
        waiting.wake_when_durable(Offset(9), &truncated);
        waiting.on_truncated(Offset(5));
        assert!(is_done(&truncated) && !is_done(&retained));
        waiting.on_durable(Offset(5));
        assert!(is_done(&retained));
    }

    #[test]
    fn dropped_waiters_are_pruned() {
        let mut waiting = Purgatory::default();
        for _ in 0..1000 {
            waiting.wake_on_change(&RequestWaiter::new(1));
        }
        assert!(waiting.fetch.len() <= MIN_PRUNE_LEN);
        assert_eq!(waiting.waiter_counts(), (0, 0));
    }

    #[test]
    fn wake_all_completes_produce_and_fetch_waiters() {
        let mut waiting = Purgatory::default();
        let (produce, fetch) = (RequestWaiter::new(1), RequestWaiter::new(1));
        waiting.wake_at_high_watermark(Offset(5), &produce);
        waiting.wake_on_change(&fetch);
        waiting.wake_all();
        assert!(is_done(&produce) && is_done(&fetch));
    }
}
