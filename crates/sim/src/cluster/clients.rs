//! The cluster's clients: an admin client, producers, consumers that read from any replica, and group members. Runs
//! with transactions also have copiers (see `copier.rs`), and `read_committed` consumers of their output.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_log::{Admission, AppendOrigin};
use ottla_metadata::ClusterImage;
use ottla_metadata::controller::{
    AlterReassignments, CreatePartitions, CreateTopics, MorePartitions, NewTopic, Request,
};
use ottla_quorum::Now;
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::Random;
use ottla_types::{MonoTime, Offset, Timestamp};

use super::broker::Broker;
use super::copier::{Copier, CopierResponse};
use super::groups::{OFFSETS_TOPIC, leader_of};
use super::member::Member;
use super::replica::{DelayedProduce, NewBatch};
use super::share::{DEAD_LETTER_TOPIC, SHARE_STATE_TOPIC};
use super::transactions::TRANSACTION_STATE_TOPIC;
use super::{CallPurpose, ClusterSettings, ControllerCall, Message, Step, StepOutput};
use crate::event::{BrokerEvent, Event, Partition};

/// The topic that producers write to.
pub(crate) const DATA_TOPIC: &str = "data";
/// The topic that copiers write to.
pub(crate) const OUTPUT_TOPIC: &str = "output";
const PARTITIONS: i32 = 2;
/// With share and streams groups, the data topic grows to this many partitions.
const PARTITIONS_MAX: usize = 4;

/// Clients are numbered in this order: the admin client, producers, consumers, group members, copiers (two per input),
/// and `read_committed` consumers.
const PRODUCERS: usize = 3;
const CONSUMERS: usize = 2;
const MEMBERS: usize = 3;
const COPIERS: usize = 4;
const READ_COMMITTED_CONSUMERS: usize = 2;

const FIRST_MEMBER: usize = 1 + PRODUCERS + CONSUMERS;
const FIRST_COPIER: usize = FIRST_MEMBER + MEMBERS;
const FIRST_READ_COMMITTED: usize = FIRST_COPIER + COPIERS;

/// The maximum size of one consumer read, in bytes.
const READ_BYTES: usize = 4_000;

pub(crate) struct Clients {
    nodes: usize,
    /// The next offset of each consumer.
    positions: BTreeMap<(usize, Partition), Offset>,
    members: Vec<Member>,
    copiers: Vec<Copier>,
    /// Whether the faults have stopped. From then on copiers take no long pauses, and the data topic gets no new
    /// partitions.
    faults_stopped: bool,
}

/// The brokers, the committed metadata and the cluster settings.
type ClusterState<'a> = (&'a mut [Broker], &'a ClusterImage, ClusterSettings);

impl Clients {
    pub(super) fn new(nodes: usize, settings: ClusterSettings) -> Self {
        let members = (0..MEMBERS).map(Member::new).collect();
        let copier = |client| {
            Copier::new(client, u32::try_from(client % 2).expect("the input number is 0 or 1"))
        };
        let copiers =
            if settings.has_transactions { (0..COPIERS).map(copier).collect() } else { Vec::new() };
        Self { nodes, positions: BTreeMap::new(), members, copiers, faults_stopped: false }
    }

    pub(super) fn len(&self) -> usize {
        if self.copiers.is_empty() {
            FIRST_COPIER
        } else {
            FIRST_READ_COMMITTED + READ_COMMITTED_CONSUMERS
        }
    }

    /// For each input, the highest position that either of its two copiers knows to be committed.
    pub(super) fn committed_copier_positions(&self) -> Vec<u64> {
        let inputs = self.copiers.len() / 2;
        let (first_half, second_half) = self.copiers.split_at(inputs);
        first_half
            .iter()
            .zip(second_half)
            .map(|(one, other)| one.position.max(other.position))
            .collect()
    }

    /// Stops the copiers' long pauses. Otherwise two copiers that share a transactional id could keep running into each
    /// other's stale transactions for the whole recovery phase.
    pub(super) fn stop_faults(&mut self) {
        self.faults_stopped = true;
    }

    pub(super) fn step(
        &mut self,
        client: usize,
        (brokers, committed_image, settings): ClusterState<'_>,
        now: Now,
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let pause = match client {
            0 => {
                create_topics(committed_image, settings, out);
                // With share groups, stop deleting records once the faults stop: a deletion could unblock a stuck
                // share-partition and so hide a bug.
                let deletes =
                    settings.groups.is_none_or(|it| it.deletes_records && !self.faults_stopped);
                if deletes && random.once_in(20) {
                    delete_records(brokers, random, now, out);
                }
                if settings.groups.is_some() && !self.faults_stopped && random.once_in(100) {
                    add_partition(committed_image, out);
                }
                if settings.has_reassignments && random.once_in(10) {
                    reassign(committed_image, settings, random, out);
                }
                2_000
            }
            1..=PRODUCERS => {
                self.produce(client, brokers, now, random, out);
                100 + random.below(1_500)
            }
            FIRST_READ_COMMITTED.. => {
                self.consume_committed(client, brokers, random, out);
                500 + random.below(3_000)
            }
            FIRST_COPIER.. => {
                self.step_copier(client, brokers, now.mono, random, out);
                // Occasionally pause for longer than the transaction timeout.
                if random.once_in(100) && !self.faults_stopped {
                    15_000
                } else {
                    50 + random.below(900)
                }
            }
            FIRST_MEMBER.. => {
                self.step_member(client, brokers, now, random, out);
                // Occasionally pause for longer than the session timeout.
                if random.once_in(100) { 20_000 } else { 300 + random.below(1_500) }
            }
            _ => {
                self.consume(client, brokers, random, out);
                1_000 + random.below(3_000)
            }
        };
        out.schedule(Duration::from_millis(pause), Step::Client { client });
    }

    /// Sends a batch to the leader of a random partition. A random broker's metadata determines the leader.
    fn produce(
        &self,
        client: usize,
        brokers: &[Broker],
        now: Now,
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let metadata_source = brokers[random.index(brokers.len())].process.as_ref();
        let Some(topic) = metadata_source.and_then(|process| process.image.topic(DATA_TOPIC))
        else {
            return;
        };
        let partitions: Vec<_> = topic.partitions.iter().collect();
        let (index, state) = *random.choose(&partitions);
        let Some(leader) = state.leader else { return };
        let to = super::broker_index(leader);
        let mut batch = BatchBuilder::new(Compression::None);
        for _ in 0..1 + random.below(4) {
            let value = random.next_u64().to_be_bytes();
            batch.push_pair(Timestamp(now.wall.as_millis()), None, Some(&value));
        }
        let records = batch.build().expect("the batch is small");
        let partition = Partition(topic.id, *index);
        // The last producer uses acks=1.
        let message = Message::Produce { partition, records, acks_all: client != PRODUCERS };
        out.send(self.nodes + client, to, message);
    }

    /// Sends a group member's next request to the broker that a random broker's metadata names as the coordinator.
    fn step_member(
        &mut self,
        client: usize,
        brokers: &[Broker],
        now: Now,
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let metadata_source = brokers[random.index(brokers.len())].process.as_ref();
        let to = metadata_source.and_then(|process| leader_of(&process.image, OFFSETS_TOPIC));
        let (Some(to), Some(member)) = (to, self.members.get_mut(client - FIRST_MEMBER)) else {
            return;
        };
        if let Some((request_id, request)) = member.poll_request(now.mono, random) {
            let (from, request) = (self.nodes + client, Box::new(request));
            let message =
                Message::GroupRequest { client: from, request_id, sent_at: now.mono, request };
            out.send(from, super::broker_index(to), message);
        }
    }

    /// Sends a copier's next requests, routed by a random broker's metadata.
    fn step_copier(
        &mut self,
        client: usize,
        brokers: &[Broker],
        now: MonoTime,
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let metadata_source = brokers[random.index(brokers.len())].process.as_ref();
        let Some(process) = metadata_source else { return };
        let (from, copier) = (self.nodes + client, &mut self.copiers[client - FIRST_COPIER]);
        let requests = copier.poll_requests(from, now, &process.image, random);
        if let Some(attempt) = copier.committing_attempt_id().filter(|_| !requests.is_empty()) {
            out.events.push(Event::CommitRequested { attempt });
        }
        for (to, message) in requests {
            out.send(from, super::broker_index(to), message);
        }
    }

    /// Passes a response to a group member or a copier.
    pub(super) fn handle_response(
        &mut self,
        to: usize,
        request_id: u64,
        copier_response: CopierResponse,
        now: Now,
        random: &mut Random,
    ) {
        let client = to - self.nodes;
        match copier_response {
            CopierResponse::Group(response) if client < FIRST_COPIER => {
                self.members[client - FIRST_MEMBER].handle_response(request_id, response);
            }
            copier_response => {
                self.copiers[client - FIRST_COPIER].handle_response(
                    request_id,
                    copier_response,
                    now.mono,
                    random,
                );
            }
        }
    }

    /// Reads the next batches from a random broker.
    fn consume(
        &mut self,
        client: usize,
        brokers: &mut [Broker],
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let node_index = random.index(brokers.len());
        let node = brokers[node_index].node.0;
        let Some(process) = &mut brokers[node_index].process else { return };
        for (partition, replica) in &mut process.replicas {
            let position = self.positions.entry((client, *partition)).or_default();
            let from = (*position).max(replica.log().log_start_offset());
            let to = replica.high_watermark();
            if to <= from {
                continue;
            }
            let read = replica.log_mut().read_bytes(from, READ_BYTES, to);
            let batches = super::replica::batch_ids(&read.expect("the disk can be read"));
            let Some(last) = batches.last() else { continue };
            *position = Offset(last.end);
            let broker_event = BrokerEvent::Read(batches);
            out.events.push(Event::Replica { node, partition: *partition, broker_event });
        }
    }
}

impl Clients {
    /// Reads the next batches from a random broker with `isolation.level=read_committed`.
    fn consume_committed(
        &mut self,
        client: usize,
        brokers: &mut [Broker],
        random: &mut Random,
        out: &mut StepOutput,
    ) {
        let node_index = random.index(brokers.len());
        let node = brokers[node_index].node.0;
        let Some(process) = &mut brokers[node_index].process else { return };
        let Some(topic) = process.image.topic(OUTPUT_TOPIC).map(|topic| topic.id) else { return };
        for (partition, replica) in process.replicas.iter_mut().filter(|(id, _)| id.0 == topic) {
            let position = self.positions.entry((client, *partition)).or_default();
            let stable = replica.last_stable_offset();
            if stable <= *position {
                continue;
            }
            let (next, batches) = replica.read_committed(*position);
            *position = next;
            let (high_watermark, stable) = (replica.high_watermark().0, stable.0);
            let broker_event = BrokerEvent::ReadCommitted {
                reader: client,
                last_stable_offset: stable,
                high_watermark,
                batches,
            };
            out.events.push(Event::Replica { node, partition: *partition, broker_event });
        }
    }
}

/// Deletes committed records on the partitions that a random broker leads.
fn delete_records(brokers: &mut [Broker], random: &mut Random, now: Now, out: &mut StepOutput) {
    let node_index = random.index(brokers.len());
    let Some(process) = &mut brokers[node_index].process else { return };
    let Some(topic) = process.image.topic(DATA_TOPIC).map(|topic| topic.id) else { return };
    for (_, replica) in process.replicas.iter_mut().filter(|(id, _)| id.0 == topic) {
        if replica.leader().is_some() {
            let start = replica.log().log_start_offset();
            let max_count = replica.high_watermark().since(start);
            let before = start.plus(random.below(max_count + 1));
            replica.broker_events.push(BrokerEvent::DeletionRequested { before: before.0 });
            replica.delete_records_before(before);
        }
    }
    brokers[node_index].process_outputs(now, out);
}

/// Reassigns a random partition. A removed replica is deleted, and a later reassignment may add it back.
fn reassign(
    committed_image: &ClusterImage,
    settings: ClusterSettings,
    random: &mut Random,
    out: &mut StepOutput,
) {
    let name = match settings.has_transactions {
        true => *random.choose(&[DATA_TOPIC, OUTPUT_TOPIC, OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC]),
        false if settings.groups.is_some() => {
            *random.choose(&[DATA_TOPIC, DATA_TOPIC, OFFSETS_TOPIC, SHARE_STATE_TOPIC])
        }
        false if random.once_in(4) => OFFSETS_TOPIC,
        false => DATA_TOPIC,
    };
    let Some(topic) = committed_image.topic(name) else { return };
    let partitions: Vec<_> = topic.partitions.keys().collect();
    let mut replicas = vec![1, 2, 3];
    random.shuffle(&mut replicas);
    replicas.truncate(if random.once_in(2) { 2 } else { 3 });
    let target = (random.choose(&partitions).to_wire(), Some(replicas));
    let topics = vec![(name.to_owned(), vec![target])];
    let request = AlterReassignments { topics, factor_may_change: true };
    let request = Request::AlterReassignments(request);
    out.call_controller(ControllerCall {
        from: 0,
        generation: 0,
        purpose: CallPurpose::FireAndForget,
        request,
    });
}

fn add_partition(committed_image: &ClusterImage, out: &mut StepOutput) {
    let count = committed_image.topic(DATA_TOPIC).map(|topic| topic.partitions.len() + 1);
    let Some(count) = count.filter(|count| *count <= PARTITIONS_MAX) else { return };
    let count = i32::try_from(count).expect("the partition count is small");
    let topics = vec![MorePartitions { name: DATA_TOPIC.to_owned(), count, assignments: None }];
    let request = Request::CreatePartitions(CreatePartitions { topics, validate_only: false });
    out.call_controller(ControllerCall {
        from: 0,
        generation: 0,
        purpose: CallPurpose::FireAndForget,
        request,
    });
}

fn create_topics(committed_image: &ClusterImage, settings: ClusterSettings, out: &mut StepOutput) {
    let min_isr = settings.rules.min_isr.to_string();
    let topic = |(name, partitions): (&str, i32)| NewTopic {
        name: name.to_owned(),
        partitions,
        replication_factor: 3,
        configs: vec![("min.insync.replicas".to_owned(), Some(min_isr.clone()))],
        ..NewTopic::default()
    };
    let mut required = vec![(DATA_TOPIC, PARTITIONS), (OFFSETS_TOPIC, 1)];
    if settings.has_transactions {
        required.extend([(OUTPUT_TOPIC, PARTITIONS), (TRANSACTION_STATE_TOPIC, 1)]);
    }
    if settings.groups.is_some() {
        required.extend([(SHARE_STATE_TOPIC, 1), (DEAD_LETTER_TOPIC, 1)]);
    }
    let missing = required.into_iter().filter(|(name, _)| committed_image.topic(name).is_none());
    let topics: Vec<NewTopic> = missing.map(topic).collect();
    if topics.is_empty() {
        return;
    }
    let request = Request::CreateTopics(CreateTopics { topics, validate_only: false });
    out.call_controller(ControllerCall {
        from: 0,
        generation: 0,
        purpose: CallPurpose::FireAndForget,
        request,
    });
}

impl Broker {
    /// Handles a produce request. With acks=all, the response is sent once the batch is committed.
    pub(super) fn handle_produce(
        &mut self,
        partition: Partition,
        records: Bytes,
        acks_all: bool,
        now: Now,
        out: &mut StepOutput,
    ) {
        let Some(process) = &mut self.process else { return };
        // A fenced broker does not respond; its clients retry.
        if process.fenced {
            return;
        }
        let Some(replica) = process.replicas.get_mut(&partition) else { return };
        let (origin, admission) = (AppendOrigin::Client, Admission::default());
        if let Ok(batch) =
            replica.append(NewBatch { records, origin, admission }, acks_all, now.wall)
            && acks_all
        {
            assert!(replica.leader().is_some(), "only a leader appends");
            replica.delayed_produces.push(DelayedProduce {
                end: Offset(batch.end),
                batch,
                reply_to: None,
            });
        }
        self.process_outputs(now, out);
    }
}
