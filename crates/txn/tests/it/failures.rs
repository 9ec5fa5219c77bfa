//! Failure handling: failed or slow appends, coordinator failover, unresponsive clients, and epoch exhaustion.

use std::time::Duration;

use ottla_txn::{
    AppendFailure, InitProducerId, ListFilter, Outcome, Request, Response, Status,
    TransactionVersion, TxnConfig, TxnError,
};
use ottla_types::{Offset, ProducerEpoch, ProducerId};

use crate::harness::{
    Harness, ID, add_partitions_request, end_txn_request, init_request, partitions, shift_epoch,
};

use TransactionVersion::{V0, V2};

#[test]
fn response_waits_until_the_record_is_committed() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.commits_appends = false;
    let commit = harness.send(end_txn_request(producer, Outcome::Commit, V2));
    assert!(harness.responses.is_empty() && harness.markers.is_empty());
    // Until the record is committed, other requests for the id get a retriable error.
    let retry = harness.call(end_txn_request(producer, Outcome::Commit, V2));
    assert_eq!(retry, Response::EndTxn(Err(TxnError::ConcurrentTransactions)));
    harness.commits_appends = true;
    harness.shard.on_high_watermark(harness.now, harness.log_end());
    harness.drain_outputs();
    let next = shift_epoch(producer, 1);
    assert_eq!(harness.responses.remove(&commit), Some(Response::EndTxn(Ok(next))));
    assert_eq!(harness.markers[0].partitions, partitions(&["a-0"]));
}

#[test]
fn failed_append_changes_nothing() {
    let mut harness = Harness::new(TxnConfig::default());
    let cases = [
        (AppendFailure::Unavailable, TxnError::CoordinatorNotAvailable),
        (AppendFailure::NotLeader, TxnError::NotCoordinator),
        (AppendFailure::TooLarge, TxnError::UnknownServerError),
    ];
    for (failure, error) in cases {
        harness.append_failure = Some(failure);
        assert_eq!(harness.init(None), Response::InitProducerId(Err(error)));
        assert_eq!(harness.shard.stats().ids, 0, "an id whose append failed must not exist");
    }
    harness.append_failure = None;
    let producer = harness.init_producer();
    assert_eq!(producer.1, ProducerEpoch(0));
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.append_failure = Some(AppendFailure::Unavailable);
    let failed = harness.call(end_txn_request(producer, Outcome::Commit, V2));
    assert_eq!(failed, Response::EndTxn(Err(TxnError::CoordinatorNotAvailable)));
    harness.append_failure = None;
    assert_eq!(
        harness.call(end_txn_request(producer, Outcome::Abort, V2)),
        Response::EndTxn(Ok(shift_epoch(producer, 1)))
    );
    assert_eq!(harness.markers[0].outcome, Outcome::Abort);
}

#[test]
fn completion_record_is_retried_until_the_append_succeeds() {
    let mut harness = Harness::new(TxnConfig::default());
    harness.writes_markers = false;
    let producer = harness.init_producer();
    harness.call(add_partitions_request(producer, &["a-0", "b-0"], V2));
    harness.call(end_txn_request(producer, Outcome::Commit, V2));
    let markers = harness.markers.remove(0);
    harness.append_failure = Some(AppendFailure::Unavailable);
    // A marker report with another producer epoch is ignored. Then each partition reports its marker.
    let other = (markers.producer.0, ProducerEpoch(99));
    harness.shard.on_markers_written(harness.now, &markers.id, other, &markers.partitions);
    for partition in &markers.partitions {
        harness.shard.on_markers_written(harness.now, &markers.id, markers.producer, [partition]);
    }
    harness.drain_outputs();
    assert_eq!(harness.shard.stats().unfinished, 1);
    harness.advance_ms(1000);
    harness.append_failure = None;
    harness.advance_ms(1000);
    let stats = harness.shard.stats();
    assert_eq!((stats.unfinished, stats.ending, stats.failed_appends), (0, 0, 2));
    assert_eq!(harness.init_producer(), shift_epoch(producer, 2));
}

#[test]
fn new_coordinator_completes_prepared_transactions() {
    for version in [V0, V2] {
        let mut harness = Harness::new(TxnConfig::default());
        harness.writes_markers = false;
        let producer = harness.init_producer();
        harness.call(add_partitions_request(producer, &["a-0"], version));
        harness.call(end_txn_request(producer, Outcome::Commit, version));
        let markers = harness.markers.clone();
        harness.failover(TxnConfig::default());
        assert_eq!(harness.markers.len(), 2);
        assert_eq!(harness.markers[1], markers[0], "the same markers, in the same epoch");
        harness.writes_markers = true;
        harness.failover(TxnConfig::default());
        assert_eq!(harness.shard.stats().ending, 0);
        let bumps = if version == V2 { 1 } else { 0 };
        assert_eq!(harness.init_producer(), shift_epoch(producer, bumps + 1));
    }
}

#[test]
fn closed_shard_rejects_requests_with_not_coordinator() {
    let mut harness = Harness::new(TxnConfig::default());
    harness.commits_appends = false;
    let waiting = harness.send(init_request(None));
    harness.shard.close();
    harness.drain_outputs();
    let rejected = Response::InitProducerId(Err(TxnError::NotCoordinator));
    assert_eq!(harness.responses.remove(&waiting), Some(rejected.clone()));
    assert_eq!(harness.init(None), rejected);
    assert_eq!(harness.shard.poll_timeout(), None);
}

#[test]
fn closed_shard_ignores_late_markers_and_timers() {
    let mut harness = Harness::new(TxnConfig::default());
    harness.writes_markers = false;
    let producer = harness.init_producer();
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.call(end_txn_request(producer, Outcome::Commit, V2));
    let (markers, written) = (harness.markers.remove(0), harness.log_end());
    harness.shard.close();
    harness.shard.on_markers_written(
        harness.now,
        &markers.id,
        markers.producer,
        &markers.partitions,
    );
    harness.advance_ms(30 * 24 * 3600 * 1000);
    assert_eq!(
        harness.log_end(),
        written,
        "only the next coordinator may write the completion record"
    );
    assert_eq!(harness.shard.poll_timeout(), None);
}

#[test]
fn change_still_applies_after_its_response_times_out() {
    let mut harness = Harness::new(TxnConfig::default());
    harness.commits_appends = false;
    let waiting = harness.send(init_request(None));
    harness.advance_ms(29_000);
    assert_eq!(harness.responses.len(), 0);
    harness.advance_ms(2_000);
    let late = Response::InitProducerId(Err(TxnError::CoordinatorNotAvailable));
    assert_eq!(harness.responses.remove(&waiting), Some(late));
    harness.commits_appends = true;
    harness.shard.on_high_watermark(harness.now, Offset(1));
    assert_eq!(harness.init_producer().1, ProducerEpoch(1));
}

#[test]
fn next_transaction_waits_for_the_previous_to_complete() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.writes_markers = false;
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.call(end_txn_request(producer, Outcome::Commit, V2));
    let next = shift_epoch(producer, 1);
    let waiting = harness.send(add_partitions_request(next, &["a-0"], V2));
    // Requests from older clients are rejected immediately, because those clients have their own retry backoff.
    let old_client = harness.send(add_partitions_request(next, &["a-0"], V0));
    let busy = Response::AddPartitions(Err(TxnError::ConcurrentTransactions));
    assert_eq!(harness.responses.remove(&old_client), Some(busy));
    assert_eq!(harness.responses.len(), 0);
    let (markers, before) = (harness.markers[0].clone(), harness.records.len());
    harness.commits_appends = false;
    harness.shard.on_markers_written(
        harness.now,
        &markers.id,
        markers.producer,
        &markers.partitions,
    );
    harness.drain_outputs();
    assert_eq!(
        (harness.records.len(), harness.responses.len()),
        (before + 2, 0),
        "both records share one append"
    );
    harness.shard.on_high_watermark(harness.now, harness.log_end());
    harness.drain_outputs();
    assert_eq!(harness.responses.remove(&waiting), Some(Response::AddPartitions(Ok(()))));
}

#[test]
fn transaction_completes_after_an_append_shared_with_the_next_fails() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.writes_markers = false;
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.call(end_txn_request(producer, Outcome::Commit, V2));
    let waiting = harness.send(add_partitions_request(shift_epoch(producer, 1), &["a-0"], V2));
    let markers = harness.markers[0].clone();
    harness.append_failure = Some(AppendFailure::Other);
    harness.shard.on_markers_written(
        harness.now,
        &markers.id,
        markers.producer,
        &markers.partitions,
    );
    harness.drain_outputs();
    assert!(matches!(harness.responses.remove(&waiting), Some(Response::AddPartitions(Err(_)))));
    harness.append_failure = None;
    harness.advance_ms(1_000);
    let retry = harness.call(add_partitions_request(shift_epoch(producer, 1), &["a-0"], V2));
    assert_eq!(retry, Response::AddPartitions(Ok(())));
}

#[test]
fn stalled_coordinator_returns_coordinator_not_available() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.commits_appends = false;
    harness.send(add_partitions_request(producer, &["a-0"], V2));
    let assert_error = |harness: &mut Harness, expected| {
        let response = harness.call(add_partitions_request(producer, &["a-0"], V2));
        assert_eq!(response, Response::AddPartitions(Err(expected)));
    };
    harness.advance_ms(4_000);
    assert_error(&mut harness, TxnError::ConcurrentTransactions);
    harness.advance_ms(2_000);
    assert_error(&mut harness, TxnError::CoordinatorNotAvailable);
    // The same error is returned if PrepareCommit is committed but the markers cannot be written.
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.writes_markers = false;
    harness.call(add_partitions_request(producer, &["a-0"], V0));
    harness.call(end_txn_request(producer, Outcome::Commit, V0));
    assert_error(&mut harness, TxnError::ConcurrentTransactions);
    harness.advance_ms(5_000);
    assert_error(&mut harness, TxnError::CoordinatorNotAvailable);
}

#[test]
fn timed_out_transaction_is_aborted_and_its_producer_fenced() {
    for level in [V0, V2] {
        let mut config = TxnConfig::default();
        config.version = level;
        let mut harness = Harness::new(config);
        let producer = harness.init_producer();
        harness.call(add_partitions_request(producer, &["a-0"], level));
        harness.advance_ms(59_000);
        assert_eq!(harness.markers.len(), 0);
        harness.advance_ms(12_000);
        assert_eq!(harness.markers.len(), 1);
        assert_eq!(harness.markers[0].producer, shift_epoch(producer, 1));
        let fenced = harness.call(add_partitions_request(producer, &["a-0"], level));
        assert_eq!(fenced, Response::AddPartitions(Err(TxnError::ProducerFenced)));
        // In version 2 the client can recover (KIP-588); in older versions only a new producer can continue.
        let retry = harness.init(Some(producer));
        let expected = match level {
            V2 => Ok(shift_epoch(producer, 1)),
            _ => Err(TxnError::ProducerFenced),
        };
        assert_eq!(retry, Response::InitProducerId(expected));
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
    let mut harness = Harness::new(TxnConfig::default());
    let cases = [
        (request(true, false, 1), TxnError::TransactionalIdAuthorizationFailed),
        (request(false, true, 1), TxnError::UnsupportedVersion),
        (request(false, false, 0), TxnError::InvalidTransactionTimeout),
        (request(false, false, -5), TxnError::InvalidTransactionTimeout),
        (request(false, false, 900_001), TxnError::InvalidTransactionTimeout),
    ];
    for (request, error) in cases {
        assert_eq!(harness.call(request), Response::InitProducerId(Err(error)));
    }
    let mut config = TxnConfig::default();
    config.two_phase_commit = true;
    harness.shard.set_config(config);
    let Response::InitProducerId(Ok(producer)) = harness.call(request(true, false, 1)) else {
        panic!("two-phase commit was rejected although it is enabled");
    };
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.advance_ms(30 * 24 * 3600 * 1000);
    assert_eq!(harness.shard.stats().open, 1);
}

#[test]
fn unused_ids_expire() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    let week = 7 * 24 * 3600 * 1000;
    harness.advance_ms(week - 7_200_000);
    assert_eq!(harness.shard.stats().ids, 1);
    harness.call(add_partitions_request(producer, &["a-0"], V0));
    harness.call(end_txn_request(producer, Outcome::Commit, V0));
    harness.advance_ms(week / 2);
    assert_eq!(harness.shard.stats().ids, 1, "the id was used recently");
    harness.advance_ms(week);
    assert_eq!(harness.shard.stats().ids, 0);
    assert_eq!(harness.records.last().unwrap().value, None);
    harness.failover(TxnConfig::default());
    let unknown = harness.call(add_partitions_request(producer, &["a-0"], V0));
    assert_eq!(unknown, Response::AddPartitions(Err(TxnError::InvalidProducerIdMapping)));
}

#[test]
fn producer_with_exhausted_epochs_gets_a_new_id() {
    let exhausted = ProducerEpoch(32_766);
    let mut harness = Harness::new(TxnConfig::default());
    let first = harness.init_producer();
    let mut producer = first;
    while producer.1 < exhausted {
        producer = harness.init_producer();
    }
    // Epoch exhaustion with an open transaction: the marker gets the highest epoch, then the producer gets a new id.
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    harness.writes_markers = false;
    let next = (ProducerId(first.0.0 + 1), ProducerEpoch(0));
    assert_eq!(
        harness.call(end_txn_request(producer, Outcome::Commit, V2)),
        Response::EndTxn(Ok(next))
    );
    assert_eq!(harness.markers[0].producer, (first.0, ProducerEpoch(32_767)));
    harness.writes_markers = true;
    harness.failover(TxnConfig::default());
    // The client missed the response: its retry is recognised by the old producer id.
    assert_eq!(
        harness.call(end_txn_request(producer, Outcome::Commit, V2)),
        Response::EndTxn(Ok(next))
    );
    harness.call(add_partitions_request(next, &["a-0"], V2));
    let late = harness.call(end_txn_request(producer, Outcome::Commit, V2));
    assert_eq!(late, Response::EndTxn(Err(TxnError::InvalidProducerIdMapping)));
    // Without an open transaction.
    let mut producer = next;
    harness.call(end_txn_request(next, Outcome::Abort, V2));
    while producer.1 < exhausted {
        producer = harness.init_producer();
    }
    let rotated = (ProducerId(first.0.0 + 2), ProducerEpoch(0));
    assert_eq!(harness.init(Some(producer)), Response::InitProducerId(Ok(rotated)));
    // The client missed the response that carried the new id, and retries.
    assert_eq!(harness.init(Some(producer)), Response::InitProducerId(Ok(rotated)));
}

#[test]
fn list_and_describe_report_committed_state() {
    let mut harness = Harness::new(TxnConfig::default());
    let producer = harness.init_producer();
    harness.call(add_partitions_request(producer, &["a-0"], V2));
    let mut list = |filter: ListFilter| match harness.call(Request::List(filter)) {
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
    let unknown = harness.call(Request::Describe("nobody".into()));
    assert_eq!(unknown, Response::Describe(Err(TxnError::TransactionalIdNotFound)));
}
