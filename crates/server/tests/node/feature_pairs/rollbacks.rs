//! Logs and metadata that go back in time, through a backup, an unclean election or a quorum recovery.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use ottla_client::{
    Admin, Client, ClientOptions, ConsumerOptions, GroupConsumer, GroupOptions, HostPort,
    OffsetSpec, TopicPartition,
};
use ottla_testkit::{Node, NodeSet, Signal, TempDir, copy_tree, wait_for, wait_until};
use ottla_types::{NodeId, PartitionIndex};
use tokio::time::timeout;

use super::isolation::begin_transaction;
use super::{
    TIMEOUT, options, recover_quorum_with, restore_backup, start_cluster, stop_and_back_up,
    wait_for_state,
};
use crate::brokers::start_broker;
use crate::support::{create_assigned_topic, run_kafka_tool};

const COMPACTED: &str = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0";
const UNCLEAN: &str = "unclean.leader.election.enable=true";

fn back_up(node: &mut Node) -> Result<()> {
    stop_and_back_up(node)?;
    node.restart().map(drop)
}

fn restore(node: &mut Node) -> Result<()> {
    node.stop()?;
    restore_backup(&node.dir().join("backup"), &node.data_dir())?;
    node.restart().map(drop)
}

fn compact(leader: &mut Node, passes: usize) -> Result<()> {
    for pass in 1..=passes {
        leader.ottla("produce t -k other", "new\n")?;
        leader.wait_for_log("compacted", pass)?;
    }
    Ok(())
}

fn delete_key_and_expire_tombstone(leader: &Node) -> Result<()> {
    leader.ottla("produce t -k deleted --null", "\n")?;

    wait_until("the tombstone to expire", TIMEOUT, || {
        let keys = leader.ottla("consume t --from-beginning --exit-at-end --json", "");
        leader.ottla("produce t -k other", "new\n").is_ok()
            && keys.is_ok_and(|it| !it.contains("deleted"))
    })
}

/// Reads topic `t` from `follower`, once it has caught up.
fn consume_from(follower: &Node, id: u32) -> Result<String> {
    follower.ottla(&format!("partition move t --to {id}"), "")?;
    follower.consume("t")
}

#[test]
fn deleted_key_stays_deleted_on_a_restored_follower() -> Result<()> {
    simulated!();

    // The backup is younger than this.
    check_restored_follower("delete.retention.ms=86400000")
}

#[test]
fn deleted_key_stays_deleted_on_a_restored_follower_after_a_policy_change() -> Result<()> {
    simulated!();

    check_restored_follower("cleanup.policy=delete")
}

/// The topic gets `config` just before the restore.
fn check_restored_follower(config: &str) -> Result<()> {
    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(
        leader.bootstrap(),
        "t",
        "11:12",
        &format!("{COMPACTED} delete.retention.ms=1"),
    )?;
    leader.ottla("produce t -k deleted", "old\n")?;
    back_up(follower)?;
    wait_for_state(leader, "Isr: 11,12")?;

    leader.ottla("produce t -k deleted --null", "\n")?;
    compact(leader, 4)?;

    leader.ottla(&format!("config alter topic t -s {config}"), "")?;
    restore(follower)?;

    let values = consume_from(follower, 12)?;
    ensure!(values.contains("new") && !values.contains("old"), "{values:?}");
    Ok(())
}

#[test]
fn deleted_key_stays_deleted_on_a_restored_disk_beside_current_metadata() -> Result<()> {
    simulated!();

    let (controller, mut brokers) = start_cluster(1, &options(""))?;
    let leader = &mut brokers[0];
    let metadata = TempDir::new("metadata")?;
    let two_disks =
        options("").with_property("metadata.log.dir", &metadata.path().display().to_string());
    let follower = &mut start_broker(12, &controller, two_disks)?;

    let configs = format!("{COMPACTED} delete.retention.ms=4000");
    create_assigned_topic(leader.bootstrap(), "t", "11:12", &configs)?;
    leader.ottla("produce t -k deleted", "old\n")?;
    back_up(follower)?;
    wait_for_state(leader, "Isr: 11,12")?;

    delete_key_and_expire_tombstone(leader)?;

    // The broker is down for much less than `delete.retention.ms`.
    restore(follower)?;

    let values = consume_from(follower, 12)?;
    ensure!(values.contains("new") && !values.contains("old"), "{values:?}");
    Ok(())
}

#[test]
fn deleted_key_stays_deleted_on_a_replica_that_was_removed_and_added_while_it_was_down()
-> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(3, &options(""))?;
    let [leader, follower, other] = brokers.as_mut_slice() else { unreachable!() };
    let configs = format!("{COMPACTED} delete.retention.ms=4000");
    create_assigned_topic(leader.bootstrap(), "t", "11:12", &configs)?;
    leader.ottla("produce t -k deleted", "old\n")?;

    follower.stop()?;
    leader.ottla("partition move t --to 11", "")?;
    delete_key_and_expire_tombstone(leader)?;

    // The tools reject a broker that is down.
    let target = (TopicPartition::new("t", PartitionIndex(0)), Some(vec![NodeId(11), NodeId(12)]));
    tokio::runtime::Runtime::new()?.block_on(async {
        let admin = Admin::new(Client::new(ClientOptions::new(vec![other.bootstrap().parse()?])));
        admin.alter_reassignments(&[target], true).await?;
        anyhow::Ok(())
    })?;

    // The follower runs once without a leader to fetch from.
    leader.stop()?;
    follower.restart()?;
    follower.stop()?;

    // A copy of the disk has new modification times.
    let segment = follower.data_dir().join("t-0/00000000000000000000.log");
    std::fs::File::open(segment)?.set_modified(SystemTime::now() + TIMEOUT)?;
    leader.restart()?;
    follower.restart()?;
    wait_for_state(other, "Isr: 11,12")?;

    let values = consume_from(follower, 12)?;
    ensure!(values.contains("new") && !values.contains("old"), "{values:?}");
    Ok(())
}

#[test]
fn compacted_value_returns_if_an_election_discards_its_replacement() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [first, second] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(first.bootstrap(), "t", "11:12", &format!("{COMPACTED} {UNCLEAN}"))?;
    first.ottla("produce t -k key", "replicated\n")?;
    first.ottla("produce t -k last", "last\n")?;

    second.stop()?;
    first.ottla("produce t -k key", "discarded\n")?;
    compact(first, 3)?;
    first.stop()?;
    second.restart()?;
    wait_for_state(second, "Leader: 12")?;
    first.restart()?;

    ensure!(consume_from(first, 11)? == "replicated\nlast\n");
    Ok(())
}

#[test]
fn restored_last_leader_does_not_truncate_a_replica_that_is_down() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [first, restored] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(first.bootstrap(), "t", "11:12", "")?;
    create_assigned_topic(first.bootstrap(), "single", "12", "")?;
    first.ottla("produce t", "a\n")?;
    back_up(restored)?;
    wait_for_state(first, "Isr: 11,12")?;
    first.ottla("produce t", "b\n")?;

    first.stop()?;
    restore(restored)?;
    restored.ottla("produce single", "elected\n")?;
    first.restart()?;

    ensure!(first.consume("t")? == "a\nb\n");
    Ok(())
}

#[test]
fn last_leader_with_one_restored_disk_does_not_truncate_a_replica_that_is_down() -> Result<()> {
    simulated!();

    let (controller, mut brokers) = start_cluster(1, &options(""))?;
    let first = &mut brokers[0];
    let disks = TempDir::new("disks")?;
    let [one, two, backup] = ["one", "two", "backup"].map(|name| disks.path().join(name));
    let two_disks =
        options("").with_property("log.dirs", &format!("{},{}", one.display(), two.display()));
    let mut restored = start_broker(12, &controller, two_disks)?;

    create_assigned_topic(first.bootstrap(), "t", "11:12", "")?;
    create_assigned_topic(first.bootstrap(), "other-disk", "11:12", "")?;
    first.ottla("produce t", "a\n")?;
    let disk = if one.join("t-0").exists() { &one } else { &two };

    restored.stop()?;
    copy_tree(disk, &backup)?;
    restored.restart()?;
    wait_until("both replicas to be in sync", TIMEOUT, || {
        run_kafka_tool("kafka-topics.sh", first.bootstrap(), "--describe")
            .is_ok_and(|it| it.matches("Isr: 11,12").count() == 2)
    })?;
    first.ottla("produce t", "b\n")?;

    first.stop()?;
    restored.stop()?;
    restore_backup(&backup, disk)?;

    // The first start fails after it has taken the clean-shutdown markers.
    let checkpoint = disk.join("log-start-offset-checkpoint");
    std::fs::write(&checkpoint, "malformed")?;
    ensure!(restored.restart().is_err());
    std::fs::write(&checkpoint, "0\n0\n")?;

    restored.restart()?;
    restored.ottla("produce other-disk", "elected\n")?;

    restored.stop()?;
    restored.restart()?;
    restored.ottla("produce other-disk", "after a clean restart\n")?;

    restored.kill9()?;
    restored.restart()?;
    restored.ottla("produce other-disk", "after a crash\n")?;
    first.restart()?;

    ensure!(first.consume("t")? == "a\nb\n");
    wait_until("the marker's removal", TIMEOUT, || !disk.join("ottla-restored").exists())
}

#[test]
fn eligible_follower_with_one_restored_disk_waits_for_the_failed_disk_of_its_leader() -> Result<()>
{
    simulated!();

    let (controller, _) = start_cluster(0, &options(""))?;
    let disks = TempDir::new("disks")?;
    let disk = |name: &str| disks.path().join(name);
    let start = |id| {
        let dirs = ["a", "b"].map(|name| disk(&format!("{id}{name}")).display().to_string());
        let options = options("").with_property("log.dirs", &dirs.join(","));
        start_broker(id, &controller, options)
    };
    let mut leader = start(11)?;
    let mut follower = start(12)?;
    for topic in ["first-disk", "t"] {
        create_assigned_topic(leader.bootstrap(), topic, "11:12", "min.insync.replicas=2")?;
        leader.ottla(&format!("produce {topic}"), "a\n")?;
    }
    ensure!(disk("11b/t-0").exists() && disk("12b/t-0").exists());

    follower.stop()?;
    copy_tree(&disk("12b"), &disk("backup"))?;
    follower.restart()?;
    leader.ottla("produce t", "b\n")?;
    follower.stop()?;
    leader.stop()?;

    std::fs::rename(disk("11b"), disk("failed"))?;
    std::fs::write(disk("11b"), "")?;
    leader.restart()?;
    std::fs::remove_dir_all(disk("12b"))?;
    std::fs::rename(disk("backup"), disk("12b"))?;
    follower.restart()?;
    leader.ottla("produce first-disk", "elected\n")?;

    leader.stop()?;
    std::fs::remove_file(disk("11b"))?;
    std::fs::rename(disk("failed"), disk("11b"))?;
    leader.restart()?;

    wait_until("both records", TIMEOUT, || leader.consume("t").is_ok_and(|it| it == "a\nb\n"))
}

#[test]
fn first_broker_after_a_quorum_recovery_wins_no_unclean_election() -> Result<()> {
    simulated!();

    recover_and_start_the_short_log_first(&[])?;
    recover_and_start_the_short_log_first(&["--keep-isr"])
}

fn recover_and_start_the_short_log_first(flags: &[&str]) -> Result<()> {
    let (mut controller, mut brokers) = start_cluster(2, &options(""))?;
    let [behind, complete] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(behind.bootstrap(), "t", "11:12", UNCLEAN)?;
    create_assigned_topic(behind.bootstrap(), "single", "11", "")?;
    behind.stop()?;
    complete.ottla("produce t", "a\n")?;

    complete.stop()?;
    controller.stop()?;
    recover_quorum_with(&mut controller, flags)?;
    behind.restart()?;
    behind.ottla("produce single", "elected\n")?;
    complete.restart()?;

    ensure!(complete.consume("t")? == "a\n");
    Ok(())
}

#[test]
fn recreated_topic_does_not_inherit_offsets_from_a_coordinator_that_was_down() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__consumer_offsets", "12", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;
    leader.ottla("produce t", "old\n")?;
    leader.ottla("group reset-offsets g -t t --to-latest --yes", "")?;

    coordinator.stop()?;
    leader.ottla("topic delete t --yes", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;
    leader.ottla("produce t", "a\nb\n")?;
    coordinator.restart()?;

    ensure!(leader.ottla("consume t --group g --from-beginning --exit-at-end", "")? == "a\nb\n");
    Ok(())
}

#[test]
fn share_group_gets_the_records_at_reused_offsets() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    for (topic, assignment) in
        [("t", "11"), ("__consumer_offsets", "12"), ("__share_group_state", "12")]
    {
        create_assigned_topic(leader.bootstrap(), topic, assignment, "")?;
    }
    leader.ottla("config alter group g -s share.auto.offset.reset=earliest", "")?;
    leader.ottla("produce t", "kept\n")?;

    back_up(leader)?;
    leader.ottla("produce t", "lost\n")?;
    coordinator.ottla("consume t --share-group g --count 2", "")?;
    restore(leader)?;

    leader.ottla("produce t", "a\nb\n")?;
    ensure!(coordinator.ottla("consume t --share-group g --count 1", "")? == "a\n");

    // A reset after the rollback stands.
    leader.ottla("config alter group late -s share.auto.offset.reset=earliest", "")?;
    run_kafka_tool(
        "kafka-share-groups.sh",
        leader.bootstrap(),
        "--reset-offsets --group late --topic t --to-latest --execute",
    )?;
    leader.ottla("produce t", "c\n")?;
    ensure!(coordinator.ottla("consume t --share-group late --count 1", "")? == "c\n");
    Ok(())
}

#[test]
fn idle_share_group_goes_back_to_the_first_of_two_rollbacks() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(4, &options(""))?;
    let [first, second, third, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(first.bootstrap(), "t", "11:12", UNCLEAN)?;
    for topic in ["__consumer_offsets", "__share_group_state"] {
        create_assigned_topic(first.bootstrap(), topic, "14", "")?;
    }
    first.ottla("config alter group g -s share.auto.offset.reset=earliest", "")?;
    first.ottla("produce t", "kept\n")?;

    second.stop()?;
    first.ottla("produce t", "lost\n")?;
    coordinator.ottla("consume t --share-group g --count 2", "")?;
    first.stop()?;
    second.restart()?;
    coordinator.ottla("produce t", "a\nb\n")?;

    // Broker 12 leaves the ISR without a restart, and wins a second unclean election.
    coordinator.ottla("partition move t --to 13,12", "")?;
    coordinator.ottla("partition elect", "")?;
    wait_for_state(coordinator, "Leader: 13")?;
    second.process()?.signal(Signal::STOP)?;
    wait_for_state(coordinator, "Isr: 13\t")?;
    third.stop()?;
    second.process()?.signal(Signal::CONT)?;
    wait_for_state(coordinator, "Leader: 12")?;

    coordinator.ottla("produce t", "c\n")?;
    ensure!(coordinator.ottla("consume t --share-group g --count 1", "")? == "a\n");
    Ok(())
}

/// Transaction version 2 verifies writes all the same.
fn start_without_verification(transaction_version: u8) -> Result<(Node, NodeSet)> {
    let (controller, brokers) =
        start_cluster(2, &options("transaction.partition.verification.enable=false"))?;
    if transaction_version == 1 {
        let downgrade = "downgrade --feature transaction.version=1";
        run_kafka_tool("kafka-features.sh", brokers[0].bootstrap(), downgrade)?;
    }

    Ok((controller, brokers))
}

#[test]
fn aborted_offset_whose_marker_is_lost_is_not_committed_with_the_next_transaction() -> Result<()> {
    simulated!();

    [1, 2].into_iter().try_for_each(lose_marker_of_aborted_offset)
}

fn lose_marker_of_aborted_offset(transaction_version: u8) -> Result<()> {
    let (_controller, mut brokers) = start_without_verification(transaction_version)?;
    let [group_coordinator, other] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(other.bootstrap(), "__consumer_offsets", "11", "")?;
    for topic in ["__transaction_state", "t", "aborted", "committed"] {
        create_assigned_topic(other.bootstrap(), topic, "12", "")?;
    }

    let runtime = tokio::runtime::Runtime::new()?;
    let client = Client::new(ClientOptions::new(HostPort::parse_list(other.bootstrap())?));
    let consume_in_transaction = async |topic: &str| {
        other.ottla(&format!("produce {topic}"), "a\n")?;
        let mut consumer = ConsumerOptions::default();
        consumer.reset = Some(OffsetSpec::Earliest);
        let mut group = GroupOptions::default();
        group.commit_interval = None;

        let mut member =
            GroupConsumer::new(client.clone(), "g", vec![topic.into()], consumer, group);
        timeout(TIMEOUT, async {
            while member.poll(Duration::from_secs(1)).await?.is_empty() {}
            anyhow::Ok(())
        })
        .await??;

        let mut producer = begin_transaction(other, "t").await?;
        producer.send_offsets(&member.position()).await?;
        member.leave().await?;
        anyhow::Ok(producer)
    };

    let mut aborted = runtime.block_on(consume_in_transaction("aborted"))?;
    back_up(group_coordinator)?;
    runtime.block_on(aborted.abort())?;
    wait_until("the markers", TIMEOUT, || {
        other.ottla("txn describe t", "").is_ok_and(|it| it.contains("CompleteAbort"))
    })?;
    restore(group_coordinator)?;

    let mut committed = runtime.block_on(consume_in_transaction("committed"))?;
    runtime.block_on(committed.commit())?;

    let admin = Admin::new(client.clone());
    let offsets = wait_for("the commit", TIMEOUT, || {
        runtime.block_on(admin.group_offsets("g")).ok().filter(|it| !it.is_empty())
    })?;
    ensure!(offsets.keys().all(|(topic, _)| topic == "committed"), "{offsets:?}");
    Ok(())
}

#[test]
fn aborted_record_whose_marker_is_lost_is_not_committed_with_the_next_transaction() -> Result<()> {
    simulated!();

    [1, 2].into_iter().try_for_each(lose_marker_of_aborted_record)
}

fn lose_marker_of_aborted_record(transaction_version: u8) -> Result<()> {
    let (_controller, mut brokers) = start_without_verification(transaction_version)?;
    let [leader, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;
    create_assigned_topic(leader.bootstrap(), "__transaction_state", "12", "")?;
    let read_committed = || {
        let line = "consume t --from-beginning --exit-at-end -X isolation.level=read_committed";
        wait_for("a record", TIMEOUT, || {
            coordinator.ottla(line, "").ok().filter(|it| !it.is_empty())
        })
    };

    let runtime = tokio::runtime::Runtime::new()?;
    let mut aborted = runtime.block_on(begin_transaction(coordinator, "t"))?;
    back_up(leader)?;
    runtime.block_on(aborted.abort())?;
    leader.ottla("produce t", "after the marker\n")?;
    read_committed()?;
    restore(leader)?;

    let mut committed = runtime.block_on(begin_transaction(coordinator, "t"))?;
    runtime.block_on(committed.commit())?;
    ensure!(read_committed()? == "a\n");
    Ok(())
}
