//! Gauges for this broker's share-partitions and share coordinator.

use std::sync::Arc;

use ottla_coordinators::QueueFigures;
use ottla_metrics::{Columns, Row, label, table as names};

use crate::gauges::{count, number};
use crate::{Telemetry, computed, listed};

/// Registers the gauges.
pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    let sessions = |s: &Telemetry| s.coordinators.shares.queues.sessions.lock().sizes();
    computed(telemetry, &names::SHARE_SESSIONS, &[], move |s| count(sessions(s).0));
    computed(telemetry, &names::SHARE_SESSION_PARTITIONS, &[], move |s| count(sessions(s).1));
    for (place, state) in ["loading", "active", "failed"].into_iter().enumerate() {
        computed(
            telemetry,
            &names::SHARE_COORDINATOR_PARTITIONS,
            &label::State { state }.pairs(),
            move |s| count(s.coordinators.shares.store.phases().get(place).copied().unwrap_or(0)),
        );
    }
    listed(telemetry, &[&names::SHARE_IN_FLIGHT], |s| {
        each_queue(s, |QueueFigures { group, topic, partition, in_flight, .. }| {
            (
                label::SharePartition { group, topic, partition }.pairs().into(),
                vec![number(in_flight)],
            )
        })
    });
    listed(telemetry, &[&names::SHARE_LAG], |s| {
        each_queue(s, |QueueFigures { group, topic, partition, lag, .. }| {
            (label::GroupPartition { group, topic, partition }.pairs().into(), vec![number(lag)])
        })
    });
}

fn each_queue(telemetry: &Telemetry, row: fn(QueueFigures) -> Row) -> Columns {
    telemetry.coordinators.shares.queues.figures().into_iter().map(row).collect()
}
