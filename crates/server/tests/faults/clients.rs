//! A fault-free cluster whose clients are constantly replaced.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::random::env_number;
use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, ensure_no_anomalies, three_nodes_with_topic};

const CLIENT_LIFETIME: Duration = Duration::from_millis(700);

/// A client with no successful operation for this long is considered stuck.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);

/// J17: in a healthy cluster no offset is reused, no consumer rewinds, no client gets stuck, and all acknowledged
/// records are read, however often clients are replaced.
#[test]
fn client_churn_causes_no_anomalies() -> Result<()> {
    // `cargo xtask healthy` sets these variables.
    let duration = Duration::from_secs(env_number("OTTLA_HEALTHY_SECONDS")?.unwrap_or(4));
    let clients = u32::try_from(env_number("OTTLA_CLIENTS")?.unwrap_or(12))?.max(2);
    let cluster = three_nodes_with_topic(6)?;
    let consumers = clients / 2;
    let load = WorkloadSpec {
        producers: clients - consumers,
        acks_one_producers: 0,
        consumers,
        partitions: 6,
    };
    let workload = Workload::start_with_client_lifetime(CLIENT_LIFETIME, &cluster, TOPIC, load)?;
    let started = Instant::now();
    while started.elapsed() < duration {
        workload.wait_progress(100)?;
    }
    let stuck = workload.stalled_clients(STUCK_TIMEOUT);
    ensure!(stuck.is_empty(), "clients {stuck:?} made no progress for {STUCK_TIMEOUT:?}");
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}
