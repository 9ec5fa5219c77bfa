//! Lag of consumer groups, and the work of group and transaction coordinators.

use ottla_metrics::table::*;

use crate::commands::generate::dashboard::{Choice, Dashboard, Good, Panel, Row, query};

pub(super) static DASHBOARD: Dashboard = Dashboard {
    name: "groups",
    title: "Ottla: consumer groups",
    about: "Lag of consumer groups. `ottla group describe` shows the members of a group.",
    choice: Some(Choice {
        name: "group",
        title: "Group",
        label: "consumergroup",
        metric: &GROUP_LAG,
    }),
    rows: &[
        Row { title: "Lag", panels: LAG },
        Row { title: "Progress", panels: PROGRESS },
        Row { title: "Queues", panels: QUEUES },
        Row { title: "Coordinators", panels: COORDINATORS },
        Row { title: "Transactions", panels: TRANSACTIONS },
    ],
};

static LAG: &[Panel] = &[
    Panel::lines(
        "Records behind",
        "short",
        "Lag of each group, summed over its topics. A constant lag is fine. If it grows, consumers \
         are down or too slow: add members, up to one for each partition.",
        &[query(
            "{{consumergroup}}",
            "sum by (consumergroup) (%{consumergroup=~'$group'})",
            &[&GROUP_LAG],
        )],
    ),
    Panel::lines(
        "Time behind",
        "s",
        "How long the next record of the slowest partition has waited for its group.",
        &[query(
            "{{consumergroup}}",
            "max by (consumergroup) (%{consumergroup=~'$group'})",
            &[&GROUP_LAG_SECONDS],
        )],
    ),
    Panel::lines(
        "Partitions furthest behind",
        "short",
        "The ten partitions with the highest lag. If one is far above the others, its consumer hangs at a record, or most \
        records have the same key.",
        &[query(
            "{{consumergroup}} {{topic}} {{partition}}",
            "topk(10, sum by (consumergroup, topic, partition) (%{consumergroup=~'$group'}))",
            &[&GROUP_LAG],
        )],
    ),
];

static PROGRESS: &[Panel] = &[
    Panel::lines(
        "Records consumed",
        "cps",
        "Growth of committed offsets per second. 0 in spite of lag: the group has stopped; `ottla group describe` \
        shows whether it has members.",
        &[query(
            "{{consumergroup}}",
            "sum by (consumergroup) (deriv(%{consumergroup=~'$group'}[$__rate_interval]))",
            &[&GROUP_OFFSET],
        )],
    ),
    Panel::lines(
        "Commits",
        "cps",
        "Offset commits of all groups. Thousands per second: a consumer commits after each record.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&OFFSET_COMMITS])],
    ),
    Panel::lines(
        "Rebalances",
        "short",
        "Each one reassigns partitions. If they do not end, members join and leave repeatedly, or need longer than \
         max.poll.interval.ms between polls.",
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

static QUEUES: &[Panel] = &[
    Panel::lines(
        "Records waiting",
        "short",
        "What each share group with members is not done with. If it grows, add members, or look for a stuck record \
         with `ottla group describe`.",
        &[query("{{consumergroup}}", "sum by (consumergroup) (%)", &[&SHARE_LAG])],
    ),
    Panel::lines(
        "Answers of members",
        "cps",
        "Records per second that members accept, release, reject or renew. Many releases: their work fails.",
        &[query("{{acktype}}", "sum by (acktype) (rate(%[$__rate_interval]))", &[&SHARE_RECORDS])],
    ),
    Panel::lines(
        "Dead letters lost",
        "short",
        "Records that were given up without a letter, because the dead letter topic is missing or refuses them.",
        &[query("{{instance}}", "increase(%[$__rate_interval])", &[&DEAD_LETTERS_LOST])],
    )
    .good(Good::Below(1.0)),
];

static COORDINATORS: &[Panel] = &[
    Panel::lines(
        "Groups",
        "short",
        "Number of groups by state. If PreparingRebalance persists, a member does not answer.",
        &[
            query("classic {{state}}", "sum by (state) (%)", &[&CLASSIC_GROUP_COUNT]),
            query("consumer {{state}}", "sum by (state) (%)", &[&CONSUMER_GROUP_COUNT]),
            query("share {{state}}", "sum by (state) (%)", &[&SHARE_GROUP_COUNT]),
            query("streams {{state}}", "sum by (state) (%)", &[&STREAMS_GROUP_COUNT]),
        ],
    ),
    Panel::lines(
        "Committed offsets",
        "short",
        "One for each group and partition. Offsets of unused groups expire after \
        offsets.retention.minutes.",
        &[query("{{instance}}", "%", &[&OFFSET_COUNT])],
    ),
    Panel::lines(
        "Partitions of the offsets topic",
        "short",
        "Groups of a partition that is loading have to wait, and those of a failed partition do not work: read \
        the node's log.",
        &[query("{{instance}} {{state}}", "%", &[&COORDINATOR_PARTITIONS])],
    ),
];

static TRANSACTIONS: &[Panel] = &[
    Panel::lines(
        "Partitions with a hanging transaction",
        "short",
        "A transaction is open for longer than the maximum timeout, and blocks read_committed consumers. `ottla txn \
        open` finds it, `ottla txn abort` ends it.",
        &[query("{{instance}}", "%", &[&LATE_TRANSACTIONS])],
    )
    .good(Good::Below(1.0)),
    Panel::lines(
        "Transactions waiting for their end",
        "short",
        "Committed or aborted transactions whose end cannot be written yet: one of their partitions, or that \
        of their coordinator, has no leader.",
        &[
            query("{{instance}} no leader", "%", &[&MARKERS_WITHOUT_LEADER]),
            query("{{instance}} not logged", "%", &[&ENDS_TO_WRITE]),
        ],
    ),
    Panel::lines(
        "Rejected transaction starts",
        "cps",
        "Partitions in which a transaction was not allowed to start. A few are normal while coordinators move; \
        more are from fenced producers that continue.",
        &[query("{{instance}}", "rate(%[$__rate_interval])", &[&VERIFICATION_FAILURES])],
    ),
];
