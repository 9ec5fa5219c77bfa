//! An in-process node with several log directories: replicas move between them under client load, moves are cancelled
//! and resumed, and a failed directory takes only its own partitions offline.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_broker::{Node, StartError, StartOptions};
use ottla_client::{Connection, ConnectionOptions, HostPort};
use ottla_codec::{RecordData, Str};
use ottla_config::{Input, NoLookup, load};
use ottla_protocol::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use ottla_protocol::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use ottla_protocol::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use ottla_protocol::delete_topics_request::DeleteTopicState;
use ottla_protocol::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::*;
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::TempDir;
use ottla_types::{ErrorCode, Timestamp};

const TIMEOUT: Duration = Duration::from_secs(20);
const THROTTLE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

struct TestBroker {
    node: Node,
    client: Connection,
}

fn options(root: &Path, dirs: &[&str]) -> StartOptions {
    options_with_cordoned(root, dirs, "")
}

fn options_with_cordoned(root: &Path, dirs: &[&str], cordoned: &str) -> StartOptions {
    let paths: Vec<String> = dirs.iter().map(|dir| path(root, dir)).collect();
    let overrides = [
        ("cordoned.log.dirs", cordoned),
        ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
        ("log.dirs", &paths.join(",")),
        ("ottla.http.listener", "none"),
        ("log.initial.task.delay.ms", "0"),
        ("log.segment.bytes", "1048576"),
    ];
    let overrides = overrides.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let loaded = load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap();
    let mut options = StartOptions::new(loaded);
    options.format = true;
    options
}

fn path(root: &Path, dir: &str) -> String {
    root.join(dir).display().to_string()
}

/// The names of a topic's partition directories in a log directory.
fn partition_dirs(root: &Path, dir: &str, topic: &str) -> Vec<String> {
    let entries = std::fs::read_dir(root.join(dir)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned());
    let mut names: Vec<_> = names.filter(|name| name.starts_with(topic)).collect();
    names.sort();
    names
}

impl TestBroker {
    async fn start(root: &Path, dirs: &[&str]) -> Self {
        Self::start_from(options(root, dirs)).await
    }

    async fn start_from(options: StartOptions) -> Self {
        let node = Node::start(options).await.unwrap();
        tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap();
        let address = node.bootstrap_addresses()[0];
        let address = HostPort::new(address.ip().to_string(), address.port());
        let client = Connection::open(address, &ConnectionOptions::default()).await.unwrap();
        Self { node, client }
    }

    async fn stop(self) {
        self.node.shutdown(TIMEOUT).await;
    }

    /// Creates a topic and waits until it is writable.
    async fn create_topic(&self, topic: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
            name: Str::from(*name),
            value: Some(Str::from(*value)),
        });
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: Str::from(topic),
                num_partitions: 1,
                replication_factor: 1,
                configs: configs.collect(),
                ..Default::default()
            }],
            timeout_ms: 30_000,
            ..Default::default()
        };
        let response = self.client.send(&request).await.unwrap();
        assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0].error_message);
        self.wait_for_produce_result(topic, ErrorCode::None).await;
    }

    async fn delete_topic(&self, topic: &str) {
        let name = Some(Str::from(topic));
        let request = DeleteTopicsRequest {
            topics: vec![DeleteTopicState { name, ..Default::default() }],
            timeout_ms: 30_000,
            ..Default::default()
        };
        let response = self.client.send(&request).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0);
    }

    async fn produce(&self, topic: &str, bytes: usize) -> ErrorCode {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_pair(Timestamp(-1), None, Some(&vec![7; bytes]));
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: [TopicProduceData {
                name: Str::from(topic),
                partition_data: [PartitionProduceData {
                    index: 0,
                    records: Some(RecordData::from(batch.build().unwrap())),
                }]
                .into(),
                ..Default::default()
            }]
            .into(),
            ..Default::default()
        };
        let response = self.client.send_capped(&request, 12, TIMEOUT).await.unwrap();
        let code = response.responses[0].partition_responses[0].error_code;
        ErrorCode::from_code(code).unwrap()
    }

    async fn wait_for_produce_result(&self, topic: &str, expected: ErrorCode) {
        let mut last = ErrorCode::None;
        let wait = async {
            loop {
                last = self.produce(topic, 10).await;
                if last == expected {
                    return;
                }
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{last:?} instead of {expected:?}");
    }

    /// The latest offset of a topic's first partition.
    async fn end_offset(&self, topic: &str) -> i64 {
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: Str::from(topic),
                partitions: vec![ListOffsetsPartition {
                    partition_index: 0,
                    timestamp: -1,
                    ..Default::default()
                }],
            }],
            ..Default::default()
        };
        // After startup the broker may not be the leader yet.
        let poll = async {
            loop {
                let response = self.client.send_capped(&request, 9, TIMEOUT).await.unwrap();
                let result = &response.topics[0].partitions[0];
                if result.error_code == 0 {
                    return result.offset;
                }
                assert_eq!(result.error_code, ErrorCode::NotLeaderOrFollower.code());
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, poll).await.unwrap()
    }

    async fn alter_log_dir(&self, topic: &str, partition: i32, dir: &str) -> ErrorCode {
        let request = AlterReplicaLogDirsRequest {
            dirs: vec![AlterReplicaLogDir {
                path: Str::from(dir),
                topics: vec![AlterReplicaLogDirTopic {
                    name: Str::from(topic),
                    partitions: [partition].into(),
                }],
            }],
        };
        let response = self.client.send(&request).await.unwrap();
        let result = &response.results[0];
        assert_eq!((&*result.topic_name, result.partitions[0].partition_index), (topic, partition));
        ErrorCode::from_code(result.partitions[0].error_code).unwrap()
    }

    /// The directories that hold a replica of the topic, with `>` appended for a future replica. Failed directories are
    /// listed with `!`.
    async fn replica_log_dirs(&self, topic: &str) -> Vec<String> {
        let request = DescribeLogDirsRequest { topics: None };
        let response = self.client.send(&request).await.unwrap();
        let mut dirs = Vec::new();
        for result in &response.results {
            let name = PathBuf::from(&*result.log_dir);
            let name = name.file_name().unwrap().to_string_lossy().into_owned();
            if result.error_code != 0 {
                let code = ErrorCode::from_code(result.error_code);
                assert_eq!(code, Some(ErrorCode::KafkaStorageError));
                assert!(result.topics.is_empty() && result.total_bytes == -1);
                dirs.push(format!("{name}!"));
            }
            for described in result.topics.iter().filter(|entry| &*entry.name == topic) {
                let partition = &described.partitions[0];
                assert!(partition.is_future_key || partition.offset_lag == 0);
                dirs.push(if partition.is_future_key { format!("{name}>") } else { name.clone() });
            }
        }
        dirs
    }

    async fn wait_for_log_dirs(&self, topic: &str, expected: &[&str]) {
        let wait = async {
            while self.replica_log_dirs(topic).await != expected {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{:?} instead of {expected:?}", self.replica_log_dirs(topic).await);
    }

    async fn set_config(&self, kind: i8, resource: &str, name: &str, value: &str) {
        let request = IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: kind,
                resource_name: Str::from(resource),
                configs: vec![AlterableConfig {
                    name: Str::from(name),
                    config_operation: 0,
                    value: Some(Str::from(value)),
                }],
            }],
            validate_only: false,
        };
        let response = self.client.send(&request).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0, "{:?}", response.responses[0]);
    }

    /// The error codes of four validate-only requests: create a topic with automatic, then manual assignment; add a
    /// partition to topic `other` with automatic, then manual assignment.
    async fn placement_errors(&self, other: &str) -> [ErrorCode; 4] {
        let mut codes = [ErrorCode::None; 4];
        for (index, assigned) in [false, true].into_iter().enumerate() {
            let assignment = CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1] };
            let count = if assigned { -1 } else { 1 };
            let request = CreateTopicsRequest {
                topics: vec![CreatableTopic {
                    name: Str::from("would-be"),
                    num_partitions: count,
                    replication_factor: i16::try_from(count).unwrap(),
                    assignments: assigned.then_some(assignment).into_iter().collect(),
                    ..Default::default()
                }],
                timeout_ms: 30_000,
                validate_only: true,
            };
            let response = self.client.send(&request).await.unwrap();
            codes[index] = ErrorCode::from_code(response.topics[0].error_code).unwrap();
            let assignment = CreatePartitionsAssignment { broker_ids: vec![1] };
            let request = CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic {
                    name: Str::from(other),
                    count: 2,
                    assignments: assigned.then(|| vec![assignment]),
                }],
                timeout_ms: 30_000,
                validate_only: true,
            };
            let response = self.client.send(&request).await.unwrap();
            codes[2 + index] = ErrorCode::from_code(response.results[0].error_code).unwrap();
        }
        codes
    }

    async fn wait_for_placement_errors(&self, other: &str, expected: [ErrorCode; 4]) {
        let mut last = expected;
        let wait = async {
            loop {
                last = self.placement_errors(other).await;
                if last == expected {
                    return;
                }
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{last:?} instead of {expected:?}");
    }

    /// Names of the directories that are reported as cordoned.
    async fn cordoned_dirs(&self) -> Vec<String> {
        let response = self.client.send(&DescribeLogDirsRequest { topics: None }).await.unwrap();
        let cordoned = response.results.iter().filter(|result| result.is_cordoned);
        cordoned.map(|result| result.log_dir.rsplit('/').next().unwrap().to_owned()).collect()
    }

    async fn set_move_throttle(&self, bytes: u64) {
        self.set_config(4, "", THROTTLE, &bytes.to_string()).await;
    }
}

fn other_dir(dirs: &[String]) -> &'static str {
    if dirs == ["a"] { "b" } else { "a" }
}

#[tokio::test]
async fn replica_moves_between_log_dirs_while_producing() {
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    broker.create_topic("orders", &[]).await;
    for _ in 0..40 {
        assert_eq!(broker.produce("orders", 100_000).await, ErrorCode::None);
    }
    let from = broker.replica_log_dirs("orders").await;
    let to = other_dir(&from);
    broker.set_move_throttle(1).await;
    let target = path(root.path(), to);
    assert_eq!(broker.alter_log_dir("orders", 0, &target).await, ErrorCode::None);
    let mut both = vec![from[0].clone(), format!("{to}>")];
    both.sort();
    assert_eq!(broker.replica_log_dirs("orders").await, both);
    // Repeating the request is allowed, and so is cancelling the move.
    assert_eq!(broker.alter_log_dir("orders", 0, &target).await, ErrorCode::None);
    let back = path(root.path(), &from[0]);
    assert_eq!(broker.alter_log_dir("orders", 0, &back).await, ErrorCode::None);
    assert_eq!(broker.replica_log_dirs("orders").await, from);
    let leftovers = partition_dirs(root.path(), to, "orders");
    assert!(leftovers.len() == 1 && leftovers[0].ends_with("-delete"), "{leftovers:?}");

    assert_eq!(broker.alter_log_dir("orders", 0, &target).await, ErrorCode::None);
    broker.set_move_throttle(1 << 30).await;
    let mut sent = broker.end_offset("orders").await;
    while broker.replica_log_dirs("orders").await != [to] {
        assert_eq!(broker.produce("orders", 50_000).await, ErrorCode::None);
        sent += 1;
        assert!(sent < 100_000, "the move must finish");
    }
    assert_eq!(broker.end_offset("orders").await, sent);
    assert_eq!(broker.produce("orders", 1_000).await, ErrorCode::None);
    assert_eq!(
        partition_dirs(root.path(), to, "orders").iter().filter(|n| *n == "orders-0").count(),
        1
    );
    assert!(!partition_dirs(root.path(), &from[0], "orders").contains(&"orders-0".to_owned()));
    broker.stop().await;

    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    assert_eq!(broker.replica_log_dirs("orders").await, [to]);
    assert_eq!(broker.end_offset("orders").await, sent + 1);
    broker.stop().await;
}

#[tokio::test]
async fn move_resumes_after_restart_and_is_cancelled_by_topic_deletion() {
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    broker.set_move_throttle(1).await;
    for topic in ["orders", "gone"] {
        broker.create_topic(topic, &[]).await;
        assert_eq!(broker.produce(topic, 500_000).await, ErrorCode::None);
        let to = other_dir(&broker.replica_log_dirs(topic).await);
        assert_eq!(broker.alter_log_dir(topic, 0, &path(root.path(), to)).await, ErrorCode::None);
    }
    let (orders, gone) =
        (broker.replica_log_dirs("orders").await, broker.replica_log_dirs("gone").await);
    assert!(orders.len() == 2 && gone.len() == 2, "{orders:?} {gone:?}");
    broker.delete_topic("gone").await;
    broker.wait_for_log_dirs("gone", &[]).await;
    for dir in ["a", "b"] {
        let leftovers = partition_dirs(root.path(), dir, "gone");
        assert!(leftovers.iter().all(|name| name.ends_with("-delete")), "{leftovers:?}");
    }
    let end = broker.end_offset("orders").await;
    broker.stop().await;

    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    assert_eq!(broker.replica_log_dirs("orders").await, orders);
    broker.set_move_throttle(1 << 30).await;
    let to = orders.iter().find_map(|dir| dir.strip_suffix('>')).unwrap().to_owned();
    broker.wait_for_log_dirs("orders", &[&to]).await;
    assert_eq!(broker.end_offset("orders").await, end);
    broker.stop().await;
}

/// If the new topic inherited the old recovery point, recovery after a power loss would skip its unflushed records.
#[tokio::test]
async fn recreated_topic_does_not_inherit_the_recovery_point() {
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a"]).await;
    broker.create_topic("orders", &[]).await;
    for _ in 0..6 {
        assert_eq!(broker.produce("orders", 10).await, ErrorCode::None);
    }
    let end = broker.end_offset("orders").await;
    broker.stop().await;
    let file = root.path().join("a/recovery-point-offset-checkpoint");
    let has_recovery_point =
        || std::fs::read_to_string(&file).unwrap().contains(&format!("orders 0 {end}"));
    assert!(has_recovery_point());

    let broker = TestBroker::start(root.path(), &["a"]).await;
    assert_eq!(broker.end_offset("orders").await, end);
    broker.delete_topic("orders").await;
    broker.create_topic("orders", &[]).await;
    assert!(!has_recovery_point());
    broker.stop().await;
}

#[tokio::test]
async fn invalid_moves_are_rejected_in_kafkas_order() {
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    broker.create_topic("orders", &[]).await;
    let to = path(root.path(), "b");
    let long = "x".repeat(249);
    for (topic, partition, dir, expected) in [
        (&*long, 0, "/nowhere", ErrorCode::InvalidTopicException),
        ("orders", 0, "/nowhere", ErrorCode::LogDirNotFound),
        ("gone", 0, "/nowhere", ErrorCode::LogDirNotFound),
        ("gone", 0, &to, ErrorCode::UnknownTopicOrPartition),
        ("orders", 7, &to, ErrorCode::UnknownTopicOrPartition),
    ] {
        assert_eq!(broker.alter_log_dir(topic, partition, dir).await, expected, "{topic} {dir}");
    }
    // A topic that is created later uses the requested directory.
    for topic in ["later", "much-later"] {
        assert_eq!(broker.alter_log_dir(topic, 0, &to).await, ErrorCode::UnknownTopicOrPartition);
        broker.create_topic(topic, &[]).await;
        broker.wait_for_log_dirs(topic, &["b"]).await;
    }
    // Cordoned directories accept no new replicas, and can be changed dynamically.
    broker.set_config(4, "1", "cordoned.log.dirs", &to).await;
    let mut last = ErrorCode::None;
    let cordoned = async {
        while last != ErrorCode::InvalidReplicaAssignment {
            last = broker.alter_log_dir("orders", 0, &to).await;
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, cordoned).await.unwrap();
    for topic in ["c1", "c2", "c3"] {
        broker.create_topic(topic, &[]).await;
        assert_eq!(broker.replica_log_dirs(topic).await, ["a"]);
    }
    broker.stop().await;
}

#[tokio::test]
async fn log_directories_are_described_and_found_by_their_absolute_paths() {
    let root = TempDir::new("directories").unwrap();
    let [a, b] = ["a", "b"].map(|dir| path(root.path(), dir));
    let broker = TestBroker::start_from(options_with_cordoned(
        root.path(),
        &["./a", "b/"],
        &format!("{b}/"),
    ))
    .await;
    broker.create_topic("orders", &[]).await;

    let response = broker.client.send(&DescribeLogDirsRequest { topics: None }).await.unwrap();
    let described = response.results.iter().map(|result| (&*result.log_dir, result.is_cordoned));
    assert_eq!(Vec::from_iter(described), [(&*a, false), (&*b, true)]);

    for spelling in [b.clone(), format!("{b}/"), path(root.path(), "./b")] {
        let code = broker.alter_log_dir("orders", 0, &spelling).await;
        assert_eq!(code, ErrorCode::InvalidReplicaAssignment, "{spelling} is cordoned");
    }
    for other in [String::new(), "b".to_owned(), format!("{b}/orders-0")] {
        let code = broker.alter_log_dir("orders", 0, &other).await;
        assert_eq!(code, ErrorCode::LogDirNotFound, "{other}");
    }

    assert_eq!(broker.alter_log_dir("orders", 0, &a).await, ErrorCode::None);
    broker.stop().await;
}

/// KIP-1066, as in Kafka's CordonedLogDirsIntegrationTest.
#[tokio::test]
async fn a_broker_whose_directories_are_all_cordoned_gets_no_replicas() {
    const ALL_CORDONED_ERRORS: [ErrorCode; 4] = [
        ErrorCode::InvalidReplicationFactor,
        ErrorCode::InvalidReplicaAssignment,
        ErrorCode::InvalidReplicationFactor,
        ErrorCode::InvalidReplicaAssignment,
    ];
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    broker.create_topic("orders", &[]).await;
    assert!(broker.cordoned_dirs().await.is_empty());
    let all = ["a", "b"].map(|dir| path(root.path(), dir)).join(",");
    for value in ["*", &all] {
        broker.set_config(4, "1", "cordoned.log.dirs", value).await;
        broker.wait_for_placement_errors("orders", ALL_CORDONED_ERRORS).await;
        assert_eq!(broker.cordoned_dirs().await, ["a", "b"]);
        // Existing replicas stay in service.
        assert_eq!(broker.produce("orders", 10).await, ErrorCode::None);
        broker.set_config(4, "1", "cordoned.log.dirs", &path(root.path(), "a")).await;
        broker.wait_for_placement_errors("orders", [ErrorCode::None; 4]).await;
        assert_eq!(broker.cordoned_dirs().await, ["a"]);
    }
    broker.set_config(4, "1", "cordoned.log.dirs", "").await;
    broker.stop().await;

    // The static value applies until a dynamic value overrides it.
    let cordoned = TempDir::new("directories").unwrap();
    let options = options_with_cordoned(cordoned.path(), &["a", "b"], "*");
    let broker = TestBroker::start_from(options).await;
    let unknown = ErrorCode::UnknownTopicOrPartition;
    broker
        .wait_for_placement_errors(
            "orders",
            [ALL_CORDONED_ERRORS[0], ALL_CORDONED_ERRORS[1], unknown, unknown],
        )
        .await;
    broker.set_config(4, "1", "cordoned.log.dirs", "").await;
    broker
        .wait_for_placement_errors("orders", [ErrorCode::None, ErrorCode::None, unknown, unknown])
        .await;
    broker.create_topic("orders", &[]).await;
    broker.stop().await;
}

#[tokio::test]
async fn failed_directory_takes_only_its_partitions_offline() {
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    for (topic, dir) in [("safe", "a"), ("lost", "b")] {
        broker.alter_log_dir(topic, 0, &path(root.path(), dir)).await;
        broker.create_topic(topic, &[]).await;
    }
    broker.wait_for_log_dirs("lost", &["b"]).await;
    let end = broker.end_offset("lost").await;
    // Simulate a removed disk: creating the next segment fails.
    let (original, moved) = (root.path().join("b"), root.path().join("b.away"));
    std::fs::rename(&original, &moved).unwrap();
    let mut failed = ErrorCode::None;
    for _ in 0..30 {
        failed = broker.produce("lost", 100_000).await;
        if failed != ErrorCode::None {
            break;
        }
    }
    assert_eq!(failed, ErrorCode::KafkaStorageError);
    broker.wait_for_log_dirs("lost", &["b!"]).await;
    broker.wait_for_produce_result("safe", ErrorCode::None).await;
    let to = path(root.path(), "b");
    assert_eq!(broker.alter_log_dir("safe", 0, &to).await, ErrorCode::KafkaStorageError);
    // The partition has no leader once the controller learns of the failure.
    let leader = async {
        loop {
            let request = MetadataRequest {
                topics: Some(vec![metadata_request::MetadataRequestTopic {
                    name: Some(Str::from("lost")),
                    ..Default::default()
                }]),
                ..Default::default()
            };
            let response = broker.client.send(&request).await.unwrap();
            let partition = &response.topics[0].partitions[0];
            if partition.leader_id == -1 {
                return (partition.error_code, partition.offline_replicas.clone());
            }
            tokio::task::yield_now().await;
        }
    };
    let (code, offline) = tokio::time::timeout(TIMEOUT, leader).await.unwrap();
    assert_eq!(ErrorCode::from_code(code), Some(ErrorCode::LeaderNotAvailable));
    assert_eq!(offline, [1]);
    broker.create_topic("new", &[]).await;
    assert_eq!(broker.replica_log_dirs("new").await, ["a", "b!"]);
    broker.stop().await;

    // At the next startup the directory is still missing, with a file at its path.
    std::fs::write(&original, "no directory").unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    assert_eq!(broker.replica_log_dirs("lost").await, ["b!"]);
    broker.wait_for_produce_result("safe", ErrorCode::None).await;
    let error = broker.produce("lost", 10).await;
    assert!(
        [ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower].contains(&error),
        "{error:?}"
    );
    broker.stop().await;

    // Once the directory is restored, all acknowledged records are available.
    std::fs::remove_file(&original).unwrap();
    std::fs::rename(&moved, &original).unwrap();
    let broker = TestBroker::start(root.path(), &["a", "b"]).await;
    broker.wait_for_produce_result("lost", ErrorCode::None).await;
    assert_eq!(broker.replica_log_dirs("lost").await, ["b"]);
    assert!(end <= broker.end_offset("lost").await);
    broker.stop().await;
}

#[tokio::test]
async fn node_fails_without_any_usable_directory() {
    let root = TempDir::new("directories").unwrap();
    let broker = TestBroker::start(root.path(), &["a"]).await;
    broker.create_topic("orders", &[]).await;
    let (original, moved) = (root.path().join("a/orders-0"), root.path().join("away"));
    std::fs::rename(&original, &moved).unwrap();
    for _ in 0..30 {
        if broker.produce("orders", 100_000).await != ErrorCode::None {
            break;
        }
    }
    let reason = tokio::time::timeout(TIMEOUT, broker.node.failed()).await.unwrap();
    assert!(reason.contains("metadata log directory"), "{reason}");
    broker.stop().await;

    std::fs::remove_dir_all(root.path().join("a")).unwrap();
    std::fs::write(root.path().join("a"), "no directory").unwrap();
    let error = Node::start(options(root.path(), &["a"])).await.unwrap_err();
    assert!(matches!(error, StartError::Storage(_)), "{error}");
}
