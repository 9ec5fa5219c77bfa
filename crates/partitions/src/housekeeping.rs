//! The task that runs periodic work on partitions and log directories.

use std::sync::Arc;
use std::time::Duration;

use ottla_log::{Checkpoint, Storage};
use ottla_node_context::NodeContext;
use ottla_sys::blocking::on_blocking_thread;
use ottla_sys::essential;
use ottla_sys::threads::Mutex;
use ottla_types::MonoTime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::alter_partition::IsrChangeQueue;
use crate::cleaner::Cleaner;
use crate::directories::LogDirectories;
use crate::fetcher::ReplicaFetcherManager;
use crate::partitions::Partitions;
use crate::scrub::LogScrubber;

/// How often the schedule is checked. No scheduled interval is shorter than a second.
const TICK: Duration = Duration::from_secs(1);

/// Interval between checks for idle files. A file is closed one to two intervals after its last append.
const IDLE_FILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum delay before the first scrub of all logs.
const MAX_FIRST_SCRUB_DELAY: Duration = Duration::from_secs(3600);

/// Handle to the housekeeping task.
pub struct HousekeepingTask {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl HousekeepingTask {
    pub(crate) fn start<S: Storage>(housekeeping: Housekeeping<S>) -> Self {
        let (stop, mut stopped) = watch::channel(false);
        let housekeeping = Arc::new(housekeeping);
        let task = tokio::spawn(essential::task("housekeeping", async move {
            let mut due = Instant::now() + TICK;
            loop {
                let work = tokio::select! {
                    biased;
                    _ = stopped.changed() => return,
                    () = tokio::time::sleep_until(due) => Housekeeping::tick,
                    () = housekeeping.components.directories.wait_for_failure_or_shortage() => Housekeeping::handle_failures_and_shortages,
                };
                let (worker, is_tick) = (housekeeping.clone(), due <= Instant::now());
                let work =
                    move || on_blocking_thread(|| essential::run("housekeeping", || work(&worker)));
                if let Err(error) = tokio::task::spawn_blocking(work).await {
                    tracing::error!(%error, "housekeeping failed");
                }
                if is_tick {
                    due = Instant::now() + TICK;
                }
            }
        }));
        Self { stop, task }
    }

    /// Stops the task after its current work.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if self.task.await.is_err() {
            tracing::error!("the housekeeping task did not stop cleanly");
        }
    }
}

/// A broker's periodic storage tasks and their schedule.
pub struct Housekeeping<S: Storage> {
    components: HousekeepingComponents<S>,
    schedule: Mutex<Schedule>,
}

impl<S: Storage> Housekeeping<S> {
    pub(crate) fn new(components: HousekeepingComponents<S>) -> Self {
        Self { schedule: Mutex::new(Schedule::new(&components.node)), components }
    }

    /// Runs the tasks that are due. Call it once per second. Blocks on disk I/O.
    pub fn tick(&self) {
        self.components.handle_failures();
        self.components.directories.recover_from_shortages();
        self.components.run_due_tasks(&mut self.schedule.lock());
    }

    /// Handles failed log directories and new shortages without waiting for the next tick.
    pub fn handle_failures_and_shortages(&self) {
        self.components.handle_failures();
        self.components.directories.report_write_blocked_replicas();
    }
}

/// When each periodic task is next due.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    retention: MonoTime,
    checkpoints: MonoTime,
    high_watermarks: MonoTime,
    idle_files: MonoTime,
    compaction: MonoTime,
    scrub: MonoTime,
    followers: MonoTime,
}

impl Schedule {
    fn new(node: &NodeContext) -> Self {
        let (config, now) = (node.config.load(), node.clock.now());
        let first = now.after(config.logs.initial_task_delay);
        Self {
            retention: first,
            checkpoints: first,
            high_watermarks: now.after(config.replication.high_watermark_checkpoint_interval),
            idle_files: first,
            compaction: now,
            // Cap the delay before the first scrub, or a broker that is restarted daily would never scrub.
            scrub: first.after(config.scrub.interval.min(MAX_FIRST_SCRUB_DELAY)),
            followers: now,
        }
    }
}

/// The components that have periodic work.
pub(crate) struct HousekeepingComponents<S: Storage> {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) partitions: Arc<Partitions<S>>,
    pub(crate) directories: Arc<LogDirectories<S>>,
    pub(crate) fetchers: Arc<ReplicaFetcherManager<S>>,
    pub(crate) isr_changes: Arc<IsrChangeQueue<S>>,
    pub(crate) cleaner: Arc<Cleaner<S>>,
    pub(crate) scrub: Arc<LogScrubber<S>>,
}

impl<S: Storage> HousekeepingComponents<S> {
    /// Runs the tasks that are due.
    fn run_due_tasks(&self, schedule: &mut Schedule) {
        let now = self.node.clock.now();
        let config = self.node.config.load();
        // A dynamically lowered interval takes effect without waiting for the old one.
        schedule.compaction = schedule.compaction.min(now.after(config.cleaner.backoff));
        schedule.scrub =
            schedule.scrub.min(now.after(config.logs.initial_task_delay + config.scrub.interval));
        if schedule.retention <= now {
            schedule.retention = now.after(config.logs.retention_check_interval);
            self.directories.delete_expired();
        }
        if schedule.checkpoints <= now {
            schedule.checkpoints = now.after(config.logs.recovery_point_checkpoint_interval);
            self.directories.write_checkpoints();
        } else if schedule.high_watermarks <= now {
            self.directories.write_checkpoint(Checkpoint::HighWatermarks);
        }
        if schedule.high_watermarks <= now {
            let interval = config.replication.high_watermark_checkpoint_interval;
            schedule.high_watermarks = now.after(interval);
        }
        self.directories.sync_old_records(now);
        if schedule.compaction <= now {
            schedule.compaction = now.after(config.cleaner.backoff);
            self.cleaner.spawn_threads_if_due();
        }
        if schedule.followers <= now {
            // Same frequency as Kafka: twice per `replica.lag.time.max.ms`.
            schedule.followers = now.after(config.replication.lag_max / 2);
            self.check_followers(now);
        }
        if schedule.scrub <= now {
            schedule.scrub = now.after(config.scrub.interval);
            self.scrub.start_pass();
        }
        if schedule.idle_files <= now {
            schedule.idle_files = now.after(IDLE_FILE_TIMEOUT);
            self.directories.close_idle_files();
            self.directories.forget_removed_strays();
        }
        self.directories.run_housekeeping(now);
    }

    fn check_followers(&self, now: MonoTime) {
        for partition in self.partitions.all() {
            if partition.check_lagging_followers(now) {
                self.isr_changes.enqueue(&partition);
            }
            if let Some(from) = partition.corrupt_active_segment_offset() {
                self.directories.start_repair(&partition, from);
            }
            if let Some(from) = partition.corrupt_offset_blocking_follower(now) {
                let name = partition.topic_partition();
                tracing::error!(partition = %name, %from, "a follower is stuck because this leader's log is corrupt");
                self.directories.start_repair(&partition, from);
            }
        }
    }

    /// Takes newly failed log directories offline, and exits the process if the broker cannot continue.
    fn handle_failures(&self) {
        let Some(failed) = self.directories.fail_partitions_in_offline_dirs() else { return };
        for partition in failed {
            // Stop fetching the partition, or its leader would still consider the replica in sync.
            self.fetchers
                .remove_partition(partition.topic_id(), partition.topic_partition().partition);
        }
        self.directories.heartbeat_soon.notify_one();
        if let Some(reason) = self.directories.fatal_error() {
            self.node.report_fatal(reason);
        }
    }
}
