//! Drives the metadata quorum and, on controllers, the controller on top of it.
//!
//! One thread: it collects events, changes the two cores in plain synchronous code, and executes their outputs in
//! order. Requests that arrive together share one batch, one write and one sync. Committed batches are appended to
//! `__cluster_metadata-0` and handed to the [publisher](super::publisher).
//!
//! A broken invariant or a failed write ends the process: memory and disk may disagree then, and a restart reads the
//! disk. A full disk is no such failure: see [`MetadataSpace`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use arc_swap::ArcSwap;
use bytes::Bytes;
use ottla_client::HostPort;
use ottla_links::{Clock, Controllers, NodeContext};
use ottla_metadata::Bootstrap;
use ottla_metadata::controller::{
    Activation, Controller, Output as Decision, Proposal, Response, Token,
};
use ottla_quorum::{Committed, ControlState, Input, Now, Output, Quorum, ReplicaKey, SnapshotId};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{Blame, ErrorCode, LeaderEpoch, MonoTime, Timestamp};
use tokio::sync::oneshot;

use crate::peers::Peers;
use crate::publisher::Publisher;

mod disk;
mod exchange;
mod fetch_snapshot;
mod handle;
mod latencies;
mod membership;
mod observer;
mod voters;

pub use disk::{
    MetadataDisk, MetadataDiskError, MetadataSpace, QUORUM_STATE_FILE, Retention, WAL_FILE,
    read_snapshot_part,
};
pub(crate) use handle::Command;
use handle::ControllerRequest;
pub use handle::{ControllerHandle, MutationQuota, QuorumHandle, Status};
use latencies::Stopwatch;
pub use latencies::{Channel, Latencies, RequestTimes};
pub use membership::{MembershipStart, keep_membership};
pub use observer::{ObserverStart, observe};
use voters::VoterChanges;
pub use voters::VoterRequest;

/// What the thread is started with.
pub struct Start {
    /// The quorum, opened from `disk`.
    pub quorum: Quorum,
    /// The controller, on nodes with that role.
    pub controller: Option<Controller>,
    /// Files of the quorum.
    pub disk: MetadataDisk,
    /// The first metadata of a new cluster.
    pub bootstrap: Option<Bootstrap>,
    /// This node. Any other incarnation that is registered under its id is dead.
    pub node: Arc<NodeContext>,
    /// Where the state of the quorum is published.
    pub controllers: Arc<Controllers>,
    /// Where committed metadata goes.
    pub publisher: Publisher,
}

/// The running thread.
pub struct QuorumThread(std::thread::JoinHandle<bool>);

impl QuorumThread {
    /// Waits for the thread's end; returns whether it has closed the metadata log.
    pub fn join(self) -> bool {
        self.0
            .join()
            .inspect_err(|_| tracing::error!("the quorum's thread panicked"))
            .unwrap_or(false)
    }
}

/// Starts the thread.
///
/// # Errors
/// The system cannot start a thread.
pub fn start(start: Start) -> std::io::Result<(QuorumHandle, ControllerHandle, QuorumThread)> {
    let (commands, inbox) = channel();
    let status =
        Arc::new(ArcSwap::from_pointee(status_of(&start.quorum, None, &start.disk, false)));
    let Start { node, controllers, .. } = &start;
    let (clock, latencies) = (node.clock, Arc::<Latencies>::default());
    controllers.set(None, &status.load().voters);
    controllers.set_committed(start.disk.image.end());
    let peers = Peers::new(node, controllers, latencies.clone(), commands.clone());
    let handle = QuorumHandle {
        commands: commands.clone(),
        status: status.clone(),
        log: start.disk.shared_log(),
        space: start.disk.space.clone(),
        directory: start.disk.directory.clone().into(),
        latencies: latencies.clone(),
        own: Arc::new(start.quorum.own_voter()),
    };
    let driver = Driver {
        quorum: start.quorum,
        controller: start.controller,
        disk: start.disk,
        bootstrap: start.bootstrap,
        node: start.node,
        controllers: start.controllers,
        peers,
        own_commands: commands.clone(),
        changes: VoterChanges::default(),
        publisher: start.publisher,
        clock,
        waiting: HashMap::new(),
        status,
        restarts: None,
        stopwatch: Stopwatch::start(latencies, clock.now()),
        handing_over: None,
        stopping: false,
    };
    let thread =
        std::thread::Builder::new().name("quorum".to_owned()).spawn(move || driver.run(&inbox))?;
    Ok((handle, ControllerHandle { commands, clock }, QuorumThread(thread)))
}

struct Driver {
    quorum: Quorum,
    controller: Option<Controller>,
    disk: MetadataDisk,
    bootstrap: Option<Bootstrap>,
    node: Arc<NodeContext>,
    controllers: Arc<Controllers>,
    peers: Peers,
    /// Returns the results of tasks to this thread.
    own_commands: Sender<Command>,
    changes: VoterChanges,
    publisher: Publisher,
    clock: Clock,
    waiting: HashMap<Token, oneshot::Sender<Response>>,
    status: Arc<ArcSwap<Status>>,
    /// Epoch in which the controller has to be activated again after a refused proposal.
    restarts: Option<LeaderEpoch>,
    stopwatch: Stopwatch,
    /// Dropped when another node leads, which ends the wait of the caller.
    handing_over: Option<oneshot::Sender<()>>,
    stopping: bool,
}

enum Event {
    Command(Command),
    Timeout,
    Closed,
}

impl Driver {
    fn run(mut self, inbox: &Receiver<Command>) -> bool {
        self.publisher.publish(Arc::new(self.disk.image.stable().clone()));
        self.settle();
        while !self.stopping {
            let event = self.select(inbox);
            let woken = self.clock.now();
            match event {
                Event::Closed => break,
                Event::Timeout => self.timeout(),
                Event::Command(command) => {
                    self.apply(command);
                    // Commands that arrived meanwhile share the batch, the write and the sync.
                    for command in inbox.try_iter().take(COMMANDS_AT_ONCE) {
                        self.apply(command);
                    }
                }
            }
            self.settle();
            self.stopwatch.worked(woken, self.clock.now());
        }
        if let Some(controller) = &mut self.controller {
            controller.resign();
        }
        self.settle();
        self.disk.close(self.clock.wall())
    }

    /// Waits for the next event.
    fn select(&self, inbox: &Receiver<Command>) -> Event {
        let controller = self.controller.as_ref().and_then(Controller::poll_timeout);
        let due = [self.quorum.poll_timeout(), controller].into_iter().flatten().min();
        let received = match due {
            None => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
            Some(due) => inbox.recv_timeout(self.clock.until(due)),
        };
        match received {
            Ok(command) => Event::Command(command),
            Err(RecvTimeoutError::Timeout) => Event::Timeout,
            Err(RecvTimeoutError::Disconnected) => Event::Closed,
        }
    }

    fn now(&self) -> Now {
        self.clock.both()
    }

    fn timeout(&mut self) {
        let now = self.now();
        let is_due = |due: Option<MonoTime>| due.is_some_and(|due| due <= now.mono);
        if is_due(self.quorum.poll_timeout()) {
            self.quorum.handle_timeout(now);
        }
        if let Some(controller) = &mut self.controller
            && is_due(controller.poll_timeout())
        {
            controller.set_wall_time(now.wall);
            // They would use up the reserved space within days.
            controller.pause_idle_records(self.disk.space.reserve().is_full());
            controller.handle_timeout(now.mono);
        }
    }

    /// Hands a request to the controller.
    fn asked(&mut self, asked: ControllerRequest, Now { mono: now, wall }: Now) {
        let ControllerRequest { request, answer, at, mutations } = asked;
        let Some(controller) = &mut self.controller else {
            let _ = answer.send(Response::Refused(ErrorCode::NotController.into()));
            return;
        };
        controller.set_wall_time(wall);
        let mut allowance = mutations.as_ref().map(|it| it.allowance(now)).unwrap_or_default();
        let token = controller.handle_within(now, request, &mut allowance);
        if let Some(quota) = mutations {
            quota.used(&allowance, now);
        }
        self.waiting.insert(token, answer);
        self.stopwatch.decided(at, now, self.clock.now());
    }

    /// Applies a command to the cores.
    fn apply(&mut self, command: Command) {
        let now = self.now();
        match command {
            Command::Request(asked) => self.asked(*asked, now),
            Command::Logs(broker, logs) => {
                if let Some(controller) = &mut self.controller {
                    controller.report_logs(now.mono, broker, logs);
                }
            }
            Command::Describe(answer) => {
                let _ = answer.send(self.quorum.describe(now));
            }
            Command::Rules(rules) => {
                if let Some(controller) = &mut self.controller {
                    controller.set_rules(rules);
                }
            }
            Command::ObserverFetched(key, end) => self.quorum.observer_fetched(now, key, end),
            Command::Peer(message) => {
                if self.changes.is_under_way() {
                    // A new voter that has caught up adds control records to the log: earlier decisions go first.
                    self.propose_decisions();
                }
                match self.quorum.handle(now, Input::Message(message)) {
                    Ok(()) => {}
                    Err(error) => match error.blame() {
                        Blame::Client => tracing::debug!(%error, "a message was refused"),
                        Blame::Operator | Blame::Disk | Blame::Bug => {
                            tracing::warn!(%error, "a message of a controller was refused");
                        }
                    },
                }
                self.skip_control_records();
            }
            Command::Ended(node) => {
                tracing::info!(%node, "another controller has ended");
                self.quorum.peer_ended(now, node);
            }
            Command::SnapshotFetched(id, Some(control)) => {
                self.acknowledge(Input::SnapshotFetched { id, control });
            }
            Command::SnapshotFetched(id, None) => self.acknowledge(Input::SnapshotFailed(id)),
            Command::Voters(request, answer) => {
                self.propose_decisions();
                self.voters_asked(request, answer);
                self.skip_control_records();
            }
            Command::Greeting(greeting) => self.greeted(greeting),
            Command::Fetched(_) => unreachable!("only observers fetch"),
            Command::HandOver(leads) => {
                self.handing_over = Some(leads).filter(|_| self.quorum.resign(now));
            }
            Command::Stop => self.stopping = true,
        }
    }

    /// Handles the greeting of a controller that hears no leader: if this node leads, it sends it the log from now on.
    fn greeted(&mut self, greeting: Bytes) {
        let now = self.now();
        let guest = match self.quorum.greeted(now, greeting) {
            Ok(guest) => guest,
            Err(error) => return tracing::warn!(%error, "the greeting of a controller was refused"),
        };
        let Some(guest) = guest else { return };
        tracing::info!(guest = %guest.key, "a controller that heard no leader follows this one");
        if let Some(endpoint) = guest.endpoints.first() {
            let address = HostPort::new(endpoint.host.clone(), endpoint.port);
            self.controllers.tell_address(guest.key.node, address);
        }
    }

    /// Executes the outputs of both cores until there are none left.
    fn settle(&mut self) {
        loop {
            let mut idle = !self.propose_decisions();
            while let Some(output) = self.quorum.poll_output() {
                idle = false;
                self.execute(output);
            }
            if idle {
                break;
            }
        }
        let changing = self.changes.is_under_way();
        let status = status_of(&self.quorum, self.controller.as_ref(), &self.disk, changing);
        let leader = status.leader;
        let status = Arc::new(status);
        self.status.store(status.clone());
        if leader.is_some_and(|leader| leader != self.node.id()) {
            self.handing_over = None;
        }
        self.controllers.set(leader, &status.voters);
    }

    /// Executes what the controller has decided; returns whether there was anything.
    fn propose_decisions(&mut self) -> bool {
        let mut any = false;
        while let Some(decision) = self.controller.as_mut().and_then(Controller::poll_output) {
            any = true;
            self.carry_out(decision);
        }
        any
    }

    /// Moves the controller's next offset past control records of the quorum. Its own decisions before them are
    /// proposed by now.
    fn skip_control_records(&mut self) {
        let Some(controller) = &mut self.controller else { return };
        if let (Some(next), Some(own)) = (self.quorum.next_offset(), controller.next_offset())
            && own < next
        {
            controller.skip_to(next);
        }
    }

    fn carry_out(&mut self, decision: Decision) {
        match decision {
            Decision::Propose(proposal) => self.propose(&proposal),
            Decision::Respond { token, response } => {
                if let Some(answer) = self.waiting.remove(&token) {
                    // The client may have disconnected.
                    let _ = answer.send(response);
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
        let proposed =
            batch.build().map_err(|error| (Blame::Bug, error.to_string())).and_then(|batch| {
                let proposed = self.quorum.propose(now, proposal.epoch, &batch);
                proposed.map_err(|error| (error.blame(), error.to_string()))
            });
        match proposed {
            Ok(_) => {
                let count = u64::try_from(proposal.values.len()).unwrap_or(u64::MAX);
                self.stopwatch.proposed(count, proposal.base_offset.plus(count), now.mono);
            }
            Err((blame, error)) => {
                if blame == Blame::Bug {
                    tracing::error!(error, "a proposal is invalid, the controller starts over");
                } else {
                    tracing::warn!(error, "a proposal was refused, the controller starts over");
                }
                self.restart_controller();
            }
        }
    }

    /// Discards the controller's uncommitted decisions. If this node still leads, the controller is activated again
    /// once everything in the log is committed.
    fn restart_controller(&mut self) {
        if let Some(controller) = &mut self.controller {
            controller.resign();
            self.restarts = self.quorum.next_offset().map(|_| self.quorum.epoch());
        }
        self.begin_again();
    }

    fn begin_again(&mut self) {
        let epoch = self.restarts.filter(|epoch| *epoch == self.quorum.epoch());
        if let Some(epoch) = epoch
            && self.quorum.next_offset() == Some(self.disk.image.end())
        {
            self.activate(epoch);
        }
    }

    fn activate(&mut self, epoch: LeaderEpoch) {
        self.restarts = None;
        let Some(next_offset) = self.quorum.next_offset() else { return };
        let Some(controller) = &mut self.controller else { return };
        let Some(bootstrap) = self.bootstrap.clone() else { return };
        let kraft_version = self.quorum.control().kraft_version.level();
        let (node, incarnation) = (self.node.id(), self.node.identity.incarnation);
        let registered = self.disk.image.broker(node);
        let dead = registered.filter(|it| it.incarnation != incarnation).map(|it| it.id);
        tracing::info!(%epoch, "this node is the active controller");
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

    /// Executes one output of the quorum.
    fn execute(&mut self, output: Output) {
        match output {
            Output::Persist(persist) => {
                or_die("a write of the quorum", self.disk.persist(&persist));
                self.acknowledge(Input::Persisted(persist.number));
            }
            Output::Append(committed) => self.append(&committed),
            Output::Send { to, message } => self.peers.send(to.node, message),
            Output::LeaderChanged { epoch, leader } => {
                self.stopwatch.led(leader.is_some(), self.clock.now());
                match leader {
                    Some(leader) => {
                        tracing::info!(%epoch, %leader, "the metadata quorum has a leader")
                    }
                    None => tracing::info!(%epoch, "the metadata quorum has no leader"),
                }
            }
            Output::BecameLeader { epoch } => self.activate(epoch),
            Output::LostLeadership { epoch } => {
                tracing::info!(%epoch, "this node no longer leads the metadata quorum");
                self.restarts = None;
                self.changes.forget();
                if let Some(controller) = &mut self.controller {
                    controller.resign();
                }
            }
            Output::VotersChanged { kraft_version, .. } => {
                if let Some(controller) = &mut self.controller {
                    controller.set_kraft_version(kraft_version.level());
                }
            }
            Output::VoterChangeAppended => self.changes.appended(),
            Output::VoterChangeDone(outcome) => self.changes.done(outcome),
            Output::SyncLog(up_to) => {
                or_die("a sync of the metadata log", self.disk.sync_log(self.clock.wall()));
                self.acknowledge(Input::LogSynced(up_to));
            }
            Output::SnapshotNeeded => self.snapshot(),
            Output::FetchSnapshot { from, id } => self.fetch_snapshot(from, id),
            Output::InstallSnapshot(id) => {
                or_die("the installation of a snapshot", self.disk.install(id));
                self.publisher.publish(Arc::new(self.disk.image.stable().clone()));
            }
        }
    }

    fn fetch_snapshot(&self, from: ReplicaKey, id: SnapshotId) {
        let (node, controllers) = (self.node.clone(), self.controllers.clone());
        let (commands, epoch) = (self.own_commands.clone(), self.quorum.epoch());
        let directory = self.disk.directory.clone();
        self.peers.spawn(async move {
            let fetched =
                fetch_snapshot::fetch(&node, &controllers, from.node, id, epoch, &directory).await;
            let control = fetched.inspect_err(|error| {
                tracing::warn!(%id, %from, %error, "a metadata snapshot could not be fetched");
            });
            // Fails only if the quorum's thread has ended.
            let _ = commands.send(Command::SnapshotFetched(id, control.ok()));
        });
    }

    fn acknowledge(&mut self, input: Input) {
        let now = self.now();
        if let Err(error) = self.quorum.handle(now, input) {
            tracing::error!(%error, "the quorum refused its own acknowledgement");
        }
    }

    fn append(&mut self, committed: &Committed) {
        self.stopwatch.committed(committed.end, self.clock.now());
        if self.quorum.next_offset().is_none() {
            self.stopwatch.fetched(committed.end.since(committed.base));
        }
        or_die("an append to the metadata log", self.disk.append(committed, self.clock.wall()));
        let image = self.disk.image.stable();
        if self.disk.image.in_transaction() {
            tracing::debug!(end = %committed.end, "inside a metadata transaction");
        }
        self.publisher.publish(Arc::new(image.clone()));
        self.controllers.set_committed(committed.end);
        if let Some(controller) = &mut self.controller {
            // Control batches of the quorum count too, and may end beyond the controller's next offset.
            let next = controller.next_offset().unwrap_or(committed.end);
            controller.committed(committed.end.min(next));
        }
        self.begin_again();
        if self.disk.snapshot_due(self.clock.now()) {
            self.snapshot();
        }
    }

    fn snapshot(&mut self) {
        let now = self.now();
        if let Some(id) = write_snapshot(&mut self.disk, now, self.quorum.control()) {
            self.acknowledge(Input::SnapshotWritten(id));
        }
    }
}

/// Writes a snapshot of the committed metadata and deletes metadata that is too old. A failure only makes the next
/// start slower.
fn write_snapshot(disk: &mut MetadataDisk, now: Now, control: &ControlState) -> Option<SnapshotId> {
    let written = disk.write_snapshot(now, control);
    match &written {
        Ok(None) => return None,
        Ok(Some(id)) => tracing::info!(%id, "metadata snapshot written"),
        Err(error) => {
            let error: &(dyn std::error::Error + 'static) = error;
            tracing::error!(error, "a metadata snapshot could not be written");
        }
    }
    if let Err(error) = disk.delete_old(now.wall) {
        tracing::error!(%error, "old metadata could not be deleted");
    }
    written.ok().flatten()
}

fn or_die(what: &str, result: Result<(), MetadataDiskError>) {
    if let Err(error) = result {
        // Logs the causes too: only the last of them says, for example, that the disk is full.
        let error: &(dyn std::error::Error + 'static) = &error;
        tracing::error!(error, "{what} failed; the process ends");
        // The state of the disk is unknown, so no destructor may act on the state in memory.
        std::process::exit(DISK_FAILED);
    }
}

/// Exit code of a process whose metadata directory has failed; `docs/exit-codes.md` names it.
const DISK_FAILED: i32 = 1;
// Most commands that share one batch.
const COMMANDS_AT_ONCE: usize = 1_000;

fn status_of(
    quorum: &Quorum,
    controller: Option<&Controller>,
    disk: &MetadataDisk,
    changing_voters: bool,
) -> Status {
    Status {
        epoch: quorum.epoch(),
        leader: quorum.leader().map(|key| key.node),
        active: controller.is_some_and(Controller::is_active),
        high_watermark: quorum.high_watermark(),
        kraft_version: quorum.control().kraft_version,
        voters: quorum.voters().clone(),
        changing_voters,
        quorum: quorum.stats(),
        controller: controller.map(Controller::stats).unwrap_or_default(),
        last_timestamp: disk.last_timestamp(),
        snapshot: disk.newest_snapshot(),
        oldest_snapshot: disk.oldest_snapshot(),
    }
}
