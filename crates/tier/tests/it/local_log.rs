//! A tiered log on its disk: power loss at every step, corruption, and moves between directories.

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::CrashMode;
use ottla_log::{LocalRetention, LogConfig, Relocation, Storage as _, StorageFile as _};
use ottla_tier::JobError;
use ottla_types::{LeaderEpoch, Offset, Uuid};

use crate::fixture::{Consumer, Fixture, START, partition, recover, try_recover};

/// Producer 1 has a transaction from offset 0 that is aborted in the fourth segment, and producer 2 a committed one.
fn log_with_long_transaction() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.append(Some(1), 30);
    fixture.append(Some(2), 30);
    fixture.end_transaction(2, true);
    fixture.append_segments(3, 2, 30);
    fixture.end_transaction(1, false);
    fixture.log().flush().unwrap();
    fixture
}

/// Runs `operation` with a power loss at each of its steps, and passes what each kind of crash leaves to `check`.
fn at_every_power_loss(
    prepare: impl Fn() -> Fixture,
    operation: impl Fn(&mut Fixture) -> bool,
    check: impl Fn(&mut ottla_log::PartitionLog<ottla_log::storage::SimStorage>),
) {
    for step in 1.. {
        let mut fixture = prepare();
        fixture.storage.lose_power_at_step(fixture.storage.crash_point_count() + step);
        let is_complete = operation(&mut fixture);
        let random = (0..12).map(|seed| CrashMode::Blocks { seed, size: 512 });
        for mode in random.chain([
            CrashMode::Nothing,
            CrashMode::Everything,
            CrashMode::Names,
            CrashMode::Content,
        ]) {
            check(&mut recover(&Arc::new(fixture.storage.crash(mode))));
        }
        if is_complete {
            return assert!(5 < step);
        }
    }
}

#[test]
fn local_retention_survives_power_loss_at_every_step() {
    let prepare = || {
        let mut fixture = log_with_long_transaction();
        fixture.copy_all();
        // It must be rebuilt before the records that it is derived from are deleted.
        fixture.storage.remove_file(Path::new("/data/t-0/00000000000000000007.snapshot")).unwrap();
        fixture
    };
    at_every_power_loss(
        prepare,
        |fixture| fixture.apply_local_retention().is_ok(),
        |log| {
            assert_eq!(
                (log.log_start_offset(), log.end_offset(), log.producer_count()),
                (Offset(0), Offset(10), 2)
            );
            assert!(log.epoch_at(Offset(0)).is_some());
            assert_eq!(log.aborted_between(Offset(0), Offset(1)).unwrap().len(), 1);
            for offset in (log.local_log_start_offset().0..10).map(Offset) {
                assert_eq!(log.read(offset, 1, Offset(10), true).unwrap().first_offset, offset);
            }
        },
    );
}

#[test]
fn lost_start_snapshot_exposes_no_aborted_record() {
    let mut fixture = log_with_long_transaction();
    fixture.tier();
    let remove = |suffix: &str| {
        fixture.storage.remove_file(Path::new(&format!("/data/t-0/{:020}.{suffix}", 9))).unwrap()
    };
    remove("snapshot");
    let aborted = recover(&fixture.storage).aborted_between(Offset(0), Offset(1)).unwrap();
    assert_eq!(aborted.iter().map(|it| it.first_offset).collect::<Vec<_>>(), [Offset(0)]);
    ["index", "timeindex", "txnindex"].into_iter().for_each(remove);
    let error = try_recover(&fixture.storage).err().unwrap().to_string();
    assert!(error.contains("aborted records in remote storage"), "{error}");
}

#[test]
fn later_segment_without_its_indexes_exposes_no_aborted_record() {
    // The local segments start at 5, 7, 9 and 10. The abort marker is at offset 9.
    let recover_without = |files: &[(u64, &str)]| {
        let mut fixture = log_with_long_transaction();
        fixture.roll();
        fixture.copy_all();

        let deleted = fixture.replica.log_mut().delete_local_segment(fixture.now.wall, Offset(10));
        deleted.unwrap().unwrap().remove().unwrap();

        for (base, suffix) in files {
            let path = format!("/data/t-0/{base:020}.{suffix}");
            fixture.storage.remove_file(Path::new(&path)).unwrap();
        }
        try_recover(&fixture.storage)
    };

    let mut files = vec![(5, "snapshot"), (7, "snapshot"), (9, "index"), (9, "txnindex")];
    let aborted = recover_without(&files).unwrap().aborted_between(Offset(0), Offset(1)).unwrap();
    assert_eq!(Vec::from_iter(aborted.iter().map(|it| it.first_offset)), [Offset(0)]);

    files.push((9, "snapshot"));
    let error = recover_without(&files).err().unwrap().to_string();
    assert!(error.contains("segment 9") && error.contains("--accept-damage"), "{error}");
}

#[test]
fn skipping_remote_records_survives_power_loss_at_every_step() {
    let mut source = log_with_long_transaction();
    source.tier();
    let states: Vec<_> = source
        .segments()
        .iter()
        .map(|segment| {
            let state = Consumer::new(1 << 20).wait(&source, |reader, _| {
                reader.restart_state(&partition(), segment, source.now.mono)
            });
            state.unwrap().into_imported(LeaderEpoch(0))
        })
        .collect();
    let skip = |fixture: &mut Fixture, at: usize| {
        fixture.log().skip_remote_records(Offset(0), states[at].clone(), START).is_ok()
    };
    let prepare = || {
        let mut fixture = Fixture::new();
        assert!(skip(&mut fixture, 0));
        fixture
    };
    at_every_power_loss(
        prepare,
        |fixture| skip(fixture, 2),
        |log| {
            assert!([5, 9].contains(&log.end_offset().0), "{}", log.end_offset());
            assert_eq!(
                (log.epoch_at(Offset(0)), log.first_open_transaction()),
                (Some(LeaderEpoch(0)), Some(Offset(0)))
            );
        },
    );
}

#[test]
fn restart_after_a_remote_segment_survives_power_loss_at_every_step() {
    let mut leader = log_with_long_transaction();
    leader.tier();
    let segments = leader.segments();
    let segment = segments.iter().nth(2).unwrap();
    let state = Consumer::new(1 << 20)
        .wait(&leader, |reader, _| reader.restart_state(&partition(), segment, leader.now.mono))
        .unwrap();
    let prepare = || {
        let mut follower = Fixture::new();
        follower.append(Some(3), 30);
        follower.end_transaction(3, true);
        follower.roll();
        follower.tier();
        follower.append_segments(2, 1, 30);
        follower.log().flush().unwrap();
        follower
    };
    let restart = |follower: &mut Fixture| {
        follower.log().restart_after_remote(Offset(0), state.clone(), START).is_ok()
    };
    at_every_power_loss(prepare, restart, |log| {
        let producers: Vec<_> =
            log.describe_producers().iter().map(|it| it.producer_id.0).collect();
        let found = (producers, log.first_open_transaction(), log.epoch_at(Offset(0)).is_some());
        match log.end_offset().0 {
            0 => assert_eq!(found, (vec![], None, false)),
            9 => assert_eq!(found, (vec![1, 2], Some(Offset(0)), true)),
            _ => assert_eq!(found, (vec![3], None, true)),
        }
    });
}

#[test]
fn kafka_16711_move_keeps_the_remote_records_and_their_aborts() {
    let mut fixture = log_with_long_transaction();
    fixture.tier();
    let (storage, log) = (fixture.storage.clone(), fixture.log());
    storage.create_dir(Path::new("/other")).unwrap();
    let relocation =
        Relocation::begin(log, storage, Path::new("/other"), Uuid([3; 16]), START).unwrap();
    relocation.replace_current_log(log, Uuid([4; 16]), START).unwrap();
    assert_eq!(
        (log.dir(), log.log_start_offset(), log.local_log_start_offset()),
        (Path::new("/other/t-0"), Offset(0), Offset(9))
    );
    assert_eq!(Consumer::new(1 << 20).read(&mut fixture, 0, 1).unwrap().aborted.len(), 1);
}

#[test]
fn move_keeps_deleted_remote_records_deleted_and_their_aborts_indexed() {
    let mut fixture = log_with_long_transaction();
    fixture.tier();

    let storage = fixture.storage.clone();
    let log = fixture.log();
    log.delete_records(Offset(9), Offset(9)).unwrap();

    storage.create_dir(Path::new("/other")).unwrap();
    let relocation =
        Relocation::begin(log, storage, Path::new("/other"), Uuid([3; 16]), START).unwrap();
    relocation.replace_current_log(log, Uuid([4; 16]), START).unwrap();

    assert!(!log.restore_start_before_tiering(Offset::ZERO, false));
    assert_eq!(log.log_start_offset(), Offset(9));
    assert!(!log.has_lost_leader_epochs());
    assert_eq!(log.aborted_between(Offset(9), log.end_offset()).unwrap().len(), 1);
}

#[test]
fn move_keeps_the_aborts_wherever_the_local_log_starts() {
    for start in (1..=9).map(Offset) {
        for is_lowered in [false, true] {
            let mut fixture = log_with_long_transaction();
            let storage = fixture.storage.clone();
            let log = fixture.log();
            let aborted = log.aborted_between(Offset(9), log.end_offset()).unwrap();

            log.delete_records(start, Offset(9)).unwrap();
            if is_lowered {
                log.lower_log_start_offset(Offset::ZERO);
            }
            let log_start = log.log_start_offset();

            storage.create_dir(Path::new("/other")).unwrap();
            let relocation =
                Relocation::begin(log, storage, Path::new("/other"), Uuid([3; 16]), START).unwrap();
            relocation.replace_current_log(log, Uuid([4; 16]), START).unwrap();

            let moved = log.aborted_between(Offset(9), log.end_offset()).unwrap();
            assert_eq!(moved, aborted, "start {start}, lowered: {is_lowered}");
            assert_eq!(log.log_start_offset(), log_start);
        }
    }
}

#[test]
fn moved_log_remembers_that_its_epochs_were_lost() {
    let mut fixture = log_with_long_transaction();
    fixture.tier();
    fixture.remote.catalog.take();
    fixture.storage.remove_file(Path::new("/data/t-0/leader-epoch-checkpoint")).unwrap();
    fixture.restart(fixture.storage.kill());

    let storage = fixture.storage.clone();
    let log = fixture.log();
    storage.create_dir(Path::new("/other")).unwrap();
    let relocation =
        Relocation::begin(log, storage, Path::new("/other"), Uuid([3; 16]), START).unwrap();
    relocation.replace_current_log(log, Uuid([4; 16]), START).unwrap();

    assert_eq!(fixture.plan().log_start, None);
}

#[test]
fn corrupt_segment_is_not_copied() {
    // The base offset, the leader epoch and a record of the second batch.
    for position in [98 + 7, 98 + 15, 98 + 80] {
        let mut fixture = Fixture::new();
        fixture.append_segments(1, 3, 30);
        let file = fixture.storage.open(Path::new("/data/t-0/00000000000000000000.log")).unwrap();
        assert_eq!(file.len().unwrap(), 3 * 98);
        file.write_at(&[&[9]], position).unwrap();
        let plan = fixture.plan();
        assert!(matches!(fixture.copy(&plan), Err(JobError::Local(_))), "{position}");
        assert!(fixture.segments().is_empty());
    }
}

#[test]
fn segment_with_a_corrupt_transaction_index_is_not_copied() {
    // The producer id and the last offset.
    for position in [9, 25] {
        let mut fixture = Fixture::new();
        fixture.append(Some(1), 30);
        fixture.append(None, 30);
        fixture.end_transaction(1, false);
        fixture.roll();
        fixture.log().flush().unwrap();
        let storage = fixture.storage.kill();
        let index = storage.open(Path::new("/data/t-0/00000000000000000000.txnindex")).unwrap();
        index.write_at(&[&[u8::from(position == 9) * 7]], position).unwrap();
        fixture.restart(storage);
        let plan = fixture.plan();
        // Recovery may have rebuilt the index.
        match fixture.copy(&plan) {
            Ok(_) => {
                fixture.tier();
                let aborted = Consumer::new(1 << 20).read(&mut fixture, 0, 1000).unwrap().aborted;
                assert_eq!((aborted[0].producer_id.0, aborted[0].last_offset), (1, Offset(2)));
            }
            Err(error) => assert!(matches!(error, JobError::Local(_)), "{error}"),
        }
    }
}

#[test]
fn without_copies_total_retention_applies_locally() {
    let mut fixture = Fixture::new();
    fixture.append_segments(1, 10, 30);
    fixture.tier();
    fixture.append_segments(2, 10, 30);
    let mut retention = LocalRetention::default();
    retention.is_copy_disabled = true;
    fixture.log().set_tiering(Some(retention));
    fixture
        .log()
        .set_config(Arc::new(LogConfig { retention_bytes: Some(900), ..LogConfig::default() }));
    fixture.apply_local_retention().unwrap();
    assert_eq!(
        (fixture.log().log_start_offset(), fixture.log().local_log_start_offset()),
        (Offset(20), Offset(20))
    );
}
