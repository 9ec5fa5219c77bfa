//! Locks, threads and clocks that a deterministic simulation can take over.
//!
//! Without the `simulation` feature, these are `parking_lot`'s locks and the standard library's threads and clocks.
//! With the feature, a thread can install a `Scheduler`: all threads that it spawns then run one at a time, on a
//! virtual clock. Other threads are unaffected.

#[cfg(feature = "simulation")]
mod scheduler;

use std::io;
use std::time::{Duration, Instant, SystemTime};

pub use parking_lot::MutexGuard;
#[cfg(feature = "simulation")]
pub(crate) use scheduler::current_scheduler;
#[cfg(feature = "simulation")]
pub use scheduler::{Scheduler, install};

use crate::blocking::{self, BlockingCall};

/// A wait for a lock is announced as [blocking](crate::blocking) only after this time.
const BRIEF_WAIT: Duration = Duration::from_millis(5);

/// A mutual exclusion lock without poisoning.
#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    /// Blocks until the lock is acquired.
    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        #[cfg(feature = "simulation")]
        if let Some(scheduler) = current_scheduler() {
            scheduler.preempt();
            scheduler::wait_until(&*scheduler, || !self.0.is_locked());
        }
        self.0.try_lock().unwrap_or_else(|| self.lock_contended())
    }

    #[cold]
    fn lock_contended(&self) -> MutexGuard<'_, T> {
        if !blocking::has_hook() {
            return self.0.lock();
        }
        let brief = self.0.try_lock_for(BRIEF_WAIT);
        brief.unwrap_or_else(|| blocking::run(BlockingCall::Lock, || self.0.lock()))
    }

    /// Like [`Mutex::lock`], but returns `None` after about `timeout`. In a simulation, it never times out.
    #[inline]
    pub fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T>> {
        #[cfg(feature = "simulation")]
        if current_scheduler().is_some() {
            return Some(self.lock());
        }
        let brief = self.0.try_lock_for(timeout.min(BRIEF_WAIT));
        brief.or_else(|| {
            let remaining = timeout.checked_sub(BRIEF_WAIT)?;
            blocking::run(BlockingCall::Lock, || self.0.try_lock_for(remaining))
        })
    }

    /// Whether a thread holds the lock at this moment.
    pub fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    /// Consumes the mutex and returns its value.
    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

/// A condition variable for a [`Mutex`]. Spurious wakeups are possible.
#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Releases the lock and blocks until notified.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        #[cfg(feature = "simulation")]
        if let Some(scheduler) = current_scheduler() {
            scheduler::wait_on_condvar(&*scheduler, self.key(), guard, None);
            return;
        }
        self.0.wait(guard);
    }

    /// Like [`Condvar::wait`], with a timeout; returns whether the wait timed out.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> bool {
        #[cfg(feature = "simulation")]
        if let Some(scheduler) = current_scheduler() {
            return scheduler::wait_on_condvar(&*scheduler, self.key(), guard, Some(timeout));
        }
        self.0.wait_for(guard, timeout).timed_out()
    }

    /// Wakes one waiting thread.
    pub fn notify_one(&self) {
        #[cfg(feature = "simulation")]
        if let Some(scheduler) = current_scheduler() {
            scheduler.wake(self.key(), 1);
        }
        self.0.notify_one();
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        #[cfg(feature = "simulation")]
        if let Some(scheduler) = current_scheduler() {
            scheduler.wake(self.key(), usize::MAX);
        }
        self.0.notify_all();
    }

    #[cfg(feature = "simulation")]
    fn key(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

/// A handle to a spawned thread.
#[derive(Debug)]
pub struct Thread(Handle);

#[derive(Debug)]
enum Handle {
    System(std::thread::JoinHandle<()>),
    #[cfg(feature = "simulation")]
    Simulated(scheduler::FinishedFlag),
}

impl Thread {
    /// Spawns a thread with this name.
    ///
    /// # Errors
    /// The operating system failed to create the thread.
    pub fn spawn(name: String, work: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(scheduler) = current_scheduler() {
            return Ok(Self(Handle::Simulated(scheduler::spawn(&*scheduler, name, work))));
        }
        std::thread::Builder::new().name(name).spawn(work).map(|it| Self(Handle::System(it)))
    }

    /// Whether the thread has finished.
    pub fn is_finished(&self) -> bool {
        match &self.0 {
            Handle::System(thread) => thread.is_finished(),
            #[cfg(feature = "simulation")]
            Handle::Simulated(finished) => finished.is_set(),
        }
    }

    /// Waits for the thread to finish; returns false if it panicked.
    #[must_use = "a panic should be logged"]
    pub fn join(self) -> bool {
        match self.0 {
            Handle::System(thread) => thread.join().is_ok(),
            #[cfg(feature = "simulation")]
            Handle::Simulated(finished) => finished.wait(),
        }
    }
}

/// Runs `work` for each item on a separate helper thread, while this thread runs `main_work`. `main_work` must complete
/// any remaining work: a helper that fails to spawn is skipped, and a simulation spawns none.
pub fn with_helper_threads<T: Send>(
    name: &str,
    items: impl Iterator<Item = T>,
    work: impl Fn(T) + Sync,
    main_work: impl FnOnce(),
) {
    #[cfg(feature = "simulation")]
    if current_scheduler().is_some() {
        return main_work();
    }
    std::thread::scope(|scope| {
        for item in items {
            let helper = std::thread::Builder::new().name(name.to_owned());
            drop(helper.spawn_scoped(scope, || work(item)));
        }
        main_work();
    });
}

/// The monotonic clock.
#[inline]
pub fn now() -> Instant {
    #[cfg(feature = "simulation")]
    if let Some(scheduler) = current_scheduler() {
        return scheduler.now();
    }
    Instant::now()
}

/// The wall clock.
#[inline]
pub fn wall_time() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(scheduler) = current_scheduler() {
        return scheduler.wall_time();
    }
    SystemTime::now()
}
