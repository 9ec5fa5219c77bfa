//! DescribeConfigs (32): the configs of topics, brokers, loggers, groups and client metrics subscriptions, with the
//! source of each value. Brokers and controllers handle it the same way.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_config::{Described, describe_client_metrics};
use ottla_links::NodeContext;
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_partitions::Refusal;
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ottla_protocol::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym,
};
use ottla_types::{ErrorCode, TopicName};

use super::broker_loggers;
use crate::log_levels::LogLevels;
use crate::request::{Reply, RequestContext};

/// Handles one request.
pub(crate) fn handle(
    (node, log_levels): (&Arc<NodeContext>, Option<&Arc<dyn LogLevels>>),
    ctx: &RequestContext,
    request: DescribeConfigsRequest,
) -> Reply<DescribeConfigsResponse> {
    let shown =
        Shown { synonyms: request.include_synonyms, documentation: request.include_documentation };
    // As in Kafka, a single unknown resource type fails the whole request.
    let strange = |resource: &&DescribeConfigsResource| {
        ConfigKind::from_code(resource.resource_type).is_none()
    };
    let strange = request.resources.iter().find(strange).map(|resource| {
        let text = format!("Unexpected resource type for resource {}", resource.resource_name);
        Refusal::with_string(ErrorCode::InvalidRequest, text)
    });
    // As in Kafka, unauthorized resources come last.
    let rights = request.resources.iter().map(|resource| (resource, check(ctx, resource)));
    let (allowed, barred): (Vec<_>, Vec<_>) = rights.partition(|(_, right)| right.is_ok());
    let results = allowed
        .into_iter()
        .chain(barred)
        .map(|(resource, right)| {
            let mut result = DescribeConfigsResult {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.detached(),
                error_message: None,
                ..Default::default()
            };
            let described = match &strange {
                Some(refusal) => Err(refusal.clone()),
                None => right.and_then(|()| describe(node, log_levels, resource, shown)),
            };
            match described {
                Ok(configs) => result.configs = only_wanted(configs, resource),
                Err(refusal) => {
                    result.error_code = refusal.code.code();
                    result.error_message = refusal.text().map(Str::from);
                }
            }
            result
        })
        .collect();
    Reply::Now(DescribeConfigsResponse { results, ..Default::default() })
}

/// Checks that the client may describe a resource's configs. Unknown resource types are rejected elsewhere.
fn check(ctx: &RequestContext, resource: &DescribeConfigsResource) -> Result<(), Refusal> {
    let right = match ConfigKind::from_code(resource.resource_type) {
        Some(ConfigKind::Topic) => ctx.check_topic(&resource.resource_name),
        Some(ConfigKind::Group) => ctx.check_group(&resource.resource_name),
        Some(ConfigKind::Broker | ConfigKind::BrokerLogger | ConfigKind::ClientMetrics) => {
            ctx.check_cluster()
        }
        None => Ok(()),
    };
    right.map_err(|code| Refusal::with_text(code, code.message()))
}

/// The optional fields to include in the response.
#[derive(Clone, Copy)]
struct Shown {
    synonyms: bool,
    documentation: bool,
}

fn only_wanted(
    mut configs: Vec<DescribeConfigsResourceResult>,
    resource: &DescribeConfigsResource,
) -> Vec<DescribeConfigsResourceResult> {
    if let Some(keys) = resource.configuration_keys.as_deref().filter(|keys| !keys.is_empty()) {
        if resource.resource_type == ConfigKind::Broker.code() && !resource.resource_name.is_empty()
        {
            configs.push(release());
        }
        configs.retain(|config| keys.contains(&config.name));
    }
    configs
}

/// The `ottla.version` pseudo-config, used by `ottla cluster upgrade status`. It cannot be set, so it is returned only
/// if requested by name.
fn release() -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult {
        name: Str::from_static("ottla.version"),
        value: Some(Str::from_static(env!("CARGO_PKG_VERSION"))),
        read_only: true,
        config_source: ottla_config::Source::Default.code(),
        ..Default::default()
    }
}

fn describe(
    node: &NodeContext,
    log_levels: Option<&Arc<dyn LogLevels>>,
    resource: &DescribeConfigsResource,
    shown: Shown,
) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
    let name = resource.resource_name.as_str();
    let image = node.image.load();
    let layers = node.layers.load();
    let kind = ConfigKind::from_code(resource.resource_type);
    let own = |kind| image.config(&ConfigResource::new(kind, name)).cloned().unwrap_or_default();
    let invalid = |text: String| Err(Refusal::with_string(ErrorCode::InvalidRequest, text));
    let described = match kind {
        Some(ConfigKind::Topic) => {
            TopicName::parse(name).map_err(|why| Refusal::invalid_topic(name, &why))?;
            if image.topic(name).is_none() {
                return Err(ErrorCode::UnknownTopicOrPartition.into());
            }
            layers.describe_topic(&own(ConfigKind::Topic))
        }
        Some(ConfigKind::Broker) if name.is_empty() => layers.describe_cluster_default(),
        Some(ConfigKind::Broker) => match name.parse::<i32>() {
            Ok(id) if id == node.id().to_wire() => layers.describe_broker(),
            Ok(_) => {
                return invalid(format!(
                    "Unexpected broker id, expected {} or empty string, but received {name}",
                    node.id()
                ));
            }
            Err(_) => {
                return invalid(format!("Broker id must be an integer, but it is: {name}"));
            }
        },
        Some(ConfigKind::BrokerLogger) => return broker_loggers::describe(node, log_levels, name),
        Some(ConfigKind::Group) if name.is_empty() => {
            return invalid("Group name must not be empty".to_owned());
        }
        Some(ConfigKind::Group) => layers.describe_group(&own(ConfigKind::Group)),
        Some(ConfigKind::ClientMetrics) if name.is_empty() => {
            return invalid("Client metrics subscription name must not be empty".to_owned());
        }
        Some(ConfigKind::ClientMetrics) => describe_client_metrics(&own(ConfigKind::ClientMetrics)),
        None => return invalid(format!("Unsupported resource type: {}", resource.resource_type)),
    };
    Ok(described.into_iter().map(|config| one(config, shown)).collect())
}

fn one(config: Described, shown: Shown) -> DescribeConfigsResourceResult {
    let synonyms = if shown.synonyms { config.synonyms } else { Vec::new() };
    DescribeConfigsResourceResult {
        name: Str::from(config.name),
        value: config.value.map(Str::from),
        read_only: config.read_only,
        config_source: config.source.code(),
        is_sensitive: config.sensitive,
        synonyms: synonyms
            .into_iter()
            .map(|synonym| DescribeConfigsSynonym {
                name: Str::from(synonym.name),
                value: synonym.value.map(Str::from),
                source: synonym.source.code(),
            })
            .collect(),
        config_type: config.kind,
        documentation: config.doc.filter(|_| shown.documentation).map(Str::from_static),
    }
}
