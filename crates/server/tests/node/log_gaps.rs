//! The offline `ottla log` commands on a crashed node's log that lacks a segment.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeOptions, files_below};

use crate::support::{check_failure, run_ok, run_ottla, running_node};

const GAP: &str = "no segment has offsets 2 to 3";

/// A killed node whose topic has segments at the offsets 0, 2, 4 and 6, all above the checkpointed recovery point.
fn killed_node() -> Result<Node> {
    let options =
        NodeOptions::default().with_property("log.flush.offset.checkpoint.interval.ms", "3600000");
    let mut node = running_node(options)?;
    node.ottla("topic create t -c segment.bytes=1048576", "")?;

    for _ in 0..8 {
        node.ottla("produce t --key-separator :", &format!("key:{}\n", "x".repeat(500_000)))?;
    }

    node.kill9()?;
    Ok(node)
}

/// Returns the partition's directory.
fn remove_second_segment(node: &Node) -> Result<String> {
    let partition = node.data_dir().join("t-0");
    std::fs::remove_file(partition.join("00000000000000000002.log"))?;

    Ok(partition.display().to_string())
}

fn read_files(node: &Node) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut paths = Vec::from_iter(files_below(&node.data_dir().join("t-0")));
    paths.sort();

    paths.into_iter().map(|path| Ok((path.clone(), std::fs::read(path)?))).collect()
}

/// Checks that all commands report `problem`, and that none changes the log.
fn check_loss_is_reported(node: &Node, problem: &str) -> Result<()> {
    let partition = node.data_dir().join("t-0").display().to_string();
    let files = read_files(node)?;

    for command in ["verify", "repair --dry-run", "repair", "index rebuild", "compact"] {
        let arguments = [&["log"], &Vec::from_iter(command.split(' '))[..], &[&partition]].concat();
        let result = run_ottla(&arguments)?;

        let is_reported = result.stdout.contains(problem) || result.stderr.contains(problem);
        ensure!(result.code == Some(10) && is_reported, "{command}: {result:?}");
        ensure!(!result.stdout.contains("`ottla log index rebuild`"), "{command}: {result:?}");
    }

    ensure!(read_files(node)? == files, "a command has changed the log");
    Ok(())
}

fn write_checkpoint(node: &Node, name: &str, offset: u64) -> Result<()> {
    let path = node.data_dir().join(format!("{name}-offset-checkpoint"));
    Ok(std::fs::write(path, format!("0\n1\nt 0 {offset}\n"))?)
}

#[test]
fn missing_segment_is_reported_until_the_loss_is_accepted() -> Result<()> {
    let mut node = killed_node()?;
    let partition = remove_second_segment(&node)?;

    // As for the broker, it counts as empty.
    std::fs::write(node.data_dir().join("cleaner-offset-checkpoint"), "malformed")?;
    check_loss_is_reported(&node, GAP)?;

    let repaired = run_ottla(&["log", "repair", "--accept-damage", &partition])?;
    ensure!(repaired.code == Some(0) && repaired.stderr.contains(GAP), "{repaired:?}");
    run_ok(&["log", "verify", &partition], "")?;

    node.restart()?;
    let offsets = node.ottla("consume t --from-beginning --exit-at-end --format %o,", "")?;
    ensure!(offsets == "0,1,4,5,6,7,", "{offsets}");
    Ok(())
}

#[test]
fn each_checkpoint_explains_the_gaps_up_to_its_offset() -> Result<()> {
    let node = killed_node()?;
    let partition = remove_second_segment(&node)?;

    for name in ["recovery-point", "cleaner", "log-start"] {
        for (offset, code) in [(4, 0), (3, 10)] {
            write_checkpoint(&node, name, offset)?;

            let result = run_ottla(&["log", "verify", &partition])?;
            ensure!(result.code == Some(code), "{name} at {offset}: {result:?}");
        }
    }
    Ok(())
}

#[test]
fn missing_newest_segment_is_reported_if_it_was_flushed() -> Result<()> {
    let node = killed_node()?;

    // This replays the journal, which may have the segment's records, and checkpoints the recovery point.
    run_ok(&["log", "repair", &node.data_dir().join("t-0").display().to_string()], "")?;

    let partition = node.data_dir().join("t-0");
    std::fs::remove_file(partition.join("00000000000000000006.log"))?;

    // The snapshot is now beyond the log end offset, which a rebuild would otherwise repair.
    let verified = run_ottla(&["log", "verify", &partition.display().to_string()])?;
    ensure!(verified.stdout.contains("restore the lost records first"), "{verified:?}");

    std::fs::remove_file(partition.join("00000000000000000008.snapshot"))?;
    check_loss_is_reported(&node, "ends at offset 6, but it was synced up to offset 8")
}

#[test]
fn directory_without_segments_gets_no_empty_one() -> Result<()> {
    let node = killed_node()?;
    let partition = node.data_dir().join("t-0");

    for path in Vec::from_iter(files_below(&partition)) {
        std::fs::remove_file(path)?;
    }

    let result = run_ottla(&["log", "repair", &partition.display().to_string()])?;
    check_failure("repair", &result, 10, &["has no segment"])?;
    ensure!(read_files(&node)?.is_empty(), "the repair has created a file");

    // Only a recovery point above the log start offset shows that there were records.
    for (name, code) in [("cleaner", 0), ("recovery-point", 10), ("log-start", 0)] {
        write_checkpoint(&node, name, 8)?;

        let result = run_ottla(&["log", "verify", &node.data_dir().display().to_string()])?;
        ensure!(
            result.code == Some(code) && result.stdout.contains("t-0: 0"),
            "{name}: {result:?}"
        );
    }
    Ok(())
}

#[test]
fn gap_after_a_corrupt_batch_is_not_compacted() -> Result<()> {
    let node = killed_node()?;
    let partition = remove_second_segment(&node)?;
    write_checkpoint(&node, "recovery-point", 3)?;

    let oldest = node.data_dir().join("t-0/00000000000000000000.log");
    let mut content = std::fs::read(&oldest)?;
    content[1000] ^= 1;
    std::fs::write(&oldest, content)?;

    let result = run_ottla(&["log", "compact", &partition])?;
    check_failure("compact", &result, 10, &["has lost flushed records"])
}

#[test]
fn copy_without_checkpoints_may_have_gaps() -> Result<()> {
    let node = killed_node()?;
    let copy = node.dir().join("t-0");
    std::fs::rename(remove_second_segment(&node)?, &copy)?;

    for command in ["repair", "verify"] {
        run_ok(&["log", command, &copy.display().to_string()], "")?;
    }
    Ok(())
}
