//! Group commit: one thread per log directory syncs the partitions that have been appended to.
//!
//! An append queues its partition once. When the partition is dequeued, a single sync covers everything appended so
//! far, and the requests waiting for the high watermark complete. Several partitions can also share a sync: their new
//! records are written to the directory's journal ([`Journal`]), and other threads sync the partitions' own files later
//! ([`syncers`]); [`journal_policy`] chooses which do. A single partition's small appends use the journal too, because
//! overwriting it is faster than growing a segment. While no client is waiting, the thread lingers for [`LINGER`]
//! between syncs, because a sync costs about the same regardless of the amount of data. The thread sleeps when the
//! queue is empty.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ottla_log::{Commit, Journal, JournalAppend, JournalFile, Storage, SyncPlan};
use ottla_metrics::Histogram;
use ottla_sys::essential;
use ottla_sys::threads::{self, Condvar, Mutex, MutexGuard, Thread};

use crate::config::IoThreads;
use crate::directory::DirectoryHandle;

mod disk_load;
mod disk_model;
mod journal_policy;
mod sync_cost;
mod sync_rate;
mod syncers;

pub(crate) use disk_load::CompletedSync;
use disk_load::DiskLoad;
use disk_model::{DiskModel, moving_average};
use journal_policy::JournalPolicy;
use sync_cost::SyncCostEstimator;
use sync_rate::SyncRate;
use syncers::SyncThreadPool;

/// A partition, as seen by the flusher.
pub(crate) trait SyncTarget<S: Storage>: std::fmt::Debug + Send + Sync {
    /// Returns the unsynced records for the journal, if they total at most `max_bytes` and the journal can accept them.
    fn prepare_journal_append(&self, journal: &Arc<Journal<S>>, max_bytes: usize) -> SyncPlan<S>;

    /// Whether appends overwrite zeros, so that syncing the segment is as fast as syncing the journal.
    fn is_preallocated(&self) -> bool;

    /// Advances the high watermark after a journal commit. Returns false if the journal does not hold the records or
    /// the log's files have changed since, in which case the files must be synced.
    fn complete_journal_append(&self, append: &JournalAppend<S::File>) -> bool;

    /// The bytes that are not durable yet; `None` if they span several segments.
    fn unsynced_bytes(&self) -> Option<u64>;

    /// Whether a flush would write at most `max_bytes` of new records, and would not wait for another thread's flush.
    fn can_flush_quickly(&self, max_bytes: usize) -> bool;

    /// Syncs the log's files and advances the high watermark. Returns false if the log has failed or hit a resource
    /// shortage.
    fn flush(&self) -> bool;
}

/// A partition, and the records that it needs written to the journal.
type JournalEntry<S> = (Arc<dyn SyncTarget<S>>, JournalAppend<<S as Storage>::File>);

#[derive(Debug)]
struct FlushQueue<S: Storage> {
    partitions: VecDeque<Arc<dyn SyncTarget<S>>>,
    /// Whether a client or replica is waiting for a sync.
    urgent: bool,
    /// Whether full journal files must be recycled even if no partition is queued.
    must_recycle: bool,
    /// Whether the thread waits without a timeout.
    is_idle: bool,
    closed: bool,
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
    /// Whether a round has had several partitions since then. Otherwise the sync cost has had no effect.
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
            partitions: VecDeque::new(),
            urgent: false,
            must_recycle: false,
            is_idle: false,
            closed: false,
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
        let worker = FlushWorker::new(inner.clone(), name);
        let thread = Thread::spawn(format!("flush-{name}"), move || {
            essential::run("flusher", || run(worker))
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
    pub(crate) fn request_sync(&self, partition: Arc<dyn SyncTarget<S>>, urgent: bool) {
        let mut queue = self.inner.queue.lock();
        let must_wake = std::mem::take(&mut queue.is_idle) || (urgent && !queue.urgent);
        queue.partitions.push_back(partition);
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
        let must_wake = !queue.urgent && !queue.partitions.is_empty();
        queue.urgent |= must_wake;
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
            self.inner.queue.lock().must_recycle = true;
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
        self.inner.is_saturated.load(Ordering::Relaxed)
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
        let Some(sample) = load.record(sync) else { return };

        if self.has_used_sync_cost.swap(false, Ordering::Relaxed) {
            estimator.record(sample);
        }
        self.is_saturated.store(sample.is_saturated, Ordering::Relaxed);
        self.sync_cost.store(estimator.cost(), Ordering::Relaxed);
    }

    /// Waits for work. Returns the partitions to sync, and whether full journal files must be recycled. An empty queue
    /// and false mean that the flusher is closed.
    fn wait_for_work(&self) -> (VecDeque<Arc<dyn SyncTarget<S>>>, bool) {
        let mut queue = self.queue.lock();

        // Lingering first, even with an empty queue, lets a busy directory queue partitions without a wakeup.
        self.linger(&mut queue);
        if !queue.has_work() {
            while !queue.has_work() {
                queue.is_idle = true;
                self.work.wait(&mut queue);
            }
            queue.is_idle = false;
            self.linger(&mut queue);
        }

        queue.urgent = false;
        (std::mem::take(&mut queue.partitions), std::mem::take(&mut queue.must_recycle))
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
        !self.partitions.is_empty() || self.must_recycle || self.closed
    }
}

fn run<S: Storage>(mut worker: FlushWorker<S>) {
    let default_threads = IoThreads::default();
    loop {
        let (batch, mut must_recycle) = worker.inner.wait_for_work();
        if batch.is_empty() && !must_recycle {
            return worker.syncers.close();
        }
        worker
            .syncers
            .set_max_threads(worker.inner.io_threads.get().unwrap_or(&default_threads).get());
        let journal = worker.inner.journal.get().cloned();
        let may_journal =
            |it: &Arc<dyn SyncTarget<S>>| worker.uses_journal && !it.is_preallocated();
        match &journal {
            Some(journal) if 1 < batch.len() || batch.front().is_some_and(may_journal) => {
                worker.sync_together(journal, batch);
                must_recycle = true;
            }
            _ => batch.into_iter().for_each(|partition| worker.sync_alone(partition)),
        }
        journal.filter(|_| must_recycle).inspect(|journal| worker.recycle_journal_file(journal));
    }
}

/// The flusher thread's state across rounds.
struct FlushWorker<S: Storage> {
    inner: Arc<FlusherShared<S>>,
    syncers: SyncThreadPool<S>,
    disk: DiskModel,
    policy: JournalPolicy,
    /// Whether a single partition may use the journal, because it exists or is worth creating.
    uses_journal: bool,
    direct_syncs: SyncRate,
    /// The partitions with records in each journal file.
    partitions_by_file: HashMap<JournalFile, Vec<Weak<dyn SyncTarget<S>>>>,
}

impl<S: Storage> FlushWorker<S> {
    fn new(inner: Arc<FlusherShared<S>>, name: &str) -> Self {
        Self {
            inner,
            syncers: SyncThreadPool::new(name),
            disk: DiskModel::default(),
            policy: JournalPolicy::default(),
            uses_journal: false,
            direct_syncs: SyncRate::default(),
            partitions_by_file: HashMap::new(),
        }
    }

    /// Syncs one partition's files. A short sync runs on this thread, which saves a wakeup. A long one would delay the
    /// partitions that are queued in the meantime.
    fn sync_alone(&mut self, partition: Arc<dyn SyncTarget<S>>) {
        self.uses_journal = self.uses_journal || self.direct_syncs.record(threads::now());
        match partition.can_flush_quickly(self.disk.max_quick_flush_bytes()) {
            true => _ = partition.flush(),
            false => self.syncers.queue_sync(partition),
        }
    }

    /// Syncs partitions, through the journal where that is faster.
    fn sync_together(
        &mut self,
        journal: &Arc<Journal<S>>,
        batch: VecDeque<Arc<dyn SyncTarget<S>>>,
    ) {
        let is_alone = batch.len() == 1;
        let sync_cost = self.inner.sync_cost.load(Ordering::Relaxed);
        if !is_alone {
            self.inner.has_used_sync_cost.store(true, Ordering::Relaxed);
        }

        let (mut entries, mut bytes) = (Vec::new(), 0);
        for partition in batch {
            // The queued sync will cover the new records too, so only a small append is worth writing twice.
            let is_queued = self.syncers.is_queued(&partition);
            let max_bytes = if is_alone || is_queued {
                MAX_JOURNALED_BYTES_ALONE
            } else {
                self.policy.max_journaled_bytes(sync_cost)
            };

            match partition.prepare_journal_append(journal, max_bytes) {
                SyncPlan::Nothing => {}
                SyncPlan::Files if is_alone => self.sync_alone(partition),
                SyncPlan::Files if is_queued => self.syncers.queue_sync(partition),
                SyncPlan::Files => {
                    // A sync after a segment roll has no known size, and leaves the credit as it is.
                    let unsynced = partition.unsynced_bytes().and_then(|it| it.try_into().ok());
                    self.policy.record_segment_sync(unsynced.unwrap_or(sync_cost), sync_cost);
                    self.syncers.queue_sync(partition);
                }
                SyncPlan::Share(append) => {
                    self.policy.record_journal_append(append.len(), sync_cost);
                    bytes += append.len();
                    entries.push((partition, append));
                    if self.disk.max_commit_bytes() <= bytes {
                        self.commit_to_journal(journal, std::mem::take(&mut entries), bytes);
                        bytes = 0;
                    }
                }
            }
        }
        self.commit_to_journal(journal, entries, bytes);
    }

    /// Schedules syncs for the partitions in the oldest full journal file, so that the file can be released.
    fn recycle_journal_file(&mut self, journal: &Arc<Journal<S>>) {
        if !self.syncers.resume_recycling()
            && let Some(file) = journal.oldest_full()
        {
            let partitions = self.partitions_by_file.remove(&file).unwrap_or_default();
            self.syncers.recycle_journal_file(journal.clone(), file, partitions);
        }
    }

    fn commit_to_journal(
        &mut self,
        journal: &Journal<S>,
        entries: Vec<JournalEntry<S>>,
        bytes: usize,
    ) {
        let is_worthwhile = match entries.as_slice() {
            [] => false,
            [(partition, _)] => {
                self.uses_journal
                    && bytes <= MAX_JOURNALED_BYTES_ALONE
                    && !partition.is_preallocated()
            }
            _ => true,
        };
        if !is_worthwhile {
            return entries.into_iter().for_each(|(partition, _)| self.sync_alone(partition));
        }
        let start_time = threads::now();
        let appends = || entries.iter().map(|(_, append)| append);
        let committed = self.inner.track(|| journal.commit(appends()));
        let elapsed = threads::now() - start_time;
        match committed {
            Ok(Commit::Done { file, first }) => {
                self.inner.record_sync_time(elapsed);
                self.inner.record_load(CompletedSync {
                    start: start_time,
                    end: start_time + elapsed,
                    bytes: bytes as u64,
                    partitions: entries.len() as u64,
                });
                self.disk.record_commit(bytes, elapsed);
                self.uses_journal = true;
                let file_partitions = self.partitions_by_file.entry(file).or_default();
                for ((partition, append), first) in entries.iter().zip(first) {
                    if first {
                        file_partitions.push(Arc::downgrade(partition));
                    }
                    if !partition.complete_journal_append(append) {
                        self.syncers.queue_sync(partition.clone());
                    }
                }
                self.inner.track(|| appends().for_each(JournalAppend::start_writeback));
            }
            Ok(Commit::Full) => {
                entries.into_iter().for_each(|(partition, _)| self.syncers.queue_sync(partition));
            }
            Err(error) => {
                self.inner.report_error(&error);
                // A partition may have moved out of this failed directory in the meantime, and must still be synced.
                entries.into_iter().for_each(|(partition, _)| self.syncers.queue_sync(partition));
            }
        }
    }
}

/// The most bytes to write to the journal if no other partition shares the commit. Up to this size, that takes no more
/// disk bandwidth than a segment's sync, which also writes the file system's metadata.
const MAX_JOURNALED_BYTES_ALONE: usize = 8 << 10;

/// The longest delay before syncing records that no request is waiting for. It delays no response; its only effect is
/// that the high watermark advances this much later.
const LINGER: Duration = Duration::from_millis(10);
