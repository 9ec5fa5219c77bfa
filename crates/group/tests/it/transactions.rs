//! Transactional offset commits, which are invisible until the marker is committed.

use std::collections::BTreeMap;

use ottla_group::{
    AppendFailure, CommittedOffset, DeletedTopic, EndTransaction, GroupConfig, GroupError,
    GroupShard, LoggedRecord, Now, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic,
    OffsetFetch, OffsetFetchTopic, Output, Request, Response, Token, TransactionProducer,
    TxnOffsetCommit, Writer,
};
use ottla_types::{
    Generation, MonoTime, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, WallTime,
};

const NOW: Now = Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1_000_000) };

/// A record, or a transaction marker with its producer id and whether it commits.
enum LogEntry {
    Record(LoggedRecord),
    Marker(ProducerId, bool),
}

struct Harness {
    shard: GroupShard,
    log: Vec<LogEntry>,
    responses: BTreeMap<Token, Response>,
    fail_next: Option<AppendFailure>,
    /// Whether the high watermark is held back until [`Harness::advance_high_watermark`] is called.
    hold_high_watermark: bool,
    token: u64,
}

impl Harness {
    fn new() -> Self {
        let mut harness = Self {
            shard: shard(),
            log: Vec::new(),
            responses: BTreeMap::new(),
            fail_next: None,
            hold_high_watermark: false,
            token: 0,
        };
        harness.shard.on_loaded(NOW, Offset(0));
        harness
    }

    fn failover(&mut self) {
        self.shard = shard();
        for logged in &self.log {
            match logged {
                LogEntry::Record(record) => self.shard.replay(record),
                LogEntry::Marker(producer, committed) => {
                    self.shard.replay_marker(*producer, *committed);
                }
            }
        }
        self.shard.on_loaded(NOW, Offset(self.log.len() as u64));
    }

    fn call(&mut self, request: Request) -> Response {
        let token = self.send(request);
        self.responses.remove(&token).expect("the response should be immediate")
    }

    fn advance_high_watermark(&mut self, end: usize) {
        self.shard.on_high_watermark(NOW, Offset(end as u64));
        self.drain();
    }

    fn send(&mut self, request: Request) -> Token {
        self.token += 1;
        let token = Token(self.token);
        self.shard.handle(NOW, request, token);
        self.drain();
        token
    }

    fn drain(&mut self) {
        while let Some(output) = self.shard.poll_output() {
            match output {
                Output::Reply { token, response } => {
                    self.responses.insert(token, response);
                }
                Output::Append { id, writer, records } => {
                    if let Some(failure) = self.fail_next.take() {
                        self.shard.append_failed(NOW, id, failure);
                        continue;
                    }
                    self.append(writer, records);
                    let end = Offset(self.log.len() as u64);
                    self.shard.on_appended(NOW, id, end);
                    if !self.hold_high_watermark {
                        self.shard.on_high_watermark(NOW, end);
                    }
                }
            }
        }
    }

    fn append(&mut self, writer: Writer, records: Vec<ottla_group::Record>) {
        let transaction_of = match writer {
            Writer::Coordinator => None,
            Writer::Transaction(producer) => Some(producer.id),
            Writer::Marker(end) => {
                assert_eq!(records, []);
                self.log.push(LogEntry::Marker(end.producer.id, end.committed));
                return;
            }
        };
        for record in records {
            self.log.push(LogEntry::Record(LoggedRecord {
                offset: Offset(self.log.len() as u64),
                transaction_of,
                key: Some(record.key),
                value: record.value,
            }));
        }
    }

    fn commit_offset(&mut self, producer: Option<u64>, offset: i64) -> Result<(), GroupError> {
        match self.call(commit_request(producer, offset)) {
            Response::OffsetCommit(topics) => topics[0].partitions[0].1,
            other => panic!("{other:?}"),
        }
    }

    fn end_transaction(&mut self, id: u64, committed: bool) -> Result<(), GroupError> {
        match self.call(end_txn_request(id, committed)) {
            Response::EndTransaction(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn fetch_offset(&mut self, require_stable: bool) -> Result<Option<i64>, GroupError> {
        let topic = OffsetFetchTopic {
            topic: "t".into(),
            topic_id: TopicId::default(),
            partitions: vec![PartitionIndex(0)],
        };
        let request = Request::OffsetFetch(OffsetFetch {
            group: "g".into(),
            member: None,
            member_epoch: None,
            topics: Some(vec![topic]),
            require_stable,
        });
        match self.call(request) {
            Response::OffsetFetch(Ok(topics)) => {
                let value = topics[0].partitions[0].1.clone();
                value.map(|value| value.map(|value| value.offset.0))
            }
            other => panic!("{other:?}"),
        }
    }
}

fn commit_request(producer: Option<u64>, offset: i64) -> Request {
    let commit = offset_commit(offset);
    match producer.map(self::producer) {
        None => Request::OffsetCommit(commit),
        Some(producer) => Request::TxnOffsetCommit(TxnOffsetCommit { commit, producer }),
    }
}

fn end_txn_request(id: u64, committed: bool) -> Request {
    let producer = producer(id);
    let end = EndTransaction { producer, committed, coordinator_epoch: 0, bumps_epochs: true };
    Request::EndTransaction(end)
}

fn shard() -> GroupShard {
    GroupShard::new(GroupConfig::default())
}

fn producer(id: u64) -> TransactionProducer {
    TransactionProducer { id: ProducerId(id), epoch: ProducerEpoch(0) }
}

fn offset_commit(offset: i64) -> OffsetCommit {
    let partition = OffsetCommitPartition {
        partition: PartitionIndex(0),
        offset: CommittedOffset(offset),
        leader_epoch: None,
        metadata: String::new(),
    };
    OffsetCommit {
        group: "g".into(),
        generation: None,
        member: "".into(),
        instance: None,
        retention: None,
        knows_group_id_not_found: false,
        topics: vec![OffsetCommitTopic {
            topic: "t".into(),
            topic_id: TopicId::default(),
            partitions: vec![partition],
        }],
    }
}

const UNSTABLE: Result<Option<i64>, GroupError> = Err(GroupError::UnstableOffsetCommit);

#[test]
fn transactional_offsets_take_effect_on_commit() {
    for failover in [false, true] {
        let mut harness = Harness::new();
        let maybe_failover = |harness: &mut Harness| {
            if failover {
                harness.failover();
            }
        };
        harness.commit_offset(None, 1).unwrap();
        harness.commit_offset(Some(7), 5).unwrap();
        maybe_failover(&mut harness);
        assert_eq!(
            (harness.fetch_offset(false), harness.fetch_offset(true)),
            (Ok(Some(1)), UNSTABLE)
        );
        harness.end_transaction(7, false).unwrap();
        maybe_failover(&mut harness);
        assert_eq!(
            harness.fetch_offset(true),
            Ok(Some(1)),
            "the aborted offset should be discarded"
        );
        harness.commit_offset(Some(7), 6).unwrap();
        harness.commit_offset(Some(7), 8).unwrap();
        harness.end_transaction(7, true).unwrap();
        maybe_failover(&mut harness);
        assert_eq!(harness.fetch_offset(true), Ok(Some(8)));
    }
}

#[test]
fn newest_record_wins_regardless_of_marker_order() {
    for failover in [false, true] {
        let mut harness = Harness::new();
        harness.commit_offset(Some(7), 5).unwrap();
        harness.commit_offset(Some(8), 6).unwrap();
        harness.commit_offset(None, 7).unwrap();
        harness.commit_offset(Some(9), 8).unwrap();
        if failover {
            harness.failover();
        }
        harness.end_transaction(8, true).unwrap();
        assert_eq!(
            (harness.fetch_offset(false), harness.fetch_offset(true)),
            (Ok(Some(7)), UNSTABLE)
        );
        harness.end_transaction(9, true).unwrap();
        harness.end_transaction(7, true).unwrap();
        assert_eq!(harness.fetch_offset(true), Ok(Some(8)));
    }
}

#[test]
fn failed_append_leaves_no_pending_offset() {
    let mut harness = Harness::new();
    harness.commit_offset(Some(7), 5).unwrap();
    let cases = [
        (AppendFailure::ProducerFenced, GroupError::InvalidProducerEpoch),
        (AppendFailure::NoTransaction, GroupError::InvalidTxnState),
        (AppendFailure::Unavailable, GroupError::CoordinatorNotAvailable),
    ];
    for (failure, error) in cases {
        harness.fail_next = Some(failure);
        assert_eq!(harness.commit_offset(Some(7), 6), Err(error));
        harness.fail_next = Some(failure);
        assert_eq!(harness.commit_offset(Some(8), 6), Err(error));
    }
    harness.fail_next = Some(AppendFailure::CoordinatorFenced);
    assert_eq!(harness.end_transaction(7, true), Err(GroupError::TransactionCoordinatorFenced));
    assert_eq!(harness.fetch_offset(true), UNSTABLE);
    harness.end_transaction(7, true).unwrap();
    assert_eq!(harness.fetch_offset(true), Ok(Some(5)));
}

#[test]
fn transactional_commit_with_wrong_generation_is_rejected() {
    let mut harness = Harness::new();
    let mut request = offset_commit(5);
    request.generation = Some(Generation(3));
    request.member = "m".into();
    let request = TxnOffsetCommit { commit: request, producer: producer(7) };
    match harness.call(Request::TxnOffsetCommit(request)) {
        Response::OffsetCommit(topics) => {
            assert_eq!(topics[0].partitions[0].1, Err(GroupError::IllegalGeneration));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn duplicate_marker_does_not_end_next_transaction() {
    let mut harness = Harness::new();
    harness.commit_offset(Some(1), 5).unwrap();
    harness.hold_high_watermark = true;
    // The transaction coordinator timed out and resent the marker.
    let first = harness.send(end_txn_request(1, true));
    let first_marker_end = harness.log.len();
    harness.send(end_txn_request(1, true));
    harness.advance_high_watermark(first_marker_end);
    assert!(
        harness.responses.contains_key(&first),
        "the first marker should be acknowledged, so that the next transaction can begin"
    );
    harness.send(commit_request(Some(1), 9));
    harness.send(end_txn_request(1, false));
    harness.advance_high_watermark(harness.log.len());
    assert_eq!(
        harness.fetch_offset(true),
        Ok(Some(5)),
        "the second transaction's offset should be discarded"
    );
    harness.failover();
    assert_eq!(harness.fetch_offset(true), Ok(Some(5)));
}

#[test]
fn topic_deletion_drops_pending_offsets() {
    for failover in [false, true] {
        let mut harness = Harness::new();
        harness.commit_offset(Some(7), 5).unwrap();
        let other = DeletedTopic { topic: "u".into(), topic_id: TopicId::default() };
        harness.shard.topics_deleted(std::slice::from_ref(&other));
        harness.drain();
        assert_eq!(
            harness.fetch_offset(true),
            UNSTABLE,
            "deleting another topic should keep the pending offset"
        );
        harness.shard.topics_deleted(&[
            other,
            DeletedTopic { topic: "t".into(), topic_id: DELETED_TOPIC_ID },
        ]);
        harness.drain();
        if failover {
            harness.failover();
        }
        assert_eq!(harness.fetch_offset(true), Ok(None));
        harness.end_transaction(7, true).unwrap();
        assert_eq!(
            harness.fetch_offset(true),
            Ok(None),
            "the marker must not restore the deleted offset"
        );
    }
}

/// The id of the deleted topic. Offsets without a topic id match any topic of the same name.
const DELETED_TOPIC_ID: TopicId = TopicId(ottla_types::Uuid::from_parts(0, 1));
