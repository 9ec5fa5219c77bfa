//! Deletes partitions and removes deleted files. Neither needs free space.

use std::io;
use std::path::PathBuf;

use ottla_log::format::PARTITION_METADATA_FILE;
use ottla_log::storage::if_exists;
use ottla_log::{DeletedFiles, DirectoryError, Shortage, Storage};
use ottla_metadata::TopicImage;
use ottla_types::{MonoTime, PartitionIndex, TopicPartition, Uuid};

use super::LogDirectories;
use super::offline::Obstacle;

/// Renamed files that will be removed.
pub(super) enum Trash<S: Storage> {
    Segments(DeletedFiles<S>),
    /// With the position of its log directory.
    Directory(usize, PathBuf),
}

/// The directory of a deleted log that a shortage has kept from being renamed.
pub(super) struct Deletion {
    place: usize,
    name: TopicPartition,
    path: PathBuf,
    unique: Uuid,
}

impl<S: Storage> LogDirectories<S> {
    /// Deletes a partition, if it is here.
    pub(crate) fn delete(&self, topic: &TopicImage, index: PartitionIndex) {
        let id = (topic.id, index);
        self.note_leader(id, None);
        self.note_yielded(id, false);
        let offline = self.offline.lock().remove(&id);
        if let Some(offline) = offline {
            self.release_checkpoints(&offline.name);
            let dir = match offline.obstacle {
                Obstacle::Incomplete { log: Some((place, log)), .. } => {
                    Some((place, log.dir().to_owned()))
                }
                _ => offline.found.map(|found| (found.place, found.path)),
            };
            dir.into_iter().for_each(|(place, path)| self.delete_log(place, &offline.name, path));
        }
        let Some(partition) = self.partitions.by_id(id) else { return };
        let name = partition.topic_partition();
        self.damaged.lock().remove(&id);
        self.partitions.remove(name);
        self.stats.topic_deleted(&topic.name);
        self.delete_move(&partition);
        if let Some(path) = partition.retire() {
            self.delete_log(partition.directory(), name, path);
        }
        self.write_checkpoints_soon();
    }

    /// Deletes the directory of a log that nothing uses any more.
    pub(super) fn delete_log(&self, place: usize, name: &TopicPartition, path: PathBuf) {
        let unique = Uuid(ottla_sys::random_bytes());
        let deletion = Deletion { place, name: name.clone(), path, unique };
        let mut pending = self.deletions.lock();
        if self.attempt(&deletion).is_err() {
            pending.push(deletion);
        }
    }

    /// Repeats the deletions that a shortage has interrupted; returns the log directories of those that failed again.
    pub(super) fn finish_deletions(&self) -> Vec<usize> {
        let mut pending = self.deletions.lock();
        pending.retain(|deletion| self.attempt(deletion).is_err());
        pending.iter().map(|deletion| deletion.place).collect()
    }

    /// Makes sure that no deleted log has a partition's name any more.
    ///
    /// # Errors
    /// The shortage that prevents this.
    pub(super) fn finish_deletions_of(&self, name: &TopicPartition) -> Result<(), DirectoryError> {
        let mut pending = self.deletions.lock();
        while let Some((at, deletion)) = pending.iter().enumerate().find(|(_, it)| it.name == *name)
        {
            self.attempt(deletion)?;
            pending.swap_remove(at);
        }
        Ok(())
    }

    /// Renames the directory, or removes it at once if there is no space for the new name. Fails only for a shortage:
    /// after other errors the next start finds the directory, and keeps it as `-stray`.
    fn attempt(&self, deletion: &Deletion) -> Result<(), DirectoryError> {
        let Deletion { place, name, path, unique } = deletion;
        let Some(dir) = self.dirs.get(*place) else { return Ok(()) };
        let Some(log) = dir.online() else { return Ok(()) };
        if let Ok(Some(target)) = log.storage().link_target(path) {
            tracing::warn!(partition = %name, target = %target.display(), "only the symbolic link of a deleted replica is removed, as in Kafka; remove its target to free the space");
        }
        let deleted = match log.set_deleted(name, path, *unique) {
            Ok(renamed) => {
                self.discard(*place, renamed);
                Ok(())
            }
            Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
                let removed = remove_in_place(&**log.storage(), path);
                removed.map_err(|source| DirectoryError::Disk { path: path.clone(), source })
            }
            Err(error) => Err(error),
        };
        match deleted {
            Err(error) if Shortage::of(&error).is_some() => Err(error),
            Err(DirectoryError::Disk { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Ok(())
            }
            Err(error) => {
                let source = std::error::Error::source(&error);
                tracing::error!(partition = %name, %error, source, "cannot delete");
                dir.report(&error);
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Removes a renamed directory after `file.delete.delay.ms`.
    pub(super) fn discard(&self, place: usize, path: PathBuf) {
        let delay = self.node.config.load().topic_defaults.file_delete_delay;
        let due = self.node.clock.now().after(delay);
        self.trash.lock().push((due, Trash::Directory(place, path)));
    }

    /// Removes the renamed files of segments when they are due.
    pub(crate) fn discard_files(&self, due: MonoTime, files: DeletedFiles<S>) {
        self.trash.lock().push((due, Trash::Segments(files)));
    }

    /// Removes the deleted files that are due at `now`; with none, all of them. Reads in progress have theirs open.
    pub(super) fn empty_trash(&self, now: Option<MonoTime>) {
        let is_due = |(due, _): &mut (MonoTime, _)| now.is_none_or(|now| *due <= now);
        let due: Vec<_> = self.trash.lock().extract_if(.., is_due).collect();
        for (due, trash) in due {
            let removed = match trash {
                Trash::Segments(files) => files.remove(),
                Trash::Directory(place, path) => {
                    let Some(log) = self.dirs.get(place).and_then(|dir| dir.online()) else {
                        continue;
                    };
                    match log.storage().remove_dir_all(&path) {
                        Err(error) if Shortage::of(&error).is_some() => {
                            self.trash.lock().push((due, Trash::Directory(place, path)));
                            continue;
                        }
                        removed => removed,
                    }
                }
            };
            if let Err(error) = removed {
                tracing::warn!(%error, "deleted files cannot be removed");
            }
        }
    }
}

/// Removes a partition's directory under its own name. Without its topic id, what a crash leaves of it is never served.
fn remove_in_place<S: Storage>(storage: &S, path: &std::path::Path) -> io::Result<()> {
    if_exists(storage.remove_file(&path.join(PARTITION_METADATA_FILE)))?;
    storage.sync_dir(path)?;
    storage.remove_dir_all(path)
}
