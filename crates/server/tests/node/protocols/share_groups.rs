//! Acquisition locks, and what a share-partition must have stored before it acts. Broker 11 leads topic `t` and coordinates
//! the groups; broker 12 is the share coordinator.

use anyhow::{Result, ensure};
use ottla_client::Acknowledgement::{self, Accept, Reject, Release, Renew};
use ottla_protocol::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use ottla_protocol::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::read_share_group_state_request::{PartitionData, ReadStateData};
use ottla_protocol::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use ottla_protocol::share_fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::{
    ReadShareGroupStateRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest,
};
use ottla_sim_os::{DiskState, LinkState};
use ottla_testkit::{Node, wait_for, wait_until};
use ottla_types::{ErrorCode, Uuid};

use super::{
    BlockingConnection, LEAVE_EPOCH, REACTION_TIME, TIMEOUT, advance, ensure_code, set_disk,
    set_link, start_broker, start_cluster, start_on_host,
};
use crate::support::create_assigned_topic;

/// An offset and its delivery count.
type Delivery = (i64, i16);

/// Writes one batch for each record. The groups `g` and `other` read from the start.
fn start_with_records(count: usize, settings: &str) -> Result<[Node; 3]> {
    let nodes = start_cluster(&format!("group.share.assignment.interval.ms=0 {settings}"))?;
    let leader = &nodes[1];

    for (topic, broker) in
        [("t", "11"), ("__consumer_offsets", "11"), ("__share_group_state", "12")]
    {
        create_assigned_topic(leader.bootstrap(), topic, broker, "")?;
    }
    for group in ["g", "other"] {
        leader.ottla(
            &format!("config alter group {group} -s share.auto.offset.reset=earliest"),
            "",
        )?;
    }
    for _ in 0..count {
        leader.ottla("produce t", "job\n")?;
    }
    Ok(nodes)
}

struct Member {
    connection: BlockingConnection,
    group: &'static str,
    id: String,
    topic_id: Uuid,
    epoch: i32,
    session_epoch: i32,
}

impl Member {
    fn new(leader: &Node, group: &'static str, number: u64) -> Result<Self> {
        let connection = BlockingConnection::open(leader)?;
        let id = Uuid::from_parts(1, number).to_string();

        Ok(Self {
            topic_id: connection.topic()?.topic_id,
            connection,
            group,
            id,
            epoch: 0,
            session_epoch: 0,
        })
    }

    fn join(leader: &Node, group: &'static str, number: u64) -> Result<Self> {
        let mut member = Self::new(leader, group, number)?;

        wait_until("the assignment", TIMEOUT, || member.gets_assignment().unwrap())?;
        Ok(member)
    }

    fn gets_assignment(&mut self) -> Result<bool> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.into(),
            member_id: self.id.as_str().into(),
            member_epoch: self.epoch,
            rack_id: None,
            subscribed_topic_names: Some(vec!["t".into()]),
        };
        let response = self.connection.retry(&request, |it| it.error_code)?;
        ensure_code(response.error_code, ErrorCode::None)?;

        self.epoch = response.member_epoch;
        Ok(response.assignment.is_some_and(|it| !it.topic_partitions.is_empty()))
    }

    fn fetch(&mut self, max_records: i32) -> Result<Vec<Delivery>> {
        let response = self.connection.send(&ShareFetchRequest {
            group_id: Some(self.group.into()),
            member_id: Some(self.id.as_str().into()),
            share_session_epoch: self.session_epoch,
            max_wait_ms: 500,
            min_bytes: 1,
            max_records,
            batch_size: max_records,
            topics: vec![FetchTopic {
                topic_id: self.topic_id,
                partitions: vec![FetchPartition::default()],
            }],
            ..Default::default()
        })?;
        ensure_code(response.error_code, ErrorCode::None)?;
        self.session_epoch += 1;

        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let ranges = partitions.flat_map(|partition| &partition.acquired_records);
        Ok(ranges
            .flat_map(|it| {
                (it.first_offset..=it.last_offset).map(|offset| (offset, it.delivery_count))
            })
            .collect())
    }

    /// Waits for records.
    fn poll(&mut self, max_records: i32) -> Result<Vec<Delivery>> {
        wait_for("records", TIMEOUT, || match self.fetch(max_records) {
            Ok(deliveries) if deliveries.is_empty() => None,
            result => Some(result),
        })?
    }

    fn acknowledge(&mut self, offset: i64, kind: Acknowledgement) -> Result<()> {
        ensure_code(self.try_acknowledge(offset, kind)?, ErrorCode::None)
    }

    fn try_acknowledge(&mut self, offset: i64, kind: Acknowledgement) -> Result<i16> {
        let batch = AcknowledgementBatch {
            first_offset: offset,
            last_offset: offset,
            acknowledge_types: vec![kind as i8],
        };
        let partition =
            AcknowledgePartition { partition_index: 0, acknowledgement_batches: vec![batch] };

        let response = self.connection.send(&ShareAcknowledgeRequest {
            group_id: Some(self.group.into()),
            member_id: Some(self.id.as_str().into()),
            share_session_epoch: self.session_epoch,
            is_renew_ack: kind == Renew,
            topics: vec![AcknowledgeTopic { topic_id: self.topic_id, partitions: vec![partition] }],
        })?;
        ensure_code(response.error_code, ErrorCode::None)?;

        self.session_epoch += 1;
        Ok(response.responses[0].partitions[0].error_code)
    }
}

#[test]
fn each_acquisition_lock_has_its_own_holder_and_expiry() -> Result<()> {
    simulated!(only);

    let [_controller, leader, _coordinator] = start_with_records(
        3,
        "group.share.record.lock.duration.ms=15000 group.share.delivery.count.limit=2",
    )?;
    let [mut idle, mut renewing, mut leaving, mut waiting] =
        [1, 2, 3, 4].map(|number| Member::join(&leader, "g", number).unwrap());

    ensure!(renewing.poll(1)? == [(0, 1)]);
    ensure!(idle.poll(1)? == [(1, 1)]);
    ensure!(leaving.poll(1)? == [(2, 1)]);
    ensure_code(leaving.try_acknowledge(1, Accept)?, ErrorCode::InvalidRecordState)?;

    drop(leaving);
    ensure!(waiting.poll(9)? == [(2, 2)]);

    // This was its last delivery.
    waiting.acknowledge(2, Release)?;

    advance(5 * REACTION_TIME);
    renewing.acknowledge(0, Renew)?;
    ensure!(waiting.poll(9)? == [(1, 2)]);
    ensure!(waiting.poll(9)? == [(0, 2)]);
    Ok(())
}

#[test]
fn release_takes_effect_only_once_the_current_leader_has_stored_it() -> Result<()> {
    simulated!(only);

    let [_controller, leader, coordinator] = start_with_records(1, "")?;
    let mut first = Member::join(&leader, "g", 1)?;
    let mut second = Member::join(&leader, "g", 2)?;
    first.poll(1)?;

    set_disk(&coordinator, DiskState::HungSyncs)?;
    ensure!(first.acknowledge(0, Release).is_err());
    ensure!(second.fetch(1)? == []);

    set_disk(&coordinator, DiskState::Healthy)?;
    ensure!(second.poll(1)? == [(0, 2)]);

    // The request of a newer leader.
    let partitions = vec![PartitionData { partition: 0, leader_epoch: 9 }];
    let topics = vec![ReadStateData { topic_id: first.topic_id, partitions }];
    BlockingConnection::open(&coordinator)?
        .send(&ReadShareGroupStateRequest { group_id: "g".into(), topics })?;

    ensure_code(second.try_acknowledge(0, Accept)?, ErrorCode::NotLeaderOrFollower)
}

#[test]
fn share_state_survives_snapshots_pruning_and_restarts() -> Result<()> {
    simulated!(only);

    let [_controller, mut leader, mut coordinator] = start_with_records(
        5,
        "share.coordinator.snapshot.update.records.per.snapshot=2 share.coordinator.state.topic.prune.interval.ms=500",
    )?;

    for group in ["other", "g"] {
        let mut member = Member::join(&leader, group, 1)?;
        ensure!(member.poll(9)?.len() == 5);

        member.acknowledge(0, Release)?;
        (1..5).try_for_each(|offset| member.acknowledge(offset, Accept))?;
    }

    advance(2 * REACTION_TIME);
    for (broker, host) in [(&mut coordinator, 12), (&mut leader, 11)] {
        broker.stop()?;
        start_on_host(broker, host)?;
    }

    for group in ["other", "g"] {
        ensure!(Member::join(&leader, group, 2)?.poll(9)? == [(0, 2)]);
    }
    Ok(())
}

#[test]
fn share_partition_is_assigned_only_after_its_latest_initialization() -> Result<()> {
    simulated!(only);

    let [_controller, leader, _coordinator] = start_with_records(0, "")?;

    // Connects the brokers.
    Member::join(&leader, "other", 1)?;

    // The response to the first initialization is held back.
    set_link(12, 11, LinkState::Dropping)?;
    let mut first = Member::new(&leader, "g", 1)?;
    ensure!(!first.gets_assignment()?);
    advance(REACTION_TIME);
    first.epoch = LEAVE_EPOCH;
    first.gets_assignment()?;

    // So is the request of the second, which resets the state.
    set_link(11, 12, LinkState::Dropping)?;
    let topic = AlterShareGroupOffsetsRequestTopic {
        topic_name: "t".into(),
        partitions: vec![AlterShareGroupOffsetsRequestPartition::default()],
    };
    let reset = AlterShareGroupOffsetsRequest { group_id: "g".into(), topics: vec![topic] };
    ensure!(first.connection.send(&reset).is_err());

    set_link(12, 11, LinkState::Open)?;
    advance(REACTION_TIME);
    let mut second = Member::new(&leader, "g", 2)?;
    ensure!(!second.gets_assignment()?);

    set_link(11, 12, LinkState::Open)?;
    wait_until("the assignment", 2 * TIMEOUT, || second.gets_assignment().unwrap())
}

#[test]
fn dead_letter_is_written_after_a_crash_of_the_leader() -> Result<()> {
    simulated!(only);

    let [controller, mut leader, _coordinator] = start_with_records(2, "")?;
    let mut third = start_broker(13, &controller, "")?;

    leader.ottla("cluster features --upgrade share.version=2", "")?;
    create_assigned_topic(
        leader.bootstrap(),
        "dlq.t",
        "13",
        "errors.deadletterqueue.group.enable=true",
    )?;
    leader.ottla("config alter group g -s errors.deadletterqueue.topic.name=dlq.t", "")?;
    third.stop()?;

    let mut member = Member::join(&leader, "g", 1)?;
    member.poll(9)?;
    member.acknowledge(0, Reject)?;
    member.acknowledge(1, Accept)?;

    leader.kill9()?;
    start_on_host(&mut third, 13)?;
    start_on_host(&mut leader, 11)?;

    ensure!(Member::join(&leader, "g", 2)?.fetch(9)? == []);
    wait_until("the dead letter", TIMEOUT, || third.consume("dlq.t").is_ok_and(|it| !it.is_empty()))
}

#[test]
fn group_can_be_deleted_without_a_state_topic() -> Result<()> {
    simulated!(only);

    let [_controller, leader, _coordinator] = start_with_records(1, "")?;
    let mut member = Member::join(&leader, "g", 1)?;
    member.epoch = LEAVE_EPOCH;
    member.gets_assignment()?;

    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some("__share_group_state".into()),
            ..Default::default()
        }],
        timeout_ms: 5000,
        ..Default::default()
    };
    ensure_code(member.connection.send(&request)?.responses[0].error_code, ErrorCode::None)?;
    advance(REACTION_TIME);

    leader.ottla("group delete g --yes", "").map(drop)
}
