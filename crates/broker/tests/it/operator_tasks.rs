//! Operator tasks on an in-process node: configs of every resource type, log levels, dynamic config changes, and
//! `/metrics` and the other HTTP endpoints.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_broker::{LogLevel, LogLevels, Node, ROOT_LOGGER, StartOptions};
use ottla_client::{Connection, ConnectionOptions, HostPort};
use ottla_codec::{RecordData, Str};
use ottla_config::{Input, NoLookup, load};
use ottla_protocol::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use ottla_protocol::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::*;
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::TempDir;
use ottla_types::{ErrorCode, Timestamp, Uuid};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;

/// Name, operation and value of each change.
type Changes<'a> = &'a [(&'a str, i8, Option<&'a str>)];

/// Fake loggers that only store their levels.
#[derive(Default)]
struct FakeLoggers(Mutex<BTreeMap<String, LogLevel>>);

impl LogLevels for FakeLoggers {
    fn levels(&self) -> BTreeMap<String, LogLevel> {
        let mut all: BTreeMap<String, LogLevel> =
            [ROOT_LOGGER, "ottla_log"].map(|logger| (logger.to_owned(), LogLevel::Info)).into();
        all.extend(self.0.lock().unwrap().clone());
        all
    }

    fn set(&self, logger: &str, level: Option<LogLevel>) {
        let mut changed = self.0.lock().unwrap();
        match level {
            Some(level) => changed.insert(logger.to_owned(), level),
            None => changed.remove(logger),
        };
    }
}

struct TestBroker {
    node: Node,
    client: Connection,
    _dir: TempDir,
}

impl TestBroker {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    async fn start_with(extra: &[(&str, &str)]) -> Self {
        let dir = TempDir::new("operation").unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir_all(&data).unwrap();
        let overrides = [
            ("listeners", "PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"),
            ("log.dirs", data.to_str().unwrap()),
            ("log.retention.ms", "3600000"),
            ("ottla.http.listener", "127.0.0.1:0"),
        ];
        let overrides = overrides.iter().chain(extra);
        let overrides = overrides.map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let loaded = load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap();
        let mut options = StartOptions::new(loaded);
        options.format = true;
        options.log_levels = Some(Arc::new(FakeLoggers::default()));
        let node = Node::start(options).await.unwrap();
        tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap();
        let address = node.bootstrap_addresses()[0];
        let address = HostPort::new(address.ip().to_string(), address.port());
        let client = Connection::open(address, &ConnectionOptions::default()).await.unwrap();
        Self { node, client, _dir: dir }
    }

    async fn stop(self) {
        self.node.shutdown(TIMEOUT).await;
    }

    async fn create_topic(&self, topic: &str, configs: &[(&str, &str)]) {
        let configs = configs
            .iter()
            .map(|(name, value)| CreatableTopicConfig {
                name: Str::from(*name),
                value: Some(Str::from(*value)),
            })
            .collect();
        let request = CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: Str::from(topic),
                num_partitions: 1,
                replication_factor: 1,
                configs,
                ..Default::default()
            }],
            timeout_ms: 30_000,
            ..Default::default()
        };
        let response = self.client.send(&request).await.unwrap();
        assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0].error_message);
        // The broker learns of a topic only after the controller has responded.
        let visible = async {
            while self.describe_configs(TOPIC, topic, &["retention.ms"]).await == UNKNOWN_TOPIC {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, visible).await.unwrap();
    }

    /// Returns the error, or one line per requested config: `name=value:source`, followed by its synonyms.
    async fn describe_configs(&self, kind: i8, name: &str, keys: &[&str]) -> String {
        let request = DescribeConfigsRequest {
            resources: vec![DescribeConfigsResource {
                resource_type: kind,
                resource_name: Str::from(name),
                configuration_keys: Some(keys.iter().map(|key| Str::from(*key)).collect()),
            }],
            include_synonyms: true,
            include_documentation: true,
        };
        let response = self.client.send(&request).await.unwrap();
        let result = &response.results[0];
        if result.error_code != 0 {
            let code = ErrorCode::from_code(result.error_code).unwrap();
            return format!("{code:?} {}", result.error_message.as_deref().unwrap_or("-"));
        }
        let text = |value: &Option<Str>| value.as_deref().unwrap_or("null").to_owned();
        let configs = result.configs.iter().map(|config| {
            let synonyms = config.synonyms.iter().map(|synonym| {
                format!(" {}={}:{}", synonym.name, text(&synonym.value), synonym.source)
            });
            let synonyms: String = synonyms.collect();
            let value = text(&config.value);
            format!("{}={value}:{}{synonyms}", config.name, config.config_source)
        });
        configs.collect::<Vec<_>>().join("\n")
    }

    /// Returns the error code and message of each resource.
    async fn alter_configs(&self, changes: &[(i8, &str, Changes<'_>)]) -> String {
        let resources = changes.iter().map(|(kind, name, configs)| AlterConfigsResource {
            resource_type: *kind,
            resource_name: Str::from(*name),
            configs: configs
                .iter()
                .map(|(name, op, value)| AlterableConfig {
                    name: Str::from(*name),
                    config_operation: *op,
                    value: value.map(Str::from),
                })
                .collect(),
        });
        let request =
            IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only: false };
        let response = self.client.send(&request).await.unwrap();
        let results = response.responses.iter().map(|entry| {
            let code = ErrorCode::from_code(entry.error_code).unwrap();
            format!("{code:?}:{}", entry.error_message.as_deref().unwrap_or("-"))
        });
        results.collect::<Vec<_>>().join(" | ")
    }

    /// Polls until the config is as expected, because a change takes effect only after it is committed.
    async fn wait_for_config(&self, kind: i8, name: &str, key: &str, expected: &str) {
        let wait = async {
            while self.describe_configs(kind, name, &[key]).await != expected {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(waited.is_ok(), "{}", self.describe_configs(kind, name, &[key]).await);
    }

    async fn produce(&self, topic: &str, records: usize) -> ErrorCode {
        self.produce_with_acks(-1, topic, records).await
    }

    async fn produce_with_acks(&self, acks: i16, topic: &str, records: usize) -> ErrorCode {
        let mut batch = BatchBuilder::new(Compression::None);
        for _ in 0..records {
            batch.push_pair(Timestamp(1), None, Some(&[7; 100]));
        }
        let records = batch.build().unwrap();
        let request = ProduceRequest {
            acks,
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
        // Version 12 identifies topics by name.
        let response = self.client.send_capped(&request, 12, TIMEOUT).await.unwrap();
        let code = response.responses[0].partition_responses[0].error_code;
        ErrorCode::from_code(code).unwrap()
    }

    /// The log end offset of a metadata log observer.
    async fn observer_end_offset(&self, id: i32) -> Option<i64> {
        let partitions = vec![describe_quorum_request::PartitionData::default()];
        let topic_name = Str::from("__cluster_metadata");
        let topics = vec![describe_quorum_request::TopicData { topic_name, partitions }];
        let request = DescribeQuorumRequest { topics };
        let response = self.client.send(&request).await.unwrap();
        let observers = &response.topics[0].partitions[0].observers;
        observers.iter().find(|o| o.replica_id == id).map(|o| o.log_end_offset)
    }

    async fn latest_offset(&self, topic: &str) -> i64 {
        let partition = ListOffsetsPartition { timestamp: -1, ..Default::default() };
        let topic = ListOffsetsTopic { name: Str::from(topic), partitions: [partition].into() };
        let request =
            ListOffsetsRequest { replica_id: -1, topics: [topic].into(), ..Default::default() };
        let response = self.client.send(&request).await.unwrap();
        response.topics[0].partitions[0].offset
    }
}

const UNKNOWN_TOPIC: &str = "UnknownTopicOrPartition -";
const TIMEOUT: Duration = Duration::from_secs(20);

async fn http_get(address: SocketAddr, path: &str) -> (u16, String) {
    let path = path.to_owned();
    let get = move || ottla_testkit::http_get(&address.to_string(), &path).unwrap();
    tokio::task::spawn_blocking(get).await.unwrap()
}

#[tokio::test]
async fn configs_report_their_source_and_follow_changes() {
    let broker = TestBroker::start().await;
    broker.create_topic("orders", &[("retention.bytes", "5")]).await;
    assert_eq!(
        broker.describe_configs(TOPIC, "orders", &["retention.bytes", "retention.ms"]).await,
        "retention.bytes=5:1 retention.bytes=5:1 log.retention.bytes=-1:5\n\
         retention.ms=3600000:4 log.retention.ms=3600000:4 log.retention.hours=168:5"
    );
    let cases = [
        (TOPIC, "nobody", UNKNOWN_TOPIC),
        (
            BROKER,
            "2",
            "InvalidRequest Unexpected broker id, expected 1 or empty string, but received 2",
        ),
        (BROKER, "x", "InvalidRequest Broker id must be an integer, but it is: x"),
        // ELR sets min.insync.replicas at the cluster level (KIP-966).
        (BROKER, "", "min.insync.replicas=1:3 min.insync.replicas=1:3"),
        (BROKER_LOGGER, "", "InvalidRequest Broker id must not be empty"),
        (BROKER_LOGGER, "2", "InvalidRequest Unexpected broker id, expected 1, but received 2"),
        (16, "", "InvalidRequest Client metrics subscription name must not be empty"),
        (32, "", "InvalidRequest Group name must not be empty"),
        (99, "x", "InvalidRequest Unexpected resource type for resource x"),
    ];
    for (kind, name, expected) in cases {
        assert_eq!(broker.describe_configs(kind, name, &[]).await, expected);
    }
    // A cluster-wide default applies to the topic, and a per-broker value overrides it.
    let results =
        broker.alter_configs(&[(BROKER, "", &[("log.retention.ms", 0, Some("7000"))])]).await;
    assert_eq!(results, "None:-");
    let expected = "retention.ms=7000:3 log.retention.ms=7000:3 log.retention.ms=3600000:4 \
                    log.retention.hours=168:5";
    broker.wait_for_config(TOPIC, "orders", "retention.ms", expected).await;
    broker.alter_configs(&[(BROKER, "1", &[("log.retention.ms", 0, Some("9000"))])]).await;
    let expected = "log.retention.ms=9000:2 log.retention.ms=9000:2 log.retention.ms=7000:3 \
                    log.retention.ms=3600000:4 \
                    log.retention.hours=168:5";
    broker.wait_for_config(BROKER, "1", "log.retention.ms", expected).await;
    broker.stop().await;
}

#[tokio::test]
async fn shutdown_does_not_wait_for_metadata_observer_fetches() {
    // The idle controller writes nothing, so a fetch at the log end waits.
    let broker = TestBroker::start_with(&[("metadata.max.idle.interval.ms", "0")]).await;
    let addresses = broker.node.addresses();
    let (_, controller) = addresses.iter().find(|(name, _)| name == "CONTROLLER").unwrap();
    let address = HostPort::new(controller.ip().to_string(), controller.port());
    let observer = Connection::open(address, &ConnectionOptions::default()).await.unwrap();
    let mut position = FetchPartition { fetch_offset: 0, ..Default::default() };
    let fetch = |position: &FetchPartition, max_wait_ms| FetchRequest {
        max_wait_ms,
        max_bytes: 1 << 20,
        replica_state: ReplicaState { replica_id: 70, replica_epoch: -1 },
        topics: [FetchTopic {
            topic_id: Uuid::ONE,
            partitions: [position.clone()].into(),
            ..Default::default()
        }]
        .into(),
        ..Default::default()
    };
    // Learn the epoch and the log end offset from the first responses.
    for _ in 0..2 {
        let response = observer.send(&fetch(&position, 0)).await.unwrap();
        let partition = &response.responses[0].partitions[0];
        position.current_leader_epoch =
            partition.current_leader.leader_epoch.max(position.current_leader_epoch);
        position.last_fetched_epoch = position.current_leader_epoch;
        position.fetch_offset = partition.high_watermark.max(0);
    }
    position.high_watermark = position.fetch_offset;
    let (request, end) = (fetch(&position, 600_000), position.fetch_offset);
    let pending_fetch = tokio::spawn(async move {
        observer.send_capped(&request, i16::MAX, TIMEOUT * 30).await.unwrap().responses.len()
    });
    let arrived = async { while broker.observer_end_offset(70).await != Some(end) {} };
    tokio::time::timeout(TIMEOUT, arrived).await.unwrap();
    let started = std::time::Instant::now();
    broker.stop().await;
    assert!(started.elapsed() < TIMEOUT / 4, "{:?}", started.elapsed());
    assert_eq!(pending_fetch.await.unwrap(), 1);
}

#[tokio::test]
async fn invalid_config_changes_are_rejected_in_kafkas_order() {
    let broker = TestBroker::start().await;
    broker.create_topic("orders", &[]).await;
    let cases: &[(i8, &str, Changes<'_>, &str)] = &[
        (
            BROKER,
            "1",
            &[("node.id", 0, Some("2"))],
            "InvalidRequest:Cannot update these configs dynamically: [node.id]",
        ),
        (
            BROKER,
            "2",
            &[("log.retention.ms", 0, Some("2"))],
            "InvalidRequest:Unexpected broker id, expected 1, but received 2",
        ),
        (
            BROKER,
            "1",
            &[("log.retention.ms", 2, Some("2"))],
            "InvalidConfig:Config value append is not allowed for config key: log.retention.ms",
        ),
        (
            TOPIC,
            "orders",
            &[("retention.ms", 0, Some("1")), ("retention.ms", 1, None)],
            "InvalidRequest:Error due to duplicate config keys",
        ),
        (
            TOPIC,
            "orders",
            &[("retention.ms", 0, None)],
            "InvalidRequest:Null value not supported for : retention.ms",
        ),
        (99, "orders", &[], "InvalidRequest:Unknown resource type 99"),
    ];
    for (kind, name, configs, expected) in cases {
        assert_eq!(broker.alter_configs(&[(*kind, name, configs)]).await, *expected);
    }
    let twice: Changes<'_> = &[("retention.ms", 0, Some("1"))];
    let results = broker.alter_configs(&[(TOPIC, "orders", twice), (TOPIC, "orders", twice)]).await;
    let once = "InvalidRequest:Each resource must appear at most once.";
    assert_eq!(results, format!("{once} | {once}"));
    broker.stop().await;
}

#[tokio::test]
async fn one_request_changes_log_levels_and_stored_configs() {
    let broker = TestBroker::start().await;
    broker.create_topic("orders", &[]).await;
    assert_eq!(
        broker.describe_configs(BROKER_LOGGER, "1", &[]).await,
        "ottla_log=INFO:6\nroot=INFO:6"
    );
    // One request changes both a logger, which is handled locally, and a topic, which is forwarded.
    let results = broker
        .alter_configs(&[
            (BROKER_LOGGER, "1", &[("ottla_log", 0, Some("DEBUG"))]),
            (TOPIC, "orders", &[("retention.ms", 0, Some("5"))]),
            (BROKER_LOGGER, "2", &[("ottla_log", 0, Some("DEBUG"))]),
        ])
        .await;
    let id = "InvalidRequest:Unexpected broker id, expected 1, but received 2";
    assert_eq!(results, format!("None:- | None:- | {id}"));
    assert_eq!(
        broker.describe_configs(BROKER_LOGGER, "1", &["ottla_log"]).await,
        "ottla_log=DEBUG:6"
    );
    let expected = "retention.ms=5:1 retention.ms=5:1 log.retention.ms=3600000:4 \
                    log.retention.hours=168:5";
    broker.wait_for_config(TOPIC, "orders", "retention.ms", expected).await;
    let results =
        broker.alter_configs(&[(BROKER_LOGGER, "1", &[("nobody", 0, Some("DEBUG"))])]).await;
    assert_eq!(results, "InvalidConfig:Logger nobody does not exist!");
    broker.stop().await;
}

#[tokio::test]
async fn dynamic_configs_take_effect_on_open_partitions() {
    let broker = TestBroker::start().await;
    broker.create_topic("orders", &[]).await;
    assert_eq!(broker.produce("orders", 3).await, ErrorCode::None);
    // First the broker default applies, then the topic config, which overrides it.
    broker.alter_configs(&[(BROKER, "", &[("message.max.bytes", 0, Some("200"))])]).await;
    let rejected = async {
        while broker.produce("orders", 3).await != ErrorCode::MessageTooLarge {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, rejected).await.unwrap();
    broker.alter_configs(&[(TOPIC, "orders", &[("max.message.bytes", 0, Some("100000"))])]).await;
    let accepted = async {
        while broker.produce("orders", 3).await != ErrorCode::None {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, accepted).await.unwrap();
    broker.stop().await;
}

/// An `acks=1` write is acknowledged before its sync, so ListOffsets must wait for the sync to include the record.
#[tokio::test]
async fn latest_offset_includes_acknowledged_records() {
    let broker = TestBroker::start().await;
    broker.create_topic("orders", &[]).await;
    for produced in 1..=100 {
        assert_eq!(broker.produce_with_acks(1, "orders", 1).await, ErrorCode::None);
        assert_eq!(broker.latest_offset("orders").await, produced);
    }
    broker.stop().await;
}

#[tokio::test]
async fn metrics_reflect_broker_activity() {
    let broker = TestBroker::start().await;
    let http = broker.node.http_address().unwrap();
    broker.create_topic("orders", &[]).await;
    assert_eq!(broker.produce("orders", 3).await, ErrorCode::None);
    assert_eq!(http_get(http, "/livez").await, (200, "ok\n".to_owned()));
    assert_eq!(http_get(http, "/readyz").await, (200, "ready\n".to_owned()));
    assert_eq!(http_get(http, "/elsewhere").await.0, 404);
    let (status, text) = http_get(http, "/metrics").await;
    assert_eq!(status, 200);
    for line in [
        "kafka_server_brokertopicmetrics_messagesin_total{topic=\"orders\"} 3",
        "kafka_network_requestmetrics_requests_total{request=\"Produce\",version=\"12\"} 1",
        "kafka_server_replicamanager_partitioncount 1",
        "kafka_server_replicamanager_leadercount 1",
        "kafka_server_replicamanager_underreplicatedpartitions 0",
        "kafka_server_replicamanager_underminisrpartitioncount 0",
        "kafka_server_replicamanager_atminisrpartitioncount 1",
        "kafka_log_log_logendoffset{topic=\"orders\",partition=\"0\"} 3",
        "kafka_controller_kafkacontroller_activecontrollercount 1",
        "kafka_controller_kafkacontroller_fencedbrokercount 0",
        "kafka_controller_kafkacontroller_globaltopiccount 1",
        "kafka_server_kafkaserver_brokerstate 3",
        "kafka_server_raftmetrics_current_leader 1",
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line}\n{text}");
    }
    broker.stop().await;
}
