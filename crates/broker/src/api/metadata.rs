//! Metadata (3): brokers, topics and partitions, with the endpoints of the request's listener.
//!
//! A missing topic may be auto-created; as in Kafka, the client gets a retriable error meanwhile. The response does not
//! reveal whether a topic exists to a client that may not describe it.

use std::collections::HashSet;
use std::sync::Arc;

use ottla_codec::Str;
use ottla_links::NodeContext;
use ottla_metadata::{ClusterImage, PartitionView, ReplicaProblem, TopicImage};
use ottla_partitions::is_internal;
use ottla_protocol::ApiKey;
use ottla_protocol::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_types::{ErrorCode, LeaderEpoch, NodeId, PartitionIndex, TopicId, TopicName};

use crate::error_code::known_to;
use crate::request::{Reply, RequestContext};
use crate::topic_creation::TopicCreation;

/// Handles one request.
pub(crate) fn handle(
    (node, topic_creation): (&Arc<NodeContext>, &Arc<TopicCreation>),
    ctx: &RequestContext,
    request: MetadataRequest,
) -> Reply<MetadataResponse> {
    let image = node.image.load_full();
    let all = match &request.topics {
        None => true,
        Some(topics) => ctx.version == 0 && topics.is_empty(),
    };
    let topics = if all {
        let topics = image.topic_ids().values().filter_map(|id| image.topic_by_id(*id));
        let shown = topics.filter(|topic| ctx.shows_topic(&topic.name));
        shown.map(|topic| found(&image, topic, ctx)).collect()
    } else {
        let mut asked = request.topics.unwrap_or_default();
        let named_by_id =
            asked.iter().any(|topic| !topic.topic_id.is_zero() || topic.name.is_none());
        if named_by_id && ctx.version < 12 {
            return Reply::Now(ids_too_early(&asked));
        }
        ask_once(&mut asked);
        let auto_create = node.config.load().topics.auto_create
            && (ctx.version < 4 || request.allow_auto_topic_creation);
        let (answers, missing) = answers(&image, &asked, ctx, auto_create);
        if auto_create {
            topic_creation.create_missing(missing, Some(ctx));
        }
        answers
    };
    let mut topics: Vec<MetadataResponseTopic> = topics;
    if request.include_topic_authorized_operations {
        topics.iter_mut().for_each(|topic| tell_operations(topic, ctx));
    }
    let mut response = MetadataResponse {
        brokers: brokers(&image, &ctx.listener),
        cluster_id: Some(Str::from(node.cluster_id())),
        controller_id: NodeId::option_to_wire(some_alive_broker(node, &image)),
        topics,
        ..Default::default()
    };
    if (8..=10).contains(&ctx.version) && request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = ctx.cluster_operations();
    }
    Reply::Now(response)
}

/// Sets the authorized operations of a topic that the client may describe, even if the topic does not exist.
fn tell_operations(topic: &mut MetadataResponseTopic, ctx: &RequestContext) {
    let is_hidden = topic.error_code == ErrorCode::TopicAuthorizationFailed.code();
    if let Some(name) = topic.name.as_deref().filter(|_| !is_hidden) {
        topic.topic_authorized_operations = ctx.topic_operations(name);
    }
}

/// Removes duplicate topics; if any topic is requested by id, names are ignored.
fn ask_once(asked: &mut Vec<MetadataRequestTopic>) {
    let by_id = asked.iter().any(|topic| !topic.topic_id.is_zero());
    let mut seen = HashSet::new();
    asked.retain_mut(|topic| {
        if by_id {
            topic.name = None;
        }
        (!by_id || !topic.topic_id.is_zero()) && seen.insert((topic.topic_id, topic.name.clone()))
    });
}

/// Rejects a request by topic id in versions 10 and 11, which have the field but do not support it. Every topic gets
/// the error.
fn ids_too_early(asked: &[MetadataRequestTopic]) -> MetadataResponse {
    let refused = |topic: &MetadataRequestTopic| MetadataResponseTopic {
        error_code: ErrorCode::InvalidRequest.code(),
        name: Some(topic.name.as_ref().map(Str::detached).unwrap_or_default()),
        topic_id: topic.topic_id,
        ..Default::default()
    };
    MetadataResponse { topics: asked.iter().map(refused).collect(), ..Default::default() }
}

/// The broker to report as the controller: this one if it is unfenced, otherwise any unfenced broker.
pub(crate) fn some_alive_broker(node: &NodeContext, image: &ClusterImage) -> Option<NodeId> {
    let alive = |id: &NodeId| image.broker(*id).is_some_and(|broker| !broker.fenced);
    Some(node.id()).filter(alive).or_else(|| image.brokers().keys().copied().find(alive))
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
fn answers(
    image: &ClusterImage,
    asked: &[MetadataRequestTopic],
    ctx: &RequestContext,
    auto_create: bool,
) -> (Vec<MetadataResponseTopic>, Vec<TopicName>) {
    let (mut answers, mut uncreated, mut hidden) = (Vec::new(), Vec::new(), Vec::new());
    let mut missing = Vec::new();
    for topic in asked {
        let Some(name) = &topic.name else {
            let id = TopicId(topic.topic_id);
            let right = image.topic_by_id(id).map_or(Ok(()), |found| ctx.check_topic(&found.name));
            match right {
                Ok(()) => answers.push(by_id(image, id, ctx)),
                // The topic id is not secret, but the name is.
                Err(code) => hidden.push(barred(code, None, id)),
            }
            continue;
        };
        if let Err(code) = ctx.check_topic(name) {
            hidden.push(barred(code, Some(name.detached()), TopicId::default()));
            continue;
        }
        if auto_create && image.topic(name).is_none() && !ctx.may_create(name) {
            let is_internal = TopicName::parse(name).is_ok_and(|name| is_internal(&name));
            let code = ErrorCode::TopicAuthorizationFailed;
            let refused = barred(code, Some(name.detached()), TopicId::default());
            uncreated.push(MetadataResponseTopic { is_internal, ..refused });
            continue;
        }
        answers.push(by_name(image, name, ctx, &mut missing));
    }
    answers.extend(uncreated.into_iter().chain(hidden));
    (answers, missing)
}

fn barred(code: ErrorCode, name: Option<Str>, id: TopicId) -> MetadataResponseTopic {
    MetadataResponseTopic { error_code: code.code(), name, topic_id: id.0, ..Default::default() }
}

fn by_name(
    image: &ClusterImage,
    name: &Str,
    ctx: &RequestContext,
    missing: &mut Vec<TopicName>,
) -> MetadataResponseTopic {
    if let Some(topic) = image.topic(name) {
        return found(image, topic, ctx);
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

fn by_id(image: &ClusterImage, id: TopicId, ctx: &RequestContext) -> MetadataResponseTopic {
    match image.topic_by_id(id) {
        Some(topic) => found(image, topic, ctx),
        None => MetadataResponseTopic {
            error_code: ErrorCode::UnknownTopicId.code(),
            name: None,
            topic_id: id.0,
            ..Default::default()
        },
    }
}

fn found(image: &ClusterImage, topic: &TopicImage, ctx: &RequestContext) -> MetadataResponseTopic {
    let partitions = topic
        .partitions
        .iter()
        .map(|(index, state)| {
            partition(image.partition_view(*index, state, &ctx.listener), ctx.version)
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

fn partition(view: PartitionView, version: i16) -> MetadataResponsePartition {
    MetadataResponsePartition {
        error_code: view.leader.err().map_or(0, |problem| problem_code(problem, version).code()),
        partition_index: PartitionIndex::to_wire(view.partition),
        leader_id: NodeId::option_to_wire(view.leader.ok()),
        leader_epoch: LeaderEpoch::to_wire(view.leader_epoch),
        replica_nodes: ids(&view.replicas),
        isr_nodes: ids(&view.isr),
        offline_replicas: ids(&view.offline),
    }
}

fn problem_code(problem: ReplicaProblem, version: i16) -> ErrorCode {
    match problem {
        ReplicaProblem::NoListener => {
            known_to(ApiKey::Metadata, version, ErrorCode::ListenerNotFound)
        }
        ReplicaProblem::NoLeader => ErrorCode::LeaderNotAvailable,
    }
}

/// Converts node ids to their wire form.
pub(crate) fn ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.to_wire()).collect()
}

#[cfg(test)]
mod tests {
    use ottla_auth::{CLUSTER_NAME, Operation, ResourceType};

    use super::*;
    use crate::authorization::testing::{May, request_of};

    fn named(name: &str) -> MetadataRequestTopic {
        MetadataRequestTopic { name: Some(Str::from(name)), ..Default::default() }
    }

    /// Requests the missing topics `a` and `b`. Returns their names and error codes, and the topics that may be
    /// auto-created.
    fn ask(may: Option<May<'_>>, auto_create: bool) -> String {
        let ctx = request_of(ApiKey::Metadata, 12, may);
        let (answers, missing) =
            answers(&ClusterImage::new(), &[named("a"), named("b")], &ctx, auto_create);
        let text = |topic: &MetadataResponseTopic| {
            format!("{}:{}", topic.name.as_deref().unwrap_or_default(), topic.error_code)
        };
        let answers: Vec<_> = answers.iter().map(text).collect();
        let missing: Vec<_> = missing.iter().map(|name| name.as_str()).collect();
        format!("{} missing {}", answers.join(" "), missing.join(" "))
    }

    #[test]
    fn rights_to_a_missing_topic_are_told_to_a_client_that_may_see_it() {
        let describe = (Operation::Describe, ResourceType::Topic, "a");
        let ctx = request_of(ApiKey::Metadata, 12, Some(&[describe]));
        let (mut answers, _) =
            answers(&ClusterImage::new(), &[named("a"), named("b")], &ctx, false);
        answers.iter_mut().for_each(|topic| tell_operations(topic, &ctx));
        let told: Vec<_> = answers.iter().map(|topic| topic.topic_authorized_operations).collect();
        assert_eq!(told, [1 << Operation::Describe.code(), i32::MIN]);
    }

    #[test]
    fn a_topic_is_created_only_for_a_client_that_may_see_and_create_it() {
        let (topic, cluster) = (ResourceType::Topic, ResourceType::Cluster);
        let see = |name| (Operation::Describe, topic, name);
        assert_eq!(ask(None, true), "a:3 b:3 missing a b");
        assert_eq!(ask(Some(&[]), true), "a:29 b:29 missing ");
        assert_eq!(ask(Some(&[see("b")]), false), "b:3 a:29 missing b");
        assert_eq!(ask(Some(&[see("b")]), true), "b:29 a:29 missing ");
        let create = (Operation::Create, topic, "b");
        assert_eq!(ask(Some(&[see("a"), see("b"), create]), true), "b:3 a:29 missing b");
        let create = (Operation::Create, cluster, CLUSTER_NAME);
        assert_eq!(ask(Some(&[see("b"), create]), true), "b:3 a:29 missing b");
    }
}
