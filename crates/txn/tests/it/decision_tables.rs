//! Table-driven tests of Kafka's state machine: the response to each request in each transaction state.

use ottla_txn::{
    Outcome, ProducerIdAndEpoch, Response, Status, TransactionVersion, TxnConfig, TxnError,
};
use ottla_types::{ProducerEpoch, ProducerId};

use crate::harness::{
    Harness, add_partitions_request, end_txn_request, shift_epoch, verify_partitions_request,
};

use Outcome::{Abort, Commit};
use Status::{CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit};
use TransactionVersion::{V0, V2};
use TxnError as E;

/// Drives the transactional id into a state; returns the producer id and epoch that its client holds.
fn drive_to_state(
    harness: &mut Harness,
    status: Status,
    version: TransactionVersion,
) -> ProducerIdAndEpoch {
    let producer = harness.init_producer();
    if status == Empty {
        return producer;
    }
    harness.call(add_partitions_request(producer, &["a-0"], version));
    let outcome = match status {
        PrepareCommit | CompleteCommit => Commit,
        PrepareAbort | CompleteAbort => Abort,
        _ => return producer,
    };
    harness.writes_markers = matches!(status, CompleteCommit | CompleteAbort);
    match harness.call(end_txn_request(producer, outcome, version)) {
        Response::EndTxn(Ok(next)) => next,
        other => panic!("{other:?}"),
    }
}

fn status(harness: &mut Harness) -> Status {
    let id = crate::harness::ID.into();
    match harness.call(ottla_txn::Request::Describe(id)) {
        Response::Describe(Ok(described)) => described.status,
        other => panic!("{other:?}"),
    }
}

/// Result of EndTxn: an error, or the difference between the returned epoch and the one sent.
type EndTxnResult = Result<i32, TxnError>;

#[test]
fn end_txn_follows_kafkas_decision_table() {
    // In PrepareCommit and PrepareAbort, every request gets a retriable error. Kafka's table lists other results there,
    // but they are unreachable: Kafka first rejects requests for a transaction with a pending transition.
    let retriable: EndTxnResult = Err(E::ConcurrentTransactions);
    #[rustfmt::skip]
    let table: [(Status, [EndTxnResult; 4]); 6] = [
        // state           abort, old epoch        abort                   commit, old epoch       commit
        (Empty,          [Err(E::ProducerFenced),  Ok(1),                  Err(E::ProducerFenced), Err(E::InvalidTxnState)]),
        (CompleteAbort,  [Ok(1),                   Ok(1),                  Err(E::InvalidTxnState), Err(E::InvalidTxnState)]),
        (CompleteCommit, [Err(E::InvalidTxnState), Ok(1),                  Ok(1),                  Err(E::InvalidTxnState)]),
        (Ongoing,        [Err(E::ProducerFenced),  Ok(1),                  Err(E::ProducerFenced), Ok(1)]),
        (PrepareCommit,  [retriable, retriable, retriable, retriable]),
        (PrepareAbort,   [retriable, retriable, retriable, retriable]),
    ];
    for (state, row) in table {
        let requests = [(Abort, -1), (Abort, 0), (Commit, -1), (Commit, 0)];
        for (expected, (outcome, epochs)) in row.into_iter().zip(requests) {
            let mut harness = Harness::new(TxnConfig::default());
            harness.init_producer(); // Uses up epoch 0, so that an older epoch exists.
            let current = drive_to_state(&mut harness, state, V2);
            assert_eq!(status(&mut harness), state);
            let sent = shift_epoch(current, epochs);
            let response = harness.call(end_txn_request(sent, outcome, V2));
            let expected = expected.map(|delta| shift_epoch(sent, delta));
            assert_eq!(response, Response::EndTxn(expected), "{state:?} {outcome:?} {epochs}");
        }
    }
}

#[test]
fn end_txn_from_older_clients_keeps_the_epoch() {
    #[rustfmt::skip]
    let table: [(Status, [EndTxnResult; 4]); 6] = [
        // state           abort, old epoch        abort                    commit, old epoch       commit
        (Empty,          [Err(E::ProducerFenced), Err(E::InvalidTxnState), Err(E::ProducerFenced), Err(E::InvalidTxnState)]),
        (CompleteAbort,  [Err(E::ProducerFenced), Ok(0),                   Err(E::ProducerFenced), Err(E::InvalidTxnState)]),
        (CompleteCommit, [Err(E::ProducerFenced), Err(E::InvalidTxnState), Err(E::ProducerFenced), Ok(0)]),
        (Ongoing,        [Err(E::ProducerFenced), Ok(0),                   Err(E::ProducerFenced), Ok(0)]),
        (PrepareCommit,  [Err(E::ProducerFenced), Err(E::ConcurrentTransactions), Err(E::ProducerFenced), Err(E::ConcurrentTransactions)]),
        (PrepareAbort,   [Err(E::ProducerFenced), Err(E::ConcurrentTransactions), Err(E::ProducerFenced), Err(E::ConcurrentTransactions)]),
    ];
    for (state, row) in table {
        let requests = [(Abort, -1), (Abort, 0), (Commit, -1), (Commit, 0)];
        for (expected, (outcome, epochs)) in row.into_iter().zip(requests) {
            let mut harness = Harness::new(TxnConfig::default());
            harness.init_producer(); // Uses up epoch 0, so that an older epoch exists.
            let current = drive_to_state(&mut harness, state, V0);
            let response = harness.call(end_txn_request(shift_epoch(current, epochs), outcome, V0));
            let expected = expected.map(|delta| shift_epoch(current, delta));
            assert_eq!(response, Response::EndTxn(expected), "{state:?} {outcome:?} {epochs}");
        }
    }
}

#[test]
fn init_producer_id_result_depends_on_state_and_epoch() {
    // The epoch that the client sends and the epoch that is returned, both relative to the current epoch.
    type InitCase = (Option<i32>, Result<i32, TxnError>);
    let retriable = Err(E::ConcurrentTransactions);
    let idle: &[InitCase] = &[
        (None, Ok(1)),
        (Some(0), Ok(1)),
        (Some(-2), Err(E::ProducerFenced)),
        (Some(1), Err(E::ProducerFenced)),
    ];
    let busy: &[InitCase] = &[(None, retriable), (Some(0), retriable), (Some(-2), retriable)];
    let table: [(Status, &[InitCase]); 6] = [
        (Empty, idle),
        (CompleteCommit, idle),
        (CompleteAbort, idle),
        (Ongoing, busy),
        (PrepareCommit, busy),
        (PrepareAbort, busy),
    ];
    for (state, cases) in table {
        for (sent_delta, expected) in cases {
            let mut harness = Harness::new(TxnConfig::default());
            for _ in 0..3 {
                harness.init_producer();
            }
            let current = drive_to_state(&mut harness, state, V2);
            let response = harness.init(sent_delta.map(|epochs| shift_epoch(current, epochs)));
            let expected = expected.map(|delta| shift_epoch(current, delta));
            assert_eq!(response, Response::InitProducerId(expected), "{state:?} {sent_delta:?}");
            if state == Ongoing {
                // The open transaction is aborted, and the retry gets the epoch after the markers' epoch.
                assert_eq!(harness.markers[0].producer, shift_epoch(current, 1));
                assert_eq!(harness.init_producer(), shift_epoch(current, 2));
            }
        }
    }
    // The client missed the response and retries with its old epoch: the epoch is not bumped again.
    let mut harness = Harness::new(TxnConfig::default());
    let first = harness.init_producer();
    let second = shift_epoch(first, 1);
    assert_eq!(harness.init(Some(first)), Response::InitProducerId(Ok(second)));
    assert_eq!(harness.init(Some(first)), Response::InitProducerId(Ok(second)));
    // A different producer id.
    let other = (ProducerId(7), ProducerEpoch(0));
    assert_eq!(harness.init(Some(other)), Response::InitProducerId(Err(E::ProducerFenced)));
}

#[test]
fn partitions_are_added_and_verified_by_state() {
    let missing = Ok(crate::harness::partitions(&["b-1"]));
    let both = Ok(crate::harness::partitions(&["a-0", "b-1"]));
    let retriable = Err(E::ConcurrentTransactions);
    let table = [
        (Empty, both.clone(), Ok(())),
        (CompleteCommit, both.clone(), Ok(())),
        (CompleteAbort, both, Ok(())),
        (Ongoing, missing, Ok(())),
        (PrepareCommit, Err(E::ConcurrentTransactions), retriable),
        (PrepareAbort, Err(E::ConcurrentTransactions), retriable),
    ];
    for (state, verified, added) in table {
        let mut harness = Harness::new(TxnConfig::default());
        harness.init_producer();
        let current = drive_to_state(&mut harness, state, V2);
        let names = &["a-0", "b-1"];
        let old = shift_epoch(current, -1);
        let other = (ProducerId(7), current.1);
        let fenced = if added.is_ok() { E::ProducerFenced } else { E::ConcurrentTransactions };
        let unknown =
            if added.is_ok() { E::InvalidProducerIdMapping } else { E::ConcurrentTransactions };
        assert_eq!(
            harness.call(add_partitions_request(old, names, V2)),
            Response::AddPartitions(Err(fenced))
        );
        assert_eq!(
            harness.call(add_partitions_request(other, names, V2)),
            Response::AddPartitions(Err(unknown))
        );
        let rejected = Response::VerifyPartitions(Err(E::ProducerFenced));
        assert_eq!(harness.call(verify_partitions_request(old, names)), rejected);
        assert_eq!(
            harness.call(verify_partitions_request(current, names)),
            Response::VerifyPartitions(verified)
        );
        assert_eq!(
            harness.call(add_partitions_request(current, names, V2)),
            Response::AddPartitions(added)
        );
        if added.is_ok() {
            let all = Response::VerifyPartitions(Ok(Default::default()));
            assert_eq!(harness.call(verify_partitions_request(current, names)), all, "{state:?}");
            // If no partition is new, nothing is written.
            let end = harness.log_end();
            harness.call(add_partitions_request(current, names, V2));
            assert_eq!(harness.log_end(), end);
        }
    }
}
