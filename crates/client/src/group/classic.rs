//! The classic group protocol: JoinGroup, the leader's assignment, SyncGroup, Heartbeat, LeaveGroup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_codec::Str;
use ottla_protocol::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::leave_group_request::MemberIdentity;
use ottla_protocol::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest,
};
use ottla_types::ErrorCode;

use super::GroupProtocol;
use super::assign::{
    MemberAssignment, Subscription, encode_assignment, encode_sticky_user_data, flatten_assignment,
    range_assign, round_robin_assign,
};
use super::member::{Member, Membership, Offsets, Partitions, is_fenced, is_transient};
use super::sticky::{cooperative_assign, sticky_assign};
use crate::admin::duration_to_wire_ms;
use crate::error::ClientError;
use crate::retry::{Retrier, RetryPolicy};

/// The metadata that an assignment was based on. When it changes, the member rejoins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MetadataSnapshot {
    subscribed: BTreeSet<String>,
    /// Only on the leader: the partition count of each topic that the group subscribes to.
    partition_counts: BTreeMap<String, u32>,
}

impl MetadataSnapshot {
    /// The time until the next metadata check. It is shorter while a subscribed topic is missing, so that the member
    /// notices soon when the topic is created.
    pub(super) fn check_interval(&self, metadata_max_age: Duration) -> Duration {
        let is_topic_missing =
            self.subscribed.is_empty() || self.partition_counts.values().any(|count| *count == 0);
        if is_topic_missing {
            metadata_max_age.min(MISSING_TOPIC_CHECK_INTERVAL)
        } else {
            metadata_max_age
        }
    }

    /// Whether the current metadata differs from this snapshot; false if no broker responds.
    pub(super) async fn has_changed(self, member: &Member) -> bool {
        let mut current = self.clone();
        let Ok(subscribed) = member.subscribed_topics().await else { return false };
        current.subscribed = subscribed;
        current.refresh_partition_counts(member).await.is_ok() && current != self
    }

    async fn refresh_partition_counts(&mut self, member: &Member) -> Result<(), ClientError> {
        if self.partition_counts.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = self.partition_counts.keys().map(String::as_str).collect();
        for topic in member.coordinator.client.metadata(Some(&names), false).await?.topics {
            // A missing topic has zero partitions. After any other error, keep the previous count.
            if topic.error.is_none_or(|error| error.code == ErrorCode::UnknownTopicOrPartition) {
                self.partition_counts
                    .insert(topic.name, u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX));
            }
        }
        Ok(())
    }
}

/// Commits `revoked_offsets`, then joins the group, retrying until it gets an assignment. The API timeout limits
/// finding the coordinator and the retries, but not the time that JoinGroup waits for other members.
pub(super) async fn join(
    member: &Member,
    owned: Partitions,
    revoked_offsets: Offsets,
) -> Result<(Partitions, MetadataSnapshot), ClientError> {
    let what = format!("joining group {}", member.coordinator.key);
    let mut retrier = Retrier::new(&member.coordinator.client, &what, RetryPolicy::default());
    retrier.run(member.commit_revoked(&revoked_offsets)).await?;

    loop {
        let error = match join_once(member, &owned, &mut retrier).await {
            Ok(assigned) => return Ok(assigned),
            // A fenced member must drop its partitions before it rejoins, so return the error and let the caller drop
            // them.
            Err(error) if is_fenced(&error) && !owned.is_empty() => return Err(error),
            Err(error) => error,
        };

        match error.code() {
            // Retry with the member id that the response assigned.
            Some(ErrorCode::MemberIdRequired) => continue,
            Some(ErrorCode::UnknownMemberId) => *member.membership() = Membership::default(),
            _ => {}
        }

        let is_retriable = is_transient(&error);
        retrier.back_off_if(error, is_retriable).await?;
    }
}

/// Runs one round of JoinGroup and SyncGroup. Returns the assigned partitions, and the metadata that they are based on.
async fn join_once(
    member: &Member,
    owned: &Partitions,
    retrier: &mut Retrier,
) -> Result<(Partitions, MetadataSnapshot), ClientError> {
    let Member { coordinator, options, .. } = member;
    let connection = retrier.run(coordinator.get_or_connect()).await?;
    let mut snapshot = MetadataSnapshot {
        subscribed: retrier.run(member.subscribed_topics()).await?,
        ..MetadataSnapshot::default()
    };

    let assignor = Str::from_static(assignor_name(options.protocol));
    let request = build_join_request(member, owned, &snapshot, assignor.clone());

    // The coordinator may take the entire rebalance timeout to respond.
    let timeout = options.rebalance_timeout + Duration::from_secs(5);
    let joined = connection.send_capped(&request, i16::MAX, timeout).await?;

    // Store the member id before the error check, because MEMBER_ID_REQUIRED carries the id for the next attempt.
    if !joined.member_id.is_empty() {
        member.membership().id = joined.member_id.clone();
    }
    coordinator.check_error_code(joined.error_code, None)?;
    member.membership().generation = joined.generation_id;

    let is_leader = joined.leader == joined.member_id;
    let assignments =
        if is_leader { assign(member, &joined, &mut snapshot).await? } else { BTreeMap::new() };
    let request = SyncGroupRequest {
        group_id: member.group_id(),
        generation_id: joined.generation_id,
        member_id: joined.member_id,
        group_instance_id: member.instance_id(),
        protocol_type: Some(Str::from_static(PROTOCOL_TYPE)),
        protocol_name: Some(assignor),
        assignments: assignments
            .into_iter()
            .map(|(member_id, assignment)| encode_assignment(&member_id, assignment))
            .collect(),
    };

    let synced = connection.send_capped(&request, i16::MAX, timeout).await?;
    coordinator.check_error_code(synced.error_code, None)?;

    let assigned =
        flatten_assignment(crate::admin::decode_assignment(&synced.assignment).unwrap_or_default());
    if options.protocol == GroupProtocol::Sticky {
        *member.sticky_user_data() = encode_sticky_user_data(&assigned, joined.generation_id);
    }
    Ok((assigned, snapshot))
}

fn build_join_request(
    member: &Member,
    owned: &Partitions,
    snapshot: &MetadataSnapshot,
    assignor: Str,
) -> JoinGroupRequest {
    let Membership { id, generation } = member.membership().clone();
    let topics = snapshot.subscribed.clone();
    let user_data = member.sticky_user_data().clone();
    let subscription = Subscription { topics, owned: owned.clone(), generation, user_data };

    JoinGroupRequest {
        group_id: member.group_id(),
        session_timeout_ms: duration_to_wire_ms(member.options.session_timeout),
        rebalance_timeout_ms: duration_to_wire_ms(member.options.rebalance_timeout),
        member_id: id,
        group_instance_id: member.instance_id(),
        protocol_type: Str::from_static(PROTOCOL_TYPE),
        protocols: vec![JoinGroupRequestProtocol {
            name: assignor,
            metadata: subscription.encode(),
        }],
        ..JoinGroupRequest::default()
    }
}

fn assignor_name(protocol: GroupProtocol) -> &'static str {
    match protocol {
        GroupProtocol::Eager | GroupProtocol::Consumer => "range",
        GroupProtocol::RoundRobin => "roundrobin",
        GroupProtocol::Sticky => "sticky",
        GroupProtocol::Cooperative => "cooperative-sticky",
    }
}

/// Assigns partitions to the members, as the leader, and records the partition counts that it used in `snapshot`.
async fn assign(
    member: &Member,
    joined: &JoinGroupResponse,
    snapshot: &mut MetadataSnapshot,
) -> Result<BTreeMap<String, MemberAssignment>, ClientError> {
    let mut members = BTreeMap::new();
    for joiner in &joined.members {
        let subscription = Subscription::decode(&joiner.metadata).unwrap_or_default();
        members.insert(joiner.member_id.as_str().to_owned(), subscription);
    }

    // The refresh fills in the counts of the topics that are listed here.
    snapshot.partition_counts =
        members.values().flat_map(|it| &it.topics).map(|topic| (topic.clone(), 0)).collect();
    snapshot.refresh_partition_counts(member).await?;

    // A static leader has restarted: the group keeps its assignment, but the leader must still watch the metadata
    // (KIP-814).
    if joined.skip_assignment {
        return Ok(BTreeMap::new());
    }

    Ok(match member.options.protocol {
        GroupProtocol::Cooperative => cooperative_assign(&members, &snapshot.partition_counts),
        GroupProtocol::Sticky => {
            members.values_mut().for_each(Subscription::apply_sticky_user_data);
            sticky_assign(&members, &snapshot.partition_counts)
        }
        protocol => {
            // Static members come first, ordered by instance id, because their member ids change with every restart.
            let ordered = joined.members.iter().filter_map(|it| {
                let instance_id = it.group_instance_id.as_deref();
                let id = it.member_id.as_str();
                let is_dynamic = instance_id.is_none();
                let sort_key = (is_dynamic, instance_id, id);
                Some((sort_key, members.get(id)?.topics.clone()))
            });

            let assignor = if protocol == GroupProtocol::RoundRobin {
                round_robin_assign
            } else {
                range_assign
            };
            let assignments = assignor(&ordered.collect(), &snapshot.partition_counts);
            assignments.into_iter().map(|((.., id), topics)| (id.to_owned(), topics)).collect()
        }
    })
}

pub(super) async fn heartbeat(member: &Member) -> Result<(), ClientError> {
    let Membership { id, generation } = member.membership().clone();
    let request = HeartbeatRequest {
        group_id: member.group_id(),
        generation_id: generation,
        member_id: id,
        group_instance_id: member.instance_id(),
    };
    let response = member.coordinator.send(&request, i16::MAX).await?;
    Ok(member.coordinator.check_error_code(response.error_code, None)?)
}

/// Sends LeaveGroup. Uses the shared connection, because a pending JoinGroup may be blocking the member's dedicated
/// connection.
pub(super) async fn leave(member: &Member) -> Result<(), ClientError> {
    let connection =
        member.coordinator.client.connect_to_coordinator(&member.coordinator.key).await?;
    let member_id = member.membership().id.clone();
    let mut request =
        LeaveGroupRequest { group_id: member.group_id(), ..LeaveGroupRequest::default() };
    if connection.version_of::<LeaveGroupRequest>(i16::MAX)? >= 3 {
        request.members = vec![MemberIdentity { member_id, ..Default::default() }];
    } else {
        request.member_id = member_id;
    }
    connection.send(&request).await.map(drop)
}

const PROTOCOL_TYPE: &str = "consumer";
/// How often to check for a topic that does not exist yet.
const MISSING_TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(1);
