//! On-disk file corruption on one of three nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, wait_until};
use serde_json::Value;

use crate::workload::{Load, Workload};
use crate::{TOPIC, is_clean, leader, replicas_are_equal};

const LIMIT: Duration = Duration::from_secs(90);

/// Kinds of corruption.
#[derive(Clone, Copy, Debug)]
enum Change {
    /// One bit in the middle is flipped.
    Flip,
    /// The file is truncated to half its length.
    Halve,
    /// Two chunks are swapped.
    Swap,
}

/// The corruption for each partition: the file name suffix, whether to pick the first matching file or the last, and
/// the kind.
const DAMAGES: [(&str, bool, Change); 8] = [
    (".log", true, Change::Flip),
    (".log", true, Change::Halve),
    (".log", true, Change::Swap),
    (".log", false, Change::Flip),
    (".index", true, Change::Flip),
    (".timeindex", true, Change::Halve),
    (".snapshot", false, Change::Flip),
    ("leader-epoch-checkpoint", true, Change::Flip),
];

fn change(path: &Path, change: Change) -> Result<()> {
    let mut content = std::fs::read(path).with_context(|| path.display().to_string())?;
    // Ignore preallocated zeros at the end.
    let written = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let half = written / 2;
    ensure!(0 < half, "{} is empty", path.display());
    match change {
        Change::Flip => content[half] ^= 1,
        Change::Halve => content.truncate(half),
        Change::Swap => {
            let piece = half.min(64);
            let (first, second) = content.split_at_mut(half);
            first[..piece].swap_with_slice(&mut second[..piece]);
        }
    }
    Ok(std::fs::write(path, content)?)
}

/// The data directory of a node.
pub(crate) fn data(cluster: &Cluster, node: u64) -> PathBuf {
    Path::new(cluster.of(node)["folder"].as_str().unwrap_or_default()).join("data")
}

/// The files in a directory whose names end with `end`, sorted.
pub(crate) fn files(folder: &Path, end: &str) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.retain(|path| path.display().to_string().ends_with(end));
    files.sort();
    Ok(files)
}

/// Corrupts one file in each partition of a stopped node.
fn damage(cluster: &Cluster, node: u64) -> Result<()> {
    for (partition, (end, first, how)) in DAMAGES.into_iter().enumerate() {
        let mut found = files(&data(cluster, node).join(format!("{TOPIC}-{partition}")), end)?;
        let file = if first { found.drain(..).next() } else { found.pop() };
        let file = file.with_context(|| format!("no {end} file in partition {partition}"))?;
        change(&file, how)?;
    }
    Ok(())
}

/// Whether a node has scrubbed all its closed segments and found no corruption.
fn is_whole(cluster: &Cluster, node: u64) -> bool {
    let Ok(text) = cluster.get(node, "/scrub") else { return false };
    let Ok(seen) = serde_json::from_str::<Value>(&text) else { return false };
    let partitions = seen["partitions"].as_array().into_iter().flatten();
    let ours = partitions.filter(|one| {
        one["partition"].as_str().is_some_and(|name| name.starts_with(&format!("{TOPIC}-")))
    });
    let whole: Vec<bool> = ours.map(|one| one["whole"] == true).collect();
    whole.len() == DAMAGES.len() && whole.into_iter().all(|whole| whole)
}

/// J26: flipped bits, truncated files and swapped chunks in all kinds of files, on one node after a crash and on
/// another after a clean shutdown. No record is lost, and the replicas end up identical.
#[test]
fn a_damaged_replica_is_mended_from_the_others() -> Result<()> {
    let cluster =
        crate::cluster(3, &["ottla.scrub.interval.ms=1000", "log.initial.task.delay.ms=0"])?;
    let partitions = DAMAGES.len().to_string();
    let create =
        ["topic", "create", TOPIC, "--partitions", &partitions, "--replication-factor", "3"];
    let small = ["--config", "internal.segment.bytes=4000", "--config", "index.interval.bytes=400"];
    cluster.ottla(&[&create[..], &small].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    let partitions = u32::try_from(DAMAGES.len())?;
    let load = Load { producers: 2, of_leader: 0, consumers: 1, partitions };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let first = leader(&cluster)?;
    for (node, in_order) in [(first, false), (first % 3 + 1, true)] {
        workload.wait_progress(2000)?;
        if in_order {
            cluster.stop_node(node)?
        } else {
            cluster.kill9(node)?
        }
        damage(&cluster, node)?;
        workload.wait_progress(60)?;
        cluster.start_node(node)?;
        cluster.wait_ready()?;
        wait_until("a scrub without findings", LIMIT, || is_whole(&cluster, node))
            .with_context(|| cluster.get(node, "/scrub").unwrap_or_default())?;
        cluster.wait_in_sync(TOPIC)?;
    }
    is_clean(&workload.finish()?, &[])?;
    replicas_are_equal(cluster)
}

/// J26: the leader's log is corrupt, and a new replica cannot fetch past that point. Another broker becomes leader, and
/// both replicas are repaired from it.
#[test]
fn a_damaged_leader_makes_way_for_a_whole_replica() -> Result<()> {
    let cluster = crate::cluster(3, &["ottla.scrub.bytes.per.second=0"])?;
    let create = ["topic", "create", TOPIC, "--partitions", "1", "--replication-factor", "2"];
    let small = ["--config", "internal.segment.bytes=4000"];
    cluster.ottla(&[&create[..], &small].concat(), "")?;
    cluster.wait_in_sync(TOPIC)?;
    for _ in 0..8 {
        let lines: String = (0..200).map(|at| format!("{at}\n")).collect();
        cluster.ottla(&["produce", TOPIC], &lines)?;
    }
    let led = leader(&cluster)?;
    let logs = files(&data(&cluster, led).join(format!("{TOPIC}-0")), ".log")?;
    ensure!(logs.len() > 2, "{logs:?}");
    change(&logs[1], Change::Flip)?;
    cluster.ottla(&["partition", "move", TOPIC, "--replication-factor", "3", "--no-wait"], "")?;
    wait_until("three replicas in sync", LIMIT, || {
        cluster.partitions(TOPIC).is_ok_and(|partitions| partitions[0].isr.len() == 3)
    })?;
    let read = crate::records_of(&cluster)?;
    ensure!(read == 1600, "{read} records");
    replicas_are_equal(cluster)
}
