//! Measures how long ten new group members take to be assigned 900 partitions.
//!
//! `bench-driver joins BOOTSTRAP classic|consumer TIMES` makes ten connected members join a new group at once, and
//! measures the time until each owns 90 partitions of the topic `joins`. It repeats this TIMES times, and prints the
//! percentiles in microseconds. The members ignore the heartbeat interval, so only the coordinator is measured.

use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Str, encode_to_bytes};
use ottla_conformance::RawClient;
use ottla_protocol::{
    ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse, consumer_group_heartbeat_request, consumer_protocol_assignment,
    join_group_request, leave_group_request, sync_group_request,
};
use ottla_types::ErrorCode;

use crate::client::{percentiles_json, wait_for_coordinator};

const MEMBERS: usize = 10;
const PARTITIONS: i32 = 900;
const PARTITIONS_PER_MEMBER: usize = 90;
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two heartbeats while a member's assignment is unchanged.
const HEARTBEAT_PAUSE: Duration = Duration::from_micros(100);

pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let [bootstrap, protocol, times] = *arguments else {
        bail!("usage: bench-driver joins BOOTSTRAP classic|consumer TIMES")
    };
    let member: fn(&str, &str, &SharedGroupState) -> Result<()> = match protocol {
        "classic" => run_classic_member,
        "consumer" => run_consumer_member,
        other => bail!("unknown protocol {other}"),
    };
    wait_for_coordinator(&mut RawClient::connect(bootstrap)?, "joins")?;
    let mut nanos = Vec::new();
    for time in 0..times.parse::<u32>()? {
        let group = format!("joins-{protocol}-{}-{time}", std::process::id());
        let shared = Arc::new(SharedGroupState::default());
        let threads: Vec<_> = (0..MEMBERS)
            .map(|_| {
                let (bootstrap, group, shared) =
                    (bootstrap.to_owned(), group.clone(), shared.clone());
                thread::spawn(move || member(&bootstrap, &group, &shared))
            })
            .collect();
        shared.connected.wait();
        let start = Instant::now();
        while shared.settled.load(Ordering::Acquire) < MEMBERS {
            ensure!(
                start.elapsed() < REBALANCE_TIMEOUT,
                "timed out waiting for the group to stabilize"
            );
            if threads.iter().any(thread::JoinHandle::is_finished) {
                break;
            }
            thread::park_timeout(Duration::from_micros(50));
        }
        nanos.push(u64::try_from(start.elapsed().as_nanos())?);
        shared.leave.store(1, Ordering::Release);
        for thread in threads {
            thread.join().ok().context("a member panicked")??;
        }
    }
    println!("{}", percentiles_json(nanos)?);
    Ok(())
}

struct SharedGroupState {
    /// Lets the members join only when all of them are connected.
    connected: Barrier,
    /// Number of members that own their final number of partitions.
    settled: AtomicUsize,
    leave: AtomicI32,
}

impl Default for SharedGroupState {
    fn default() -> Self {
        // The extra participant is the main thread, which starts the timer.
        let connected = Barrier::new(MEMBERS + 1);
        Self { connected, settled: AtomicUsize::new(0), leave: AtomicI32::new(0) }
    }
}

impl SharedGroupState {
    fn connect(&self, bootstrap: &str) -> Result<RawClient> {
        let client = RawClient::connect(bootstrap);
        self.connected.wait();
        client
    }

    /// Records a change in one member's partition count; returns true once the member must leave.
    fn record_assignment_change(&self, before: usize, now: usize) -> bool {
        match (before == PARTITIONS_PER_MEMBER, now == PARTITIONS_PER_MEMBER) {
            (false, true) => _ = self.settled.fetch_add(1, Ordering::AcqRel),
            (true, false) => _ = self.settled.fetch_sub(1, Ordering::AcqRel),
            _ => {}
        }
        self.leave.load(Ordering::Acquire) != 0
    }
}

/// Runs a member that uses the classic protocol. The group leader divides the partitions equally.
fn run_classic_member(bootstrap: &str, group: &str, shared: &SharedGroupState) -> Result<()> {
    let mut client = shared.connect(bootstrap)?;
    let mut member_id = Str::default();
    let mut partition_count = 0;
    loop {
        let joined = join(&mut client, group, &member_id)?;
        member_id = joined.member_id.clone();
        match ErrorCode::from_code(joined.error_code) {
            None | Some(ErrorCode::None) => {}
            Some(ErrorCode::MemberIdRequired | ErrorCode::CoordinatorNotAvailable) => continue,
            Some(ErrorCode::CoordinatorLoadInProgress | ErrorCode::NotCoordinator) => continue,
            Some(error) => bail!("JoinGroup failed: {error}"),
        }
        let synced = sync(&mut client, group, &joined)?;
        if synced.error_code != 0 {
            continue;
        }
        let before =
            std::mem::replace(&mut partition_count, count_assigned_partitions(synced.assignment)?);
        let mut must_leave = shared.record_assignment_change(before, partition_count);
        while !must_leave {
            let request = HeartbeatRequest {
                group_id: group.into(),
                generation_id: joined.generation_id,
                member_id: member_id.clone(),
                ..Default::default()
            };
            let response: HeartbeatResponse = client.call(ApiKey::Heartbeat, 4, &request)?;
            if response.error_code != 0 {
                break;
            }
            thread::park_timeout(HEARTBEAT_PAUSE);
            must_leave = shared.record_assignment_change(partition_count, partition_count);
        }
        if must_leave {
            let member = leave_group_request::MemberIdentity { member_id, ..Default::default() };
            let request = LeaveGroupRequest {
                group_id: group.into(),
                members: vec![member],
                ..Default::default()
            };
            let _: LeaveGroupResponse = client.call(ApiKey::LeaveGroup, 5, &request)?;
            return Ok(());
        }
    }
}

fn join(client: &mut RawClient, group: &str, member_id: &Str) -> Result<JoinGroupResponse> {
    let subscription =
        ConsumerProtocolSubscription { topics: vec!["joins".into()], ..Default::default() };
    let protocol = join_group_request::JoinGroupRequestProtocol {
        name: "range".into(),
        metadata: encode_with_version(&subscription)?,
    };
    let request = JoinGroupRequest {
        group_id: group.into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 60_000,
        member_id: member_id.clone(),
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
        ..Default::default()
    };
    client.call(ApiKey::JoinGroup, 9, &request)
}

fn sync(
    client: &mut RawClient,
    group: &str,
    joined: &JoinGroupResponse,
) -> Result<SyncGroupResponse> {
    let members = joined.members.len();
    let mut assignments = Vec::new();
    for (at, member) in joined.members.iter().enumerate() {
        let partitions =
            (0..PARTITIONS).filter(|p| usize::try_from(*p).is_ok_and(|p| p % members == at));
        let topic = consumer_protocol_assignment::TopicPartition {
            topic: "joins".into(),
            partitions: partitions.collect(),
        };
        let assignment =
            ConsumerProtocolAssignment { assigned_partitions: vec![topic], ..Default::default() };
        assignments.push(sync_group_request::SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: encode_with_version(&assignment)?,
        });
    }
    let request = SyncGroupRequest {
        group_id: group.into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        protocol_type: Some("consumer".into()),
        protocol_name: Some("range".into()),
        assignments,
        ..Default::default()
    };
    client.call(ApiKey::SyncGroup, 5, &request)
}

/// Encodes a consumer protocol subscription or assignment in version 0, prefixed by that version number.
fn encode_with_version(message: &impl Message) -> Result<Bytes> {
    let body = encode_to_bytes(message, 0)?;
    Ok(Bytes::from([&[0, 0][..], &body].concat()))
}

fn count_assigned_partitions(bytes: Bytes) -> Result<usize> {
    let mut reader = ottla_codec::Reader::new(bytes);
    reader.i16("version")?;
    let assignment = ConsumerProtocolAssignment::decode(&mut reader, 0)?;
    Ok(assignment.assigned_partitions.iter().map(|topic| topic.partitions.len()).sum())
}

/// Runs a member that uses the consumer protocol (KIP-848). It acknowledges each new assignment immediately.
fn run_consumer_member(bootstrap: &str, group: &str, shared: &SharedGroupState) -> Result<()> {
    static NUMBER: AtomicUsize = AtomicUsize::new(0);
    let mut client = shared.connect(bootstrap)?;
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let member_id = Str::from(format!("member-{}-{number}", std::process::id()));
    let mut epoch = 0;
    let mut owned: Vec<consumer_group_heartbeat_request::TopicPartitions> = Vec::new();
    let mut partition_count = 0;
    let mut has_new_assignment = true;
    loop {
        let joining = epoch == 0;
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: member_id.clone(),
            member_epoch: epoch,
            rebalance_timeout_ms: if joining { 60_000 } else { -1 },
            subscribed_topic_names: joining.then(|| vec!["joins".into()]),
            topic_partitions: has_new_assignment.then(|| owned.clone()),
            ..Default::default()
        };
        let response: ConsumerGroupHeartbeatResponse =
            client.call(ApiKey::ConsumerGroupHeartbeat, 1, &request)?;
        match ErrorCode::from_code(response.error_code) {
            None | Some(ErrorCode::None) => {}
            Some(error) if error.retriable() => continue,
            Some(error) => bail!("ConsumerGroupHeartbeat failed: {error}"),
        }
        if epoch == LEAVE_GROUP_EPOCH {
            return Ok(());
        }
        epoch = response.member_epoch;
        has_new_assignment = response.assignment.is_some();
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            owned = topics
                .map(|topic| consumer_group_heartbeat_request::TopicPartitions {
                    topic_id: topic.topic_id,
                    partitions: topic.partitions,
                })
                .collect();
        }
        let now = owned.iter().map(|topic| topic.partitions.len()).sum();
        let before = std::mem::replace(&mut partition_count, now);
        if shared.record_assignment_change(before, now) {
            epoch = LEAVE_GROUP_EPOCH;
        } else if !has_new_assignment {
            thread::park_timeout(HEARTBEAT_PAUSE);
        }
    }
}

/// The member epoch that a member sends to leave the group.
const LEAVE_GROUP_EPOCH: i32 = -1;
