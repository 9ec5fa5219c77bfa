//! Transaction verification on one partition: which producers may start a transaction, and which markers end it.

use crate::common::{Log, config, create, wall_time};
use ottla_log::{
    Admission, AppendError, AppendOrigin, PreparedAppend, TransactionGuard, TransactionalWrite,
};
use ottla_record::{BatchBuilder, Compression, TransactionMarker};
use ottla_types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

const PRODUCER: ProducerId = ProducerId(7);

fn batch(log: &Log, epoch: u16, first: u32) -> PreparedAppend {
    let mut builder = BatchBuilder::new(Compression::None)
        .producer(PRODUCER, ProducerEpoch(epoch), Sequence(first))
        .transactional();
    builder.push_pair(Timestamp(1), None, Some(b"x"));
    log.config()
        .prepare(builder.build().expect("valid batch"), AppendOrigin::Client, wall_time(5))
        .expect("batch passes validation")
}

/// Starts verification and returns its guard; `None` if the transaction is already open.
fn start_verification(
    log: &mut Log,
    batch: &PreparedAppend,
    bumps_epochs: bool,
) -> Option<TransactionGuard> {
    let write = TransactionalWrite::of(batch.header()).expect("transactional batch");
    log.start_transaction_verification(write, bumps_epochs, wall_time(5)).expect("not fenced")
}

fn append(log: &mut Log, prepared: &PreparedAppend) -> String {
    match log.append(prepared, LeaderEpoch(0), wall_time(5)) {
        Ok(info) if info.duplicate => "repeat".to_owned(),
        Ok(_) => "ok".to_owned(),
        Err(AppendError::NoTransaction(_)) => "no transaction".to_owned(),
        Err(AppendError::ProducerFenced { .. }) => "fenced".to_owned(),
        Err(AppendError::CoordinatorFenced { .. }) => "old coordinator".to_owned(),
        Err(AppendError::OutOfOrderSequence { .. }) => "out of order".to_owned(),
        Err(other) => format!("{other}"),
    }
}

fn append_marker(log: &mut Log, epoch: u16, coordinator_epoch: i32, bumps_epochs: bool) -> String {
    let (producer, epoch) = (PRODUCER, ProducerEpoch(epoch));
    let marker = TransactionMarker { producer, epoch, committed: true, coordinator_epoch };
    let batch = marker.batch(Timestamp(1)).expect("valid batch");
    let origin = AppendOrigin::Marker { bumps_epochs };
    let prepared =
        log.config().prepare(batch, origin, wall_time(5)).expect("batch passes validation");
    append(log, &prepared)
}

#[test]
fn transaction_starts_only_with_a_valid_guard() {
    let (_, mut log) = create(config());
    let first = batch(&log, 0, 0);
    assert_eq!(append(&mut log, &first), "no transaction");
    let guard = start_verification(&mut log, &first, false);
    // The transaction ends before the coordinator responds.
    assert_eq!(append_marker(&mut log, 0, 1, false), "ok");
    assert_eq!(
        append(&mut log, &first.clone().with_admission(Admission::Guarded(guard))),
        "no transaction"
    );
    let guard = start_verification(&mut log, &first, false);
    assert_eq!(append(&mut log, &first.clone().with_admission(Admission::Guarded(guard))), "ok");
    assert_eq!(log.first_unstable_offset(log.end_offset()), Some(Offset(1)));
    // Further batches need no guard, and a duplicate is detected.
    let second = batch(&log, 0, 1);
    assert_eq!(start_verification(&mut log, &second, false), None);
    assert_eq!(append(&mut log, &second), "ok");
    assert_eq!(append(&mut log, &first), "repeat");
    // The guard was only valid for one transaction.
    assert_eq!(append_marker(&mut log, 0, 1, false), "ok");
    let late = batch(&log, 0, 2);
    assert_eq!(
        append(&mut log, &late.clone().with_admission(Admission::Guarded(guard))),
        "no transaction"
    );
    assert_eq!(append(&mut log, &late.with_admission(Admission::Free)), "ok");
}

#[test]
fn markers_with_stale_epochs_are_fenced() {
    // Each row appends a marker to a log whose producer has epoch 5 and coordinator epoch 3.
    let table = [
        // (bumps_epochs, transaction is open, marker's producer epoch, marker's coordinator epoch, expected)
        (false, true, 5, 3, "ok"),
        (false, true, 4, 3, "fenced"),
        (false, true, 5, 2, "old coordinator"),
        (true, true, 6, 3, "ok"),
        (true, true, 5, 3, "fenced"), // marker of the previous transaction
        (true, false, 5, 3, "ok"),    // a retry: no transaction is open
        (true, false, 4, 3, "fenced"),
    ];
    for (bumps_epochs, open, epoch, coordinator, expected) in table {
        let (_, mut log) = create(config());
        assert_eq!(append_marker(&mut log, 5, 3, false), "ok");
        if open {
            let first = batch(&log, 5, 0).with_admission(Admission::Free);
            assert_eq!(append(&mut log, &first), "ok");
        }
        let outcome = append_marker(&mut log, epoch, coordinator, bumps_epochs);
        assert_eq!(outcome, expected, "{bumps_epochs} {open} {epoch} {coordinator}");
        let stable = log.first_unstable_offset(Offset(100)).is_none();
        assert_eq!(stable, !open || expected == "ok");
    }
}

#[test]
fn epoch_bumping_producer_must_start_at_sequence_zero() {
    for (bumps_epochs, expected) in [(true, "out of order"), (false, "ok")] {
        let (_, mut log) = create(config());
        let late = batch(&log, 0, 3);
        let guard = start_verification(&mut log, &late, bumps_epochs);
        assert_eq!(append(&mut log, &late.with_admission(Admission::Guarded(guard))), expected);
    }
}
