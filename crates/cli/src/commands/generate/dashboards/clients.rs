//! Client request rates, latencies and errors.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "clients",
    title: "Ottla: clients and requests",
    description: "Client request rates, latencies and errors.",
    variable: None,
    rows: &[
        Row { title: "Connections", panels: CONNECTIONS },
        Row { title: "Requests", panels: REQUESTS },
        Row { title: "Latency", panels: LATENCY },
        Row { title: "Quotas and memory", panels: LIMITS },
        Row { title: "Schema registry", panels: SCHEMA_REGISTRY },
    ],
};

static CONNECTIONS: &[Panel] = &[
    Panel::time_series(
        "Open connections",
        "short",
        "Number of open connections on each node. An uneven distribution means that clients connect to only some of \
         the brokers. Steady growth means that a client is leaking connections.",
        &[query("{{instance}}", "sum by (instance) (%)", &[&CONNECTION_COUNT])],
    ),
    Panel::time_series(
        "Connections opened and closed",
        "cps",
        "Connections opened and closed per second on each node. A high rate means that clients connect for each \
         record, or are rejected and retry. With TLS, opening connections is CPU-intensive.",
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
    Panel::time_series(
        "Authentications",
        "cps",
        "Successful and failed authentications per second, by listener. Failures mean that a client has outdated \
         credentials, or that someone is guessing passwords. The node's log names the user.",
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
    Panel::time_series(
        "Clients pushing metrics",
        "short",
        "Number of recently active clients that requested a metrics subscription (KIP-714) from each node. Clients that \
         match a kafka-client-metrics subscription push their metrics, which the node exposes at /metrics.",
        &[query("{{instance}}", "%", &[&CLIENT_INSTANCES])],
    ),
];

static REQUESTS: &[Panel] = &[
    Panel::time_series(
        "Requests",
        "reqps",
        "Request rate by type. If there are many small Produce requests, increase linger.ms so that producers \
         batch more.",
        &[query("{{request}}", "sum by (request) (rate(%[$__rate_interval]))", &[&REQUESTS_TOTAL])],
    ),
    Panel::time_series(
        "Errors",
        "cps",
        "Error rate by request type and error code. NOT_LEADER_OR_FOLLOWER, NOT_COORDINATOR and \
         REBALANCE_IN_PROGRESS are normal for a short time; if errors persist, check the client.",
        &[query(
            "{{request}} {{error}}",
            "sum by (request, error) (rate(%{error!='NONE'}[$__rate_interval]))",
            &[&ERRORS_TOTAL],
        )],
    ),
    Panel::time_series(
        "Request size",
        "bytes",
        "Mean request size, by request type.",
        &[query(
            "{{request}}",
            "sum by (request) (rate(%_sum[$__rate_interval])) / \
             sum by (request) (rate(%_count[$__rate_interval])) >= 0",
            &[&REQUEST_BYTES, &REQUEST_BYTES],
        )],
    ),
];

static LATENCY: &[Panel] = &[
    Panel::time_series(
        "Produce latency (p99)",
        "ms",
        "99th percentile of the total time of Produce requests. Includes the fsync and, with acks=all, the wait \
         for the slowest in-sync follower; the next panel shows a breakdown.",
        &[query("{{instance}}", "%{request='Produce',quantile='0.99'}", &[&TOTAL_TIME])],
    ),
    Panel::time_series(
        "Produce latency breakdown",
        "ms",
        "Mean time that a Produce request spends in each phase. Long processing time means that the node's CPU is \
         busy; long remote time means that the disk or the followers are slow.",
        &[
            query("request queue", MEAN_PRODUCE_TIME, &[&QUEUE_TIME, &QUEUE_TIME]),
            query("processing", MEAN_PRODUCE_TIME, &[&LOCAL_TIME, &LOCAL_TIME]),
            query("remote (disk and followers)", MEAN_PRODUCE_TIME, &[&REMOTE_TIME, &REMOTE_TIME]),
            query("quota throttling", MEAN_PRODUCE_TIME, &[&THROTTLE_TIME, &THROTTLE_TIME]),
        ],
    ),
    Panel::time_series(
        "Consumer fetch latency (p99)",
        "ms",
        "99th percentile of the total time of consumer Fetch requests. Values up to fetch.max.wait.ms are \
         normal, because the request waits for new records.",
        &[query("{{instance}}", "%{request='FetchConsumer',quantile='0.99'}", &[&TOTAL_TIME])],
    ),
];

const MEAN_PRODUCE_TIME: &str = "sum(rate(%_sum{request='Produce'}[$__rate_interval])) / \
                    sum(rate(%_count{request='Produce'}[$__rate_interval])) >= 0";

static LIMITS: &[Panel] = &[
    Panel::time_series(
        "Quota utilization",
        "percentunit",
        "Fraction of each client quota in use. At 100% the client is throttled, either as intended or because \
         the quota is too low. `ottla quota top` shows the details.",
        &[query(
            "{{resource}} {{user}} {{clientId}}",
            "max by (resource, user, clientId) (%)",
            &[&QUOTA_USED],
        )],
    ),
    Panel::time_series(
        "Throttle time (p99)",
        "ms",
        "99th percentile of the throttle time, by request type. A value above 0 means that a quota is limiting \
         clients; `ottla quota list` shows all quotas.",
        &[query("{{request}}", "max by (request) (%{quantile='0.99'})", &[&THROTTLE_TIME])],
    ),
    Panel::time_series(
        "Request memory pool usage",
        "percentunit",
        "Fraction of the request memory pool in use, across all connections. Near 100%, the node stops reading \
         requests until others complete.",
        &[query(
            "{{instance}}",
            "% / (% + %)",
            &[&MEMORY_POOL_USED, &MEMORY_POOL_USED, &MEMORY_POOL_AVAILABLE],
        )],
    ),
    Panel::time_series(
        "Purgatory size",
        "short",
        "Number of delayed requests on each node, counted once per partition. Produce requests wait for followers, and \
         Fetch requests wait for new records.",
        &[query("{{instance}} {{delayedOperation}}", "%", &[&PURGATORY_SIZE])],
    ),
];

static SCHEMA_REGISTRY: &[Panel] = &[
    Panel::time_series(
        "Registry requests",
        "reqps",
        "Requests per second to the schema registry, by HTTP status. 404 is normal for lookups, and 409 is an \
         incompatible schema. For 500 and above, run `ottla schema status`.",
        &[query(
            "{{status}}",
            "sum by (status) (rate(%[$__rate_interval]))",
            &[&REGISTRY_REQUESTS],
        )],
    ),
    Panel::time_series(
        "Subjects and versions",
        "short",
        "Number of subjects and of their versions. Steady growth means that a client generates schemas, which every \
         broker keeps in memory; `ottla schema list` shows the subjects.",
        &[
            query("subjects", "max(%)", &[&REGISTRY_SUBJECTS]),
            query("versions", "max(%)", &[&REGISTRY_VERSIONS]),
        ],
    ),
    Panel::time_series(
        "Invalid records",
        "cps",
        "Records per second that fail schema validation, by topic. Their batches are rejected, unless the topic has \
         ottla.schema.validation.action=count. Check the producers' serializers and subject name strategy.",
        &[query(
            "{{topic}}",
            "sum by (topic) (rate(%[$__rate_interval]))",
            &[&SCHEMA_INVALID_RECORDS],
        )],
    ),
];
