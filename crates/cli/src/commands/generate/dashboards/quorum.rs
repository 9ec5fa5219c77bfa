//! The metadata quorum: leader, follower lag and commit latency.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, HealthyRange, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "quorum",
    title: "Ottla: metadata quorum",
    description: "Controllers and the metadata log. `ottla quorum describe` shows the current state.",
    variable: None,
    rows: &[
        Row { title: "Status", panels: STATUS },
        Row { title: "Raft", panels: RAFT },
        Row { title: "Controller", panels: CONTROLLER },
        Row { title: "Broker registrations", panels: BROKERS },
    ],
};

static STATUS: &[Panel] = &[
    Panel::stat(
        "Leader",
        HealthyRange::AtLeast(0.0),
        "Node ID of the active controller. -1 means that there is none: start the controllers that are down.",
        &[query("", "max(%)", &[&RAFT_LEADER])],
    ),
    Panel::stat(
        "Epoch",
        HealthyRange::Any,
        "Current leader epoch of the metadata quorum, which increases with each election. Rapid growth means frequent \
         leader loss: check the network and disks.",
        &[query("", "max(%)", &[&RAFT_EPOCH])],
    ),
    Panel::stat(
        "Voters",
        HealthyRange::AtLeast(1.0),
        "Number of voters in the metadata quorum. A majority of the voters must be up. Three voters tolerate one \
         failure and five tolerate two; an even number tolerates no more than the odd number below it.",
        &[query("", "max(%)", &[&RAFT_VOTERS])],
    ),
    Panel::stat(
        "Distinct metadata hashes",
        HealthyRange::Below(2.0),
        "Number of different metadata hashes across the nodes; nodes that have applied the same records have the same \
         hash. A count above 1 is normal for a moment. If the count stays above 1, a node is lagging or has diverged; \
         `ottla metadata hash` shows which nodes differ.",
        &[query("", "count(count_values('hash', %))", &[&METADATA_HASH])],
    ),
];

static RAFT: &[Panel] = &[
    Panel::time_series(
        "Raft state",
        "short",
        "Role of each node in the metadata quorum. There should be one leader. A node that stays in the candidate or \
         prospective state cannot reach the others.",
        &[query("{{instance}} {{current_state}}", "%", &[&RAFT_STATE])],
    ),
    Panel::time_series(
        "Metadata lag",
        "short",
        "Number of records by which each node's metadata log is behind the most up-to-date node. Growing lag means \
         that the node cannot reach the leader or has a slow disk. A lagging node serves stale metadata to clients.",
        &[query("{{instance}}", "scalar(max(%)) - %", &[&RAFT_LOG_END_OFFSET, &RAFT_LOG_END_OFFSET])],
    ),
    Panel::time_series(
        "Elections",
        "short",
        "Number of active controller changes that each node saw per interval. Each election briefly blocks metadata \
         changes; several elections per hour without a restart indicate a slow disk or network.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&NEW_CONTROLLERS])],
    ),
    Panel::time_series(
        "Commit latency",
        "ms",
        "Mean and maximum time to commit a metadata record, which requires a majority of the voters to write it to \
         disk. Above 100 ms, the controllers' disks are too slow or too busy.",
        &[
            query("{{instance}} mean", "% >= 0", &[&RAFT_COMMIT_LATENCY_AVG]),
            query("{{instance}} max", "% >= 0", &[&RAFT_COMMIT_LATENCY_MAX]),
        ],
    )
    .with_healthy_range(HealthyRange::Below(100.0)),
    Panel::time_series(
        "Metadata records",
        "cps",
        "Metadata records that the quorum leader appends per second. A few per second are normal; a sustained rate in \
         the thousands means that a client is continuously creating topics or changing configs.",
        &[query("{{instance}}", "%", &[&RAFT_APPEND_RATE])],
    ),
    Panel::time_series(
        "Raft thread idle ratio",
        "percentunit",
        "Fraction of time that each node's Raft thread is idle. Below 30%, the node is too busy to also run a \
         controller: use dedicated controller machines.",
        &[query("{{instance}}", "%", &[&RAFT_IDLE])],
    )
    .with_healthy_range(HealthyRange::AtLeast(0.3)),
];

static CONTROLLER: &[Panel] = &[
    Panel::time_series(
        "Requests",
        "reqps",
        "Request rate of the active controller.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&CONTROLLER_REQUESTS])],
    ),
    Panel::time_series(
        "Request queue time",
        "ms",
        "99th percentile of the time that a request waits in the controller's queue. If the queue time grows with the \
         request rate, the controller is overloaded.",
        &[query("{{instance}}", "%{quantile='0.99'}", &[&CONTROLLER_QUEUE_TIME])],
    ),
    Panel::time_series(
        "Request processing time",
        "ms",
        "99th percentile of the time that the controller takes to process a request, excluding the commit. Processing \
         takes longer in clusters with very many partitions.",
        &[query("{{instance}}", "%{quantile='0.99'}", &[&CONTROLLER_PROCESSING_TIME])],
    ),
];

static BROKERS: &[Panel] = &[
    Panel::time_series(
        "Registration",
        "short",
        "Registration state of each broker: 30 is active, 20 is in controlled shutdown, 10 is fenced. A fenced broker \
         leads no partitions: start it, or find out why it cannot reach the controller.",
        &[query("broker {{broker}}", "max by (broker) (%)", &[&BROKER_REGISTRATION_STATE])],
    ),
    Panel::time_series(
        "Time since last heartbeat",
        "ms",
        "Time since the active controller last received a heartbeat from each broker, capped at the session timeout. A \
         broker that sends no heartbeat for broker.session.timeout.ms is fenced.",
        &[query("broker {{broker}}", "max by (broker) (%)", &[&SINCE_HEARTBEAT])],
    ),
    Panel::time_series(
        "Expired sessions",
        "short",
        "Number of times per interval that the controller fenced a broker because its heartbeats timed out. Unless the \
         broker was stopped, the broker is hung or the network is faulty.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&EXPIRED_SESSIONS])],
    ),
];
