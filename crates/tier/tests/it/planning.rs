//! What a leader copies and deletes. The numbers in test names are those of bugs in Kafka's tracker.

use std::path::Path;
use std::time::Duration;

use ottla_log::Storage as _;
use ottla_log::storage::CrashMode;
use ottla_tier::{JobError, Lineage, MarkerChanges, Mode, ReadError, SegmentState};
use ottla_types::{LeaderEpoch, Offset, Uuid};

use crate::fixture::{Consumer, Fixture};

const MINUTE: Duration = Duration::from_secs(60);

/// Four tiered segments of ten records, and the size of each.
fn four_segments() -> (Fixture, u32) {
    let mut fixture = Fixture::new();
    fixture.append_segments(4, 10, 30);
    fixture.tier();
    let bytes = fixture.segments().iter().next().unwrap().bytes;
    (fixture, bytes)
}

#[test]
fn kafka_20732_bytes_that_are_both_local_and_remote_count_once() {
    let mut fixture = Fixture::new();
    fixture.append_segments(4, 10, 30);
    fixture.policy.retention_bytes = Some(fixture.log().size_bytes() as u64);
    fixture.copy_all();
    fixture.restart(fixture.storage.kill());
    assert_eq!(fixture.plan().log_start, None);
}

#[test]
fn kafka_15168_15479_16890_overlapping_segments_count_once() {
    let (mut fixture, bytes) = four_segments();
    fixture.add_foreign(5..25, &[(0, 5)], 2 * bytes);
    fixture.add_foreign(10..20, &[(0, 10)], bytes);
    fixture.policy.retention_bytes = Some(u64::from(bytes) * 7 / 2);
    assert_eq!(fixture.plan().log_start, None);
    fixture.policy.retention_bytes = Some(bytes.into());
    assert_eq!(fixture.plan().log_start, Some(Offset(30)));
}

#[test]
fn kafka_15351_15352_16146_log_start_moves_before_the_deletion_and_only_by_retention() {
    let (mut fixture, bytes) = four_segments();
    fixture.restart(fixture.storage.crash(CrashMode::Nothing));
    fixture.plan();
    assert_eq!(
        (fixture.log().log_start_offset(), fixture.log().local_log_start_offset()),
        (Offset(0), Offset(40))
    );
    (fixture.policy.retention_bytes, fixture.policy.delete_delay) =
        (Some(u64::from(bytes) * 2), MINUTE);
    fixture.plan();
    assert_eq!(fixture.log().requested_log_start_offset(), Offset(20));
    assert!(fixture.plan().delete.is_empty());
    fixture.advance(MINUTE);
    let plan = fixture.plan();
    fixture.delete(&plan).unwrap();
    assert_eq!(fixture.remote.objects.borrow().len(), 6);
    // The checkpoint is lost, and the catalog shows that the records were deleted.
    fixture.policy.retention_bytes = None;
    fixture.restart(fixture.storage.crash(CrashMode::Nothing));
    assert_eq!(fixture.plan().log_start, Some(Offset(20)));
}

#[test]
fn kafka_15241_segment_of_another_lineage_is_no_copy() {
    let mut fixture = Fixture::new();
    fixture.append_segments(1, 5, 30);
    fixture.restart(fixture.storage.kill());
    fixture.append_segments(1, 10, 30);
    let discarded = fixture.add_foreign(5..15, &[(0, 5)], 1);
    // It shares its first records with the log, so it is left to retention.
    fixture.add_foreign(0..15, &[(0, 0)], 1);
    let plan = fixture.plan();
    fixture.apply_local_retention().unwrap();
    assert_eq!((plan.copy, fixture.log().local_log_start_offset()), (Some(Offset(0)), Offset(0)));
    fixture.copy_all();
    assert_eq!(fixture.plan().delete.iter().map(|it| it.id).collect::<Vec<_>>(), [discarded.id]);
}

#[test]
fn leader_with_an_empty_disk_keeps_the_history_for_the_discard_delay() {
    let mut fixture = Fixture::new();
    fixture.restart(fixture.storage.kill());
    fixture.append_segments(1, 10, 30);
    fixture.add_foreign(0..5, &[(0, 0)], 1);
    fixture.policy.discard_delay = 60 * MINUTE;
    let deletions = [0, 59, 1].map(|minutes| {
        fixture.advance(minutes * MINUTE);
        fixture.plan().delete.len()
    });
    assert_eq!(deletions, [0, 0, 1]);
}

#[test]
fn local_retention_stops_at_the_first_copy_that_was_not_found() {
    let mut fixture = Fixture::new();
    fixture.append_segments(3, 10, 30);
    fixture.policy.copies_found_to = Some(Offset(10));
    fixture.copy_all();

    let next_end = fixture.plan().next_copy.map(|it| it.offsets.end);
    fixture.apply_local_retention().unwrap();
    assert_eq!((fixture.log().local_log_start_offset(), next_end), (Offset(10), Some(Offset(20))));
}

#[test]
fn copy_that_reaches_beyond_the_log_is_not_looked_for() {
    let mut fixture = Fixture::new();
    fixture.append_segments(1, 10, 30);
    fixture.add_foreign(0..15, &[(0, 0)], 1);

    fixture.policy.copies_found_to = Some(Offset::ZERO);
    assert_eq!(fixture.plan().next_copy, None);
}

#[test]
fn copy_belongs_to_a_replica_that_has_learned_its_epochs_from_a_compacted_log() {
    let segment = Fixture::new().add_foreign(0..30, &[(0, 0), (1, 7), (2, 13)], 1);
    let common_end = |epochs: &[(u32, u64)]| {
        let epochs = Vec::from_iter(epochs.iter().map(|it| (LeaderEpoch(it.0), Offset(it.1))));
        Lineage::new(&epochs, Offset(40)).common_offsets(&segment).end.0
    };

    assert_eq!(common_end(&[(0, 0), (2, 19)]), 30);
    assert_eq!(common_end(&[(2, 0)]), 30);

    // Unclean elections.
    assert_eq!(common_end(&[(0, 0), (2, 19), (3, 25)]), 25);
    assert_eq!(common_end(&[(0, 0), (3, 19)]), 7);
}

#[test]
fn copy_that_fills_a_gap_repeats_the_segment_that_it_displaces_in_kafka() {
    for (next_start, is_displaced) in [(1, true), (2, false)] {
        let mut fixture = Fixture::new();
        fixture.append(None, 30);
        fixture.restart(fixture.storage.kill());
        fixture.append_segments(2, 3, 30);
        let epoch = fixture.log().leader_epochs()[1].0;
        fixture.add_foreign(next_start..7, &[(epoch.0, next_start)], 1);

        let plan = fixture.plan();
        fixture.copy(&plan).unwrap();

        let repeated =
            ottla_tier::Event::update(&plan.after_copy.unwrap(), SegmentState::CopyFinished);
        assert_eq!(fixture.remote.last_commit.borrow().ends_with(&[repeated]), is_displaced);
    }
}

#[test]
fn highest_copied_offset_is_no_proof_of_earlier_copies() {
    let mut fixture = Fixture::new();
    fixture.append_segments(3, 10, 30);
    fixture.add_foreign(0..9, &[(0, 0)], 1);
    fixture.add_foreign(10..30, &[(0, 10)], 1);
    assert_eq!(fixture.plan().copy, Some(Offset(0)));
    fixture.apply_local_retention().unwrap();
    assert_eq!(fixture.log().local_log_start_offset(), Offset(0));
}

#[test]
fn kafka_16511_17062_17428_interrupted_copies_and_deletions_are_completed() {
    let mut fixture = Fixture::new();
    fixture.policy.upload_timeout = MINUTE;
    fixture.append_segments(1, 10, 30);
    fixture.remote.is_down.set(true);
    let plan = fixture.plan();
    assert!(matches!(fixture.copy(&plan), Err(JobError::Store(_))));
    fixture.remote.is_down.set(false);
    fixture.copy_all();
    assert!(fixture.plan().delete.is_empty(), "a request of the failed upload may still complete");
    fixture.advance(MINUTE);
    fixture.remote.is_down.set(true);
    let plan = fixture.plan();
    assert!(fixture.delete(&plan).is_err());
    fixture.remote.is_down.set(false);
    fixture.restart(fixture.storage.kill());
    let plan = fixture.plan();
    fixture.delete(&plan).unwrap();
    assert_eq!(
        fixture.segments().iter().map(|it| it.state).collect::<Vec<_>>(),
        [SegmentState::CopyFinished]
    );
}

#[test]
fn kafka_17995_20091_retention_by_age_works_at_any_value() {
    let (mut fixture, _) = four_segments();
    for huge in [Duration::from_millis(i64::MAX.unsigned_abs()), Duration::MAX] {
        fixture.policy.retention = Some(huge);
        assert_eq!(fixture.plan().log_start, None);
    }
    // The last record of the second segment is 21 ms old. As in the local log, it must be older than the limit.
    fixture.policy.retention = Some(Duration::from_millis(21));
    assert_eq!(fixture.plan().log_start, Some(Offset(10)));
}

#[test]
fn kafka_19425_19530_dead_store_shows_as_lag_and_drops_nothing() {
    let mut fixture = Fixture::new();
    (fixture.policy.retention, fixture.policy.retention_bytes) = (Some(Duration::ZERO), Some(0));
    fixture.remote.is_down.set(true);
    for count in 1..4 {
        fixture.append_segments(1, 10, 30);
        let plan = fixture.plan();
        assert!(fixture.copy(&plan).is_err());
        fixture.apply_local_retention().unwrap();
        assert_eq!(
            (plan.stats.copy_lag_segments, fixture.log().local_log_start_offset()),
            (count, Offset(0))
        );
    }
}

#[test]
fn kafka_17980_19523_19599_missing_metadata_is_an_error_and_copies_continue() {
    let (mut fixture, _) = four_segments();
    fixture.remote.catalog.take();
    fixture.restart(fixture.storage.kill());
    fixture.append_segments(1, 10, 30);
    let plan = fixture.plan();
    assert_eq!(
        (plan.log_start, plan.copy, plan.stats.missing_offsets),
        (None, Some(Offset(40)), 40)
    );
    assert_eq!(
        Consumer::new(1 << 20).read(&mut fixture, 7, 100),
        Err(ReadError::Missing(Offset(7)))
    );
}

#[test]
fn deletion_of_a_later_segment_does_not_explain_a_gap() {
    let (mut fixture, _) = four_segments();
    let mut plan = fixture.plan();
    plan.delete = vec![fixture.segments().iter().nth(2).unwrap().clone()];
    fixture.delete(&plan).unwrap();
    let plan = fixture.plan();
    assert_eq!((plan.log_start, plan.stats.missing_offsets), (None, 10));
}

#[test]
fn copies_are_not_relied_on_while_a_deletion_from_before_enabling_may_arrive() {
    let mut fixture = Fixture::new();
    fixture.append_segments(1, 10, 30);
    fixture.copy_all();
    (fixture.policy.mode, fixture.policy.upload_timeout) = (Mode::Disabled, MINUTE);
    let deletion = fixture.plan();
    fixture.policy.mode = Mode::Enabled;
    fixture.tier();
    assert_eq!(fixture.log().local_log_start_offset(), Offset(0));
    fixture.delete(&deletion).unwrap();
    fixture.advance(MINUTE);
    fixture.tier();
    assert_eq!(
        (fixture.plan().stats.missing_offsets, fixture.log().local_log_start_offset()),
        (0, Offset(10))
    );
    assert_eq!(fixture.log().log_start_offset(), Offset(0));
}

#[test]
fn lost_leader_epochs_are_restored_from_the_catalog() {
    let (mut fixture, _) = four_segments();
    fixture.restart(fixture.storage.kill());
    fixture.append_segments(2, 10, 30);
    fixture.tier();
    let epochs = fixture.log().leader_epochs().to_vec();
    fixture.storage.remove_file(Path::new("/data/t-0/leader-epoch-checkpoint")).unwrap();
    fixture.restart(fixture.storage.kill());
    assert_eq!([fixture.plan().log_start, fixture.plan().log_start], [None, None]);
    assert_eq!(fixture.log().leader_epochs()[..2], epochs);
}

#[test]
fn lost_leader_epochs_and_lost_metadata_expire_nothing() {
    let (mut fixture, _) = four_segments();
    let catalog = fixture.remote.catalog.take();
    fixture.storage.remove_file(Path::new("/data/t-0/leader-epoch-checkpoint")).unwrap();

    // The second recovery finds a valid checkpoint.
    for _ in 0..2 {
        fixture.restart(fixture.storage.kill());
        fixture.append_segments(1, 10, 30);
        fixture.log().flush().unwrap();

        let plan = fixture.plan();
        assert_eq!((plan.log_start, plan.stats.missing_offsets), (None, 40));
    }

    fixture.remote.catalog.replace(catalog);
    fixture.plan();
    assert!(Consumer::new(1 << 20).read(&mut fixture, 7, 100).is_ok());

    fixture.log().flush().unwrap();
    fixture.restart(fixture.storage.kill());
    assert!(!fixture.log().has_lost_leader_epochs());
}

#[test]
fn empty_epoch_checkpoint_counts_as_lost() {
    let (mut fixture, _) = four_segments();
    fixture.remote.catalog.take();
    fixture.storage.replace_small(Path::new("/data/t-0/leader-epoch-checkpoint"), &[]).unwrap();

    fixture.restart(fixture.storage.kill());
    assert!(fixture.log().has_lost_leader_epochs());
}

#[test]
fn outdated_log_start_offset_does_not_revive_discarded_records() {
    let mut fixture = Fixture::new();
    fixture.restart(fixture.storage.kill());
    fixture.append_segments(3, 10, 30);
    fixture.tier();
    fixture.replica.delete_records(Offset(10)).unwrap();
    let plan = fixture.plan();
    fixture.add_foreign(0..15, &[(0, 0)], 1);
    fixture.delete(&plan).unwrap();
    fixture.append_segments(1, 10, 30);
    fixture.log().flush().unwrap();
    // The leader epochs start at offset 10, but the checkpoint of the log start offset is lost.
    fixture.restart(fixture.storage.kill());
    assert_eq!(fixture.log().log_start_offset(), Offset(0));
    assert_eq!(fixture.plan().log_start, Some(Offset(10)));
}

#[test]
fn deleted_records_that_were_never_copied_leave_no_gap_after_a_crash() {
    let (mut fixture, _) = four_segments();
    fixture.append_segments(3, 10, 30);
    fixture.log().flush().unwrap();
    fixture.replica.delete_records(Offset(65)).unwrap();
    fixture.apply_local_retention().unwrap();
    fixture.restart(fixture.storage.crash(CrashMode::Nothing));
    assert_eq!(fixture.plan().log_start, Some(Offset(60)));
    fixture.tier();
    assert_eq!(
        (fixture.plan().stats.missing_offsets, fixture.log().local_log_start_offset()),
        (0, Offset(70))
    );
}

#[test]
fn open_transaction_and_copy_lag_delay_the_copy() {
    let mut fixture = Fixture::new();
    fixture.append(Some(1), 30);
    fixture.roll();
    assert_eq!(fixture.plan().copy, None);
    fixture.end_transaction(1, true);
    (fixture.policy.copy_lag, fixture.policy.copy_lag_bytes) = (Some(MINUTE), Some(1000));
    assert_eq!(fixture.plan().copy, None);
    fixture.append(None, 1000);
    assert_eq!(fixture.plan().copy, Some(Offset(0)));
    fixture.policy.copy_lag_bytes = None;
    assert_eq!(fixture.plan().copy, None);
    fixture.advance(MINUTE);
    assert_eq!(fixture.plan().copy, Some(Offset(0)));
    fixture.policy.mode = Mode::CopyDisabled;
    assert_eq!(fixture.plan().copy, None);
}

#[test]
fn leader_keeps_the_segments_of_later_leaders() {
    let (mut fixture, _) = four_segments();
    fixture.add_foreign(0..10, &[(5, 0)], 1);
    fixture.replica.delete_records(Offset(10)).unwrap();
    assert_eq!(fixture.plan().delete.len(), 1);
    fixture.policy.mode = Mode::Disabled;
    assert_eq!(fixture.plan().delete.len(), 4);
}

#[test]
fn unknown_segment_in_a_gap_of_the_catalog_is_not_marked_as_superseded() {
    let mut fixture = Fixture::new();
    fixture.add_foreign(0..10, &[(0, 0)], 1);
    fixture.add_foreign(20..30, &[(0, 20)], 1);

    let id = Uuid::from_parts(9, 9);
    let keys = [5, 10, 20].map(|start| format!("t-{id}/0/{start:020}-{id}.rsm-manifest"));
    assert_eq!(
        MarkerChanges::find(&keys, &fixture.segments()).write,
        [format!("{}.superseded", keys[2])]
    );
}
