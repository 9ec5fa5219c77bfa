//! A test harness that drives a shard, and handles all its outputs immediately unless a test holds some back.

use std::collections::{BTreeMap, BTreeSet};

use ottla_txn::{
    AddPartitionsToTxn, AppendFailure, EndTxn, InitProducerId, Markers, Now, Outcome, Output,
    ProducerIdAndEpoch, Record, Request, Response, Token, TransactionVersion, TxnConfig, TxnShard,
};
use ottla_types::{MonoTime, Offset, ProducerEpoch, ProducerId, TopicPartition, WallTime};

/// The transactional id of all requests.
pub(crate) const ID: &str = "t";

pub(crate) struct Harness {
    pub(crate) shard: TxnShard,
    pub(crate) now: Now,
    pub(crate) records: Vec<Record>,
    pub(crate) markers: Vec<Markers>,
    pub(crate) responses: BTreeMap<Token, Response>,
    /// Whether markers are written immediately.
    pub(crate) writes_markers: bool,
    /// Whether appends are committed immediately.
    pub(crate) commits_appends: bool,
    /// If set, appends fail with this error.
    pub(crate) append_failure: Option<AppendFailure>,
    pub(crate) next_id: u64,
    token: u64,
}

impl Harness {
    pub(crate) fn new(config: TxnConfig) -> Self {
        let shard = TxnShard::new(config);
        let now = Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1_000_000) };
        let mut harness = Self {
            shard,
            now,
            records: Vec::new(),
            markers: Vec::new(),
            responses: BTreeMap::new(),
            writes_markers: true,
            commits_appends: true,
            append_failure: None,
            next_id: 1000,
            token: 0,
        };
        harness.shard.on_loaded(now, Offset(0));
        harness
    }

    /// Replaces the shard with a new shard that loads the same log.
    pub(crate) fn failover(&mut self, config: TxnConfig) {
        self.shard.close();
        self.drain_outputs();
        self.shard = TxnShard::new(config);
        for record in &self.records {
            self.shard.replay(Some(&record.key), record.value.as_ref());
        }
        self.shard.on_loaded(self.now, self.log_end());
        self.drain_outputs();
    }

    pub(crate) fn log_end(&self) -> Offset {
        Offset(self.records.len() as u64)
    }

    pub(crate) fn advance_ms(&mut self, millis: u64) {
        let wait = std::time::Duration::from_millis(millis);
        self.now = Now { mono: self.now.mono.after(wait), wall: self.now.wall.plus(wait) };
        self.shard.handle_timeout(self.now);
        self.drain_outputs();
    }

    pub(crate) fn drain_outputs(&mut self) {
        while let Some(output) = self.shard.poll_output() {
            match output {
                Output::Reply { token, response } => {
                    assert!(
                        self.responses.insert(token, response).is_none(),
                        "duplicate response for a token"
                    );
                }
                Output::Append { id, records } => match self.append_failure {
                    Some(failure) => self.shard.on_append_failed(self.now, id, failure),
                    None => {
                        self.records.extend(records);
                        let end = self.log_end();
                        self.shard.on_appended(self.now, id, end);
                        if self.commits_appends {
                            self.shard.on_high_watermark(self.now, end);
                        }
                    }
                },
                Output::Mark(markers) => {
                    if self.writes_markers {
                        let (id, producer) = (&markers.id, markers.producer);
                        self.shard.on_markers_written(self.now, id, producer, &markers.partitions);
                    }
                    self.markers.push(markers);
                }
                Output::WantProducerId => {
                    self.next_id += 1;
                    self.shard.provide_producer_id(self.now, ProducerId(self.next_id - 1));
                }
            }
        }
    }

    /// Sends a request; the token identifies its response.
    pub(crate) fn send(&mut self, request: Request) -> Token {
        self.token += 1;
        self.shard.handle(self.now, request, Token(self.token));
        self.drain_outputs();
        Token(self.token)
    }

    /// Sends a request and returns its response, which must arrive immediately or after a short wait.
    pub(crate) fn call(&mut self, request: Request) -> Response {
        let token = self.send(request);
        if !self.responses.contains_key(&token) {
            // A partition leader's request may be held for `end_patience` (100 ms) before it is rejected.
            self.advance_ms(100);
        }
        self.responses.remove(&token).expect("a prompt response")
    }

    pub(crate) fn init(&mut self, expected: Option<ProducerIdAndEpoch>) -> Response {
        self.call(init_request(expected))
    }

    /// Sends InitProducerId as a new client, with no expected epoch; returns the assigned producer id and epoch.
    pub(crate) fn init_producer(&mut self) -> ProducerIdAndEpoch {
        match self.init(None) {
            Response::InitProducerId(Ok(producer)) => producer,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn init_request(expected: Option<ProducerIdAndEpoch>) -> Request {
    Request::InitProducerId(InitProducerId {
        id: ID.into(),
        timeout_ms: 60_000,
        expected,
        two_phase_commit: false,
        keep_prepared: false,
    })
}

pub(crate) fn add_partitions_request(
    producer: ProducerIdAndEpoch,
    partitions: &[&str],
    version: TransactionVersion,
) -> Request {
    let partitions = self::partitions(partitions);
    Request::AddPartitions(AddPartitionsToTxn { id: ID.into(), producer, partitions, version })
}

pub(crate) fn verify_partitions_request(
    producer: ProducerIdAndEpoch,
    partitions: &[&str],
) -> Request {
    let (partitions, version) = (self::partitions(partitions), TransactionVersion::V0);
    Request::VerifyPartitions(AddPartitionsToTxn { id: ID.into(), producer, partitions, version })
}

pub(crate) fn end_txn_request(
    producer: ProducerIdAndEpoch,
    outcome: Outcome,
    version: TransactionVersion,
) -> Request {
    Request::EndTxn(EndTxn { id: ID.into(), producer, outcome, version })
}

pub(crate) fn partitions(names: &[&str]) -> BTreeSet<TopicPartition> {
    names.iter().map(|name| TopicPartition::parse(name).expect("a valid partition name")).collect()
}

/// The same producer id, with the epoch shifted by `epochs`, which may be negative.
pub(crate) fn shift_epoch((id, epoch): ProducerIdAndEpoch, epochs: i32) -> ProducerIdAndEpoch {
    let epoch = u16::try_from(i32::from(epoch.0) + epochs).expect("a valid epoch");
    (id, ProducerEpoch(epoch))
}
