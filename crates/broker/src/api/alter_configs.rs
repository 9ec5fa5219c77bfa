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
use ottla_links::Forwarder;
use ottla_metadata::{ConfigKind, ConfigResource};
use ottla_partitions::Refusal;
use ottla_protocol::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_request,
    incremental_alter_configs_response,
};
use ottla_types::ErrorCode;

use super::broker_loggers;
use super::forward::forward;
use crate::node::{affects_listeners, apply_security, changed_keys, validate_security};
use crate::parts::Parts;
use crate::request::{Reply, RequestContext};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// A change to one config of a resource.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    /// Name of the config.
    pub(crate) name: &'a str,
    /// Operation code: set, delete, append or subtract.
    pub(crate) op: i8,
    /// The value, if there is one.
    pub(crate) value: Option<&'a str>,
}

/// One resource of a request.
pub(crate) struct AlteredResource<'a> {
    kind: i8,
    name: &'a str,
    changes: Vec<Change<'a>>,
}

/// Type and name of a resource.
pub(crate) type Named = (i8, Str);

/// Error code and message for a resource.
pub(crate) type Verdict = (i16, Option<Str>);

/// The result of a resource that this broker has handled, or `None` if it must be forwarded to the controller.
type OwnVerdict = Option<Verdict>;

/// Common interface of AlterConfigs and IncrementalAlterConfigs requests.
pub(crate) trait AlterRequest: Message + Clone {
    type Response: Message + Send + 'static;
    /// Whether the request updates or replaces the stored configs.
    const GROUND: Ground;

    fn validate_only(&self) -> bool;
    fn resources(&self) -> Vec<AlteredResource<'_>>;
    /// Drops the resources for which `keep` returns false. It is called once per resource, in order.
    fn retain(&mut self, keep: impl FnMut() -> bool);
    fn verdicts(response: Self::Response) -> Vec<(Named, Verdict)>;
    fn response(verdicts: impl Iterator<Item = (Named, Verdict)>) -> Self::Response;
}

/// Implements the response conversions. The two responses have the same fields but distinct types.
macro_rules! responses {
    ($response:ident, $module:ident) => {
        fn verdicts(response: $response) -> Vec<(Named, Verdict)> {
            let each = response.responses.into_iter();
            each.map(|one| {
                ((one.resource_type, one.resource_name), (one.error_code, one.error_message))
            })
            .collect()
        }

        fn response(verdicts: impl Iterator<Item = (Named, Verdict)>) -> $response {
            let one = |((resource_type, resource_name), (error_code, error_message))| {
                $module::AlterConfigsResourceResponse {
                    error_code,
                    error_message,
                    resource_type,
                    resource_name,
                }
            };
            $response { responses: verdicts.map(one).collect(), ..Default::default() }
        }
    };
}

impl AlterRequest for IncrementalAlterConfigsRequest {
    type Response = IncrementalAlterConfigsResponse;
    const GROUND: Ground = Ground::Stored;

    fn validate_only(&self) -> bool {
        self.validate_only
    }

    fn resources(&self) -> Vec<AlteredResource<'_>> {
        let each = self.resources.iter().map(|resource| AlteredResource {
            kind: resource.resource_type,
            name: &resource.resource_name,
            changes: changes_of(resource),
        });
        each.collect()
    }

    fn retain(&mut self, mut keep: impl FnMut() -> bool) {
        self.resources.retain(|_| keep());
    }

    responses!(IncrementalAlterConfigsResponse, incremental_alter_configs_response);
}

/// The changes of a resource in IncrementalAlterConfigs.
pub(crate) fn changes_of(
    resource: &incremental_alter_configs_request::AlterConfigsResource,
) -> Vec<Change<'_>> {
    let each = resource.configs.iter().map(|config| Change {
        name: &config.name,
        op: config.config_operation,
        value: config.value.as_deref(),
    });
    each.collect()
}

impl AlterRequest for AlterConfigsRequest {
    type Response = AlterConfigsResponse;
    const GROUND: Ground = Ground::Nothing;

    fn validate_only(&self) -> bool {
        self.validate_only
    }

    fn resources(&self) -> Vec<AlteredResource<'_>> {
        let each = self.resources.iter().map(|resource| {
            let configs = resource.configs.iter();
            AlteredResource {
                kind: resource.resource_type,
                name: &resource.resource_name,
                changes: configs
                    .map(|c| Change { name: &c.name, op: SET, value: c.value.as_deref() })
                    .collect(),
            }
        });
        each.collect()
    }

    fn retain(&mut self, mut keep: impl FnMut() -> bool) {
        self.resources.retain(|_| keep());
    }

    responses!(AlterConfigsResponse, alter_configs_response);
}

/// Handles either request.
pub(crate) fn handle<Q: AlterRequest>(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: Q,
) -> Reply<Q::Response> {
    let asked = request.resources();
    let told = preprocess(parts, ctx, &asked, Q::GROUND, request.validate_only());
    let names: Vec<Named> = asked.iter().map(|one| (one.kind, Str::from(one.name))).collect();
    let mut rest = request.clone();
    let mut verdicts = told.iter();
    rest.retain(|| verdicts.next().is_some_and(Option::is_none));
    let all_told = told.iter().all(Option::is_some);
    let is_secure = |(one, told): (_, &OwnVerdict)| told.is_none() && changes_security(one);
    let renews = !request.validate_only() && asked.iter().zip(&told).any(is_secure);
    let renewed = renews.then(|| parts.clone());
    let assemble = move |decided: Option<Q::Response>| {
        // As in Kafka, setting an unchanged path reloads the file, even though the metadata does not change.
        renewed.iter().for_each(|parts| apply_security(parts));
        let decided = decided.map(Q::verdicts).unwrap_or_default();
        Q::response(verdicts_on(names, told, decided))
    };
    if all_told {
        Reply::Now(assemble(None))
    } else {
        pass_on(&parts.forwarder, ctx, &rest, assemble)
    }
}

/// Merges the local results with the controller's, in request order.
fn verdicts_on(
    names: Vec<Named>,
    told: Vec<OwnVerdict>,
    decided: Vec<(Named, Verdict)>,
) -> impl Iterator<Item = (Named, Verdict)> {
    names.into_iter().zip(told).map(move |(name, told)| {
        let theirs = || decided.iter().find(|(other, _)| *other == name).map(|(_, v)| v.clone());
        let verdict = told.or_else(theirs).unwrap_or(UNANSWERED);
        (name, verdict)
    })
}

/// The result for a resource that is missing from the controller's response.
const UNANSWERED: Verdict = (-1, None);

fn pass_on<Q, R>(
    forwarder: &Forwarder,
    ctx: &RequestContext,
    request: &Q,
    assemble: impl FnOnce(Option<R>) -> R + Send + 'static,
) -> Reply<R>
where
    Q: Message,
    R: Message + Send + 'static,
{
    match forward::<Q, R>(forwarder, ctx, request) {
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
pub(crate) enum Ground {
    /// The changes are applied on top of the stored configs (IncrementalAlterConfigs).
    Stored,
    /// The changes replace all stored configs (AlterConfigs).
    Nothing,
}

fn preprocess(
    parts: &Parts,
    ctx: &RequestContext,
    asked: &[AlteredResource<'_>],
    ground: Ground,
    validate_only: bool,
) -> Vec<OwnVerdict> {
    let same = |one: &AlteredResource<'_>, other: &AlteredResource<'_>| {
        (one.kind, one.name) == (other.kind, other.name)
    };
    asked
        .iter()
        .map(|resource| {
            if asked.iter().filter(|other| same(resource, other)).count() > 1 {
                return Err(invalid("Each resource must appear at most once.".to_owned()));
            }
            check_changes(&resource.changes)?;
            match ConfigKind::from_code(resource.kind) {
                Some(ConfigKind::BrokerLogger) if ground == Ground::Stored => {
                    // The controller authorizes all other resources, but never sees loggers.
                    let right = ctx.check_cluster();
                    right.map_err(|code| Refusal::with_text(code, code.message()))?;
                    let (name, changes) = (resource.name, &resource.changes);
                    broker_loggers::alter(parts, ctx, name, changes, validate_only).map(|()| true)
                }
                Some(ConfigKind::Broker) => {
                    check_broker(parts, ctx, resource, ground).map(|()| false)
                }
                Some(ConfigKind::Topic | ConfigKind::ClientMetrics | ConfigKind::Group) => {
                    Ok(false)
                }
                Some(ConfigKind::BrokerLogger) | None => {
                    Err(invalid(format!("Unknown resource type {}", resource.kind)))
                }
            }
        })
        .map(|outcome: Result<bool, Refusal>| match outcome {
            Ok(true) => Some((ErrorCode::None.code(), None)),
            Ok(false) => None,
            Err(refusal) => Some((refusal.code.code(), refusal.text().map(Str::from))),
        })
        .collect()
}

fn check_changes(changes: &[Change<'_>]) -> Result<(), Refusal> {
    let mut names = BTreeSet::new();
    if !changes.iter().all(|change| names.insert(change.name)) {
        return Err(invalid("Error due to duplicate config keys".to_owned()));
    }
    let is_null = |change: &&Change<'_>| change.op != DELETE && change.value.is_none();
    let nulls: Vec<&str> = changes.iter().filter(is_null).map(|change| change.name).collect();
    if nulls.is_empty() {
        return Ok(());
    }
    Err(invalid(format!("Null value not supported for : {}", nulls.join(", "))))
}

/// Checks that the broker's configs would be valid after the change.
fn check_broker(
    parts: &Parts,
    ctx: &RequestContext,
    asked: &AlteredResource<'_>,
    ground: Ground,
) -> Result<(), Refusal> {
    let node = &parts.node;
    let target = if asked.name.is_empty() { Target::ClusterDefault } else { Target::Broker };
    if target == Target::Broker {
        broker_loggers::check_id(asked.name, node, "Node")?;
    }
    let resource = ConfigResource::new(ConfigKind::Broker, asked.name);
    let stored = match ground {
        Ground::Stored => node.image.load().config(&resource).cloned(),
        Ground::Nothing => None,
    };
    let mut configs = (*stored.unwrap_or_default()).clone();
    for Change { name, op, value } in &asked.changes {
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
                let new = changed_list(name, old, value, *op == APPEND)?;
                configs.insert((*name).to_owned(), new);
            }
            other => return Err(invalid(format!("Unknown operations type {other}"))),
        }
    }
    let layers = node.layers.load();
    layers.validate_change(target, &configs).map_err(|error| invalid(error.to_string()))?;
    let changed = layers.with_target(target, &configs);
    // AlterConfigs also removes the configs that the request omits.
    if !changes_security(asked) && !changed_keys(&layers, &changed).any(affects_listeners) {
        return Ok(());
    }
    // Validation errors reveal which files exist on this host, so authorize here instead of leaving it to the
    // controller.
    if !ctx.rights.allow_cluster(Operation::AlterConfigs) {
        let code = ErrorCode::ClusterAuthorizationFailed;
        return Err(Refusal::with_text(code, code.message()));
    }
    validate_security(parts, &changed, &Vec::from_iter(asked.changes.iter().map(|it| it.name)))
        .map_err(invalid)
}

fn changes_security(asked: &AlteredResource<'_>) -> bool {
    asked.kind == ConfigKind::Broker.code()
        && asked.changes.iter().any(|change| affects_listeners(change.name))
}

/// Rejects changes to this controller's own security configs that it could not apply. Only checks requests that a
/// client sent directly, because no broker has validated those.
pub(crate) fn check_own_security<Q: AlterRequest>(
    parts: &Parts,
    ctx: &RequestContext,
    request: &mut Q,
) -> Vec<(Named, Verdict)> {
    let own = parts.node.id().to_string();
    let check = |asked: &AlteredResource<'_>| {
        let is_checked = !ctx.forwarded && asked.name == own && changes_security(asked);
        let refusal = is_checked.then(|| check_broker(parts, ctx, asked, Q::GROUND).err())??;
        Some((
            (asked.kind, Str::from(asked.name)),
            (refusal.code.code(), refusal.text().map(Str::from)),
        ))
    };
    let rejected = Vec::from_iter(request.resources().iter().map(check));
    let mut verdicts = rejected.iter();
    request.retain(|| verdicts.next().is_some_and(Option::is_none));
    rejected.into_iter().flatten().collect()
}

fn changed_list(
    name: &str,
    old: Option<&str>,
    value: &str,
    appends: bool,
) -> Result<String, Refusal> {
    let wrong = |text: String| Err(Refusal::with_string(ErrorCode::InvalidConfig, text));
    let Some(key) = table::broker_key(name) else {
        return wrong(format!("Unknown config name: {name}"));
    };
    if !is_list(ConfigKind::Broker.code(), name) {
        let op = if appends { "append" } else { "subtract" };
        return wrong(format!("Config value {op} is not allowed for config key: {name}"));
    }
    let old = old.or_else(|| key.default_text()).unwrap_or_default();
    let mut parts: Vec<&str> = old.split(',').filter(|part| !part.is_empty()).collect();
    let named: Vec<&str> = value.split(',').collect();
    match appends {
        true => {
            let fresh: Vec<&str> = named.into_iter().filter(|part| !parts.contains(part)).collect();
            parts.extend(fresh);
        }
        false => parts.retain(|part| !named.contains(part)),
    }
    Ok(parts.join(","))
}

fn invalid(text: String) -> Refusal {
    Refusal::with_string(ErrorCode::InvalidRequest, text)
}
