//! The flusher's rounds: chooses how each queued partition is synced, and commits to the journal.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use ottla_log::{Commit, Journal, JournalAppend, JournalFile, Storage, SyncPlan};
use ottla_sys::threads;

use super::disk_model::DiskModel;
use super::journal_policy::JournalPolicy;
use super::sync_rate::SyncRate;
use super::syncers::{RecyclingPace, SyncThreadPool};
use super::{
    CompletedSync, FlusherShared, JournalEntry, MAX_TAIL_BYTES, Round, SyncTarget, Target,
};
use crate::config::IoThreads;

/// The flusher's state across rounds.
pub(super) struct FlushWorker<S: Storage> {
    pub(super) round: Round<S>,
    inner: Arc<FlusherShared<S>>,
    syncers: SyncThreadPool<S>,
    disk: DiskModel,
    policy: JournalPolicy,
    /// Whether a single partition may use the journal, because it exists or is worth creating.
    uses_journal: bool,
    /// Whether the journal has rejected a commit, and has not released a file or accepted a commit since.
    is_journal_full: bool,
    direct_syncs: SyncRate,
    /// The partitions with records in each journal file.
    partitions_by_file: HashMap<JournalFile, Vec<Weak<dyn SyncTarget<S>>>>,
}

/// Omits the fields, which refer back to the queue that holds the worker.
impl<S: Storage> fmt::Debug for FlushWorker<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("FlushWorker").finish_non_exhaustive()
    }
}

/// What applies to all partitions of a round.
#[derive(Clone, Copy)]
struct RoundLimits {
    /// Whether the round has one partition, which can share nothing with others.
    is_alone: bool,
    is_saturated: bool,
    uses_prefix_syncs: bool,
    /// Whether the [`JournalPolicy`] applies.
    uses_policy: bool,
    /// See [`journal_policy`](super::journal_policy).
    sync_cost: usize,
}

/// How a partition's new records become durable.
enum SyncMethod<S: Storage> {
    Nothing,
    Journal(JournalAppend<S::File>),
    Prefix,
    Flush,
}

impl<S: Storage> FlushWorker<S> {
    pub(super) fn new(inner: Arc<FlusherShared<S>>, name: &str) -> Self {
        Self {
            round: Round::new(),
            syncers: SyncThreadPool::new(inner.clone(), name),
            inner,
            disk: DiskModel::default(),
            policy: JournalPolicy::default(),
            uses_journal: false,
            is_journal_full: false,
            direct_syncs: SyncRate::default(),
            partitions_by_file: HashMap::new(),
        }
    }

    /// The flusher's thread.
    pub(super) fn run(mut self: Box<Self>) {
        let inner = self.inner.clone();

        loop {
            self = inner.wait_for_round(self);
            if self.round.is_empty() {
                break;
            }
            self.run_round();
        }

        self.syncers.close();
        let tails = std::mem::take(&mut inner.queue.lock().next.tails);
        for (partition, _) in tails {
            partition.flush();
        }
    }

    pub(super) fn run_round(&mut self) {
        let threads = self.inner.io_threads.get().map_or(IoThreads::DEFAULT, IoThreads::get);
        self.syncers.set_max_threads(threads);

        let mut round = std::mem::replace(&mut self.round, Round::new());
        self.sync_round(&mut round);
        self.round = round;
    }

    fn sync_round(&mut self, round: &mut Round<S>) {
        let mut must_recycle = std::mem::take(&mut round.must_recycle);
        let journal = self.inner.journal.get().cloned();
        let may_journal = |partition: &Target<S>| self.uses_journal && !partition.is_preallocated();

        if let Some(journal) = &journal
            && (round.partitions.len() > 1
                || !round.tails.is_empty()
                || round.partitions.iter().any(may_journal))
        {
            self.sync_together(journal, round);
            must_recycle = true;
        } else {
            round.partitions.drain(..).for_each(|partition| self.sync_alone(partition));
        }

        if must_recycle && let Some(journal) = &journal {
            self.recycle_journal_file(journal);
        }
    }

    /// Syncs one partition's files. A short sync runs on this thread, which saves a wakeup. A long one would delay the
    /// partitions that are queued in the meantime.
    fn sync_alone(&mut self, partition: Target<S>) {
        self.uses_journal = self.uses_journal || self.direct_syncs.record(threads::now());
        match partition.can_flush_quickly(self.disk.max_quick_flush_bytes()) {
            true => _ = partition.flush(),
            false => self.syncers.queue_sync(partition),
        }
    }

    /// Syncs partitions, through the journal where that is faster.
    fn sync_together(&mut self, journal: &Arc<Journal<S>>, round: &mut Round<S>) {
        let limits = self.limits_of_round(journal, round);
        let entries = &mut round.tails;
        let mut bytes: usize = entries.iter().map(|(_, tail)| tail.len()).sum();
        let mut members = Vec::new();
        let mut commit_bytes = self.disk.max_commit_bytes();

        for partition in round.partitions.drain(..) {
            if bytes >= commit_bytes {
                self.syncers.queue_group_members(std::mem::take(&mut members));
                self.commit_to_journal(journal, entries, std::mem::take(&mut bytes));

                // Another client's small request must not wait for the rest of a large round.
                for partition in self.inner.take_short_queue() {
                    bytes += self.plan_sync(journal, partition, limits, entries, &mut members);
                }

                // Those bytes come on top, so that the round ends.
                commit_bytes = bytes + self.disk.max_commit_bytes();
            }

            bytes += self.plan_sync(journal, partition, limits, entries, &mut members);
        }

        self.syncers.queue_group_members(members);
        self.commit_to_journal(journal, entries, bytes);
    }

    /// Starts a partition's sync, or adds it to the next commit or prefix group. Returns its bytes for the commit.
    fn plan_sync(
        &mut self,
        journal: &Arc<Journal<S>>,
        partition: Target<S>,
        limits: RoundLimits,
        entries: &mut Vec<JournalEntry<S>>,
        members: &mut Vec<Target<S>>,
    ) -> usize {
        match self.choose_method(journal, &partition, limits) {
            SyncMethod::Nothing => {}
            SyncMethod::Flush if limits.is_alone => self.sync_alone(partition),
            SyncMethod::Flush => self.syncers.queue_sync(partition),
            SyncMethod::Prefix => members.push(partition),
            SyncMethod::Journal(append) => {
                let bytes = append.len();
                entries.push((partition, append));
                return bytes;
            }
        }
        0
    }

    fn limits_of_round(&self, journal: &Journal<S>, round: &Round<S>) -> RoundLimits {
        let is_alone = round.partitions.len() == 1
            && round.tails.is_empty()
            && !self.syncers.is_syncing_a_group();
        let uses_policy = !is_alone || saves_operations_alone(journal);
        if uses_policy {
            self.inner.has_used_sync_cost.store(true, Ordering::Relaxed);
        }

        // A prefix sync takes half the operations of a flush, but longer, because a journal commit follows it.
        let is_saturated = self.inner.is_saturated.load(Ordering::Relaxed);
        let support = journal.prefix_sync_support();
        let uses_prefix_syncs = !is_alone
            && is_saturated
            && !self.is_journal_full
            && support.is_some_and(|support| support.alignment.get() <= MAX_TAIL_BYTES as u64);

        let flush_cost = self.inner.sync_cost.load(Ordering::Relaxed);
        let sync_cost = if uses_prefix_syncs {
            flush_cost / 2
        } else if is_alone {
            // It shares the file system's commit with no other flush, and so takes three operations instead of two.
            flush_cost * 3 / 2
        } else {
            flush_cost
        };

        RoundLimits { is_alone, is_saturated, uses_prefix_syncs, uses_policy, sync_cost }
    }

    fn choose_method(
        &mut self,
        journal: &Arc<Journal<S>>,
        partition: &Target<S>,
        RoundLimits { is_saturated, uses_prefix_syncs, uses_policy, sync_cost, .. }: RoundLimits,
    ) -> SyncMethod<S> {
        // A queued sync will cover the new records too, so only a small append is worth writing twice.
        let follows_policy = uses_policy && !self.syncers.is_queued(partition);
        let max_journaled = if !uses_policy {
            max_journaled_bytes_alone(is_saturated)
        } else if !follows_policy {
            MAX_JOURNALED_BYTES_SMALL
        } else if is_saturated {
            self.policy.max_journaled_bytes(sync_cost)
        } else {
            MAX_JOURNALED_BYTES_UNSATURATED
        };

        let may_sync_prefix = uses_prefix_syncs && !partition.is_preallocated();
        let max_prefix = if may_sync_prefix { MAX_PREFIX_SYNC_BYTES } else { 0 };

        let method = match partition.prepare_journal_append(journal, max_journaled.max(max_prefix))
        {
            SyncPlan::Nothing => return SyncMethod::Nothing,
            SyncPlan::Share(append) if append.len() <= max_journaled => {
                self.policy.record_journal_append(append.len(), sync_cost);
                return SyncMethod::Journal(append);
            }
            SyncPlan::Share(_) => SyncMethod::Prefix,
            SyncPlan::Files => SyncMethod::Flush,
        };

        if follows_policy {
            // A sync after a segment roll has no known size, and leaves the credit as it is.
            let unsynced = partition.unsynced_bytes().and_then(|bytes| bytes.try_into().ok());
            self.policy.record_segment_sync(unsynced.unwrap_or(sync_cost), sync_cost);
        }
        method
    }

    /// Schedules syncs for the partitions in the oldest full journal file, so that the file can be released.
    fn recycle_journal_file(&mut self, journal: &Arc<Journal<S>>) {
        if journal.oldest_full().is_none() {
            self.is_journal_full = false;
            return;
        }

        let pace = if journal.is_running_out_of_space() {
            RecyclingPace::Urgent
        } else {
            RecyclingPace::Background
        };
        if !self.syncers.resume_recycling(pace)
            && let Some(file) = journal.oldest_full()
        {
            let partitions = self.partitions_by_file.remove(&file).unwrap_or_default();
            self.syncers.recycle_journal_file(journal.clone(), file, partitions, pace);
        }
    }

    fn commit_to_journal(
        &mut self,
        journal: &Journal<S>,
        entries: &mut Vec<JournalEntry<S>>,
        bytes: usize,
    ) {
        let is_worthwhile = match entries.as_slice() {
            [] => false,
            [(partition, _)] => {
                let is_saturated = self.inner.is_saturated.load(Ordering::Relaxed);
                let is_cheaper = bytes <= max_journaled_bytes_alone(is_saturated)
                    || saves_operations_alone(journal);

                self.uses_journal && is_cheaper && !partition.is_preallocated()
            }
            _ => true,
        };
        if !is_worthwhile {
            return entries.drain(..).for_each(|(partition, _)| self.sync_alone(partition));
        }

        let start_time = threads::now();
        let appends = || entries.iter().map(|(_, append)| append);
        let committed = self.inner.track(|| journal.commit(appends()));
        let elapsed = threads::now() - start_time;

        self.is_journal_full = matches!(committed, Ok(Commit::Full));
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
                for ((partition, append), is_first_in_file) in entries.iter().zip(first) {
                    if is_first_in_file {
                        push_and_prune(file_partitions, partition);
                    }
                    if !partition.complete_journal_append(append) {
                        self.syncers.queue_sync(partition.clone());
                    }
                }

                self.inner.track(|| match entries.as_slice() {
                    [(_, append)] => append.start_writeback_as_only_append(),
                    _ => appends().for_each(JournalAppend::start_writeback),
                });
                entries.clear();
            }
            Ok(Commit::Full) => {
                entries.drain(..).for_each(|(partition, _)| self.syncers.queue_sync(partition));
            }
            Err(error) => {
                self.inner.report_error(&error);
                // A partition may have moved out of this failed directory in the meantime, and must still be synced.
                entries.drain(..).for_each(|(partition, _)| self.syncers.queue_sync(partition));
            }
        }
    }
}

/// Removes the dropped items before the list grows. A weak reference keeps a deleted partition's allocation, and a
/// journal file can take days to fill.
fn push_and_prune<T: ?Sized>(list: &mut Vec<Weak<T>>, item: &Arc<T>) {
    if list.len() == list.capacity() {
        list.retain(|weak| weak.strong_count() > 0);

        // Keeps the amortized cost constant, even if only a few were removed.
        list.reserve(list.len());
    }

    list.push(Arc::downgrade(item));
}

/// Whether a commit for a single partition takes fewer operations than its flush. Without a write cache, it takes only one.
fn saves_operations_alone<S: Storage>(journal: &Journal<S>) -> bool {
    journal.prefix_sync_support().is_some_and(|support| support.is_write_through)
}

/// The most bytes to write to the journal if no other partition shares the commit, and that saves no operations.
fn max_journaled_bytes_alone(is_saturated: bool) -> usize {
    if is_saturated { MAX_JOURNALED_BYTES_SMALL } else { MAX_JOURNALED_BYTES_UNSATURATED }
}

/// Up to this size, the journal takes no more disk bandwidth than a segment's sync, which also writes the file system's
/// metadata.
const MAX_JOURNALED_BYTES_SMALL: usize = 8 << 10;

/// On a disk with bandwidth to spare, writing up to this many bytes twice takes less CPU time than a segment's sync.
const MAX_JOURNALED_BYTES_UNSATURATED: usize = 128 << 10;

/// A larger append gains little from a prefix sync, and would delay the other members of its group.
const MAX_PREFIX_SYNC_BYTES: usize = 512 << 10;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use ottla_log::{AppendOrigin, FsStorage, LogDirectory, PartitionLog, PrefixSyncJob};
    use ottla_record::{BatchBuilder, Compression};
    use ottla_sys::threads::Mutex;
    use ottla_testkit::TempDir;
    use ottla_types::{LeaderEpoch, Offset, TopicPartition, WallTime};

    use super::*;
    use crate::flusher::{Flusher, PrefixOutcome, PrefixStep};

    /// A log with one unsynced batch. When the flusher reaches it, it queues its followers.
    #[derive(Debug)]
    struct TestTarget {
        index: usize,
        log: Mutex<PartitionLog<FsStorage>>,
        flusher: Weak<Flusher<FsStorage>>,
        followers: Mutex<Vec<Target<FsStorage>>>,
        completed: mpsc::Sender<usize>,
    }

    impl TestTarget {
        fn queue_followers(&self) {
            for follower in self.followers.lock().drain(..) {
                self.flusher.upgrade().unwrap().request_sync(follower, true);
            }
        }
    }

    impl SyncTarget<FsStorage> for TestTarget {
        fn prepare_journal_append(
            &self,
            journal: &Arc<Journal<FsStorage>>,
            max_bytes: usize,
        ) -> SyncPlan<FsStorage> {
            self.queue_followers();
            self.log.lock().prepare_journal_append(journal, max_bytes)
        }

        fn is_preallocated(&self) -> bool {
            false
        }

        fn complete_journal_append(&self, _: &JournalAppend<<FsStorage as Storage>::File>) -> bool {
            self.completed.send(self.index).is_ok()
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
            self.queue_followers();
            self.completed.send(self.index).is_ok()
        }
    }

    fn log_with_batch(dir: &TempDir, index: usize, bytes: usize) -> PartitionLog<FsStorage> {
        let now = WallTime::from_millis(1);
        let name = TopicPartition::parse(&format!("t-{index}")).unwrap();
        let storage = Arc::new(FsStorage::default());
        let created =
            PartitionLog::create(storage, dir.path(), name, None, Offset(0), Arc::default(), now);
        let mut log = created.unwrap();

        for is_first in [true, false] {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.push_pair(now.timestamp(), None, Some(&vec![0; bytes]));
            let prepared = log.config().prepare(batch.build().unwrap(), AppendOrigin::Client, now);
            log.append(&prepared.unwrap(), LeaderEpoch(0), now).unwrap();

            // A new log cannot use the journal.
            if is_first {
                log.flush().unwrap();
            }
        }
        log
    }

    #[test]
    fn list_of_a_journal_file_keeps_all_live_partitions_and_few_deleted_ones() {
        let mut list = Vec::new();
        let mut live = Vec::new();

        for index in 0..10_000 {
            let partition = Arc::new(index);
            push_and_prune(&mut list, &partition);

            if index % 100 == 0 {
                live.push(partition);
            }
        }

        assert_eq!(Vec::from_iter(list.iter().filter_map(Weak::upgrade)), live);
        assert!(list.len() <= 4 * live.len(), "{}", list.len());
    }

    #[test]
    fn small_append_overtakes_a_round_of_several_commits() {
        // They are more than the largest commit.
        const LARGE_COUNT: usize = 40;
        const SMALL: usize = LARGE_COUNT + 1;

        let dir = TempDir::new("flusher").unwrap();
        let directory = LogDirectory::open(Arc::new(FsStorage::default()), dir.path()).unwrap();
        let flusher = Arc::new(Flusher::start("test").unwrap());
        flusher.enable_group_commit(directory.journal(64 << 20), Weak::new());

        let (completed, completions) = mpsc::channel();
        let target = |index, bytes, followers| -> Target<FsStorage> {
            Arc::new(TestTarget {
                index,
                log: Mutex::new(log_with_batch(&dir, index, bytes)),
                flusher: Arc::downgrade(&flusher),
                followers: Mutex::new(followers),
                completed: completed.clone(),
            })
        };

        // The flusher's own thread queues the large ones, so they form one round.
        let mut large = vec![target(1, 125_000, vec![target(SMALL, 1, Vec::new())])];
        large.extend((2..=LARGE_COUNT).map(|index| target(index, 125_000, Vec::new())));
        flusher.request_sync(target(0, 1, large), true);

        let next = |_| completions.recv_timeout(Duration::from_secs(60)).unwrap();
        let order = Vec::from_iter((0..=SMALL).map(next));
        flusher.close();

        assert_eq!(order.last(), Some(&LARGE_COUNT), "{order:?}");
    }
}
