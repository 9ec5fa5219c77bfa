//! Gauges that are computed when metrics are rendered.

use std::fmt::Display;
use std::sync::Arc;

use ottla_metrics::{label, table as names};
use ottla_partitions::{MoveView, PartitionStats, QuotaSide};
use ottla_types::{Offset, TopicPartition};

use crate::overview::{LeaderSnapshot, PartitionOverview, PartitionSnapshot};
use crate::partition_table::PartitionTable;
use crate::partition_table::PerTopic::{Max, Omitted, Sum};
use crate::scrape::Scrape;
use crate::{Telemetry, register_gauge, register_gauge_table};

type LeaderPredicate = fn(&LeaderSnapshot) -> bool;

/// Registers all computed gauges; called once at node startup.
pub fn register(telemetry: &Arc<Telemetry>) {
    register_replica_metrics(telemetry);
    crate::storage::register(telemetry);
    crate::cleaner::register(telemetry);
    crate::controller::register(telemetry);
    crate::quorum::register(telemetry);
    crate::process::register(telemetry);
    crate::groups::register(telemetry);
    crate::lag::register(telemetry);
    crate::client_gauges::register(telemetry);
    crate::quotas::register(telemetry);
    crate::transactions::register(telemetry);
    crate::mirrors::register(telemetry);
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
pub(crate) fn u64_to_f64(value: u64) -> f64 {
    value as f64
}

pub(crate) fn bool_to_f64(value: bool) -> f64 {
    f64::from(u8::from(value))
}

pub(crate) fn usize_to_f64(value: usize) -> f64 {
    u64_to_f64(u64::try_from(value).unwrap_or(u64::MAX))
}

fn sum_over_partitions(telemetry: &Telemetry, metric: impl Fn(&PartitionStats) -> usize) -> f64 {
    usize_to_f64(
        PartitionOverview::current(telemetry)
            .partitions
            .iter()
            .map(|snapshot| metric(&snapshot.stats))
            .sum(),
    )
}

fn register_replica_metrics(telemetry: &Arc<Telemetry>) {
    register_partition_counts(telemetry);
    register_purgatories(telemetry);

    register_gauge(
        telemetry,
        &names::MOVE_LAG,
        &label::Fetcher { client: "ReplicaAlterLogDirs" }.pairs(),
        |s| {
            let lag = |view: MoveView| view.partition.stats().log_end.0.saturating_sub(view.end.0);
            u64_to_f64(
                s.replicas.directories.move_views().into_iter().map(lag).max().unwrap_or_default(),
            )
        },
    );

    // Register eagerly so that dashboards show zero before the first change.
    for changes in [&names::ISR_SHRINKS, &names::ISR_EXPANDS, &names::FAILED_ISR_UPDATES] {
        let _ = telemetry.node.metrics.meter(changes, &[]);
    }

    register_replica_fetchers(telemetry);

    register_gauge_table(telemetry, &PARTITIONS.definitions(), |s| {
        PARTITIONS.columns(&PartitionOverview::current(s).partitions, Scrape::current(s).detail)
    });
    register_gauge_table(telemetry, &FOLLOWERS.definitions(), |s| {
        FOLLOWERS.columns(&followers(s), Scrape::current(s).detail)
    });

    let rates = [
        (&names::LEADER_REPLICATION_RATE, QuotaSide::Leader),
        (&names::FOLLOWER_REPLICATION_RATE, QuotaSide::Follower),
    ];
    for (definition, side) in rates {
        register_gauge(telemetry, definition, &[], move |s| {
            s.replicas.throttles.rate(side, &s.node.config.load().replication, s.node.clock.now())
        });
    }

    // Register eagerly so that alerts see a zero.
    let _ = telemetry.node.metrics.counter(&names::LEADERS_WITH_LOSSES, &[]);
    register_gauge(telemetry, &names::PRODUCER_IDS, &[], |s| {
        sum_over_partitions(s, |stats| stats.producers)
    });

    register_gauge(telemetry, &names::FETCH_SESSIONS, &[], |s| {
        usize_to_f64(s.server.fetch_sessions().open)
    });
    register_gauge(telemetry, &names::FETCH_SESSION_PARTITIONS, &[], |s| {
        usize_to_f64(s.server.fetch_sessions().partitions)
    });
}

fn register_partition_counts(telemetry: &Arc<Telemetry>) {
    register_gauge(telemetry, &names::PARTITION_COUNT, &[], |s| {
        usize_to_f64(PartitionOverview::current(s).partitions.len())
    });
    register_gauge(telemetry, &names::LEADER_COUNT, &[], |s| {
        sum_over_partitions(s, |stats| stats.is_leader.into())
    });
    register_gauge(telemetry, &names::OFFLINE_REPLICAS, &[], |s| {
        usize_to_f64(crate::storage::offline_replica_count(s))
    });

    let leader: [(_, LeaderPredicate); 4] = [
        (&names::UNDER_REPLICATED_PARTITIONS, |leader| leader.isr < leader.replicas),
        (&names::UNDER_MIN_ISR, |leader| leader.isr < leader.min_isr),
        (&names::AT_MIN_ISR, |leader| leader.isr == leader.min_isr),
        (&names::REASSIGNING, |leader| leader.reassigning),
    ];
    for (definition, predicate) in leader {
        register_gauge(telemetry, definition, &[], move |s| {
            usize_to_f64(
                PartitionOverview::current(s)
                    .led_partitions()
                    .filter(|(_, leader)| predicate(leader))
                    .count(),
            )
        });
    }
}

fn register_purgatories(telemetry: &Arc<Telemetry>) {
    for definition in [&names::PURGATORY_SIZE, &names::DELAYED_OPERATIONS] {
        let purgatory = label::DelayedOperation { operation: "Produce" }.pairs();
        register_gauge(telemetry, definition, &purgatory, |s| {
            sum_over_partitions(s, |f| f.waiting_produce)
        });
        let purgatory = label::DelayedOperation { operation: "Fetch" }.pairs();
        register_gauge(telemetry, definition, &purgatory, |s| {
            sum_over_partitions(s, |f| f.waiting_fetch)
        });
    }
}

fn register_replica_fetchers(telemetry: &Arc<Telemetry>) {
    let fetchers = label::Fetcher { client: "Replica" }.pairs();
    register_gauge(telemetry, &names::FETCHER_MAX_LAG, &fetchers, |s| {
        u64_to_f64(
            PartitionOverview::current(s)
                .partitions
                .iter()
                .map(|snapshot| snapshot.stats.lag)
                .max()
                .unwrap_or_default(),
        )
    });
    register_gauge(telemetry, &names::FETCHER_FAILED, &fetchers, |s| {
        sum_over_partitions(s, |stats| (stats.failed && !stats.is_leader).into())
    });
    register_gauge(telemetry, &names::FETCHER_MIN_RATE, &fetchers, |s| {
        s.replicas.fetchers.min_fetch_rate(s.node.clock.now())
    });
    register_gauge(telemetry, &names::FETCHER_DEAD, &fetchers, |s| {
        usize_to_f64(s.replicas.fetchers.dead_fetcher_count())
    });
}

/// Per-partition metrics. As in Kafka, only the leader reports replication state. The last seven have the names that
/// Kafka Exporter uses, for compatibility.
const PARTITIONS: PartitionTable<PartitionSnapshot> = PartitionTable {
    labels: |snapshot, push| {
        let TopicPartition { topic, partition } = snapshot.partition.topic_partition();
        push(&label::Partition::<&dyn Display> { topic, partition }.pairs());
    },
    is_same_topic: |one, other| one.partition.topic() == other.partition.topic(),
    metrics: &[
        (&names::LOG_SIZE, Sum, |snapshot| u64_to_f64(snapshot.stats.bytes)),
        (&names::LOG_START_OFFSET, Omitted, |snapshot| u64_to_f64(snapshot.stats.log_start.0)),
        (&names::LOG_END_OFFSET, Omitted, |snapshot| u64_to_f64(snapshot.stats.log_end.0)),
        (&names::LOG_SEGMENTS, Sum, |snapshot| usize_to_f64(snapshot.stats.segments)),
        (&names::LOG_RETENTION_SHARE, Max, |snapshot| u64_to_f64(snapshot.stats.retention_percent)),
        (&names::PARTITION_STABLE_LAG, Sum, |snapshot| u64_to_f64(snapshot.stats.unstable)),
        (&names::PARTITION_UNDER_REPLICATED, Sum, |snapshot| {
            leader_flag(snapshot, |leader| leader.isr < leader.replicas)
        }),
        (&names::PARTITION_UNDER_MIN_ISR, Sum, |snapshot| {
            leader_flag(snapshot, |leader| leader.isr < leader.min_isr)
        }),
        (&names::PARTITION_AT_MIN_ISR, Sum, |snapshot| {
            leader_flag(snapshot, |leader| leader.isr == leader.min_isr)
        }),
        (&names::PARTITION_ISR, Sum, |snapshot| {
            usize_to_f64(snapshot.leader.unwrap_or_default().isr)
        }),
        (&names::PARTITION_REPLICAS, Sum, |snapshot| {
            usize_to_f64(snapshot.leader.unwrap_or_default().replicas)
        }),
        (&names::REPLICA_LAG_SECONDS, Max, |snapshot| {
            snapshot.replica_lag.map_or(f64::NAN, |lag| lag.as_secs_f64())
        }),
        (&names::EXPORTED_LEADER, Omitted, |snapshot| {
            leader_value(snapshot, |leader| f64::from(leader.id.to_wire()))
        }),
        (&names::EXPORTED_REPLICAS, Sum, |snapshot| {
            leader_value(snapshot, |leader| usize_to_f64(leader.replicas))
        }),
        (&names::EXPORTED_ISR, Sum, |snapshot| {
            leader_value(snapshot, |leader| usize_to_f64(leader.isr))
        }),
        (&names::EXPORTED_UNDER_REPLICATED, Sum, |snapshot| {
            leader_value(snapshot, |leader| bool_to_f64(leader.isr < leader.replicas))
        }),
        (&names::EXPORTED_PREFERRED, Sum, |snapshot| {
            leader_value(snapshot, |leader| bool_to_f64(leader.preferred))
        }),
        (&names::CURRENT_OFFSET, Sum, |snapshot| {
            offset_if_leader(snapshot, snapshot.stats.high_watermark)
        }),
        (&names::OLDEST_OFFSET, Sum, |snapshot| {
            offset_if_leader(snapshot, snapshot.stats.log_start)
        }),
    ],
};

fn leader_flag(snapshot: &PartitionSnapshot, predicate: LeaderPredicate) -> f64 {
    bool_to_f64(snapshot.leader.as_ref().is_some_and(predicate))
}

fn leader_value(snapshot: &PartitionSnapshot, metric: fn(&LeaderSnapshot) -> f64) -> f64 {
    snapshot.leader.as_ref().map_or(f64::NAN, metric)
}

fn offset_if_leader(snapshot: &PartitionSnapshot, offset: Offset) -> f64 {
    if snapshot.stats.is_leader { u64_to_f64(offset.0) } else { f64::NAN }
}

/// A partition that this broker follows.
struct Follower {
    fetcher: String,
    name: TopicPartition,
    /// How many records it lags behind the leader.
    lag: u64,
}

const FOLLOWERS: PartitionTable<Follower> = PartitionTable {
    labels: |Follower { fetcher: client, name: TopicPartition { topic, partition }, .. }, push| {
        push(&label::FetcherPartition::<&dyn Display> { client, topic, partition }.pairs());
    },
    is_same_topic: |one, other| one.fetcher == other.fetcher && one.name.topic == other.name.topic,
    metrics: &[(&names::FETCHER_LAG, Max, |follower| u64_to_f64(follower.lag))],
};

/// The followers, sorted by fetcher and topic.
fn followers(telemetry: &Telemetry) -> Vec<Follower> {
    let follower = |PartitionSnapshot { partition, stats, .. }: &PartitionSnapshot| {
        let name = partition.topic_partition();
        let fetcher =
            telemetry.replicas.fetchers.fetcher_name((partition.topic_id(), name.partition))?;
        Some(Follower { fetcher, name: name.clone(), lag: stats.lag })
    };
    let overview = PartitionOverview::current(telemetry);
    let followed = overview.partitions.iter().filter(|snapshot| !snapshot.stats.is_leader);
    let mut followers: Vec<_> = followed.filter_map(follower).collect();
    followers.sort_by(|one, other| one.fetcher.cmp(&other.fetcher));
    followers
}
