//! A single disk error on one of three nodes.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_testkit::{Cluster, DiskCall, Random, Replay, cases, fail_disk_call, seed};

use crate::damage::data;
use crate::workload::{Load, Workload};
use crate::{TOPIC, is_clean, replicas_are_equal};

/// How long to wait for a node to make the targeted system call.
const CALL: Duration = Duration::from_secs(8);

/// Configs that exercise every kind of disk call: frequent checkpoints, preallocated segments that are trimmed later,
/// and immediate deletions.
const BUSY: [&str; 5] = [
    "log.preallocate=true",
    "metadata.log.max.record.bytes.between.snapshots=2000",
    "replica.high.watermark.checkpoint.interval.ms=500",
    "log.initial.task.delay.ms=0",
    "log.segment.delete.delay.ms=0",
];

/// EIO and ENOSPC.
const ERRORS: [i32; 2] = [5, 28];

/// Runs `ottla log verify` on a stopped node, to check that the segments of a partition do not overlap.
fn is_whole(cluster: &Cluster, node: u64) -> Result<()> {
    let folder = data(cluster, node).display().to_string();
    cluster.ottla(&["log", "verify", &folder], "").map(drop)
}

/// J16: each kind of disk call fails once, with either error, at a random time. The node either continues, or exits and
/// is restarted. No node votes twice, no record is lost, and every log is intact.
#[test]
fn a_disk_that_fails_once_costs_a_node_at_most() -> Result<()> {
    let seed = seed(1);
    let rounds = cases(0);
    let _replay = Replay::with(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={rounds} cargo test --package ottla-server --test faults disk"
    ));
    let mut random = Random::new(seed);
    let cluster = crate::cluster(3, &BUSY)?;
    let create = ["topic", "create", TOPIC, "--partitions", "2", "--replication-factor", "3"];
    let small = ["--config", "internal.segment.bytes=20000"];
    cluster.ottla(&[&create[..], &small].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    let load = Load { producers: 3, of_leader: 0, consumers: 1, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for _ in 0..rounds.max(1) {
        let mut calls = DiskCall::ALL.to_vec();
        random.shuffle(&mut calls);
        if rounds == 0 {
            // Three kinds by default; `OTTLA_CASES` selects all kinds and sets the number of rounds.
            calls.truncate(3);
        }
        for call in calls {
            workload.wait_progress(100)?;
            let node = 1 + random.below(3);
            let error = io::Error::from_raw_os_error(ERRORS[random.index(ERRORS.len())]);
            let what = format!("node {node}, {call:?}: {error}");
            let pid = cluster.pid(node).context("node is not running")?;
            // The number of calls that succeed before the failing call; fewer for rare kinds.
            let skipped = match call {
                DiskCall::Write | DiskCall::Sync | DiskCall::Open => random.below(40),
                DiskCall::Resize | DiskCall::Rename => random.below(2),
                DiskCall::Remove => {
                    cluster.ottla(&["topic", "create", "gone", "--replication-factor", "3"], "")?;
                    cluster.ottla(&["topic", "delete", "gone", "--yes"], "")?;
                    0
                }
            };
            let failed = fail_disk_call(pid, (call, skipped), error, &data(&cluster, node), CALL);
            eprintln!("{what}: {failed:?}");
            workload.wait_progress(100)?;
            if cluster.pid(node).is_none() {
                is_whole(&cluster, node).context(what)?;
                cluster.start_node(node)?;
            }
            cluster.wait_ready()?;
            cluster.wait_in_sync(TOPIC)?;
        }
    }
    is_clean(&workload.finish()?, &[])?;
    replicas_are_equal(cluster)
}
