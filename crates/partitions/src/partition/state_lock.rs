//! A partition's lock. Writes happen under it, so a hung disk can keep it locked for ever. Threads that also serve other
//! partitions can therefore stop waiting for it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use ottla_sys::threads::{Mutex, MutexGuard};

/// A lock counts as stuck once a single thread has held it for this long.
const STUCK_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct StateLock<T> {
    mutex: Mutex<T>,
    /// The number of the latest acquisition. Written only under the lock.
    acquisition: AtomicU32,
    /// The acquisition that was found to be stuck, so that further threads need not wait to find out.
    stuck: AtomicU32,
}

impl<T> StateLock<T> {
    pub(super) fn new(value: T) -> Self {
        Self { mutex: Mutex::new(value), acquisition: 0.into(), stuck: u32::MAX.into() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.count(self.mutex.lock())
    }

    /// Returns `None` if the lock is stuck.
    pub(super) fn lock_unless_stuck(&self) -> Option<MutexGuard<'_, T>> {
        self.lock_unless(|| true)
    }

    /// Returns `None` if the lock is stuck and `should_abort` returns true.
    pub(super) fn lock_unless(&self, should_abort: impl Fn() -> bool) -> Option<MutexGuard<'_, T>> {
        loop {
            let holder = self.acquisition.load(Relaxed);
            if holder == self.stuck.load(Relaxed) && self.mutex.is_locked() && should_abort() {
                return None;
            }
            if let Some(guard) = self.mutex.try_lock_for(STUCK_AFTER) {
                return Some(self.count(guard));
            }
            self.mark_stuck(holder);
        }
    }

    /// The number of the current acquisition, if the lock is held.
    pub(super) fn holder(&self) -> Option<u32> {
        self.mutex.is_locked().then(|| self.acquisition.load(Relaxed))
    }

    /// Has no effect once the lock has been acquired again.
    pub(super) fn mark_stuck(&self, holder: u32) {
        self.stuck.store(holder, Relaxed);
    }

    fn count<'a>(&self, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        self.acquisition.store(self.acquisition.load(Relaxed).wrapping_add(1), Relaxed);
        guard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_abort_only_while_the_same_holder_is_stuck() {
        let lock = StateLock::new(());
        let guard = lock.lock();
        let holder = lock.holder();
        assert!(lock.lock_unless_stuck().is_none());
        assert_eq!(Some(lock.stuck.load(Relaxed)), holder);
        std::thread::scope(|scope| {
            let patient = scope.spawn(|| lock.lock_unless(|| false).is_some());
            drop(guard);
            assert!(patient.join().unwrap());
        });
        assert_eq!(lock.holder(), None);
        let _guard = lock.lock_unless_stuck().unwrap();
        assert_ne!(lock.holder(), holder);
    }
}
