//! Drives the metadata quorum and, on controller nodes, the controller on top of it.
//!
//! A single thread collects events, updates the two state machines synchronously, and executes their outputs in order.
//! Requests that arrive together share one batch, one write and one fsync. Committed batches are appended to
//! `__cluster_metadata-0` and passed to the [publisher](super::publisher).
//!
//! A broken invariant or a failed write terminates the process: memory and disk may then disagree, and a restart
//! reloads from disk. A full disk is not fatal; see [`MetadataSpace`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use arc_swap::ArcSwap;
use ottla_metadata::Bootstrap;
use ottla_metadata::controller::{
    Activation, Controller, Output as Decision, Proposal, Response, Token,
};
use ottla_node_context::{Clock, ControllerView, NodeContext};
use ottla_quorum::{
    CommittedBatch, Input, Now, Output, ProposeError, Quorum, QuorumConfig, QuorumState,
    ReplicaKey, SnapshotId, Standby, Voter,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_sys::essential;
use ottla_types::{ErrorOrigin, IncarnationId, LeaderEpoch, MonoTime, Offset, Timestamp};
use tokio::sync::oneshot;

use crate::peers::Peers;
use crate::publisher::Publisher;

pub mod balancer;
mod commands;
mod crashes;
mod disk;
mod fetch_snapshot;
mod follow_recovery;
mod handle;
mod leader_hint;
mod log_fetcher;
mod membership;
mod observer;
mod probe;
mod quorum_metrics;
mod raft_logger;
mod replaced_log;
mod role;
mod snapshots;
mod standby;
mod status;
mod survey;
mod voters;
mod withdrawal;

pub use disk::{
    MetadataCopy, MetadataDisk, MetadataDiskError, MetadataSpace, QUORUM_STATE_FILE, Retention,
    WAL_FILE, check_not_superseded, finish_pending_replacement, has_pending_replacement,
    install_recovered_metadata, is_observer_log, read_snapshot_part, set_metadata_aside,
    starts_as_standby,
};
pub(crate) use fetch_snapshot::FetchError;
use handle::BusyFlag;
pub(crate) use handle::Command;
pub use handle::{
    ControllerHandle, KraftRequest, KraftResponse, MutationQuota, QuorumHandle, QuorumStatus,
};
pub use leader_hint::LeaderHint;
pub use membership::{MembershipArgs, spawn_membership_task};
pub use observer::{ObserverArgs, start_observer};
pub use probe::{ControllerReport, check_controller_address, probe_controllers};
use quorum_metrics::MetricsRecorder;
pub use quorum_metrics::{ChannelMetrics, QuorumMetrics, RequestTimes};
pub use raft_logger::TracingRaftLogger;
use role::ControllerParts;
pub use role::ControllerRole;
use snapshots::SnapshotThread;
use survey::{PeerClient, Survey};
use voters::VoterChanges;
pub use voters::VoterRequest;

/// Arguments for starting the quorum thread.
pub struct QuorumArgs {
    /// The role that `disk` was opened in.
    pub role: ControllerRole,
    /// The quorum's settings.
    pub config: QuorumConfig,
    /// The controller, on nodes with that role.
    pub controller: Option<Controller>,
    /// The quorum's files.
    pub disk: MetadataDisk,
    /// Bootstrap metadata for a new cluster.
    pub bootstrap: Option<Bootstrap>,
    /// This node. The controller treats a broker with this node's id but another incarnation as dead.
    pub node: Arc<NodeContext>,
    /// Receives updates of the quorum state.
    pub controllers: Arc<ControllerView>,
    /// Receives committed metadata.
    pub publisher: Publisher,
}

/// Handle to the quorum thread.
pub struct QuorumThread(std::thread::JoinHandle<bool>);

impl QuorumThread {
    /// Waits for the thread to exit; returns whether it closed the metadata log cleanly.
    pub fn join(self) -> bool {
        self.0
            .join()
            .inspect_err(|_| tracing::error!("the quorum thread panicked"))
            .unwrap_or(false)
    }
}

/// Starts the thread.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub fn start(start: QuorumArgs) -> std::io::Result<(QuorumHandle, ControllerHandle, QuorumThread)> {
    let QuorumArgs { role, config, controller, disk, bootstrap, node, controllers, publisher } =
        start;
    let (commands, inbox) = channel();

    let status = match &role {
        ControllerRole::Raft(quorum) => status::build_status(quorum, None, &disk),
        ControllerRole::Standby(control) => {
            let epoch = disk.image.epoch();
            let election = QuorumState { epoch, leader: None, voted: None, voters: Vec::new() };
            let voters = control.voters.as_ref().unwrap_or(&config.static_voters);
            standby::standby_status(&Standby::new(node.id(), election), voters, control, &disk)
        }
    };
    controllers.set_leader_and_voters(None, &status.voters);
    controllers.set_committed(disk.image.end());

    let handle = QuorumHandle {
        commands: commands.clone(),
        status: Arc::new(ArcSwap::from_pointee(status)),
        log: disk.shared_log(),
        space: disk.space.clone(),
        directory: disk.directory.clone().into(),
        metrics: Arc::default(),
        busy: BusyFlag::new(node.clock),
        status_lifetime: config.fetch_timeout,
        local_voter: Arc::new(Voter::new(config.own, config.endpoints.clone())),
    };

    let clock = node.clock;
    let client = PeerClient { node: node.clone(), controllers: controllers.clone() };
    let parts = ControllerParts {
        survey: Survey::new(client, config.clone(), commands.clone()),
        committed_by_raft: Offset::ZERO,
        status: handle.status.clone(),
        commands: commands.clone(),
        metrics: handle.metrics.clone(),
        busy: handle.busy.clone(),
        runtime: tokio::runtime::Handle::current(),
        config,
        controller,
        disk,
        bootstrap,
        node,
        controllers,
        publisher,
    };

    let thread = std::thread::Builder::new().name("quorum".to_owned());
    let thread =
        thread.spawn(move || essential::run("quorum", || role::run(parts, role, &inbox)))?;
    Ok((handle, ControllerHandle { commands, clock }, QuorumThread(thread)))
}

struct QuorumDriver {
    quorum: Quorum,
    controller: Option<Controller>,
    disk: MetadataDisk,
    bootstrap: Option<Bootstrap>,
    node: Arc<NodeContext>,
    controllers: Arc<ControllerView>,
    peers: Peers,
    /// Lets spawned tasks send their results back to this thread.
    command_sender: Sender<Command>,
    voter_changes: VoterChanges,
    publisher: Publisher,
    clock: Clock,
    pending_responses: HashMap<Token, oneshot::Sender<Response>>,
    status: Arc<ArcSwap<QuorumStatus>>,
    /// Epoch in which the controller must be reactivated after a rejected proposal.
    reactivation_epoch: Option<LeaderEpoch>,
    recorder: MetricsRecorder,
    /// Dropped once another node is the leader, which wakes the caller of [`QuorumHandle::transfer_leadership`].
    handover_waiter: Option<oneshot::Sender<()>>,
    busy: BusyFlag,
    snapshot_thread: Option<SnapshotThread>,
    stopping: bool,
    config: QuorumConfig,
    metrics: Arc<QuorumMetrics>,
    runtime: tokio::runtime::Handle,
    survey: Survey,
    /// The registered controllers' incarnations when the voters were last probed.
    incarnations: Vec<IncarnationId>,
    is_marked_as_voter: bool,
    /// Whether Kafka is kept from starting on the metadata log, until the write-ahead log has been exported.
    has_kafka_guard: bool,
    becomes_standby: bool,
    withdrawal: withdrawal::Withdrawal,
}

enum Event {
    Command(Command),
    Timeout,
    Closed,
}

impl QuorumDriver {
    fn new(parts: ControllerParts, quorum: Quorum) -> Self {
        let ControllerParts { node, controllers, metrics, commands, runtime, .. } = parts;
        let peers =
            Peers::new(&node, &controllers, metrics.clone(), commands.clone(), runtime.clone());
        Self {
            has_kafka_guard: or_exit(
                "reading the metadata directory",
                parts.disk.has_kafka_guard(),
            ),
            quorum,
            controller: parts.controller,
            disk: parts.disk,
            bootstrap: parts.bootstrap,
            peers,
            command_sender: commands,
            voter_changes: VoterChanges::default(),
            publisher: parts.publisher,
            clock: node.clock,
            pending_responses: HashMap::new(),
            status: parts.status,
            reactivation_epoch: None,
            recorder: MetricsRecorder::start(metrics.clone(), node.clock.now()),
            handover_waiter: None,
            busy: parts.busy,
            snapshot_thread: None,
            stopping: false,
            config: parts.config,
            survey: parts.survey,
            incarnations: Vec::new(),
            is_marked_as_voter: false,
            becomes_standby: false,
            withdrawal: Default::default(),
            node,
            controllers,
            metrics,
            runtime,
        }
    }

    fn run(mut self, inbox: &Receiver<Command>) -> (ControllerParts, Option<ControllerRole>) {
        self.watch_brokers();
        self.drain_outputs();

        while !self.stopping && !self.becomes_standby {
            self.busy.set(false);
            let event = self.next_event(inbox);
            self.busy.set(true);
            let woken = self.clock.now();

            match event {
                Event::Closed => self.stopping = true,
                Event::Timeout => self.handle_timeouts(),
                Event::Command(command) => {
                    self.handle_command(command);
                    // Commands that arrived in the meantime share one batch, write and fsync.
                    let mut count = 0;
                    for command in inbox.try_iter().take(MAX_COMMANDS_PER_BATCH) {
                        self.handle_command(command);
                        count += 1;
                    }

                    // More commands may arrive during every fsync, so timers cannot wait for an idle moment. They do
                    // wait for a backlog, which may hold heartbeats.
                    if count < MAX_COMMANDS_PER_BATCH {
                        self.handle_timeouts();
                    }
                }
            }

            self.drain_outputs();
            self.recorder.record_busy_time(woken, self.clock.now());
        }

        if let Some(controller) = &mut self.controller {
            controller.resign();
        }
        self.drain_outputs();
        self.wait_for_snapshot();
        self.into_next_role()
    }

    fn next_event(&self, inbox: &Receiver<Command>) -> Event {
        let controller = self.controller.as_ref().and_then(Controller::poll_timeout);
        let deadline = [self.quorum.poll_timeout(), controller, self.survey.deadline()]
            .into_iter()
            .flatten()
            .min();
        let received = match deadline {
            None => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(deadline) => inbox.recv_timeout(self.clock.time_until(deadline)),
        };
        match received {
            Ok(command) => Event::Command(command),
            Err(RecvTimeoutError::Timeout) => Event::Timeout,
            Err(RecvTimeoutError::Disconnected) => Event::Closed,
        }
    }

    fn now(&self) -> Now {
        self.clock.mono_and_wall()
    }

    fn handle_timeouts(&mut self) {
        let now = self.now();
        let is_due =
            |deadline: Option<MonoTime>| deadline.is_some_and(|deadline| deadline <= now.mono);
        if is_due(self.quorum.poll_timeout()) {
            self.quorum.handle_timeout(now);
        }
        if let Some(controller) = &mut self.controller
            && is_due(controller.poll_timeout())
        {
            controller.set_wall_time(now.wall);
            // On a full disk, no-op records would use up the reserved space within days.
            controller.pause_idle_records(self.disk.space.reserve().is_disk_full());
            controller.handle_timeout(now.mono);

            while let Some(broker) = controller.poll_expired_session() {
                tracing::warn!(%broker, "fencing a broker: it sent no heartbeat within broker.session.timeout.ms");
            }
        }
    }

    /// Executes the outputs of both state machines until none remain.
    fn drain_outputs(&mut self) {
        loop {
            let mut idle = !self.propose_decisions();
            while let Some(output) = self.quorum.poll_output() {
                idle = false;
                self.execute_quorum_output(output);
            }
            if idle {
                break;
            }
        }

        self.execute_crash_events();
        self.start_snapshot_if_due();

        let mut status = status::build_status(&self.quorum, self.controller.as_ref(), &self.disk);
        status.changing_voters = self.voter_changes.is_in_progress();
        status.is_mixed = self.survey.has_kafka_voter();
        let leader = status.leader;
        let status = Arc::new(status);
        self.status.store(status.clone());

        if leader.is_some_and(|leader| leader != self.node.id()) {
            self.handover_waiter = None;
        }
        self.controllers.set_leader_and_voters(leader, &status.voters);
        self.poll_handover();
        self.poll_withdrawal();
    }

    /// Proposes the controller's pending batches and sends its released responses; returns whether there were any.
    fn propose_decisions(&mut self) -> bool {
        let mut any = false;
        while let Some(decision) = self.controller.as_mut().and_then(Controller::poll_output) {
            any = true;
            self.execute_decision(decision);
        }
        any
    }

    /// Advances the controller's next offset past the quorum's control records. Call `propose_decisions` first.
    fn skip_control_records(&mut self) {
        let Some(controller) = &mut self.controller else { return };
        if let (Some(next), Some(controller_next)) =
            (self.quorum.next_offset(), controller.next_offset())
            && controller_next < next
        {
            controller.skip_to(next);
        }
    }

    fn execute_decision(&mut self, decision: Decision) {
        match decision {
            Decision::Propose(proposal) => self.propose(&proposal),
            Decision::Respond { token, response } => {
                if let Some(responder) = self.pending_responses.remove(&token) {
                    // The client may have disconnected.
                    let _ = responder.send(response);
                }
            }
        }
    }

    fn propose(&mut self, proposal: &Proposal) {
        let now = self.now();
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(proposal.base_offset)
            .leader_epoch(proposal.epoch);
        for value in &proposal.values {
            batch.push_pair(Timestamp(now.wall.as_millis()), None, Some(value));
        }

        let proposed = batch
            .build()
            .map_err(|error| ProposeError::Batch(error.to_string()))
            .and_then(|batch| self.quorum.propose(now, proposal.epoch, &batch));
        match proposed {
            Ok(_) => {
                let count = u64::try_from(proposal.values.len()).unwrap_or(u64::MAX);
                self.recorder.record_proposal(count, proposal.base_offset.plus(count), now.mono);
            }
            Err(error) => {
                if error.blame() == ErrorOrigin::Bug {
                    tracing::error!(%error, "invalid proposal; restarting the controller");
                } else if matches!(error, ProposeError::NotLeader { .. }) {
                    tracing::debug!(%error, "proposal rejected during a leader change");
                } else {
                    tracing::warn!(%error, "proposal rejected; restarting the controller");
                }
                self.restart_controller();
            }
        }
    }

    /// Discards the controller's uncommitted decisions. If this node is still the leader, the controller is reactivated
    /// once the entire log is committed.
    fn restart_controller(&mut self) {
        if let Some(controller) = &mut self.controller {
            controller.resign();
            self.reactivation_epoch = self.quorum.next_offset().map(|_| self.quorum.epoch());
        }
        self.maybe_reactivate();
    }

    fn maybe_reactivate(&mut self) {
        let epoch = self.reactivation_epoch.filter(|epoch| *epoch == self.quorum.epoch());
        if let Some(epoch) = epoch
            && self.quorum.next_offset() == Some(self.disk.image.end())
        {
            self.activate(epoch);
        }
    }

    fn activate(&mut self, epoch: LeaderEpoch) {
        self.reactivation_epoch = None;
        let Some(next_offset) = self.quorum.next_offset() else { return };
        let Some(controller) = &mut self.controller else { return };
        let Some(bootstrap) = self.bootstrap.clone() else { return };
        let kraft_version = self.quorum.control().kraft_version.level();
        let node = self.node.id();
        let incarnation = self.node.identity.incarnation;
        let registered = self.disk.image.broker(node);
        let dead = registered.filter(|it| it.incarnation != incarnation).map(|it| it.id);
        tracing::info!(%epoch, "becoming the active controller");
        controller.activate(
            self.clock.now(),
            Activation {
                epoch,
                image: self.disk.image.clone(),
                next_offset,
                bootstrap,
                kraft_version,
                dead: dead.into_iter().collect(),
            },
        );
    }

    fn execute_quorum_output(&mut self, output: Output) {
        match output {
            Output::Persist(persist) => {
                exit_on_error("persisting the quorum state", self.disk.persist(&persist));
                self.notify_quorum(Input::Persisted(persist.number));
            }
            Output::Append(committed) => self.apply_committed_batch(&committed),
            Output::Send { .. } if self.withdrawal.is_muted() => {}
            // Kafka logs an error for each Raft message.
            Output::Send { to, .. } if self.survey.is_kafka(to.node) => {}
            Output::Send { to, message } => self.peers.send(to.node, message),
            Output::LeaderChanged { epoch, leader } => {
                self.recorder.record_leader_change(leader.is_some(), self.clock.now());
                match leader {
                    Some(leader) => {
                        self.withdrawal.has_led_last = false;
                        tracing::info!(%epoch, %leader, "the metadata quorum has a leader")
                    }
                    None => tracing::info!(%epoch, "the metadata quorum has no leader"),
                }
            }
            Output::BecameLeader { epoch } => {
                self.withdrawal.has_led_last = true;

                // The probes announce the epoch to voters that run Kafka.
                self.survey.request_probes();
                self.activate(epoch);
            }
            Output::LostLeadership { epoch } => {
                tracing::info!(%epoch, "this node is no longer the metadata quorum leader");
                self.reactivation_epoch = None;
                self.voter_changes.clear_descriptions();
                if let Some(controller) = &mut self.controller {
                    controller.resign();
                }
            }
            Output::VotersChanged { kraft_version, .. } => {
                // Otherwise an election after a power loss could need the vote of a removed controller.
                exit_on_error("syncing the metadata log", self.disk.sync_log(self.clock.wall()));

                if let Some(controller) = &mut self.controller {
                    controller.set_kraft_version(kraft_version.level());
                }
            }
            Output::VoterChangeAppended => self.voter_changes.on_appended(),
            Output::VoterChangeDone(outcome) => self.voter_changes.finish_change(outcome),
            Output::SyncLog(up_to) => {
                exit_on_error("syncing the metadata log", self.disk.sync_log(self.clock.wall()));
                self.notify_quorum(Input::LogSynced(up_to));
            }
            Output::SnapshotNeeded => self.write_snapshot_for_peer(),
            Output::FetchSnapshot { from, id } => self.fetch_snapshot(from, id),
            Output::InstallSnapshot(id) => {
                self.wait_for_snapshot();
                exit_on_error("installing a metadata snapshot", self.disk.install_snapshot(id));
                self.publisher.publish(Arc::new(self.disk.image.stable().clone()));
            }
        }
    }

    fn fetch_snapshot(&mut self, from: ReplicaKey, id: SnapshotId) {
        let node = self.node.clone();
        let controllers = self.controllers.clone();
        let commands = self.command_sender.clone();
        let epoch = self.quorum.epoch();
        let space = fetch_snapshot::prepare(&mut self.disk, self.clock.wall());
        self.peers.spawn(async move {
            let fetched =
                fetch_snapshot::fetch(&node, &controllers, from.node, id, epoch, space).await;
            let control = fetched.inspect_err(|error| {
                let source = std::error::Error::source(error);
                tracing::warn!(%id, %from, %error, source, "failed to fetch a metadata snapshot");
            });
            // Fails only if the quorum thread has exited.
            let _ = commands.send(Command::SnapshotFetched(id, control.ok()));
        });
    }

    fn notify_quorum(&mut self, input: Input) {
        let now = self.now();
        if let Err(error) = self.quorum.handle(now, input) {
            tracing::error!(%error, "the quorum rejected the result of a write or snapshot fetch");
        }
    }

    fn apply_committed_batch(&mut self, committed: &CommittedBatch) {
        self.recorder.record_commit(committed.end, self.clock.now());
        if self.quorum.next_offset().is_none() {
            self.recorder.record_fetched(committed.end.since(committed.base));
        }
        exit_on_error(
            "appending to the metadata log",
            self.disk.append(committed, self.clock.wall()),
        );
        let image = self.disk.image.stable();
        if self.disk.image.in_transaction() {
            tracing::debug!(end = %committed.end, "inside a metadata transaction");
        }
        self.publisher.publish(Arc::new(image.clone()));
        self.controllers.set_committed(committed.end);
        if let Some(controller) = &mut self.controller {
            // The controller's next offset may not include the quorum's control batches yet, so do not commit past it.
            let next = controller.next_offset().unwrap_or(committed.end);
            controller.mark_committed(committed.end.min(next));
            controller.share_committed_image(&self.disk.image);
        }
        self.watch_brokers();
        self.maybe_reactivate();
    }
}

fn exit_on_error(operation: &str, result: Result<(), MetadataDiskError>) {
    or_exit(operation, result);
}

fn or_exit<T>(operation: &str, result: Result<T, MetadataDiskError>) -> T {
    result.unwrap_or_else(|error| {
        // Log the whole error chain: only the root cause shows, for example, that the disk is full.
        let error: &(dyn std::error::Error + 'static) = &error;
        tracing::error!(error, "{operation} failed; terminating the process");
        // Exit without running destructors: the on-disk state is unknown, and they could write to it.
        std::process::exit(DISK_FAILURE_EXIT_CODE)
    })
}

/// Exit code after a metadata directory failure; see `docs/reference/exit-codes.md`.
const DISK_FAILURE_EXIT_CODE: i32 = 1;
const MAX_COMMANDS_PER_BATCH: usize = 1_000;
