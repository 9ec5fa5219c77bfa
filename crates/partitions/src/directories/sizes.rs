//! Stores the size of each log at a clean shutdown. The size is kept until the log is served again, so that a change to
//! the log is detected even if the broker restarts once more before then.

use std::collections::BTreeSet;

use ottla_log::{DirectoryError, LogDirectory, LogSize, Storage};
use ottla_types::{BrokerEpoch, TopicPartition};

use super::LogDirectories;

impl<S: Storage> LogDirectories<S> {
    /// Stores the sizes of a directory's logs, which must be closed.
    pub(super) fn store_sizes(
        &self,
        dir_index: usize,
        dir: &LogDirectory<S>,
        epoch: Option<BrokerEpoch>,
    ) -> Result<(), DirectoryError> {
        let partitions = self.partitions.all().into_iter().filter(|it| it.dir_index() == dir_index);
        let sizes = partitions.filter_map(|it| {
            Some((it.topic_partition().clone(), it.with_log(|log| LogSize::of(log))?))
        });
        // Keep the sizes of missing logs, since they may be restored.
        let mut all_sizes = self
            .dirs
            .get(dir_index)
            .map(|it| it.unclaimed.lock().sizes.clone())
            .unwrap_or_default();
        all_sizes.extend(sizes);
        dir.write_sizes(epoch, all_sizes)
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
