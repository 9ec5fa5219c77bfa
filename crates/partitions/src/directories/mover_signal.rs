//! The signal on which the replica mover thread waits for work.

use std::time::Duration;

use ottla_sys::threads::{Condvar, Mutex};

/// A wake-up signal that stays set until the next wait.
#[derive(Default)]
pub(crate) struct MoverSignal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl MoverSignal {
    /// Blocks until a move may be able to make progress, or until `timeout` elapses.
    pub(crate) fn wait(&self, timeout: Option<Duration>) {
        let mut is_set = self.is_set.lock();
        while !*is_set {
            match timeout {
                Some(timeout) if self.changed.wait_for(&mut is_set, timeout) => break,
                Some(_) => {}
                None => self.changed.wait(&mut is_set),
            }
        }
        *is_set = false;
    }

    pub(crate) fn wake(&self) {
        *self.is_set.lock() = true;
        self.changed.notify_one();
    }
}
