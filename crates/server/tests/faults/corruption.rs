//! On-disk file corruption on one of three nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::matching_files;
use ottla_testkit::{Cluster, wait_until};
use serde_json::Value;

use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, ensure_no_anomalies, ensure_replicas_equal, first_partition_leader};

const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
enum CorruptionKind {
    /// One bit in the middle is flipped.
    FlipBit,
    /// The file is truncated to half its length.
    Halve,
    SwapChunks,
}

/// The corruption for each partition: the file name suffix, whether to pick the first matching file or the last, and
/// the kind.
const CORRUPTIONS: [(&str, bool, CorruptionKind); 8] = [
    (".log", true, CorruptionKind::FlipBit),
    (".log", true, CorruptionKind::Halve),
    (".log", true, CorruptionKind::SwapChunks),
    (".log", false, CorruptionKind::FlipBit),
    (".index", true, CorruptionKind::FlipBit),
    (".timeindex", true, CorruptionKind::Halve),
    (".snapshot", false, CorruptionKind::FlipBit),
    ("leader-epoch-checkpoint", true, CorruptionKind::FlipBit),
];

fn apply_corruption(path: &Path, change: CorruptionKind) -> Result<()> {
    let mut content = std::fs::read(path).with_context(|| path.display().to_string())?;
    // Ignore preallocated zeros at the end.
    let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let half = written / 2;
    ensure!(0 < half, "{} is empty", path.display());
    match change {
        CorruptionKind::FlipBit => content[half] ^= 1,
        CorruptionKind::Halve => content.truncate(half),
        CorruptionKind::SwapChunks => {
            let chunk_len = half.min(64);
            let (first, second) = content.split_at_mut(half);
            first[..chunk_len].swap_with_slice(&mut second[..chunk_len]);
        }
    }
    Ok(std::fs::write(path, content)?)
}

pub(crate) fn data_dir(cluster: &Cluster, node: u64) -> PathBuf {
    Path::new(cluster.node_info(node)["folder"].as_str().unwrap_or_default()).join("data")
}

/// Corrupts one file in each partition of a stopped node.
fn corrupt_partitions(cluster: &Cluster, node: u64) -> Result<()> {
    for (partition, (suffix, pick_first, kind)) in CORRUPTIONS.into_iter().enumerate() {
        let mut found =
            matching_files(&data_dir(cluster, node).join(format!("{TOPIC}-{partition}")), suffix)?;
        let file = if pick_first { found.drain(..).next() } else { found.pop() };
        let file = file.with_context(|| format!("no {suffix} file in partition {partition}"))?;
        apply_corruption(&file, kind)?;
    }
    Ok(())
}

/// Whether a node has scrubbed all its closed segments and found no corruption.
fn has_scrubbed_without_corruption(cluster: &Cluster, node: u64) -> bool {
    let Ok(text) = cluster.http_get(node, "/scrub") else { return false };
    let Ok(report) = serde_json::from_str::<Value>(&text) else { return false };
    let partitions = report["partitions"].as_array().into_iter().flatten();
    let test_partitions = partitions.filter(|entry| {
        entry["partition"].as_str().is_some_and(|name| name.starts_with(&format!("{TOPIC}-")))
    });
    let intact: Vec<bool> = test_partitions.map(|entry| entry["whole"] == true).collect();
    intact.len() == CORRUPTIONS.len() && intact.into_iter().all(|intact| intact)
}

/// J26: flipped bits, truncated files and swapped chunks in all kinds of files, on one node after a crash and on
/// another after a clean shutdown. No record is lost, and the replicas end up identical.
#[test]
fn corrupt_replica_is_repaired_from_other_replicas() -> Result<()> {
    let cluster =
        crate::start_cluster(3, &["ottla.scrub.interval.ms=1000", "log.initial.task.delay.ms=0"])?;
    let partitions = CORRUPTIONS.len().to_string();
    let create =
        ["topic", "create", TOPIC, "--partitions", &partitions, "--replication-factor", "3"];
    let small_segments =
        ["--config", "internal.segment.bytes=4000", "--config", "index.interval.bytes=400"];
    cluster.run_ottla(&[&create[..], &small_segments].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    let partitions = u32::try_from(CORRUPTIONS.len())?;
    let load = WorkloadSpec { producers: 2, acks_one_producers: 0, consumers: 1, partitions };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let first = first_partition_leader(&cluster)?;
    for (node, is_clean_shutdown) in [(first, false), (first % 3 + 1, true)] {
        workload.wait_progress(2000)?;
        if is_clean_shutdown {
            cluster.stop_node(node)?
        } else {
            cluster.kill9(node)?
        }
        corrupt_partitions(&cluster, node)?;
        workload.wait_progress(60)?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;
        wait_until("a scrub without findings", TIMEOUT, || {
            has_scrubbed_without_corruption(&cluster, node)
        })
        .with_context(|| cluster.http_get(node, "/scrub").unwrap_or_default())?;
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure_no_anomalies(&workload.finish()?, &[])?;
    ensure_replicas_equal(cluster)
}

/// J26: the leader's log is corrupt, and a new replica cannot fetch past the corruption. The intact follower becomes
/// leader, and both the old leader and the new replica fetch from it.
#[test]
fn corrupt_leader_is_replaced_by_an_intact_replica() -> Result<()> {
    simulated!();

    let cluster = crate::start_cluster(3, &["ottla.scrub.bytes.per.second=0"])?;
    let create = ["topic", "create", TOPIC, "--partitions", "1", "--replication-factor", "2"];
    let small_segments = ["--config", "internal.segment.bytes=4000"];
    cluster.run_ottla(&[&create[..], &small_segments].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    for _ in 0..8 {
        let lines: String = (0..200).map(|at| format!("{at}\n")).collect();
        cluster.run_ottla(&["produce", TOPIC], &lines)?;
    }
    let leader_id = first_partition_leader(&cluster)?;
    let logs = matching_files(&data_dir(&cluster, leader_id).join(format!("{TOPIC}-0")), ".log")?;
    ensure!(logs.len() > 2, "{logs:?}");
    apply_corruption(&logs[1], CorruptionKind::FlipBit)?;
    cluster
        .run_ottla(&["partition", "move", TOPIC, "--replication-factor", "3", "--no-wait"], "")?;
    wait_until("three replicas in sync", TIMEOUT, || {
        cluster.partitions(TOPIC).is_ok_and(|partitions| partitions[0].isr.len() == 3)
    })?;
    let read = crate::count_records(&cluster)?;
    ensure!(read == 1600, "{read} records");
    let dir = data_dir(&cluster, leader_id).join(format!("{TOPIC}-0"));
    ensure!(logs.len() <= matching_files(&dir, ".quarantine")?.len(), "segments were deleted");
    ensure_replicas_equal(cluster)
}

/// A follower's last fetch before its repair makes it look caught up. If the leader re-added the follower to the ISR
/// based on that fetch, the follower could be elected with a truncated log. Many partitions make the race likely.
#[test]
fn repaired_replica_rejoins_the_isr_only_after_fetching_its_records() -> Result<()> {
    const PARTITIONS: usize = 40;
    let cluster =
        crate::start_cluster(3, &["ottla.scrub.interval.ms=500", "log.initial.task.delay.ms=0"])?;
    let partitions = PARTITIONS.to_string();
    let create =
        ["topic", "create", TOPIC, "--partitions", &partitions, "--replication-factor", "3"];
    cluster.run_ottla(&[&create[..], &["--config", "internal.segment.bytes=4000"]].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    let lines: String = (0..1000).map(|key| format!("{key}:{}\n", "x".repeat(30))).collect();
    let dir = |partition| data_dir(&cluster, 2).join(format!("{TOPIC}-{partition}"));
    let segments = |partition| matching_files(&dir(partition), ".log").unwrap_or_default();
    wait_until("a closed segment in every partition", TIMEOUT, || {
        cluster.run_ottla(&["produce", TOPIC, "--key-separator", ":"], &lines).is_ok()
            && (0..PARTITIONS).all(|partition| 1 < segments(partition).len())
    })?;
    cluster.wait_in_sync(TOPIC)?;
    let log = |node| std::fs::read_to_string(data_dir(&cluster, node).with_file_name("log"));
    let offsets = [log(1)?.len(), log(3)?.len()];
    (0..PARTITIONS)
        .try_for_each(|it| apply_corruption(&segments(it)[0], CorruptionKind::FlipBit))?;
    let finished = "re-replicated the corrupt records";
    wait_until("the repairs", TIMEOUT, || {
        log(2).is_ok_and(|log| PARTITIONS <= log.matches(finished).count())
    })?;
    cluster.wait_in_sync(TOPIC)?;
    let leader_logs = || anyhow::Ok([&log(1)?[offsets[0]..], &log(3)?[offsets[1]..]].concat());
    wait_until("the ISR expansions", TIMEOUT, || {
        leader_logs().is_ok_and(|it| PARTITIONS <= it.matches("ISR updated").count())
    })?;
    // Log lines start with a timestamp, so comparing them as strings orders them by time.
    let (repairs, leaders) = (log(2)?, leader_logs()?);
    for line in repairs.lines().filter(|line| line.contains(finished)) {
        let partition = line.rsplit(' ').next().unwrap_or_default();
        let expansion = format!("ISR updated {partition} ");
        let first = leaders.lines().filter(|line| line.contains(&expansion)).min();
        ensure!(first.is_some_and(|first| line < first), "ISR update {first:?} precedes {line}");
    }
    ensure_replicas_equal(cluster)
}

/// The repair must also replace the records before the corruption: the leader may have removed their tombstones.
#[test]
fn compacted_replica_is_repaired_from_the_log_start() -> Result<()> {
    simulated!();

    let configs = ["ottla.scrub.interval.ms=500", "log.initial.task.delay.ms=0"];
    let cluster = crate::start_cluster(3, &configs)?;
    let create = format!(
        "topic create {TOPIC} -p 1 -r 3 --config internal.segment.bytes=4000 --config cleanup.policy=compact \
         --config min.compaction.lag.ms=3600000"
    );
    cluster.run_ottla(&Vec::from_iter(create.split(' ')), "")?;
    cluster.wait_in_sync(TOPIC)?;
    let dir = data_dir(&cluster, 2).join(format!("{TOPIC}-0"));
    let files = |suffix| matching_files(&dir, suffix).unwrap_or_default();
    let line = format!("k:{}\n", "x".repeat(3000));
    wait_until("five segments", TIMEOUT, || {
        cluster.run_ottla(&["produce", TOPIC, "--key-separator", ":"], &line).is_ok()
            && 4 < files(".log").len()
    })?;
    apply_corruption(&files(".log")[3], CorruptionKind::FlipBit)?;
    let first = dir.join("00000000000000000000-0.quarantine");
    wait_until("the first segment to be quarantined", TIMEOUT, || first.exists())?;
    wait_until("the segments to be fetched again", TIMEOUT, || 4 < files(".log").len())?;
    cluster.wait_in_sync(TOPIC)?;
    ensure_replicas_equal(cluster)
}

/// After a clean shutdown, a broker does not read the last batch, or notice its corruption, until the next append.
#[test]
fn replica_with_a_corrupt_last_batch_is_repaired() -> Result<()> {
    simulated!();

    let cluster = crate::start_cluster(3, &["replica.lag.time.max.ms=4000"])?;
    cluster.create_topic(TOPIC, 1, 3)?;
    cluster.wait_in_sync(TOPIC)?;
    cluster.run_ottla(&["produce", TOPIC], "one\n")?;
    let preferred = first_partition_leader(&cluster)?;
    for (node, last_batch) in [(preferred, 0), (preferred % 3 + 1, 1)] {
        cluster.stop_node(node)?;
        let log = data_dir(&cluster, node).join(format!("{TOPIC}-0/00000000000000000000.log"));
        let mut content = std::fs::read(&log)?;
        // All batches have the same size, so the position of the last one follows from the file size.
        let position = content.len() / (last_batch + 1) * last_batch;
        content[position + 7] = 100;
        std::fs::write(&log, content)?;
        cluster.start_node(node)?;
        cluster.wait_in_sync(TOPIC)?;
        cluster.run_ottla(&["partition", "elect", TOPIC], "")?;
        wait_until("the preferred leader", TIMEOUT, || {
            first_partition_leader(&cluster).is_ok_and(|it| it == preferred)
        })?;
        cluster.run_ottla(&["produce", TOPIC], "two\n")?;
        wait_until("the repair", TIMEOUT, || {
            let log = std::fs::read_to_string(data_dir(&cluster, node).with_file_name("log"));
            log.is_ok_and(|it| it.contains("re-replicated the corrupt records"))
        })?;
        cluster.wait_in_sync(TOPIC)?;
    }
    ensure!(crate::count_records(&cluster)? == 3);
    ensure_replicas_equal(cluster)
}
