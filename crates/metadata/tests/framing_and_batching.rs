//! Record encoding, batching, timers and memory use, which the scripts do not cover.

#![allow(clippy::unwrap_used, reason = "a setup error fails the test")]

mod script;

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_metadata::controller::*;
use ottla_metadata::features::*;
use ottla_metadata::generated::{FeatureLevelRecord, NoOpRecord, TopicRecord};
use ottla_metadata::*;
use ottla_testkit::{CountingAllocator, FieldEncoding, check_example, hex_dump};
use ottla_types::*;
use script::{ScriptRunner, TestConfigRules};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

#[test]
fn record_framing_matches_kafka() {
    // KIP-631: frame version 1, record id 12, record version 0, then the flexible message: a
    // compact string of length 16 + 1, the level, no tags.
    let record =
        Record::new(FeatureLevelRecord { name: "metadata.version".into(), feature_level: 30 });
    let mut expected = vec![1, 12, 0, 17];
    expected.extend_from_slice(b"metadata.version");
    expected.extend_from_slice(&[0, 30, 0]);
    let bytes = record.encode().unwrap();
    assert_eq!(bytes, expected);
    assert_eq!(Record::decode(bytes).unwrap(), record);
}

#[test]
fn documented_example_matches_encoding() {
    let topic_id = Uuid::from_parts(0x1234_5678_9abc_4def, 0x8123_4567_89ab_cdef);
    let record = Record::new(TopicRecord { name: "orders".into(), topic_id });
    let fields = [
        ("frame version", FieldEncoding::Uvarint),
        ("record id", FieldEncoding::Uvarint),
        ("record version", FieldEncoding::Uvarint),
        ("name", FieldEncoding::CompactString),
        ("topicId", FieldEncoding::Bytes(16)),
        ("tagged fields", FieldEncoding::Uvarint),
    ];
    check_example("metadata.md", "topic", &hex_dump(&record.encode().unwrap(), &fields));
}

#[test]
fn invalid_frames_are_rejected() {
    for bad in [
        vec![],
        vec![2, 12, 0],
        vec![1, 6, 0],
        vec![1, 20, 1, 0],
        vec![1, 20, 0, 0, 9],
        vec![1, 0xff, 0xff, 0x7f, 0, 0],
        vec![0xff; 20],
    ] {
        assert!(Record::decode(bad.clone().into()).is_err(), "{bad:?}");
    }
}

fn active_controller(config: ControllerConfig) -> Controller {
    let mut controller = Controller::new(config, Box::new(TestConfigRules));
    controller.activate(
        MonoTime::ZERO,
        Activation {
            epoch: LeaderEpoch(1),
            image: ClusterImage::new(),
            next_offset: Offset(1),
            bootstrap: Bootstrap::new(None, &BTreeMap::new(), false).unwrap(),
            kraft_version: 0,
            dead: Vec::new(),
        },
    );
    controller
}

fn drain_proposals(controller: &mut Controller) -> Vec<Proposal> {
    std::iter::from_fn(|| controller.poll_output())
        .filter_map(|output| match output {
            Output::Propose(proposal) => Some(proposal),
            Output::Respond { .. } => None,
        })
        .collect()
}

#[test]
fn waiting_requests_share_one_batch() {
    let mut controller = active_controller(ControllerConfig::new(NodeId(1), "c", [1; 4]));
    for name in ["a", "b", "c"] {
        controller.handle(
            MonoTime::ZERO,
            Request::AlterQuotas(AlterQuotas {
                entries: vec![QuotaChange {
                    entity: vec![("user".to_owned(), Some(name.to_owned()))],
                    ops: vec![("producer_byte_rate".to_owned(), Some(1.0))],
                }],
                validate_only: false,
            }),
        );
    }
    let batches = drain_proposals(&mut controller);
    assert_eq!(batches.len(), 1);
    assert_eq!(batches[0].values.len(), 9 + 3, "the bootstrap records and three quota records");
    assert_eq!(batches[0].base_offset, Offset(1));
    assert_eq!(controller.stats().waiting, 3);
    controller.mark_committed(Offset(12));
    assert_eq!(controller.stats().waiting, 1, "the last request is not committed yet");
    controller.mark_committed(Offset(13));
    assert_eq!(controller.stats().waiting, 0);
}

#[test]
fn rejection_waits_for_internal_records_to_commit() {
    let mut controller = active_controller(ControllerConfig::new(NodeId(1), "c", [1; 4]));
    let end = controller.next_offset().unwrap();
    controller.mark_committed(end);
    controller.handle_timeout(MonoTime::from_millis(500));
    controller.handle(MonoTime::from_millis(500), Request::UnregisterBroker(NodeId(9)));
    assert_eq!(
        controller.stats().waiting,
        1,
        "the rejection must wait for the uncommitted no-op record"
    );
    controller.mark_committed(end.next());
    assert_eq!(controller.stats().waiting, 0);
}

#[test]
fn idle_controller_writes_no_op_records() {
    let mut controller = active_controller(ControllerConfig::new(NodeId(1), "c", [1; 4]));
    assert_eq!(drain_proposals(&mut controller).len(), 1);
    assert_eq!(controller.poll_timeout(), Some(MonoTime::from_millis(500)));
    controller.handle_timeout(MonoTime::from_millis(499));
    assert_eq!(drain_proposals(&mut controller), []);
    controller.handle_timeout(MonoTime::from_millis(500));
    let batches = drain_proposals(&mut controller);
    assert_eq!(batches[0].values, [Record::new(NoOpRecord {}).encode().unwrap()]);
    assert_eq!(batches[0].base_offset, Offset(10));
    assert_eq!(controller.poll_timeout(), Some(MonoTime::from_millis(1_000)));
}

#[test]
fn unregistering_broker_splits_changes_across_batches() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    for line in ["activate 1", "register 1", "heartbeat 1", "create a partitions=9000"] {
        runner.run_line(line);
    }
    runner.run_line("create b partitions=9000");
    runner.controller.handle(MonoTime::from_millis(2_000), Request::UnregisterBroker(NodeId(1)));
    let before = Offset(runner.log.len() as u64);
    let batches = drain_proposals(&mut runner.controller);
    let sizes: Vec<usize> = batches.iter().map(|batch| batch.values.len()).collect();
    assert_eq!(sizes, [10_000, 8_001], "one record per partition, then one for the broker");
    let mut next = before;
    for batch in batches {
        assert_eq!(batch.base_offset, next);
        next = next.plus(batch.values.len() as u64);
    }
    assert_eq!(runner.controller.next_offset(), Some(next));
}

#[test]
fn oversized_admin_request_is_rejected_atomically() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    for line in ["activate 1", "register 1", "heartbeat 1"] {
        runner.run_line(line);
    }
    for name in ["a", "b"] {
        runner.run_line(&format!("create {name} partitions=9000"));
    }
    let before = runner.committed.clone();
    let topics = ["a", "b"].map(|name| {
        let targets = (0..9_000).map(|partition| (partition, Some(vec![2, 1]))).collect();
        (name.to_owned(), targets)
    });
    runner.run_line("register 2");
    let request = AlterReassignments { topics: topics.into(), factor_may_change: true };
    runner.controller.handle(MonoTime::from_millis(2_000), Request::AlterReassignments(request));
    runner.transcript.clear();
    runner.drain();
    assert_eq!(
        runner.transcript,
        "  -> POLICY_VIOLATION: Unable to perform excessively large batch operation.\n"
    );
    assert!(runner.committed.topics() == before.topics());
}

#[test]
fn large_topic_creation_uses_one_transaction() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    for line in ["activate 1", "register 1", "heartbeat 1"] {
        runner.run_line(line);
    }
    let before = runner.committed.clone();
    runner.controller.handle(MonoTime::from_millis(2_000), create_large_topic("a"));
    let batches = drain_proposals(&mut runner.controller);
    let sizes: Vec<usize> = batches.iter().map(|batch| batch.values.len()).collect();
    assert_eq!(
        sizes,
        [10_000, 3],
        "the topic, its partitions, and the transaction's begin and end records"
    );
    let mut reader = before.clone();
    for batch in &batches {
        assert!(*reader.stable() == before, "a reader sees a partial transaction");
        let records: Vec<Record> =
            batch.values.iter().map(|value| Record::decode(value.clone()).unwrap()).collect();
        reader.apply_batch(batch.base_offset, batch.epoch, &records).unwrap();
    }
    assert!(!reader.in_transaction());
    assert_eq!(reader.topic("a").unwrap().partitions.len(), 10_000);
    assert_eq!(Some(&reader), runner.controller.image());
    assert_eq!(runner.controller.next_offset(), Some(reader.end()));
}

#[test]
fn partial_topic_creation_is_aborted_by_next_leader() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    for line in ["activate 1", "register 1", "heartbeat 1"] {
        runner.run_line(line);
    }
    let before = runner.committed.clone();
    runner.controller.handle(MonoTime::from_millis(2_000), create_large_topic("a"));
    let first = drain_proposals(&mut runner.controller).remove(0);
    runner.controller.resign();
    let records = first.values.iter().map(|value| Record::decode(value.clone()).unwrap());
    runner.log.extend(records);
    let appended = &runner.log[usize::try_from(first.base_offset.0).unwrap()..];
    runner.committed.apply_batch(first.base_offset, first.epoch, appended).unwrap();
    assert!(runner.committed.topic("a").is_some());
    assert!(*runner.committed.stable() == before);
    runner.run_line("activate 2");
    assert!(runner.committed == before);
    runner.transcript.clear();
    runner.run_line("create a partitions=1 rf=1");
    assert!(
        runner.transcript.ends_with("a partitions=1 rf=1 configs=0\n"),
        "{}",
        runner.transcript
    );
}

#[test]
fn old_metadata_versions_have_no_transactions() {
    let mut runner = ScriptRunner::new(&BTreeMap::from([("metadata.version".to_owned(), 12)]));
    for line in ["activate 1", "register 1", "heartbeat 1"] {
        runner.run_line(line);
    }
    runner.transcript.clear();
    runner.run_line("create a partitions=10000");
    assert_eq!(
        runner.transcript.lines().last(),
        Some("  -> POLICY_VIOLATION: Unable to perform excessively large batch operation.")
    );
    assert!(runner.committed.topics().is_empty());
}

/// A request that creates a topic with 10,000 partitions.
fn create_large_topic(name: &str) -> Request {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: 10_000,
        replication_factor: 1,
        ..Default::default()
    };
    Request::CreateTopics(CreateTopics { topics: vec![topic], validate_only: false })
}

#[test]
fn an_open_transaction_is_aborted_by_the_next_leader() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    runner.run_line("activate 1");
    let before = runner.committed.clone();
    runner.controller.resign();
    let begin = Record::new(generated::BeginTransactionRecord { name: None });
    let quota = Record::new(generated::ClientQuotaRecord {
        key: "producer_byte_rate".into(),
        value: 1.0,
        ..Default::default()
    });
    let base = Offset(runner.log.len() as u64);
    runner.log.extend([begin.clone(), quota.clone()]);
    runner.committed.apply_batch(base, LeaderEpoch(1), &[begin, quota]).unwrap();
    assert!(runner.committed.in_transaction());
    assert!(runner.committed != before);
    assert!(*runner.committed.stable() == before);
    runner.transcript.clear();
    runner.run_line("activate 2");
    assert_eq!(runner.transcript, "activate 2\n  13 AbortTransactionRecord\n");
    assert!(runner.committed == before);
}

#[test]
fn partition_view_reflects_listener_reachability() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    for line in [
        "activate 1",
        "register 1",
        "register 2",
        "heartbeat 1",
        "heartbeat 2",
        "create a assign=1,2",
        "heartbeat 2 fence",
    ] {
        runner.run_line(line);
    }
    let image = &runner.committed;
    let state = image.partition("a", PartitionIndex(0)).unwrap();
    let view = image.partition_view(PartitionIndex(0), state, "PLAINTEXT");
    assert_eq!(view.leader, Ok(NodeId(1)));
    assert_eq!(view.offline, [NodeId(2)]);
    let other = image.partition_view(PartitionIndex(0), state, "OTHER");
    assert_eq!(other.leader, Err(ReplicaProblem::NoListener));
    assert_eq!(other.offline, [NodeId(1), NodeId(2)]);
    let alive: Vec<NodeId> =
        image.alive_brokers("PLAINTEXT").map(|(broker, _)| broker.id).collect();
    assert_eq!(alive, [NodeId(1)]);
    assert_eq!(image.alive_brokers("OTHER").count(), 0);
    assert_eq!(image.endpoint(NodeId(2), "PLAINTEXT").unwrap().port, 9092);
}

#[test]
fn feature_levels_match_kafka() {
    let version = |text| MetadataVersion::parse(text).unwrap();
    assert_eq!(version("4.3-IV0"), MetadataVersion::LATEST);
    assert_eq!(version("4.3.1"), MetadataVersion::LATEST);
    assert_eq!(version("3.7").level(), 19);
    assert_eq!(MetadataVersion::parse("3.2"), None);
    assert_eq!(MetadataVersion::parse("4.3.x"), None);
    assert_eq!(MetadataVersion::from_level(6), None);
    assert!(version("4.3-IV0").formats_differ(version("4.2-IV1")));
    assert!(!version("4.2-IV1").formats_differ(version("4.0-IV1")));
    assert!(version("4.0-IV0").formats_differ(version("4.0-IV1")));
    let defaults = |text| {
        let default_level = |feature: &Feature| feature.default_level(version(text));
        Feature::ALL.iter().map(default_level).collect::<Vec<_>>()
    };
    assert_eq!(defaults("4.3-IV0"), [1, 2, 1, 1, 1, 1]);
    assert_eq!(defaults("4.0-IV3"), [1, 2, 1, 0, 0, 0]);
    assert_eq!(defaults("3.8-IV0"), [0, 0, 0, 0, 0, 0]);
    assert_eq!(MetadataVersion::supported().count(), 27);
}

#[test]
fn bootstrap_validation_matches_kafka_storage_tool() {
    let none = BTreeMap::new();
    let with = |name: &str, level| BTreeMap::from([(name.to_owned(), level)]);
    let bootstrap_error = |levels: &BTreeMap<String, i16>, dynamic| {
        Bootstrap::new(None, levels, dynamic).unwrap_err()
    };
    assert_eq!(bootstrap_error(&with("kraft.version", 0), true), BootstrapError::KraftTooLow);
    assert_eq!(bootstrap_error(&with("kraft.version", 1), false), BootstrapError::KraftTooHigh(1));
    assert_eq!(
        bootstrap_error(&with("metadata.version", 99), false),
        BootstrapError::NoSuchVersion(99)
    );
    let level = |levels: &BTreeMap<_, _>| {
        Bootstrap::new(None, levels, false).unwrap().metadata_version().level()
    };
    assert_eq!((level(&none), level(&with("metadata.version", 33))), (30, 33));
    assert!(matches!(bootstrap_error(&with("x", 1), false), BootstrapError::NoSuchFeature(..)));
    assert!(matches!(
        bootstrap_error(&with("group.version", 9), false),
        BootstrapError::Feature(_)
    ));
    let old = MetadataVersion::parse("3.9-IV0");
    let elr = with("eligible.leader.replicas.version", 1);
    let error = Bootstrap::new(old, &elr, false).unwrap_err();
    assert_eq!(
        error.to_string(),
        "eligible.leader.replicas.version could not be set to 1 because it depends on \
         metadata.version level 23"
    );
    let twice = Bootstrap::new(old, &with("metadata.version", 21), false);
    assert_eq!(twice, Err(BootstrapError::VersionTwice));
    let dynamic = Bootstrap::new(None, &none, true).unwrap();
    assert_eq!(dynamic.level("kraft.version"), 1);
    assert_eq!(dynamic.records().len(), 6, "kraft.version has no metadata record");
    let read = Bootstrap::from_records(dynamic.records()).unwrap();
    assert_eq!(read.records(), dynamic.records());
    assert_eq!(Bootstrap::from_records(Vec::new()), Err(BootstrapError::NoVersion));
}

#[test]
fn old_metadata_versions_get_old_record_versions() {
    let levels = BTreeMap::from([("metadata.version".to_owned(), 7)]);
    let mut runner = ScriptRunner::new(&levels);
    for line in ["activate 1", "register 1", "heartbeat 1", "create a", "heartbeat 1 fence"] {
        runner.run_line(line);
    }
    assert_eq!(
        runner.transcript,
        "\
activate 1
  1 FeatureLevel metadata.version=7
register 1
  2 RegisterBroker 1 epoch=2 fenced=true dirs=0 v1
  -> epoch 2
heartbeat 1
  3 BrokerRegistrationChange 1 fenced=-1
  -> caught_up=true fenced=false leaving=false stop=false
create a
  4 Topic a
  5 Partition 0 replicas=[1] isr=[1] leader=1
  6 Partition 1 replicas=[1] isr=[1] leader=1
  -> a partitions=2 rf=1 configs=0
heartbeat 1 fence
  7 PartitionChange a-0 leader=-1
  8 PartitionChange a-1 leader=-1
  9 BrokerRegistrationChange 1 fenced=1
  -> caught_up=true fenced=true leaving=false stop=false
"
    );
}

#[test]
fn snapshot_is_due_by_size_or_by_age_with_new_records() {
    let at = MonoTime::from_millis;
    let mut trigger = SnapshotTrigger::new(100, Some(Duration::from_secs(1)), at(0));
    assert!(!trigger.is_due(at(5_000)), "nothing was applied since the last snapshot");
    trigger.record_applied_bytes(99);
    assert!(!trigger.is_due(at(999)));
    assert!(trigger.is_due(at(1_000)));
    trigger.record_snapshot(at(1_000));
    assert!(!trigger.is_due(at(9_000)));
    trigger.record_applied_bytes(100);
    assert!(trigger.is_due(at(1_001)));
}

/// Handles a request, commits everything, and returns the response.
fn handle_and_commit(controller: &mut Controller, request: Request) -> Response {
    controller.handle(MonoTime::ZERO, request);
    controller.mark_committed(controller.next_offset().unwrap());
    let outputs = std::iter::from_fn(|| controller.poll_output());
    let responses = outputs.filter_map(|output| match output {
        Output::Propose(_) => None,
        Output::Respond { response, .. } => Some(response),
    });
    responses.last().unwrap()
}

#[test]
fn acl_requests_are_limited_to_ten_thousand_records() {
    let mut controller = active_controller(ControllerConfig::new(NodeId(1), "c", [1; 4]));
    let acls = |from: usize, to: usize| {
        let acl = |number: usize| Acl {
            resource_type: 2,
            resource_name: number.to_string(),
            pattern_type: 3,
            principal: "User:ada".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 3,
        };
        Request::CreateAcls((from..to).map(acl).collect())
    };
    let Response::Refused(rejected) = handle_and_commit(&mut controller, acls(0, 10_001)) else {
        panic!()
    };
    assert_eq!(rejected.code, ErrorCode::PolicyViolation);
    assert!(controller.image().unwrap().acls().is_empty(), "all or nothing");
    handle_and_commit(&mut controller, acls(0, 10_000));
    handle_and_commit(&mut controller, acls(10_000, 10_001));
    let all = || Request::DeleteAcls(vec![AclFilter::ALL]);
    let Response::Refused(rejected) = handle_and_commit(&mut controller, all()) else { panic!() };
    let text = "Cannot remove more than 10000 acls in a single delete operation.";
    assert_eq!(rejected, ApiError::new(ErrorCode::InvalidRequest, text));
    let one = AclFilter { resource_name: Some("7".to_owned()), ..AclFilter::ALL };
    handle_and_commit(&mut controller, Request::DeleteAcls(vec![one]));
    handle_and_commit(&mut controller, all());
    assert!(controller.image().unwrap().acls().is_empty());
}

#[test]
fn expired_tokens_are_removed_in_batches() {
    let mut config = ControllerConfig::new(NodeId(1), "c", [1; 4]);
    let (short, hour) = (Duration::from_millis(10), Duration::from_secs(3_600));
    let key = TokenKey::new(&Secret::from("a-secret"));
    config.idle_interval = None;
    config.balance_interval = None;
    config.unclean_interval = 10 * hour;
    config.tokens =
        Some(TokenRules { key, max_lifetime: short, renew_period: short, check_interval: hour });
    let mut controller = active_controller(config);
    let create = CreateToken {
        requester: "User:ada".to_owned(),
        owner: None,
        renewers: Vec::new(),
        max_lifetime_ms: 0,
    };
    for _ in 0..1_001 {
        handle_and_commit(&mut controller, Request::CreateToken(create.clone()));
    }
    controller.set_wall_time(WallTime::from_millis(11));
    let mut remaining = Vec::new();
    for _ in 0..2 {
        let due = controller.poll_timeout().unwrap();
        controller.handle_timeout(due);
        remaining.push((due.as_millis(), controller.image().unwrap().delegation_tokens().len()));
    }
    assert_eq!(remaining, [(3_600_000, 1), (3_600_010, 0)]);
    assert_eq!(controller.poll_timeout(), Some(MonoTime::from_millis(7_200_010)));
}

/// A cluster of three brokers with one topic, `t`.
fn cluster_with_partitions(count: usize) -> ScriptRunner {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    let brokers =
        "activate 1\nregister 1\nregister 2\nregister 3\nheartbeat 1\nheartbeat 2\nheartbeat 3";
    brokers.lines().for_each(|line| runner.run_line(line));
    let orders = ["1,2,3", "2,3,1", "3,1,2", "1,3,2"].into_iter().cycle().take(count);
    runner.run_line(&format!("create t assign={}", orders.collect::<Vec<_>>().join(";")));
    assert_eq!(runner.committed.stats().partitions, count);
    runner
}

#[test]
fn image_takes_under_64_bytes_per_partition() {
    let mut runner = cluster_with_partitions(2_000);
    runner.run_line("heartbeat 1 fence");
    let (image, memory) = CountingAllocator::measure(|| {
        ClusterImage::from_snapshot(&runner.log, Offset(1), LeaderEpoch(1)).unwrap()
    });
    assert_eq!(image.stats().imbalanced_partitions, 1_000);
    // Imbalanced partitions are also in an index.
    assert!(memory.peak < 2_000 * 64 + 1_000 * 64, "{memory:?}");
}

#[test]
fn controller_shares_the_committed_image_only_if_it_is_current() {
    let mut runner = cluster_with_partitions(4);
    let is_shared = |runner: &ScriptRunner| {
        runner.controller.image().unwrap().topics().ptr_eq(runner.committed.topics())
    };
    assert!(!is_shared(&runner));
    runner.controller.share_committed_image(&runner.committed);
    assert!(is_shared(&runner));
    runner.send("delete t");
    runner.controller.share_committed_image(&runner.committed);
    assert!(runner.controller.image().unwrap().topics().is_empty());
}
