//! Symbolic links and stale directories at a partition's path: the node either serves or preserves them.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeOptions, copy_tree, run_ottla_at};

use crate::support::{run_ottla, running_node};

const RECORDS: &str = "one\ntwo\n";

/// A stopped node with two records in `t-0`, and the path of that directory.
fn stopped_node() -> Result<(Node, PathBuf)> {
    let mut node = running_node(NodeOptions::default())?;
    run_ottla_at(node.bootstrap(), &["produce", "t"], RECORDS)?;
    node.stop()?;
    let directory = node.data_dir().join("t-0");
    Ok((node, directory))
}

#[test]
fn symlinked_partition_is_offline_until_its_target_exists() -> Result<()> {
    simulated!();

    let (mut node, directory) = stopped_node()?;
    let [target, unmounted] = ["elsewhere", "unmounted"].map(|name| node.dir().join(name));
    std::fs::rename(&directory, &unmounted)?;
    std::os::unix::fs::symlink(&target, &directory)?;
    node.restart()?;
    let result =
        run_ottla(&["-b", node.bootstrap(), "--timeout", "2", "consume", "t", "--exit-at-end"])?;
    ensure!(result.code != Some(0) && !target.exists(), "an empty log was created");
    node.stop()?;

    std::fs::rename(&unmounted, &target)?;
    node.restart()?;
    run_ottla_at(node.bootstrap(), &["produce", "t"], "three\n")?;
    ensure!(node.consume("t")? == format!("{RECORDS}three\n") && directory.is_symlink());
    node.stop().map(drop)
}

#[test]
fn crashed_log_behind_a_dangling_link_is_neither_skipped_nor_marked_clean() -> Result<()> {
    simulated!();

    let (mut node, directory) = stopped_node()?;
    let [target, unmounted] = ["elsewhere", "unmounted"].map(|name| node.dir().join(name));
    std::fs::rename(&directory, &target)?;
    std::os::unix::fs::symlink(&target, &directory)?;
    node.restart()?;
    run_ottla_at(node.bootstrap(), &["produce", "t"], "three\n")?;
    let mut names = std::fs::read_dir(&target)?.flatten().map(|entry| entry.file_name());
    ensure!(
        !names.any(|name| name.to_string_lossy().ends_with(".journal")),
        "the linked partition uses the journal"
    );
    node.kill9()?;
    std::fs::rename(&target, &unmounted)?;
    node.restart()?;
    node.stop()?;
    ensure!(!node.data_dir().join(".kafka_cleanshutdown").exists());

    std::fs::rename(&unmounted, &target)?;
    node.restart()?;
    ensure!(node.consume("t")? == format!("{RECORDS}three\n"));
    node.stop()?;
    ensure!(node.data_dir().join(".kafka_cleanshutdown").exists());
    Ok(())
}

#[test]
fn a_new_topic_does_not_adopt_the_directory_of_a_deleted_one() -> Result<()> {
    simulated!();

    for has_topic_id in [true, false] {
        let (mut node, directory) = stopped_node()?;
        let backup = node.dir().join("backup");
        copy_tree(&directory, &backup)?;
        node.restart()?;
        run_ottla_at(node.bootstrap(), &["topic", "delete", "t", "--yes"], "")?;
        ottla_testkit::wait_until("the deletion", std::time::Duration::from_secs(60), || {
            !directory.exists()
        })?;
        if !has_topic_id {
            std::fs::remove_file(backup.join("partition.metadata"))?;
        }
        std::fs::rename(&backup, &directory)?;
        run_ottla_at(node.bootstrap(), &["produce", "t"], "new\n")?;
        ensure!(node.consume("t")? == "new\n");
        let mut names =
            std::fs::read_dir(node.data_dir())?.flatten().map(|entry| entry.file_name());
        ensure!(
            names.any(|name| name.to_string_lossy().ends_with("-stray")),
            "the old records must be kept in a -stray directory"
        );
        node.stop()?;
    }
    Ok(())
}
