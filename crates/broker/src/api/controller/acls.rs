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

use super::{ask_audited, mismatched, outcome, right, told};
use crate::authorization::{self, Rights};
use crate::parts::Parts;
use crate::request::{Reply, RequestContext};

/// Handles CreateAcls.
pub(crate) fn create(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: &CreateAclsRequest,
) -> Reply<CreateAclsResponse> {
    let checks: Vec<Outcome> = request.creations.iter().map(check_name).collect();
    let valid = request.creations.iter().zip(&checks).filter(|(_, check)| check.is_ok());
    let acls: Vec<Acl> = valid.map(|(creation, _)| acl(creation)).collect();
    let (permitted, rights, asked) = (permitted(parts, ctx), ctx.rights.clone(), acls.clone());
    ask_audited(permitted, parts.controller.as_ref(), Request::CreateAcls(acls), move |answer| {
        let answer = match answer {
            Ok(Response::AclsCreated(results)) => Ok(results),
            other => Err(other.err().unwrap_or_else(mismatched)),
        };
        let created = answer.as_deref().unwrap_or_default().iter();
        created.clone().zip(&asked).filter(|(result, _)| result.is_ok()).for_each(|(_, acl)| {
            log(&rights, "created", acl);
        });
        let mut created = created;
        let mut result = |check: &Outcome| match (&answer, check) {
            (Err(error), _) | (_, Err(error)) => told(error),
            (Ok(_), Ok(())) => created.next().map_or_else(|| told(&mismatched()), outcome),
        };
        let results = checks.iter().map(|check| {
            let (error_code, error_message) = result(check);
            AclCreationResult { error_code, error_message }
        });
        CreateAclsResponse { results: results.collect(), ..Default::default() }
    })
}

fn log(rights: &Rights, done: &str, acl: &Acl) {
    if let Some(acl) = authorization::acl_of(acl) {
        rights.log_change(format_args!("{done} {acl}"));
    }
}

/// Checks that the client may alter ACLs and that an authorizer is configured.
fn permitted(parts: &Parts, ctx: &RequestContext) -> Outcome {
    right(ctx)?;
    match parts.authorization.is_on() {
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

fn acl(creation: &AclCreation) -> Acl {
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

/// Handles DeleteAcls.
pub(crate) fn delete(
    parts: &Arc<Parts>,
    ctx: &RequestContext,
    request: &DeleteAclsRequest,
) -> Reply<DeleteAclsResponse> {
    let filters: Vec<AclFilter> = request.filters.iter().map(filter).collect();
    let asked = filters.len();
    let (permitted, rights) = (permitted(parts, ctx), ctx.rights.clone());
    ask_audited(permitted, parts.controller.as_ref(), Request::DeleteAcls(filters), move |answer| {
        let results = match answer {
            Ok(Response::AclsDeleted(results)) => results,
            other => vec![Err(other.err().unwrap_or_else(mismatched)); asked],
        };
        results.iter().flatten().flatten().for_each(|acl| log(&rights, "deleted", acl));
        let filter_results = results.into_iter().map(|result| match result {
            Ok(deleted) => DeleteAclsFilterResult {
                error_message: None,
                matching_acls: deleted.iter().map(|acl| matching(acl)).collect(),
                ..Default::default()
            },
            Err(error) => {
                let (error_code, error_message) = told(&error);
                DeleteAclsFilterResult { error_code, error_message, ..Default::default() }
            }
        });
        DeleteAclsResponse { filter_results: filter_results.collect(), ..Default::default() }
    })
}

fn filter(filter: &DeleteAclsFilter) -> AclFilter {
    let text = |wanted: &Option<Str>| wanted.as_ref().map(ToString::to_string);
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

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl {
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
