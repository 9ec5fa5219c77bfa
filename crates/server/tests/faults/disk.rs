//! A single disk error on one of three nodes.

use std::io;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{
    Cluster, DiskCall, DiskFault, Random, ReplayHint, case_count, fail_disk_call, ottla_binary,
    run_with_timeout, seed,
};
use serde_json::Value;

use crate::corruption::data_dir;
use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, ensure_no_anomalies, ensure_replicas_equal};

/// How long to wait for a node to make the targeted system call.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Configs that exercise every kind of disk call: frequent checkpoints, preallocated segments that are trimmed later,
/// and immediate deletions.
const DISK_HEAVY_CONFIGS: [&str; 5] = [
    "log.preallocate=true",
    "metadata.log.max.record.bytes.between.snapshots=2000",
    "replica.high.watermark.checkpoint.interval.ms=500",
    "log.initial.task.delay.ms=0",
    "log.segment.delete.delay.ms=0",
];

/// EIO and ENOSPC.
const ERRORS: [i32; 2] = [5, 28];

/// Checks that a node that exited has no corrupt batches or overlapping segments. Recovery rebuilds the other files.
fn verify_logs(cluster: &Cluster, node: u64) -> Result<()> {
    let mut verify = Command::new(ottla_binary()?);
    verify.args(["log", "verify", "-o", "json"]).arg(data_dir(cluster, node));
    let output = run_with_timeout(&mut verify, "", Duration::from_secs(60))?;
    let reports: Vec<Value> = serde_json::from_str(&output.stdout).context(output.stderr)?;
    let mut findings = reports.iter().filter_map(|report| report["findings"].as_array()).flatten();
    ensure!(
        findings.all(|it| it["remedy"] == "`ottla log index rebuild` rebuilds it from the batches"),
        "{}",
        output.stdout
    );
    Ok(())
}

/// J16: each kind of disk call fails once, with either error, at a random time. The node either continues, or exits and
/// is restarted. No node votes twice, no record is lost, and every log is intact.
#[test]
fn single_disk_error_stops_at_most_one_node() -> Result<()> {
    let seed = seed(1);
    let rounds = case_count(0);
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={rounds} cargo test --package ottla-server --test faults disk"
    ));
    let mut random = Random::new(seed);
    let cluster = crate::start_cluster(3, &DISK_HEAVY_CONFIGS)?;
    let create = ["topic", "create", TOPIC, "--partitions", "2", "--replication-factor", "3"];
    let small_segments = ["--config", "internal.segment.bytes=20000"];
    cluster.run_ottla(&[&create[..], &small_segments].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    let load = WorkloadSpec { producers: 3, acks_one_producers: 0, consumers: 1, partitions: 2 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for _ in 0..rounds.max(1) {
        let mut calls = DiskCall::ALL.to_vec();
        random.shuffle(&mut calls);
        if rounds == 0 {
            // Without `OTTLA_CASES`, test three random kinds of call. With it, test all kinds for that many rounds.
            calls.truncate(3);
        }
        for call in calls {
            workload.wait_progress(100)?;
            let node = 1 + random.below(3);
            let error = io::Error::from_raw_os_error(ERRORS[random.index(ERRORS.len())]);
            let description = format!("node {node}, {call:?}: {error}");
            let pid = cluster.pid(node).context("node is not running")?;
            // The number of calls that succeed before the failing call; fewer for rare kinds.
            let skipped = match call {
                DiskCall::Write | DiskCall::Sync | DiskCall::Open | DiskCall::Read => {
                    random.below(40)
                }
                DiskCall::Resize | DiskCall::Rename => random.below(2),
                DiskCall::Remove => {
                    cluster
                        .run_ottla(&["topic", "create", "gone", "--replication-factor", "3"], "")?;
                    cluster.run_ottla(&["topic", "delete", "gone", "--yes"], "")?;
                    0
                }
            };
            let fault = DiskFault { call, skipped, error };
            let failed = fail_disk_call(pid, fault, &data_dir(&cluster, node), CALL_TIMEOUT);
            eprintln!("{description}: {failed:?}");
            workload.wait_progress(100)?;
            if cluster.pid(node).is_none() {
                verify_logs(&cluster, node).context(description)?;
                cluster.start_node(node)?;
            }
            cluster.wait_ready()?;
            cluster.wait_in_sync(TOPIC)?;
        }
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    ensure_replicas_equal(cluster)
}
