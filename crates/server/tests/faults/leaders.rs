//! Leaders that stop, restart, or are unaware that they have been deposed.

use anyhow::Result;
use ottla_history::Anomaly;

use crate::workload::{Load, Workload};
use crate::{TOPIC, is_clean, leader, replicas_are_equal, three};

/// The number of acknowledged records that shows that the cluster is making progress.
const SOME: u64 = 60;

/// J05: a leader that was paused while another broker took over acknowledges no more records. J12: records that a
/// consumer has read are never lost, even if some producers use acks=1.
#[test]
fn a_leader_that_missed_its_end_acknowledges_nothing() -> Result<()> {
    let cluster = three(2)?;
    let load = Load { producers: 3, of_leader: 1, consumers: 2, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for (fault, repair) in [("pause", "continue/"), ("cut", "heal")] {
        workload.wait_progress(SOME)?;
        let led = leader(&cluster)?;
        cluster.order(&format!("{fault}/{led}"))?;
        cluster.wait_other_leader(led % 3 + 1, TOPIC, led)?;
        workload.wait_progress(SOME)?;
        let repair = if repair == "heal" { repair.to_owned() } else { format!("{repair}{led}") };
        cluster.order(&repair)?;
        cluster.wait_in_sync(TOPIC)?;
    }
    workload.wait_progress(SOME)?;
    // Duplicates are allowed, because producers with acks=1 are not idempotent.
    is_clean(&workload.finish()?, &[Anomaly::Duplicate])?;
    cluster.stop()
}

/// J23: the leader changes after a few records or none, and all replicas end up identical. J29: the topic and its
/// records survive each node being killed more than once.
#[test]
fn replicas_are_equal_after_quick_changes_of_leaders() -> Result<()> {
    let cluster = three(1)?;
    let load = Load { producers: 2, of_leader: 0, consumers: 1, partitions: 1 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for round in 0..4 {
        if round % 2 == 0 {
            workload.wait_progress(1)?;
        }
        let led = leader(&cluster)?;
        cluster.kill9(led)?;
        cluster.start_node(led)?;
        cluster.wait_ready()?;
        // Only one node is down at a time.
        cluster.wait_in_sync(TOPIC)?;
    }
    is_clean(&workload.finish()?, &[])?;
    cluster.wait_in_sync(TOPIC)?;
    replicas_are_equal(cluster)
}

/// J25: a rolling restart of all nodes loses no record that was sent with acks=all.
#[test]
fn a_rolling_restart_loses_nothing() -> Result<()> {
    let cluster = three(3)?;
    let load = Load { producers: 2, of_leader: 0, consumers: 1, partitions: 3 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for node in cluster.ids() {
        workload.wait_progress(SOME)?;
        cluster.stop_node(node)?;
        workload.wait_progress(SOME)?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;
        cluster.wait_in_sync(TOPIC)?;
    }
    is_clean(&workload.finish()?, &[])?;
    cluster.stop()
}
