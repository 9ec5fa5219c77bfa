//! Brokers and their clients on top of the simulated quorum: every node is both a controller and a broker.
//!
//! A [`Broker`] drives the real state machines, one [`Step`] at a time. Its outputs are collected in an [`Out`], which
//! the world executes: messages are delayed or lost, syncs take time, and events are passed to the invariants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_group::{GroupId, StateWork};
use ottla_log::storage::CrashMode;
use ottla_metadata::controller::{Response, Token};
use ottla_metadata::{BrokerRegistration, ClusterImage, ImageDelta};
use ottla_quorum::Now;
use ottla_replica::{Durability, Rules};
use ottla_testkit::Random;
use ottla_types::{IncarnationId, NodeId, Offset, WallTime};

use crate::event::{Event, Partition};
use crate::group_event::StreamsEvent;
use crate::node::Effects;
use crate::world::{Action, Violation, World};

mod admission;
mod broker;
mod calm;
mod clients;
mod connection;
mod coordinator;
mod copier;
mod follow;
mod group_clients;
mod group_settings;
mod groups;
mod lead;
mod member;
mod message;
mod replica;
mod share;
mod stable;
mod streams;
mod transactions;

use broker::Broker;
use clients::Clients;
use copier::Answer;
use group_clients::{FIRST_ADDRESS, GroupClients};
pub use group_settings::GroupSettings;
use message::{About, Ask, Message};

/// The topic and workload settings of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// `min.insync.replicas` and `replica.lag.time.max.ms`.
    pub rules: Rules,
    /// `ottla.durability`.
    pub durability: Durability,
    /// Whether partitions are reassigned while they are in use.
    pub moves: bool,
    /// Whether data stays unsynced for a long time, as it does when no client waits for a sync.
    pub lazy: bool,
    /// Whether the run has transactional clients.
    pub transactions: bool,
    /// The settings of share groups and the streams group, if the run has them.
    pub groups: Option<GroupSettings>,
}

/// A scheduled action of a broker or client. `generation` identifies a broker process; steps for an earlier process are
/// dropped.
#[derive(Debug)]
pub(crate) enum Step {
    Deliver { to: usize, message: Box<Message> },
    Image { at: usize },
    Beat { at: usize, life: u64 },
    Upkeep { at: usize, life: u64 },
    Fetch { at: usize, life: u64, leader: NodeId },
    FetchLate { at: usize, life: u64, leader: NodeId, exchange: u64 },
    Unpark { at: usize, life: u64, from: usize, exchange: u64 },
    Synced { at: usize, life: u64, partition: Partition },
    IsrLate { at: usize, life: u64, number: u64, partition: Partition },
    Coordinators { at: usize, life: u64 },
    Outgoing { at: usize, life: u64 },
    Client { client: usize },
    GroupClient { address: usize },
    InitializeShareState { at: usize, group: GroupId, work: StateWork },
}

/// The outputs of a step.
#[derive(Debug, Default)]
pub(crate) struct Out {
    events: Vec<Event>,
    lines: Vec<(usize, String)>,
    sends: Vec<(usize, usize, Message)>,
    asks: Vec<Ask>,
    steps: Vec<(Duration, Step)>,
    syncs: Vec<(usize, Step)>,
}

impl Out {
    fn line(&mut self, at: usize, line: String) {
        self.lines.push((at, line));
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        self.sends.push((from, to, message));
    }

    fn ask(&mut self, ask: Ask) {
        self.asks.push(ask);
    }

    fn step(&mut self, after: Duration, step: Step) {
        self.steps.push((after, step));
    }

    fn sync(&mut self, at: usize, step: Step) {
        self.syncs.push((at, step));
    }
}

/// Pending controller requests, keyed by the controller's node, incarnation and token. The value holds the requesting
/// broker, its generation and the request's purpose.
type Questions = BTreeMap<(usize, u64, Token), (usize, u64, About)>;

/// All brokers and clients.
pub(crate) struct Cluster {
    brokers: Vec<Broker>,
    clients: Clients,
    group_clients: GroupClients,
    terms: Terms,
    /// The latest committed metadata.
    truth: ClusterImage,
    questions: Questions,
    /// For each broker, whether a new image is scheduled to be published.
    publishing: Vec<bool>,
    /// The wall clock skew of each node, in milliseconds.
    skews: Vec<i64>,
    /// The last process to lose power while its unsynced data existed only in the memory of other brokers.
    dark: Option<(NodeId, IncarnationId)>,
    /// The high watermarks at the start of the recovery phase. The next field holds the copy positions at that time.
    calm: BTreeMap<Partition, Offset>,
    copied: Vec<u64>,
}

impl Cluster {
    pub(crate) fn new(nodes: usize, terms: Terms) -> Self {
        let node = |at: usize| NodeId(u32::try_from(at).expect("node ids are small") + 1);
        Self {
            brokers: (0..nodes).map(|at| Broker::new(at, node(at))).collect(),
            clients: Clients::new(nodes, terms),
            group_clients: terms.groups.map(|_| GroupClients::new()).unwrap_or_default(),
            terms,
            truth: ClusterImage::new(),
            questions: Questions::new(),
            publishing: vec![false; nodes],
            skews: vec![0; nodes],
            dark: None,
            calm: BTreeMap::new(),
            copied: Vec::new(),
        }
    }

    /// The time on a node's clocks, including its skew.
    fn now(&self, at: usize, now: Now) -> Now {
        let skew = self.skews.get(at).copied().unwrap_or_default();
        Now { wall: WallTime::from_millis(now.wall.as_millis() + skew), ..now }
    }

    fn broker(&mut self, at: usize, life: u64) -> Option<&mut Broker> {
        self.brokers.get_mut(at).filter(|broker| broker.life == life)
    }

    fn act(&mut self, step: Step, now: Now, random: &mut Random, out: &mut Out) -> Option<()> {
        match step {
            Step::Deliver { to, message } => self.deliver(to, *message, now, random, out)?,
            Step::Image { .. } => {}
            Step::Beat { at, life } => self.broker(at, life)?.beat(now.mono, out),
            Step::Upkeep { at, life } => {
                let now = self.now(at, now);
                self.broker(at, life)?.upkeep(now, random, out);
            }
            Step::Fetch { at, life, leader } => self.broker(at, life)?.fetch(leader, now, out),
            Step::FetchLate { at, life, leader, exchange } => {
                self.broker(at, life)?.fetch_late(leader, exchange, now, out);
            }
            Step::Unpark { at, life, from, exchange } => {
                self.broker(at, life)?.unpark(from, exchange, now, out);
            }
            Step::Synced { at, life, partition } => {
                let now = self.now(at, now);
                self.broker(at, life)?.synced(partition, now, out);
            }
            Step::IsrLate { at, life, number, partition } => {
                self.broker(at, life)?.isr_answered(number, partition, None, now, out);
            }
            Step::Coordinators { at, life } => {
                let now = self.now(at, now);
                self.broker(at, life)?.after(now, out);
            }
            Step::Outgoing { at, life } => self.broker(at, life)?.repeat_outgoing(out),
            Step::Client { client } => {
                let Self { clients, brokers, truth, terms, .. } = self;
                clients.act(client, (brokers, truth, *terms), now, random, out);
            }
            Step::GroupClient { address } => {
                self.group_clients.step(address, &self.brokers, now.mono, random, out);
            }
            Step::InitializeShareState { at, group, work } => {
                let now = self.now(at, now);
                self.brokers[at].initialize_share_state(group, work, now, out);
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
        out: &mut Out,
    ) -> Option<()> {
        let now = self.now(to, now);
        match message {
            // The world passes it to the controller.
            Message::Ask(_) => {}
            Message::Answer { life, about, response } => {
                let broker = self.broker(to, life)?;
                match about {
                    About::Lifecycle(asked) => broker.beaten(&response, asked, out),
                    About::Isr { number, partition, wanted } => {
                        let answer = Some((wanted, response));
                        broker.isr_answered(number, partition, answer, now, out);
                    }
                    About::ProducerId => {
                        if let Response::ProducerIds { first, .. } = response {
                            broker.take_producer_id(first, now, out);
                        }
                    }
                    About::Nothing => {}
                }
            }
            Message::Fetch(request) => self.brokers.get_mut(to)?.fetched(request, now, out),
            Message::Fetched { life, leader, exchange, answers } => {
                self.broker(to, life)?.take(leader, exchange, answers, now, out);
            }
            Message::Group { client, number, sent, request } => {
                let waits = now.mono.since(sent).as_millis() < member::PATIENCE_MS.into();
                if waits && self.group_clients.admit_request(client, number) {
                    self.brokers.get_mut(to)?.ask_groups((client, number), *request, now, out);
                }
            }
            Message::GroupAnswer { number, response } if FIRST_ADDRESS <= to => {
                self.group_clients.handle_group_response(to, number, *response, now.mono);
            }
            // The response to a broker's report that share-partitions are initialized.
            Message::GroupAnswer { .. } if to < self.brokers.len() => {}
            Message::GroupAnswer { number, response } => {
                self.clients.answered(to, number, Answer::Group(*response), now, random);
            }
            Message::Coordinate { from, number, request } => {
                let process = self.brokers.get_mut(to)?.process.as_mut();
                let process = process.filter(|process| !process.fenced)?;
                process.transactions.as_mut()?.ask(from, number, *request, now);
                self.brokers[to].after(now, out);
            }
            Message::Coordinated { number, response } => match self.brokers.get_mut(to) {
                Some(broker) => broker.coordinated(number, &response, now, out),
                None => {
                    let answer = Answer::Coordinator(*response);
                    self.clients.answered(to, number, answer, now, random);
                }
            },
            Message::Write(write) => self.brokers.get_mut(to)?.write(*write, now, out),
            Message::Mark { from, number, marker, epoch } => {
                self.brokers.get_mut(to)?.mark((from, number), &marker, epoch, now, out);
            }
            Message::Written { number, result } => match self.brokers.get_mut(to) {
                Some(broker) => {
                    broker.handle_dead_letter_response(number, result, now, out);
                    broker.marked(number, result, now, out);
                }
                None => self.clients.answered(to, number, Answer::Leader(result), now, random),
            },
            Message::Produce { partition, records, all } => {
                self.brokers.get_mut(to)?.produce(partition, records, all, now, out);
            }
            Message::Share(message) => self.brokers[to].handle_share_message(message, now, out),
            Message::ShareFetched(response) => {
                self.group_clients.handle_fetch_response(to, response)
            }
        }
        Some(())
    }

    /// Records newly committed metadata and reports it to the invariants, as soon as the first node has applied it.
    fn learn(&mut self, image: &ClusterImage, out: &mut Out) {
        if image.end() <= self.truth.end() {
            return;
        }
        let delta = ImageDelta::between(&self.truth, image);
        for changed in delta.partitions {
            let Some(state) = changed.state.new else { continue };
            let partition = Partition(changed.topic.id, changed.partition);
            let away = state.isr.iter().copied().filter(|node| !image.is_active(*node)).collect();
            if self.terms.groups.is_some() && changed.topic.name.as_str() == groups::OFFSETS {
                out.events
                    .push(Event::Streams(StreamsEvent::CoordinatorElected(state.leader_epoch)));
            }
            out.events.push(Event::Metadata { partition, state, away });
        }
        for (node, changed) in delta.brokers {
            let of =
                |broker: Option<Arc<BrokerRegistration>>| broker.map(|known| known.incarnation);
            let (old, new) = (of(changed.old), of(changed.new));
            if new.is_some() && old != new {
                let process = self.brokers[place(node)].process.as_ref();
                let own = process.filter(|process| Some(process.incarnation) == new);
                let clean = own.is_none_or(|process| process.previous.is_some());
                out.events.push(Event::Registered { node: node.0, clean });
            }
        }
        self.truth = image.clone();
    }
}

/// The index of a node.
fn place(node: NodeId) -> usize {
    usize::try_from(node.0).expect("node ids are small") - 1
}

impl World {
    pub(crate) fn cluster_step(&mut self, step: Step) -> Result<(), Violation> {
        let step = match step {
            Step::Deliver { to, message } if matches!(*message, Message::Ask(_)) => {
                let Message::Ask(ask) = *message else { return Ok(()) };
                return self.ask_controller(to, ask);
            }
            step => step,
        };
        let now = self.now();
        let mut out = Out::default();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        if let Step::Image { at } = step {
            cluster.publishing[at] = false;
            let running = self.nodes[at].running.as_ref();
            if let Some(image) = running.and_then(|running| running.machine.image()) {
                let (now, terms) = (cluster.now(at, now), cluster.terms);
                cluster.brokers[at].publish(image.stable().clone(), now, terms, &mut out);
            }
        } else {
            cluster.act(step, now, &mut self.random, &mut out);
        }
        self.carry_out(out)
    }

    fn carry_out(&mut self, out: Out) -> Result<(), Violation> {
        for (at, line) in out.lines {
            self.say(at, &line);
        }
        for ask in out.asks {
            let serves = |at: &usize| {
                self.nodes[*at].running.as_ref().is_some_and(|running| running.serves.is_some())
            };
            // This includes a deposed controller that has not yet learned of its successor.
            let controllers: Vec<usize> = (0..self.nodes.len()).filter(serves).collect();
            if !controllers.is_empty() {
                let to = *self.random.choose(&controllers);
                self.send(ask.from, to, Message::Ask(ask));
            }
        }
        for (from, to, message) in out.sends {
            self.send(from, to, message);
        }
        for (after, step) in out.steps {
            self.later(u64::try_from(after.as_nanos()).expect("soon"), Action::Cluster(step));
        }
        let lazy = self.cluster.as_ref().is_some_and(|cluster| cluster.terms.lazy);
        for (at, step) in out.syncs {
            let slow = if self.slow_disk == Some(at) { 2_000_000 } else { 8_000 };
            let micros = 100 + self.random.below(if lazy { 20_000_000 } else { slow });
            self.later(micros * 1_000, Action::Cluster(step));
        }
        out.events.iter().try_for_each(|event| self.observe(event))
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        for delay in self.network.deliveries(&mut self.random, from, to) {
            let message = Box::new(message.clone());
            self.later(delay, Action::Cluster(Step::Deliver { to, message }));
        }
    }

    fn ask_controller(&mut self, at: usize, ask: Ask) -> Result<(), Violation> {
        let now = self.now();
        let incarnation = self.nodes[at].incarnation;
        let Some(running) = &mut self.nodes[at].running else { return Ok(()) };
        let Ask { from, life, about, request } = ask;
        if let Some(token) = running.machine.ask(now, request)
            && let Some(cluster) = &mut self.cluster
        {
            cluster.questions.insert((at, incarnation, token), (from, life, about));
        }
        self.propose_all(at)
    }

    /// Proposes all pending batches of a node's controller.
    pub(crate) fn propose_all(&mut self, at: usize) -> Result<(), Violation> {
        let now = self.now();
        let mut effects = Effects::default();
        while self.nodes[at].propose(now, &mut self.random, &mut effects) {}
        self.finish(at, effects)
    }

    /// Runs after each quorum step of a node: sends its controller's responses and schedules the publication of new
    /// metadata to its broker.
    pub(crate) fn metadata_moved(&mut self, at: usize) -> Result<(), Violation> {
        let incarnation = self.nodes[at].incarnation;
        let (Some(cluster), Some(running)) = (&mut self.cluster, &mut self.nodes[at].running)
        else {
            return Ok(());
        };
        let mut out = Out::default();
        for (token, response) in running.machine.answers() {
            let question = cluster.questions.remove(&(at, incarnation, token));
            if let Some((from, life, about)) = question {
                out.send(at, from, Message::Answer { life, about, response });
            }
        }
        if let Some(image) = running.machine.image() {
            cluster.learn(image.stable(), &mut out);
            let effective = cluster.brokers[at].process.as_ref().map(|process| process.image.end());
            let news = effective.is_some_and(|end| end < image.stable().end());
            if news && !std::mem::replace(&mut cluster.publishing[at], true) {
                // Occasionally the metadata publisher stalls.
                let most = if self.random.once_in(50) { 3_000_000 } else { 10_000 };
                let wait = Duration::from_micros(self.random.below(most));
                out.step(wait, Step::Image { at });
            }
        }
        self.carry_out(out)
    }

    /// Starts the broker on a node that has just started.
    pub(crate) fn start_broker(&mut self, at: usize) -> Result<(), Violation> {
        let mut out = Out::default();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        cluster.brokers[at].start(&mut self.random, &mut out);
        self.carry_out(out)
    }

    /// Crashes the broker on a node.
    pub(crate) fn crash_broker(&mut self, at: usize) {
        let Some(cluster) = &mut self.cluster else { return };
        let (seed, killed) = (self.random.bits(), self.random.once_in(3));
        let power = match seed % 4 {
            0 => CrashMode::Nothing,
            1 => CrashMode::Prefix(seed),
            2 => CrashMode::Subset(seed),
            _ => CrashMode::Blocks { seed, size: 512 },
        };
        // With `ottla.durability=os`, data destroyed by a power loss must survive in the memory of other brokers, so
        // power is lost only while all replicas are in sync.
        let os = cluster.terms.durability == Durability::Os;
        let spared = os && !cluster.is_whole();
        let mode = if killed || spared { CrashMode::Everything } else { power };
        let broker = &mut cluster.brokers[at];
        if let Some(process) = broker.process.as_ref().filter(|_| os && !killed && !spared) {
            cluster.dark = Some((broker.node, process.incarnation));
        }
        broker.crash(mode);
        cluster.questions.retain(|(asked, ..), _| *asked != at);
    }

    /// Shuts down the broker on a node cleanly.
    pub(crate) fn stop_broker(&mut self, at: usize) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.brokers[at].stop();
        cluster.questions.retain(|(asked, ..), _| *asked != at);
    }

    /// Skews the wall clock of a node by a random amount of up to a day in either direction.
    pub(crate) fn jump_clock(&mut self, at: usize) {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let skew = i64::try_from(self.random.below(2 * DAY_MS))
            .expect("two days in milliseconds fit in i64");
        if let Some(cluster) = &mut self.cluster {
            cluster.skews[at] =
                skew - i64::try_from(DAY_MS).expect("a day in milliseconds fits in i64");
        }
        self.say(at, "has a wall clock jump");
    }

    /// Starts the clients.
    pub(crate) fn start_clients(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        for client in 0..cluster.clients.len() {
            let wait = self.random.below(2_000_000_000);
            self.later(wait, Action::Cluster(Step::Client { client }));
        }
        self.start_group_clients();
    }
}
