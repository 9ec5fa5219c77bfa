//! Delayed requests: Produce waits for the high watermark, Fetch waits for records.
//!
//! A request creates one [`Wait`], registers it with every partition that it waits on, and awaits it with its own
//! timeout. Each partition keeps its waiters in [`Waiting`], guarded by the partition lock. An idle partition has only
//! an empty list, with no task or timer.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use ottla_types::Offset;
use tokio::sync::Notify;

use crate::changed::Sessions;

/// A countdown latch for one delayed request.
#[derive(Debug)]
pub struct Wait {
    pending: AtomicUsize,
    notify: Notify,
}

impl Wait {
    /// Creates a latch that completes after `events` calls to [`Wait::event`].
    pub fn new(events: usize) -> Arc<Self> {
        assert!(events > 0, "nothing to wait for");
        Arc::new(Self { pending: AtomicUsize::new(events), notify: Notify::new() })
    }

    /// Counts down one event. Calls after the last event are ignored.
    pub fn event(&self) {
        let left = self
            .pending
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |left| left.checked_sub(1));
        if left == Ok(1) {
            self.notify.notify_one();
        }
    }

    /// Completes when the last event has happened.
    pub async fn done(&self) {
        self.notify.notified().await;
    }
}

/// The requests waiting on one partition.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    // Sorted by ascending offset.
    produce: VecDeque<(Offset, Weak<Wait>)>,
    fetch: Vec<Weak<Wait>>,
    prune_at: usize,
    /// Follower fetch sessions, which also see uncommitted records.
    pub(crate) replicas: Sessions,
    /// This replica's fetches from its leader, which wait until the records before their fetch offset are durable here.
    durable: Vec<(Offset, Weak<Wait>)>,
}

impl Waiting {
    /// Wakes `wait` once the high watermark reaches `offset`.
    pub(crate) fn until_high_watermark(&mut self, offset: Offset, wait: &Arc<Wait>) {
        // Almost always the end of the list, because requests arrive roughly in append order.
        let place = self.produce.partition_point(|(other, _)| *other <= offset);
        self.produce.insert(place, (offset, Arc::downgrade(wait)));
    }

    /// Wakes `wait` once this replica is durable up to `offset`.
    pub(crate) fn until_durable(&mut self, offset: Offset, wait: &Arc<Wait>) {
        self.durable.push((offset, Arc::downgrade(wait)));
    }

    /// Wakes the fetches that are waiting for this replica to be durable up to `to`.
    pub(crate) fn durable_to(&mut self, to: Offset) {
        self.durable.retain(|(offset, wait)| {
            let waits = to < *offset;
            if !waits {
                wake(wait);
            }
            waits
        });
    }

    /// Wakes the fetches that are waiting for records after `end`. The log no longer has them, so nothing else would
    /// wake these fetches.
    pub(crate) fn shortened_to(&mut self, end: Offset) {
        self.durable.retain(|(offset, wait)| {
            let waits = *offset <= end;
            if !waits {
                wake(wait);
            }
            waits
        });
    }

    /// Wakes `wait` when the partition next changes.
    pub(crate) fn until_change(&mut self, wait: &Arc<Wait>) {
        // Requests that timed out leave dead entries, which are removed before the list doubles.
        if self.fetch.len() >= self.prune_at {
            self.fetch.retain(|wait| wait.strong_count() > 0);
            self.prune_at = (self.fetch.len() * 2).max(PRUNE_FROM);
        }
        self.fetch.push(Arc::downgrade(wait));
    }

    /// Whether any request may be waiting.
    pub(crate) fn anybody(&self) -> bool {
        !self.produce.is_empty() || !self.fetch.is_empty()
    }

    /// Wakes the requests that are waiting for the high watermark, which has advanced to `to`.
    pub(crate) fn high_watermark_moved(&mut self, to: Offset) {
        self.replicas.mark();
        while let Some((offset, _)) = self.produce.front()
            && *offset <= to
        {
            if let Some((_, wait)) = self.produce.pop_front() {
                wake(&wait);
            }
        }
        self.changed();
    }

    /// Wakes the waiting fetches, because a change is visible to them.
    pub(crate) fn changed(&mut self) {
        self.fetch.drain(..).for_each(|wait| wake(&wait));
    }

    /// Wakes all requests, because the partition is out of service. They recheck its state and get the error.
    pub(crate) fn abandon(&mut self) {
        self.produce.drain(..).for_each(|(_, wait)| wake(&wait));
        self.durable.drain(..).for_each(|(_, wait)| wake(&wait));
        self.replicas.wake(|_, _| ());
        self.changed();
    }

    /// Number of waiting Produce and Fetch requests.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let produce = self.produce.iter().filter(|(_, wait)| wait.strong_count() > 0).count();
        (produce, self.fetch.iter().filter(|wait| wait.strong_count() > 0).count())
    }
}

const PRUNE_FROM: usize = 16;

fn wake(wait: &Weak<Wait>) {
    if let Some(wait) = wait.upgrade() {
        wait.event();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_done(wait: &Wait) -> bool {
        wait.pending.load(Ordering::Acquire) == 0
    }

    #[test]
    fn a_produce_waits_for_all_its_partitions() {
        let (mut a, mut b) = (Waiting::default(), Waiting::default());
        let wait = Wait::new(2);
        a.until_high_watermark(Offset(5), &wait);
        b.until_high_watermark(Offset(9), &wait);
        a.high_watermark_moved(Offset(7));
        b.high_watermark_moved(Offset(8));
        assert!(!is_done(&wait));
        b.high_watermark_moved(Offset(9));
        assert!(is_done(&wait));
    }

    #[test]
    fn waits_may_arrive_out_of_order() {
        let mut waiting = Waiting::default();
        let (late, early) = (Wait::new(1), Wait::new(1));
        waiting.until_high_watermark(Offset(9), &late);
        waiting.until_high_watermark(Offset(5), &early);
        waiting.high_watermark_moved(Offset(6));
        assert!(is_done(&early) && !is_done(&late));
    }

    #[test]
    fn a_wait_ends_with_the_records_that_it_is_for() {
        let mut waiting = Waiting::default();
        let (kept, cut) = (Wait::new(1), Wait::new(1));
        waiting.until_durable(Offset(5), &kept);
        waiting.until_durable(Offset(9), &cut);
        waiting.shortened_to(Offset(5));
        assert!(is_done(&cut) && !is_done(&kept));
        waiting.durable_to(Offset(5));
        assert!(is_done(&kept));
    }

    #[test]
    fn dead_waits_do_not_pile_up() {
        let mut waiting = Waiting::default();
        for _ in 0..1000 {
            waiting.until_change(&Wait::new(1));
        }
        assert!(waiting.fetch.len() <= PRUNE_FROM);
        assert_eq!(waiting.counts(), (0, 0));
    }

    #[test]
    fn abandoning_wakes_everybody() {
        let mut waiting = Waiting::default();
        let (produce, fetch) = (Wait::new(1), Wait::new(1));
        waiting.until_high_watermark(Offset(5), &produce);
        waiting.until_change(&fetch);
        waiting.abandon();
        assert!(is_done(&produce) && is_done(&fetch));
    }
}
