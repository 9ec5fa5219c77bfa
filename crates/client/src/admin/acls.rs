//! ACLs: describe, create, delete.

use ottla_auth::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use ottla_codec::Str;
use ottla_protocol::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use ottla_protocol::describe_acls_request::DescribeAclsRequest;

use super::{Admin, pick_error};
use crate::error::{BrokerError, ClientError, via_controller};
use crate::permission::{Requires as _, Resource};

/// The wire code for "any" in the resource type, operation and permission fields of an ACL filter.
const ANY: i8 = 1;

impl Admin {
    /// Returns the ACLs that match a filter.
    ///
    /// # Errors
    /// Fails if no node responds, the request is rejected, or an ACL uses a code from a newer Kafka version.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, ClientError> {
        let to_wire = |value: &Option<String>| value.as_deref().map(Str::from);
        let request = DescribeAclsRequest {
            resource_type_filter: filter.resource_type.map_or(ANY, ResourceType::code),
            resource_name_filter: to_wire(&filter.resource_name),
            pattern_type_filter: filter.pattern.code(),
            principal_filter: to_wire(&filter.principal),
            host_filter: to_wire(&filter.host),
            operation: filter.operation.map_or(ANY, Operation::code),
            permission_type: filter.permission.map_or(ANY, Permission::code),
        };

        let (response, _) =
            self.send_to_any_broker("describing ACLs", &request, |r| r.error_code).await?;
        let message = response.error_message.as_deref();
        BrokerError::check(response.error_code, message, || "ACLs".to_owned())
            .requires(Operation::Describe, Resource::Cluster)?;

        let mut acls = Vec::new();
        for resource in &response.resources {
            for entry in &resource.acls {
                let codes = [
                    resource.resource_type,
                    resource.pattern_type,
                    entry.operation,
                    entry.permission_type,
                ];
                acls.push(decode_acl(
                    codes,
                    &resource.resource_name,
                    &entry.principal,
                    &entry.host,
                )?);
            }
        }

        Ok(acls)
    }

    /// Creates ACLs and returns one result per ACL. Creating an existing ACL has no effect.
    ///
    /// # Errors
    /// Fails if no node responds.
    pub async fn create_acls(
        &self,
        acls: &[Acl],
    ) -> Result<Vec<Result<(), BrokerError>>, ClientError> {
        let creations = acls.iter().map(|acl| AclCreation {
            resource_type: acl.resource_type.code(),
            resource_name: Str::from(acl.resource_name.as_str()),
            resource_pattern_type: acl.pattern_type.code(),
            principal: Str::from(acl.principal.as_str()),
            host: Str::from(acl.host.as_str()),
            operation: acl.operation.code(),
            permission_type: acl.permission.code(),
        });
        let request = CreateAclsRequest { creations: creations.collect() };

        let (response, _) = self
            .send_to_any_broker(&via_controller("creating ACLs"), &request, |response| {
                pick_error(response.results.iter().map(|result| result.error_code))
            })
            .await?;

        let results = response.results.iter().zip(acls).map(|(result, acl)| {
            let what = || format!("ACL for {}", acl.principal);
            BrokerError::check(result.error_code, result.error_message.as_deref(), what)
                .requires(Operation::Alter, Resource::Cluster)
        });
        Ok(results.collect())
    }

    /// Deletes the ACLs that match the filters, and returns the deleted ACLs per filter.
    ///
    /// # Errors
    /// Fails if no node responds, or an ACL uses a code from a newer Kafka version.
    pub async fn delete_acls(
        &self,
        filters: &[AclFilter],
    ) -> Result<Vec<Result<Vec<Acl>, BrokerError>>, ClientError> {
        let to_wire = |entry: &Option<String>| entry.as_deref().map(Str::from);
        let entry = filters.iter().map(|filter| DeleteAclsFilter {
            resource_type_filter: filter.resource_type.map_or(ANY, ResourceType::code),
            resource_name_filter: to_wire(&filter.resource_name),
            pattern_type_filter: filter.pattern.code(),
            principal_filter: to_wire(&filter.principal),
            host_filter: to_wire(&filter.host),
            operation: filter.operation.map_or(ANY, Operation::code),
            permission_type: filter.permission.map_or(ANY, Permission::code),
        });
        let request = DeleteAclsRequest { filters: entry.collect() };

        let (response, _) = self
            .send_to_any_broker(&via_controller("deleting ACLs"), &request, |response| {
                pick_error(response.filter_results.iter().map(|result| result.error_code))
            })
            .await?;

        let mut results = Vec::with_capacity(filters.len());
        for result in &response.filter_results {
            let what = || "ACLs".to_owned();
            let checked =
                BrokerError::check(result.error_code, result.error_message.as_deref(), what)
                    .requires(Operation::Alter, Resource::Cluster);
            if let Err(rejection) = checked {
                results.push(Err(rejection));
                continue;
            }

            let deleted = result.matching_acls.iter().map(|matched| {
                let codes = [
                    matched.resource_type,
                    matched.pattern_type,
                    matched.operation,
                    matched.permission_type,
                ];
                decode_acl(codes, &matched.resource_name, &matched.principal, &matched.host)
            });
            results.push(Ok(deleted.collect::<Result<_, _>>()?));
        }

        Ok(results)
    }
}

/// Decodes an ACL. `codes` holds the resource type, pattern type, operation and permission type.
fn decode_acl(codes: [i8; 4], name: &str, principal: &str, host: &str) -> Result<Acl, ClientError> {
    let [resource_type, pattern_type, operation, permission] = codes;
    let invalid = |error: &dyn std::fmt::Display| {
        ClientError::Invalid(format!("failed to decode an ACL: {error}"))
    };
    Ok(Acl {
        resource_type: ResourceType::from_code(resource_type).map_err(|e| invalid(&e))?,
        resource_name: name.to_owned(),
        pattern_type: PatternType::from_code(pattern_type).map_err(|e| invalid(&e))?,
        principal: principal.parse().map_err(|e| invalid(&e))?,
        host: host.to_owned(),
        operation: Operation::from_code(operation).map_err(|e| invalid(&e))?,
        permission: Permission::from_code(permission).map_err(|e| invalid(&e))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acl_with_an_unknown_code_is_an_error() {
        let read = |codes| decode_acl(codes, "orders", "User:ada", "*").map(|acl| acl.to_string());
        assert_eq!(
            read([2, 3, 3, 3]).unwrap(),
            "StandardAcl(resourceType=TOPIC, resourceName=orders, patternType=LITERAL, \
             principal=User:ada, host=*, operation=READ, permissionType=ALLOW)"
        );
        for codes in [[99, 3, 3, 3], [2, 99, 3, 3], [2, 3, 99, 3], [2, 3, 3, 99]] {
            let error = read(codes).unwrap_err().to_string();
            assert!(error.contains("failed to decode an ACL") && error.contains("99"), "{error}");
        }
    }
}
