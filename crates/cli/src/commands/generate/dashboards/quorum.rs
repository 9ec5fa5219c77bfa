//! The metadata quorum: leader, follower lag and commit latency.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, Good, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "quorum",
    title: "Ottla: metadata quorum",
    about: "Controllers and the metadata log. `ottla quorum describe` shows the current state.",
    choice: None,
    rows: &[
        Row { title: "Now", panels: NOW },
        Row { title: "Agreement", panels: AGREEMENT },
        Row { title: "Controller", panels: CONTROLLER },
        Row { title: "Broker registrations", panels: BROKERS },
    ],
};

static NOW: &[Panel] = &[
    Panel::number(
        "Leader",
        Good::From(0.0),
        "Node ID of the active controller. -1 means that there is none: start the controllers that are down.",
        &[query("", "max(%)", &[&RAFT_LEADER])],
    ),
    Panel::number(
        "Epoch",
        Good::Any,
        "Increases with each election. Rapid growth means frequent leader loss: check the network and disks.",
        &[query("", "max(%)", &[&RAFT_EPOCH])],
    ),
    Panel::number(
        "Voters",
        Good::From(1.0),
        "A majority of the voters must be up. Three voters tolerate one failure and five tolerate two; an even \
         number tolerates no more than the odd number below it.",
        &[query("", "max(%)", &[&RAFT_VOTERS])],
    ),
    Panel::number(
        "Distinct metadata hashes",
        Good::Below(2.0),
        "Number of different metadata hashes across the nodes. More than 1 is normal for a moment. If it \
         persists, a node is lagging or has diverged; `ottla metadata hash` shows which nodes differ.",
        &[query("", "count(count_values('hash', %))", &[&METADATA_HASH])],
    ),
];

static AGREEMENT: &[Panel] = &[
    Panel::lines(
        "Raft state",
        "short",
        "There should be one leader. A node that stays in the candidate or prospective state cannot reach the \
         others.",
        &[query("{{instance}} {{current_state}}", "%", &[&RAFT_STATE])],
    ),
    Panel::lines(
        "Metadata lag",
        "short",
        "Lag of each node, in metadata records. If it grows, the node cannot reach the leader or its disk is \
         too slow, and it serves stale metadata to clients.",
        &[query("{{instance}}", "scalar(max(%)) - %", &[&RAFT_LOG_END_OFFSET, &RAFT_LOG_END_OFFSET])],
    ),
    Panel::lines(
        "Elections",
        "short",
        "Leader changes seen by each node. Each one briefly blocks metadata changes; several per hour without a \
         restart indicate a slow disk or network.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&NEW_CONTROLLERS])],
    ),
    Panel::lines(
        "Commit latency",
        "ms",
        "Time until a majority has written a change to disk. Above 100 ms, the controllers' disks are too slow \
         or too busy.",
        &[
            query("{{instance}} mean", "% >= 0", &[&RAFT_COMMIT_LATENCY_AVG]),
            query("{{instance}} max", "% >= 0", &[&RAFT_COMMIT_LATENCY_MAX]),
        ],
    )
    .good(Good::Below(100.0)),
    Panel::lines(
        "Metadata records",
        "cps",
        "Records appended by the leader. A few are normal; thousands over a long period mean that a client is \
         continuously creating topics or changing configs.",
        &[query("{{instance}}", "%", &[&RAFT_APPEND_RATE])],
    ),
    Panel::lines(
        "Raft thread idle ratio",
        "percentunit",
        "Below 30%, the node is too busy to also run a controller: use dedicated controller machines.",
        &[query("{{instance}}", "%", &[&RAFT_IDLE])],
    )
    .good(Good::From(0.3)),
];

static CONTROLLER: &[Panel] = &[
    Panel::lines(
        "Requests",
        "reqps",
        "Request rate of the active controller.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&CONTROLLER_REQUESTS])],
    ),
    Panel::lines(
        "Request queue time",
        "ms",
        "99th percentile. If it grows with the request rate, the controller is overloaded.",
        &[query("{{instance}}", "%{quantile='0.99'}", &[&CONTROLLER_QUEUE_TIME])],
    ),
    Panel::lines(
        "Request processing time",
        "ms",
        "99th percentile, excluding the commit. High in clusters with very many partitions.",
        &[query("{{instance}}", "%{quantile='0.99'}", &[&CONTROLLER_PROCESSING_TIME])],
    ),
];

static BROKERS: &[Panel] = &[
    Panel::lines(
        "Registration",
        "short",
        "30 is active, 20 is in controlled shutdown, 10 is fenced. A fenced broker leads no partitions: start \
         it, or find out why it cannot reach the controller.",
        &[query("broker {{broker}}", "max by (broker) (%)", &[&BROKER_REGISTRATION_STATE])],
    ),
    Panel::lines(
        "Time since last heartbeat",
        "ms",
        "A broker that sends no heartbeat for broker.session.timeout.ms is fenced.",
        &[query("broker {{broker}}", "max by (broker) (%)", &[&SINCE_HEARTBEAT])],
    ),
    Panel::lines(
        "Expired sessions",
        "short",
        "Brokers that were fenced because of missed heartbeats. Unless they were stopped, they are hung or the \
         network is faulty.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&EXPIRED_SESSIONS])],
    ),
];
