//! The typed configuration of a node.
//!
//! [`BrokerConfig::read`] parses it from raw strings at startup and whenever dynamic configs change. Each section
//! implements `PartialEq` so that changes can be detected. Times are [`Duration`]s, sizes are in bytes, and `None`
//! means unlimited.

mod group;
mod http;
mod listeners;
mod quotas;
mod replication;
pub(crate) mod security;
mod share;
mod streams;
mod topic;
mod transaction;

use std::time::Duration;

use ottla_types::{HostPort, NodeId};

pub(crate) use topic::inherited_value;

pub use group::{BoundedDuration, ConsumerGroups, GroupConfig, OffsetsTopic};
pub use http::{HttpConfig, SecretSource};
pub use listeners::{Listeners, Roles};
pub use quotas::{QuotaConfig, QuotaWindow};
pub use replication::ReplicationConfig;
pub use security::{
    AuthorizerConfig, ClientAuth, IssuerConfig, ListenerSecurity, SaslConfig, SecurityConfig,
    StoreConfig, TlsConfig, TokenConfig,
};
pub use share::{DEAD_LETTER_TOPIC, ShareAutoOffsetReset, ShareConfig, ShareGroupConfig};
pub use streams::StreamsConfig;
pub use topic::{
    CleanupPolicy, Compression, Durability, ThrottledReplicas, TimestampType, TopicConfig,
    effective_topic_texts,
};
pub use transaction::TransactionConfig;

use crate::{
    address::{Voter, host_port, parse_bootstrap_servers, parse_otlp_endpoint, parse_voters},
    error::ConfigError,
    reader::Reader,
    settings::RawConfigs,
};

/// The complete configuration of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct BrokerConfig {
    /// The node id.
    pub node_id: NodeId,
    /// Roles of this node.
    pub roles: Roles,
    /// Rack of this broker.
    pub rack: Option<String>,
    /// Listeners and advertised addresses.
    pub listeners: Listeners,
    /// TLS, authentication and authorization.
    pub security: SecurityConfig,
    /// How the node finds and joins the metadata quorum.
    pub quorum: QuorumConfig,
    /// Data and metadata directories.
    pub dirs: DirConfig,
    /// Socket settings and connection limits.
    pub network: NetworkConfig,
    /// Log retention, recovery and checkpoints.
    pub logs: LogConfig,
    /// Log compaction.
    pub cleaner: CleanerConfig,
    /// Background verification of logs.
    pub scrub: ScrubConfig,
    /// Topic creation and deletion.
    pub topics: TopicPolicy,
    /// The default topic configs, before overrides.
    pub topic_defaults: TopicConfig,
    /// Replication limits and timeouts.
    pub replication: ReplicationConfig,
    /// Sampling windows for client quotas.
    pub quotas: QuotaConfig,
    /// Fetch request handling.
    pub fetch: FetchConfig,
    /// Broker registration and heartbeats to the controller.
    pub lifecycle: LifecycleConfig,
    /// Settings of the controller.
    pub controller: ControllerConfig,
    /// Group coordinator.
    pub groups: GroupConfig,
    /// Share groups.
    pub shares: ShareConfig,
    /// Streams groups.
    pub streams: StreamsConfig,
    /// Transactions.
    pub transactions: TransactionConfig,
    /// The idle time after which a producer id and its sequence state expire.
    pub producer_id_expiration: Duration,
    /// The maximum size of a client telemetry push, compressed or not.
    pub telemetry_max_bytes: u32,
    /// The address of the metrics and health endpoints; `None` disables them.
    pub http_listener: Option<HostPort>,
    /// Authentication and TLS for the HTTP listener.
    pub http: HttpConfig,
    /// The path of the metric naming rules file.
    pub metrics_rules: Option<String>,
    /// The OTLP endpoint that metrics are pushed to, and the push interval.
    pub otlp: Option<(HostPort, Duration)>,
    /// One in this many requests is exported as a trace to the OTLP endpoint; 0 disables tracing.
    pub trace_every: u64,
    /// How produced batches are validated.
    pub validation: ProduceValidation,
}

/// How produced batches are validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProduceValidation {
    /// Validates each batch's header and checksum. Records are fully validated only for compaction or recompression.
    Header,
    /// Validates every record, as Kafka does.
    Records,
}

/// How a node finds and joins the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumConfig {
    /// The static voters; empty for a dynamic quorum, whose voters are stored in the metadata log.
    pub voters: Vec<Voter>,
    /// The controllers to contact first when discovering the quorum.
    pub bootstrap_servers: Vec<HostPort>,
    /// How long a candidate waits for votes.
    pub election_timeout: Duration,
    /// The time without contact with the leader after which a voter becomes a candidate.
    pub fetch_timeout: Duration,
    /// The maximum size of a metadata Fetch response, in bytes.
    pub fetch_bytes_max: u64,
    /// The maximum size of a FetchSnapshot response, in bytes.
    pub fetch_snapshot_bytes_max: u64,
    /// Whether an observer controller automatically requests to become a voter.
    pub auto_join: bool,
}

/// A node's data and metadata directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirConfig {
    /// The log directories; never empty.
    pub log_dirs: Vec<String>,
    /// Directory of the metadata log.
    pub metadata_log_dir: String,
    /// Directories in which no new partitions are placed.
    pub cordoned_log_dirs: Vec<String>,
}

/// Socket settings and connection limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkConfig {
    /// SO_SNDBUF; `None` uses the OS default.
    pub send_buffer_bytes: Option<u64>,
    /// SO_RCVBUF; `None` uses the OS default.
    pub receive_buffer_bytes: Option<u64>,
    /// The maximum request size.
    pub request_bytes_max: u64,
    /// The maximum total size of queued requests across all connections; `None` lets the broker choose.
    pub queued_bytes_max: Option<u64>,
    /// The listen backlog size; `None` lets the broker choose.
    pub listen_backlog: Option<u32>,
    /// The broker-wide connection limit.
    pub connections_max: u32,
    /// The connection limit per IP address.
    pub connections_per_ip_max: u32,
    /// Per-host overrides of the per-IP limit.
    pub connections_per_ip_overrides: Vec<(String, u32)>,
    /// The maximum number of new connections per second.
    pub connection_rate_max: u32,
    /// Connection limits by listener name.
    pub listener_connections_max: Vec<(String, u32)>,
    /// Limits on new connections per second, by listener name.
    pub listener_connection_rate_max: Vec<(String, u32)>,
    /// The idle time after which a connection is closed; `None` disables the timeout.
    pub idle_max: Option<Duration>,
    /// The initial timeout for connecting to another node.
    pub setup_timeout: Duration,
    /// The timeout for requests that this node sends.
    pub request_timeout: Duration,
    /// The timeout for requests to the active controller.
    pub controller_timeout: Duration,
}

/// Log retention, recovery and checkpoint settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// How often segments are checked for deletion.
    pub retention_check_interval: Duration,
    /// The number of threads per log directory that load partitions at startup. Also the number of threads that load
    /// the segments of one partition.
    pub recovery_threads: u32,
    /// How often recovery points are written.
    pub recovery_point_checkpoint_interval: Duration,
    /// The delay after startup before background tasks begin.
    pub initial_task_delay: Duration,
}

/// Log cleaner (compaction) settings.
#[derive(Clone, Debug, PartialEq)]
pub struct CleanerConfig {
    /// Whether the log cleaner runs.
    pub enabled: bool,
    /// The maximum number of concurrent cleaner threads.
    pub threads: u32,
    /// The delay before the next check when there is nothing to compact.
    pub backoff: Duration,
    /// The total size of the deduplication buffers (offset maps) across all threads.
    pub dedupe_bytes: u64,
    /// The maximum load factor of the deduplication buffer, between 0 and 1.
    pub load_factor: f64,
    /// The total size of the I/O buffers across all threads.
    pub io_buffer_bytes: u64,
    /// The limit on bytes read and written per second across all threads; `None` is unlimited.
    pub io_bytes_per_second: Option<f64>,
}

/// Settings of the scrubber, which verifies logs in the background.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// The read rate in bytes per second; 0 disables scrubbing.
    pub bytes_per_second: u64,
    /// The time between the starts of consecutive passes.
    pub interval: Duration,
}

/// Topic creation and deletion settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPolicy {
    /// Whether a missing topic is created automatically when a client requests it.
    pub auto_create: bool,
    /// Whether topics may be deleted.
    pub delete_enabled: bool,
    /// The default number of partitions.
    pub partitions: u32,
    /// The default replication factor.
    pub replication_factor: u32,
    /// Settings of the transaction state topic.
    pub transaction_log: InternalTopic,
    /// Settings of the share state topic.
    pub share_log: InternalTopic,
}

/// Settings of an internal topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InternalTopic {
    /// The number of partitions.
    pub partitions: u32,
    /// The replication factor.
    pub replication_factor: u32,
    /// The minimum ISR size for writes.
    pub min_insync_replicas: u32,
    /// Segment size.
    pub segment_bytes: u32,
}

/// Fetch request settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchConfig {
    /// The maximum bytes of records in one response.
    pub bytes_max: u64,
    /// The maximum number of cached fetch sessions (KIP-227).
    pub session_slots: u32,
    /// The maximum number of partitions in one DescribeTopicPartitions response.
    pub describe_partitions_max: u32,
}

/// Broker registration and heartbeat settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LifecycleConfig {
    /// The interval between heartbeats to the controller.
    pub heartbeat_interval: Duration,
    /// `log.dir.failure.timeout.ms`: how long the broker may take to report a failed log directory.
    pub directory_failure_timeout: Duration,
    /// The time without a heartbeat after which the controller fences a broker.
    pub session_timeout: Duration,
    /// How long a starting broker tries to register.
    pub registration_timeout: Duration,
    /// Whether the broker performs a controlled shutdown, handing over leadership before it stops.
    pub controlled_shutdown: bool,
}

/// Settings of the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerConfig {
    /// Bytes of new records after which a snapshot is written.
    pub snapshot_bytes: u64,
    /// The maximum time between snapshots; `None` disables time-based snapshots.
    pub snapshot_interval: Option<Duration>,
    /// How often an idle leader writes a no-op record; `None` disables these records.
    pub idle_interval: Option<Duration>,
    /// Segment size of the metadata log.
    pub segment_bytes: u32,
    /// Age after which a segment of the metadata log is rolled.
    pub segment_age: Duration,
    /// The size above which old metadata is deleted; `None` is unlimited.
    pub retention_bytes: Option<u64>,
    /// The age after which old metadata is deleted; `None` is unlimited.
    pub retention_age: Option<Duration>,
    /// How often leadership is moved back to preferred replicas; `None` disables this.
    pub leader_rebalance_interval: Option<Duration>,
    /// How often leaderless partitions are checked for an unclean election.
    pub unclean_election_interval: Duration,
}

impl BrokerConfig {
    /// Parses and validates the raw values of all broker keys, from the config file and dynamic configs.
    ///
    /// # Errors
    /// Returns all errors: first those of individual keys in table order, then violations of cross-key rules.
    pub fn read(texts: &RawConfigs) -> Result<Self, Vec<ConfigError>> {
        let texts = with_node_id(texts);
        let mut reader = Reader::new(&texts);
        let config = Self::build(&mut reader, &texts);
        crate::rules::check_cross_key_rules(&config, &mut reader);
        if reader.problems.is_empty() { Ok(config) } else { Err(reader.problems) }
    }

    fn build(r: &mut Reader<'_>, texts: &RawConfigs) -> Self {
        let roles = Roles::read(r);
        let quorum = QuorumConfig::read(r);
        let node_id = i32::try_from(r.number("node.id")).ok().and_then(NodeId::from_wire);
        let node_id = node_id.unwrap_or(NodeId(0));
        let (topic_defaults, _) = TopicConfig::resolve(texts, &RawConfigs::new());
        let min_interval = Duration::from_millis(1);
        let validation = match r.text("ottla.produce.validation").as_deref() {
            Some("records") => ProduceValidation::Records,
            _ => ProduceValidation::Header,
        };
        let listeners = Listeners::read(r, roles, node_id, &quorum.voters);

        Self {
            node_id,
            roles,
            rack: r.text("broker.rack"),
            security: SecurityConfig::read(r, &listeners, roles),
            listeners,
            quorum,
            dirs: DirConfig::read(r),
            network: NetworkConfig::read(r, texts),
            logs: LogConfig::read(r),
            cleaner: CleanerConfig::read(r),
            scrub: ScrubConfig::read(r),
            topics: TopicPolicy::read(r),
            topic_defaults,
            replication: ReplicationConfig::read(r),
            quotas: QuotaConfig::read(r),
            fetch: FetchConfig {
                bytes_max: r.bytes("fetch.max.bytes"),
                session_slots: r.count("max.incremental.fetch.session.cache.slots"),
                describe_partitions_max: r.count("max.request.partition.size.limit"),
            },
            lifecycle: LifecycleConfig {
                heartbeat_interval: r.millis("broker.heartbeat.interval.ms").max(min_interval),
                directory_failure_timeout: r.millis("log.dir.failure.timeout.ms"),
                session_timeout: r.millis("broker.session.timeout.ms"),
                registration_timeout: r.millis("initial.broker.registration.timeout.ms"),
                controlled_shutdown: r.flag("controlled.shutdown.enable"),
            },
            controller: ControllerConfig::read(r),
            groups: GroupConfig::read(r),
            shares: ShareConfig::read(r),
            streams: StreamsConfig::read(r),
            transactions: TransactionConfig::read(r),
            producer_id_expiration: r.millis("producer.id.expiration.ms"),
            telemetry_max_bytes: r.count("telemetry.max.bytes"),
            http_listener: r.text("ottla.http.listener").as_deref().and_then(host_port),
            http: HttpConfig::read(r),
            metrics_rules: r.text("ottla.metrics.rules").filter(|path| !path.is_empty()),
            otlp: r
                .text("ottla.otlp.endpoint")
                .and_then(|endpoint| parse_otlp_endpoint(&endpoint))
                .map(|endpoint| (endpoint, r.millis("ottla.otlp.interval.ms"))),
            trace_every: r.bytes("ottla.otlp.trace.every"),
            validation,
        }
    }
}

impl QuorumConfig {
    fn read(r: &Reader<'_>) -> Self {
        let name = "controller.quorum.bootstrap.servers";
        Self {
            voters: parse_voters(&r.list("controller.quorum.voters")).unwrap_or_default(),
            bootstrap_servers: parse_bootstrap_servers(name, &r.list(name)).unwrap_or_default(),
            election_timeout: r.millis("controller.quorum.election.timeout.ms"),
            fetch_timeout: r.millis("controller.quorum.fetch.timeout.ms"),
            fetch_bytes_max: r.bytes("controller.quorum.fetch.max.bytes"),
            fetch_snapshot_bytes_max: r.bytes("controller.quorum.fetch.snapshot.max.bytes"),
            auto_join: r.flag("controller.quorum.auto.join.enable"),
        }
    }
}

impl DirConfig {
    fn read(r: &mut Reader<'_>) -> Self {
        let mut log_dirs = r.list("log.dirs");
        if log_dirs.is_empty() {
            log_dirs = r.list("log.dir");
        }
        let first = log_dirs.first().cloned();
        r.require(first.is_some(), || {
            "At least one log directory must be defined via log.dirs or log.dir.".to_owned()
        });

        let mut cordoned = r.list("cordoned.log.dirs");
        if cordoned.iter().any(|dir| dir == "*") {
            r.require(cordoned.len() == 1, || {
                "When cordoned.log.dirs is set to *, it must not contain other values".to_owned()
            });
            cordoned.clone_from(&log_dirs);
        }

        let unknown: Vec<&str> =
            cordoned.iter().filter(|dir| !log_dirs.contains(dir)).map(String::as_str).collect();
        r.require(unknown.is_empty(), || {
            // As in Kafka, a client gets this error before it is authorized, so the valid directories are not listed.
            let missing = unknown.join(", ");
            format!(
                "All entries in cordoned.log.dirs must be present in log.dirs or log.dir. \
                 Missing entries : {missing}"
            )
        });

        Self {
            metadata_log_dir: r.text("metadata.log.dir").or(first).unwrap_or_default(),
            cordoned_log_dirs: cordoned,
            log_dirs,
        }
    }
}

impl NetworkConfig {
    fn read(r: &mut Reader<'_>, texts: &RawConfigs) -> Self {
        // Apply a socket buffer size only if it is set explicitly. Kafka's default of 100 KiB would allow only a tenth
        // of a 1 MB batch to be in flight at a time.
        let buffer = |key| if r.is_set(key) { r.bytes_or_unlimited(key) } else { None };
        Self {
            send_buffer_bytes: buffer("socket.send.buffer.bytes"),
            receive_buffer_bytes: buffer("socket.receive.buffer.bytes"),
            request_bytes_max: r.bytes("socket.request.max.bytes"),
            queued_bytes_max: r.bytes_or_unlimited("queued.max.request.bytes").filter(|n| *n > 0),
            listen_backlog: r
                .is_set("socket.listen.backlog.size")
                .then(|| r.count("socket.listen.backlog.size")),
            connections_max: r.count("max.connections"),
            connections_per_ip_max: r.count("max.connections.per.ip"),
            connections_per_ip_overrides: read_connection_limits_by_ip(r),
            connection_rate_max: r.count("max.connection.creation.rate"),
            listener_connections_max: values_by_listener(texts, "max.connections"),
            listener_connection_rate_max: values_by_listener(texts, "max.connection.creation.rate"),
            idle_max: r.millis_or_forever("connections.max.idle.ms"),
            setup_timeout: r.millis("socket.connection.setup.timeout.ms"),
            request_timeout: r.millis("request.timeout.ms"),
            controller_timeout: r.millis("controller.socket.timeout.ms"),
        }
    }
}

impl LogConfig {
    fn read(r: &Reader<'_>) -> Self {
        Self {
            retention_check_interval: r.millis("log.retention.check.interval.ms"),
            recovery_threads: r.count("num.recovery.threads.per.data.dir"),
            recovery_point_checkpoint_interval: r.millis("log.flush.offset.checkpoint.interval.ms"),
            initial_task_delay: r.millis("log.initial.task.delay.ms"),
        }
    }
}

impl CleanerConfig {
    fn read(r: &Reader<'_>) -> Self {
        let rate = r.double("log.cleaner.io.max.bytes.per.second");
        Self {
            enabled: r.flag("log.cleaner.enable"),
            threads: r.count("log.cleaner.threads"),
            backoff: r.millis("log.cleaner.backoff.ms"),
            dedupe_bytes: r.bytes("log.cleaner.dedupe.buffer.size"),
            load_factor: r.double("log.cleaner.io.buffer.load.factor"),
            io_buffer_bytes: r.bytes("log.cleaner.io.buffer.size"),
            io_bytes_per_second: (rate < f64::MAX).then_some(rate),
        }
    }
}

impl ScrubConfig {
    fn read(r: &Reader<'_>) -> Self {
        Self {
            bytes_per_second: r.bytes("ottla.scrub.bytes.per.second"),
            interval: r.millis("ottla.scrub.interval.ms"),
        }
    }
}

impl TopicPolicy {
    fn read(r: &Reader<'_>) -> Self {
        Self {
            auto_create: r.flag("auto.create.topics.enable"),
            delete_enabled: r.flag("delete.topic.enable"),
            partitions: r.count("num.partitions"),
            replication_factor: r.count("default.replication.factor"),
            transaction_log: InternalTopic {
                partitions: r.count("transaction.state.log.num.partitions"),
                replication_factor: r.count("transaction.state.log.replication.factor"),
                min_insync_replicas: r.count("transaction.state.log.min.isr"),
                segment_bytes: r.count("transaction.state.log.segment.bytes"),
            },
            share_log: InternalTopic {
                partitions: r.count("share.coordinator.state.topic.num.partitions"),
                replication_factor: r.count("share.coordinator.state.topic.replication.factor"),
                min_insync_replicas: r.count("share.coordinator.state.topic.min.isr"),
                segment_bytes: r.count("share.coordinator.state.topic.segment.bytes"),
            },
        }
    }
}

impl ControllerConfig {
    fn read(r: &Reader<'_>) -> Self {
        let nonzero = |duration: Duration| (!duration.is_zero()).then_some(duration);
        let segment_bytes = if r.number_or_null("internal.metadata.log.segment.bytes").is_some() {
            r.count("internal.metadata.log.segment.bytes")
        } else {
            r.count("metadata.log.segment.bytes")
        };
        let rebalance = r.flag("auto.leader.rebalance.enable");
        Self {
            snapshot_bytes: r.bytes("metadata.log.max.record.bytes.between.snapshots"),
            snapshot_interval: nonzero(r.millis("metadata.log.max.snapshot.interval.ms")),
            idle_interval: nonzero(r.millis("metadata.max.idle.interval.ms")),
            segment_bytes,
            segment_age: r.millis("metadata.log.segment.ms"),
            retention_bytes: r.bytes_or_unlimited("metadata.max.retention.bytes"),
            retention_age: r.millis_or_forever("metadata.max.retention.ms"),
            leader_rebalance_interval: rebalance
                .then(|| r.seconds("leader.imbalance.check.interval.seconds")),
            unclean_election_interval: r.millis("unclean.leader.election.interval.ms"),
        }
    }
}

/// Fills in `node.id` from `broker.id`, or vice versa, if only one of them is set.
pub(crate) fn with_node_id(texts: &RawConfigs) -> RawConfigs {
    let mut texts = texts.clone();
    match (texts.get("node.id").cloned(), texts.get("broker.id").cloned()) {
        (Some(id), None) => texts.insert("broker.id".to_owned(), id),
        (None, Some(id)) => texts.insert("node.id".to_owned(), id),
        _ => None,
    };
    texts
}

fn read_connection_limits_by_ip(r: &mut Reader<'_>) -> Vec<(String, u32)> {
    let name = "max.connections.per.ip.overrides";
    let text = r.text(name).unwrap_or_default();
    let mut overrides = Vec::new();
    for entry in crate::value::split_list(&text) {
        let parts = entry.rsplit_once(':').map(|(host, count)| (host.trim(), count.trim().parse()));
        match parts {
            Some((host, Ok(count))) if !host.is_empty() => overrides.push((host.to_owned(), count)),
            _ => {
                let reason = "each entry should be in the form host:count";
                r.problems.push(ConfigError::invalid_value(name, &entry, reason));
            }
        }
    }
    overrides
}

/// Returns the listener name, in upper case, and the value of each `listener.name.NAME.{key}` that is set.
fn values_by_listener(texts: &RawConfigs, key: &str) -> Vec<(String, u32)> {
    let entry = |(name, text): (&String, &String)| {
        let rest = name.strip_prefix("listener.name.")?;
        let listener = rest.strip_suffix(key)?.strip_suffix('.')?;
        Some((listener.to_uppercase(), text.trim().parse().ok()?))
    };
    texts.iter().filter_map(entry).collect()
}
