//! Metadata (3): brokers, topics and partitions, with the endpoints of the request's listener.
//!
//! A missing topic may be auto-created; as in Kafka, the client gets a retriable error meanwhile. The response does not
//! reveal whether a topic exists to a client that may not describe it.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_metadata::{ClusterImage, PartitionView, ReplicaProblem, TopicImage};
use ottla_node_context::NodeContext;
use ottla_partitions::is_internal;
use ottla_protocol::ApiKey;
use ottla_protocol::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, PartitionIndex, TopicId, TopicName};

use crate::error_code::downgrade_error;
use crate::request::{Reply, RequestContext};
use crate::topic_creation::AutoTopicCreator;

/// First version in which a client can opt out of topic auto-creation.
const AUTO_CREATION_FLAG_VERSION: i16 = 4;
/// First version in which topics may be requested by id.
const TOPIC_IDS_VERSION: i16 = 12;

pub(crate) fn handle(
    node: &Arc<NodeContext>,
    topic_creation: &Arc<AutoTopicCreator>,
    ctx: &RequestContext,
    request: MetadataRequest,
) -> Reply<MetadataResponse> {
    let image = node.image.load_full();
    let all_topics = match &request.topics {
        None => true,
        Some(topics) => ctx.version == 0 && topics.is_empty(),
    };

    let mut topics = if all_topics {
        describe_all_topics(&image, ctx)
    } else {
        let mut requested = request.topics.unwrap_or_default();
        let named_by_id =
            requested.iter().any(|topic| !topic.topic_id.is_zero() || topic.name.is_none());
        if named_by_id && ctx.version < TOPIC_IDS_VERSION {
            return Reply::Now(topic_ids_unsupported_response(&requested));
        }

        dedup_topics(&mut requested);
        let auto_create = node.config.load().topics.auto_create
            && (ctx.version < AUTO_CREATION_FLAG_VERSION || request.allow_auto_topic_creation);
        let (results, missing) = topic_results(&image, &requested, ctx, auto_create);
        if auto_create {
            topic_creation.create_missing(missing, Some(ctx));
        }
        results
    };

    if request.include_topic_authorized_operations {
        topics.iter_mut().for_each(|topic| set_authorized_operations(topic, ctx));
    }

    let mut response = MetadataResponse {
        brokers: brokers(&image, &ctx.listener),
        cluster_id: Some(Str::from(node.cluster_id())),
        controller_id: NodeId::option_to_wire(any_alive_broker(node, &image)),
        topics,
        ..Default::default()
    };

    // Only these versions have the field.
    if (8..=10).contains(&ctx.version) && request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = ctx.cluster_operations();
    }

    Reply::Now(response)
}

/// Describes every topic that the client may describe.
fn describe_all_topics(image: &ClusterImage, ctx: &RequestContext) -> Vec<MetadataResponseTopic> {
    let topics: Vec<_> =
        image.topic_ids().values().filter_map(|id| image.topic_by_id(*id)).collect();
    // Describing a partition is much cheaper than reading or writing it.
    let partitions: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    crate::long_request::prepare(partitions / 16, 0);

    let mut described = Vec::with_capacity(topics.len());
    let visible = topics.into_iter().filter(|topic| ctx.may_describe_topic(&topic.name));
    described.extend(visible.map(|topic| describe_topic(image, topic, ctx)));
    described
}

/// Fills in the client's authorized operations on a topic, whether or not the topic exists. Does nothing if the topic's
/// error is TOPIC_AUTHORIZATION_FAILED.
fn set_authorized_operations(topic: &mut MetadataResponseTopic, ctx: &RequestContext) {
    let is_denied = topic.error_code == ErrorCode::TopicAuthorizationFailed.code();
    if let Some(name) = topic.name.as_deref()
        && !is_denied
    {
        topic.topic_authorized_operations = ctx.topic_operations(name);
    }
}

/// Removes duplicate topics; if any topic is requested by id, names are ignored.
fn dedup_topics(requested: &mut Vec<MetadataRequestTopic>) {
    let by_id = requested.iter().any(|topic| !topic.topic_id.is_zero());
    let mut seen = HashSet::new();
    requested.retain_mut(|topic| {
        if by_id {
            topic.name = None;
        }
        (!by_id || !topic.topic_id.is_zero()) && seen.insert((topic.topic_id, topic.name.clone()))
    });
}

/// Rejects a request by topic id in versions 10 and 11, which have the field but do not support it. Every topic gets
/// the error.
fn topic_ids_unsupported_response(requested: &[MetadataRequestTopic]) -> MetadataResponse {
    let invalid = |topic: &MetadataRequestTopic| MetadataResponseTopic {
        error_code: ErrorCode::InvalidRequest.code(),
        name: Some(topic.name.as_ref().map(Str::detached).unwrap_or_default()),
        topic_id: topic.topic_id,
        ..Default::default()
    };
    MetadataResponse { topics: requested.iter().map(invalid).collect(), ..Default::default() }
}

/// The unfenced broker to report as the controller, to which admin clients send their requests. It is this one, unless that
/// may be unable to reach the controller.
pub(crate) fn any_alive_broker(node: &NodeContext, image: &ClusterImage) -> Option<NodeId> {
    let is_alive = |id: &NodeId| image.broker(*id).is_some_and(|broker| !broker.fenced);
    if is_alive(&node.id()) && !node.may_be_fenced() {
        return Some(node.id());
    }

    // The next id, so that two isolated brokers do not name each other.
    image.brokers().keys().copied().filter(is_alive).min_by_key(|id| (*id <= node.id(), *id))
}

fn brokers(image: &ClusterImage, listener: &str) -> Vec<MetadataResponseBroker> {
    image
        .alive_brokers(listener)
        .map(|(broker, endpoint)| MetadataResponseBroker {
            node_id: broker.id.to_wire(),
            host: Str::from(endpoint.host.as_str()),
            port: endpoint.port.into(),
            rack: broker.rack.as_deref().map(Str::from),
        })
        .collect()
}

/// Returns the results for the requested topics, and the missing topics that may be auto-created. As in Kafka,
/// unauthorized topics come last.
fn topic_results(
    image: &ClusterImage,
    requested: &[MetadataRequestTopic],
    ctx: &RequestContext,
    auto_create: bool,
) -> (Vec<MetadataResponseTopic>, Vec<TopicName>) {
    let mut topic_results = Vec::new();
    let mut create_denied = Vec::new();
    let mut describe_denied = Vec::new();
    let mut missing = Vec::new();

    for topic in requested {
        let Some(name) = &topic.name else {
            let id = TopicId(topic.topic_id);
            let authorized =
                image.topic_by_id(id).map_or(Ok(()), |found| ctx.check_topic(&found.name));
            match authorized {
                Ok(()) => topic_results.push(describe_by_id(image, id, ctx)),
                // The topic id is not secret, but the name is.
                Err(code) => describe_denied.push(topic_error(code, None, id)),
            }
            continue;
        };

        if let Err(code) = ctx.check_topic(name) {
            describe_denied.push(topic_error(code, Some(name.detached()), TopicId::default()));
            continue;
        }

        if auto_create && image.topic(name).is_none() && !ctx.may_create(name) {
            let is_internal = TopicName::parse(name).is_ok_and(|name| is_internal(&name));
            let code = ErrorCode::TopicAuthorizationFailed;
            let entry = topic_error(code, Some(name.detached()), TopicId::default());
            create_denied.push(MetadataResponseTopic { is_internal, ..entry });
            continue;
        }

        topic_results.push(describe_by_name(image, name, ctx, &mut missing));
    }

    topic_results.extend(create_denied.into_iter().chain(describe_denied));
    (topic_results, missing)
}

fn topic_error(code: ErrorCode, name: Option<Str>, id: TopicId) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code: code.code(), name, topic_id: id.0, ..Default::default() }
}

fn describe_by_name(
    image: &ClusterImage,
    name: &Str,
    ctx: &RequestContext,
    missing: &mut Vec<TopicName>,
) -> MetadataResponseTopic {
    if let Some(topic) = image.topic(name) {
        return describe_topic(image, topic, ctx);
    }
    let (code, internal) = match TopicName::parse(name) {
        Ok(valid) => {
            let internal = is_internal(&valid);
            missing.push(valid);
            (ErrorCode::UnknownTopicOrPartition, internal)
        }
        Err(_) => (ErrorCode::InvalidTopicException, false),
    };
    MetadataResponseTopic {
        error_code: code.code(),
        name: Some(name.detached()),
        is_internal: internal,
        ..Default::default()
    }
}

fn describe_by_id(
    image: &ClusterImage,
    id: TopicId,
    ctx: &RequestContext,
) -> MetadataResponseTopic {
    match image.topic_by_id(id) {
        Some(topic) => describe_topic(image, topic, ctx),
        None => MetadataResponseTopic {
            error_code: ErrorCode::UnknownTopicId.code(),
            name: None,
            topic_id: id.0,
            ..Default::default()
        },
    }
}

fn describe_topic(
    image: &ClusterImage,
    topic: &TopicImage,
    ctx: &RequestContext,
) -> MetadataResponseTopic {
    let partitions = topic
        .partitions
        .iter()
        .map(|(index, state)| {
            partition_to_wire(image.partition_view(*index, state, &ctx.listener), ctx.version)
        })
        .collect();
    MetadataResponseTopic {
        name: Some(Str::from(topic.name.as_str())),
        topic_id: topic.id.0,
        is_internal: is_internal(&topic.name),
        partitions,
        ..Default::default()
    }
}

fn partition_to_wire(view: PartitionView, version: i16) -> MetadataResponsePartition {
    MetadataResponsePartition {
        error_code: view
            .leader
            .err()
            .map_or(0, |problem| replica_error_code(problem, version).code()),
        partition_index: PartitionIndex::to_wire(view.partition),
        leader_id: NodeId::option_to_wire(view.leader.ok()),
        leader_epoch: LeaderEpoch::to_wire(view.leader_epoch),
        replica_nodes: node_ids_to_wire(&view.replicas),
        isr_nodes: node_ids_to_wire(&view.isr),
        offline_replicas: node_ids_to_wire(&view.offline),
    }
}

fn replica_error_code(problem: ReplicaProblem, version: i16) -> ErrorCode {
    match problem {
        ReplicaProblem::NoListener => {
            downgrade_error(ApiKey::Metadata, version, ErrorCode::ListenerNotFound)
        }
        ReplicaProblem::NoLeader => ErrorCode::LeaderNotAvailable,
    }
}

pub(crate) fn node_ids_to_wire(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.to_wire()).collect()
}

#[cfg(test)]
mod tests {
    use ottla_auth::{CLUSTER_NAME, Operation, ResourceType};

    use super::*;
    use crate::authorization::testing::{GrantedAcls, request_context};

    fn requested_topic(name: &str) -> MetadataRequestTopic {
        MetadataRequestTopic { name: Some(Str::from(name)), ..Default::default() }
    }

    /// Requests the missing topics `a` and `b`. Returns their names and error codes, and the topics that may be
    /// auto-created.
    fn request_missing_topics(acls: Option<GrantedAcls<'_>>, auto_create: bool) -> String {
        let ctx = request_context(ApiKey::Metadata, 12, acls);
        let (results, missing) = topic_results(
            &ClusterImage::new(),
            &[requested_topic("a"), requested_topic("b")],
            &ctx,
            auto_create,
        );
        let text = |topic: &MetadataResponseTopic| {
            format!("{}:{}", topic.name.as_deref().unwrap_or_default(), topic.error_code)
        };
        let results: Vec<_> = results.iter().map(text).collect();
        let missing: Vec<_> = missing.iter().map(|name| name.as_str()).collect();
        format!("{} missing {}", results.join(" "), missing.join(" "))
    }

    #[test]
    fn missing_topic_reports_authorized_operations_only_if_describable() {
        let describe = (Operation::Describe, ResourceType::Topic, "a");
        let ctx = request_context(ApiKey::Metadata, 12, Some(&[describe]));
        let (mut results, _) = topic_results(
            &ClusterImage::new(),
            &[requested_topic("a"), requested_topic("b")],
            &ctx,
            false,
        );
        results.iter_mut().for_each(|topic| set_authorized_operations(topic, &ctx));
        let operations: Vec<_> =
            results.iter().map(|topic| topic.topic_authorized_operations).collect();
        assert_eq!(operations, [1 << Operation::Describe.code(), i32::MIN]);
    }

    #[test]
    fn auto_creation_requires_describe_and_create_acls() {
        let (topic, cluster) = (ResourceType::Topic, ResourceType::Cluster);
        let describe_acl = |name| (Operation::Describe, topic, name);
        assert_eq!(request_missing_topics(None, true), "a:3 b:3 missing a b");
        assert_eq!(request_missing_topics(Some(&[]), true), "a:29 b:29 missing ");
        assert_eq!(request_missing_topics(Some(&[describe_acl("b")]), false), "b:3 a:29 missing b");
        assert_eq!(request_missing_topics(Some(&[describe_acl("b")]), true), "b:29 a:29 missing ");
        let create = (Operation::Create, topic, "b");
        assert_eq!(
            request_missing_topics(Some(&[describe_acl("a"), describe_acl("b"), create]), true),
            "b:3 a:29 missing b"
        );
        let create = (Operation::Create, cluster, CLUSTER_NAME);
        assert_eq!(
            request_missing_topics(Some(&[describe_acl("b"), create]), true),
            "b:3 a:29 missing b"
        );
    }
}
