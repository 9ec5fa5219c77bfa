//! Log compaction on an in-process node: compacted topics shrink, consumers still see the latest value of every key,
//! and an uncleanable log does not block the others.

#![allow(clippy::disallowed_methods, reason = "the tests inspect files directly")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_broker::{Node, StartOptions};
use ottla_client::{Connection, ConnectionOptions, HostPort};
use ottla_codec::{RecordData, Str};
use ottla_config::{Input, NoLookup, load};
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::delete_topics_request::DeleteTopicState;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::*;
use ottla_record::{BatchBuilder, Batches, Compression, DecompressLimits};
use ottla_testkit::{TempDir, http_get};
use ottla_types::{ErrorCode, Timestamp};

const TIMEOUT: Duration = Duration::from_secs(20);
const COMPACTED_TOPIC_CONFIGS: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("internal.segment.bytes", "2000"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("file.delete.delay.ms", "0"),
];

struct TestBroker {
    node: Node,
    client: Connection,
}

impl TestBroker {
    async fn start(dir: &Path, extra: &[(&str, &str)]) -> Self {
        let data = dir.join("data").display().to_string();
        let overrides = [
            ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
            ("log.dirs", &data),
            ("ottla.http.listener", "127.0.0.1:0"),
            ("log.initial.task.delay.ms", "0"),
            ("log.cleaner.backoff.ms", "0"),
            ("offsets.topic.num.partitions", "1"),
            ("offsets.topic.replication.factor", "1"),
        ];
        let overrides = overrides.iter().chain(extra);
        let overrides = overrides.map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let loaded = load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap();
        let mut options = StartOptions::new(loaded);
        options.format = true;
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
    }

    async fn delete_topic(&self, topic: &str) {
        let topics = vec![DeleteTopicState { name: Some(Str::from(topic)), ..Default::default() }];
        let request = DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        let response = self.client.send(&request).await.unwrap();
        assert_eq!(response.responses[0].error_code, 0);
    }

    /// Produces one batch with the same value for every key, retrying until the topic is writable.
    async fn produce(&self, topic: &str, keys: &[String], value: &str) {
        let mut batch = BatchBuilder::new(Compression::None);
        for key in keys {
            batch.push_pair(Timestamp(1), Some(key.as_bytes()), Some(value.as_bytes()));
        }
        let records = batch.build().unwrap();
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: [TopicProduceData {
                name: Str::from(topic),
                partition_data: [PartitionProduceData {
                    index: 0,
                    records: Some(RecordData::from(records)),
                }]
                .into(),
                ..Default::default()
            }]
            .into(),
            ..Default::default()
        };
        let write = async {
            loop {
                let response = self.client.send_capped(&request, 12, TIMEOUT).await.unwrap();
                let code = response.responses[0].partition_responses[0].error_code;
                if code == 0 {
                    return;
                }
                let error = ErrorCode::from_code(code).unwrap();
                let retriable =
                    [ErrorCode::UnknownTopicOrPartition, ErrorCode::NotLeaderOrFollower];
                assert!(retriable.contains(&error), "{error:?}");
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, write).await.unwrap();
    }

    /// Produces twenty rounds of ten keys; the last round has the value `19`.
    async fn fill(&self, topic: &str) {
        let keys: Vec<_> = (0..10).map(|key| format!("k{key}")).collect();
        for round in 0..20 {
            self.produce(topic, &keys, &format!("{round}{}", " ".repeat(30))).await;
        }
    }

    /// Consumes the whole topic, and returns each record's offset, key and value.
    async fn consume(&self, topic: &str) -> Vec<(u64, String, String)> {
        let mut from = 0;
        let mut records = Vec::new();
        loop {
            let partition = FetchPartition {
                fetch_offset: from,
                partition_max_bytes: 5000,
                ..Default::default()
            };
            let request = FetchRequest {
                max_wait_ms: 0,
                max_bytes: 1 << 20,
                topics: [FetchTopic {
                    topic: Str::from(topic),
                    partitions: [partition].into(),
                    ..Default::default()
                }]
                .into(),
                ..Default::default()
            };
            let response = self.client.send_capped(&request, 12, TIMEOUT).await.unwrap();
            let partition_data = &response.responses[0].partitions[0];
            if partition_data.error_code == ErrorCode::NotLeaderOrFollower.code() {
                // After startup the broker may not be the leader yet.
                tokio::task::yield_now().await;
                continue;
            }
            assert_eq!(partition_data.error_code, 0);
            let bytes = partition_data.records.as_ref().and_then(RecordData::as_bytes).cloned();
            let mut end = from;
            for batch in Batches::new(bytes.unwrap_or_default()) {
                let batch = batch.unwrap();
                end = batch.header().next_offset().to_wire();
                for record in batch.records(&DecompressLimits::default()).unwrap() {
                    let record = record.unwrap();
                    let text = |bytes: Option<bytes::Bytes>| {
                        String::from_utf8_lossy(&bytes.unwrap_or_default()).trim().to_owned()
                    };
                    records.push((record.offset.0, text(record.key), text(record.value)));
                }
            }
            if end == from {
                return records;
            }
            from = end;
        }
    }

    async fn metric(&self, line: &str) -> f64 {
        let address = self.node.http_address().unwrap().to_string();
        let get = move || http_get(&address, "/metrics").unwrap();
        let (_, response) = tokio::task::spawn_blocking(get).await.unwrap();
        let found = response.lines().find_map(|metric_line| metric_line.strip_prefix(line));
        found.unwrap_or_else(|| panic!("{line}: {response}")).trim().parse().unwrap()
    }

    async fn wait_until(&self, description: &str, condition: impl AsyncFn() -> bool) {
        let wait = async {
            while !condition().await {
                tokio::task::yield_now().await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT, wait).await.is_ok(), "{description}");
    }

    /// Waits until compaction has left fewer than 60 records, and returns them.
    async fn wait_until_compacted(&self, topic: &str) -> Vec<(u64, String, String)> {
        self.wait_until("compacted", async || self.consume(topic).await.len() < 60).await;
        self.consume(topic).await
    }
}

fn latest_values(records: &[(u64, String, String)]) -> BTreeMap<&str, &str> {
    records.iter().map(|(_, key, value)| (key.as_str(), value.as_str())).collect()
}

fn read_cleaner_checkpoint(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("data/cleaner-offset-checkpoint")).unwrap_or_default()
}

fn log_files(dir: &Path, topic: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("data").join(format!("{topic}-0"))).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    files.sort();
    files
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_topic_shrinks_and_keeps_the_latest_value_per_key() {
    let dir = TempDir::new("compaction").unwrap();
    let broker = TestBroker::start(dir.path(), &[]).await;
    broker.create_topic("c", COMPACTED_TOPIC_CONFIGS).await;
    broker.create_topic("d", &[("internal.segment.bytes", "2000"), ("retention.ms", "-1")]).await;
    broker.fill("c").await;
    broker.fill("d").await;
    let records = broker.wait_until_compacted("c").await;
    assert_eq!(latest_values(&records).len(), 10);
    assert!(latest_values(&records).values().all(|value| *value == "19"), "{records:?}");
    assert!(records.is_sorted_by(|a, b| a.0 < b.0));
    assert_eq!(broker.consume("d").await.len(), 200, "the non-compacted topic is unchanged");
    broker
        .wait_until("a checkpoint", async || read_cleaner_checkpoint(dir.path()).contains("\nc 0 "))
        .await;
    assert!(!read_cleaner_checkpoint(dir.path()).contains("\nd 0 "));
    broker
        .wait_until("metrics", async || {
            broker.metric("kafka_log_logcleaner_cleaner_recopy_percent ").await > 0.0
                && broker.metric("kafka_log_logcleaner_max_buffer_utilization_percent ").await
                    >= 0.0
        })
        .await;
    assert_eq!(broker.metric("kafka_log_logcleaner_deadthreadcount ").await, 0.0);
    broker.stop().await;
    // After a restart, the cleaner resumes from its checkpoint.
    let before = read_cleaner_checkpoint(dir.path());
    let broker = TestBroker::start(dir.path(), &[]).await;
    let after_restart = broker.consume("c").await;
    assert_eq!(latest_values(&after_restart), latest_values(&records));
    broker.fill("c").await;
    let records = broker.wait_until_compacted("c").await;
    assert!(records.first().unwrap().0 > 100 && latest_values(&records).len() == 10, "{records:?}");
    broker
        .wait_until("another checkpoint", async || read_cleaner_checkpoint(dir.path()) != before)
        .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_topic_is_compacted() {
    let dir = TempDir::new("compaction").unwrap();
    let extra = [
        ("offsets.topic.segment.bytes", "1048576"),
        ("log.cleaner.min.cleanable.ratio", "0.01"),
        ("log.segment.delete.delay.ms", "0"),
    ];
    let broker = TestBroker::start(dir.path(), &extra).await;
    broker.create_topic("t", &[]).await;
    broker.produce("t", &["k".to_owned()], "v").await;
    let commit = |offset| OffsetCommitRequest {
        group_id: Str::from("g"),
        topics: vec![OffsetCommitRequestTopic {
            name: Str::from("t"),
            partitions: vec![OffsetCommitRequestPartition {
                committed_offset: offset,
                // With this much metadata, 260 commits fill a segment.
                committed_metadata: Some(Str::from("m".repeat(4000))),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    // The first FindCoordinator request creates the offsets topic.
    let find_coordinator =
        FindCoordinatorRequest { coordinator_keys: vec![Str::from("g")], ..Default::default() };
    broker
        .wait_until("a coordinator", async || {
            let found = broker.client.send(&find_coordinator).await.unwrap();
            found.coordinators[0].error_code == 0
        })
        .await;
    for offset in 0..600 {
        let committed = async || {
            let response = broker.client.send_capped(&commit(offset), 9, TIMEOUT).await.unwrap();
            response.topics[0].partitions[0].error_code == 0
        };
        broker.wait_until("a commit", committed).await;
    }
    let records = async || broker.consume("__consumer_offsets").await.len();
    broker.wait_until("shrunk", async || records().await < 300).await;
    broker.stop().await;
    let broker = TestBroker::start(dir.path(), &extra).await;
    let fetch = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: Str::from("g"),
            topics: Some(vec![OffsetFetchRequestTopics {
                name: Str::from("t"),
                partition_indexes: vec![0],
                ..Default::default()
            }]),
            ..Default::default()
        }],
        ..Default::default()
    };
    broker
        .wait_until("the last commit", async || {
            let response = broker.client.send_capped(&fetch, 9, TIMEOUT).await.unwrap();
            let group = &response.groups[0];
            group.error_code == 0 && group.topics[0].partitions[0].committed_offset == 599
        })
        .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_log_does_not_block_compaction_of_other_logs() {
    let dir = TempDir::new("compaction").unwrap();
    // Start with the cleaner disabled, so that nothing is compacted yet.
    let broker = TestBroker::start(dir.path(), &[("log.cleaner.enable", "false")]).await;
    broker.create_topic("bad", COMPACTED_TOPIC_CONFIGS).await;
    broker.create_topic("good", COMPACTED_TOPIC_CONFIGS).await;
    broker.fill("bad").await;
    broker.fill("good").await;
    broker.stop().await;
    let corrupt = log_files(dir.path(), "bad").remove(0);
    let mut content = std::fs::read(&corrupt).unwrap();
    content[80] ^= 1;
    std::fs::write(&corrupt, &content).unwrap();
    let broker = TestBroker::start(dir.path(), &[]).await;
    broker.wait_until_compacted("good").await;
    let data = dir.path().join("data").display().to_string();
    let labels = format!("{{logDirectory=\"{data}\"}} ");
    let count = format!("kafka_log_logcleanermanager_uncleanable_partitions_count{labels}");
    broker.wait_until("uncleanable", async || broker.metric(&count).await == 1.0).await;
    let bytes = format!("kafka_log_logcleanermanager_uncleanable_bytes{labels}");
    assert!(broker.metric(&bytes).await > 5000.0);
    assert_eq!(std::fs::read(&corrupt).unwrap(), content, "the corrupt segment is unchanged");
    // The uncleanable log still accepts writes.
    broker.produce("bad", &["k".to_owned()], "v").await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_compaction_does_not_block_clients() {
    let dir = TempDir::new("compaction").unwrap();
    let slow = [("log.cleaner.io.max.bytes.per.second", "1"), ("log.cleaner.io.buffer.size", "2")];
    let broker = TestBroker::start(dir.path(), &slow).await;
    broker.create_topic("c", COMPACTED_TOPIC_CONFIGS).await;
    broker.fill("c").await;
    // Wait until cleaning is in progress. Once the dirty ratio is computed, the throttle keeps the cleaner busy.
    broker
        .wait_until("the cleaner has selected the log", async || {
            broker.metric("kafka_log_logcleanermanager_max_dirty_percent ").await > 0.0
        })
        .await;
    broker.fill("c").await;
    assert_eq!(broker.consume("c").await.len(), 400);
    broker.delete_topic("c").await;
    let is_partition_dir = |entry: &std::io::Result<std::fs::DirEntry>| {
        entry.as_ref().unwrap().file_name().to_string_lossy() == "c-0"
    };
    let dir_exists =
        || std::fs::read_dir(dir.path().join("data")).unwrap().any(|e| is_partition_dir(&e));
    broker.wait_until("deleted", async || !dir_exists()).await;
    broker.create_topic("c", COMPACTED_TOPIC_CONFIGS).await;
    broker.fill("c").await;
    assert_eq!(broker.consume("c").await.len(), 200);
    let started = std::time::Instant::now();
    broker.stop().await;
    assert!(started.elapsed() < TIMEOUT / 4, "{:?}", started.elapsed());
}
