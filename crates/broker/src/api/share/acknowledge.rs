//! ShareAcknowledge (79), and the acknowledgements piggybacked on a ShareFetch. The response is sent once the share
//! coordinator has committed them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{SharePartitionHandle, ShareSessions, TopicIdPartition};
use ottla_metrics::table::FAILED_SHARE_ACKNOWLEDGES;
use ottla_partitions::Rejection;
use ottla_protocol::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use ottla_protocol::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use ottla_share::{Ack, Group, Member, Revision};
use ottla_types::{ErrorCode, Offset, TopicId};
use tokio::time::{Instant, timeout_at};

use super::{admin, check_enabled, check_member_id, error_fields, error_response, to_wire_millis};
use crate::parts::{NodeParts, broker_endpoints};
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> Reply<ShareAcknowledgeResponse> {
    if request.share_session_epoch == admin::SESSION_EPOCH {
        return admin::force_acknowledge(parts, ctx, request);
    }

    let share_partitions = &parts.coordinators.shares.partitions;
    let id = validate_member(parts, ctx, request.group_id.as_ref(), request.member_id.as_ref())
        .and_then(|id| {
            share_partitions.sessions.advance_epoch(&id, request.share_session_epoch)?;
            Ok(id)
        });
    let id = match id {
        Ok(id) => id,
        Err(rejection) => return Reply::Now(error_response!(ShareAcknowledgeResponse, rejection)),
    };

    let mut acks = PendingAcks::default();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches = batches
                .map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..]));
            let key = (TopicId(topic.topic_id), partition.partition_index);
            let parsed = parse_acks(batches, request.is_renew_ack);
            acks.apply_partition_acks(parts, ctx, &id, key, parsed);
        }
    }
    acks.end_session_if_final(parts, &id, request.share_session_epoch);

    let parts = parts.clone();
    let listener = ctx.listener.clone();
    let acquisition_lock_timeout_ms = to_wire_millis(share_partitions.config(&id.0).lock);

    Reply::later(async move {
        let results = acks.wait_until_persisted(&parts).await;
        ShareAcknowledgeResponse {
            acquisition_lock_timeout_ms,
            ..build_response(&parts, &listener, results)
        }
    })
}

/// Groups the results by topic, and adds the endpoints of the leaders that they name.
fn build_response(
    parts: &NodeParts,
    listener: &str,
    results: impl IntoIterator<Item = (TopicIdPartition, Result<(), Rejection>)>,
) -> ShareAcknowledgeResponse {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    let mut leaders = Vec::new();
    for (key, result) in results {
        let (topic_id, partition_index) = key;
        let (error_code, error_message) = error_fields(&result);
        let (leader_id, leader_epoch) = leader_hint(parts, key, error_code, &mut leaders);
        let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        topics.entry(topic_id).or_default().push(PartitionData {
            partition_index,
            error_code,
            error_message,
            current_leader,
        });
    }

    let topics = topics
        .into_iter()
        .map(|(id, partitions)| ShareAcknowledgeTopicResponse { topic_id: id.0, partitions });
    let nodes = broker_endpoints(&parts.node.image.load(), &leaders, listener).into_iter();
    let nodes = nodes.map(|broker| NodeEndpoint {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });

    ShareAcknowledgeResponse {
        responses: topics.collect(),
        node_endpoints: nodes.collect(),
        ..Default::default()
    }
}

/// Authorizes and validates a request, and returns its group id and member id.
pub(super) fn validate_member(
    parts: &NodeParts,
    ctx: &RequestContext,
    group: Option<&Str>,
    member: Option<&Str>,
) -> Result<(Group, Member), Rejection> {
    check_enabled(parts)?;
    let group =
        group.ok_or(
            const {
                Rejection::with_static_message(ErrorCode::InvalidRequest, "the group id is missing")
            },
        )?;
    ctx.check_group(group)?;
    let member = member.map_or("", |member| member.as_str());
    check_member_id(member)?;
    Ok((group.as_str().into(), member.into()))
}

/// If `code` is NOT_LEADER_OR_FOLLOWER, returns the current leader's id and epoch and adds the id to `leaders`.
pub(super) fn leader_hint(
    parts: &NodeParts,
    key: TopicIdPartition,
    code: i16,
    leaders: &mut Vec<i32>,
) -> (i32, i32) {
    let has_moved = code == ErrorCode::NotLeaderOrFollower.code();
    let leader = has_moved.then(|| parts.replicas.current_leader(Some(key.0), "", key.1));
    leaders.extend(leader.flatten().map(|(leader, _)| leader));
    leader.map_or((0, 0), |leader| leader.unwrap_or((-1, -1)))
}

type AckRanges = Vec<(Range<Offset>, Ack)>;

/// Parses acknowledgement batches: first offset, last offset, and either one type for the batch or one per offset.
/// Returns `None` if they are malformed.
pub(super) fn parse_acks<'a>(
    batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
    allows_renew: bool,
) -> Option<AckRanges> {
    let mut acks = Vec::new();
    let mut next = Offset::ZERO;
    for (first, last, types) in batches {
        let first = Offset::from_wire(first)?;
        let end = Offset::from_wire(last.checked_add(1)?)?;
        if first < next
            || end <= first
            || (types.len() != 1 && types.len() as u64 != end.since(first))
        {
            return None;
        }
        next = first;
        for run in types.chunk_by(|one, other| one == other) {
            let ack =
                Ack::from_wire(*run.first()?).filter(|ack| allows_renew || *ack != Ack::Renew)?;
            let until = if types.len() == 1 { end } else { next.plus(run.len() as u64) };
            acks.push((std::mem::replace(&mut next, until)..until, ack));
        }
    }
    Some(acks)
}

type PendingWrite = (Arc<SharePartitionHandle>, Revision);

/// The acknowledgements of one request, while the share coordinators persist them.
#[derive(Default)]
pub(super) struct PendingAcks {
    partitions: Vec<(TopicIdPartition, Result<Option<PendingWrite>, Rejection>)>,
    /// The writes that release the records of a closed session.
    releases: Vec<PendingWrite>,
}

impl PendingAcks {
    pub(super) fn apply_partition_acks(
        &mut self,
        parts: &NodeParts,
        ctx: &RequestContext,
        id: &(Group, Member),
        key: TopicIdPartition,
        acks: Option<AckRanges>,
    ) {
        let share_partitions = &parts.coordinators.shares.partitions;
        let apply = || {
            let text = "acknowledgement batches must be in offset order and have either one type or one type per offset";
            let acks = acks
                .ok_or_else(|| Rejection::with_static_message(ErrorCode::InvalidRequest, text))?;
            ctx.check_topic_by_id_or_name(&parts.node, Some(key.0), "")?;
            if acks.is_empty() {
                return Ok(None);
            }
            let share_partition = share_partitions.find_or_load(&id.0, key, false)?;
            let revision = share_partition.acknowledge(
                parts.node.clock.now(),
                &share_partitions.config(&id.0),
                &id.1,
                &acks,
            )?;
            Ok(Some((share_partition, revision)))
        };
        self.partitions.push((key, apply()));
    }

    /// Releases the member's remaining records if this request closes its session.
    pub(super) fn end_session_if_final(
        &mut self,
        parts: &NodeParts,
        id: &(Group, Member),
        epoch: i32,
    ) {
        if epoch == ShareSessions::FINAL_EPOCH {
            self.releases = parts.coordinators.shares.partitions.end_session(id);
        }
    }

    /// Waits until the acknowledgements are persisted. An acknowledgement that is reported as failed may still take
    /// effect later.
    pub(super) async fn wait_until_persisted(
        self,
        parts: &NodeParts,
    ) -> Vec<(TopicIdPartition, Result<(), Rejection>)> {
        // Long enough for a share coordinator failover.
        let deadline = Instant::now() + parts.node.config.load().shares.write_timeout * 3;
        let stored = async |(share_partition, revision): PendingWrite| {
            let stored = timeout_at(deadline, share_partition.wait_until_persisted(revision)).await;
            stored.unwrap_or_else(|_| Err(ErrorCode::CoordinatorNotAvailable.into()))
        };

        let mut results = Vec::with_capacity(self.partitions.len());
        for (key, applied) in self.partitions {
            results.push(match applied {
                Ok(Some(write)) => (key, stored(write).await),
                other => (key, other.map(drop)),
            });
        }

        for (key, _) in results.iter().filter(|(_, result)| result.is_err()) {
            parts.coordinators.shares.partitions.record_failure(&FAILED_SHARE_ACKNOWLEDGES, *key);
        }

        for release in self.releases {
            let _ = stored(release).await;
        }

        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_types_become_ranges_and_malformed_batches_are_rejected() {
        let all = [(0, 9, &[1][..]), (10, 13, &[2, 2, 3, 0])];
        let runs = [
            (0..10, Ack::Accept),
            (10..12, Ack::Release),
            (12..13, Ack::Reject),
            (13..14, Ack::Gap),
        ];
        let runs = runs.map(|(offsets, ack)| (Offset(offsets.start)..Offset(offsets.end), ack));
        assert_eq!(parse_acks(all.into_iter(), false), Some(runs.to_vec()));
        for malformed in [
            (-1, 0, &[1][..]),
            (9, 9, &[1]),
            (12, 11, &[1]),
            (10, i64::MAX, &[1]),
            (10, 10, &[]),
            (10, 12, &[1, 1]),
            (10, 10, &[4]),
            (10, 10, &[5]),
        ] {
            assert_eq!(parse_acks([all[0], malformed].into_iter(), false), None, "{malformed:?}");
        }
    }
}
