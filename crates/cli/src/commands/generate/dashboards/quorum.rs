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
        "Increases with each election. Rapid growth means frequent leader loss: check the network and disks.",
        &[query("", "max(%)", &[&RAFT_EPOCH])],
    ),
    Panel::stat(
        "Voters",
        HealthyRange::AtLeast(1.0),
        "A majority of the voters must be up. Three voters tolerate one failure and five tolerate two; an even \
         number tolerates no more than the odd number below it.",
        &[query("", "max(%)", &[&RAFT_VOTERS])],
    ),
    Panel::stat(
        "Distinct metadata hashes",
        HealthyRange::Below(2.0),
        "Number of different metadata hashes across the nodes. More than 1 is normal for a moment. If it \
         persists, a node is lagging or has diverged; `ottla metadata hash` shows which nodes differ.",
        &[query("", "count(count_values('hash', %))", &[&METADATA_HASH])],
    ),
];

static RAFT: &[Panel] = &[
    Panel::time_series(
        "Raft state",
        "short",
        "There should be one leader. A node that stays in the candidate or prospective state cannot reach the \
         others.",
        &[query("{{instance}} {{current_state}}", "%", &[&RAFT_STATE])],
    ),
    Panel::time_series(
        "Metadata lag",
        "short",
        "Lag of each node, in metadata records. If it grows, the node cannot reach the leader or its disk is \
         too slow, and it serves stale metadata to clients.",
        &[query("{{instance}}", "scalar(max(%)) - %", &[&RAFT_LOG_END_OFFSET, &RAFT_LOG_END_OFFSET])],
    ),
    Panel::time_series(
        "Elections",
        "short",
        "Leader changes seen by each node. Each one briefly blocks metadata changes; several per hour without a \
         restart indicate a slow disk or network.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&NEW_CONTROLLERS])],
    ),
    Panel::time_series(
        "Commit latency",
        "ms",
        "Time until a majority has written a change to disk. Above 100 ms, the controllers' disks are too slow \
         or too busy.",
        &[
            query("{{instance}} mean", "% >= 0", &[&RAFT_COMMIT_LATENCY_AVG]),
            query("{{instance}} max", "% >= 0", &[&RAFT_COMMIT_LATENCY_MAX]),
        ],
    )
    .healthy_range(HealthyRange::Below(100.0)),
    Panel::time_series(
        "Metadata records",
        "cps",
        "Records appended by the leader. A few are normal; thousands over a long period mean that a client is \
         continuously creating topics or changing configs.",
        &[query("{{instance}}", "%", &[&RAFT_APPEND_RATE])],
    ),
    Panel::time_series(
        "Raft thread idle ratio",
        "percentunit",
        "Below 30%, the node is too busy to also run a controller: use dedicated controller machines.",
        &[query("{{instance}}", "%", &[&RAFT_IDLE])],
    )
    .healthy_range(HealthyRange::AtLeast(0.3)),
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
        "99th percentile. If it grows with the request rate, the controller is overloaded.",
        &[query("{{instance}}", "%{quantile='0.99'}", &[&CONTROLLER_QUEUE_TIME])],
    ),
    Panel::time_series(
        "Request processing time",
        "ms",
        "99th percentile, excluding the commit. High in clusters with very many partitions.",
        &[query("{{instance}}", "%{quantile='0.99'}", &[&CONTROLLER_PROCESSING_TIME])],
    ),
];

static BROKERS: &[Panel] = &[
    Panel::time_series(
        "Registration",
        "short",
        "30 is active, 20 is in controlled shutdown, 10 is fenced. A fenced broker leads no partitions: start \
         it, or find out why it cannot reach the controller.",
        &[query("broker {{broker}}", "max by (broker) (%)", &[&BROKER_REGISTRATION_STATE])],
    ),
    Panel::time_series(
        "Time since last heartbeat",
        "ms",
        "A broker that sends no heartbeat for broker.session.timeout.ms is fenced.",
        &[query("broker {{broker}}", "max by (broker) (%)", &[&SINCE_HEARTBEAT])],
    ),
    Panel::time_series(
        "Expired sessions",
        "short",
        "Brokers that were fenced because of missed heartbeats. Unless they were stopped, they are hung or the \
         network is faulty.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&EXPIRED_SESSIONS])],
    ),
];
