//! CreateTopics (19), DeleteTopics (20) and CreatePartitions (37).

use std::collections::BTreeSet;

use ottla_auth::{CLUSTER_NAME, Operation, ResourceType};
use ottla_codec::Str;
use ottla_config::TopicTieringConfig;
use ottla_metadata::controller::{
    ApiError, CreatePartitions, CreateTopics, CreatedTopic, DeletedTopic, MorePartitions, NewTopic,
    NewTopicInfo, Outcome, Request, Response, TopicSelector,
};
use ottla_metadata::{ClusterImage, mirror};
use ottla_protocol::create_partitions_response::CreatePartitionsTopicResult;
use ottla_protocol::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use ottla_protocol::delete_topics_response::DeletableTopicResult;
use ottla_protocol::*;
use ottla_types::{ErrorCode, TopicId};

use super::{MutationParts, error_fields, outcome_fields, send_within_quota, unexpected_response};
use crate::authorization::Permissions;
use crate::request::{Reply, RequestContext};

// From these versions on, a request that exceeds the controller mutation quota is rejected instead of throttled.
const CREATE_STRICT_VERSION: i16 = 6;
const DELETE_STRICT_VERSION: i16 = 5;
const PARTITIONS_STRICT_VERSION: i16 = 3;

pub(crate) fn create(
    parts: MutationParts<'_>,
    ctx: &RequestContext,
    mut request: CreateTopicsRequest,
) -> Reply<CreateTopicsResponse> {
    let permissions = ctx.permissions.clone();
    let may_create_any =
        permissions.allows_silently(Operation::Create, ResourceType::Cluster, CLUSTER_NAME);
    let denied = remove_unauthorized(
        &mut request.topics,
        |topic| &topic.name,
        |name| may_create_any || permissions.allows(Operation::Create, ResourceType::Topic, name),
    );

    // Such a topic can expose the records of any other topic in the bucket, or on a mirror's source.
    let is_restricted =
        |name: &str| name == TopicTieringConfig::SOURCE || name.starts_with(mirror::PREFIX);
    let is_denied_import = |topic: &mut create_topics_request::CreatableTopic| {
        topic.configs.iter().any(|config| is_restricted(&config.name))
            && !permissions.allows(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME)
    };
    let denied_imports: Vec<Str> = request
        .topics
        .extract_if(.., is_denied_import)
        .map(|topic| topic.name.detached())
        .collect();

    let names: Vec<Str> = request.topics.iter().map(|topic| topic.name.detached()).collect();
    let topics = request.topics.iter().map(to_new_topic).collect();

    let validate_only = request.validate_only;
    let has_details = ctx.version >= 5;
    let controller_request = Request::CreateTopics(CreateTopics { topics, validate_only });

    send_within_quota(parts, ctx, CREATE_STRICT_VERSION, controller_request, move |response| {
        let mut topics: Vec<_> = match response {
            Ok(Response::TopicsCreated(created)) => {
                let result = |topic| created_result(topic, has_details.then_some(&permissions));
                created.into_iter().map(result).collect()
            }
            Ok(_) => {
                names.into_iter().map(|name| error_result(name, &unexpected_response())).collect()
            }
            Err(error) => names.into_iter().map(|name| error_result(name, &error)).collect(),
        };

        let error = ApiError::new(ErrorCode::TopicAuthorizationFailed, "Authorization failed.");
        topics.extend(denied.into_iter().map(|name| error_result(name, &error)));
        let text = "Setting ottla.tier.source or ottla.mirror.* requires the Alter operation on the cluster.";
        let error = ApiError::new(ErrorCode::ClusterAuthorizationFailed, text);
        topics.extend(denied_imports.into_iter().map(|name| error_result(name, &error)));

        CreateTopicsResponse { topics, ..Default::default() }
    })
}

fn to_new_topic(topic: &create_topics_request::CreatableTopic) -> NewTopic {
    let assignments = topic
        .assignments
        .iter()
        .map(|assignment| (assignment.partition_index, assignment.broker_ids.clone()));
    let configs = topic
        .configs
        .iter()
        .map(|config| (config.name.to_string(), config.value.as_ref().map(ToString::to_string)));

    NewTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments.collect(),
        configs: configs.collect(),
    }
}

/// Removes unauthorized topics from a request and returns their names, deduplicated.
fn remove_unauthorized<T>(
    topics: &mut Vec<T>,
    name: impl Fn(&T) -> &Str,
    allowed: impl Fn(&str) -> bool,
) -> BTreeSet<Str> {
    let mut denied = BTreeSet::new();
    topics.retain(|topic| {
        let name = name(topic);
        let allowed = allowed(name);
        if !allowed {
            denied.insert(name.detached());
        }
        allowed
    });
    denied
}

fn error_result(name: Str, error: &ApiError) -> CreatableTopicResult {
    let (error_code, error_message) = error_fields(error);
    CreatableTopicResult { name, error_code, error_message, ..Default::default() }
}

/// Builds the result for one topic. `details` is `None` if the response version has no topic details; otherwise it
/// holds the client's permissions, which decide whether the details are included.
fn created_result(topic: CreatedTopic, details: Option<&Permissions>) -> CreatableTopicResult {
    let may_describe_configs = details.map(|permissions| {
        permissions.allows_silently(Operation::DescribeConfigs, ResourceType::Topic, &topic.name)
    });
    let name = Str::from(topic.name);
    match topic.result {
        Err(error) => error_result(name, &error),
        Ok(info) => {
            let mut result = CreatableTopicResult {
                name,
                topic_id: info.id.0,
                error_message: None,
                ..Default::default()
            };
            match may_describe_configs {
                Some(true) => fill_details(&mut result, info),
                Some(false) => {
                    result.topic_config_error_code = ErrorCode::TopicAuthorizationFailed.code();
                }
                None => {}
            }
            result
        }
    }
}

fn fill_details(result: &mut CreatableTopicResult, info: NewTopicInfo) {
    result.num_partitions = i32::try_from(info.partitions).unwrap_or(i32::MAX);
    result.replication_factor = i16::try_from(info.replication_factor).unwrap_or(i16::MAX);
    let configs = info.configs.into_iter().map(|config| CreatableTopicConfigs {
        name: Str::from(config.name),
        value: config.value.map(Str::from),
        read_only: false,
        config_source: config.source as i8,
        is_sensitive: config.sensitive,
    });
    result.configs = Some(configs.collect());
}

pub(crate) fn delete(
    parts: MutationParts<'_>,
    ctx: &RequestContext,
    request: DeleteTopicsRequest,
) -> Reply<DeleteTopicsResponse> {
    let selectors: Vec<TopicSelector> = if ctx.version >= 6 {
        request
            .topics
            .iter()
            .map(|topic| TopicSelector {
                name: topic.name.as_ref().map(ToString::to_string),
                id: TopicId(topic.topic_id),
            })
            .collect()
    } else {
        let by_name =
            |name: &Str| TopicSelector { name: Some(name.to_string()), id: TopicId::default() };
        request.topic_names.iter().map(by_name).collect()
    };

    let image = parts.node.image.load();
    let (selectors, denied) = split_by_authorization(&ctx.permissions, &image, selectors);
    let requested = selectors.clone();
    let is_old_version = ctx.version < 3;

    let controller_request = Request::DeleteTopics(selectors);
    send_within_quota(parts, ctx, DELETE_STRICT_VERSION, controller_request, move |response| {
        // Clients before version 3 do not know TOPIC_DELETION_DISABLED.
        let response = response.map_err(|error| match error.code {
            ErrorCode::TopicDeletionDisabled if is_old_version => {
                let text = "This version does not support topic deletion.";
                ApiError::new(ErrorCode::InvalidRequest, text)
            }
            _ => error,
        });

        let mut deleted = match response {
            Ok(Response::TopicsDeleted(deleted)) => deleted,
            other => {
                let error = other.err().unwrap_or_else(unexpected_response);
                let failed = |topic: TopicSelector| DeletedTopic {
                    name: topic.name,
                    id: topic.id,
                    result: Err(error.clone()),
                };
                requested.into_iter().map(failed).collect()
            }
        };
        deleted.extend(denied);

        let responses = deleted.into_iter().map(|topic| {
            let (error_code, error_message) = outcome_fields(&topic.result);
            let name = topic.name.map(Str::from);
            let topic_id = topic.id.0;
            DeletableTopicResult { name, topic_id, error_code, error_message }
        });
        DeleteTopicsResponse { responses: responses.collect(), ..Default::default() }
    })
}

/// Splits topics into those the client may delete and errors for the rest. The errors reveal nothing about topics that
/// the client may not describe.
fn split_by_authorization(
    permissions: &Permissions,
    image: &ClusterImage,
    topics: Vec<TopicSelector>,
) -> (Vec<TopicSelector>, Vec<DeletedTopic>) {
    if permissions.allows_silently(Operation::Delete, ResourceType::Cluster, CLUSTER_NAME) {
        return (topics, Vec::new());
    }

    let mut permitted = Vec::new();
    let mut denied = Vec::new();
    for topic in topics {
        match deletion_denial(permissions, image, &topic) {
            None => permitted.push(topic),
            Some(result) => denied.push(result),
        }
    }
    (permitted, denied)
}

/// The result for a topic that the client may not delete; `None` if the controller decides.
fn deletion_denial(
    permissions: &Permissions,
    image: &ClusterImage,
    topic: &TopicSelector,
) -> Option<DeletedTopic> {
    let is_allowed =
        |operation, name: &str| permissions.allows(operation, ResourceType::Topic, name);
    let deny =
        |name, code: ErrorCode| Some(DeletedTopic { name, id: topic.id, result: Err(code.into()) });

    let has_id = !topic.id.0.is_zero();
    match &topic.name {
        Some(name) if !has_id => {
            let may_describe = is_allowed(Operation::Describe, name);
            if may_describe && is_allowed(Operation::Delete, name) {
                None
            } else if may_describe && image.topic(name).is_none() {
                deny(Some(name.clone()), ErrorCode::UnknownTopicOrPartition)
            } else {
                deny(Some(name.clone()), ErrorCode::TopicAuthorizationFailed)
            }
        }
        None if has_id => match image.topic_by_id(topic.id) {
            None => deny(None, ErrorCode::UnknownTopicId),
            Some(existing) if is_allowed(Operation::Delete, &existing.name) => None,
            Some(existing) => {
                let name = existing.name.to_string();
                let may_describe =
                    permissions.allows_silently(Operation::Describe, ResourceType::Topic, &name);
                deny(may_describe.then_some(name), ErrorCode::TopicAuthorizationFailed)
            }
        },
        // The controller rejects entries that have neither a name nor an id, or both.
        _ => None,
    }
}

pub(crate) fn create_partitions(
    parts: MutationParts<'_>,
    ctx: &RequestContext,
    mut request: CreatePartitionsRequest,
) -> Reply<CreatePartitionsResponse> {
    let denied = remove_unauthorized(
        &mut request.topics,
        |topic| &topic.name,
        |name| ctx.permissions.allows(Operation::Alter, ResourceType::Topic, name),
    );

    // A mirror follows its source's partition count. The client id only tells the mirror from an administrator.
    let image = parts.node.image.load();
    let is_mirror = |name: &str| image.mirror_topic(name).is_some_and(|it| !it.is_promoted());
    let is_from_mirror = ottla_mirroring::is_own_client_id(ctx.client_id_or_empty())
        && ctx.permissions.allows_silently(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME);
    let mirrors = remove_unauthorized(
        &mut request.topics,
        |topic| &topic.name,
        |name| is_from_mirror || !is_mirror(name),
    );

    let names: Vec<Str> = request.topics.iter().map(|topic| topic.name.detached()).collect();
    let topics = request
        .topics
        .iter()
        .map(|topic| MorePartitions {
            name: topic.name.to_string(),
            count: topic.count,
            assignments: topic
                .assignments
                .as_ref()
                .map(|all| all.iter().map(|assignment| assignment.broker_ids.clone()).collect()),
        })
        .collect();

    let validate_only = request.validate_only;
    let controller_request = Request::CreatePartitions(CreatePartitions { topics, validate_only });

    send_within_quota(parts, ctx, PARTITIONS_STRICT_VERSION, controller_request, move |response| {
        let mut results: Vec<(Str, Outcome)> = match response {
            Ok(Response::PartitionsCreated(results)) => {
                results.into_iter().map(|(name, result)| (Str::from(name), result)).collect()
            }
            other => {
                let error = other.err().unwrap_or_else(unexpected_response);
                names.into_iter().map(|name| (name, Err(error.clone()))).collect()
            }
        };

        let denied_result = |name| (name, Err(ErrorCode::TopicAuthorizationFailed.into()));
        results.extend(denied.into_iter().map(denied_result));

        let text = "The topic is a mirror, so it gets its partitions from the source.";
        results.extend(
            mirrors
                .into_iter()
                .map(|name| (name, Err(ApiError::new(ErrorCode::PolicyViolation, text)))),
        );

        let results = results.into_iter().map(|(name, result)| {
            let (error_code, error_message) = outcome_fields(&result);
            CreatePartitionsTopicResult { name, error_code, error_message }
        });
        CreatePartitionsResponse { results: results.collect(), ..Default::default() }
    })
}
