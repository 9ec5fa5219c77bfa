//! Compacted logs that an operator puts into a log directory without their checkpoints.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use ottla_testkit::{Node, NodeOptions, TempDir, wait_until};

use super::{TIMEOUT, options, start_cluster};
use crate::support::{create_assigned_topic, running_node};

/// A stopped node without the disk that had its partition.
struct LostDisk {
    node: Node,
    log_dir: PathBuf,
    /// It has the values `a`, `c`, `d` and `e` in one segment each, and a gap after the first, which is compacted.
    rescued_log: PathBuf,
    _root: TempDir,
}

impl LostDisk {
    fn new() -> Result<Self> {
        let root = TempDir::new("disks")?;
        let [log_dir, lost] = ["a", "b"].map(|name| root.path().join(name));
        let options = NodeOptions::default().with_properties(&[
            ("log.dirs", &format!("{},{}", lost.display(), log_dir.display())),
            ("metadata.log.dir", &log_dir.display().to_string()),
            ("log.cleanup.policy", "compact"),
            ("log.cleaner.enable", "false"),
        ]);
        let rescued_log = lost.join("t-0");

        let mut node = running_node(options)?;
        node.ottla("topic create t -p 1 -c segment.ms=1", "")?;
        produce(&node, &["a:old\na:a\n", "b:b\n"])?;
        node.stop()?;
        node.ottla(&format!("log compact {}", rescued_log.display()), "")?;

        node.restart()?;
        produce(&node, &["c:c\n", "d:d\n", "e:e\n"])?;
        node.stop()?;

        // Compaction leaves such a gap only between segments that are too large to merge.
        std::fs::remove_file(rescued_log.join("00000000000000000002.log"))?;
        node.set_property("log.dirs", &log_dir.display().to_string())?;

        Ok(Self { node, log_dir, rescued_log, _root: root })
    }

    fn rescue(&self) -> Result<()> {
        Ok(std::fs::rename(&self.rescued_log, self.log_dir.join("t-0"))?)
    }

    fn restart_after_power_loss(&mut self) -> Result<()> {
        ottla_log::storage::if_exists(std::fs::remove_file(
            self.log_dir.join(".kafka_cleanshutdown"),
        ))?;
        std::fs::write(self.log_dir.join("ottla-boot-id"), "earlier")?;

        self.node.restart().map(drop)
    }

    fn check_values(&self, expected: &str) -> Result<()> {
        let values = self.node.consume("t")?;
        ensure!(values == expected, "{values:?}\n{}", self.node.output_tail());
        Ok(())
    }
}

fn produce(node: &Node, batches: &[&str]) -> Result<()> {
    batches.iter().try_for_each(|batch| node.ottla("produce t --key-separator :", batch).map(drop))
}

#[test]
fn gap_survives_a_power_loss_and_gets_a_recovery_point() -> Result<()> {
    simulated!();

    for replaces_empty_log in [false, true] {
        let mut disk = LostDisk::new()?;
        if replaces_empty_log {
            disk.node.restart()?;
            disk.check_values("")?;
            disk.node.stop()?;
            std::fs::remove_dir_all(disk.log_dir.join("t-0"))?;
        }

        disk.rescue()?;
        disk.restart_after_power_loss()?;
        disk.check_values("a\nc\nd\ne\n")?;
        disk.node.kill9()?;

        let checkpoint =
            std::fs::read_to_string(disk.log_dir.join("recovery-point-offset-checkpoint"))?;
        ensure!(checkpoint.contains("t 0 6"), "{checkpoint}");
    }
    Ok(())
}

#[test]
fn log_is_truncated_at_a_lost_write_and_not_at_an_earlier_gap() -> Result<()> {
    simulated!();

    let mut disk = LostDisk::new()?;
    let segment = disk.rescued_log.join("00000000000000000004.log");
    std::fs::write(&segment, vec![0; std::fs::read(&segment)?.len()])?;

    disk.rescue()?;
    disk.restart_after_power_loss()?;
    disk.check_values("a\nc\n")
}

#[test]
fn log_of_a_topic_that_is_no_longer_compacted_is_not_truncated() -> Result<()> {
    simulated!();

    let mut disk = LostDisk::new()?;
    disk.node.set_property("log.cleanup.policy", "delete")?;

    disk.rescue()?;
    disk.restart_after_power_loss()?;
    disk.node.wait_for_log("to accept its gaps, stop the broker", 1)?;
    disk.node.wait_for_log("records are missing after segment 0", 1)?;
    disk.node.stop()?;

    let log = disk.log_dir.join("t-0");
    disk.node.ottla(&format!("log repair --accept-damage {}", log.display()), "")?;
    disk.restart_after_power_loss()?;
    disk.check_values("a\nc\nd\ne\n")
}

#[test]
fn follower_is_truncated_at_a_gap_although_it_shows_compaction() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options("log.cleaner.enable=false"))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "t", "11:12", "cleanup.policy=compact segment.ms=1")?;
    let log_dir = follower.data_dir();

    produce(leader, &["a:old\na:a\n", "b:b\n"])?;
    follower.stop()?;
    follower.ottla(&format!("log compact {}", log_dir.join("t-0").display()), "")?;
    follower.restart()?;

    produce(leader, &["c:c\n", "d:d\n"])?;
    let segment = |offset: u64| log_dir.join(format!("t-0/{offset:020}.log"));
    wait_until("the last segment", TIMEOUT, || segment(4).exists())?;
    follower.kill9()?;

    std::fs::remove_file(segment(2))?;
    std::fs::write(log_dir.join("ottla-boot-id"), "earlier")?;
    for checkpoint in ["recovery-point-offset-checkpoint", "cleaner-offset-checkpoint"] {
        std::fs::remove_file(log_dir.join(checkpoint))?;
    }

    follower.restart()?;
    follower.wait_for_log("truncating at the gap", 1)
}
