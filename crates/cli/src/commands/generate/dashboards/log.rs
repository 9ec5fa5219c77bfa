//! Disks, compaction, corruption and tiered storage.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, HealthyRange, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "log",
    title: "Ottla: logs and disks",
    description: "Disk space and I/O, compaction, record corruption and tiered storage.",
    variable: None,
    rows: &[
        Row { title: "Space", panels: SPACE },
        Row { title: "Disk I/O", panels: DISK_IO },
        Row { title: "Compaction", panels: COMPACTION },
        Row { title: "Corruption", panels: CORRUPTION },
        Row { title: "Tiered storage", panels: TIERED_STORAGE },
    ],
};

static SPACE: &[Panel] = &[
    Panel::time_series(
        "Free space",
        "percentunit",
        "Free fraction of each log directory. Below 15%, reduce retention, reassign partitions or add disks; \
         writes fail when a disk is full.",
        &[query("{{instance}} {{logDirectory}}", "% / %", &[&DIRECTORY_FREE, &DIRECTORY_TOTAL])],
    )
    .with_healthy_range(HealthyRange::AtLeast(0.15)),
    Panel::time_series(
        "Free space forecast (24 h)",
        "bytes",
        "Free space expected in 24 hours, extrapolated from the last six hours. A value below 0 means that the disk \
         will be full within a day.",
        &[query(
            "{{instance}} {{logDirectory}}",
            "predict_linear(%[6h], 86400)",
            &[&DIRECTORY_FREE],
        )],
    )
    .with_healthy_range(HealthyRange::AtLeast(0.0)),
    Panel::time_series(
        "Rejected appends",
        "ops",
        "Appends rejected per second because the disk was full or no file descriptor was available. Producers retry \
         the rejected writes.",
        &[query(
            "{{instance}} {{logDirectory}}",
            "rate(%[$__rate_interval])",
            &[&DIRECTORY_REJECTED],
        )],
    ),
    Panel::time_series(
        "Reserved space",
        "bytes",
        "Remaining space in each log directory's reserve, which is used to write metadata and checkpoints when the \
         disk is full. When the reserve reaches 0, the node stops applying metadata.",
        &[query("{{instance}} {{logDirectory}}", "%", &[&DIRECTORY_RESERVED])],
    ),
    Panel::time_series(
        "Largest topics",
        "bytes",
        "The ten topics that use the most disk space, across all replicas.",
        &[query("{{topic}}", "topk(10, sum by (topic) (%))", &[&LOG_SIZE])],
    ),
];

static DISK_IO: &[Panel] = &[
    Panel::time_series(
        "Fsync latency",
        "ms",
        "Median and 99th percentile of the time to fsync a log or the shared journal. Each write waits for an fsync. \
         If the median is above 50 ms, the disk is too slow or is shared with other processes.",
        &[
            query("{{instance}} p50", "%{quantile='0.5'}", &[&LOG_FLUSH_TIME]),
            query("{{instance}} p99", "%{quantile='0.99'}", &[&LOG_FLUSH_TIME]),
        ],
    ),
    Panel::time_series(
        "Disk writes",
        "Bps",
        "Bytes per second that the node writes to disk. A rate far above its produce and replication traffic usually \
         means that log compaction is running.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&DISK_WRITE_BYTES])],
    ),
    Panel::time_series(
        "Disk reads",
        "Bps",
        "Bytes per second that the node reads from disk. The rate is near 0 while consumers read from the page cache; \
         a high rate suggests lagging consumers or too little memory.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&DISK_READ_BYTES])],
    ),
];

static COMPACTION: &[Panel] = &[
    Panel::time_series(
        "Max dirty ratio",
        "percent",
        "Highest dirty ratio (uncompacted percentage of the log) of any partition on each node. If the ratio stays \
         near 100% for hours, the log cleaner cannot keep up: increase log.cleaner.threads.",
        &[query("{{instance}}", "%", &[&CLEANER_DIRTIEST])],
    ),
    Panel::time_series(
        "Cleaner buffer utilization",
        "percent",
        "Highest utilization of the deduplication buffer in any log cleaner thread's last pass. Near 100%, partitions \
         need several passes: increase log.cleaner.dedupe.buffer.size.",
        &[query("{{instance}}", "%", &[&CLEANER_UTILIZATION])],
    ),
    Panel::time_series(
        "Compaction failures",
        "short",
        "Number of crashed log cleaner threads and of partitions whose compaction failed. The affected partitions grow \
         until the node is restarted. Check the node's log for the cause.",
        &[
            query("{{instance}} threads", "%", &[&CLEANER_DEAD_THREADS]),
            query("{{instance}} partitions", "sum by (instance) (%)", &[&UNCLEANABLE_PARTITIONS]),
        ],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
];

static CORRUPTION: &[Panel] = &[
    Panel::time_series(
        "Corrupt partitions",
        "short",
        "Number of partitions in which the last scrub (a background check of closed segments) found corruption. The \
         node repairs these partitions from other replicas, if there are any; `ottla log verify` shows the corruption.",
        &[query("{{instance}}", "%", &[&SCRUB_DAMAGED])],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
    Panel::time_series(
        "Scrub throughput",
        "Bps",
        "Bytes of closed segments that each node verifies per second in the background to detect corruption early.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&SCRUB_BYTES])],
    ),
    Panel::time_series(
        "Offline log directories",
        "short",
        "State of each log directory: 1 if offline after a failure, otherwise 0. Replicas in an offline directory are \
         unavailable until you fix the disk and restart the broker.",
        &[query("{{instance}} {{logDirectory}}", "%", &[&LOG_DIRECTORY_OFFLINE])],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
];

static TIERED_STORAGE: &[Panel] = &[
    Panel::time_series(
        "Copy lag",
        "s",
        "Age of the oldest closed segment that is due for a copy to remote storage. Local retention cannot delete a \
         segment before it is copied, so the disk fills up while this grows.",
        &[query("{{instance}}", "%", &[&TIER_COPY_LAG])],
    )
    .with_healthy_range(HealthyRange::Below(900.0)),
    Panel::time_series(
        "Remote size",
        "bytes",
        "The ten topics with the most bytes in remote storage, before compression.",
        &[query("{{topic}}", "topk(10, sum by (topic) (%{topic!=''}))", &[&REMOTE_LOG_BYTES])],
    ),
    Panel::time_series(
        "Remote throughput",
        "Bps",
        "Bytes per second that each broker copies to and downloads from the object store.",
        &[
            query("{{instance}} copied", "rate(%{topic=''}[$__rate_interval])", &[&REMOTE_COPY_BYTES]),
            query("{{instance}} downloaded", "rate(%[$__rate_interval])", &[&TIER_DOWNLOADED_BYTES]),
        ],
    ),
    Panel::time_series(
        "Object store requests",
        "ops",
        "Downloads, uploads and deletions per second, by result. The broker's log has the reason for a failure.",
        &[query("{{operation}} {{result}}", "sum by (operation, result) (rate(%[$__rate_interval]))", &[&TIER_STORE_REQUESTS])],
    ),
];
