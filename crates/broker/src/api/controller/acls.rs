//! CreateAcls (30) and DeleteAcls (31) on the controller.

use std::sync::Arc;

use ottla_auth::{CLUSTER_NAME, ResourceType};
use ottla_codec::Str;
use ottla_metadata::controller::{ApiError, Outcome, Request, Response};
use ottla_metadata::{Acl, AclFilter};
use ottla_protocol::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::create_acls_response::{AclCreationResult, CreateAclsResponse};
use ottla_protocol::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use ottla_protocol::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsResponse,
};
use ottla_types::ErrorCode;

use super::{authorize_cluster, error_fields, outcome_fields, send_audited, unexpected_response};
use crate::authorization::{self, Permissions};
use crate::parts::NodeParts;
use crate::request::{Reply, RequestContext};

pub(crate) fn create(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: &CreateAclsRequest,
) -> Reply<CreateAclsResponse> {
    let checks: Vec<Outcome> = request.creations.iter().map(check_name).collect();
    let valid = request.creations.iter().zip(&checks).filter(|(_, check)| check.is_ok());
    let acls: Vec<Acl> = valid.map(|(creation, _)| to_acl(creation)).collect();

    let authorized = authorize(parts, ctx);
    let permissions = ctx.permissions.clone();
    let requested = acls.clone();
    send_audited(
        authorized,
        parts.controller.as_ref(),
        Request::CreateAcls(acls),
        move |response| {
            let outcomes = match response {
                Ok(Response::AclsCreated(created)) => {
                    for (result, acl) in created.iter().zip(&requested) {
                        if result.is_ok() {
                            audit_change(&permissions, "created", acl);
                        }
                    }
                    merge_outcomes(checks, created)
                }
                other => vec![Err(other.err().unwrap_or_else(unexpected_response)); checks.len()],
            };

            let results = outcomes.iter().map(|outcome| {
                let (error_code, error_message) = outcome_fields(outcome);
                AclCreationResult { error_code, error_message }
            });
            CreateAclsResponse { results: results.collect(), ..Default::default() }
        },
    )
}

/// One outcome per requested ACL. `created` has the controller's outcomes for those that passed their check, in order.
fn merge_outcomes(checks: Vec<Outcome>, created: Vec<Outcome>) -> Vec<Outcome> {
    let mut created = created.into_iter();
    let mut outcomes = checks;
    for outcome in outcomes.iter_mut().filter(|check| check.is_ok()) {
        *outcome = created.next().unwrap_or_else(|| Err(unexpected_response()));
    }
    outcomes
}

fn audit_change(permissions: &Permissions, action: &str, acl: &Acl) {
    if let Some(acl) = authorization::parse_acl(acl) {
        permissions.log_change(format_args!("{action} {acl}"));
    }
}

/// Checks that the client may alter ACLs and that an authorizer is configured.
fn authorize(parts: &NodeParts, ctx: &RequestContext) -> Outcome {
    authorize_cluster(ctx)?;
    match parts.authorization.is_enabled() {
        true => Ok(()),
        false => Err(ApiError::new(ErrorCode::SecurityDisabled, "No Authorizer is configured.")),
    }
}

/// Validates the resource name. The controller validates the other fields.
fn check_name(creation: &AclCreation) -> Outcome {
    let invalid = |text: String| Err(ApiError::new(ErrorCode::InvalidRequest, text));
    let is_cluster = creation.resource_type == ResourceType::Cluster.code();
    if is_cluster && creation.resource_name != CLUSTER_NAME {
        return invalid(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}"));
    }
    if creation.resource_name.is_empty() {
        return invalid("Invalid empty resource name".to_owned());
    }
    Ok(())
}

fn to_acl(creation: &AclCreation) -> Acl {
    Acl {
        resource_type: creation.resource_type,
        resource_name: creation.resource_name.to_string(),
        pattern_type: creation.resource_pattern_type,
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        operation: creation.operation,
        permission_type: creation.permission_type,
    }
}

pub(crate) fn delete(
    parts: &Arc<NodeParts>,
    ctx: &RequestContext,
    request: &DeleteAclsRequest,
) -> Reply<DeleteAclsResponse> {
    let filters: Vec<AclFilter> = request.filters.iter().map(to_acl_filter).collect();
    let filter_count = filters.len();
    let authorized = authorize(parts, ctx);
    let permissions = ctx.permissions.clone();

    send_audited(
        authorized,
        parts.controller.as_ref(),
        Request::DeleteAcls(filters),
        move |response| {
            let results = match response {
                Ok(Response::AclsDeleted(results)) => results,
                other => vec![Err(other.err().unwrap_or_else(unexpected_response)); filter_count],
            };

            for deleted in results.iter().flatten() {
                for acl in deleted {
                    audit_change(&permissions, "deleted", acl);
                }
            }

            let filter_results = results.into_iter().map(|result| match result {
                Ok(deleted) => DeleteAclsFilterResult {
                    error_message: None,
                    matching_acls: deleted.iter().map(|acl| to_matching_acl(acl)).collect(),
                    ..Default::default()
                },
                Err(error) => {
                    let (error_code, error_message) = error_fields(&error);
                    DeleteAclsFilterResult { error_code, error_message, ..Default::default() }
                }
            });
            DeleteAclsResponse { filter_results: filter_results.collect(), ..Default::default() }
        },
    )
}

fn to_acl_filter(filter: &DeleteAclsFilter) -> AclFilter {
    let text = |value: &Option<Str>| value.as_ref().map(ToString::to_string);
    AclFilter {
        resource_type: filter.resource_type_filter,
        resource_name: text(&filter.resource_name_filter),
        pattern_type: filter.pattern_type_filter,
        principal: text(&filter.principal_filter),
        host: text(&filter.host_filter),
        operation: filter.operation,
        permission_type: filter.permission_type,
    }
}

fn to_matching_acl(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        error_code: 0,
        error_message: None,
        resource_type: acl.resource_type,
        resource_name: Str::from(acl.resource_name.as_str()),
        pattern_type: acl.pattern_type,
        principal: Str::from(acl.principal.as_str()),
        host: Str::from(acl.host.as_str()),
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}
