//! Brokers and their clients on top of the simulated quorum: every node is both a controller and a broker.
//!
//! A [`Broker`] drives the real state machines, one [`Step`] at a time. Its outputs are collected in a [`StepOutput`],
//! which the world executes: messages are delayed or lost, syncs take time, and events are passed to the invariants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_group::{GroupId, ShareStatePartitions};
use ottla_log::storage::CrashMode;
use ottla_metadata::controller::{Response, Token};
use ottla_metadata::{BrokerRegistration, ClusterImage, ImageDelta};
use ottla_quorum::Now;
use ottla_replica::{Durability, IsrRules};
use ottla_testkit::Random;
use ottla_types::{IncarnationId, NodeId, Offset, WallTime};

use crate::event::{Event, Partition};
use crate::group_event::StreamsEvent;
use crate::node::Effects;
use crate::world::{ScheduledAction, Violation, World};

mod broker;
mod clients;
mod connection;
mod coordinator;
mod copier;
mod follower;
mod group_clients;
mod group_settings;
mod groups;
mod leader;
mod member;
mod message;
mod read_committed;
mod recovery;
mod replica;
mod share;
mod streams;
mod transactions;
mod txn_write;

use broker::Broker;
use clients::Clients;
use copier::CopierResponse;
use group_clients::{FIRST_ADDRESS, GroupClients};
pub use group_settings::GroupSettings;
use message::{CallPurpose, ControllerCall, Message};

/// The topic and workload settings of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// `min.insync.replicas` and `replica.lag.time.max.ms`.
    pub rules: IsrRules,
    /// `ottla.durability`.
    pub durability: Durability,
    /// Whether partitions are reassigned while they are in use.
    pub has_reassignments: bool,
    /// Whether a sync takes up to 20 seconds. This models `ottla.durability=os`, where nothing waits for syncs.
    pub syncs_lazily: bool,
    /// Whether the run has transactional clients.
    pub has_transactions: bool,
    /// The settings of share groups and the streams group, if the run has them.
    pub groups: Option<GroupSettings>,
}

/// A scheduled action of a broker or client. It is dropped if its `generation` is from an earlier broker process.
#[derive(Debug)]
pub(crate) enum Step {
    Deliver {
        to: usize,
        message: Box<Message>,
    },
    PublishImage {
        node_index: usize,
    },
    Heartbeat {
        node_index: usize,
        generation: u64,
    },
    Housekeeping {
        node_index: usize,
        generation: u64,
    },
    Fetch {
        node_index: usize,
        generation: u64,
        leader: NodeId,
    },
    FetchTimeout {
        node_index: usize,
        generation: u64,
        leader: NodeId,
        fetch_id: u64,
    },
    CompleteDelayedFetch {
        node_index: usize,
        generation: u64,
        from: usize,
        fetch_id: u64,
    },
    Synced {
        node_index: usize,
        generation: u64,
        partition: Partition,
    },
    AlterPartitionTimeout {
        node_index: usize,
        generation: u64,
        request_id: u64,
        partition: Partition,
    },
    PollCoordinators {
        node_index: usize,
        generation: u64,
    },
    RetryTxnRequests {
        node_index: usize,
        generation: u64,
    },
    Client {
        client: usize,
    },
    GroupClient {
        address: usize,
    },
    InitializeShareState {
        node_index: usize,
        group: GroupId,
        work: ShareStatePartitions,
    },
}

#[derive(Debug, Default)]
pub(crate) struct StepOutput {
    events: Vec<Event>,
    log_lines: Vec<(usize, String)>,
    messages: Vec<(usize, usize, Message)>,
    controller_calls: Vec<ControllerCall>,
    steps: Vec<(Duration, Step)>,
    syncs: Vec<(usize, Step)>,
}

impl StepOutput {
    fn log(&mut self, node_index: usize, line: String) {
        self.log_lines.push((node_index, line));
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        self.messages.push((from, to, message));
    }

    fn call_controller(&mut self, call: ControllerCall) {
        self.controller_calls.push(call);
    }

    fn schedule(&mut self, delay: Duration, step: Step) {
        self.steps.push((delay, step));
    }

    fn schedule_sync(&mut self, node_index: usize, step: Step) {
        self.syncs.push((node_index, step));
    }
}

/// Maps (controller's node index, its incarnation, request token) to (broker's node index, its generation, purpose).
type PendingCalls = BTreeMap<(usize, u64, Token), (usize, u64, CallPurpose)>;

/// All brokers and clients.
pub(crate) struct Cluster {
    brokers: Vec<Broker>,
    clients: Clients,
    group_clients: GroupClients,
    settings: ClusterSettings,
    /// The latest committed metadata.
    committed_image: ClusterImage,
    pending_calls: PendingCalls,
    /// For each broker, whether a new image is scheduled to be published.
    is_publish_scheduled: Vec<bool>,
    /// The wall clock skew of each node, in milliseconds.
    clock_skews_ms: Vec<i64>,
    /// With `ottla.durability=os`, the last broker process that lost its unsynced data in a power loss.
    last_power_loss: Option<(NodeId, IncarnationId)>,
    /// The high watermarks at the start of the recovery phase.
    recovery_start_offsets: BTreeMap<Partition, Offset>,
    /// The copiers' committed position in each input at the start of the recovery phase.
    recovery_start_copy_positions: Vec<u64>,
}

impl Cluster {
    pub(crate) fn new(nodes: usize, settings: ClusterSettings) -> Self {
        let node =
            |node_index: usize| NodeId(u32::try_from(node_index).expect("node ids are small") + 1);
        Self {
            brokers: (0..nodes)
                .map(|node_index| Broker::new(node_index, node(node_index)))
                .collect(),
            clients: Clients::new(nodes, settings),
            group_clients: settings.groups.map(|_| GroupClients::new()).unwrap_or_default(),
            settings,
            committed_image: ClusterImage::new(),
            pending_calls: PendingCalls::new(),
            is_publish_scheduled: vec![false; nodes],
            clock_skews_ms: vec![0; nodes],
            last_power_loss: None,
            recovery_start_offsets: BTreeMap::new(),
            recovery_start_copy_positions: Vec::new(),
        }
    }

    /// The time on a node's clocks, including its skew.
    fn now(&self, node_index: usize, now: Now) -> Now {
        let skew = self.clock_skews_ms.get(node_index).copied().unwrap_or_default();
        Now { wall: WallTime::from_millis(now.wall.as_millis() + skew), ..now }
    }

    fn broker(&mut self, node_index: usize, generation: u64) -> Option<&mut Broker> {
        self.brokers.get_mut(node_index).filter(|broker| broker.generation == generation)
    }

    fn run_step(
        &mut self,
        step: Step,
        now: Now,
        random: &mut Random,
        out: &mut StepOutput,
    ) -> Option<()> {
        match step {
            Step::Deliver { to, message } => self.deliver(to, *message, now, random, out)?,
            Step::PublishImage { .. } => {}
            Step::Heartbeat { node_index, generation } => {
                self.broker(node_index, generation)?.send_heartbeat(now.mono, out)
            }
            Step::Housekeeping { node_index, generation } => {
                let now = self.now(node_index, now);
                self.broker(node_index, generation)?.run_housekeeping(now, random, out);
            }
            Step::Fetch { node_index, generation, leader } => {
                self.broker(node_index, generation)?.send_fetch(leader, now, out)
            }
            Step::FetchTimeout { node_index, generation, leader, fetch_id } => {
                self.broker(node_index, generation)?
                    .handle_fetch_timeout(leader, fetch_id, now, out);
            }
            Step::CompleteDelayedFetch { node_index, generation, from, fetch_id } => {
                self.broker(node_index, generation)?
                    .complete_expired_fetch(from, fetch_id, now, out);
            }
            Step::Synced { node_index, generation, partition } => {
                let now = self.now(node_index, now);
                self.broker(node_index, generation)?.handle_sync_complete(partition, now, out);
            }
            Step::AlterPartitionTimeout { node_index, generation, request_id, partition } => {
                self.broker(node_index, generation)?
                    .handle_alter_partition_response(request_id, partition, None, now, out);
            }
            Step::PollCoordinators { node_index, generation } => {
                let now = self.now(node_index, now);
                self.broker(node_index, generation)?.process_outputs(now, out);
            }
            Step::RetryTxnRequests { node_index, generation } => {
                self.broker(node_index, generation)?.retry_txn_requests(out)
            }
            Step::Client { client } => {
                let Self { clients, brokers, committed_image, settings, .. } = self;
                clients.step(client, (brokers, committed_image, *settings), now, random, out);
            }
            Step::GroupClient { address } => {
                self.group_clients.step(address, &self.brokers, now.mono, random, out);
            }
            Step::InitializeShareState { node_index, group, work } => {
                let now = self.now(node_index, now);
                self.brokers[node_index].initialize_share_state(group, work, now, out);
            }
        }
        Some(())
    }

    fn deliver(
        &mut self,
        to: usize,
        message: Message,
        now: Now,
        random: &mut Random,
        out: &mut StepOutput,
    ) -> Option<()> {
        let now = self.now(to, now);
        match message {
            // Already handled by `World::run_cluster_step`.
            Message::ControllerRequest(_) => {}
            Message::ControllerResponse { generation, purpose, response } => {
                let broker = self.broker(to, generation)?;
                match purpose {
                    CallPurpose::Lifecycle(sent_at) => {
                        broker.handle_heartbeat_response(&response, sent_at, out)
                    }
                    CallPurpose::AlterPartition { request_id, partition, isr_request } => {
                        let outcome = Some((isr_request, response));
                        broker.handle_alter_partition_response(
                            request_id, partition, outcome, now, out,
                        );
                    }
                    CallPurpose::ProducerId => {
                        if let Response::ProducerIds { first, .. } = response {
                            broker.handle_producer_id_block(first, now, out);
                        }
                    }
                    CallPurpose::FireAndForget => {}
                }
            }
            Message::Fetch(request) => self.brokers.get_mut(to)?.handle_fetch(request, now, out),
            Message::FetchResponse { generation, leader, fetch_id, responses } => {
                self.broker(to, generation)?
                    .handle_fetch_response(leader, fetch_id, responses, now, out);
            }
            Message::GroupRequest { client, request_id, sent_at: sent, request } => {
                let is_client_waiting =
                    now.mono.since(sent).as_millis() < member::REQUEST_TIMEOUT_MS.into();
                if is_client_waiting && self.group_clients.admit_request(client, request_id) {
                    self.brokers.get_mut(to)?.handle_group_request(
                        (client, request_id),
                        *request,
                        now,
                        out,
                    );
                }
            }
            Message::GroupResponse { request_id, response } if FIRST_ADDRESS <= to => {
                self.group_clients.handle_group_response(to, request_id, *response, now.mono);
            }
            // Ignore the group coordinator's response to a broker's own `CompleteInitialization` request.
            Message::GroupResponse { .. } if to < self.brokers.len() => {}
            Message::GroupResponse { request_id, response } => {
                self.clients.handle_response(
                    to,
                    request_id,
                    CopierResponse::Group(*response),
                    now,
                    random,
                );
            }
            Message::TxnRequest { from, request_id, request } => {
                let process = self.brokers.get_mut(to)?.process.as_mut();
                let process = process.filter(|process| !process.fenced)?;
                process.transactions.as_mut()?.handle_request(from, request_id, *request, now);
                self.brokers[to].process_outputs(now, out);
            }
            Message::TxnResponse { request_id, response } => match self.brokers.get_mut(to) {
                Some(broker) => {
                    broker.handle_add_partitions_response(request_id, &response, now, out)
                }
                None => {
                    let outcome = CopierResponse::Coordinator(*response);
                    self.clients.handle_response(to, request_id, outcome, now, random);
                }
            },
            Message::TxnWrite(write) => {
                self.brokers.get_mut(to)?.handle_txn_write(*write, now, out)
            }
            Message::WriteTxnMarker { from, request_id, marker, epoch } => {
                self.brokers.get_mut(to)?.handle_txn_marker(
                    (from, request_id),
                    &marker,
                    epoch,
                    now,
                    out,
                );
            }
            Message::WriteResponse { request_id, result } => match self.brokers.get_mut(to) {
                Some(broker) => {
                    broker.handle_dead_letter_response(request_id, result, now, out);
                    broker.handle_marker_response(request_id, result, now, out);
                }
                None => self.clients.handle_response(
                    to,
                    request_id,
                    CopierResponse::Leader(result),
                    now,
                    random,
                ),
            },
            Message::Produce { partition, records, acks_all } => {
                self.brokers.get_mut(to)?.handle_produce(partition, records, acks_all, now, out);
            }
            Message::Share(message) => self.brokers[to].handle_share_message(message, now, out),
            Message::ShareFetchResponse(response) => {
                self.group_clients.handle_fetch_response(to, response)
            }
        }
        Some(())
    }

    /// If `image` is the newest that any node has applied, stores it and emits its changes as events.
    fn record_committed_image(&mut self, image: &ClusterImage, out: &mut StepOutput) {
        if image.end() <= self.committed_image.end() {
            return;
        }
        let delta = ImageDelta::between(&self.committed_image, image);
        for changed in delta.partitions {
            let Some(state) = changed.state.new else { continue };
            let partition = Partition(changed.topic.id, changed.partition);
            let inactive =
                state.isr.iter().copied().filter(|node| !image.is_active(*node)).collect();
            if self.settings.groups.is_some()
                && changed.topic.name.as_str() == groups::OFFSETS_TOPIC
            {
                out.events
                    .push(Event::Streams(StreamsEvent::CoordinatorElected(state.leader_epoch)));
            }
            out.events.push(Event::Metadata { partition, state, inactive });
        }
        for (node, changed) in delta.brokers {
            let incarnation_of = |broker: Option<Arc<BrokerRegistration>>| {
                broker.map(|registration| registration.incarnation)
            };
            let (old, new) = (incarnation_of(changed.old), incarnation_of(changed.new));
            if new.is_some() && old != new {
                let process = self.brokers[broker_index(node)].process.as_ref();
                let registered_process = process.filter(|process| Some(process.incarnation) == new);
                let clean =
                    registered_process.is_none_or(|process| process.previous_epoch.is_some());
                out.events.push(Event::Registered { node: node.0, clean });
            }
        }
        self.committed_image = image.clone();
    }
}

fn broker_index(node: NodeId) -> usize {
    usize::try_from(node.0).expect("node ids are small") - 1
}

impl World {
    pub(crate) fn run_cluster_step(&mut self, step: Step) -> Result<(), Violation> {
        let step = match step {
            Step::Deliver { to, message } if matches!(*message, Message::ControllerRequest(_)) => {
                let Message::ControllerRequest(call) = *message else { return Ok(()) };
                return self.deliver_to_controller(to, call);
            }
            step => step,
        };
        let now = self.now();
        let mut out = StepOutput::default();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        if let Step::PublishImage { node_index } = step {
            cluster.is_publish_scheduled[node_index] = false;
            let running = self.nodes[node_index].running.as_ref();
            if let Some(image) = running.and_then(|running| running.machine.image()) {
                let (now, settings) = (cluster.now(node_index, now), cluster.settings);
                cluster.brokers[node_index].publish_metadata(
                    image.stable().clone(),
                    now,
                    settings,
                    &mut out,
                );
            }
        } else {
            cluster.run_step(step, now, &mut self.random, &mut out);
        }
        self.execute_output(out)
    }

    fn execute_output(&mut self, out: StepOutput) -> Result<(), Violation> {
        for (node_index, line) in out.log_lines {
            self.log(node_index, &line);
        }
        for call in out.controller_calls {
            let is_active_controller = |node_index: &usize| {
                self.nodes[*node_index]
                    .running
                    .as_ref()
                    .is_some_and(|running| running.leader_epoch.is_some())
            };
            // Several controllers may be active: a deposed one stays active until it learns of its successor.
            let controllers: Vec<usize> =
                (0..self.nodes.len()).filter(is_active_controller).collect();
            if !controllers.is_empty() {
                let to = *self.random.choose(&controllers);
                self.send(call.from, to, Message::ControllerRequest(call));
            }
        }
        for (from, to, message) in out.messages {
            self.send(from, to, message);
        }
        for (delay, step) in out.steps {
            self.schedule(
                u64::try_from(delay.as_nanos()).expect("delay fits in u64"),
                ScheduledAction::Cluster(step),
            );
        }
        let syncs_lazily =
            self.cluster.as_ref().is_some_and(|cluster| cluster.settings.syncs_lazily);
        for (node_index, step) in out.syncs {
            let max_micros = if self.slow_disk == Some(node_index) { 2_000_000 } else { 8_000 };
            let micros =
                100 + self.random.below(if syncs_lazily { 20_000_000 } else { max_micros });
            self.schedule(micros * 1_000, ScheduledAction::Cluster(step));
        }
        out.events.iter().try_for_each(|event| self.observe(event))
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        for delay in self.network.delivery_delays(&mut self.random, from, to) {
            let message = Box::new(message.clone());
            self.schedule(delay, ScheduledAction::Cluster(Step::Deliver { to, message }));
        }
    }

    fn deliver_to_controller(
        &mut self,
        node_index: usize,
        call: ControllerCall,
    ) -> Result<(), Violation> {
        let now = self.now();
        let incarnation = self.nodes[node_index].incarnation;
        let Some(running) = &mut self.nodes[node_index].running else { return Ok(()) };
        let ControllerCall { from, generation, purpose, request } = call;
        if let Some(token) = running.machine.handle_request(now, request)
            && let Some(cluster) = &mut self.cluster
        {
            cluster
                .pending_calls
                .insert((node_index, incarnation, token), (from, generation, purpose));
        }
        self.propose_all(node_index)
    }

    /// Proposes all pending batches of a node's controller.
    pub(crate) fn propose_all(&mut self, node_index: usize) -> Result<(), Violation> {
        let now = self.now();
        let mut effects = Effects::default();
        while self.nodes[node_index].propose(now, &mut self.random, &mut effects) {}
        self.process_effects(node_index, effects)
    }

    /// After each quorum step, sends the controller's responses and schedules new metadata for the node's broker.
    pub(crate) fn handle_metadata_progress(&mut self, node_index: usize) -> Result<(), Violation> {
        let incarnation = self.nodes[node_index].incarnation;
        let (Some(cluster), Some(running)) =
            (&mut self.cluster, &mut self.nodes[node_index].running)
        else {
            return Ok(());
        };
        let mut out = StepOutput::default();
        for (token, response) in running.machine.take_responses() {
            let pending = cluster.pending_calls.remove(&(node_index, incarnation, token));
            if let Some((from, generation, purpose)) = pending {
                out.send(
                    node_index,
                    from,
                    Message::ControllerResponse { generation, purpose, response },
                );
            }
        }
        if let Some(image) = running.machine.image() {
            cluster.record_committed_image(image.stable(), &mut out);
            let published_end =
                cluster.brokers[node_index].process.as_ref().map(|process| process.image.end());
            let has_new_metadata = published_end.is_some_and(|end| end < image.stable().end());
            if has_new_metadata
                && !std::mem::replace(&mut cluster.is_publish_scheduled[node_index], true)
            {
                // Occasionally the metadata publisher stalls.
                let max_micros = if self.random.once_in(50) { 3_000_000 } else { 10_000 };
                let wait = Duration::from_micros(self.random.below(max_micros));
                out.schedule(wait, Step::PublishImage { node_index });
            }
        }
        self.execute_output(out)
    }

    /// Starts the broker on a node that has just started.
    pub(crate) fn start_broker(&mut self, node_index: usize) -> Result<(), Violation> {
        let mut out = StepOutput::default();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        cluster.brokers[node_index].start(&mut self.random, &mut out);
        self.execute_output(out)
    }

    pub(crate) fn crash_broker(&mut self, node_index: usize) {
        let Some(cluster) = &mut self.cluster else { return };
        let (seed, killed) = (self.random.next_u64(), self.random.once_in(3));
        let power_loss_mode = match seed % 4 {
            0 => CrashMode::Nothing,
            1 => CrashMode::Prefix(seed),
            2 => CrashMode::Subset(seed),
            _ => CrashMode::Blocks { seed, size: 512 },
        };
        // With `ottla.durability=os`, unsynced records survive a power loss only on other brokers. So unless all
        // replicas are in sync, only the process is killed.
        let is_os_durability = cluster.settings.durability == Durability::Os;
        let keeps_power = is_os_durability && !cluster.is_healthy();
        let mode = if killed || keeps_power { CrashMode::Everything } else { power_loss_mode };
        let broker = &mut cluster.brokers[node_index];
        if let Some(process) =
            broker.process.as_ref().filter(|_| is_os_durability && !killed && !keeps_power)
        {
            cluster.last_power_loss = Some((broker.node, process.incarnation));
        }
        broker.crash(mode);
        cluster.pending_calls.retain(|(controller, ..), _| *controller != node_index);
    }

    pub(crate) fn stop_broker(&mut self, node_index: usize) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.brokers[node_index].stop();
        cluster.pending_calls.retain(|(controller, ..), _| *controller != node_index);
    }

    /// Skews the wall clock of a node by a random amount of up to a day in either direction.
    pub(crate) fn jump_clock(&mut self, node_index: usize) {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let skew = i64::try_from(self.random.below(2 * DAY_MS))
            .expect("two days in milliseconds fit in i64");
        if let Some(cluster) = &mut self.cluster {
            cluster.clock_skews_ms[node_index] =
                skew - i64::try_from(DAY_MS).expect("a day in milliseconds fits in i64");
        }
        self.log(node_index, "has a wall clock jump");
    }

    pub(crate) fn start_clients(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        for client in 0..cluster.clients.len() {
            let wait = self.random.below(2_000_000_000);
            self.schedule(wait, ScheduledAction::Cluster(Step::Client { client }));
        }
        self.start_group_clients();
    }
}
