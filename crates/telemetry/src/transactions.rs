//! Transaction metrics.

use std::sync::Arc;
use std::time::Duration;

use ottla_metrics::table as names;
use ottla_partitions::Partition;
use ottla_types::Timestamp;

use crate::gauges::usize_to_f64;
use crate::overview::PartitionOverview;
use crate::{Telemetry, register_gauge};

/// Padding added to the maximum transaction timeout before an open transaction is considered late, as in Kafka.
const LATE_TRANSACTION_PADDING: Duration = Duration::from_secs(5 * 60);

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    let loads = |s: &Telemetry| s.coordinators.transactions.load_times();
    // Kafka reports NaN if no coordinator partition was loaded recently.
    register_gauge(telemetry, &names::TRANSACTION_LOAD_AVG, &[], move |s| {
        loads(s).map_or(f64::NAN, |(mean, _)| mean)
    });
    register_gauge(telemetry, &names::TRANSACTION_LOAD_MAX, &[], move |s| {
        loads(s).map_or(f64::NAN, |(_, max)| max)
    });

    register_gauge(telemetry, &names::MARKERS_WITHOUT_LEADER, &[], |s| {
        usize_to_f64(s.coordinators.transactions.markers_without_leader())
    });
    register_gauge(telemetry, &names::ENDS_TO_WRITE, &[], |s| {
        usize_to_f64(s.coordinators.transactions.pending_completions())
    });

    register_gauge(telemetry, &names::LATE_TRANSACTIONS, &[], |s| {
        let max_age = s.node.config.load().transactions.timeout_max + LATE_TRANSACTION_PADDING;
        let cutoff = s.node.clock.wall().minus(max_age);
        let late = last_write_times(s).into_iter().filter(|last| *last < cutoff.timestamp());
        usize_to_f64(late.count())
    });
    register_gauge(telemetry, &names::OLDEST_TRANSACTION, &[], |s| {
        let last = last_write_times(s).into_iter().min();
        let age = |last: Timestamp| s.node.clock.wall().as_millis().saturating_sub(last.0).max(0);
        Duration::from_millis(last.map_or(0, age).unsigned_abs()).as_secs_f64()
    });

    // Register eagerly so that dashboards show zero.
    let _ = telemetry.node.metrics.meter(&names::VERIFICATION_FAILURES, &[]);
    let _ = telemetry.node.metrics.histogram(&names::VERIFICATION_TIME, &[]);
}

/// For each partition that this broker leads, the time of the last write by the producer with the oldest open
/// transaction. Partitions without an open transaction are omitted, and so are read-only ones, whose transactions end
/// with a later import.
fn last_write_times(telemetry: &Telemetry) -> Vec<Timestamp> {
    let last = |partition: &Partition| {
        let last = partition.with_log_unless_hung(|log| {
            let open = log.describe_producers().into_iter();
            let open = open.filter(|producer| producer.transaction_start.is_some());
            Some(open.min_by_key(|producer| producer.transaction_start)?.last_timestamp)
        });
        last.flatten()
    };
    let overview = PartitionOverview::current(telemetry);
    let open = overview
        .partitions
        .iter()
        .filter(|row| row.stats.is_leader && row.stats.has_open_transaction)
        .filter(|row| !row.partition.is_read_only());
    open.filter_map(|row| last(&row.partition)).collect()
}
