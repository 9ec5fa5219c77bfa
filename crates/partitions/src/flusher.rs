//! Group commit: one thread per log directory syncs the partitions that have been appended to.
//!
//! An append queues its partition once. When the partition is dequeued, a single sync covers everything appended so
//! far, and the requests waiting for the high watermark complete. Several partitions can also share a sync: their new
//! records are written to the directory's journal ([`Journal`]), and other threads sync the partitions' own files later
//! ([`syncers`]); [`journal_policy`] chooses which do. A single partition's small appends use the journal too, because
//! overwriting it is faster than growing a segment. While no client is waiting, the thread lingers for [`LINGER`]
//! between syncs, because a sync costs about the same regardless of the amount of data. The thread sleeps when the
//! queue is empty. While it sleeps, a caller that may block can run a round itself ([`Flusher::sync_on_current_thread`]).

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, UNIX_EPOCH};

use ottla_log::{Journal, JournalAppend, JournalFile, PrefixSyncJob, Storage, SyncPlan};
use ottla_metrics::Histogram;
use ottla_sys::essential;
use ottla_sys::threads::{self, Condvar, Mutex, MutexGuard, Thread};

use crate::config::IoThreads;
use crate::directory::DirectoryHandle;

mod disk_load;
mod disk_model;
mod journal_policy;
mod plateau_probe;
mod prefix_group;
mod saturation;
mod sync_cost;
mod sync_rate;
mod syncers;
#[cfg(test)]
mod tests;
mod throughput_history;
mod worker;

pub(crate) use disk_load::CompletedSync;
use disk_load::{DiskLoad, LoadSample};
use disk_model::moving_average;
pub(crate) use prefix_group::{MAX_TAIL_BYTES, PrefixOutcome};
use sync_cost::SyncCostEstimator;
use worker::FlushWorker;

/// A partition, as seen by the flusher.
pub(crate) trait SyncTarget<S: Storage>: std::fmt::Debug + Send + Sync {
    /// Returns the unsynced records for the journal, if they total at most `max_bytes` and the journal can accept them.
    fn prepare_journal_append(&self, journal: &Arc<Journal<S>>, max_bytes: usize) -> SyncPlan<S>;

    /// Whether appends overwrite zeros, so that syncing the segment is as fast as syncing the journal.
    fn is_preallocated(&self) -> bool;

    /// Advances the high watermark after a journal commit. Returns false if the journal does not hold the records or
    /// the log's files have changed since, in which case the files must be synced.
    fn complete_journal_append(&self, append: &JournalAppend<S::File>) -> bool;

    /// Starts a prefix sync. On a device without a write cache, it only writes the prefix back.
    fn start_prefix_sync(&self, journal: &Arc<Journal<S>>) -> PrefixStep<S>;

    /// Syncs a prefix that has been written back.
    fn finish_prefix_sync(&self, job: PrefixSyncJob<S>) -> PrefixStep<S>;

    /// Whether a flush is needed before this full journal file is reused.
    fn depends_on_journal_file(&self, file: JournalFile) -> bool;

    /// The bytes that are not durable yet; `None` if they span several segments.
    fn unsynced_bytes(&self) -> Option<u64>;

    /// Whether a flush would write at most `max_bytes` of new records, and would not wait for another thread's flush.
    fn can_flush_quickly(&self, max_bytes: usize) -> bool;

    /// Syncs the log's files and advances the high watermark. Returns false if the log has failed or hit a resource
    /// shortage.
    fn flush(&self) -> bool;
}

type Target<S> = Arc<dyn SyncTarget<S>>;

pub(crate) type PrefixStep<S> =
    PrefixOutcome<PrefixSyncJob<S>, JournalAppend<<S as Storage>::File>>;

/// A partition, and the records that it needs written to the journal.
type JournalEntry<S> = (Target<S>, JournalAppend<<S as Storage>::File>);

/// The work that the flusher takes from its queue at once.
#[derive(Debug)]
struct Round<S: Storage> {
    partitions: Vec<Target<S>>,
    /// What completed prefix syncs have left for the journal.
    tails: Vec<JournalEntry<S>>,
    /// Whether full journal files must be recycled even if no partition is queued.
    must_recycle: bool,
}

impl<S: Storage> Round<S> {
    fn new() -> Self {
        Self { partitions: Vec::new(), tails: Vec::new(), must_recycle: false }
    }

    fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.tails.is_empty() && !self.must_recycle
    }
}

#[derive(Debug)]
struct FlushQueue<S: Storage> {
    next: Round<S>,
    /// Whether a client or replica is waiting for a sync.
    urgent: bool,
    /// Whether the thread waits without a timeout.
    is_idle: bool,
    closed: bool,
    /// The thread that runs a round takes it, so rounds never overlap.
    worker: Option<Box<FlushWorker<S>>>,
    /// Whether the flusher's thread waits for `worker`, and has priority.
    is_worker_awaited: bool,
    /// Whether a caller has run a round since the flusher's thread last looked.
    was_worker_borrowed: bool,
}

#[derive(Debug)]
struct FlusherShared<S: Storage> {
    queue: Mutex<FlushQueue<S>>,
    work: Condvar,
    /// Not set if the directory failed before it was opened.
    journal: OnceLock<Arc<Journal<S>>>,
    /// The directory to which journal errors are reported.
    owner: OnceLock<Weak<DirectoryHandle<S>>>,
    sync_times: OnceLock<Arc<Histogram>>,
    /// Moving average of the duration of all syncs.
    recent_sync_nanos: AtomicU64,
    /// Never held during a call that can block.
    load: parking_lot::Mutex<(DiskLoad, SyncCostEstimator)>,
    /// The last results of `load`.
    is_saturated: AtomicBool,
    sync_cost: AtomicUsize,
    /// Whether a round has followed the journal policy since then. Otherwise the sync cost has had no effect.
    has_used_sync_cost: AtomicBool,
    /// The most partitions that are synced in parallel. The default applies until it is set.
    io_threads: OnceLock<IoThreads>,
}

/// Handle to the thread that syncs one log directory.
#[derive(Debug)]
pub(crate) struct Flusher<S: Storage> {
    inner: Arc<FlusherShared<S>>,
    thread: Mutex<Option<Thread>>,
}

impl<S: Storage> Flusher<S> {
    /// Starts the thread, with `name` as the suffix of its name.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(crate) fn start(name: &str) -> io::Result<Self> {
        let queue = Mutex::new(FlushQueue {
            next: Round::new(),
            urgent: false,
            is_idle: false,
            closed: false,
            worker: None,
            is_worker_awaited: false,
            was_worker_borrowed: false,
        });
        let (work, journal, owner, sync_times) = Default::default();
        let estimator = SyncCostEstimator::default();
        let inner = Arc::new(FlusherShared {
            queue,
            work,
            journal,
            owner,
            sync_times,
            recent_sync_nanos: AtomicU64::new(1_000_000),
            is_saturated: AtomicBool::new(false),
            sync_cost: AtomicUsize::new(estimator.cost()),
            has_used_sync_cost: AtomicBool::new(false),
            load: parking_lot::Mutex::new((DiskLoad::default(), estimator)),
            io_threads: OnceLock::new(),
        });

        let worker = Box::new(FlushWorker::new(inner.clone(), name));
        let thread = Thread::spawn(format!("flush-{name}"), move || {
            essential::run("flusher", || worker.run())
        })?;
        Ok(Self { inner, thread: Mutex::new(Some(thread)) })
    }

    /// Enables group commit through `journal`.
    pub(crate) fn enable_group_commit(&self, journal: Journal<S>, owner: Weak<DirectoryHandle<S>>) {
        let _ = self.inner.owner.set(owner);
        let _ = self.inner.journal.set(Arc::new(journal));
    }

    pub(crate) fn journal(&self) -> Option<&Arc<Journal<S>>> {
        self.inner.journal.get()
    }

    /// Queues a partition for a sync, which starts immediately if `urgent` is set. The caller must not queue a
    /// partition twice.
    pub(crate) fn request_sync(&self, partition: Target<S>, urgent: bool) {
        let mut queue = self.inner.queue.lock();
        let must_wake = std::mem::take(&mut queue.is_idle) || (urgent && !queue.urgent);
        queue.next.partitions.push(partition);
        queue.urgent |= urgent;
        drop(queue);
        // Wake the thread only if its wait condition has changed.
        if must_wake {
            self.inner.work.notify_one();
        }
    }

    /// Syncs the queued partitions without lingering, because a client is waiting.
    pub(crate) fn expedite(&self) {
        let mut queue = self.inner.queue.lock();
        let must_wake = !queue.urgent && !queue.next.partitions.is_empty();
        queue.urgent |= must_wake;
        drop(queue);
        if must_wake {
            self.inner.work.notify_one();
        }
    }

    /// Syncs the queued partitions on this thread, which saves two thread wakeups. Does nothing if they are many, or if
    /// another thread is syncing or about to. The caller must hold no partition's lock.
    pub(crate) fn sync_on_current_thread(&self) {
        let mut queue = self.inner.queue.lock();
        let is_short = (1..=SHORT_QUEUE_MAX).contains(&queue.next.partitions.len());
        if !is_short || queue.urgent || queue.closed || queue.is_worker_awaited {
            return;
        }
        let Some(mut worker) = queue.take_worker_with_round() else { return };
        queue.was_worker_borrowed = true;
        drop(queue);

        // After a panic, the worker is lost, and nothing would be synced again.
        essential::run("flusher", || worker.run_round());

        let mut queue = self.inner.queue.lock();
        queue.worker = Some(worker);
        let must_wake = queue.is_worker_awaited;
        drop(queue);
        if must_wake {
            self.inner.work.notify_one();
        }
    }

    /// Suspends or resumes the journal. While the disk is full, call it repeatedly to delete the journal's files.
    pub(crate) fn set_journal_suspended(&self, suspend: bool) {
        let Some(journal) = self.journal() else { return };
        if !suspend {
            return journal.resume();
        }
        if journal.suspend().inspect_err(|error| self.inner.report_error(error)).unwrap_or(false) {
            self.inner.queue.lock().next.must_recycle = true;
            self.inner.work.notify_one();
        }
    }

    pub(crate) fn set_sync_histogram(&self, sync_times: Arc<Histogram>) {
        let _ = self.inner.sync_times.set(sync_times);
    }

    pub(crate) fn record_sync_time(&self, time: Duration) {
        self.inner.record_sync_time(time);
    }

    /// Counts a sync that requests may have waited for.
    pub(crate) fn record_load(&self, sync: CompletedSync) {
        self.inner.record_load(sync);
    }

    /// Whether the disk has recently limited the producers, and larger syncs would raise that limit.
    pub(crate) fn is_saturated(&self) -> bool {
        // Only a sync updates the flag, so it outlasts the load.
        self.inner.is_saturated.load(Ordering::Relaxed)
            && self.inner.load.lock().0.has_recent_sync(threads::now())
    }

    /// Like [`Self::is_saturated`], but unaffected by the trials that test whether it is.
    pub(crate) fn is_known_saturated(&self) -> bool {
        let (load, _) = &*self.inner.load.lock();
        load.has_found_limit() && load.has_recent_sync(threads::now())
    }

    pub(crate) fn set_io_threads(&self, io_threads: IoThreads) {
        let _ = self.inner.io_threads.set(io_threads);
    }

    pub(crate) fn recent_sync_time(&self) -> Duration {
        Duration::from_nanos(self.inner.recent_sync_nanos.load(Ordering::Relaxed))
    }

    /// Syncs the queued partitions, then stops the thread.
    pub(crate) fn close(&self) {
        self.inner.queue.lock().closed = true;
        self.inner.work.notify_one();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && !thread.join()
        {
            tracing::error!("a flusher thread panicked");
        }
    }
}

impl<S: Storage> FlusherShared<S> {
    fn report_error(&self, error: &io::Error) {
        if let Some(directory) = self.owner.get().and_then(Weak::upgrade) {
            directory.report_error(error);
        }
    }

    /// Runs a disk operation so that the hang monitor sees it.
    fn track<T>(&self, operation: impl FnOnce() -> T) -> T {
        match self.owner.get().and_then(Weak::upgrade) {
            Some(directory) => directory.running_syncs().track(operation),
            None => operation(),
        }
    }

    fn record_sync_time(&self, time: Duration) {
        // A concurrent update may be lost, which only drops a sample.
        let average = Duration::from_nanos(self.recent_sync_nanos.load(Ordering::Relaxed));
        let average = u64::try_from(moving_average(average, time).as_nanos()).unwrap_or(u64::MAX);
        self.recent_sync_nanos.store(average, Ordering::Relaxed);
        if let Some(sync_times) = self.sync_times.get() {
            sync_times.record_time(time);
        }
    }

    fn record_load(&self, sync: CompletedSync) {
        let (load, estimator) = &mut *self.load.lock();
        let wall_time = || threads::wall_time().duration_since(UNIX_EPOCH).unwrap_or_default();
        let Some(sample) = load.record(sync, wall_time) else { return };

        // A sample that begins a saturation was written twice, and would make the next cost look better.
        let was_saturated = self.is_saturated.swap(sample.is_saturated, Ordering::Relaxed);
        if self.has_used_sync_cost.swap(false, Ordering::Relaxed) {
            estimator.record(LoadSample {
                is_saturated: was_saturated && sample.is_saturated,
                ..sample
            });
        }
        self.sync_cost.store(estimator.cost(), Ordering::Relaxed);
    }

    fn queue_tails(&self, tails: Vec<JournalEntry<S>>) {
        if tails.is_empty() {
            return;
        }

        let mut queue = self.queue.lock();
        queue.next.tails.extend(tails);
        queue.urgent = true;
        drop(queue);
        self.work.notify_one();
    }

    /// Takes the queued partitions ahead of their round, if a client waits for them and they are few.
    fn take_short_queue(&self) -> Vec<Target<S>> {
        let mut queue = self.queue.lock();
        if !queue.urgent || queue.next.partitions.len() > SHORT_QUEUE_MAX {
            return Vec::new();
        }

        queue.urgent = !queue.next.tails.is_empty();
        queue.next.partitions.drain(..).collect()
    }

    /// Lends `worker` to callers until there is work, and returns it with its next round. That is empty only if the
    /// flusher is closed.
    fn wait_for_round(&self, mut worker: Box<FlushWorker<S>>) -> Box<FlushWorker<S>> {
        let mut queue = self.queue.lock();

        loop {
            queue.worker = Some(worker);
            self.wait_for_work(&mut queue);

            queue.is_worker_awaited = true;
            worker = loop {
                match queue.take_worker_with_round() {
                    Some(worker) => break worker,
                    None => self.work.wait(&mut queue),
                }
            };
            queue.is_worker_awaited = false;

            // A caller's round may have taken the work in the meantime.
            if !worker.round.is_empty() || queue.closed {
                return worker;
            }
        }
    }

    fn wait_for_work(&self, queue: &mut MutexGuard<'_, FlushQueue<S>>) {
        loop {
            // Lingering first, even with an empty queue, lets a busy directory queue partitions without a wakeup.
            self.linger(queue);
            if queue.has_work() {
                return;
            }

            let is_busy = std::mem::take(&mut queue.was_worker_borrowed);
            if !is_busy {
                queue.is_idle = true;
                self.work.wait(queue);
                queue.is_idle = false;
            }
        }
    }

    fn linger(&self, queue: &mut MutexGuard<'_, FlushQueue<S>>) {
        let deadline = threads::now() + LINGER;
        while !queue.urgent && !queue.closed {
            if self.work.wait_for(queue, deadline.saturating_duration_since(threads::now())) {
                break;
            }
        }
    }
}

impl<S: Storage> FlushQueue<S> {
    fn has_work(&self) -> bool {
        !self.next.is_empty() || self.closed
    }

    /// Swaps the queued work with the worker's last round, whose buffers are thus reused. `None` while a round runs.
    fn take_worker_with_round(&mut self) -> Option<Box<FlushWorker<S>>> {
        let mut worker = self.worker.take()?;
        assert!(worker.round.is_empty(), "the previous round is complete");

        self.urgent = false;
        std::mem::swap(&mut self.next, &mut worker.round);
        Some(worker)
    }
}

/// The most partitions that overtake a round between two of its commits, or that a caller syncs itself.
const SHORT_QUEUE_MAX: usize = 8;

/// The longest delay before syncing records that no request is waiting for. It delays no response; its only effect is
/// that the high watermark advances this much later.
const LINGER: Duration = Duration::from_millis(10);
