//! The metrics of tiered storage. The gauges are computed from the latest plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_metrics::{Columns, Definition, LabelTable, table};
use ottla_tier::TierStats;
use ottla_types::{TopicName, TopicPartition, WallTime};
use parking_lot::Mutex;

use crate::context::Context;
use crate::store::Throttle;

/// The per-topic gauges, in the order of [`values`].
static PER_TOPIC: [&Definition; 7] = [
    &table::REMOTE_COPY_LAG_BYTES,
    &table::REMOTE_COPY_LAG_SEGMENTS,
    &table::REMOTE_DELETE_LAG_BYTES,
    &table::REMOTE_DELETE_LAG_SEGMENTS,
    &table::REMOTE_LOG_BYTES,
    &table::REMOTE_LOG_SEGMENTS,
    &table::REMOTE_LOG_SIZE_TIME,
];

/// Exports the broker's counters as zero, so that their first increase shows in a rate.
fn register_counters(context: &Context) {
    let metrics = &context.node.metrics;
    let meters = [
        &table::REMOTE_COPY_BYTES,
        &table::REMOTE_COPY_REQUESTS,
        &table::REMOTE_COPY_ERRORS,
        &table::REMOTE_FETCH_BYTES,
        &table::REMOTE_FETCH_REQUESTS,
        &table::REMOTE_FETCH_ERRORS,
        &table::REMOTE_DELETE_REQUESTS,
        &table::REMOTE_DELETE_ERRORS,
        &table::REMOTE_RESTARTS,
        &table::REMOTE_RESTART_ERRORS,
    ];
    meters.into_iter().for_each(|meter| metrics.meter(meter, &[]).mark(0));

    for counter in [
        &table::TIER_INVALID_RECORDS,
        &table::TIER_DOWNLOADED_BYTES,
        &table::TIER_IMPORT_ERRORS,
        &table::TIER_BACKUP_ERRORS,
    ] {
        metrics.counter(counter, &[]).add(0);
    }

    metrics.histogram(&table::REMOTE_READER_TIME, &[]);
    for operation in ["download", "upload", "delete"] {
        metrics
            .counter(&table::TIER_STORE_REQUESTS, &[("operation", operation), ("result", "error")])
            .add(0);
    }
}

fn register_throttle(
    context: &Context,
    throttle: &Arc<Throttle>,
    mean_gauge: &'static Definition,
    max_gauge: &'static Definition,
) {
    let metrics = &context.node.metrics;
    let source = throttle.clone();
    metrics.register_computed(mean_gauge, &[], move || {
        source.recent_delays().map_or(0.0, |(mean, _)| mean)
    });

    let source = throttle.clone();
    metrics.register_computed(max_gauge, &[], move || {
        source.recent_delays().map_or(0.0, |(_, max)| max)
    });
}

fn values(stats: &TierStats, planning_time: Duration) -> [u64; 7] {
    let TierStats {
        copy_lag_bytes,
        copy_lag_segments,
        delete_lag_bytes,
        delete_lag_segments,
        bytes,
        segments,
        ..
    } = *stats;
    let millis = planning_time.as_millis().try_into().unwrap_or_default();
    [
        copy_lag_bytes,
        copy_lag_segments,
        delete_lag_bytes,
        delete_lag_segments,
        bytes,
        segments,
        millis,
    ]
}

/// The total and the local size as percentages of their limits; `None` without any limit.
fn percentages(stats: &TierStats, limits: [Option<u64>; 2]) -> Option<[f64; 2]> {
    let percent = |bytes: u64, limit: Option<u64>| {
        limit.and_then(|limit| (bytes * 100).checked_div(limit)).unwrap_or(0) as f64
    };
    let [total, local] = limits;
    total.or(local).map(|_| {
        [
            percent(
                stats.bytes.saturating_sub(stats.delete_lag_bytes) + stats.only_local_bytes,
                total,
            ),
            percent(stats.local_bytes, local),
        ]
    })
}

/// One partition's contribution.
pub(crate) struct PartitionReport<'a> {
    pub(crate) partition: &'a TopicPartition,
    pub(crate) planning_time: Duration,
    /// `retention.bytes` and `local.retention.bytes`.
    pub(crate) size_limits: [Option<u64>; 2],
    /// Set if this broker is responsible for the partition's remote segments.
    pub(crate) stats: Option<&'a TierStats>,
    pub(crate) is_copy_due: bool,
    pub(crate) is_stale: bool,
}

type Percentages = Vec<(TopicPartition, [f64; 2])>;

pub(crate) struct Gauges {
    /// The topics that have gauges, which must be reset when their leadership moves.
    topics: BTreeSet<TopicName>,
    percentages: Arc<Mutex<Percentages>>,
}

impl Gauges {
    pub(crate) fn register(context: &Arc<Context>) -> Self {
        register_counters(context);
        let metrics = &context.node.metrics;

        let percentages = Arc::<Mutex<Percentages>>::default();
        let rows = percentages.clone();
        metrics.register_gauge_table(
            &[&table::RETENTION_PERCENT, &table::LOCAL_RETENTION_PERCENT],
            move || {
                let rows = rows.lock();
                let mut labels = LabelTable::default();
                for (name, _) in rows.iter() {
                    labels.push(&[("topic", &name.topic), ("partition", &name.partition)]);
                }

                let values = rows
                    .iter()
                    .map(|(_, [total, _])| *total)
                    .chain(rows.iter().map(|(_, [_, local])| *local));
                Columns::new(Arc::new(labels), values.collect())
            },
        );

        register_throttle(
            context,
            &context.store.copy_throttle,
            &table::REMOTE_COPY_THROTTLE_AVG,
            &table::REMOTE_COPY_THROTTLE_MAX,
        );
        register_throttle(
            context,
            &context.fetch_throttle,
            &table::REMOTE_FETCH_THROTTLE_AVG,
            &table::REMOTE_FETCH_THROTTLE_MAX,
        );

        Self { topics: BTreeSet::new(), percentages }
    }

    pub(crate) fn update<'a>(
        &mut self,
        context: &Context,
        partitions: impl Iterator<Item = PartitionReport<'a>>,
    ) {
        let now = context.node.clock.wall();
        let mut totals = Totals {
            by_topic: self.topics.iter().map(|topic| (topic.clone(), [0; 7])).collect(),
            all_topics: [0; 7],
            missing_offsets: 0,
            stale_partitions: 0,
            oldest_uncopied: now,
        };
        let mut percents = Vec::new();

        self.topics.clear();
        for report in partitions {
            totals.add(&report);

            let Some(stats) = report.stats else { continue };
            self.topics.insert(report.partition.topic.clone());
            if let Some(percent) = percentages(stats, report.size_limits) {
                percents.push((report.partition.clone(), percent));
            }
        }

        *self.percentages.lock() = percents;
        totals.publish(context, now);
    }
}

/// The sums of the partitions' reports. The arrays are in the order of [`PER_TOPIC`].
struct Totals {
    by_topic: BTreeMap<TopicName, [u64; 7]>,
    all_topics: [u64; 7],
    missing_offsets: u64,
    stale_partitions: u64,
    /// The time of the last write to the oldest segment whose copy is due.
    oldest_uncopied: WallTime,
}

impl Totals {
    fn add(&mut self, report: &PartitionReport<'_>) {
        self.stale_partitions += u64::from(report.is_stale);
        let Some(stats) = report.stats else { return };

        let of_topic = self.by_topic.entry(report.partition.topic.clone()).or_default();
        for sums in [of_topic, &mut self.all_topics] {
            for (sum, value) in sums.iter_mut().zip(values(stats, report.planning_time)) {
                *sum += value;
            }
        }

        self.missing_offsets += stats.missing_offsets;
        if let Some(uncopied) = stats.oldest_uncopied
            && report.is_copy_due
        {
            self.oldest_uncopied = uncopied.min(self.oldest_uncopied);
        }
    }

    fn publish(&self, context: &Context, now: WallTime) {
        let metrics = &context.node.metrics;
        let image = context.node.image.load();
        let set = |gauge, value: u64| metrics.gauge(gauge, &[]).set(value.cast_signed());

        for (gauge, value) in PER_TOPIC.into_iter().zip(self.all_topics) {
            set(gauge, value);
        }
        set(&table::TIER_MISSING_OFFSETS, self.missing_offsets);
        set(&table::TIER_STALE_PARTITIONS, self.stale_partitions);
        let copy_lag_ms = now.as_millis().abs_diff(self.oldest_uncopied.as_millis());
        set(&table::TIER_COPY_LAG, copy_lag_ms / 1000);

        let cache = context.reader.stats();
        set(&table::TIER_CACHE_BYTES, cache.bytes as u64);
        set(&table::REMOTE_READER_QUEUE, cache.downloads as u64);

        for (topic, sums) in self.by_topic.iter().filter(|(topic, _)| image.topic(topic).is_some())
        {
            for (gauge, value) in PER_TOPIC.into_iter().zip(sums) {
                metrics.gauge(gauge, &[("topic", topic.as_str())]).set(value.cast_signed());
            }
        }
    }
}
