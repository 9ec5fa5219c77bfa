//! The cluster's clients: an admin client, producers, and consumers that read from any replica. Runs with transactions
//! also have copiers, and `read_committed` consumers of their output.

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
use super::copier::{Answer, Copier};
use super::groups::{OFFSETS, leader_of};
use super::member::Member;
use super::replica::{NewBatch, Waiting};
use super::share::{DEAD_LETTERS, SHARE_STATE};
use super::transactions::TRANSACTIONS;
use super::{About, Ask, Message, Out, Step, Terms};
use crate::event::{BrokerEvent, Event, Partition};

/// The topic that producers write to.
pub(crate) const DATA: &str = "data";
/// The topic that copiers write to.
pub(crate) const OUTPUT: &str = "output";
const PARTITIONS: i32 = 2;
/// With share and streams groups, the data topic grows to this many partitions.
const PARTITIONS_MAX: usize = 4;

/// Clients are numbered in this order: the admin client, producers, consumers, group members, copiers (two per input),
/// and `read_committed` consumers.
const PRODUCERS: usize = 3;
const CONSUMERS: usize = 2;
const MEMBERS: usize = 3;
const COPIERS: usize = 4;
const STABLE_CONSUMERS: usize = 2;

const FIRST_MEMBER: usize = 1 + PRODUCERS + CONSUMERS;
const FIRST_COPIER: usize = FIRST_MEMBER + MEMBERS;
const FIRST_STABLE: usize = FIRST_COPIER + COPIERS;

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
    stays: bool,
}

/// The brokers, the committed metadata and the cluster settings.
type Known<'a> = (&'a mut [Broker], &'a ClusterImage, Terms);

impl Clients {
    pub(super) fn new(nodes: usize, terms: Terms) -> Self {
        let members = (0..MEMBERS).map(Member::new).collect();
        let copier = |client| {
            Copier::new(client, u32::try_from(client % 2).expect("the input number is 0 or 1"))
        };
        let copiers =
            if terms.transactions { (0..COPIERS).map(copier).collect() } else { Vec::new() };
        Self { nodes, positions: BTreeMap::new(), members, copiers, stays: false }
    }

    pub(super) fn len(&self) -> usize {
        if self.copiers.is_empty() { FIRST_COPIER } else { FIRST_STABLE + STABLE_CONSUMERS }
    }

    /// The copy position of each input.
    pub(super) fn copied(&self) -> Vec<u64> {
        let inputs = self.copiers.len() / 2;
        let (some, others) = self.copiers.split_at(inputs);
        some.iter().zip(others).map(|(one, other)| one.copied.max(other.copied)).collect()
    }

    /// Stops the copiers' long pauses. Otherwise two copiers that share a transactional id could keep running into each
    /// other's stale transactions for the whole recovery phase.
    pub(super) fn stay(&mut self) {
        self.stays = true;
    }

    pub(super) fn act(
        &mut self,
        client: usize,
        (brokers, truth, terms): Known<'_>,
        now: Now,
        random: &mut Random,
        out: &mut Out,
    ) {
        let pause = match client {
            0 => {
                create_topics(truth, terms, out);
                // After the faults stop, a deletion would hide a stuck share-partition.
                let deletes = terms.groups.is_none_or(|it| it.deletes_records && !self.stays);
                if deletes && random.once_in(20) {
                    delete_records(brokers, random, now, out);
                }
                if terms.groups.is_some() && !self.stays && random.once_in(100) {
                    add_partition(truth, out);
                }
                if terms.moves && random.once_in(10) {
                    reassign(truth, terms, random, out);
                }
                2_000
            }
            1..=PRODUCERS => {
                self.produce(client, brokers, now, random, out);
                100 + random.below(1_500)
            }
            FIRST_STABLE.. => {
                self.consume_stable(client, brokers, random, out);
                500 + random.below(3_000)
            }
            FIRST_COPIER.. => {
                self.copy(client, brokers, now.mono, random, out);
                // Occasionally pause for longer than the transaction timeout.
                if random.once_in(100) && !self.stays { 15_000 } else { 50 + random.below(900) }
            }
            FIRST_MEMBER.. => {
                self.take_part(client, brokers, now, random, out);
                // Occasionally pause for longer than the session timeout.
                if random.once_in(100) { 20_000 } else { 300 + random.below(1_500) }
            }
            _ => {
                self.consume(client, brokers, random, out);
                1_000 + random.below(3_000)
            }
        };
        out.step(Duration::from_millis(pause), Step::Client { client });
    }

    /// Sends a batch to the partition leader, according to a random broker's metadata.
    fn produce(
        &self,
        client: usize,
        brokers: &[Broker],
        now: Now,
        random: &mut Random,
        out: &mut Out,
    ) {
        let asked = brokers[random.index(brokers.len())].process.as_ref();
        let Some(topic) = asked.and_then(|process| process.image.topic(DATA)) else { return };
        let partitions: Vec<_> = topic.partitions.iter().collect();
        let (index, state) = *random.choose(&partitions);
        let Some(leader) = state.leader else { return };
        let to = super::place(leader);
        let mut batch = BatchBuilder::new(Compression::None);
        for _ in 0..1 + random.below(4) {
            let value = random.bits().to_be_bytes();
            batch.push_pair(Timestamp(now.wall.as_millis()), None, Some(&value));
        }
        let records = batch.build().expect("the batch is small");
        let partition = Partition(topic.id, *index);
        // The last producer uses acks=1.
        let message = Message::Produce { partition, records, all: client != PRODUCERS };
        out.send(self.nodes + client, to, message);
    }

    /// Sends a group member's next request to the coordinator, according to a random broker's metadata.
    fn take_part(
        &mut self,
        client: usize,
        brokers: &[Broker],
        now: Now,
        random: &mut Random,
        out: &mut Out,
    ) {
        let asked = brokers[random.index(brokers.len())].process.as_ref();
        let to = asked.and_then(|process| leader_of(&process.image, OFFSETS));
        let (Some(to), Some(member)) = (to, self.members.get_mut(client - FIRST_MEMBER)) else {
            return;
        };
        if let Some((number, request)) = member.next(now.mono, random) {
            let (from, request) = (self.nodes + client, Box::new(request));
            let message = Message::Group { client: from, number, sent: now.mono, request };
            out.send(from, super::place(to), message);
        }
    }

    /// Sends a copier's next requests, routed by a random broker's metadata.
    fn copy(
        &mut self,
        client: usize,
        brokers: &[Broker],
        now: MonoTime,
        random: &mut Random,
        out: &mut Out,
    ) {
        let asked = brokers[random.index(brokers.len())].process.as_ref();
        let Some(process) = asked else { return };
        let (from, copier) = (self.nodes + client, &mut self.copiers[client - FIRST_COPIER]);
        let sends = copier.next(from, now, &process.image, random);
        if let Some(attempt) = copier.commits().filter(|_| !sends.is_empty()) {
            out.events.push(Event::CommitAsked { attempt });
        }
        for (to, message) in sends {
            out.send(from, super::place(to), message);
        }
    }

    /// Passes a response to a group member or a copier.
    pub(super) fn answered(
        &mut self,
        to: usize,
        number: u64,
        answer: Answer,
        now: Now,
        random: &mut Random,
    ) {
        let client = to - self.nodes;
        match answer {
            Answer::Group(response) if client < FIRST_COPIER => {
                self.members[client - FIRST_MEMBER].answered(number, response);
            }
            answer => {
                self.copiers[client - FIRST_COPIER].answered(number, answer, now.mono, random);
            }
        }
    }

    /// Reads the next batches from a random broker.
    fn consume(
        &mut self,
        client: usize,
        brokers: &mut [Broker],
        random: &mut Random,
        out: &mut Out,
    ) {
        let at = random.index(brokers.len());
        let node = brokers[at].node.0;
        let Some(process) = &mut brokers[at].process else { return };
        for (partition, replica) in &mut process.replicas {
            let position = self.positions.entry((client, *partition)).or_default();
            let from = (*position).max(replica.log().log_start_offset());
            let to = replica.high_watermark();
            if to <= from {
                continue;
            }
            let read = replica.log_mut().read_bytes(from, READ_BYTES, to);
            let batches = super::replica::identities(&read.expect("the disk can be read"));
            let Some(last) = batches.last() else { continue };
            *position = Offset(last.end);
            let broker_event = BrokerEvent::Read(batches);
            out.events.push(Event::Replica { node, partition: *partition, broker_event });
        }
    }
}

impl Clients {
    /// Reads the next batches from a random broker with `isolation.level=read_committed`.
    fn consume_stable(
        &mut self,
        client: usize,
        brokers: &mut [Broker],
        random: &mut Random,
        out: &mut Out,
    ) {
        let at = random.index(brokers.len());
        let node = brokers[at].node.0;
        let Some(process) = &mut brokers[at].process else { return };
        let Some(topic) = process.image.topic(OUTPUT).map(|topic| topic.id) else { return };
        for (partition, replica) in process.replicas.iter_mut().filter(|(id, _)| id.0 == topic) {
            let position = self.positions.entry((client, *partition)).or_default();
            let stable = replica.last_stable_offset();
            if stable <= *position {
                continue;
            }
            let (next, batches) = replica.read_stable(*position);
            *position = next;
            let (high_watermark, stable) = (replica.high_watermark().0, stable.0);
            let broker_event =
                BrokerEvent::ReadStable { reader: client, stable, high_watermark, batches };
            out.events.push(Event::Replica { node, partition: *partition, broker_event });
        }
    }
}

/// Deletes committed records on the partitions that a random broker leads.
fn delete_records(brokers: &mut [Broker], random: &mut Random, now: Now, out: &mut Out) {
    let at = random.index(brokers.len());
    let Some(process) = &mut brokers[at].process else { return };
    let Some(topic) = process.image.topic(DATA).map(|topic| topic.id) else { return };
    for (_, replica) in process.replicas.iter_mut().filter(|(id, _)| id.0 == topic) {
        if replica.leader().is_some() {
            let start = replica.log().log_start_offset();
            let most = replica.high_watermark().since(start);
            let before = start.plus(random.below(most + 1));
            replica.broker_events.push(BrokerEvent::DeletionAsked { before: before.0 });
            replica.delete(before);
        }
    }
    brokers[at].after(now, out);
}

/// Reassigns a random partition. A removed replica is deleted, and a later reassignment may add it back.
fn reassign(truth: &ClusterImage, terms: Terms, random: &mut Random, out: &mut Out) {
    let name = match terms.transactions {
        true => *random.choose(&[DATA, OUTPUT, OFFSETS, TRANSACTIONS]),
        false if terms.groups.is_some() => *random.choose(&[DATA, DATA, OFFSETS, SHARE_STATE]),
        false if random.once_in(4) => OFFSETS,
        false => DATA,
    };
    let Some(topic) = truth.topic(name) else { return };
    let partitions: Vec<_> = topic.partitions.keys().collect();
    let mut replicas = vec![1, 2, 3];
    random.shuffle(&mut replicas);
    replicas.truncate(if random.once_in(2) { 2 } else { 3 });
    let target = (random.choose(&partitions).to_wire(), Some(replicas));
    let topics = vec![(name.to_owned(), vec![target])];
    let request = AlterReassignments { topics, factor_may_change: true };
    let request = Request::AlterReassignments(request);
    out.ask(Ask { from: 0, life: 0, about: About::Nothing, request });
}

fn add_partition(truth: &ClusterImage, out: &mut Out) {
    let count = truth.topic(DATA).map(|topic| topic.partitions.len() + 1);
    let Some(count) = count.filter(|count| *count <= PARTITIONS_MAX) else { return };
    let count = i32::try_from(count).expect("the partition count is small");
    let topics = vec![MorePartitions { name: DATA.to_owned(), count, assignments: None }];
    let request = Request::CreatePartitions(CreatePartitions { topics, validate_only: false });
    out.ask(Ask { from: 0, life: 0, about: About::Nothing, request });
}

fn create_topics(truth: &ClusterImage, terms: Terms, out: &mut Out) {
    let min_isr = terms.rules.min_isr.to_string();
    let topic = |(name, partitions): (&str, i32)| NewTopic {
        name: name.to_owned(),
        partitions,
        replication_factor: 3,
        configs: vec![("min.insync.replicas".to_owned(), Some(min_isr.clone()))],
        ..NewTopic::default()
    };
    let mut wanted = vec![(DATA, PARTITIONS), (OFFSETS, 1)];
    if terms.transactions {
        wanted.extend([(OUTPUT, PARTITIONS), (TRANSACTIONS, 1)]);
    }
    if terms.groups.is_some() {
        wanted.extend([(SHARE_STATE, 1), (DEAD_LETTERS, 1)]);
    }
    let missing = wanted.into_iter().filter(|(name, _)| truth.topic(name).is_none());
    let topics: Vec<NewTopic> = missing.map(topic).collect();
    if topics.is_empty() {
        return;
    }
    let request = Request::CreateTopics(CreateTopics { topics, validate_only: false });
    out.ask(Ask { from: 0, life: 0, about: About::Nothing, request });
}

impl Broker {
    /// Handles a produce request. With acks=all, the response is sent once the batch is committed.
    pub(super) fn produce(
        &mut self,
        partition: Partition,
        records: Bytes,
        all: bool,
        now: Now,
        out: &mut Out,
    ) {
        let Some(process) = &mut self.process else { return };
        // A fenced broker does not respond; its clients retry.
        if process.fenced {
            return;
        }
        let Some(replica) = process.replicas.get_mut(&partition) else { return };
        let (origin, admission) = (AppendOrigin::Client, Admission::default());
        if let Ok(batch) = replica.append(NewBatch { records, origin, admission }, all, now.wall)
            && all
        {
            assert!(replica.leader().is_some(), "only a leader appends");
            replica.waiting.push(Waiting { end: Offset(batch.end), batch, reply: None });
        }
        self.after(now, out);
    }
}
