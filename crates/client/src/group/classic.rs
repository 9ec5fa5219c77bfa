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
use super::assign::{Share, Subscription, encode_assignment, flat, range_assign};
use super::member::{Known, Member, Offsets, Partitions, is_fenced, passes};
use super::sticky::cooperative_assign;
use crate::admin::millis;
use crate::error::ClientError;
use crate::tries::{Passing, Tries};

/// The metadata that an assignment was based on. When it changes, the member rejoins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Basis {
    subscribed: BTreeSet<String>,
    /// Only on the leader: the partition count of each topic that the group subscribes to.
    counts: BTreeMap<String, u32>,
}

impl Basis {
    /// The time until the next check for changes. It is shorter if a topic does not exist, because the topic will
    /// probably be created soon.
    pub(super) fn age_max(&self, metadata_max_age: Duration) -> Duration {
        let missing = self.subscribed.is_empty() || self.counts.values().any(|count| *count == 0);
        if missing { metadata_max_age.min(MISSING_AGE) } else { metadata_max_age }
    }

    /// Returns false if no broker responds.
    pub(super) async fn has_changed(self, member: &Member) -> bool {
        let mut now = self.clone();
        let Ok(subscribed) = member.subscribed().await else { return false };
        now.subscribed = subscribed;
        now.count(member).await.is_ok() && now != self
    }

    async fn count(&mut self, member: &Member) -> Result<(), ClientError> {
        if self.counts.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = self.counts.keys().map(String::as_str).collect();
        for topic in member.coordinator.client.metadata(Some(&names), false).await?.topics {
            // Other errors leave the partition count unknown.
            if topic.error.is_none_or(|error| error.code == ErrorCode::UnknownTopicOrPartition) {
                self.counts
                    .insert(topic.name, u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX));
            }
        }
        Ok(())
    }
}

/// Retries the join until it yields an assignment. The coordinator must be found before the deadline; time spent
/// waiting for other members is not limited.
pub(super) async fn join(
    member: &Member,
    owned: Partitions,
    unsaved: Offsets,
) -> Result<(Partitions, Basis), ClientError> {
    let what = format!("joining group {}", member.coordinator.key);
    let mut tries = Tries::new(&member.coordinator.client, &what, Passing::default());
    tries.run(member.save(&unsaved)).await?;
    loop {
        let error = match attempt(member, &owned, &mut tries).await {
            Ok(place) => return Ok(place),
            // The member must stop consuming before it rejoins as a new member.
            Err(error) if is_fenced(&error) && !owned.is_empty() => return Err(error),
            Err(error) => error,
        };
        match error.code() {
            // The response contains the member id.
            Some(ErrorCode::MemberIdRequired) => continue,
            Some(ErrorCode::UnknownMemberId) => *member.known() = Known::default(),
            _ => {}
        }
        let passes = passes(&error);
        tries.after(error, passes).await?;
    }
}

async fn attempt(
    member: &Member,
    owned: &Partitions,
    tries: &mut Tries,
) -> Result<(Partitions, Basis), ClientError> {
    let Member { coordinator, options, .. } = member;
    let connection = tries.run(coordinator.connection()).await?;
    let mut basis = Basis { subscribed: tries.run(member.subscribed()).await?, ..Basis::default() };
    let Known { id, generation } = member.known().clone();
    let subscription =
        Subscription { topics: basis.subscribed.clone(), owned: owned.clone(), generation };
    let cooperates = options.protocol == GroupProtocol::Cooperative;
    let assignor = Str::from_static(if cooperates { "cooperative-sticky" } else { "range" });
    let request = JoinGroupRequest {
        group_id: member.group(),
        session_timeout_ms: millis(options.session_timeout),
        rebalance_timeout_ms: millis(options.rebalance_timeout),
        member_id: id,
        protocol_type: Str::from_static(PROTOCOL_TYPE),
        protocols: vec![JoinGroupRequestProtocol {
            name: assignor.clone(),
            metadata: subscription.encode(),
        }],
        ..JoinGroupRequest::default()
    };
    let patience = options.rebalance_timeout + Duration::from_secs(5);
    let joined = connection.send_capped(&request, i16::MAX, patience).await?;
    if !joined.member_id.is_empty() {
        member.known().id = joined.member_id.clone();
    }
    coordinator.check(joined.error_code, None)?;
    member.known().generation = joined.generation_id;
    let leads = joined.leader == joined.member_id && !joined.skip_assignment;
    let shares = if leads { assign(member, &joined, &mut basis).await? } else { BTreeMap::new() };
    let request = SyncGroupRequest {
        group_id: member.group(),
        generation_id: joined.generation_id,
        member_id: joined.member_id,
        protocol_type: Some(Str::from_static(PROTOCOL_TYPE)),
        protocol_name: Some(assignor),
        assignments: shares
            .into_iter()
            .map(|(member, share)| encode_assignment(&member, share))
            .collect(),
        ..SyncGroupRequest::default()
    };
    let synced = connection.send_capped(&request, i16::MAX, patience).await?;
    coordinator.check(synced.error_code, None)?;
    Ok((flat(crate::admin::assigned(&synced.assignment).unwrap_or_default()), basis))
}

/// Assigns partitions to the members, as the leader.
async fn assign(
    member: &Member,
    joined: &JoinGroupResponse,
    basis: &mut Basis,
) -> Result<BTreeMap<String, Share>, ClientError> {
    let members = joined.members.iter();
    let members: BTreeMap<_, _> = members
        .map(|it| {
            (
                it.member_id.as_str().to_owned(),
                Subscription::decode(&it.metadata).unwrap_or_default(),
            )
        })
        .collect();
    basis.counts =
        members.values().flat_map(|it| &it.topics).map(|topic| (topic.clone(), 0)).collect();
    basis.count(member).await?;
    Ok(match member.options.protocol {
        GroupProtocol::Cooperative => cooperative_assign(&members, &basis.counts),
        _ => range_assign(
            &members.into_iter().map(|(id, it)| (id, it.topics)).collect(),
            &basis.counts,
        ),
    })
}

pub(super) async fn heartbeat(member: &Member) -> Result<(), ClientError> {
    let Known { id, generation } = member.known().clone();
    let request = HeartbeatRequest {
        group_id: member.group(),
        generation_id: generation,
        member_id: id,
        ..Default::default()
    };
    let response = member.coordinator.send(&request, i16::MAX).await?;
    Ok(member.coordinator.check(response.error_code, None)?)
}

/// Uses a separate connection, because a JoinGroup request may be blocking the member's connection.
pub(super) async fn leave(member: &Member) -> Result<(), ClientError> {
    let connection = member.coordinator.client.coordinator(&member.coordinator.key).await?;
    let member_id = member.known().id.clone();
    let mut request =
        LeaveGroupRequest { group_id: member.group(), ..LeaveGroupRequest::default() };
    if 3 <= connection.version_of::<LeaveGroupRequest>(i16::MAX)? {
        request.members = vec![MemberIdentity { member_id, ..Default::default() }];
    } else {
        request.member_id = member_id;
    }
    connection.send(&request).await.map(drop)
}

const PROTOCOL_TYPE: &str = "consumer";
/// How often to check for a topic that does not exist yet.
const MISSING_AGE: Duration = Duration::from_secs(1);
