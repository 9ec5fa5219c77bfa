//! Runs a scenario: dispatches the iterations scheduled by its [`Pacer`] to worker tasks.
//!
//! A dedicated thread does the timing, because Tokio's timers fire up to a millisecond late, and that delay would be
//! measured as latency. A worker that finishes an iteration dispatches the next one without waking that thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ottla_client::{ClientError, Settings};
use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use crate::action::{RunContext, Worker, error_tag, start_readers};
use crate::measurements::Meter;
use crate::metric::Metric;
use crate::pacer::{Iteration, Pacer, PacerCommand};
use crate::plan::{Action, Scenario};

/// The progress of a scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Progress {
    /// The scenario's name.
    pub name: String,
    /// Fraction completed, from 0 to 1.
    pub fraction: f64,
    /// Number of VUs currently running an iteration.
    pub vus: u64,
    /// Number of completed iterations.
    pub complete: u64,
    /// Number of interrupted iterations.
    pub interrupted: u64,
    /// Number of iterations that were scheduled but never started.
    pub dropped: u64,
}

pub(crate) struct ScenarioRunner {
    pub(crate) index: usize,
    pub(crate) scenario: Scenario,
    pub(crate) settings: Settings,
    pub(crate) shared: Arc<RunContext>,
    pub(crate) meter: Mutex<Meter>,
    /// Total lag of the scenario's consumers.
    pub(crate) lag: AtomicI64,
    pub(crate) acknowledged_bytes: AtomicU64,
    /// Records consumed but not yet counted toward an iteration. Each `consume` iteration subtracts `scenario.records`.
    pub(crate) surplus: AtomicU64,
    /// All iterations have finished, so the readers only need to drain the remaining records.
    pub(crate) is_finished: AtomicBool,
    /// The run is being stopped early.
    pub(crate) is_stopped: AtomicBool,
    state: Mutex<DispatchState>,
    timer_wakeup: Condvar,
    runtime: Handle,
}

struct DispatchState {
    pacer: Pacer,
    /// One inbox per producer or VU. In total, the inboxes hold at most one iteration per VU.
    inboxes: Vec<Option<UnboundedSender<Iteration>>>,
    workers: JoinSet<()>,
    readers: JoinSet<()>,
}

impl ScenarioRunner {
    pub(crate) fn new(
        index: usize,
        scenario: Scenario,
        settings: Settings,
        shared: Arc<RunContext>,
        samples: bool,
    ) -> Arc<Self> {
        let pacer = Pacer::new(scenario.executor.clone(), scenario.grace, shared.segment);
        Arc::new(Self {
            index,
            scenario,
            settings,
            shared,
            meter: Mutex::new(Meter { samples: samples.then(Vec::new), ..Meter::default() }),
            lag: AtomicI64::new(0),
            acknowledged_bytes: AtomicU64::new(0),
            surplus: AtomicU64::new(0),
            is_finished: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            state: Mutex::new(DispatchState {
                pacer,
                inboxes: Vec::new(),
                workers: JoinSet::new(),
                readers: JoinSet::new(),
            }),
            timer_wakeup: Condvar::new(),
            runtime: Handle::current(),
        })
    }

    pub(crate) fn now(&self) -> Duration {
        self.shared.clock.elapsed()
    }

    fn scenario_time(&self) -> Duration {
        self.now().saturating_sub(self.scenario.start)
    }

    /// The number of producers shared by the VUs; `None` if each VU has its own clients.
    pub(crate) fn shared_producer_count(&self) -> Option<usize> {
        let Action::Produce { producers, .. } = self.scenario.action else { return None };
        Some(self.shared.segment.share_of(producers as u64).max(1) as usize)
    }

    /// Connects the clients in advance, so that the first iterations do not include connection time.
    pub(crate) async fn prepare(self: &Arc<Self>) -> Result<(), ClientError> {
        let count = self
            .shared_producer_count()
            .unwrap_or_else(|| self.scenario.executor.vu_limits(self.shared.segment).0 as usize);
        let (mut indexes, mut preparing) = (0..count, JoinSet::new());
        loop {
            for index in indexes.by_ref().take(MAX_CONCURRENT_PREPARES - preparing.len()) {
                let mut worker = Worker::new(self, index);
                preparing.spawn(async move { worker.prepare().await.map(|()| (index, worker)) });
            }
            let Some(prepared) = preparing.join_next().await else { break };
            let (index, worker) =
                prepared.map_err(|error| ClientError::Invalid(error.to_string()))??;
            let DispatchState { inboxes, workers, .. } = &mut *self.state.lock();
            *grow_and_get_slot(inboxes, index) = Some(self.spawn_worker(worker, workers));
        }
        let readers = start_readers(self).await?;
        self.state.lock().readers = readers;
        Ok(())
    }

    fn spawn_worker(
        self: &Arc<Self>,
        worker: Worker,
        workers: &mut JoinSet<()>,
    ) -> UnboundedSender<Iteration> {
        let (inbox, iterations) = unbounded_channel();
        while workers.try_join_next().is_some() {}
        workers.spawn_on(worker.run(Arc::clone(self), iterations), &self.runtime);
        inbox
    }

    /// Runs the scenario to completion. Returns the time at which its last iteration ended.
    pub(crate) async fn run(self: Arc<Self>) -> Duration {
        let (runner, (done, ended)) = (Arc::clone(&self), tokio::sync::oneshot::channel::<()>());
        std::thread::spawn(move || {
            runner.run_timer();
            drop(done);
        });
        let _ = ended.await;
        let end = self.now();
        let (mut workers, mut readers) = self.shut_down();
        while workers.join_next().await.is_some() {}
        self.is_finished.store(true, Relaxed);
        while readers.join_next().await.is_some() {}
        end
    }

    /// Signals the workers to stop, and returns the worker and reader tasks. Dropping a returned set aborts its tasks.
    pub(crate) fn shut_down(&self) -> (JoinSet<()>, JoinSet<()>) {
        let mut state = self.state.lock();
        state.inboxes.clear();
        (std::mem::take(&mut state.workers), std::mem::take(&mut state.readers))
    }

    fn run_timer(self: &Arc<Self>) {
        let mut state = self.state.lock();
        while let Some(remaining) = self.scenario.start.checked_sub(self.now()) {
            if self.is_stopped.load(Relaxed) {
                return;
            }
            self.timer_wakeup.wait_for(&mut state, remaining);
        }
        while let Some(next) = self.dispatch_due_iterations(&mut state) {
            self.timer_wakeup
                .wait_for(&mut state, next.saturating_sub(self.scenario_time()).max(MIN_SLEEP));
        }
    }

    fn dispatch_due_iterations(
        self: &Arc<Self>,
        DispatchState { pacer, inboxes, workers, .. }: &mut DispatchState,
    ) -> Option<Duration> {
        let (producers, dropped) = (self.shared_producer_count(), pacer.counts.dropped);
        let next = pacer.advance(self.scenario_time(), &mut |command| match command {
            PacerCommand::Start(iteration) => {
                let index =
                    producers.map_or(iteration.vu, |count| iteration.number as usize % count);
                let inbox = grow_and_get_slot(inboxes, index)
                    .get_or_insert_with(|| self.spawn_worker(Worker::new(self, index), workers));
                // Sending fails if the worker has panicked; the iteration is later counted as interrupted.
                let _ =
                    inbox.send(Iteration { due: iteration.due + self.scenario.start, ..iteration });
            }
            PacerCommand::Retire(vu) if producers.is_none() => {
                *grow_and_get_slot(inboxes, vu) = None
            }
            PacerCommand::Retire(_) => {}
        });
        if dropped < pacer.counts.dropped {
            self.meter.lock().increment_counter(
                Metric::Dropped,
                self.now(),
                pacer.counts.dropped - dropped,
            );
        }
        next
    }

    /// Records finished iterations, then starts any that are due, now that their VUs are idle.
    pub(crate) fn finish_iterations(self: &Arc<Self>, iterations: &[Iteration], now: Duration) {
        let (mut state, mut complete) = (self.state.lock(), 0);
        let mut meter = self.meter.lock();
        for iteration in iterations.iter().filter(|iteration| state.pacer.complete(**iteration)) {
            meter.record_latency(Metric::IterationDuration, now, iteration.due, 1);
            complete += 1;
        }
        meter.increment_counter(Metric::Iterations, now, complete);
        drop(meter);
        if 0 < complete && self.dispatch_due_iterations(&mut state).is_none() {
            self.timer_wakeup.notify_one();
        }
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.state.lock().pacer.is_ending(self.scenario_time())
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.state.lock().pacer.stop(self.scenario_time(), STOP_GRACE);
        self.timer_wakeup.notify_one();
    }

    pub(crate) fn record_error(&self, error: &ClientError) {
        let (code, mut meter) = (error_tag(error), self.meter.lock());
        meter.add((Metric::Errors, Some(code)), self.now(), 1.0, 1);
        meter.errors.entry(code).or_insert_with(|| error.to_string());
    }

    pub(crate) fn progress(&self) -> Progress {
        let pacer = &self.state.lock().pacer;
        Progress {
            name: self.scenario.name.clone(),
            fraction: pacer.progress(self.scenario_time()),
            vus: pacer.counts.running(),
            complete: pacer.counts.complete,
            interrupted: pacer.counts.interrupted,
            dropped: pacer.counts.dropped,
        }
    }

    /// Records the current values of the scenario's gauges.
    pub(crate) fn sample_gauges(&self) {
        let max_vus = self.scenario.executor.vu_limits(self.shared.segment).1;
        let all = [
            (Metric::Vus, self.progress().vus),
            (Metric::VusMax, max_vus),
            (Metric::Lag, self.lag.load(Relaxed) as u64),
        ];
        for (metric, value) in
            all.into_iter().filter(|(metric, _)| self.scenario.has_metric(*metric))
        {
            self.meter.lock().add((metric, None), self.now(), value as f64, 1);
        }
    }
}

fn grow_and_get_slot<T>(all: &mut Vec<Option<T>>, index: usize) -> &mut Option<T> {
    all.resize_with(all.len().max(index + 1), || None);
    all.get_mut(index).expect("the vector was just resized to include this index")
}

/// Minimum sleep of the timer thread. Iterations due within this interval start together.
const MIN_SLEEP: Duration = Duration::from_micros(20);
/// Time that running iterations get to finish when the run is stopped early.
const STOP_GRACE: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_PREPARES: usize = 32;
