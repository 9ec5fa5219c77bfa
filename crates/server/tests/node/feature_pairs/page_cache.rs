//! Restarts after which the page cache and the disk differ.

use anyhow::{Result, ensure};
use ottla_testkit::{Node, PowerCutDisk, PowerCutFileSystem, matching_files};

use super::{options, start_cluster, wait_for_state};
use crate::support::{create_assigned_topic, running_node};

fn with_node_on_ext4(test: impl FnOnce(&PowerCutDisk, &mut Node) -> Result<()>) -> Result<()> {
    let disk = match PowerCutDisk::create(PowerCutFileSystem::Ext4) {
        Ok(disk) => disk,
        Err(error) => {
            eprintln!("SKIPPED page cache: {error:#}");
            return Ok(());
        }
    };

    let options = options("log.initial.task.delay.ms=3600000")
        .with_property("log.dirs", &disk.path().join("data").display().to_string());
    test(&disk, &mut running_node(options)?)
}

#[test]
fn metadata_is_recovered_from_the_disk() -> Result<()> {
    with_node_on_ext4(|disk, node| {
        let group = "only-in-the-page-cache";
        node.ottla(&format!("config alter group {group} -s share.auto.offset.reset=earliest"), "")?;
        node.kill9()?;
        disk.lose_beneath_page_cache(group.as_bytes())?;

        // The zeros are a torn tail or corruption, depending on whether a no-op record follows.
        drop(node.restart());

        for file in ["ottla-quorum.wal", "__cluster_metadata-0/00000000000000000000.log"] {
            let content = std::fs::read(disk.path().join("data").join(file))?;
            ensure!(!String::from_utf8_lossy(&content).contains(group), "{file}");
        }
        Ok(())
    })
}

#[test]
fn index_that_is_only_in_the_page_cache_is_written_again() -> Result<()> {
    with_node_on_ext4(|disk, node| {
        create_assigned_topic(node.bootstrap(), "t", "1", "segment.ms=1")?;
        for value in ["a\n", "b\n"] {
            node.ottla("produce t", value)?;
        }
        node.kill9()?;

        let index = disk.path().join("data/t-0/00000000000000000000.timeindex");
        let entry = std::fs::read(&index)?;
        // With the padding of its block, because the batch has the same timestamp.
        disk.lose_beneath_page_cache(&[entry.as_slice(), &[0; 512]].concat())?;

        node.restart()?;
        node.stop()?;
        disk.restore_power()?;
        ensure!(std::fs::read(&index)? == entry);
        Ok(())
    })
}

#[test]
fn clean_restart_does_not_hide_a_power_loss_without_fsync() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options("ottla.durability=os"))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "t", "11:12", "")?;
    follower.stop()?;
    leader.ottla("produce t", "a\n")?;

    leader.kill9()?;
    std::fs::write(leader.data_dir().join("ottla-boot-id"), "an earlier boot")?;
    leader.restart()?;
    leader.stop()?;
    leader.restart()?;
    follower.restart()?;

    wait_for_state(leader, "Leader: 11")?;
    leader.wait_for_log("may have lost committed records", 1)
}

/// Kills a node with records `a` and `b` in one segment and `c` in the next, and changes the batch of `b` as a failed
/// write or a bit flip does.
fn restart_with_changed_batch(
    policy: &str,
    high_watermark: u64,
    change: fn(&mut [u8]),
) -> Result<Node> {
    let mut node =
        running_node(options("ottla.durability=os log.cleaner.min.compaction.lag.ms=3600000"))?;
    node.ottla(&format!("topic create t -p 1 -c cleanup.policy={policy}"), "")?;

    node.ottla("produce t --key a", "a\n")?;
    node.ottla("produce t --key b", "b\n")?;
    node.ottla("config alter topic t -s segment.ms=1", "")?;
    node.ottla("produce t --key c", "c\n")?;
    node.kill9()?;

    let segments = matching_files(&node.data_dir().join("t-0"), ".log")?;
    ensure!(segments.len() == 2, "{segments:?}");

    let mut bytes = std::fs::read(&segments[0])?;
    let second_batch = bytes.len() / 2;
    change(&mut bytes[second_batch..]);
    std::fs::write(&segments[0], bytes)?;

    for (name, offset) in [("recovery-point", 0), ("replication", high_watermark)] {
        let checkpoint = node.data_dir().join(format!("{name}-offset-checkpoint"));
        std::fs::write(checkpoint, format!("0\n1\nt 0 {offset}\n"))?;
    }

    node.restart()?;
    Ok(node)
}

#[test]
fn log_is_truncated_at_an_unwritten_page_that_has_left_the_cache() -> Result<()> {
    simulated!();

    for policy in ["compact", "delete"] {
        let node = restart_with_changed_batch(policy, 1, |batch| batch.fill(0))?;

        ensure!(node.consume("t")? == "a\n", "{policy}: {}", node.output_tail());
        node.wait_for_log("did not reach the disk", 1)?;

        let committed = restart_with_changed_batch(policy, 2, |batch| batch.fill(0))?;
        committed.wait_for_log("the partition is offline", 1)?;
    }

    restart_with_changed_batch("delete", 1, |batch| batch[65] ^= 1)?
        .wait_for_log("the partition is offline", 1)
}
