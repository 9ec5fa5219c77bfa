//! Replication using only this crate's functions: leader epochs show where logs diverge, and truncation makes them
//! equal again (KIP-101, KIP-279, KIP-320).

use crate::common::{
    Log, client_batch, config, create, read_offsets, read_values, reopen, truncation_offset,
    wall_time,
};
use ottla_log::{AppendError, EpochEnd, LogConfig};
use ottla_record::{BatchBuilder, Compression};
use ottla_types::{LeaderEpoch, Offset, Timestamp};

fn append_as_leader(log: &mut Log, epoch: u32, values: &[&str]) {
    log.start_epoch(LeaderEpoch(epoch));
    for value in values {
        log.append(&client_batch(log, &[value]), LeaderEpoch(epoch), wall_time(5))
            .expect("appends");
    }
}

/// The batches starting at offset `from`, as a leader sends them.
fn fetch_from(leader: &mut Log, from: u64) -> bytes::Bytes {
    let end = leader.end_offset();
    leader.read_bytes(Offset(from), 1 << 20, end).expect("reads")
}

#[test]
fn truncation_removes_an_epoch_without_records() {
    let (_, mut old) = create(config());
    let (_, mut new) = create(config());
    append_as_leader(&mut new, 1, &["a", "b"]);
    let both = fetch_from(&mut new, 0);
    old.append_as_follower(both, LeaderEpoch(1), wall_time(5)).unwrap();
    // The old leader begins epoch 2 but appends nothing; the new leader has more records of epoch 1.
    old.start_epoch(LeaderEpoch(2));
    append_as_leader(&mut new, 1, &["c"]);
    new.start_epoch(LeaderEpoch(3));
    let epoch_end = new.end_offset_for_epoch(old.latest_epoch().unwrap()).unwrap();
    assert_eq!(epoch_end, EpochEnd { epoch: LeaderEpoch(1), end_offset: Offset(3) });
    assert_eq!(truncation_offset(&old, epoch_end), Offset(2));
    assert_eq!(old.truncate_to(epoch_end.end_offset).unwrap(), Offset(2));
    assert_eq!(old.latest_epoch(), Some(LeaderEpoch(1)), "KAFKA-10706");
    old.append_as_follower(fetch_from(&mut new, 2), LeaderEpoch(3), wall_time(5)).unwrap();
    assert_eq!(old.epoch_at(Offset(2)), Some(LeaderEpoch(1)));
    assert_eq!(read_values(&mut old), ["a", "b", "c"]);
}

#[test]
fn follower_skips_batches_above_its_current_leader_epoch() {
    let (_, mut leader) = create(config());
    let (_, mut follower) = create(config());
    append_as_leader(&mut leader, 1, &["a", "b"]);
    append_as_leader(&mut leader, 2, &["c"]);
    // The response to a fetch in epoch 1 was read after the next epoch had begun (KAFKA-18723).
    let late = fetch_from(&mut leader, 0);
    let info =
        follower.append_as_follower(late.clone(), LeaderEpoch(1), wall_time(5)).unwrap().unwrap();
    assert_eq!((info.last_offset, follower.latest_epoch()), (Offset(1), Some(LeaderEpoch(1))));
    let rest = late.slice(info.bytes..);
    assert_eq!(
        follower.append_as_follower(rest.clone(), LeaderEpoch(1), wall_time(5)).unwrap(),
        None
    );
    follower.append_as_follower(rest, LeaderEpoch(2), wall_time(5)).unwrap();
    assert_eq!(read_values(&mut follower), ["a", "b", "c"]);
}

#[test]
fn follower_replicates_a_log_that_starts_mid_batch() {
    let (_, mut leader) = create(config());
    leader.append(&client_batch(&leader, &["a", "b", "c"]), LeaderEpoch(1), wall_time(5)).unwrap();
    leader.delete_records(Offset(1), Offset(3)).unwrap();
    let (_, mut follower) = create(config());
    follower.truncate_fully(leader.log_start_offset(), wall_time(5)).unwrap();
    let batch = fetch_from(&mut leader, 1);
    let result = follower.append_as_follower(batch.clone(), LeaderEpoch(1), wall_time(5));
    let Err(AppendError::UnexpectedOffset { first, end }) = result else { panic!("{result:?}") };
    assert_eq!((first, end), (Offset(0), Offset(1)));
    follower.truncate_fully(first, wall_time(5)).unwrap();
    follower.append_as_follower(batch, LeaderEpoch(1), wall_time(5)).unwrap();
    follower.delete_records(leader.log_start_offset(), Offset(3)).unwrap();
    assert_eq!(read_offsets(&mut follower), [1, 2]);
    assert_eq!(follower.epoch_at(Offset(1)), Some(LeaderEpoch(1)));
}

#[test]
fn truncation_below_the_log_start_truncates_fully() {
    let (storage, mut log) = create(config());
    append_as_leader(&mut log, 1, &["a", "b", "c", "d"]);
    log.flush().unwrap();
    log.delete_records(Offset(3), Offset(4)).unwrap();
    assert_eq!(log.truncate_to(Offset(2)).unwrap(), Offset(2));
    assert_eq!((log.log_start_offset(), log.latest_epoch()), (Offset(2), None));
    append_as_leader(&mut log, 2, &["e"]);
    log.flush().unwrap();
    let (mut log, _) = reopen(&storage, log.config(), false, 2);
    assert_eq!(read_offsets(&mut log), [2]);
}

#[test]
fn relative_offset_overflow_rolls_a_new_segment() {
    let (storage, mut log) = create(LogConfig { compact: true, ..config() });
    let distant_batches = [0, 3 << 31, (3 << 31) + 1].map(|base| {
        let mut batch = BatchBuilder::new(Compression::None)
            .base_offset(Offset(base))
            .leader_epoch(LeaderEpoch(1));
        batch.push_pair(Timestamp(1), Some(b"k"), Some(b"v"));
        batch.build().unwrap()
    });
    log.append_as_follower(distant_batches.concat().into(), LeaderEpoch(1), wall_time(5)).unwrap();
    assert_eq!(log.segment_count(), 2);
    assert_eq!(read_offsets(&mut log), [0, 3 << 31, (3 << 31) + 1]);
    log.flush().unwrap();
    let (mut log, _) = reopen(&storage, log.config(), false, 1);
    assert_eq!(read_offsets(&mut log).len(), 3);
}

#[test]
fn truncation_in_a_compacted_log_ends_where_recovery_does() {
    for to in 0..10 {
        let (storage, mut log) = create(LogConfig { compact: true, ..config() });
        let batches = [2, 3, 6, 9].map(|base| {
            let mut batch = BatchBuilder::new(Compression::None)
                .base_offset(Offset(base))
                .leader_epoch(LeaderEpoch(1));
            batch.push_pair(Timestamp(1), Some(b"k"), Some(b"v"));
            batch.build().unwrap()
        });
        log.append_as_follower(batches.concat().into(), LeaderEpoch(1), wall_time(5)).unwrap();
        log.flush().unwrap();
        let end = log.truncate_to(Offset(to)).unwrap();
        assert!(end <= Offset(to), "{end} is after {to}");
        log.flush().unwrap();
        assert_eq!(reopen(&storage, log.config(), false, end.0).0.end_offset(), end);
    }
}
