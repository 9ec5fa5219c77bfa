//! Partition directories that an operator moves between the log directories of a stopped broker.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeOptions, TempDir, copy_tree, matching_files, wait_until};

use super::TIMEOUT;
use super::isolation::begin_transaction;
use crate::support::running_node;

const MIDDLE_SEGMENT: &str = "t-0/00000000000000000002.log";
const RECOVERY_POINTS: &str = "recovery-point-offset-checkpoint";
const SIZES: &str = "ottla-log-sizes";

/// Returns the stopped node, and the directories from and to which its partition was moved. The log has three segments,
/// and starts inside the first one.
fn move_trimmed_log(root: &TempDir) -> Result<(Node, [PathBuf; 2])> {
    let [from, to] = ["a", "b"].map(|name| root.path().join(name));
    let log_dirs = format!("{},{}", from.display(), to.display());

    let mut node = running_node(NodeOptions::default().with_property("log.dirs", &log_dirs))?;
    node.ottla("topic create t -p 1 -c segment.ms=1", "")?;
    for values in ["deleted\na\n", "b\n", "c\n"] {
        node.ottla("produce t", values)?;
    }
    node.ottla("topic trim t --before 1 --yes", "")?;
    node.stop()?;

    std::fs::rename(from.join("t-0"), to.join("t-0"))?;
    Ok((node, [from, to]))
}

#[test]
fn moved_log_keeps_its_start_offset_across_a_crash() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, _) = move_trimmed_log(&root)?;

    for _ in 0..2 {
        node.restart()?;
        ensure!(node.consume("t")? == "a\nb\nc\n");
        node.kill9()?;
    }
    Ok(())
}

#[test]
fn emptied_log_directory_can_be_verified_with_the_others() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (node, [first, second]) = move_trimmed_log(&root)?;
    std::fs::rename(second.join("t-0"), first.join("t-0"))?;

    let report = node.ottla(&format!("log verify {} {}", second.display(), first.display()), "")?;
    ensure!(report.contains("t-0: 3 segments"), "{report}");
    ensure!(node.ottla(&format!("log verify {}", second.display()), "").is_err());
    Ok(())
}

#[test]
fn moved_log_keeps_its_start_offset_after_a_repair() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, [_, to]) = move_trimmed_log(&root)?;
    node.ottla(&format!("log repair {}", to.join("t-0").display()), "")?;

    node.restart()?;
    ensure!(node.consume("t")? == "a\nb\nc\n");
    Ok(())
}

#[test]
fn complete_directory_is_served_after_an_interrupted_move() -> Result<()> {
    simulated!();

    for incomplete in 0..2 {
        let root = TempDir::new("disks")?;
        let (mut node, log_dirs) = move_trimmed_log(&root)?;
        copy_tree(&log_dirs[1].join("t-0"), &log_dirs[0].join("t-0"))?;
        std::fs::remove_file(log_dirs[incomplete].join(MIDDLE_SEGMENT))?;

        node.restart()?;
        ensure!(node.consume("t")? == "a\nb\nc\n");
    }
    Ok(())
}

#[test]
fn missing_segment_of_a_moved_log_is_reported() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, [_, to]) = move_trimmed_log(&root)?;
    std::fs::remove_file(to.join(MIDDLE_SEGMENT))?;

    node.restart()?;
    node.wait_for_log("the log has changed since the shutdown", 1)
}

#[test]
fn moved_log_keeps_its_entries_without_clean_shutdown_markers() -> Result<()> {
    simulated!();

    for unmarked in [&[0][..], &[1], &[0, 1]] {
        let root = TempDir::new("disks")?;
        let (mut node, log_dirs) = move_trimmed_log(&root)?;

        // The gap is like a compacted one, which must survive a power loss. It also changes the log's size.
        std::fs::remove_file(log_dirs[1].join(MIDDLE_SEGMENT))?;
        remove_markers_and_reboot(&log_dirs, unmarked)?;

        node.restart()?;
        let records = node.consume("t")?;
        ensure!(records == "a\nc\n", "without the markers of {unmarked:?}: {records:?}");
        node.wait_for_log("the log has changed since the shutdown", 1)?;
    }
    Ok(())
}

#[test]
fn entries_that_may_be_of_an_earlier_log_are_not_adopted() -> Result<()> {
    simulated!();

    for is_outdated in [false, true] {
        let root = TempDir::new("disks")?;
        let (mut node, log_dirs) = move_trimmed_log(&root)?;
        remove_markers_and_reboot(&log_dirs, &[0])?;

        if is_outdated {
            let sizes = std::fs::read_to_string(log_dirs[0].join(SIZES))?;
            let entries = sizes.split_once('\n').context("no size")?.1;
            std::fs::write(log_dirs[0].join(SIZES), format!("1 0\n{entries}"))?;
        } else {
            std::fs::remove_file(log_dirs[1].join("t-0/00000000000000000004.snapshot"))?;
        }

        node.restart()?;
        ensure!(node.consume("t")? == "deleted\na\nb\nc\n", "outdated: {is_outdated}");
    }
    Ok(())
}

#[test]
fn size_of_an_offline_moved_log_is_only_in_its_new_directory() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, log_dirs) = move_trimmed_log(&root)?;
    remove_markers_and_reboot(&log_dirs, &[0])?;
    std::fs::write(log_dirs[1].join("t-0/partition.metadata"), "malformed")?;

    node.restart()?;
    node.wait_for_log("the first line is not `version: 0`", 1)?;
    node.stop()?;

    // Otherwise `log repair --accept-damage` could not remove it for good.
    let has_size = log_dirs.map(|dir| {
        std::fs::read_to_string(dir.join(SIZES)).is_ok_and(|sizes| sizes.contains("\nt-0 "))
    });
    ensure!(has_size == [false, true], "{has_size:?}");
    Ok(())
}

/// An offline partition leaves a directory in this state.
fn remove_markers_and_reboot(log_dirs: &[PathBuf], indexes: &[usize]) -> Result<()> {
    for index in indexes {
        std::fs::remove_file(log_dirs[*index].join(".kafka_cleanshutdown"))?;
        std::fs::write(log_dirs[*index].join("ottla-boot-id"), "earlier")?;
    }
    Ok(())
}

#[test]
fn log_from_a_full_disk_keeps_its_aborts() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, [target, full]) = move_trimmed_log(&root)?;
    node.restart()?;
    node.ottla("config alter topic t -s segment.ms=1d", "")?;

    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async { anyhow::Ok(begin_transaction(&node, "t").await?.abort().await?) })?;
    node.ottla("produce t", "d\n")?;

    let consume = "consume t --from-beginning --exit-at-end --read-committed";
    wait_until("the marker", TIMEOUT, || {
        node.ottla(consume, "").is_ok_and(|it| it.ends_with("c\nd\n"))
    })?;
    node.stop()?;

    // A shutdown on a full disk writes neither. The log's stored size stays, and must not count as a marker.
    std::fs::remove_file(full.join(".kafka_cleanshutdown"))?;
    std::fs::remove_file(&matching_files(&full.join("t-0"), ".txnindex")?[0])?;
    std::fs::rename(full.join("t-0"), target.join("t-0"))?;

    node.restart()?;
    ensure!(node.ottla(consume, "")?.ends_with("c\nd\n"));
    Ok(())
}

#[test]
fn log_without_a_recovery_point_gets_one_before_it_is_served() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, [from, to]) = move_trimmed_log(&root)?;
    std::fs::remove_file(from.join(RECOVERY_POINTS))?;

    node.restart()?;
    node.kill9()?;

    ensure!(std::fs::read_to_string(to.join(RECOVERY_POINTS))?.contains("t 0 4"));
    Ok(())
}

#[test]
fn broker_starts_if_an_emptied_disk_fails_at_its_clean_shutdown_marker() -> Result<()> {
    simulated!();

    check_unreadable_file(".kafka_cleanshutdown")
}

#[test]
fn directory_with_an_unreadable_boot_id_is_offline() -> Result<()> {
    simulated!();

    check_unreadable_file("ottla-boot-id")
}

#[test]
fn broker_starts_if_a_failed_disk_keeps_an_old_marker() -> Result<()> {
    simulated!();

    let root = TempDir::new("disks")?;
    let (mut node, [_, failed]) = move_trimmed_log(&root)?;
    // It is read before the marker is removed.
    std::fs::create_dir(failed.join(SIZES))?;

    for _ in 0..2 {
        node.restart()?;
        ensure!(failed.join(".kafka_cleanshutdown").exists());
        node.stop()?;
    }
    Ok(())
}

fn check_unreadable_file(name: &str) -> Result<()> {
    let root = TempDir::new("disks")?;
    let (mut node, [first, second]) = move_trimmed_log(&root)?;
    std::fs::rename(second.join("t-0"), first.join("t-0"))?;

    // Reading it fails with EISDIR, but it can be replaced.
    let file = second.join(name);
    std::fs::remove_file(&file)?;
    std::os::unix::fs::symlink(&first, &file)?;

    node.restart()?;
    ensure!(node.consume("t")? == "a\nb\nc\n");
    node.wait_for_log("the log directory failed", 1)
}
