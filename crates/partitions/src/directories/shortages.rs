//! Handles a full disk or file descriptor exhaustion: frees space immediately, retries failed operations, and meanwhile
//! hands leadership to replicas that can write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::{Shortage, Storage};
use ottla_metadata::{Changed, ClusterImage, ImageDelta, PartitionDelta};
use ottla_types::MonoTime;

use super::LogDirectories;
use super::offline::OfflineReason;
use crate::partition::Partition;
use crate::partitions::PartitionId;

/// The default of `log.initial.task.delay.ms`.
const DEFAULT_INITIAL_TASK_DELAY: Duration = Duration::from_secs(30);

impl<S: Storage> LogDirectories<S> {
    /// Reports the replicas that a resource shortage keeps from writing, so that the controller elects other leaders.
    pub(crate) fn report_write_blocked_replicas(&self) {
        let write_blocked = self.dirs.iter().flat_map(|dir| dir.handle.write_blocked_partitions());
        write_blocked
            .filter_map(|id| self.partitions.by_id(id))
            .for_each(|it| self.reconcile_directory(&it));
    }

    /// Frees space where it is low, and retries the operations that failed because of a shortage. Called every second.
    pub(crate) fn recover_from_shortages(&self, dir_index: usize) {
        // The next call retries a deletion that fails again.
        drop(self.finish_deletions_in(dir_index));

        if let Some(dir) = self.dirs.get(dir_index).filter(|dir| !dir.is_offline()) {
            if dir.handle.is_low_on_space() || !dir.handle.full_symlink_targets().is_empty() {
                self.reclaim_space(dir_index);
            }

            dir.handle.check_shortages();
            for partition in dir
                .handle
                .take_write_blocked()
                .into_iter()
                .filter_map(|id| self.partitions.by_id(id))
            {
                if partition.needs_recovery() {
                    self.retry.lock().insert(partition.id());
                } else {
                    partition.retry_sync();
                }
                self.reconcile_directory(&partition);
            }
        }
        self.reconcile_write_blocked_replicas();
        if self.count_awaiting_resources() > 0 || !self.retry.lock().is_empty() {
            self.retry_due.notify_one();
        }
    }

    /// Whether any partition is a symbolic link to another file system that is full.
    pub fn has_full_symlink_targets(&self) -> bool {
        self.dirs
            .iter()
            .any(|dir| !dir.is_offline() && !dir.handle.full_symlink_targets().is_empty())
    }

    /// Number of partitions that cannot be opened because of a resource shortage.
    pub(super) fn count_awaiting_resources(&self) -> usize {
        self.offline
            .lock()
            .values()
            .filter(|it| matches!(it.reason, OfflineReason::Shortage))
            .count()
    }

    /// Applies retention to the directory's partitions that are on a full disk, and removes deleted files,
    /// skipping the usual intervals and delays.
    fn reclaim_space(&self, dir_index: usize) {
        let Some(dir) = self.dirs.get(dir_index) else { return };
        let is_low = dir.handle.is_low_on_space();
        self.empty_trash(dir_index, None);

        // An operator raises this delay to read a restored backup, whose records may all have expired.
        let delay = self.node.config.load().logs.initial_task_delay;
        if delay > DEFAULT_INITIAL_TASK_DELAY && self.node.clock.now() < MonoTime::ZERO.after(delay)
        {
            return;
        }

        let now = self.node.clock.wall();
        for partition in self.partitions_in(dir_index) {
            if is_low || dir.handle.is_symlink_target_full(partition.id()) {
                self.purge_expired(&partition, now);
            }
        }
    }

    /// Completes when [`LogDirectories::add_retries`] has partitions to add.
    pub async fn wait_for_due_retries(&self) {
        self.retry_due.notified().await;
    }

    /// Adds an entry with unchanged state to `delta` for each partition whose open, recovery or repair must be retried.
    /// The retries thus run on the thread that applies the metadata, and the coordinators are notified of them.
    pub fn add_retries(&self, delta: &mut ImageDelta, image: &ClusterImage) {
        let mut ids: BTreeSet<PartitionId> = std::mem::take(&mut *self.retry.lock());
        let offline = self.offline.lock();
        ids.extend(
            offline
                .iter()
                .filter(|(_, it)| matches!(it.reason, OfflineReason::Shortage))
                .map(|it| *it.0),
        );
        drop(offline);
        for changed in &delta.partitions {
            ids.remove(&(changed.topic.id, changed.partition));
        }
        let unchanged = |(topic, partition): PartitionId| {
            let topic = image.topic_by_id(topic)?.clone();
            let state = Some(topic.partitions.get(&partition)?.clone());
            Some(PartitionDelta {
                topic,
                partition,
                state: Changed { old: state.clone(), new: state },
            })
        };
        delta.partitions.extend(ids.into_iter().filter_map(unchanged));
    }

    /// Recovers a partition's log that failed because of a resource shortage. Returns whether it was recovered.
    pub(crate) fn recover_failed_log(&self, partition: &Arc<Partition<S>>) -> bool {
        let dir = self.dirs.get(partition.dir_index()).filter(|dir| !dir.is_offline());
        let Some(dir) = dir else { return false };
        if !partition.needs_recovery() {
            return false;
        }

        let name = partition.topic_partition();
        match partition.recover(self.node.clock.wall()) {
            Ok(recovered) => {
                tracing::info!(partition = %name, "recovered the log after a resource shortage");
                self.write_checkpoints_soon();
                recovered
            }
            Err(error) => {
                dir.report_io_error(&error);
                if Shortage::of(&error).is_some() {
                    dir.handle.mark_write_blocked(partition.id());
                } else {
                    let source = std::error::Error::source(&error);
                    tracing::error!(partition = %name, %error, source, "failed to recover the log; the partition is offline until the next restart");
                }
                false
            }
        }
    }
}
