//! Leaders that stop, restart, or are unaware that they have been deposed.

use anyhow::Result;
use ottla_history::Anomaly;

use crate::workload::{Workload, WorkloadSpec};
use crate::{
    TOPIC, ensure_no_anomalies, ensure_replicas_equal, first_partition_leader,
    three_nodes_with_topic,
};

/// How many more records must be acknowledged for the cluster to count as making progress.
const PROGRESS_RECORDS: u64 = 60;

/// J05: a leader that was paused while another broker took over acknowledges no more records. J12: records that a
/// consumer has read are never lost, even if some producers use acks=1.
#[test]
fn deposed_leader_acknowledges_nothing() -> Result<()> {
    let cluster = three_nodes_with_topic(2)?;
    let load = WorkloadSpec { producers: 3, acks_one_producers: 1, consumers: 2, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for (fault, repair) in [("pause", "continue/"), ("cut", "heal")] {
        workload.wait_progress(PROGRESS_RECORDS)?;
        let leader_id = first_partition_leader(&cluster)?;
        cluster.inject_fault(&format!("{fault}/{leader_id}"))?;
        cluster.wait_for_new_leader(leader_id % 3 + 1, TOPIC, leader_id)?;
        workload.wait_progress(PROGRESS_RECORDS)?;
        let repair =
            if repair == "heal" { repair.to_owned() } else { format!("{repair}{leader_id}") };
        cluster.inject_fault(&repair)?;
        cluster.wait_in_sync(TOPIC)?;
    }
    workload.wait_progress(PROGRESS_RECORDS)?;
    // Duplicates are allowed, because producers with acks=1 are not idempotent.
    ensure_no_anomalies(&workload.finish()?, &[Anomaly::Duplicate])?;
    cluster.stop()
}

/// J23: the leader changes after a few records or none, and all replicas end up identical. J29: the topic and its
/// records survive each node being killed more than once.
#[test]
fn replicas_are_equal_after_rapid_leader_changes() -> Result<()> {
    simulated!();

    let cluster = three_nodes_with_topic(1)?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 1 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for round in 0..4 {
        if round % 2 == 0 {
            workload.wait_progress(1)?;
        }
        let leader_id = first_partition_leader(&cluster)?;
        cluster.kill9(leader_id)?;
        cluster.start_node(leader_id)?;
        cluster.wait_ready()?;
        // Wait for the full ISR, so that the next kill does not hit while this node is still catching up.
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.wait_in_sync(TOPIC)?;
    ensure_replicas_equal(cluster)
}

/// J25: a rolling restart of all nodes loses no record that was sent with acks=all.
#[test]
fn rolling_restart_loses_no_records() -> Result<()> {
    simulated!();

    let cluster = three_nodes_with_topic(3)?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 3 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for node in cluster.node_ids() {
        workload.wait_progress(PROGRESS_RECORDS)?;
        cluster.stop_node(node)?;
        workload.wait_progress(PROGRESS_RECORDS)?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}
