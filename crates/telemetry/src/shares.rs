//! Gauges for this broker's share-partitions and share coordinator.

use std::sync::Arc;

use ottla_coordinator_service::{SHARE_TOPIC, SharePartitionMetrics, ShareStore};
use ottla_metrics::{Columns, Row, label, table as names};

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::{Telemetry, register_gauge, register_gauge_table};

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    let sessions = |s: &Telemetry| {
        s.coordinators.shares.partitions.sessions.lock().session_and_partition_counts()
    };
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
    register_gauge_table(
        telemetry,
        &[&names::SHARE_IN_FLIGHT, &names::SHARE_IN_FLIGHT_BATCHES],
        |s| {
            rows_per_share_partition(
                s,
                |SharePartitionMetrics {
                     group,
                     topic,
                     partition,
                     in_flight,
                     in_flight_batches,
                     ..
                 }| {
                    (
                        label::SharePartition { group, topic, partition }.pairs().into(),
                        vec![u64_to_f64(in_flight), usize_to_f64(in_flight_batches)],
                    )
                },
            )
        },
    );
    register_gauge_table(telemetry, &[&names::SHARE_LAG], |s| {
        rows_per_share_partition(
            s,
            |SharePartitionMetrics { group, topic, partition, lag, .. }| {
                (
                    label::GroupPartition { group, topic, partition }.pairs().into(),
                    vec![u64_to_f64(lag)],
                )
            },
        )
    });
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
                let (topic, partition) = (Arc::from(SHARE_TOPIC), Arc::from(index.to_string()));
                (label::Partition { topic, partition }.pairs().into(), vec![u64_to_f64(offset.0)])
            });
        rows.collect()
    });
}

fn rows_per_share_partition(
    telemetry: &Telemetry,
    row: fn(SharePartitionMetrics) -> Row,
) -> Columns {
    telemetry.coordinators.shares.partitions.metrics().into_iter().map(row).collect()
}
