//! A stalled partition or a lack of space does not stop the work that could proceed.

use anyhow::{Result, bail, ensure};
use ottla_client::{Client, ClientOptions, HostPort, OutgoingRecord, Producer, ProducerOptions};
use ottla_protocol::MetadataRequest;
use ottla_sim_os::{Control, LinkState};
use ottla_testkit::{DiskCall, DiskFiller, Node, Signal, SmallDisk, TempDir, wait_until};

use super::{TIMEOUT, options, start_cluster, start_on_own_host, wait_for_state};
use crate::disk_hang::DiskHang;
use crate::support::{create_assigned_topic, running_node};

pub(crate) async fn begin_transaction(node: &Node, topic: &str) -> Result<Producer> {
    let client = Client::new(ClientOptions::new(HostPort::parse_list(node.bootstrap())?));
    let mut options = ProducerOptions::default();
    options.transactional_id = Some(topic.into());

    let mut producer = Producer::new(client, options);
    let record =
        OutgoingRecord { key: Some("key".into()), value: Some("a".into()), ..Default::default() };
    producer.send(topic, record).await?.await??;
    Ok(producer)
}

#[test]
fn stalled_marker_does_not_delay_the_commit_on_another_topic() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options("request.timeout.ms=600000"))?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__transaction_state", "11", "")?;
    create_assigned_topic(leader.bootstrap(), "stalled", "11:12", "min.insync.replicas=2")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;

    let runtime = tokio::runtime::Runtime::new()?;
    let mut stalled = runtime.block_on(begin_transaction(leader, "stalled"))?;
    let mut healthy = runtime.block_on(begin_transaction(leader, "t"))?;
    follower.process()?.signal(Signal::STOP)?;
    runtime.block_on(stalled.commit())?;
    runtime.block_on(healthy.commit())?;

    let consume = "consume t --from-beginning --exit-at-end -X isolation.level=read_committed";
    wait_until("the commit", TIMEOUT, || leader.ottla(consume, "").is_ok_and(|it| it == "a\n"))
}

#[test]
fn retention_and_compaction_continue_beside_a_hung_disk() -> Result<()> {
    simulated!();

    let disks = TempDir::new("disks")?;
    let [bad, good, metadata] = ["bad", "good", "metadata"].map(|name| disks.path().join(name));
    let options = options("ottla.log.dir.hang.timeout.ms=2000")
        .with_property("log.dirs", &format!("{},{}", bad.display(), good.display()))
        .with_property("metadata.log.dir", &metadata.display().to_string());
    let node = running_node(options)?;
    let configs = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0";
    create_assigned_topic(node.bootstrap(), "t", "1,1", configs)?;
    let healthy = u8::from(bad.join("t-0").exists());

    let _hang = DiskHang::start(node.pid()?, &bad, &DiskCall::ALL)?;
    ensure!(
        node.ottla(&format!("--timeout 3 produce t -k k --partition {}", 1 - healthy), "a\n")
            .is_err()
    );
    node.wait_for_log("the log directory is hung", 1)?;

    for _ in 0..2 {
        node.ottla(&format!("produce t -k k --partition {healthy}"), "a\n")?;
    }
    node.wait_for_log("compacted", 1)?;

    create_assigned_topic(node.bootstrap(), "expiring", "1", "retention.ms=1")?;
    node.ottla("produce expiring", "a\n")?;
    node.wait_for_log("deleted segments due to retention", 1)
}

#[test]
fn compaction_frees_the_disk_that_its_topic_has_filled() -> Result<()> {
    simulated!();

    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here");
        return Ok(());
    };

    let node = running_node(
        options("ottla.durability=os")
            .with_property("log.dirs", &disk.path().join("data").display().to_string()),
    )?;
    let configs = "cleanup.policy=compact segment.bytes=1048576 min.compaction.lag.ms=3600000";
    create_assigned_topic(node.bootstrap(), "t", "1", configs)?;
    let record = "x".repeat(100_000) + "\n";
    ensure!(node.ottla("--timeout 3 produce t -k k", &record.repeat(330)).is_err());

    node.ottla("config alter topic t -s min.compaction.lag.ms=0", "")?;
    node.ottla("produce t -k k", &record).map(drop)
}

#[test]
fn logs_that_a_full_disk_cannot_compact_do_not_starve_another_disk() -> Result<()> {
    simulated!();

    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED full disk: a tmpfs cannot be mounted here");
        return Ok(());
    };

    let good = TempDir::new("disk")?;
    let mut node =
        running_node(options("ottla.durability=os log.cleaner.enable=false").with_property(
            "log.dirs",
            &format!("{0},{1}/data", good.path().display(), disk.path().display()),
        ))?;
    let configs = "cleanup.policy=compact segment.ms=1 min.cleanable.dirty.ratio=0";
    create_assigned_topic(node.bootstrap(), "t", "1,1,1,1,1,1", configs)?;

    // Every key is unique, so a pass needs as much space as the segment.
    let value = "x".repeat(500_000);
    let records: String = (0..8)
        .map(|key| format!(r#"{{"key":"{key}","value":"{value}","timestamp_ms":1}}"#) + "\n")
        .collect();
    for partition in 0..6 {
        node.ottla(&format!("produce t -i json --partition {partition}"), &records)?;
        node.ottla(&format!("produce t -k last --partition {partition}"), "a\n")?;
    }

    node.stop()?;
    let filler = DiskFiller::create(disk.path())?;
    filler.fill_until_free(0)?;

    // The timeout allows for two scans, so one of them must get past a failure.
    node.set_property("log.cleaner.enable", "true")?;
    node.set_property("log.cleaner.backoff.ms", "40000")?;
    node.restart()?;

    node.wait_for_log("compaction postponed", 3)?;
    node.wait_for_log("compacted", 3)
}

#[test]
fn directory_that_fails_during_a_blocked_write_goes_offline() -> Result<()> {
    simulated!();

    let disks = TempDir::new("disks")?;
    let [bad, good, metadata] = ["bad", "good", "metadata"].map(|name| disks.path().join(name));
    let options = options("ottla.log.dir.hang.timeout.ms=600000")
        .with_property("log.dirs", &format!("{},{}", bad.display(), good.display()))
        .with_property("metadata.log.dir", &metadata.display().to_string());
    let node = running_node(options)?;
    create_assigned_topic(node.bootstrap(), "t", "1,1,1,1", "segment.ms=1")?;

    let on_bad_disk = Vec::from_iter((0..4).filter(|it| bad.join(format!("t-{it}")).exists()));
    let [blocked, failing] = on_bad_disk[..] else { bail!("{on_bad_disk:?}") };
    let produce =
        |partition| node.ottla(&format!("--timeout 2 produce t --partition {partition}"), "a\n");
    produce(failing)?;

    let hang = DiskHang::start(node.pid()?, &bad.join(format!("t-{blocked}")), &DiskCall::ALL)?;
    ensure!(produce(blocked).is_err());

    // The next segment cannot be created.
    std::fs::rename(bad.join(format!("t-{failing}")), disks.path().join("lost"))?;
    ensure!(produce(failing).is_err());
    node.wait_for_log("stopped serving the partitions in a failed log directory", 1)?;

    hang.end()?;
    ensure!(node.ottla(&format!("--timeout 2 produce t --partition {blocked}"), "a\n").is_err());
    Ok(())
}

#[test]
fn isolated_coordinator_does_not_name_itself() -> Result<()> {
    simulated!();

    let options = options("broker.session.timeout.ms=3000 broker.heartbeat.interval.ms=500");
    let (mut controller, mut brokers) = start_cluster(2, &options)?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    create_assigned_topic(leader.bootstrap(), "__transaction_state", "11:12", "")?;
    create_assigned_topic(leader.bootstrap(), "t", "11", "")?;

    let runtime = tokio::runtime::Runtime::new()?;
    let mut producer = runtime.block_on(begin_transaction(leader, "t"))?;
    controller.kill9()?;
    follower.kill9()?;
    runtime.spawn(async move { producer.commit().await });

    wait_until("a closed lookup", TIMEOUT, || {
        drop(leader.ottla("--timeout 1 txn describe t", ""));
        leader.output_tail().contains("coordinator is isolated")
    })
}

#[test]
fn group_member_and_admin_client_leave_an_isolated_broker() -> Result<()> {
    simulated!(only);

    let options = options("broker.session.timeout.ms=3000 broker.heartbeat.interval.ms=500");
    let (mut controller, mut brokers) = start_cluster(2, &options)?;
    let [isolated, other] = brokers.as_mut_slice() else { unreachable!() };

    isolated.stop()?;
    start_on_own_host(isolated)?;

    create_assigned_topic(isolated.bootstrap(), "__consumer_offsets", "11:12", "")?;
    create_assigned_topic(isolated.bootstrap(), "t", "12:11", "")?;
    isolated.ottla("produce t", "a\n")?;

    Control::SetLink(0, 1, LinkState::Dropping).apply()?;
    Control::SetLink(1, 0, LinkState::Dropping).apply()?;
    wait_for_state(other, "Isr: 12\t")?;

    ensure!(isolated.ottla("consume t --group g --from-beginning -n 1", "")? == "a\n");

    let both = format!("{},{}", isolated.bootstrap(), other.bootstrap());
    create_assigned_topic(&both, "created", "12", "")?;

    // The test shares its host with the controller.
    controller.kill9()?;
    Control::SetLink(0, 1, LinkState::Open).apply()?;
    Control::SetLink(1, 0, LinkState::Open).apply()?;

    let runtime = tokio::runtime::Runtime::new()?;
    let client = Client::new(ClientOptions::new(HostPort::parse_list(isolated.bootstrap())?));
    let metadata = runtime.block_on(client.send_to_any_broker(&MetadataRequest::default()))?;
    ensure!(metadata.controller_id == 12);
    Ok(())
}

#[test]
fn follower_does_not_wait_for_a_response_from_before_a_power_loss() -> Result<()> {
    simulated!(only);

    let options = options("broker.session.timeout.ms=3000 broker.heartbeat.interval.ms=500");
    let (_controller, mut brokers) = start_cluster(2, &options)?;
    let [leader, follower] = brokers.as_mut_slice() else { unreachable!() };
    leader.stop()?;
    start_on_own_host(leader)?;
    create_assigned_topic(leader.bootstrap(), "t", "11:12", "")?;
    leader.ottla("produce t", "a\n")?;

    // A request that is still in transit would be retransmitted, and get a reset after the reboot.
    leader.process()?.signal(Signal::STOP)?;
    follower.ottla("topic list", "")?;
    Control::CutPower(1).apply()?;
    leader.kill9()?;

    start_on_own_host(leader)?;
    wait_for_state(leader, "Isr: 12,11")?;
    leader.ottla("partition elect t", "")?;
    leader.ottla("--timeout 3 produce t", "b\n").map(drop)
}
