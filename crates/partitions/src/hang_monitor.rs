//! Detects hung log directories, and has other replicas take over their partitions until the disk responds again.
//!
//! A directory is hung while one of its syncs, or one hold of a partition's lock, has lasted for
//! `ottla.log.dir.hang.timeout.ms`. Durations are counted in checks, so that a pause of the process is not mistaken for
//! a hang. The monitor itself never touches the disk, and waits at most a second for a lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::FailureDetectionConfig;
use ottla_log::{FsStorage, Storage};

use crate::manager::ReplicaManager;
use crate::partitions::PartitionId;

/// An operation in progress, identified by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Sync { dir_index: usize, number: u64 },
    Lock { partition: PartitionId, number: u32 },
}

/// Watches the log directories of a broker.
#[derive(Debug)]
pub struct HangMonitor<S: Storage = FsStorage> {
    replicas: Arc<ReplicaManager<S>>,
    timeout: Duration,
    /// For how long each operation has at least been running, as of the last check.
    ages: BTreeMap<Operation, Duration>,
}

/// How often [`HangMonitor::check`] must be called.
pub const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl<S: Storage> HangMonitor<S> {
    /// Creates a monitor that has seen no operation yet.
    pub fn new(replicas: Arc<ReplicaManager<S>>) -> Self {
        let config = FailureDetectionConfig::read(replicas.node.layers.load().texts());
        Self { replicas, timeout: config.hang_timeout, ages: BTreeMap::new() }
    }

    /// Updates which directories are hung, and retries what was deferred because of a stuck lock.
    pub fn check(&mut self) {
        let ReplicaManager { node, partitions, directories, isr_changes, .. } = &*self.replicas;
        // An operation that was already running at the last check is one interval older now.
        let previous = std::mem::take(&mut self.ages);
        let mut observe = |operation| {
            let age = previous.get(&operation).map(|age| *age + HANG_CHECK_INTERVAL);
            *self.ages.entry(operation).or_insert_with(|| age.unwrap_or_default())
        };

        // For each directory, the age of its oldest sync or held lock.
        let mut longest: Vec<Duration> = Vec::new();
        for (dir_index, oldest) in directories.oldest_syncs().enumerate() {
            let age = oldest.map(|number| observe(Operation::Sync { dir_index, number }));
            longest.push(age.unwrap_or_default());
        }

        let mut locked = Vec::new();
        partitions.visit(|partition| {
            if let Some(number) = partition.lock_holder() {
                locked.push((partition.clone(), number));
            }
        });
        for (partition, number) in locked {
            let age = observe(Operation::Lock { partition: partition.id(), number });
            if !age.is_zero() {
                partition.mark_stuck(number);
            }
            if let Some(longest) = longest.get_mut(partition.dir_index()) {
                *longest = age.max(*longest);
            }
        }

        for (dir_index, age) in longest.into_iter().enumerate() {
            let is_slow = !age.is_zero();
            let is_hung = age >= self.timeout;
            directories.set_responsiveness(dir_index, is_slow, is_hung);
        }

        if directories.hung_paths().next().is_some() {
            // Housekeeping normally does this, but the cleaner's scan may have blocked it on the hung disk.
            for partition in partitions.all().iter().filter(|partition| !partition.is_hung()) {
                if partition.check_lagging_followers(node.clock.now()) {
                    isr_changes.enqueue(partition);
                }
            }
        }

        isr_changes.retry_deferred();
        self.replicas.retry_deferred_metadata();
    }
}
