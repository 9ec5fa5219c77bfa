//! FindCoordinator (10): finds the coordinator of a group, a transactional id or a share-partition.
//!
//! The coordinators' internal topics are created on first use.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinators::{Coordinators, OFFSETS_TOPIC, SHARE_TOPIC, TRANSACTION_TOPIC};
use ottla_links::NodeContext;
use ottla_partitions::Refusal;
use ottla_protocol::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use ottla_share::ShareKey;
use ottla_types::{ErrorCode, PartitionIndex, TopicId, TopicName};

use crate::parts::{Node, endpoints_of};
use crate::request::{Reply, RequestContext};
use crate::topic_creation::TopicCreation;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// First version that supports multiple keys.
const BATCHED: i16 = 4;
/// First version that supports share coordinator lookups.
const SHARE_FROM: i16 = 6;

/// Handles one request.
pub(crate) fn handle(
    (node, coordinators, topic_creation): (
        &Arc<NodeContext>,
        &Arc<Coordinators>,
        &Arc<TopicCreation>,
    ),
    ctx: &RequestContext,
    request: FindCoordinatorRequest,
) -> Reply<FindCoordinatorResponse> {
    let find = |key: &str| {
        let place = place_of(coordinators, ctx, request.key_type, key)?;
        leader_of(node, topic_creation, &ctx.listener, place)
    };
    if ctx.version < BATCHED {
        return Reply::Now(single(find(&request.key)));
    }
    let coordinators = request.coordinator_keys.iter().map(|key| batched(key, find(key)));
    Reply::Now(FindCoordinatorResponse {
        coordinators: coordinators.collect(),
        ..Default::default()
    })
}

fn single(found: Result<Node, Refusal>) -> FindCoordinatorResponse {
    match found {
        Ok(node) => FindCoordinatorResponse {
            // Kafka sets this field even on success.
            error_message: Some(Str::from_static("NONE")),
            node_id: node.id,
            host: node.host,
            port: node.port,
            ..Default::default()
        },
        Err(refusal) => FindCoordinatorResponse {
            error_code: refusal.code.code(),
            error_message: Some(Str::from(
                refusal.text().unwrap_or_else(|| refusal.code.message()),
            )),
            node_id: -1,
            port: -1,
            ..Default::default()
        },
    }
}

fn batched(key: &Str, found: Result<Node, Refusal>) -> Coordinator {
    let key = key.detached();
    match found {
        Ok(node) => Coordinator {
            key,
            node_id: node.id,
            host: node.host,
            port: node.port,
            ..Default::default()
        },
        Err(refusal) => Coordinator {
            key,
            node_id: -1,
            port: -1,
            error_code: refusal.code.code(),
            error_message: Some(refusal.text().map(Str::from).unwrap_or_default()),
            ..Default::default()
        },
    }
}

/// The internal topic and partition whose leader coordinates this key.
fn place_of(
    coordinators: &Coordinators,
    ctx: &RequestContext,
    key_type: i8,
    key: &str,
) -> Result<(&'static str, PartitionIndex), Refusal> {
    match key_type {
        GROUP => {
            ctx.check_group(key)?;
            Ok((OFFSETS_TOPIC, coordinators.groups.partition_of(key)))
        }
        TRANSACTION => {
            ctx.check_transactional_id(key)?;
            Ok((TRANSACTION_TOPIC, coordinators.transactions.partition_of(key)))
        }
        SHARE if ctx.version >= SHARE_FROM => {
            ctx.check_cluster()?;
            let key = share_key(key).ok_or(ErrorCode::InvalidRequest)?;
            Ok((SHARE_TOPIC, coordinators.shares.store.partition_of(&key.to_string())))
        }
        _ => Err(ErrorCode::InvalidRequest.into()),
    }
}

/// Parses `group:topic id:partition`. The group id may itself contain colons.
fn share_key(text: &str) -> Option<ShareKey> {
    let (rest, partition) = text.rsplit_once(':')?;
    let (group, topic) = rest.rsplit_once(':').filter(|(group, _)| !group.trim().is_empty())?;
    let partition = PartitionIndex::from_wire(partition.parse().ok()?)?;
    Some(ShareKey { group: group.into(), topic: TopicId(topic.parse().ok()?), partition })
}

/// The endpoint of the leader of an internal topic partition. Requests the topic's creation if it does not exist.
fn leader_of(
    node: &NodeContext,
    topic_creation: &Arc<TopicCreation>,
    listener: &str,
    (name, partition): (&str, PartitionIndex),
) -> Result<Node, Refusal> {
    let image = node.image.load();
    let Some(topic) = image.topic(name) else {
        if let Ok(topic) = TopicName::parse(name) {
            topic_creation.create_missing(vec![topic], None);
        }
        return Err(ErrorCode::CoordinatorNotAvailable.into());
    };
    let leader = topic.partitions.get(&partition).and_then(|state| state.leader);
    let leader = leader.filter(|leader| image.is_active(*leader));
    leader
        .and_then(|leader| endpoints_of(&image, &[leader.to_wire()], listener).pop())
        .ok_or_else(|| ErrorCode::CoordinatorNotAvailable.into())
}
