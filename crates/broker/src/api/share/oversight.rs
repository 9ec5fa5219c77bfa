//! Ottla's admin extension of ShareFetch and ShareAcknowledge, selected by session epoch -2: lists in-flight records,
//! or releases or rejects a record that a member holds. `docs/formats/share.md` describes the fields.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinators::{Place, Queue};
use ottla_partitions::Refusal;
use ottla_protocol::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    share_acknowledge_response as acknowledged, share_fetch_response as fetched,
};
use ottla_share::{Ack, Group, Member};
use ottla_types::{ErrorCode, TopicId};
use tokio::time::{Instant, timeout_at};

use super::acknowledge::{identify, parse};
use super::fetch::wire;
use super::{refused, told};
use crate::parts::Parts;
use crate::request::{Reply, RequestContext};

/// Never a valid session epoch in Kafka, so Kafka brokers reject these requests without side effects.
pub(super) const EPOCH: i32 = -2;

/// A share session that lasts for one request. It keeps the group's share-partitions loaded even if the group has no
/// members.
struct Visit {
    parts: Arc<Parts>,
    ctx: RequestContext,
    id: (Group, Member),
    deadline: Instant,
}

impl Visit {
    fn begin(
        parts: &Arc<Parts>,
        ctx: &RequestContext,
        group: Option<&Str>,
    ) -> Result<Self, Refusal> {
        let member = Str::from(crate::api::join_group::random_uuid().to_string());
        let (id, config) = (identify(parts, ctx, group, Some(&member))?, parts.node.config.load());
        // Admin requests must work even when the broker has reached its session limit.
        parts.coordinators.shares.queues.sessions.lock().open(
            &id,
            ctx.connection.id,
            usize::MAX,
        )?;
        let deadline = Instant::now() + config.shares.write_timeout * 3;
        Ok(Self { parts: parts.clone(), ctx: ctx.clone(), id, deadline })
    }

    async fn at<T>(
        &self,
        place: Place,
        work: impl AsyncFnOnce(Arc<Queue>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.ctx.check_topic_at(&self.parts.node, Some(place.0), "")?;
        let queue = self.parts.coordinators.shares.queues.find(&self.id.0, place, true)?;
        let done = timeout_at(self.deadline, async {
            queue.loaded().await;
            work(queue).await
        });
        done.await.unwrap_or_else(|_| Err(ErrorCode::CoordinatorNotAvailable.into()))
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.parts.coordinators.shares.queues.end_session(&self.id);
    }
}

pub(super) fn inspect(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: ShareFetchRequest,
) -> Reply<ShareFetchResponse> {
    let visit = match Visit::begin(parts, ctx, request.group_id.as_ref()) {
        Ok(visit) => visit,
        Err(refusal) => return Reply::Now(refused!(ShareFetchResponse, refusal)),
    };
    Reply::later(async move {
        let (mut responses, mut seen) = (Vec::new(), std::collections::HashSet::new());
        for topic in request.topics {
            let mut partitions = Vec::new();
            for partition_index in topic.partitions.into_iter().map(|it| it.partition_index) {
                let place = (TopicId(topic.topic_id), partition_index);
                if !seen.insert(place) {
                    continue;
                }
                let found = visit.at(place, async |queue| queue.pending()).await;
                let ((error_code, why), (records, holder)) =
                    (told(&found), found.unwrap_or_default());
                partitions.push(fetched::PartitionData {
                    partition_index,
                    error_code,
                    error_message: why.or_else(|| holder.map(|it| Str::from(&*it))),
                    acquired_records: records.into_iter().map(wire).collect(),
                    ..Default::default()
                });
            }
            responses.push(fetched::ShareFetchableTopicResponse {
                topic_id: topic.topic_id,
                partitions,
            });
        }
        ShareFetchResponse { responses, ..Default::default() }
    })
}

pub(super) fn overrule(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> Reply<ShareAcknowledgeResponse> {
    let asked = Visit::begin(parts, ctx, request.group_id.as_ref()).and_then(|visit| {
        let text =
            "an admin request must release or reject exactly one offset range of one partition";
        Ok((
            visit,
            one_range(&request)
                .ok_or_else(|| Refusal::with_text(ErrorCode::InvalidRequest, text))?,
        ))
    });
    let (visit, (place, offsets, rejects)) = match asked {
        Ok(asked) => asked,
        Err(refusal) => return Reply::Now(refused!(ShareAcknowledgeResponse, refusal)),
    };
    Reply::later(async move {
        let (group, first) = (&visit.id.0, offsets.start);
        let config = visit.parts.coordinators.shares.queues.config(group);
        let done = visit.at(place, async move |queue| {
            queue.stored(queue.overrule(&config, offsets, rejects)?).await?;
            Ok(queue.partition.topic_partition().clone())
        });
        let done = done.await;
        if let Ok(partition) = &done {
            let verb = if rejects { "archived" } else { "released" };
            visit.ctx.rights.log_change(format_args!(
                "{verb} offset {first} of {partition} in share group {group:?}"
            ));
        }
        let (error_code, error_message) = told(&done);
        let partitions = vec![acknowledged::PartitionData {
            partition_index: place.1,
            error_code,
            error_message,
            ..Default::default()
        }];
        let topic = acknowledged::ShareAcknowledgeTopicResponse { topic_id: place.0.0, partitions };
        ShareAcknowledgeResponse { responses: vec![topic], ..Default::default() }
    })
}

/// The partition, the offsets, and whether they are rejected.
fn one_range(
    request: &ShareAcknowledgeRequest,
) -> Option<(Place, std::ops::Range<ottla_types::Offset>, bool)> {
    let [topic] = &request.topics[..] else { return None };
    let [partition] = &topic.partitions[..] else { return None };
    let batches = partition.acknowledgement_batches.iter();
    let acks = parse(
        batches.map(|it| (it.first_offset, it.last_offset, &it.acknowledge_types[..])),
        false,
    )?;
    let [(offsets, ack @ (Ack::Release | Ack::Reject))] = &acks[..] else { return None };
    Some((
        (TopicId(topic.topic_id), partition.partition_index),
        offsets.clone(),
        *ack == Ack::Reject,
    ))
}
