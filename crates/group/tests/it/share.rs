//! Share groups: members and epochs, share coordinator work, failed appends, and replay.

use std::time::Duration;

use ottla_group::{
    ConsumerGroupHeartbeatResponse, Epoch, GroupConfig, GroupError, PartitionSet, Request,
    Response, ShareHeartbeat, ShareRequest, ShareResponse, ShareStatePartitions,
};
use ottla_testkit::scaled;
use ottla_types::PartitionIndex;

use crate::harness::{Harness, topic_id};

fn share_harness() -> Harness {
    let mut config = GroupConfig::default();
    (config.share.assignment_interval, config.share_group_size_max) = (Duration::ZERO, 2);
    Harness::new(config)
}

impl Harness {
    fn send_share_request(&mut self, request: ShareRequest) -> Result<ShareResponse, GroupError> {
        let Response::Share(result) = self.handle(Request::Share("g".into(), request)) else {
            panic!("expected a share group response")
        };
        result.map_err(|rejected| rejected.error)
    }

    /// Sends a heartbeat and reports its state initialization as done. Returns the member's epoch and partitions.
    fn heartbeat_and_complete(
        &mut self,
        member: &str,
        epoch: i32,
    ) -> Result<(i32, Vec<u32>), GroupError> {
        let (response, work) = self.heartbeat(member, epoch)?;
        self.complete_initialization(&work)?;
        Ok((
            response.epoch.0,
            response.assignment.into_iter().flatten().flat_map(|it| it.1).map(|it| it.0).collect(),
        ))
    }

    fn heartbeat(
        &mut self,
        member: &str,
        epoch: i32,
    ) -> Result<(ConsumerGroupHeartbeatResponse, ShareStatePartitions), GroupError> {
        let (client_id, client_host) = Default::default();
        let heartbeat = ShareHeartbeat {
            member: member.into(),
            epoch: Epoch(epoch),
            rack: None,
            topics: Some(vec!["t".into()]),
            client_id,
            client_host,
        };
        let ShareResponse::Heartbeat(response, work) =
            self.send_share_request(ShareRequest::Heartbeat(Box::new(heartbeat)))?
        else {
            panic!("expected a heartbeat response")
        };
        Ok((response, work))
    }

    fn send_state_request(
        &mut self,
        request: ShareRequest,
    ) -> Result<ShareStatePartitions, GroupError> {
        let ShareResponse::Work(work) = self.send_share_request(request)? else {
            panic!("expected a work response")
        };
        Ok(work)
    }

    /// Reports that `work` succeeded for all its partitions. Returns the partitions for which a later initialization
    /// has superseded `work`.
    fn complete_initialization(
        &mut self,
        work: &ShareStatePartitions,
    ) -> Result<PartitionSet, GroupError> {
        let (work, done) = (work.clone(), work.partitions.clone());
        Ok(self.send_state_request(ShareRequest::CompleteInitialization { work, done })?.partitions)
    }

    fn initialized_partitions(&mut self) -> PartitionSet {
        self.send_state_request(ShareRequest::Partitions)
            .expect("the group should exist")
            .partitions
    }

    pub(crate) fn delete_group(&mut self) -> Option<Result<(), GroupError>> {
        let Response::DeleteGroups(mut all) = self.handle(Request::DeleteGroups(vec!["g".into()]))
        else {
            return None;
        };
        all.pop().map(|it| it.1)
    }
}

#[test]
fn members_are_assigned_only_initialized_partitions() {
    let mut harness = share_harness();
    assert_eq!(harness.heartbeat_and_complete("a", 1), Err(GroupError::GroupIdNotFound));
    assert_eq!(harness.heartbeat_and_complete("a", 0), Ok((2, vec![])));
    assert_eq!(harness.heartbeat_and_complete("a", 2), Ok((3, vec![0, 1])));
    assert_eq!(harness.heartbeat_and_complete("b", 0), Ok((4, vec![1])));
    assert_eq!(
        harness.heartbeat_and_complete("a", 2),
        Ok((4, vec![0])),
        "the previous epoch is accepted after a lost response"
    );
    assert_eq!(harness.heartbeat_and_complete("a", 2), Err(GroupError::FencedMemberEpoch));
    assert_eq!(harness.heartbeat_and_complete("c", 4), Err(GroupError::UnknownMemberId));
    assert_eq!(harness.heartbeat_and_complete("c", 0), Err(GroupError::GroupMaxSizeReached));
    let records = harness.log.len();
    assert_eq!(
        (harness.heartbeat_and_complete("a", 4), harness.log.len()),
        (Ok((4, vec![0])), records)
    );
    harness.set_topic("t", 3);
    assert_eq!(harness.heartbeat_and_complete("a", 4), Ok((5, vec![0])));
    assert_eq!(harness.heartbeat_and_complete("a", 5), Ok((6, vec![0, 2])));
}

#[test]
fn member_with_previous_epoch_gets_its_assignment_without_resending_its_subscription() {
    let mut harness = share_harness();
    assert_eq!(harness.heartbeat_and_complete("a", 0), Ok((2, vec![])));
    assert_eq!(
        harness.heartbeat_and_complete("a", 2),
        Ok((3, vec![0, 1])),
        "the response that the member will miss"
    );
    let mut has_assignment = |epoch| {
        let (member, epoch, (client_id, client_host)) =
            ("a".into(), Epoch(epoch), Default::default());
        let heartbeat =
            ShareHeartbeat { member, epoch, rack: None, topics: None, client_id, client_host };
        let response = harness.send_share_request(ShareRequest::Heartbeat(Box::new(heartbeat)));
        matches!(response, Ok(ShareResponse::Heartbeat(response, _)) if response.assignment.is_some())
    };
    assert_eq!([has_assignment(2), has_assignment(3)], [true, false]);
}

#[test]
fn overlapping_initializations_make_partitions_assignable_only_with_the_latest() {
    let causes: [fn(&mut Harness); 3] = [
        |harness| {
            harness.advance_time(
                GroupConfig::default().share_initialize_retry_interval.as_secs() * 1000,
            )
        },
        |harness| *harness = harness.reload_from_log(),
        |harness| {
            harness.fail_appends = true;
            harness.heartbeat("b", 0).expect_err("the append should fail");
            harness.fail_appends = false;
        },
    ];
    for trigger_retry in causes {
        let mut harness = share_harness();
        let (_, first) = harness.heartbeat("a", 0).unwrap();
        trigger_retry(&mut harness);
        let (_, second) = harness.heartbeat("b", 0).unwrap();
        assert!(first.epoch < second.epoch && first.partitions == second.partitions);

        assert_eq!(harness.complete_initialization(&first).as_ref(), Ok(&first.partitions));
        assert_eq!(
            harness.initialized_partitions(),
            PartitionSet::new(),
            "the second initialization may still discard the state"
        );
        assert_eq!(
            harness.heartbeat("a", 2).unwrap().1,
            ShareStatePartitions::default(),
            "no third initialization should start"
        );
        assert_eq!(harness.complete_initialization(&second), Ok(PartitionSet::new()));
        assert_eq!(harness.initialized_partitions(), second.partitions);
    }
}

#[test]
fn new_coordinator_ignores_initialization_that_its_predecessor_may_have_superseded() {
    let mut harness = share_harness();
    let (_, first) = harness.heartbeat("a", 0).unwrap();
    harness.advance_time(30_000);
    let (_, second) = harness.heartbeat("b", 0).unwrap();
    let mut harness = harness.reload_from_log();
    assert_eq!(harness.complete_initialization(&first), Ok(first.partitions));
    assert_eq!(harness.initialized_partitions(), PartitionSet::new());
    assert_eq!(harness.complete_initialization(&second), Ok(PartitionSet::new()));
    assert_eq!(harness.initialized_partitions(), second.partitions);
}

#[test]
fn concurrent_resets_of_different_partitions_both_complete() {
    let mut harness = share_harness();
    let resets = [0, 1].map(|index| {
        let partitions = [(topic_id("t"), [PartitionIndex(index)].into())].into();
        harness.send_state_request(ShareRequest::Reset(partitions)).unwrap()
    });
    assert_eq!(harness.complete_initialization(&resets[0]), Ok(PartitionSet::new()));
    let partitions = &resets[1].partitions;
    harness
        .send_state_request(ShareRequest::Initialized {
            asked: partitions.clone(),
            done: partitions.clone(),
        })
        .unwrap();
    assert_eq!(harness.initialized_partitions()[&topic_id("t")].len(), 2);
}

#[test]
fn group_state_matches_log_until_deletion() {
    let mut harness = share_harness();
    for (member, epoch) in [("a", 0), ("a", 2), ("b", 0), ("b", -1), ("b", 0)] {
        let before = harness.send_share_request(ShareRequest::Describe);
        harness.fail_appends = true;
        assert_eq!(
            harness.heartbeat_and_complete(member, epoch),
            Err(GroupError::CoordinatorNotAvailable)
        );
        assert_eq!(harness.send_share_request(ShareRequest::Describe), before);
        harness.fail_appends = false;
        harness.heartbeat_and_complete(member, epoch).expect("the heartbeat should succeed");
        assert_eq!(
            harness.reload_from_log().send_share_request(ShareRequest::Describe),
            harness.send_share_request(ShareRequest::Describe)
        );
    }
    let mut harness = harness.reload_from_log();
    assert_eq!(
        harness.send_share_request(ShareRequest::Delete(None)),
        Err(GroupError::NonEmptyGroup)
    );
    harness.advance_time(45_000);
    assert_eq!(
        harness.delete_group(),
        Some(Err(GroupError::NonEmptyGroup)),
        "the group's partitions still have state"
    );
    let Ok(ShareResponse::Work(work)) = harness.send_share_request(ShareRequest::Delete(None))
    else {
        panic!("all members should have expired")
    };
    assert_eq!(work.partitions.values().flatten().count(), 2);
    harness
        .send_share_request(ShareRequest::Deleted(vec![topic_id("t")]))
        .expect("completing the deletion should succeed");
    assert_eq!(harness.delete_group(), Some(Ok(())));
    assert_eq!(
        harness.reload_from_log().send_share_request(ShareRequest::Describe),
        Err(GroupError::GroupIdNotFound)
    );
}

#[test]
fn ten_thousand_members_join_and_leave() {
    let mut config = GroupConfig::default();
    config.share_group_size_max = 200;
    let mut harness = Harness::new(config);
    let members = scaled(10_000_usize);
    for member in 0..members + 200 {
        if let Some(old) = member.checked_sub(200) {
            harness
                .heartbeat_and_complete(&old.to_string(), -1)
                .expect("the member should be able to leave");
        }
        if member < members {
            harness.heartbeat_and_complete(&member.to_string(), 0).expect("the join failed");
        }
        harness.advance_time(20);
    }
    let stats = harness.reload_from_log().shard.stats();
    assert_eq!((stats.members, stats.share_groups_empty, harness.shard.stats().timers), (0, 1, 1));
    assert!(
        harness.log.len() < 10 * members,
        "the log has too many records: {}",
        harness.log.len()
    );
}
