//! Runs periodic work on partitions and log directories. Each directory has its own task, so a hung disk delays no other.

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

use crate::scrub::LogScrubber;

/// How often the schedule is checked. No scheduled interval is shorter than a second.
const TICK: Duration = Duration::from_secs(1);

/// Interval between checks for idle files. A file is closed one to two intervals after its last append.
const IDLE_FILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum delay before the first scrub of all logs.
const MAX_FIRST_SCRUB_DELAY: Duration = Duration::from_secs(3600);

/// Handle to the housekeeping tasks.
pub struct HousekeepingTask {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl HousekeepingTask {
    pub(crate) fn start<S: Storage>(housekeeping: Housekeeping<S>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let housekeeping = Arc::new(housekeeping);
        let spawn = |dir_index| {
            tokio::spawn(essential::task(
                "housekeeping",
                run(housekeeping.clone(), dir_index, stopped.clone()),
            ))
        };

        Self { stop, tasks: (0..housekeeping.schedules.len()).map(spawn).collect() }
    }

    /// Stops the tasks after their current work.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        for task in self.tasks {
            if task.await.is_err() {
                tracing::error!("the housekeeping task did not stop cleanly");
            }
        }
    }
}

async fn run<S: Storage>(
    housekeeping: Arc<Housekeeping<S>>,
    dir_index: usize,
    mut stopped: watch::Receiver<bool>,
) {
    let mut due = Instant::now() + TICK;
    loop {
        let is_tick = tokio::select! {
            biased;
            _ = stopped.changed() => return,
            () = tokio::time::sleep_until(due) => true,
            () = housekeeping.components.directories.wait_for_failure_or_shortage() => false,
        };

        let worker = housekeeping.clone();
        let work = move || {
            if is_tick { worker.tick(dir_index) } else { worker.handle_failures_and_shortages() }
        };
        let work = move || on_blocking_thread(|| essential::run("housekeeping", work));
        if let Err(error) = tokio::task::spawn_blocking(work).await {
            tracing::error!(%error, "housekeeping failed");
        }

        if is_tick {
            due = Instant::now() + TICK;
        }
    }
}

/// A broker's periodic storage tasks and their schedules.
pub struct Housekeeping<S: Storage> {
    components: HousekeepingComponents<S>,
    /// One for each log directory.
    schedules: Vec<Mutex<Schedule>>,
    shared: Mutex<SharedSchedule>,
}

impl<S: Storage> Housekeeping<S> {
    pub(crate) fn new(components: HousekeepingComponents<S>) -> Self {
        let node = &components.node;
        let schedules =
            components.directories.paths().map(|_| Mutex::new(Schedule::new(node))).collect();

        Self { schedules, shared: Mutex::new(SharedSchedule::new(node)), components }
    }

    /// Runs the tasks that are due. Call it once per second for each log directory. Blocks on disk I/O.
    pub fn tick(&self, dir_index: usize) {
        let Some(schedule) = self.schedules.get(dir_index) else { return };

        self.components.handle_failures();
        self.components.directories.recover_from_shortages(dir_index);
        self.components.run_due_tasks(dir_index, &mut schedule.lock());
        self.start_shared_tasks();
    }

    fn start_shared_tasks(&self) {
        let HousekeepingComponents { node, cleaner, scrub, .. } = &self.components;
        let config = node.config.load();
        let now = node.clock.now();

        // A dynamically lowered interval takes effect without waiting for the old one.
        let mut schedule = self.shared.lock();
        schedule.compaction = schedule.compaction.min(now.after(config.cleaner.backoff));
        schedule.scrub =
            schedule.scrub.min(now.after(config.logs.initial_task_delay + config.scrub.interval));

        let is_compaction_due =
            advance_if_due(&mut schedule.compaction, now, config.cleaner.backoff);
        let is_scrub_due = advance_if_due(&mut schedule.scrub, now, config.scrub.interval);
        drop(schedule);

        if is_compaction_due {
            cleaner.spawn_threads_if_due();
        }
        if is_scrub_due {
            scrub.start_pass();
        }
    }

    /// Handles failed log directories and new shortages without waiting for the next tick.
    pub fn handle_failures_and_shortages(&self) {
        self.components.handle_failures();
        self.components.directories.report_write_blocked_replicas();
    }
}

fn advance_if_due(next: &mut MonoTime, now: MonoTime, interval: Duration) -> bool {
    let is_due = *next <= now;
    if is_due {
        *next = now.after(interval);
    }
    is_due
}

/// When the tasks that cover all directories are next due. Any directory's task may start them.
struct SharedSchedule {
    compaction: MonoTime,
    scrub: MonoTime,
}

impl SharedSchedule {
    fn new(node: &NodeContext) -> Self {
        let config = node.config.load();
        let now = node.clock.now();

        // Cap the delay before the first scrub, or a broker that is restarted daily would never scrub.
        let delay = config.scrub.interval.min(MAX_FIRST_SCRUB_DELAY);
        Self { compaction: now, scrub: now.after(config.logs.initial_task_delay).after(delay) }
    }
}

/// When each periodic task of a directory is next due.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    retention: MonoTime,
    checkpoints: MonoTime,
    high_watermarks: MonoTime,
    idle_files: MonoTime,
    followers: MonoTime,
}

impl Schedule {
    fn new(node: &NodeContext) -> Self {
        let config = node.config.load();
        let now = node.clock.now();
        let first = now.after(config.logs.initial_task_delay);
        Self {
            retention: first,
            checkpoints: first,
            high_watermarks: now.after(config.replication.high_watermark_checkpoint_interval),
            idle_files: first,

            followers: now,
        }
    }
}

/// The components that have periodic work.
pub(crate) struct HousekeepingComponents<S: Storage> {
    pub(crate) node: Arc<NodeContext>,

    pub(crate) directories: Arc<LogDirectories<S>>,
    pub(crate) fetchers: Arc<ReplicaFetcherManager<S>>,
    pub(crate) isr_changes: Arc<IsrChangeQueue<S>>,
    pub(crate) cleaner: Arc<Cleaner<S>>,
    pub(crate) scrub: Arc<LogScrubber<S>>,
}

impl<S: Storage> HousekeepingComponents<S> {
    /// Runs the tasks that are due.
    fn run_due_tasks(&self, dir_index: usize, schedule: &mut Schedule) {
        let now = self.node.clock.now();
        let config = self.node.config.load();
        if advance_if_due(&mut schedule.retention, now, config.logs.retention_check_interval) {
            self.directories.delete_expired(dir_index);
        }

        let interval = config.replication.high_watermark_checkpoint_interval;
        let are_high_watermarks_due = advance_if_due(&mut schedule.high_watermarks, now, interval);
        if advance_if_due(
            &mut schedule.checkpoints,
            now,
            config.logs.recovery_point_checkpoint_interval,
        ) {
            self.directories.write_checkpoints(dir_index);
        } else if are_high_watermarks_due {
            self.directories.write_checkpoint(Checkpoint::HighWatermarks, dir_index);
        }
        self.directories.sync_old_records(dir_index, now);

        // Same frequency as Kafka: twice per `replica.lag.time.max.ms`.
        if advance_if_due(&mut schedule.followers, now, config.replication.lag_max / 2) {
            self.check_followers(dir_index, now);
        }

        if advance_if_due(&mut schedule.idle_files, now, IDLE_FILE_TIMEOUT) {
            self.directories.close_idle_files(dir_index);
            self.directories.forget_removed_strays(dir_index);
        }
        self.directories.run_housekeeping(dir_index, now);
    }

    fn check_followers(&self, dir_index: usize, now: MonoTime) {
        for partition in self.directories.partitions_in(dir_index) {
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
