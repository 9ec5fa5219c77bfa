//! Cluster health and load distribution.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, HealthyRange, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "cluster",
    title: "Ottla: cluster",
    description: "Cluster health. Run `ottla cluster health` to explain anything shown in red.",
    variable: None,
    rows: &[
        Row { title: "Health", panels: HEALTH },
        Row { title: "Load", panels: LOAD },
        Row { title: "Replicas", panels: REPLICAS },
        Row { title: "Nodes", panels: NODES },
    ],
};

static HEALTH: &[Panel] = &[
    Panel::stat(
        "Active controllers",
        HealthyRange::Exactly(1.0),
        "Number of active controllers, which should be 1. 0 means that a majority of the controllers is down, so \
         topics cannot be created and partitions cannot be reassigned. Start the controllers that are down; `ottla \
         quorum describe` lists them.",
        &[query("", "sum(%)", &[&ACTIVE_CONTROLLERS])],
    ),
    Panel::stat(
        "Fenced brokers",
        HealthyRange::Below(1.0),
        "Registered brokers that are not sending heartbeats to the controller. Start them, or use `ottla broker \
         unregister` to remove a broker that is gone for good.",
        &[query("", "max(%)", &[&FENCED_BROKERS])],
    ),
    Panel::stat(
        "Offline partitions",
        HealthyRange::Below(1.0),
        "Partitions without a leader, which clients cannot produce to or consume from. `ottla cluster health` \
         lists them and the brokers that hold their records.",
        &[query("", "max(%)", &[&OFFLINE_PARTITIONS])],
    ),
    Panel::stat(
        "Partitions below min.insync.replicas",
        HealthyRange::Below(1.0),
        "Number of partitions with fewer in-sync replicas than min.insync.replicas. These partitions reject writes \
         with acks=all until more replicas catch up. Look for a node that is down or slow.",
        &[query("", "sum(%)", &[&UNDER_MIN_ISR])],
    ),
    Panel::stat(
        "Under-replicated partitions",
        HealthyRange::Below(1.0),
        "Number of partitions with out-of-sync replicas. A value above 0 is normal for a few minutes after a restart; \
         if it stays above 0, a node is down or cannot keep up.",
        &[query("", "sum(%)", &[&UNDER_REPLICATED_PARTITIONS])],
    ),
    Panel::stat(
        "Offline log directories",
        HealthyRange::Below(1.0),
        "Number of log directories that are offline after a failure, along with their replicas. Find the failed disk \
         with `ottla cluster log-dirs`, replace the disk and restart the node.",
        &[query("", "sum(%)", &[&OFFLINE_LOG_DIRECTORIES])],
    ),
];

static LOAD: &[Panel] = &[
    Panel::time_series(
        "Records in",
        "cps",
        "Records produced per second to each node. A node far above the others leads the busiest partitions: \
         rebalance them with `ottla partition elect` or `ottla partition move`.",
        &[query(
            "{{instance}}",
            "sum by (instance) (rate(%{topic=''}[$__rate_interval]))",
            &[&MESSAGES_IN],
        )],
    ),
    Panel::time_series(
        "Bytes in",
        "Bps",
        "Bytes per second that each node receives from producers and through replication. When the total nears the \
         network or disk bandwidth, replicas fall behind.",
        &[
            query(
                "{{instance}} producers",
                "sum by (instance) (rate(%{topic=''}[$__rate_interval]))",
                &[&BYTES_IN],
            ),
            query(
                "{{instance}} replication",
                "sum by (instance) (rate(%[$__rate_interval]))",
                &[&REPLICATION_BYTES_IN],
            ),
        ],
    ),
    Panel::time_series(
        "Bytes out",
        "Bps",
        "Bytes per second that each node sends to consumers and followers. A rate far above the incoming rate means \
         that many groups read the same records, or that consumers keep restarting from old offsets.",
        &[
            query(
                "{{instance}} consumers",
                "sum by (instance) (rate(%{topic=''}[$__rate_interval]))",
                &[&BYTES_OUT],
            ),
            query(
                "{{instance}} replication",
                "sum by (instance) (rate(%[$__rate_interval]))",
                &[&REPLICATION_BYTES_OUT],
            ),
        ],
    ),
];

static REPLICAS: &[Panel] = &[
    Panel::time_series(
        "Leader count",
        "short",
        "Number of partitions that each broker leads. The counts are uneven after a broker restarts. Leadership \
         returns to the preferred replicas automatically if auto.leader.rebalance.enable is true, or immediately with \
         `ottla partition elect`.",
        &[query("{{instance}}", "%", &[&LEADER_COUNT])],
    ),
    Panel::time_series(
        "ISR shrinks and expands",
        "cps",
        "ISR shrinks and expansions per second, reported by the partition leader. Both rates are near 0 in a healthy \
         cluster. Repeated changes mean that followers cannot keep up with their leaders: check the disks and network \
         of the node that does not appear here.",
        &[
            query("{{instance}} shrinks", "rate(%[$__rate_interval])", &[&ISR_SHRINKS]),
            query("{{instance}} expands", "rate(%[$__rate_interval])", &[&ISR_EXPANDS]),
        ],
    ),
    Panel::time_series(
        "Max follower lag",
        "short",
        "Lag of the slowest follower replica on each broker, in records. The lag falls while a broker catches up; \
         growing lag means that the broker cannot keep up.",
        &[query("{{instance}}", "max by (instance) (%)", &[&FETCHER_MAX_LAG])],
    ),
    Panel::time_series(
        "Reassigning partitions",
        "short",
        "Number of partitions being reassigned, by leader. The count falls to 0 when the reassignments complete. If \
         the count does not fall, a target broker is down or a replication throttle is too low; see `ottla partition \
         list --moving`.",
        &[query("{{instance}}", "%", &[&REASSIGNING])],
    ),
    Panel::time_series(
        "Preferred replica imbalance",
        "short",
        "Number of partitions that are not led by their preferred replica. If the count stays above 0, the load is \
         uneven: run `ottla partition elect`.",
        &[query("partitions", "max(%)", &[&PREFERRED_IMBALANCE])],
    ),
    Panel::time_series(
        "Failed replica fetchers",
        "short",
        "Number of partitions that a follower stopped replicating after a log error, and number of replica fetchers \
         that crashed. If either count is above 0, check the node's log, then restart the node.",
        &[
            query("{{instance}} partitions", "sum by (instance) (%)", &[&FETCHER_FAILED]),
            query("{{instance}} fetchers", "sum by (instance) (%)", &[&FETCHER_DEAD]),
        ],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
];

static NODES: &[Panel] = &[
    Panel::time_series(
        "CPU",
        "short",
        "Number of CPU cores that each node's process is using. A node that uses all of its cores is a bottleneck.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&PROCESS_CPU])],
    ),
    Panel::time_series(
        "Memory",
        "bytes",
        "Resident memory of each node's process, excluding the page cache. Memory usage should stay constant.",
        &[query("{{instance}}", "%", &[&PROCESS_MEMORY])],
    ),
    Panel::time_series(
        "Open files and sockets",
        "percentunit",
        "Fraction of the process's open file limit in use. Above 80%, raise the limit (`ulimit -n`, \
         LimitNOFILE) before the node starts refusing connections.",
        &[query("{{instance}}", "% / %", &[&PROCESS_OPEN_FDS, &PROCESS_MAX_FDS])],
    )
    .with_healthy_range(HealthyRange::Below(0.8)),
    Panel::time_series(
        "Free disk space",
        "percentunit",
        "Free space in each node's fullest log directory. Below 15%, reduce retention, reassign partitions or \
         add disks; writes fail when a disk is full.",
        &[query("{{instance}}", "min by (instance) (% / %)", &[&DIRECTORY_FREE, &DIRECTORY_TOTAL])],
    )
    .with_healthy_range(HealthyRange::AtLeast(0.15)),
    Panel::time_series(
        "Request handler idle ratio",
        "percentunit",
        "Fraction of time that the worker threads are idle. Below 30%, requests start to queue.",
        &[query("{{instance}}", "%", &[&HANDLER_IDLE])],
    )
    .with_healthy_range(HealthyRange::AtLeast(0.3)),
    Panel::time_series(
        "Uptime",
        "s",
        "Time since each node started. A sawtooth pattern means that a node keeps crashing and restarting; \
         check its log for the cause.",
        &[query("{{instance}}", "time() - %", &[&PROCESS_START_TIME])],
    ),
];
