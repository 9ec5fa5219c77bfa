//! Disks, compaction and corruption.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Dashboard, HealthyRange, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "log",
    title: "Ottla: logs and disks",
    description: "Disk space and I/O, compaction, and record corruption.",
    variable: None,
    rows: &[
        Row { title: "Space", panels: SPACE },
        Row { title: "Disk I/O", panels: DISK_IO },
        Row { title: "Compaction", panels: COMPACTION },
        Row { title: "Corruption", panels: CORRUPTION },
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
    .healthy_range(HealthyRange::AtLeast(0.15)),
    Panel::time_series(
        "Free space forecast (24 h)",
        "bytes",
        "Extrapolated from the last six hours. A value below 0 means that the disk will be full within a day.",
        &[query(
            "{{instance}} {{logDirectory}}",
            "predict_linear(%[6h], 86400)",
            &[&DIRECTORY_FREE],
        )],
    )
    .healthy_range(HealthyRange::AtLeast(0.0)),
    Panel::time_series(
        "Rejected appends",
        "ops",
        "Appends that failed because the disk was full or no file descriptor was available. Producers retry them.",
        &[query(
            "{{instance}} {{logDirectory}}",
            "rate(%[$__rate_interval])",
            &[&DIRECTORY_REJECTED],
        )],
    ),
    Panel::time_series(
        "Reserved space",
        "bytes",
        "Space reserved for metadata and checkpoints when the disk is full. At 0, the node stops applying metadata.",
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
        "Each write waits for an fsync. If the median is above 50 ms, the disk is too slow or is shared with \
         other processes.",
        &[
            query("{{instance}} p50", "%{quantile='0.5'}", &[&LOG_FLUSH_TIME]),
            query("{{instance}} p99", "%{quantile='0.99'}", &[&LOG_FLUSH_TIME]),
        ],
    ),
    Panel::time_series(
        "Disk writes",
        "Bps",
        "Bytes written by this process. Far more than the produce rate indicates compaction, or replicas \
         catching up.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&DISK_WRITE_BYTES])],
    ),
    Panel::time_series(
        "Disk reads",
        "Bps",
        "Near 0 while consumers read recent records from the page cache. Higher values indicate groups that are \
         far behind, or too little memory.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&DISK_READ_BYTES])],
    ),
];

static COMPACTION: &[Panel] = &[
    Panel::time_series(
        "Max dirty ratio",
        "percent",
        "Uncompacted percentage of the dirtiest partition. If it stays near 100% for hours, the cleaner cannot \
         keep up: increase log.cleaner.threads.",
        &[query("{{instance}}", "%", &[&CLEANER_DIRTIEST])],
    ),
    Panel::time_series(
        "Cleaner buffer utilization",
        "percent",
        "Dedupe buffer usage in the last pass. Near 100%, partitions need several passes: increase \
         log.cleaner.dedupe.buffer.size.",
        &[query("{{instance}}", "%", &[&CLEANER_UTILIZATION])],
    ),
    Panel::time_series(
        "Compaction failures",
        "short",
        "Dead cleaner threads and uncleanable partitions. These partitions grow until the node is restarted. \
         Check its log for the cause.",
        &[
            query("{{instance}} threads", "%", &[&CLEANER_DEAD_THREADS]),
            query("{{instance}} partitions", "sum by (instance) (%)", &[&UNCLEANABLE_PARTITIONS]),
        ],
    )
    .healthy_range(HealthyRange::Below(1.0)),
];

static CORRUPTION: &[Panel] = &[
    Panel::time_series(
        "Corrupt partitions",
        "short",
        "Found by the last background scrub. If there are other replicas, the node repairs them automatically; \
         `ottla log verify` shows the corruption.",
        &[query("{{instance}}", "%", &[&SCRUB_DAMAGED])],
    )
    .healthy_range(HealthyRange::Below(1.0)),
    Panel::time_series(
        "Scrub throughput",
        "Bps",
        "Bytes of closed segments read in the background to detect corruption early.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&SCRUB_BYTES])],
    ),
    Panel::time_series(
        "Offline log directories",
        "short",
        "1 means that the disk has failed; its replicas are offline until it is replaced.",
        &[query("{{instance}} {{logDirectory}}", "%", &[&LOG_DIRECTORY_OFFLINE])],
    )
    .healthy_range(HealthyRange::Below(1.0)),
];
