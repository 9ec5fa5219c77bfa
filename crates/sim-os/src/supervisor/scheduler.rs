//! Simulated time, and the choice of the thread that runs next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;

use super::network::NetworkEvent;
use super::objects::ObjectId;
use super::tracee::Tid;

/// Each step takes this long, so that a polling loop reaches its timeout.
const STEP_DURATION: Duration = Duration::from_micros(1);

const LONGEST_STALL: Duration = Duration::from_millis(50);

/// What a blocked thread waits for, apart from its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WaitKey {
    /// A process and an address.
    Futex(Tid, u64),
    Object(ObjectId),
    /// The exit of a process, or its `execve`.
    Child(Tid),
    /// SIGCONT for a process.
    Continue(Tid),
    /// A new state of any disk.
    Disk,
}

/// The due time, and a sequence number that orders equal times.
type TimerId = (Duration, u64);

#[derive(Debug)]
pub(super) enum Step {
    Run(Tid),
    Network(NetworkEvent),
}

#[derive(Debug)]
struct Wait {
    keys: Vec<WaitKey>,
    timer: Option<TimerId>,
}

#[derive(Debug)]
pub(super) struct Scheduler {
    now: Duration,
    skipped_time: Duration,
    random: Rng,
    runnable: Vec<Tid>,
    running: Option<Tid>,
    blocked: BTreeMap<Tid, Wait>,
    waiters: BTreeSet<(WaitKey, Tid)>,
    timers: BTreeMap<TimerId, Step>,
    timer_count: u64,
    /// The mean numbers of steps between two preemptions and between two stalls. Each seed has its own.
    preemption_interval: u32,
    stall_interval: u32,
}

impl Scheduler {
    pub(super) fn new(mut random: Rng) -> Self {
        Self {
            now: Duration::ZERO,
            skipped_time: Duration::ZERO,
            runnable: Vec::new(),
            running: None,
            blocked: BTreeMap::new(),
            waiters: BTreeSet::new(),
            timers: BTreeMap::new(),
            timer_count: 0,
            preemption_interval: [3, 20, 200][random.usize(..3)],
            stall_interval: [300, 3_000, 100_000][random.usize(..3)],
            random,
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.now
    }

    pub(super) fn skip_time(&mut self, time: Duration) {
        self.now += time;
        self.skipped_time += time;
    }

    pub(super) fn skipped_time(&self) -> Duration {
        self.skipped_time
    }

    /// `None` in a deadlock.
    pub(super) fn next_step(&mut self) -> Option<Step> {
        self.now += STEP_DURATION;

        while let Some(timer) = self.timers.first_entry() {
            let (due, _) = *timer.key();
            if self.now < due && !self.runnable.is_empty() {
                break;
            }

            self.now = self.now.max(due);
            match timer.remove() {
                Step::Run(tid) => self.wake(tid),
                event => return Some(event),
            }
        }

        if self.running.is_none() || self.random.u32(..self.preemption_interval) == 0 {
            self.running = self.random.choice(&self.runnable).copied();
        }
        self.running.map(Step::Run)
    }

    /// Sometimes keeps a runnable thread off the CPU, as a busy machine does.
    pub(super) fn maybe_stall(&mut self, tid: Tid) {
        if self.random.u32(..self.stall_interval) == 0 {
            self.stall(tid);
        }
    }

    pub(super) fn stall(&mut self, tid: Tid) {
        let stall = LONGEST_STALL / (1 << self.random.u32(..10));
        self.block(tid, Vec::new(), Some(self.now + stall));
    }

    /// Sometimes returns a number of allocator calls after which a thread stalls. Most threads make a system call first.
    pub(super) fn draw_allocator_calls(&mut self) -> Option<usize> {
        if self.random.u32(..self.stall_interval / 8) != 0 {
            return None;
        }

        let limit = 2 << self.random.u32(..6);
        Some(self.random.usize(1..=limit))
    }

    pub(super) fn add(&mut self, tid: Tid) {
        self.runnable.push(tid);
    }

    pub(super) fn remove(&mut self, tid: Tid) {
        self.wake(tid);
        self.runnable.retain(|other| *other != tid);
        self.running.take_if(|running| *running == tid);
    }

    pub(super) fn block(&mut self, tid: Tid, keys: Vec<WaitKey>, deadline: Option<Duration>) {
        self.remove(tid);
        self.waiters.extend(keys.iter().map(|key| (*key, tid)));

        let timer = deadline.map(|deadline| self.add_timer(deadline, Step::Run(tid)));
        self.blocked.insert(tid, Wait { keys, timer });
    }

    /// Does nothing if the thread is not blocked.
    pub(super) fn wake(&mut self, tid: Tid) {
        let Some(wait) = self.blocked.remove(&tid) else { return };

        for key in wait.keys {
            self.waiters.remove(&(key, tid));
        }
        if let Some(timer) = wait.timer {
            self.timers.remove(&timer);
        }
        self.runnable.push(tid);
    }

    pub(super) fn wake_all(&mut self, key: WaitKey) {
        self.wake_some(key, usize::MAX);
    }

    /// Wakes at most `limit` random waiters, and returns them.
    pub(super) fn wake_some(&mut self, key: WaitKey, limit: usize) -> Vec<Tid> {
        let waiters = self.waiters.range((key, Tid(0))..=(key, Tid(i32::MAX)));
        let mut woken = Vec::from_iter(waiters.map(|(_, tid)| *tid));

        self.random.shuffle(&mut woken);
        woken.truncate(limit);
        woken.iter().for_each(|tid| self.wake(*tid));
        woken
    }

    pub(super) fn schedule(&mut self, delay: Duration, event: NetworkEvent) {
        self.add_timer(self.now + delay, Step::Network(event));
    }

    fn add_timer(&mut self, due: Duration, step: Step) -> TimerId {
        self.timer_count += 1;
        self.timers.insert((due, self.timer_count), step);
        (due, self.timer_count)
    }
}

/// A delay near `typical`, and one time in 64 up to twenty times longer.
pub(super) fn draw_latency(random: &mut Rng, typical: Duration) -> Duration {
    let max_percent = if random.u32(..64) == 0 { 2000 } else { 150 };
    typical * random.u32(50..max_percent) / 100
}
