//! When a record is committed, and who may change the ISR. Broker 11 leads topic `t`.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_codec::RecordData;
use ottla_protocol::alter_partition_request::{BrokerState, PartitionData, TopicData};
use ottla_protocol::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::{AlterPartitionRequest, ProduceRequest};
use ottla_record::{BatchBuilder, Compression};
use ottla_sim_os::{DiskState, LinkState};
use ottla_testkit::{Node, Role, Signal};
use ottla_types::{ErrorCode, Timestamp};

use super::{
    BlockingConnection, CONTROLLER, REACTION_TIME, advance, ensure_code, metric, options, set_disk,
    set_link, start_broker, start_cluster, start_on_host,
};
use crate::support::{create_assigned_topic, node_set};

const SHORT_LAG: &str = "replica.lag.time.max.ms=2000";

/// With [`SHORT_LAG`], the leader has found a lagging follower by then.
const SHRINK_TIME: Duration = Duration::from_secs(6);

fn create_topic(leader: &Node, configs: &str) -> Result<BlockingConnection> {
    create_assigned_topic(leader.bootstrap(), "t", "11:12", configs)?;
    advance(REACTION_TIME);

    BlockingConnection::open(leader)
}

/// Sends one record with `acks=all`.
fn produce(leader: &BlockingConnection, expected: ErrorCode) -> Result<()> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.push_pair(Timestamp(1), None, Some(&[0; 100]));

    let partition =
        PartitionProduceData { index: 0, records: Some(RecordData::Bytes(batch.build()?)) };
    let topic = TopicProduceData {
        name: "t".into(),
        topic_id: leader.topic()?.topic_id,
        partition_data: [partition].into_iter().collect(),
    };
    let request = ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: 500,
        topic_data: [topic].into_iter().collect(),
    };

    ensure_code(leader.send(&request)?.responses[0].partition_responses[0].error_code, expected)
}

fn ensure_equal_logs(one: &Node, other: &Node) -> Result<()> {
    let segment = |node: &Node| std::fs::read(node.data_dir().join("t-0/00000000000000000000.log"));
    ensure!(segment(one)? == segment(other)?, "the replicas differ");
    Ok(())
}

#[test]
fn commit_waits_for_the_first_fetch_and_each_sync_of_a_follower() -> Result<()> {
    simulated!(only);

    let [_controller, leader, follower] = start_cluster("replica.fetch.max.bytes=100")?;
    set_link(12, 11, LinkState::Rejecting)?;
    let client = create_topic(&leader, "retention.ms=-1")?;
    produce(&client, ErrorCode::RequestTimedOut)?;

    set_link(12, 11, LinkState::Open)?;
    leader.ottla("produce t", "replicated\n")?;

    // Once the follower has found its disk slow, it fetches while it syncs.
    let read_aheads = || metric(&follower, "ottla_replica_read_ahead_fetches_total");
    let before = read_aheads()?;

    for _ in 0..40 {
        set_disk(&follower, DiskState::HungSyncs)?;
        produce(&client, ErrorCode::RequestTimedOut)?;
        set_disk(&follower, DiskState::Healthy)?;
        advance(REACTION_TIME / 20);
    }

    ensure!(read_aheads()? > before + 3.0);
    produce(&client, ErrorCode::None)
}

#[test]
fn commit_waits_for_a_follower_while_its_isr_change_is_pending() -> Result<()> {
    simulated!(only);

    let [_controller, leader, _follower] = start_cluster(SHORT_LAG)?;
    let client = create_topic(&leader, "retention.ms=-1")?;

    // The first round has a pending shrink, and the second a pending expansion.
    for _ in 0..2 {
        set_link(11, CONTROLLER, LinkState::Dropping)?;
        set_link(12, 11, LinkState::Open)?;
        advance(2 * REACTION_TIME);

        set_link(12, 11, LinkState::Dropping)?;
        produce(&client, ErrorCode::RequestTimedOut)?;
        advance(SHRINK_TIME);
        produce(&client, ErrorCode::RequestTimedOut)?;

        set_link(11, CONTROLLER, LinkState::Open)?;
        leader.ottla("produce t", "committed alone\n")?;
    }
    Ok(())
}

#[test]
fn follower_joins_the_isr_only_with_all_committed_records() -> Result<()> {
    simulated!(only);

    let [_controller, leader, mut follower] = start_cluster("replica.fetch.max.bytes=100")?;
    let client = create_topic(&leader, "retention.ms=-1")?;

    follower.stop()?;
    (0..30).try_for_each(|_| produce(&client, ErrorCode::None))?;

    set_link(12, 11, LinkState::Slow)?;
    start_on_host(&mut follower, 12)?;
    client.wait_for_isr_size(2)?;

    ensure_equal_logs(&leader, &follower)
}

#[test]
fn crashed_broker_leaves_the_isr_when_it_registers() -> Result<()> {
    simulated!(only);

    let settings = "replica.lag.time.max.ms=600000 ottla.crash.detection.enable=false";
    let mut follower = node_set(1, Role::Combined, &options(settings)).start()?.remove(0);
    let mut leader = start_broker(11, &follower, settings)?;

    create_assigned_topic(leader.bootstrap(), "t", "11:1", "min.insync.replicas=2")?;
    leader.ottla("produce t", "committed\n")?;

    // The follower is also the controller, so it registers again without having been fenced.
    follower.kill9()?;
    leader.process()?.signal(Signal::STOP)?;
    follower.restart()?;
    BlockingConnection::open(&follower)?.wait_for_isr_size(1)
}

#[test]
fn nothing_is_committed_below_min_isr() -> Result<()> {
    simulated!(only);

    let [_controller, leader, mut follower] = start_cluster("")?;
    let client = create_topic(&leader, "min.insync.replicas=2")?;
    leader.ottla("produce t", "committed\n")?;

    follower.stop()?;
    client.wait_for_isr_size(1)?;

    leader.ottla("produce t --acks 1", "not committed\n")?;
    advance(REACTION_TIME);
    ensure!(leader.consume("t")? == "committed\n");
    Ok(())
}

#[test]
fn deposed_leader_truncates_its_uncommitted_records() -> Result<()> {
    simulated!(only);

    let [_controller, mut leader, successor] = start_cluster("")?;
    let client = create_topic(&leader, "retention.ms=-1")?;
    produce(&client, ErrorCode::None)?;

    set_link(12, 11, LinkState::Rejecting)?;
    produce(&client, ErrorCode::RequestTimedOut)?;
    leader.kill9()?;
    successor.ottla("produce t", "committed\n")?;

    // The slow link limits the cost of a follower that keeps fetching.
    set_link(12, 11, LinkState::Slow)?;
    start_on_host(&mut leader, 11)?;
    BlockingConnection::open(&successor)?.wait_for_isr_size(2)?;
    ensure_equal_logs(&leader, &successor)
}

#[test]
fn controller_rejects_an_isr_with_a_stale_epoch_or_a_fenced_broker() -> Result<()> {
    simulated!(only);

    let [controller, leader, mut follower] = start_cluster("")?;
    let client = create_topic(&leader, "")?;
    follower.stop()?;
    client.wait_for_isr_size(1)?;

    let topic = client.topic()?;
    let connection = BlockingConnection::open(&controller)?;
    let alter = |partition_epoch, isr: &[i32]| {
        let partition = PartitionData {
            leader_epoch: topic.partitions[0].leader_epoch,
            partition_epoch,
            new_isr_with_epochs: isr
                .iter()
                .map(|id| BrokerState { broker_id: *id, broker_epoch: -1 })
                .collect(),
            ..Default::default()
        };
        let topics = vec![TopicData { topic_id: topic.topic_id, partitions: vec![partition] }];

        // No API reports the broker's epoch.
        let code = (0..100).find_map(|broker_epoch| {
            let request =
                AlterPartitionRequest { broker_id: 11, broker_epoch, topics: topics.clone() };
            Some(connection.send(&request).ok()?.topics.first()?.partitions[0].error_code)
        });
        code.context("no broker epoch is accepted")
    };

    ensure_code(alter(0, &[11])?, ErrorCode::InvalidUpdateVersion)?;
    ensure_code(alter(1, &[11, 12])?, ErrorCode::IneligibleReplica)
}
