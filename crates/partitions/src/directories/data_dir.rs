//! One log directory: what the last run left in it, and the recovery of its logs.
//!
//! It knows nothing of the partitions that are served.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_log::format::{EPOCHS_FILE, LOG_SUFFIX, PARTITION_METADATA_FILE, SWAP_SUFFIX};
use ottla_log::storage::if_exists;
use ottla_log::{
    Checkpoint, CleanShutdown, CorruptDetail, DirectoryError, FsStorage, LogDirectory, LogSizes,
    OpenError, OpenInfo, PartitionDirKind, PartitionLog, Priority, RecoveryReport, SegmentCheck,
    Shortage, Storage, UnrecoveredLog,
};
use ottla_sys::threads::{self, Mutex};
use ottla_types::{BrokerEpoch, DirectoryId, Offset, TopicId, TopicPartition, Uuid, WallTime};
use tokio::sync::Notify;

use super::checkpoints::Checkpoints;
use crate::directory::Directory;
use crate::partition::PartitionConfig;

/// Directory name of the metadata log, which the quorum's driver manages.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// File with the boot id of the operating system at the time when a broker last used the directory.
const BOOT_FILE: &str = "ottla-boot-id";

/// A locked log directory, and the content of its clean shutdown mark, which is removed.
#[derive(Debug)]
pub struct OpenedDirectory<S: Storage = FsStorage> {
    /// The directory.
    pub log: LogDirectory<S>,
    /// Content of its clean shutdown mark, if there was one.
    pub mark: Option<CleanShutdown>,
}

/// A configured log directory: opened, or the reason why that failed.
pub type Found<S = FsStorage> = (String, Result<OpenedDirectory<S>, io::Error>);

/// What all log directories of a broker are set up with.
pub(super) struct Setup<'a> {
    pub(super) alarm: &'a Arc<Notify>,
    /// How many partitions of each may keep files open.
    pub(super) most_open: usize,
    pub(super) cordoned: &'a [String],
    /// Names the current run of the operating system.
    pub(super) boot_id: Option<&'a [u8]>,
}

/// One log directory.
pub(super) struct DataDir<S: Storage> {
    pub(super) path: String,
    /// None if the directory could not be opened at the start.
    pub(super) log: Option<LogDirectory<S>>,
    pub(super) id: Option<DirectoryId>,
    pub(super) handle: Arc<Directory<S>>,
    pub(super) cordoned: AtomicBool,
    /// The operating system crashed or lost power while a broker used the directory.
    pub(super) lost_power: bool,
    /// The current boot id, until it is stored.
    boot_id: Mutex<Option<Vec<u8>>>,
    /// Logs that were cut at a gap which that power loss may have left.
    pub(super) cut_at_gap: Mutex<BTreeSet<TopicPartition>>,
    /// Whether the last run closed all logs.
    clean: bool,
    /// A future log was left with unsynced records, so no clean shutdown mark may be written.
    pub(super) has_unclosed_log: AtomicBool,
    /// Broker epoch in the clean shutdown mark, if there was one.
    pub(super) previous_epoch: Option<BrokerEpoch>,
    pub(super) left: Mutex<Left>,
    pub(super) checkpoints: Mutex<Checkpoints>,
}

/// The logs of the last run that no partition has claimed yet.
#[derive(Default)]
pub(super) struct Left {
    pub(super) partitions: BTreeMap<TopicPartition, PathBuf>,
    /// Logs of unfinished moves from another directory.
    pub(super) futures: BTreeMap<TopicPartition, PathBuf>,
    /// Further future logs of partitions that have one already.
    pub(super) surplus: Vec<(TopicPartition, PathBuf)>,
    /// Partitions whose name is taken by something that is no directory.
    pub(super) unreachable: Vec<TopicPartition>,
    /// The sizes at a clean shutdown, until the logs are opened.
    pub(super) sizes: LogSizes,
}

impl Left {
    /// The future logs, or the others.
    pub(super) fn logs(&mut self, future: bool) -> &mut BTreeMap<TopicPartition, PathBuf> {
        if future { &mut self.futures } else { &mut self.partitions }
    }
}

/// The directory of a partition, with what the checkpoints say of it.
#[derive(Clone)]
pub(super) struct FoundLog {
    /// Position of its log directory.
    pub(super) place: usize,
    pub(super) path: PathBuf,
    pub(super) info: OpenInfo,
    /// It is the copy of a move that a crash has interrupted between its two renames, and the only log that is left.
    pub(super) future: bool,
    /// Whether other brokers have replicas of it.
    pub(super) is_replicated: bool,
    /// Whether it is known to have lost bytes, so that no gap between its segments is taken for compaction's.
    pub(super) has_shrunk: bool,
    /// Whether its size was found to differ from that at the clean shutdown.
    pub(super) has_changed: bool,
}

impl<S: Storage> DataDir<S> {
    pub(super) fn new(
        place: usize,
        (path, found): Found<S>,
        setup: &Setup<'_>,
    ) -> Result<Self, DirectoryError> {
        let disk = |source| DirectoryError::Disk { path: PathBuf::from(&path), source };
        let handle = Directory::start(place, path.clone(), setup.alarm.clone(), setup.most_open);
        let handle = Arc::new(handle.map_err(disk)?);
        let read = found.map_err(disk).and_then(|opened| {
            let mut read = (read_left(&opened.log)?, Checkpoints::read(&opened.log)?);
            read.0.sizes = opened.log.read_sizes()?;
            // Only now, because deleted partitions have just freed space.
            opened.log.reserve().establish().map_err(disk)?;
            Ok((opened, read))
        });
        let (opened, (left, checkpoints)) = match read {
            Ok((opened, read)) => (Some(opened), read),
            Err(DirectoryError::Disk { source, .. }) if Shortage::of(&source).is_none() => {
                handle.report(&source);
                (None, Default::default())
            }
            Err(other) => {
                handle.close();
                return Err(other);
            }
        };
        let mark = opened.as_ref().and_then(|opened| opened.mark);
        let log = opened.map(|opened| opened.log);
        let stored = log
            .as_ref()
            .and_then(|log| log.storage().read_small(&log.path().join(BOOT_FILE)).ok()?);
        let boot_id = setup.boot_id.filter(|id| stored.as_deref() != Some(id)).map(<[u8]>::to_vec);
        let dir = Self {
            cordoned: AtomicBool::new(setup.cordoned.contains(&path)),
            path,
            id: log.as_ref().and_then(|log| log.meta()?.directory_id),
            log,
            handle,
            lost_power: stored.is_some() && boot_id.is_some() && mark.is_none(),
            boot_id: Mutex::new(boot_id),
            cut_at_gap: Mutex::default(),
            clean: mark.is_some(),
            has_unclosed_log: AtomicBool::new(false),
            previous_epoch: mark.and_then(|mark| mark.broker_epoch),
            left: Mutex::new(left),
            checkpoints: Mutex::new(checkpoints),
        };
        if !dir.lost_power {
            dir.store_boot_id();
        }
        Ok(dir)
    }

    /// Records that this run of the operating system uses the directory. After a power loss this waits until all its
    /// consequences are dealt with, so that a crash before that does not hide it from the next start.
    pub(super) fn store_boot_id(&self) {
        let mut due = self.boot_id.lock();
        let Some((log, id)) = self.online().zip(due.as_ref()) else { return };
        let store = || log.storage().replace_small(&log.path().join(BOOT_FILE), id);
        match log.reserve().retry(Priority::Housekeeping, store) {
            Ok(()) => *due = None,
            Err(error) => self.handle.report(&error),
        }
    }

    pub(super) fn has_unstored_boot_id(&self) -> bool {
        self.boot_id.lock().is_some()
    }

    /// Whether every log that was found has been checked or set aside. One behind a dangling link was not, which matters
    /// only after a crash.
    pub(super) fn is_checked(&self) -> bool {
        let left = self.left.lock();
        left.partitions.is_empty()
            && left.futures.is_empty()
            && (self.clean || left.unreachable.is_empty())
    }

    pub(super) fn is_offline(&self) -> bool {
        self.log.is_none() || self.handle.is_failed()
    }

    /// The directory, unless it has failed.
    pub(super) fn online(&self) -> Option<&LogDirectory<S>> {
        self.log.as_ref().filter(|_| !self.handle.is_failed())
    }

    /// The error for whatever needs this directory while it is offline.
    pub(super) fn offline_error(&self) -> DirectoryError {
        let source = io::Error::other("the log directory is offline");
        DirectoryError::Disk { path: PathBuf::from(&self.path), source }
    }

    pub(super) fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Acquire)
    }

    /// Passes on the system's error that is the cause of another one, if there is one.
    pub(super) fn report(&self, error: &(dyn std::error::Error + 'static)) {
        if let Some(source) = error.source().and_then(|source| source.downcast_ref()) {
            self.handle.report(source);
        }
    }

    /// What the checkpoints say of a partition of the last run.
    pub(super) fn info(
        &self,
        partition: TopicPartition,
        topic_id: TopicId,
        config: &PartitionConfig,
        now: WallTime,
    ) -> OpenInfo {
        let checkpoints = self.checkpoints.lock();
        let offset = |which| checkpoints.get(which, &partition).unwrap_or_default();
        OpenInfo {
            recovery_point: offset(Checkpoint::RecoveryPoints),
            log_start: offset(Checkpoint::LogStarts),
            partition,
            topic_id: Some(topic_id),
            clean: self.clean,
            config: config.log.clone(),
            accept_damage: false,
            now,
        }
    }

    /// Whether the segments were removed from a partition's directory, so that it counts as missing. The checkpoints
    /// cannot show that if they are older than the first record, or belong to a deleted topic.
    pub(super) fn was_emptied(&self, found: &FoundLog) -> bool {
        let has_start = Offset::ZERO < found.info.log_start;
        let log = self.online().filter(|_| !self.clean || has_start);
        // Recovery meets an error again, and reports it.
        let Some(Ok(entries)) = log.map(|log| log.storage().list(&found.path)) else {
            return false;
        };
        let has = |suffix| entries.iter().any(|entry| entry.name.ends_with(suffix));
        // A crash may leave no segment after retention, which checkpoints the log start offset first, and while a follower
        // starts over, which removes the leader epochs first.
        let had_records = has(EPOCHS_FILE) && !has_start;
        !has(LOG_SUFFIX) && !has(SWAP_SUFFIX) && (had_records || !has(PARTITION_METADATA_FILE))
    }

    /// Opens a partition, and checks its segments with so many threads. Returns none if the directory has records
    /// without a topic id: as in Kafka they are not served, because they may be those of a deleted topic.
    pub(super) fn recover(
        &self,
        found: &FoundLog,
        threads: u32,
    ) -> Result<Option<PartitionLog<S>>, OpenError> {
        let storage = self.online().ok_or_else(|| open_error(self.offline_error()))?.storage();
        let recover = |keeps_torn_tail: bool| {
            let log =
                UnrecoveredLog::open(storage.clone(), found.path.clone(), found.info.clone())?;
            if log.topic_id().is_none() && !log.is_blank()? {
                return Ok(None);
            }
            let log =
                if self.lost_power || found.has_shrunk { log.after_power_loss() } else { log };
            let log = if keeps_torn_tail { log } else { log.discarding_torn_tail() };
            log.recover_with(|checks| check(checks, threads)).map(Some)
        };
        let recovered = match self.handle.with_reserve(Priority::Housekeeping, || recover(true)) {
            // Retention cannot free the space of a partition that is not open.
            Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
                recover(false).inspect(|_| {
                    tracing::warn!(partition = %found.info.partition, "recovered on a full disk: an incomplete last write, if there was one, is not quarantined");
                })
            }
            recovered => recovered,
        };
        match recovered {
            Ok(recovered) => Ok(recovered.map(|(log, report)| {
                log_recovery(&log, &report, &found.info);
                log
            })),
            // Unsynced pages reach the disk in any order. The batches after the gap are quarantined. A log that has shrunk
            // was synced, and its gap may be compaction's: it is cut only once another replica leads.
            Err(error)
                if self.lost_power
                    && !found.has_shrunk
                    && !found.info.accept_damage
                    && is_after_recovery_point(&error) =>
            {
                let mut found = found.clone();
                found.info.accept_damage = true;
                tracing::warn!(partition = %found.info.partition, %error, "the power failed, and the log has a gap after its recovery point; it is cut there");
                self.cut_at_gap.lock().insert(found.info.partition.clone());
                self.recover(&found, threads)
            }
            Err(error) => {
                self.report(&error);
                Err(error)
            }
        }
    }

    /// Opens a log without its corrupt part, whose bytes are kept in another file. If that fails too, there is none.
    pub(super) fn recover_without_corruption(
        &self,
        found: &FoundLog,
        threads: u32,
    ) -> Result<Option<PartitionLog<S>>, OpenError> {
        let mut found = found.clone();
        found.info.accept_damage = true;
        let mut opened = self.recover(&found, threads);
        if matches!(opened, Err(OpenError::Corrupt { .. })) {
            // After a clean shutdown the corrupt part would not be checked, so everything is read.
            (found.info.clean, found.info.recovery_point) = (false, Offset::ZERO);
            opened = self.recover(&found, threads);
        }
        let partition = &found.info.partition;
        match opened {
            Ok(log) => {
                if let Some(end) = log.as_ref().map(PartitionLog::end_offset) {
                    tracing::warn!(%partition, %end, "the damaged part of a log is given up and fetched again");
                }
                Ok(log)
            }
            Err(error @ OpenError::Disk { .. }) => Err(error),
            Err(error) => {
                tracing::warn!(%partition, %error, "a damaged log is given up and fetched anew");
                Ok(None)
            }
        }
    }

    /// Where a directory is now, after an attempt to open it has failed that may have renamed it. None if that was to
    /// `-stray`.
    pub(super) fn locate(&self, mut found: Box<FoundLog>) -> Option<Box<FoundLog>> {
        let Some(log) = self.online() else { return Some(found) };
        let is_gone = |path: &Path| matches!(if_exists(log.storage().list(path)), Ok(None));
        if found.future && is_gone(&found.path) {
            (found.path, found.future) = (log.partition_path(&found.info.partition), false);
        }
        (!is_gone(&found.path)).then_some(found)
    }

    /// Renames a partition's directory to `-stray`.
    pub(super) fn set_stray(
        &self,
        partition: &TopicPartition,
        path: &Path,
    ) -> Result<(), OpenError> {
        let log = self.online().ok_or_else(|| open_error(self.offline_error()))?;
        match log.set_stray(partition, path, Uuid(ottla_sys::random_bytes())) {
            Ok(path) => {
                tracing::warn!(%partition, path = %path.display(), "a directory is kept as -stray: it is not the log of a current replica (another topic id, none, or an incomplete copy)");
                Ok(())
            }
            // The operator has removed it since the start.
            Err(DirectoryError::Disk { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Ok(())
            }
            Err(error) => {
                tracing::error!(%partition, %error, "a directory cannot be renamed");
                self.report(&error);
                Err(open_error(error))
            }
        }
    }
}

/// The same error, as that of a partition which cannot be opened.
pub(super) fn open_error(error: DirectoryError) -> OpenError {
    match error {
        DirectoryError::Disk { path, source } => OpenError::Disk { path, source },
        other => OpenError::Disk { path: PathBuf::new(), source: io::Error::other(other) },
    }
}

fn is_after_recovery_point(error: &OpenError) -> bool {
    matches!(error, OpenError::Corrupt { detail, .. } if *detail != CorruptDetail::BeforeRecoveryPoint)
}

fn read_left<S: Storage>(log: &LogDirectory<S>) -> Result<Left, DirectoryError> {
    let (dirs, unreachable) = log.scan()?;
    let mut left = Left { unreachable, ..Left::default() };
    for dir in dirs {
        match dir.kind {
            PartitionDirKind::Live(partition) if &*partition.topic != METADATA_TOPIC => {
                left.partitions.insert(partition, dir.path);
            }
            PartitionDirKind::Future(partition) => {
                let other = left.futures.insert(partition.clone(), dir.path);
                left.surplus.extend(other.map(|path| (partition, path)));
            }
            PartitionDirKind::Deleted => {
                if let Err(error) = log.storage().remove_dir_all(&dir.path) {
                    tracing::warn!(path = %dir.path.display(), %error, "cannot be removed");
                }
            }
            PartitionDirKind::Live(_) | PartitionDirKind::Stray => {}
        }
    }
    Ok(left)
}

/// Checks segments on several threads; usually there is only one segment.
fn check<S: Storage>(checks: &mut [SegmentCheck<S>], threads: u32) {
    let helpers = (1..threads).take(checks.len().saturating_sub(1));
    let queue = Mutex::new(checks.iter_mut());
    let work = || {
        loop {
            let next = queue.lock().next();
            let Some(next) = next else { return };
            SegmentCheck::run(next);
        }
    };
    threads::with_helpers("recovery", helpers, |_| work(), work);
}

fn log_recovery<S: Storage>(log: &PartitionLog<S>, report: &RecoveryReport, info: &OpenInfo) {
    let (partition, end) = (log.topic_partition(), log.end_offset());
    let (bytes, kept) = (report.truncated_bytes, &report.quarantined);
    if 0 < bytes && end == info.log_start && Offset::ZERO < end {
        tracing::warn!(%partition, %end, bytes, ?kept, "all records are before the checkpointed log start offset; they are quarantined");
    } else if 0 < bytes && info.accept_damage {
        tracing::warn!(%partition, %end, bytes, ?kept, "the log was cut at a gap or a corrupt batch; the rest is quarantined");
    } else if 0 < bytes {
        // These records were never acknowledged.
        tracing::info!(%partition, bytes, ?kept, "the beginning of a write that the last run did not complete was cut off");
    }
    if let Some(expected) = report.ends_before {
        tracing::error!(%partition, %end, %expected, "the log has lost records that were synced");
    }
}
