//! Rounds that callers run themselves, next to the flusher's thread.

use std::sync::mpsc;
use std::thread::{self, ThreadId};

use ottla_log::FsStorage;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A flush runs its closure.
struct ClosureTarget(Box<dyn Fn() + Send + Sync>);

impl std::fmt::Debug for ClosureTarget {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ClosureTarget")
    }
}

impl SyncTarget<FsStorage> for ClosureTarget {
    fn prepare_journal_append(&self, _: &Arc<Journal<FsStorage>>, _: usize) -> SyncPlan<FsStorage> {
        SyncPlan::Files
    }

    fn is_preallocated(&self) -> bool {
        false
    }

    fn complete_journal_append(&self, _: &JournalAppend<<FsStorage as Storage>::File>) -> bool {
        false
    }

    fn start_prefix_sync(&self, _: &Arc<Journal<FsStorage>>) -> PrefixStep<FsStorage> {
        PrefixOutcome::NeedsFlush
    }

    fn finish_prefix_sync(&self, _: PrefixSyncJob<FsStorage>) -> PrefixStep<FsStorage> {
        PrefixOutcome::NeedsFlush
    }

    fn depends_on_journal_file(&self, _: JournalFile) -> bool {
        false
    }

    fn unsynced_bytes(&self) -> Option<u64> {
        None
    }

    fn can_flush_quickly(&self, _: usize) -> bool {
        true
    }

    fn flush(&self) -> bool {
        (self.0)();
        true
    }
}

fn start_flusher() -> Arc<Flusher<FsStorage>> {
    Arc::new(Flusher::start("test").unwrap())
}

/// Queues a partition whose flush runs `work`, and then reports its thread.
fn queue(
    flusher: &Flusher<FsStorage>,
    urgent: bool,
    work: impl Fn() + Send + Sync + 'static,
) -> mpsc::Receiver<ThreadId> {
    let (sender, flushed) = mpsc::channel();
    let flush = move || {
        work();
        let _ = sender.send(thread::current().id());
    };

    flusher.request_sync(Arc::new(ClosureTarget(Box::new(flush))), urgent);
    flushed
}

fn is_flushed_by_caller(flushed: &mpsc::Receiver<ThreadId>) -> bool {
    flushed.recv_timeout(TIMEOUT).unwrap() == thread::current().id()
}

/// Runs `work` inside a round of this thread. The flusher's thread can be first, so it may take several attempts.
fn run_in_own_round(flusher: &Flusher<FsStorage>, work: impl Fn() + Send + Sync + 'static) {
    let caller = thread::current().id();
    let work = Arc::new(work);

    let has_run = (0..1_000).any(|_| {
        let work = work.clone();
        let flushed = queue(flusher, false, move || {
            if thread::current().id() == caller {
                work();
            }
        });

        flusher.sync_on_current_thread();
        is_flushed_by_caller(&flushed)
    });
    assert!(has_run, "the caller has never run the round");
}

#[test]
fn urgent_or_long_queue_is_left_to_the_flusher() {
    let flusher = start_flusher();

    for (count, urgent) in [(1, true), (SHORT_QUEUE_MAX + 1, false)] {
        // While this thread has the worker, the queue can only grow.
        let (sender, queued) = mpsc::channel();
        let inner = flusher.clone();
        run_in_own_round(&flusher, move || {
            (0..count).for_each(|_| sender.send(queue(&inner, urgent, || {})).unwrap());
        });

        flusher.sync_on_current_thread();
        assert_eq!(
            queued.iter().take(count).filter(|flushed| !is_flushed_by_caller(flushed)).count(),
            count
        );
    }
    flusher.close();
}

#[test]
fn partition_queued_during_a_callers_round_is_synced_without_another_call() {
    let flusher = start_flusher();

    for urgent in [false, true] {
        let (sender, queued) = mpsc::channel();
        let inner = flusher.clone();
        run_in_own_round(&flusher, move || sender.send(queue(&inner, urgent, || {})).unwrap());

        assert!(!is_flushed_by_caller(&queued.recv().unwrap()));
    }
    flusher.close();
}

#[test]
fn close_waits_for_a_callers_round_and_syncs_the_rest() {
    let flusher = start_flusher();
    let (sender, started) = mpsc::channel();

    let inner = flusher.clone();
    run_in_own_round(&flusher, move || {
        let flushed = queue(&inner, false, || {});
        let closed = inner.clone();
        let closing = thread::spawn(move || closed.close());

        let is_awaited = || {
            let queue = inner.inner.queue.lock();
            queue.closed && queue.is_worker_awaited
        };
        ottla_testkit::wait_until("the close", TIMEOUT, is_awaited).unwrap();

        assert!(!closing.is_finished());
        sender.send((closing, flushed)).unwrap();
    });

    let (closing, flushed) = started.recv().unwrap();
    closing.join().unwrap();
    assert!(flushed.try_recv().is_ok());
}

#[test]
fn rounds_of_several_callers_never_overlap_and_miss_no_partition() {
    let flusher = start_flusher();
    let is_running = Arc::new(AtomicBool::new(false));
    let overlaps = Arc::new(AtomicUsize::new(0));

    let produce = |urgent_every: usize| {
        for index in 1..=500_usize {
            let is_running = is_running.clone();
            let overlaps = overlaps.clone();
            let flushed = queue(&flusher, index.is_multiple_of(urgent_every), move || {
                let is_overlap = is_running.swap(true, Ordering::SeqCst);
                overlaps.fetch_add(is_overlap.into(), Ordering::SeqCst);
                thread::yield_now();
                is_running.store(false, Ordering::SeqCst);
            });

            flusher.sync_on_current_thread();
            flusher.expedite();
            flushed.recv_timeout(TIMEOUT).unwrap();
        }
    };
    thread::scope(|scope| {
        for urgent_every in [3, 50, usize::MAX] {
            scope.spawn(move || produce(urgent_every));
        }
    });

    flusher.close();
    assert_eq!(overlaps.load(Ordering::SeqCst), 0);
}
