//! One log directory (an entry of `log.dirs`): its lock, `meta.properties`, checkpoints and partitions.

mod file_system;
mod locked;
mod sizes;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_types::{TopicPartition, Uuid};

use crate::checkpoint::{CleanShutdown, MetaProperties, Offsets, parse_offsets, render_offsets};
use crate::format::{
    CLEAN_SHUTDOWN_FILE, CLEANER_OFFSETS_FILE, DELETE_DIR_SUFFIX, FUTURE_DIR_SUFFIX,
    HIGH_WATERMARKS_FILE, LOCK_FILE, LOG_STARTS_FILE, META_PROPERTIES_FILE, RECOVERY_POINTS_FILE,
    STRAY_DIR_SUFFIX,
};
use crate::journal::{
    DowngradeGuard, Journal, JournalId, ReplayResult, ReplaySummary, replay, to_kafka_format,
};
use crate::partition::truncated_dir_name;
use crate::reserve::{Priority, Reserve};
use crate::storage::{Storage, if_exists, sync_dir_entries};

pub(crate) use file_system::FileSystem;
pub use locked::LockedDirectory;
pub use sizes::{LogSize, LogSizes};

/// Why a log directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// Another process holds the directory lock.
    #[error("{} is locked by another process", .0.display())]
    Locked(PathBuf),
    /// A file in the directory is malformed.
    #[error("{}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// The disk failed.
    #[error("failed to access {}", path.display())]
    Disk {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// A checkpoint file of a log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checkpoint {
    /// Offsets up to which the partitions are known to be on disk.
    RecoveryPoints,
    /// The log start offset of each partition.
    LogStarts,
    /// The high watermark of each partition. It is only a hint: recovery never truncates a log to it.
    HighWatermarks,
    /// Offsets up to which the partitions are compacted; maintained for compatibility with Kafka.
    CleanerOffsets,
}

impl Checkpoint {
    fn file_name(self) -> &'static str {
        match self {
            Self::RecoveryPoints => RECOVERY_POINTS_FILE,
            Self::LogStarts => LOG_STARTS_FILE,
            Self::HighWatermarks => HIGH_WATERMARKS_FILE,
            Self::CleanerOffsets => CLEANER_OFFSETS_FILE,
        }
    }
}

/// A partition's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionDir {
    /// The directory's path.
    pub path: PathBuf,
    /// The directory's kind.
    pub kind: PartitionDirKind,
}

/// The kind of a partition directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionDirKind {
    /// A partition.
    Live(TopicPartition),
    /// A deleted partition whose files are not removed yet.
    Deleted,
    /// A partition that is being copied from another log directory.
    Future(TopicPartition),
    /// A partition that is not in the cluster metadata; kept for the operator to inspect.
    Stray,
}

/// A locked log directory.
#[derive(Debug)]
pub struct LogDirectory<S: Storage> {
    storage: Arc<S>,
    path: PathBuf,
    meta: Option<MetaProperties>,
    guard: Arc<DowngradeGuard>,
    replayed: Option<ReplayResult>,
    reserve: Arc<Reserve<S>>,
    pub(crate) file_system: FileSystem<S>,
}

impl<S: Storage> LogDirectory<S> {
    /// Locks the directory, creating it if necessary, and reads `meta.properties`. After a crash, records that exist
    /// only in the [`Journal`] are replayed into their segments. For a node with several directories, use
    /// [`LockedDirectory`].
    ///
    /// # Errors
    /// Another process holds the lock, `meta.properties` or the journal is malformed, or the disk failed.
    pub fn open(storage: Arc<S>, path: &Path) -> Result<Self, DirectoryError> {
        LockedDirectory::lock(storage, path)?.replay(&[path])
    }

    fn replay_journal(&self, others: &[&Path]) -> Result<Option<ReplayResult>, DirectoryError> {
        let Self { storage, path, guard, reserve, .. } = self;
        let recovery_points = match self.read_checkpoint(Checkpoint::RecoveryPoints) {
            // If the checkpoint is malformed, replay without recovery points. The caller gets the error later, when it
            // reads the checkpoint itself.
            Err(DirectoryError::Malformed { .. }) => Offsets::new(),
            recovery_points => recovery_points?,
        };
        reserve.retry(Priority::Metadata, || {
            replay(&**storage, &self.file_system, path, others, self.id(), guard, &recovery_points)
        })
    }

    fn remove_deleted(&self) -> Result<(), DirectoryError> {
        let deleted =
            self.partitions()?.into_iter().filter(|it| it.kind == PartitionDirKind::Deleted);
        deleted.map(|dir| dir.path).try_for_each(|path| {
            self.storage.remove_dir_all(&path).map_err(|e| disk_error(&path, e))
        })
    }

    /// The directory id: `None` without `meta.properties`, zero if the file has no id.
    fn id(&self) -> Option<Uuid> {
        let meta = self.meta.as_ref()?;
        Some(meta.directory_id.map_or(Uuid::ZERO, |id| id.0))
    }

    /// The id in the markers of this directory's journal; `None` without a directory id.
    pub fn journal_id(&self) -> Option<JournalId> {
        self.id().and_then(JournalId::of_directory)
    }

    /// The result of replaying the journal at startup; `None` if there was no journal.
    pub fn replay_summary(&self) -> Option<ReplaySummary> {
        self.replayed.as_ref().map(|replayed| replayed.summary)
    }

    /// The `.quarantine` files written by journal replay. They hold the batches that could not be restored from the
    /// journal, because they did not follow on from the intact batches in their segment.
    pub fn quarantined(&self) -> &[PathBuf] {
        self.replayed.as_ref().map_or(&[], |replayed| &replayed.quarantined)
    }

    /// The directory's reserved disk space. Nothing is allocated until [`Reserve::allocate_at_startup`]; after that,
    /// checkpoints and the directory's other top-level files can use it when the disk is full.
    pub fn reserve(&self) -> &Arc<Reserve<S>> {
        &self.reserve
    }

    /// Creates this directory's journal, with a total size of at most `bytes`. Call it only once per directory. The
    /// journal creates no file until it is first used, and must be closed after the partitions.
    pub fn journal(&self, bytes: usize) -> Journal<S> {
        let storage = Arc::clone(&self.storage);
        let guard = Arc::clone(&self.guard);
        let prefix_sync = self.file_system.prefix_sync_support();
        Journal::new(storage, &self.path, self.id().unwrap_or_default(), guard, bytes, prefix_sync)
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The storage that the directory is on.
    pub fn storage(&self) -> &Arc<S> {
        &self.storage
    }

    /// Content of `meta.properties`; `None` if the directory was never formatted.
    pub fn meta(&self) -> Option<&MetaProperties> {
        self.meta.as_ref()
    }

    /// Writes `meta.properties`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write_meta(&mut self, meta: MetaProperties) -> Result<(), DirectoryError> {
        self.replace_file(META_PROPERTIES_FILE, &meta.render())?;
        self.meta = Some(meta);
        Ok(())
    }

    /// Whether the directory is empty apart from the lock file and `lost+found`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn is_empty(&self) -> Result<bool, DirectoryError> {
        let entries = self.storage.list(&self.path).map_err(|e| disk_error(&self.path, e))?;
        Ok(entries.iter().all(|entry| entry.name == LOCK_FILE || entry.name == "lost+found"))
    }

    /// Reads the clean-shutdown marker, and leaves it in place.
    ///
    /// # Errors
    /// The disk failed.
    pub fn clean_shutdown_marker(&self) -> Result<Option<CleanShutdown>, DirectoryError> {
        Ok(self.read_text(CLEAN_SHUTDOWN_FILE)?.map(|text| CleanShutdown::parse(&text)))
    }

    /// Like [`Self::take_clean_shutdown_marker`] for a marker that exists, but keeps its file as `name`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn rename_clean_shutdown_marker(&self, name: &str) -> Result<(), DirectoryError> {
        self.discard_outdated_sizes()?;

        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        self.storage
            .rename(&path, &self.path.join(name))
            .and_then(|()| sync_dir_entries(&*self.storage, &self.path))
            .map_err(|e| disk_error(&path, e))
    }

    /// Removes the clean-shutdown marker and returns its contents. From then on the directory is considered not cleanly
    /// shut down.
    ///
    /// # Errors
    /// The disk failed.
    pub fn take_clean_shutdown_marker(&self) -> Result<Option<CleanShutdown>, DirectoryError> {
        let Some(text) = self.read_text(CLEAN_SHUTDOWN_FILE)? else { return Ok(None) };
        self.discard_outdated_sizes()?;
        let path = self.path.join(CLEAN_SHUTDOWN_FILE);
        self.storage
            .remove_file(&path)
            .and_then(|()| sync_dir_entries(&*self.storage, &self.path))
            .map_err(|e| disk_error(&path, e))?;
        Ok(Some(CleanShutdown::parse(&text)))
    }

    /// Writes the clean-shutdown marker. All logs in the directory must have been closed without an error, and the
    /// checkpoints written (KAFKA-13773).
    ///
    /// # Errors
    /// The disk failed.
    pub fn write_clean_shutdown_marker(&self, mark: CleanShutdown) -> Result<(), DirectoryError> {
        self.replace_file(CLEAN_SHUTDOWN_FILE, &mark.render())
    }

    /// Reads a checkpoint; the result is empty if the file does not exist.
    ///
    /// # Errors
    /// The file is malformed, or the disk failed.
    pub fn read_checkpoint(&self, checkpoint: Checkpoint) -> Result<Offsets, DirectoryError> {
        match self.read_text(checkpoint.file_name())? {
            None => Ok(Offsets::new()),
            Some(text) => {
                let text = match checkpoint {
                    Checkpoint::RecoveryPoints => to_kafka_format(&text),
                    _ => text.into(),
                };
                parse_offsets(&text)
                    .map_err(|reason| self.malformed_file_error(checkpoint.file_name(), reason))
            }
        }
    }

    /// Replaces a checkpoint.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write_checkpoint(
        &self,
        checkpoint: Checkpoint,
        offsets: &Offsets,
    ) -> Result<(), DirectoryError> {
        let text = render_offsets(offsets);
        match checkpoint {
            Checkpoint::RecoveryPoints => {
                let write = || self.guard.write_checkpoint(&*self.storage, &self.path, &text);
                let written = self.reserve.retry(Priority::Housekeeping, write);
                written
                    .map_err(|source| disk_error(&self.path.join(checkpoint.file_name()), source))
            }
            _ => self.replace_file(checkpoint.file_name(), &text),
        }
    }

    /// Lists the partition directories, sorted by name. Other directories are ignored.
    ///
    /// # Errors
    /// The disk failed.
    pub fn partitions(&self) -> Result<Vec<PartitionDir>, DirectoryError> {
        self.scan().map(|(partitions, _)| partitions)
    }

    /// Like [`LogDirectory::partitions`], but also returns the unreachable partitions: those whose entry exists but is
    /// not a directory, such as a symbolic link to an unmounted disk.
    ///
    /// # Errors
    /// The disk failed.
    pub fn scan(&self) -> Result<(Vec<PartitionDir>, Vec<TopicPartition>), DirectoryError> {
        let mut entries = self.storage.list(&self.path).map_err(|e| disk_error(&self.path, e))?;
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut partitions = Vec::new();
        let mut unreachable = Vec::new();
        for entry in entries {
            match classify_partition_dir(&entry.name) {
                Some(kind) if entry.is_dir => {
                    partitions.push(PartitionDir { kind, path: entry.path })
                }
                Some(PartitionDirKind::Live(partition)) => unreachable.push(partition),
                Some(_) | None => {}
            }
        }
        Ok((partitions, unreachable))
    }

    /// Path of a partition's directory, whether it exists or not.
    pub fn partition_path(&self, partition: &TopicPartition) -> PathBuf {
        self.path.join(partition.to_string())
    }

    /// Marks a partition that is not in the cluster metadata as stray, by renaming its directory `from` to
    /// `<partition>.<unique>-stray`. Returns the new path. Nothing is deleted, because the metadata may be incomplete.
    ///
    /// # Errors
    /// The disk failed.
    pub fn rename_to_stray(
        &self,
        partition: &TopicPartition,
        from: &Path,
        unique: Uuid,
    ) -> Result<PathBuf, DirectoryError> {
        let to = self.path.join(truncated_dir_name(partition, unique, STRAY_DIR_SUFFIX));
        self.rename_partition(from, &to)?;
        self.sync_entries().map(|()| to)
    }

    /// Renames a partition's directory to mark it for deletion, as
    /// [`PartitionLog::delete`](crate::PartitionLog::delete) does for an open log. After a
    /// [`Shortage`](crate::Shortage), the call can be retried with the same `unique`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn rename_for_deletion(
        &self,
        partition: &TopicPartition,
        from: &Path,
        unique: Uuid,
    ) -> Result<PathBuf, DirectoryError> {
        let to = self.rename_for_deletion_without_sync(partition, from, unique)?;
        self.sync_entries().map(|()| to)
    }

    /// Like [`LogDirectory::rename_for_deletion`], for many partitions. Call [`LogDirectory::sync_entries`] before
    /// removing any file of the renamed directories, or a crash could bring back a part of a log.
    ///
    /// # Errors
    /// The disk failed.
    pub fn rename_for_deletion_without_sync(
        &self,
        partition: &TopicPartition,
        from: &Path,
        unique: Uuid,
    ) -> Result<PathBuf, DirectoryError> {
        let to = self.path.join(truncated_dir_name(partition, unique, DELETE_DIR_SUFFIX));
        self.rename_partition(from, &to)?;
        Ok(to)
    }

    /// Makes the renames in this directory durable.
    ///
    /// # Errors
    /// The disk failed. After a [`Shortage`](crate::Shortage), the call can be retried.
    pub fn sync_entries(&self) -> Result<(), DirectoryError> {
        sync_dir_entries(&*self.storage, &self.path).map_err(|e| disk_error(&self.path, e))
    }

    fn rename_partition(&self, from: &Path, to: &Path) -> Result<(), DirectoryError> {
        let rename = || match self.storage.rename(from, to) {
            // An earlier attempt may already have renamed the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.storage.list(to).map(drop)
            }
            other => other,
        };
        self.reserve.retry(Priority::Housekeeping, rename).map_err(|e| disk_error(from, e))
    }

    fn read_text(&self, name: &str) -> Result<Option<String>, DirectoryError> {
        let path = self.path.join(name);
        let content = self.storage.read_small(&path).map_err(|e| disk_error(&path, e))?;
        content
            .map(String::from_utf8)
            .transpose()
            .map_err(|_| self.malformed_file_error(name, "not UTF-8".to_owned()))
    }

    fn replace_file(&self, name: &str, text: &str) -> Result<(), DirectoryError> {
        let path = self.path.join(name);
        let write = || self.storage.replace_small(&path, text.as_bytes());
        self.reserve.retry(Priority::Housekeeping, write).map_err(|e| disk_error(&path, e))
    }

    fn malformed_file_error(&self, name: &str, reason: String) -> DirectoryError {
        DirectoryError::Malformed { path: self.path.join(name), reason }
    }
}

fn classify_partition_dir(name: &str) -> Option<PartitionDirKind> {
    if let Some(rest) = name.strip_suffix(DELETE_DIR_SUFFIX) {
        // The caller deletes `-delete` directories, so accept only the full form "topic-0.<unique>-delete", as in
        // Kafka.
        let (partition, _) = rest.rsplit_once('.')?;
        return TopicPartition::parse(partition).map(|_| PartitionDirKind::Deleted);
    }
    if name.ends_with(STRAY_DIR_SUFFIX) {
        return Some(PartitionDirKind::Stray);
    }
    if let Some(rest) = name.strip_suffix(FUTURE_DIR_SUFFIX) {
        // The name has the form "topic-0.<unique>-future".
        let partition = rest.rsplit_once('.').map_or(rest, |(partition, _)| partition);
        return TopicPartition::parse(partition).map(PartitionDirKind::Future);
    }
    TopicPartition::parse(name).map(PartitionDirKind::Live)
}

/// Creates a directory if necessary, and syncs its parent: otherwise a crash could lose the
/// directory with everything that was synced in it.
fn create_durably<S: Storage>(storage: &S, path: &Path) -> io::Result<()> {
    // Listing a large directory is slow, so try its `meta.properties` first.
    let is_formatted = storage.open(&path.join(META_PROPERTIES_FILE)).is_ok();
    if is_formatted || if_exists(storage.list(path))?.is_some() {
        return Ok(());
    }
    match path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        Some(parent) => {
            create_durably(storage, parent)?;
            storage.create_dir(path)?;
            storage.sync_dir(parent)
        }
        None => {
            storage.create_dir(path)?;
            storage.sync_dir(Path::new("."))
        }
    }
}

fn disk_error(path: &Path, source: io::Error) -> DirectoryError {
    DirectoryError::Disk { path: path.to_path_buf(), source }
}
