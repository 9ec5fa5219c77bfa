//! The consumer group protocol (KIP-848): the coordinator computes the assignment, and a single request type handles
//! membership.
//!
//! Every heartbeat sends all fields, not only the changed ones. The coordinator then responds with the assignment, so a
//! lost response needs no special handling.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_codec::Str;
use ottla_protocol::ConsumerGroupHeartbeatRequest;
use ottla_protocol::consumer_group_heartbeat_request::TopicPartitions;
use ottla_types::{PartitionIndex, Uuid};

use super::assign::group_by_topic;
use super::member::{Member, Offsets, Partitions};
use crate::admin::duration_to_wire_ms;
use crate::error::ClientError;

/// Ids of the assigned topics.
pub(super) type TopicIds = BTreeMap<String, Uuid>;

#[derive(Debug)]
pub(super) struct HeartbeatOutcome {
    pub(super) interval: Duration,
    pub(super) assigned: Option<(Partitions, TopicIds)>,
}

/// Sends a heartbeat that lists the `owned` partitions. Omitting a partition acknowledges its revocation.
pub(super) async fn send_heartbeat(
    member: &Member,
    owned: Partitions,
    mut ids: TopicIds,
    revoked_offsets: Offsets,
) -> Result<HeartbeatOutcome, ClientError> {
    member.commit_revoked(&revoked_offsets).await?;

    let owned_topics = group_by_topic(&owned).into_iter().filter_map(|(topic, indexes)| {
        let partitions = indexes.into_iter().map(PartitionIndex::to_wire).collect();
        Some(TopicPartitions { topic_id: *ids.get(&topic)?, partitions })
    });

    // Hold the lock from reading the member epoch for the request until storing the one from the response.
    let heartbeat_guard = member.heartbeat_lock.lock().await;
    let request = ConsumerGroupHeartbeatRequest {
        rack_id: member.rack.clone(),
        server_assignor: member.options.remote_assignor.as_deref().map(Str::from),
        rebalance_timeout_ms: duration_to_wire_ms(member.options.rebalance_timeout),
        subscribed_topic_names: Some(
            member.topics.iter().map(|it| Str::from(it.as_str())).collect(),
        ),
        subscribed_topic_regex: member.options.pattern.as_deref().map(Str::from),
        topic_partitions: Some(owned_topics.collect()),
        ..base_request(member)
    };

    let response = member.coordinator.send(&request, i16::MAX).await?;
    member.coordinator.check_error_code(response.error_code, response.error_message.as_deref())?;
    member.membership().generation = response.member_epoch;
    drop(heartbeat_guard);

    let interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
    let Some(assignment) = response.assignment else {
        return Ok(HeartbeatOutcome { interval, assigned: None });
    };

    // The assignment has topic ids, which `ids` translates to names.
    let target: BTreeMap<_, _> =
        assignment.topic_partitions.into_iter().map(|it| (it.topic_id, it.partitions)).collect();
    update_topic_ids(member, &mut ids, &target).await;

    let assigned = ids.iter().flat_map(|(topic, id)| {
        let indexes = target.get(id).into_iter().flatten().copied();
        indexes.filter_map(PartitionIndex::from_wire).map(|index| (topic.clone(), index))
    });
    Ok(HeartbeatOutcome { interval, assigned: Some((assigned.collect(), ids)) })
}

/// Updates `ids` to the topics in `target`. An id whose name is not found is looked up again after the next heartbeat.
async fn update_topic_ids(member: &Member, ids: &mut TopicIds, target: &BTreeMap<Uuid, Vec<i32>>) {
    ids.retain(|_, id| target.contains_key(id));
    if ids.len() >= target.len() {
        return;
    }

    let names: Vec<&str> = member.topics.iter().map(String::as_str).collect();
    // A pattern can match any topic, so it needs the metadata of all of them.
    let requested = if member.options.pattern.is_some() { None } else { Some(&names[..]) };
    let metadata = member.coordinator.client.metadata(requested, false).await.unwrap_or_default();
    for topic in metadata.topics {
        if target.contains_key(&topic.id) {
            ids.insert(topic.name, topic.id);
        }
    }
}

/// Sends a heartbeat that only renews the session. An assignment in the response is ignored: the coordinator repeats it
/// in its response to [`send_heartbeat`], which sends all fields.
pub(super) async fn renew_session(member: &Member) -> Result<(), ClientError> {
    let _heartbeat_guard = member.heartbeat_lock.lock().await;
    let response = member.coordinator.send(&base_request(member), i16::MAX).await?;
    member.coordinator.check_error_code(response.error_code, response.error_message.as_deref())?;
    member.membership().generation = response.member_epoch;
    Ok(())
}

pub(super) async fn leave(member: &Member) -> Result<(), ClientError> {
    let member_epoch =
        if member.options.instance_id.is_some() { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH };
    let request = ConsumerGroupHeartbeatRequest { member_epoch, ..base_request(member) };
    member.coordinator.send(&request, i16::MAX).await.map(drop)
}

fn base_request(member: &Member) -> ConsumerGroupHeartbeatRequest {
    let mut membership = member.membership();
    if membership.id.is_empty() {
        membership.id = new_member_id();
    }
    let member_id = membership.id.clone();
    let member_epoch = membership.generation;
    ConsumerGroupHeartbeatRequest {
        group_id: member.group_id(),
        member_id,
        member_epoch,
        instance_id: member.instance_id(),
        ..Default::default()
    }
}

/// Generates a member id; members choose their own (KIP-1082).
pub(crate) fn new_member_id() -> Str {
    let random_u64 = || u64::from_be_bytes(ottla_sys::random_bytes());
    Str::from(Uuid::from_parts(random_u64(), random_u64()).to_string().as_str())
}

const LEAVE_EPOCH: i32 = -1;
/// Tells the coordinator to keep the member's assignment for the next member with its instance id.
const STATIC_LEAVE_EPOCH: i32 = -2;
