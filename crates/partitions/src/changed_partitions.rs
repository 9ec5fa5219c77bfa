//! Tracks which partitions have changed, for follower fetch sessions.
//!
//! A follower has thousands of partitions in its session, and most of them are idle. So each partition notifies the
//! sessions that contain it when it changes, and a fetch reads only the partitions listed in the request and those that
//! have changed. The cost of a fetch thus depends only on the active partitions. A partition whose follower is lagging
//! or out of sync is read by every fetch.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use ottla_codec::Str;
use ottla_types::{MonoTime, NodeId, TopicId};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Identifies a topic in a request: by id since version 13, by name in earlier versions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TopicKey {
    /// Used from Fetch version 13.
    Id(TopicId),
    /// Used up to Fetch version 12.
    Name(Str),
}

/// Identifies a partition in a request. The index is unvalidated, because a client may send any number.
pub type PartitionKey = (TopicKey, i32);

/// Changed partitions of one follower's session.
#[derive(Debug)]
pub struct ChangedPartitions {
    follower: NodeId,
    state: Mutex<ChangeSet>,
    notify: Notify,
}

#[derive(Debug)]
struct ChangeSet {
    /// Time of the follower's last fetch.
    last_fetch: MonoTime,
    /// Partitions to read in the next fetch.
    partitions: HashSet<PartitionKey>,
}

impl ChangedPartitions {
    /// Creates an empty set for a session of `follower`, with `now` as its last fetch time.
    pub fn new(follower: NodeId, now: MonoTime) -> Arc<Self> {
        let state = ChangeSet { last_fetch: now, partitions: HashSet::new() };
        Arc::new(Self { follower, state: Mutex::new(state), notify: Notify::new() })
    }

    /// Records the time of the follower's latest fetch.
    pub fn record_fetch(&self, now: MonoTime) {
        self.state.lock().last_fetch = now;
    }

    /// Marks a partition as changed.
    pub fn add(&self, partition: PartitionKey) {
        self.state.lock().partitions.insert(partition);
    }

    /// Returns the changed partitions and clears the set.
    pub fn take(&self) -> HashSet<PartitionKey> {
        std::mem::take(&mut self.state.lock().partitions)
    }

    /// Completes when a partition has new records or an error.
    pub async fn wait_for_change(&self) {
        self.notify.notified().await;
    }
}

/// A partition's reference to a session that contains it.
#[derive(Debug)]
pub(crate) struct SessionRef {
    changed: Weak<ChangedPartitions>,
    /// The partition's key in the session.
    partition: PartitionKey,
}

/// The sessions that contain a partition: at most a few, one for each follower.
#[derive(Debug, Default)]
pub(crate) struct SubscribedSessions(Vec<SessionRef>);

impl SubscribedSessions {
    /// Subscribes a session to the partition's changes. The subscription ends at the next [`wake`](Self::wake).
    pub(crate) fn add(&mut self, changed: &Arc<ChangedPartitions>, partition: &PartitionKey) {
        self.0.retain(|session| session.changed.strong_count() > 0);
        if self.0.iter().all(|session| session.changed.as_ptr() != Arc::as_ptr(changed)) {
            self.0.reserve_exact(1);
            self.0.push(SessionRef {
                changed: Arc::downgrade(changed),
                partition: partition.clone(),
            });
        }
    }

    /// Marks the partition as changed, without waking fetches: the next fetch response includes the change.
    pub(crate) fn mark_changed(&self) {
        for session in &self.0 {
            if let Some(changed) = session.changed.upgrade() {
                changed.add(session.partition.clone());
            }
        }
    }

    /// Wakes waiting fetches, because there are new records or an error. `on_last_fetch` is called with the time of
    /// each follower's last fetch.
    pub(crate) fn wake(&mut self, mut on_last_fetch: impl FnMut(NodeId, MonoTime)) {
        for session in self.0.drain(..) {
            if let Some(changed) = session.changed.upgrade() {
                let mut state = changed.state.lock();
                state.partitions.insert(session.partition);
                on_last_fetch(changed.follower, state.last_fetch);
                drop(state);
                changed.notify.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> PartitionKey {
        (TopicKey::Id(TopicId::default()), partition)
    }

    #[tokio::test]
    async fn session_sees_each_change_once_per_fetch() {
        let changed = ChangedPartitions::new(NodeId(7), MonoTime::from_millis(1));
        let mut partition = SubscribedSessions::default();
        partition.add(&changed, &key(3));
        partition.add(&changed, &key(3));
        partition.mark_changed();
        partition.mark_changed();
        assert_eq!(changed.take(), HashSet::from([key(3)]));
        assert!(changed.take().is_empty(), "the first take() must clear the set");
        changed.record_fetch(MonoTime::from_millis(2));
        let mut notified = Vec::new();
        partition.wake(|follower, last_fetch| notified.push((follower, last_fetch.as_millis())));
        assert_eq!(notified, [(NodeId(7), 2)]);
        changed.wait_for_change().await;
        assert_eq!(changed.take(), HashSet::from([key(3)]));
        partition.mark_changed();
        assert!(changed.take().is_empty(), "a session is notified again only after its next fetch");
    }

    #[test]
    fn dropped_sessions_are_removed() {
        let mut partition = SubscribedSessions::default();
        for _ in 0..10 {
            partition.add(&ChangedPartitions::new(NodeId(7), MonoTime::ZERO), &key(0));
        }
        assert_eq!(partition.0.len(), 1);
    }
}
