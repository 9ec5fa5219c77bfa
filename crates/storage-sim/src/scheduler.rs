//! Runs a simulation's threads as coroutines, one at a time, with a schedule and clock determined by the seed.
//!
//! A thread may be preempted at every lock and every disk call. Sometimes it also stalls there for a while, as a real
//! thread does on a busy machine. Time advances only while all threads are waiting.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant, SystemTime};

use generator::{Generator, Gn};
use ottla_sys::threads::{self, Scheduler};
use ottla_testkit::Random;

/// Stack size of each thread, in words.
const STACK_WORDS: usize = 64 << 10;
/// The wall clock at the start: 2026-01-01.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// Maximum number of thread turns in a run. A run that exceeds this or `TIME_MAX` is considered hung.
const TURNS_MAX: u64 = 20_000_000;
const TIME_MAX: Duration = Duration::from_secs(600);
/// The wait key for plain sleeps, which only a timeout can end.
const SLEEP: usize = 0;

type Coroutine = Generator<'static, (), ()>;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

struct Executor {
    origin: Instant,
    state: RefCell<State>,
}

struct State {
    random: Random,
    now: Duration,
    threads: Vec<Thread>,
    running: Option<usize>,
    runnable: Vec<usize>,
    /// Threads waiting for a lock. They retry after another thread's turn.
    contending: Vec<usize>,
    /// Whether the running thread has done more in this turn than fail to take a lock; if so, contending threads retry.
    progressed: bool,
    /// Wait keys and the threads blocked on them, oldest first.
    blocked: Vec<(usize, usize)>,
    timers: BTreeSet<(Duration, usize)>,
    /// A thread is preempted at one in `switch_odds` opportunities, and stalls at one in `stall_odds`.
    switch_odds: u64,
    stall_odds: u64,
    last_key: usize,
    turns: u64,
}

struct Thread {
    name: String,
    /// `None` while the thread is running and after it has finished.
    coroutine: Option<Coroutine>,
    deadline: Option<Duration>,
    timed_out: bool,
}

pub(crate) struct SimulationOutcome {
    pub(crate) time: Duration,
    pub(crate) turns: u64,
    /// A fingerprint of the run: the generator's next random number, which depends on every decision in the run.
    pub(crate) digest: u64,
    /// Describes a panic, or threads that never finish.
    pub(crate) failure: Option<String>,
}

/// Runs `main` and all threads that it spawns to completion.
pub(crate) fn simulate(seed: u64, main: impl FnOnce() + Send + 'static) -> SimulationOutcome {
    let mut random = Random::new(seed);
    let state = State {
        switch_odds: *random.choose(&[2, 10, 100]),
        stall_odds: *random.choose(&[100, 1_000, 10_000]),
        random,
        now: Duration::ZERO,
        threads: Vec::new(),
        running: None,
        runnable: Vec::new(),
        contending: Vec::new(),
        progressed: false,
        blocked: Vec::new(),
        timers: BTreeSet::new(),
        last_key: SLEEP,
        turns: 0,
    };
    let executor = Rc::new(Executor { origin: Instant::now(), state: RefCell::new(state) });
    CURRENT.set(Some(executor.clone()));
    threads::install(Some(executor.clone()));
    executor.spawn("main".to_owned(), Box::new(main));
    let failure = executor.run().err();
    threads::install(None);
    CURRENT.set(None);
    let mut state = executor.state.borrow_mut();
    // Leak the suspended coroutines: dropping one would run destructors that wait for other threads.
    state.threads.drain(..).filter_map(|thread| thread.coroutine).for_each(std::mem::forget);
    SimulationOutcome {
        time: state.now,
        turns: state.turns,
        digest: state.random.next_u64(),
        failure,
    }
}

impl Executor {
    fn run(&self) -> Result<(), String> {
        loop {
            let Some((id, mut coroutine)) = self.state.borrow_mut().next_turn()? else {
                return Ok(());
            };
            let resumed = catch_unwind(AssertUnwindSafe(|| coroutine.resume()));
            let state = &mut *self.state.borrow_mut();
            state.running = None;
            if let Err(panic) = resumed {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text =
                    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
                return Err(format!("thread {} panicked: {text}", state.thread(id).name));
            }
            if state.progressed || !state.contending.contains(&id) {
                state.runnable.append(&mut state.contending);
            }
            state.thread(id).coroutine = Some(coroutine).filter(|it| !it.is_done());
        }
    }

    /// Ends the running thread's turn, after `record_wait` has recorded what it is waiting for.
    fn suspend(&self, record_wait: impl FnOnce(&mut State, usize)) -> usize {
        let id = self.state.borrow().running.expect("only a simulated thread can wait");
        record_wait(&mut self.state.borrow_mut(), id);
        #[expect(deprecated, reason = "a scope cannot be passed through the simulated code")]
        generator::yield_with(());
        id
    }
}

impl State {
    fn thread(&mut self, id: usize) -> &mut Thread {
        self.threads.get_mut(id).expect("thread ids are valid indexes")
    }

    /// Chooses the next thread to run. Returns `None` if all have finished.
    fn next_turn(&mut self) -> Result<Option<(usize, Coroutine)>, String> {
        if self.runnable.is_empty()
            && let Some(&(deadline, id)) = self.timers.first()
        {
            self.now = deadline;
            self.resume(id, true);
        }
        self.turns += 1;
        if self.runnable.is_empty() || TURNS_MAX < self.turns || TIME_MAX < self.now {
            let unfinished = self.threads.iter().filter(|thread| thread.coroutine.is_some());
            let unfinished: Vec<_> = unfinished.map(|thread| thread.name.as_str()).collect();
            return if unfinished.is_empty() {
                Ok(None)
            } else {
                Err(format!("threads did not finish: {unfinished:?}"))
            };
        }
        let id = self.runnable.swap_remove(self.random.index(self.runnable.len()));
        (self.running, self.progressed) = (Some(id), false);
        Ok(self.thread(id).coroutine.take().map(|coroutine| (id, coroutine)))
    }

    fn resume(&mut self, id: usize, timed_out: bool) {
        self.thread(id).timed_out = timed_out;
        self.blocked.retain(|(_, other)| *other != id);
        if let Some(deadline) = self.thread(id).deadline.take() {
            self.timers.remove(&(deadline, id));
        }
        self.runnable.push(id);
    }
}

impl Scheduler for Executor {
    fn spawn(&self, name: String, work: Box<dyn FnOnce() + Send>) {
        let coroutine = Some(Gn::<()>::new_opt(STACK_WORDS, work));
        let state = &mut *self.state.borrow_mut();
        state.runnable.push(state.threads.len());
        state.threads.push(Thread { name, coroutine, deadline: None, timed_out: false });
    }

    fn preempt(&self) {
        let mut state = self.state.borrow_mut();
        if state.running.is_none() || std::thread::panicking() {
            return;
        }
        state.progressed = true;
        let State { random, stall_odds, switch_odds, runnable, .. } = &mut *state;
        if random.once_in(*stall_odds) {
            let limit = *random.choose(&[100, 3_000, 3_000, 30_000, 300_000]);
            let stall = Duration::from_micros(random.below(limit));
            drop(state);
            self.block(SLEEP, Some(stall));
        } else if !runnable.is_empty() && random.once_in(*switch_odds) {
            drop(state);
            self.suspend(|state, id| state.runnable.push(id));
        }
    }

    fn yield_on_contention(&self) {
        self.suspend(|state, id| state.contending.push(id));
    }

    fn block(&self, key: usize, timeout: Option<Duration>) -> bool {
        let id = self.suspend(|state, id| {
            if key != SLEEP {
                state.blocked.push((key, id));
            }
            let deadline = timeout.map(|timeout| state.now + timeout);
            state.timers.extend(deadline.map(|deadline| (deadline, id)));
            state.thread(id).deadline = deadline;
        });
        self.state.borrow_mut().thread(id).timed_out
    }

    fn wake(&self, key: usize, limit: usize) {
        let state = &mut *self.state.borrow_mut();
        for _ in 0..limit {
            let Some(&(_, id)) = state.blocked.iter().find(|(other, _)| *other == key) else {
                return;
            };
            state.resume(id, false);
        }
    }

    fn now(&self) -> Instant {
        self.origin + self.state.borrow().now
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + EPOCH + self.state.borrow().now
    }

    fn random_byte(&self) -> u8 {
        self.state.borrow_mut().random.next_u64().to_be_bytes()[0]
    }
}

fn executor() -> Rc<Executor> {
    CURRENT.with_borrow(Clone::clone).expect("must be called inside a simulation")
}

/// Time since the start of the simulation.
pub(crate) fn now() -> Duration {
    executor().state.borrow().now
}

/// The time and the running thread's name, for a log line. Returns `None` outside a simulated thread.
pub(crate) fn time_and_thread_name() -> Option<(Duration, String)> {
    let executor = CURRENT.with_borrow(Clone::clone)?;
    let state = executor.state.try_borrow().ok()?;
    Some((state.now, state.threads.get(state.running?)?.name.clone()))
}

/// Draws from the run's random number generator.
pub(crate) fn with_random<T>(draw: impl FnOnce(&mut Random) -> T) -> T {
    draw(&mut executor().state.borrow_mut().random)
}

/// A random duration below `limit` milliseconds.
pub(crate) fn random_millis_below(limit: u64) -> Duration {
    Duration::from_micros(with_random(|random| random.below(limit * 1_000)))
}

/// May let other threads run.
pub(crate) fn preempt() {
    executor().preempt();
}

pub(crate) fn sleep(time: Duration) {
    executor().block(SLEEP, Some(time));
}

/// An event that threads can wait for. A notification wakes only the threads that are waiting at that moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signal(usize);

impl Signal {
    pub(crate) fn new() -> Self {
        let executor = executor();
        let mut state = executor.state.borrow_mut();
        // Other wait keys are memory addresses, which are larger than this counter, so keys cannot collide.
        state.last_key += 1;
        Self(state.last_key)
    }

    pub(crate) fn notify(self) {
        if let Some(executor) = CURRENT.with_borrow(Clone::clone) {
            executor.wake(self.0, usize::MAX);
        }
    }

    /// Waits for a notification. Returns false on timeout.
    pub(crate) fn wait(self, timeout: Duration) -> bool {
        !executor().block(self.0, Some(timeout))
    }

    /// Runs a future until it completes, this signal is notified, or the timeout expires.
    pub(crate) fn block_on<T>(
        self,
        timeout: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let woken = Arc::new(SignalWaker { signal: Self::new(), flag: AtomicBool::new(false) });
        let (waker, mut future) = (Waker::from(woken.clone()), pin!(future));
        let deadline = now() + timeout;
        loop {
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(output);
            }
            if !woken.flag.swap(false, Ordering::Relaxed) {
                let executor = executor();
                let id = executor.state.borrow().running.expect("only a simulated thread can wait");
                executor.state.borrow_mut().blocked.push((self.0, id));
                woken.signal.wait(deadline.saturating_sub(now()));
                woken.flag.swap(false, Ordering::Relaxed).then_some(())?;
            }
        }
    }
}

struct SignalWaker {
    signal: Signal,
    flag: AtomicBool,
}

impl Wake for SignalWaker {
    fn wake(self: Arc<Self>) {
        self.flag.store(true, Ordering::Relaxed);
        self.signal.notify();
    }
}
