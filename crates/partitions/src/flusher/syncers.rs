//! Threads that sync the files of several partitions concurrently. They sync the partitions that cannot use the
//! journal, and those with records in a full journal file, so that the file can be reused.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Weak};

use ottla_log::{Journal, JournalFile, Storage};
use ottla_sys::essential;
use ottla_sys::threads::{Condvar, Mutex, Thread};

use super::SyncTarget;

/// Identifies a partition by its address.
type TargetId = usize;

fn target_id<S: Storage>(partition: &Arc<dyn SyncTarget<S>>) -> TargetId {
    Arc::as_ptr(partition).addr()
}

#[derive(Debug)]
struct WorkQueue<S: Storage> {
    /// Partitions that clients may be waiting for.
    urgent: VecDeque<Arc<dyn SyncTarget<S>>>,
    /// The partitions in `urgent`. Each is queued once, because its sync covers all appends until it starts.
    queued: HashSet<TargetId>,
    /// The urgent syncs in progress. A second sync of the same partition would only block another thread.
    running: Vec<TargetId>,
    recycling: Option<RecyclingJournalFile<S>>,
    /// The most syncs that may run at once.
    max_running: usize,
    closed: bool,
}

/// A full journal file that is being prepared for reuse, and the partitions with records in it.
#[derive(Debug)]
struct RecyclingJournalFile<S: Storage> {
    journal: Arc<Journal<S>>,
    file: JournalFile,
    remaining: Vec<Weak<dyn SyncTarget<S>>>,
    /// Partitions that failed to sync because of a resource shortage. They are retried in the flusher's next round.
    postponed: Vec<Weak<dyn SyncTarget<S>>>,
    /// Number of syncs in progress.
    running: usize,
}

enum SyncTask<S: Storage> {
    Urgent(Arc<dyn SyncTarget<S>>),
    Recycle(Weak<dyn SyncTarget<S>>),
}

#[derive(Debug)]
struct SyncPoolState<S: Storage> {
    work: Mutex<WorkQueue<S>>,
    work_available: Condvar,
}

/// The sync threads of one log directory, started on first use.
#[derive(Debug)]
pub(super) struct SyncThreadPool<S: Storage> {
    name: String,
    shared: Arc<SyncPoolState<S>>,
    threads: Vec<Thread>,
    max_threads: usize,
}

impl<S: Storage> SyncThreadPool<S> {
    pub(super) fn new(name: &str) -> Self {
        let work = Mutex::new(WorkQueue {
            urgent: VecDeque::new(),
            queued: HashSet::new(),
            running: Vec::new(),
            recycling: None,
            max_running: 1,
            closed: false,
        });
        let shared = Arc::new(SyncPoolState { work, work_available: Condvar::default() });
        Self { name: name.to_owned(), shared, threads: Vec::new(), max_threads: 1 }
    }

    /// Limits the parallel syncs. Recycling may use half of them, so that it cannot delay the
    /// syncs that clients are waiting for.
    pub(super) fn set_max_threads(&mut self, count: usize) {
        if std::mem::replace(&mut self.max_threads, count.max(1)) != self.max_threads {
            self.shared.work.lock().max_running = self.max_threads;
        }
    }

    /// Whether a sync of this partition is waiting to start.
    pub(super) fn is_queued(&self, partition: &Arc<dyn SyncTarget<S>>) -> bool {
        self.shared.work.lock().queued.contains(&target_id(partition))
    }

    /// Queues a partition for a sync.
    pub(super) fn queue_sync(&mut self, partition: Arc<dyn SyncTarget<S>>) {
        if !self.ensure_started(1) {
            partition.flush();
            return;
        }
        let (mut work, id) = (self.shared.work.lock(), target_id(&partition));
        if !work.queued.insert(id) {
            return;
        }
        work.urgent.push_back(partition);
        // The thread that is syncing this partition takes it again.
        if work.running.contains(&id) {
            return;
        }
        let recycling = work.recycling.as_ref().map_or(0, |recycling| recycling.running);
        let needed = work.urgent.len() + work.running.len() + recycling;
        drop(work);
        self.ensure_started(needed);
        self.shared.work_available.notify_one();
    }

    /// Returns whether a journal file is being recycled, and retries its postponed syncs.
    pub(super) fn resume_recycling(&mut self) -> bool {
        let mut work = self.shared.work.lock();
        let Some(recycling) = &mut work.recycling else { return false };
        let postponed = std::mem::take(&mut recycling.postponed);
        recycling.remaining.extend(postponed);
        let due = !recycling.remaining.is_empty();
        drop(work);
        if due && self.ensure_started(self.max_threads.div_ceil(2)) {
            self.shared.work_available.notify_all();
        }
        true
    }

    /// Syncs the partitions with records in a full journal file, then releases the file to the journal.
    pub(super) fn recycle_journal_file(
        &mut self,
        journal: Arc<Journal<S>>,
        file: JournalFile,
        remaining: Vec<Weak<dyn SyncTarget<S>>>,
    ) {
        let recycling =
            RecyclingJournalFile { journal, file, remaining, postponed: Vec::new(), running: 0 };
        self.shared.work.lock().recycling = Some(recycling);
        if self.ensure_started(self.max_threads.div_ceil(2)) {
            self.shared.work_available.notify_all();
        }
    }

    /// Starts threads until there are `count`, or the maximum. Returns false if no thread is running afterwards.
    fn ensure_started(&mut self, count: usize) -> bool {
        while self.threads.len() < count.min(self.max_threads) {
            let name = format!("sync-{}-{}", self.name, self.threads.len());
            let shared = self.shared.clone();
            match Thread::spawn(name, move || essential::run("sync helper", || run(&shared))) {
                Ok(thread) => self.threads.push(thread),
                Err(error) => {
                    tracing::warn!(%error, "failed to spawn a sync thread");
                    break;
                }
            }
        }
        !self.threads.is_empty()
    }

    /// Stops the threads after finishing the syncs that clients may be waiting for.
    pub(super) fn close(self) {
        self.shared.work.lock().closed = true;
        self.shared.work_available.notify_all();
        if self.threads.into_iter().any(|thread| !thread.join()) {
            tracing::error!("a sync thread panicked");
        }
    }
}

fn run<S: Storage>(shared: &SyncPoolState<S>) {
    while let Some(task) = shared.next_task() {
        match task {
            SyncTask::Urgent(partition) => {
                partition.flush();
                shared.work.lock().running.retain(|id| *id != target_id(&partition));
            }
            SyncTask::Recycle(partition) => {
                // A deleted partition needs no sync.
                let synced = partition.upgrade().is_none_or(|partition| partition.flush());
                shared.finish_recycle_task((!synced).then_some(partition));
            }
        }
    }
}

impl<S: Storage> WorkQueue<S> {
    /// Takes the first queued partition that no thread is syncing.
    fn take_urgent(&mut self) -> Option<Arc<dyn SyncTarget<S>>> {
        if self.max_running <= self.running.len() {
            return None;
        }
        let index = self.urgent.iter().position(|it| !self.running.contains(&target_id(it)))?;
        let partition = self.urgent.remove(index)?;
        self.queued.remove(&target_id(&partition));
        self.running.push(target_id(&partition));
        Some(partition)
    }
}

impl<S: Storage> SyncPoolState<S> {
    fn next_task(&self) -> Option<SyncTask<S>> {
        let mut work = self.work.lock();
        loop {
            if let Some(partition) = work.take_urgent() {
                return Some(SyncTask::Urgent(partition));
            }
            // Skip the recycling, because the shutdown syncs every partition anyway.
            if work.closed {
                return None;
            }
            let max_recycling = work.max_running.div_ceil(2);
            if let Some(recycling) = &mut work.recycling {
                if recycling.running < max_recycling
                    && let Some(partition) = recycling.remaining.pop()
                {
                    recycling.running += 1;
                    return Some(SyncTask::Recycle(partition));
                }
                if recycling.running == 0 && recycling.postponed.is_empty() {
                    // Release the file while holding the lock, or the flusher could start recycling it a second time.
                    if let Err(error) = recycling.journal.release(recycling.file) {
                        tracing::error!(%error, "failed to release a journal file for reuse");
                    }
                    work.recycling = None;
                    continue;
                }
            }
            self.work_available.wait(&mut work);
        }
    }

    fn finish_recycle_task(&self, postponed: Option<Weak<dyn SyncTarget<S>>>) {
        let mut work = self.work.lock();
        if let Some(recycling) = &mut work.recycling {
            recycling.running -= 1;
            recycling.postponed.extend(postponed);
        }
    }
}
