//! Manages the log directories and the replicas in them.
//!
//! Opens the partitions found at startup, creates new ones and removes deleted ones, according to the metadata. A
//! partition directory that is not in the metadata at startup is renamed to `-stray` rather than deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_config::ThreadConfig;
use ottla_log::{CleanShutdown, DirectoryError, FsStorage, Shortage, Storage};
use ottla_metadata::controller::LogCondition;
use ottla_metrics::table;
use ottla_node_context::NodeContext;
use ottla_sys::threads::Mutex;
use ottla_types::{BrokerEpoch, DirectoryId};
use tokio::sync::Notify;

use crate::config::IoThreads;
use crate::disk_reads::PageCacheLoader;
use crate::partitions::{PartitionId, Partitions};
use crate::stats::BrokerTopicStats;

mod assignments;
mod bulk_sync;
mod checkpoints;
mod corruption;
mod data_dir;
mod delete;
mod failures;
mod find_logs;
mod hangs;
mod housekeeping;
mod incomplete_replicas;
mod leader_checks;
mod mirror;
mod mover_signal;
mod moves;
mod offline;
mod open;
mod shortages;
mod sizes;
mod truncation;

pub use assignments::Assignment;
pub(crate) use assignments::{lost_replicas, write_blocked_replicas};
pub use data_dir::{ConfiguredDirectory, METADATA_TOPIC, OpenedDirectory};
use data_dir::{DataDir, DataDirSetup};
use delete::TrashQueue;
pub use leader_checks::LeaderCheck;
pub use mirror::MirrorRestart;
pub(crate) use moves::MoveProgress;
pub use moves::{MoveError, MoveView};
use offline::OfflinePartition;
pub use truncation::{Truncation, Truncations};

/// Host properties and limits that the log directories depend on.
#[derive(Clone, Debug)]
pub struct HostInfo {
    /// The operating system's boot id, if it has one.
    pub boot_id: Option<Vec<u8>>,
    /// Maximum number of partitions that may keep a file open.
    pub open_partitions_max: usize,
    /// Hard limit on partitions with open files. Partitions with a pending sync cannot close their files, so the count
    /// may exceed `open_partitions_max`, up to this limit.
    pub open_partitions_hard_max: usize,
    /// Maximum size of each directory's journal in bytes.
    pub journal_bytes: usize,
    /// From this many logs in a directory on, a startup or shutdown syncs its file system instead of each log.
    pub bulk_sync_min: usize,
}

impl HostInfo {
    /// Returns the properties of the local host.
    pub fn local() -> Self {
        let limit = ottla_sys::open_files_max().unwrap_or(u64::MAX);
        // Most file descriptors are left for connections and for files opened for reading.
        let open_partitions = (limit / 2).min(10_000).max(limit / 4);
        Self {
            boot_id: std::fs::read("/proc/sys/kernel/random/boot_id").ok(),
            open_partitions_max: usize::try_from(open_partitions).unwrap_or(usize::MAX),
            open_partitions_hard_max: usize::try_from(limit / 8 * 5).unwrap_or(usize::MAX),
            journal_bytes: JOURNAL_BYTES,
            bulk_sync_min: 100,
        }
    }
}

/// A log directory's state, as reported to tools.
#[derive(Clone, Debug, Default)]
pub struct DirectoryView {
    /// The configured path.
    pub path: String,
    /// Whether the directory has failed or is hung.
    pub offline: bool,
    /// Whether the directory is closed to new partitions.
    pub cordoned: bool,
    /// Size of the file system, or -1 if unknown.
    pub total_bytes: i64,
    /// Free space on the file system, or -1 if unknown. It is 0 while the directory is full, even if only a disk quota
    /// is exceeded.
    pub usable_bytes: i64,
    /// The resource shortage that prevents appends, if any.
    pub shortage: Option<Shortage>,
    /// Bytes still held in the disk space reserve, which is released gradually when the disk is full.
    pub reserved_bytes: u64,
}

impl DirectoryView {
    /// Describes an online directory, including the size of its file system.
    pub fn online(path: &Path, shortage: Option<Shortage>, reserved_bytes: u64) -> Self {
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let space = ottla_sys::disk_space(path).ok();
        let is_full = shortage == Some(Shortage::Space);
        Self {
            path: path.display().to_string(),
            total_bytes: space.map_or(-1, |space| bytes(space.total)),
            usable_bytes: space.map_or(-1, |space| if is_full { 0 } else { bytes(space.usable) }),
            shortage,
            reserved_bytes,
            ..Self::default()
        }
    }
}

/// All log directories of the broker.
pub struct LogDirectories<S: Storage = FsStorage> {
    node: Arc<NodeContext>,
    partitions: Arc<Partitions<S>>,
    stats: Arc<BrokerTopicStats>,
    dirs: Vec<DataDir<S>>,
    io_threads: IoThreads,
    /// Partitions that cannot be served.
    offline: Mutex<BTreeMap<PartitionId, OfflinePartition<S>>>,
    /// Served partitions whose corrupt records are being repaired.
    corrupt: Mutex<BTreeMap<PartitionId, corruption::RepairStage>>,
    /// Served replicas whose log may be missing committed records. An entry is removed once the partition has a leader.
    incomplete: Mutex<BTreeMap<PartitionId, LogCondition>>,
    /// Followers that may have lost records, and have not been in sync since. Their leader may fail before they are.
    catching_up: Mutex<BTreeSet<PartitionId>>,
    /// Replicated partitions that have no leader.
    leaderless: Mutex<BTreeSet<PartitionId>>,
    leader_checks: leader_checks::LeaderChecks,
    /// Partitions whose open, recovery or repair must be retried; see [`Self::add_retries`].
    retry: Mutex<BTreeSet<PartitionId>>,
    retry_due: Notify,
    /// One entry for each directory.
    deletions: Vec<delete::Deletions>,
    bulk_sync_min: usize,
    /// One entry for each directory.
    trash: Vec<Mutex<TrashQueue<S>>>,
    /// For each directory: held from collecting a checkpoint's entries until the file is written.
    checkpointing: Vec<Mutex<()>>,
    checkpoints_due: Vec<AtomicBool>,
    /// Whether the first metadata image has been applied.
    has_metadata: AtomicBool,
    /// Whether logs that are not in the metadata have been renamed to `-stray`.
    strays_renamed: AtomicBool,
    assignments: assignments::Assignments,
    moves: moves::Moves<S>,
    /// Notified when a directory fails or a partition hits a resource shortage.
    alarm: Arc<Notify>,
    /// Notified when a directory change must be reported to the controller before the next heartbeat is due.
    pub heartbeat_soon: Notify,
    /// Whether the failure of each directory has been handled.
    failure_handled: Mutex<Vec<bool>>,
    /// Failed directories with a partition or a move that a blocked write keeps locked.
    unfinished_failures: Mutex<BTreeSet<usize>>,
    /// Set after applying a large metadata change, so that free memory is returned to the operating system.
    should_release_memory: AtomicBool,
}

impl<S: Storage> LogDirectories<S> {
    /// Takes ownership of the opened directories and starts a flusher for each.
    ///
    /// # Errors
    /// Fails if a checkpoint is malformed or a thread cannot be spawned.
    pub(crate) fn open(
        node: Arc<NodeContext>,
        partitions: Arc<Partitions<S>>,
        stats: Arc<BrokerTopicStats>,
        dirs: Vec<ConfiguredDirectory<S>>,
        host: &HostInfo,
    ) -> Result<Self, DirectoryError> {
        let flush_times = node.metrics.histogram(&table::LOG_FLUSH_TIME, &[]);
        let alarm = Arc::new(Notify::new());
        let config = node.config.load_full();
        let setup = DataDirSetup {
            alarm: &alarm,
            max_open_partitions: host.open_partitions_max / dirs.len().max(1),
            cordoned: &config.dirs.cordoned_log_dirs,
            boot_id: host.boot_id.as_deref(),
        };
        let mut opened: Vec<DataDir<S>> = Vec::new();
        for (dir_index, found) in dirs.into_iter().enumerate() {
            match DataDir::new(dir_index, found, &setup) {
                Ok(dir) => opened.push(dir),
                Err(error) => {
                    opened.iter().for_each(|dir| dir.handle.close());
                    return Err(error);
                }
            }
        }

        DataDir::adopt_moved_logs(&opened);

        let io_threads = IoThreads::default();
        io_threads.set(ThreadConfig::read(node.layers.load().texts()).io_threads);
        for dir in &opened {
            dir.handle.set_sync_histogram(flush_times.clone());
            dir.handle.set_io_threads(io_threads.clone());
            dir.handle.open_files().set_hard_limit(host.open_partitions_hard_max / opened.len());
            Self::start_journal(dir, host);
        }

        let checkpointing = opened.iter().map(|_| Mutex::default()).collect();
        let failure_handled = Mutex::new(vec![false; opened.len()]);

        let deletions = opened.iter().map(|_| Default::default()).collect();
        let trash = opened.iter().map(|_| Mutex::default()).collect();
        let checkpoints_due = opened.iter().map(|_| AtomicBool::new(false)).collect();

        Ok(Self {
            node,
            partitions,
            stats,
            dirs: opened,
            io_threads,
            offline: Mutex::default(),
            corrupt: Mutex::default(),
            incomplete: Mutex::default(),
            catching_up: Mutex::default(),
            leaderless: Mutex::default(),
            leader_checks: leader_checks::LeaderChecks::default(),
            retry: Mutex::default(),
            retry_due: Notify::new(),
            deletions,
            bulk_sync_min: host.bulk_sync_min,
            trash,
            checkpointing,
            checkpoints_due,
            has_metadata: AtomicBool::new(false),
            strays_renamed: AtomicBool::new(false),
            assignments: assignments::Assignments::default(),
            moves: moves::Moves::default(),
            alarm,
            heartbeat_soon: Notify::new(),
            failure_handled,
            unfinished_failures: Mutex::default(),
            should_release_memory: AtomicBool::new(false),
        })
    }

    /// Logs the result of the journal's replay, and enables group commit.
    fn start_journal(dir: &DataDir<S>, host: &HostInfo) {
        let Some(log) = &dir.log else { return };
        if let Some(replayed) = log.replay_summary() {
            tracing::info!(
                dir = dir.path,
                segments = replayed.segments,
                restored_bytes = replayed.bytes,
                moved_partitions = replayed.moved_partitions,
                "replayed the journal after a crash"
            );
        }
        for path in log.quarantined().iter().map(|path| path.display()) {
            tracing::warn!(%path, "journal batches are not contiguous with their segment; quarantined them and left the \
                     segment unchanged");
        }

        dir.handle.set_reserve(log.reserve().clone(), log.storage().clone());
        // Cap the journal's size on a small disk: it grows quickly, because each commit occupies a whole block.
        let total = log.storage().space(log.path()).ok().flatten().map(|space| space.total);
        let cap = total.and_then(|total| usize::try_from(total / JOURNAL_FRACTION).ok());
        dir.handle
            .enable_group_commit(log.journal(host.journal_bytes.min(cap.unwrap_or(usize::MAX))));
    }

    /// Ids of the online directories.
    pub fn online_directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().filter(|dir| !dir.is_offline()).filter_map(|dir| dir.id).collect()
    }

    /// Ids of the failed directories, where known.
    pub fn offline_directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().filter(|dir| dir.is_offline()).filter_map(|dir| dir.id).collect()
    }

    /// Number of failed directories.
    pub fn offline_directory_count(&self) -> usize {
        self.dirs.iter().filter(|dir| dir.is_offline()).count()
    }

    /// Paths of all directories, in configured order.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.dirs.iter().map(|dir| dir.path.as_str())
    }

    /// Whether the directory at this path has failed.
    pub fn is_path_offline(&self, path: &str) -> bool {
        self.dirs.iter().any(|dir| dir.path == path && dir.is_offline())
    }

    /// Whether the directory at this path is cordoned, i.e. closed to new partitions.
    pub fn is_path_cordoned(&self, path: &str) -> bool {
        self.dirs.iter().any(|dir| dir.path == path && dir.is_cordoned())
    }

    /// Number of appends that the directory at this path has rejected since startup because of a resource shortage.
    pub fn rejected_appends(&self, path: &str) -> u64 {
        self.dirs
            .iter()
            .filter(|dir| dir.path == path)
            .map(|dir| dir.handle.rejected_appends())
            .sum()
    }

    /// Ids of the cordoned directories.
    pub fn cordoned_directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().filter(|dir| dir.is_cordoned()).filter_map(|dir| dir.id).collect()
    }

    /// Applies `cordoned.log.dirs`.
    pub fn set_cordoned(&self, cordoned: &[String]) {
        let mut changed = false;
        for dir in &self.dirs {
            let is_cordoned = cordoned.contains(&dir.path);
            changed |= dir.cordoned.swap(is_cordoned, Ordering::AcqRel) != is_cordoned;
        }
        if changed {
            self.heartbeat_soon.notify_one();
        }
    }

    /// Applies `num.io.threads`.
    pub fn set_io_threads(&self, threads: usize) {
        self.io_threads.set(threads);
    }

    /// Creates a loader whose limits follow `num.io.threads`.
    pub fn new_page_cache_loader(&self) -> PageCacheLoader {
        PageCacheLoader::new(self.io_threads.clone())
    }

    /// Whether every directory has a write or fsync that has been running for a second or more.
    pub fn are_all_slow(&self) -> bool {
        self.dirs.iter().all(|dir| dir.handle.is_slow())
    }

    /// Whether a directory's disk has recently limited the producers, and larger syncs would raise that limit.
    pub fn is_any_saturated(&self) -> bool {
        self.dirs.iter().any(|dir| dir.handle.is_saturated())
    }

    /// Like [`Self::is_any_saturated`], for one directory, and unaffected by the flusher's trials.
    pub fn is_path_saturated(&self, path: &str) -> bool {
        self.dirs.iter().any(|dir| dir.path == path && dir.handle.is_known_saturated())
    }

    fn dir_index_of(&self, id: DirectoryId) -> Option<usize> {
        self.dirs.iter().position(|dir| dir.id == Some(id))
    }

    /// The online directories that cannot accept appends, each with the resource it has run out of.
    pub fn shortages(&self) -> Vec<(&str, Shortage)> {
        let online = self.dirs.iter().filter(|dir| !dir.is_offline());
        online.filter_map(|dir| Some((dir.path.as_str(), dir.handle.shortage()?))).collect()
    }

    /// The state of each directory as reported to tools, in configured order.
    pub fn directory_views(&self) -> Vec<DirectoryView> {
        (0..self.dirs.len()).filter_map(|index| self.directory_view(index)).collect()
    }

    /// The state of the directory at this position of `log.dirs`. It calls the disk, unless that is known to hang.
    pub fn directory_view(&self, index: usize) -> Option<DirectoryView> {
        let view = |dir: &DataDir<S>| {
            let path = dir.path.clone();
            let log = match dir.if_online() {
                Some(log) if !dir.handle.is_hung() => log,
                _ => {
                    return DirectoryView {
                        path,
                        offline: true,
                        total_bytes: -1,
                        usable_bytes: -1,
                        ..Default::default()
                    };
                }
            };

            // Without writes, only this call can show that the directory hangs.
            let view = dir.handle.running_syncs().track(|| {
                DirectoryView::online(log.path(), dir.handle.shortage(), log.reserve().remaining())
            });
            DirectoryView { path, cordoned: dir.is_cordoned(), ..view }
        };
        self.dirs.get(index).map(view)
    }

    /// Broker epoch of the previous run, if it closed every directory cleanly.
    pub fn clean_shutdown_epoch(&self) -> Option<BrokerEpoch> {
        let first = self.dirs.first()?.previous_epoch?;
        self.dirs.iter().all(|dir| dir.previous_epoch == Some(first)).then_some(first)
    }

    /// Closes every partition, and writes the clean-shutdown marker to each directory where this succeeded. The
    /// `unclean` directory gets no marker; the caller passes the metadata log directory if that log failed to close.
    ///
    /// Returns false if a write failed during this call. Directories that are full or were already offline do not count.
    pub fn shut_down(&self, epoch: Option<BrokerEpoch>, unclean: Option<&Path>) -> bool {
        let was_online: Vec<bool> = self.dirs.iter().map(|dir| !dir.is_offline()).collect();
        let must_omit_epoch =
            epoch.is_some() && (self.has_lost_replicas_in_elr() || self.has_refetching_replicas());
        let epoch = if must_omit_epoch { None } else { epoch };

        let mut status = self.close_logs(unclean);
        self.close_journals(&mut status);
        // A log whose deletion still fails was never closed, and the next startup will find it under its original name.
        status.unclean.extend(self.finish_deletions());

        for dir_index in 0..self.dirs.len() {
            self.write_checkpoints(dir_index);
        }
        for (dir_index, dir) in self.dirs.iter().enumerate() {
            // Logs that the metadata has not mentioned yet were never checked.
            if !self.has_metadata.load(Ordering::Acquire) || !dir.are_all_logs_accounted_for() {
                status.unclean.insert(dir_index);
            }

            if status.is_clean(dir_index) && !self.mark_as_clean(dir_index, dir, epoch) {
                status.record_failure(dir_index);
            }
        }
        for dir_index in &status.unclean {
            self.store_sizes_without_marker(*dir_index, epoch);
        }

        let has_succeeded = |dir_index: usize, dir: &DataDir<S>| {
            let is_full = dir.handle.shortage() == Some(Shortage::Space);
            !dir.is_offline() && (is_full || !status.failed.contains(&dir_index))
        };
        let mut dirs = self.dirs.iter().enumerate().zip(was_online);
        dirs.all(|((dir_index, dir), was_online)| !was_online || has_succeeded(dir_index, dir))
    }

    /// Closes the moves and partitions, and finds the directories that must not get a clean-shutdown marker.
    fn close_logs(&self, unclean: Option<&Path>) -> ShutdownStatus {
        self.close_moves();
        for dir in &self.dirs {
            dir.handle.close();
        }

        let mut status = ShutdownStatus::default();
        for (dir_index, dir) in self.dirs.iter().enumerate() {
            if dir.is_offline()
                || dir.has_unclosed_log.load(Ordering::Acquire)
                || Some(Path::new(&dir.path)) == unclean
            {
                status.unclean.insert(dir_index);
            }
        }

        for (dir, shortage) in self.shortages() {
            if shortage == Shortage::Space {
                tracing::warn!(
                    dir,
                    "the disk is full: records are synced, but the next startup will recover the logs as after an \
                     unclean shutdown"
                );
            }
        }

        for dir_index in self.close_partitions() {
            status.record_failure(dir_index);
        }

        // Partitions that failed to open need the same checks at the next startup.
        status.unclean.extend(self.offline.lock().values().filter_map(OfflinePartition::dir_index));

        // The marker would also hide a power loss that no election has taken into account yet.
        for (dir_index, dir) in self.dirs.iter().enumerate() {
            if dir.lost_power && self.has_incomplete_replicas() {
                status.unclean.insert(dir_index);
            }
        }
        status
    }

    /// Removes the journals of the directories that are still clean.
    fn close_journals(&self, status: &mut ShutdownStatus) {
        for (dir_index, dir) in self.dirs.iter().enumerate() {
            if status.is_clean(dir_index)
                && let Err(error) = dir.handle.close_journal()
            {
                tracing::error!(dir = dir.path, %error, "failed to remove the journal");
                status.record_failure(dir_index);
            }
        }
    }

    /// Writes the log sizes and the clean-shutdown marker of a directory whose logs are all closed. Returns false if
    /// writing the checkpoints or the marker failed.
    fn mark_as_clean(
        &self,
        dir_index: usize,
        dir: &DataDir<S>,
        epoch: Option<BrokerEpoch>,
    ) -> bool {
        // The next startup trusts the checkpoints if it finds the marker, so they must have been written.
        if !dir.checkpoints.lock().last_writes_succeeded() {
            return false;
        }
        let Some(log) = dir.if_online() else { return true };

        self.store_sizes(dir_index, epoch, |_| true);
        if let Err(error) = log.write_clean_shutdown_marker(CleanShutdown { broker_epoch: epoch }) {
            tracing::error!(dir = dir.path, %error, "failed to write the clean-shutdown marker");
            return false;
        }
        true
    }
}

/// What a shutdown has found so far, by directory index.
#[derive(Default)]
struct ShutdownStatus {
    /// The directories that get no clean-shutdown marker.
    unclean: BTreeSet<usize>,
    /// The directories in which a write failed.
    failed: BTreeSet<usize>,
}

impl ShutdownStatus {
    fn is_clean(&self, dir_index: usize) -> bool {
        !self.unclean.contains(&dir_index)
    }

    fn record_failure(&mut self, dir_index: usize) {
        self.unclean.insert(dir_index);
        self.failed.insert(dir_index);
    }
}

/// Maximum size of a directory's journal in bytes, which it reaches only if many partitions get writes. A full journal file is
/// reused only after its partitions are synced, and the journal must hold all new writes until then: 1.5 s for 2,000
/// partitions on a disk with 3 ms per sync.
const JOURNAL_BYTES: usize = 512 << 20;
/// The journal may use at most `1 / JOURNAL_FRACTION` of its file system.
const JOURNAL_FRACTION: u64 = 8;
