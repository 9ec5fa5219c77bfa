//! Logs and metadata that go back in time, through a backup, an unclean election or a quorum recovery.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use ottla_client::{
    Admin, Client, ClientOptions, ConsumerOptions, GroupConsumer, GroupOptions, HostPort,
    OffsetSpec, TopicPartition,
};
use ottla_testkit::{Node, Signal, TempDir, wait_for, wait_until};
use ottla_types::{NodeId, PartitionIndex};
use tokio::time::timeout;

use super::isolation::begin_transaction;
use super::{
    TIMEOUT, consume, copy_directory, options, ottla, recover_quorum_with, start_cluster,
    wait_for_log, wait_for_state,
};
use crate::brokers::formatted_broker;
use crate::support::{create_assigned_topic, run_kafka_tool};

const COMPACTED: &str = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0";
const UNCLEAN: &str = "unclean.leader.election.enable=true";

fn back_up(node: &mut Node) -> Result<()> {
    node.stop()?;
    copy_directory(&node.data_dir(), &node.dir().join("backup"))?;
    node.restart().map(drop)
}

fn restore(node: &mut Node) -> Result<()> {
    node.stop()?;
    std::fs::remove_dir_all(node.data_dir())?;
    copy_directory(&node.dir().join("backup"), &node.data_dir())?;
    node.restart().map(drop)
}

fn compact(leader: &mut Node, passes: usize) -> Result<()> {
    for pass in 1..=passes {
        ottla(leader, "produce t -k other", "new\n")?;
        wait_for_log(leader, "compacted", pass)?;
    }
    Ok(())
}

fn delete_key_and_expire_tombstone(leader: &Node) -> Result<()> {
    ottla(leader, "produce t -k deleted --null", "\n")?;

    wait_until("the tombstone to expire", TIMEOUT, || {
        let keys = ottla(leader, "consume t --from-beginning --exit-at-end --json", "");
        ottla(leader, "produce t -k other", "new\n").is_ok()
            && keys.is_ok_and(|it| !it.contains("deleted"))
    })
}

/// Reads topic `t` from `follower`, once it has caught up.
fn consume_from(follower: &Node, id: u32) -> Result<String> {
    ottla(follower, &format!("partition move t --to {id}"), "")?;
    consume(follower, "t")
}

#[test]
fn deleted_key_stays_deleted_on_a_restored_follower() -> Result<()> {
    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(
        leader.bootstrap(),
        "t",
        "11:12",
        &format!("{COMPACTED} delete.retention.ms=1"),
    )?;
    ottla(leader, "produce t -k deleted", "old\n")?;
    back_up(follower)?;
    wait_for_state(leader, "Isr: 11,12")?;

    ottla(leader, "produce t -k deleted --null", "\n")?;
    compact(leader, 4)?;

    // The backup is younger than this.
    ottla(leader, "config alter topic t -s delete.retention.ms=86400000", "")?;
    restore(follower)?;

    let values = consume_from(follower, 12)?;
    ensure!(values.contains("new") && !values.contains("old"), "{values:?}");
    Ok(())
}

#[test]
fn deleted_key_stays_deleted_on_a_restored_disk_beside_current_metadata() -> Result<()> {
    let (controller, mut brokers) = start_cluster(1, &options(""))?;
    let leader = &mut brokers[0];
    let metadata = TempDir::new("metadata")?;
    let two_disks =
        options("").with_property("metadata.log.dir", &metadata.path().display().to_string());
    let follower = &mut formatted_broker(12, std::slice::from_ref(&controller), two_disks)?;
    follower.restart()?;

    let configs = format!("{COMPACTED} delete.retention.ms=4000");
    create_assigned_topic(leader.bootstrap(), "t", "11:12", &configs)?;
    ottla(leader, "produce t -k deleted", "old\n")?;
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
    let (_controller, mut brokers) = start_cluster(3, &options(""))?;
    let [leader, follower, other] = brokers.as_mut_slice() else { unreachable!() };
    let configs = format!("{COMPACTED} delete.retention.ms=4000");
    create_assigned_topic(leader.bootstrap(), "t", "11:12", &configs)?;
    ottla(leader, "produce t -k deleted", "old\n")?;

    follower.stop()?;
    ottla(leader, "partition move t --to 11", "")?;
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
    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [first, second] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(first.bootstrap(), "t", "11:12", &format!("{COMPACTED} {UNCLEAN}"))?;
    ottla(first, "produce t -k key", "replicated\n")?;
    ottla(first, "produce t -k last", "last\n")?;

    second.stop()?;
    ottla(first, "produce t -k key", "discarded\n")?;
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
    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [first, restored] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(first.bootstrap(), "t", "11:12", "")?;
    create_assigned_topic(first.bootstrap(), "single", "12", "")?;
    ottla(first, "produce t", "a\n")?;
    back_up(restored)?;
    wait_for_state(first, "Isr: 11,12")?;
    ottla(first, "produce t", "b\n")?;

    first.stop()?;
    restore(restored)?;
    ottla(restored, "produce single", "elected\n")?;
    first.restart()?;

    ensure!(consume(first, "t")? == "a\nb\n");
    Ok(())
}

#[test]
fn last_leader_with_one_restored_disk_does_not_truncate_a_replica_that_is_down() -> Result<()> {
    let (controller, mut brokers) = start_cluster(1, &options(""))?;
    let first = &mut brokers[0];
    let disks = TempDir::new("disks")?;
    let [one, two, backup] = ["one", "two", "backup"].map(|name| disks.path().join(name));
    let two_disks =
        options("").with_property("log.dirs", &format!("{},{}", one.display(), two.display()));
    let mut restored = formatted_broker(12, std::slice::from_ref(&controller), two_disks)?;
    restored.restart()?;

    create_assigned_topic(first.bootstrap(), "t", "11:12", "")?;
    create_assigned_topic(first.bootstrap(), "other-disk", "11:12", "")?;
    ottla(first, "produce t", "a\n")?;
    let disk = if one.join("t-0").exists() { &one } else { &two };

    restored.stop()?;
    copy_directory(disk, &backup)?;
    restored.restart()?;
    wait_until("both replicas to be in sync", TIMEOUT, || {
        run_kafka_tool("kafka-topics.sh", first.bootstrap(), "--describe")
            .is_ok_and(|it| it.matches("Isr: 11,12").count() == 2)
    })?;
    ottla(first, "produce t", "b\n")?;

    first.stop()?;
    restored.stop()?;
    std::fs::remove_dir_all(disk)?;
    copy_directory(&backup, disk)?;

    // The first start fails after it has taken the clean-shutdown markers.
    let checkpoint = disk.join("log-start-offset-checkpoint");
    std::fs::write(&checkpoint, "malformed")?;
    ensure!(restored.restart().is_err());
    std::fs::write(&checkpoint, "0\n0\n")?;

    restored.restart()?;
    ottla(&restored, "produce other-disk", "elected\n")?;

    restored.stop()?;
    restored.restart()?;
    ottla(&restored, "produce other-disk", "after a clean restart\n")?;

    restored.kill9()?;
    restored.restart()?;
    ottla(&restored, "produce other-disk", "after a crash\n")?;
    first.restart()?;

    ensure!(consume(first, "t")? == "a\nb\n");
    wait_until("the marker's removal", TIMEOUT, || !disk.join("ottla-restored").exists())
}

#[test]
fn eligible_follower_with_one_restored_disk_waits_for_the_failed_disk_of_its_leader() -> Result<()>
{
    let (controller, _) = start_cluster(0, &options(""))?;
    let disks = TempDir::new("disks")?;
    let disk = |name: &str| disks.path().join(name);
    let start = |id| {
        let dirs = ["a", "b"].map(|name| disk(&format!("{id}{name}")).display().to_string());
        let options = options("").with_property("log.dirs", &dirs.join(","));
        let mut broker = formatted_broker(id, std::slice::from_ref(&controller), options)?;
        broker.restart().map(|_| broker)
    };
    let mut leader = start(11)?;
    let mut follower = start(12)?;
    for topic in ["first-disk", "t"] {
        create_assigned_topic(leader.bootstrap(), topic, "11:12", "min.insync.replicas=2")?;
        ottla(&leader, &format!("produce {topic}"), "a\n")?;
    }
    ensure!(disk("11b/t-0").exists() && disk("12b/t-0").exists());

    follower.stop()?;
    copy_directory(&disk("12b"), &disk("backup"))?;
    follower.restart()?;
    ottla(&leader, "produce t", "b\n")?;
    follower.stop()?;
    leader.stop()?;

    std::fs::rename(disk("11b"), disk("failed"))?;
    std::fs::write(disk("11b"), "")?;
    leader.restart()?;
    std::fs::remove_dir_all(disk("12b"))?;
    std::fs::rename(disk("backup"), disk("12b"))?;
    follower.restart()?;
    ottla(&leader, "produce first-disk", "elected\n")?;

    leader.stop()?;
    std::fs::remove_file(disk("11b"))?;
    std::fs::rename(disk("failed"), disk("11b"))?;
    leader.restart()?;

    wait_until("both records", TIMEOUT, || consume(&leader, "t").is_ok_and(|it| it == "a\nb\n"))
}

#[test]
fn first_broker_after_a_quorum_recovery_wins_no_unclean_election() -> Result<()> {
    recover_and_start_the_short_log_first(&[])?;
    recover_and_start_the_short_log_first(&["--keep-isr"])
}

fn recover_and_start_the_short_log_first(flags: &[&str]) -> Result<()> {
    let (mut controller, mut brokers) = start_cluster(2, &options(""))?;
    let [behind, complete] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(behind.bootstrap(), "t", "11:12", UNCLEAN)?;
    create_assigned_topic(behind.bootstrap(), "single", "11", "")?;
    behind.stop()?;
    ottla(complete, "produce t", "a\n")?;

    complete.stop()?;
    controller.stop()?;
    recover_quorum_with(&mut controller, flags)?;
    behind.restart()?;
    ottla(behind, "produce single", "elected\n")?;
    complete.restart()?;

    ensure!(consume(complete, "t")? == "a\n");
    Ok(())
}

#[test]
fn recreated_topic_does_not_inherit_offsets_from_a_coordinator_that_was_down() -> Result<()> {
    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__consumer_offsets", "12", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;
    ottla(leader, "produce t", "old\n")?;
    ottla(leader, "group reset-offsets g -t t --to-latest --yes", "")?;

    coordinator.stop()?;
    ottla(leader, "topic delete t --yes", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;
    ottla(leader, "produce t", "a\nb\n")?;
    coordinator.restart()?;

    ensure!(ottla(leader, "consume t --group g --from-beginning --exit-at-end", "")? == "a\nb\n");
    Ok(())
}

#[test]
fn share_group_gets_the_records_at_reused_offsets() -> Result<()> {
    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    let [leader, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    for (topic, assignment) in
        [("t", "11"), ("__consumer_offsets", "12"), ("__share_group_state", "12")]
    {
        create_assigned_topic(leader.bootstrap(), topic, assignment, "")?;
    }
    ottla(leader, "config alter group g -s share.auto.offset.reset=earliest", "")?;
    ottla(leader, "produce t", "kept\n")?;

    back_up(leader)?;
    ottla(leader, "produce t", "lost\n")?;
    ottla(coordinator, "consume t --share-group g --count 2", "")?;
    restore(leader)?;

    ottla(leader, "produce t", "a\nb\n")?;
    ensure!(ottla(coordinator, "consume t --share-group g --count 1", "")? == "a\n");

    // A reset after the rollback stands.
    ottla(leader, "config alter group late -s share.auto.offset.reset=earliest", "")?;
    run_kafka_tool(
        "kafka-share-groups.sh",
        leader.bootstrap(),
        "--reset-offsets --group late --topic t --to-latest --execute",
    )?;
    ottla(leader, "produce t", "c\n")?;
    ensure!(ottla(coordinator, "consume t --share-group late --count 1", "")? == "c\n");
    Ok(())
}

#[test]
fn idle_share_group_goes_back_to_the_first_of_two_rollbacks() -> Result<()> {
    let (_controller, mut brokers) = start_cluster(4, &options(""))?;
    let [first, second, third, coordinator] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(first.bootstrap(), "t", "11:12", UNCLEAN)?;
    for topic in ["__consumer_offsets", "__share_group_state"] {
        create_assigned_topic(first.bootstrap(), topic, "14", "")?;
    }
    ottla(first, "config alter group g -s share.auto.offset.reset=earliest", "")?;
    ottla(first, "produce t", "kept\n")?;

    second.stop()?;
    ottla(first, "produce t", "lost\n")?;
    ottla(coordinator, "consume t --share-group g --count 2", "")?;
    first.stop()?;
    second.restart()?;
    ottla(coordinator, "produce t", "a\nb\n")?;

    // Broker 12 leaves the ISR without a restart, and wins a second unclean election.
    ottla(coordinator, "partition move t --to 13,12", "")?;
    ottla(coordinator, "partition elect", "")?;
    wait_for_state(coordinator, "Leader: 13")?;
    second.process()?.signal(Signal::STOP)?;
    wait_for_state(coordinator, "Isr: 13\t")?;
    third.stop()?;
    second.process()?.signal(Signal::CONT)?;
    wait_for_state(coordinator, "Leader: 12")?;

    ottla(coordinator, "produce t", "c\n")?;
    ensure!(ottla(coordinator, "consume t --share-group g --count 1", "")? == "a\n");
    Ok(())
}

/// Transaction version 2 verifies writes all the same.
fn start_without_verification(transaction_version: u8) -> Result<(Node, Vec<Node>)> {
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
        ottla(other, &format!("produce {topic}"), "a\n")?;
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
        ottla(other, "txn describe t", "").is_ok_and(|it| it.contains("CompleteAbort"))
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
            ottla(coordinator, line, "").ok().filter(|it| !it.is_empty())
        })
    };

    let runtime = tokio::runtime::Runtime::new()?;
    let mut aborted = runtime.block_on(begin_transaction(coordinator, "t"))?;
    back_up(leader)?;
    runtime.block_on(aborted.abort())?;
    ottla(leader, "produce t", "after the marker\n")?;
    read_committed()?;
    restore(leader)?;

    let mut committed = runtime.block_on(begin_transaction(coordinator, "t"))?;
    runtime.block_on(committed.commit())?;
    ensure!(read_committed()? == "a\n");
    Ok(())
}
