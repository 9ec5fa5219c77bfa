//! Corrupt metadata on one node, repaired by following the steps in docs/operate/quorum.md.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, matching_files, run_ottla_at, wait_until};

use crate::corruption::data_dir;
use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, create_topic, ensure_no_anomalies};

const TIMEOUT: Duration = Duration::from_secs(90);

/// A node's partition directories, with the total size of their segments.
fn partition_sizes(cluster: &Cluster, node: u64) -> Result<BTreeMap<String, u64>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(data_dir(cluster, node))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_user_partition = !name.starts_with("__") && name != "ottla-journal";
        if entry.path().is_dir() && is_user_partition {
            let logs = matching_files(&entry.path(), ".log")?;
            let sizes = logs.iter().map(|path| Ok(path.metadata()?.len()));
            found.insert(name, sizes.sum::<Result<u64>>()?);
        }
    }
    Ok(found)
}

/// Corrupts the newest snapshot by changing its middle byte or truncating it there.
fn corrupt_newest_snapshot(dir: &Path, truncate: bool) -> Result<()> {
    let newest = matching_files(dir, ".checkpoint")?.pop().context("no snapshot")?;
    let mut content = std::fs::read(&newest)?;
    let half = content.len() / 2;
    if truncate {
        content.truncate(half);
    } else {
        content[half] ^= 1;
    }
    Ok(std::fs::write(newest, content)?)
}

/// J27: a node with a corrupt metadata snapshot refuses to start, so it neither votes nor leads, and does not treat its
/// partitions as deleted. Once the corrupt metadata is removed, the node fetches a copy from the other nodes, and keeps
/// its partitions.
#[test]
fn node_with_corrupt_metadata_keeps_its_partitions() -> Result<()> {
    simulated!();

    let frequent_snapshots = "metadata.log.max.record.bytes.between.snapshots=2000";
    let cluster = crate::start_cluster(3, &[frequent_snapshots])?;
    create_topic(&cluster, 3, 3)?;
    for number in 0..5 {
        let name = format!("more-{number}");
        cluster.run_ottla(&["topic", "create", &name, "--partitions", "20"], "")?;
    }
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 3 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    for (node, truncate) in [(2, false), (3, true)] {
        workload.wait_progress(200)?;
        let metadata = data_dir(&cluster, node).join("__cluster_metadata-0");
        wait_until("a snapshot", TIMEOUT, || {
            matching_files(&metadata, ".checkpoint").is_ok_and(|found| !found.is_empty())
        })?;
        cluster.kill9(node)?;
        corrupt_newest_snapshot(&metadata, truncate)?;
        let before = partition_sizes(&cluster, node)?;
        ensure!(before.len() > 3, "{before:?}");
        cluster.start_node(node)?;
        wait_until("the node to refuse to start", TIMEOUT, || cluster.pid(node).is_none())?;
        ensure!(
            partition_sizes(&cluster, node)? == before,
            "a node that refused to start modified its partitions"
        );
        workload.wait_progress(60)?;

        // The steps in docs/operate/quorum.md for a static quorum.
        let backup_dir = data_dir(&cluster, node).with_file_name("aside");
        std::fs::create_dir_all(&backup_dir)?;
        for name in ["__cluster_metadata-0", "ottla-quorum.state", "ottla-quorum.wal"] {
            std::fs::rename(data_dir(&cluster, node).join(name), backup_dir.join(name))?;
        }
        cluster.start_node(node)?;
        cluster.wait_ready()?;
        // A partition may shrink at first, because the node truncates uncommitted records before it catches up.
        wait_until("all partitions to reach their previous size", TIMEOUT, || {
            partition_sizes(&cluster, node).is_ok_and(|after| {
                let is_kept = |(name, size)| after.get(name).is_some_and(|current| size <= current);
                before.iter().all(is_kept) && after.len() == before.len()
            })
        })?;
        cluster.wait_in_sync(TOPIC)?;
        std::fs::remove_dir_all(backup_dir)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}

/// In a dynamic quorum a voter is identified by its node id and directory id. A node that has lost its metadata gets a
/// new directory id and must be added as a voter again; its partitions remain.
#[test]
fn voter_with_lost_metadata_can_be_added_again() -> Result<()> {
    simulated!();

    let cluster = crate::start_cluster(3, &[])?;
    create_topic(&cluster, 3, 3)?;
    let upgrade = ["cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("every voter to report its endpoints", TIMEOUT, || {
        cluster.run_ottla(&upgrade, "").is_ok()
    })?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions: 3 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    workload.wait_progress(200)?;
    let node = 2;
    cluster.stop_node(node)?;
    let before = partition_sizes(&cluster, node)?;
    let data = data_dir(&cluster, node);
    let properties = data.with_file_name("server.properties");
    switch_to_bootstrap_servers(&properties)?;
    let properties = properties.display().to_string();

    // The steps in docs/operate/quorum.md for a dynamic quorum.
    let backup_dir = data.with_file_name("aside");
    std::fs::create_dir_all(&backup_dir)?;
    for name in METADATA_FILES {
        std::fs::rename(data.join(name), backup_dir.join(name)).with_context(|| name.to_owned())?;
    }
    let id = cluster.id();
    let format = ["storage", "format", "--no-initial-controllers", "--cluster-id", id, "-c"];
    cluster.run_ottla(&[&format[..], &[&properties]].concat(), "")?;
    cluster.start_node(node)?;
    cluster.wait_ready()?;
    cluster.run_ottla(&["quorum", "remove", "2"], "")?;
    cluster.run_ottla(&["quorum", "add", &properties], "")?;

    let after = partition_sizes(&cluster, node)?;
    let all_kept =
        before.iter().all(|(name, size)| after.get(name).is_some_and(|current| size <= current));
    ensure!(all_kept && after.len() == before.len(), "{before:?}\n{after:?}");
    cluster.wait_in_sync(TOPIC)?;
    // With the re-added voter, the quorum stays available when another voter is killed.
    cluster.kill9(3)?;
    wait_until("a topic to be created", TIMEOUT, || {
        run_ottla_at(cluster.bootstrap_of(1), &["topic", "create", "after"], "").is_ok()
    })?;
    cluster.start_node(3)?;
    cluster.wait_ready()?;
    ensure_no_anomalies(&workload.finish()?, &[])?;
    cluster.stop()
}

/// The files that hold the metadata and the node's identity.
const METADATA_FILES: [&str; 5] = [
    "__cluster_metadata-0",
    "ottla-quorum.state",
    "ottla-quorum.wal",
    "meta.properties",
    "bootstrap.checkpoint",
];

/// Replaces the static voters in the properties file with bootstrap servers.
fn switch_to_bootstrap_servers(properties: &Path) -> Result<()> {
    let text = std::fs::read_to_string(properties)?;
    let changed = text.lines().map(|line| match line.strip_prefix("controller.quorum.voters=") {
        None => format!("{line}\n"),
        Some(voters) => {
            let servers = voters.split(',').filter_map(|voter| Some(voter.split_once('@')?.1));
            format!(
                "controller.quorum.bootstrap.servers={}\n",
                servers.collect::<Vec<_>>().join(",")
            )
        }
    });
    Ok(std::fs::write(properties, changed.collect::<String>())?)
}
