//! FindCoordinator (10): finds the coordinator of a group, a transactional id or a share-partition.
//!
//! The coordinators' internal topics are created on first use.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_coordinator_service::{Coordinators, OFFSETS_TOPIC, SHARE_TOPIC, TRANSACTION_TOPIC};
use ottla_node_context::NodeContext;
use ottla_partitions::Rejection;
use ottla_protocol::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use ottla_share::ShareKey;
use ottla_types::{ErrorCode, PartitionIndex, TopicId, TopicName};

use crate::parts::{BrokerEndpoint, broker_endpoints};
use crate::request::{Reply, RequestContext};
use crate::topic_creation::AutoTopicCreator;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// First version that supports multiple keys.
const BATCHED_VERSION: i16 = 4;
/// First version that supports share coordinator lookups.
const SHARE_VERSION: i16 = 6;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    coordinators: &Arc<Coordinators>,
    topic_creation: &Arc<AutoTopicCreator>,
    ctx: &RequestContext,
    request: FindCoordinatorRequest,
) -> Reply<FindCoordinatorResponse> {
    // After any response, a producer may keep asking this broker, and never learn that another has taken over.
    let is_stalled = |key: &Str| {
        !key.is_empty()
            && coordinators.transactions.is_stalled(key)
            && ctx.check_transactional_id(key).is_ok()
    };
    if request.key_type == TRANSACTION
        && node.may_be_fenced()
        && request.coordinator_keys.iter().chain([&request.key]).any(is_stalled)
    {
        return Reply::Close("this transaction coordinator is isolated; ask another broker".into());
    }

    let find = |key: &str| {
        let (topic, partition) = coordinator_partition(coordinators, ctx, request.key_type, key)?;
        find_leader(node, topic_creation, &ctx.listener, topic, partition)
    };
    if ctx.version < BATCHED_VERSION {
        return Reply::Now(single_key_response(find(&request.key)));
    }

    let coordinators = request.coordinator_keys.iter().map(|key| batched_entry(key, find(key)));
    Reply::Now(FindCoordinatorResponse {
        coordinators: coordinators.collect(),
        ..Default::default()
    })
}

fn single_key_response(found: Result<BrokerEndpoint, Rejection>) -> FindCoordinatorResponse {
    match found {
        Ok(node) => FindCoordinatorResponse {
            // Kafka sets this field even on success.
            error_message: Some(Str::from_static("NONE")),
            node_id: node.id,
            host: node.host,
            port: node.port,
            ..Default::default()
        },
        Err(rejection) => FindCoordinatorResponse {
            error_code: rejection.code.code(),
            error_message: Some(Str::from(
                rejection.message().unwrap_or_else(|| rejection.code.message()),
            )),
            node_id: -1,
            port: -1,
            ..Default::default()
        },
    }
}

fn batched_entry(key: &Str, found: Result<BrokerEndpoint, Rejection>) -> Coordinator {
    let key = key.detached();
    match found {
        Ok(node) => Coordinator {
            key,
            node_id: node.id,
            host: node.host,
            port: node.port,
            ..Default::default()
        },
        Err(rejection) => Coordinator {
            key,
            node_id: -1,
            port: -1,
            error_code: rejection.code.code(),
            error_message: Some(rejection.message().map(Str::from).unwrap_or_default()),
            ..Default::default()
        },
    }
}

/// The internal topic and partition whose leader coordinates this key.
fn coordinator_partition(
    coordinators: &Coordinators,
    ctx: &RequestContext,
    key_type: i8,
    key: &str,
) -> Result<(&'static str, PartitionIndex), Rejection> {
    match key_type {
        GROUP => {
            ctx.check_group(key)?;
            Ok((OFFSETS_TOPIC, coordinators.groups.partition_for(key)))
        }
        TRANSACTION => {
            ctx.check_transactional_id(key)?;
            Ok((TRANSACTION_TOPIC, coordinators.transactions.partition_for(key)))
        }
        SHARE if ctx.version >= SHARE_VERSION => {
            ctx.check_cluster()?;
            let key = parse_share_key(key).ok_or(ErrorCode::InvalidRequest)?;
            Ok((SHARE_TOPIC, coordinators.shares.store.partition_for(&key.to_string())))
        }
        _ => Err(ErrorCode::InvalidRequest.into()),
    }
}

/// Parses `group:topic id:partition`. The group id may itself contain colons.
fn parse_share_key(text: &str) -> Option<ShareKey> {
    let (rest, partition) = text.rsplit_once(':')?;
    let (group, topic) = rest.rsplit_once(':').filter(|(group, _)| !group.trim().is_empty())?;
    let partition = PartitionIndex::from_wire(partition.parse().ok()?)?;
    Some(ShareKey { group: group.into(), topic: TopicId(topic.parse().ok()?), partition })
}

/// The endpoint of the leader of an internal topic partition. Requests the topic's creation if it does not exist.
fn find_leader(
    node: &NodeContext,
    topic_creation: &Arc<AutoTopicCreator>,
    listener: &str,
    name: &str,
    partition: PartitionIndex,
) -> Result<BrokerEndpoint, Rejection> {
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
        .and_then(|leader| broker_endpoints(&image, &[leader.to_wire()], listener).pop())
        .ok_or_else(|| ErrorCode::CoordinatorNotAvailable.into())
}
