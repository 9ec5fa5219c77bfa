//! Deletes partitions and removes deleted files. Neither operation needs free disk space.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use ottla_log::format::PARTITION_METADATA_FILE;
use ottla_log::storage::if_exists;
use ottla_log::{DeletedFiles, DirectoryError, Shortage, Storage};
use ottla_metadata::TopicImage;
use ottla_sys::threads::Mutex;
use ottla_types::{MonoTime, PartitionIndex, TopicPartition, Uuid};

use super::LogDirectories;
use super::offline::OfflineReason;
use crate::partition::Partition;

/// The longest that removing files may delay the other housekeeping, such as the check for lagging followers.
const REMOVAL_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(2);

/// Renamed files that are scheduled for removal.
pub(super) enum Trash<S: Storage> {
    Segments(DeletedFiles<S>),
    /// A partition directory.
    Directory(PathBuf),
}

/// Each entry has the time of its removal.
pub(super) type TrashQueue<S> = Vec<(MonoTime, Trash<S>)>;

/// A deleted log whose directory has not been renamed yet.
struct PendingDeletion {
    name: TopicPartition,
    path: PathBuf,
    unique_id: Uuid,
}

/// The deleted logs of one log directory whose renames are not durable yet.
#[derive(Default)]
pub(super) struct Deletions {
    /// Locked during renames and syncs, so that no new log takes a name too early.
    state: Mutex<DeletionState>,
    /// Their names, readable while the disk hangs. Changed only under the lock of `state`.
    names: Mutex<BTreeSet<TopicPartition>>,
}

#[derive(Default)]
struct DeletionState {
    /// Not renamed, because of a resource shortage.
    pending: Vec<PendingDeletion>,
    /// The new paths of the renamed ones.
    renamed: Vec<PathBuf>,
}

impl<S: Storage> LogDirectories<S> {
    /// Deletes a partition, if this broker hosts it. Call [`Self::sync_deletions`] after the last partition.
    pub(crate) fn delete_partition(&self, topic: &TopicImage, index: PartitionIndex) {
        let id = (topic.id, index);
        self.update_leaderless(id, None);
        self.set_reported_write_blocked(id, false);
        self.forget_leader_check(id);

        let offline = self.offline.lock().remove(&id);
        if let Some(offline) = offline {
            self.stop_preserving_checkpoints(&offline.name);
            if let OfflineReason::Incomplete { log: Some((dir_index, log)), .. } = offline.reason {
                let path = log.dir().to_owned();
                drop(log);
                self.delete_log(dir_index, &offline.name, path);
            } else if let Some(found) = offline.found {
                self.delete_log(found.dir_index, &offline.name, found.path);
            }
            self.rename_duplicates(&offline.name);
        }

        let Some(partition) = self.partitions.by_id(id) else { return };
        let name = partition.topic_partition();
        self.corrupt.lock().remove(&id);
        self.partitions.remove(name);
        if self.partitions.find(None, &topic.name).is_none() {
            self.stats.remove_topic_metrics(&topic.name);
        }

        self.cancel_move_of_deleted(&partition);
        if let Some(path) = partition.take_out_of_service() {
            self.start_deletion(partition.dir_index(), name, path);
        }
        self.write_checkpoints_soon();
    }

    /// Deletes the directory of a log that is no longer in use.
    pub(super) fn delete_log(&self, dir_index: usize, name: &TopicPartition, path: PathBuf) {
        self.start_deletion(dir_index, name, path);
        // A failure is retried every second.
        drop(self.finish_deletions_in(dir_index));
    }

    fn start_deletion(&self, dir_index: usize, name: &TopicPartition, path: PathBuf) {
        let Some(deletions) = self.deletions.get(dir_index) else { return };
        let unique_id = Uuid(ottla_sys::random_bytes());
        let deletion = PendingDeletion { name: name.clone(), path, unique_id };
        let mut state = deletions.state.lock();
        deletions.names.lock().insert(name.clone());
        match self.try_delete(dir_index, &deletion) {
            Ok(renamed) => state.renamed.extend(renamed),
            Err(_) => state.pending.push(deletion),
        }
    }

    /// Retries the deletions that failed because of a resource shortage. Returns the indexes of the log directories in
    /// which one failed again.
    pub(super) fn finish_deletions(&self) -> Vec<usize> {
        (0..self.dirs.len()).filter(|at| self.finish_deletions_in(*at).is_err()).collect()
    }

    /// Makes the deletions so far durable, with one sync per directory. Skips a directory that another thread is using,
    /// since it may be hung. [`Self::finish_deletions`] completes the rest within a second.
    pub(crate) fn sync_deletions(&self) {
        for (dir_index, deletions) in self.deletions.iter().enumerate() {
            if !deletions.state.is_locked() {
                drop(self.sync_renames(dir_index, deletions, &mut deletions.state.lock()));
            }
        }
    }

    /// Ensures that no deleted log still occupies the partition's directory name.
    ///
    /// # Errors
    /// Fails if a resource shortage prevents the deletion.
    pub(super) fn finish_deletions_of(&self, name: &TopicPartition) -> Result<(), DirectoryError> {
        // Leave the other directories alone, since they may be hung.
        let has_name = |(_, deletions): &(usize, &Deletions)| deletions.names.lock().contains(name);
        for (dir_index, deletions) in self.deletions.iter().enumerate().filter(has_name) {
            let mut state = deletions.state.lock();
            self.retry_renames(dir_index, &mut state, |pending| pending.name == *name)?;
            self.sync_renames(dir_index, deletions, &mut state)?;
        }
        Ok(())
    }

    pub(super) fn finish_deletions_in(&self, dir_index: usize) -> Result<(), DirectoryError> {
        let Some(deletions) = self.deletions.get(dir_index) else { return Ok(()) };
        let mut state = deletions.state.lock();
        let retried = self.retry_renames(dir_index, &mut state, |_| true);
        self.sync_renames(dir_index, deletions, &mut state).and(retried)
    }

    fn retry_renames(
        &self,
        dir_index: usize,
        DeletionState { pending, renamed }: &mut DeletionState,
        is_selected: impl Fn(&PendingDeletion) -> bool,
    ) -> Result<(), DirectoryError> {
        let mut result = Ok(());
        let mut try_delete = |deletion: &PendingDeletion| {
            let deleted = self.try_delete(dir_index, deletion).map(|path| renamed.extend(path));
            deleted.map_err(|error| result = Err(error)).is_ok()
        };
        pending.retain(|deletion| !is_selected(deletion) || !try_delete(deletion));
        result
    }

    /// Syncs a log directory if it has renamed logs, and schedules their removal. Fails only on a resource shortage.
    fn sync_renames(
        &self,
        dir_index: usize,
        deletions: &Deletions,
        state: &mut DeletionState,
    ) -> Result<(), DirectoryError> {
        let Some(dir) = self.dirs.get(dir_index) else { return Ok(()) };
        let renamed = std::mem::take(&mut state.renamed);
        if let Some(log) = dir.if_online()
            && !renamed.is_empty()
        {
            match dir.handle.running_syncs().track(|| log.sync_entries()) {
                Ok(()) => {
                    for deleted in renamed {
                        self.schedule_dir_removal(dir_index, deleted);
                    }
                }
                Err(error) if Shortage::of(&error).is_some() => {
                    state.renamed = renamed;
                    return Err(error);
                }
                Err(error) => {
                    let source = std::error::Error::source(&error);
                    tracing::error!(%error, source, "failed to sync the deletion of partition directories");
                    dir.report_io_error(&error);
                }
            }
        }

        *deletions.names.lock() = state.pending.iter().map(|it| it.name.clone()).collect();
        Ok(())
    }

    /// Renames the directory to `-delete` and returns that path, or removes it immediately if the disk is too full for
    /// that. Fails only on a resource shortage: after other errors, the next startup renames the directory to `-stray`.
    fn try_delete(
        &self,
        dir_index: usize,
        PendingDeletion { name, path, unique_id }: &PendingDeletion,
    ) -> Result<Option<PathBuf>, DirectoryError> {
        let Some(dir) = self.dirs.get(dir_index) else { return Ok(None) };
        let Some(log) = dir.if_online() else { return Ok(None) };
        if let Ok(Some(target)) = log.storage().link_target(path) {
            tracing::warn!(partition = %name, target = %target.display(), "removing only the symbolic link of a deleted replica, as Kafka does; remove its target to free \
                 the space");
        }
        let rename = || log.rename_for_deletion_without_sync(name, path, *unique_id);
        let deleted = match dir.handle.running_syncs().track(rename) {
            Ok(renamed) => Ok(Some(renamed)),
            Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
                let removed = remove_in_place(&**log.storage(), path).map(|()| None);
                removed.map_err(|source| DirectoryError::Disk { path: path.clone(), source })
            }
            Err(error) => Err(error),
        };
        match deleted {
            Err(error) if Shortage::of(&error).is_some() => Err(error),
            Err(DirectoryError::Disk { source, .. })
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Ok(None)
            }
            Err(error) => {
                let source = std::error::Error::source(&error);
                tracing::error!(partition = %name, %error, source, "failed to delete a partition directory");
                dir.report_io_error(&error);
                Ok(None)
            }
            Ok(renamed) => Ok(renamed),
        }
    }

    /// Schedules a renamed directory for removal after `file.delete.delay.ms`.
    pub(super) fn schedule_dir_removal(&self, dir_index: usize, path: PathBuf) {
        let delay = self.node.config.load().topic_defaults.file_delete_delay;
        let due = self.node.clock.now().after(delay);
        self.add_to_trash(dir_index, due, Trash::Directory(path));
    }

    /// Schedules a partition's renamed segment files for removal after `file.delete.delay.ms`.
    pub(crate) fn schedule_file_removal(&self, partition: &Partition<S>, files: DeletedFiles<S>) {
        let due = self.node.clock.now().after(partition.file_delete_delay());
        self.add_to_trash(partition.dir_index(), due, Trash::Segments(files));
    }

    fn add_to_trash(&self, dir_index: usize, due: MonoTime, trash: Trash<S>) {
        if let Some(queue) = self.trash.get(dir_index) {
            queue.lock().push((due, trash));
        }
    }

    /// Removes the deleted files that are due at `now`, or all of them if `now` is `None`. Reads in progress are not
    /// affected, because they already have their files open. With `now`, stops after [`REMOVAL_TIME_MAX`].
    pub(crate) fn empty_trash(&self, dir_index: usize, now: Option<MonoTime>) {
        let Some(queue) = self.trash.get(dir_index) else { return };
        let is_due = |(due, _): &mut (MonoTime, _)| now.is_none_or(|now| *due <= now);
        let due_entries: Vec<_> = queue.lock().extract_if(.., is_due).collect();
        let deadline = now.map(|_| self.node.clock.now().after(REMOVAL_TIME_MAX));

        let mut remaining = due_entries.into_iter();
        while deadline.is_none_or(|deadline| self.node.clock.now() < deadline)
            && let Some((due, trash)) = remaining.next()
        {
            let removed = match trash {
                Trash::Segments(files) => files.remove(),
                Trash::Directory(path) => {
                    let Some(log) = self.dirs.get(dir_index).and_then(|dir| dir.if_online()) else {
                        continue;
                    };
                    match log.storage().remove_dir_all(&path) {
                        Err(error) if Shortage::of(&error).is_some() => {
                            self.add_to_trash(dir_index, due, Trash::Directory(path));
                            continue;
                        }
                        removed => removed,
                    }
                }
            };
            if let Err(error) = removed {
                tracing::warn!(%error, "failed to remove deleted files");
            }
        }

        // What the deadline has cut off goes first next time.
        queue.lock().splice(0..0, remaining);
    }
}

/// Removes a partition's directory without renaming it. The topic id is removed first, so anything that a crash leaves
/// behind is never served.
fn remove_in_place<S: Storage>(storage: &S, path: &std::path::Path) -> io::Result<()> {
    // A symbolic link is removed atomically, and its target stays intact.
    if storage.link_target(path)?.is_none() {
        if_exists(storage.remove_file(&path.join(PARTITION_METADATA_FILE)))?;
        storage.sync_dir(path)?;
    }
    storage.remove_dir_all(path)
}
