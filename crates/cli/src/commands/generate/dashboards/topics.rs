//! Traffic, size and replication of each topic.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{
    Dashboard, HealthyRange, LabelVariable, Panel, Row, query,
};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "topics",
    title: "Ottla: topics",
    description: "Traffic, size and replication of each topic.",
    variable: Some(LabelVariable {
        name: "topic",
        title: "Topic",
        label: "topic",
        metric: &LOG_SIZE,
    }),
    rows: &[
        Row { title: "Traffic", panels: TRAFFIC },
        Row { title: "Size", panels: SIZE },
        Row { title: "Replication", panels: REPLICATION },
        Row { title: "Errors", panels: ERRORS },
    ],
};

static TRAFFIC: &[Panel] = &[
    Panel::time_series(
        "Records in",
        "cps",
        "Records produced per second to each topic. If the rate is 0 for a topic that should have traffic, the \
         producer is down or its requests are failing; see the errors in the clients dashboard.",
        &[query(
            "{{topic}}",
            "sum by (topic) (rate(%{topic=~'$topic'}[$__rate_interval]))",
            &[&MESSAGES_IN],
        )],
    ),
    Panel::time_series(
        "Bytes in",
        "Bps",
        "Bytes produced per second to each topic, after compression.",
        &[query(
            "{{topic}}",
            "sum by (topic) (rate(%{topic=~'$topic'}[$__rate_interval]))",
            &[&BYTES_IN],
        )],
    ),
    Panel::time_series(
        "Bytes out",
        "Bps",
        "Bytes per second sent to consumers from each topic. If the rate is 0 for a topic that receives records, the \
         topic has no consumers or its consumers have stopped.",
        &[query(
            "{{topic}}",
            "sum by (topic) (rate(%{topic=~'$topic'}[$__rate_interval]))",
            &[&BYTES_OUT],
        )],
    ),
];

static SIZE: &[Panel] = &[
    Panel::time_series(
        "Size on disk",
        "bytes",
        "Disk space used by each topic, summed over all replicas. If the size grows steadily, check retention.ms and \
         retention.bytes with `ottla topic describe`.",
        &[query("{{topic}}", "sum by (topic) (%{topic=~'$topic'})", &[&LOG_SIZE])],
    ),
    Panel::time_series(
        "Offset range",
        "short",
        "Log end offset minus log start offset, summed over each topic's partitions. The result approximates the \
         number of records, unless the topic is compacted.",
        &[query(
            "{{topic}}",
            "sum by (topic) (max by (topic, partition) (%{topic=~'$topic'} - %{topic=~'$topic'}))",
            &[&LOG_END_OFFSET, &LOG_START_OFFSET],
        )],
    ),
    Panel::time_series(
        "Busiest partitions",
        "cps",
        "Records per second in the ten busiest partitions. If one is far above the others of its topic, most \
         records have the same key, and one consumer does most of the work.",
        &[query(
            "{{topic}} {{partition}}",
            "topk(10, max by (topic, partition) (deriv(%{topic=~'$topic'}[$__rate_interval])))",
            &[&CURRENT_OFFSET],
        )],
    ),
];

static REPLICATION: &[Panel] = &[
    Panel::time_series(
        "Under-replicated partitions",
        "short",
        "Number of partitions with out-of-sync replicas in each topic. If the count stays above 0, a node is down or \
         cannot keep up: see `ottla cluster health`.",
        &[query(
            "{{topic}}",
            "sum by (topic) (%{topic=~'$topic'})",
            &[&PARTITION_UNDER_REPLICATED],
        )],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
    Panel::time_series(
        "Partitions below min.insync.replicas",
        "short",
        "Number of partitions in each topic with fewer in-sync replicas than min.insync.replicas. These partitions \
         reject writes with acks=all. Start the brokers that host the missing replicas.",
        &[query("{{topic}}", "sum by (topic) (%{topic=~'$topic'})", &[&PARTITION_UNDER_MIN_ISR])],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
    Panel::time_series(
        "Max follower lag",
        "short",
        "Lag of each topic's slowest follower, in records. The lag should return to 0 after a broker restarts.",
        &[query("{{topic}}", "max by (topic) (%{topic=~'$topic'})", &[&FETCHER_LAG])],
    ),
];

static ERRORS: &[Panel] = &[
    Panel::time_series(
        "Failed produce and fetch requests",
        "cps",
        "Failed Produce and Fetch requests per second, counted once per partition. Fetch failures are not reported per \
         topic. Some errors, such as a wrong leader, an unknown partition or a storage failure, are not counted; the \
         clients dashboard shows errors by code.",
        &[
            query(
                "{{topic}} produce",
                "sum by (topic) (rate(%{topic=~'$topic'}[$__rate_interval]))",
                &[&FAILED_PRODUCE_REQUESTS],
            ),
            query(
                "{{topic}} fetch",
                "sum by (topic) (rate(%{topic=~'$topic'}[$__rate_interval]))",
                &[&FAILED_FETCH_REQUESTS],
            ),
        ],
    ),
    Panel::time_series(
        "Bytes rejected (batch too large)",
        "Bps",
        "Bytes per second of record batches rejected as too large, by topic. Increase the topic's max.message.bytes, \
         or configure the producer to send smaller batches.",
        &[query(
            "{{topic}}",
            "sum by (topic) (rate(%{topic=~'$topic'}[$__rate_interval]))",
            &[&BYTES_REJECTED],
        )],
    ),
    Panel::time_series(
        "Rejected batches",
        "cps",
        "Records or batches rejected per second across all topics, by reason. No key: a producer is writing records \
         without a key to a compacted topic. Checksum: the network or a client is corrupting data. Sequence: two \
         producers share a transactional ID, or a producer has lost its state.",
        &[
            query("no key", "sum(rate(%{topic=''}[$__rate_interval]))", &[&NO_KEY_COMPACTED]),
            query("checksum", "sum(rate(%{topic=''}[$__rate_interval]))", &[&INVALID_CRC]),
            query("sequence", "sum(rate(%{topic=''}[$__rate_interval]))", &[&INVALID_SEQUENCE]),
        ],
    ),
];
