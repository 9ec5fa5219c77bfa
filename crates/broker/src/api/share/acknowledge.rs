//! ShareAcknowledge (79), and the acknowledgements piggybacked on a ShareFetch. The response is sent once the share
//! coordinator has committed them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinators::{Place, Queue, Sessions};
use ottla_partitions::Refusal;
use ottla_protocol::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use ottla_protocol::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use ottla_share::{Ack, Group, Member, Revision};
use ottla_types::{ErrorCode, Offset, TopicId};
use tokio::time::{Instant, timeout_at};

use super::{check_enabled, check_member, millis, oversight, refused, told};
use crate::parts::{Parts, endpoints_of};
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> Reply<ShareAcknowledgeResponse> {
    if request.share_session_epoch == oversight::EPOCH {
        return oversight::overrule(parts, ctx, request);
    }
    let queues = &parts.coordinators.shares.queues;
    let id = identify(parts, ctx, request.group_id.as_ref(), request.member_id.as_ref()).and_then(
        |id| {
            queues.sessions.lock().advance(&id, request.share_session_epoch)?;
            Ok(id)
        },
    );
    let id = match id {
        Ok(id) => id,
        Err(refusal) => return Reply::Now(refused!(ShareAcknowledgeResponse, refusal)),
    };
    let mut acks = Acks::default();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..]));
            let place = (TopicId(topic.topic_id), partition.partition_index);
            acks.add(parts, ctx, &id, place, parse(batches, request.is_renew_ack));
        }
    }
    acks.end_session(parts, &id, request.share_session_epoch);
    let (parts, listener) = (parts.clone(), ctx.listener.clone());
    let acquisition_lock_timeout_ms = millis(queues.config(&id.0).lock);
    Reply::later(async move {
        let (mut topics, mut leaders) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (place, result) in acks.results(&parts).await {
            let ((error_code, error_message), partition_index) = (told(&result), place.1);
            let (leader_id, leader_epoch) = new_leader(&parts, place, error_code, &mut leaders);
            let current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            topics.entry(place.0).or_default().push(PartitionData {
                partition_index,
                error_code,
                error_message,
                current_leader,
            });
        }
        let topics = topics
            .into_iter()
            .map(|(id, partitions)| ShareAcknowledgeTopicResponse { topic_id: id.0, partitions });
        let nodes = endpoints_of(&parts.node.image.load(), &leaders, &listener).into_iter();
        let nodes = nodes.map(|it| NodeEndpoint {
            node_id: it.id,
            host: it.host,
            port: it.port,
            rack: it.rack,
        });
        ShareAcknowledgeResponse {
            acquisition_lock_timeout_ms,
            responses: topics.collect(),
            node_endpoints: nodes.collect(),
            ..Default::default()
        }
    })
}

/// Authorizes and validates a request, and returns its group id and member id.
pub(super) fn identify(
    parts: &Parts,
    ctx: &RequestContext,
    group: Option<&Str>,
    member: Option<&Str>,
) -> Result<(Group, Member), Refusal> {
    check_enabled(parts)?;
    let group = group.ok_or(
        const { Refusal::with_text(ErrorCode::InvalidRequest, "the group id is missing") },
    )?;
    ctx.check_group(group)?;
    let member = member.map_or("", |member| member.as_str());
    check_member(member)?;
    Ok((group.as_str().into(), member.into()))
}

/// The current leader and its epoch, if `code` is NOT_LEADER_OR_FOLLOWER. Also adds the leader to `leaders`.
pub(super) fn new_leader(
    parts: &Parts,
    place: Place,
    code: i16,
    leaders: &mut Vec<i32>,
) -> (i32, i32) {
    let has_moved = code == ErrorCode::NotLeaderOrFollower.code();
    let leader = has_moved.then(|| parts.replicas.current_leader(Some(place.0), "", place.1));
    leaders.extend(leader.flatten().map(|(leader, _)| leader));
    leader.map_or((0, 0), |leader| leader.unwrap_or((-1, -1)))
}

type Parsed = Vec<(Range<Offset>, Ack)>;

/// Parses acknowledgement batches: first offset, last offset, and either one type for the batch or one per offset.
/// Returns `None` if they are malformed.
pub(super) fn parse<'a>(
    batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
    renews: bool,
) -> Option<Parsed> {
    let (mut acks, mut next) = (Vec::new(), Offset::ZERO);
    for (first, last, types) in batches {
        let (first, end) = (Offset::from_wire(first)?, Offset::from_wire(last.checked_add(1)?)?);
        if first < next
            || end <= first
            || (types.len() != 1 && types.len() as u64 != end.since(first))
        {
            return None;
        }
        next = first;
        for run in types.chunk_by(|one, other| one == other) {
            let ack = Ack::from_wire(*run.first()?).filter(|ack| renews || *ack != Ack::Renew)?;
            let until = if types.len() == 1 { end } else { next.plus(run.len() as u64) };
            acks.push((std::mem::replace(&mut next, until)..until, ack));
        }
    }
    Some(acks)
}

type Awaited = (Arc<Queue>, Revision);

/// The acknowledgements of one request, while the share coordinators persist them.
#[derive(Default)]
pub(super) struct Acks {
    partitions: Vec<(Place, Result<Option<Awaited>, Refusal>)>,
    /// The writes that release the records of a closed session.
    releases: Vec<Awaited>,
}

impl Acks {
    pub(super) fn add(
        &mut self,
        parts: &Parts,
        ctx: &RequestContext,
        id: &(Group, Member),
        place: Place,
        acks: Option<Parsed>,
    ) {
        let queues = &parts.coordinators.shares.queues;
        let take = || {
            let text = "acknowledgement batches must be in offset order and have either one type or one type per offset";
            let acks = acks.ok_or_else(|| Refusal::with_text(ErrorCode::InvalidRequest, text))?;
            ctx.check_topic_at(&parts.node, Some(place.0), "")?;
            if acks.is_empty() {
                return Ok(None);
            }
            let queue = queues.find(&id.0, place, false)?;
            let revision =
                queue.acknowledge(parts.node.clock.now(), &queues.config(&id.0), &id.1, &acks)?;
            Ok(Some((queue, revision)))
        };
        self.partitions.push((place, take()));
    }

    /// Releases the member's remaining records if this request closes its session.
    pub(super) fn end_session(&mut self, parts: &Parts, id: &(Group, Member), epoch: i32) {
        if epoch == Sessions::LAST {
            self.releases = parts.coordinators.shares.queues.end_session(id);
        }
    }

    /// Waits until the acknowledgements are persisted. They may still take effect after an error.
    pub(super) async fn results(self, parts: &Parts) -> Vec<(Place, Result<(), Refusal>)> {
        // Long enough for a share coordinator failover.
        let deadline = Instant::now() + parts.node.config.load().shares.write_timeout * 3;
        let stored = async |(queue, revision): Awaited| {
            let stored = timeout_at(deadline, queue.stored(revision)).await;
            stored.unwrap_or_else(|_| Err(ErrorCode::CoordinatorNotAvailable.into()))
        };
        let mut results = Vec::with_capacity(self.partitions.len());
        for (place, taken) in self.partitions {
            results.push(match taken {
                Ok(Some(awaited)) => (place, stored(awaited).await),
                other => (place, other.map(drop)),
            });
        }
        let failed = results.iter().filter(|(_, result)| result.is_err()).count();
        parts.coordinators.shares.queues.meters.failed_acknowledges.mark(failed as u64);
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
    fn types_become_runs_and_malformed_batches_are_refused() {
        let all = [(0, 9, &[1][..]), (10, 13, &[2, 2, 3, 0])];
        let runs = [
            (0..10, Ack::Accept),
            (10..12, Ack::Release),
            (12..13, Ack::Reject),
            (13..14, Ack::Gap),
        ];
        let runs = runs.map(|(offsets, ack)| (Offset(offsets.start)..Offset(offsets.end), ack));
        assert_eq!(parse(all.into_iter(), false), Some(runs.to_vec()));
        for wrong in [
            (-1, 0, &[1][..]),
            (9, 9, &[1]),
            (12, 11, &[1]),
            (10, i64::MAX, &[1]),
            (10, 10, &[]),
            (10, 12, &[1, 1]),
            (10, 10, &[4]),
            (10, 10, &[5]),
        ] {
            assert_eq!(parse([all[0], wrong].into_iter(), false), None, "{wrong:?}");
        }
    }
}
