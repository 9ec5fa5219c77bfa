//! IncrementalAlterConfigs (44) and AlterConfigs (33) on a broker listener.
//!
//! The broker changes its log levels itself. It also validates changes to its own configs, because only it knows its
//! static configs. Everything else is forwarded to the controller, which validates and stores it. The checks run in the
//! same order as in Kafka's `ConfigAdminManager`.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_auth::Operation;
use ottla_codec::{Message, Str};
use ottla_config::{Target, is_list, table};
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_node_context::Forwarder;
use ottla_partitions::Rejection;
use ottla_protocol::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_request,
    incremental_alter_configs_response,
};
use ottla_types::ErrorCode;

use super::broker_loggers;
use super::forward::forward;
use super::forward_errors::ForwardedRequest;
use crate::node::{affects_listeners, apply_security, changed_keys, validate_security};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
pub(super) const APPEND: i8 = 2;
pub(super) const SUBTRACT: i8 = 3;

/// A change to one config of a resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConfigChange<'a> {
    pub(crate) name: &'a str,
    /// Operation code: set, delete, append or subtract.
    pub(crate) op: i8,
    pub(crate) value: Option<&'a str>,
}

/// A resource in a request, with the changes to its configs.
pub(crate) struct AlteredResource<'a> {
    kind: i8,
    name: &'a str,
    changes: Vec<ConfigChange<'a>>,
}

/// Type and name of a resource.
pub(crate) type ResourceKey = (i8, Str);

/// Error code and message for a resource.
pub(crate) type ResourceResult = (i16, Option<Str>);

/// The result of a resource that this broker has handled, or `None` if it must be forwarded to the controller.
type LocalResult = Option<ResourceResult>;

/// Common interface of AlterConfigs and IncrementalAlterConfigs requests.
pub(crate) trait AlterRequest: Message + Clone + Send + 'static {
    type Response: Message + Send + 'static;
    /// Whether the changes are applied on top of the stored configs or replace them.
    const MODE: AlterMode;

    fn validate_only(&self) -> bool;
    fn resources(&self) -> Vec<AlteredResource<'_>>;
    /// Calls `keep` once per resource, in order, and drops the resource if it returns false.
    fn retain(&mut self, keep: impl FnMut() -> bool);
    fn into_results(response: Self::Response) -> Vec<(ResourceKey, ResourceResult)>;
    fn response(results: impl Iterator<Item = (ResourceKey, ResourceResult)>) -> Self::Response;
}

impl<Q: AlterRequest> ForwardedRequest for Q {
    type Response = <Q as AlterRequest>::Response;

    fn into_error_response(self, code: i16, message: Option<Str>) -> Self::Response {
        let resources = self.resources().into_iter();
        Q::response(resources.map(|it| ((it.kind, Str::from(it.name)), (code, message.clone()))))
    }
}

/// Implements the response conversions. The two responses have the same fields but distinct types.
macro_rules! impl_response_conversions {
    ($response:ident, $module:ident) => {
        fn into_results(response: $response) -> Vec<(ResourceKey, ResourceResult)> {
            let each = response.responses.into_iter();
            each.map(|one| {
                ((one.resource_type, one.resource_name), (one.error_code, one.error_message))
            })
            .collect()
        }

        fn response(results: impl Iterator<Item = (ResourceKey, ResourceResult)>) -> $response {
            let one = |((resource_type, resource_name), (error_code, error_message))| {
                $module::AlterConfigsResourceResponse {
                    error_code,
                    error_message,
                    resource_type,
                    resource_name,
                }
            };
            $response { responses: results.map(one).collect(), ..Default::default() }
        }
    };
}

impl AlterRequest for IncrementalAlterConfigsRequest {
    type Response = IncrementalAlterConfigsResponse;
    const MODE: AlterMode = AlterMode::Incremental;

    fn validate_only(&self) -> bool {
        self.validate_only
    }

    fn resources(&self) -> Vec<AlteredResource<'_>> {
        let entries = self.resources.iter().map(|resource| AlteredResource {
            kind: resource.resource_type,
            name: &resource.resource_name,
            changes: incremental_changes(resource),
        });
        entries.collect()
    }

    fn retain(&mut self, mut keep: impl FnMut() -> bool) {
        self.resources.retain(|_| keep());
    }

    impl_response_conversions!(IncrementalAlterConfigsResponse, incremental_alter_configs_response);
}

/// The changes of a resource in IncrementalAlterConfigs.
pub(crate) fn incremental_changes(
    resource: &incremental_alter_configs_request::AlterConfigsResource,
) -> Vec<ConfigChange<'_>> {
    let entries = resource.configs.iter().map(|config| ConfigChange {
        name: &config.name,
        op: config.config_operation,
        value: config.value.as_deref(),
    });
    entries.collect()
}

impl AlterRequest for AlterConfigsRequest {
    type Response = AlterConfigsResponse;
    const MODE: AlterMode = AlterMode::Replace;

    fn validate_only(&self) -> bool {
        self.validate_only
    }

    fn resources(&self) -> Vec<AlteredResource<'_>> {
        let entries = self.resources.iter().map(|resource| {
            let configs = resource.configs.iter();
            AlteredResource {
                kind: resource.resource_type,
                name: &resource.resource_name,
                changes: configs
                    .map(|c| ConfigChange { name: &c.name, op: SET, value: c.value.as_deref() })
                    .collect(),
            }
        });
        entries.collect()
    }

    fn retain(&mut self, mut keep: impl FnMut() -> bool) {
        self.resources.retain(|_| keep());
    }

    impl_response_conversions!(AlterConfigsResponse, alter_configs_response);
}

pub(crate) fn handle<Q: AlterRequest>(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: Q,
) -> Reply<Q::Response> {
    let resources = request.resources();
    let local = preprocess(parts, ctx, &resources, Q::MODE, request.validate_only());
    let names: Vec<ResourceKey> =
        resources.iter().map(|resource| (resource.kind, Str::from(resource.name))).collect();

    // The controller gets the resources that have no local result.
    let mut to_forward = request.clone();
    let mut local_results = local.iter();
    to_forward.retain(|| local_results.next().is_some_and(Option::is_none));

    // As in Kafka, setting a key store's or trust store's path to the same value reloads the file.
    let needs_reload = !request.validate_only()
        && resources
            .iter()
            .zip(&local)
            .any(|(resource, result)| result.is_none() && affects_security_configs(resource));
    let parts_to_reload = needs_reload.then(|| parts.clone());

    let all_local = local.iter().all(Option::is_some);
    let assemble = move |remote: Option<Q::Response>| {
        if let Some(parts) = &parts_to_reload {
            apply_security(parts);
        }
        let remote = remote.map(Q::into_results).unwrap_or_default();
        Q::response(merge_results(names, local, remote))
    };

    if all_local {
        Reply::Now(assemble(None))
    } else {
        forward_and_merge(&parts.forwarder, ctx, to_forward, assemble)
    }
}

/// Merges the local results with the controller's, in request order.
fn merge_results(
    names: Vec<ResourceKey>,
    local: Vec<LocalResult>,
    remote: Vec<(ResourceKey, ResourceResult)>,
) -> impl Iterator<Item = (ResourceKey, ResourceResult)> {
    names.into_iter().zip(local).map(move |(name, local)| {
        let remote_result =
            || remote.iter().find(|(other, _)| *other == name).map(|(_, v)| v.clone());
        let result = local.or_else(remote_result).unwrap_or(MISSING_RESULT);
        (name, result)
    })
}

/// The result for a resource that is missing from the controller's response.
const MISSING_RESULT: ResourceResult = (-1, None);

fn forward_and_merge<Q, R>(
    forwarder: &Forwarder,
    ctx: &RequestContext,
    request: Q,
    assemble: impl FnOnce(Option<R>) -> R + Send + 'static,
) -> Reply<R>
where
    Q: ForwardedRequest<Response = R>,
    R: Message + Send + 'static,
{
    match forward(forwarder, ctx, request) {
        Reply::Later(wait) => Reply::Later(Box::pin(async move {
            match wait.await {
                Reply::Now(response) => Reply::Now(assemble(Some(response))),
                other => other,
            }
        })),
        other => other,
    }
}

/// How the changes in a request combine with the stored configs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AlterMode {
    /// The changes are applied on top of the stored configs (IncrementalAlterConfigs).
    Incremental,
    /// The changes replace all stored configs (AlterConfigs).
    Replace,
}

fn preprocess(
    parts: &NodeParts,
    ctx: &RequestContext,
    resources: &[AlteredResource<'_>],
    mode: AlterMode,
    validate_only: bool,
) -> Vec<LocalResult> {
    let process = |resource: &AlteredResource<'_>| {
        let is_same = |other: &&AlteredResource<'_>| {
            other.kind == resource.kind && other.name == resource.name
        };
        if resources.iter().filter(is_same).count() > 1 {
            return Err(invalid_request("Each resource must appear at most once.".to_owned()));
        }
        preprocess_resource(parts, ctx, resource, mode, validate_only)
    };

    let to_result = |resource| match process(resource) {
        Ok(Preprocessed::Done) => Some((ErrorCode::None.code(), None)),
        Ok(Preprocessed::Forward) => None,
        Err(rejection) => Some((rejection.code.code(), rejection.message().map(Str::from))),
    };
    resources.iter().map(to_result).collect()
}

/// What remains to be done for a resource that this broker has accepted.
enum Preprocessed {
    Done,
    /// The controller applies the changes.
    Forward,
}

fn preprocess_resource(
    parts: &NodeParts,
    ctx: &RequestContext,
    resource: &AlteredResource<'_>,
    mode: AlterMode,
    validate_only: bool,
) -> Result<Preprocessed, Rejection> {
    check_changes(&resource.changes)?;

    match ConfigKind::from_code(resource.kind) {
        Some(ConfigKind::BrokerLogger) if mode == AlterMode::Incremental => {
            // Authorize logger changes here, because they are not forwarded to the controller, which authorizes the
            // other resource types.
            ctx.check_cluster()
                .map_err(|code| Rejection::with_static_message(code, code.message()))?;
            broker_loggers::alter(parts, ctx, resource.name, &resource.changes, validate_only)?;
            Ok(Preprocessed::Done)
        }
        Some(ConfigKind::Broker) => {
            validate_broker_configs(parts, ctx, resource, mode)?;
            Ok(Preprocessed::Forward)
        }
        Some(ConfigKind::Topic | ConfigKind::ClientMetrics | ConfigKind::Group) => {
            Ok(Preprocessed::Forward)
        }
        Some(ConfigKind::BrokerLogger) | None => {
            Err(invalid_request(format!("Unknown resource type {}", resource.kind)))
        }
    }
}

fn check_changes(changes: &[ConfigChange<'_>]) -> Result<(), Rejection> {
    let mut names = BTreeSet::new();
    if !changes.iter().all(|change| names.insert(change.name)) {
        return Err(invalid_request("Error due to duplicate config keys".to_owned()));
    }
    let is_null = |change: &&ConfigChange<'_>| change.op != DELETE && change.value.is_none();
    let nulls: Vec<&str> = changes.iter().filter(is_null).map(|change| change.name).collect();
    if nulls.is_empty() {
        return Ok(());
    }
    Err(invalid_request(format!("Null value not supported for : {}", nulls.join(", "))))
}

/// Checks that the broker's configs would be valid after the change.
fn validate_broker_configs(
    parts: &NodeParts,
    ctx: &RequestContext,
    altered: &AlteredResource<'_>,
    mode: AlterMode,
) -> Result<(), Rejection> {
    let node = &parts.node;
    let target = if altered.name.is_empty() { Target::ClusterDefault } else { Target::Broker };
    if target == Target::Broker {
        broker_loggers::check_node_id(altered.name, node, "Node")?;
    }

    let resource = ConfigResource::new(ConfigKind::Broker, altered.name);
    let stored = match mode {
        AlterMode::Incremental => node.image.load().config(&resource).cloned(),
        AlterMode::Replace => None,
    };
    let mut configs = (*stored.unwrap_or_default()).clone();
    for ConfigChange { name, op, value } in &altered.changes {
        let value = value.unwrap_or_default();
        match *op {
            SET => {
                configs.insert((*name).to_owned(), value.to_owned());
            }
            DELETE => {
                configs.remove(*name);
            }
            APPEND | SUBTRACT => {
                let old = configs.get(*name).map(String::as_str);
                let new = apply_list_op(name, old, value, *op == APPEND)?;
                configs.insert((*name).to_owned(), new);
            }
            other => return Err(invalid_request(format!("Unknown operations type {other}"))),
        }
    }

    let layers = node.layers.load();
    layers.validate_change(target, &configs).map_err(|error| invalid_request(error.to_string()))?;
    let changed = layers.with_target(target, &configs);

    // Check the changed keys as well as the requested ones, because AlterConfigs removes the configs that it omits.
    if !affects_security_configs(altered) && !changed_keys(&layers, &changed).any(affects_listeners)
    {
        return Ok(());
    }

    // Validation errors reveal which files exist on this host, so authorize here instead of leaving it to the
    // controller.
    if !ctx.permissions.allows_on_cluster(Operation::AlterConfigs) {
        let code = ErrorCode::ClusterAuthorizationFailed;
        return Err(Rejection::with_static_message(code, code.message()));
    }

    let request_keys = Vec::from_iter(altered.changes.iter().map(|change| change.name));
    validate_security(parts, &changed, &request_keys).map_err(invalid_request)
}

fn affects_security_configs(resource: &AlteredResource<'_>) -> bool {
    resource.kind == ConfigKind::Broker.code()
        && resource.changes.iter().any(|change| affects_listeners(change.name))
}

/// Removes from `request` each resource that changes this controller's security configs and fails validation, and
/// returns the errors. Forwarded requests are not checked, because the forwarding broker has validated them.
pub(crate) fn remove_invalid_security_changes<Q: AlterRequest>(
    parts: &NodeParts,
    ctx: &RequestContext,
    request: &mut Q,
) -> Vec<(ResourceKey, ResourceResult)> {
    let node_id = parts.node.id().to_string();
    let check = |resource: &AlteredResource<'_>| {
        let is_checked =
            !ctx.forwarded && resource.name == node_id && affects_security_configs(resource);
        let rejection =
            is_checked.then(|| validate_broker_configs(parts, ctx, resource, Q::MODE).err())??;
        Some((
            (resource.kind, Str::from(resource.name)),
            (rejection.code.code(), rejection.message().map(Str::from)),
        ))
    };
    let rejected = Vec::from_iter(request.resources().iter().map(check));
    let mut results = rejected.iter();
    request.retain(|| results.next().is_some_and(Option::is_none));
    rejected.into_iter().flatten().collect()
}

fn apply_list_op(
    name: &str,
    old: Option<&str>,
    value: &str,
    appends: bool,
) -> Result<String, Rejection> {
    let invalid_config =
        |text: String| Err(Rejection::with_message(ErrorCode::InvalidConfig, text));
    let Some(key) = table::broker_key(name) else {
        return invalid_config(format!("Unknown config name: {name}"));
    };
    if !is_list(ConfigKind::Broker.code(), name) {
        let op = if appends { "append" } else { "subtract" };
        return invalid_config(format!("Config value {op} is not allowed for config key: {name}"));
    }

    let old = old.or_else(|| key.default_text()).unwrap_or_default();
    let mut items: Vec<&str> = old.split(',').filter(|item| !item.is_empty()).collect();
    let operands: Vec<&str> = value.split(',').collect();
    match appends {
        true => {
            let added: Vec<&str> =
                operands.into_iter().filter(|item| !items.contains(item)).collect();
            items.extend(added);
        }
        false => items.retain(|item| !operands.contains(item)),
    }

    Ok(items.join(","))
}

fn invalid_request(text: String) -> Rejection {
    Rejection::with_message(ErrorCode::InvalidRequest, text)
}
