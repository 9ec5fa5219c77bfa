//! Stores the size of each log that a shutdown has closed. The size is kept until the log is served again, so that a change
//! to the log is detected even if the broker restarts once more before then.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use ottla_log::{LogSize, PartitionLog, Storage};
use ottla_types::{BrokerEpoch, TopicPartition};

use super::LogDirectories;

impl<S: Storage> LogDirectories<S> {
    /// Stores the sizes of the logs in a directory for which `is_closed` returns true.
    pub(super) fn store_sizes(
        &self,
        dir_index: usize,
        epoch: Option<BrokerEpoch>,
        is_closed: fn(&PartitionLog<S>) -> bool,
    ) {
        let Some(dir) = self.dirs.get(dir_index) else { return };
        let Some(directory) = dir.if_online() else { return };

        // Keep the sizes of missing logs, since they may be restored.
        let mut sizes = dir.unclaimed.lock().sizes.clone();

        for partition in self.partitions.all().iter().filter(|it| it.dir_index() == dir_index) {
            let size = partition.with_log(|log| is_closed(log).then(|| LogSize::of(log)));
            if let Some(size) = size.flatten() {
                sizes.insert(partition.topic_partition().clone(), size);
            }
        }

        if let Err(error) = directory.write_sizes(epoch, sizes) {
            tracing::warn!(dir = dir.path, %error, "failed to store the log sizes");
        }
    }

    /// For a directory that gets no clean-shutdown marker, as when one of its partitions is offline. Call it after the
    /// other directories have their markers, because this one may hang without that being known yet.
    pub(super) fn store_sizes_without_marker(&self, dir_index: usize, epoch: Option<BrokerEpoch>) {
        let is_hung = self.dirs.get(dir_index).is_some_and(|dir| dir.handle.is_hung());

        // Without metadata, no log was opened, so the stored sizes are still current.
        if is_hung || !self.has_metadata.load(Ordering::Acquire) {
            return;
        }

        // A power loss can still change the size of a log that failed to close.
        self.store_sizes(dir_index, epoch, |log| !log.is_failed() && !log.needs_closing());
    }

    /// Drops all stored sizes except those of partitions that stay offline. Called before the logs in `opening` are
    /// modified.
    pub(super) fn forget_sizes<'a>(&self, opening: impl Iterator<Item = &'a TopicPartition>) {
        if self.dirs.iter().all(|dir| dir.unclaimed.lock().sizes.is_empty()) {
            return;
        }
        let mut retained: BTreeSet<_> =
            self.offline.lock().values().map(|it| it.name.clone()).collect();
        opening.for_each(|name| _ = retained.remove(name));
        for dir in &self.dirs {
            if dir.unclaimed.lock().sizes.keys().all(|name| retained.contains(name)) {
                continue;
            }
            dir.unclaimed.lock().sizes.retain(|name, _| retained.contains(name));
            if let Some(Err(error)) =
                dir.if_online().map(|it| it.retain_sizes(|it| retained.contains(it)))
            {
                dir.report_io_error(&error);
            }
        }
    }
}
