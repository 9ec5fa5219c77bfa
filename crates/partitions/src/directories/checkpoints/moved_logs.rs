//! Logs that an operator has moved between the directories of a stopped broker.
//!
//! Their checkpoint entries and sizes stay behind. Without those, deleted records would return, recovery would take the gaps
//! of a compacted log for lost writes, and an incomplete copy would go unnoticed.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use ottla_log::format::{PARTITION_METADATA_FILE, SNAPSHOT_SUFFIX, file_name};
use ottla_log::storage::if_exists;
use ottla_log::{Checkpoint, Storage};
use ottla_types::{Offset, TopicPartition};

use super::ALL;
use crate::directories::data_dir::DataDir;

impl<S: Storage> DataDir<S> {
    pub(in crate::directories) fn adopt_moved_logs(dirs: &[Self]) {
        for target in dirs {
            let mut arrivals = target.unlisted_logs();
            if !target.lists_own_logs() {
                arrivals.retain(|name| dirs.iter().any(|dir| dir.is_origin_of(name, target, dirs)));
            }
            target.forget_entries_of_future_logs(&arrivals);

            for source in dirs.iter().filter(|dir| dir.path != target.path) {
                arrivals.iter().for_each(|name| source.rename_remnant(name, target));

                let moved = BTreeSet::from_iter(
                    arrivals.extract_if(.., |name| source.is_origin_of(name, target, dirs)),
                );
                if !moved.is_empty() {
                    target.adopt_checkpoints(source, &moved);
                    target.adopt_sizes(source, &moved);
                    tracing::info!(
                        partitions = moved.len(),
                        from = source.path,
                        to = target.path,
                        "found partitions that were moved while the broker was stopped"
                    );
                }
            }

            // A copy of a log that is still in its place becomes `-stray`.
            arrivals.retain(|name| {
                !dirs
                    .iter()
                    .any(|dir| dir.is_closed_cleanly(name) && dir.unclaimed.lock().contains(name))
            });
            if let Some(partition) = arrivals.first()
                && target.clean
            {
                tracing::warn!(
                    dir = target.path, partitions = arrivals.len(), first = %partition,
                    "found partitions without a checkpointed high watermark; recovering them as after a crash. If they were moved here, \
                     their deleted records may return"
                );
            }
        }
    }

    /// The clean-shutdown marker says nothing about a log that was put into the directory afterwards.
    pub(in crate::directories) fn is_closed_cleanly(&self, name: &TopicPartition) -> bool {
        self.clean && self.has_served(name)
    }

    /// Only the high watermark shows that. A recovery point may be from a future log, or from `ottla log`.
    fn has_served(&self, name: &TopicPartition) -> bool {
        self.has_entry(Checkpoint::HighWatermarks, name)
    }

    /// After a crash, the directory's own logs may lack entries too.
    fn lists_own_logs(&self) -> bool {
        self.clean || self.is_new
    }

    fn unlisted_logs(&self) -> BTreeSet<TopicPartition> {
        let unclaimed = self.unclaimed.lock();
        unclaimed.partitions.keys().filter(|name| !self.has_served(name)).cloned().collect()
    }

    fn forget_entries_of_future_logs(&self, names: &BTreeSet<TopicPartition>) {
        for name in names.iter().filter(|name| self.unclaimed.lock().futures.contains_key(name)) {
            for file in &mut self.checkpoints.lock().files {
                file.uncertain |= file.offsets.remove(name).is_some();
            }
        }
    }

    /// Whether this directory's entries are certainly those of the log in `target`, and not those of an earlier log.
    fn is_origin_of(&self, name: &TopicPartition, target: &Self, dirs: &[Self]) -> bool {
        if !self.has_served(name) || self.is_restored() || self.unclaimed.lock().contains(name) {
            return false;
        }
        if self.clean && target.lists_own_logs() {
            return true;
        }

        // Without markers, an outdated directory does not count as restored.
        let is_of_other_shutdown =
            |dir: &Self| dir.last_shutdown.is_some() && dir.last_shutdown != self.last_shutdown;
        if dirs.iter().any(is_of_other_shutdown) {
            return false;
        }

        // Only a closed log has a stored size, and closing it wrote a producer snapshot at its recovery point.
        let has_size = self.unclaimed.lock().sizes.contains_key(name);
        let recovery_point = self.checkpoints.lock().get(Checkpoint::RecoveryPoints, name);
        has_size && recovery_point.is_some_and(|offset| target.has_snapshot(name, offset))
    }

    fn has_snapshot(&self, name: &TopicPartition, offset: Offset) -> bool {
        let Some(log) = self.if_online() else { return false };
        let path = log.partition_path(name).join(file_name(offset, SNAPSHOT_SUFFIX));

        match if_exists(log.storage().open(&path)) {
            Ok(file) => file.is_some(),
            Err(error) => {
                tracing::warn!(?path, %error, "failed to check whether the log was moved");
                false
            }
        }
    }

    /// Between file systems, `mv` copies all files and then removes the originals. If that removal was interrupted, the
    /// rest must not be taken for the log.
    fn rename_remnant(&self, name: &TopicPartition, target: &Self) {
        let path_in = |dir: &Self| dir.unclaimed.lock().partitions.get(name).cloned();
        let (Some(log), Some(original), Some(copy)) =
            (self.if_online(), path_in(self), path_in(target))
        else {
            return;
        };

        match is_remnant_of(&**log.storage(), &original, &copy) {
            Ok(true) => {
                self.unclaimed.lock().partitions.remove(name);
                // Errors are already logged, and the next startup retries.
                let _ = self.rename_to_stray(name, &original);
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(?original, ?copy, %error, "failed to compare two directories of a partition")
            }
        }
    }

    fn adopt_checkpoints(&self, source: &Self, moved: &BTreeSet<TopicPartition>) {
        self.checkpoints.lock().preserved.extend(moved.clone());

        for which in ALL {
            // Without it, the log is recovered as after an unclean shutdown, as it would have been in `source`.
            if which == Checkpoint::HighWatermarks && !source.clean {
                continue;
            }

            let mut entries = Vec::from_iter(source.checkpoints.lock().preserved_entries(which));
            entries.retain(|(name, _)| {
                moved.contains(name) && self.checkpoints.lock().get(which, name).is_none()
            });

            // The error is reported, and the file is written again later. Recovery needs the entries now.
            if self.write_checkpoint(which, entries.clone()).is_err() {
                self.checkpoints.lock().file_mut(which).offsets.extend(entries);
            }
        }
    }

    fn adopt_sizes(&self, source: &Self, moved: &BTreeSet<TopicPartition>) {
        // They differ if `ottla log` has changed the log since its move.
        let offsets = |dir: &Self, name: &TopicPartition| {
            [Checkpoint::RecoveryPoints, Checkpoint::CleanerOffsets]
                .map(|which| dir.checkpoints.lock().get(which, name))
        };

        let mut sizes = source.unclaimed.lock().sizes.clone();
        sizes
            .retain(|name, _| moved.contains(name) && offsets(self, name) == offsets(source, name));
        self.unclaimed.lock().sizes.extend(sizes);

        let all_sizes = self.unclaimed.lock().sizes.clone();
        let epoch = self.last_shutdown.or(source.last_shutdown).and_then(|it| it.broker_epoch);
        let Some(log) = self.if_online() else { return };

        match log.write_sizes(epoch, all_sizes) {
            // The adopted high watermark prevents a second adoption.
            Ok(()) if source.clean => {}
            Ok(()) => source.forget_moved_sizes(moved),
            Err(error) => {
                tracing::warn!(dir = self.path, %error, "failed to store the log sizes");
                self.report_io_error(&error);
            }
        }
    }

    /// `ottla log repair` removes a size only from the log's own directory, so the next startup would adopt it again.
    fn forget_moved_sizes(&self, moved: &BTreeSet<TopicPartition>) {
        self.unclaimed.lock().sizes.retain(|name, _| !moved.contains(name));

        if let Some(log) = self.if_online()
            && let Err(error) = log.retain_sizes(|name| !moved.contains(name))
        {
            tracing::warn!(dir = self.path, %error, "failed to store the log sizes");
            self.report_io_error(&error);
        }
    }
}

/// Whether `copy` has all files of `original` with the same lengths, and more.
fn is_remnant_of(storage: &impl Storage, original: &Path, copy: &Path) -> io::Result<bool> {
    let topic_id = |path: &Path| storage.read_small(&path.join(PARTITION_METADATA_FILE));
    let original_id = topic_id(original)?;
    if original_id.is_some() && original_id != topic_id(copy)? {
        return Ok(false);
    }

    let files = |path| {
        let entries = storage.list(path)?.into_iter();
        io::Result::Ok(BTreeSet::from_iter(entries.map(|entry| (entry.name, entry.len))))
    };
    let remaining = files(original)?;
    let copied = files(copy)?;

    Ok(remaining.len() < copied.len() && remaining.is_subset(&copied))
}
