//! Compacts logs in the background (Kafka's `LogCleaner` and `LogCleanerManager`).
//!
//! Every `log.cleaner.backoff.ms` the node checks for logs that are dirty enough or contain records older than
//! `max.compaction.lag.ms`. Up to `log.cleaner.threads` threads run, and only while there are such logs: each compacts
//! the dirtiest log, then the next, and exits when none is left. An uncleanable log is skipped until the next restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ottla_config::BrokerConfig;
use ottla_log::{
    Checkpoint, CompactionError, CompactionJob, CompactionStats, FsStorage, LogError, MapSettings,
    OffsetMap, ReadError, Shortage, Storage, ThrottleFn,
};
use ottla_node_context::NodeContext;
use ottla_sys::threads::{Condvar, Mutex, Thread};
use ottla_types::MonoTime;

use crate::directories::LogDirectories;
use crate::io_throttle::Throttle;
use crate::partition::{CompactionClaim, Partition};
use crate::partitions::{PartitionId, Partitions};

/// A pass reads the whole dirty section before it finds out that it needs more space.
const LOW_SPACE_BACKOFF: Duration = Duration::from_secs(300);

/// Metrics of a cleaner thread's most recent pass.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CleanerPassMetrics {
    /// Bytes and records processed.
    pub stats: CompactionStats,
    /// Duration of the pass.
    pub duration: Duration,
    /// The longest time by which any log exceeded `max.compaction.lag.ms` when this pass began.
    pub delay: Duration,
}

/// A node's log cleaner.
pub struct Cleaner<S: Storage = FsStorage> {
    node: Arc<NodeContext>,
    partitions: Arc<Partitions<S>>,
    directories: Arc<LogDirectories<S>>,
    threads: Mutex<CleanerThreads>,
    stopped: AtomicBool,
    /// The mutex paired with `wakeup`, on which throttled threads wait.
    wakeup_lock: Mutex<()>,
    wakeup: Condvar,
    throttle: Mutex<Throttle>,
    dead_threads: AtomicUsize,
    /// Dirty ratio of the dirtiest log, as the bits of an `f64`.
    max_dirty_ratio: AtomicU64,
    last_scan_time: Mutex<Option<MonoTime>>,
    /// When each log whose pass has failed on a nearly full disk may try again.
    low_space_retries: Mutex<BTreeMap<PartitionId, MonoTime>>,
}

/// Cleaner threads, indexed by thread number. A thread's metrics remain after it exits.
#[derive(Debug, Default)]
struct CleanerThreads {
    running: Vec<Option<Thread>>,
    last_passes: Vec<CleanerPassMetrics>,
}

struct LogToClean<S: Storage> {
    claimed: CompactionClaim<S>,
    delay: Duration,
    /// Number of logs that are due for compaction, including this one.
    due: usize,
}

/// A log that is due for compaction.
struct DueLog<S: Storage> {
    partition: Arc<Partition<S>>,
    retry_time: Option<MonoTime>,
    dirty_ratio: f64,
}

impl<S: Storage> Cleaner<S> {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        partitions: Arc<Partitions<S>>,
        directories: Arc<LogDirectories<S>>,
    ) -> Self {
        Self {
            node,
            partitions,
            directories,
            threads: Mutex::default(),
            stopped: AtomicBool::new(false),
            wakeup_lock: Mutex::default(),
            wakeup: Condvar::default(),
            throttle: Mutex::default(),
            dead_threads: AtomicUsize::new(0),
            max_dirty_ratio: AtomicU64::new(0),
            last_scan_time: Mutex::default(),
            low_space_retries: Mutex::default(),
        }
    }

    /// Starts threads if any log is due for compaction.
    pub(crate) fn spawn_threads_if_due(self: &Arc<Self>) {
        let config = self.node.config.load();
        let threads = usize::try_from(config.cleaner.threads).unwrap_or(usize::MAX);
        if !config.cleaner.enabled || self.stopped.load(Ordering::Acquire) {
            return;
        }
        // The claim was only needed to learn that a log is due. Release it, because each thread claims its own.
        let Some(LogToClean { due, claimed, .. }) = self.claim_dirtiest_log() else { return };
        drop(claimed);

        // A thread that a hung disk has blocked does not count.
        let blocked = self
            .partitions
            .all()
            .iter()
            .filter(|it| it.is_hung() && it.is_being_compacted())
            .count();
        let threads = threads.saturating_add(blocked);

        let mut pool = self.threads.lock();
        let is_free = |slot: &Option<Thread>| slot.as_ref().is_none_or(Thread::is_finished);
        let size = threads.max(pool.running.len());
        pool.running.resize_with(size, || None);
        pool.last_passes.resize(size, CleanerPassMetrics::default());
        let slots = pool.running.iter_mut().enumerate().take(threads);
        for (number, slot) in slots.filter(|(_, slot)| is_free(slot)).take(due) {
            match spawn_thread(self, number) {
                Ok(thread) => *slot = Some(thread),
                Err(error) => tracing::error!(%error, "failed to spawn a log cleaner thread"),
            }
        }
    }

    /// Claims the dirtiest log that has reached its minimum dirty ratio or exceeded `max.compaction.lag.ms`.
    fn claim_dirtiest_log(&self) -> Option<LogToClean<S>> {
        let now = self.node.clock.wall();
        *self.last_scan_time.lock() = Some(self.node.clock.now());

        let partitions = self.partitions.all();
        let low_on_space: BTreeSet<_> =
            partitions.iter().filter(|it| it.is_low_on_space()).map(|it| it.id()).collect();
        self.low_space_retries.lock().retain(|id, _| low_on_space.contains(id));

        let mut due = Vec::new();
        let mut max_dirty_ratio = 0.0_f64;
        let mut delay = Duration::ZERO;
        for partition in partitions {
            if !partition.may_be_compacted() || partition.is_hung() || partition.is_stuck() {
                continue;
            }
            let cleanable = match partition.cleanable_range(now) {
                None => continue,
                Some(Ok(cleanable)) => cleanable,
                Some(Err(error)) => {
                    handle_failure(&partition, &error.into());
                    continue;
                }
            };
            max_dirty_ratio = max_dirty_ratio.max(cleanable.ratio());
            delay = delay.max(cleanable.delay);
            if cleanable.is_due(partition.min_cleanable_dirty_ratio())
                && self.has_space_for(&partition)
            {
                let retry_time = self.retry_time(&partition);
                due.push(DueLog { partition, retry_time, dirty_ratio: cleanable.ratio() });
            }
        }
        self.max_dirty_ratio.store(max_dirty_ratio.to_bits(), Ordering::Release);

        // Logs that have run out of space come last and take turns, so that they starve no other log.
        due.sort_by(|a, b| {
            a.retry_time.cmp(&b.retry_time).then(b.dirty_ratio.total_cmp(&a.dirty_ratio))
        });
        let count = due.len();
        let claimed = due.into_iter().find_map(|log| log.partition.claim_for_compaction())?;
        Some(LogToClean { claimed, delay, due: count })
    }

    fn has_space_for(&self, partition: &Partition<S>) -> bool {
        !partition.is_low_on_space()
            || partition.scratch_bytes() > 0 && !self.is_waiting_for_space(partition)
    }

    fn retry_time(&self, partition: &Partition<S>) -> Option<MonoTime> {
        self.low_space_retries.lock().get(&partition.id()).copied()
    }

    fn is_waiting_for_space(&self, partition: &Partition<S>) -> bool {
        self.retry_time(partition).is_some_and(|retry| self.node.clock.now() < retry)
    }

    fn wait_for_space(&self, partition: &Partition<S>) {
        let retry = self.node.clock.now().after(LOW_SPACE_BACKOFF);
        self.low_space_retries.lock().insert(partition.id(), retry);
    }

    /// Stops all threads, aborting any passes in progress.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        drop(self.wakeup_lock.lock());
        self.wakeup.notify_all();
        let running = std::mem::take(&mut self.threads.lock().running);
        for thread in running.into_iter().flatten() {
            if !thread.join() {
                tracing::error!("a log cleaner thread panicked");
            }
        }
    }

    /// Waits until the throttle allows `bytes` more to be read or written. Returns false if the node is shutting down.
    fn wait_for_throttle(&self, bytes: usize) -> bool {
        let rate = self.node.config.load().cleaner.io_bytes_per_second;
        let until = self.throttle.lock().charge(self.node.clock.now(), bytes, rate);
        let mut wakeup_lock = self.wakeup_lock.lock();
        loop {
            if self.stopped.load(Ordering::Acquire) {
                return false;
            }
            let wait = until.since(self.node.clock.now());
            if wait.is_zero() {
                return true;
            }
            self.wakeup.wait_for(&mut wakeup_lock, wait);
        }
    }

    /// The last pass of each thread.
    pub fn last_passes(&self) -> Vec<CleanerPassMetrics> {
        self.threads.lock().last_passes.clone()
    }

    /// Number of threads that died from a panic.
    pub fn dead_threads(&self) -> usize {
        self.dead_threads.load(Ordering::Acquire)
    }

    /// Dirty ratio of the dirtiest log at the last scan, between 0 and 1.
    pub fn max_dirty_ratio(&self) -> f64 {
        f64::from_bits(self.max_dirty_ratio.load(Ordering::Acquire))
    }

    /// Time of the last scan for dirty logs.
    pub fn last_scan_time(&self) -> Option<MonoTime> {
        *self.last_scan_time.lock()
    }

    fn record_pass(&self, number: usize, pass: CleanerPassMetrics) {
        if let Some(last) = self.threads.lock().last_passes.get_mut(number) {
            *last = pass;
        }
    }
}

/// Increments the dead thread count if its thread panics.
struct PanicGuard<S: Storage>(Arc<Cleaner<S>>);

impl<S: Storage> Drop for PanicGuard<S> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.dead_threads.fetch_add(1, Ordering::AcqRel);
        }
    }
}

fn spawn_thread<S: Storage>(cleaner: &Arc<Cleaner<S>>, number: usize) -> io::Result<Thread> {
    let guard = PanicGuard(cleaner.clone());
    Thread::spawn(format!("cleaner-{number}"), move || {
        run(&guard.0, number);
        ottla_sys::release_free_memory();
    })
}

fn run<S: Storage>(cleaner: &Cleaner<S>, number: usize) {
    while !cleaner.stopped.load(Ordering::Acquire) {
        let Some(LogToClean { claimed, delay, .. }) = cleaner.claim_dirtiest_log() else {
            return;
        };
        let start_time = cleaner.node.clock.now();
        match compact(cleaner, &claimed) {
            Ok(stats) => {
                let took = cleaner.node.clock.now().since(start_time);
                log_pass_summary(&claimed, &stats, took);
                cleaner.record_pass(number, CleanerPassMetrics { stats, duration: took, delay });
            }
            // The log changed concurrently, or the node is shutting down: nothing to report.
            Err(CompactionError::Aborted) => {}
            Err(error) => {
                handle_failure(&claimed, &error);

                // The log would be claimed again at once. As in Kafka, the next scan happens after `log.cleaner.backoff.ms`.
                if !cleaner.is_waiting_for_space(&claimed) {
                    return;
                }
            }
        }
    }
}

fn compact<S: Storage>(
    cleaner: &Cleaner<S>,
    partition: &CompactionClaim<S>,
) -> Result<CompactionStats, CompactionError> {
    let Some(mut job) = partition.prepare_compaction(cleaner.node.clock.wall())? else {
        return Err(CompactionError::Aborted);
    };
    if !cleaner.directories.ensure_recovery_point(partition, job.cleanable().until) {
        if partition.is_low_on_space() {
            cleaner.wait_for_space(partition);
        }

        // The checkpoint write failed and has been reported. `StorageFull` makes the caller postpone the pass.
        return Err(CompactionError::Write(io::ErrorKind::StorageFull.into()));
    }

    // Checked after the range was chosen, so that every in-sync replica has all of it.
    if is_fully_replicated(&cleaner.node, partition) {
        partition.record_tombstone_removal(job.cleanable().until);
    } else {
        job.retain_tombstones();
    }

    let config = cleaner.node.config.load();
    let mut map = allocate_buffers(&mut job, &config);

    // Compaction may be the only way to free space, so it runs on a full disk too, as long as it needs little.
    let mut space = PassSpace::Ample;
    if partition.is_low_on_space() {
        space = PassSpace::Limited;
        job.limit_extra_space(partition.scratch_bytes());
    }

    let mut pace = |bytes| {
        space = space.next(partition.is_low_on_space());
        if space == PassSpace::Exhausted || !cleaner.wait_for_throttle(bytes) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let replaced = replace_segments(cleaner, partition, &mut job, &mut map, &mut pace);

    if space == PassSpace::Exhausted {
        return Err(CompactionError::Write(io::ErrorKind::StorageFull.into()));
    }
    if space == PassSpace::Limited && matches!(replaced, Err(CompactionError::Write(_))) {
        cleaner.wait_for_space(partition);
    }
    replaced?;

    partition.record_cleaned_offset(&job);
    cleaner.directories.write_checkpoint(Checkpoint::CleanerOffsets, partition.dir_index());
    Ok(job.stats())
}

/// Gives the job one thread's share of the cleaner's I/O buffer, and returns its share of the offset map.
fn allocate_buffers<S: Storage>(job: &mut CompactionJob<S>, config: &BrokerConfig) -> OffsetMap {
    let limits = &config.cleaner;
    let threads = u64::from(limits.threads.max(1));
    let per_thread = |bytes: u64| usize::try_from(bytes / threads).unwrap_or(usize::MAX);
    job.set_buffer(per_thread(limits.io_buffer_bytes) / 2);

    let seed = u64::from_be_bytes(ottla_sys::random_bytes());
    let memory = per_thread(limits.dedupe_bytes);
    job.offset_map(MapSettings { memory, load: limits.load_factor, seed })
}

/// The free space on the disk, as it affects a compaction pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PassSpace {
    Ample,
    /// The disk has been low on space since the pass began, so the pass limits its extra space.
    Limited,
    /// The disk has become low on space during the pass, which must stop before it uses up what producers need.
    Exhausted,
}

impl PassSpace {
    fn next(self, is_low_on_space: bool) -> Self {
        match self {
            // Producers resume once a limited pass has freed enough, so it becomes an ordinary pass.
            _ if !is_low_on_space => Self::Ample,
            Self::Limited => Self::Limited,
            Self::Ample | Self::Exhausted => Self::Exhausted,
        }
    }
}

/// Whether all replicas are in sync, including those that a reassignment is adding.
fn is_fully_replicated<S: Storage>(node: &NodeContext, partition: &Partition<S>) -> bool {
    let image = node.image.load();
    let (topic, index) = partition.id();
    let state = image.topic_by_id(topic).and_then(|topic| topic.partitions.get(&index));

    state.is_some_and(|state| state.replicas.iter().all(|replica| state.isr.contains(replica)))
}

fn replace_segments<S: Storage>(
    cleaner: &Cleaner<S>,
    partition: &CompactionClaim<S>,
    job: &mut CompactionJob<S>,
    map: &mut OffsetMap,
    pace: ThrottleFn<'_>,
) -> Result<(), CompactionError> {
    job.build_offset_map(map, pace)?;
    while let Some(cleaned) = job.clean_next(map, pace)? {
        let deleted = partition.complete_compaction(cleaned)?;
        cleaner.directories.schedule_file_removal(partition, deleted);
        if partition.is_low_on_space() {
            cleaner.directories.empty_trash(partition.dir_index(), None);
        }
    }
    Ok(())
}

fn log_pass_summary<S: Storage>(
    partition: &CompactionClaim<S>,
    stats: &CompactionStats,
    took: Duration,
) {
    let name = partition.topic_partition();
    let to = partition.cleaned_offset().unwrap_or_default();
    let from_bytes = stats.read_bytes;
    let to_bytes = stats.written_bytes;
    let from_records = stats.read_records;
    let to_records = stats.written_records;
    tracing::info!(partition = %name, %to, from_bytes, to_bytes, from_records, to_records, ?took,
        "compacted");
    if stats.invalid_records > 0 {
        let count = stats.invalid_records;
        tracing::warn!(partition = %name, count, "compaction removed records without a key");
    }
}

/// Handles a failed pass. A disk error takes the log directory offline, a resource shortage causes a later retry, and
/// any other error marks the log uncleanable until the next restart.
fn handle_failure<S: Storage>(partition: &Partition<S>, error: &CompactionError) {
    let name = partition.topic_partition();
    let source = std::error::Error::source(error).map(ToString::to_string);
    match disk_error(error) {
        Some(disk) if Shortage::of(disk).is_some() => {
            tracing::warn!(partition = %name, error = %disk, "compaction postponed");
        }
        Some(disk) => {
            tracing::error!(partition = %name, error = %disk, "compaction failed");
            partition.report_compaction_error(disk);
        }
        None if matches!(error, CompactionError::Log(LogError::Failed)) => {}
        None => {
            tracing::error!(partition = %name, %error, source, "compaction failed; marking the partition as uncleanable until the next restart or repair");
            partition.set_uncleanable(true);
        }
    }
}

fn disk_error(error: &CompactionError) -> Option<&io::Error> {
    match error {
        CompactionError::Write(source)
        | CompactionError::Read(ReadError::Disk(source))
        | CompactionError::Log(LogError::Disk(source)) => Some(source),
        _ => None,
    }
}
