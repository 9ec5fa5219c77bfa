//! Queues metadata events for a shard that is blocked on its disk, so that the other shards and partitions still get
//! theirs.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_sys::essential;
use parking_lot::{Condvar, Mutex};

use super::{CoordinatorKind, Shard};

/// With this many queued events, the metadata publisher waits for the shard after all.
const EVENTS_MAX: usize = 10_000;

type Event<K> = Box<dyn FnOnce(&mut <K as CoordinatorKind>::Machine) + Send>;

pub(super) struct Backlog<K: CoordinatorKind> {
    /// `Some` while a thread is delivering the events.
    events: Mutex<Option<VecDeque<Event<K>>>>,
    dequeued: Condvar,
}

impl<K: CoordinatorKind> Default for Backlog<K> {
    fn default() -> Self {
        Self { events: Mutex::new(None), dequeued: Condvar::new() }
    }
}

impl<K: CoordinatorKind> Shard<K> {
    /// Delivers an event now or, if the shard is blocked, later and in order. Only one thread may call this.
    pub(super) fn deliver_or_queue(self: &Arc<Self>, event: Event<K>) {
        let mut events = self.backlog.events.lock();
        let is_full = |events: &mut Option<VecDeque<_>>| {
            events.as_ref().is_some_and(|queue| queue.len() >= EVENTS_MAX)
        };
        self.backlog.dequeued.wait_while(&mut events, is_full);

        if let Some(queue) = &mut *events {
            return queue.push_back(event);
        }

        if !self.is_blocked() {
            drop(events);
            return self.deliver_event(|machine, _| event(machine));
        }

        *events = Some(VecDeque::from([event]));
        let shard = self.clone();
        self.env().runtime.spawn_blocking(move || {
            while let Some(event) = shard.next_queued_event() {
                essential::run("coordinator events", || {
                    shard.deliver_event(|machine, _| event(machine))
                });
            }
        });
    }

    fn next_queued_event(&self) -> Option<Event<K>> {
        let mut events = self.backlog.events.lock();
        let next = events.as_mut()?.pop_front();
        events.take_if(|_| next.is_none());
        self.backlog.dequeued.notify_one();
        next
    }
}
