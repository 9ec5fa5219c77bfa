//! Creates an empty log, without ever overwriting another log's files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_types::{Offset, TopicId, TopicPartition, WallTime};

use super::{LogParts, PartitionLog};
use crate::checkpoint::{parse_topic_id, render_topic_id};
use crate::config::LogConfig;
use crate::epochs::LeaderEpochs;
use crate::error::OpenError;
use crate::format::{
    EPOCHS_FILE, LOG_SUFFIX, PARTITION_METADATA_FILE, SNAPSHOT_SUFFIX, SWAP_SUFFIX, file_name,
};
use crate::producer::ProducerStateManager;
use crate::segment::{LogLocation, Segment};
use crate::storage::{DirEntry, Shortage, Storage, StorageFile as _, if_exists};

impl<S: Storage> PartitionLog<S> {
    /// Creates an empty log that starts at offset `start`, in a new directory under `parent`. Nothing is synced: the
    /// first flush makes the directory and its contents durable. After a [`Shortage`](crate::Shortage) the call can be
    /// retried.
    ///
    /// # Errors
    /// The directory exists and belongs to another topic or holds a log, or the disk failed.
    pub fn create(
        storage: Arc<S>,
        parent: &Path,
        partition: TopicPartition,
        topic_id: Option<TopicId>,
        start: Offset,
        config: Arc<LogConfig>,
        now: WallTime,
    ) -> Result<Self, OpenError> {
        let dir = parent.join(partition.to_string());
        Self::create_in(storage, dir, partition, topic_id, start, config, now)
    }

    pub(super) fn create_in(
        storage: Arc<S>,
        dir: PathBuf,
        partition: TopicPartition,
        topic_id: Option<TopicId>,
        start: Offset,
        config: Arc<LogConfig>,
        now: WallTime,
    ) -> Result<Self, OpenError> {
        let location = LogLocation { storage, dir };
        let is_new = !check_no_existing_log(&location, topic_id, start)?;

        let create_files = || -> io::Result<_> {
            location.storage.create_dir(&location.dir)?;
            if let Some(id) = topic_id {
                let file = location.storage.create(&location.dir.join(PARTITION_METADATA_FILE))?;
                file.write_at(&[render_topic_id(id).as_bytes()], 0)?;
            }
            Segment::create(&location, start, now)
        };
        let segment = create_files().map_err(|source| match source.kind() {
            // The directory's name is taken by a symbolic link whose target is missing.
            io::ErrorKind::AlreadyExists => OpenError::Exists { path: location.dir.clone() },
            _ => {
                let source = if is_new { remove_failed_log(&location, source) } else { source };
                OpenError::Disk { path: location.dir.clone(), source }
            }
        })?;

        Ok(Self::from_parts(LogParts {
            location,
            partition,
            topic_id,
            config,
            segments: vec![segment],
            log_start: start,
            requested_start: Offset::ZERO,
            is_tiered: false,
            has_lost_epochs: false,
            end: start,
            flushed: start,
            epochs: LeaderEpochs::default(),
            producers: ProducerStateManager::default(),
            snapshots: Vec::new(),
            dir_unsynced: true,
            is_new_dir: true,
            closed_at: None,
            end_unverified: false,
        }))
    }
}

/// Removes the directory of a log whose creation failed with `cause`. A retry may choose another log directory, and Kafka
/// refuses to start if two have the partition. If this fails too, the next startup renames the leftover.
fn remove_failed_log<S: Storage>(location: &LogLocation<S>, cause: io::Error) -> io::Error {
    match location.storage.remove_dir_all(&location.dir) {
        // A shortage of descriptors is recognized by its error number, which a new error would lose.
        Err(error)
            if error.kind() != io::ErrorKind::NotFound
                && Shortage::of(&cause) != Some(Shortage::Descriptors) =>
        {
            io::Error::new(
                cause.kind(),
                format!("{cause}; failed to remove the directory: {error}"),
            )
        }
        _ => cause,
    }
}

/// Checks that the directory contains nothing but the leftovers of an earlier attempt to create the same log. Returns
/// whether it exists.
fn check_no_existing_log<S: Storage>(
    location: &LogLocation<S>,
    topic_id: Option<TopicId>,
    start: Offset,
) -> Result<bool, OpenError> {
    let disk_error = |source| OpenError::Disk { path: location.dir.clone(), source };
    let entries = match if_exists(location.storage.list(&location.dir)) {
        Ok(None) => return Ok(false),
        Ok(Some(entries)) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            // The file that is in the way may also be the log directory, or one of its ancestors.
            if let Some(parent) = location.dir.parent() {
                let parent_error = |source| OpenError::Disk { path: parent.to_owned(), source };
                location.storage.list(parent).map_err(parent_error)?;
            }
            return Err(OpenError::Exists { path: location.dir.clone() });
        }
        Err(error) => return Err(disk_error(error)),
    };

    let text = location
        .storage
        .read_small(&location.dir.join(PARTITION_METADATA_FILE))
        .map_err(disk_error)?;
    let found = text.and_then(|text| parse_topic_id(&String::from_utf8_lossy(&text)).ok());
    if let Some((found, expected)) =
        found.zip(topic_id).filter(|(found, wanted_id)| found != wanted_id)
    {
        return Err(OpenError::WrongTopic { found, expected });
    }

    match entries.into_iter().find(|entry| shows_prior_use(entry, start)) {
        Some(entry) => Err(OpenError::Exists { path: entry.path }),
        None => Ok(true),
    }
}

/// Whether a file shows that the directory has held more than an empty log starting at `start`.
pub(crate) fn shows_prior_use(entry: &DirEntry, start: Offset) -> bool {
    let DirEntry { name, len, .. } = entry;
    if name.ends_with(LOG_SUFFIX) {
        return *len > 0 || *name != file_name(start, LOG_SUFFIX);
    }
    name.ends_with(SWAP_SUFFIX) || name.ends_with(SNAPSHOT_SUFFIX) || name == EPOCHS_FILE
}
