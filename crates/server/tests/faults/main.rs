//! Checks the client-visible guarantees while nodes are killed, paused and partitioned from each other.
//!
//! Every test ends by reading all records and checking them with the `history` crate or, in [`combined`], with that
//! module's checker. J01 and so on are rows of the anomaly checklist in docs/internals/testing/anomalies.md.

#![allow(clippy::print_stderr, reason = "prints diagnostics for failed runs")]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::or_fun_call,
    reason = "test helpers panic on unexpected results"
)]

#[macro_use]
#[path = "../node/simulated.rs"]
mod simulated;

mod clients;
mod combined;
mod commits;
mod corruption;
mod disk;
mod full_disk;
mod isr;
mod leaders;
mod metadata;
mod power;
mod random;
mod read_ahead;
mod repair;
mod unclean;
mod voters;
mod workload;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use ottla_history::{Anomaly, Report};
use ottla_testkit::{Cluster, matching_files, select_ottla_binary, set_ottla_binary};

const TOPIC: &str = "facts";

/// Configs that let a cluster detect a failed node quickly.
const FAST_FAILOVER_CONFIGS: [&str; 4] = [
    "min.insync.replicas=2",
    "broker.session.timeout.ms=3000",
    "broker.heartbeat.interval.ms=400",
    "replica.lag.time.max.ms=3000",
];

/// The environment variable in which `cargo xtask faults --binary` passes the path of the binary to test.
const BINARY_VARIABLE: &str = "OTTLA_FAULTS_BINARY";

/// The binary built with these tests, unless another was requested.
fn binary_under_test() -> PathBuf {
    match std::env::var_os(BINARY_VARIABLE) {
        Some(path) => path.into(),
        None => select_ottla_binary(env!("CARGO_BIN_EXE_ottla")),
    }
}

fn select_binary() {
    set_ottla_binary(binary_under_test());
}

fn start_cluster(nodes: u32, extra: &[&str]) -> Result<Cluster> {
    select_binary();
    Cluster::start(nodes, &[&FAST_FAILOVER_CONFIGS, extra].concat())
}

fn start_with_dedicated_controllers(brokers: u32, controllers: u32) -> Result<Cluster> {
    select_binary();
    Cluster::start_with_separate_roles(brokers, controllers, &FAST_FAILOVER_CONFIGS)
}

/// Creates [`TOPIC`] and waits until all its replicas are in sync.
fn create_topic(cluster: &Cluster, partitions: u32, replicas: u32) -> Result<()> {
    cluster.create_topic(TOPIC, partitions, replicas)?;
    cluster.wait_in_sync(TOPIC).map(drop)
}

/// Three nodes and the topic, with three replicas of each partition.
fn three_nodes_with_topic(partitions: u32) -> Result<Cluster> {
    let cluster = start_cluster(3, &[])?;
    create_topic(&cluster, partitions, 3)?;
    Ok(cluster)
}

fn first_partition_leader(cluster: &Cluster) -> Result<u64> {
    ottla_testkit::wait_for("a leader", std::time::Duration::from_secs(60), || {
        cluster.partitions(TOPIC).ok()?.first()?.leader
    })
}

/// Prints the report, and fails if it contains any anomaly that is not allowed.
fn ensure_no_anomalies(report: &Report, allowed: &[Anomaly]) -> Result<()> {
    eprintln!("{report}");
    ensure!(report.has_only_anomalies(allowed), "{report}");
    Ok(())
}

/// The number of records that a consumer reads.
fn count_records(cluster: &Cluster) -> Result<usize> {
    let consume = ["consume", TOPIC, "--from-beginning", "--exit-at-end"];
    Ok(cluster.run_ottla(&consume, "")?.lines().count())
}

/// Stops the cluster and compares the replicas of each partition, and of the metadata, byte for byte.
fn ensure_replicas_equal(cluster: Cluster) -> Result<()> {
    let dir = |node| cluster.node_info(node)["folder"].as_str().unwrap_or_default().to_owned();
    let brokers =
        cluster.node_ids().into_iter().filter(|node| !cluster.bootstrap_of(*node).is_empty());
    let brokers: Vec<u64> = brokers.collect();
    let partitions = cluster.partitions(TOPIC)?.len();
    for node in &brokers {
        cluster.stop_node(*node)?;
    }
    for partition in 0..partitions {
        let log = |node| read_segments(&format!("{}/data/{TOPIC}-{partition}", dir(node)));
        let logs = brokers.iter().map(|node| log(*node)).collect::<Result<Vec<_>>>()?;
        let equal = !logs[0].is_empty() && logs.iter().all(|log| *log == logs[0]);
        ensure!(equal, "replicas of partition {partition} differ");
    }
    let hash = |node: u64, extra: &[&str]| {
        let data = format!("{}/data", dir(node));
        let text =
            cluster.run_ottla(&[&["metadata", "hash", &data, "-o", "json"], extra].concat(), "")?;
        anyhow::Ok(serde_json::from_str::<serde_json::Value>(&text)?)
    };
    let ends = brokers
        .iter()
        .map(|node| hash(*node, &[])?["end_offset"].as_u64().context("no end offset"));
    let last = ends.collect::<Result<Vec<_>>>()?.into_iter().min().context("no brokers")?;
    let hashes = brokers.iter().map(|node| hash(*node, &["--offset", &last.to_string()]));
    let hashes = hashes.collect::<Result<Vec<_>>>()?;
    ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "metadata hashes differ: {hashes:?}");
    cluster.stop()
}

/// The concatenated segments of a partition.
fn read_segments(dir: &str) -> Result<Vec<u8>> {
    let files = matching_files(Path::new(dir), ".log")?;
    let parts = files.iter().map(std::fs::read).collect::<std::io::Result<Vec<_>>>()?;
    Ok(parts.concat())
}
