//! DescribeConfigs (32): the configs of topics, brokers, loggers, groups and client metrics subscriptions, with the
//! source of each value. Brokers and controllers handle it the same way.

use std::sync::Arc;

use ottla_codec::Str;
use ottla_config::{ConfigEntry, describe_client_metrics};
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_mirroring::Mirroring;
use ottla_node_context::NodeContext;
use ottla_partitions::Rejection;
use ottla_protocol::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use ottla_protocol::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym,
};
use ottla_registry_service::SchemaRegistry;
use ottla_telemetry::Telemetry;
use ottla_types::{ErrorCode, TopicName};

use super::{broker_loggers, status};
use crate::log_levels::LogLevels;
use crate::request::{Reply, RequestContext};

pub(crate) fn handle(
    telemetry: &Arc<Telemetry>,
    schemas: &SchemaRegistry,
    mirroring: &Mirroring,
    log_levels: Option<&Arc<dyn LogLevels>>,
    ctx: &RequestContext,
    request: DescribeConfigsRequest,
) -> Reply<DescribeConfigsResponse> {
    if let [resource] = request.resources.as_slice()
        && status::is_public(resource)
        && let Some(page) = status::describe(telemetry, schemas, mirroring, ctx, resource)
    {
        let results = vec![resource_result(resource, Ok(page))];
        return Reply::Now(DescribeConfigsResponse { results, ..Default::default() });
    }

    let options = DescribeOptions {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };

    // As in Kafka, a single unknown resource type fails the whole request.
    let has_unknown_type = |resource: &&DescribeConfigsResource| {
        ConfigKind::from_code(resource.resource_type).is_none()
    };
    let unknown_type = request.resources.iter().find(has_unknown_type).map(|resource| {
        let text = format!("Unexpected resource type for resource {}", resource.resource_name);
        Rejection::with_message(ErrorCode::InvalidRequest, text)
    });

    // As in Kafka, unauthorized resources come last.
    let checked = request.resources.iter().map(|resource| (resource, authorize(ctx, resource)));
    let (allowed, denied): (Vec<_>, Vec<_>) =
        checked.partition(|(_, authorized)| authorized.is_ok());

    let describe_resource = |resource: &DescribeConfigsResource| {
        // Status pages are large, so a request gets at most one.
        if request.resources.len() == 1
            && let Some(page) = status::describe(telemetry, schemas, mirroring, ctx, resource)
        {
            return Ok(page);
        }
        describe(&telemetry.node, log_levels, resource, options)
    };

    let mut results = Vec::with_capacity(request.resources.len());
    for (resource, authorized) in allowed.into_iter().chain(denied) {
        let described = match &unknown_type {
            Some(rejection) => Err(rejection.clone()),
            None => authorized.and_then(|()| describe_resource(resource)),
        };
        results.push(resource_result(resource, described));
    }

    Reply::Now(DescribeConfigsResponse { results, ..Default::default() })
}

fn resource_result(
    resource: &DescribeConfigsResource,
    described: Result<Vec<DescribeConfigsResourceResult>, Rejection>,
) -> DescribeConfigsResult {
    let mut result = DescribeConfigsResult {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name.detached(),
        error_message: None,
        ..Default::default()
    };
    match described {
        Ok(configs) => result.configs = retain_requested(configs, resource),
        Err(rejection) => {
            result.error_code = rejection.code.code();
            result.error_message = rejection.message().map(Str::from);
        }
    }
    result
}

/// Checks that the client may describe a resource's configs. Unknown resource types are rejected elsewhere.
fn authorize(ctx: &RequestContext, resource: &DescribeConfigsResource) -> Result<(), Rejection> {
    let authorized = match ConfigKind::from_code(resource.resource_type) {
        Some(ConfigKind::Topic) => ctx.check_topic(&resource.resource_name),
        Some(ConfigKind::Group) => ctx.check_group(&resource.resource_name),
        Some(ConfigKind::Broker | ConfigKind::BrokerLogger | ConfigKind::ClientMetrics) => {
            ctx.check_cluster()
        }
        None => Ok(()),
    };
    authorized.map_err(|code| Rejection::with_static_message(code, code.message()))
}

/// The optional fields to include in the response.
#[derive(Clone, Copy)]
struct DescribeOptions {
    synonyms: bool,
    documentation: bool,
}

fn retain_requested(
    mut configs: Vec<DescribeConfigsResourceResult>,
    resource: &DescribeConfigsResource,
) -> Vec<DescribeConfigsResourceResult> {
    if let Some(keys) = resource.configuration_keys.as_deref().filter(|keys| !keys.is_empty()) {
        if resource.resource_type == ConfigKind::Broker.code() && !resource.resource_name.is_empty()
        {
            configs.push(version_config());
        }
        configs.retain(|config| keys.contains(&config.name));
    }
    configs
}

/// The `ottla.version` pseudo-config, used by `ottla cluster upgrade status`. It cannot be set, so it is returned only
/// if requested by name.
fn version_config() -> DescribeConfigsResourceResult {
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
    options: DescribeOptions,
) -> Result<Vec<DescribeConfigsResourceResult>, Rejection> {
    let name = resource.resource_name.as_str();
    let image = node.image.load();
    let layers = node.layers.load();
    let kind = ConfigKind::from_code(resource.resource_type);
    let overrides =
        |kind| image.config(&ConfigResource::new(kind, name)).cloned().unwrap_or_default();
    let invalid = |text: String| Err(Rejection::with_message(ErrorCode::InvalidRequest, text));

    let described = match kind {
        Some(ConfigKind::Topic) => {
            TopicName::parse(name).map_err(|error| Rejection::invalid_topic(name, &error))?;
            if image.topic(name).is_none() {
                return Err(ErrorCode::UnknownTopicOrPartition.into());
            }
            layers.describe_topic(&overrides(ConfigKind::Topic))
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
        Some(ConfigKind::Group) => layers.describe_group(&overrides(ConfigKind::Group)),
        Some(ConfigKind::ClientMetrics) if name.is_empty() => {
            return invalid("Client metrics subscription name must not be empty".to_owned());
        }
        Some(ConfigKind::ClientMetrics) => {
            describe_client_metrics(&overrides(ConfigKind::ClientMetrics))
        }
        None => return invalid(format!("Unsupported resource type: {}", resource.resource_type)),
    };

    Ok(described.into_iter().map(|config| config_to_wire(config, options)).collect())
}

fn config_to_wire(config: ConfigEntry, options: DescribeOptions) -> DescribeConfigsResourceResult {
    let synonyms = if options.synonyms { config.synonyms } else { Vec::new() };
    let documentation = if options.documentation { config.doc } else { None };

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
        documentation: documentation.map(Str::from_static),
    }
}
