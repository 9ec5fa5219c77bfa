//! The table of all metrics: object name, tags, type, unit and description.
//!
//! Contains only data, grouped by area. Names, tags and units match Apache Kafka 4.3; the descriptions are Ottla's own.

use crate::definition::{Definition, MetricType, gauge, histogram, meter};
use crate::label;

/// A section of the table, used for documentation.
#[derive(Clone, Copy, Debug)]
pub struct Area {
    /// The section heading.
    pub title: &'static str,
    /// The metrics, in documentation order.
    pub metrics: &'static [&'static Definition],
}

/// Declares a static for each row, and `AREA`, for an area that has its own file.
macro_rules! area {
    ($title:literal { $($name:ident = $definition:expr, $doc:literal;)* }) => {
        $(#[doc = $doc] pub static $name: Definition = $definition.doc($doc);)*

        pub(super) const AREA: Area = Area { title: $title, metrics: &[$(&$name,)*] };
    };
}

mod mirrors;

pub use mirrors::*;

/// Declares a static for each row, and the list of all areas.
macro_rules! areas {
    ($($title:literal { $($name:ident = $definition:expr, $doc:literal;)* })*) => {
        $($(#[doc = $doc] pub static $name: Definition = $definition.doc($doc);)*)*

        /// All metrics by area.
        pub const ALL: &[Area] = &[
            $(Area { title: $title, metrics: &[$(&$name,)*] },)*
            mirrors::AREA,
        ];
    };
}

areas! {
    "Topics" {
        MESSAGES_IN = meter("kafka.server", "BrokerTopicMetrics", "MessagesInPerSec").tags(label::Topic::NAMES),
            "Number of records appended by producers.";
        BYTES_IN = meter("kafka.server", "BrokerTopicMetrics", "BytesInPerSec").tags(label::Topic::NAMES),
            "Bytes of record batches appended by producers.";
        BYTES_OUT = meter("kafka.server", "BrokerTopicMetrics", "BytesOutPerSec").tags(label::Topic::NAMES),
            "Bytes of records sent to consumers, including share consumers.";
        REPLICATION_BYTES_IN = meter("kafka.server", "BrokerTopicMetrics", "ReplicationBytesInPerSec"),
            "Bytes of record batches that this broker fetched from leaders as a follower.";
        REPLICATION_BYTES_OUT = meter("kafka.server", "BrokerTopicMetrics", "ReplicationBytesOutPerSec"),
            "Bytes of records sent to followers.";
        REASSIGNMENT_BYTES_IN = meter("kafka.server", "BrokerTopicMetrics", "ReassignmentBytesInPerSec"),
            "Bytes of record batches fetched from leaders for replicas being reassigned to this broker.";
        REASSIGNMENT_BYTES_OUT = meter("kafka.server", "BrokerTopicMetrics", "ReassignmentBytesOutPerSec"),
            "Bytes of records sent to replicas being added by a reassignment.";
        BYTES_REJECTED = meter("kafka.server", "BrokerTopicMetrics", "BytesRejectedPerSec").tags(label::Topic::NAMES),
            "Bytes of record batches rejected with MESSAGE_TOO_LARGE.";
        PRODUCE_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "TotalProduceRequestsPerSec").tags(label::Topic::NAMES),
            "Number of Produce requests, counted once per partition.";
        FETCH_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "TotalFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Number of Fetch requests, counted once per partition read; excludes successful follower fetches and \
             fetches that a quota left empty. Failures are not reported per topic.";
        FAILED_PRODUCE_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "FailedProduceRequestsPerSec").tags(label::Topic::NAMES),
            "Number of Produce requests whose batch was not appended, counted once per partition. Errors for an \
             unknown partition, a wrong leader, an oversized or corrupt batch, or a storage failure are not counted.";
        FAILED_FETCH_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "FailedFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Number of failed Fetch requests, counted once per partition and not reported per topic. Errors for an \
             unknown partition, a leader change, an out-of-range offset or a storage failure are not counted.";
        NO_KEY_COMPACTED = meter("kafka.server", "BrokerTopicMetrics", "NoKeyCompactedTopicRecordsPerSec").tags(label::Topic::NAMES),
            "Number of records rejected because they have no key and the topic is compacted. Not reported per topic.";
        INVALID_CRC = meter("kafka.server", "BrokerTopicMetrics", "InvalidMessageCrcRecordsPerSec").tags(label::Topic::NAMES),
            "Number of produced batches rejected as corrupt, such as those with a wrong CRC. Not reported per topic.";
        INVALID_SEQUENCE = meter("kafka.server", "BrokerTopicMetrics", "InvalidOffsetOrSequenceRecordsPerSec").tags(label::Topic::NAMES),
            "Number of batches rejected because of an out-of-order sequence number. Not reported per topic.";
    }
    "Tiered storage" {
        REMOTE_COPY_BYTES = meter("kafka.server", "BrokerTopicMetrics", "RemoteCopyBytesPerSec").tags(label::Topic::NAMES),
            "Bytes of segments copied to remote storage, before compression.";
        REMOTE_COPY_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "RemoteCopyRequestsPerSec").tags(label::Topic::NAMES),
            "Number of attempts to copy a segment.";
        REMOTE_COPY_ERRORS = meter("kafka.server", "BrokerTopicMetrics", "RemoteCopyErrorsPerSec").tags(label::Topic::NAMES),
            "Number of failed attempts to copy a segment.";
        REMOTE_FETCH_BYTES = meter("kafka.server", "BrokerTopicMetrics", "RemoteFetchBytesPerSec").tags(label::Topic::NAMES),
            "Bytes of record batches read from remote segments, whether cached or not.";
        REMOTE_FETCH_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "RemoteFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Number of reads from remote segments that returned records or an error.";
        REMOTE_FETCH_ERRORS = meter("kafka.server", "BrokerTopicMetrics", "RemoteFetchErrorsPerSec").tags(label::Topic::NAMES),
            "Number of failed reads and timestamp lookups in remote segments.";
        REMOTE_DELETE_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "RemoteDeleteRequestsPerSec").tags(label::Topic::NAMES),
            "Number of attempts to delete a remote segment.";
        REMOTE_DELETE_ERRORS = meter("kafka.server", "BrokerTopicMetrics", "RemoteDeleteErrorsPerSec").tags(label::Topic::NAMES),
            "Number of failed attempts to delete a remote segment.";
        REMOTE_RESTARTS = meter("kafka.server", "BrokerTopicMetrics", "BuildRemoteLogAuxStateRequestsPerSec").tags(label::Topic::NAMES),
            "Number of attempts of a follower to restart its log after a remote segment.";
        REMOTE_RESTART_ERRORS = meter("kafka.server", "BrokerTopicMetrics", "BuildRemoteLogAuxStateErrorsPerSec").tags(label::Topic::NAMES),
            "Number of failed attempts of a follower to restart its log after a remote segment.";
        REMOTE_COPY_LAG_BYTES = gauge("kafka.server", "BrokerTopicMetrics", "RemoteCopyLagBytes").tags(label::Topic::NAMES),
            "Bytes of closed segments without a remote copy, in the partitions that this broker leads.";
        REMOTE_COPY_LAG_SEGMENTS = gauge("kafka.server", "BrokerTopicMetrics", "RemoteCopyLagSegments").tags(label::Topic::NAMES),
            "Number of closed segments without a remote copy, in the partitions that this broker leads.";
        REMOTE_DELETE_LAG_BYTES = gauge("kafka.server", "BrokerTopicMetrics", "RemoteDeleteLagBytes").tags(label::Topic::NAMES),
            "Bytes of remote segments that are waiting for their deletion.";
        REMOTE_DELETE_LAG_SEGMENTS = gauge("kafka.server", "BrokerTopicMetrics", "RemoteDeleteLagSegments").tags(label::Topic::NAMES),
            "Number of remote segments that are waiting for their deletion.";
        REMOTE_LOG_BYTES = gauge("kafka.server", "BrokerTopicMetrics", "RemoteLogSizeBytes").tags(label::Topic::NAMES),
            "Bytes of remote segments before compression, in the partitions that this broker leads.";
        REMOTE_LOG_SEGMENTS = gauge("kafka.server", "BrokerTopicMetrics", "RemoteLogMetadataCount").tags(label::Topic::NAMES),
            "Number of remote segments in any state, in the partitions that this broker leads.";
        REMOTE_LOG_SIZE_TIME = gauge("kafka.server", "BrokerTopicMetrics", "RemoteLogSizeComputationTime").tags(label::Topic::NAMES),
            "Time that the last retention check took, in milliseconds, summed over the partitions that this broker leads.";
        REMOTE_READER_QUEUE = gauge("kafka.log.remote", "RemoteStorageThreadPool", "RemoteLogReaderTaskQueueSize"),
            "Number of running downloads, including read-ahead.";
        REMOTE_READER_TIME = histogram("kafka.log.remote", "RemoteLogManager", "RemoteLogReaderFetchRateAndTimeMs").scale(0.001),
            "Time to download and decode a block or the indexes of a remote segment, in milliseconds.";
        RETENTION_PERCENT = gauge("kafka.log.remote", "RemoteLogManager", "RetentionSizeInPercent").tags(label::Partition::NAMES),
            "Size of a tiered log as a percentage of retention.bytes. Reported by the leader, if either size limit is set.";
        LOCAL_RETENTION_PERCENT = gauge("kafka.log.remote", "RemoteLogManager", "LocalRetentionSizeInPercent").tags(label::Partition::NAMES),
            "Local size of a tiered log as a percentage of local.retention.bytes; 0 without that limit.";
        REMOTE_COPY_THROTTLE_AVG = gauge("kafka.server", "RemoteLogManager", "remote-copy-throttle-time-avg").attribute(),
            "Average nonzero delay caused by the copy quota, in milliseconds.";
        REMOTE_COPY_THROTTLE_MAX = gauge("kafka.server", "RemoteLogManager", "remote-copy-throttle-time-max").attribute(),
            "Maximum delay caused by the copy quota, in milliseconds.";
        REMOTE_FETCH_THROTTLE_AVG = gauge("kafka.server", "RemoteLogManager", "remote-fetch-throttle-time-avg").attribute(),
            "Average nonzero delay caused by the remote fetch quota, in milliseconds.";
        REMOTE_FETCH_THROTTLE_MAX = gauge("kafka.server", "RemoteLogManager", "remote-fetch-throttle-time-max").attribute(),
            "Maximum delay caused by the remote fetch quota, in milliseconds.";
        TIER_COPY_LAG = Definition::new("ottla_tier_copy_lag_seconds", MetricType::Gauge),
            "Time since the last write to the oldest closed segment that is due for a copy but has none.";
        TIER_MISSING_OFFSETS = Definition::new("ottla_tier_missing_offsets", MetricType::Gauge),
            "Number of offsets that are in a log but neither on the local disk nor in a known remote segment.";
        TIER_STALE_PARTITIONS = Definition::new("ottla_tier_stale_partitions", MetricType::Gauge),
            "Number of tiered partitions that wait for this broker to catch up with __remote_log_metadata.";
        TIER_INVALID_RECORDS = Definition::new("ottla_tier_invalid_metadata_records_total", MetricType::Counter),
            "Number of records and batches in __remote_log_metadata that could not be decoded and were skipped.";
        TIER_IMPORT_ERRORS = Definition::new("ottla_tier_import_errors_total", MetricType::Counter),
            "Number of failed attempts of a read-only partition to import its source's segments.";
        TIER_BACKUP_ERRORS = Definition::new("ottla_tier_backup_errors_total", MetricType::Counter),
            "Number of attempts to save topics, ACLs and offsets in the object store that failed, wholly or in part.";
        TIER_STORE_REQUESTS = Definition::new("ottla_tier_store_requests_total", MetricType::Counter).tags(label::StoreRequest::NAMES),
            "Number of downloads, uploads, listings and deletions in the object store, by result.";
        TIER_DOWNLOADED_BYTES = Definition::new("ottla_tier_downloaded_bytes_total", MetricType::Counter),
            "Bytes downloaded from the object store.";
        TIER_CACHE_BYTES = Definition::new("ottla_tier_cache_bytes", MetricType::Gauge),
            "Memory used by the cache of remote segments, including running downloads.";
    }
    "Schema registry" {
        REGISTRY_REQUESTS = Definition::new("ottla_schema_registry_requests_total", MetricType::Counter).tags(label::RegistryRequest::NAMES),
            "Number of requests to the schema registry, by operation and HTTP status.";
        REGISTRY_SUBJECTS = Definition::new("ottla_schema_registry_subjects", MetricType::Gauge),
            "Number of subjects.";
        REGISTRY_VERSIONS = Definition::new("ottla_schema_registry_versions", MetricType::Gauge),
            "Number of versions of all subjects.";
        REGISTRY_BYTES = Definition::new("ottla_schema_registry_schema_bytes", MetricType::Gauge),
            "Total size of the schemas' texts, which ottla.schema.registry.max.bytes limits.";
        REGISTRY_UNREADABLE_RECORDS = Definition::new("ottla_schema_registry_unreadable_records", MetricType::Gauge),
            "Number of records in _schemas that could not be decoded and were skipped.";
        REGISTRY_STALE_TIME = Definition::new("ottla_schema_registry_stale_seconds", MetricType::Gauge),
            "How long this broker has failed to read _schemas to its end; 0 while it succeeds.";
        SCHEMA_INVALID_RECORDS = Definition::new("ottla_schema_validation_invalid_records_total", MetricType::Counter).tags(label::Topic::NAMES),
            "Number of produced records that failed schema validation, whether they were rejected or only counted.";
        SCHEMA_UNCHECKED_BATCHES = Definition::new("ottla_schema_validation_unchecked_batches_total", MetricType::Counter).tags(label::Topic::NAMES),
            "Number of produced batches that could not be validated in time. They get a retriable error, unless the topic only counts.";
    }
    "Requests" {
        REQUESTS_TOTAL = meter("kafka.network", "RequestMetrics", "RequestsPerSec").tags(label::RequestVersion::NAMES),
            "Number of completed requests, by request type and API version.";
        ERRORS_TOTAL = meter("kafka.network", "RequestMetrics", "ErrorsPerSec").tags(label::RequestError::NAMES),
            "Number of errors in responses, by request type and error code; NONE counts successes.";
        TOTAL_TIME = histogram("kafka.network", "RequestMetrics", "TotalTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Time from the arrival of a request until its response is encoded, in milliseconds.";
        QUEUE_TIME = histogram("kafka.network", "RequestMetrics", "RequestQueueTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Time a request waits before processing, in milliseconds: for the ACLs to load, or for other Produce requests of its connection.";
        LOCAL_TIME = histogram("kafka.network", "RequestMetrics", "LocalTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Time spent processing a request until it completes or first waits, in milliseconds.";
        REMOTE_TIME = histogram("kafka.network", "RequestMetrics", "RemoteTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Time a request takes after it starts to wait for data, the disk or other nodes, in milliseconds.";
        THROTTLE_TIME = histogram("kafka.network", "RequestMetrics", "ThrottleTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Time a client is throttled by quotas after a response, in milliseconds.";
        REQUEST_BYTES = histogram("kafka.network", "RequestMetrics", "RequestBytes").tags(label::Request::NAMES),
            "Request size in bytes.";
    }
    "Connections" {
        CONNECTION_COUNT = gauge("kafka.server", "socket-server-metrics", "connection-count").tags(label::Listener::NAMES).attribute(),
            "Number of open connections on all Kafka listeners.";
        CONNECTIONS_OPENED = gauge("kafka.server", "socket-server-metrics", "connection-creation-total").tags(label::Listener::NAMES).attribute().rate("connection-creation-rate").shape(MetricType::Counter),
            "Total number of connections opened.";
        CONNECTIONS_CLOSED = gauge("kafka.server", "socket-server-metrics", "connection-close-total").tags(label::Listener::NAMES).attribute().rate("connection-close-rate").shape(MetricType::Counter),
            "Total number of connections closed.";
        CONNECTIONS_EXPIRED = gauge("kafka.server", "socket-server-metrics", "expired-connections-killed-count").tags(label::Listener::NAMES).attribute().shape(MetricType::Counter),
            "Total number of idle connections closed.";
        SUCCESSFUL_AUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "successful-authentication-total").tags(label::Listener::NAMES).attribute().rate("successful-authentication-rate").shape(MetricType::Counter),
            "Total number of successfully authenticated connections; as in Kafka, this includes every \
             connection to a PLAINTEXT listener.";
        FAILED_AUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "failed-authentication-total").tags(label::Listener::NAMES).attribute().rate("failed-authentication-rate").shape(MetricType::Counter),
            "Total number of connections that failed authentication or the TLS handshake.";
        SUCCESSFUL_REAUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "successful-reauthentication-total").tags(label::Listener::NAMES).attribute().rate("successful-reauthentication-rate").shape(MetricType::Counter),
            "Total number of successful re-authentications.";
        FAILED_REAUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "failed-reauthentication-total").tags(label::Listener::NAMES).attribute().rate("failed-reauthentication-rate").shape(MetricType::Counter),
            "Total number of failed re-authentications.";
        REQUESTS_RECEIVED = gauge("kafka.server", "socket-server-metrics", "request-total").tags(label::Listener::NAMES).attribute().rate("request-rate").shape(MetricType::Counter),
            "Total number of requests received on all connections.";
        BYTES_RECEIVED = gauge("kafka.server", "socket-server-metrics", "incoming-byte-total").tags(label::Listener::NAMES).attribute().rate("incoming-byte-rate").shape(MetricType::Counter),
            "Total bytes received on all Kafka listeners, excluding TLS overhead.";
        BYTES_SENT = gauge("kafka.server", "socket-server-metrics", "outgoing-byte-total").tags(label::Listener::NAMES).attribute().rate("outgoing-byte-rate").shape(MetricType::Counter),
            "Total bytes sent on all Kafka listeners, excluding TLS overhead.";
        CLIENT_SOFTWARE = gauge("kafka.server", "socket-server-metrics", "connections").tags(label::ClientSoftware::NAMES).attribute(),
            "Number of open connections, by client software name and version (KIP-511).";
        CERTIFICATE_EXPIRES = Definition::new("ottla_certificate_expiry_timestamp_seconds", MetricType::Gauge).tags(label::ListenerName::NAMES),
            "Expiry time of the listener's certificate, in seconds since the Unix epoch; reported only for TLS \
             listeners.";
        EXPIRED_CONNECTIONS = gauge("kafka.network", "SocketServer", "ExpiredConnectionsKilledCount"),
            "Total number of idle connections closed.";
        WORKER_IDLE = gauge("kafka.network", "Processor", "IdlePercent").tags(label::Processor::NAMES),
            "Fraction of time the worker thread was recently idle, from 0 to 1.";
        REQUEST_QUEUE = gauge("kafka.network", "RequestChannel", "RequestQueueSize"),
            "Number of async tasks in the worker threads' shared queue; Ottla has no request queue.";
        NETWORK_IDLE = gauge("kafka.network", "SocketServer", "NetworkProcessorAvgIdlePercent"),
            "Average fraction of time the worker threads were recently idle, from 0 to 1. The CPU time of \
             connections' dedicated threads counts as theirs.";
        MEMORY_POOL_AVAILABLE = gauge("kafka.network", "SocketServer", "MemoryPoolAvailable"),
            "Bytes available in the request memory pool, which all connections share.";
        MEMORY_POOL_USED = gauge("kafka.network", "SocketServer", "MemoryPoolUsed"),
            "Bytes in use in the request memory pool, which all connections share.";
        HANDLER_IDLE = gauge("kafka.server", "KafkaRequestHandlerPool", "RequestHandlerAvgIdlePercent").shape(MetricType::Share),
            "Average fraction of time the worker threads were recently idle, from 0 to 1; equal to \
             NetworkProcessorAvgIdlePercent, because the same threads handle network I/O and requests.";
    }
    "Replicas" {
        LEADER_COUNT = gauge("kafka.server", "ReplicaManager", "LeaderCount"),
            "Number of partitions led by this broker.";
        PARTITION_COUNT = gauge("kafka.server", "ReplicaManager", "PartitionCount"),
            "Number of partitions with a replica on this broker, excluding logs that cannot be opened.";
        OFFLINE_REPLICAS = gauge("kafka.server", "ReplicaManager", "OfflineReplicaCount"),
            "Number of replicas that are offline, for example because their log cannot be opened or has failed.";
        UNDER_REPLICATED_PARTITIONS = gauge("kafka.server", "ReplicaManager", "UnderReplicatedPartitions"),
            "Number of partitions led by this broker whose ISR is smaller than the replica set.";
        UNDER_MIN_ISR = gauge("kafka.server", "ReplicaManager", "UnderMinIsrPartitionCount"),
            "Number of partitions led by this broker whose ISR is smaller than min.insync.replicas (capped at the \
             replica count).";
        AT_MIN_ISR = gauge("kafka.server", "ReplicaManager", "AtMinIsrPartitionCount"),
            "Number of partitions led by this broker whose ISR size equals min.insync.replicas (capped at the replica \
             count).";
        ISR_SHRINKS = meter("kafka.server", "ReplicaManager", "IsrShrinksPerSec"),
            "Number of ISR shrinks that this broker made as the leader; excludes those initiated by the controller.";
        ISR_EXPANDS = meter("kafka.server", "ReplicaManager", "IsrExpandsPerSec"),
            "Number of ISR expansions that this broker made as the leader.";
        FAILED_ISR_UPDATES = meter("kafka.server", "ReplicaManager", "FailedIsrUpdatesPerSec"),
            "Number of ISR updates that were retried after a partition-level error; excludes updates rejected as stale \
             or for an ineligible replica.";
        FETCHER_MAX_LAG = gauge("kafka.server", "ReplicaFetcherManager", "MaxLag").tags(label::Fetcher::NAMES),
            "Maximum lag of any follower replica on this broker as of its last fetch, in records.";
        FETCHER_FAILED = gauge("kafka.server", "ReplicaFetcherManager", "FailedPartitionsCount").tags(label::Fetcher::NAMES),
            "Number of follower replicas that this broker stopped replicating because their log failed.";
        FETCHER_MIN_RATE = gauge("kafka.server", "ReplicaFetcherManager", "MinFetchRate").tags(label::Fetcher::NAMES),
            "Lowest request rate of any replica fetcher, in requests per second over about one minute.";
        FETCHER_DEAD = gauge("kafka.server", "ReplicaFetcherManager", "DeadThreadCount").tags(label::Fetcher::NAMES),
            "Number of crashed replica fetchers; the partitions assigned to them fall behind.";
        FETCHER_REQUESTS = meter("kafka.server", "FetcherStats", "RequestsPerSec").tags(label::FetcherLeader::NAMES),
            "Number of requests that the replica fetcher sent to the leader.";
        FETCHER_BYTES = meter("kafka.server", "FetcherStats", "BytesPerSec").tags(label::FetcherLeader::NAMES),
            "Bytes of records appended by the replica fetcher.";
        READ_AHEAD_FETCHES = Definition::new("ottla_replica_read_ahead_fetches_total", MetricType::Counter),
            "Number of fetch requests that this broker sent while it was still syncing previously fetched records.";
        FETCHER_LAG = gauge("kafka.server", "FetcherLagMetrics", "ConsumerLag").tags(label::FetcherPartition::NAMES),
            "Lag of the follower replica behind the leader's high watermark as of its last fetch, in records.";
        PARTITION_UNDER_REPLICATED = gauge("kafka.cluster", "Partition", "UnderReplicated").tags(label::Partition::NAMES),
            "1 if this broker leads the partition and its ISR is smaller than the replica set, otherwise 0.";
        PARTITION_UNDER_MIN_ISR = gauge("kafka.cluster", "Partition", "UnderMinIsr").tags(label::Partition::NAMES),
            "1 if this broker leads the partition and its ISR is smaller than min.insync.replicas (capped at the \
             replica count), otherwise 0.";
        PARTITION_AT_MIN_ISR = gauge("kafka.cluster", "Partition", "AtMinIsr").tags(label::Partition::NAMES),
            "1 if this broker leads the partition and its ISR size equals min.insync.replicas (capped at the replica \
             count), otherwise 0.";
        PARTITION_ISR = gauge("kafka.cluster", "Partition", "InSyncReplicasCount").tags(label::Partition::NAMES),
            "Number of in-sync replicas of the partition; 0 on followers.";
        PARTITION_REPLICAS = gauge("kafka.cluster", "Partition", "ReplicasCount").tags(label::Partition::NAMES),
            "Number of replicas of the partition; 0 on followers.";
        PARTITION_STABLE_LAG = gauge("kafka.cluster", "Partition", "LastStableOffsetLag").tags(label::Partition::NAMES),
            "Number of records between the last stable offset and the high watermark; 0 on followers. Consumers with \
             read_committed cannot read these records yet.";
        REPLICA_LAG_SECONDS = Definition::new("ottla_replica_lag_seconds", MetricType::Gauge).tags(label::Partition::NAMES),
            "Seconds since the partition's slowest follower was last caught up, reported by the leader; \
             followers that have never caught up are excluded.";
        LEADERS_WITH_LOSSES = Definition::new("ottla_leaders_with_losses_total", MetricType::Counter),
            "Number of times this broker became the leader of a partition while possibly missing committed records.";
        LEADER_REPLICATION_RATE = gauge("kafka.server", "LeaderReplication", "byte-rate").attribute(),
            "Bytes per second of throttled replication traffic that this broker sends as a leader.";
        FOLLOWER_REPLICATION_RATE = gauge("kafka.server", "FollowerReplication", "byte-rate").attribute(),
            "Bytes per second of throttled replication traffic that this broker fetches as a follower.";
        QUOTA_PRODUCE_RATE = gauge("kafka.server", "Produce", "byte-rate").tags(label::Quota::NAMES).attribute(),
            "Bytes per second produced by clients that have a quota.";
        QUOTA_PRODUCE_THROTTLE = gauge("kafka.server", "Produce", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average nonzero throttle time caused by the produce quota, in milliseconds.";
        QUOTA_FETCH_RATE = gauge("kafka.server", "Fetch", "byte-rate").tags(label::Quota::NAMES).attribute(),
            "Bytes of records per second fetched by clients that have a quota.";
        QUOTA_FETCH_THROTTLE = gauge("kafka.server", "Fetch", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average nonzero throttle time caused by the fetch quota, in milliseconds.";
        QUOTA_REQUEST_TIME = gauge("kafka.server", "Request", "request-time").tags(label::Quota::NAMES).attribute(),
            "Request processing time used by clients that have a quota, as a percentage of one thread.";
        QUOTA_REQUEST_THROTTLE = gauge("kafka.server", "Request", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average nonzero throttle time caused by the request quota, in milliseconds.";
        QUOTA_MUTATION_RATE = gauge("kafka.server", "ControllerMutation", "mutation-rate").tags(label::Quota::NAMES).attribute(),
            "Partitions created or deleted per second by clients that have a controller mutation quota.";
        QUOTA_MUTATION_TOKENS = gauge("kafka.server", "ControllerMutation", "tokens").tags(label::Quota::NAMES).attribute(),
            "Number of partitions that the client may still create or delete under its controller mutation quota. \
             While the value is negative, its requests are throttled or rejected.";
        QUOTA_MUTATION_THROTTLE = gauge("kafka.server", "ControllerMutation", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average nonzero throttle time caused by the controller mutation quota, in milliseconds.";
        REQUEST_TIME_EXEMPT = gauge("kafka.server", "Request", "exempt-request-time").attribute(),
            "Processing time of quota-exempt requests on broker listeners, as a percentage of one thread; measured \
             only if client quotas are configured.";
        QUOTA_LIMIT = Definition::new("ottla_quota_limit", MetricType::Gauge).tags(label::QuotaLimit::NAMES),
            "Configured value of the client quota, such as bytes per second for a produce or fetch quota.";
        QUOTA_USED = Definition::new("ottla_quota_used_ratio", MetricType::Gauge).tags(label::QuotaLimit::NAMES),
            "Fraction of the quota in use; a produce, fetch or request quota throttles clients above 1.";
        REASSIGNING = gauge("kafka.server", "ReplicaManager", "ReassigningPartitions"),
            "Number of partitions led by this broker that are being reassigned.";
        PRODUCER_IDS = gauge("kafka.server", "ReplicaManager", "ProducerIdCount"),
            "Number of producer IDs for which this broker keeps producer state, counted once per partition.";
        PURGATORY_SIZE = gauge("kafka.server", "DelayedOperationPurgatory", "PurgatorySize").tags(label::DelayedOperation::NAMES),
            "Number of operations waiting for a commit (Produce) or for new data (Fetch), counted once per partition. \
             Includes coordinator writes and share fetches; excludes follower fetches.";
        DELAYED_OPERATIONS = gauge("kafka.server", "DelayedOperationPurgatory", "NumDelayedOperations").tags(label::DelayedOperation::NAMES),
            "Number of delayed operations; equal to PurgatorySize.";
        EXPIRED_FETCHES = meter("kafka.server", "DelayedFetchMetrics", "ExpiresPerSec").tags(label::FetcherType::NAMES),
            "Number of Fetch requests whose wait for data timed out, by fetcher type (consumer or follower).";
        EXPIRED_PRODUCES = meter("kafka.server", "DelayedProduceMetrics", "ExpiresPerSec"),
            "Number of Produce requests that timed out before their records were committed.";
        MOVE_LAG = gauge("kafka.server", "ReplicaAlterLogDirsManager", "MaxLag").tags(label::Fetcher::NAMES),
            "Maximum lag of a replica being moved to another log directory, in records.";
        FETCH_SESSIONS = gauge("kafka.server", "FetchSessionCache", "NumIncrementalFetchSessions"),
            "Number of incremental fetch sessions.";
        FETCH_SESSION_PARTITIONS = gauge("kafka.server", "FetchSessionCache", "NumIncrementalFetchPartitionsCached"),
            "Number of partitions cached in all incremental fetch sessions.";
        FETCH_SESSION_EVICTIONS = meter("kafka.server", "FetchSessionCache", "IncrementalFetchSessionEvictionsPerSec"),
            "Number of incremental fetch sessions evicted from the cache.";
    }
    "Logs" {
        CURRENT_OFFSET = Definition::new("kafka_topic_partition_current_offset", MetricType::Gauge).tags(label::Partition::NAMES),
            "High watermark of the partition, up to which consumers can read; reported by the leader.";
        OLDEST_OFFSET = Definition::new("kafka_topic_partition_oldest_offset", MetricType::Gauge).tags(label::Partition::NAMES),
            "Earliest readable offset of the partition; reported by the leader.";
        EXPORTED_PARTITIONS = Definition::new("kafka_topic_partitions", MetricType::Gauge).tags(label::Topic::NAMES),
            "Number of partitions of the topic; reported by the leader of its first partition.";
        EXPORTED_LEADER = Definition::new("kafka_topic_partition_leader", MetricType::Gauge).tags(label::Partition::NAMES),
            "Broker ID of the partition's leader; reported by the leader.";
        EXPORTED_REPLICAS = Definition::new("kafka_topic_partition_replicas", MetricType::Gauge).tags(label::Partition::NAMES),
            "Number of replicas of the partition; reported by the leader.";
        EXPORTED_ISR = Definition::new("kafka_topic_partition_in_sync_replica", MetricType::Gauge).tags(label::Partition::NAMES),
            "Number of in-sync replicas of the partition; reported by the leader.";
        EXPORTED_UNDER_REPLICATED = Definition::new("kafka_topic_partition_under_replicated_partition", MetricType::Gauge).tags(label::Partition::NAMES),
            "1 if the partition's ISR is smaller than its replica set, otherwise 0; reported by the leader.";
        EXPORTED_PREFERRED = Definition::new("kafka_topic_partition_leader_is_preferred", MetricType::Gauge).tags(label::Partition::NAMES),
            "1 if the partition is led by its preferred replica, otherwise 0; reported by the leader.";
        LOG_SIZE = gauge("kafka.log", "Log", "Size").tags(label::Partition::NAMES),
            "Size of the partition's log segments, in bytes.";
        LOG_START_OFFSET = gauge("kafka.log", "Log", "LogStartOffset").tags(label::Partition::NAMES),
            "Log start offset of the partition.";
        LOG_END_OFFSET = gauge("kafka.log", "Log", "LogEndOffset").tags(label::Partition::NAMES),
            "Log end offset of the partition: the offset that the next record will get.";
        LOG_SEGMENTS = gauge("kafka.log", "Log", "NumLogSegments").tags(label::Partition::NAMES),
            "Number of log segments of the partition.";
        LOG_RETENTION_SHARE = gauge("kafka.log", "Log", "RetentionSizeInPercent").tags(label::Partition::NAMES),
            "Size of the partition as a percentage of retention.bytes; 0 if there is no size limit.";
        OFFLINE_LOG_DIRECTORIES = gauge("kafka.log", "LogManager", "OfflineLogDirectoryCount"),
            "Number of log directories that are offline after a failure.";
        LOG_DIRECTORY_OFFLINE = gauge("kafka.log", "LogManager", "LogDirectoryOffline").tags(label::Directory::NAMES),
            "1 if the log directory is offline after a failure, otherwise 0.";
        CORDONED_LOG_DIRECTORIES = gauge("kafka.log", "LogManager", "CordonedLogDirectoryCount"),
            "Number of cordoned log directories, which receive new replicas only if no other directory is available.";
        LOG_DIRECTORY_CORDONED = gauge("kafka.log", "LogManager", "LogDirectoryCordoned").tags(label::Directory::NAMES),
            "1 if the log directory is cordoned, otherwise 0.";
        LOG_FLUSH_TIME = histogram("kafka.log", "LogFlushStats", "LogFlushRateAndTimeMs").shape(MetricType::Timer).scale(0.001),
            "Time taken to fsync a log or the shared journal, in milliseconds.";
    }
    "Log cleaner" {
        CLEANER_UTILIZATION = gauge("kafka.log", "LogCleaner", "max-buffer-utilization-percent"),
            "Highest utilization of the deduplication buffer in any cleaner thread's last pass, in percent.";
        CLEANER_RECOPY = gauge("kafka.log", "LogCleaner", "cleaner-recopy-percent"),
            "Bytes written as a percentage of bytes read, over the last pass of each cleaner thread.";
        CLEANER_TIME = gauge("kafka.log", "LogCleaner", "max-clean-time-secs"),
            "Longest duration of any cleaner thread's last pass, in seconds.";
        CLEANER_DELAY = gauge("kafka.log", "LogCleaner", "max-compaction-delay-secs"),
            "Longest time that a log waited for compaction beyond max.compaction.lag.ms, in seconds, measured in each \
             cleaner thread's last pass.";
        CLEANER_DEAD_THREADS = gauge("kafka.log", "LogCleaner", "DeadThreadCount"),
            "Number of cleaner threads that have crashed.";
        UNCLEANABLE_PARTITIONS = gauge("kafka.log", "LogCleanerManager", "uncleanable-partitions-count").tags(label::Directory::NAMES),
            "Number of partitions in the log directory whose compaction failed, other than by a disk error; they are \
             skipped until the broker restarts or the replica is repaired.";
        UNCLEANABLE_BYTES = gauge("kafka.log", "LogCleanerManager", "uncleanable-bytes").tags(label::Directory::NAMES),
            "Uncompacted bytes in the log directory's uncleanable partitions.";
        CLEANER_DIRTIEST = gauge("kafka.log", "LogCleanerManager", "max-dirty-percent"),
            "Highest dirty ratio of any partition available for compaction at the cleaner's last check, in percent.";
        CLEANER_IDLE_TIME = gauge("kafka.log", "LogCleanerManager", "time-since-last-run-ms"),
            "Milliseconds since the cleaner last checked for logs to compact.";
    }
    "Controller" {
        ACTIVE_CONTROLLERS = gauge("kafka.controller", "KafkaController", "ActiveControllerCount"),
            "1 if this node is the active controller, otherwise 0.";
        ACTIVE_BROKERS = gauge("kafka.controller", "KafkaController", "ActiveBrokerCount"),
            "Number of registered brokers that are not fenced.";
        FENCED_BROKERS = gauge("kafka.controller", "KafkaController", "FencedBrokerCount"),
            "Number of registered brokers that are fenced.";
        LEAVING_BROKERS = gauge("kafka.controller", "KafkaController", "ControlledShutdownBrokerCount"),
            "Number of registered brokers in controlled shutdown.";
        BROKER_REGISTRATION_STATE = gauge("kafka.controller", "KafkaController", "BrokerRegistrationState").tags(label::Broker::NAMES),
            "Registration state of the broker: 10 fenced, 20 in controlled shutdown, 30 active.";
        SINCE_HEARTBEAT = gauge("kafka.controller", "KafkaController", "TimeSinceLastHeartbeatReceivedMs").tags(label::Broker::NAMES),
            "Milliseconds since the broker's last heartbeat, capped at the session timeout; reported only by \
             the active controller.";
        EXPIRED_SESSIONS = gauge("kafka.controller", "KafkaController", "TimedOutBrokerHeartbeatCount").shape(MetricType::Counter),
            "Number of times this controller fenced a broker because its heartbeats timed out.";
        CRASHED_BROKERS = Definition::new("ottla_controller_crashed_brokers_total", MetricType::Counter),
            "Number of times this controller fenced a crashed broker before its heartbeats timed out.";
        GLOBAL_TOPICS = gauge("kafka.controller", "KafkaController", "GlobalTopicCount"),
            "Number of topics in the cluster.";
        GLOBAL_PARTITIONS = gauge("kafka.controller", "KafkaController", "GlobalPartitionCount"),
            "Number of partitions in the cluster.";
        OFFLINE_PARTITIONS = gauge("kafka.controller", "KafkaController", "OfflinePartitionsCount"),
            "Number of partitions without a leader.";
        PREFERRED_IMBALANCE = gauge("kafka.controller", "KafkaController", "PreferredReplicaImbalanceCount"),
            "Number of partitions not led by their preferred replica, including those without a leader.";
        LAST_APPLIED_OFFSET = gauge("kafka.controller", "KafkaController", "LastAppliedRecordOffset"),
            "Offset of the last metadata record that the controller applied.";
        LAST_APPLIED_TIMESTAMP = gauge("kafka.controller", "KafkaController", "LastAppliedRecordTimestamp"),
            "Timestamp of the last metadata record that the controller applied, in milliseconds since the Unix epoch.";
        LAST_APPLIED_LAG = gauge("kafka.controller", "KafkaController", "LastAppliedRecordLagMs"),
            "Age of the last metadata record that the controller applied, in milliseconds; 0 on the active controller.";
        LAST_COMMITTED_OFFSET = gauge("kafka.controller", "KafkaController", "LastCommittedRecordOffset"),
            "Offset of the last committed metadata record.";
        NEW_CONTROLLERS = gauge("kafka.controller", "KafkaController", "NewActiveControllersCount").shape(MetricType::Counter),
            "Number of times this node has seen a new active controller.";
        IGNORED_STATIC_VOTERS = gauge("kafka.controller", "KafkaController", "IgnoredStaticVoters"),
            "1 if controller.quorum.voters is set but ignored because the voters are stored in the metadata \
             log, otherwise 0.";
        CONTROLLER_REQUESTS = gauge("kafka.controller", "KafkaController", "EventQueueOperationsStartedCount").shape(MetricType::Counter),
            "Number of requests received by this controller.";
        CONTROLLER_QUEUE_TIME = histogram("kafka.controller", "ControllerEventManager", "EventQueueTimeMs").scale(0.001),
            "Time a request waits in the controller's queue, in milliseconds.";
        CONTROLLER_PROCESSING_TIME = histogram("kafka.controller", "ControllerEventManager", "EventQueueProcessingTimeMs").scale(0.001),
            "Time the controller takes to process a request, excluding the commit, in milliseconds.";
        CONTROLLER_IDLE = gauge("kafka.controller", "ControllerEventManager", "AvgIdleRatio"),
            "Fraction of time the controller was recently idle, from 0 to 1.";
        UNCLEAN_ELECTIONS = meter("kafka.controller", "ControllerStats", "UncleanLeaderElectionsPerSec"),
            "Number of elections whose new leader was neither in the ISR nor an eligible leader replica, unless its \
             log was proven complete. Such an election does not always lose records.";
        ELIGIBLE_ELECTIONS = meter("kafka.controller", "ControllerStats", "ElectionFromEligibleLeaderReplicasPerSec"),
            "Number of elections whose new leader was an eligible leader replica (ELR) outside the ISR.";
    }
    "Automatic balancing" {
        BALANCER_PLANS = Definition::new("ottla_balancer_plans_total", MetricType::Counter),
            "Number of plans that the balancer has started. Like all balancer metrics, it is 0 unless this node is the \
             active controller and balancing is enabled.";
        BALANCER_COMPLETED_MOVES = Definition::new("ottla_balancer_completed_moves_total", MetricType::Counter),
            "Number of partition moves that the balancer has completed.";
        BALANCER_FAILED_MOVES = Definition::new("ottla_balancer_failed_moves_total", MetricType::Counter),
            "Number of the balancer's moves that were rejected, cancelled or outdated, or that missed their log \
             directory.";
        BALANCER_PENDING_MOVES = Definition::new("ottla_balancer_pending_moves", MetricType::Gauge),
            "Number of moves in the current plan that have not started.";
        BALANCER_RUNNING_MOVES = Definition::new("ottla_balancer_running_moves", MetricType::Gauge),
            "Number of moves in the current plan that are in progress.";
        BALANCER_REMAINING_BYTES = Definition::new("ottla_balancer_remaining_bytes", MetricType::Gauge),
            "Total bytes that the pending and running moves copy.";
        BALANCER_BLOCKED = Definition::new("ottla_balancer_blocked_events", MetricType::Gauge),
            "Number of kinds of event (dead broker, full disk, drain, new broker) that the balancer cannot fully act \
             on. The controller logs why.";
    }
    "Metadata quorum" {
        RAFT_STATE = gauge("kafka.server", "raft-metrics", "current-state").attribute().shape(MetricType::State),
            "Role of this node in the metadata quorum.";
        RAFT_LEADER = gauge("kafka.server", "raft-metrics", "current-leader").attribute(),
            "Node ID of the metadata quorum's leader; -1 if there is none.";
        RAFT_VOTE = gauge("kafka.server", "raft-metrics", "current-vote").attribute(),
            "Node ID of the candidate that this node voted for; -1 if it has not voted.";
        RAFT_VOTE_DIRECTORY = gauge("kafka.server", "raft-metrics", "current-vote-directory-id").attribute().shape(MetricType::State),
            "Directory ID of the candidate that this node voted for; the zero UUID if there is no vote or the ID is \
             unknown.";
        RAFT_EPOCH = gauge("kafka.server", "raft-metrics", "current-epoch").attribute(),
            "Current epoch of the metadata quorum.";
        RAFT_HIGH_WATERMARK = gauge("kafka.server", "raft-metrics", "high-watermark").attribute(),
            "High watermark of the metadata log.";
        RAFT_LOG_END_OFFSET = gauge("kafka.server", "raft-metrics", "log-end-offset").attribute(),
            "End offset of this node's metadata log.";
        RAFT_LOG_END_EPOCH = gauge("kafka.server", "raft-metrics", "log-end-epoch").attribute(),
            "Epoch of the last record in this node's metadata log.";
        RAFT_VOTERS = gauge("kafka.server", "raft-metrics", "number-of-voters").attribute(),
            "Number of voters in the metadata quorum.";
        RAFT_OBSERVERS = gauge("kafka.server", "raft-metrics", "number-of-observers").attribute(),
            "Number of observers of the metadata quorum; 0 unless this node is the leader.";
        RAFT_VOTER_CHANGE = gauge("kafka.server", "raft-metrics", "uncommitted-voter-change").attribute(),
            "1 if a voter change is in progress, otherwise 0; meaningful only on the leader.";
        RAFT_COMMIT_LATENCY_AVG = gauge("kafka.server", "raft-metrics", "commit-latency-avg").attribute(),
            "Average time from proposing a metadata record to committing it, in milliseconds, over about one minute.";
        RAFT_COMMIT_LATENCY_MAX = gauge("kafka.server", "raft-metrics", "commit-latency-max").attribute(),
            "Maximum time from proposing a metadata record to committing it, in milliseconds, over about one minute.";
        RAFT_ELECTION_LATENCY_AVG = gauge("kafka.server", "raft-metrics", "election-latency-avg").attribute(),
            "Average duration of a quorum leader election, in milliseconds, over about one minute; controllers only.";
        RAFT_ELECTION_LATENCY_MAX = gauge("kafka.server", "raft-metrics", "election-latency-max").attribute(),
            "Maximum duration of a quorum leader election, in milliseconds, over about one minute; controllers only.";
        RAFT_APPEND_RATE = gauge("kafka.server", "raft-metrics", "append-records-rate").attribute(),
            "Metadata records per second appended by this node as the leader, over about one minute.";
        RAFT_FETCH_RATE = gauge("kafka.server", "raft-metrics", "fetch-records-rate").attribute(),
            "Committed metadata records per second from the leader, over about one minute; 0 on a broker-only node.";
        RAFT_IDLE = gauge("kafka.server", "raft-metrics", "poll-idle-ratio-avg").attribute(),
            "Fraction of time the quorum thread was recently idle, from 0 to 1; always 1 on a broker-only node.";
        RAFT_REQUESTS_SENT = gauge("kafka.server", "raft-channel-metrics", "request-total").attribute().rate("request-rate").shape(MetricType::Counter),
            "Total number of metadata quorum messages sent to other nodes.";
        RAFT_RESPONSES = gauge("kafka.server", "raft-channel-metrics", "response-total").attribute().rate("response-rate").shape(MetricType::Counter),
            "Total number of metadata quorum messages received from other nodes.";
        RAFT_BYTES_SENT = gauge("kafka.server", "raft-channel-metrics", "outgoing-byte-total").attribute().rate("outgoing-byte-rate").shape(MetricType::Counter),
            "Total bytes of messages that this controller sent to other controllers.";
        RAFT_BYTES_RECEIVED = gauge("kafka.server", "raft-channel-metrics", "incoming-byte-total").attribute().rate("incoming-byte-rate").shape(MetricType::Counter),
            "Total bytes of messages received from other controllers and of fetched metadata.";
        METADATA_APPLIED_OFFSET = gauge("kafka.server", "broker-metadata-metrics", "last-applied-record-offset").attribute(),
            "Offset of the last metadata record that this broker applied.";
        METADATA_APPLIED_TIMESTAMP = gauge("kafka.server", "broker-metadata-metrics", "last-applied-record-timestamp").attribute(),
            "Timestamp of the last committed metadata record on this node, in milliseconds since the Unix epoch.";
        METADATA_IGNORED_VOTERS = gauge("kafka.server", "broker-metadata-metrics", "ignored-static-voters").attribute(),
            "1 if controller.quorum.voters is set but ignored because the voters are stored in the metadata \
             log, otherwise 0.";
        CURRENT_METADATA_VERSION = gauge("kafka.server", "MetadataLoader", "CurrentMetadataVersion"),
            "Finalized level of metadata.version.";
        CURRENT_CONTROLLER = gauge("kafka.server", "MetadataLoader", "CurrentControllerId"),
            "Node ID of the active controller; -1 if there is none.";
        FEATURE_LEVEL = gauge("kafka.server", "MetadataLoader", "FinalizedLevel").tags(label::Feature::NAMES),
            "Finalized level of the feature.";
        FEATURE_MAX = gauge("kafka.server", "node-metrics", "maximum-supported-level").tags(label::KnownFeature::NAMES).attribute(),
            "Highest level of the feature that this node supports.";
        FEATURE_MIN = gauge("kafka.server", "node-metrics", "minimum-supported-level").tags(label::KnownFeature::NAMES).attribute(),
            "Lowest level of the feature that this node supports.";
        SNAPSHOT_BYTES = gauge("kafka.server", "SnapshotEmitter", "LatestSnapshotGeneratedBytes"),
            "Size of the latest metadata snapshot, in bytes.";
        SNAPSHOT_AGE = gauge("kafka.server", "SnapshotEmitter", "LatestSnapshotGeneratedAgeMs"),
            "Age of the latest metadata snapshot, in milliseconds.";
        METADATA_APPLIED_LAG = gauge("kafka.server", "broker-metadata-metrics", "last-applied-record-lag-ms").attribute(),
            "Age of the last committed metadata record on this node, in milliseconds.";
    }
    "Share groups" {
        SHARE_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "share-group-count").tags(label::State::NAMES).attribute(),
            "Number of share groups, by state.";
        SHARE_GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "share-group-rebalance-count").attribute().rate("share-group-rebalance-rate").shape(MetricType::Counter),
            "Total number of share group rebalances (group epoch bumps).";
        SHARE_SESSIONS = gauge("kafka.server", "ShareSessionCache", "ShareSessionsCount"),
            "Number of share sessions on this broker.";
        SHARE_SESSION_PARTITIONS = gauge("kafka.server", "ShareSessionCache", "SharePartitionsCount"),
            "Number of partitions in all share sessions on this broker.";
        SHARE_SESSION_EVICTIONS = meter("kafka.server", "ShareSessionCache", "ShareSessionEvictionsPerSec"),
            "Number of share sessions that ended because their connection closed.";
        SHARE_FETCHES_EXPIRED = meter("kafka.server", "DelayedShareFetchMetrics", "ExpiresPerSec"),
            "Number of ShareFetch requests that waited for their maximum wait time.";
        SHARE_FETCHES = meter("kafka.server", "BrokerTopicMetrics", "TotalShareFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Number of ShareFetch requests, counted once per partition.";
        FAILED_SHARE_FETCHES = meter("kafka.server", "BrokerTopicMetrics", "FailedShareFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Number of failed ShareFetch requests, counted once per partition.";
        SHARE_ACKNOWLEDGES = meter("kafka.server", "BrokerTopicMetrics", "TotalShareAcknowledgementRequestsPerSec").tags(label::Topic::NAMES),
            "Number of requests with share acknowledgements, counted once per partition.";
        FAILED_SHARE_ACKNOWLEDGES = meter("kafka.server", "BrokerTopicMetrics", "FailedShareAcknowledgementRequestsPerSec").tags(label::Topic::NAMES),
            "Number of requests with failed share acknowledgements, counted once per partition.";
        SHARE_RECORDS = meter("kafka.server", "ShareGroupMetrics", "RecordAcknowledgementsPerSec").tags(label::AckType::NAMES),
            "Number of records acknowledged by share consumers, by type: accept, release, reject or renew.";
        SHARE_LOAD_TIME = histogram("kafka.server", "ShareGroupMetrics", "PartitionLoadTimeMs"),
            "Time the partition leader took to load the state of a share-partition, in milliseconds.";
        SHARE_LOCKS_EXPIRED = meter("kafka.server", "SharePartitionMetrics", "AcquisitionLockTimeoutPerSec").tags(label::SharePartition::NAMES),
            "Number of records whose acquisition lock expired before they were acknowledged.";
        SHARE_IN_FLIGHT = gauge("kafka.server", "SharePartitionMetrics", "InFlightMessageCount").tags(label::SharePartition::NAMES),
            "Number of in-flight records of the share-partition: the offsets from its start offset through the last \
             delivered record.";
        SHARE_IN_FLIGHT_BATCHES = gauge("kafka.server", "SharePartitionMetrics", "InFlightBatchCount").tags(label::SharePartition::NAMES),
            "Number of runs of in-flight records that the share-partition tracks together.";
        SHARE_BATCH_RECORDS = histogram("kafka.server", "SharePartitionMetrics", "InFlightBatchMessageCount").tags(label::SharePartition::NAMES),
            "Number of records in each offset range that is delivered for the first time.";
        SHARE_FETCH_LOCK_TIME = histogram("kafka.server", "SharePartitionMetrics", "FetchLockTimeMs").tags(label::SharePartition::NAMES),
            "Time a fetch held the share-partition's lock, in milliseconds.";
        SHARE_FETCH_LOCK_RATIO = histogram("kafka.server", "SharePartitionMetrics", "FetchLockRatio").tags(label::SharePartition::NAMES),
            "Percentage of the time since the previous fetch that a fetch held the share-partition's lock.";
        SHARE_FETCH_RATIO = histogram("kafka.server", "ShareGroupMetrics", "RequestTopicPartitionsFetchRatio").tags(label::ShareGroup::NAMES),
            "Percentage of a ShareFetch request's partitions that were loaded and below their in-flight limit.";
        SHARE_ACQUIRE_TIME = histogram("kafka.server", "ShareGroupMetrics", "TopicPartitionsAcquireTimeMs").tags(label::ShareGroup::NAMES),
            "Time a ShareFetch request waited for a loaded partition below its in-flight limit, in milliseconds.";
        SHARE_LAG = Definition::new("ottla_share_group_lag", MetricType::Gauge).tags(label::GroupPartition::NAMES),
            "Number of records that the share group has not finished processing; reported by the partition leader from \
             the group's first fetch until its share sessions there have ended.";
        DEAD_LETTERS = meter("kafka.server", "ShareGroupMetrics", "DeadLetterQueueRecordCount").tags(label::ShareGroup::NAMES),
            "Number of records written to the dead-letter topic.";
        DEAD_LETTER_REQUESTS = meter("kafka.server", "ShareGroupMetrics", "DeadLetterQueueTotalProduceRequestsPerSec").tags(label::ShareGroup::NAMES),
            "Number of Produce requests to the dead-letter topic.";
        FAILED_DEAD_LETTER_REQUESTS = meter("kafka.server", "ShareGroupMetrics", "DeadLetterQueueFailedProduceRequestsPerSec").tags(label::ShareGroup::NAMES),
            "Number of failed Produce requests to the dead-letter topic.";
        DEAD_LETTERS_LOST = Definition::new("ottla_dead_letters_lost_total", MetricType::Counter),
            "Number of records archived without a dead-letter record, for example because the dead-letter topic is \
             missing or rejected the write.";
        SHARE_STATE_WRITES = gauge("kafka.server", "share-coordinator-metrics", "write-total").attribute().rate("write-rate").shape(MetricType::Counter),
            "Total number of share-partition state writes that this coordinator received.";
        SHARE_STATE_WRITE_AVG = gauge("kafka.server", "share-coordinator-metrics", "write-latency-avg").attribute(),
            "Average time to commit a share-partition state write, in milliseconds, over about one minute.";
        SHARE_STATE_WRITE_MAX = gauge("kafka.server", "share-coordinator-metrics", "write-latency-max").attribute(),
            "Maximum time to commit a share-partition state write, in milliseconds, over about one minute.";
        SHARE_STATE_LOAD_AVG = gauge("kafka.server", "share-coordinator-metrics", "partition-load-time-avg").attribute(),
            "Average time to load a share state topic partition, in milliseconds, over about one minute.";
        SHARE_STATE_LOAD_MAX = gauge("kafka.server", "share-coordinator-metrics", "partition-load-time-max").attribute(),
            "Maximum time to load a share state topic partition, in milliseconds, over about one minute.";
        SHARE_STATE_PRUNED = gauge("kafka.server", "share-coordinator-metrics", "last-pruned-offset").tags(label::Partition::NAMES).attribute(),
            "Offset below which the records of a share state topic partition have been deleted.";
        SHARE_COORDINATOR_PARTITIONS = gauge("kafka.server", "share-coordinator-metrics", "num-partitions").tags(label::State::NAMES).attribute(),
            "Number of `__share_group_state` partitions that this broker coordinates, by state.";
    }
    "Groups" {
        GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "group-count").tags(label::Protocol::NAMES).attribute(),
            "Number of groups, by protocol.";
        CLASSIC_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "classic-group-count").tags(label::State::NAMES).attribute(),
            "Number of classic groups, by state.";
        CONSUMER_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "consumer-group-count").tags(label::State::NAMES).attribute(),
            "Number of consumer groups, by state.";
        STREAMS_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "streams-group-count").tags(label::State::NAMES).attribute(),
            "Number of streams groups, by state.";
        OLD_GROUPS = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroups"),
            "Number of classic groups.";
        OLD_GROUPS_EMPTY = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsEmpty"),
            "Number of classic groups in the Empty state (no members).";
        OLD_GROUPS_PREPARING = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsPreparingRebalance"),
            "Number of classic groups in the PreparingRebalance state (waiting for members to join).";
        OLD_GROUPS_COMPLETING = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsCompletingRebalance"),
            "Number of classic groups in the CompletingRebalance state (waiting for the leader's assignment).";
        OLD_GROUPS_STABLE = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsStable"),
            "Number of classic groups in the Stable state (all members have their assignments).";
        OLD_OFFSETS = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumOffsets"),
            "Number of committed offsets currently stored.";
        OFFSET_COUNT = gauge("kafka.server", "group-coordinator-metrics", "offset-count").attribute(),
            "Number of committed offsets currently stored.";
        COORDINATOR_PARTITIONS = gauge("kafka.server", "group-coordinator-metrics", "num-partitions").tags(label::State::NAMES).attribute(),
            "Number of `__consumer_offsets` partitions that this broker coordinates, by state, such as loading.";
        OFFSET_COMMITS = gauge("kafka.server", "group-coordinator-metrics", "offset-commit-count").attribute().rate("offset-commit-rate").shape(MetricType::Counter),
            "Total number of offsets committed.";
        OFFSET_EXPIRATIONS = gauge("kafka.server", "group-coordinator-metrics", "offset-expiration-count").attribute().rate("offset-expiration-rate").shape(MetricType::Counter),
            "Total number of offsets expired.";
        OFFSET_DELETIONS = gauge("kafka.server", "group-coordinator-metrics", "offset-deletion-count").attribute().rate("offset-deletion-rate").shape(MetricType::Counter),
            "Total number of offsets deleted by OffsetDelete requests.";
        GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "group-completed-rebalance-count").attribute().rate("group-completed-rebalance-rate").shape(MetricType::Counter),
            "Total number of completed classic group rebalances.";
        CONSUMER_GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "consumer-group-rebalance-count").attribute().rate("consumer-group-rebalance-rate").shape(MetricType::Counter),
            "Total number of consumer group rebalances (group epoch bumps).";
        STREAMS_GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "streams-group-rebalance-count").attribute().rate("streams-group-rebalance-rate").shape(MetricType::Counter),
            "Total number of streams group rebalances (group epoch bumps).";
        COORDINATOR_SKIPPED_RECORDS = Definition::new("ottla_coordinator_skipped_records", MetricType::Gauge).tags(label::Coordinator::NAMES),
            "Number of records that the coordinator could not decode or apply when it loaded its current partitions.";
        COORDINATOR_FAILED_PARTITIONS = Definition::new("ottla_coordinator_failed_partitions", MetricType::Gauge).tags(label::Coordinator::NAMES),
            "Number of partitions that the coordinator leads but does not serve, because they failed to load.";
        COORDINATOR_LOAD_AVG = gauge("kafka.server", "group-coordinator-metrics", "partition-load-time-avg").attribute(),
            "Average time to load a partition of the offsets topic, in milliseconds, over about one minute.";
        COORDINATOR_LOAD_MAX = gauge("kafka.server", "group-coordinator-metrics", "partition-load-time-max").attribute(),
            "Maximum time to load a partition of the offsets topic, in milliseconds, over about one minute.";
        GROUP_OFFSET = Definition::new("kafka_consumergroup_current_offset", MetricType::Gauge).tags(label::GroupPartition::NAMES),
            "The group's committed offset for the partition; reported by the group coordinator.";
        GROUP_LAG = Definition::new("kafka_consumergroup_lag", MetricType::Gauge).tags(label::GroupPartition::NAMES),
            "Consumer lag: the number of offsets from the group's committed offset to the high watermark; reported \
             only if the coordinator has a replica of the partition.";
        GROUP_LAG_SECONDS = Definition::new("kafka_consumergroup_lag_seconds", MetricType::Gauge).tags(label::GroupPartition::NAMES),
            "Consumer lag in seconds: the age of the first unconsumed record, based on its timestamp; 0 if there is \
             no lag. Reported only if the coordinator has a replica of the partition.";
        GROUP_OFFSET_SUM = Definition::new("kafka_consumergroup_current_offset_sum", MetricType::Gauge).tags(label::GroupTopic::NAMES),
            "Sum of the group's committed offsets over the topic's partitions.";
        GROUP_LAG_SUM = Definition::new("kafka_consumergroup_lag_sum", MetricType::Gauge).tags(label::GroupTopic::NAMES),
            "Sum of the group's lag over the topic's partitions that have a replica on the group coordinator.";
        GROUP_MEMBERS = Definition::new("kafka_consumergroup_members", MetricType::Gauge).tags(label::Group::NAMES),
            "Number of members in the group; reported by the group coordinator.";
    }
    "Clients" {
        CLIENT_INSTANCES = gauge("kafka.server", "client-metrics", "instance-count").attribute(),
            "Number of client instances that recently sent a telemetry request (KIP-714).";
        CLIENT_THROTTLES = gauge("kafka.server", "client-metrics", "throttle-count").attribute().shape(MetricType::Counter),
            "Number of client telemetry requests throttled for arriving before the push interval had elapsed.";
        CLIENT_UNKNOWN_SUBSCRIPTIONS = gauge("kafka.server", "client-metrics", "unknown-subscription-request-count").attribute().rate("unknown-subscription-request-rate").shape(MetricType::Counter),
            "Number of client metrics pushes rejected because the subscription had changed.";
        CLIENT_PUSHES = gauge("kafka.server", "client-metrics", "plugin-export-count").attribute().shape(MetricType::Counter),
            "Number of client metrics pushes accepted. The pushed metrics are exposed at /metrics.";
        CLIENT_PUSH_ERRORS = gauge("kafka.server", "client-metrics", "plugin-error-count").attribute().shape(MetricType::Counter),
            "Number of client metrics pushes whose OTLP data is undecodable or too large once decoded; excludes pushes \
             over telemetry.max.bytes.";
    }
    "Transactions" {
        OLDEST_TRANSACTION = Definition::new("ottla_oldest_transaction_seconds", MetricType::Gauge),
            "Seconds since the oldest open transaction of a partition last wrote a record. The value is the maximum \
             over the partitions led by this broker, or 0 if no transaction is open. Read-only topics are excluded.";
        LATE_TRANSACTIONS = gauge("kafka.server", "ReplicaManager", "PartitionsWithLateTransactionsCount"),
            "Number of partitions led by this broker whose oldest open transaction is hanging: it has written nothing \
             for transaction.max.timeout.ms plus five minutes. Read-only topics are excluded.";
        TRANSACTION_LOAD_AVG = gauge("kafka.server", "transaction-coordinator-metrics", "partition-load-time-avg").attribute(),
            "Average time to load a transaction state topic partition, in milliseconds, over about one minute.";
        TRANSACTION_LOAD_MAX = gauge("kafka.server", "transaction-coordinator-metrics", "partition-load-time-max").attribute(),
            "Maximum time to load a transaction state topic partition, in milliseconds, over about one minute.";
        MARKERS_WITHOUT_LEADER = gauge("kafka.coordinator.transaction", "TransactionMarkerChannelManager", "UnknownDestinationQueueSize"),
            "Number of transaction markers waiting for a partition leader; one marker can cover several partitions.";
        ENDS_TO_WRITE = gauge("kafka.coordinator.transaction", "TransactionMarkerChannelManager", "LogAppendRetryQueueSize"),
            "Number of transactions whose markers are all written but whose final state record must be retried.";
        VERIFICATION_FAILURES = meter("kafka.server", "AddPartitionsToTxnManager", "VerificationFailureRate"),
            "Number of failed transaction verifications, counted once per partition.";
        VERIFICATION_TIME = histogram("kafka.server", "AddPartitionsToTxnManager", "VerificationTimeMs").scale(0.001),
            "Round-trip time of a transaction verification request to the coordinator, in milliseconds.";
    }
    "Node and process" {
        BROKERS = Definition::new("kafka_brokers", MetricType::Gauge),
            "Number of active brokers; reported only by the active broker with the lowest ID.";
        BROKER_INFO = Definition::new("kafka_broker_info", MetricType::Gauge).tags(label::BrokerAddress::NAMES),
            "Always 1; the labels contain this broker's ID and first advertised address. Reported only while the \
             broker is active.";
        DIRECTORY_FREE = Definition::new("ottla_log_directory_free_bytes", MetricType::Gauge).tags(label::Directory::NAMES),
            "Free space available to the log directory, in bytes.";
        DIRECTORY_TOTAL = Definition::new("ottla_log_directory_total_bytes", MetricType::Gauge).tags(label::Directory::NAMES),
            "Total size of the log directory's file system, in bytes.";
        DIRECTORY_FULL = Definition::new("ottla_log_directory_full", MetricType::Gauge).tags(label::Directory::NAMES),
            "1 while the log directory rejects records because its disk is full or its disk quota is exhausted, \
             otherwise 0.";
        DIRECTORY_OUT_OF_DESCRIPTORS = Definition::new("ottla_log_directory_out_of_descriptors", MetricType::Gauge).tags(label::Directory::NAMES),
            "1 while files in the log directory cannot be opened because file descriptors are exhausted, \
             otherwise 0.";
        DIRECTORY_HUNG = Definition::new("ottla_log_directory_hung", MetricType::Gauge).tags(label::Directory::NAMES),
            "1 while a write or fsync in the log directory has blocked for ottla.log.dir.hang.timeout.ms, or its metadata log for broker.session.timeout.ms, otherwise 0.";
        DIRECTORY_SATURATED = Definition::new("ottla_log_directory_saturated", MetricType::Gauge).tags(label::Directory::NAMES),
            "1 while the log directory's disk seems to limit the producers, so that the broker trades latency for throughput, otherwise 0.";
        DIRECTORY_RESERVED = Definition::new("ottla_log_directory_reserved_bytes", MetricType::Gauge).tags(label::Directory::NAMES),
            "Bytes left of the space reserved for writing metadata and checkpoints when the disk is full.";
        DIRECTORY_REJECTED = Definition::new("ottla_log_directory_rejected_appends_total", MetricType::Counter).tags(label::Directory::NAMES),
            "Number of appends rejected for lack of disk space or file descriptors.";
        BROKER_STATE = gauge("kafka.server", "KafkaServer", "BrokerState"),
            "State of the broker: 1 starting, 2 recovery, 3 running, 6 pending shutdown, 7 shutting down; 0 on a \
             controller-only node.";
        DISK_READ_BYTES = gauge("kafka.server", "KafkaServer", "linux-disk-read-bytes"),
            "Total bytes that this process has read from disk.";
        DISK_WRITE_BYTES = gauge("kafka.server", "KafkaServer", "linux-disk-write-bytes"),
            "Total bytes that this process has written to disk.";
        APP_INFO = gauge("kafka.server", "app-info", "version").tags(label::Commit::NAMES).attribute().shape(MetricType::State),
            "The Ottla version.";
        APP_START = gauge("kafka.server", "app-info", "start-time-ms").attribute(),
            "Start time of this process, in milliseconds since the Unix epoch.";
        CLUSTER_ID = gauge("kafka.server", "KafkaServer", "ClusterId").shape(MetricType::State),
            "The cluster ID.";
        PROCESS_CPU = Definition::new("process_cpu_seconds_total", MetricType::Counter),
            "Total CPU time used by this process, in seconds.";
        PROCESS_MEMORY = Definition::new("process_resident_memory_bytes", MetricType::Gauge),
            "Resident memory size of this process, in bytes.";
        PROCESS_VIRTUAL_MEMORY = Definition::new("process_virtual_memory_bytes", MetricType::Gauge),
            "Virtual memory size of this process, in bytes.";
        PROCESS_OPEN_FDS = Definition::new("process_open_fds", MetricType::Gauge),
            "Number of open file descriptors, including sockets.";
        PROCESS_MAX_FDS = Definition::new("process_max_fds", MetricType::Gauge),
            "Maximum number of open file descriptors, including sockets.";
        PROCESS_THREADS = Definition::new("process_threads", MetricType::Gauge), "Number of threads in this process.";
        PROCESS_START_TIME = Definition::new("process_start_time_seconds", MetricType::Gauge),
            "Start time of this process, in seconds since the Unix epoch.";
        METADATA_HASH = Definition::new("ottla_metadata_hash", MetricType::Gauge),
            "Hash of this node's cluster metadata. Nodes that have applied the same records report the same hash.";
        SCRUB_BYTES = Definition::new("ottla_scrub_bytes_total", MetricType::Counter),
            "Total bytes of closed segments verified by the background scrubber.";
        SCRUB_PASSES = Definition::new("ottla_scrub_passes_total", MetricType::Counter),
            "Number of completed scrub passes over all logs.";
        SCRUB_DAMAGED = Definition::new("ottla_scrub_damaged_partitions", MetricType::Gauge),
            "Number of partitions in which the last or current scrub pass found corruption. The broker logs where.";
        DROPPED_SERIES = Definition::new("ottla_metrics_dropped_series_total", MetricType::Counter),
            "Number of series not exported because their metric reached the series limit.";
    }
}
