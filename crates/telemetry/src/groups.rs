//! Group coordinator metrics.

use std::sync::Arc;

use ottla_coordinator_service::GroupMetrics;
use ottla_group::{Counters, Stats};
use ottla_metrics::{label, table as names};

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::scrape::Scrape;
use crate::{Telemetry, register_gauge};

type GroupMetric = fn(&GroupMetrics) -> usize;
type CounterMetric = fn(&Counters) -> u64;

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    register_legacy_names(telemetry);

    let partitions: [(_, GroupMetric); 3] = [
        ("loading", |metrics| metrics.loading),
        ("active", |metrics| metrics.active),
        ("failed", |metrics| metrics.failed),
    ];
    for (state, metric) in partitions {
        let labels = label::State { state }.pairs();
        register_gauge(telemetry, &names::COORDINATOR_PARTITIONS, &labels, move |s| {
            usize_to_f64(metric(&group_metrics(s)))
        });
    }

    register_classic_groups(telemetry);
    register_consumer_groups(telemetry);
    register_share_groups(telemetry);
    register_streams_groups(telemetry);
    crate::shares::register(telemetry);

    register_gauge(telemetry, &names::OFFSET_COUNT, &[], move |s| {
        usize_to_f64(group_metrics(s).offsets)
    });
    register_load_problems(telemetry);

    let loads = |s: &Telemetry| s.coordinators.groups.load_times();
    // Kafka reports NaN if no coordinator partition was loaded recently.
    register_gauge(telemetry, &names::COORDINATOR_LOAD_AVG, &[], move |s| {
        loads(s).map_or(f64::NAN, |(mean, _)| mean)
    });
    register_gauge(telemetry, &names::COORDINATOR_LOAD_MAX, &[], move |s| {
        loads(s).map_or(f64::NAN, |(_, max)| max)
    });

    let counters: [(_, CounterMetric); 5] = [
        (&names::OFFSET_COMMITS, |counters| counters.offset_commits),
        (&names::OFFSET_EXPIRATIONS, |counters| counters.offset_expirations),
        (&names::OFFSET_DELETIONS, |counters| counters.offset_deletions),
        (&names::GROUP_REBALANCES, |counters| counters.completed_rebalances),
        (&names::CONSUMER_GROUP_REBALANCES, |counters| counters.consumer_rebalances),
    ];
    for (definition, counter) in counters {
        register_gauge(telemetry, definition, &[], move |s| {
            u64_to_f64(counter(&group_metrics(s).counters))
        });
    }
}

fn register_classic_groups(telemetry: &Arc<Telemetry>) {
    let groups: [(_, GroupMetric); 4] = [
        ("Empty", |metrics| metrics.empty),
        ("PreparingRebalance", |metrics| metrics.preparing_rebalance),
        ("CompletingRebalance", |metrics| metrics.completing_rebalance),
        ("Stable", |metrics| metrics.stable),
    ];
    for (state, metric) in groups {
        let labels = label::State { state }.pairs();
        register_gauge(telemetry, &names::CLASSIC_GROUP_COUNT, &labels, move |s| {
            usize_to_f64(metric(&group_metrics(s)))
        });
    }
    register_gauge(
        telemetry,
        &names::GROUP_COUNT,
        &label::Protocol { protocol: "classic" }.pairs(),
        move |s| usize_to_f64(group_metrics(s).classic_group_count()),
    );
}

fn register_consumer_groups(telemetry: &Arc<Telemetry>) {
    let groups: [(_, GroupMetric); 4] = [
        ("Empty", |metrics| metrics.consumer_empty),
        ("Assigning", |metrics| metrics.consumer_assigning),
        ("Reconciling", |metrics| metrics.consumer_reconciling),
        ("Stable", |metrics| metrics.consumer_stable),
    ];
    for (state, metric) in groups {
        let labels = label::State { state }.pairs();
        register_gauge(telemetry, &names::CONSUMER_GROUP_COUNT, &labels, move |s| {
            usize_to_f64(metric(&group_metrics(s)))
        });
    }
    register_gauge(
        telemetry,
        &names::GROUP_COUNT,
        &label::Protocol { protocol: "consumer" }.pairs(),
        move |s| usize_to_f64(group_metrics(s).consumer_group_count()),
    );
}

fn register_share_groups(telemetry: &Arc<Telemetry>) {
    let groups: [(_, GroupMetric); 2] =
        [("Empty", |it| it.share_empty), ("Stable", |it| it.share_stable)];
    for (state, metric) in groups {
        let labels = label::State { state }.pairs();
        register_gauge(telemetry, &names::SHARE_GROUP_COUNT, &labels, move |s| {
            usize_to_f64(metric(&group_metrics(s)))
        });
    }
    register_gauge(
        telemetry,
        &names::GROUP_COUNT,
        &label::Protocol { protocol: "share" }.pairs(),
        |s| {
            let metrics = group_metrics(s);
            usize_to_f64(metrics.share_empty + metrics.share_stable)
        },
    );
    register_gauge(telemetry, &names::SHARE_GROUP_REBALANCES, &[], |s| {
        u64_to_f64(group_metrics(s).share_rebalances)
    });
}

fn register_streams_groups(telemetry: &Arc<Telemetry>) {
    for (index, state) in Stats::STREAMS_STATES.into_iter().enumerate() {
        register_gauge(
            telemetry,
            &names::STREAMS_GROUP_COUNT,
            &label::State { state }.pairs(),
            move |s| usize_to_f64(group_metrics(s).streams.get(index).copied().unwrap_or(0)),
        );
    }
    let labels = label::Protocol { protocol: "streams" }.pairs();
    register_gauge(telemetry, &names::GROUP_COUNT, &labels, |s| {
        usize_to_f64(group_metrics(s).streams.iter().sum())
    });
    register_gauge(telemetry, &names::STREAMS_GROUP_REBALANCES, &[], |s| {
        u64_to_f64(group_metrics(s).streams_rebalances)
    });
}

fn group_metrics(telemetry: &Telemetry) -> GroupMetrics {
    *Scrape::current(telemetry).groups.get_or_init(|| telemetry.coordinators.groups.metrics())
}

/// Registers the classic group metrics a second time, under the names that Kafka used before KIP-848.
fn register_legacy_names(telemetry: &Arc<Telemetry>) {
    let legacy: [(_, GroupMetric); 6] = [
        (&names::OLD_GROUPS, GroupMetrics::classic_group_count),
        (&names::OLD_GROUPS_EMPTY, |metrics| metrics.empty),
        (&names::OLD_GROUPS_PREPARING, |metrics| metrics.preparing_rebalance),
        (&names::OLD_GROUPS_COMPLETING, |metrics| metrics.completing_rebalance),
        (&names::OLD_GROUPS_STABLE, |metrics| metrics.stable),
        (&names::OLD_OFFSETS, |metrics| metrics.offsets),
    ];
    for (definition, metric) in legacy {
        register_gauge(telemetry, definition, &[], move |s| {
            usize_to_f64(metric(&group_metrics(s)))
        });
    }
}

fn register_load_problems(telemetry: &Arc<Telemetry>) {
    let definitions = [&names::COORDINATOR_SKIPPED_RECORDS, &names::COORDINATOR_FAILED_PARTITIONS];
    crate::register_gauge_table(telemetry, &definitions, |s| {
        let rows = s.coordinators.load_problems().into_iter().map(|(kind, it)| {
            let values = vec![u64_to_f64(it.skipped_records), u64_to_f64(it.failed_partitions)];
            (label::Coordinator { kind: Arc::from(kind) }.pairs().into(), values)
        });
        rows.collect()
    });
}
