//! A transactional client that copies each number of an endless input exactly once into every partition of a topic.
//!
//! The numbers and the next input position are written in one transaction (KIP-98, KIP-890). Two copiers share each
//! transactional id without knowing of each other, and occasionally one of them pauses for longer than the transaction
//! timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_group::{
    CommittedOffset, GroupError, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic,
    OffsetFetch, OffsetFetchTopic, Request as GroupRequest, Response as GroupResponse, Topic,
    TransactionProducer, TxnOffsetCommit,
};
use ottla_metadata::ClusterImage;
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::Random;
use ottla_txn::{
    Credentials, EndTxn, InitProducerId, Outcome, Request, Response, TransactionVersion,
    TransactionalId, TxnError,
};
use ottla_types::{ErrorCode, MonoTime, NodeId, PartitionIndex, Sequence, Timestamp, TopicId};

use super::Message;
use super::admission::{What, Write};
use super::clients::{DATA, OUTPUT};
use super::groups::{OFFSETS, leader_of};
use super::transactions::{TIMEOUT_MS, TRANSACTIONS};
use crate::event::{Copied, Partition};

/// A request that gets no response within this time is retried on a new connection.
const PATIENCE_MS: u128 = 2_000;
/// The maximum count of numbers per transaction, which equals the limit on batches in flight.
const MOST: u64 = 5;
/// Input positions are committed as offsets of nonexistent partitions, starting at this index.
const FIRST_INPUT: u32 = 100;

/// The stage of a copier.
#[derive(Debug)]
enum Stage {
    /// Initializing the transactional id, which fences the other copier.
    Begins,
    /// Fetching the committed input position.
    Looks,
    /// Producing one batch per number and partition; `None` marks an acknowledged batch.
    Writes { next: u64, batches: Vec<Option<(Partition, Sequence, Bytes)>> },
    /// Committing the input position within the transaction.
    Notes { next: u64 },
    /// Committing or aborting the transaction.
    Ends { outcome: Outcome, next: u64 },
}

/// A transactional copy client.
#[derive(Debug)]
pub(crate) struct Copier {
    client: usize,
    input: u32,
    id: TransactionalId,
    producer: Option<Credentials>,
    stage: Stage,
    /// The id and send time of the latest request for each part of the current stage.
    asked: BTreeMap<usize, (u64, MonoTime)>,
    requests: u64,
    attempts: u64,
    rests_until: MonoTime,
    /// The highest input position that this copier knows to be committed.
    pub(super) copied: u64,
}

/// A response to a copier.
pub(super) enum Answer {
    Coordinator(Response),
    Group(GroupResponse),
    Leader(Result<(), ErrorCode>),
}

/// The stage transition that a response causes.
enum Then {
    Goes(Stage),
    /// Stay in the current stage.
    Again,
    /// Another process has taken over the transactional id, or the transaction no longer exists.
    StartsOver,
}

impl Copier {
    pub(super) fn new(client: usize, input: u32) -> Self {
        Self {
            client,
            input,
            id: format!("copy{input}").into(),
            producer: None,
            stage: Stage::Begins,
            asked: BTreeMap::new(),
            requests: 0,
            attempts: 0,
            rests_until: MonoTime::ZERO,
            copied: 0,
        }
    }

    /// The id of the current transaction, if it is about to be committed.
    pub(super) fn commits(&self) -> Option<u64> {
        let commits = matches!(self.stage, Stage::Ends { outcome: Outcome::Commit, .. });
        commits.then(|| self.attempt())
    }

    fn attempt(&self) -> u64 {
        (self.client as u64) << 32 | self.attempts
    }

    /// Returns the requests that are due now, each with its destination according to `image`.
    pub(super) fn next(
        &mut self,
        from: usize,
        now: MonoTime,
        image: &ClusterImage,
        random: &mut Random,
    ) -> Vec<(NodeId, Message)> {
        if now < self.rests_until {
            return Vec::new();
        }
        if matches!(self.stage, Stage::Notes { .. }) && random.once_in(8) && self.asked.is_empty() {
            self.stage = Stage::Ends { outcome: Outcome::Abort, next: 0 };
        }
        if let Stage::Writes { next, batches } = &mut self.stage
            && batches.is_empty()
        {
            let numbers = *next..*next + 1 + random.below(MOST);
            *next = numbers.end;
            self.attempts += 1;
            let attempt = self.attempt();
            self.stage = match self.batches(attempt, numbers.clone(), image) {
                Some(batches) => Stage::Writes { next: numbers.end, batches },
                None => Stage::Looks,
            };
        }
        let parts = match &self.stage {
            Stage::Writes { batches, .. } => {
                (0..batches.len()).filter(|part| batches[*part].is_some()).collect()
            }
            _ => vec![0],
        };
        let mut sends = Vec::new();
        for part in parts {
            let waits = |(_, since): &(u64, MonoTime)| now.since(*since).as_millis() < PATIENCE_MS;
            if self.asked.get(&part).is_some_and(waits) {
                continue;
            }
            let number = self.requests + 1;
            if let Some(send) = self.request(part, (from, number), now, image) {
                self.requests = number;
                self.asked.insert(part, (number, now));
                sends.push(send);
            }
        }
        sends
    }

    /// Builds one batch per number and partition.
    fn batches(
        &self,
        attempt: u64,
        numbers: std::ops::Range<u64>,
        image: &ClusterImage,
    ) -> Option<Vec<Option<(Partition, Sequence, Bytes)>>> {
        let (topic, producer) = (image.topic(OUTPUT)?, self.producer?);
        let mut batches = Vec::new();
        for partition in topic.partitions.keys() {
            for (number, sequence) in numbers.clone().zip(0..) {
                let sequence = Sequence(sequence);
                let copy = Copied { attempt, input: self.input, number };
                let batch = BatchBuilder::new(Compression::None);
                let mut batch = batch.producer(producer.0, producer.1, sequence).transactional();
                batch.push_pair(Timestamp(0), None, Some(&copy.to_bytes()));
                let records = batch.build().expect("the batch is small");
                batches.push(Some((Partition(topic.id, *partition), sequence, records)));
            }
        }
        Some(batches)
    }

    fn request(
        &self,
        part: usize,
        (from, number): (usize, u64),
        now: MonoTime,
        image: &ClusterImage,
    ) -> Option<(NodeId, Message)> {
        let coordinate = |request| {
            let request = Box::new(request);
            Some((leader_of(image, TRANSACTIONS)?, Message::Coordinate { from, number, request }))
        };
        let write = |to: NodeId, producer, first, what| {
            let id = self.id.clone();
            let write = Write { from, number, id, producer, first, what };
            Some((to, Message::Write(Box::new(write))))
        };
        let version = TransactionVersion::V2;
        match (&self.stage, self.producer) {
            (Stage::Writes { batches, .. }, Some(producer)) => {
                let (partition, first, records) = batches.get(part)?.clone()?;
                let topic = image.topic_by_id(partition.0)?;
                let leader = topic.partitions.get(&partition.1)?.leader?;
                write(leader, producer, first, What::Records(partition, records))
            }
            (Stage::Looks, _) => {
                let request = Box::new(self.look());
                let message = Message::Group { client: from, number, sent: now, request };
                Some((leader_of(image, OFFSETS)?, message))
            }
            (Stage::Notes { next }, Some(producer)) => {
                let offsets = What::Offsets(self.note(*next, producer));
                write(leader_of(image, OFFSETS)?, producer, Sequence::ZERO, offsets)
            }
            (Stage::Ends { outcome, .. }, Some(producer)) => {
                let (id, outcome) = (self.id.clone(), *outcome);
                coordinate(Request::EndTxn(EndTxn { id, producer, outcome, version }))
            }
            _ => coordinate(Request::InitProducerId(InitProducerId {
                id: self.id.clone(),
                timeout_ms: TIMEOUT_MS,
                expected: None,
                two_phase_commit: false,
                keep_prepared: false,
            })),
        }
    }

    fn look(&self) -> GroupRequest {
        let topic = OffsetFetchTopic {
            topic: Topic::from(DATA),
            topic_id: TopicId::default(),
            partitions: vec![PartitionIndex(FIRST_INPUT + self.input)],
        };
        GroupRequest::OffsetFetch(OffsetFetch {
            group: "copies".into(),
            member: None,
            member_epoch: None,
            topics: Some(vec![topic]),
            // Do not read offsets that are pending in an open transaction (KIP-447).
            require_stable: true,
        })
    }

    fn note(&self, next: u64, producer: Credentials) -> TxnOffsetCommit {
        let partition = OffsetCommitPartition {
            partition: PartitionIndex(FIRST_INPUT + self.input),
            offset: CommittedOffset(i64::try_from(next).expect("small")),
            leader_epoch: None,
            metadata: String::new(),
        };
        let partitions = vec![partition];
        let topic =
            OffsetCommitTopic { topic: DATA.into(), topic_id: TopicId::default(), partitions };
        let commit = OffsetCommit {
            group: "copies".into(),
            generation: None,
            member: "".into(),
            instance: None,
            retention: None,
            knows_group_id_not_found: true,
            topics: vec![topic],
        };
        TxnOffsetCommit {
            commit,
            producer: TransactionProducer { id: producer.0, epoch: producer.1 },
        }
    }

    /// Handles a response; ignores it if the request has been superseded.
    pub(super) fn answered(
        &mut self,
        number: u64,
        answer: Answer,
        now: MonoTime,
        random: &mut Random,
    ) {
        let part =
            self.asked.iter().find(|(_, (asked, _))| *asked == number).map(|(part, _)| *part);
        let Some(part) = part else { return };
        self.asked.remove(&part);
        match self.then(part, answer) {
            Then::Again => {}
            Then::Goes(stage) => {
                self.stage = stage;
                self.asked.clear();
            }
            Then::StartsOver => {
                (self.producer, self.stage) = (None, Stage::Begins);
                self.asked.clear();
                let pause = std::time::Duration::from_millis(1_000 + random.below(14_000));
                self.rests_until = now.after(pause);
            }
        }
    }

    fn then(&mut self, part: usize, answer: Answer) -> Then {
        match (&mut self.stage, answer) {
            (Stage::Begins, Answer::Coordinator(Response::InitProducerId(Ok(producer)))) => {
                self.producer = Some(producer);
                Then::Goes(Stage::Looks)
            }
            (Stage::Looks, Answer::Group(GroupResponse::OffsetFetch(Ok(topics)))) => {
                match &topics[0].partitions[0].1 {
                    Ok(found) => {
                        let next = found.as_ref().map_or(0, |found| found.offset.0.unsigned_abs());
                        self.copied = self.copied.max(next);
                        Then::Goes(Stage::Writes { next, batches: Vec::new() })
                    }
                    Err(_) => Then::Again,
                }
            }
            (Stage::Writes { next, batches }, Answer::Leader(Ok(()))) => {
                batches[part] = None;
                let done = batches.iter().all(Option::is_none);
                if done { Then::Goes(Stage::Notes { next: *next }) } else { Then::Again }
            }
            (Stage::Notes { next }, Answer::Group(GroupResponse::OffsetCommit(topics))) => {
                match topics[0].partitions[0].1 {
                    Ok(()) => Then::Goes(Stage::Ends { outcome: Outcome::Commit, next: *next }),
                    Err(GroupError::InvalidProducerEpoch | GroupError::InvalidTxnState) => {
                        Then::StartsOver
                    }
                    Err(_) => Then::Again,
                }
            }
            (Stage::Ends { outcome, next }, Answer::Coordinator(Response::EndTxn(result))) => {
                match result {
                    Ok(producer) => {
                        self.producer = Some(producer);
                        if *outcome == Outcome::Abort {
                            return Then::Goes(Stage::Looks);
                        }
                        self.copied = self.copied.max(*next);
                        Then::Goes(Stage::Writes { next: *next, batches: Vec::new() })
                    }
                    Err(
                        TxnError::ProducerFenced
                        | TxnError::InvalidProducerIdMapping
                        | TxnError::InvalidTxnState,
                    ) => Then::StartsOver,
                    Err(_) => Then::Again,
                }
            }
            (
                _,
                Answer::Leader(Err(ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidTxnState)),
            ) => Then::StartsOver,
            _ => Then::Again,
        }
    }
}
