//! IncrementalAlterConfigs (44), AlterConfigs (33) and AlterClientQuotas (49).
//!
//! In a forwarded request, the broker has already rejected null values and duplicate keys. A client that sends its
//! request directly to the controller gets the same errors as from Kafka's `ControllerApis`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_auth::{CLUSTER_NAME, Operation, ResourceType};
use ottla_codec::Str;
use ottla_controller::quorum::ControllerHandle;
use ottla_metadata::controller::{
    AlterConfigs, AlterQuotas, ApiError, ConfigOp, NameValues, Outcome, QuotaChange,
    ReplaceConfigs, Request, Response,
};
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_protocol::*;
use ottla_types::ErrorCode;

use super::{ask_audited, mismatched, outcome, right, right_to, told};
use crate::api::alter_configs::{AlterRequest, Named, Verdict, changes_of, check_own_security};
use crate::api::broker_loggers;
use crate::authorization::Rights;
use crate::parts::Parts;
use crate::request::{Reply, RequestContext};

/// Handles IncrementalAlterConfigs.
pub(crate) fn incremental(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    mut request: IncrementalAlterConfigsRequest,
) -> Reply<IncrementalAlterConfigsResponse> {
    let (mut resources, controller) = (Vec::new(), parts.controller.as_ref());
    if request.resources.iter().any(is_broken) {
        return Reply::Now(broken(&request));
    }
    let mut refused = check_own_security(parts, ctx, &mut request);
    let mut loggers = Vec::new();
    for (at, resource) in request.resources.iter().enumerate() {
        let raw = (resource.resource_type, resource.resource_name.detached());
        match ConfigKind::from_code(raw.0) {
            Some(ConfigKind::BrokerLogger) => loggers.push((at, raw)),
            Some(kind) => {
                let ops = operations(resource).unwrap_or_default();
                let resource = ConfigResource::new(kind, &*raw.1);
                match check_right(ctx, &resource) {
                    Ok(()) => resources.push((resource, ops)),
                    Err(error) => refused.push((raw, told(&error))),
                }
            }
            None => refused.push(unknown_kind(raw)),
        }
    }
    let logged: Vec<(Named, Verdict)> = loggers
        .into_iter()
        .filter_map(|(at, raw)| {
            let resource = request.resources.get(at)?;
            let alter = |()| alter_loggers(parts, ctx, resource, request.validate_only);
            Some((raw, right_to(ctx, Operation::ClusterAction).map_or_else(|e| told(&e), alter)))
        })
        .collect();
    let decision = Request::AlterConfigs(AlterConfigs {
        resources: resources.clone(),
        validate_only: request.validate_only,
        forwarded: ctx.forwarded,
    });
    let names = |ops: Vec<(String, ConfigOp)>| ops.into_iter().map(|(name, _)| name).collect();
    let changer = changer(ctx, request.validate_only);
    let asked = resources.into_iter().map(|(resource, ops)| (resource, names(ops))).collect();
    ask_audited(Ok(()), controller, decision, move |answer| {
        let mut told = refused;
        told.extend(results(answer, asked, changer.as_ref()));
        told.extend(logged);
        IncrementalAlterConfigsRequest::response(told.into_iter())
    })
}

/// Checks that the client may alter this resource's configs.
fn check_right(ctx: &RequestContext, resource: &ConfigResource) -> Outcome {
    let name = resource.name.as_str();
    let (kind, name, code) = match resource.kind {
        ConfigKind::Topic => (ResourceType::Topic, name, ErrorCode::TopicAuthorizationFailed),
        ConfigKind::Group => (ResourceType::Group, name, ErrorCode::GroupAuthorizationFailed),
        ConfigKind::Broker | ConfigKind::BrokerLogger | ConfigKind::ClientMetrics => {
            (ResourceType::Cluster, CLUSTER_NAME, ErrorCode::ClusterAuthorizationFailed)
        }
    };
    match ctx.rights.allow(Operation::AlterConfigs, kind, name) {
        true => Ok(()),
        false => Err(code.into()),
    }
}

/// A resource's config operations, by config name; if a name repeats, the last operation wins. Returns `None` if an
/// operation is unknown or has no value; Kafka's controller fails on such a request.
fn operations(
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

fn is_broken(resource: &incremental_alter_configs_request::AlterConfigsResource) -> bool {
    let kind = ConfigKind::from_code(resource.resource_type);
    kind.is_some_and(|kind| kind != ConfigKind::BrokerLogger) && operations(resource).is_none()
}

/// The response to a malformed request, on which Kafka's controller fails. No changes are applied.
fn broken(request: &IncrementalAlterConfigsRequest) -> IncrementalAlterConfigsResponse {
    let code = ErrorCode::UnknownServerError;
    let told = request.resources.iter().map(|resource| {
        let raw = (resource.resource_type, resource.resource_name.detached());
        (raw, (code.code(), Some(Str::from_static(code.message()))))
    });
    IncrementalAlterConfigsRequest::response(told)
}

/// Changes this process's log levels, which are not stored in the metadata.
fn alter_loggers(
    parts: &Parts,
    ctx: &RequestContext,
    resource: &incremental_alter_configs_request::AlterConfigsResource,
    validate_only: bool,
) -> Verdict {
    match broker_loggers::alter(
        parts,
        ctx,
        &resource.resource_name,
        &changes_of(resource),
        validate_only,
    ) {
        Ok(()) => (ErrorCode::None.code(), None),
        Err(refusal) => (refusal.code.code(), refusal.text().map(Str::from)),
    }
}

fn unknown_kind(raw: Named) -> (Named, Verdict) {
    let text = format!("Unknown resource type {}.", raw.0);
    (raw, (ErrorCode::UnsupportedVersion.code(), Some(Str::from(text))))
}

/// Handles AlterConfigs, which replaces all configs of a resource.
pub(crate) fn replace(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    mut request: AlterConfigsRequest,
) -> Reply<AlterConfigsResponse> {
    let mut resources: Vec<(ConfigResource, NameValues)> = Vec::new();
    let controller = parts.controller.as_ref();
    let mut refused = check_own_security(parts, ctx, &mut request);
    for resource in &request.resources {
        let raw = (resource.resource_type, resource.resource_name.detached());
        let Some(kind) = ConfigKind::from_code(raw.0) else {
            refused.push(unknown_kind(raw));
            continue;
        };
        let named = ConfigResource::new(kind, &*raw.1);
        if let Err(error) = check_right(ctx, &named) {
            refused.push((raw, told(&error)));
            continue;
        }
        // If a key repeats, the last value wins.
        let configs: BTreeMap<String, Option<String>> = resource
            .configs
            .iter()
            .map(|config| (config.name.to_string(), config.value.as_ref().map(ToString::to_string)))
            .collect();
        resources.push((named, configs.into_iter().collect()));
    }
    let names = |configs: &NameValues| configs.iter().map(|(name, _)| name.clone()).collect();
    let asked: Vec<(ConfigResource, Vec<String>)> =
        resources.iter().map(|(resource, configs)| (resource.clone(), names(configs))).collect();
    let changer = changer(ctx, request.validate_only);
    let decision = Request::ReplaceConfigs(ReplaceConfigs {
        resources,
        validate_only: request.validate_only,
        forwarded: ctx.forwarded,
    });
    ask_audited(Ok(()), controller, decision, move |answer| {
        let mut told = refused;
        told.extend(results(answer, asked, changer.as_ref()));
        AlterConfigsRequest::response(told.into_iter())
    })
}

/// The client to attribute changes to in the audit log; `None` if there is nothing to audit.
fn changer(ctx: &RequestContext, validate_only: bool) -> Option<Rights> {
    (ctx.rights.are_limited() && !validate_only).then(|| ctx.rights.clone())
}

/// Builds the per-resource results and writes successful changes to the audit log. `requested` lists each resource with
/// its config names.
fn results(
    answer: Result<Response, ApiError>,
    asked: Vec<(ConfigResource, Vec<String>)>,
    changer: Option<&Rights>,
) -> Vec<(Named, Verdict)> {
    let raw = |resource: ConfigResource| (resource.kind.code(), Str::from(resource.name));
    if let (Some(changer), Ok(Response::ConfigsAltered(altered))) = (changer, &answer) {
        let done: BTreeSet<_> =
            altered.iter().filter(|(_, result)| result.is_ok()).map(|(one, _)| one).collect();
        for (resource, names) in asked.iter().filter(|(resource, _)| done.contains(resource)) {
            let (kind, name, names) = (resource.kind, &resource.name, names.join(", "));
            changer.log_change(format_args!("changed configs of {kind:?} {name:?} ({names})"));
        }
    }
    match answer {
        Ok(Response::ConfigsAltered(altered)) => altered
            .into_iter()
            .map(|(resource, result): (ConfigResource, Outcome)| (raw(resource), outcome(&result)))
            .collect(),
        other => {
            let error = other.err().unwrap_or_else(mismatched);
            asked.into_iter().map(|(resource, _)| (raw(resource), told(&error))).collect()
        }
    }
}

/// Handles AlterClientQuotas.
pub(crate) fn quotas(
    controller: Option<&ControllerHandle>,
    ctx: &RequestContext,
    request: AlterClientQuotasRequest,
) -> Reply<AlterClientQuotasResponse> {
    let text = |name: &Option<Str>| name.as_ref().map(ToString::to_string);
    let entries: Vec<QuotaChange> = request
        .entries
        .iter()
        .map(|entry| QuotaChange {
            entity: entry
                .entity
                .iter()
                .map(|part| (part.entity_type.to_string(), text(&part.entity_name)))
                .collect(),
            ops: entry
                .ops
                .iter()
                .map(|op| (op.key.to_string(), (!op.remove).then_some(op.value)))
                .collect(),
        })
        .collect();
    let asked: Vec<_> = entries.iter().map(|change| change.entity.clone()).collect();
    let validate_only = request.validate_only;
    let changer = changer(ctx, validate_only);
    let decision = Request::AlterQuotas(AlterQuotas { entries, validate_only });
    ask_audited(right(ctx), controller, decision, move |answer| {
        use alter_client_quotas_response::{EntityData, EntryData};
        let results: Vec<(NameValues, Verdict)> = match answer {
            Ok(Response::QuotasAltered(altered)) => altered
                .into_iter()
                .inspect(|(entity, result)| {
                    if let (Some(changer), Ok(())) = (&changer, result) {
                        changer.log_change(format_args!("changed the quotas of {entity}"));
                    }
                })
                .map(|(entity, result)| (entity.0.into_iter().collect(), outcome(&result)))
                .collect(),
            other => {
                let error = other.err().unwrap_or_else(mismatched);
                asked.into_iter().map(|entity| (entity, told(&error))).collect()
            }
        };
        let entries = results
            .into_iter()
            .map(|(entity, (error_code, error_message))| EntryData {
                error_code,
                error_message,
                entity: entity
                    .into_iter()
                    .map(|(kind, name)| EntityData {
                        entity_type: Str::from(kind),
                        entity_name: name.map(Str::from),
                    })
                    .collect(),
            })
            .collect();
        AlterClientQuotasResponse { entries, ..Default::default() }
    })
}
