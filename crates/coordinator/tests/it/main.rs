//! Runs a small state machine on an in-memory log through a driver, as a broker would.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ottla_coordinator::{
    Committed, Driver, Journal, Log, Machine, Output, Phase, Record, Step, Writer, replay,
};
use ottla_record::{Batch, BatchError, Compression, DecompressLimits};
use ottla_types::{
    AppendFailure, AppendId, LeaderEpoch, MonoTime, Now, Offset, Timestamp, Token, WallTime,
};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sets a key to a number; the response is the previous value.
type SetRequest = (&'static str, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rejection {
    Loading,
    TimedOut,
    Log(AppendFailure),
    Closed,
}

type SetResult = Result<Option<u8>, Rejection>;

/// A key and its value before the change.
type Undo = (Bytes, Option<u8>);

/// A map from keys to numbers.
#[derive(Debug)]
struct NumberStore {
    phase: Phase,
    numbers: BTreeMap<Bytes, u8>,
    journal: Journal<Undo, (Token, Option<u8>)>,
    replies: VecDeque<(Token, SetResult)>,
}

impl NumberStore {
    fn new() -> Self {
        let (numbers, journal, replies) = Default::default();
        Self { phase: Phase::Loading, numbers, journal, replies }
    }

    fn set(&mut self, key: Bytes, value: Option<u8>) -> Option<u8> {
        match value {
            Some(value) => self.numbers.insert(key, value),
            None => self.numbers.remove(&key),
        }
    }
}

impl Machine for NumberStore {
    type Request = SetRequest;
    type Response = SetResult;
    type Effect = std::convert::Infallible;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn replay_batch(&mut self, batch: &Batch) -> Result<(), BatchError> {
        for record in batch.records(&DecompressLimits::default())? {
            let record = record?;
            let value = record.value.and_then(|value| value.first().copied());
            self.set(record.key.unwrap(), value);
        }
        Ok(())
    }

    fn begin(&mut self, before: Self, _: Now, _: Offset) {
        assert_eq!(before.phase, Phase::Loading);
        self.phase = Phase::Active;
    }

    fn handle(&mut self, _: Now, (key, value): SetRequest, token: Token) {
        let rejected = match self.phase {
            Phase::Loading => Rejection::Loading,
            Phase::Closed => Rejection::Closed,
            Phase::Active => {
                let key = Bytes::from(key);
                let before = self.set(key.clone(), Some(value));
                let record = Record { key: key.clone(), value: Some(vec![value].into()) };
                let (changes, waiting) = ([(key, before)], [(token, before)]);
                return self.journal.push(Writer::Coordinator, vec![record], changes, waiting, 0);
            }
        };
        self.replies.push_back((token, Err(rejected)));
    }

    fn handle_timeout(&mut self, now: Now) {
        let expired = self.journal.take_timed_out(now.mono).into_iter();
        self.replies.extend(expired.map(|(token, _)| (token, Err(Rejection::TimedOut))));
    }

    fn poll_timeout(&self) -> Option<MonoTime> {
        self.journal.next_deadline()
    }

    fn poll(&mut self) -> Option<Step<Self>> {
        if let Some((token, response)) = self.replies.pop_front() {
            return Some(Step::Reply { token, response });
        }
        let (id, writer, records) = self.journal.next_append()?;
        Some(Step::Append { id, writer, records })
    }

    fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.journal.mark_appended(id, end, now.mono, COMMIT_TIMEOUT);
    }

    fn append_failed(&mut self, _: Now, id: AppendId, failure: AppendFailure) {
        let failed = self.journal.remove_failed_and_later(id);
        for (key, before) in failed.changes.into_iter().rev() {
            self.set(key, before);
        }
        let rejected = failed.waiting.into_iter();
        self.replies.extend(rejected.map(|(token, _)| (token, Err(Rejection::Log(failure)))));
    }

    fn high_watermark(&mut self, _: Now, high_watermark: Offset) {
        while let Some(committed) = self.journal.next_committed(high_watermark) {
            if let Committed::Waiting((token, before)) = committed {
                self.replies.push_back((token, Ok(before)));
            }
        }
    }

    fn close(&mut self, _: Now) {
        self.phase = Phase::Closed;
        let rejected = self.journal.close();
        self.replies.extend(rejected.map(|(token, _)| (token, Err(Rejection::Closed))));
    }
}

/// An in-memory log with one record per batch.
#[derive(Default)]
struct MemoryLog {
    batches: Vec<Bytes>,
    committed: usize,
    /// Whether writes are committed immediately.
    auto_commit: bool,
    append_failure: Option<AppendFailure>,
}

fn offset(count: usize) -> Offset {
    Offset(u64::try_from(count).unwrap())
}

impl MemoryLog {
    fn commit(&mut self) {
        self.committed = self.batches.len();
    }

    fn end(&self) -> Offset {
        offset(self.batches.len())
    }

    /// Replays the entire log into a new state machine.
    fn replay(&self) -> NumberStore {
        let mut machine = NumberStore::new();
        for batch in &self.batches {
            replay(&mut machine, Offset::ZERO, batch.clone()).unwrap();
        }
        machine
    }
}

impl Log for MemoryLog {
    fn append(
        &mut self,
        _: Now,
        writer: Writer,
        records: &[Record],
    ) -> Result<Offset, AppendFailure> {
        if let Some(failure) = self.append_failure {
            return Err(failure);
        }
        self.batches.push(writer.batch(records, Compression::None, Timestamp(0)).unwrap());
        if self.auto_commit {
            self.commit();
        }
        Ok(self.end())
    }

    fn high_watermark(&self) -> Offset {
        offset(self.committed)
    }
}

fn at_second(second: u64) -> Now {
    Now { mono: MonoTime::from_millis(second * 1000), wall: WallTime::from_millis(0) }
}

/// Drains the driver; returns the responses with their request numbers.
fn drain_responses(
    driver: &mut Driver<NumberStore, u32>,
    log: &mut MemoryLog,
) -> Vec<(u32, SetResult)> {
    let outputs = std::iter::from_fn(|| driver.poll(at_second(0), log));
    let responses = outputs.map(|output| match output {
        Output::Reply { caller, response } => (caller, response),
        Output::Effect(effect) => match effect {},
    });
    responses.collect()
}

fn active_driver(log: &mut MemoryLog) -> Driver<NumberStore, u32> {
    let mut driver = Driver::new(NumberStore::new(), LeaderEpoch(1));
    log.commit();
    driver.on_replayed(log.replay(), log.end());
    assert_eq!(drain_responses(&mut driver, log), []);
    assert_eq!(driver.phase(), Phase::Active);
    driver
}

#[test]
fn requests_are_rejected_until_loaded_log_is_committed() {
    let mut log = MemoryLog::default();
    let mut first = active_driver(&mut log);
    for (number, value) in [(1, 10), (2, 20)] {
        first.handle(at_second(0), ("a", value), number);
        assert_eq!(drain_responses(&mut first, &mut log), []);
    }
    let mut next = Driver::new(NumberStore::new(), LeaderEpoch(2));
    next.handle(at_second(0), ("a", 30), 1);
    next.on_replayed(log.replay(), log.end());
    log.committed = 1;
    next.handle(at_second(0), ("a", 30), 2);
    let loading = Err(Rejection::Loading);
    assert_eq!(drain_responses(&mut next, &mut log), [(1, loading), (2, loading)]);
    assert_eq!(next.next_uncommitted(), Some(Offset(2)));
    log.commit();
    assert_eq!(drain_responses(&mut next, &mut log), []);
    next.handle(at_second(0), ("a", 30), 3);
    assert_eq!(
        drain_responses(&mut next, &mut log),
        [],
        "the request's record is not committed yet"
    );
    log.commit();
    assert_eq!(drain_responses(&mut next, &mut log), [(3, Ok(Some(20)))]);
    assert_eq!(next.next_uncommitted(), None);
}

#[test]
fn immediate_commit_yields_immediate_response() {
    let mut log = MemoryLog { auto_commit: true, ..MemoryLog::default() };
    let mut driver = active_driver(&mut log);
    driver.handle(at_second(0), ("a", 1), 1);
    driver.handle(at_second(0), ("a", 2), 2);
    assert_eq!(drain_responses(&mut driver, &mut log), [(1, Ok(None)), (2, Ok(Some(1)))]);
}

#[test]
fn failed_append_rolls_back_itself_and_later_appends() {
    let mut log = MemoryLog { auto_commit: true, ..MemoryLog::default() };
    let mut driver = active_driver(&mut log);
    driver.handle(at_second(0), ("a", 1), 1);
    assert_eq!(drain_responses(&mut driver, &mut log), [(1, Ok(None))]);
    log.append_failure = Some(AppendFailure::Unavailable);
    driver.handle(at_second(0), ("a", 2), 2);
    driver.handle(at_second(0), ("a", 3), 3);
    let rejected = Err(Rejection::Log(AppendFailure::Unavailable));
    assert_eq!(drain_responses(&mut driver, &mut log), [(2, rejected), (3, rejected)]);
    log.append_failure = None;
    driver.handle(at_second(0), ("a", 4), 4);
    assert_eq!(drain_responses(&mut driver, &mut log), [(4, Ok(Some(1)))]);
}

#[test]
fn timed_out_request_is_rejected_but_its_change_remains() {
    let mut log = MemoryLog::default();
    let mut driver = active_driver(&mut log);
    driver.handle(at_second(0), ("a", 1), 1);
    assert_eq!(drain_responses(&mut driver, &mut log), []);
    assert_eq!(driver.poll_timeout(), Some(at_second(5).mono));
    driver.give_up_commits();
    assert_eq!(driver.next_uncommitted(), None);
    driver.handle_timeout(at_second(5));
    assert_eq!(drain_responses(&mut driver, &mut log), [(1, Err(Rejection::TimedOut))]);
    log.auto_commit = true;
    driver.handle(at_second(5), ("a", 2), 2);
    assert_eq!(drain_responses(&mut driver, &mut log), [(2, Ok(Some(1)))]);
}

#[test]
fn close_rejects_pending_requests() {
    let mut log = MemoryLog::default();
    let mut driver = active_driver(&mut log);
    driver.handle(at_second(0), ("a", 1), 1);
    assert_eq!(drain_responses(&mut driver, &mut log), []);
    driver.close(at_second(0));
    driver.handle(at_second(0), ("a", 2), 2);
    let closed = Err(Rejection::Closed);
    assert_eq!(drain_responses(&mut driver, &mut log), [(1, closed), (2, closed)]);
    log.commit();
    driver.on_replayed(log.replay(), log.end());
    driver.deliver_event(|_| panic!("a closed state machine receives no events"));
    assert_eq!(drain_responses(&mut driver, &mut log), []);
    assert_eq!(driver.phase(), Phase::Closed);
}

#[test]
fn skipped_epoch_signals_possible_other_leader() {
    let mut driver: Driver<NumberStore, u32> = Driver::new(NumberStore::new(), LeaderEpoch(1));
    assert!(driver.advance_leader_epoch(LeaderEpoch(2)));
    assert!(driver.advance_leader_epoch(LeaderEpoch(1)), "a stale image is ignored");
    assert!(!driver.advance_leader_epoch(LeaderEpoch(4)));
    assert_eq!(driver.epoch(), LeaderEpoch(4));
}
