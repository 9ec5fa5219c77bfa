//! A single task that handles the deadlines of all shards.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use ottla_types::{MonoTime, PartitionIndex};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{CoordinatorKind, Inner, ShardEnv};

/// The next deadline of each shard that has one.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: Mutex<BTreeSet<(MonoTime, PartitionIndex)>>,
    /// Notified when the earliest deadline moves earlier.
    earlier_deadline: Notify,
}

impl Timers {
    pub(super) fn rearm(
        &self,
        shard: PartitionIndex,
        before: Option<MonoTime>,
        after: Option<MonoTime>,
    ) {
        let mut queue = self.queue.lock();
        if let Some(before) = before {
            queue.remove(&(before, shard));
        }
        let Some(after) = after else { return };
        let is_earliest = queue.first().is_none_or(|(earliest, _)| after < *earliest);
        queue.insert((after, shard));
        drop(queue);
        if is_earliest {
            self.earlier_deadline.notify_one();
        }
    }

    fn next_deadline(&self) -> Option<MonoTime> {
        self.queue.lock().first().map(|(at, _)| *at)
    }

    /// Removes and returns the shards whose deadlines have passed.
    fn pop_due(&self, now: MonoTime) -> Vec<PartitionIndex> {
        let mut queue = self.queue.lock();
        let mut due = Vec::new();
        while let Some((at, shard)) = queue.first().copied()
            && at <= now
        {
            queue.pop_first();
            due.push(shard);
        }
        due
    }
}

/// Wakes shards at their deadlines, for as long as the coordinator exists.
pub(super) async fn run<K: CoordinatorKind>(inner: Weak<Inner<K>>, env: Arc<ShardEnv<K>>) {
    loop {
        wait_for_deadline(&env).await;
        let Some(inner) = inner.upgrade() else { return };
        for index in env.timers.pop_due(env.clock.now()) {
            let shard = inner.shards.get(&index).map(|shard| shard.clone());
            if let Some(shard) = shard {
                // In its own task, because the shard may be blocked on a hung disk.
                env.runtime.spawn(ottla_sys::essential::task("coordinator timeout", async move {
                    shard.handle_timeout()
                }));
            }
        }
    }
}

/// Waits for the earliest deadline.
async fn wait_for_deadline<K: CoordinatorKind>(env: &ShardEnv<K>) {
    let earlier_deadline = env.timers.earlier_deadline.notified();
    match env.timers.next_deadline() {
        None => earlier_deadline.await,
        Some(at) => tokio::select! {
            () = earlier_deadline => {}
            () = tokio::time::sleep(env.clock.time_until(at)) => {}
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rearm_replaces_shard_deadline() {
        let timers = Timers::default();
        let at = |millis| Some(MonoTime::from_millis(millis));
        let (a, b) = (PartitionIndex(1), PartitionIndex(2));
        timers.rearm(a, None, at(10));
        timers.rearm(b, None, at(20));
        timers.rearm(a, at(10), at(30));
        assert_eq!(timers.next_deadline(), at(20));
        assert_eq!(timers.pop_due(MonoTime::from_millis(25)), [b]);
        timers.rearm(a, at(30), None);
        assert_eq!(timers.next_deadline(), None);
        assert_eq!(timers.pop_due(MonoTime::from_millis(99)), []);
    }
}
