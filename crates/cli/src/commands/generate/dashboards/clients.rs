//! Requests of clients, their duration and their errors.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "clients",
    title: "Ottla: clients and requests",
    about: "Requests of clients, their duration and their errors.",
    choice: None,
    rows: &[
        Row { title: "Connections", panels: CONNECTIONS },
        Row { title: "Requests", panels: REQUESTS },
        Row { title: "Time", panels: TIME },
        Row { title: "Limits", panels: LIMITS },
    ],
};

static CONNECTIONS: &[Panel] = &[
    Panel::lines(
        "Open connections",
        "short",
        "Uneven: clients know only some of the brokers. Growing steadily: a client opens new connections \
        without closing old ones.",
        &[query("{{instance}}", "sum by (instance) (%)", &[&CONNECTION_COUNT])],
    ),
    Panel::lines(
        "Connections opened and closed",
        "cps",
        "Many per second: clients connect for each record, or are refused and retry. With TLS this \
        uses much CPU time.",
        &[
            query(
                "{{instance}} opened",
                "sum by (instance) (rate(%[$__rate_interval]))",
                &[&CONNECTIONS_OPENED],
            ),
            query(
                "{{instance}} closed",
                "sum by (instance) (rate(%[$__rate_interval]))",
                &[&CONNECTIONS_CLOSED],
            ),
        ],
    ),
    Panel::lines(
        "Authentications",
        "cps",
        "Failures: a client has outdated credentials, or someone is guessing passwords. The node's log names the user.",
        &[
            query(
                "{{listener}} successful",
                "sum by (listener) (rate(%[$__rate_interval]))",
                &[&SUCCESSFUL_AUTHENTICATIONS],
            ),
            query(
                "{{listener}} failed",
                "sum by (listener) (rate(%[$__rate_interval]))",
                &[&FAILED_AUTHENTICATIONS],
            ),
            query(
                "{{listener}} failed to re-authenticate",
                "sum by (listener) (rate(%[$__rate_interval]))",
                &[&FAILED_REAUTHENTICATIONS],
            ),
        ],
    ),
    Panel::lines(
        "Clients that send their own metrics",
        "short",
        "Clients that match a subscription of kafka-client-metrics; their metrics are at /metrics.",
        &[query("{{instance}}", "%", &[&CLIENT_INSTANCES])],
    ),
];

static REQUESTS: &[Panel] = &[
    Panel::lines(
        "Requests",
        "reqps",
        "By type. Very many small Produce requests: let producers wait a moment for more records \
         (linger.ms).",
        &[query("{{request}}", "sum by (request) (rate(%[$__rate_interval]))", &[&REQUESTS_TOTAL])],
    ),
    Panel::lines(
        "Errors",
        "cps",
        "By type of request and error. NOT_LEADER_OR_FOLLOWER, NOT_COORDINATOR and \
        REBALANCE_IN_PROGRESS are normal for a short time; if errors persist, look at the \
         client.",
        &[query(
            "{{request}} {{error}}",
            "sum by (request, error) (rate(%{error!='NONE'}[$__rate_interval]))",
            &[&ERRORS_TOTAL],
        )],
    ),
    Panel::lines(
        "Size of requests",
        "bytes",
        "Mean size by type of request.",
        &[query(
            "{{request}}",
            "sum by (request) (rate(%_sum[$__rate_interval])) / \
             sum by (request) (rate(%_count[$__rate_interval])) >= 0",
            &[&REQUEST_BYTES, &REQUEST_BYTES],
        )],
    ),
];

static TIME: &[Panel] = &[
    Panel::lines(
        "Slowest writes",
        "ms",
        "99th percentile of the time of a Produce request. It includes a sync to disk and, \
        with acks=all, the wait for the slowest in-sync follower: the next panel shows the parts.",
        &[query("{{instance}}", "%{request='Produce',quantile='0.99'}", &[&TOTAL_TIME])],
    ),
    Panel::lines(
        "Parts of a write",
        "ms",
        "Mean times. If the work in the node takes long, its CPU is busy; if waiting does, disk or followers are slow.",
        &[
            query("waits to begin", PART, &[&QUEUE_TIME, &QUEUE_TIME]),
            query("works", PART, &[&LOCAL_TIME, &LOCAL_TIME]),
            query("waits for disk and followers", PART, &[&REMOTE_TIME, &REMOTE_TIME]),
            query("throttled by quotas", PART, &[&THROTTLE_TIME, &THROTTLE_TIME]),
        ],
    ),
    Panel::lines(
        "Slowest reads",
        "ms",
        "99th percentile of the time of a consumer's Fetch request. Up to fetch.max.wait.ms is normal: \
        the request waits for new records.",
        &[query("{{instance}}", "%{request='FetchConsumer',quantile='0.99'}", &[&TOTAL_TIME])],
    ),
];

const PART: &str = "sum(rate(%_sum{request='Produce'}[$__rate_interval])) / \
                    sum(rate(%_count{request='Produce'}[$__rate_interval])) >= 0";

static LIMITS: &[Panel] = &[
    Panel::lines(
        "Quotas in use",
        "percentunit",
        "Used share of the quotas of clients. At 1 clients are throttled: as intended, or because the quota \
        is too small. `ottla quota top` shows the details.",
        &[query(
            "{{resource}} {{user}} {{clientId}}",
            "max by (resource, user, clientId) (%)",
            &[&QUOTA_USED],
        )],
    ),
    Panel::lines(
        "Throttled by quotas",
        "ms",
        "99th percentile of the throttle time, by type of request. Above 0 a quota limits clients: `ottla quota \
        list` shows all quotas.",
        &[query("{{request}}", "max by (request) (%{quantile='0.99'})", &[&THROTTLE_TIME])],
    ),
    Panel::lines(
        "Memory for requests",
        "percentunit",
        "Used share of the memory for requests of all connections. Near 1, the node reads no more requests \
        until others are done.",
        &[query(
            "{{instance}}",
            "% / (% + %)",
            &[&MEMORY_POOL_USED, &MEMORY_POOL_USED, &MEMORY_POOL_AVAILABLE],
        )],
    ),
    Panel::lines(
        "Requests that wait",
        "short",
        "Produce waits for followers, Fetch for new records.",
        &[query("{{instance}} {{delayedOperation}}", "%", &[&PURGATORY_SIZE])],
    ),
];
