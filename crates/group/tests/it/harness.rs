//! A test harness: a shard with an in-memory log whose appends commit immediately or fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_group::{
    AppendFailure, ConsumerGroupHeartbeat, GroupConfig, GroupShard, HeartbeatKind, LoggedRecord,
    Now, Output, Request, Response, Token, Topic, TopicInfo, Topics,
};
use ottla_types::{MonoTime, Offset, PartitionIndex, TopicId, Uuid, WallTime};

/// The partition count of each topic. Every change alters their sum, which serves as the metadata version.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestTopics(pub(crate) BTreeMap<String, u32>);

pub(crate) fn topic_id(name: &str) -> TopicId {
    TopicId(Uuid::from_parts(
        1,
        name.bytes().fold(0, |hash, byte| (hash * 31 + u64::from(byte)) % 1_000_003),
    ))
}

impl Topics for TestTopics {
    fn version(&self) -> u64 {
        self.0.values().map(|count| u64::from(*count)).sum()
    }
    fn find(&self, name: &str) -> Option<TopicInfo> {
        self.0.get(name).map(|partitions| TopicInfo { id: topic_id(name), partitions: *partitions })
    }
    fn name_of(&self, id: TopicId) -> Option<Topic> {
        self.names().into_iter().find(|name| topic_id(name) == id)
    }
    fn racks(&self, _: TopicId, _: PartitionIndex) -> Vec<String> {
        Vec::new()
    }
    fn names(&self) -> Vec<Topic> {
        self.0.keys().map(|name| name.as_str().into()).collect()
    }
}

pub(crate) struct Harness {
    pub(crate) shard: GroupShard,
    pub(crate) log: Vec<LoggedRecord>,
    pub(crate) now: Now,
    pub(crate) fail_appends: bool,
    config: GroupConfig,
    topics: TestTopics,
}

impl Harness {
    /// Creates a harness with one topic, `t`, which has two partitions.
    pub(crate) fn new(config: GroupConfig) -> Self {
        let now = Now { mono: MonoTime::ZERO, wall: WallTime::from_millis(1) };
        let (shard, topics) =
            (GroupShard::new(config.clone()), TestTopics([("t".to_owned(), 2)].into()));
        Self { shard, log: Vec::new(), now, fail_appends: false, config, topics }.reload_from_log()
    }

    /// Returns a new coordinator that has replayed this one's log.
    pub(crate) fn reload_from_log(&self) -> Self {
        let (config, topics, log) = (self.config.clone(), self.topics.clone(), self.log.clone());
        let mut shard = GroupShard::new(config.clone());
        shard.topics_changed(Arc::new(topics.clone()), &[], false);
        log.iter().for_each(|record| shard.replay(record));
        shard.on_loaded(self.now, Offset(log.len() as u64));
        Self { shard, log, now: self.now, fail_appends: false, config, topics }
    }

    pub(crate) fn set_topic(&mut self, name: &str, partitions: u32) {
        self.topics.0.insert(name.to_owned(), partitions);
        self.shard.topics_changed(Arc::new(self.topics.clone()), &[name.into()], true);
    }

    pub(crate) fn delete_topic(&mut self, name: &str) {
        self.topics.0.remove(name);
        self.shard.topics_changed(Arc::new(self.topics.clone()), &[name.into()], false);
    }

    pub(crate) fn advance_time(&mut self, millis: u64) {
        let time = Duration::from_millis(millis);
        self.now = Now { mono: self.now.mono.after(time), wall: self.now.wall.plus(time) };
        self.shard.handle_timeout(self.now);
        self.drain_outputs();
    }

    /// Adds member `m`, which uses the consumer protocol and subscribes to `t`.
    pub(crate) fn join_consumer_group(&mut self, group: &str) {
        let heartbeat = ConsumerGroupHeartbeat {
            group: group.into(),
            member: "m".into(),
            beat: HeartbeatKind::Join,
            instance: None,
            rack: None,
            rebalance_timeout: Some(Duration::from_secs(60)),
            topics: Some(vec!["t".into()]),
            regex: None,
            assignor: None,
            owned: Some(Vec::new()),
            client_id: "c".into(),
            client_host: "/h".into(),
        };
        let response = self.handle(Request::ConsumerGroupHeartbeat(Box::new(heartbeat)));
        assert!(matches!(response, Response::ConsumerGroupHeartbeat(Ok(_))));
    }

    pub(crate) fn handle(&mut self, request: Request) -> Response {
        self.shard.handle(self.now, request, Token(1));
        self.drain_outputs().expect("the request should get a response")
    }

    fn drain_outputs(&mut self) -> Option<Response> {
        let mut last_response = None;
        while let Some(output) = self.shard.poll_output() {
            match output {
                Output::Reply { response, .. } => last_response = Some(response),
                Output::Append { id, .. } if self.fail_appends => {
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
                    self.shard.on_appended(self.now, id, Offset(self.log.len() as u64));
                    self.shard.on_high_watermark(self.now, Offset(self.log.len() as u64));
                }
            }
        }
        last_response
    }
}
