//! Creates ACLs, and deletes ACLs that match filters.
//!
//! Source: Kafka's `AclControlManager`. The request handler authorizes the client, and the brokers' authorizers
//! interpret the ACLs.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_auth::Subnet;
use ottla_types::{ErrorCode, Uuid};

use super::op::{ControllerOperation, RECORDS_MAX};
use super::request::{ApiError, Outcome, Response};
use crate::features::MetadataVersion;
use crate::generated::RemoveAccessControlEntryRecord;
use crate::image::security::codes::{self, ANY};
use crate::image::{Acl, AclFilter};

impl ControllerOperation<'_> {
    /// CreateAcls: creates each valid ACL that does not exist yet.
    pub(super) fn create_acls(&mut self, acls: Vec<Acl>) -> Response {
        let results = acls.into_iter().map(|acl| {
            check_acl(&acl)?;
            check_host(&acl.host, self.version)?;
            let acl = Arc::new(acl);
            if !self.image.has_acl(&acl) {
                let id = self.new_acl_id();
                self.push_v0(acl.to_record(id));
            }
            Ok(())
        });
        Response::AclsCreated(results.collect())
    }

    fn new_acl_id(&mut self) -> Uuid {
        loop {
            let id = self.rng.uuid();
            if !self.image.acls().contains_key(&id) {
                return id;
            }
        }
    }

    /// DeleteAcls. An ACL that matches several filters is deleted once, and appears in the result of each.
    pub(super) fn delete_acls(&mut self, filters: &[AclFilter]) -> Result<Response, ApiError> {
        let mut matched_ids = BTreeSet::new();
        let mut results = Vec::with_capacity(filters.len());
        for filter in filters {
            if let Err(error) = check_filter(filter) {
                results.push(Err(error));
                continue;
            }

            let mut deleted = Vec::new();
            for (id, acl) in self.image.matching_acls(filter) {
                if matched_ids.len() >= RECORDS_MAX {
                    let text = format!(
                        "Cannot remove more than {RECORDS_MAX} acls in a single delete operation."
                    );
                    return Err(invalid_request_error(text));
                }
                matched_ids.insert(id);
                deleted.push(Arc::clone(acl));
            }
            results.push(Ok(deleted));
        }

        for id in matched_ids {
            self.push_v0(RemoveAccessControlEntryRecord { id });
        }
        Ok(Response::AclsDeleted(results))
    }
}

fn invalid_request_error(text: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, text)
}

fn check_acl(acl: &Acl) -> Outcome {
    // The name that Kafka's error message uses for an invalid code. ANY is valid only in filters.
    let name = |code: i8| if code == ANY { "ANY" } else { "UNKNOWN" };

    if !codes::RESOURCE_TYPES.contains(&acl.resource_type) {
        return Err(invalid_request_error(format!(
            "Invalid resourceType {}",
            name(acl.resource_type)
        )));
    }
    if ![codes::LITERAL, codes::PREFIXED].contains(&acl.pattern_type) {
        let is_match = acl.pattern_type == codes::MATCH;
        let name = if is_match { "MATCH" } else { name(acl.pattern_type) };
        return Err(invalid_request_error(format!("Invalid patternType {name}")));
    }
    if !codes::OPERATIONS.contains(&acl.operation) {
        return Err(invalid_request_error(format!("Invalid operation {}", name(acl.operation))));
    }
    if !codes::PERMISSION_TYPES.contains(&acl.permission_type) {
        return Err(invalid_request_error(format!(
            "Invalid permissionType {}",
            name(acl.permission_type)
        )));
    }

    if acl.resource_name.is_empty() {
        return Err(invalid_request_error("Resource name should not be empty"));
    }
    if !acl.principal.contains(':') {
        return Err(invalid_request_error(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal \
             type from the principal name)",
            acl.principal
        )));
    }

    Ok(())
}

fn check_host(host: &str, version: MetadataVersion) -> Outcome {
    if host.is_empty() {
        return Err(invalid_request_error("The host must not be empty; use * for any host."));
    }
    if host.contains('/') && !version.supports_cidr_acls() {
        let text = "A host in CIDR notation requires metadata.version 4.4-IV1 or later.";
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, text));
    }
    if host.contains('/') && Subnet::parse(host).is_none() {
        return Err(invalid_request_error(format!("Invalid CIDR notation '{host:.200}'.")));
    }
    Ok(())
}

fn check_filter(filter: &AclFilter) -> Outcome {
    let is_known = |codes: std::ops::RangeInclusive<i8>, code| code == ANY || codes.contains(&code);
    if !is_known(codes::RESOURCE_TYPES, filter.resource_type)
        || !is_known(codes::MATCH..=codes::PREFIXED, filter.pattern_type)
    {
        return Err(invalid_request_error("Unknown patternFilter."));
    }
    if !is_known(codes::OPERATIONS, filter.operation)
        || !is_known(codes::PERMISSION_TYPES, filter.permission_type)
    {
        return Err(invalid_request_error("Unknown entryFilter."));
    }
    Ok(())
}
