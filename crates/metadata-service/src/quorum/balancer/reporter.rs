//! The broker's side of automatic balancing: moves replicas between log directories, and reports disk usage.
//!
//! Both take partition locks and touch the disks, so they run on a thread of their own. If that hangs, the broker stops
//! reporting and gets no new replicas, but its heartbeats continue.

use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use ottla_codec::{Message as _, Reader, encode_to_bytes};
use ottla_partitions::{DirectoryView, ReplicaManager};
use ottla_planner::Disk;
use ottla_types::TopicPartition;
use parking_lot::Mutex;

use super::wire::{LogUsage, UsageReport, UsageRequest};

/// Handles the balancer's requests, one at a time.
#[derive(Default)]
pub(crate) struct UsageReporter {
    thread: Option<JoinHandle<()>>,
    report: Arc<Mutex<Option<Bytes>>>,
}

impl UsageReporter {
    /// The finished report, for the next heartbeat. If it is lost, the balancer asks again.
    pub(crate) fn take_report(&self) -> Option<Bytes> {
        self.report.lock().take()
    }

    /// Starts on a request, unless the previous one is unfinished; the balancer repeats its requests.
    pub(crate) fn handle(&mut self, request: Bytes, replicas: &Arc<ReplicaManager>) {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let replicas = replicas.clone();
        let report = self.report.clone();
        let spawned = std::thread::Builder::new().name("disk-usage".to_owned()).spawn(move || {
            match UsageRequest::decode(&mut Reader::new(request), 0) {
                Ok(request) => place_replicas(&replicas, request),
                Err(error) => {
                    tracing::warn!(%error, "ignoring an invalid request from the balancer")
                }
            }
            match encode_to_bytes(&collect_usage(&replicas), 0) {
                Ok(encoded) => *report.lock() = Some(encoded),
                Err(error) => tracing::warn!(%error, "failed to encode the disk usage report"),
            }
            replicas.directories.heartbeat_soon.notify_one();
        });
        self.thread = spawned
            .inspect_err(|error| tracing::warn!(%error, "failed to spawn the disk usage thread"))
            .ok();
    }
}

fn place_replicas(replicas: &ReplicaManager, request: UsageRequest) {
    let image = replicas.node.image.load_full();
    let directories = &replicas.directories;
    for (id, path) in request.0 {
        let Some(topic) = image.topic_by_id(id.0) else { continue };
        let partition = TopicPartition::new(topic.name.clone(), id.1);
        let placed = directories.resolve_target_dir(&path, &partition).and_then(|target| {
            match replicas.partitions.by_id(id) {
                Some(replica) if replica.stats().failed => {
                    Err(ottla_partitions::MoveError::Offline)
                }
                Some(replica) => directories.begin_move(&replica, target),
                None => {
                    directories.set_preferred_dir(partition.clone(), target);
                    Ok(())
                }
            }
        });
        if let Err(error) = placed {
            tracing::warn!(%partition, dir = path.as_str(), ?error, "cannot move a replica to the log directory that \
                the balancer chose");
        }
    }
}

fn collect_usage(replicas: &ReplicaManager) -> UsageReport {
    let disk = |view: DirectoryView| {
        let [total, free] =
            [view.total_bytes, view.usable_bytes].map(|it| u64::try_from(it).unwrap_or(0));
        let mut disk = Disk::new(view.path, total, free);
        disk.is_cordoned = view.cordoned;
        disk.is_offline = view.offline;
        (disk, Vec::new())
    };
    let mut disks = Vec::from_iter(replicas.directories.directory_views().into_iter().map(disk));
    let mut add = |dir_index: usize, partition, bytes, is_future| {
        if let Some((_, logs)) = disks.get_mut(dir_index) {
            logs.push(LogUsage { partition, bytes, is_future });
        }
    };
    for view in replicas.directories.move_views() {
        add(view.target, view.partition.id(), view.bytes, true);
    }
    for partition in replicas.partitions.all() {
        add(partition.dir_index(), partition.id(), partition.stats().bytes, false);
    }
    UsageReport(disks)
}
