//! Gauges that are computed when metrics are rendered.

use std::sync::Arc;
use std::time::Duration;

use ottla_metrics::{Columns, Definition, label, table as names};
use ottla_partitions::{End, MoveView, PartitionFigures};
use ottla_types::{Offset, TopicPartition};

use crate::overview::{Led, Overview, Seen};
use crate::{Telemetry, computed, listed};

type Chosen = fn(&Led) -> bool;

/// Registers all computed gauges; called once at node startup.
pub fn register(telemetry: &Arc<Telemetry>) {
    replicas(telemetry);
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
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating-point numbers")]
pub(crate) fn number(value: u64) -> f64 {
    value as f64
}

/// 1 for true and 0 for false.
pub(crate) fn truth(value: bool) -> f64 {
    f64::from(u8::from(value))
}

pub(crate) fn count(value: usize) -> f64 {
    number(u64::try_from(value).unwrap_or(u64::MAX))
}

fn sum(telemetry: &Telemetry, figure: impl Fn(&PartitionFigures) -> usize) -> f64 {
    count(Overview::of(telemetry).all.iter().map(|seen| figure(&seen.figures)).sum())
}

fn replicas(telemetry: &Arc<Telemetry>) {
    computed(telemetry, &names::PARTITION_COUNT, &[], |s| count(Overview::of(s).all.len()));
    computed(telemetry, &names::LEADER_COUNT, &[], |s| sum(s, |figures| figures.leads.into()));
    computed(telemetry, &names::OFFLINE_REPLICAS, &[], |s| {
        count(s.replicas.directories.offline_count())
    });
    let led: [(_, Chosen); 4] = [
        (&names::UNDER_REPLICATED_PARTITIONS, |led| led.isr < led.replicas),
        (&names::UNDER_MIN_ISR, |led| led.isr < led.min_isr),
        (&names::AT_MIN_ISR, |led| led.isr == led.min_isr),
        (&names::REASSIGNING, |led| led.moving),
    ];
    for (definition, chosen) in led {
        computed(telemetry, definition, &[], move |s| {
            count(Overview::of(s).led().filter(|(_, led)| chosen(led)).count())
        });
    }
    for definition in [&names::PURGATORY_SIZE, &names::DELAYED_OPERATIONS] {
        let purgatory = label::DelayedOperation { operation: "Produce" }.pairs();
        computed(telemetry, definition, &purgatory, |s| sum(s, |f| f.waiting_produce));
        let purgatory = label::DelayedOperation { operation: "Fetch" }.pairs();
        computed(telemetry, definition, &purgatory, |s| sum(s, |f| f.waiting_fetch));
    }
    computed(
        telemetry,
        &names::MOVE_LAG,
        &label::Fetcher { client: "ReplicaAlterLogDirs" }.pairs(),
        |s| {
            let lag =
                |view: MoveView| view.partition.figures().log_end.0.saturating_sub(view.end.0);
            number(
                s.replicas.directories.move_views().into_iter().map(lag).max().unwrap_or_default(),
            )
        },
    );
    // Register eagerly so that dashboards show zero before the first change.
    for changes in [&names::ISR_SHRINKS, &names::ISR_EXPANDS, &names::FAILED_ISR_UPDATES] {
        let _ = telemetry.node.metrics.meter(changes, &[]);
    }
    let fetchers = label::Fetcher { client: "Replica" }.pairs();
    computed(telemetry, &names::FETCHER_MAX_LAG, &fetchers, |s| {
        number(Overview::of(s).all.iter().map(|seen| seen.figures.lag).max().unwrap_or_default())
    });
    computed(telemetry, &names::FETCHER_FAILED, &fetchers, |s| {
        sum(s, |figures| (figures.failed && !figures.leads).into())
    });
    computed(telemetry, &names::FETCHER_MIN_RATE, &fetchers, |s| {
        s.replicas.fetchers.slowest_rate(s.node.clock.now())
    });
    computed(telemetry, &names::FETCHER_DEAD, &fetchers, |s| count(s.replicas.fetchers.dead()));
    let definitions = OF_PARTITIONS.map(|(definition, _)| definition);
    listed(telemetry, &definitions, |s| Overview::of(s).columns(&OF_PARTITIONS.map(|(_, of)| of)));
    listed(telemetry, &[&names::FETCHER_LAG], fetcher_lags);
    let rates = [
        (&names::LEADER_REPLICATION_RATE, End::Leader),
        (&names::FOLLOWER_REPLICATION_RATE, End::Follower),
    ];
    for (definition, end) in rates {
        computed(telemetry, definition, &[], move |s| {
            s.replicas.throttles.rate(end, &s.node.config.load().replication, s.node.clock.now())
        });
    }
    // Register eagerly so that alerts see a zero.
    let _ = telemetry.node.metrics.counter(&names::LEADERS_WITH_LOSSES, &[]);
    computed(telemetry, &names::PRODUCER_IDS, &[], |s| sum(s, |figures| figures.producers));
    computed(telemetry, &names::FETCH_SESSIONS, &[], |s| count(s.server.fetch_sessions().open));
    computed(telemetry, &names::FETCH_SESSION_PARTITIONS, &[], |s| {
        count(s.server.fetch_sessions().partitions)
    });
}

type Figure = fn(&Seen) -> f64;

/// Per-partition metrics. As in Kafka, only the leader reports replication state. The last seven use the names of a
/// common Kafka exporter, for compatibility.
const OF_PARTITIONS: [(&Definition, Figure); 19] = [
    (&names::LOG_SIZE, |seen| number(seen.figures.bytes)),
    (&names::LOG_START_OFFSET, |seen| number(seen.figures.log_start.0)),
    (&names::LOG_END_OFFSET, |seen| number(seen.figures.log_end.0)),
    (&names::LOG_SEGMENTS, |seen| count(seen.figures.segments)),
    (&names::LOG_RETENTION_SHARE, |seen| number(seen.figures.retention_percent)),
    (&names::PARTITION_STABLE_LAG, |seen| number(seen.figures.unstable)),
    (&names::PARTITION_UNDER_REPLICATED, |seen| is(seen, |led| led.isr < led.replicas)),
    (&names::PARTITION_UNDER_MIN_ISR, |seen| is(seen, |led| led.isr < led.min_isr)),
    (&names::PARTITION_AT_MIN_ISR, |seen| is(seen, |led| led.isr == led.min_isr)),
    (&names::PARTITION_ISR, |seen| count(seen.led.unwrap_or_default().isr)),
    (&names::PARTITION_REPLICAS, |seen| count(seen.led.unwrap_or_default().replicas)),
    (&names::REPLICA_LAG_SECONDS, |seen| {
        seen.replica_lag.map_or(f64::NAN, |lag| lag.as_secs_f64())
    }),
    (&names::EXPORTED_LEADER, |seen| if_led(seen, |led| f64::from(led.id.to_wire()))),
    (&names::EXPORTED_REPLICAS, |seen| if_led(seen, |led| count(led.replicas))),
    (&names::EXPORTED_ISR, |seen| if_led(seen, |led| count(led.isr))),
    (&names::EXPORTED_UNDER_REPLICATED, |seen| if_led(seen, |led| truth(led.isr < led.replicas))),
    (&names::EXPORTED_PREFERRED, |seen| if_led(seen, |led| truth(led.preferred))),
    (&names::CURRENT_OFFSET, |seen| if_leads(seen, seen.figures.high_watermark)),
    (&names::OLDEST_OFFSET, |seen| if_leads(seen, seen.figures.log_start)),
];

fn is(seen: &Seen, what: Chosen) -> f64 {
    truth(seen.led.as_ref().is_some_and(what))
}

fn if_led(seen: &Seen, figure: fn(&Led) -> f64) -> f64 {
    seen.led.as_ref().map_or(f64::NAN, figure)
}

fn if_leads(seen: &Seen, offset: Offset) -> f64 {
    if seen.figures.leads { number(offset.0) } else { f64::NAN }
}

/// The lag of each follower on this broker, in records.
fn fetcher_lags(telemetry: &Telemetry) -> Columns {
    let row = |Seen { partition, figures, .. }: &Seen| {
        if figures.leads {
            return None;
        }
        let key = (partition.topic_id(), partition.topic_partition().partition);
        let name = telemetry.replicas.fetchers.follower_name(key)?;
        let TopicPartition { topic, partition } = partition.topic_partition();
        let labels = label::FetcherPartition {
            client: Arc::from(name),
            topic: Arc::from(topic.as_str()),
            partition: Arc::from(partition.to_string()),
        };
        Some((labels.pairs().into(), vec![number(figures.lag)]))
    };
    Overview::of(telemetry).all.iter().filter_map(row).collect()
}

/// Called before each render to update counters that are maintained elsewhere. Returns the monotonic time, the Unix
/// time and the partition overview, which the caller must hold during the render so that it is computed only once.
pub(crate) fn refreshed(telemetry: &Telemetry) -> ((Duration, Duration), Arc<Overview>) {
    let registry = &telemetry.node.metrics;
    let evictions = registry.meter(&names::FETCH_SESSION_EVICTIONS, &[]);
    evictions.mark(telemetry.server.fetch_sessions().evictions.saturating_sub(evictions.count()));
    let wall = u64::try_from(telemetry.node.clock.wall().as_millis()).unwrap_or_default();
    let now = Duration::from_nanos(telemetry.node.clock.now().as_nanos());
    ((now, Duration::from_millis(wall)), Overview::of(telemetry))
}
