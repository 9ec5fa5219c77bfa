//! Exactly-once delivery: transactions under faults, delayed requests, and applications that depend on transactions.

mod bank;
mod copy;
mod delayed_requests;
mod fault_matrix;
mod streams;
mod workers;

use std::time::Duration;

use anyhow::Result;
use ottla_testkit::Cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts three nodes with short timeouts for detecting unresponsive nodes.
fn start_cluster() -> Result<Cluster> {
    let overrides = [
        "min.insync.replicas=2",
        "offsets.topic.num.partitions=3",
        "transaction.state.log.num.partitions=3",
        "transaction.abort.timed.out.transaction.cleanup.interval.ms=1000",
        "broker.session.timeout.ms=3000",
        "broker.heartbeat.interval.ms=500",
        "group.streams.min.session.timeout.ms=8000",
        "group.streams.session.timeout.ms=8000",
        "group.streams.min.heartbeat.interval.ms=500",
        "group.streams.heartbeat.interval.ms=500",
        "group.streams.initial.rebalance.delay.ms=500",
        "group.streams.num.standby.replicas=1",
    ];
    Cluster::start(3, &overrides)
}
