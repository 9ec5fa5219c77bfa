//! Power failures: a node loses all unsynced data.
//!
//! The simplest tests truncate a killed node's files to its recovery point. Real power cuts on a file system need root;
//! `cargo xtask power-cuts` runs them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, CutDisk, CutFileSystem, Random, seed, wait_until};

use crate::damage::{data, files};
use crate::workload::{Load, Workload};
use crate::{TOPIC, create, is_clean, leader};

const LIMIT: Duration = Duration::from_secs(90);

const LOAD: Load = Load { producers: 2, of_leader: 0, consumers: 1, partitions: 1 };

/// Truncates the topic's only partition to a killed node's recovery point; returns the number of bytes removed.
fn lose_unsynced(cluster: &Cluster, node: u64) -> Result<usize> {
    let data = data(cluster, node);
    // A node that was killed soon after startup has not written the file yet.
    let points = std::fs::read_to_string(data.join("recovery-point-offset-checkpoint"));
    let points = points.unwrap_or_default();
    let point = points.lines().find_map(|line| line.strip_prefix(&format!("{TOPIC} 0 ")));
    let point: u64 = point.map_or(Ok(0), str::parse)?;
    let logs = files(&data.join(format!("{TOPIC}-0")), ".log")?;
    let [log] = &logs[..] else { anyhow::bail!("{logs:?}") };
    let content = std::fs::read(log)?;
    let mut kept = 0;
    // Each batch starts with its base offset and the length of the rest of the batch.
    while let Some(head) = content.get(kept..kept + 12) {
        let offset = u64::from_be_bytes(head[..8].try_into()?);
        let len = usize::try_from(u32::from_be_bytes(head[8..].try_into()?))?;
        if len == 0 || point <= offset {
            break;
        }
        kept += 12 + len;
    }
    std::fs::write(log, &content[..kept])?;
    let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    Ok(written.saturating_sub(kept))
}

/// J02: the replicas are partitioned off one after the other, and the last in-sync replica loses power with unsynced
/// records. Whether it returns first or last, it does not become leader without all acknowledged records. The replica
/// that was partitioned off last has them all.
#[test]
fn the_last_replica_standing_loses_its_power() -> Result<()> {
    let cluster = crate::cluster_apart(3, 1)?;
    create(&cluster, 1, 3)?;
    let as_kafka = ["config", "alter", "topic", TOPIC, "--set", "ottla.durability=os"];
    cluster.ottla(&as_kafka, "")?;
    let workload = Workload::start(&cluster, TOPIC, LOAD)?;
    for comes_first in [false, true] {
        workload.wait_progress(100)?;
        let last = leader(&cluster)?;
        for (node, left) in [(last % 3 + 1, 2), ((last + 1) % 3 + 1, 1)] {
            cluster.order(&format!("cut/{node}"))?;
            wait_until("the replica to leave the ISR", LIMIT, || {
                let seen = cluster.partitions_at(cluster.bootstrap_of(last), TOPIC);
                seen.is_ok_and(|partitions| partitions[0].isr.len() == left)
            })?;
            if left == 2 {
                workload.wait_progress(100)?;
            }
        }
        cluster.kill9(last)?;
        let lost = lose_unsynced(&cluster, last)?;
        ensure!(0 < lost, "there were no unsynced records");
        if comes_first {
            cluster.start_node(last)?;
            wait_until("the node to be ready", LIMIT, || cluster.is_ready(last))?;
        }
        cluster.order("heal")?;
        if !comes_first {
            workload.wait_progress(60)?;
            cluster.start_node(last)?;
        }
        workload.wait_progress(60)?;
        cluster.wait_ready()?;
        cluster.wait_in_sync(TOPIC)?;
    }
    is_clean(&workload.finish()?, &[])?;
    cluster.stop()
}

/// Without fsync, the checkpointed high watermark is ahead of the data on disk. A log that is shorter after a power cut
/// is not reported as data loss; after a plain kill it is.
#[test]
fn without_fsync_only_a_power_cut_explains_a_short_log() -> Result<()> {
    crate::binary();
    let configs = ["ottla.durability=os", "replica.high.watermark.checkpoint.interval.ms=100"];
    let cluster = Cluster::start_apart(3, 1, &[&crate::SOON[..], &configs].concat())?;
    create(&cluster, 1, 3)?;
    cluster.ottla(&["produce", TOPIC, "--acks", "all"], "one\ntwo\n")?;
    for node in 1..=3 {
        let checkpoint = data(&cluster, node).join("replication-offset-checkpoint");
        wait_until("the high watermark checkpoint", LIMIT, || {
            std::fs::read_to_string(&checkpoint)
                .is_ok_and(|it| it.contains(&format!("{TOPIC} 0 2")))
        })?;
    }
    (1..=3).try_for_each(|node| cluster.pause(node))?;
    (1..=3).try_for_each(|node| cluster.kill9(node))?;
    ensure!(
        0 < lose_unsynced(&cluster, 1)? && 0 < lose_unsynced(&cluster, 2)?,
        "there were no unsynced records"
    );
    std::fs::write(data(&cluster, 1).join("ottla-boot-id"), "an earlier boot")?;
    for (node, is_lost) in [(1, false), (2, true), (3, false)] {
        cluster.start_node(node)?;
        wait_until("the node to be ready", LIMIT, || cluster.is_ready(node))?;
        let log = std::fs::read_to_string(data(&cluster, node).with_file_name("log"))?;
        ensure!(log.contains("the replica has less than it had") == is_lost, "node {node}");
    }
    cluster.wait_in_sync(TOPIC)?;
    ensure!(crate::records_of(&cluster)? == 2);
    cluster.stop()
}

/// A cluster in which each node has a disk whose power can be cut.
struct Powered {
    cluster: Cluster,
    disks: Vec<CutDisk>,
}

impl Powered {
    /// Starts the nodes, and returns them with the requested number of power cuts. Prints a message and returns `None`
    /// if these tests are not enabled.
    fn start(nodes: u32) -> Result<Option<(Self, u64)>> {
        let Ok(cuts) = std::env::var("OTTLA_NODE_CUTS") else {
            eprintln!("skipped: node power cuts run only with `cargo xtask power-cuts`");
            return Ok(None);
        };
        let disks = (0..nodes).map(|_| CutDisk::create(CutFileSystem::Ext4));
        let disks =
            disks.collect::<Result<Vec<_>>>().context("this test needs root and loop devices")?;
        let paths: Vec<_> = disks.iter().map(CutDisk::path).collect();
        let paths: Vec<&Path> = paths.iter().map(AsRef::as_ref).collect();
        let cluster = crate::cluster_on(&paths)?;
        Ok(Some((Self { cluster, disks }, cuts.parse()?)))
    }

    /// Cuts the power of all these nodes at almost the same moment.
    fn cut(&self, nodes: &[u64]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.cluster.pause(*node))?;
        nodes.iter().try_for_each(|node| self.disk(*node)?.cut())?;
        nodes.iter().try_for_each(|node| self.cluster.kill9(*node))
    }

    fn restore(&self, nodes: &[u64]) -> Result<()> {
        for node in nodes {
            self.disk(*node)?.restore()?;
            self.cluster.start_node(*node)?;
        }
        Ok(())
    }

    fn disk(&self, node: u64) -> Result<&CutDisk> {
        self.disks.get(usize::try_from(node)? - 1).context("no disk for this node")
    }

    /// Stops the cluster first, because it uses the disks.
    fn stop(self) -> Result<()> {
        let Self { cluster, disks } = self;
        cluster.stop()?;
        drop(disks);
        Ok(())
    }
}

/// One, two or all nodes lose power at once, as often as requested. All acknowledged records must have been synced.
#[test]
fn nodes_that_lose_their_power_keep_what_was_acknowledged() -> Result<()> {
    cut_often(LOAD)
}

/// Power cuts with many partitions, whose records are group-committed and for a while are durable only in a node's
/// journal.
#[test]
fn nodes_keep_what_many_partitions_acknowledged() -> Result<()> {
    cut_often(Load { producers: 24, partitions: 60, ..LOAD })
}

fn cut_often(load: Load) -> Result<()> {
    let Some((powered, cuts)) = Powered::start(3)? else { return Ok(()) };
    let seed = seed(1);
    let mut random = Random::new(seed);
    create(&powered.cluster, load.partitions, 3)?;
    let workload = Workload::start(&powered.cluster, TOPIC, load)?;
    for cut in 0..cuts {
        workload.wait_progress(1 + random.below(200))?;
        let mut nodes = vec![1, 2, 3];
        random.shuffle(&mut nodes);
        nodes.truncate(1 + random.index(3));
        powered.cut(&nodes)?;
        eprintln!("cut {cut} of {cuts}, seed {seed}: {nodes:?}");
        powered.restore(&nodes)?;
        powered.cluster.wait_ready()?;
        powered.cluster.wait_in_sync(TOPIC)?;
    }
    is_clean(&workload.finish()?, &[])?;
    powered.stop()
}

/// J30: the scenario of [`crate::metadata`] with a power cut instead of a kill, so that the only copy of the committed
/// record is on the voter's disk.
#[test]
fn a_member_that_lost_its_power_remembers_what_was_agreed() -> Result<()> {
    let Some((powered, _)) = Powered::start(5)? else { return Ok(()) };
    crate::metadata::only_one_remembers(&powered.cluster, |node| {
        powered.cut(&[node])?;
        powered.disk(node)?.restore()
    })?;
    powered.stop()
}
