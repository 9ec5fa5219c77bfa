//! Consumer group lag, and group and transaction coordinator activity.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{
    Dashboard, HealthyRange, LabelVariable, Panel, Row, query,
};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "groups",
    title: "Ottla: consumer groups",
    description: "Consumer group lag. `ottla group describe` shows the members of a group.",
    variable: Some(LabelVariable {
        name: "group",
        title: "Group",
        label: "consumergroup",
        metric: &GROUP_LAG,
    }),
    rows: &[
        Row { title: "Lag", panels: LAG },
        Row { title: "Progress", panels: PROGRESS },
        Row { title: "Share groups", panels: SHARE_GROUPS },
        Row { title: "Coordinators", panels: COORDINATORS },
        Row { title: "Transactions", panels: TRANSACTIONS },
    ],
};

static LAG: &[Panel] = &[
    Panel::time_series(
        "Lag in records",
        "short",
        "Consumer lag of each group in records, summed over its topics. A constant lag is fine. If the lag grows, \
         consumers are down or too slow: add members, up to one per partition.",
        &[query(
            "{{consumergroup}}",
            "sum by (consumergroup) (%{consumergroup=~'$group'})",
            &[&GROUP_LAG],
        )],
    ),
    Panel::time_series(
        "Lag in time",
        "s",
        "Age of the oldest unconsumed record in the group's slowest partition.",
        &[query(
            "{{consumergroup}}",
            "max by (consumergroup) (%{consumergroup=~'$group'})",
            &[&GROUP_LAG_SECONDS],
        )],
    ),
    Panel::time_series(
        "Partitions with the highest lag",
        "short",
        "The ten partitions with the highest lag. If one is far above the others, its consumer is stuck on a \
         record, or most records have the same key.",
        &[query(
            "{{consumergroup}} {{topic}} {{partition}}",
            "topk(10, sum by (consumergroup, topic, partition) (%{consumergroup=~'$group'}))",
            &[&GROUP_LAG],
        )],
    ),
];

static PROGRESS: &[Panel] = &[
    Panel::time_series(
        "Records consumed",
        "cps",
        "Records that each group consumes per second, measured by the growth of its committed offsets. A group with \
         lag and a rate of 0 has stalled; `ottla group describe` shows whether the group has members.",
        &[query(
            "{{consumergroup}}",
            "sum by (consumergroup) (deriv(%{consumergroup=~'$group'}[$__rate_interval]))",
            &[&GROUP_OFFSET],
        )],
    ),
    Panel::time_series(
        "Commits",
        "cps",
        "Offsets committed per second on each coordinator, across all groups. Thousands per second suggest a consumer \
         that commits after each record.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&OFFSET_COMMITS])],
    ),
    Panel::time_series(
        "Rebalances",
        "short",
        "Number of group rebalances per interval on each coordinator, by group type. Continuous rebalances mean that \
         members keep joining and leaving, or exceed max.poll.interval.ms between polls.",
        &[
            query("{{instance}} classic", "increase(%[$__rate_interval])", &[&GROUP_REBALANCES]),
            query(
                "{{instance}} consumer",
                "increase(%[$__rate_interval])",
                &[&CONSUMER_GROUP_REBALANCES],
            ),
            query(
                "{{instance}} share",
                "increase(%[$__rate_interval])",
                &[&SHARE_GROUP_REBALANCES],
            ),
            query(
                "{{instance}} streams",
                "increase(%[$__rate_interval])",
                &[&STREAMS_GROUP_REBALANCES],
            ),
        ],
    ),
];

static SHARE_GROUPS: &[Panel] = &[
    Panel::time_series(
        "Share group lag",
        "short",
        "Number of records that each share group has yet to process, reported only while the group has members. If the \
         lag grows, add members, or look for a stuck record with `ottla group describe`.",
        &[query("{{consumergroup}}", "sum by (consumergroup) (%)", &[&SHARE_LAG])],
    ),
    Panel::time_series(
        "Acknowledgements",
        "cps",
        "Records that share consumers acknowledge per second, by type: accept, release, reject or renew. Many releases \
         mean that processing is failing.",
        &[query("{{acktype}}", "sum by (acktype) (rate(%[$__rate_interval]))", &[&SHARE_RECORDS])],
    ),
    Panel::time_series(
        "Dead letters lost",
        "short",
        "Records that were archived without being written to the dead letter topic, because the topic is \
         missing or rejects them.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&DEAD_LETTERS_LOST])],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
];

static COORDINATORS: &[Panel] = &[
    Panel::time_series(
        "Groups",
        "short",
        "Number of groups, by type and state. If a group stays in PreparingRebalance, one of its members is not \
         responding.",
        &[
            query("classic {{state}}", "sum by (state) (%)", &[&CLASSIC_GROUP_COUNT]),
            query("consumer {{state}}", "sum by (state) (%)", &[&CONSUMER_GROUP_COUNT]),
            query("share {{state}}", "sum by (state) (%)", &[&SHARE_GROUP_COUNT]),
            query("streams {{state}}", "sum by (state) (%)", &[&STREAMS_GROUP_COUNT]),
        ],
    ),
    Panel::time_series(
        "Committed offsets",
        "short",
        "Number of committed offsets that each coordinator stores, one per group and partition. Offsets of unused \
         groups expire after offsets.retention.minutes.",
        &[query("{{instance}}", "%", &[&OFFSET_COUNT])],
    ),
    Panel::time_series(
        "__consumer_offsets partitions",
        "short",
        "Number of __consumer_offsets partitions that each broker coordinates, by state. Groups on a loading partition \
         have to wait. Groups on a failed partition are unavailable: check the node's log.",
        &[query("{{instance}} {{state}}", "%", &[&COORDINATOR_PARTITIONS])],
    ),
];

static TRANSACTIONS: &[Panel] = &[
    Panel::time_series(
        "Partitions with a hanging transaction",
        "short",
        "Number of partitions with an open transaction that has written nothing for transaction.max.timeout.ms plus \
         five minutes. A hanging transaction blocks read_committed consumers. Find the transaction with `ottla txn \
         open` and abort it with `ottla txn abort`.",
        &[query("{{instance}}", "%", &[&LATE_TRANSACTIONS])],
    )
    .with_healthy_range(HealthyRange::Below(1.0)),
    Panel::time_series(
        "Transactions pending completion",
        "short",
        "Number of transaction markers waiting for their partition to have a leader, and number of transactions whose \
         final state is not yet written to the transaction log. Both delay the completion of a commit or abort; look \
         for partitions without a leader.",
        &[
            query("{{instance}} markers without leader", "%", &[&MARKERS_WITHOUT_LEADER]),
            query("{{instance}} log append pending", "%", &[&ENDS_TO_WRITE]),
        ],
    ),
    Panel::time_series(
        "Transaction verification failures",
        "cps",
        "Failed verifications per second; a broker verifies a transaction with the coordinator before its first write \
         to a partition. A few failures are normal during coordinator changes; more indicate fenced producers that are \
         still running.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&VERIFICATION_FAILURES])],
    ),
];
