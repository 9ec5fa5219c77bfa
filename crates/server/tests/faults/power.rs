//! Power failures: a node loses all unsynced data.
//!
//! Some tests simulate this by truncating a killed node's log to its recovery point. The others cut the power of a file
//! system, which needs root; `cargo xtask power-cuts` runs them.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{Cluster, Random, matching_files, seed, wait_until};

use crate::corruption::data_dir;
use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, create_topic, ensure_no_anomalies, first_partition_leader};

const TIMEOUT: Duration = Duration::from_secs(90);

const LOAD: WorkloadSpec =
    WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 1 };

/// Truncates the topic's only partition to a killed node's recovery point; returns the number of bytes removed.
fn truncate_unsynced(cluster: &Cluster, node: u64) -> Result<usize> {
    let data = data_dir(cluster, node);
    // A node that was killed soon after startup has not written the file yet.
    let checkpoint = std::fs::read_to_string(data.join("recovery-point-offset-checkpoint"));
    let checkpoint = checkpoint.unwrap_or_default();
    let recovery_point =
        checkpoint.lines().find_map(|line| line.strip_prefix(&format!("{TOPIC} 0 ")));
    let recovery_point: u64 = recovery_point.map_or(Ok(0), str::parse)?;
    let logs = matching_files(&data.join(format!("{TOPIC}-0")), ".log")?;
    let [log] = &logs[..] else { anyhow::bail!("{logs:?}") };
    let content = std::fs::read(log)?;
    let mut synced_len = 0;
    // Each batch starts with its base offset and the length of the rest of the batch.
    while let Some(header) = content.get(synced_len..synced_len + 12) {
        let offset = u64::from_be_bytes(header[..8].try_into()?);
        let len = usize::try_from(u32::from_be_bytes(header[8..].try_into()?))?;
        if len == 0 || recovery_point <= offset {
            break;
        }
        synced_len += 12 + len;
    }
    std::fs::write(log, &content[..synced_len])?;
    let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    Ok(written.saturating_sub(synced_len))
}

/// J02: the two followers are partitioned off one after the other, and the leader then loses power with unsynced
/// records. Whether it restarts before or after the network heals, it must not lead while it lacks records: only the
/// follower that was partitioned off last has all acknowledged records.
#[test]
fn last_in_sync_replica_losing_power_loses_no_records() -> Result<()> {
    simulated!();

    let cluster = crate::start_with_dedicated_controllers(3, 1)?;
    create_topic(&cluster, 1, 3)?;
    let disable_fsync = ["config", "alter", "topic", TOPIC, "--set", "ottla.durability=os"];
    cluster.run_ottla(&disable_fsync, "")?;
    let workload = Workload::start(&cluster, TOPIC, LOAD)?;
    for restarts_first in [false, true] {
        workload.wait_progress(100)?;
        let last = first_partition_leader(&cluster)?;
        for (node, isr_size) in [(last % 3 + 1, 2), ((last + 1) % 3 + 1, 1)] {
            cluster.inject_fault(&format!("cut/{node}"))?;
            wait_until("the replica to leave the ISR", TIMEOUT, || {
                let described = cluster.partitions_via(cluster.bootstrap_of(last), TOPIC);
                described.is_ok_and(|partitions| partitions[0].isr.len() == isr_size)
            })?;
            if isr_size == 2 {
                workload.wait_progress(100)?;
            }
        }
        cluster.kill9(last)?;
        let lost = truncate_unsynced(&cluster, last)?;
        ensure!(0 < lost, "there were no unsynced records");
        if restarts_first {
            cluster.start_node(last)?;
            wait_until("the node to be ready", TIMEOUT, || cluster.is_ready(last))?;
        }
        cluster.inject_fault("heal")?;
        if !restarts_first {
            workload.wait_progress(60)?;
            cluster.start_node(last)?;
        }
        workload.wait_progress(60)?;
        cluster.wait_ready()?;
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}

/// Without fsync, the checkpointed high watermark may be ahead of the data on disk. A log that ends below the
/// checkpoint is reported as data loss after a kill (node 2), but not after a power cut (node 1, whose boot id
/// changes).
#[test]
fn without_fsync_a_short_log_is_reported_as_loss_unless_power_was_cut() -> Result<()> {
    simulated!();

    let configs = ["ottla.durability=os", "replica.high.watermark.checkpoint.interval.ms=100"];
    let cluster = Cluster::start_with_separate_roles(
        3,
        1,
        &[&crate::FAST_FAILOVER_CONFIGS[..], &configs].concat(),
    )?;
    create_topic(&cluster, 1, 3)?;
    cluster.run_ottla(&["produce", TOPIC, "--acks", "all"], "one\ntwo\n")?;
    for node in 1..=3 {
        let checkpoint = data_dir(&cluster, node).join("replication-offset-checkpoint");
        wait_until("the high watermark checkpoint", TIMEOUT, || {
            std::fs::read_to_string(&checkpoint)
                .is_ok_and(|it| it.contains(&format!("{TOPIC} 0 2")))
        })?;
    }
    (1..=3).try_for_each(|node| cluster.pause(node))?;
    (1..=3).try_for_each(|node| cluster.kill9(node))?;

    // While the partition has a leader, a short replica simply follows it.
    wait_until("the brokers to be fenced", TIMEOUT, || {
        cluster.http_get(4, "/metrics").is_ok_and(|it| it.contains("_fencedbrokercount 3"))
    })?;

    ensure!(
        0 < truncate_unsynced(&cluster, 1)? && 0 < truncate_unsynced(&cluster, 2)?,
        "there were no unsynced records"
    );
    std::fs::write(data_dir(&cluster, 1).join("ottla-boot-id"), "an earlier boot")?;
    for (node, is_lost) in [(1, false), (2, true), (3, false)] {
        cluster.start_node(node)?;
        wait_until("the node to be ready", TIMEOUT, || cluster.is_ready(node))?;
        let log = std::fs::read_to_string(data_dir(&cluster, node).with_file_name("log"))?;
        ensure!(log.contains("the replica has lost records") == is_lost, "node {node}");
    }
    cluster.wait_in_sync(TOPIC)?;
    ensure!(crate::count_records(&cluster)? == 2);
    cluster.stop()
}

/// Starts the nodes, and returns them with the requested number of power cuts. Prints a message and returns `None` if
/// these tests are not enabled.
fn start_if_enabled(nodes: u32) -> Result<Option<(Cluster, u64)>> {
    let Ok(cuts) = std::env::var("OTTLA_NODE_CUTS") else {
        eprintln!("skipped: node power cuts run only with `cargo xtask power-cuts`");
        return Ok(None);
    };

    crate::select_binary();
    let cluster = Cluster::start_on_power_cut_disks(nodes, &crate::FAST_FAILOVER_CONFIGS)?;
    Ok(Some((cluster, cuts.parse()?)))
}

/// One, two or all nodes lose power at once, as often as requested. All acknowledged records must have been synced.
#[test]
fn acknowledged_records_survive_power_cuts() -> Result<()> {
    run_power_cuts(LOAD)
}

/// With many partitions, records are group-committed, so for a while the node's journal is their only durable copy.
#[test]
fn acknowledged_records_survive_power_cuts_with_many_partitions() -> Result<()> {
    run_power_cuts(WorkloadSpec { producers: 24, partitions: 60, ..LOAD })
}

fn run_power_cuts(load: WorkloadSpec) -> Result<()> {
    let Some((cluster, cuts)) = start_if_enabled(3)? else { return Ok(()) };
    let seed = seed(1);
    let mut random = Random::new(seed);
    create_topic(&cluster, load.partitions, 3)?;
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for cut in 0..cuts {
        workload.wait_progress(1 + random.below(200))?;
        let mut nodes = vec![1, 2, 3];
        random.shuffle(&mut nodes);
        nodes.truncate(1 + random.index(3));
        cluster.cut_power(&nodes)?;
        eprintln!("power cut {cut} of {cuts}, seed {seed}: nodes {nodes:?}");
        for node in nodes {
            cluster.disk(node)?.restore_power()?;
            cluster.start_node(node)?;
        }
        cluster.wait_ready()?;
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}

/// J30: the scenario of [`crate::metadata`] with a power cut instead of a kill, so that the only copy of the committed
/// record is on the voter's disk.
#[test]
fn one_voter_preserves_committed_metadata_across_power_cut() -> Result<()> {
    let Some((cluster, _)) = start_if_enabled(5)? else { return Ok(()) };
    crate::metadata::check_single_voter_preserves_metadata(&cluster, |node| {
        cluster.cut_power(&[node])?;
        cluster.disk(node)?.restore_power()
    })?;
    cluster.stop()
}
