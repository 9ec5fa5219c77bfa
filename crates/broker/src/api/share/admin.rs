//! Ottla's admin extension of ShareFetch and ShareAcknowledge, selected by session epoch -2: lists in-flight records,
//! or releases or rejects a record that a member holds. `docs/formats/share.md` describes the fields.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{SharePartitionHandle, TopicIdPartition};
use ottla_partitions::Rejection;
use ottla_protocol::{
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    share_acknowledge_response as acknowledged, share_fetch_response as fetched,
};
use ottla_share::{Ack, Group, Member};
use ottla_types::{ErrorCode, TopicId};
use tokio::time::{Instant, timeout_at};

use super::acknowledge::{parse_acks, validate_member};
use super::fetch::acquired_to_wire;
use super::{error_fields, error_response};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

/// The session epoch that marks an admin request. It is invalid in Kafka, so Kafka brokers reject these requests
/// without side effects.
pub(super) const SESSION_EPOCH: i32 = -2;

/// A share session that lasts for one request. It keeps the group's share-partitions loaded even if the group has no
/// members.
struct AdminSession {
    parts: Arc<NodeParts>,
    ctx: RequestContext,
    id: (Group, Member),
    deadline: Instant,
}

impl AdminSession {
    fn begin(
        parts: &Arc<NodeParts>,
        ctx: &RequestContext,
        group: Option<&Str>,
    ) -> Result<Self, Rejection> {
        let member = Str::from(crate::api::join_group::random_uuid().to_string());
        let id = validate_member(parts, ctx, group, Some(&member))?;
        let config = parts.node.config.load();
        // Admin requests must work even when the broker has reached its session limit.
        parts.coordinators.shares.partitions.sessions.open(&id, ctx.connection.id, usize::MAX)?;
        let deadline = Instant::now() + config.shares.write_timeout * 3;
        Ok(Self { parts: parts.clone(), ctx: ctx.clone(), id, deadline })
    }

    async fn with_share_partition<T>(
        &self,
        key: TopicIdPartition,
        action: impl AsyncFnOnce(Arc<SharePartitionHandle>) -> Result<T, Rejection>,
    ) -> Result<T, Rejection> {
        self.ctx.check_topic_by_id_or_name(&self.parts.node, Some(key.0), "")?;
        let share_partition =
            self.parts.coordinators.shares.partitions.find_or_load(&self.id.0, key, true)?;
        let result = timeout_at(self.deadline, async {
            share_partition.wait_until_loaded().await;
            action(share_partition).await
        });
        result.await.unwrap_or_else(|_| Err(ErrorCode::CoordinatorNotAvailable.into()))
    }
}

impl Drop for AdminSession {
    fn drop(&mut self) {
        self.parts.coordinators.shares.partitions.end_session(&self.id);
    }
}

/// Lists each partition's unacknowledged records. On success, `error_message` has the id of the member that holds the
/// first of them, if any.
pub(super) fn list_in_flight(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ShareFetchRequest,
) -> Reply<ShareFetchResponse> {
    let session = match AdminSession::begin(parts, ctx, request.group_id.as_ref()) {
        Ok(session) => session,
        Err(rejection) => return Reply::Now(error_response!(ShareFetchResponse, rejection)),
    };

    Reply::later(async move {
        let mut responses = Vec::new();
        let mut seen = std::collections::HashSet::new();
        for topic in request.topics {
            let mut partitions = Vec::new();
            for partition_index in topic.partitions.into_iter().map(|it| it.partition_index) {
                let key = (TopicId(topic.topic_id), partition_index);
                if !seen.insert(key) {
                    continue;
                }

                let found = session
                    .with_share_partition(key, async |share_partition| {
                        share_partition.pending_records()
                    })
                    .await;
                let (error_code, message) = error_fields(&found);
                let (records, holder) = found.unwrap_or_default();
                partitions.push(fetched::PartitionData {
                    partition_index,
                    error_code,
                    error_message: message.or_else(|| holder.map(|it| Str::from(&*it))),
                    acquired_records: records.into_iter().map(acquired_to_wire).collect(),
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

/// Releases or rejects one offset range, regardless of which member holds it.
pub(super) fn force_acknowledge(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: ShareAcknowledgeRequest,
) -> Reply<ShareAcknowledgeResponse> {
    let session = match AdminSession::begin(parts, ctx, request.group_id.as_ref()) {
        Ok(session) => session,
        Err(rejection) => return Reply::Now(error_response!(ShareAcknowledgeResponse, rejection)),
    };
    let Some((key, offsets, rejects)) = parse_single_range(&request) else {
        let text =
            "an admin request must release or reject exactly one offset range of one partition";
        let rejection = Rejection::with_static_message(ErrorCode::InvalidRequest, text);
        return Reply::Now(error_response!(ShareAcknowledgeResponse, rejection));
    };

    Reply::later(async move {
        let group = &session.id.0;
        let first = offsets.start;
        let config = session.parts.coordinators.shares.partitions.config(group);
        let result = session.with_share_partition(key, async move |share_partition| {
            let revision = share_partition.admin_acknowledge(&config, offsets, rejects)?;
            share_partition.wait_until_persisted(revision).await?;
            Ok(share_partition.partition.topic_partition().clone())
        });
        let result = result.await;

        if let Ok(partition) = &result {
            let verb = if rejects { "archived" } else { "released" };
            session.ctx.permissions.log_change(format_args!(
                "{verb} offset {first} of {partition} in share group {group:?}"
            ));
        }

        let (error_code, error_message) = error_fields(&result);
        let (TopicId(topic_id), partition_index) = key;
        let partitions = vec![acknowledged::PartitionData {
            partition_index,
            error_code,
            error_message,
            ..Default::default()
        }];
        let topic = acknowledged::ShareAcknowledgeTopicResponse { topic_id, partitions };
        ShareAcknowledgeResponse { responses: vec![topic], ..Default::default() }
    })
}

/// Parses a request for one offset range. Returns the partition, the offsets, and true to reject or false to release.
fn parse_single_range(
    request: &ShareAcknowledgeRequest,
) -> Option<(TopicIdPartition, std::ops::Range<ottla_types::Offset>, bool)> {
    let [topic] = &request.topics[..] else { return None };
    let [partition] = &topic.partitions[..] else { return None };
    let batches = partition.acknowledgement_batches.iter();
    let acks = parse_acks(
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
