//! Stores the size of each log that a shutdown has closed. The size is kept until the log is served again, so that a change
//! to the log is detected even if the broker restarts once more before then.

use std::collections::BTreeSet;

use ottla_log::{LogSize, PartitionLog, Storage};
use ottla_types::{BrokerEpoch, TopicPartition};

use super::LogDirectories;
use super::data_dir::DataDir;

impl<S: Storage> LogDirectories<S> {
    /// Stores the sizes of a directory's closed logs, also if another log keeps it from getting a clean-shutdown marker.
    pub(super) fn store_sizes(
        &self,
        dir_index: usize,
        dir: &DataDir<S>,
        epoch: Option<BrokerEpoch>,
    ) {
        let Some(directory) = dir.if_online() else { return };

        // Keep the sizes of missing logs, since they may be restored.
        let mut sizes = dir.unclaimed.lock().sizes.clone();

        for partition in self.partitions.all().iter().filter(|it| it.dir_index() == dir_index) {
            if let Some(size) = partition.with_log(|log| size_if_closed(log)).flatten() {
                sizes.insert(partition.topic_partition().clone(), size);
            }
        }

        if let Err(error) = directory.write_sizes(epoch, sizes) {
            tracing::warn!(dir = dir.path, %error, "failed to store the log sizes");
        }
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

/// A log that failed to close may have unsynced records, so a power loss can still change its size.
fn size_if_closed<S: Storage>(log: &PartitionLog<S>) -> Option<LogSize> {
    let is_closed = !log.is_failed() && !log.needs_closing();
    is_closed.then(|| LogSize::of(log))
}
