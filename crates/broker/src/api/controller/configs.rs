//! IncrementalAlterConfigs (44), AlterConfigs (33) and AlterClientQuotas (49).
//!
//! In a forwarded request, the broker has already rejected null values and duplicate keys. A client that sends its
//! request directly to the controller gets the same errors as from Kafka's `ControllerApis`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_auth::{CLUSTER_NAME, Operation, ResourceType};
use ottla_codec::Str;
use ottla_metadata::controller::{
    AlterConfigs, AlterQuotas, ApiError, ConfigOp, NameValues, Outcome, QuotaChange,
    ReplaceConfigs, Request, Response,
};
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_metadata_service::quorum::ControllerHandle;
use ottla_protocol::*;
use ottla_types::ErrorCode;

use super::{
    authorize_cluster, authorize_cluster_operation, error_fields, outcome_fields, send_audited,
    unexpected_response,
};
use crate::api::alter_configs::{
    AlterRequest, ResourceKey, ResourceResult, incremental_changes, remove_invalid_security_changes,
};
use crate::api::broker_loggers;
use crate::authorization::Permissions;
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

pub(crate) fn incremental_alter(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    mut request: IncrementalAlterConfigsRequest,
) -> Reply<IncrementalAlterConfigsResponse> {
    if request.resources.iter().any(is_malformed) {
        return Reply::Now(malformed_response(&request));
    }

    let mut rejected = remove_invalid_security_changes(parts, ctx, &mut request);
    let mut resources = Vec::new();
    let mut loggers = Vec::new();
    for resource in &request.resources {
        let resource_key = (resource.resource_type, resource.resource_name.detached());
        match ConfigKind::from_code(resource.resource_type) {
            Some(ConfigKind::BrokerLogger) => loggers.push((resource_key, resource)),
            Some(kind) => {
                // Parsing cannot fail, because the request is not malformed.
                let ops = parse_config_ops(resource).unwrap_or_default();
                let config_resource = ConfigResource::new(kind, &*resource.resource_name);
                let authorized = authorize_resource(ctx, &config_resource);
                match authorized.and_then(|()| authorize_mirror_changes(ctx, &ops)) {
                    Ok(()) => resources.push((config_resource, ops)),
                    Err(error) => rejected.push((resource_key, error_fields(&error))),
                }
            }
            None => rejected.push(unknown_type_result(resource_key)),
        }
    }

    // Log levels are changed on this node, and not sent to the active controller.
    let mut logger_results = Vec::new();
    for (resource_key, resource) in loggers {
        let result = match authorize_cluster_operation(ctx, Operation::ClusterAction) {
            Ok(()) => alter_loggers(parts, ctx, resource, request.validate_only),
            Err(error) => error_fields(&error),
        };
        logger_results.push((resource_key, result));
    }

    let controller_request = Request::AlterConfigs(AlterConfigs {
        resources: resources.clone(),
        validate_only: request.validate_only,
        forwarded: ctx.forwarded,
    });
    let names = |ops: Vec<(String, ConfigOp)>| ops.into_iter().map(|(name, _)| name).collect();
    let subject = audit_subject(ctx, request.validate_only);
    let requested = resources.into_iter().map(|(resource, ops)| (resource, names(ops))).collect();

    send_audited(Ok(()), parts.controller.as_ref(), controller_request, move |response| {
        let mut all_results = rejected;
        all_results.extend(resource_results(response, requested, subject.as_ref()));
        all_results.extend(logger_results);
        IncrementalAlterConfigsRequest::response(all_results.into_iter())
    })
}

/// Checks that the client may alter this resource's configs.
fn authorize_resource(ctx: &RequestContext, resource: &ConfigResource) -> Outcome {
    let name = resource.name.as_str();
    let (kind, name, code) = match resource.kind {
        ConfigKind::Topic => (ResourceType::Topic, name, ErrorCode::TopicAuthorizationFailed),
        ConfigKind::Group => (ResourceType::Group, name, ErrorCode::GroupAuthorizationFailed),
        ConfigKind::Broker | ConfigKind::BrokerLogger | ConfigKind::ClientMetrics => {
            (ResourceType::Cluster, CLUSTER_NAME, ErrorCode::ClusterAuthorizationFailed)
        }
    };
    match ctx.permissions.allows(Operation::AlterConfigs, kind, name) {
        true => Ok(()),
        false => Err(code.into()),
    }
}

/// A mirror makes brokers send secrets to an address, and a promotion can lose records. The controller accepts no such
/// change in AlterConfigs.
fn authorize_mirror_changes(ctx: &RequestContext, ops: &[(String, ConfigOp)]) -> Outcome {
    let changes_mirror =
        ops.iter().any(|(name, _)| name.starts_with(ottla_metadata::mirror::PREFIX));

    if changes_mirror
        && !ctx.permissions.allows(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME)
    {
        let text = "Changing ottla.mirror.* requires the Alter operation on the cluster.";
        return Err(ApiError::new(ErrorCode::ClusterAuthorizationFailed, text));
    }
    Ok(())
}

/// A resource's config operations, each with its config name. Returns `None` if an operation code is unknown, or if an
/// APPEND or SUBTRACT has no value; Kafka's controller fails on such a request.
fn parse_config_ops(
    resource: &incremental_alter_configs_request::AlterConfigsResource,
) -> Option<Vec<(String, ConfigOp)>> {
    let operation = |config: &incremental_alter_configs_request::AlterableConfig| {
        let value = config.value.as_ref().map(ToString::to_string);
        let op = match config.config_operation {
            0 => ConfigOp::Set(value),
            1 => ConfigOp::Delete,
            2 => ConfigOp::Append(Some(value?)),
            3 => ConfigOp::Subtract(Some(value?)),
            _ => return None,
        };
        Some((config.name.to_string(), op))
    };
    resource.configs.iter().map(operation).collect()
}

fn is_malformed(resource: &incremental_alter_configs_request::AlterConfigsResource) -> bool {
    let kind = ConfigKind::from_code(resource.resource_type);
    kind.is_some_and(|kind| kind != ConfigKind::BrokerLogger)
        && parse_config_ops(resource).is_none()
}

/// Fails every resource of a malformed request with UNKNOWN_SERVER_ERROR, as Kafka's controller does.
fn malformed_response(request: &IncrementalAlterConfigsRequest) -> IncrementalAlterConfigsResponse {
    let code = ErrorCode::UnknownServerError;
    let all_results = request.resources.iter().map(|resource| {
        let resource_key = (resource.resource_type, resource.resource_name.detached());
        (resource_key, (code.code(), Some(Str::from_static(code.message()))))
    });
    IncrementalAlterConfigsRequest::response(all_results)
}

/// Changes this process's log levels, which are not stored in the metadata.
fn alter_loggers(
    parts: &NodeParts,
    ctx: &RequestContext,
    resource: &incremental_alter_configs_request::AlterConfigsResource,
    validate_only: bool,
) -> ResourceResult {
    match broker_loggers::alter(
        parts,
        ctx,
        &resource.resource_name,
        &incremental_changes(resource),
        validate_only,
    ) {
        Ok(()) => (ErrorCode::None.code(), None),
        Err(rejection) => (rejection.code.code(), rejection.message().map(Str::from)),
    }
}

fn unknown_type_result(resource_key: ResourceKey) -> (ResourceKey, ResourceResult) {
    let text = format!("Unknown resource type {}.", resource_key.0);
    (resource_key, (ErrorCode::UnsupportedVersion.code(), Some(Str::from(text))))
}

/// Handles AlterConfigs, which replaces all configs of a resource.
pub(crate) fn legacy_alter(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    mut request: AlterConfigsRequest,
) -> Reply<AlterConfigsResponse> {
    let mut resources: Vec<(ConfigResource, NameValues)> = Vec::new();
    let controller = parts.controller.as_ref();
    let mut rejected = remove_invalid_security_changes(parts, ctx, &mut request);
    for resource in &request.resources {
        let resource_key = (resource.resource_type, resource.resource_name.detached());
        let Some(kind) = ConfigKind::from_code(resource.resource_type) else {
            rejected.push(unknown_type_result(resource_key));
            continue;
        };
        let config_resource = ConfigResource::new(kind, &*resource.resource_name);
        if let Err(error) = authorize_resource(ctx, &config_resource) {
            rejected.push((resource_key, error_fields(&error)));
            continue;
        }

        // If a key repeats, the last value wins.
        let configs: BTreeMap<String, Option<String>> = resource
            .configs
            .iter()
            .map(|config| (config.name.to_string(), config.value.as_ref().map(ToString::to_string)))
            .collect();
        resources.push((config_resource, configs.into_iter().collect()));
    }

    let names = |configs: &NameValues| configs.iter().map(|(name, _)| name.clone()).collect();
    let requested: Vec<(ConfigResource, Vec<String>)> =
        resources.iter().map(|(resource, configs)| (resource.clone(), names(configs))).collect();
    let subject = audit_subject(ctx, request.validate_only);
    let controller_request = Request::ReplaceConfigs(ReplaceConfigs {
        resources,
        validate_only: request.validate_only,
        forwarded: ctx.forwarded,
    });

    send_audited(Ok(()), controller, controller_request, move |response| {
        let mut all_results = rejected;
        all_results.extend(resource_results(response, requested, subject.as_ref()));
        AlterConfigsRequest::response(all_results.into_iter())
    })
}

/// The client to attribute changes to in the audit log; `None` if there is nothing to audit.
fn audit_subject(ctx: &RequestContext, validate_only: bool) -> Option<Permissions> {
    (ctx.permissions.has_authorizer() && !validate_only).then(|| ctx.permissions.clone())
}

/// Builds the per-resource results and writes successful changes to the audit log. `requested` lists each resource with
/// its config names.
fn resource_results(
    response: Result<Response, ApiError>,
    requested: Vec<(ConfigResource, Vec<String>)>,
    subject: Option<&Permissions>,
) -> Vec<(ResourceKey, ResourceResult)> {
    if let (Some(subject), Ok(Response::ConfigsAltered(altered))) = (subject, &response) {
        audit_changes(subject, altered, &requested);
    }

    let to_key = |resource: ConfigResource| (resource.kind.code(), Str::from(resource.name));
    match response {
        Ok(Response::ConfigsAltered(altered)) => altered
            .into_iter()
            .map(|(resource, result): (ConfigResource, Outcome)| {
                (to_key(resource), outcome_fields(&result))
            })
            .collect(),
        other => {
            let error = other.err().unwrap_or_else(unexpected_response);
            requested
                .into_iter()
                .map(|(resource, _)| (to_key(resource), error_fields(&error)))
                .collect()
        }
    }
}

/// Writes the successful changes to the audit log, in request order.
fn audit_changes(
    subject: &Permissions,
    altered: &[(ConfigResource, Outcome)],
    requested: &[(ConfigResource, Vec<String>)],
) {
    let succeeded: BTreeSet<_> =
        altered.iter().filter(|(_, result)| result.is_ok()).map(|(resource, _)| resource).collect();
    for (resource, config_names) in requested {
        if succeeded.contains(resource) {
            let kind = resource.kind;
            let name = &resource.name;
            let configs = config_names.join(", ");
            subject.log_change(format_args!("changed configs of {kind:?} {name:?} ({configs})"));
        }
    }
}

pub(crate) fn alter_quotas(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterClientQuotasRequest,
) -> Reply<AlterClientQuotasResponse> {
    let entries: Vec<QuotaChange> = request.entries.iter().map(to_quota_change).collect();
    let requested: Vec<_> = entries.iter().map(|change| change.entity.clone()).collect();
    let validate_only = request.validate_only;
    let subject = audit_subject(ctx, validate_only);
    let controller_request = Request::AlterQuotas(AlterQuotas { entries, validate_only });

    send_audited(authorize_cluster(ctx), controller, controller_request, move |response| {
        let mut entries = Vec::new();
        match response {
            Ok(Response::QuotasAltered(altered)) => {
                for (entity, result) in altered {
                    if let (Some(subject), Ok(())) = (&subject, &result) {
                        subject.log_change(format_args!("changed the quotas of {entity}"));
                    }
                    entries.push(quota_result(entity.0, outcome_fields(&result)));
                }
            }
            other => {
                let error = other.err().unwrap_or_else(unexpected_response);
                for entity in requested {
                    entries.push(quota_result(entity, error_fields(&error)));
                }
            }
        }
        AlterClientQuotasResponse { entries, ..Default::default() }
    })
}

fn to_quota_change(entry: &alter_client_quotas_request::EntryData) -> QuotaChange {
    let entity = entry.entity.iter().map(|part| {
        (part.entity_type.to_string(), part.entity_name.as_ref().map(ToString::to_string))
    });
    let ops = entry.ops.iter().map(|op| (op.key.to_string(), (!op.remove).then_some(op.value)));
    QuotaChange { entity: entity.collect(), ops: ops.collect() }
}

fn quota_result(
    entity: impl IntoIterator<Item = (String, Option<String>)>,
    result: ResourceResult,
) -> alter_client_quotas_response::EntryData {
    use alter_client_quotas_response::{EntityData, EntryData};

    let (error_code, error_message) = result;
    let entity = entity.into_iter().map(|(kind, name)| EntityData {
        entity_type: Str::from(kind),
        entity_name: name.map(Str::from),
    });
    EntryData { error_code, error_message, entity: entity.collect() }
}
