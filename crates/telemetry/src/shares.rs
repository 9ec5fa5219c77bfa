//! Gauges for this broker's share-partitions and share coordinator.

use std::fmt::Display;
use std::sync::Arc;

use ottla_coordinator_service::{SHARE_TOPIC, SharePartitionMetrics, ShareStore};
use ottla_metrics::{label, table as names};

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::partition_table::PartitionTable;
use crate::partition_table::PerTopic::Sum;
use crate::scrape::Scrape;
use crate::{Telemetry, register_gauge, register_gauge_table};

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    let sessions =
        |s: &Telemetry| s.coordinators.shares.partitions.sessions.session_and_partition_counts();
    register_gauge(telemetry, &names::SHARE_SESSIONS, &[], move |s| usize_to_f64(sessions(s).0));
    register_gauge(telemetry, &names::SHARE_SESSION_PARTITIONS, &[], move |s| {
        usize_to_f64(sessions(s).1)
    });

    for definition in [&names::PURGATORY_SIZE, &names::DELAYED_OPERATIONS] {
        let purgatory = label::DelayedOperation { operation: "ShareFetch" }.pairs();
        register_gauge(telemetry, definition, &purgatory, |s| {
            usize_to_f64(s.coordinators.shares.partitions.meters.waiting_fetches())
        });
    }

    register_store(telemetry);
    for (index, state) in ["loading", "active", "failed"].into_iter().enumerate() {
        register_gauge(
            telemetry,
            &names::SHARE_COORDINATOR_PARTITIONS,
            &label::State { state }.pairs(),
            move |s| {
                usize_to_f64(
                    s.coordinators.shares.store.shard_counts().get(index).copied().unwrap_or(0),
                )
            },
        );
    }

    for table in [IN_FLIGHT, LAG] {
        register_gauge_table(telemetry, &table.definitions(), move |s| {
            let mut rows = s.coordinators.shares.partitions.metrics();
            rows.sort_by(|one, other| sort_key(one).cmp(&sort_key(other)));
            table.columns(&rows, Scrape::current(s).detail)
        });
    }
}

const IN_FLIGHT: PartitionTable<SharePartitionMetrics> = PartitionTable {
    labels: |SharePartitionMetrics { group, topic, partition, .. }, push| {
        push(&label::SharePartition::<&dyn Display> { group, topic, partition }.pairs());
    },
    is_same_topic: |one, other| one.group == other.group && one.topic == other.topic,
    metrics: &[
        (&names::SHARE_IN_FLIGHT, Sum, |row| u64_to_f64(row.in_flight)),
        (&names::SHARE_IN_FLIGHT_BATCHES, Sum, |row| usize_to_f64(row.in_flight_batches)),
    ],
};

const LAG: PartitionTable<SharePartitionMetrics> = PartitionTable {
    labels: |SharePartitionMetrics { group, topic, partition, .. }, push| {
        push(&label::GroupPartition::<&dyn Display> { group, topic, partition }.pairs());
    },
    metrics: &[(&names::SHARE_LAG, Sum, |row| u64_to_f64(row.lag))],
    ..IN_FLIGHT
};

/// Orders partitions numerically.
fn sort_key(row: &SharePartitionMetrics) -> (&str, &str, usize, &str) {
    (&row.group, &row.topic, row.partition.len(), &row.partition)
}

fn register_store(telemetry: &Arc<Telemetry>) {
    let register_times = |average, maximum, read: fn(&ShareStore) -> Option<(f64, f64)>| {
        // Kafka reports NaN if there is no recent sample.
        let read =
            move |s: &Telemetry| read(&s.coordinators.shares.store).unwrap_or((f64::NAN, f64::NAN));
        register_gauge(telemetry, average, &[], move |s| read(s).0);
        register_gauge(telemetry, maximum, &[], move |s| read(s).1);
    };
    register_times(
        &names::SHARE_STATE_WRITE_AVG,
        &names::SHARE_STATE_WRITE_MAX,
        ShareStore::write_times,
    );
    register_times(
        &names::SHARE_STATE_LOAD_AVG,
        &names::SHARE_STATE_LOAD_MAX,
        ShareStore::load_times,
    );
    register_gauge_table(telemetry, &[&names::SHARE_STATE_PRUNED], |s| {
        let rows =
            s.coordinators.shares.store.pruned_offsets().into_iter().map(|(index, offset)| {
                let topic = Arc::from(SHARE_TOPIC);
                let partition = Arc::from(index.to_string());
                (label::Partition { topic, partition }.pairs().into(), vec![u64_to_f64(offset.0)])
            });
        rows.collect()
    });
}
