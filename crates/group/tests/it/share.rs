//! Share groups: members and epochs, the work for share coordinators, failed appends, and replay.

use std::time::Duration;

use ottla_group::{
    Epoch, GroupConfig, GroupError, Request, Response, ShareHeartbeat, ShareRequest, ShareResponse,
    StateWork,
};

use crate::driven::{Driven, id_of};

fn coordinator() -> Driven {
    let mut config = GroupConfig::default();
    (config.share.assignment_interval, config.share_group_size_max) = (Duration::ZERO, 2);
    Driven::new(config)
}

impl Driven {
    fn ask(&mut self, request: ShareRequest) -> Result<ShareResponse, GroupError> {
        let Response::Share(result) = self.handle(Request::Share("g".into(), request)) else {
            panic!("no answer")
        };
        result.map_err(|refused| refused.error)
    }

    /// The member's epoch and partitions; the work is done at once.
    fn beat(&mut self, member: &str, epoch: i32) -> Result<(i32, Vec<u32>), GroupError> {
        let (client_id, client_host) = Default::default();
        let beat = ShareHeartbeat {
            member: member.into(),
            epoch: Epoch(epoch),
            rack: None,
            topics: Some(vec!["t".into()]),
            client_id,
            client_host,
        };
        let ShareResponse::Heartbeat(answer, StateWork { partitions, .. }) =
            self.ask(ShareRequest::Heartbeat(Box::new(beat)))?
        else {
            panic!("no heartbeat")
        };
        self.ask(ShareRequest::Initialized { asked: partitions.clone(), done: partitions })?;
        Ok((
            answer.epoch.0,
            answer.assignment.into_iter().flatten().flat_map(|it| it.1).map(|it| it.0).collect(),
        ))
    }

    pub(crate) fn delete(&mut self) -> Option<Result<(), GroupError>> {
        let Response::DeleteGroups(mut all) = self.handle(Request::DeleteGroups(vec!["g".into()]))
        else {
            return None;
        };
        all.pop().map(|it| it.1)
    }
}

#[test]
fn members_get_the_partitions_that_have_state() {
    let mut it = coordinator();
    assert_eq!(it.beat("a", 1), Err(GroupError::GroupIdNotFound));
    assert_eq!(it.beat("a", 0), Ok((2, vec![])));
    assert_eq!(it.beat("a", 2), Ok((3, vec![0, 1])));
    assert_eq!(it.beat("b", 0), Ok((4, vec![1])));
    assert_eq!(it.beat("a", 2), Ok((4, vec![0])), "the answer with epoch 3 was lost");
    assert_eq!(it.beat("a", 2), Err(GroupError::FencedMemberEpoch));
    assert_eq!(it.beat("c", 4), Err(GroupError::UnknownMemberId));
    assert_eq!(it.beat("c", 0), Err(GroupError::GroupMaxSizeReached));
    let records = it.log.len();
    assert_eq!((it.beat("a", 4), it.log.len()), (Ok((4, vec![0])), records));
    it.set_topic("t", 3);
    assert_eq!(it.beat("a", 4), Ok((5, vec![0])));
    assert_eq!(it.beat("a", 5), Ok((6, vec![0, 2])));
}

#[test]
fn the_group_is_what_its_records_say_until_it_is_deleted() {
    let mut it = coordinator();
    for (member, epoch) in [("a", 0), ("a", 2), ("b", 0), ("b", -1), ("b", 0)] {
        let before = it.ask(ShareRequest::Describe);
        it.fails = true;
        assert_eq!(it.beat(member, epoch), Err(GroupError::CoordinatorNotAvailable));
        assert_eq!(it.ask(ShareRequest::Describe), before);
        it.fails = false;
        it.beat(member, epoch).expect("a heartbeat");
        assert_eq!(it.successor().ask(ShareRequest::Describe), it.ask(ShareRequest::Describe));
    }
    let mut it = it.successor();
    assert_eq!(it.ask(ShareRequest::Delete(None)), Err(GroupError::NonEmptyGroup));
    it.pass(45_000);
    assert_eq!(it.delete(), Some(Err(GroupError::NonEmptyGroup)), "its partitions have state");
    let Ok(ShareResponse::Work(work)) = it.ask(ShareRequest::Delete(None)) else {
        panic!("members are left")
    };
    assert_eq!(work.partitions.values().flatten().count(), 2);
    it.ask(ShareRequest::Deleted(vec![id_of("t")])).expect("the end of the work");
    assert_eq!(it.delete(), Some(Ok(())));
    assert_eq!(it.successor().ask(ShareRequest::Describe), Err(GroupError::GroupIdNotFound));
}

#[test]
fn ten_thousand_members_join_and_leave() {
    let mut config = GroupConfig::default();
    config.share_group_size_max = 200;
    let mut it = Driven::new(config);
    for member in 0..10_200_u32 {
        if let Some(old) = member.checked_sub(200) {
            it.beat(&old.to_string(), -1).expect("a member");
        }
        if member < 10_000 {
            it.beat(&member.to_string(), 0).expect("room");
        }
        it.pass(20);
    }
    let stats = it.successor().shard.stats();
    assert_eq!((stats.members, stats.share_groups_empty, it.shard.stats().timers), (0, 1, 1));
    assert!(it.log.len() < 10 * 10_000, "{} records", it.log.len());
}
