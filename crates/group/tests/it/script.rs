//! Runs a script against one shard, standing in for its log and its caller.
#![allow(clippy::disallowed_methods, reason = "the tests read and write golden files")]

use std::fmt::Write as _;
use std::path::PathBuf;

use bytes::{BufMut, Bytes, BytesMut};
use ottla_group::Topics as _;
use ottla_group::generated::{StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue};
use ottla_group::{
    AppendFailure, CommittedOffset, DeletedTopic, Epoch, GroupConfig, GroupEvent, GroupId,
    GroupShard, Heartbeat, JoinGroup, LeaveGroup, LeavingMember, ListGroups, LoggedRecord,
    MigrationPolicy, Now, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetDelete,
    OffsetFetch, OffsetFetchTopic, Output, Record, Request, SyncGroup, Token, TransactionProducer,
    TxnOffsetCommit, Writer,
};
use ottla_types::{
    LeaderEpoch, MonoTime, Offset, ProducerEpoch, ProducerId, TopicId, Uuid, WallTime,
};

use crate::formatting;
use crate::parse::{Line, abbreviate, expand_abbreviations, parse_topic_partition};

/// Runs the script `testdata/{name}.txt` and compares the output with the file.
pub(crate) fn check(name: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/{name}.txt"));
    let expected = std::fs::read_to_string(&path).expect("failed to read the script");
    let commands = expected.lines().filter(|line| !line.starts_with(' '));
    let got = run(&commands.collect::<Vec<_>>().join("\n"));
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, got).expect("failed to write the script");
    } else {
        assert!(
            got == expected,
            "{name}: unexpected output; rerun with UPDATE_EXPECT=1 to see the diff. Got:\n{got}"
        );
    }
}

/// Runs a script and returns its lines, each followed by its output. A `---` line starts a new shard.
pub(crate) fn run(script: &str) -> String {
    execute(script).out
}

/// Runs a script and returns the log that it wrote.
pub(crate) fn run_and_return_log(script: &str) -> Vec<LoggedRecord> {
    execute(script).log
}

fn execute(script: &str) -> ScriptRunner {
    let mut world = ScriptRunner::new();
    for line in script.lines() {
        world.out += line;
        world.out.push('\n');
        if line.starts_with("---") {
            let out = std::mem::take(&mut world.out);
            world = ScriptRunner { out, ..ScriptRunner::new() };
        } else if !line.is_empty() && !line.starts_with('#') {
            world.run_command(&Line::new(line));
        }
    }
    world
}

struct ScriptRunner {
    shard: GroupShard,
    config: GroupConfig,
    loaded: bool,
    now: u64,
    log: Vec<LoggedRecord>,
    tokens: u64,
    random: u64,
    hold_high_watermark: bool,
    pause_polling: bool,
    fail_next: Option<AppendFailure>,
    topics: Option<std::sync::Arc<crate::consumer::ScriptTopics>>,
    out: String,
}

impl ScriptRunner {
    fn new() -> Self {
        let config = GroupConfig::default();
        Self {
            shard: GroupShard::new(config.clone()),
            config,
            loaded: false,
            now: 0,
            log: Vec::new(),
            tokens: 0,
            random: 0,
            hold_high_watermark: false,
            pause_polling: false,
            fail_next: None,
            topics: None,
            out: String::new(),
        }
    }

    fn now(&self) -> Now {
        let wall =
            WallTime::from_millis(i64::try_from(self.now).expect("the time should fit in an i64"));
        Now { mono: MonoTime::from_millis(self.now), wall }
    }

    fn log_end_offset(&self) -> Offset {
        Offset(u64::try_from(self.log.len()).expect("the log length should fit in a u64"))
    }

    fn run_command(&mut self, line: &Line) {
        match line.command.as_str() {
            "config" => return self.configure(line),
            "replay" => return self.replay(line),
            "marker" => {
                let committed = line.word(1) == "commit";
                let producer =
                    ProducerId(line.word(0).parse().expect("the producer id should be a number"));
                return self.shard.replay_marker(producer, committed);
            }
            "loading" => self.loaded = true,
            _ => {}
        }
        if !self.loaded {
            self.load();
        }
        match line.command.as_str() {
            "load" | "loading" => {}
            "at" => {
                self.advance_time_to(line.word(0).parse().expect("the time should be a number"))
            }
            "hold" => self.hold_high_watermark = true,
            "wait" => self.pause_polling = true,
            "poll" => self.pause_polling = false,
            "release" => {
                self.hold_high_watermark = false;
                let (now, end) = (self.now(), self.log_end_offset());
                self.shard.on_high_watermark(now, end);
            }
            "fail" => self.fail_next = Some(parse_append_failure(line.word(0))),
            "close" => {
                let now = self.now();
                self.shard.close(now);
            }
            "restart" => self.restart(),
            "topics" => {
                let topics = crate::consumer::ScriptTopics::parse(line);
                let changed = topics.names();
                self.topics = Some(topics.clone());
                self.shard.topics_changed(topics, &changed, line.get("created").is_some());
            }
            "topic-deleted" => self.shard.topics_deleted(&[DeletedTopic {
                topic: line.word(0).into(),
                topic_id: topic_id(line),
            }]),
            "stats" => {
                let stats = self.shard.stats();
                writeln!(self.out, "  {stats:?}").expect("write failed");
            }
            "history" => {
                let line = |GroupEvent { at, group, what }: &GroupEvent| {
                    format!("{} {group} {what:?}", at.as_millis())
                };
                let lines: Vec<_> = self.shard.history().map(line).collect();
                lines.iter().for_each(|line| self.print(line));
            }
            _ => self.send_request(line),
        }
        self.drain_outputs();
    }

    fn load(&mut self) {
        let (now, end) = (self.now(), self.log_end_offset());
        self.shard.on_loaded(now, end);
        self.loaded = true;
    }

    fn restart(&mut self) {
        self.shard = GroupShard::new(self.config.clone());
        for record in &self.log {
            self.shard.replay(record);
        }
        if let Some(topics) = self.topics.clone() {
            self.shard.topics_changed(topics, &[], false);
        }
        self.load();
    }

    fn configure(&mut self, line: &Line) {
        let config = &mut self.config;
        let size = |key: &str, default: usize| {
            line.get(key).map_or(default, |text| text.parse().expect("the size should be a number"))
        };
        config.group_size_max = size("size", config.group_size_max);
        config.consumer_group_size_max = size("consumers", config.consumer_group_size_max);
        config.groups_max = size("groups", config.groups_max);
        config.pending_members_max = size("pending", config.pending_members_max);
        config.offset_metadata_max = size("metadata", config.offset_metadata_max);
        config.append_bytes_target = size("append", config.append_bytes_target);
        if line.get("delay").is_some() {
            config.initial_rebalance_delay = line.millis("delay", 0);
        }
        if line.get("retention").is_some() {
            config.offsets_retention = line.millis("retention", 0);
        }
        if line.get("check").is_some() {
            config.offsets_retention_check_interval = line.millis("check", 0);
        }
        if let Some(policy) = line.get("migration") {
            config.consumer_migration =
                MigrationPolicy::named(policy).expect("unknown migration policy");
        }
        self.shard.set_config(config.clone());
    }

    /// Handles `replay KEY-HEX VALUE-HEX|-`, or `replay streams ID GROUP [MEMBER]` for a streams group (id 17) or one
    /// of its members (id 19).
    fn replay(&mut self, line: &Line) {
        let (key, value) = match line.word(0) {
            "streams" => {
                let mut key = BytesMut::new();
                key.put_i16(line.word(1).parse().expect("the record id should be a number"));
                let group = line.word(2);
                key.put_i16(i16::try_from(group.len()).expect("name too long"));
                key.put_slice(group.as_bytes());
                let member = line.word(3);
                if !member.is_empty() {
                    key.put_i16(i16::try_from(member.len()).expect("name too long"));
                    key.put_slice(member.as_bytes());
                }
                let value = match line.word(1) {
                    "17" => {
                        ottla_codec::encode_with_prefix(0, &StreamsGroupMetadataValue::default(), 0)
                    }
                    _ => ottla_codec::encode_with_prefix(
                        0,
                        &StreamsGroupMemberMetadataValue::default(),
                        0,
                    ),
                };
                (key.freeze(), value.ok().filter(|_| line.get("gone").is_none()))
            }
            key => (decode_hex(key), (line.word(1) != "-").then(|| decode_hex(line.word(1)))),
        };
        let producer = line
            .get("producer")
            .map(|text| ProducerId(text.parse().expect("the producer id should be a number")));
        let record = LoggedRecord {
            offset: self.log_end_offset(),
            transaction_of: producer,
            key: Some(key),
            value,
        };
        self.shard.replay(&record);
        self.log.push(record);
    }

    fn advance_time_to(&mut self, to: u64) {
        while let Some(at) = self.shard.poll_timeout().filter(|at| at.as_millis() <= to) {
            self.now = self.now.max(at.as_millis());
            let now = self.now();
            writeln!(self.out, "  ({})", self.now).expect("write failed");
            let before = self.out.len();
            self.shard.handle_timeout(now);
            self.drain_outputs();
            if self.out.len() == before {
                writeln!(self.out, "    nothing to say").expect("write failed");
            }
        }
        self.now = to;
    }

    fn drain_outputs(&mut self) {
        while !self.pause_polling
            && let Some(output) = self.shard.poll_output()
        {
            match output {
                Output::Reply { token, response } => {
                    self.print(&format!("#{} {}", token.0, formatting::format_response(&response)));
                }
                Output::Append { id, writer, records } => {
                    let now = self.now();
                    if let Some(failure) = self.fail_next.take() {
                        self.print(&format!("append of {} fails", records.len()));
                        self.shard.append_failed(now, id, failure);
                        continue;
                    }
                    self.append(writer, records);
                    let end = self.log_end_offset();
                    self.shard.on_appended(now, id, end);
                    if !self.hold_high_watermark {
                        self.shard.on_high_watermark(now, end);
                    }
                }
            }
        }
    }

    fn append(&mut self, writer: Writer, records: Vec<Record>) {
        let transaction_of = match writer {
            Writer::Transaction(producer) => Some(producer.id),
            Writer::Coordinator | Writer::Marker(_) => None,
        };
        for record in records {
            self.print(&format!("{}: {}", self.log.len(), formatting::format_record(&record)));
            let Record { key, value } = record;
            let offset = self.log_end_offset();
            self.log.push(LoggedRecord { offset, transaction_of, key: Some(key), value });
        }
    }

    fn print(&mut self, text: &str) {
        for line in abbreviate(text).lines() {
            writeln!(self.out, "  {line}").expect("write failed");
        }
    }

    fn send_request(&mut self, line: &Line) {
        self.tokens += 1;
        let token = Token(self.tokens);
        let request = match line.command.as_str() {
            "join" => self.parse_join(line),
            "sync" => parse_sync(line),
            "heartbeat" => Request::Heartbeat(Heartbeat {
                group: line.word(0).into(),
                generation: line.generation(),
                member: line.word(1).into(),
                instance: line.get("instance").map(Into::into),
            }),
            "leave" => parse_leave(line),
            "commit" => parse_commit(line),
            "fetch" => parse_fetch(line),
            "offset-delete" => Request::OffsetDelete(OffsetDelete {
                group: line.word(0).into(),
                topics: line.words(1).iter().map(|word| single_partition_topic(word)).collect(),
            }),
            "describe" => Request::DescribeGroups(groups(line)),
            "list" => Request::ListGroups(ListGroups {
                states: line.list("states"),
                kinds: line.list("kinds"),
            }),
            "delete" => Request::DeleteGroups(groups(line)),
            "beat" => crate::consumer::parse_heartbeat_request(line),
            "describe-consumer" => Request::ConsumerGroupDescribe(groups(line)),
            other => panic!("unknown command {other}"),
        };
        let now = self.now();
        self.shard.handle(now, request, token);
    }

    fn parse_join(&mut self, line: &Line) -> Request {
        self.random += 1;
        let version = line.number("v", 9);
        Request::JoinGroup(JoinGroup {
            group: line.word(0).into(),
            member: line.word(1).into(),
            instance: line.get("instance").map(Into::into),
            client_id: line.get_or("client", "c").into(),
            client_host: "/10.0.0.1".into(),
            session_timeout: line.millis("session", 10_000),
            rebalance_timeout: line.millis("rebalance", 60_000),
            protocol_type: line.get_or("type", "consumer").into(),
            protocols: line
                .get_or("protocols", "range:t")
                .split_terminator(',')
                .map(parse_protocol)
                .collect(),
            random: Uuid::from_parts(0x4000, (1 << 63) | self.random),
            member_id_required: 4 <= version,
            skip_assignment: 9 <= version,
            reason: None,
        })
    }
}

/// Parses a protocol. `range:t1+t2` subscribes to t1 and t2, `range!x` has the raw metadata `x`, and
/// `range%t1+t2/t1-0+t1-1` is a subscription with owned partitions, as current consumers send it.
fn parse_protocol(text: &str) -> (ottla_group::ProtocolName, Bytes) {
    if let Some((name, metadata)) = text.split_once('!') {
        return (name.into(), Bytes::copy_from_slice(metadata.as_bytes()));
    }
    if let Some((name, subscription)) = text.split_once('%') {
        return (name.into(), consumer_subscription(subscription));
    }
    let (name, topics) = text.split_once(':').expect("name:topics");
    let topics: Vec<&str> = topics.split_terminator('+').collect();
    let mut metadata = BytesMut::new();
    metadata.put_i16(0);
    metadata.put_i32(i32::try_from(topics.len()).expect("too many entries"));
    for topic in topics {
        metadata.put_i16(i16::try_from(topic.len()).expect("name too long"));
        metadata.put_slice(topic.as_bytes());
    }
    (name.into(), metadata.freeze())
}

fn consumer_subscription(text: &str) -> Bytes {
    let (topics, owned) = text.split_once('/').unwrap_or((text, ""));
    let mut metadata = BytesMut::from(&parse_protocol(&format!("any:{topics}")).1[..]);
    metadata[1] = 1;
    metadata.put_i32(-1);
    let owned: Vec<&str> = owned.split_terminator('+').collect();
    metadata.put_i32(i32::try_from(owned.len()).expect("too many entries"));
    for word in owned {
        let (topic, index) = parse_topic_partition(word);
        metadata.put_i16(i16::try_from(topic.len()).expect("name too long"));
        metadata.put_slice(topic.as_bytes());
        metadata.put_i32(1);
        metadata.put_i32(index.to_wire());
    }
    metadata.freeze()
}

fn parse_sync(line: &Line) -> Request {
    let assignment = |word: &String| {
        let (member, assignment) = word.split_once(':').expect("member:assignment");
        (member.into(), Bytes::copy_from_slice(assignment.as_bytes()))
    };
    Request::SyncGroup(SyncGroup {
        group: line.word(0).into(),
        generation: line.generation(),
        member: line.word(1).into(),
        instance: line.get("instance").map(Into::into),
        protocol_type: line.get("type").map(Into::into),
        protocol_name: line.get("protocol").map(Into::into),
        assignments: line.list("assign").iter().map(assignment).collect(),
    })
}

fn parse_leave(line: &Line) -> Request {
    let member = |word: &String| {
        let (member, instance) = word.split_once('/').unwrap_or((word, ""));
        LeavingMember {
            member: member.into(),
            instance: (!instance.is_empty()).then(|| instance.into()),
            reason: None,
        }
    };
    let members = line.words(1).iter().map(member).collect();
    Request::LeaveGroup(LeaveGroup { group: line.word(0).into(), members })
}

/// Parses `commit g t-0:5 t-1:6@3:metadata member= gen= v= retention=`; `producer=` makes the commit transactional.
fn parse_commit(line: &Line) -> Request {
    let topic = |word: &String| {
        let mut parts = word.splitn(3, ':');
        let (topic, partition) = parse_topic_partition(parts.next().expect("missing partition"));
        let offset = parts.next().expect("missing offset");
        let (offset, epoch) = offset.split_once('@').unwrap_or((offset, ""));
        let metadata = parts.next().unwrap_or("");
        OffsetCommitTopic {
            topic: topic.into(),
            topic_id: topic_id(line),
            partitions: vec![OffsetCommitPartition {
                partition,
                offset: CommittedOffset(offset.parse().expect("the offset should be a number")),
                leader_epoch: epoch.parse().ok().map(LeaderEpoch),
                metadata: metadata.into(),
            }],
        }
    };
    let commit = OffsetCommit {
        group: line.word(0).into(),
        generation: line.generation(),
        member: expand_abbreviations(line.get_or("member", "")).as_str().into(),
        instance: line.get("instance").map(Into::into),
        retention: line.get("retention").map(|_| line.millis("retention", 0)),
        knows_group_id_not_found: 9 <= line.number("v", 9),
        topics: line.words(1).iter().map(topic).collect(),
    };
    match line.get("producer") {
        None => Request::OffsetCommit(commit),
        Some(id) => {
            let id = ProducerId(id.parse().expect("the producer id should be a number"));
            let producer = TransactionProducer { id, epoch: ProducerEpoch(0) };
            Request::TxnOffsetCommit(TxnOffsetCommit { commit, producer })
        }
    }
}

/// Parses a `fetch` command; `fetch g *` fetches all topics.
fn parse_fetch(line: &Line) -> Request {
    let topic = |word: &String| {
        let (topic, partitions) = single_partition_topic(word);
        OffsetFetchTopic { topic, topic_id: topic_id(line), partitions }
    };
    let topics = (line.word(1) != "*").then(|| line.words(1).iter().map(topic).collect());
    let require_stable = line.get("stable").is_some();
    Request::OffsetFetch(OffsetFetch {
        group: line.word(0).into(),
        member: line.get("member").map(Into::into),
        member_epoch: line.generation().map(|epoch| Epoch(epoch.to_wire())),
        topics,
        require_stable,
    })
}

fn single_partition_topic(word: &str) -> (ottla_group::Topic, Vec<ottla_types::PartitionIndex>) {
    let (topic, partition) = parse_topic_partition(word);
    (topic.into(), vec![partition])
}

fn topic_id(line: &Line) -> TopicId {
    let number = line.number("id", 0);
    TopicId(Uuid::from_parts(
        0,
        u64::try_from(number).expect("the topic id should not be negative"),
    ))
}

fn groups(line: &Line) -> Vec<GroupId> {
    line.words(0).iter().map(|word| GroupId::from(word.as_str())).collect()
}

fn parse_append_failure(name: &str) -> AppendFailure {
    match name {
        "unavailable" => AppendFailure::Unavailable,
        "not-leader" => AppendFailure::NotLeader,
        "too-large" => AppendFailure::TooLarge,
        other => panic!("unknown failure {other}"),
    }
}

fn decode_hex(text: &str) -> Bytes {
    let digits: Vec<u32> =
        text.chars().map(|digit| digit.to_digit(16).expect("invalid hex digit")).collect();
    let byte = |pair: &[u32]| {
        u8::try_from(pair.iter().fold(0, |byte, digit| byte * 16 + digit))
            .expect("two hex digits should fit in a byte")
    };
    digits.chunks(2).map(byte).collect::<Vec<_>>().into()
}
