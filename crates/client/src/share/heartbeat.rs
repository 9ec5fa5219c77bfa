//! The heartbeats of a share group member. Every heartbeat is a full one, so a lost response needs no special handling.

use std::sync::Arc;
use std::time::Duration;

use ottla_codec::Str;
use ottla_protocol::ShareGroupHeartbeatRequest;
use ottla_protocol::share_group_heartbeat_response::TopicPartitions;
use ottla_types::{ErrorCode, PartitionIndex};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::session::Place;
use super::{Member, PAUSE, passes};
use crate::error::ClientError;

/// The member's partitions with their topic names.
pub(super) type Assignment = Vec<(Arc<str>, Place)>;

/// Sends heartbeats until a permanent error occurs, and returns that error.
pub(super) async fn run(member: Arc<Member>, assignment: watch::Sender<Assignment>) -> ClientError {
    let mut epoch = 0;
    loop {
        let pause = match beat(&member, &mut epoch, &assignment).await {
            Ok(interval) => interval,
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) && epoch != 0 => {
                epoch = 0;
                PAUSE
            }
            Err(error) if passes(&error) => {
                if matches!(
                    error.code(),
                    Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId)
                ) {
                    epoch = 0;
                }
                PAUSE
            }
            Err(error) => return error,
        };
        sleep(pause).await;
    }
}

/// Returns the time until the next heartbeat.
async fn beat(
    member: &Member,
    epoch: &mut i32,
    assignment: &watch::Sender<Assignment>,
) -> Result<Duration, ClientError> {
    let topics = Some(member.topics.iter().map(|it| Str::from(it.as_str())).collect());
    let request =
        ShareGroupHeartbeatRequest { subscribed_topic_names: topics, ..request(member, *epoch) };
    let response = member.coordinator.send(&request, i16::MAX).await?;
    member.check(response.error_code, response.error_message.as_ref())?;
    *epoch = response.member_epoch;
    let interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
    let Some(given) = response.assignment else { return Ok(interval) };
    let (assigned, is_whole) = named(member, &given.topic_partitions).await;
    assignment.send_if_modified(|known| std::mem::replace(known, assigned) != *known);
    Ok(if is_whole { interval } else { interval.min(PAUSE) })
}

/// Resolves topic ids to names; also returns whether all were resolved, since a broker may not know a new topic yet.
async fn named(member: &Member, given: &[TopicPartitions]) -> (Assignment, bool) {
    let client = &member.coordinator.client;
    let find = |id| {
        member.topics.iter().find(|name| client.known_topic(name).is_some_and(|it| it.0.id == id))
    };
    if given.iter().any(|it| find(it.topic_id).is_none()) {
        let _ = client
            .metadata(Some(&Vec::from_iter(member.topics.iter().map(String::as_str))), false)
            .await;
    }
    let (mut all, mut is_whole) = (Vec::new(), true);
    for topic in given {
        let Some(name) = find(topic.topic_id).map(|name| Arc::<str>::from(name.as_str())) else {
            is_whole = false;
            continue;
        };
        let indexes = topic.partitions.iter().copied().filter_map(PartitionIndex::from_wire);
        all.extend(indexes.map(|index| (name.clone(), (topic.topic_id, index))));
    }
    (all, is_whole)
}

/// If this fails, the coordinator removes the member after its session timeout.
pub(super) async fn leave(member: &Member) {
    let limit = member.coordinator.client.options().connection.request_timeout;
    let _ = timeout(limit, member.coordinator.send(&request(member, -1), i16::MAX)).await;
}

fn request(member: &Member, member_epoch: i32) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest {
        group_id: member.group(),
        member_id: member.id.clone(),
        member_epoch,
        ..Default::default()
    }
}
