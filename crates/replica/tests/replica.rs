//! Tests one replica on a simulated disk: the effects of its state transitions, and what they reject.
#![allow(clippy::unwrap_used, reason = "test code: a panic is how it fails")]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_log::storage::SimStorage;
use ottla_log::{AppendOrigin, LogConfig, PartitionLog};
use ottla_record::{BatchBuilder, Compression};
use ottla_replica::{
    Assignment, Changes, Durability, EpochEnd, FollowError, FollowerFetch, IsrRules, Leader,
    LeaderFetchResponse, PositionCheck, Replica, Replication, RoleChange, Settings, TruncateError,
};
use ottla_types::{
    LeaderEpoch, MonoTime, NodeId, Offset, PartitionEpoch, Timestamp, TopicPartition, WallTime,
};

const NOW: WallTime = WallTime::from_millis(1);

/// Metadata as seen by node 1, with all replicas in the ISR.
fn led_by(leader: Option<u32>, epoch: u32, replicas: &[u32]) -> Replication {
    let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(epoch),
        replicas: replicas.clone(),
        isr: replicas,
        recovering: false,
    };
    Replication { own: NodeId(1), leader: leader.map(NodeId), assignment }
}

fn replica(replication: &Replication) -> Replica<SimStorage> {
    let (disk, config) = (Arc::new(SimStorage::new()), Arc::new(LogConfig::default()));
    let name = TopicPartition::parse("t-0").unwrap();
    let log = PartitionLog::create(disk, Path::new("data"), name, None, Offset(0), config, NOW);
    let rules = IsrRules { min_isr: 2, lag_max: Duration::from_secs(30) };
    let settings = Settings { rules, durability: Durability::Fsync, flush_messages: None };
    Replica::new(log.unwrap(), replication, settings, None, MonoTime::ZERO)
}

fn batch(epoch: u32, records: usize) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Compression::None).leader_epoch(LeaderEpoch(epoch));
    (0..records).for_each(|_| builder.push_pair(Timestamp(1), None, Some(b"x")));
    builder
}

fn append(replica: &mut Replica<SimStorage>, records: usize) -> Changes {
    let records = batch(0, records).build().unwrap();
    let prepared = replica.log().config().prepare(records, AppendOrigin::Client, NOW).unwrap();
    let (results, changes) = replica.append(&[prepared], NOW).unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    changes
}

fn sync(replica: &mut Replica<SimStorage>) -> Changes {
    let job = replica.log_mut().prepare_flush().unwrap();
    let outcome = job.run();
    replica.complete_flush(job, outcome).unwrap()
}

fn fetch(replica: &mut Replica<SimStorage>, node: u32, offset: u64) -> Changes {
    let (node, offset, log_start) = (NodeId(node), Offset(offset), Offset(0));
    let fetched = FollowerFetch { node, broker_epoch: None, offset, log_start, eligible: true };
    replica.on_follower_fetch(&fetched, MonoTime::from_millis(1)).unwrap()
}

#[test]
fn records_are_committed_once_all_replicas_have_them() {
    let mut leader = replica(&led_by(Some(1), 1, &[1, 2]));
    let appended = append(&mut leader, 3);
    assert_eq!(
        (appended.grown, appended.committed, appended.durable),
        (true, None, Some(Offset(0)))
    );
    assert_eq!(fetch(&mut leader, 2, 3).committed, None, "the leader has not synced them");
    assert_eq!(sync(&mut leader).committed, Some(Offset(3)));
    assert_eq!(leader.delete_records(Offset(2)).unwrap(), Offset(2));
    assert!(leader.delete_records(Offset(4)).is_err());
}

#[test]
fn running_sync_commits_last_records_after_sole_replica_loses_leadership() {
    let mut sole_replica = replica(&led_by(Some(1), 1, &[1]));
    let _ = append(&mut sole_replica, 2);
    let (role_change, _) = sole_replica.apply_metadata(&led_by(None, 2, &[1]), MonoTime::ZERO);
    assert_eq!(role_change, RoleChange::Follows { led: true });
    assert!(sole_replica.may_commit());
    assert_eq!(sync(&mut sole_replica).committed, Some(Offset(2)));
    // Everything is committed now, so producers have nothing more to wait for.
    let _ = sole_replica.apply_metadata(&led_by(None, 3, &[1]), MonoTime::ZERO);
    assert!(!sole_replica.may_commit());
}

#[test]
fn follower_truncates_only_after_resetting_its_recovery_point() {
    let mut follower = replica(&led_by(Some(1), 1, &[1, 2]));
    let _ = append(&mut follower, 4);
    let _ = sync(&mut follower);
    let _ = follower.apply_metadata(&led_by(Some(2), 2, &[1, 2]), MonoTime::ZERO);
    let sent = follower.position(NodeId(2)).unwrap();
    let leader_epoch_end = EpochEnd { epoch: LeaderEpoch(1), end: Offset(0) };
    let to = follower.truncation_point(leader_epoch_end);
    assert_eq!(to, Offset(0));
    assert_eq!(follower.recovery_point(), Offset(4));
    assert!(matches!(follower.truncate(&sent, to, NOW), Err(TruncateError::Moved)));
    follower.begin_truncation();
    assert_eq!(follower.recovery_point(), Offset(0));
    let truncated = follower.truncate(&sent, to, NOW).unwrap();
    assert_eq!((truncated.before, truncated.end, truncated.lost), (Offset(4), Offset(0), 0));
    assert!(
        matches!(follower.truncate(&sent, to, NOW), Err(TruncateError::Moved)),
        "the log end offset has changed"
    );
}

#[test]
fn follower_applies_records_high_watermark_and_log_start() {
    let mut follower = replica(&led_by(Some(2), 1, &[1, 2]));
    let fetched = LeaderFetchResponse {
        high_watermark: Some(Offset(9)),
        log_start: Some(Offset(2)),
        records: batch(1, 4).build().unwrap(),
    };
    let sent = follower.position(NodeId(2)).unwrap();
    let changes = follower.append_from_leader(&sent, fetched.clone(), NOW).unwrap();
    assert_eq!((changes.grown, changes.committed), (true, Some(Offset(4))));
    assert_eq!((changes.log_start, follower.role().lag()), (Some(Offset(2)), 5));
    let stale = follower.append_from_leader(&sent, fetched, NOW);
    assert!(matches!(stale, Err(FollowError::Moved)), "{stale:?}");
}

#[test]
fn leader_reports_diverging_epoch() {
    let mut leader = replica(&led_by(Some(1), 1, &[1, 2]));
    let _ = append(&mut leader, 3);
    let _ = leader.apply_metadata(&led_by(Some(1), 4, &[1, 2]), MonoTime::ZERO);
    let _ = append(&mut leader, 1);
    let check =
        |offset, epoch| leader.check_fetch_position(Offset(offset), Some(LeaderEpoch(epoch)));
    let epoch_end = EpochEnd { epoch: LeaderEpoch(1), end: Offset(3) };
    assert_eq!(check(3, 1), PositionCheck::Within);
    assert_eq!(check(5, 2), PositionCheck::Diverging(epoch_end));
    assert_eq!(leader.check_fetch_position(Offset(5), None), PositionCheck::Outside);
}

#[test]
fn follower_that_keeps_up_under_continuous_load_can_join_the_isr() {
    let rules = IsrRules { min_isr: 1, lag_max: Duration::from_secs(30) };
    let assignment = Assignment {
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
        replicas: vec![NodeId(1), NodeId(2)],
        isr: vec![NodeId(1)],
        recovering: false,
    };
    // Each fetch reaches the log end of the previous one. After a long pause, that does not show that it keeps up.
    for (interval, high_watermark, joins) in [(10, 10, true), (5_000, 20, false)] {
        let mut leader = Leader::new(NodeId(1), &assignment, Offset::ZERO, MonoTime::ZERO);
        for (offset, millis) in [(0, 1), (10, 1 + interval)] {
            let fetch = FollowerFetch {
                node: NodeId(2),
                broker_epoch: None,
                offset: Offset(offset),
                log_start: Offset::ZERO,
                eligible: true,
            };
            let now = MonoTime::from_millis(millis);
            leader.on_follower_fetch(&fetch, Offset(offset + 10), now).unwrap();
        }
        assert_eq!(leader.high_watermark(Offset(20), &rules), Some(Offset(high_watermark)));
        assert_eq!(leader.expand(Offset(high_watermark)), joins);
    }
}
