//! The partitions of a consumer's delayed fetch, so that a wake-up reads only those that have changed or have records.
//!
//! A partition is idle if its read found no visible records. That result does not depend on the size limits or on the
//! other partitions, so it is kept until the partition reports a change. All other partitions are read at every
//! wake-up, in serving order.
//!
//! Nothing is kept between requests, and a fetch that times out reads every partition. So even a change that a partition
//! does not report, such as a stuck lock, reaches the consumer with its next fetch at the latest.

use std::sync::Arc;

use ottla_codec::InlineVec;
use ottla_partitions::{FetchIsolation, Partition, ReadOutcome, RequestWaiter};
use ottla_types::Offset;

use super::{PendingFetch, ReadResult};
use crate::fetch_session::FetchTarget;

/// What a delayed fetch knows about its partitions. Positions are those in the fetch's targets.
#[cfg_attr(test, derive(Clone))]
pub(super) struct PartitionWatch {
    waiter: Arc<RequestWaiter>,
    partitions: InlineVec<WatchedPartition>,
    /// The positions of the partitions that are not idle.
    active: InlineVec<usize>,
}

#[derive(Clone, Default)]
struct WatchedPartition {
    /// Whether the partition will wake the fetch at its next change.
    is_registered: bool,
    /// The result of the last read, if the partition is idle.
    idle: Option<ReadOutcome>,
}

impl PartitionWatch {
    pub(super) fn new(fetch: &PendingFetch) -> Self {
        let count = fetch.context.targets().len();
        Self {
            waiter: RequestWaiter::new(1),
            partitions: InlineVec::from_elem(WatchedPartition::default(), count),
            active: (0..count).collect(),
        }
    }

    /// Completes when a partition has changed since the last [`Self::read_active`].
    pub(super) async fn wait_for_change(&self) {
        self.waiter.wait_until_done().await;
    }

    /// Reads the partitions that are not known to be idle; `first` is as for [`PendingFetch::read`]. The totals are
    /// those of a read of all partitions, but the outcomes lack the idle ones.
    pub(super) fn read_active(&mut self, fetch: &PendingFetch, first: bool) -> ReadResult {
        self.activate_changed();

        let mut read = ReadResult::default();
        self.active.retain(|&mut position| {
            let found = fetch.context.targets().get(position);
            let (target, watched) =
                found.zip(self.partitions.get_mut(position)).expect("a position is out of range");

            let mut may_keep = false;
            let outcome = fetch.find_partition(&target.key).and_then(|partition| {
                // Register before reading, so that no later change is missed.
                watched.is_registered =
                    watched.is_registered || self.waiter.watch(&partition, position);
                may_keep = watched.is_registered && fetch.is_notified_of_changes(&partition);
                fetch.read_partition(&partition, target, read.bytes, first)
            });

            match outcome {
                Ok(found) if may_keep && fetch.is_idle(target, &found) => {
                    watched.idle = Some(found)
                }
                outcome => read.push(target, outcome),
            }
            watched.idle.is_none()
        });

        read
    }

    fn activate_changed(&mut self) {
        for position in self.waiter.take_woken() {
            if let Some(watched) = self.partitions.get_mut(position) {
                *watched = WatchedPartition::default();
                self.active.push(position);
            }
        }
        if self.waiter.take_stale_flag() {
            self.partitions.iter_mut().for_each(|watched| watched.idle = None);
            self.active = (0..self.partitions.len()).collect();
        }
        self.active.sort_unstable();
        self.active.dedup();
    }

    /// Adds the idle partitions to the result of the last [`Self::read_active`].
    pub(super) fn add_idle(self, fetch: &PendingFetch, mut read: ReadResult) -> ReadResult {
        let mut active = std::mem::take(&mut read.outcomes).into_iter();
        let outcome = |(watched, target): (WatchedPartition, &FetchTarget)| match watched.idle {
            Some(idle) => (target.key.clone(), Ok(idle)),
            None => active.next().expect("a partition is neither idle nor read"),
        };
        read.outcomes =
            self.partitions.into_iter().zip(fetch.context.targets()).map(outcome).collect();
        read
    }
}

impl PendingFetch {
    /// Whether this is a consumer at the end of all its partitions. It will most likely wait, so registering before its
    /// first read saves a second one.
    pub(super) fn is_caught_up_consumer(&self) -> bool {
        let is_at_end = |target: &FetchTarget| {
            self.find_partition(&target.key)
                .is_ok_and(|it| it.high_watermark().to_wire() <= target.params.fetch_offset)
        };
        // A session lists its busy partitions last.
        self.replica.is_none() && self.context.targets().iter().rev().all(is_at_end)
    }

    /// Partitions do not report changes of the preferred read replica, or of a follower replica's log start offset.
    fn is_notified_of_changes(&self, partition: &Partition) -> bool {
        let image = self.parts.node.image.load();
        let (topic, index) = partition.id();
        let state = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index));
        self.rack.is_none() && state.is_some_and(|it| it.leader == Some(self.parts.node.id()))
    }

    fn is_idle(&self, target: &FetchTarget, found: &ReadOutcome) -> bool {
        let visible_end = match self.isolation {
            FetchIsolation::LastStable => found.last_stable,
            FetchIsolation::HighWatermark | FetchIsolation::LogEnd => found.high_watermark,
        };
        found.diverging.is_none()
            && Some(visible_end) <= Offset::from_wire(target.params.fetch_offset)
    }
}

#[cfg(test)]
pub(super) mod tests;
