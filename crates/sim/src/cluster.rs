//! Brokers and their clients on top of the simulated quorum: every node is both a controller and a broker.
//!
//! A [`Broker`] drives the real state machines, one [`Step`] at a time. Its outputs are collected in a [`StepOutput`],
//! which the world executes: messages are delayed or lost, syncs take time, and events are passed to the invariants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_group::{GroupId, ShareStatePartitions};
use ottla_metadata::controller::{BrokerProbe, Response, Token};
use ottla_metadata::{BrokerRegistration, ClusterImage, ImageDelta};
use ottla_quorum::Now;
use ottla_replica::{Durability, IsrRules};
use ottla_testkit::Random;
use ottla_types::{IncarnationId, NodeId, Offset, WallTime};

use crate::event::{Event, Partition};
use crate::group_event::StreamsEvent;

mod broker;
mod clients;
mod connection;
mod coordinator;
mod copier;
mod crash_detection;
mod follower;
mod group_clients;
mod group_settings;
mod groups;
mod heartbeats;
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
mod world_steps;

use broker::Broker;
use clients::Clients;
use copier::CopierResponse;
use crash_detection::CrashEvidence;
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
    /// Whether controllers fence crashed brokers before their sessions expire.
    pub detects_crashes: bool,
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
    ConnectionClosed {
        node_index: usize,
        from: usize,
        connection: u64,
    },
    ProbeCompleted {
        node_index: usize,
        incarnation: u64,
        probe: BrokerProbe,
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
    evidence: CrashEvidence,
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
            evidence: CrashEvidence::default(),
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
            // Already handled by `World::run_cluster_step`.
            Step::PublishImage { .. }
            | Step::ConnectionClosed { .. }
            | Step::ProbeCompleted { .. } => {}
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
                        broker.handle_heartbeat_response(&response, sent_at, out);
                        broker.serve_offset_fetches(now, out);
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
                    let (broker, caller) = (self.brokers.get_mut(to)?, (client, request_id));
                    let is_fetch = matches!(*request, ottla_group::Request::OffsetFetch(_));
                    if is_fetch && self.settings.detects_crashes {
                        broker.await_lease(caller, *request, now, out);
                    } else {
                        broker.handle_group_request(caller, *request, now, out);
                    }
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
