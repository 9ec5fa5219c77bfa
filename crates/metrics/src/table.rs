//! The table of every metric: object name, tags, shape, unit, meaning.
//!
//! Data only, by area. Names, tags and units are those of Apache Kafka 4.3; meanings are ours.

use crate::definition::{Definition, Shape, gauge, histogram, meter};
use crate::label;

/// A part of the table, for documentation.
#[derive(Clone, Copy, Debug)]
pub struct Area {
    /// Heading.
    pub title: &'static str,
    /// Metrics in reading order.
    pub metrics: &'static [&'static Definition],
}

/// Makes a constant of each row and a list of all areas.
macro_rules! areas {
    ($($title:literal { $($name:ident = $definition:expr, $doc:literal;)* })*) => {
        $($(#[doc = $doc] pub static $name: Definition = $definition.doc($doc);)*)*

        /// All metrics by area.
        pub const ALL: &[Area] = &[
            $(Area { title: $title, metrics: &[$(&$name,)*] },)*
        ];
    };
}

areas! {
    "Topics" {
        MESSAGES_IN = meter("kafka.server", "BrokerTopicMetrics", "MessagesInPerSec").tags(label::Topic::NAMES),
            "Records appended for producers.";
        BYTES_IN = meter("kafka.server", "BrokerTopicMetrics", "BytesInPerSec").tags(label::Topic::NAMES),
            "Bytes of batches appended for producers.";
        BYTES_OUT = meter("kafka.server", "BrokerTopicMetrics", "BytesOutPerSec").tags(label::Topic::NAMES),
            "Bytes of records sent to consumers.";
        REPLICATION_BYTES_IN = meter("kafka.server", "BrokerTopicMetrics", "ReplicationBytesInPerSec"),
            "Bytes of batches that leaders sent to this broker as a follower.";
        REPLICATION_BYTES_OUT = meter("kafka.server", "BrokerTopicMetrics", "ReplicationBytesOutPerSec"),
            "Bytes of records sent to followers.";
        REASSIGNMENT_BYTES_IN = meter("kafka.server", "BrokerTopicMetrics", "ReassignmentBytesInPerSec"),
            "Bytes of batches that leaders sent to replicas which are moving to this broker.";
        REASSIGNMENT_BYTES_OUT = meter("kafka.server", "BrokerTopicMetrics", "ReassignmentBytesOutPerSec"),
            "Bytes of records sent to replicas that are moving to another broker.";
        BYTES_REJECTED = meter("kafka.server", "BrokerTopicMetrics", "BytesRejectedPerSec").tags(label::Topic::NAMES),
            "Bytes of batches refused for their size.";
        PRODUCE_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "TotalProduceRequestsPerSec").tags(label::Topic::NAMES),
            "Partitions written to by Produce requests.";
        FETCH_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "TotalFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Partitions read by Fetch requests.";
        FAILED_PRODUCE_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "FailedProduceRequestsPerSec").tags(label::Topic::NAMES),
            "Partitions whose write failed.";
        FAILED_FETCH_REQUESTS = meter("kafka.server", "BrokerTopicMetrics", "FailedFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Partitions whose read failed.";
        NO_KEY_COMPACTED = meter("kafka.server", "BrokerTopicMetrics", "NoKeyCompactedTopicRecordsPerSec").tags(label::Topic::NAMES),
            "Records refused because a compacted topic needs keys.";
        INVALID_CRC = meter("kafka.server", "BrokerTopicMetrics", "InvalidMessageCrcRecordsPerSec").tags(label::Topic::NAMES),
            "Batches refused for their checksum.";
        INVALID_SEQUENCE = meter("kafka.server", "BrokerTopicMetrics", "InvalidOffsetOrSequenceRecordsPerSec").tags(label::Topic::NAMES),
            "Batches refused for their offsets or sequence numbers.";
    }
    "Requests" {
        REQUESTS_TOTAL = meter("kafka.network", "RequestMetrics", "RequestsPerSec").tags(label::RequestVersion::NAMES),
            "Requests by name and version.";
        ERRORS_TOTAL = meter("kafka.network", "RequestMetrics", "ErrorsPerSec").tags(label::RequestError::NAMES),
            "Answers by name of the request and error; NONE counts successes.";
        TOTAL_TIME = histogram("kafka.network", "RequestMetrics", "TotalTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Milliseconds from the arrival of a request until its answer is handed to the socket.";
        QUEUE_TIME = histogram("kafka.network", "RequestMetrics", "RequestQueueTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Milliseconds for which a request is queued; near 0, because the connection's own thread processes it.";
        LOCAL_TIME = histogram("kafka.network", "RequestMetrics", "LocalTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Milliseconds of work on a request in this node.";
        REMOTE_TIME = histogram("kafka.network", "RequestMetrics", "RemoteTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Milliseconds a request waits for data or for other nodes.";
        THROTTLE_TIME = histogram("kafka.network", "RequestMetrics", "ThrottleTimeMs").tags(label::Request::NAMES).scale(0.001),
            "Milliseconds for which a client is throttled by quotas after its response.";
        REQUEST_BYTES = histogram("kafka.network", "RequestMetrics", "RequestBytes").tags(label::Request::NAMES),
            "Sizes of requests.";
    }
    "Connections" {
        CONNECTION_COUNT = gauge("kafka.server", "socket-server-metrics", "connection-count").tags(label::Listener::NAMES).attribute(),
            "Open connections.";
        CONNECTIONS_OPENED = gauge("kafka.server", "socket-server-metrics", "connection-creation-total").tags(label::Listener::NAMES).attribute().rate("connection-creation-rate").shape(Shape::Counter),
            "Connections opened so far.";
        CONNECTIONS_CLOSED = gauge("kafka.server", "socket-server-metrics", "connection-close-total").tags(label::Listener::NAMES).attribute().rate("connection-close-rate").shape(Shape::Counter),
            "Connections closed so far.";
        CONNECTIONS_EXPIRED = gauge("kafka.server", "socket-server-metrics", "expired-connections-killed-count").tags(label::Listener::NAMES).attribute().shape(Shape::Counter),
            "Idle connections closed so far.";
        SUCCESSFUL_AUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "successful-authentication-total").tags(label::Listener::NAMES).attribute().rate("successful-authentication-rate").shape(Shape::Counter),
            "Connections that have authenticated so far; as in Kafka, all count on a PLAINTEXT listener.";
        FAILED_AUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "failed-authentication-total").tags(label::Listener::NAMES).attribute().rate("failed-authentication-rate").shape(Shape::Counter),
            "Connections whose SASL authentication or TLS handshake has failed so far.";
        SUCCESSFUL_REAUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "successful-reauthentication-total").tags(label::Listener::NAMES).attribute().rate("successful-reauthentication-rate").shape(Shape::Counter),
            "Re-authentications that have succeeded so far.";
        FAILED_REAUTHENTICATIONS = gauge("kafka.server", "socket-server-metrics", "failed-reauthentication-total").tags(label::Listener::NAMES).attribute().rate("failed-reauthentication-rate").shape(Shape::Counter),
            "Re-authentications that have failed so far.";
        REQUESTS_RECEIVED = gauge("kafka.server", "socket-server-metrics", "request-total").tags(label::Listener::NAMES).attribute().rate("request-rate").shape(Shape::Counter),
            "Requests received over all connections.";
        BYTES_RECEIVED = gauge("kafka.server", "socket-server-metrics", "incoming-byte-total").tags(label::Listener::NAMES).attribute().rate("incoming-byte-rate").shape(Shape::Counter),
            "Bytes received over all connections.";
        BYTES_SENT = gauge("kafka.server", "socket-server-metrics", "outgoing-byte-total").tags(label::Listener::NAMES).attribute().rate("outgoing-byte-rate").shape(Shape::Counter),
            "Bytes sent over all connections.";
        CLIENT_SOFTWARE = gauge("kafka.server", "socket-server-metrics", "connections").tags(label::ClientSoftware::NAMES).attribute(),
            "Open connections by the client's software name and version (KIP-511).";
        CERTIFICATE_EXPIRES = Definition::new("ottla_certificate_expiry_timestamp_seconds", Shape::Gauge).tags(label::ListenerName::NAMES),
            "When a listener's own certificate expires, in seconds since 1970; listeners without TLS have none.";
        EXPIRED_CONNECTIONS = gauge("kafka.network", "SocketServer", "ExpiredConnectionsKilledCount"),
            "Idle connections closed so far.";
        WORKER_IDLE = gauge("kafka.network", "Processor", "IdlePercent").tags(label::Processor::NAMES),
            "Share of time in which one worker thread was idle recently, 0 to 1.";
        REQUEST_QUEUE = gauge("kafka.network", "RequestChannel", "RequestQueueSize"),
            "Tasks that wait for a worker thread; requests are not queued.";
        NETWORK_IDLE = gauge("kafka.network", "SocketServer", "NetworkProcessorAvgIdlePercent"),
            "Share of time in which the worker threads were idle recently, 0 to 1.";
        MEMORY_POOL_AVAILABLE = gauge("kafka.network", "SocketServer", "MemoryPoolAvailable"),
            "Bytes still free for requests over all connections.";
        MEMORY_POOL_USED = gauge("kafka.network", "SocketServer", "MemoryPoolUsed"),
            "Bytes held by requests over all connections.";
        HANDLER_IDLE = gauge("kafka.server", "KafkaRequestHandlerPool", "RequestHandlerAvgIdlePercent").shape(Shape::Share),
            "Share of time in which the worker threads were idle recently, 0 to 1; the same as for the network, which shares them.";
    }
    "Replicas" {
        LEADER_COUNT = gauge("kafka.server", "ReplicaManager", "LeaderCount"),
            "Partitions led by this broker.";
        PARTITION_COUNT = gauge("kafka.server", "ReplicaManager", "PartitionCount"),
            "Partitions hosted by this broker.";
        OFFLINE_REPLICAS = gauge("kafka.server", "ReplicaManager", "OfflineReplicaCount"),
            "Replicas in failed directories or with failed logs.";
        UNDER_REPLICATED_PARTITIONS = gauge("kafka.server", "ReplicaManager", "UnderReplicatedPartitions"),
            "Led partitions with fewer in-sync replicas than replicas.";
        UNDER_MIN_ISR = gauge("kafka.server", "ReplicaManager", "UnderMinIsrPartitionCount"),
            "Led partitions with fewer in-sync replicas than acks=all needs.";
        AT_MIN_ISR = gauge("kafka.server", "ReplicaManager", "AtMinIsrPartitionCount"),
            "Led partitions with just as many in-sync replicas as acks=all needs.";
        ISR_SHRINKS = meter("kafka.server", "ReplicaManager", "IsrShrinksPerSec"),
            "Followers that fell behind and left the in-sync replicas of a led partition.";
        ISR_EXPANDS = meter("kafka.server", "ReplicaManager", "IsrExpandsPerSec"),
            "Followers that caught up and joined the in-sync replicas of a led partition.";
        FAILED_ISR_UPDATES = meter("kafka.server", "ReplicaManager", "FailedIsrUpdatesPerSec"),
            "Changes of in-sync replicas that the controller did not accept at the first attempt.";
        FETCHER_MAX_LAG = gauge("kafka.server", "ReplicaFetcherManager", "MaxLag").tags(label::Fetcher::NAMES),
            "Largest lag of a follower here behind its leader's high watermark, in records.";
        FETCHER_FAILED = gauge("kafka.server", "ReplicaFetcherManager", "FailedPartitionsCount").tags(label::Fetcher::NAMES),
            "Partitions that are not followed any more because their log has failed.";
        FETCHER_MIN_RATE = gauge("kafka.server", "ReplicaFetcherManager", "MinFetchRate").tags(label::Fetcher::NAMES),
            "Requests a second of the fetcher that sends the fewest, over about a minute.";
        FETCHER_DEAD = gauge("kafka.server", "ReplicaFetcherManager", "DeadThreadCount").tags(label::Fetcher::NAMES),
            "Fetchers that have failed; their partitions fall behind until this broker is restarted.";
        FETCHER_REQUESTS = meter("kafka.server", "FetcherStats", "RequestsPerSec").tags(label::FetcherLeader::NAMES),
            "Requests of a fetcher to the leader that it follows.";
        FETCHER_BYTES = meter("kafka.server", "FetcherStats", "BytesPerSec").tags(label::FetcherLeader::NAMES),
            "Bytes of records that a fetcher has appended.";
        FETCHER_LAG = gauge("kafka.server", "FetcherLagMetrics", "ConsumerLag").tags(label::FetcherPartition::NAMES),
            "Records that a follower here lacks of what its leader has committed.";
        PARTITION_UNDER_REPLICATED = gauge("kafka.cluster", "Partition", "UnderReplicated").tags(label::Partition::NAMES),
            "Whether a led partition has fewer in-sync replicas than replicas, 1 or 0.";
        PARTITION_UNDER_MIN_ISR = gauge("kafka.cluster", "Partition", "UnderMinIsr").tags(label::Partition::NAMES),
            "Whether a led partition has fewer in-sync replicas than acks=all needs, 1 or 0.";
        PARTITION_AT_MIN_ISR = gauge("kafka.cluster", "Partition", "AtMinIsr").tags(label::Partition::NAMES),
            "Whether a led partition has just as many in-sync replicas as acks=all needs, 1 or 0.";
        PARTITION_ISR = gauge("kafka.cluster", "Partition", "InSyncReplicasCount").tags(label::Partition::NAMES),
            "In-sync replicas of a led partition, 0 elsewhere.";
        PARTITION_REPLICAS = gauge("kafka.cluster", "Partition", "ReplicasCount").tags(label::Partition::NAMES),
            "Replicas of a led partition, 0 elsewhere.";
        PARTITION_STABLE_LAG = gauge("kafka.cluster", "Partition", "LastStableOffsetLag").tags(label::Partition::NAMES),
            "Committed records of a led partition that read_committed consumers cannot read because of open transactions, 0 elsewhere.";
        REPLICA_LAG_SECONDS = Definition::new("ottla_replica_lag_seconds", Shape::Gauge).tags(label::Partition::NAMES),
            "Time since the slowest follower of a led partition was last caught up; followers that never were are left out.";
        LEADERS_WITH_LOSSES = Definition::new("ottla_leaders_with_losses_total", Shape::Counter),
            "Partitions that this broker came to lead although committed records may be missing.";
        LEADER_REPLICATION_RATE = gauge("kafka.server", "LeaderReplication", "byte-rate").attribute(),
            "Bytes a second that throttled replicas read from leaders here.";
        FOLLOWER_REPLICATION_RATE = gauge("kafka.server", "FollowerReplication", "byte-rate").attribute(),
            "Bytes a second that throttled replicas here fetch.";
        QUOTA_PRODUCE_RATE = gauge("kafka.server", "Produce", "byte-rate").tags(label::Quota::NAMES).attribute(),
            "Bytes a second that clients with a quota send.";
        QUOTA_PRODUCE_THROTTLE = gauge("kafka.server", "Produce", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average time for which clients with a quota are throttled, in milliseconds.";
        QUOTA_FETCH_RATE = gauge("kafka.server", "Fetch", "byte-rate").tags(label::Quota::NAMES).attribute(),
            "Bytes of records a second that clients with a quota get.";
        QUOTA_FETCH_THROTTLE = gauge("kafka.server", "Fetch", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average time for which clients with a quota are throttled, in milliseconds.";
        QUOTA_REQUEST_TIME = gauge("kafka.server", "Request", "request-time").tags(label::Quota::NAMES).attribute(),
            "Percentage of one thread that requests of clients with a quota take.";
        QUOTA_REQUEST_THROTTLE = gauge("kafka.server", "Request", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average time for which clients with a quota are throttled, in milliseconds.";
        QUOTA_MUTATION_RATE = gauge("kafka.server", "ControllerMutation", "mutation-rate").tags(label::Quota::NAMES).attribute(),
            "Partitions a second that clients with a quota create and delete.";
        QUOTA_MUTATION_TOKENS = gauge("kafka.server", "ControllerMutation", "tokens").tags(label::Quota::NAMES).attribute(),
            "Partitions that clients with a quota may create and delete at once; below 0 they are throttled or refused.";
        QUOTA_MUTATION_THROTTLE = gauge("kafka.server", "ControllerMutation", "throttle-time").tags(label::Quota::NAMES).attribute(),
            "Average time for which clients with a quota on partition changes are throttled, in milliseconds.";
        REQUEST_TIME_EXEMPT = gauge("kafka.server", "Request", "exempt-request-time").attribute(),
            "Percentage of one thread that requests without a quota take; only measured if there are quotas.";
        QUOTA_LIMIT = Definition::new("ottla_quota_limit", Shape::Gauge).tags(label::QuotaLimit::NAMES),
            "Limit of a quota per second, in the unit of the limited resource.";
        QUOTA_USED = Definition::new("ottla_quota_used_ratio", Shape::Gauge).tags(label::QuotaLimit::NAMES),
            "Share of their quota that clients use; at 1 they are throttled.";
        REASSIGNING = gauge("kafka.server", "ReplicaManager", "ReassigningPartitions"),
            "Led partitions that are being moved.";
        PRODUCER_IDS = gauge("kafka.server", "ReplicaManager", "ProducerIdCount"),
            "Producer ids with sequence state.";
        PURGATORY_SIZE = gauge("kafka.server", "DelayedOperationPurgatory", "PurgatorySize").tags(label::DelayedOperation::NAMES),
            "Requests that wait, by kind.";
        DELAYED_OPERATIONS = gauge("kafka.server", "DelayedOperationPurgatory", "NumDelayedOperations").tags(label::DelayedOperation::NAMES),
            "Requests that wait, by kind; the same number as PurgatorySize.";
        EXPIRED_FETCHES = meter("kafka.server", "DelayedFetchMetrics", "ExpiresPerSec").tags(label::FetcherType::NAMES),
            "Fetch requests that were answered after their maximum wait, of consumers and of followers.";
        EXPIRED_PRODUCES = meter("kafka.server", "DelayedProduceMetrics", "ExpiresPerSec"),
            "Produce requests whose records were not committed in time.";
        MOVE_LAG = gauge("kafka.server", "ReplicaAlterLogDirsManager", "MaxLag").tags(label::Fetcher::NAMES),
            "Largest lag of a replica that is moving to another log directory, in records.";
        FETCH_SESSIONS = gauge("kafka.server", "FetchSessionCache", "NumIncrementalFetchSessions"),
            "Incremental fetch sessions.";
        FETCH_SESSION_PARTITIONS = gauge("kafka.server", "FetchSessionCache", "NumIncrementalFetchPartitionsCached"),
            "Partitions of all incremental fetch sessions.";
        FETCH_SESSION_EVICTIONS = meter("kafka.server", "FetchSessionCache", "IncrementalFetchSessionEvictionsPerSec"),
            "Incremental fetch sessions closed to make room.";
    }
    "Logs" {
        CURRENT_OFFSET = Definition::new("kafka_topic_partition_current_offset", Shape::Gauge).tags(label::Partition::NAMES),
            "High watermark of a led partition: what consumers can read up to.";
        OLDEST_OFFSET = Definition::new("kafka_topic_partition_oldest_offset", Shape::Gauge).tags(label::Partition::NAMES),
            "First offset that can be read of a led partition.";
        EXPORTED_PARTITIONS = Definition::new("kafka_topic_partitions", Shape::Gauge).tags(label::Topic::NAMES),
            "Partitions of a topic, shown by the leader of its first partition.";
        EXPORTED_LEADER = Definition::new("kafka_topic_partition_leader", Shape::Gauge).tags(label::Partition::NAMES),
            "Id of this broker, of partitions that it leads.";
        EXPORTED_REPLICAS = Definition::new("kafka_topic_partition_replicas", Shape::Gauge).tags(label::Partition::NAMES),
            "Replicas of a led partition.";
        EXPORTED_ISR = Definition::new("kafka_topic_partition_in_sync_replica", Shape::Gauge).tags(label::Partition::NAMES),
            "In-sync replicas of a led partition.";
        EXPORTED_UNDER_REPLICATED = Definition::new("kafka_topic_partition_under_replicated_partition", Shape::Gauge).tags(label::Partition::NAMES),
            "Whether a led partition has fewer in-sync replicas than replicas, 1 or 0.";
        EXPORTED_PREFERRED = Definition::new("kafka_topic_partition_leader_is_preferred", Shape::Gauge).tags(label::Partition::NAMES),
            "Whether the first replica of a partition leads it, 1 or 0.";
        LOG_SIZE = gauge("kafka.log", "Log", "Size").tags(label::Partition::NAMES),
            "Bytes of a partition's segments.";
        LOG_START_OFFSET = gauge("kafka.log", "Log", "LogStartOffset").tags(label::Partition::NAMES),
            "First offset of a partition.";
        LOG_END_OFFSET = gauge("kafka.log", "Log", "LogEndOffset").tags(label::Partition::NAMES),
            "Offset of the next record of a partition.";
        LOG_SEGMENTS = gauge("kafka.log", "Log", "NumLogSegments").tags(label::Partition::NAMES),
            "Segments of a partition.";
        LOG_RETENTION_SHARE = gauge("kafka.log", "Log", "RetentionSizeInPercent").tags(label::Partition::NAMES),
            "Bytes of a partition in percent of retention.bytes; 0 without that limit.";
        OFFLINE_LOG_DIRECTORIES = gauge("kafka.log", "LogManager", "OfflineLogDirectoryCount"),
            "Data directories that failed.";
        LOG_DIRECTORY_OFFLINE = gauge("kafka.log", "LogManager", "LogDirectoryOffline").tags(label::Directory::NAMES),
            "Whether a data directory failed, 1 or 0.";
        CORDONED_LOG_DIRECTORIES = gauge("kafka.log", "LogManager", "CordonedLogDirectoryCount"),
            "Data directories that get no new replicas.";
        LOG_DIRECTORY_CORDONED = gauge("kafka.log", "LogManager", "LogDirectoryCordoned").tags(label::Directory::NAMES),
            "Whether a data directory gets no new replicas, 1 or 0.";
        LOG_FLUSH_TIME = histogram("kafka.log", "LogFlushStats", "LogFlushRateAndTimeMs").shape(Shape::Timer).scale(0.001),
            "Milliseconds that syncs to disk take.";
    }
    "Log cleaner" {
        CLEANER_UTILIZATION = gauge("kafka.log", "LogCleaner", "max-buffer-utilization-percent"),
            "Share of the memory for keys that the last pass of any cleaner thread used, in percent.";
        CLEANER_RECOPY = gauge("kafka.log", "LogCleaner", "cleaner-recopy-percent"),
            "Bytes written by the last pass of each cleaner thread, in percent of those read.";
        CLEANER_TIME = gauge("kafka.log", "LogCleaner", "max-clean-time-secs"),
            "Duration of the longest of the cleaner threads' last passes, in seconds.";
        CLEANER_DELAY = gauge("kafka.log", "LogCleaner", "max-compaction-delay-secs"),
            "Seconds by which a record waited longer than max.compaction.lag.ms when a thread last looked.";
        CLEANER_DEAD_THREADS = gauge("kafka.log", "LogCleaner", "DeadThreadCount"),
            "Cleaner threads that crashed.";
        UNCLEANABLE_PARTITIONS = gauge("kafka.log", "LogCleanerManager", "uncleanable-partitions-count").tags(label::Directory::NAMES),
            "Partitions of a data directory that could not be compacted, and will not be until the next start.";
        UNCLEANABLE_BYTES = gauge("kafka.log", "LogCleanerManager", "uncleanable-bytes").tags(label::Directory::NAMES),
            "Uncompacted bytes in the partitions of a data directory that could not be compacted.";
        CLEANER_DIRTIEST = gauge("kafka.log", "LogCleanerManager", "max-dirty-percent"),
            "Dirty part of the dirtiest partition when the cleaner last looked, in percent.";
        CLEANER_IDLE_TIME = gauge("kafka.log", "LogCleanerManager", "time-since-last-run-ms"),
            "Milliseconds since the cleaner last looked.";
    }
    "Controller" {
        ACTIVE_CONTROLLERS = gauge("kafka.controller", "KafkaController", "ActiveControllerCount"),
            "Whether this node is the active controller, 1 or 0.";
        ACTIVE_BROKERS = gauge("kafka.controller", "KafkaController", "ActiveBrokerCount"),
            "Registered brokers that are not fenced.";
        FENCED_BROKERS = gauge("kafka.controller", "KafkaController", "FencedBrokerCount"),
            "Registered brokers that are fenced.";
        LEAVING_BROKERS = gauge("kafka.controller", "KafkaController", "ControlledShutdownBrokerCount"),
            "Registered brokers that are about to stop.";
        BROKER_REGISTRATION_STATE = gauge("kafka.controller", "KafkaController", "BrokerRegistrationState").tags(label::Broker::NAMES),
            "How a broker is registered: 10 fenced, 20 about to stop, 30 active.";
        SINCE_HEARTBEAT = gauge("kafka.controller", "KafkaController", "TimeSinceLastHeartbeatReceivedMs").tags(label::Broker::NAMES),
            "Milliseconds since a broker's last heartbeat, at most the session timeout; only on the active controller.";
        EXPIRED_SESSIONS = gauge("kafka.controller", "KafkaController", "TimedOutBrokerHeartbeatCount").shape(Shape::Counter),
            "Brokers that this controller fenced because they sent no heartbeat.";
        GLOBAL_TOPICS = gauge("kafka.controller", "KafkaController", "GlobalTopicCount"),
            "Topics of the cluster.";
        GLOBAL_PARTITIONS = gauge("kafka.controller", "KafkaController", "GlobalPartitionCount"),
            "Partitions of the cluster.";
        OFFLINE_PARTITIONS = gauge("kafka.controller", "KafkaController", "OfflinePartitionsCount"),
            "Partitions without a leader.";
        PREFERRED_IMBALANCE = gauge("kafka.controller", "KafkaController", "PreferredReplicaImbalanceCount"),
            "Partitions led by another than their preferred replica.";
        LAST_APPLIED_OFFSET = gauge("kafka.controller", "KafkaController", "LastAppliedRecordOffset"),
            "Offset of the last metadata record in effect.";
        LAST_APPLIED_TIMESTAMP = gauge("kafka.controller", "KafkaController", "LastAppliedRecordTimestamp"),
            "When the last metadata record in effect was written, in milliseconds since 1970.";
        LAST_APPLIED_LAG = gauge("kafka.controller", "KafkaController", "LastAppliedRecordLagMs"),
            "Milliseconds since the last metadata record in effect was written; 0 on the active controller.";
        LAST_COMMITTED_OFFSET = gauge("kafka.controller", "KafkaController", "LastCommittedRecordOffset"),
            "Offset of the last committed metadata record.";
        NEW_CONTROLLERS = gauge("kafka.controller", "KafkaController", "NewActiveControllersCount").shape(Shape::Counter),
            "Controllers that this node has seen become active.";
        IGNORED_STATIC_VOTERS = gauge("kafka.controller", "KafkaController", "IgnoredStaticVoters"),
            "Whether controller.quorum.voters is set although voters are kept in the log, 1 or 0.";
        CONTROLLER_REQUESTS = gauge("kafka.controller", "KafkaController", "EventQueueOperationsStartedCount").shape(Shape::Counter),
            "Requests received by this controller.";
        CONTROLLER_QUEUE_TIME = histogram("kafka.controller", "ControllerEventManager", "EventQueueTimeMs").scale(0.001),
            "Milliseconds for which a request is queued in the controller.";
        CONTROLLER_PROCESSING_TIME = histogram("kafka.controller", "ControllerEventManager", "EventQueueProcessingTimeMs").scale(0.001),
            "Milliseconds that the controller needs to process a request, without its commit.";
        CONTROLLER_IDLE = gauge("kafka.controller", "ControllerEventManager", "AvgIdleRatio"),
            "Share of time in which the controller was idle recently, 0 to 1.";
        UNCLEAN_ELECTIONS = meter("kafka.controller", "ControllerStats", "UncleanLeaderElectionsPerSec"),
            "Elected leaders that were neither in sync nor eligible. Includes former leaders that were elected again and lack no records.";
        ELIGIBLE_ELECTIONS = meter("kafka.controller", "ControllerStats", "ElectionFromEligibleLeaderReplicasPerSec"),
            "Elected leaders that were not in sync, but eligible leader replicas.";
    }
    "Metadata quorum" {
        RAFT_STATE = gauge("kafka.server", "raft-metrics", "current-state").attribute().shape(Shape::State),
            "Role of this node in the metadata quorum.";
        RAFT_LEADER = gauge("kafka.server", "raft-metrics", "current-leader").attribute(),
            "Node that leads the metadata quorum, -1 for none.";
        RAFT_VOTE = gauge("kafka.server", "raft-metrics", "current-vote").attribute(),
            "Node this node voted for, -1 for none.";
        RAFT_VOTE_DIRECTORY = gauge("kafka.server", "raft-metrics", "current-vote-directory-id").attribute().shape(Shape::State),
            "Directory of the node this node voted for; all zeros for none.";
        RAFT_EPOCH = gauge("kafka.server", "raft-metrics", "current-epoch").attribute(),
            "Epoch of the metadata quorum.";
        RAFT_HIGH_WATERMARK = gauge("kafka.server", "raft-metrics", "high-watermark").attribute(),
            "Offset up to which metadata is committed.";
        RAFT_LOG_END_OFFSET = gauge("kafka.server", "raft-metrics", "log-end-offset").attribute(),
            "End of this node's metadata log.";
        RAFT_LOG_END_EPOCH = gauge("kafka.server", "raft-metrics", "log-end-epoch").attribute(),
            "Epoch of the last record in this node's metadata log.";
        RAFT_VOTERS = gauge("kafka.server", "raft-metrics", "number-of-voters").attribute(),
            "Voters of the metadata quorum.";
        RAFT_OBSERVERS = gauge("kafka.server", "raft-metrics", "number-of-observers").attribute(),
            "Observers of the metadata quorum.";
        RAFT_VOTER_CHANGE = gauge("kafka.server", "raft-metrics", "uncommitted-voter-change").attribute(),
            "Whether a change of voters is under way, 1 or 0; only the leader knows.";
        RAFT_COMMIT_LATENCY_AVG = gauge("kafka.server", "raft-metrics", "commit-latency-avg").attribute(),
            "Mean milliseconds from proposing metadata to its commit.";
        RAFT_COMMIT_LATENCY_MAX = gauge("kafka.server", "raft-metrics", "commit-latency-max").attribute(),
            "Longest milliseconds from proposing metadata to its commit.";
        RAFT_ELECTION_LATENCY_AVG = gauge("kafka.server", "raft-metrics", "election-latency-avg").attribute(),
            "Mean milliseconds that elections took.";
        RAFT_ELECTION_LATENCY_MAX = gauge("kafka.server", "raft-metrics", "election-latency-max").attribute(),
            "Longest milliseconds that an election took.";
        RAFT_APPEND_RATE = gauge("kafka.server", "raft-metrics", "append-records-rate").attribute(),
            "Metadata records that this node, as the leader, appended a second, over about a minute.";
        RAFT_FETCH_RATE = gauge("kafka.server", "raft-metrics", "fetch-records-rate").attribute(),
            "Committed metadata records that came from another leader a second, over about a minute.";
        RAFT_IDLE = gauge("kafka.server", "raft-metrics", "poll-idle-ratio-avg").attribute(),
            "Share of time in which the quorum's thread was idle recently, 0 to 1.";
        RAFT_REQUESTS_SENT = gauge("kafka.server", "raft-channel-metrics", "request-total").attribute().rate("request-rate").shape(Shape::Counter),
            "Messages to other nodes about metadata.";
        RAFT_RESPONSES = gauge("kafka.server", "raft-channel-metrics", "response-total").attribute().rate("response-rate").shape(Shape::Counter),
            "Messages from other nodes about metadata.";
        RAFT_BYTES_SENT = gauge("kafka.server", "raft-channel-metrics", "outgoing-byte-total").attribute().rate("outgoing-byte-rate").shape(Shape::Counter),
            "Bytes in messages that this controller sent to others.";
        RAFT_BYTES_RECEIVED = gauge("kafka.server", "raft-channel-metrics", "incoming-byte-total").attribute().rate("incoming-byte-rate").shape(Shape::Counter),
            "Bytes in messages from other controllers, or of metadata that were fetched.";
        METADATA_APPLIED_OFFSET = gauge("kafka.server", "broker-metadata-metrics", "last-applied-record-offset").attribute(),
            "Offset of the last metadata record this broker applied.";
        METADATA_APPLIED_TIMESTAMP = gauge("kafka.server", "broker-metadata-metrics", "last-applied-record-timestamp").attribute(),
            "When the last metadata record this broker applied was written, in milliseconds since 1970.";
        METADATA_IGNORED_VOTERS = gauge("kafka.server", "broker-metadata-metrics", "ignored-static-voters").attribute(),
            "Whether controller.quorum.voters is set although voters are kept in the log, 1 or 0.";
        CURRENT_METADATA_VERSION = gauge("kafka.server", "MetadataLoader", "CurrentMetadataVersion"),
            "Finalized level of metadata.version.";
        CURRENT_CONTROLLER = gauge("kafka.server", "MetadataLoader", "CurrentControllerId"),
            "Node that is the active controller, -1 for none.";
        FEATURE_LEVEL = gauge("kafka.server", "MetadataLoader", "FinalizedLevel").tags(label::Feature::NAMES),
            "Finalized level of a feature.";
        FEATURE_MAX = gauge("kafka.server", "node-metrics", "maximum-supported-level").tags(label::KnownFeature::NAMES).attribute(),
            "Highest level of a feature that this program knows.";
        FEATURE_MIN = gauge("kafka.server", "node-metrics", "minimum-supported-level").tags(label::KnownFeature::NAMES).attribute(),
            "Lowest level of a feature that this program knows.";
        SNAPSHOT_BYTES = gauge("kafka.server", "SnapshotEmitter", "LatestSnapshotGeneratedBytes"),
            "Size of the newest snapshot of the metadata.";
        SNAPSHOT_AGE = gauge("kafka.server", "SnapshotEmitter", "LatestSnapshotGeneratedAgeMs"),
            "Milliseconds since the newest snapshot of the metadata was written.";
        METADATA_APPLIED_LAG = gauge("kafka.server", "broker-metadata-metrics", "last-applied-record-lag-ms").attribute(),
            "Milliseconds since the last metadata record this broker applied was written.";
    }
    "Queues" {
        SHARE_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "share-group-count").tags(label::State::NAMES).attribute(),
            "Share groups by state.";
        SHARE_GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "share-group-rebalance-count").attribute().rate("share-group-rebalance-rate").shape(Shape::Counter),
            "Increases of the epochs of share groups so far.";
        SHARE_SESSIONS = gauge("kafka.server", "ShareSessionCache", "ShareSessionsCount"),
            "Sessions of share groups' members at this broker.";
        SHARE_SESSION_PARTITIONS = gauge("kafka.server", "ShareSessionCache", "SharePartitionsCount"),
            "Partitions of all these sessions.";
        SHARE_FETCHES = meter("kafka.server", "BrokerTopicMetrics", "TotalShareFetchRequestsPerSec").tags(label::Topic::NAMES),
            "Partitions that ShareFetch requests have asked for records.";
        FAILED_SHARE_FETCHES = meter("kafka.server", "BrokerTopicMetrics", "FailedShareFetchRequestsPerSec"),
            "Partitions that they were answered with an error for.";
        SHARE_ACKNOWLEDGES = meter("kafka.server", "BrokerTopicMetrics", "TotalShareAcknowledgementRequestsPerSec").tags(label::Topic::NAMES),
            "Partitions that requests had acknowledgements for.";
        FAILED_SHARE_ACKNOWLEDGES = meter("kafka.server", "BrokerTopicMetrics", "FailedShareAcknowledgementRequestsPerSec"),
            "Partitions whose acknowledgements were not confirmed.";
        SHARE_RECORDS = meter("kafka.server", "ShareGroupMetrics", "RecordAcknowledgementsPerSec").tags(label::AckType::NAMES),
            "Records that members have accepted, released, rejected or renewed.";
        SHARE_LOAD_TIME = histogram("kafka.server", "ShareGroupMetrics", "PartitionLoadTimeMs"),
            "Milliseconds that a leader took to read a group's state of a partition.";
        SHARE_LOCKS_EXPIRED = meter("kafka.server", "SharePartitionMetrics", "AcquisitionLockTimeoutPerSec").tags(label::SharePartition::NAMES),
            "Records whose member did not answer within the lock duration.";
        SHARE_IN_FLIGHT = gauge("kafka.server", "SharePartitionMetrics", "InFlightMessageCount").tags(label::SharePartition::NAMES),
            "Records from the oldest that is not done to the last that was delivered.";
        SHARE_LAG = Definition::new("ottla_share_group_lag", Shape::Gauge).tags(label::GroupPartition::NAMES),
            "Records that a share group is not done with; the partition's leader shows it while the group has members.";
        DEAD_LETTERS = meter("kafka.server", "ShareGroupMetrics", "DeadLetterQueueRecordCount").tags(label::ShareGroup::NAMES),
            "Dead letters written.";
        DEAD_LETTERS_LOST = Definition::new("ottla_dead_letters_lost_total", Shape::Counter),
            "Records that were archived without a letter, because the dead letter topic is missing or refuses them.";
        SHARE_COORDINATOR_PARTITIONS = gauge("kafka.server", "share-coordinator-metrics", "num-partitions").tags(label::State::NAMES).attribute(),
            "Partitions of `__share_group_state` by state of their coordinator.";
    }
    "Groups" {
        GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "group-count").tags(label::Protocol::NAMES).attribute(),
            "Groups by protocol.";
        CLASSIC_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "classic-group-count").tags(label::State::NAMES).attribute(),
            "Classic groups by state.";
        CONSUMER_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "consumer-group-count").tags(label::State::NAMES).attribute(),
            "Consumer groups by state.";
        STREAMS_GROUP_COUNT = gauge("kafka.server", "group-coordinator-metrics", "streams-group-count").tags(label::State::NAMES).attribute(),
            "Streams groups by state.";
        OLD_GROUPS = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroups"),
            "Classic groups.";
        OLD_GROUPS_EMPTY = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsEmpty"),
            "Classic groups without members.";
        OLD_GROUPS_PREPARING = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsPreparingRebalance"),
            "Classic groups whose members are joining.";
        OLD_GROUPS_COMPLETING = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsCompletingRebalance"),
            "Classic groups that wait for their leader.";
        OLD_GROUPS_STABLE = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumGroupsStable"),
            "Classic groups whose members have their partitions.";
        OLD_OFFSETS = gauge("kafka.coordinator.group", "GroupMetadataManager", "NumOffsets"),
            "Committed offsets.";
        OFFSET_COUNT = gauge("kafka.server", "group-coordinator-metrics", "offset-count").attribute(),
            "Committed offsets.";
        COORDINATOR_PARTITIONS = gauge("kafka.server", "group-coordinator-metrics", "num-partitions").tags(label::State::NAMES).attribute(),
            "Partitions of the offsets topic by state of their coordinator.";
        OFFSET_COMMITS = gauge("kafka.server", "group-coordinator-metrics", "offset-commit-count").attribute().rate("offset-commit-rate").shape(Shape::Counter),
            "Offsets committed so far.";
        OFFSET_EXPIRATIONS = gauge("kafka.server", "group-coordinator-metrics", "offset-expiration-count").attribute().rate("offset-expiration-rate").shape(Shape::Counter),
            "Offsets expired so far.";
        OFFSET_DELETIONS = gauge("kafka.server", "group-coordinator-metrics", "offset-deletion-count").attribute().rate("offset-deletion-rate").shape(Shape::Counter),
            "Offsets deleted so far.";
        GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "group-completed-rebalance-count").attribute().rate("group-completed-rebalance-rate").shape(Shape::Counter),
            "Rebalances completed so far.";
        CONSUMER_GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "consumer-group-rebalance-count").attribute().rate("consumer-group-rebalance-rate").shape(Shape::Counter),
            "Rebalances of consumer groups so far: increases of their epoch.";
        STREAMS_GROUP_REBALANCES = gauge("kafka.server", "group-coordinator-metrics", "streams-group-rebalance-count").attribute().rate("streams-group-rebalance-rate").shape(Shape::Counter),
            "The same for streams groups.";
        COORDINATOR_LOAD_AVG = gauge("kafka.server", "group-coordinator-metrics", "partition-load-time-avg").attribute(),
            "Mean milliseconds that loading a partition of the offsets topic took.";
        COORDINATOR_LOAD_MAX = gauge("kafka.server", "group-coordinator-metrics", "partition-load-time-max").attribute(),
            "Longest milliseconds that loading a partition of the offsets topic took.";
        GROUP_OFFSET = Definition::new("kafka_consumergroup_current_offset", Shape::Gauge).tags(label::GroupPartition::NAMES),
            "Committed offsets of the groups that this broker coordinates.";
        GROUP_LAG = Definition::new("kafka_consumergroup_lag", Shape::Gauge).tags(label::GroupPartition::NAMES),
            "Records behind the committed offset, where the coordinator has a replica of the partition.";
        GROUP_LAG_SECONDS = Definition::new("kafka_consumergroup_lag_seconds", Shape::Gauge).tags(label::GroupPartition::NAMES),
            "Age of the first record behind the committed offset, by its timestamp; 0 without any.";
        GROUP_OFFSET_SUM = Definition::new("kafka_consumergroup_current_offset_sum", Shape::Gauge).tags(label::GroupTopic::NAMES),
            "Sum of a group's committed offsets in a topic.";
        GROUP_LAG_SUM = Definition::new("kafka_consumergroup_lag_sum", Shape::Gauge).tags(label::GroupTopic::NAMES),
            "Sum of a group's lag in a topic.";
        GROUP_MEMBERS = Definition::new("kafka_consumergroup_members", Shape::Gauge).tags(label::Group::NAMES),
            "Members of the groups that this broker coordinates.";
    }
    "Clients" {
        CLIENT_INSTANCES = gauge("kafka.server", "client-metrics", "instance-count").attribute(),
            "Clients that have requested a metrics subscription (KIP-714).";
        CLIENT_THROTTLES = gauge("kafka.server", "client-metrics", "throttle-count").attribute().shape(Shape::Counter),
            "Requests of clients about their own metrics that came before the interval had passed.";
        CLIENT_UNKNOWN_SUBSCRIPTIONS = gauge("kafka.server", "client-metrics", "unknown-subscription-request-count").attribute().rate("unknown-subscription-request-rate").shape(Shape::Counter),
            "Metrics of clients that were refused because their subscription had changed.";
        CLIENT_PUSHES = gauge("kafka.server", "client-metrics", "plugin-export-count").attribute().shape(Shape::Counter),
            "Metrics reports of clients that were accepted; they are shown after the broker's own metrics.";
        CLIENT_PUSH_ERRORS = gauge("kafka.server", "client-metrics", "plugin-error-count").attribute().shape(Shape::Counter),
            "Metrics reports of clients that were invalid or too large.";
    }
    "Transactions" {
        OLDEST_TRANSACTION = Definition::new("ottla_oldest_transaction_seconds", Shape::Gauge),
            "Time since the last record of the open transaction that was silent for longest, in led partitions; 0 without any.";
        LATE_TRANSACTIONS = gauge("kafka.server", "ReplicaManager", "PartitionsWithLateTransactionsCount"),
            "Led partitions with a transaction that is open for longer than the maximum timeout: it hangs.";
        TRANSACTION_LOAD_AVG = gauge("kafka.server", "transaction-coordinator-metrics", "partition-load-time-avg").attribute(),
            "Mean milliseconds that loading a partition of the transaction state topic took.";
        TRANSACTION_LOAD_MAX = gauge("kafka.server", "transaction-coordinator-metrics", "partition-load-time-max").attribute(),
            "Longest milliseconds that loading a partition of the transaction state topic took.";
        MARKERS_WITHOUT_LEADER = gauge("kafka.coordinator.transaction", "TransactionMarkerChannelManager", "UnknownDestinationQueueSize"),
            "Transaction markers that wait because their partition has no leader.";
        ENDS_TO_WRITE = gauge("kafka.coordinator.transaction", "TransactionMarkerChannelManager", "LogAppendRetryQueueSize"),
            "Transactions that have ended in all partitions, but whose last state record is not written yet.";
        VERIFICATION_FAILURES = meter("kafka.server", "AddPartitionsToTxnManager", "VerificationFailureRate"),
            "Partitions in which a transaction was not allowed to begin.";
        VERIFICATION_TIME = histogram("kafka.server", "AddPartitionsToTxnManager", "VerificationTimeMs").scale(0.001),
            "Milliseconds until the coordinator has verified that a transaction may start in a partition.";
    }
    "Node and process" {
        BROKERS = Definition::new("kafka_brokers", Shape::Gauge),
            "Brokers that serve clients, shown by the one with the lowest id.";
        BROKER_INFO = Definition::new("kafka_broker_info", Shape::Gauge).tags(label::BrokerAddress::NAMES),
            "1, with this broker's id and where clients reach it.";
        DIRECTORY_FREE = Definition::new("ottla_log_directory_free_bytes", Shape::Gauge).tags(label::Directory::NAMES),
            "Bytes that a log directory can still take.";
        DIRECTORY_TOTAL = Definition::new("ottla_log_directory_total_bytes", Shape::Gauge).tags(label::Directory::NAMES),
            "Size of the file system of a log directory.";
        DIRECTORY_FULL = Definition::new("ottla_log_directory_full", Shape::Gauge).tags(label::Directory::NAMES),
            "1 while a log directory rejects records because its disk or its quota is full.";
        DIRECTORY_OUT_OF_DESCRIPTORS = Definition::new("ottla_log_directory_out_of_descriptors", Shape::Gauge).tags(label::Directory::NAMES),
            "1 while no file of a log directory can be opened, because no file descriptor is free.";
        DIRECTORY_RESERVED = Definition::new("ottla_log_directory_reserved_bytes", Shape::Gauge).tags(label::Directory::NAMES),
            "Reserved space that is left for metadata and checkpoints; it falls while the disk is full.";
        DIRECTORY_REJECTED = Definition::new("ottla_log_directory_rejected_appends_total", Shape::Counter).tags(label::Directory::NAMES),
            "Appends that were rejected for lack of disk space or file descriptors.";
        BROKER_STATE = gauge("kafka.server", "KafkaServer", "BrokerState"),
            "State of the broker: 1 starting, 2 recovery, 3 running, 6 pending shutdown, 7 shutting down.";
        DISK_READ_BYTES = gauge("kafka.server", "KafkaServer", "linux-disk-read-bytes"),
            "Bytes this process caused to be read from disks.";
        DISK_WRITE_BYTES = gauge("kafka.server", "KafkaServer", "linux-disk-write-bytes"),
            "Bytes this process caused to be written to disks.";
        APP_INFO = gauge("kafka.server", "app-info", "version").tags(label::Commit::NAMES).attribute().shape(Shape::State),
            "Version of this program.";
        APP_START = gauge("kafka.server", "app-info", "start-time-ms").attribute(),
            "When this process started, in milliseconds since 1970.";
        CLUSTER_ID = gauge("kafka.server", "KafkaServer", "ClusterId").shape(Shape::State),
            "Id of the cluster.";
        PROCESS_CPU = Definition::new("process_cpu_seconds_total", Shape::Counter),
            "Processor time of this process in seconds.";
        PROCESS_MEMORY = Definition::new("process_resident_memory_bytes", Shape::Gauge),
            "Resident memory of this process.";
        PROCESS_VIRTUAL_MEMORY = Definition::new("process_virtual_memory_bytes", Shape::Gauge),
            "Address space of this process.";
        PROCESS_OPEN_FDS = Definition::new("process_open_fds", Shape::Gauge),
            "Open files and sockets of this process.";
        PROCESS_MAX_FDS = Definition::new("process_max_fds", Shape::Gauge),
            "Most files and sockets this process may open.";
        PROCESS_THREADS = Definition::new("process_threads", Shape::Gauge), "Threads of this process.";
        PROCESS_START_TIME = Definition::new("process_start_time_seconds", Shape::Gauge),
            "When this process started, in seconds since 1970.";
        METADATA_HASH = Definition::new("ottla_metadata_hash", Shape::Gauge),
            "Hash of the published metadata; equal on nodes that have applied the same records.";
        SCRUB_BYTES = Definition::new("ottla_scrub_bytes_total", Shape::Counter),
            "Bytes of closed segments that were verified in the background.";
        SCRUB_PASSES = Definition::new("ottla_scrub_passes_total", Shape::Counter),
            "Completed verifications of all logs.";
        SCRUB_DAMAGED = Definition::new("ottla_scrub_damaged_partitions", Shape::Gauge),
            "Partitions that the last verification found damaged; the broker's log says where.";
        DROPPED_SERIES = Definition::new("ottla_metrics_dropped_series_total", Shape::Counter),
            "Series that are not shown because their family has too many.";
    }
}
