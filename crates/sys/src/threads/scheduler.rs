//! The [`Scheduler`] trait, which a simulation implements to control the threads, locks and clocks of [`super`].

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::MutexGuard;

/// Runs simulated threads one at a time, on the OS thread that installed it.
pub trait Scheduler {
    /// Adds a thread.
    fn spawn(&self, name: String, work: Box<dyn FnOnce() + Send>);
    /// A preemption point: the scheduler may run other threads before this call returns.
    fn preempt(&self);
    /// Suspends this thread, which is waiting for a contended lock, until another thread has run.
    fn yield_on_contention(&self);
    /// Suspends this thread until [`Scheduler::wake`] is called with `key`; returns whether it timed out first.
    fn block(&self, key: usize, timeout: Option<Duration>) -> bool;
    /// Resumes up to `max_threads` threads that are blocked on `key`.
    fn wake(&self, key: usize, max_threads: usize);
    /// The virtual monotonic clock.
    fn now(&self) -> Instant;
    /// The virtual wall clock.
    fn wall_time(&self) -> SystemTime;
    /// The next byte of the seeded random sequence.
    fn random_byte(&self) -> u8;
}

thread_local! {
    static INSTALLED: RefCell<Option<Rc<dyn Scheduler>>> = const { RefCell::new(None) };
}

/// Installs a scheduler on this OS thread, or removes it if `None`.
pub fn install(scheduler: Option<Rc<dyn Scheduler>>) {
    INSTALLED.set(scheduler);
}

#[inline]
pub(crate) fn current_scheduler() -> Option<Rc<dyn Scheduler>> {
    INSTALLED.try_with(|installed| installed.borrow().clone()).ok().flatten()
}

pub(super) fn wait_until(scheduler: &dyn Scheduler, is_free: impl Fn() -> bool) {
    while !is_free() {
        scheduler.yield_on_contention();
    }
}

pub(super) fn wait_on_condvar<T>(
    scheduler: &dyn Scheduler,
    key: usize,
    guard: &mut MutexGuard<'_, T>,
    timeout: Option<Duration>,
) -> bool {
    let mutex = MutexGuard::mutex(guard);
    MutexGuard::unlocked(guard, || {
        let timed_out = scheduler.block(key, timeout);
        wait_until(scheduler, || !mutex.is_locked());
        timed_out
    })
}

/// A flag that is set when a simulated thread has finished.
#[derive(Debug)]
pub(super) struct FinishedFlag(Arc<AtomicBool>);

impl FinishedFlag {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Waits for the thread to finish. Always returns true, because a panic aborts the whole simulation.
    pub(super) fn wait(self) -> bool {
        while let Some(scheduler) = current_scheduler()
            && !self.is_set()
        {
            scheduler.block(Arc::as_ptr(&self.0).addr(), None);
        }
        true
    }
}

pub(super) fn spawn(
    scheduler: &dyn Scheduler,
    name: String,
    work: impl FnOnce() + Send + 'static,
) -> FinishedFlag {
    let finished = Arc::new(AtomicBool::new(false));
    let thread_flag = Arc::clone(&finished);
    let run = move || {
        work();
        thread_flag.store(true, Ordering::Release);
        if let Some(scheduler) = current_scheduler() {
            scheduler.wake(Arc::as_ptr(&thread_flag).addr(), usize::MAX);
        }
    };
    scheduler.spawn(name, Box::new(run));
    FinishedFlag(finished)
}
