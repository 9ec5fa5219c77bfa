//! A share group member's heartbeats. Each one sends all fields, so a lost response needs no special handling.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_protocol::ShareGroupHeartbeatRequest;
use ottla_protocol::share_group_heartbeat_response::TopicPartitions;
use ottla_types::{ErrorCode, PartitionIndex};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::session::TopicIdPartition;
use super::{Member, RETRY_BACKOFF, is_transient};
use crate::error::ClientError;

/// The member's partitions with their topic names.
pub(super) type Assignment = Vec<(Arc<str>, TopicIdPartition)>;

/// Sends heartbeats until a permanent error occurs, and returns that error.
pub(super) async fn run(member: Arc<Member>, assignment: watch::Sender<Assignment>) -> ClientError {
    let mut epoch = 0;
    loop {
        let delay = match send_heartbeat(&member, &mut epoch, &assignment).await {
            Ok(interval) => interval,
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) && epoch != 0 => {
                epoch = 0;
                RETRY_BACKOFF
            }
            Err(error) if is_transient(&error) => {
                if matches!(
                    error.code(),
                    Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId)
                ) {
                    epoch = 0;
                }
                RETRY_BACKOFF
            }
            Err(error) => return error,
        };
        sleep(delay).await;
    }
}

/// Sends one heartbeat and publishes any new assignment. Returns the time until the next heartbeat.
async fn send_heartbeat(
    member: &Member,
    epoch: &mut i32,
    assignment: &watch::Sender<Assignment>,
) -> Result<Duration, ClientError> {
    let topics = Some(member.topics.iter().map(|it| Str::from(it.as_str())).collect());
    let request = ShareGroupHeartbeatRequest {
        subscribed_topic_names: topics,
        ..base_request(member, *epoch)
    };
    let response = member.coordinator.send(&request, i16::MAX).await?;
    member.check_error_code(response.error_code, response.error_message.as_ref())?;
    *epoch = response.member_epoch;
    let interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
    let Some(target) = response.assignment else { return Ok(interval) };
    let (assigned, is_complete) = resolve_topic_names(member, &target.topic_partitions).await;
    assignment.send_if_modified(|current| std::mem::replace(current, assigned) != *current);
    Ok(if is_complete { interval } else { interval.min(RETRY_BACKOFF) })
}

/// Resolves topic ids to names; also returns whether all were resolved, since a broker may not know a new topic yet.
async fn resolve_topic_names(member: &Member, target: &[TopicPartitions]) -> (Assignment, bool) {
    let client = &member.coordinator.client;
    let find = |id| {
        member.topics.iter().find(|name| client.cached_topic(name).is_some_and(|it| it.0.id == id))
    };

    if target.iter().any(|it| find(it.topic_id).is_none()) {
        let _ = client
            .metadata(Some(&Vec::from_iter(member.topics.iter().map(String::as_str))), false)
            .await;
    }

    let mut assignment = Vec::new();
    let mut is_complete = true;
    for topic in target {
        let Some(name) = find(topic.topic_id).map(|name| Arc::<str>::from(name.as_str())) else {
            is_complete = false;
            continue;
        };
        let indexes = topic.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
        assignment.extend(indexes.map(|index| (name.clone(), (topic.topic_id, index))));
    }

    (assignment, is_complete)
}

/// Leaves the group. If this fails, the coordinator removes the member after its session timeout.
pub(super) async fn leave(member: &Member) {
    let limit = member.coordinator.client.options().connection.request_timeout;
    let _ = timeout(limit, member.coordinator.send(&base_request(member, -1), i16::MAX)).await;
}

fn base_request(member: &Member, member_epoch: i32) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest {
        group_id: member.group_id(),
        member_id: member.id.clone(),
        member_epoch,
        ..Default::default()
    }
}
