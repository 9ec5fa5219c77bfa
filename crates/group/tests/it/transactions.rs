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

/// A log entry: a record, or a marker with its producer.
enum Logged {
    Record(LoggedRecord),
    Marker(ProducerId, bool),
}

struct Machine {
    shard: GroupShard,
    log: Vec<Logged>,
    answers: BTreeMap<Token, Response>,
    fails: Option<AppendFailure>,
    /// Whether the high watermark is held back until [`Machine::commit_to`] is called.
    behind: bool,
    token: u64,
}

impl Machine {
    fn new() -> Self {
        let mut machine = Self {
            shard: shard(),
            log: Vec::new(),
            answers: BTreeMap::new(),
            fails: None,
            behind: false,
            token: 0,
        };
        machine.shard.loaded(NOW, Offset(0));
        machine
    }

    fn failover(&mut self) {
        self.shard = shard();
        for logged in &self.log {
            match logged {
                Logged::Record(record) => self.shard.replay(record),
                Logged::Marker(producer, committed) => {
                    self.shard.replay_marker(*producer, *committed);
                }
            }
        }
        self.shard.loaded(NOW, Offset(self.log.len() as u64));
    }

    fn ask(&mut self, request: Request) -> Response {
        let token = self.send(request);
        self.answers.remove(&token).expect("the response should be immediate")
    }

    /// Advances the high watermark.
    fn commit_to(&mut self, end: usize) {
        self.shard.high_watermark(NOW, Offset(end as u64));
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
                    self.answers.insert(token, response);
                }
                Output::Append { id, writer, records } => {
                    if let Some(failure) = self.fails.take() {
                        self.shard.append_failed(NOW, id, failure);
                        continue;
                    }
                    self.append(writer, records);
                    let end = Offset(self.log.len() as u64);
                    self.shard.appended(NOW, id, end);
                    if !self.behind {
                        self.shard.high_watermark(NOW, end);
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
                self.log.push(Logged::Marker(end.producer.id, end.committed));
                return;
            }
        };
        for record in records {
            self.log.push(Logged::Record(LoggedRecord {
                offset: Offset(self.log.len() as u64),
                transaction_of,
                key: Some(record.key),
                value: record.value,
            }));
        }
    }

    fn store(&mut self, producer: Option<u64>, offset: i64) -> Result<(), GroupError> {
        match self.ask(storing(producer, offset)) {
            Response::OffsetCommit(topics) => topics[0].partitions[0].1,
            other => panic!("{other:?}"),
        }
    }

    fn end(&mut self, id: u64, committed: bool) -> Result<(), GroupError> {
        match self.ask(ending(id, committed)) {
            Response::EndTransaction(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn read(&mut self, require_stable: bool) -> Result<Option<i64>, GroupError> {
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
        match self.ask(request) {
            Response::OffsetFetch(Ok(topics)) => {
                let value = topics[0].partitions[0].1.clone();
                value.map(|value| value.map(|value| value.offset.0))
            }
            other => panic!("{other:?}"),
        }
    }
}

fn storing(producer: Option<u64>, offset: i64) -> Request {
    let commit = commit(offset);
    match producer.map(self::producer) {
        None => Request::OffsetCommit(commit),
        Some(producer) => Request::TxnOffsetCommit(TxnOffsetCommit { commit, producer }),
    }
}

fn ending(id: u64, committed: bool) -> Request {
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

fn commit(offset: i64) -> OffsetCommit {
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
fn a_transactions_offsets_count_once_it_is_committed() {
    for failover in [false, true] {
        let mut machine = Machine::new();
        let again = |machine: &mut Machine| {
            if failover {
                machine.failover();
            }
        };
        machine.store(None, 1).unwrap();
        machine.store(Some(7), 5).unwrap();
        again(&mut machine);
        assert_eq!((machine.read(false), machine.read(true)), (Ok(Some(1)), UNSTABLE));
        machine.end(7, false).unwrap();
        again(&mut machine);
        assert_eq!(machine.read(true), Ok(Some(1)), "the aborted offset should be discarded");
        machine.store(Some(7), 6).unwrap();
        machine.store(Some(7), 8).unwrap();
        machine.end(7, true).unwrap();
        again(&mut machine);
        assert_eq!(machine.read(true), Ok(Some(8)));
    }
}

#[test]
fn the_newest_record_wins_whichever_marker_comes_last() {
    for failover in [false, true] {
        let mut machine = Machine::new();
        machine.store(Some(7), 5).unwrap();
        machine.store(Some(8), 6).unwrap();
        machine.store(None, 7).unwrap();
        machine.store(Some(9), 8).unwrap();
        if failover {
            machine.failover();
        }
        machine.end(8, true).unwrap();
        assert_eq!((machine.read(false), machine.read(true)), (Ok(Some(7)), UNSTABLE));
        machine.end(9, true).unwrap();
        machine.end(7, true).unwrap();
        assert_eq!(machine.read(true), Ok(Some(8)));
    }
}

#[test]
fn what_was_not_written_is_not_held() {
    let mut machine = Machine::new();
    machine.store(Some(7), 5).unwrap();
    let cases = [
        (AppendFailure::ProducerFenced, GroupError::InvalidProducerEpoch),
        (AppendFailure::NoTransaction, GroupError::InvalidTxnState),
        (AppendFailure::Unavailable, GroupError::CoordinatorNotAvailable),
    ];
    for (failure, error) in cases {
        machine.fails = Some(failure);
        assert_eq!(machine.store(Some(7), 6), Err(error));
        machine.fails = Some(failure);
        assert_eq!(machine.store(Some(8), 6), Err(error));
    }
    machine.fails = Some(AppendFailure::CoordinatorFenced);
    assert_eq!(machine.end(7, true), Err(GroupError::TransactionCoordinatorFenced));
    assert_eq!(machine.read(true), UNSTABLE);
    machine.end(7, true).unwrap();
    assert_eq!(machine.read(true), Ok(Some(5)));
}

#[test]
fn who_says_who_it_is_must_be_right() {
    let mut machine = Machine::new();
    let mut request = commit(5);
    request.generation = Some(Generation(3));
    request.member = "m".into();
    let request = TxnOffsetCommit { commit: request, producer: producer(7) };
    match machine.ask(Request::TxnOffsetCommit(request)) {
        Response::OffsetCommit(topics) => {
            assert_eq!(topics[0].partitions[0].1, Err(GroupError::IllegalGeneration));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_marker_that_was_written_twice_ends_nothing_that_came_after_it() {
    let mut machine = Machine::new();
    machine.store(Some(1), 5).unwrap();
    machine.behind = true;
    // The transaction coordinator timed out and resent the marker.
    let first = machine.send(ending(1, true));
    let marked = machine.log.len();
    machine.send(ending(1, true));
    machine.commit_to(marked);
    assert!(
        machine.answers.contains_key(&first),
        "the first marker should be acknowledged, so that the next transaction can begin"
    );
    machine.send(storing(Some(1), 9));
    machine.send(ending(1, false));
    machine.commit_to(machine.log.len());
    assert_eq!(
        machine.read(true),
        Ok(Some(5)),
        "the second transaction's offset should be discarded"
    );
    machine.failover();
    assert_eq!(machine.read(true), Ok(Some(5)));
}

#[test]
fn a_deleted_topic_takes_what_open_transactions_hold() {
    for failover in [false, true] {
        let mut machine = Machine::new();
        machine.store(Some(7), 5).unwrap();
        let other = DeletedTopic { topic: "u".into(), topic_id: TopicId::default() };
        machine.shard.topics_deleted(std::slice::from_ref(&other));
        machine.drain();
        assert_eq!(
            machine.read(true),
            UNSTABLE,
            "deleting another topic should keep the pending offset"
        );
        machine.shard.topics_deleted(&[other, DeletedTopic { topic: "t".into(), topic_id: ID }]);
        machine.drain();
        if failover {
            machine.failover();
        }
        assert_eq!(machine.read(true), Ok(None));
        machine.end(7, true).unwrap();
        assert_eq!(machine.read(true), Ok(None), "the marker must not restore the deleted offset");
    }
}

/// The id of the deleted topic. Offsets without a topic id match any topic of the same name.
const ID: TopicId = TopicId(ottla_types::Uuid::from_parts(0, 1));
