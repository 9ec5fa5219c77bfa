//! `released/` holds the data directories of a three-node cluster from each release, after a clean shutdown and after a
//! kill. The current binary must serve the same contents from them. `cargo xtask upgrade --record` adds a release.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, run_ottla_at, wait_until};
use serde_json::json;

use super::nodes::{CURRENT, NodeProgram, TIMEOUT, UpgradeCluster};
use super::workload::{OUTPUTS, Workload, committed_records};
use crate::released_interface::{recording_target, release_dirs};

/// Returns options under which nothing expires, however old the directories are.
fn options() -> NodeOptions {
    let never = i32::MAX.to_string();
    super::nodes::options()
        .with_property("log.retention.ms", "-1")
        .with_property("offsets.retention.minutes", &never)
        .with_property("transaction.remove.expired.transaction.cleanup.interval.ms", &never)
        .with_property("log.index.size.max.bytes", "4096")
        .with_property("broker.session.timeout.ms", "5000")
        .with_property("broker.heartbeat.interval.ms", "500")
}

#[test]
fn directories_of_every_release_open_without_data_loss() -> Result<()> {
    if let Some((binary, dir)) = recording_target() {
        return record_golden_directories(binary, &dir);
    }
    for archive in archives()? {
        check_archive_opens(&archive).with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

pub(super) fn archives() -> Result<Vec<PathBuf>> {
    Ok(release_dirs()?
        .iter()
        .flat_map(|dir| ["stopped.tar.gz", "killed.tar.gz"].map(|name| dir.join(name)))
        .collect())
}

/// Prepares nodes with the directories from an archive. Their ports differ from those in the metadata, as after a move
/// to new machines.
pub(super) fn unpack(archive: &Path) -> Result<UpgradeCluster> {
    let nodes = UpgradeCluster::prepare(0, &options())?;
    ensure!(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .current_dir(nodes.dir.path())
            .status()?
            .success()
    );
    for (id, node) in (1..).zip(nodes.all.iter()) {
        std::fs::rename(nodes.dir.path().join(format!("node-{id}")), node.data_dir())?;
    }
    Ok(nodes)
}

fn check_archive_opens(archive: &Path) -> Result<()> {
    let mut nodes = unpack(archive)?;
    nodes.start(&CURRENT)?;
    let expected = std::fs::read_to_string(archive.with_file_name("contents.txt"))?;
    let mut found = String::new();
    // New leaders expose records only once their followers have fetched.
    let _ = wait_until("all contents", TIMEOUT, || {
        found = client_visible_state(&nodes).unwrap_or_else(|error| format!("{error:#}"));
        found == expected
    });
    assert_eq!(found, expected, "{}", nodes.all.log_tails());
    // Check that the coordinator has restored the open transaction: fencing must abort it and unblock consumers.
    nodes.ottla("txn fence mixed --yes")?;
    run_ottla_at(&nodes.all.bootstrap_servers(), &["produce", "mixed"], "later\n")?;
    wait_until("the end of the open transaction", TIMEOUT, || {
        committed_records(&nodes, "mixed", "%v").is_ok_and(|values| values == ["commit", "later"])
    })
}

/// Returns the client-visible state, omitting anything that changes with a restart.
fn client_visible_state(nodes: &UpgradeCluster) -> Result<String> {
    let mut lines = Vec::new();
    for topic in OUTPUTS.into_iter().chain(["numbers", "count-counts-changelog"]) {
        let records = committed_records(
            nodes,
            topic,
            if topic.ends_with("changelog") { "%p,%o,%T,%k" } else { "%p,%o,%T,%k,%v" },
        )?;
        let crc = ottla_record::crc32c(records.join("\n").as_bytes());
        let described = nodes.ottla_json(&format!("topic describe {topic}"))?;
        lines.push(format!(
            "topic {topic} {}: {} committed records, CRC {crc:08x}",
            described[0]["id"],
            records.len()
        ));
        lines.push(format!("topic {topic} configs {}", described[0]["configs"]));
    }
    // The topic's last transaction is open, so a `read_committed` read to the end would block.
    for flags in ["--exit-at-end", "--read-committed --count 1"] {
        let records =
            nodes.ottla(&format!("consume mixed --from-beginning {flags} --format %o=%v;"))?;
        lines.push(format!("topic mixed {flags}: {}", records.replace('\n', "")));
    }
    for group in ["classic", "consumer", "count"] {
        let described = nodes.ottla_json(&format!("group describe {group}"))?;
        for entry in described[0]["offsets"].as_array().context("offsets")? {
            lines.push(format!(
                "group {group} {} {} at {}",
                entry["topic"], entry["partition"], entry["committed"]
            ));
        }
    }
    for entry in nodes.ottla_json("txn list")?.as_array().context("transactions")? {
        lines
            .push(format!("transactional id {} of producer {}", entry["id"], entry["producer_id"]));
    }
    ensure!(!lines.concat().contains("null"), "{lines:#?}");
    Ok(lines.join("\n") + "\n")
}

fn record_golden_directories(binary: PathBuf, to: &Path) -> Result<()> {
    let (mut nodes, release) =
        (UpgradeCluster::prepare(0, &options())?, NodeProgram(NodeKind::Ottla, Some(binary)));
    nodes.start(&release)?;
    let mut workload = Workload::start(&nodes, 30)?;
    nodes.roll(&release, &[])?;
    nodes.ottla("topic create mixed")?;
    let config = json!({"transactional.id": "mixed", "transaction.timeout.ms": 900_000});
    let mut step = |step, value| {
        workload.call(json!({"do": "producer", "name": "mixed", "topic": "mixed", "config": config, "step": step, "value": value}))
    };
    step("init", "")?;
    for end in ["abort", "commit", "send"] {
        ["begin", "send", end].into_iter().try_for_each(|name| step(name, end).map(drop))?;
    }
    workload.finish(&nodes)?;
    drop(workload);
    std::fs::write(to.join("contents.txt"), client_visible_state(&nodes)?)?;
    nodes.all.for_each_concurrently(Node::kill9)?;
    pack(&nodes, &to.join("killed.tar.gz"))?;
    nodes.start(&release)?;
    nodes.all.for_each_concurrently(Node::stop)?;
    pack(&nodes, &to.join("stopped.tar.gz"))
}

fn pack(nodes: &UpgradeCluster, archive: &Path) -> Result<()> {
    let links = TempDir::new("golden")?;
    for (id, node) in (1..).zip(nodes.all.iter()) {
        std::os::unix::fs::symlink(node.data_dir(), links.path().join(format!("node-{id}")))?;
    }
    pack_dir(links.path(), archive)
}

pub(super) fn pack_dir(dir: &Path, archive: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args([
        "--dereference",
        "--sparse",
        "--sort=name",
        "--numeric-owner",
        "--exclude=ottla-reserve",
        "-czf",
    ])
    .arg(archive)
    .arg(".");
    ensure!(tar.current_dir(dir).status()?.success());
    Ok(())
}
