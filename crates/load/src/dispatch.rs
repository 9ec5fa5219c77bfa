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
use crate::check::share_group::AcceptedOffsets;
use crate::deliveries::Deliveries;
use crate::measurements::{Meter, SeriesKey};
use crate::metric::Metric;
use crate::pacer::{Iteration, Pacer, PacerCommand};
use crate::plan::{Action, BacklogPhase, Scenario};
use crate::verdict::RecordCounts;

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
    /// Number of iterations that were due. In the end, each is either complete, interrupted or dropped.
    pub scheduled: u64,
    /// Number of completed iterations.
    pub complete: u64,
    /// How many of the completed iterations ended with an error.
    pub failed: u64,
    /// Number of interrupted iterations.
    pub interrupted: u64,
    /// How many of the interrupted iterations were overdue, and therefore count as failures.
    pub unfinished: u64,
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
    pub(crate) records: Mutex<RecordCounts>,
    /// `None` unless the scenario's own consumers must receive all of its records.
    pub(crate) deliveries: Option<Mutex<Deliveries>>,
    pub(crate) accepted: Mutex<AcceptedOffsets>,
    pub(crate) backlog_phase: Mutex<BacklogPhase>,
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
    outcomes: Outcomes,
    /// One inbox per producer or VU. In total, the inboxes hold at most one iteration per VU.
    inboxes: Vec<Option<UnboundedSender<Iteration>>>,
    workers: JoinSet<()>,
    readers: JoinSet<()>,
}

/// How the started iterations ended. Counted where the metrics are recorded, and checked against the pacer's schedule.
#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    succeeded: u64,
    failed: u64,
    unfinished: u64,
    cancelled: u64,
}

impl Progress {
    pub(crate) fn succeeded(&self) -> u64 {
        self.complete - self.failed
    }

    pub(crate) fn cancelled(&self) -> u64 {
        self.interrupted - self.unfinished
    }

    /// The number of iterations with each outcome.
    pub(crate) fn outcomes(&self) -> [(&'static str, u64); 5] {
        [
            ("succeeded", self.succeeded()),
            ("failed", self.failed),
            ("unfinished", self.unfinished),
            ("cancelled", self.cancelled()),
            ("dropped", self.dropped),
        ]
    }
}

pub(crate) struct FinishedIteration {
    pub(crate) iteration: Iteration,
    pub(crate) has_failed: bool,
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
        // Other machines, or other scenarios in the same group, receive some of the records.
        let receives_all = shared.segment.is_full() && !scenario.shares_group;
        let readers = if receives_all { scenario.readers() } else { None };

        Arc::new(Self {
            records: Mutex::default(),
            deliveries: readers.map(|it| Mutex::new(Deliveries::new(it.subscriptions))),
            accepted: Mutex::default(),
            backlog_phase: Mutex::default(),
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
                outcomes: Outcomes::default(),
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
        let mut indexes = 0..count;
        let mut preparing = JoinSet::new();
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
        let runner = Arc::clone(&self);
        let (done, ended) = tokio::sync::oneshot::channel::<()>();
        std::thread::spawn(move || {
            runner.run_timer();
            drop(done);
        });
        let _ = ended.await;
        let end = self.now();
        let (mut workers, mut readers) = self.shut_down();
        while let Some(joined) = workers.join_next().await {
            joined.expect("a worker panicked");
        }
        self.is_finished.store(true, Relaxed);
        while let Some(joined) = readers.join_next().await {
            joined.expect("a consumer panicked");
        }
        self.record_missing_deliveries();
        self.assert_everything_is_counted();
        end
    }

    fn assert_everything_is_counted(&self) {
        let progress = self.progress();
        let counted: u64 = progress.outcomes().iter().map(|(_, count)| count).sum();
        assert_eq!(counted, progress.scheduled, "every scheduled iteration has one outcome");
        if matches!(self.scenario.action, Action::Produce { .. }) {
            let RecordCounts { acknowledged, failed, .. } = *self.records.lock();
            let due = (progress.scheduled - progress.dropped) * self.scenario.records;
            assert_eq!(
                acknowledged + failed,
                due,
                "every record of a started iteration has one outcome"
            );
        }
    }

    /// Counts the records that the consumers have not received, with their current age as the end-to-end latency.
    fn record_missing_deliveries(&self) {
        let Some(deliveries) = &self.deliveries else { return };
        // Consumers do not drain the log if the run is stopped early.
        if self.is_stopped.load(Relaxed) {
            return;
        }

        let deliveries = deliveries.lock();
        let now = self.now();
        let undelivered = deliveries.total_undelivered();
        self.records.lock().undelivered = undelivered;

        let mut meter = self.meter.lock();
        meter.increment_counter(Metric::Undelivered, now, undelivered);
        deliveries
            .for_each_missing(|due, count| meter.record_latency(Metric::EndToEnd, now, due, count));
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
        DispatchState { pacer, outcomes, inboxes, workers, .. }: &mut DispatchState,
    ) -> Option<Duration> {
        let producers = self.shared_producer_count();
        let dropped_before = pacer.counts.dropped;
        let next = pacer.advance(self.scenario_time(), &mut |command| match command {
            PacerCommand::Start(iteration) => {
                // Shared producers take the iterations in turn. Otherwise, each VU has its own worker.
                let index =
                    producers.map_or(iteration.vu, |count| iteration.number as usize % count);
                let inbox = grow_and_get_slot(inboxes, index)
                    .get_or_insert_with(|| self.spawn_worker(Worker::new(self, index), workers));
                // Sending fails if the worker has panicked; the iteration is later counted as interrupted.
                let _ =
                    inbox.send(Iteration { due: iteration.due + self.scenario.start, ..iteration });
            }
            // Closing the inbox stops the VU's worker. A shared producer keeps running.
            PacerCommand::Retire(vu) if producers.is_none() => {
                *grow_and_get_slot(inboxes, vu) = None
            }
            PacerCommand::Retire(_) => {}
            PacerCommand::Interrupt { iteration, is_ramp_down } => self.record_interruption(
                iteration.due + self.scenario.start,
                is_ramp_down,
                outcomes,
            ),
        });

        if pacer.counts.dropped > dropped_before {
            let newly_dropped = pacer.counts.dropped - dropped_before;
            self.meter.lock().increment_counter(Metric::Dropped, self.now(), newly_dropped);
        }
        next
    }

    fn record_interruption(&self, due: Duration, is_ramp_down: bool, outcomes: &mut Outcomes) {
        let now = self.now();
        // A consumer that ramps down may just be waiting for records.
        if now < due + OVERDUE_AFTER || (is_ramp_down && self.scenario.waits_for_records()) {
            outcomes.cancelled += 1;
            return;
        }
        outcomes.unfinished += 1;
        let mut meter = self.meter.lock();
        meter.add(SeriesKey::untagged(Metric::IterationFailed), now, 1.0, 1);
        for metric in [Metric::IterationDuration, Metric::Transaction, Metric::Admin, Metric::Join]
        {
            if self.scenario.has_metric(metric) {
                meter.record_latency(metric, now, due, 1);
            }
        }
    }

    /// Records finished iterations. Then starts any that are due, now that their VUs are idle.
    pub(crate) fn finish_iterations(
        self: &Arc<Self>,
        iterations: &[FinishedIteration],
        now: Duration,
    ) {
        let mut state = self.state.lock();
        let mut meter = self.meter.lock();

        let mut complete = 0;
        let mut failed = 0;
        for FinishedIteration { iteration, has_failed } in iterations {
            if !state.pacer.complete(*iteration) {
                continue;
            }

            meter.record_latency(Metric::IterationDuration, now, iteration.due, 1);
            complete += 1;
            failed += u64::from(*has_failed);
        }

        state.outcomes.succeeded += complete - failed;
        state.outcomes.failed += failed;
        meter.increment_counter(Metric::Iterations, now, complete);
        meter.add(SeriesKey::untagged(Metric::IterationFailed), now, 0.0, complete - failed);
        meter.add(SeriesKey::untagged(Metric::IterationFailed), now, 1.0, failed);
        drop(meter);

        if complete > 0 && self.dispatch_due_iterations(&mut state).is_none() {
            self.timer_wakeup.notify_one();
        }
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.state.lock().pacer.is_ending(self.scenario_time())
    }

    /// Acknowledged records that the consumers have yet to receive, summed over the subscriptions.
    pub(crate) fn backlog(&self) -> u64 {
        let subscriptions = self.scenario.readers().map_or(0, |it| it.subscriptions as u64);
        let records = self.records.lock();
        (subscriptions * records.acknowledged).saturating_sub(records.received)
    }

    /// Advances the scenario's backlog cycle, if it has one, and postpones the end until the backlog is drained.
    pub(crate) fn advance_backlog_cycle(&self) {
        let Some(cycle) = &self.scenario.backlog_cycle else { return };
        let now = self.scenario_time();
        let backlog = self.backlog();

        let mut phase = self.backlog_phase.lock();
        let was_drained = *phase == BacklogPhase::Drained;
        *phase = cycle.next_phase(*phase, now, backlog);

        let mut state = self.state.lock();
        // After a failure the backlog may never be drained.
        if !was_drained && state.outcomes.failed == 0 && !state.pacer.is_ending(now) {
            state.pacer.extend(now + cycle.tail);
        }
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.state.lock().pacer.stop(self.scenario_time(), STOP_GRACE);
        self.timer_wakeup.notify_one();
    }

    pub(crate) fn record_error(&self, error: &ClientError) {
        let code = error_tag(error);
        let mut meter = self.meter.lock();
        meter.add(SeriesKey::tagged(Metric::Errors, code), self.now(), 1.0, 1);
        meter.errors.entry(code).or_insert_with(|| error.to_string());
    }

    pub(crate) fn progress(&self) -> Progress {
        let DispatchState { pacer, outcomes, .. } = &*self.state.lock();
        Progress {
            name: self.scenario.name.clone(),
            fraction: pacer.progress(self.scenario_time()),
            vus: pacer.counts.running(),
            scheduled: pacer.counts.scheduled,
            complete: outcomes.succeeded + outcomes.failed,
            failed: outcomes.failed,
            interrupted: outcomes.unfinished + outcomes.cancelled,
            unfinished: outcomes.unfinished,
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
            self.meter.lock().add(SeriesKey::untagged(metric), self.now(), value as f64, 1);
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
/// An iteration that is interrupted at a lower age is no sign of a stall: `gracefulStop` may be 0s.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_PREPARES: usize = 32;
