//! An in-process node with several log directories: replicas move between them under client load, moves are cancelled
//! and resumed, and a failed directory takes only its own partitions offline.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "test code fails by panicking")]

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
use ottla_testkit::Folder;
use ottla_types::{ErrorCode, Timestamp};

const PATIENCE: Duration = Duration::from_secs(20);
const THROTTLE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

struct Bench {
    node: Node,
    client: Connection,
}

fn options(folder: &Path, dirs: &[&str]) -> StartOptions {
    options_with(folder, dirs, "")
}

fn options_with(folder: &Path, dirs: &[&str], cordoned: &str) -> StartOptions {
    let paths: Vec<String> = dirs.iter().map(|dir| path(folder, dir)).collect();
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

fn path(folder: &Path, dir: &str) -> String {
    folder.join(dir).display().to_string()
}

/// The names of a topic's partition directories in a log directory.
fn found(folder: &Path, dir: &str, topic: &str) -> Vec<String> {
    let entries = std::fs::read_dir(folder.join(dir)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned());
    let mut names: Vec<_> = names.filter(|name| name.starts_with(topic)).collect();
    names.sort();
    names
}

impl Bench {
    async fn start(folder: &Path, dirs: &[&str]) -> Self {
        Self::start_from(options(folder, dirs)).await
    }

    async fn start_from(options: StartOptions) -> Self {
        let node = Node::start(options).await.unwrap();
        tokio::time::timeout(PATIENCE, node.ready()).await.unwrap();
        let address = node.bootstrap_addresses()[0];
        let address = HostPort::new(address.ip().to_string(), address.port());
        let client = Connection::open(address, &ConnectionOptions::default()).await.unwrap();
        Self { node, client }
    }

    async fn stop(self) {
        self.node.shutdown(PATIENCE).await;
    }

    /// Creates a topic and waits until it is writable.
    async fn create(&self, topic: &str, configs: &[(&str, &str)]) {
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
        self.until_produced(topic, ErrorCode::None).await;
    }

    async fn delete(&self, topic: &str) {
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
        let response = self.client.send_capped(&request, 12, PATIENCE).await.unwrap();
        let code = response.responses[0].partition_responses[0].error_code;
        ErrorCode::from_code(code).unwrap()
    }

    async fn until_produced(&self, topic: &str, expected: ErrorCode) {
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
        let waited = tokio::time::timeout(PATIENCE, wait).await;
        assert!(waited.is_ok(), "{last:?} instead of {expected:?}");
    }

    /// The latest offset of a topic's first partition.
    async fn end(&self, topic: &str) -> i64 {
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
        let ask = async {
            loop {
                let response = self.client.send_capped(&request, 9, PATIENCE).await.unwrap();
                let answer = &response.topics[0].partitions[0];
                if answer.error_code == 0 {
                    return answer.offset;
                }
                assert_eq!(answer.error_code, ErrorCode::NotLeaderOrFollower.code());
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(PATIENCE, ask).await.unwrap()
    }

    async fn alter(&self, topic: &str, partition: i32, dir: &str) -> ErrorCode {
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
    async fn describe(&self, topic: &str) -> Vec<String> {
        let request = DescribeLogDirsRequest { topics: None };
        let response = self.client.send(&request).await.unwrap();
        let mut seen = Vec::new();
        for result in &response.results {
            let name = PathBuf::from(&*result.log_dir);
            let name = name.file_name().unwrap().to_string_lossy().into_owned();
            if result.error_code != 0 {
                let code = ErrorCode::from_code(result.error_code);
                assert_eq!(code, Some(ErrorCode::KafkaStorageError));
                assert!(result.topics.is_empty() && result.total_bytes == -1);
                seen.push(format!("{name}!"));
            }
            for described in result.topics.iter().filter(|one| &*one.name == topic) {
                let partition = &described.partitions[0];
                assert!(partition.is_future_key || partition.offset_lag == 0);
                seen.push(if partition.is_future_key { format!("{name}>") } else { name.clone() });
            }
        }
        seen
    }

    async fn until_described(&self, topic: &str, expected: &[&str]) {
        let wait = async {
            while self.describe(topic).await != expected {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(PATIENCE, wait).await;
        assert!(waited.is_ok(), "{:?} instead of {expected:?}", self.describe(topic).await);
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

    /// The error codes of validate-only requests to create a topic and to add a partition to `other`, each with
    /// automatic and manual assignment.
    async fn placed(&self, other: &str) -> [ErrorCode; 4] {
        let mut codes = [ErrorCode::None; 4];
        for (place, assigned) in [false, true].into_iter().enumerate() {
            let here = CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1] };
            let count = if assigned { -1 } else { 1 };
            let request = CreateTopicsRequest {
                topics: vec![CreatableTopic {
                    name: Str::from("would-be"),
                    num_partitions: count,
                    replication_factor: i16::try_from(count).unwrap(),
                    assignments: assigned.then_some(here).into_iter().collect(),
                    ..Default::default()
                }],
                timeout_ms: 30_000,
                validate_only: true,
            };
            let response = self.client.send(&request).await.unwrap();
            codes[place] = ErrorCode::from_code(response.topics[0].error_code).unwrap();
            let here = CreatePartitionsAssignment { broker_ids: vec![1] };
            let request = CreatePartitionsRequest {
                topics: vec![CreatePartitionsTopic {
                    name: Str::from(other),
                    count: 2,
                    assignments: assigned.then(|| vec![here]),
                }],
                timeout_ms: 30_000,
                validate_only: true,
            };
            let response = self.client.send(&request).await.unwrap();
            codes[2 + place] = ErrorCode::from_code(response.results[0].error_code).unwrap();
        }
        codes
    }

    async fn until_placed(&self, other: &str, expected: [ErrorCode; 4]) {
        let mut last = expected;
        let wait = async {
            loop {
                last = self.placed(other).await;
                if last == expected {
                    return;
                }
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(PATIENCE, wait).await;
        assert!(waited.is_ok(), "{last:?} instead of {expected:?}");
    }

    /// Names of the directories that are reported as cordoned.
    async fn cordoned(&self) -> Vec<String> {
        let response = self.client.send(&DescribeLogDirsRequest { topics: None }).await.unwrap();
        let cordoned = response.results.iter().filter(|result| result.is_cordoned);
        cordoned.map(|result| result.log_dir.rsplit('/').next().unwrap().to_owned()).collect()
    }

    async fn throttle(&self, bytes: u64) {
        self.set_config(4, "", THROTTLE, &bytes.to_string()).await;
    }
}

fn other(dirs: &[String]) -> &'static str {
    if dirs == ["a"] { "b" } else { "a" }
}

#[tokio::test]
async fn a_replica_moves_while_producers_go_on() {
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    bench.create("orders", &[]).await;
    for _ in 0..40 {
        assert_eq!(bench.produce("orders", 100_000).await, ErrorCode::None);
    }
    let from = bench.describe("orders").await;
    let to = other(&from);
    bench.throttle(1).await;
    let target = path(folder.path(), to);
    assert_eq!(bench.alter("orders", 0, &target).await, ErrorCode::None);
    let mut both = vec![from[0].clone(), format!("{to}>")];
    both.sort();
    assert_eq!(bench.describe("orders").await, both);
    // Repeating the request is allowed, and so is cancelling the move.
    assert_eq!(bench.alter("orders", 0, &target).await, ErrorCode::None);
    let back = path(folder.path(), &from[0]);
    assert_eq!(bench.alter("orders", 0, &back).await, ErrorCode::None);
    assert_eq!(bench.describe("orders").await, from);
    let left = found(folder.path(), to, "orders");
    assert!(left.len() == 1 && left[0].ends_with("-delete"), "{left:?}");

    assert_eq!(bench.alter("orders", 0, &target).await, ErrorCode::None);
    bench.throttle(1 << 30).await;
    let mut sent = bench.end("orders").await;
    while bench.describe("orders").await != [to] {
        assert_eq!(bench.produce("orders", 50_000).await, ErrorCode::None);
        sent += 1;
        assert!(sent < 100_000, "the move must finish");
    }
    assert_eq!(bench.end("orders").await, sent);
    assert_eq!(bench.produce("orders", 1_000).await, ErrorCode::None);
    assert_eq!(found(folder.path(), to, "orders").iter().filter(|n| *n == "orders-0").count(), 1);
    assert!(!found(folder.path(), &from[0], "orders").contains(&"orders-0".to_owned()));
    bench.stop().await;

    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    assert_eq!(bench.describe("orders").await, [to]);
    assert_eq!(bench.end("orders").await, sent + 1);
    bench.stop().await;
}

#[tokio::test]
async fn a_move_goes_on_after_a_restart_and_ends_with_its_topic() {
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    bench.throttle(1).await;
    for topic in ["orders", "gone"] {
        bench.create(topic, &[]).await;
        assert_eq!(bench.produce(topic, 500_000).await, ErrorCode::None);
        let to = other(&bench.describe(topic).await);
        assert_eq!(bench.alter(topic, 0, &path(folder.path(), to)).await, ErrorCode::None);
    }
    let (orders, gone) = (bench.describe("orders").await, bench.describe("gone").await);
    assert!(orders.len() == 2 && gone.len() == 2, "{orders:?} {gone:?}");
    bench.delete("gone").await;
    bench.until_described("gone", &[]).await;
    for dir in ["a", "b"] {
        let left = found(folder.path(), dir, "gone");
        assert!(left.iter().all(|name| name.ends_with("-delete")), "{left:?}");
    }
    let end = bench.end("orders").await;
    bench.stop().await;

    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    assert_eq!(bench.describe("orders").await, orders);
    bench.throttle(1 << 30).await;
    let to = orders.iter().find_map(|dir| dir.strip_suffix('>')).unwrap().to_owned();
    bench.until_described("orders", &[&to]).await;
    assert_eq!(bench.end("orders").await, end);
    bench.stop().await;
}

/// Otherwise a power loss soon afterwards would appear to have torn records that were already flushed.
#[tokio::test]
async fn a_topic_of_an_old_name_does_not_inherit_what_was_safe() {
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a"]).await;
    bench.create("orders", &[]).await;
    for _ in 0..6 {
        assert_eq!(bench.produce("orders", 10).await, ErrorCode::None);
    }
    let end = bench.end("orders").await;
    bench.stop().await;
    let file = folder.path().join("a/recovery-point-offset-checkpoint");
    let safe = || std::fs::read_to_string(&file).unwrap().contains(&format!("orders 0 {end}"));
    assert!(safe());

    let bench = Bench::start(folder.path(), &["a"]).await;
    assert_eq!(bench.end("orders").await, end);
    bench.delete("orders").await;
    bench.create("orders", &[]).await;
    assert!(!safe());
    bench.stop().await;
}

#[tokio::test]
async fn wrong_moves_are_refused_in_kafkas_order() {
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    bench.create("orders", &[]).await;
    let to = path(folder.path(), "b");
    let long = "x".repeat(249);
    for (topic, partition, dir, expected) in [
        (&*long, 0, "/nowhere", ErrorCode::InvalidTopicException),
        ("orders", 0, "/nowhere", ErrorCode::LogDirNotFound),
        ("gone", 0, "/nowhere", ErrorCode::LogDirNotFound),
        ("gone", 0, &to, ErrorCode::UnknownTopicOrPartition),
        ("orders", 7, &to, ErrorCode::UnknownTopicOrPartition),
    ] {
        assert_eq!(bench.alter(topic, partition, dir).await, expected, "{topic} {dir}");
    }
    // A topic that is created later uses the requested directory.
    for topic in ["later", "much-later"] {
        assert_eq!(bench.alter(topic, 0, &to).await, ErrorCode::UnknownTopicOrPartition);
        bench.create(topic, &[]).await;
        bench.until_described(topic, &["b"]).await;
    }
    // Cordoned directories accept no new replicas, and can be changed dynamically.
    bench.set_config(4, "1", "cordoned.log.dirs", &to).await;
    let mut last = ErrorCode::None;
    let cordoned = async {
        while last != ErrorCode::InvalidReplicaAssignment {
            last = bench.alter("orders", 0, &to).await;
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, cordoned).await.unwrap();
    for topic in ["c1", "c2", "c3"] {
        bench.create(topic, &[]).await;
        assert_eq!(bench.describe(topic).await, ["a"]);
    }
    bench.stop().await;
}

/// KIP-1066, as in Kafka's CordonedLogDirsIntegrationTest.
#[tokio::test]
async fn a_broker_whose_directories_are_all_cordoned_gets_no_replicas() {
    const NONE_LEFT: [ErrorCode; 4] = [
        ErrorCode::InvalidReplicationFactor,
        ErrorCode::InvalidReplicaAssignment,
        ErrorCode::InvalidReplicationFactor,
        ErrorCode::InvalidReplicaAssignment,
    ];
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    bench.create("orders", &[]).await;
    assert!(bench.cordoned().await.is_empty());
    let all = ["a", "b"].map(|dir| path(folder.path(), dir)).join(",");
    for every in ["*", &all] {
        bench.set_config(4, "1", "cordoned.log.dirs", every).await;
        bench.until_placed("orders", NONE_LEFT).await;
        assert_eq!(bench.cordoned().await, ["a", "b"]);
        // Existing replicas stay in service.
        assert_eq!(bench.produce("orders", 10).await, ErrorCode::None);
        bench.set_config(4, "1", "cordoned.log.dirs", &path(folder.path(), "a")).await;
        bench.until_placed("orders", [ErrorCode::None; 4]).await;
        assert_eq!(bench.cordoned().await, ["a"]);
    }
    bench.set_config(4, "1", "cordoned.log.dirs", "").await;
    bench.stop().await;

    // The static value applies until a dynamic value overrides it.
    let cordoned = Folder::new("directories").unwrap();
    let options = options_with(cordoned.path(), &["a", "b"], "*");
    let bench = Bench::start_from(options).await;
    let unknown = ErrorCode::UnknownTopicOrPartition;
    bench.until_placed("orders", [NONE_LEFT[0], NONE_LEFT[1], unknown, unknown]).await;
    bench.set_config(4, "1", "cordoned.log.dirs", "").await;
    bench.create("orders", &[]).await;
    bench.stop().await;
}

#[tokio::test]
async fn a_failed_directory_takes_away_only_what_is_in_it() {
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    for (topic, dir) in [("safe", "a"), ("lost", "b")] {
        bench.alter(topic, 0, &path(folder.path(), dir)).await;
        bench.create(topic, &[]).await;
    }
    bench.until_described("lost", &["b"]).await;
    let end = bench.end("lost").await;
    // Simulate a removed disk: creating the next segment fails.
    let (there, away) = (folder.path().join("b"), folder.path().join("b.away"));
    std::fs::rename(&there, &away).unwrap();
    let mut failed = ErrorCode::None;
    for _ in 0..30 {
        failed = bench.produce("lost", 100_000).await;
        if failed != ErrorCode::None {
            break;
        }
    }
    assert_eq!(failed, ErrorCode::KafkaStorageError);
    bench.until_described("lost", &["b!"]).await;
    bench.until_produced("safe", ErrorCode::None).await;
    let to = path(folder.path(), "b");
    assert_eq!(bench.alter("safe", 0, &to).await, ErrorCode::KafkaStorageError);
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
            let response = bench.client.send(&request).await.unwrap();
            let partition = &response.topics[0].partitions[0];
            if partition.leader_id == -1 {
                return (partition.error_code, partition.offline_replicas.clone());
            }
            tokio::task::yield_now().await;
        }
    };
    let (code, offline) = tokio::time::timeout(PATIENCE, leader).await.unwrap();
    assert_eq!(ErrorCode::from_code(code), Some(ErrorCode::LeaderNotAvailable));
    assert_eq!(offline, [1]);
    bench.create("new", &[]).await;
    assert_eq!(bench.describe("new").await, ["a", "b!"]);
    bench.stop().await;

    // At the next startup the directory is still missing, with a file at its path.
    std::fs::write(&there, "no directory").unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    assert_eq!(bench.describe("lost").await, ["b!"]);
    bench.until_produced("safe", ErrorCode::None).await;
    let refused = bench.produce("lost", 10).await;
    assert!(
        [ErrorCode::KafkaStorageError, ErrorCode::NotLeaderOrFollower].contains(&refused),
        "{refused:?}"
    );
    bench.stop().await;

    // Once the directory is restored, all acknowledged records are available.
    std::fs::remove_file(&there).unwrap();
    std::fs::rename(&away, &there).unwrap();
    let bench = Bench::start(folder.path(), &["a", "b"]).await;
    bench.until_produced("lost", ErrorCode::None).await;
    assert_eq!(bench.describe("lost").await, ["b"]);
    assert!(end <= bench.end("lost").await);
    bench.stop().await;
}

#[tokio::test]
async fn without_any_directory_a_node_ends() {
    let folder = Folder::new("directories").unwrap();
    let bench = Bench::start(folder.path(), &["a"]).await;
    bench.create("orders", &[]).await;
    let (there, away) = (folder.path().join("a/orders-0"), folder.path().join("away"));
    std::fs::rename(&there, &away).unwrap();
    for _ in 0..30 {
        if bench.produce("orders", 100_000).await != ErrorCode::None {
            break;
        }
    }
    let reason = tokio::time::timeout(PATIENCE, bench.node.failed()).await.unwrap();
    assert!(reason.contains("metadata log directory"), "{reason}");
    bench.stop().await;

    std::fs::remove_dir_all(folder.path().join("a")).unwrap();
    std::fs::write(folder.path().join("a"), "no directory").unwrap();
    let refused = Node::start(options(folder.path(), &["a"])).await.unwrap_err();
    assert!(matches!(refused, StartError::Storage(_)), "{refused}");
}
