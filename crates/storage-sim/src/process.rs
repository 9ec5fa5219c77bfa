//! One broker process: starts the real storage layer, drives it as the `broker` crate does, and shuts it down.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ottla_config::Layers;
use ottla_log::{DirectoryError, LogDirectory, Shortage, Storage};
use ottla_metadata::{ClusterImage, ImageDelta};
use ottla_node_context::{Clock, NodeContext, NodeIdentity, OutgoingSecurity};
use ottla_partitions::{
    ConfiguredDirectory, HostInfo, Housekeeping, MoverThread, OpenedDirectory, ReplicaManager,
};
use ottla_sys::threads::Thread;
use ottla_types::{DirectoryId, IncarnationId, NodeId, Uuid};
use parking_lot::Mutex;

use crate::controller::CLUSTER_ID;
use crate::disk::Disk;
use crate::scheduler::{Signal, now, random_millis_below, sleep, with_random};
use crate::world::{Stage, World};
use crate::{durability, follower, invariants, lifecycle};

/// A broker process, from the moment it starts. Its [`Broker`] is created once the log directories are open.
pub(crate) struct Process {
    pub(crate) id: NodeId,
    killed: AtomicBool,
    /// Whether a controlled shutdown was requested.
    terminated: AtomicBool,
    /// Whether the workers must stop.
    closing: AtomicBool,
    /// Notified when one of these flags changes.
    pub(crate) interrupted: Signal,
    broker: Mutex<Option<Arc<Broker>>>,
    /// Counts the requests in progress: each holds a clone of this `Arc`.
    requests: Arc<()>,
}

/// A process that has opened its directories.
pub(crate) struct Broker {
    pub(crate) process: Arc<Process>,
    pub(crate) replicas: ReplicaManager<Disk>,
}

impl Process {
    pub(crate) fn kill(&self) {
        self.killed.store(true, Relaxed);
        self.close();
    }

    /// Starts a controlled shutdown.
    pub(crate) fn terminate(&self) {
        self.terminated.store(true, Relaxed);
        self.interrupted.notify();
    }

    /// Whether the process has not been killed, so that its actions are still visible to the rest of the simulation.
    pub(crate) fn is_alive(&self) -> bool {
        !self.killed.load(Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.terminated.load(Relaxed)
    }

    pub(crate) fn is_serving(&self) -> bool {
        !self.closing.load(Relaxed)
    }

    /// Sleeps for `time`, or until the process closes. Returns whether it is still serving.
    pub(crate) fn sleep_while_serving(&self, time: Duration) -> bool {
        if self.is_serving() {
            self.interrupted.wait(time);
        }
        self.is_serving()
    }

    /// Runs a future until it completes, the process closes or the timeout expires.
    pub(crate) fn wait_for<T>(
        &self,
        timeout: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        self.is_serving().then(|| self.interrupted.block_on(timeout, future))?
    }

    /// Keeps the logs open until the returned guard is dropped. Returns `None` if the process is no longer serving.
    pub(crate) fn begin_request(&self) -> Option<Arc<()>> {
        self.is_serving().then(|| self.requests.clone())
    }

    pub(crate) fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.lock().clone()
    }

    fn close(&self) {
        self.closing.store(true, Relaxed);
        self.broker.lock().take();
        self.interrupted.notify();
    }
}

impl Broker {
    pub(crate) fn id(&self) -> NodeId {
        self.process.id
    }

    /// Whether this broker can reach the controller and other brokers.
    pub(crate) fn is_connected(&self, world: &World) -> bool {
        self.process.is_alive() && !world.with_state(|state| state.host(self.id()).isolated)
    }
}

/// Starts a broker whenever it is down, as a service manager does.
pub(crate) fn supervise(world: &Arc<World>, id: NodeId) {
    while world.stage() < Stage::Finished {
        let process = world.with_state(|state| {
            let host = state.host(id);
            (host.process.is_none() && host.down_until <= now()).then(|| {
                let (killed, terminated, closing, broker, requests) = Default::default();
                let interrupted = Signal::new();
                let process = Arc::new(Process {
                    id,
                    killed,
                    terminated,
                    closing,
                    interrupted,
                    broker,
                    requests,
                });
                (host.process.insert(process).clone(), host.disks(), host.boot)
            })
        });
        if let Some((process, disks, boot)) = process {
            world.spawn(format!("{id}:main"), move |world| run(world, &process, disks, boot));
        }
        world.sleep_in_stage(Stage::Recovery, Duration::from_millis(250));
    }
    world.with_state(|state| state.host(id).kill(false));
}

fn run(world: &Arc<World>, process: &Arc<Process>, disks: Vec<(String, Arc<Disk>)>, boot: u32) {
    tracing::info!("starting");
    match open_replica_manager(world, process, disks, boot) {
        Ok(replicas) => serve(world, &Arc::new(Broker { process: process.clone(), replicas })),
        Err(error) => exit(world, process, Some(format!("{error:#}"))),
    }
}

/// Exits the process unless it was killed. A `failure` is a violation unless an I/O or descriptor fault explains it.
fn exit(world: &World, process: &Process, failure: Option<String>) {
    if !process.is_alive() {
        return;
    }
    tracing::info!(failure, "process exiting");
    if let Some(failure) =
        failure.filter(|_| !world.with_state(|it| it.host(process.id).is_unreliable()))
    {
        world.report_violation(format_args!("broker {} exited: {failure}", process.id));
    }
    world.with_state(|state| state.host(process.id).kill(false));
}

fn open_replica_manager(
    world: &World,
    process: &Process,
    disks: Vec<(String, Arc<Disk>)>,
    boot: u32,
) -> anyhow::Result<ReplicaManager<Disk>> {
    let mut settings = world.plan.settings.clone();
    let paths: Vec<&str> = disks.iter().map(|(path, _)| path.as_str()).collect();
    settings.insert("log.dirs".to_owned(), paths.join(","));
    settings.insert("node.id".to_owned(), process.id.to_string());
    let layers = Layers::new(settings);
    let config = layers.config().expect("the plan's settings are valid");
    let mut found: Vec<ConfiguredDirectory<Disk>> = Vec::new();
    for (path, disk) in disks {
        let log = match LogDirectory::open(disk, Path::new(&path)) {
            Err(DirectoryError::Disk { source, .. }) if Shortage::of(&source).is_none() => {
                found.push((path, Err(source)));
                continue;
            }
            opened => opened?,
        };
        if process.is_alive() {
            invariants::check_opened_directory(world, process.id, &log);
        }
        found.push((
            path,
            Ok(OpenedDirectory { clean_marker: log.take_clean_shutdown_marker()?, log }),
        ));
    }
    anyhow::ensure!(found.iter().any(|(_, dir)| dir.is_ok()), "all log directories have failed");
    let identity = NodeIdentity {
        cluster_id: CLUSTER_ID.to_owned(),
        node_id: process.id,
        incarnation: IncarnationId(Uuid(ottla_sys::random_bytes())),
        directory: DirectoryId::default(),
    };
    let node = Arc::new(NodeContext::new(
        Clock::start(),
        identity,
        layers,
        config,
        OutgoingSecurity::default(),
    ));
    let host_info = HostInfo {
        boot_id: Some(boot.to_string().into_bytes()),
        open_partitions_max: world.plan.open_partitions_max,
        open_partitions_hard_max: 2 * world.plan.open_partitions_max,
        journal_bytes: world.plan.journal_bytes,
        // Half of the plans sync in bulk, whatever the number of logs.
        bulk_sync_min: if world.plan.duration.as_secs() == 10 { 1 } else { usize::MAX },
    };
    Ok(ReplicaManager::open(node, found, &host_info)?)
}

/// The body of a broker thread.
type ThreadBody = Box<dyn FnOnce(&World, &Broker) + Send>;

/// Runs the broker until it is killed, has shut down, or hits a fatal error.
fn serve(world: &Arc<World>, broker: &Arc<Broker>) {
    let Broker { process, replicas } = &**broker;
    let spawn = |name: &str, work: ThreadBody| -> Thread {
        let broker = broker.clone();
        world.spawn(format!("{}:{name}", process.id), move |world| work(world, &broker))
    };
    if process.is_serving() {
        *process.broker.lock() = Some(broker.clone());
    }
    let mut workers = vec![
        spawn("publisher", Box::new(run_metadata_publisher)),
        spawn("isr", Box::new(lifecycle::run_isr_changes)),
        spawn("leader-checks", Box::new(follower::run_leader_checks)),
    ];

    let housekeeping = Arc::new(broker.replicas.housekeeping());
    for dir_index in 0..broker.replicas.directories.paths().count() {
        let housekeeping = housekeeping.clone();
        let work =
            move |_: &World, broker: &Broker| run_housekeeping(broker, &housekeeping, dir_index);
        workers.push(spawn("housekeeping", Box::new(work)));
    }

    for leader in world.broker_ids().into_iter().filter(|other| *other != process.id) {
        let work =
            move |world: &World, broker: &Broker| follower::run_follower(world, broker, leader);
        workers.push(spawn(&format!("fetcher-{leader}"), Box::new(work)));
    }
    let mover = MoverThread::start(replicas.node.clone(), replicas.directories.clone());
    lifecycle::run_lifecycle(world, broker);
    let failure = replicas.node.fatal.borrow().clone();
    if failure.is_some() {
        exit(world, process, failure);
    }
    process.close();
    world.published.notify();
    workers.into_iter().for_each(|worker| _ = worker.join());
    while 1 < Arc::strong_count(&process.requests) {
        sleep(Duration::from_millis(10));
    }
    mover.expect("simulated threads always start").stop();
    replicas.cleaner.stop();
    replicas.scrub.stop();
    replicas.directories.shut_down(replicas.node.registration.epoch(), None);
    if process.is_alive() {
        durability::check_clean_shutdown_markers(world, process.id);
    }
    exit(world, process, None);
}

/// The metadata publisher: applies new images, sometimes late, and retries operations that ran out of resources.
fn run_metadata_publisher(world: &World, broker: &Broker) {
    let Broker { process, replicas } = broker;
    let (node, mut last) = (&replicas.node, Arc::new(ClusterImage::new()));
    while process.is_serving() {
        let image = if broker.is_connected(world) { world.image() } else { last.clone() };
        if last.end() == image.end() {
            let retry = replicas.directories.wait_for_due_retries();
            if world.published.block_on(Duration::from_secs(1), retry).is_none() {
                sleep(random_millis_below(if with_random(|random| random.once_in(20)) {
                    500
                } else {
                    5
                }));
                continue;
            }
        }
        // Until this process is registered, stale metadata may still list it as a leader.
        if last.metadata_version().is_none()
            && !image.is_registered(node.id(), node.identity.incarnation)
        {
            world.published.wait(Duration::from_secs(1));
            continue;
        }
        let mut delta = ImageDelta::between(&last, &image);
        replicas.directories.add_retries(&mut delta, &image);
        if !delta.is_empty() {
            replicas.apply_configs(&delta, &image, false);
            replicas.apply_metadata(&delta, &image);
        }
        let may_be_incomplete = replicas.directories.has_incomplete_replicas()
            || 0 < replicas.directories.offline_count();
        if world.plan.may_report_false_data_loss() && may_be_incomplete {
            world.with_state(|state| state.history.has_lost_replicas = true);
        }
        node.image.store(image.clone());
        node.published.send_replace(image.end());
        last = image;
    }
}

fn run_housekeeping(
    Broker { process, replicas }: &Broker,
    housekeeping: &Housekeeping<impl Storage>,
    dir_index: usize,
) {
    let mut due = now() + Duration::from_secs(1);
    while process.is_serving() {
        if due <= now() {
            housekeeping.tick(dir_index);
            due = now() + Duration::from_secs(1);
        } else if process
            .wait_for(due - now(), replicas.directories.wait_for_failure_or_shortage())
            .is_some()
        {
            housekeeping.handle_failures_and_shortages();
        }
    }
}
