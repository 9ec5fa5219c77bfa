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
fn snapshot_that_is_only_in_the_page_cache_is_not_kept() -> Result<()> {
    with_node_on_ext4(|disk, node| {
        create_assigned_topic(node.bootstrap(), "t", "1", "segment.ms=1")?;
        for value in ["a\n", "b\n"] {
            node.ottla("produce t", value)?;
        }
        node.kill9()?;

        let partition = disk.path().join("data/t-0");
        disk.lose_beneath_page_cache(&std::fs::read(
            partition.join("00000000000000000001.snapshot"),
        )?)?;

        node.restart()?;
        node.stop()?;
        disk.restore_power()?;
        node.ottla(&format!("log verify {}", partition.display()), "").map(drop)
    })
}

/// Checks that the election after `crash` warns of a loss, even if the last leader is restarted twice before it.
fn check_loss_is_remembered(crash: impl FnOnce(&mut Node) -> Result<()>) -> Result<()> {
    let (_controller, mut brokers) = start_cluster(2, &options("ottla.durability=os"))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "t", "11:12", "")?;
    follower.stop()?;

    crash(leader)?;
    leader.restart()?;
    leader.stop()?;
    leader.restart()?;
    follower.restart()?;

    wait_for_state(leader, "Leader: 11")?;
    leader.wait_for_log("may have lost committed records", 1)
}

#[test]
fn clean_restart_does_not_hide_a_power_loss_without_fsync() -> Result<()> {
    simulated!();

    check_loss_is_remembered(|leader| {
        leader.ottla("produce t", "a\n")?;
        leader.kill9()?;
        Ok(std::fs::write(leader.data_dir().join("ottla-boot-id"), "an earlier boot")?)
    })
}

#[test]
fn clean_restart_does_not_hide_a_failed_write() -> Result<()> {
    simulated!();

    check_loss_is_remembered(|leader| kill_and_change_segment(leader, 1, zero_second_batch))
}

/// Changes a segment with two batches of the same size, as a failed write or a bit flip does.
type SegmentChange = fn(Vec<u8>) -> Vec<u8>;

fn zero_second_batch(mut segment: Vec<u8>) -> Vec<u8> {
    let middle = segment.len() / 2;
    segment[middle..].fill(0);
    segment
}

/// Kills a node with records `a` and `b` in one segment and `c` in the next, and changes the first segment.
fn kill_and_change_segment(
    node: &mut Node,
    high_watermark: u64,
    change: SegmentChange,
) -> Result<()> {
    node.ottla("produce t --key a", "a\n")?;
    node.ottla("produce t --key b", "b\n")?;
    node.ottla("config alter topic t -s segment.ms=1", "")?;
    node.ottla("produce t --key c", "c\n")?;
    node.kill9()?;

    let segments = matching_files(&node.data_dir().join("t-0"), ".log")?;
    ensure!(segments.len() == 2, "{segments:?}");
    std::fs::write(&segments[0], change(std::fs::read(&segments[0])?))?;

    for (name, offset) in [("recovery-point", 0), ("replication", high_watermark)] {
        let checkpoint = node.data_dir().join(format!("{name}-offset-checkpoint"));
        std::fs::write(checkpoint, format!("0\n1\nt 0 {offset}\n"))?;
    }
    Ok(())
}

fn restart_with_changed_segment(
    policy: &str,
    high_watermark: u64,
    change: SegmentChange,
) -> Result<Node> {
    let mut node =
        running_node(options("ottla.durability=os log.cleaner.min.compaction.lag.ms=3600000"))?;
    node.ottla(&format!("topic create t -p 1 -c cleanup.policy={policy}"), "")?;

    kill_and_change_segment(&mut node, high_watermark, change)?;
    node.restart()?;
    Ok(node)
}

#[test]
fn log_is_truncated_at_an_unwritten_page_that_has_left_the_cache() -> Result<()> {
    simulated!();

    for policy in ["compact", "delete"] {
        let node = restart_with_changed_segment(policy, 1, zero_second_batch)?;

        ensure!(node.consume("t")? == "a\n", "{policy}: {}", node.output_tail());
        node.wait_for_log("did not reach the disk", 1)?;

        let committed = restart_with_changed_segment(policy, 2, zero_second_batch)?;
        committed.wait_for_log("the partition is offline", 1)?;
    }
    Ok(())
}

#[test]
fn high_watermark_of_a_crashed_kafka_does_not_prove_a_sync() -> Result<()> {
    simulated!();

    let mut node = running_node(options("ottla.durability=os"))?;
    node.ottla("topic create t -p 1", "")?;

    kill_and_change_segment(&mut node, 3, zero_second_batch)?;
    std::fs::remove_file(node.data_dir().join("ottla-boot-id"))?;

    node.restart()?;
    ensure!(node.consume("t")? == "a\n");
    Ok(())
}

/// Kafka compacts beyond its checkpointed recovery point, and leaves the boot id of an earlier migration in place.
#[test]
fn gap_is_accepted_after_a_reboot_only_up_to_the_cleaner_checkpoint() -> Result<()> {
    simulated!();

    for (cleaned, expected) in [(2, "a\nc\n"), (1, "a\n")] {
        let mut node =
            running_node(options("ottla.durability=os log.cleaner.min.compaction.lag.ms=3600000"))?;
        node.ottla("topic create t -p 1 -c cleanup.policy=compact", "")?;

        kill_and_change_segment(&mut node, 0, |segment| segment[..segment.len() / 2].to_vec())?;
        std::fs::write(
            node.data_dir().join("cleaner-offset-checkpoint"),
            format!("0\n1\nt 0 {cleaned}\n"),
        )?;
        std::fs::write(node.data_dir().join("ottla-boot-id"), "an earlier boot")?;

        node.restart()?;
        ensure!(node.consume("t")? == expected, "{}", node.output_tail());
    }
    Ok(())
}

#[test]
fn bit_flip_is_not_taken_for_an_unwritten_page() -> Result<()> {
    simulated!();

    let in_a_record: SegmentChange = |mut segment| {
        segment[65] ^= 1;
        segment
    };
    let length_into_preallocated_space: SegmentChange = |mut segment| {
        segment[10] ^= 0x20;
        segment.resize(16_384, 0);
        segment
    };

    for change in [in_a_record, length_into_preallocated_space] {
        restart_with_changed_segment("delete", 0, change)?
            .wait_for_log("the partition is offline", 1)?;
    }
    Ok(())
}
