//! A transactional client that copies an input (the numbers 0, 1, 2, ...) exactly once into every partition of a topic.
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
    EndTxn, InitProducerId, Outcome, ProducerIdAndEpoch, Request, Response, TransactionVersion,
    TransactionalId, TxnError,
};
use ottla_types::{ErrorCode, MonoTime, NodeId, PartitionIndex, Sequence, Timestamp, TopicId};

use super::Message;
use super::clients::{DATA_TOPIC, OUTPUT_TOPIC};
use super::groups::{OFFSETS_TOPIC, leader_of};
use super::transactions::{TRANSACTION_STATE_TOPIC, TRANSACTION_TIMEOUT_MS};
use super::txn_write::{TxnPayload, TxnWrite};
use crate::event::{CopiedRecord, Partition};

/// A request that gets no response within this time is retried on a new connection.
const REQUEST_TIMEOUT_MS: u128 = 2_000;
/// Maximum count of numbers that one transaction copies. Each number is its own batch and all are sent at once, so this
/// must not exceed the limit on batches in flight per partition.
const MAX_NUMBERS_PER_TRANSACTION: u64 = 5;
/// The partition index for the first input. Input positions are committed as offsets of nonexistent partitions.
const FIRST_INPUT_PARTITION: u32 = 100;

#[derive(Debug)]
enum Stage {
    /// Initializing the transactional id, which fences the other copier.
    InitProducerId,
    /// Fetching the committed input position.
    FetchPosition,
    /// Producing one batch per number and partition; `None` marks an acknowledged batch.
    Produce { next: u64, batches: Vec<Option<(Partition, Sequence, Bytes)>> },
    /// Committing the input position within the transaction.
    CommitPosition { next: u64 },
    /// Committing or aborting the transaction.
    EndTxn { outcome: Outcome, next: u64 },
}

#[derive(Debug)]
pub(crate) struct Copier {
    client: usize,
    input: u32,
    id: TransactionalId,
    producer: Option<ProducerIdAndEpoch>,
    stage: Stage,
    /// The id and send time of each request in flight. The key is the batch index in `Stage::Produce`, and otherwise 0.
    in_flight: BTreeMap<usize, (u64, MonoTime)>,
    last_request_id: u64,
    attempts: u64,
    paused_until: MonoTime,
    /// The highest input position that this copier knows to be committed.
    pub(super) position: u64,
}

pub(super) enum CopierResponse {
    Coordinator(Response),
    Group(GroupResponse),
    Leader(Result<(), ErrorCode>),
}

/// The stage transition that a response causes.
enum Transition {
    Advance(Stage),
    Stay,
    /// Another process has taken over the transactional id, or the transaction no longer exists.
    Restart,
}

impl Copier {
    pub(super) fn new(client: usize, input: u32) -> Self {
        Self {
            client,
            input,
            id: format!("copy{input}").into(),
            producer: None,
            stage: Stage::InitProducerId,
            in_flight: BTreeMap::new(),
            last_request_id: 0,
            attempts: 0,
            paused_until: MonoTime::ZERO,
            position: 0,
        }
    }

    /// The attempt id that tags the current transaction's records, if the transaction is about to be committed.
    pub(super) fn committing_attempt_id(&self) -> Option<u64> {
        let is_committing = matches!(self.stage, Stage::EndTxn { outcome: Outcome::Commit, .. });
        is_committing.then(|| self.attempt_id())
    }

    fn attempt_id(&self) -> u64 {
        (self.client as u64) << 32 | self.attempts
    }

    /// Returns the requests that are due now, each with its destination according to `image`.
    pub(super) fn poll_requests(
        &mut self,
        from: usize,
        now: MonoTime,
        image: &ClusterImage,
        random: &mut Random,
    ) -> Vec<(NodeId, Message)> {
        if now < self.paused_until {
            return Vec::new();
        }
        if matches!(self.stage, Stage::CommitPosition { .. })
            && random.once_in(8)
            && self.in_flight.is_empty()
        {
            self.stage = Stage::EndTxn { outcome: Outcome::Abort, next: 0 };
        }
        if let Stage::Produce { next, batches } = &mut self.stage
            && batches.is_empty()
        {
            let numbers = *next..*next + 1 + random.below(MAX_NUMBERS_PER_TRANSACTION);
            *next = numbers.end;
            self.attempts += 1;
            let attempt = self.attempt_id();
            self.stage = match self.build_batches(attempt, numbers.clone(), image) {
                Some(batches) => Stage::Produce { next: numbers.end, batches },
                None => Stage::FetchPosition,
            };
        }
        let parts = match &self.stage {
            Stage::Produce { batches, .. } => {
                (0..batches.len()).filter(|part| batches[*part].is_some()).collect()
            }
            _ => vec![0],
        };
        let mut requests = Vec::new();
        for part in parts {
            let is_in_flight =
                |(_, since): &(u64, MonoTime)| now.since(*since).as_millis() < REQUEST_TIMEOUT_MS;
            if self.in_flight.get(&part).is_some_and(is_in_flight) {
                continue;
            }
            let request_id = self.last_request_id + 1;
            if let Some(routed) = self.build_request(part, (from, request_id), now, image) {
                self.last_request_id = request_id;
                self.in_flight.insert(part, (request_id, now));
                requests.push(routed);
            }
        }
        requests
    }

    /// Builds one batch per number and partition.
    fn build_batches(
        &self,
        attempt: u64,
        numbers: std::ops::Range<u64>,
        image: &ClusterImage,
    ) -> Option<Vec<Option<(Partition, Sequence, Bytes)>>> {
        let (topic, producer) = (image.topic(OUTPUT_TOPIC)?, self.producer?);
        let mut batches = Vec::new();
        for partition in topic.partitions.keys() {
            for (number, sequence) in numbers.clone().zip(0..) {
                let sequence = Sequence(sequence);
                let copy = CopiedRecord { attempt, input: self.input, number };
                let batch = BatchBuilder::new(Compression::None);
                let mut batch = batch.producer(producer.0, producer.1, sequence).transactional();
                batch.push_pair(Timestamp(0), None, Some(&copy.to_bytes()));
                let records = batch.build().expect("the batch is small");
                batches.push(Some((Partition(topic.id, *partition), sequence, records)));
            }
        }
        Some(batches)
    }

    fn build_request(
        &self,
        part: usize,
        (from, request_id): (usize, u64),
        now: MonoTime,
        image: &ClusterImage,
    ) -> Option<(NodeId, Message)> {
        let to_coordinator = |request| {
            let request = Box::new(request);
            Some((
                leader_of(image, TRANSACTION_STATE_TOPIC)?,
                Message::TxnRequest { from, request_id, request },
            ))
        };
        let write = |to: NodeId, producer, first, payload| {
            let id = self.id.clone();
            let write = TxnWrite {
                from,
                request_id,
                transactional_id: id,
                producer,
                first_sequence: first,
                payload,
            };
            Some((to, Message::TxnWrite(Box::new(write))))
        };
        let version = TransactionVersion::V2;
        match (&self.stage, self.producer) {
            (Stage::Produce { batches, .. }, Some(producer)) => {
                let (partition, first, records) = batches.get(part)?.clone()?;
                let topic = image.topic_by_id(partition.0)?;
                let leader = topic.partitions.get(&partition.1)?.leader?;
                write(leader, producer, first, TxnPayload::Records(partition, records))
            }
            (Stage::FetchPosition, _) => {
                let request = Box::new(self.offset_fetch_request());
                let message =
                    Message::GroupRequest { client: from, request_id, sent_at: now, request };
                Some((leader_of(image, OFFSETS_TOPIC)?, message))
            }
            (Stage::CommitPosition { next }, Some(producer)) => {
                let offsets = TxnPayload::Offsets(self.offset_commit_request(*next, producer));
                write(leader_of(image, OFFSETS_TOPIC)?, producer, Sequence::ZERO, offsets)
            }
            (Stage::EndTxn { outcome, .. }, Some(producer)) => {
                let (id, outcome) = (self.id.clone(), *outcome);
                to_coordinator(Request::EndTxn(EndTxn { id, producer, outcome, version }))
            }
            _ => to_coordinator(Request::InitProducerId(InitProducerId {
                id: self.id.clone(),
                timeout_ms: TRANSACTION_TIMEOUT_MS,
                expected: None,
                two_phase_commit: false,
                keep_prepared: false,
            })),
        }
    }

    fn offset_fetch_request(&self) -> GroupRequest {
        let topic = OffsetFetchTopic {
            topic: Topic::from(DATA_TOPIC),
            topic_id: TopicId::default(),
            partitions: vec![PartitionIndex(FIRST_INPUT_PARTITION + self.input)],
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

    fn offset_commit_request(&self, next: u64, producer: ProducerIdAndEpoch) -> TxnOffsetCommit {
        let partition = OffsetCommitPartition {
            partition: PartitionIndex(FIRST_INPUT_PARTITION + self.input),
            offset: CommittedOffset(i64::try_from(next).expect("the offset fits in i64")),
            leader_epoch: None,
            metadata: String::new(),
        };
        let partitions = vec![partition];
        let topic = OffsetCommitTopic {
            topic: DATA_TOPIC.into(),
            topic_id: TopicId::default(),
            partitions,
        };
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
    pub(super) fn handle_response(
        &mut self,
        request_id: u64,
        response: CopierResponse,
        now: MonoTime,
        random: &mut Random,
    ) {
        let part = self
            .in_flight
            .iter()
            .find(|(_, (sent_id, _))| *sent_id == request_id)
            .map(|(part, _)| *part);
        let Some(part) = part else { return };
        self.in_flight.remove(&part);
        match self.transition_for_response(part, response) {
            Transition::Stay => {}
            Transition::Advance(stage) => {
                self.stage = stage;
                self.in_flight.clear();
            }
            Transition::Restart => {
                (self.producer, self.stage) = (None, Stage::InitProducerId);
                self.in_flight.clear();
                let pause = std::time::Duration::from_millis(1_000 + random.below(14_000));
                self.paused_until = now.after(pause);
            }
        }
    }

    fn transition_for_response(&mut self, part: usize, response: CopierResponse) -> Transition {
        match (&mut self.stage, response) {
            (
                Stage::InitProducerId,
                CopierResponse::Coordinator(Response::InitProducerId(Ok(producer))),
            ) => {
                self.producer = Some(producer);
                Transition::Advance(Stage::FetchPosition)
            }
            (
                Stage::FetchPosition,
                CopierResponse::Group(GroupResponse::OffsetFetch(Ok(topics))),
            ) => match &topics[0].partitions[0].1 {
                Ok(found) => {
                    let next = found.as_ref().map_or(0, |found| found.offset.0.unsigned_abs());
                    self.position = self.position.max(next);
                    Transition::Advance(Stage::Produce { next, batches: Vec::new() })
                }
                Err(_) => Transition::Stay,
            },
            (Stage::Produce { next, batches }, CopierResponse::Leader(Ok(()))) => {
                batches[part] = None;
                let done = batches.iter().all(Option::is_none);
                if done {
                    Transition::Advance(Stage::CommitPosition { next: *next })
                } else {
                    Transition::Stay
                }
            }
            (
                Stage::CommitPosition { next },
                CopierResponse::Group(GroupResponse::OffsetCommit(topics)),
            ) => match topics[0].partitions[0].1 {
                Ok(()) => {
                    Transition::Advance(Stage::EndTxn { outcome: Outcome::Commit, next: *next })
                }
                Err(GroupError::InvalidProducerEpoch | GroupError::InvalidTxnState) => {
                    Transition::Restart
                }
                Err(_) => Transition::Stay,
            },
            (
                Stage::EndTxn { outcome, next },
                CopierResponse::Coordinator(Response::EndTxn(result)),
            ) => match result {
                Ok(producer) => {
                    self.producer = Some(producer);
                    if *outcome == Outcome::Abort {
                        return Transition::Advance(Stage::FetchPosition);
                    }
                    self.position = self.position.max(*next);
                    Transition::Advance(Stage::Produce { next: *next, batches: Vec::new() })
                }
                Err(
                    TxnError::ProducerFenced
                    | TxnError::InvalidProducerIdMapping
                    | TxnError::InvalidTxnState,
                ) => Transition::Restart,
                Err(_) => Transition::Stay,
            },
            (
                _,
                CopierResponse::Leader(Err(
                    ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidTxnState,
                )),
            ) => Transition::Restart,
            _ => Transition::Stay,
        }
    }
}
