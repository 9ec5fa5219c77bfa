//! Gauges for this broker's share-partitions and share coordinator.

use std::sync::Arc;

use ottla_coordinator_service::SharePartitionMetrics;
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
    register_gauge_table(telemetry, &[&names::SHARE_IN_FLIGHT], |s| {
        rows_per_share_partition(
            s,
            |SharePartitionMetrics { group, topic, partition, in_flight, .. }| {
                (
                    label::SharePartition { group, topic, partition }.pairs().into(),
                    vec![u64_to_f64(in_flight)],
                )
            },
        )
    });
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

fn rows_per_share_partition(
    telemetry: &Telemetry,
    row: fn(SharePartitionMetrics) -> Row,
) -> Columns {
    telemetry.coordinators.shares.partitions.metrics().into_iter().map(row).collect()
}
