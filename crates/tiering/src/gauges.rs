//! The metrics of tiered storage. The gauges are computed from the latest plans.

use std::collections::{BTreeMap, BTreeSet};

use ottla_metrics::{Definition, table};
use ottla_tier::TierStats;
use ottla_types::TopicName;

use crate::context::Context;

/// The per-topic gauges, in the order of [`values`].
static PER_TOPIC: [&Definition; 6] = [
    &table::REMOTE_COPY_LAG_BYTES,
    &table::REMOTE_COPY_LAG_SEGMENTS,
    &table::REMOTE_DELETE_LAG_BYTES,
    &table::REMOTE_DELETE_LAG_SEGMENTS,
    &table::REMOTE_LOG_BYTES,
    &table::REMOTE_LOG_SEGMENTS,
];

/// Exports the broker's counters as zero, so that their first increase shows in a rate.
pub(crate) fn register_counters(context: &Context) {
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
    for counter in [&table::TIER_INVALID_RECORDS, &table::TIER_DOWNLOADED_BYTES] {
        metrics.counter(counter, &[]).add(0);
    }
    for operation in ["download", "upload", "delete"] {
        metrics
            .counter(&table::TIER_STORE_REQUESTS, &[("operation", operation), ("result", "error")])
            .add(0);
    }
}

fn values(stats: &TierStats) -> [u64; 6] {
    let TierStats {
        copy_lag_bytes,
        copy_lag_segments,
        delete_lag_bytes,
        delete_lag_segments,
        bytes,
        segments,
        ..
    } = *stats;
    [copy_lag_bytes, copy_lag_segments, delete_lag_bytes, delete_lag_segments, bytes, segments]
}

/// One partition's contribution.
pub(crate) struct PartitionReport<'a> {
    pub(crate) topic: &'a TopicName,
    /// Set if this broker is responsible for the partition's remote segments.
    pub(crate) stats: Option<&'a TierStats>,
    pub(crate) is_copy_due: bool,
    pub(crate) is_stale: bool,
}

#[derive(Default)]
pub(crate) struct Gauges {
    /// The topics that have gauges, which must be reset when their leadership moves.
    topics: BTreeSet<TopicName>,
}

impl Gauges {
    pub(crate) fn update<'a>(
        &mut self,
        context: &Context,
        partitions: impl Iterator<Item = PartitionReport<'a>>,
    ) {
        let mut by_topic: BTreeMap<_, _> =
            self.topics.iter().map(|topic| (topic.clone(), [0; 6])).collect();
        let (mut total, mut missing, mut stale, now) = ([0; 6], 0, 0, context.node.clock.wall());
        let mut oldest = now;
        self.topics.clear();
        for PartitionReport { topic, stats, is_copy_due, is_stale } in partitions {
            stale += u64::from(is_stale);
            let Some(stats) = stats else { continue };
            self.topics.insert(topic.clone());
            for sums in [by_topic.entry(topic.clone()).or_default(), &mut total] {
                sums.iter_mut().zip(values(stats)).for_each(|(sum, value)| *sum += value);
            }
            missing += stats.missing_offsets;
            oldest =
                stats.oldest_uncopied.filter(|_| is_copy_due).map_or(oldest, |it| it.min(oldest));
        }
        let (metrics, image) = (&context.node.metrics, context.node.image.load());
        let set =
            |gauge, labels: &[_], value: u64| metrics.gauge(gauge, labels).set(value.cast_signed());
        PER_TOPIC.into_iter().zip(total).for_each(|(gauge, value)| set(gauge, &[], value));
        set(&table::TIER_MISSING_OFFSETS, &[], missing);
        set(&table::TIER_STALE_PARTITIONS, &[], stale);
        set(&table::TIER_COPY_LAG, &[], now.as_millis().abs_diff(oldest.as_millis()) / 1000);
        set(&table::TIER_CACHE_BYTES, &[], context.reader.stats().bytes as u64);
        for (topic, sums) in by_topic.iter().filter(|(topic, _)| image.topic(topic).is_some()) {
            for (gauge, value) in PER_TOPIC.into_iter().zip(sums) {
                metrics.gauge(gauge, &[("topic", topic.as_str())]).set(value.cast_signed());
            }
        }
    }
}
