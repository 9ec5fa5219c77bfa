//! The alert definitions. Each alert has a page in `docs/runbook`.
//!
//! Each cluster is a separate Prometheus job, so `by (job)` groups by cluster.

use ottla_metrics::Definition;
use ottla_metrics::table::*;

use super::expression::Expression;

pub(super) struct AlertGroup {
    pub(super) name: &'static str,
    pub(super) alerts: &'static [Alert],
}

pub(super) struct Alert {
    /// Name of the alert and of its runbook page.
    pub(super) name: &'static str,
    pub(super) severity: Severity,
    /// How long the expression must be true before the alert fires.
    pub(super) pending_for: &'static str,
    pub(super) expression: Expression,
    pub(super) summary: &'static str,
    pub(super) description: &'static str,
}

#[derive(Clone, Copy)]
pub(super) enum Severity {
    /// Clients are affected or data is at risk; act now.
    Critical,
    /// Clients or data will be affected soon; act today.
    Warning,
}

pub(super) static ALL: &[AlertGroup] = &[
    AlertGroup { name: "ottla-cluster", alerts: CLUSTER },
    AlertGroup { name: "ottla-partitions", alerts: PARTITIONS },
    AlertGroup { name: "ottla-disks", alerts: DISKS },
    AlertGroup { name: "ottla-tiered-storage", alerts: TIERED_STORAGE },
    AlertGroup { name: "ottla-schema-registry", alerts: SCHEMA_REGISTRY },
    AlertGroup { name: "ottla-mirrors", alerts: MIRRORS },
    AlertGroup { name: "ottla-clients", alerts: CLIENTS },
];

static CLUSTER: &[Alert] = &[
    Alert {
        name: "OttlaNodeDown",
        severity: Severity::Critical,
        pending_for: "2m",
        // `up` exists for every scrape target, so keep only jobs that exported an Ottla metric within the last day.
        expression: promql(
            "up == 0 and on (job) count by (job) (last_over_time(%[1d]))",
            &[&METADATA_HASH],
        ),
        summary: "Node {{ $labels.instance }} is not responding",
        description: "A node is down, hung or unreachable: Prometheus cannot scrape its metrics.",
    },
    Alert {
        name: "OttlaActiveControllers",
        severity: Severity::Critical,
        pending_for: "1m",
        expression: promql("sum by (job) (%) != 1", &[&ACTIVE_CONTROLLERS]),
        summary: "{{ $labels.job }} has {{ $value }} active controllers instead of 1",
        description: "The cluster does not have exactly one active controller. Without an active controller, topics \
             cannot be created, partitions cannot be reassigned, and leaders cannot be elected.",
    },
    Alert {
        name: "OttlaQuorumWithoutLeader",
        severity: Severity::Critical,
        pending_for: "1m",
        expression: promql("% < 0", &[&RAFT_LEADER]),
        summary: "{{ $labels.instance }} has no known metadata quorum leader",
        description: "A node knows of no metadata quorum leader: a majority of the controllers is down, or the node \
             cannot reach them.",
    },
    Alert {
        name: "OttlaMetadataBehind",
        severity: Severity::Warning,
        pending_for: "5m",
        expression: promql(
            "max by (job) (%) - on (job) group_right () % > 500",
            &[&RAFT_LOG_END_OFFSET, &RAFT_LOG_END_OFFSET],
        ),
        summary: "{{ $labels.instance }} is {{ $value }} metadata records behind",
        description: "A node's metadata log is over 500 records behind the quorum. The node serves stale metadata to \
             clients and, if it is a voter, cannot take over as leader.",
    },
    Alert {
        name: "OttlaBrokerFenced",
        severity: Severity::Warning,
        pending_for: "5m",
        expression: promql("max by (job, broker) (%) == 10", &[&BROKER_REGISTRATION_STATE]),
        summary: "Broker {{ $labels.broker }} of {{ $labels.job }} is fenced",
        description: "A broker is fenced, usually because the controller receives no heartbeats from it. A fenced \
             broker leads no partitions.",
    },
    Alert {
        name: "OttlaOpenFiles",
        severity: Severity::Warning,
        pending_for: "10m",
        // The join limits the alert to Ottla nodes, since other programs export the same process metrics.
        expression: promql(
            "% / % > 0.8 and on (job, instance) %",
            &[&PROCESS_OPEN_FDS, &PROCESS_MAX_FDS, &METADATA_HASH],
        ),
        summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its open file limit",
        description: "A node is using over 80% of its open file limit. Near the limit, it stops accepting connections.",
    },
    Alert {
        name: "OttlaCertificateExpires",
        severity: Severity::Warning,
        pending_for: "1h",
        expression: promql("% - time() < 14 * 86400", &[&CERTIFICATE_EXPIRES]),
        summary: "The certificate for {{ $labels.listener }} on {{ $labels.instance }} expires in \
             {{ $value | humanizeDuration }}",
        description: "A listener's TLS certificate expires within 14 days or has expired. Clients and other nodes \
             reject an expired certificate.",
    },
    Alert {
        name: "OttlaAuthenticationFailures",
        severity: Severity::Warning,
        pending_for: "15m",
        expression: promql("60 * rate(%[5m]) > 1", &[&FAILED_AUTHENTICATIONS]),
        summary: "{{ $labels.listener }} on {{ $labels.instance }} has {{ $value | humanize }} failed \
             authentications per minute",
        description: "A listener has more than one failed SASL authentication or TLS handshake per minute. A client \
             has outdated credentials, or someone is guessing passwords.",
    },
    Alert {
        name: "OttlaSeriesDropped",
        severity: Severity::Warning,
        pending_for: "15m",
        expression: promql("% > 0", &[&DROPPED_SERIES]),
        summary: "{{ $labels.instance }} has dropped {{ $value }} time series from its metrics",
        description: "A node is not exporting some time series because a metric has reached the series limit, so \
             dashboards and alerts are incomplete.",
    },
];

static PARTITIONS: &[Alert] = &[
    Alert {
        name: "OttlaPartitionsOffline",
        severity: Severity::Critical,
        pending_for: "1m",
        expression: promql("max by (job) (%) > 0", &[&OFFLINE_PARTITIONS]),
        summary: "{{ $value }} partitions of {{ $labels.job }} have no leader",
        description: "Some partitions have no leader, so clients cannot produce to or consume from them.",
    },
    Alert {
        name: "OttlaPartitionsUnderMinIsr",
        severity: Severity::Critical,
        pending_for: "1m",
        expression: promql("% > 0", &[&UNDER_MIN_ISR]),
        summary: "{{ $value }} partitions led by {{ $labels.instance }} are under min ISR",
        description: "Some partitions have fewer in-sync replicas than min.insync.replicas, so writes with acks=all \
             fail.",
    },
    Alert {
        name: "OttlaPartitionsUnderReplicated",
        severity: Severity::Warning,
        pending_for: "10m",
        expression: promql("% > 0", &[&UNDER_REPLICATED_PARTITIONS]),
        summary: "{{ $value }} partitions led by {{ $labels.instance }} are under-replicated",
        description: "Some partitions have out-of-sync replicas because followers are down or lagging. Another failure \
             may cause an outage.",
    },
    Alert {
        name: "OttlaUncleanElection",
        severity: Severity::Critical,
        pending_for: "0m",
        // The second condition covers nodes that started in the last 15 minutes: their first sample may already count
        // the election, so `increase` misses it.
        expression: promql(
            "increase(%[15m]) > 0 or % > 0 and on (job, instance) time() - % < 900",
            &[&LEADERS_WITH_LOSSES, &LEADERS_WITH_LOSSES, &PROCESS_START_TIME],
        ),
        summary: "{{ $labels.instance }} leads partitions that may be missing committed records",
        description: "A broker became the leader of a partition while possibly missing committed records. Acknowledged \
             records may have been lost.",
    },
    Alert {
        name: "OttlaFollowerStopped",
        severity: Severity::Warning,
        pending_for: "5m",
        expression: promql("% > 0 or % > 0", &[&FETCHER_FAILED, &FETCHER_DEAD]),
        summary: "{{ $labels.instance }} has stopped replicating some partitions",
        description: "A broker has stopped replicating some partitions because a follower's log failed or a replica \
             fetcher crashed.",
    },
];

static DISKS: &[Alert] = &[
    Alert {
        name: "OttlaLogDirectoryOffline",
        severity: Severity::Critical,
        pending_for: "0m",
        expression: promql("% > 0", &[&LOG_DIRECTORY_OFFLINE]),
        summary: "Log directory {{ $labels.logDirectory }} on {{ $labels.instance }} is offline",
        description: "A log directory has failed. Its replicas are offline until you fix the disk and restart the \
             broker.",
    },
    Alert {
        name: "OttlaLogDirectoryHung",
        severity: Severity::Critical,
        pending_for: "0m",
        expression: promql("% > 0", &[&DIRECTORY_HUNG]),
        summary: "Log directory {{ $labels.logDirectory }} on {{ $labels.instance }} is hung",
        description: "A write or fsync has not returned. The directory's partitions reject records until the disk \
             responds. If it has the metadata log, the node also applies no metadata.",
    },
    Alert {
        name: "OttlaDiskFull",
        severity: Severity::Critical,
        pending_for: "5m",
        expression: promql("% / % < 0.05", &[&DIRECTORY_FREE, &DIRECTORY_TOTAL]),
        summary: "Only {{ $value | humanizePercentage }} of {{ $labels.logDirectory }} on \
             {{ $labels.instance }} is free",
        description: "A log directory has less than 5% free space. Writes fail when the disk is full.",
    },
    Alert {
        name: "OttlaDiskFilling",
        severity: Severity::Warning,
        pending_for: "30m",
        expression: promql(
            "predict_linear(%[6h], 86400) < 0 and % / % < 0.4",
            &[&DIRECTORY_FREE, &DIRECTORY_FREE, &DIRECTORY_TOTAL],
        ),
        summary: "{{ $labels.logDirectory }} on {{ $labels.instance }} will be full within a day",
        description: "A disk is over 60% full. At the growth rate of the last six hours, it will fill up within a day.",
    },
    Alert {
        name: "OttlaRecordsDamaged",
        severity: Severity::Critical,
        pending_for: "0m",
        expression: promql("% > 0", &[&SCRUB_DAMAGED]),
        summary: "{{ $value }} partitions on {{ $labels.instance }} have corrupt records",
        description: "The background scrubber found corrupt records: data read from the disk differs from what was \
             written.",
    },
    Alert {
        name: "OttlaCompactionFailed",
        severity: Severity::Warning,
        pending_for: "15m",
        expression: promql("% > 0 or % > 0", &[&CLEANER_DEAD_THREADS, &UNCLEANABLE_PARTITIONS]),
        summary: "Log compaction has failed on {{ $labels.instance }}",
        description: "A log cleaner thread has crashed, or compaction of a partition has failed. The affected \
             compacted topics grow, usually until the node is restarted.",
    },
];

static TIERED_STORAGE: &[Alert] = &[
    Alert {
        name: "OttlaTieringStalled",
        severity: Severity::Warning,
        pending_for: "15m",
        expression: promql(
            "% > 900 or % > 0 or rate(%[10m]) > 0 or rate(%[10m]) > 0",
            &[&TIER_COPY_LAG, &TIER_STALE_PARTITIONS, &TIER_BACKUP_ERRORS, &TIER_IMPORT_ERRORS],
        ),
        summary: "{{ $labels.instance }} does not keep up with its work in remote storage",
        description: "A broker cannot copy segments as fast as they are written, or cannot read \
             __remote_log_metadata. Its disks fill up, because it keeps every segment that has no copy. Or \
             it fails to update the backup in the bucket, or a read-only topic.",
    },
    Alert {
        name: "OttlaRemoteReadsFail",
        severity: Severity::Critical,
        pending_for: "5m",
        expression: promql(
            "% > 0 or rate(%{topic=''}[5m]) > 0",
            &[&TIER_MISSING_OFFSETS, &REMOTE_FETCH_ERRORS],
        ),
        summary: "{{ $labels.instance }} cannot read records in remote storage",
        description: "The object store is unavailable, or objects or their metadata are missing or corrupt. \
             Consumers of these records retry and make no progress.",
    },
];

static SCHEMA_REGISTRY: &[Alert] = &[
    Alert {
        name: "OttlaSchemaRegistryStale",
        severity: Severity::Warning,
        pending_for: "2m",
        expression: promql("% > 0 or % > 0", &[&REGISTRY_STALE_TIME, &REGISTRY_UNREADABLE_RECORDS]),
        summary: "The schema registry on {{ $labels.instance }} may be missing schemas",
        description: "A broker cannot read _schemas to its end, so it serves only the schemas that it already knows. \
             Or it has skipped records of that topic that it cannot decode.",
    },
    Alert {
        name: "OttlaSchemaValidationStalled",
        severity: Severity::Warning,
        pending_for: "10m",
        expression: promql("rate(%[5m]) > 0", &[&SCHEMA_UNCHECKED_BATCHES]),
        summary: "{{ $labels.instance }} cannot validate the schemas of records for {{ $labels.topic }}",
        description: "A broker cannot validate produced batches in time, because validation is overloaded or _schemas \
             is unavailable. Producers retry and may time out; a topic that only counts accepts the batches unchecked.",
    },
];

static MIRRORS: &[Alert] = &[
    Alert {
        name: "OttlaMirrorStopped",
        severity: Severity::Critical,
        pending_for: "1m",
        expression: promql("sum by (job, mirror) (%{state='stopped'}) > 0", &[&MIRROR_PARTITIONS]),
        summary: "Mirror {{ $labels.mirror }} has stopped {{ $value }} partitions",
        description: "A mirror no longer copies some partitions, because the source has lost records, deleted the topic \
             or compacted it too far. The mirror may hold the only copy of those records.",
    },
    Alert {
        name: "OttlaMirrorBehind",
        severity: Severity::Warning,
        pending_for: "5m",
        expression: promql(
            "max by (job, mirror) (%) > 300 or max by (job, mirror) (%) > 0.5",
            &[&MIRROR_LAG_SECONDS, &MIRROR_STALE_RATIO],
        ),
        summary: "Mirror {{ $labels.mirror }} is behind its source",
        description: "A mirror is over five minutes behind, or behind for half of a compacted topic's \
             delete.retention.ms. A failover would lose the newer records.",
    },
    Alert {
        name: "OttlaMirrorSyncFails",
        severity: Severity::Warning,
        pending_for: "5m",
        expression: promql(
            "max by (job, mirror) (%) > 0 or max by (job, mirror) (%) > 300",
            &[&MIRROR_SYNC_FAILING, &MIRROR_OFFSETS_AGE],
        ),
        summary: "Mirror {{ $labels.mirror }} does not sync its topics or group offsets",
        description: "A mirror cannot copy new topics, configs, ACLs or group offsets. After a failover, consumers \
             would repeat more work.",
    },
    Alert {
        name: "OttlaMirrorMissesRecords",
        severity: Severity::Critical,
        pending_for: "0m",
        // A series that begins above 0, as after an outage, has no delta.
        expression: promql(
            "sum by (job, mirror) (%) > 0 unless sum by (job, mirror) (%) <= sum by (job, mirror) (% offset 1h) \
             or sum by (job, mirror) (%) > 0",
            &[
                &MIRROR_LOST_OFFSETS,
                &MIRROR_LOST_OFFSETS,
                &MIRROR_LOST_OFFSETS,
                &MIRROR_LATE_OFFSETS,
            ],
        ),
        summary: "Mirror {{ $labels.mirror }} lacks records of its source",
        description: "The source has deleted records before they were copied, or it has records that were written or \
             left behind when a topic was promoted.",
    },
];

static CLIENTS: &[Alert] = &[
    Alert {
        name: "OttlaGroupFallsBehind",
        severity: Severity::Warning,
        pending_for: "15m",
        expression: promql(
            "max by (job, consumergroup, topic) (%) > 300 \
             and sum by (job, consumergroup, topic) (deriv(%[15m])) > 0",
            &[&GROUP_LAG_SECONDS, &GROUP_LAG],
        ),
        summary: "Group {{ $labels.consumergroup }} is {{ $value | humanizeDuration }} behind on \
             {{ $labels.topic }}, and its lag is growing",
        description: "A consumer group is over five minutes behind on a topic, and its lag is growing. The consumers \
             are down or slower than the producers, and will miss any records that retention deletes first.",
    },
    Alert {
        name: "OttlaQueueFallsBehind",
        severity: Severity::Warning,
        pending_for: "15m",
        expression: promql(
            "sum by (job, consumergroup, topic) (%) > 2000 \
             and sum by (job, consumergroup, topic) (deriv(%[15m])) > 0",
            &[&SHARE_LAG, &SHARE_LAG],
        ),
        summary: "{{ $value }} records in {{ $labels.topic }} are waiting for share group \
             {{ $labels.consumergroup }}, and the lag is growing",
        description: "A share group's lag on a topic is over 2,000 records and growing. The group's members are slower \
             than the producers, or one record is blocking a share-partition.",
    },
    Alert {
        name: "OttlaDeadLettersLost",
        severity: Severity::Warning,
        pending_for: "0m",
        expression: promql("increase(%[15m]) > 0", &[&DEAD_LETTERS_LOST]),
        summary: "{{ $labels.instance }} has archived records without writing them to a dead letter topic",
        description: "Records were archived without being written to a share group's dead letter topic, because the \
             topic is missing or rejects them. See the node's log for the topic and the cause.",
    },
    Alert {
        name: "OttlaCoordinatorLoadFailed",
        severity: Severity::Critical,
        pending_for: "1m",
        expression: promql("% > 0", &[&COORDINATOR_FAILED_PARTITIONS]),
        summary: "The {{ $labels.coordinator }} coordinator on {{ $labels.instance }} failed to load {{ $value }} \
             partitions",
        description: "A coordinator cannot read a partition of its internal topic. The groups or transactional ids of \
             that partition are unavailable.",
    },
    Alert {
        name: "OttlaCoordinatorRecordsSkipped",
        severity: Severity::Warning,
        pending_for: "1m",
        expression: promql("% > 0", &[&COORDINATOR_SKIPPED_RECORDS]),
        summary: "The {{ $labels.coordinator }} coordinator on {{ $labels.instance }} skipped {{ $value }} records",
        description: "A coordinator could not decode or apply records of its internal topic. See the node's log for \
             the partition, the offsets and the reasons.",
    },
    Alert {
        name: "OttlaStreamsGroupNotReady",
        severity: Severity::Warning,
        pending_for: "10m",
        expression: promql("%{state='NotReady'} > 0", &[&STREAMS_GROUP_COUNT]),
        summary: "{{ $value }} streams groups on {{ $labels.instance }} have members but no tasks",
        description: "A streams group is in the NotReady state because a topic in its topology is missing or has the \
             wrong number of partitions.",
    },
    Alert {
        name: "OttlaRequestErrors",
        severity: Severity::Warning,
        pending_for: "10m",
        expression: promql(ERROR_RATIO, &[&ERRORS_TOTAL, &ERRORS_TOTAL]),
        summary: "{{ $value | humanizePercentage }} of {{ $labels.request }} requests to \
             {{ $labels.instance }} are failing",
        description: "Over 5% of the error codes in a node's responses for one API are failures. The most common \
             routine errors from leader changes and rebalances are not counted.",
    },
    Alert {
        name: "OttlaWritesSlow",
        severity: Severity::Warning,
        pending_for: "10m",
        expression: promql("%{request='Produce',quantile='0.99'} > 1000", &[&TOTAL_TIME]),
        summary: "p99 produce latency on {{ $labels.instance }} is {{ $value | humanize }} ms",
        description: "A broker's p99 produce latency exceeds one second, usually because its disk or a follower is \
             slow.",
    },
    Alert {
        name: "OttlaTransactionLost",
        severity: Severity::Warning,
        pending_for: "5m",
        expression: promql("% > 0", &[&LATE_TRANSACTIONS]),
        summary: "{{ $value }} partitions led by {{ $labels.instance }} have a hanging transaction",
        description: "A transaction is hanging: it is open but has written nothing for transaction.max.timeout.ms plus \
             five minutes. Consumers with isolation.level=read_committed cannot read past the transaction.",
    },
];

/// True if more than 5% of a node's requests of one type fail. Errors that occur in normal operation and that clients
/// handle are not counted.
const ERROR_RATIO: &str = "\
sum by (job, instance, request) (rate(%{error!~'NONE|NOT_LEADER_OR_FOLLOWER|FENCED_LEADER_EPOCH|\
UNKNOWN_LEADER_EPOCH|NOT_COORDINATOR|COORDINATOR_LOAD_IN_PROGRESS|REBALANCE_IN_PROGRESS|\
MEMBER_ID_REQUIRED|UNKNOWN_MEMBER_ID|ILLEGAL_GENERATION|FETCH_SESSION_ID_NOT_FOUND|\
INVALID_FETCH_SESSION_EPOCH|TOPIC_ALREADY_EXISTS|CONCURRENT_TRANSACTIONS|UNSTABLE_OFFSET_COMMIT'}[5m])) \
/ sum by (job, instance, request) (rate(%[5m])) > 0.05";

const fn promql(text: &'static str, metrics: &'static [&'static Definition]) -> Expression {
    Expression { text, metrics }
}
