//! The table of alerts. Each alert has a page in `docs/runbook`.
//!
//! Each cluster is a Prometheus job of its own, so `by (job)` groups by cluster.

use ottla_metrics::Definition;
use ottla_metrics::table::*;

use super::expression::Expression;

/// A group of related alerts.
pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) alerts: &'static [Alert],
}

/// An alert, and the expression that triggers it.
pub(super) struct Alert {
    /// Name of the alert and of its page.
    pub(super) name: &'static str,
    pub(super) severity: Severity,
    /// How long the expression must be true before the alert fires.
    pub(super) wait: &'static str,
    pub(super) expression: Expression,
    pub(super) summary: &'static str,
    pub(super) description: &'static str,
}

#[derive(Clone, Copy)]
pub(super) enum Severity {
    /// Clients are affected or records are in danger; act now.
    Critical,
    /// Clients or records will be affected soon; act today.
    Warning,
}

pub(super) static ALL: &[Group] = &[
    Group { name: "ottla-cluster", alerts: CLUSTER },
    Group { name: "ottla-partitions", alerts: PARTITIONS },
    Group { name: "ottla-disks", alerts: DISKS },
    Group { name: "ottla-clients", alerts: CLIENTS },
];

static CLUSTER: &[Alert] = &[
    Alert {
        name: "OttlaNodeDown",
        severity: Severity::Critical,
        wait: "2m",
        // Only jobs that had an Ottla node within the last day.
        expression: promql(
            "up == 0 and on (job) count by (job) (last_over_time(%[1d]))",
            &[&METADATA_HASH],
        ),
        summary: "Node {{ $labels.instance }} does not answer",
        description: "Prometheus cannot read its metrics: it is down, hangs or cannot be reached.",
    },
    Alert {
        name: "OttlaActiveControllers",
        severity: Severity::Critical,
        wait: "1m",
        expression: promql("sum by (job) (%) != 1", &[&ACTIVE_CONTROLLERS]),
        summary: "{{ $labels.job }} has {{ $value }} active controllers instead of 1",
        description: "Without one nothing can be created or moved, and no partition gets a new leader.",
    },
    Alert {
        name: "OttlaQuorumWithoutLeader",
        severity: Severity::Critical,
        wait: "1m",
        expression: promql("% < 0", &[&RAFT_LEADER]),
        summary: "{{ $labels.instance }} knows no leader of the metadata quorum",
        description: "No majority of controllers is up, or this node cannot reach it.",
    },
    Alert {
        name: "OttlaMetadataBehind",
        severity: Severity::Warning,
        wait: "5m",
        expression: promql(
            "max by (job) (%) - on (job) group_right () % > 500",
            &[&RAFT_LOG_END_OFFSET, &RAFT_LOG_END_OFFSET],
        ),
        summary: "{{ $labels.instance }} lacks {{ $value }} metadata records",
        description: "It does not keep up with the quorum: what it tells clients is old, and a voter \
                      that is behind cannot replace the leader.",
    },
    Alert {
        name: "OttlaBrokerFenced",
        severity: Severity::Warning,
        wait: "5m",
        expression: promql("max by (job, broker) (%) == 10", &[&BROKER_REGISTRATION_STATE]),
        summary: "Broker {{ $labels.broker }} of {{ $labels.job }} is fenced",
        description: "The controller does not hear of it, so it leads no partitions.",
    },
    Alert {
        name: "OttlaOpenFiles",
        severity: Severity::Warning,
        wait: "10m",
        // Other programs have metrics with the same names.
        expression: promql(
            "% / % > 0.8 and on (job, instance) %",
            &[&PROCESS_OPEN_FDS, &PROCESS_MAX_FDS, &METADATA_HASH],
        ),
        summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files",
        description: "At the limit it refuses clients and cannot open segments.",
    },
    Alert {
        name: "OttlaCertificateExpires",
        severity: Severity::Warning,
        wait: "1h",
        expression: promql("% - time() < 14 * 86400", &[&CERTIFICATE_EXPIRES]),
        summary: "The certificate of {{ $labels.listener }} of {{ $labels.instance }} expires in \
                  {{ $value | humanizeDuration }}",
        description: "Clients refuse a node whose certificate has expired, and so do other nodes.",
    },
    Alert {
        name: "OttlaAuthenticationFailures",
        severity: Severity::Warning,
        wait: "15m",
        expression: promql("60 * rate(%[5m]) > 1", &[&FAILED_AUTHENTICATIONS]),
        summary: "{{ $labels.listener }} of {{ $labels.instance }} rejects {{ $value | humanize }} authentications per minute",
        description: "A client has outdated credentials, or someone is guessing passwords.",
    },
    Alert {
        name: "OttlaSeriesDropped",
        severity: Severity::Warning,
        wait: "15m",
        expression: promql("% > 0", &[&DROPPED_SERIES]),
        summary: "{{ $labels.instance }} does not show {{ $value }} series",
        description: "A metric has more series than a node shows: dashboards and alerts miss some.",
    },
];

static PARTITIONS: &[Alert] = &[
    Alert {
        name: "OttlaPartitionsOffline",
        severity: Severity::Critical,
        wait: "1m",
        expression: promql("max by (job) (%) > 0", &[&OFFLINE_PARTITIONS]),
        summary: "{{ $value }} partitions of {{ $labels.job }} have no leader",
        description: "Clients cannot read or write them.",
    },
    Alert {
        name: "OttlaPartitionsUnderMinIsr",
        severity: Severity::Critical,
        wait: "1m",
        expression: promql("% > 0", &[&UNDER_MIN_ISR]),
        summary: "{{ $value }} partitions led by {{ $labels.instance }} refuse writes",
        description: "They have fewer in-sync replicas than min.insync.replicas, so that writes with \
                      acks=all fail.",
    },
    Alert {
        name: "OttlaPartitionsUnderReplicated",
        severity: Severity::Warning,
        wait: "10m",
        expression: promql("% > 0", &[&UNDER_REPLICATED_PARTITIONS]),
        summary: "{{ $value }} partitions led by {{ $labels.instance }} lack replicas",
        description: "Some followers are down or cannot keep up: the next failure may hurt.",
    },
    Alert {
        name: "OttlaUncleanElection",
        severity: Severity::Critical,
        wait: "0m",
        // After a long outage the counter's first sample may already have the election.
        expression: promql(
            "increase(%[15m]) > 0 or % > 0 and on (job, instance) time() - % < 900",
            &[&LEADERS_WITH_LOSSES, &LEADERS_WITH_LOSSES, &PROCESS_START_TIME],
        ),
        summary: "{{ $labels.instance }} leads partitions that may lack committed records",
        description: "Records that were acknowledged may be lost.",
    },
    Alert {
        name: "OttlaFollowerStopped",
        severity: Severity::Warning,
        wait: "5m",
        expression: promql("% > 0 or % > 0", &[&FETCHER_FAILED, &FETCHER_DEAD]),
        summary: "{{ $labels.instance }} has stopped following partitions",
        description: "A log failed under a follower, or a fetcher ended by a fault.",
    },
];

static DISKS: &[Alert] = &[
    Alert {
        name: "OttlaLogDirectoryOffline",
        severity: Severity::Critical,
        wait: "0m",
        expression: promql("% > 0", &[&LOG_DIRECTORY_OFFLINE]),
        summary: "{{ $labels.logDirectory }} of {{ $labels.instance }} has failed",
        description: "The replicas on it are gone until the disk is replaced.",
    },
    Alert {
        name: "OttlaDiskFull",
        severity: Severity::Critical,
        wait: "5m",
        expression: promql("% / % < 0.05", &[&DIRECTORY_FREE, &DIRECTORY_TOTAL]),
        summary: "{{ $value | humanizePercentage }} of {{ $labels.logDirectory }} of \
                  {{ $labels.instance }} is free",
        description: "A full disk refuses writes.",
    },
    Alert {
        name: "OttlaDiskFilling",
        severity: Severity::Warning,
        wait: "30m",
        expression: promql(
            "predict_linear(%[6h], 86400) < 0 and % / % < 0.4",
            &[&DIRECTORY_FREE, &DIRECTORY_FREE, &DIRECTORY_TOTAL],
        ),
        summary: "{{ $labels.logDirectory }} of {{ $labels.instance }} is full within a day",
        description: "If it goes on as in the last hours.",
    },
    Alert {
        name: "OttlaRecordsDamaged",
        severity: Severity::Critical,
        wait: "0m",
        expression: promql("% > 0", &[&SCRUB_DAMAGED]),
        summary: "{{ $value }} partitions of {{ $labels.instance }} have damaged records",
        description: "The disk does not give back what was written to it.",
    },
    Alert {
        name: "OttlaCompactionFailed",
        severity: Severity::Warning,
        wait: "15m",
        expression: promql("% > 0 or % > 0", &[&CLEANER_DEAD_THREADS, &UNCLEANABLE_PARTITIONS]),
        summary: "{{ $labels.instance }} does not compact everything",
        description: "Compacted topics grow until the node is started again.",
    },
];

static CLIENTS: &[Alert] = &[
    Alert {
        name: "OttlaGroupFallsBehind",
        severity: Severity::Warning,
        wait: "15m",
        expression: promql(
            "max by (job, consumergroup, topic) (%) > 300 \
             and sum by (job, consumergroup, topic) (deriv(%[15m])) > 0",
            &[&GROUP_LAG_SECONDS, &GROUP_LAG],
        ),
        summary: "Group {{ $labels.consumergroup }} is {{ $value | humanizeDuration }} behind in \
                  {{ $labels.topic }}, and more and more",
        description: "Its consumers are down or slower than the producers. Records that retention \
                      removes before they are read are missed.",
    },
    Alert {
        name: "OttlaQueueFallsBehind",
        severity: Severity::Warning,
        wait: "15m",
        expression: promql(
            "sum by (job, consumergroup, topic) (%) > 2000 \
             and sum by (job, consumergroup, topic) (deriv(%[15m])) > 0",
            &[&SHARE_LAG, &SHARE_LAG],
        ),
        summary: "{{ $value }} records of {{ $labels.topic }} wait for share group \
                  {{ $labels.consumergroup }}, and more and more",
        description: "Its members are slower than the producers, or one record holds up a partition.",
    },
    Alert {
        name: "OttlaDeadLettersLost",
        severity: Severity::Warning,
        wait: "0m",
        expression: promql("increase(%[15m]) > 0", &[&DEAD_LETTERS_LOST]),
        summary: "{{ $labels.instance }} has given up records without their dead letters",
        description: "A group's dead letter topic is missing or refuses them; the node's log says which and why.",
    },
    Alert {
        name: "OttlaStreamsGroupNotReady",
        severity: Severity::Warning,
        wait: "10m",
        expression: promql("%{state='NotReady'} > 0", &[&STREAMS_GROUP_COUNT]),
        summary: "{{ $value }} streams groups of {{ $labels.instance }} have members and no tasks",
        description: "A topic of their topology is missing, or has the wrong number of partitions.",
    },
    Alert {
        name: "OttlaRequestErrors",
        severity: Severity::Warning,
        wait: "10m",
        expression: promql(ERROR_SHARE, &[&ERRORS_TOTAL, &ERRORS_TOTAL]),
        summary: "{{ $value | humanizePercentage }} of {{ $labels.request }} requests to \
                  {{ $labels.instance }} fail",
        description: "What moves with leaders and members is not counted.",
    },
    Alert {
        name: "OttlaWritesSlow",
        severity: Severity::Warning,
        wait: "10m",
        expression: promql("%{request='Produce',quantile='0.99'} > 1000", &[&TOTAL_TIME]),
        summary: "Writes to {{ $labels.instance }} take {{ $value | humanize }} ms",
        description: "One in a hundred takes longer: the disk is slow, or a follower.",
    },
    Alert {
        name: "OttlaTransactionLost",
        severity: Severity::Warning,
        wait: "5m",
        expression: promql("% > 0", &[&LATE_TRANSACTIONS]),
        summary: "{{ $value }} partitions led by {{ $labels.instance }} have a transaction without \
                  an end",
        description: "Consumers that read what is committed wait behind it.",
    },
];

/// Share of requests with errors, without those that occur in normal operation and that clients handle.
const ERROR_SHARE: &str = "\
sum by (job, instance, request) (rate(%{error!~'NONE|NOT_LEADER_OR_FOLLOWER|FENCED_LEADER_EPOCH|\
UNKNOWN_LEADER_EPOCH|NOT_COORDINATOR|COORDINATOR_LOAD_IN_PROGRESS|REBALANCE_IN_PROGRESS|\
MEMBER_ID_REQUIRED|UNKNOWN_MEMBER_ID|ILLEGAL_GENERATION|FETCH_SESSION_ID_NOT_FOUND|\
INVALID_FETCH_SESSION_EPOCH|TOPIC_ALREADY_EXISTS'}[5m])) \
/ sum by (job, instance, request) (rate(%[5m])) > 0.05";

const fn promql(text: &'static str, metrics: &'static [&'static Definition]) -> Expression {
    Expression { text, metrics }
}
