//! The log directories, and the replicas in them.
//!
//! It opens the partitions that were found at the start, creates new ones, and removes deleted ones, as the metadata
//! says. A directory of which the metadata knows nothing at the start is not deleted, but renamed to `-stray`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_links::NodeContext;
use ottla_log::{CleanShutdown, DirectoryError, FsStorage, Shortage, Storage};
use ottla_metadata::controller::LogCondition;
use ottla_metrics::table;
use ottla_sys::threads::Mutex;
use ottla_types::{BrokerEpoch, DirectoryId, MonoTime, Offset};
use tokio::sync::Notify;

use crate::partitions::{PartitionId, Partitions};
use crate::stats::BrokerTopicStats;

mod assignments;
mod checkpoints;
mod damage;
mod data_dir;
mod delete;
mod failures;
mod find;
mod lacking;
mod mover_signal;
mod moves;
mod offline;
mod open;
mod shortages;
mod sizes;
mod truncation;
mod upkeep;

pub use assignments::Assignment;
pub(crate) use assignments::starved_replicas;
use data_dir::{DataDir, Setup};
pub use data_dir::{Found, METADATA_TOPIC, OpenedDirectory};
use delete::{Deletion, Trash};
pub(crate) use moves::Step;
pub use moves::{MoveError, MoveView};
use offline::Offline;
pub use truncation::{Cut, Cuts};

/// What the log directories take from the machine that they are on.
#[derive(Clone, Debug)]
pub struct Machine {
    /// Names the current run of the operating system, if it has such an id.
    pub boot_id: Option<Vec<u8>>,
    /// How many partitions may keep a file open.
    pub open_partitions_max: usize,
    /// How many may do so while their syncs are due.
    pub open_partitions_hard_max: usize,
    /// Maximum size of each directory's journal in bytes.
    pub journal_bytes: usize,
}

impl Machine {
    /// The machine that this process runs on.
    pub fn local() -> Self {
        let limit = ottla_sys::open_files_max().unwrap_or(u64::MAX);
        let files = limit.min(MOST_OPEN);
        Self {
            boot_id: std::fs::read("/proc/sys/kernel/random/boot_id").ok(),
            // The other half is for connections, and for files that are read.
            open_partitions_max: usize::try_from(files / 2).unwrap_or(usize::MAX),
            open_partitions_hard_max: usize::try_from(limit / 8 * 5).unwrap_or(usize::MAX),
            journal_bytes: JOURNAL_BYTES,
        }
    }
}

/// State of a log directory for tools.
#[derive(Clone, Debug, Default)]
pub struct DirectoryView {
    /// Where it is, as configured.
    pub path: String,
    /// Whether it has failed.
    pub offline: bool,
    /// Whether it gets no new partitions.
    pub cordoned: bool,
    /// Size of its file system, or -1.
    pub total_bytes: i64,
    /// Free space of its file system, or -1. It is 0 while the directory is full, which a quota may cause, too.
    pub usable_bytes: i64,
    /// What keeps it from taking records, if anything does.
    pub shortage: Option<Shortage>,
    /// Reserved space that has not been released.
    pub reserved_bytes: u64,
}

impl DirectoryView {
    /// Describes a directory that is in service, with the size of its file system.
    pub fn online(path: &Path, shortage: Option<Shortage>, reserved_bytes: u64) -> Self {
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (space, is_full) =
            (ottla_sys::disk_space(path).ok(), shortage == Some(Shortage::Space));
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
    /// Partitions that cannot be served.
    offline: Mutex<BTreeMap<PartitionId, Offline<S>>>,
    /// Partitions with damaged records that are still served, with the start of the damaged segment.
    damaged: Mutex<BTreeMap<PartitionId, Offset>>,
    /// Served replicas whose log may lack committed records. They are removed when the partition has a leader.
    lacking: Mutex<BTreeMap<PartitionId, LogCondition>>,
    /// Replicated partitions that have no leader.
    leaderless: Mutex<BTreeSet<PartitionId>>,
    /// Served partitions whose recovery or repair is to be tried again.
    retry: Mutex<BTreeSet<PartitionId>>,
    retry_due: Notify,
    deletions: Mutex<Vec<Deletion>>,
    trash: Mutex<Vec<(MonoTime, Trash<S>)>>,
    /// Held from collecting the lines of a checkpoint until it is written.
    checkpointing: Mutex<()>,
    checkpoints_due: AtomicBool,
    /// The first metadata has been applied.
    has_metadata: AtomicBool,
    /// Logs that the metadata does not know have been set aside.
    strays_set: AtomicBool,
    assignments: assignments::Assignments,
    moves: moves::Moves<S>,
    /// Notified when a directory fails, or a partition has met a shortage.
    alarm: Arc<Notify>,
    /// Notified when the controller must learn of directories before the next heartbeat is due.
    pub beat_soon: Notify,
    /// Whether the failure of each directory has been handled.
    handled: Mutex<Vec<bool>>,
    /// A large change of the metadata was applied, after which free memory can be returned to the system.
    metadata_loaded: AtomicBool,
}

impl<S: Storage> LogDirectories<S> {
    /// Takes over the opened directories, and starts a flusher for each.
    ///
    /// # Errors
    /// A checkpoint is malformed, or the system cannot start a thread.
    pub(crate) fn open(
        node: Arc<NodeContext>,
        partitions: Arc<Partitions<S>>,
        stats: Arc<BrokerTopicStats>,
        dirs: Vec<Found<S>>,
        machine: &Machine,
    ) -> Result<Self, DirectoryError> {
        let times = node.metrics.histogram(&table::LOG_FLUSH_TIME, &[]);
        let (alarm, config) = (Arc::new(Notify::new()), node.config.load_full());
        let setup = Setup {
            alarm: &alarm,
            most_open: machine.open_partitions_max / dirs.len().max(1),
            cordoned: &config.dirs.cordoned_log_dirs,
            boot_id: machine.boot_id.as_deref(),
        };
        let mut opened: Vec<DataDir<S>> = Vec::new();
        for (place, found) in dirs.into_iter().enumerate() {
            let dir = DataDir::new(place, found, &setup);
            opened.push(dir.inspect_err(|_| opened.iter().for_each(|dir| dir.handle.close()))?);
        }
        for dir in &opened {
            dir.handle.measure_syncs(times.clone());
            dir.handle.open_files().set_hard_limit(machine.open_partitions_hard_max / opened.len());
            let Some(log) = &dir.log else { continue };
            if let Some(folded) = log.folded() {
                let (dir, segments, bytes) = (&dir.path, folded.segments, folded.bytes);
                tracing::info!(dir, segments, bytes, "the journal was put back after a crash");
            }
            for path in log.quarantined().iter().map(|path| path.display()) {
                tracing::warn!(%path, "batches in the journal do not continue their segment; they are quarantined, and the segment is unchanged");
            }
            dir.handle.set_reserve(log.reserve().clone(), log.storage().clone());
            // On a small disk the journal would take most of the space, because each commit takes a block.
            let total = log.storage().space(log.path()).ok().flatten().map(|space| space.total);
            let share = total.and_then(|total| usize::try_from(total / JOURNAL_FRACTION).ok());
            dir.handle
                .share_syncs(log.journal(machine.journal_bytes.min(share.unwrap_or(usize::MAX))));
        }
        let handled = Mutex::new(vec![false; opened.len()]);
        Ok(Self {
            node,
            partitions,
            stats,
            dirs: opened,
            offline: Mutex::default(),
            damaged: Mutex::default(),
            lacking: Mutex::default(),
            leaderless: Mutex::default(),
            retry: Mutex::default(),
            retry_due: Notify::new(),
            deletions: Mutex::default(),
            trash: Mutex::default(),
            checkpointing: Mutex::default(),
            checkpoints_due: AtomicBool::new(false),
            has_metadata: AtomicBool::new(false),
            strays_set: AtomicBool::new(false),
            assignments: assignments::Assignments::default(),
            moves: moves::Moves::default(),
            alarm,
            beat_soon: Notify::new(),
            handled,
            metadata_loaded: AtomicBool::new(false),
        })
    }

    /// Ids of the directories that work.
    pub fn online_directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().filter(|dir| !dir.is_offline()).filter_map(|dir| dir.id).collect()
    }

    /// Ids of the failed directories, as far as they are known.
    pub fn offline_directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().filter(|dir| dir.is_offline()).filter_map(|dir| dir.id).collect()
    }

    /// How many directories have failed.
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

    /// Whether the directory at this path is cordoned: it gets no new partitions.
    pub fn is_path_cordoned(&self, path: &str) -> bool {
        self.dirs.iter().any(|dir| dir.path == path && dir.is_cordoned())
    }

    /// Appends that the directory at this path has rejected because of a shortage since the start.
    pub fn rejected_appends(&self, path: &str) -> u64 {
        self.dirs.iter().filter(|dir| dir.path == path).map(|dir| dir.handle.rejected()).sum()
    }

    /// Ids of the cordoned directories.
    pub fn cordoned_directories(&self) -> Vec<DirectoryId> {
        self.dirs.iter().filter(|dir| dir.is_cordoned()).filter_map(|dir| dir.id).collect()
    }

    /// Applies `cordoned.log.dirs`.
    pub fn set_cordoned(&self, cordoned: &[String]) {
        let mut changed = false;
        for dir in &self.dirs {
            let wanted = cordoned.contains(&dir.path);
            changed |= dir.cordoned.swap(wanted, Ordering::AcqRel) != wanted;
        }
        if changed {
            self.beat_soon.notify_one();
        }
    }

    /// Position of the directory with this id.
    fn place_of(&self, id: DirectoryId) -> Option<usize> {
        self.dirs.iter().position(|dir| dir.id == Some(id))
    }

    /// The directories in service that cannot take records, and what they lack.
    pub fn shortages(&self) -> Vec<(&str, Shortage)> {
        let online = self.dirs.iter().filter(|dir| !dir.is_offline());
        online.filter_map(|dir| Some((dir.path.as_str(), dir.handle.shortage()?))).collect()
    }

    /// State of the directories for tools, in configured order.
    pub fn views(&self) -> Vec<DirectoryView> {
        let view = |dir: &DataDir<S>| {
            let path = dir.path.clone();
            let Some(log) = dir.online() else {
                return DirectoryView {
                    path,
                    offline: true,
                    total_bytes: -1,
                    usable_bytes: -1,
                    ..Default::default()
                };
            };
            let view =
                DirectoryView::online(log.path(), dir.handle.shortage(), log.reserve().remaining());
            DirectoryView { path, cordoned: dir.is_cordoned(), ..view }
        };
        self.dirs.iter().map(view).collect()
    }

    /// Broker epoch of the last run, if it closed every directory cleanly.
    pub fn previous_epoch(&self) -> Option<BrokerEpoch> {
        let first = self.dirs.first()?.previous_epoch?;
        self.dirs.iter().all(|dir| dir.previous_epoch == Some(first)).then_some(first)
    }

    /// Closes every partition, and writes the clean shutdown mark to the directories where this succeeded. `unclean`
    /// names a directory in which something else could not be closed.
    pub fn shut_down(&self, epoch: Option<BrokerEpoch>, unclean: Option<&Path>) {
        let epoch = epoch.filter(|_| !self.has_falsely_eligible_replicas());
        self.close_moves();
        for dir in &self.dirs {
            dir.handle.close();
        }
        let may_be_clean = |dir: &DataDir<S>| {
            !dir.is_offline()
                && !dir.has_unclosed_log.load(Ordering::Acquire)
                && Some(Path::new(&dir.path)) != unclean
        };
        let mut clean: Vec<bool> = self.dirs.iter().map(may_be_clean).collect();
        for (dir, _) in self.shortages().into_iter().filter(|(_, it)| *it == Shortage::Space) {
            tracing::warn!(
                dir,
                "the disk is full: records are synced, but the next start recovers the logs as after a crash"
            );
        }
        for partition in self.partitions.all() {
            if !partition.close()
                && let Some(clean) = clean.get_mut(partition.directory())
            {
                *clean = false;
            }
        }
        // Partitions that could not be opened must be checked as thoroughly at the next start, so their directories get
        // no mark.
        for place in self.offline.lock().values().filter_map(Offline::place) {
            if let Some(clean) = clean.get_mut(place) {
                *clean = false;
            }
        }
        for (dir, clean) in self.dirs.iter().zip(&mut clean).filter(|(_, clean)| **clean) {
            if let Err(error) = dir.handle.close_journal() {
                tracing::error!(dir = dir.path, %error, "cannot remove the journal");
                *clean = false;
            }
        }
        // A deleted log was not closed, and the next start may find it under its own name.
        for place in self.finish_deletions() {
            clean.get_mut(place).into_iter().for_each(|clean| *clean = false);
        }
        self.write_checkpoints();
        for ((place, dir), _) in self.dirs.iter().enumerate().zip(clean).filter(|(_, clean)| *clean)
        {
            // A directory with logs that the metadata has not mentioned yet stays unclean: they were not checked.
            let checked = self.has_metadata.load(Ordering::Acquire) && dir.is_checked();
            // A clean start trusts the checkpoints.
            let done = checked && dir.checkpoints.lock().are_written();
            let Some(log) = dir.online().filter(|_| done) else { continue };
            if let Err(error) = self.store_sizes(place, log, epoch) {
                tracing::warn!(dir = dir.path, %error, "cannot store the sizes of the logs");
            }
            if let Err(error) = log.write_clean_mark(CleanShutdown { broker_epoch: epoch }) {
                tracing::error!(dir = dir.path, %error, "cannot write the clean shutdown mark");
            }
        }
    }
}

/// Maximum number of bytes of a directory's journal. While one file of it is written, the partitions with records in
/// the full ones are synced: 2,000 partitions on a disk that needs 3 ms for a sync take one and a half seconds.
const JOURNAL_BYTES: usize = 128 << 20;
/// The journal takes at most this fraction of its file system.
const JOURNAL_FRACTION: u64 = 8;

/// More open files than this gain nothing: opening one takes microseconds.
const MOST_OPEN: u64 = 20_000;
