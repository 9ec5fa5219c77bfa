//! Handles failed log directories: takes their partitions offline, abandons their moves, and decides whether the broker
//! can keep running.

use std::path::Path;
use std::sync::Arc;

use ottla_log::Storage;

use super::LogDirectories;
use super::data_dir::DataDir;
use crate::partition::Partition;

impl<S: Storage> LogDirectories<S> {
    /// Completes when a directory fails or a partition hits a resource shortage.
    pub async fn wait_for_failure_or_shortage(&self) {
        self.alarm.notified().await;
    }

    /// Takes the partitions of newly failed directories offline and returns them. Returns `None` if no directory has
    /// failed since the last call. Later calls finish what a blocked write has delayed.
    pub(crate) fn fail_partitions_in_offline_dirs(&self) -> Option<Vec<Arc<Partition<S>>>> {
        let unfinished = std::mem::take(&mut *self.unfinished_failures.lock());
        for dir_index in unfinished {
            self.take_directory_offline(dir_index);
        }

        let mut newly_failed = Vec::new();
        for (dir_index, handled) in self.failure_handled.lock().iter_mut().enumerate() {
            let failed = self.dirs.get(dir_index).is_some_and(DataDir::is_offline);
            if failed && !std::mem::replace(handled, true) {
                newly_failed.push(dir_index);
            }
        }
        if newly_failed.is_empty() {
            return None;
        }

        let mut failed = Vec::new();
        for dir_index in newly_failed {
            let partitions = self.take_directory_offline(dir_index);
            let dir = self.dirs.get(dir_index).map(|dir| dir.path.as_str());
            tracing::error!(
                dir,
                partitions = partitions.len(),
                "stopped serving the partitions in a failed log directory"
            );
            failed.extend(partitions);
        }
        Some(failed)
    }

    /// Returns the directory's partitions. A dying disk often hangs too, and the caller also serves a healthy one.
    fn take_directory_offline(&self, dir_index: usize) -> Vec<Arc<Partition<S>>> {
        let mut partitions = self.partitions.all();
        partitions.retain(|partition| partition.dir_index() == dir_index);

        let mut is_finished = true;
        for partition in &partitions {
            is_finished &= partition.take_offline_unless_stuck();
        }
        is_finished &= self.abandon_moves(dir_index);

        if !is_finished {
            self.unfinished_failures.lock().insert(dir_index);
        }
        partitions
    }

    /// Returns the reason why the broker must exit because of failed directories, if any.
    pub(crate) fn fatal_error(&self) -> Option<String> {
        let config = self.node.config.load();
        let metadata = &config.dirs.metadata_log_dir;
        if self.dirs.iter().any(|d| Path::new(&d.path) == Path::new(metadata) && d.is_offline()) {
            return Some(format!("the metadata log directory {metadata} has failed"));
        }
        let all_offline = self.dirs.iter().all(DataDir::is_offline);
        let paths: Vec<&str> = self.paths().collect();
        all_offline.then(|| format!("all log directories have failed: {}", paths.join(", ")))
    }
}
