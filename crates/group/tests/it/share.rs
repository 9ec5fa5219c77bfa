//! Share groups: members and epochs, the work for share coordinators, failed appends, and replay.

use std::sync::Arc;
use std::time::Duration;

use ottla_group::{
    AppendFailure, Epoch, GroupConfig, GroupError, GroupShard, LoggedRecord, Now, Output, Request,
    Response, ShareHeartbeat, ShareRequest, ShareResponse, StateWork, Token, Topic, TopicInfo,
    Topics,
};
use ottla_types::{MonoTime, Offset, PartitionIndex, TopicId, Uuid, WallTime};

const ID: TopicId = TopicId(Uuid::from_parts(1, 1));

/// The topic `t`, with so many partitions.
#[derive(Debug)]
struct OneTopic(u32);

impl Topics for OneTopic {
    fn version(&self) -> u64 {
        self.0.into()
    }
    fn find(&self, name: &str) -> Option<TopicInfo> {
        (name == "t").then_some(TopicInfo { id: ID, partitions: self.0 })
    }
    fn name_of(&self, id: TopicId) -> Option<Topic> {
        (id == ID).then(|| "t".into())
    }
    fn racks(&self, _: TopicId, _: PartitionIndex) -> Vec<String> {
        Vec::new()
    }
    fn names(&self) -> Vec<Topic> {
        vec!["t".into()]
    }
}

struct Coordinator {
    shard: GroupShard,
    log: Vec<LoggedRecord>,
    now: Now,
    fails: bool,
}

impl Coordinator {
    fn load(log: Vec<LoggedRecord>) -> Self {
        let mut config = GroupConfig::default();
        (config.share.assignment_interval, config.share_group_size_max) = (Duration::ZERO, 2);
        let (mut shard, now) =
            (GroupShard::new(config), Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1) });
        shard.topics_changed(Arc::new(OneTopic(2)), &[], false);
        log.iter().for_each(|record| shard.replay(record));
        shard.loaded(now, Offset(log.len() as u64));
        Self { shard, log, now, fails: false }
    }

    fn run(&mut self) -> Option<Response> {
        let mut answer = None;
        while let Some(output) = self.shard.poll_output() {
            match output {
                Output::Reply { response, .. } => answer = Some(response),
                Output::Append { id, .. } if self.fails => {
                    self.shard.append_failed(self.now, id, AppendFailure::Unavailable)
                }
                Output::Append { id, records, .. } => {
                    let logged = |it: ottla_group::Record| LoggedRecord {
                        offset: Offset::ZERO,
                        transaction_of: None,
                        key: Some(it.key),
                        value: it.value,
                    };
                    self.log.extend(records.into_iter().map(logged));
                    self.shard.appended(self.now, id, Offset(self.log.len() as u64));
                    self.shard.high_watermark(self.now, Offset(self.log.len() as u64));
                }
            }
        }
        answer
    }

    fn ask(&mut self, request: ShareRequest) -> Result<ShareResponse, GroupError> {
        self.shard.handle(self.now, Request::Share("g".into(), request), Token(1));
        let Some(Response::Share(result)) = self.run() else { panic!("no answer") };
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

    fn delete(&mut self) -> Option<Result<(), GroupError>> {
        self.shard.handle(self.now, Request::DeleteGroups(vec!["g".into()]), Token(1));
        let Some(Response::DeleteGroups(mut all)) = self.run() else { return None };
        all.pop().map(|it| it.1)
    }
}

#[test]
fn members_get_the_partitions_that_have_state() {
    let mut it = Coordinator::load(Vec::new());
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
    it.shard.topics_changed(Arc::new(OneTopic(3)), &["t".into()], false);
    assert_eq!(it.beat("a", 4), Ok((5, vec![0])));
    assert_eq!(it.beat("a", 5), Ok((6, vec![0, 2])));
}

#[test]
fn the_group_is_what_its_records_say_until_it_is_deleted() {
    let mut it = Coordinator::load(Vec::new());
    for (member, epoch) in [("a", 0), ("a", 2), ("b", 0), ("b", -1), ("b", 0)] {
        let before = it.ask(ShareRequest::Describe);
        it.fails = true;
        assert_eq!(it.beat(member, epoch), Err(GroupError::CoordinatorNotAvailable));
        assert_eq!(it.ask(ShareRequest::Describe), before);
        it.fails = false;
        it.beat(member, epoch).expect("a heartbeat");
        assert_eq!(
            Coordinator::load(it.log.clone()).ask(ShareRequest::Describe),
            it.ask(ShareRequest::Describe)
        );
    }
    let mut it = Coordinator::load(it.log);
    assert_eq!(it.ask(ShareRequest::Delete(None)), Err(GroupError::NonEmptyGroup));
    it.now.mono = MonoTime::from_millis(45_000);
    it.shard.handle_timeout(it.now);
    it.run();
    assert_eq!(it.delete(), Some(Err(GroupError::NonEmptyGroup)), "its partitions have state");
    let Ok(ShareResponse::Work(work)) = it.ask(ShareRequest::Delete(None)) else {
        panic!("members are left")
    };
    assert_eq!(work.partitions.values().flatten().count(), 2);
    it.ask(ShareRequest::Deleted(vec![ID])).expect("the end of the work");
    assert_eq!(it.delete(), Some(Ok(())));
    assert_eq!(
        Coordinator::load(it.log).ask(ShareRequest::Describe),
        Err(GroupError::GroupIdNotFound)
    );
}
