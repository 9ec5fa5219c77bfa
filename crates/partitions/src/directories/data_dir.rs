//! A single log directory: what the previous run left in it, and the recovery of its logs.
//!
//! This module is independent of the partitions being served.

mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_log::format::{EPOCHS_FILE, LOG_SUFFIX, PARTITION_METADATA_FILE, SWAP_SUFFIX};
use ottla_log::storage::if_exists;
use ottla_log::{
    Checkpoint, CleanShutdown, DirectoryError, FsStorage, LogDirectory, LogError, LogSizes,
    OpenError, OpenInfo, PartitionDirKind, PartitionLog, Priority, Shortage, Storage,
};
use ottla_sys::threads::Mutex;
use ottla_types::{BrokerEpoch, DirectoryId, Offset, TopicId, TopicPartition, Uuid, WallTime};
use tokio::sync::Notify;

use super::checkpoints::Checkpoints;
use crate::directory::DirectoryHandle;
use crate::partition::PartitionConfig;

/// Directory name of the metadata log, which is managed by the quorum driver.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// File that stores the operating system's boot id from when a broker last used the directory.
const BOOT_FILE: &str = "ottla-boot-id";

/// Exists from the recovery that has found a failed write until the elections have taken that into account.
const FAILED_WRITES_FILE: &str = "ottla-failed-writes";

/// A file in a directory that may have been restored from a backup, until elections have taken that into account.
const RESTORED_FILE: &str = "ottla-restored";

/// A locked log directory. Its clean-shutdown marker has been read and removed from disk.
#[derive(Debug)]
pub struct OpenedDirectory<S: Storage = FsStorage> {
    /// The directory.
    pub log: LogDirectory<S>,
    /// Contents of the clean-shutdown marker, if there was one.
    pub clean_marker: Option<CleanShutdown>,
}

impl<S: Storage> OpenedDirectory<S> {
    /// Removes the clean-shutdown markers, so that a later crash is detected at the next startup.
    ///
    /// A marker that is older than another one is the only evidence of a restored disk. It is renamed first, which
    /// survives a crash and needs no space.
    ///
    /// # Errors
    /// If a disk fails, `on_error` gets its directory. It either returns the error, or the directory is left out.
    pub fn take_markers(
        logs: Vec<LogDirectory<S>>,
        mut on_error: impl FnMut(&Path, DirectoryError) -> Result<(), DirectoryError>,
    ) -> Result<Vec<Self>, DirectoryError> {
        let mut found = Vec::new();
        for log in logs {
            match log.clean_shutdown_marker() {
                Ok(clean_marker) => found.push(Self { log, clean_marker }),
                Err(error) => on_error(log.path(), error)?,
            }
        }

        let epoch = |dir: &Self| dir.clean_marker?.broker_epoch;
        let newest_epoch = found.iter().filter_map(epoch).max();
        let is_outdated = |dir: &Self| epoch(dir).is_some_and(|epoch| Some(epoch) < newest_epoch);

        let mut usable = Vec::new();
        for dir in found {
            // A failing disk has an old marker too, because the last startup could not remove it.
            if is_outdated(&dir)
                && let Err(error) = dir.log.rename_clean_shutdown_marker(RESTORED_FILE)
            {
                on_error(dir.log.path(), error)?;
            } else {
                usable.push(dir);
            }
        }

        let mut opened = Vec::new();
        for dir in usable {
            match dir.log.take_clean_shutdown_marker() {
                Ok(_) => opened.push(dir),
                Err(error) => on_error(dir.log.path(), error)?,
            }
        }
        Ok(opened)
    }
}

/// A configured log directory's path, and the result of opening it.
pub type ConfiguredDirectory<S = FsStorage> = (String, Result<OpenedDirectory<S>, io::Error>);

/// Settings shared by all log directories of a broker.
pub(super) struct DataDirSetup<'a> {
    pub(super) alarm: &'a Arc<Notify>,
    /// Maximum number of partitions per directory that may keep files open.
    pub(super) max_open_partitions: usize,
    pub(super) cordoned: &'a [String],
    /// The operating system's current boot id.
    pub(super) boot_id: Option<&'a [u8]>,
}

pub(super) struct DataDir<S: Storage> {
    pub(super) path: String,
    /// `None` if the directory failed to open at startup.
    pub(super) log: Option<LogDirectory<S>>,
    pub(super) id: Option<DirectoryId>,
    pub(super) handle: Arc<DirectoryHandle<S>>,
    pub(super) cordoned: AtomicBool,
    /// Whether the operating system crashed or lost power while a broker was using the directory.
    pub(super) lost_power: bool,
    has_failed_writes: AtomicBool,
    /// The current boot id if it still has to be written to [`BOOT_FILE`], otherwise `None`.
    boot_id: Mutex<Option<Vec<u8>>>,
    /// Logs that were truncated at a gap that the power loss or a failed write may have caused.
    pub(super) truncated_at_gap: Mutex<BTreeSet<TopicPartition>>,
    /// Whether the previous run closed all logs.
    pub(super) clean: bool,
    /// Whether no earlier run of Ottla has used the directory.
    pub(super) is_new: bool,
    /// A future log was left with unsynced records, so the clean-shutdown marker must not be written.
    pub(super) has_unclosed_log: AtomicBool,
    /// Broker epoch in the clean-shutdown marker, if there was one.
    pub(super) previous_epoch: Option<BrokerEpoch>,
    /// The last shutdown that has left a marker or sizes. It differs between directories if one was absent from it.
    pub(super) last_shutdown: Option<CleanShutdown>,
    /// Whether the directory has [`RESTORED_FILE`].
    is_restored: AtomicBool,
    pub(super) unclaimed: Mutex<UnclaimedLogs>,
    /// The `-stray` directories of partitions, which only the operator removes.
    pub(super) strays: Mutex<BTreeSet<PathBuf>>,
    pub(super) checkpoints: Mutex<Checkpoints>,
}

/// Logs from the previous run that no partition has claimed yet.
#[derive(Default)]
pub(super) struct UnclaimedLogs {
    pub(super) partitions: BTreeMap<TopicPartition, PathBuf>,
    /// Future logs of unfinished moves from another directory.
    pub(super) futures: BTreeMap<TopicPartition, PathBuf>,
    /// Extra future logs of partitions that already have one.
    pub(super) extra_futures: Vec<(TopicPartition, PathBuf)>,
    /// Partitions whose path exists but is not a directory.
    pub(super) unreachable: Vec<TopicPartition>,
    /// Log sizes recorded at the shutdown, kept until the logs are opened.
    pub(super) sizes: LogSizes,
    /// Moved to [`DataDir::strays`] at startup.
    strays: BTreeSet<PathBuf>,
}

impl UnclaimedLogs {
    pub(super) fn contains(&self, name: &TopicPartition) -> bool {
        self.partitions.contains_key(name)
            || self.futures.contains_key(name)
            || self.unreachable.contains(name)
    }

    /// Returns the future logs if `future` is set, otherwise the current logs.
    pub(super) fn logs(&mut self, future: bool) -> &mut BTreeMap<TopicPartition, PathBuf> {
        if future { &mut self.futures } else { &mut self.partitions }
    }
}

/// A partition directory found on disk, with its checkpointed state.
#[derive(Clone)]
pub(super) struct FoundLog {
    /// Index of its log directory.
    pub(super) dir_index: usize,
    pub(super) path: PathBuf,
    pub(super) info: OpenInfo,
    /// Whether this is the future log of a move that crashed between its two renames, and is the only log left.
    pub(super) future: bool,
    /// Whether the partition has replicas on other brokers.
    pub(super) is_replicated: bool,
    pub(super) is_tiered: bool,
    /// Batches with a lower leader epoch are mirrored.
    pub(super) first_own_epoch: ottla_types::LeaderEpoch,
    /// Whether the log is known to have lost bytes, in which case gaps between its segments are not attributed to
    /// compaction.
    pub(super) has_shrunk: bool,
    /// Whether the log's size differs from its size at the shutdown.
    pub(super) has_changed: bool,
    /// Whether the log is the only copy of its records, and was compacted beyond its checkpointed recovery point. A power
    /// loss is then not taken for the cause of its gaps.
    pub(super) keeps_gaps: bool,
}

/// What the previous run left in a directory.
#[derive(Default)]
struct PreviousRun {
    unclaimed: UnclaimedLogs,
    checkpoints: Checkpoints,
    shutdown_of_sizes: Option<CleanShutdown>,
    /// Without it, a power loss would go unnoticed.
    boot_id: Option<Vec<u8>>,
}

impl PreviousRun {
    /// Also removes the logs of deleted partitions. `path` is the directory's path as configured.
    fn read<S: Storage>(log: &LogDirectory<S>, path: &str) -> Result<Self, DirectoryError> {
        let mut checkpoints = Checkpoints::read(log)?;
        let mut unclaimed = scan_logs(log, &mut checkpoints)?;
        unclaimed.sizes = log.read_sizes()?;
        let shutdown_of_sizes = log.shutdown_of_sizes()?;

        let boot_id = log.storage().read_small(&log.path().join(BOOT_FILE));
        let boot_id =
            boot_id.map_err(|source| DirectoryError::Disk { path: PathBuf::from(path), source })?;
        Ok(Self { unclaimed, checkpoints, shutdown_of_sizes, boot_id })
    }
}

impl<S: Storage> DataDir<S> {
    pub(super) fn new(
        dir_index: usize,
        (path, found): ConfiguredDirectory<S>,
        setup: &DataDirSetup<'_>,
    ) -> Result<Self, DirectoryError> {
        let disk = |source| DirectoryError::Disk { path: PathBuf::from(&path), source };
        let handle = DirectoryHandle::start(
            dir_index,
            path.clone(),
            setup.alarm.clone(),
            setup.max_open_partitions,
        );
        let handle = Arc::new(handle.map_err(disk)?);

        let read = found.map_err(disk).and_then(|opened| {
            let previous = PreviousRun::read(&opened.log, &path)?;
            // Allocate the reserve last, so that it can use the space that `scan_logs` freed by removing deleted logs.
            opened.log.reserve().allocate_at_startup().map_err(disk)?;
            Ok((opened, previous))
        });
        let (opened, previous) = match read {
            Ok((opened, previous)) => (Some(opened), previous),
            // A failed disk takes only this directory offline; any other error stops the startup.
            Err(DirectoryError::Disk { source, .. }) if Shortage::of(&source).is_none() => {
                handle.report_error(&source);
                (None, PreviousRun::default())
            }
            Err(other) => {
                handle.close();
                return Err(other);
            }
        };
        let PreviousRun { mut unclaimed, checkpoints, shutdown_of_sizes, boot_id: stored_boot_id } =
            previous;

        let clean_marker = opened.as_ref().and_then(|opened| opened.clean_marker);
        let log = opened.map(|opened| opened.log);
        let new_boot_id = setup.boot_id.filter(|id| stored_boot_id.as_deref() != Some(id));
        let has_rebooted = stored_boot_id.is_some() && new_boot_id.is_some();
        let is_new = log.is_some() && stored_boot_id.is_none() && setup.boot_id.is_some();
        // A marker file that cannot be read counts as present.
        let may_exist = |name| {
            let Some(log) = &log else { return false };
            !matches!(log.storage().read_small(&log.path().join(name)), Ok(None))
        };

        let dir = Self {
            is_restored: AtomicBool::new(may_exist(RESTORED_FILE)),
            has_failed_writes: AtomicBool::new(may_exist(FAILED_WRITES_FILE)),
            cordoned: AtomicBool::new(setup.cordoned.contains(&path)),
            path,
            id: log.as_ref().and_then(|log| log.meta()?.directory_id),
            log,
            handle,
            lost_power: has_rebooted && clean_marker.is_none(),
            boot_id: Mutex::new(new_boot_id.map(<[u8]>::to_vec)),
            truncated_at_gap: Mutex::default(),
            clean: clean_marker.is_some(),
            is_new,
            has_unclosed_log: AtomicBool::new(false),
            previous_epoch: clean_marker.and_then(|clean_marker| clean_marker.broker_epoch),
            last_shutdown: clean_marker.or(shutdown_of_sizes),
            strays: Mutex::new(std::mem::take(&mut unclaimed.strays)),
            unclaimed: Mutex::new(unclaimed),
            checkpoints: Mutex::new(checkpoints),
        };

        // After a power loss, the old boot id stays until the loss has been handled.
        if !dir.lost_power {
            dir.store_boot_id();
        }
        Ok(dir)
    }

    /// Stores the current boot id in the directory. After a power loss this is deferred until the loss has been fully
    /// handled, so that another crash in between does not hide it from the next startup.
    pub(super) fn store_boot_id(&self) {
        let mut pending = self.boot_id.lock();
        let Some((log, id)) = self.if_online().zip(pending.as_ref()) else { return };
        let store = || log.storage().replace_small(&log.path().join(BOOT_FILE), id);
        match log.reserve().retry(Priority::Housekeeping, store) {
            Ok(()) => *pending = None,
            Err(error) => self.handle.report_error(&error),
        }
    }

    /// Whether the logs may be from a backup, although they agree with their checkpoints.
    pub(super) fn is_restored(&self) -> bool {
        self.is_restored.load(Ordering::Acquire)
    }

    /// Whether unsynced records may be missing, because writes of an earlier run did not reach the disk.
    pub(super) fn has_failed_writes(&self) -> bool {
        self.has_failed_writes.load(Ordering::Acquire)
    }

    /// The file needs no sync, because a power loss has the same effect.
    fn mark_failed_writes(&self) {
        let Some(log) = self.if_online() else { return };
        self.has_failed_writes.store(true, Ordering::Release);

        if let Err(error) = log.storage().create(&log.path().join(FAILED_WRITES_FILE)) {
            tracing::warn!(dir = self.path, %error, "failed to record the failed writes; do not restart this broker until its partitions have leaders");
            self.handle.report_error(&error);
        }
    }

    /// Forgets a restore and failed writes.
    pub(super) fn clear_marks(&self) {
        let Some(log) = self.if_online() else { return };

        for (name, mark) in
            [(RESTORED_FILE, &self.is_restored), (FAILED_WRITES_FILE, &self.has_failed_writes)]
        {
            match if_exists(log.storage().remove_file(&log.path().join(name))) {
                Ok(_) => mark.store(false, Ordering::Release),
                Err(error) => self.handle.report_error(&error),
            }
        }
    }

    pub(super) fn has_unstored_boot_id(&self) -> bool {
        self.boot_id.lock().is_some()
    }

    /// Whether every log found at startup has been claimed for recovery or renamed to `-stray`. A log behind a dangling
    /// symlink cannot be checked, which is acceptable only if the previous shutdown was clean.
    pub(super) fn are_all_logs_accounted_for(&self) -> bool {
        let unclaimed = self.unclaimed.lock();
        unclaimed.partitions.is_empty()
            && unclaimed.futures.is_empty()
            && (self.clean || unclaimed.unreachable.is_empty())
    }

    pub(super) fn is_offline(&self) -> bool {
        self.log.is_none() || self.handle.is_failed()
    }

    /// The directory, unless it has failed.
    pub(super) fn if_online(&self) -> Option<&LogDirectory<S>> {
        let log = self.log.as_ref()?;
        if self.handle.is_failed() { None } else { Some(log) }
    }

    /// The error for operations that need this directory while it is offline.
    pub(super) fn offline_error(&self) -> DirectoryError {
        let source = io::Error::other("the log directory is offline");
        DirectoryError::Disk { path: PathBuf::from(&self.path), source }
    }

    pub(super) fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Acquire)
    }

    /// Reports the underlying I/O error of `error`, if any, to the directory's handle.
    pub(super) fn report_io_error(&self, error: &(dyn std::error::Error + 'static)) {
        if let Some(source) = error.source().and_then(|source| source.downcast_ref()) {
            self.handle.report_error(source);
        }
    }

    pub(super) fn has_entry(&self, which: Checkpoint, partition: &TopicPartition) -> bool {
        self.checkpoints.lock().get(which, partition).is_some()
    }

    /// Builds the [`OpenInfo`] for a partition of the previous run from the checkpoints.
    pub(super) fn build_open_info(
        &self,
        partition: TopicPartition,
        topic_id: TopicId,
        config: &PartitionConfig,
        now: WallTime,
    ) -> OpenInfo {
        let clean = self.is_closed_cleanly(&partition);
        let checkpoints = self.checkpoints.lock();
        let offset = |which| checkpoints.get(which, &partition).unwrap_or_default();
        OpenInfo {
            recovery_point: offset(Checkpoint::RecoveryPoints),
            log_start: offset(Checkpoint::LogStarts),
            partition,
            topic_id: Some(topic_id),
            clean,
            config: config.log.clone(),
            accept_damage: false,
            now,
        }
    }

    /// Whether an operator removed a partition directory's segments, in which case the log is treated as missing. The
    /// checkpoints alone cannot reveal this: they may predate the first record or belong to a deleted topic.
    pub(super) fn was_emptied(&self, found: &FoundLog) -> bool {
        let has_start = found.info.log_start > Offset::ZERO;
        let Some(log) = self.if_online() else { return false };
        if self.clean && !has_start {
            return false;
        }

        // On an error, recovery will hit the same error and report it.
        let Ok(entries) = log.storage().list(&found.path) else { return false };

        let has_file = |suffix| entries.iter().any(|entry| entry.name.ends_with(suffix));
        // A crash can legitimately leave no segment in two cases. After a crash during retention, there is a
        // checkpointed log start offset. After a crash during a follower's full truncation, there is no leader epoch
        // file.
        let had_records = has_file(EPOCHS_FILE) && !has_start;
        !has_file(LOG_SUFFIX)
            && !has_file(SWAP_SUFFIX)
            && (had_records || !has_file(PARTITION_METADATA_FILE))
    }

    /// Opens a log without its corrupt part, which is moved to a quarantine file. Returns `None` if the log is still
    /// unusable.
    pub(super) fn recover_without_corruption(
        &self,
        found: &FoundLog,
        threads: u32,
    ) -> Result<Option<PartitionLog<S>>, OpenError> {
        let mut found = found.clone();
        found.info.accept_damage = true;
        let mut opened = self.recover(&found, threads);
        if matches!(opened, Err(OpenError::Corrupt { .. })) {
            // After a clean shutdown the corrupt part would not be checked, so force a full recovery.
            found.info.clean = false;
            found.info.recovery_point = Offset::ZERO;
            opened = self.recover(&found, threads);
        }

        let partition = &found.info.partition;
        let is_or_was_compacted =
            found.info.config.compact || self.has_entry(Checkpoint::CleanerOffsets, partition);
        let mut log = match opened {
            Ok(Some(log)) => log,
            Ok(None) => return Ok(None),
            Err(error @ OpenError::Disk { .. }) => return Err(error),
            Err(error) => {
                tracing::warn!(%partition, %error, "abandoning the corrupt log; re-replicating from the leader");
                return Ok(None);
            }
        };

        // Refetch a compacted log entirely: the leader may have removed the tombstones and transaction markers that
        // apply to the remaining records.
        if is_or_was_compacted {
            let emptied = log.quarantine_from(Offset::ZERO, found.info.now);
            emptied.map_err(|error| match error {
                LogError::Disk(source) => OpenError::Disk { path: log.dir().into(), source },
                other => unreachable!("quarantining a whole log hit a non-disk error: {other}"),
            })?;
        }

        let end = log.end_offset();
        tracing::warn!(%partition, %end, "truncated the corrupt part of the log; re-replicating from the leader");
        Ok(Some(log))
    }

    /// Locates a partition directory after a failed attempt to open it, which may have renamed it. Returns `None` if it
    /// was renamed to `-stray`.
    pub(super) fn find_after_failed_open(&self, mut found: Box<FoundLog>) -> Option<Box<FoundLog>> {
        let Some(log) = self.if_online() else { return Some(found) };
        let is_gone = |path: &Path| matches!(if_exists(log.storage().list(path)), Ok(None));
        if found.future && is_gone(&found.path) {
            found.path = log.partition_path(&found.info.partition);
            found.future = false;
        }
        (!is_gone(&found.path)).then_some(found)
    }

    /// Renames a partition's directory to `-stray`.
    pub(super) fn rename_to_stray(
        &self,
        partition: &TopicPartition,
        path: &Path,
    ) -> Result<(), OpenError> {
        let log = self.if_online().ok_or_else(|| to_open_error(self.offline_error()))?;
        match log.rename_to_stray(partition, path, Uuid(ottla_sys::random_bytes())) {
            Ok(path) => {
                tracing::warn!(%partition, path = %path.display(), "renamed a directory to -stray: it is not the log of a current replica, for \
                     example because its topic was deleted while this broker was down; remove it if you do not need its records");
                self.strays.lock().insert(path);
                Ok(())
            }
            // The operator has removed the directory since startup.
            Err(DirectoryError::Disk { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Ok(())
            }
            Err(error) => {
                tracing::error!(%partition, %error, "failed to rename a directory to -stray");
                self.report_io_error(&error);
                Err(to_open_error(error))
            }
        }
    }
}

pub(super) fn to_open_error(error: DirectoryError) -> OpenError {
    match error {
        DirectoryError::Disk { path, source } => OpenError::Disk { path, source },
        other => OpenError::Disk { path: PathBuf::new(), source: io::Error::other(other) },
    }
}

fn scan_logs<S: Storage>(
    log: &LogDirectory<S>,
    checkpoints: &mut Checkpoints,
) -> Result<UnclaimedLogs, DirectoryError> {
    let (dirs, unreachable) = log.scan()?;
    let mut unclaimed = UnclaimedLogs { unreachable, ..UnclaimedLogs::default() };
    let mut deleted = Vec::new();
    for dir in dirs {
        match dir.kind {
            PartitionDirKind::Live(partition) if &*partition.topic != METADATA_TOPIC => {
                unclaimed.partitions.insert(partition, dir.path);
            }
            PartitionDirKind::Future(partition) => {
                let other = unclaimed.futures.insert(partition.clone(), dir.path);
                unclaimed.extra_futures.extend(other.map(|path| (partition, path)));
            }
            PartitionDirKind::Deleted => {
                deleted.extend(
                    dir.path.file_stem().and_then(|it| TopicPartition::parse(it.to_str()?)),
                );
                if let Err(error) = log.storage().remove_dir_all(&dir.path) {
                    tracing::warn!(path = %dir.path.display(), %error, "failed to remove the directory of a deleted partition");
                }
            }
            PartitionDirKind::Stray => {
                let is_metadata_backup = dir
                    .path
                    .file_name()
                    .is_some_and(|it| it.to_string_lossy().starts_with(METADATA_TOPIC));
                if !is_metadata_backup {
                    unclaimed.strays.insert(dir.path);
                }
            }
            PartitionDirKind::Live(_) => {}
        }
    }

    // A crash just after a deletion leaves its checkpoint entries, which say nothing about a topic that reuses the name.
    for name in deleted {
        if !unclaimed.contains(&name) {
            checkpoints.stop_preserving(&name);
        }
    }

    Ok(unclaimed)
}
