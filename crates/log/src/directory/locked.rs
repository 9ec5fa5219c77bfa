//! The first step of opening a log directory. A node locks all its directories before it replays any journal, because a
//! journal can have records of a partition that was moved to another one.

use std::path::Path;
use std::sync::Arc;

use super::{DirectoryError, FileSystem, LogDirectory, create_durably, disk_error};
use crate::checkpoint::MetaProperties;
use crate::format::{LOCK_FILE, META_PROPERTIES_FILE};
use crate::reserve::Reserve;
use crate::storage::{Shortage, Storage, sync_dir_entries};

/// A log directory whose journal has not been replayed yet.
#[derive(Debug)]
#[non_exhaustive]
pub struct LockedDirectory<S: Storage>(LogDirectory<S>);

impl<S: Storage> LockedDirectory<S> {
    /// Locks the directory, creating it if necessary, and reads `meta.properties`.
    ///
    /// # Errors
    /// Another process holds the lock, `meta.properties` is malformed, or the disk failed.
    pub fn lock(storage: Arc<S>, path: &Path) -> Result<Self, DirectoryError> {
        create_durably(&*storage, path).map_err(|e| disk_error(path, e))?;
        let reserve = Reserve::new(Arc::clone(&storage), path).map_err(|e| disk_error(path, e))?;
        let lock = storage.lock(&path.join(LOCK_FILE)).map_err(|e| disk_error(path, e))?;
        let lock = lock.ok_or_else(|| DirectoryError::Locked(path.to_path_buf()))?;
        let file_system = FileSystem::new(Arc::clone(&storage), lock);

        // A killed process may have renamed a checkpoint or a partition directory without syncing. Sync now, so that a
        // power failure cannot undo state that this process relies on.
        sync_dir_entries(&*storage, path).map_err(|e| disk_error(path, e))?;

        let path = path.to_path_buf();
        let guard = Arc::default();
        let reserve = Arc::new(reserve);
        let mut directory =
            LogDirectory { storage, path, meta: None, guard, replayed: None, reserve, file_system };

        if let Some(text) = directory.read_text(META_PROPERTIES_FILE)? {
            let meta = MetaProperties::parse(&text)
                .map_err(|reason| directory.malformed_file_error(META_PROPERTIES_FILE, reason))?;
            directory.meta = Some(meta);
        }
        Ok(Self(directory))
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// After a crash, replays the records that exist only in the [`Journal`](crate::Journal) into their segments.
    ///
    /// `log_dirs` are the node's locked directories, and may include this one. The replay follows a partition that was
    /// moved to one of them since the crash, so none of their logs may have been opened yet.
    ///
    /// # Errors
    /// The journal is malformed, or a disk failed. The journal is then kept.
    pub fn replay(self, log_dirs: &[impl AsRef<Path>]) -> Result<LogDirectory<S>, DirectoryError> {
        let Self(mut directory) = self;
        let log_dirs = log_dirs.iter().map(AsRef::as_ref);
        let others = Vec::from_iter(log_dirs.filter(|path| *path != directory.path));

        directory.replayed = match directory.replay_journal(&others) {
            Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
                directory.remove_deleted()?;
                directory.replay_journal(&others)
            }
            replayed => replayed,
        }?;
        Ok(directory)
    }
}
