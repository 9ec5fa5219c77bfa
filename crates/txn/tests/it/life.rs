//! Failure handling: failed or slow appends, coordinator failover, unresponsive clients, and epoch exhaustion.

use std::time::Duration;

use ottla_txn::{
    AppendFailure, InitProducerId, ListFilter, Outcome, Request, Response, Status,
    TransactionVersion, TxnConfig, TxnError,
};
use ottla_types::{Offset, ProducerEpoch, ProducerId};

use crate::machine::{ID, Machine, add, end, init, later, partitions};

use TransactionVersion::{V0, V2};

#[test]
fn nothing_is_answered_before_it_is_committed() {
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    machine.ask(add(producer, &["a-0"], V2));
    machine.commits = false;
    let commit = machine.send(end(producer, Outcome::Commit, V2));
    assert!(machine.answers.is_empty() && machine.markers.is_empty());
    // Other requests must wait, and the committed state is still visible.
    let again = machine.ask(end(producer, Outcome::Commit, V2));
    assert_eq!(again, Response::EndTxn(Err(TxnError::ConcurrentTransactions)));
    machine.commits = true;
    machine.shard.high_watermark(machine.now, machine.end());
    machine.run();
    let next = later(producer, 1);
    assert_eq!(machine.answers.remove(&commit), Some(Response::EndTxn(Ok(next))));
    assert_eq!(machine.markers[0].partitions, partitions(&["a-0"]));
}

#[test]
fn an_append_that_fails_changes_nothing() {
    let mut machine = Machine::new(TxnConfig::default());
    let cases = [
        (AppendFailure::Unavailable, TxnError::CoordinatorNotAvailable),
        (AppendFailure::NotLeader, TxnError::NotCoordinator),
        (AppendFailure::TooLarge, TxnError::UnknownServerError),
    ];
    for (failure, error) in cases {
        machine.fails = Some(failure);
        assert_eq!(machine.init(None), Response::InitProducerId(Err(error)));
        assert_eq!(machine.shard.stats().ids, 0, "an id whose append failed must not exist");
    }
    machine.fails = None;
    let producer = machine.start();
    assert_eq!(producer.1, ProducerEpoch(0));
    machine.ask(add(producer, &["a-0"], V2));
    machine.fails = Some(AppendFailure::Unavailable);
    let failed = machine.ask(end(producer, Outcome::Commit, V2));
    assert_eq!(failed, Response::EndTxn(Err(TxnError::CoordinatorNotAvailable)));
    machine.fails = None;
    assert_eq!(
        machine.ask(end(producer, Outcome::Abort, V2)),
        Response::EndTxn(Ok(later(producer, 1)))
    );
    assert_eq!(machine.markers[0].outcome, Outcome::Abort);
}

#[test]
fn an_end_is_written_however_often_the_log_refuses() {
    let mut machine = Machine::new(TxnConfig::default());
    machine.marks = false;
    let producer = machine.start();
    machine.ask(add(producer, &["a-0", "b-0"], V2));
    machine.ask(end(producer, Outcome::Commit, V2));
    let markers = machine.markers.remove(0);
    machine.fails = Some(AppendFailure::Unavailable);
    // First a completion for a different producer epoch, then one for each partition.
    let other = (markers.producer.0, ProducerEpoch(99));
    machine.shard.marked(machine.now, &markers.id, other, &markers.partitions);
    for partition in &markers.partitions {
        machine.shard.marked(machine.now, &markers.id, markers.producer, [partition]);
    }
    machine.run();
    assert_eq!(machine.shard.stats().unfinished, 1);
    machine.pass(1000);
    machine.fails = None;
    machine.pass(1000);
    let stats = machine.shard.stats();
    assert_eq!((stats.unfinished, stats.ending, stats.failed_appends), (0, 0, 2));
    assert_eq!(machine.start(), later(producer, 2));
}

#[test]
fn the_next_coordinator_ends_what_was_decided() {
    for version in [V0, V2] {
        let mut machine = Machine::new(TxnConfig::default());
        machine.marks = false;
        let producer = machine.start();
        machine.ask(add(producer, &["a-0"], version));
        machine.ask(end(producer, Outcome::Commit, version));
        let markers = machine.markers.clone();
        machine.failover(TxnConfig::default());
        assert_eq!(machine.markers.len(), 2);
        assert_eq!(machine.markers[1], markers[0], "the same markers, in the same epoch");
        machine.marks = true;
        machine.failover(TxnConfig::default());
        assert_eq!(machine.shard.stats().ending, 0);
        let next = if version == V2 { 1 } else { 0 };
        assert_eq!(machine.start(), later(producer, next + 1));
    }
}

#[test]
fn a_closed_shard_sends_everybody_away() {
    let mut machine = Machine::new(TxnConfig::default());
    machine.commits = false;
    let waiting = machine.send(init(None));
    machine.shard.close();
    machine.run();
    let refused = Response::InitProducerId(Err(TxnError::NotCoordinator));
    assert_eq!(machine.answers.remove(&waiting), Some(refused.clone()));
    assert_eq!(machine.init(None), refused);
    assert_eq!(machine.shard.poll_timeout(), None);
}

#[test]
fn a_closed_shard_writes_nothing_whatever_comes_late() {
    let mut machine = Machine::new(TxnConfig::default());
    machine.marks = false;
    let producer = machine.start();
    machine.ask(add(producer, &["a-0"], V2));
    machine.ask(end(producer, Outcome::Commit, V2));
    let (markers, written) = (machine.markers.remove(0), machine.end());
    machine.shard.close();
    machine.shard.marked(machine.now, &markers.id, markers.producer, &markers.partitions);
    machine.pass(30 * 24 * 3600 * 1000);
    assert_eq!(machine.end(), written, "only the next coordinator may write the completion record");
    assert_eq!(machine.shard.poll_timeout(), None);
}

#[test]
fn who_waits_too_long_is_told_and_the_change_still_counts() {
    let mut machine = Machine::new(TxnConfig::default());
    machine.commits = false;
    let waiting = machine.send(init(None));
    machine.pass(29_000);
    assert_eq!(machine.answers.len(), 0);
    machine.pass(2_000);
    let late = Response::InitProducerId(Err(TxnError::CoordinatorNotAvailable));
    assert_eq!(machine.answers.remove(&waiting), Some(late));
    machine.commits = true;
    machine.shard.high_watermark(machine.now, Offset(1));
    assert_eq!(machine.start().1, ProducerEpoch(1));
}

#[test]
fn the_next_transaction_waits_for_the_end_of_the_last() {
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    machine.marks = false;
    machine.ask(add(producer, &["a-0"], V2));
    machine.ask(end(producer, Outcome::Commit, V2));
    let next = later(producer, 1);
    let waiting = machine.send(add(next, &["a-0"], V2));
    // Requests from older clients are rejected immediately, because those clients have their own retry backoff.
    let told = machine.send(add(next, &["a-0"], V0));
    let busy = Response::AddPartitions(Err(TxnError::ConcurrentTransactions));
    assert_eq!(machine.answers.remove(&told), Some(busy));
    assert_eq!(machine.answers.len(), 0);
    let (markers, before) = (machine.markers[0].clone(), machine.records.len());
    machine.commits = false;
    machine.shard.marked(machine.now, &markers.id, markers.producer, &markers.partitions);
    machine.run();
    assert_eq!(
        (machine.records.len(), machine.answers.len()),
        (before + 2, 0),
        "both records share one append"
    );
    machine.shard.high_watermark(machine.now, machine.end());
    machine.run();
    assert_eq!(machine.answers.remove(&waiting), Some(Response::AddPartitions(Ok(()))));
}

#[test]
fn a_transaction_ends_although_the_append_that_it_shared_with_the_next_has_failed() {
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    machine.marks = false;
    machine.ask(add(producer, &["a-0"], V2));
    machine.ask(end(producer, Outcome::Commit, V2));
    let waiting = machine.send(add(later(producer, 1), &["a-0"], V2));
    let markers = machine.markers[0].clone();
    machine.fails = Some(AppendFailure::Other);
    machine.shard.marked(machine.now, &markers.id, markers.producer, &markers.partitions);
    machine.run();
    assert!(matches!(machine.answers.remove(&waiting), Some(Response::AddPartitions(Err(_)))));
    machine.fails = None;
    machine.pass(1_000);
    let again = machine.ask(add(later(producer, 1), &["a-0"], V2));
    assert_eq!(again, Response::AddPartitions(Ok(())));
}

#[test]
fn a_coordinator_that_commits_nothing_sends_clients_to_look_for_another() {
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    machine.commits = false;
    machine.send(add(producer, &["a-0"], V2));
    let told = |machine: &mut Machine, expected| {
        let answer = machine.ask(add(producer, &["a-0"], V2));
        assert_eq!(answer, Response::AddPartitions(Err(expected)));
    };
    machine.pass(4_000);
    told(&mut machine, TxnError::ConcurrentTransactions);
    machine.pass(2_000);
    told(&mut machine, TxnError::CoordinatorNotAvailable);
    // The same if the decision is committed, but the markers cannot be written.
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    machine.marks = false;
    machine.ask(add(producer, &["a-0"], V0));
    machine.ask(end(producer, Outcome::Commit, V0));
    told(&mut machine, TxnError::ConcurrentTransactions);
    machine.pass(5_000);
    told(&mut machine, TxnError::CoordinatorNotAvailable);
}

#[test]
fn a_silent_client_is_aborted_and_fenced() {
    for level in [V0, V2] {
        let mut config = TxnConfig::default();
        config.version = level;
        let mut machine = Machine::new(config);
        let producer = machine.start();
        machine.ask(add(producer, &["a-0"], level));
        machine.pass(59_000);
        assert_eq!(machine.markers.len(), 0);
        machine.pass(12_000);
        assert_eq!(machine.markers.len(), 1);
        assert_eq!(machine.markers[0].producer, later(producer, 1));
        let fenced = machine.ask(add(producer, &["a-0"], level));
        assert_eq!(fenced, Response::AddPartitions(Err(TxnError::ProducerFenced)));
        // In version 2 the client can recover (KIP-588); in older versions only a new producer can continue.
        let again = machine.init(Some(producer));
        let expected = match level {
            V2 => Ok(later(producer, 1)),
            _ => Err(TxnError::ProducerFenced),
        };
        assert_eq!(again, Response::InitProducerId(expected));
    }
}

#[test]
fn a_two_phase_transaction_never_times_out() {
    let request = |two_phase_commit, keep_prepared, timeout_ms| {
        let id = ID.into();
        let expected = None;
        Request::InitProducerId(InitProducerId {
            id,
            timeout_ms,
            expected,
            two_phase_commit,
            keep_prepared,
        })
    };
    let mut machine = Machine::new(TxnConfig::default());
    let cases = [
        (request(true, false, 1), TxnError::TransactionalIdAuthorizationFailed),
        (request(false, true, 1), TxnError::UnsupportedVersion),
        (request(false, false, 0), TxnError::InvalidTransactionTimeout),
        (request(false, false, -5), TxnError::InvalidTransactionTimeout),
        (request(false, false, 900_001), TxnError::InvalidTransactionTimeout),
    ];
    for (request, error) in cases {
        assert_eq!(machine.ask(request), Response::InitProducerId(Err(error)));
    }
    let mut config = TxnConfig::default();
    config.two_phase_commit = true;
    machine.shard.set_config(config);
    let Response::InitProducerId(Ok(producer)) = machine.ask(request(true, false, 1)) else {
        panic!("allowed");
    };
    machine.ask(add(producer, &["a-0"], V2));
    machine.pass(30 * 24 * 3600 * 1000);
    assert_eq!(machine.shard.stats().open, 1);
}

#[test]
fn unused_ids_are_forgotten() {
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    let week = 7 * 24 * 3600 * 1000;
    machine.pass(week - 7_200_000);
    assert_eq!(machine.shard.stats().ids, 1);
    machine.ask(add(producer, &["a-0"], V0));
    machine.ask(end(producer, Outcome::Commit, V0));
    machine.pass(week / 2);
    assert_eq!(machine.shard.stats().ids, 1, "the id was used recently");
    machine.pass(week);
    assert_eq!(machine.shard.stats().ids, 0);
    assert_eq!(machine.records.last().unwrap().value, None);
    machine.failover(TxnConfig::default());
    let unknown = machine.ask(add(producer, &["a-0"], V0));
    assert_eq!(unknown, Response::AddPartitions(Err(TxnError::InvalidProducerIdMapping)));
}

#[test]
fn a_producer_whose_epochs_are_used_up_gets_another_id() {
    let exhausted = ProducerEpoch(32_766);
    let mut machine = Machine::new(TxnConfig::default());
    let first = machine.start();
    let mut producer = first;
    while producer.1 < exhausted {
        producer = machine.start();
    }
    // With an open transaction: its marker has the highest epoch, and then the producer gets a new
    // id.
    machine.ask(add(producer, &["a-0"], V2));
    machine.marks = false;
    let next = (ProducerId(first.0.0 + 1), ProducerEpoch(0));
    assert_eq!(machine.ask(end(producer, Outcome::Commit, V2)), Response::EndTxn(Ok(next)));
    assert_eq!(machine.markers[0].producer, (first.0, ProducerEpoch(32_767)));
    machine.marks = true;
    machine.failover(TxnConfig::default());
    // The client missed the response: its retry is recognised by the old producer id.
    assert_eq!(machine.ask(end(producer, Outcome::Commit, V2)), Response::EndTxn(Ok(next)));
    machine.ask(add(next, &["a-0"], V2));
    let late = machine.ask(end(producer, Outcome::Commit, V2));
    assert_eq!(late, Response::EndTxn(Err(TxnError::InvalidProducerIdMapping)));
    // Without an open transaction.
    let mut producer = next;
    machine.ask(end(next, Outcome::Abort, V2));
    while producer.1 < exhausted {
        producer = machine.start();
    }
    let rotated = (ProducerId(first.0.0 + 2), ProducerEpoch(0));
    assert_eq!(machine.init(Some(producer)), Response::InitProducerId(Ok(rotated)));
    // A retry from a client that missed the response with the new id.
    assert_eq!(machine.init(Some(producer)), Response::InitProducerId(Ok(rotated)));
}

#[test]
fn lists_and_descriptions_say_what_is_committed() {
    let mut machine = Machine::new(TxnConfig::default());
    let producer = machine.start();
    machine.ask(add(producer, &["a-0"], V2));
    let mut list = |filter: ListFilter| match machine.ask(Request::List(filter)) {
        Response::List(Ok(listed)) => listed.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(list(ListFilter::default()), 1);
    let states = |states: &[Status]| ListFilter {
        states: Some(states.iter().copied().collect()),
        ..ListFilter::default()
    };
    assert_eq!(list(states(&[Status::Ongoing, Status::Empty])), 1);
    assert_eq!(list(states(&[Status::Empty])), 0);
    assert_eq!(list(states(&[])), 0, "a filter with only unknown states matches nothing");
    let producers = [ProducerId(1)].into();
    assert_eq!(list(ListFilter { producers, ..ListFilter::default() }), 0);
    let longer_than = Some(Duration::ZERO);
    assert_eq!(list(ListFilter { longer_than, ..ListFilter::default() }), 0);
    let unknown = machine.ask(Request::Describe("nobody".into()));
    assert_eq!(unknown, Response::Describe(Err(TxnError::TransactionalIdNotFound)));
}
