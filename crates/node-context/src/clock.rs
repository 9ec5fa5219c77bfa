//! The monotonic and wall clocks that supply time to the state machines.

use std::time::{Instant, UNIX_EPOCH};

use ottla_sys::threads;
use ottla_types::{MonoTime, Now, WallTime};

/// Reads the time, which the state machines receive as an argument.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// A clock whose monotonic time starts now.
    pub fn start() -> Self {
        Self { start: threads::now() }
    }

    /// Monotonic time since the start.
    pub fn now(&self) -> MonoTime {
        MonoTime::ZERO.after(threads::now().duration_since(self.start))
    }

    /// Wall-clock time in milliseconds; times before 1970 are clamped to 1970.
    pub fn wall(&self) -> WallTime {
        let since = threads::wall_time().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallTime::from_millis(0).plus(since)
    }

    /// The current time on both clocks.
    pub fn mono_and_wall(&self) -> Now {
        Now { mono: self.now(), wall: self.wall() }
    }

    /// The time remaining until `deadline`; zero if it has passed.
    pub fn time_until(&self, deadline: MonoTime) -> std::time::Duration {
        deadline.since(self.now())
    }
}
