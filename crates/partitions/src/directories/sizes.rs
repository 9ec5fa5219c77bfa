//! Stores the size of each log at a clean shutdown and keeps it until the log is served again, so that changes are
//! detected even across another restart.

use std::collections::BTreeSet;

use ottla_log::{DirectoryError, LogDirectory, LogSize, Storage};
use ottla_types::{BrokerEpoch, TopicPartition};

use super::LogDirectories;

impl<S: Storage> LogDirectories<S> {
    /// Stores the sizes of a directory's logs, which must be closed.
    pub(super) fn store_sizes(
        &self,
        place: usize,
        dir: &LogDirectory<S>,
        epoch: Option<BrokerEpoch>,
    ) -> Result<(), DirectoryError> {
        let here = self.partitions.all().into_iter().filter(|it| it.directory() == place);
        let sizes = here.filter_map(|it| {
            Some((it.topic_partition().clone(), it.with_log(|log| LogSize::of(log))?))
        });
        // Keep the sizes of missing logs, since they may be restored.
        let mut all =
            self.dirs.get(place).map(|it| it.left.lock().sizes.clone()).unwrap_or_default();
        all.extend(sizes);
        dir.write_sizes(epoch, all)
    }

    /// Drops all stored sizes except those of partitions that stay offline. Called before the logs in `opening` are
    /// modified.
    pub(super) fn forget_sizes<'a>(&self, opening: impl Iterator<Item = &'a TopicPartition>) {
        if self.dirs.iter().all(|dir| dir.left.lock().sizes.is_empty()) {
            return;
        }
        let mut kept: BTreeSet<_> =
            self.offline.lock().values().map(|it| it.name.clone()).collect();
        opening.for_each(|name| _ = kept.remove(name));
        for dir in &self.dirs {
            if dir.left.lock().sizes.keys().all(|name| kept.contains(name)) {
                continue;
            }
            dir.left.lock().sizes.retain(|name, _| kept.contains(name));
            if let Some(Err(error)) = dir.online().map(|it| it.retain_sizes(|it| kept.contains(it)))
            {
                dir.report(&error);
            }
        }
    }
}
